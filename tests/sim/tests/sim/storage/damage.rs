//! Flipped bits on disk, and directories of other nodes or clusters.

use std::collections::BTreeMap;

use shoal_protocol::causality::{Context, Dot};
use shoal_protocol::id::{Actor, ClusterId, NodeId};
use shoal_protocol::object::{Element, Object, Operation, Value};
use shoal_sim::cluster::disk::SimDisk;
use shoal_sim::storage::{
    History, KEYS_COUNT, LWW, Rig, SIBLINGS, below, key, options, random, workload,
};
use shoal_storage::engine::wal::BLOCK_BYTES;
use shoal_storage::engine::{Disk, Doubt, Engine, OpenError, OpenOptions, StorageThread};
use shoal_storage::{RowKey, StoreDone, StoreEvent, StoreFailure};
use shoal_testkit::tier;

/// The behaviour of a store with a flipped bit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Outcome {
    /// It did not open, or it reported lost WAL records.
    Refused,
    /// It failed while reading.
    Failed,
    /// It reported the damaged rows and returned the others.
    Named,
    /// It returned everything, because the bit was unused.
    Harmless,
    /// A key was missing or had an older state: the bit was in the tree itself, which the checksums
    /// of rows do not cover.
    Missing,
}

#[test]
fn data_with_a_flipped_bit_is_never_returned() {
    let outcomes = flip_bits(Doubt::Nothing);
    tier::coverage(|| {
        assert!(outcomes.get(&Outcome::Named).is_some_and(|count| *count > 20), "{outcomes:?}")
    });
    // redb looks up keys in pages that it does not verify. The test limits the share of such
    // misses, so that it notices a change in redb.
    let missing = outcomes.get(&Outcome::Missing).copied().unwrap_or(0);
    let all: usize = outcomes.values().sum();

    tier::coverage(|| assert!(missing * 50 < all, "{outcomes:?}"));
}

#[test]
fn with_verified_pages_a_flipped_bit_never_hides_a_row() {
    let outcomes = flip_bits(Doubt::Pages);
    tier::coverage(|| {
        assert!(outcomes.get(&Outcome::Refused).is_some_and(|count| *count > 100), "{outcomes:?}")
    });
    assert_eq!(outcomes.get(&Outcome::Missing), None, "{outcomes:?}");
}

fn flip_bits(doubt: Doubt) -> BTreeMap<Outcome, usize> {
    let disk = SimDisk::default();
    let history = workload(&disk, 6, 60);
    assert_eq!(history.synced_count, history.applied.len());
    let objects = history.objects(history.applied.len());
    let mut outcomes = BTreeMap::new();
    let mut random = random(1);
    let count = tier::count("flipped bits in the rows", [200, 1_000, 3_000]);
    for (file, flips) in [("rows.redb", count), ("meta.redb", count / 10)] {
        let used: Vec<usize> = used_bytes(&disk.bytes(file));
        for _ in 0..flips {
            let byte = used[below(&mut random, used.len() as u64) as usize];
            let copy = disk.copy();
            copy.flip(file, byte, below(&mut random, 8) as u8);
            let outcome = look(&copy, &objects, doubt);
            *outcomes.entry(outcome).or_default() += 1;
        }
    }
    outcomes
}

/// Returns the offsets of all bytes in blocks that are not empty. They are small, because padding
/// fills most of a page.
fn used_bytes(bytes: &[u8]) -> Vec<usize> {
    let block_bytes = 256;
    let blocks = bytes
        .chunks(block_bytes)
        .enumerate()
        .filter(|(_, block)| block.iter().any(|byte| *byte != block[0]));
    blocks
        .flat_map(|(index, block)| index * block_bytes..index * block_bytes + block.len())
        .collect()
}

