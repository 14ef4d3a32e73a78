//! A compaction gives space back, and no crash or disk error during it loses a write.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_protocol::address::Place;
use shoal_protocol::id::KeyspaceId;
use shoal_protocol::object::{Operation, Value};
use shoal_protocol::time::Instant;
use shoal_sim::cluster::disk::{SimDisk, Survival};
use shoal_sim::storage::{History, Rig, check, noise, partition, random};
use shoal_storage::{Compaction, RowKey};
use shoal_testkit::tier;

const STAYS: KeyspaceId = KeyspaceId(0);
const DROPPED: KeyspaceId = KeyspaceId(9);

/// Returns a disk with a store that has some chunks of rows in one keyspace, and far more in another.
fn filled() -> SimDisk {
    let disk = SimDisk::default();
    let mut rig = Rig::open(&disk).unwrap();
    rig.step();
    let mut rows = Vec::new();
    for (keyspace, count) in [(STAYS, 70), (DROPPED, 400)] {
        for number in 0..count {
            let key = RowKey::new(
                partition(),
                &Place { keyspace, collection: "".into(), key: format!("{number:03}").into() },
            );
            let value = Value::json(format!("\"{}\"", noise(number, 7_000)));
            rows.push((key.clone(), History::default().delta(&key, Operation::Put { value }).encode()));
        }
    }
    rig.store.ingest(rows, &mut rig.out);
    rig.settle();
    sweep(&mut rig, 0);

    rig.store.set_dropped(&Arc::new(BTreeSet::from([DROPPED])));
    assert!((1..100).any(|second| sweep(&mut rig, second) == Compaction::Wanted));
    disk
}

fn sweep(rig: &mut Rig, second: u64) -> Compaction {
    rig.store.sweep(Instant(second * 1_000_000), None, true, &mut rig.out);
    rig.settle();
    rig.store.row_stats().compaction
}

/// Compacts the file, with writes and flushes between the chunks, until that is done or the disk stops.
fn compact(disk: &SimDisk) -> History {
    let (mut history, mut random) = (History::default(), random(1));
    let Ok(mut rig) = Rig::open(disk) else { return history };
    rig.step();
    for second in 0.. {
        let is_over = sweep(&mut rig, second) == Compaction::Needless;
        history.go_on(&mut rig, &mut random, 1);
        rig.store.flush(&mut rig.out);
        rig.settle();
        history.note(&rig);
        if is_over || rig.has_failed() {
            break;
        }
    }
    history
}

fn rows_len(disk: &SimDisk) -> usize {
    disk.bytes("rows.redb").len()
}

#[test]
fn a_compaction_gives_space_back_and_loses_nothing_at_any_crash_or_disk_error() {
    let filled = filled();
    let whole = filled.copy();
    let history = compact(&whole);
    assert!(rows_len(&whole) < rows_len(&filled) / 2, "{} of {} bytes", rows_len(&whole), rows_len(&filled));
    let count = whole.operations();
    check(&whole.crash(Survival::Nothing, 0), &history, "after the compaction");

    // Most operations write pages of the copy. Those around its rename are among the last ones.
    let mut outcomes = BTreeSet::new();
    let points = (1..=count).filter(|point| point + 90 > count || point.is_multiple_of(17));
    for point in tier::sample("fault points", 10, points) {
        let disk = filled.copy();
        if point.is_multiple_of(3) {
            disk.error_at(point)
        } else {
            disk.crash_at(point)
        }
        let history = compact(&disk);
        let image = disk.crash(Survival::ALL[usize::try_from(point).unwrap() % 4], point);
        outcomes.insert(rows_len(&image) < rows_len(&filled) / 2);
        check(&image, &history, &format!("fault at {point}"));
        assert_eq!(Rig::open(&image).unwrap().scan_all(STAYS).rows.len(), 70, "fault at {point}");
        assert!(image.files().iter().all(|(name, _)| name != "rows.redb.new"));
    }
    tier::coverage(|| assert_eq!(outcomes.len(), 2, "faults before and after the rename"));
}
