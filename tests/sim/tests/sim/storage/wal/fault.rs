//! Errors of single operations, failed syncs with visible writes, and a full disk.

use shoal_protocol::id::Lsn;
use shoal_sim::cluster::disk::{SimDisk, Space, Survival};
use shoal_sim::storage::random;
use shoal_sim::storage::wal::{History, OPTIONS, open_whole, record};
use shoal_storage::StoreFailure;
use shoal_testkit::tier;

#[test]
fn records_returned_after_an_error_survive_a_power_loss() {
    for seed in tier::seeds([1, 6, 80]) {
        let whole = SimDisk::default();
        History::default().work(&whole, &mut random(seed), 40).unwrap();
        for point in 1..=whole.operations() {
            let what = format!("seed {seed}, error at {point}");
            let disk = SimDisk::default();
            disk.error_at(point);
            let mut history = History::default();
            let failure = history.work(&disk, &mut random(seed), 40).unwrap_err();
            assert!(matches!(failure, StoreFailure::Io { .. }), "{what}: {failure}");
            // The failed write can be visible without being on disk.
            let (_, visited) = open_whole(&disk, history.replay_from, &what);
            history.check(&visited, &what);
            let (_, again) =
                open_whole(&disk.crash(Survival::Nothing, 0), history.replay_from, &what);
            assert_eq!(again, visited, "{what}");
        }
    }
}

#[test]
fn nothing_is_written_after_a_failure() {
    let disk = SimDisk::default();
    let (mut wal, _) = open_whole(&disk, 0, "new");
    wal.append(&disk, &[record(1, 10)]).unwrap();
    disk.error_at(disk.operations() + 1);
    assert!(wal.append(&disk, &[record(2, 10)]).is_err());
    let operations = disk.operations();
    assert!(wal.append(&disk, &[record(3, 10)]).is_err());
    assert!(
        wal.seal(&disk).is_err()
            && wal.prepare(&disk).is_err()
            && wal.release(&disk, Lsn(1)).is_err()
    );
    assert_eq!(disk.operations(), operations);
}

#[test]
fn a_read_error_is_reported_and_does_not_shorten_the_wal() {
    let disk = SimDisk::default();
    let mut history = History::default();
    history.work(&disk, &mut random(3), 40).unwrap();
    for read in 1..=4 {
        disk.read_error_at(read);
        assert!(history.open(&disk).is_err(), "read {read}");
    }
}

#[test]
fn on_a_full_disk_the_wal_stays_readable_and_removes_its_unfinished_segment() {
    for space in [Space::Reserve(OPTIONS.segment_bytes + 5_000), Space::Write(6 * 4096)] {
        let disk = SimDisk::default();
        let (mut wal, _) = open_whole(&disk, 0, "new");
        wal.append(&disk, &[record(1, 10)]).unwrap();
        disk.set_space(space);
        wal.prepare(&disk).unwrap();
        let refused =
            (2..20).map(|lsn| wal.append(&disk, &[record(lsn, 5_000)])).find_map(Result::err);
        assert_eq!(refused, Some(StoreFailure::Full), "{space:?}");
        assert_eq!(disk.files().len(), 1, "{space:?}: {:?}", disk.files());
        let (mut wal, visited) = open_whole(&disk, 0, "full");
        assert_eq!(wal.append(&disk, &[record(50, 10)]), Err(StoreFailure::Full), "{space:?}");
        disk.set_space(Space::Enough);
        let (mut wal, again) = open_whole(&disk, 0, "after space was freed");
        assert!(!visited.is_empty() && again == visited, "{space:?}");
        wal.append(&disk, &[record(60, 10)]).unwrap();
        assert_eq!(open_whole(&disk, 0, "later").1.len(), visited.len() + 1, "{space:?}");
    }
}

#[test]
fn a_wal_that_is_opened_on_a_nearly_full_disk_continues_in_a_small_segment() {
    let disk = SimDisk::default();
    open_whole(&disk, 0, "new").0.append(&disk, &[record(1, 10)]).unwrap();
    disk.set_space(Space::Reserve(2 * OPTIONS.segment_bytes - 1));
    open_whole(&disk, 0, "full").0.append(&disk, &[record(2, 10)]).unwrap();
    assert_eq!(open_whole(&disk, 0, "later").1.len(), 2);
}