/// Opens the copy and reads everything by key and by scan.
///
/// # Panics
/// The store returned data that was never written.
fn look(disk: &SimDisk, objects: &BTreeMap<RowKey, Object>, doubt: Doubt) -> Outcome {
    let Ok(mut rig) = Rig::open_with(disk, &OpenOptions { doubt, ..options() }) else {
        return Outcome::Refused;
    };
    if rig.recovered.damaged_records > 0 {
        return Outcome::Refused;
    }

    let mut outcome = Outcome::Harmless;
    for number in 0..KEYS_COUNT {
        let key = key(number);
        match rig.read(&key) {
            Some(object)
                if Some(&object) == objects.get(&key)
                    || (object == Object::default() && !objects.contains_key(&key)) => {}
            Some(object) => {
                // This is only a part of the object: the delta in the memtables, without the row,
                // which was not found.
                let whole =
                    objects.get(&key).expect("the store returned a key that was never written");
                let mut joined = whole.clone();
                joined.merge_into(&object);
                assert_eq!(joined, *whole, "{key:?} has content that was never written");
                outcome = Outcome::Missing;
            }
            None if rig.has_failed() => return Outcome::Failed,
            None => outcome = outcome.min(Outcome::Named),
        }
    }

    for keyspace in [SIBLINGS, LWW] {
        for row in &rig.scan_all(keyspace).rows {
            let whole =
                objects.get(&row.key).expect("the store returned a key that was never written");
            let mut joined = whole.clone();
            joined.merge_into(&Object::decode(&row.object).unwrap());
            assert_eq!(joined, *whole, "{:?} has content that was never written", row.key);
        }
    }
    outcome
}

/// Returns a settled store with a flipped bit in the row of `key(0)`, and the object that the row
/// contained.
fn store_with_a_damaged_row() -> (SimDisk, History, Object) {
    let disk = SimDisk::default();
    let mut rig = Rig::open(&disk).unwrap();
    let mut history = History::default();
    let delta = history.delta(&key(0), Operation::AddSibling { value: Value::json("\"needle\"") });
    history.apply(&mut rig, key(0), delta.clone());
    rig.store.flush(&mut rig.out);
    rig.settle();
    drop(rig);
    // The WAL contains the text as well, but in segments that are free now.
    let bytes = disk.bytes("rows.redb");
    let needles: Vec<usize> =
        (0..bytes.len() - 6).filter(|at| &bytes[*at..at + 6] == b"needle").collect();
    assert!(!needles.is_empty());
    for at in needles {
        disk.flip("rows.redb", at, 3);
    }
    (disk, history, delta)
}

#[test]
fn a_damaged_row_is_neither_returned_nor_absent_until_it_is_repaired() {
    let (disk, mut history, object) = store_with_a_damaged_row();
    let write = history.delta(&key(0), Operation::SetAdd { element: Element::Int(1) });

    let mut rig = Rig::open(&disk).unwrap();
    rig.settle();
    assert_eq!(rig.read(&key(0)), None);
    assert!(
        rig.events
            .iter()
            .any(|event| matches!(event, StoreEvent::Damaged { keys } if keys == &[key(0)]))
    );
    let page = rig.scan_all(SIBLINGS);
    assert_eq!((page.rows.len(), page.damaged), (0, vec![key(0)]));

    // A write to the damaged row is stored, but the row stays damaged, even after a flush and a
    // restart.
    rig.store.apply(&key(0), &write, write.encode(), &mut rig.out);
    rig.settle();
    assert_eq!(rig.read(&key(0)), None);
    rig.store.flush(&mut rig.out);
    rig.settle();
    drop(rig);
    let mut rig = Rig::open(&disk).unwrap();
    rig.settle();
    assert_eq!(rig.read(&key(0)), None);
    assert_eq!(rig.scan_all(SIBLINGS).damaged, [key(0)]);

    // The object from other replicas, together with the new write, repairs the row.
    rig.store.heal(&key(0), &object, object.encode(), &mut rig.out);
    rig.settle();
    let mut whole = object;
    whole.merge_into(&write);
    assert_eq!(rig.read(&key(0)).as_ref(), Some(&whole));
    drop(rig);
    let mut rig = Rig::open(&disk).unwrap();
    rig.settle();
    assert_eq!(rig.read(&key(0)).as_ref(), Some(&whole), "after the WAL was replayed");
    rig.store.flush(&mut rig.out);
    rig.settle();
    drop(rig);
    let mut rig = Rig::open(&disk).unwrap();
    assert_eq!(rig.read(&key(0)).as_ref(), Some(&whole), "after the flush");
    assert_eq!(rig.scan_all(SIBLINGS).rows[0].object, whole.encode());
}

