//! Dropped rows stay deleted after any crash, and later writes as well as other rows are kept.

use shoal_protocol::address::Place;
use shoal_protocol::id::Lsn;
use shoal_protocol::object::{Element, Object, Operation};
use shoal_sim::cluster::disk::{SimDisk, Survival};
use shoal_sim::storage::{
    BUDGET, History, KEYS_COUNT, LWW, Rig, SIBLINGS, key, options, partition, random, verify,
};
use shoal_storage::{
    DropId, Extent, RepairEvent, RowKey, RowsEffect, StoreBudget, StoreEffect, StoreEvent,
};
use shoal_testkit::tier;

/// The extent that is dropped.
const EXTENT: Extent = Extent { partition: partition(), keyspace: Some(SIBLINGS) };
/// This key is written again after the drop.
const KEPT: u64 = 0;
/// With this budget, a small delta for each key fits into one piece of a memtable, and a large one
/// is flushed at once.
const ONE_PIECE: StoreBudget = StoreBudget { bytes: 128 << 10, ..BUDGET };

/// The state at the moment when the disk stopped.
#[derive(Default)]
struct Done {
    history: History,
    /// Whether everything before the drop was synced before it.
    is_complete: bool,
    dropped: bool,
    /// The write after the drop, once it is synced.
    later: Option<Object>,
}

/// Writes deltas to rows and WAL, then drops the extent and writes to it again at once.
fn workload(disk: &SimDisk, seed: u64) -> Done {
    let mut done = Done::default();
    let Ok(mut rig) = Rig::open(disk) else { return done };
    rig.step();
    done.history.go_on(&mut rig, &mut random(seed), 6);
    rig.settle();
    done.history.note(&rig);
    done.is_complete = !rig.has_failed() && done.history.synced_count == done.history.applied.len();
    let through = rig.store.synced();
    let Some(drop) = rig.store.drop_rows(EXTENT, through, &mut rig.out) else { return done };
    let later = done.history.delta(&key(KEPT), Operation::SetAdd { element: Element::Int(99) });
    let lsn = rig.store.apply(&key(KEPT), &later, later.encode(), &mut rig.out);
    rig.settle();
    done.dropped = is_dropped(&rig, drop);
    done.later = (rig.store.synced() >= lsn).then_some(later);
    if seed.is_multiple_of(2) {
        rig.store.flush(&mut rig.out);
        rig.settle();
    }
    done
}

fn is_dropped(rig: &Rig, drop: DropId) -> bool {
    rig.events.iter().any(
        |event| matches!(event, StoreEvent::Repair(RepairEvent::Dropped { id, .. }) if *id == drop),
    )
}

fn check(image: &SimDisk, done: &Done, what: &str) {
    verify(image, what);
    for round in 0..2 {
        let what = format!("{what}, opened {round} times before");
        let mut rig =
            Rig::open(image).unwrap_or_else(|error| panic!("{what}: does not open: {error}"));
        rig.settle();

        let objects = done.history.objects(done.history.applied.len());
        for key in (0..KEYS_COUNT).map(key) {
            let found = rig.read(&key).unwrap_or_else(|| panic!("{what}: {key:?} cannot be read"));
            let whole = objects.get(&key).cloned().unwrap_or_default();
            if key.keyspace() == LWW {
                assert!(!done.is_complete || found == whole, "{what}: {key:?} was not dropped");
            } else if done.dropped && key == self::key(KEPT) {
                assert!(
                    done.later.as_ref().is_none_or(|later| found == *later),
                    "{what}: {found:?}"
                );
            } else if done.dropped {
                assert!(found == Object::default(), "{what}: {key:?} is back: {found:?}");
            }
        }

        rig.store.flush(&mut rig.out);
        rig.settle();
        drop(rig);
        verify(image, &what);
    }
}

#[test]
fn dropped_rows_stay_deleted_after_a_crash_at_any_point() {
    let mut dropped = 0;
    for seed in tier::seeds([1, 4, 4]) {
        let whole = SimDisk::default();
        let done = workload(&whole, seed);
        assert!(done.dropped && done.is_complete && done.later.is_some(), "seed {seed}");
        check(&whole.crash(Survival::ALL[0], seed), &done, &format!("seed {seed}"));
        for point in (1..=whole.operations()).rev().take(60) {
            let disk = SimDisk::default();
            disk.crash_at(point);
            let done = workload(&disk, seed);
            let survival = Survival::ALL[usize::try_from(point).unwrap() % 4];
            dropped += u32::from(done.dropped);
            let image = disk.crash(survival, seed * 1_000_003 + point);
            check(&image, &done, &format!("seed {seed}, crash at {point}, {survival:?}"));
        }
    }
    tier::coverage(|| assert!(dropped > 10, "{dropped} crashes after a drop"));
}

