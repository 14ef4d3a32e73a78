//! The WAL without faults: filling, releasing and reusing segments, large records, and changed
//! options.

use shoal_protocol::id::Lsn;
use shoal_sim::cluster::disk::{SimDisk, Survival};
use shoal_sim::storage::wal::{OPTIONS, STORE_ID, open_whole, record};
use shoal_storage::engine::wal::{SegmentState, Wal, WalOptions, files, inspect};

#[test]
fn segments_are_reused_and_their_number_stays_constant() {
    let disk = SimDisk::default();
    let (mut wal, _) = open_whole(&disk, 0, "new");
    let mut names = Vec::new();
    for lsn in 1..=200 {
        wal.append(&disk, &[record(lsn, 3_000)]).unwrap();
        wal.release(&disk, Lsn(lsn.saturating_sub(10))).unwrap();
        if lsn == 100 {
            names = files(&disk).unwrap();
        }
    }
    assert_eq!(files(&disk).unwrap(), names, "the second half needs no new files");
    assert!(names.len() <= 4, "{names:?}");
    let epochs: Vec<_> = wal.segments().iter().map(|segment| segment.epoch).collect();
    assert!(epochs.is_sorted() && epochs.last() > Some(&20), "{epochs:?}");
    assert_eq!(wal.position(), 200 * 4096);
    let (_, visited) = open_whole(&disk, 190, "again");
    assert_eq!(visited, (191..=200).map(|lsn| record(lsn, 3_000)).collect::<Vec<_>>());
}

#[test]
fn one_append_writes_one_group_unless_it_exceeds_the_segment() {
    let disk = SimDisk::default();
    let (mut wal, _) = open_whole(&disk, 0, "new");
    wal.append(&disk, &[record(1, 10)]).unwrap();
    let operations = disk.operations();
    wal.append(&disk, &(2..=50).map(|lsn| record(lsn, 10)).collect::<Vec<_>>()).unwrap();
    assert_eq!(disk.operations(), operations + 2, "one write, one sync");
    let many: Vec<_> = (51..=250).map(|lsn| record(lsn, 500)).collect();
    wal.append(&disk, &many).unwrap();
    assert!(wal.segments().len() > 3);
    assert_eq!(open_whole(&disk, 50, "again").1, many);
}

#[test]
fn a_record_larger_than_a_segment_gets_its_own_temporary_segment() {
    let disk = SimDisk::default();
    let (mut wal, _) = open_whole(&disk, 0, "new");
    let written = [record(1, 10), record(2, 100_000), record(3, 5_000)];
    wal.append(&disk, &written).unwrap();
    let lengths =
        |wal: &Wal<_>| wal.segments().iter().map(|segment| segment.bytes).collect::<Vec<u64>>();
    assert_eq!(lengths(&wal), [OPTIONS.segment_bytes, 26 * 4096, OPTIONS.segment_bytes]);
    assert_eq!(open_whole(&disk, 0, "again").1, written);
    wal.release(&disk, Lsn(2)).unwrap();
    assert_eq!(lengths(&wal), [OPTIONS.segment_bytes; 2]);
    assert_eq!(open_whole(&disk, 2, "again").1, written[2..]);
}

#[test]
fn opening_and_sealing_repeatedly_needs_no_new_segments() {
    let disk = SimDisk::default();
    let (mut wal, _) = open_whole(&disk, 0, "new");
    assert_eq!(files(&disk).unwrap(), Vec::<String>::new());
    wal.append(&disk, &[record(1, 10)]).unwrap();
    for _ in 0..5 {
        let (mut wal, visited) = open_whole(&disk, 0, "again");
        assert_eq!(visited.len(), 1);
        assert!(files(&disk).unwrap().len() <= 2);
        wal.seal(&disk).unwrap();
    }
}

#[test]
fn rows_newer_than_the_wal_are_not_reported_as_damage() {
    let disk = SimDisk::default();
    let (mut wal, _) = open_whole(&disk, 0, "new");
    wal.append(&disk, &[record(1, 10), record(2, 10)]).unwrap();
    let (mut wal, visited) = open_whole(&disk, 500, "beyond the end");
    assert_eq!(visited, []);
    wal.append(&disk, &[record(501, 10)]).unwrap();
    assert_eq!(open_whole(&disk, 500, "again").1, [record(501, 10)]);
}

#[test]
#[should_panic(expected = "lsns grow")]
fn lsns_that_do_not_grow_are_refused() {
    let disk = SimDisk::default();
    let (mut wal, _) = open_whole(&disk, 7, "new");
    let _ = wal.append(&disk, &[record(7, 10)]);
}