#[test]
fn a_directory_of_another_node_or_cluster_is_refused_and_not_changed() {
    let disk = SimDisk::default();
    let cluster = |id| OpenOptions { cluster: Some(ClusterId(id)), ..options() };
    drop(Rig::open(&disk).unwrap());
    let other_node = Rig::open_with(&disk, &OpenOptions { node: NodeId(6), ..options() }).err();
    assert!(matches!(
        other_node,
        Some(OpenError::OtherNode { found: NodeId(5), expected: NodeId(6) })
    ));
    // A store without a cluster accepts the first one that it gets.
    assert_eq!(Rig::open_with(&disk, &cluster(1)).unwrap().recovered.cluster, Some(ClusterId(1)));
    assert_eq!(Rig::open(&disk).unwrap().recovered.cluster, Some(ClusterId(1)));
    let other_cluster = Rig::open_with(&disk, &cluster(2)).err();
    assert!(matches!(
        other_cluster,
        Some(OpenError::OtherCluster { found: ClusterId(1), expected: ClusterId(2) })
    ));
    let rig = Rig::open(&disk).unwrap();
    assert!(matches!(Rig::open(&disk).err(), Some(OpenError::Locked)));
    drop(rig);
    drop(Rig::open(&disk).unwrap());
}

#[test]
fn files_of_different_stores_are_refused() {
    let disk = SimDisk::default();
    workload(&disk, 7, 20);
    let no_rows = disk.copy();
    let no_meta = disk.copy();
    let mixed = disk.copy();
    no_rows.remove("rows.redb").unwrap();
    assert!(
        matches!(Rig::open(&no_rows).err(), Some(OpenError::Damaged { ref file, .. }) if file == "rows.redb")
    );
    no_meta.remove("meta.redb").unwrap();
    assert!(
        matches!(Rig::open(&no_meta).err(), Some(OpenError::Damaged { ref file, .. }) if file == "meta.redb")
    );
    let other = SimDisk::default();
    drop(
        Rig::open_with(&other, &OpenOptions { incarnation: Actor::incarnation(78), ..options() })
            .unwrap(),
    );
    mixed.put("rows.redb", other.bytes("rows.redb"));
    assert!(
        matches!(Rig::open(&mixed).err(), Some(OpenError::Damaged { ref file, .. }) if file == "rows.redb")
    );
    // The refused file was not changed, so its own store still opens.
    other.put("rows.redb", mixed.bytes("rows.redb"));
    drop(
        Rig::open_with(&other, &OpenOptions { incarnation: Actor::incarnation(79), ..options() })
            .unwrap(),
    );
}