/// Other nodes have acks up to that lsn, and would treat a store below it as an older copy.
#[test]
fn a_restart_keeps_the_last_lsn_even_if_its_row_was_dropped() {
    let disk = SimDisk::default();
    let mut rig = Rig::open(&disk).unwrap();
    rig.settle();
    let mut history = History::default();
    let delta = history.delta(&key(0), Operation::SetAdd { element: Element::Int(1) });
    history.apply(&mut rig, key(0), delta);
    rig.settle();
    let through = rig.store.synced();
    let drop = rig.store.drop_rows(EXTENT, through, &mut rig.out).unwrap();
    rig.settle();
    assert!(is_dropped(&rig, drop));
    std::mem::drop(rig);
    assert_eq!(Rig::open(&disk).unwrap().store.synced(), through);
}

#[test]
fn a_drop_includes_memtables_and_raises_the_floor_of_the_feed() {
    let mut rig = Rig::open(&SimDisk::default()).unwrap();
    rig.settle();
    let mut history = History::default();
    for number in [0, 1, 3] {
        let delta = history.delta(&key(number), Operation::SetAdd { element: Element::Int(1) });
        history.apply(&mut rig, key(number), delta);
    }
    rig.settle();
    assert!(!rig.read(&key(0)).unwrap().is_vacant());

    let through = rig.store.synced();
    let drop =
        rig.store.drop_rows(Extent { keyspace: None, ..EXTENT }, through, &mut rig.out).unwrap();
    rig.settle();
    assert!(is_dropped(&rig, drop));
    assert_eq!(rig.read(&key(0)), Some(Object::default()));
    assert!(rig.scan_all(SIBLINGS).rows.is_empty());

    let request = shoal_storage::FeedRequest {
        id: shoal_storage::FeedId(0),
        partition: partition(),
        after: Lsn(0),
        rows_max: 10,
        bytes_max: 1_000,
        content: shoal_storage::FeedContent::Objects,
    };
    rig.store.feed(request, &mut rig.out);
    rig.settle();
    let floor = rig.events.iter().find_map(|event| match event {
        StoreEvent::Repair(RepairEvent::Feed { page, .. }) => Some(page.floor),
        _ => None,
    });
    assert_eq!(floor, Some(through));
}

/// Returns a store with a large set under each key, and a small delta for each that is synced and
/// not flushed.
fn with_small_deltas_for_large_rows(disk: &SimDisk) -> (Rig, History) {
    let mut rig = Rig::open_within(disk, &options(), ONE_PIECE).unwrap();
    let mut history = History::default();
    for element in [Element::Text("x".repeat(200_000)), Element::Int(1)] {
        for key in (0..KEYS_COUNT).map(key) {
            let delta = history.delta(&key, Operation::SetAdd { element: element.clone() });
            history.apply(&mut rig, key, delta);
            rig.settle();
        }
    }
    (rig, history)
}

#[test]
fn a_flush_of_heavy_objects_lets_a_drop_pass_and_brings_no_dropped_row_back() {
    let disk = SimDisk::default();
    let (mut rig, history) = with_small_deltas_for_large_rows(&disk);
    let last = rig.store.flush_all(&mut rig.out);
    let drop = rig.store.drop_rows(EXTENT, last, &mut rig.out).unwrap();
    rig.step();
    assert!(rig.store.flushed_through() < last);
    while !is_dropped(&rig, drop) {
        let flushes: Vec<_> = rig
            .out
            .extract_if(.., |effect| matches!(effect, StoreEffect::Rows(RowsEffect::Flush(_))))
            .collect();
        assert!(!rig.out.is_empty());
        rig.step();
        rig.out.extend(flushes);
    }

    let done = Done { history, is_complete: true, dropped: true, later: None };
    check(&disk.crash_copy(Survival::Nothing, 0), &done, "during the flush");
    rig.settle();
    assert_eq!(rig.store.flushed_through(), last);
    check(&disk.crash(Survival::Nothing, 0), &done, "after the flush");
}

#[test]
fn a_long_drop_lets_a_flush_pass_and_continues_after_a_crash() {
    let disk = SimDisk::default();
    let mut rig = Rig::open(&disk).unwrap();
    let mut history = History::default();
    let delta = history.delta(&key(0), Operation::SetAdd { element: Element::Int(1) });
    let numbered = |row| {
        RowKey::new(partition(), &Place { key: format!("row-{row:04}").into(), ..key(0).place() })
    };
    rig.store.ingest((0..1_200).map(|row| (numbered(row), delta.encode())).collect(), &mut rig.out);
    rig.settle();

    let drop = rig
        .store
        .drop_rows(Extent { keyspace: None, ..EXTENT }, Lsn(u64::MAX), &mut rig.out)
        .unwrap();
    history.apply(&mut rig, key(0), delta);
    let last = rig.store.flush_all(&mut rig.out);
    for _ in 0..3 {
        rig.step();
    }
    assert!(rig.store.flushed_through() == last && !is_dropped(&rig, drop));

    let image = disk.crash(Survival::Nothing, 0);
    for resumed_count in [1, 0] {
        let mut rig = Rig::open(&image).unwrap();
        assert_eq!(rig.store.dropping().count(), resumed_count);
        rig.settle();
        assert_eq!(rig.scan_all(SIBLINGS).rows.len(), 1);
    }
    verify(&image, "after the drop");
}
