//! Building and dropping an index beside flushes and restarts.

use super::*;

#[test]
fn a_build_refuses_lookups_keeps_up_with_flushes_and_goes_on_after_a_restart() {
    let mut rig = IndexedStore::filled(0);
    rig.store.set_indexes(&chosen(1));
    assert_eq!((rig.named(), rig.percent()), (Err(Refusal::NotIndexed), 0));
    rig.sweep(3);
    let percent = rig.percent();
    assert!((1..100).contains(&percent) && rig.named() == Err(Refusal::NotIndexed), "{percent}");
    rig.put("c/0", 10);
    rig.put("c/9", -1);
    rig.flush();

    let mut rig = IndexedStore { world: rig.world, ..IndexedStore::new(1) };
    rig.sweep(1);
    assert!(rig.percent() > percent);
    rig.sweep(10);
    assert_eq!((rig.named().unwrap().as_str(), rig.percent()), ("9123456780", 100));
}

#[test]
fn a_new_index_gets_the_postings_of_a_large_memtable_in_steps() {
    let mut rig = IndexedStore::new(0);
    for number in 0..2_000 {
        rig.put(&format!("c/{number}"), number);
    }
    rig.store.set_indexes(&chosen(1));
    assert_eq!(rig.named(), Err(Refusal::NotIndexed));
    rig.sweep(3);
    assert_eq!(
        rig.page(&PeerLookup { entries_max: 2_000, ..lookup(false) }).unwrap().entries.len(),
        2_000
    );
}

#[test]
fn postings_of_older_deltas_do_not_exceed_the_memory() {
    let mut rig = IndexedStore::new(0);
    rig.store = empty_store(1 << 20, &mut rig.out);
    rig.store.set_digest_key(DIGEST_KEY, &mut rig.out);
    for number in 0..50 {
        rig.put(&format!("c/{number}"), Vec::from_iter(0..256));
    }
    rig.settle();
    rig.store.set_indexes(&chosen(1));
    for second in 0..20 {
        rig.store.backfill(Instant(second * 1_000_000), &mut rig.out);
    }
    assert!(rig.store.memtables_bytes() < 3 << 19);
    assert!(matches!(rig.out[..], [StoreEffect::Rows(RowsEffect::Flush(_))]));
}

#[test]
fn a_build_pauses_while_space_is_scarce() {
    let mut rig = IndexedStore::filled(0);
    rig.store.set_indexes(&chosen(1));
    for (space, percent) in [(DiskSpace::Scarce, 0), (DiskSpace::Enough, 100)] {
        rig.store.handle(StoreDone::Space(space), &mut rig.out, &mut rig.events);
        rig.sweep(12);
        assert_eq!(rig.percent(), percent);
    }
}

#[test]
fn an_index_is_dropped_in_chunks_and_its_rest_is_never_used() {
    let mut rig = IndexedStore::filled(1);
    rig.store.set_indexes(&chosen(0));
    rig.sweep(1);
    assert_eq!(rig.world.pairs(INDEXES).len(), 11 - BOUNDS.rows_max);
    rig.put("c/9", -1);
    rig.flush();
    rig.store.set_indexes(&chosen(1));
    assert_eq!(rig.named(), Err(Refusal::NotIndexed));
    rig.sweep(20);
    assert_eq!(rig.named().unwrap(), "9012345678");
}

#[test]
fn the_rest_of_a_dropped_index_is_cleared_although_its_partition_was_empty_in_between() {
    let mut rig = IndexedStore::filled(1);
    rig.store.set_indexes(&chosen(0));
    rig.sweep(1);

    // The partition leaves the node. Without their header, the remaining entries stay behind.
    let mut world = rig.world;
    world.lsn = world.reader().at.replay_from.0;
    world.drop_rows(Extent { partition: partition(0), keyspace: None }, 0, 0);
    assert_eq!(world.pairs(ROWS), []);
    assert_ne!(world.pairs(INDEXES), []);

    // The index is created again, and the partition comes back with one row.
    let mut rig = IndexedStore { world, ..IndexedStore::new(1) };
    rig.put("c/3", 3);
    rig.flush();
    rig.sweep(20);
    assert_eq!(rig.named().unwrap(), "3");
}