#[test]
fn a_new_segment_length_applies_as_old_segments_become_free() {
    let disk = SimDisk::default();
    let (mut wal, _) = open_whole(&disk, 0, "new");
    wal.append(&disk, &[record(1, 30_000)]).unwrap();
    let options = WalOptions { segment_bytes: 16 * 4096, secret: 0 };
    let mut visited = Vec::new();
    let (mut wal, _) =
        Wal::open(&disk, STORE_ID, Lsn(0), options, &mut |record| visited.push(record)).unwrap();
    assert_eq!(visited, [record(1, 30_000)]);
    wal.append(&disk, &[record(2, 10)]).unwrap();
    wal.release(&disk, Lsn(1)).unwrap();
    assert_eq!(wal.segments().iter().map(|segment| segment.bytes).collect::<Vec<_>>(), [16 * 4096]);
}

#[test]
fn a_prepared_segment_is_used_without_creating_a_file() {
    let disk = SimDisk::default();
    let (mut wal, _) = open_whole(&disk, 0, "new");
    wal.prepare(&disk).unwrap();
    let operations = disk.operations();
    wal.prepare(&disk).unwrap();
    assert_eq!(disk.operations(), operations, "a second call does nothing");
    wal.append(&disk, &[record(1, 10)]).unwrap();
    assert_eq!(disk.operations(), operations + 4, "header and group, written and synced");
}

#[test]
fn with_prepared_segments_no_append_creates_a_file() {
    let disk = SimDisk::default();
    let (mut wal, _) = open_whole(&disk, 0, "new");
    wal.append(&disk, &[record(1, 10)]).unwrap();
    for lsn in 2..100 {
        wal.keep_ahead(&disk).unwrap();
        let operations = disk.operations();
        wal.append(&disk, &[record(lsn, 10)]).unwrap();
        assert!(disk.operations() <= operations + 4, "{lsn}: header and group, written and synced");
    }
    assert!(wal.segments().len() > 10, "no segment was reused");
}

#[test]
fn a_quiet_wal_shrinks_to_one_segment_and_survives_a_crash_at_any_point() {
    let flushed_wal = |disk: &SimDisk| {
        let (mut wal, _) = open_whole(disk, 0, "new");
        for lsn in 1..=30 {
            wal.append(disk, &[record(lsn, 3_000)]).unwrap();
        }
        wal.keep_ahead(disk).unwrap();
        wal.release(disk, Lsn(29)).unwrap();
        assert!(!wal.shrink(disk).unwrap(), "one record is not in the rows");
        assert_eq!(files(disk).unwrap().len(), 2);
        wal.release(disk, Lsn(30)).unwrap();
        wal
    };
    let whole = SimDisk::default();
    let mut wal = flushed_wal(&whole);
    let before = whole.operations();
    assert!(wal.shrink(&whole).unwrap());
    assert_eq!(whole.files().len(), 1);

    for point in before + 1..=whole.operations() + 1 {
        let disk = SimDisk::default();
        let mut wal = flushed_wal(&disk);
        disk.error_at(point);
        let _ = wal.shrink(&disk);
        let disk = disk.crash(Survival::Nothing, 0);
        let (mut wal, visited) = open_whole(&disk, 30, "after the crash");
        assert_eq!(visited, []);
        wal.append(&disk, &[record(31, 10)]).unwrap();
        assert_eq!(open_whole(&disk, 30, "again").1, [record(31, 10)]);
    }
}

#[test]
fn an_inspection_changes_nothing_and_reports_the_same_as_opening() {
    let disk = SimDisk::default();
    let (mut wal, _) = open_whole(&disk, 0, "new");
    for lsn in 1..=9 {
        wal.append(&disk, &[record(lsn, 5_000)]).unwrap();
    }
    let operations = disk.operations();
    let mut visited = Vec::new();
    let (segments, replayed) =
        inspect(&disk, STORE_ID, Lsn(4), &mut |record| visited.push(record.lsn.0)).unwrap();
    assert_eq!(disk.operations(), operations);
    assert_eq!(visited, [5, 6, 7, 8, 9]);
    assert_eq!((replayed.last, replayed.records_count, replayed.damage.len()), (Lsn(9), 5, 0));
    let told: Vec<_> = segments.iter().map(|segment| (segment.state, segment.records)).collect();
    let full = SegmentState::Full;
    let expected = [
        (SegmentState::Free, None),
        (full, Some((Lsn(5), Lsn(6)))),
        (full, Some((Lsn(7), Lsn(9)))),
    ];
    assert_eq!(told, expected);
}