/// Returns a store with three records in its WAL and empty rows.
fn store_with_three_records() -> (SimDisk, [&'static str; 3]) {
    let disk = SimDisk::default();
    let mut rig = Rig::open(&disk).unwrap();
    let mut history = History::default();
    let texts = ["first", "second", "third"];
    for text in texts {
        let delta = history
            .delta(&key(0), Operation::AddSibling { value: Value::json(format!("\"{text}\"")) });
        history.apply(&mut rig, key(0), delta);
        rig.settle();
    }
    // A sealed WAL, as after a clean stop, makes damage in the last record distinguishable from an
    // incomplete write.
    rig.engine.wal.idle();
    drop(rig);
    (disk, texts)
}

#[test]
fn a_damaged_wal_record_is_detected_and_never_returned() {
    let (disk, texts) = store_with_three_records();
    for text in texts {
        let copy = disk.copy();
        let bytes = copy.bytes(WAL_FILE);
        let places = (0..bytes.len() - text.len())
            .filter(|at| &bytes[*at..at + text.len()] == text.as_bytes());
        for at in places {
            copy.flip(WAL_FILE, at, 0);
        }
        let rig = Rig::open(&copy).unwrap();
        assert_eq!(rig.recovered.damaged_records, 1, "{text}");
        let entry = rig.recovered.memtable.get(&key(0)).expect("two records are sound");
        let found = format!("{:?}", entry.object());
        assert_eq!(texts.map(|other| found.contains(other)), texts.map(|other| other != text));
    }
}

#[test]
fn a_deleted_wal_is_reported_at_each_start_until_the_store_has_a_new_incarnation() {
    let (disk, _) = store_with_three_records();
    disk.remove(WAL_FILE).unwrap();
    for is_renewed in [false, true] {
        let mut rig = Rig::open(&disk).unwrap();
        assert_eq!(rig.recovered.damaged_records, 1);
        if is_renewed {
            rig.store.begin_incarnation(Actor::incarnation(99), &mut rig.out);
        }
        rig.settle();
        rig.engine.wal.idle();
    }
    assert_eq!(Rig::open(&disk).unwrap().recovered.damaged_records, 0);
}

#[test]
fn a_quiet_store_that_gives_its_segments_back_misses_none() {
    let (disk, _) = store_with_three_records();
    for start in 0..6 {
        let mut rig = Rig::open(&disk).unwrap();
        assert_eq!(rig.recovered.damaged_records, 0, "start {start}");
        if start % 3 == 0 {
            History::default().go_on(&mut rig, &mut random(start), 50);
        }
        rig.store.flush_all(&mut rig.out);
        rig.settle();
        for _ in 0..start % 3 * 20 {
            _ = rig.engine.wal.idle();
        }
    }
}

#[test]
fn a_missing_wal_record_is_detected_by_the_record_after_it() {
    let (disk, texts) = store_with_three_records();
    assert_eq!(Rig::open(&disk).unwrap().recovered.damaged_records, 0);
    for text in texts {
        let copy = disk.copy();
        let mut bytes = copy.bytes(WAL_FILE);
        let at = bytes.windows(text.len()).position(|window| window == text.as_bytes()).unwrap();
        bytes[at / BLOCK_BYTES * BLOCK_BYTES..][..BLOCK_BYTES].fill(0);
        copy.put(WAL_FILE, bytes);
        assert_eq!(Rig::open(&copy).unwrap().recovered.damaged_records, 1, "{text}");
    }
}

const WAL_FILE: &str = "wal-000001";

#[test]
fn a_failed_store_that_comes_back_empty_or_in_an_earlier_state_does_not_go_on_as_before() {
    assert!(matches!(
        Engine::reopen(&SimDisk::default(), &options()),
        Err(OpenError::Damaged { .. })
    ));

    let earlier = SimDisk::default();
    Rig::open(&earlier).unwrap().settle();
    let mut rig = Rig::open(&SimDisk::default()).unwrap();
    let mut context = Context::default();
    context.insert(Dot { actor: Actor(3), n: 1 });
    let delta = Object::of_context(context);
    rig.store.apply(&key(0), &delta, delta.encode(), &mut rig.out);
    rig.settle();

    rig.take_in(StoreDone::Failed(StoreFailure::Full));
    rig.take_in(StoreDone::Reopened(Box::new(Engine::reopen(&earlier, &options()).unwrap().1)));
    assert!(
        rig.events.iter().any(|event| matches!(event, StoreEvent::Reopened { damaged_records: 1 }))
    );
}
