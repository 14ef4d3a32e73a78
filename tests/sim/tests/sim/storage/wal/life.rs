//! The WAL without faults: filling, releasing and reusing segments, large records, and changed options.

use shoal_protocol::id::Lsn;
use shoal_sim::cluster::disk::{SimDisk, Survival};
use shoal_sim::storage::wal::{OPTIONS, STORE_ID, open_whole, record};
use shoal_storage::engine::wal::{Log, LogOptions, SegmentState, files, inspect};

#[test]
fn segments_are_reused_and_their_number_stays_constant() {
    let disk = SimDisk::default();
    let (mut log, _) = open_whole(&disk, 0, "new");
    let mut names = Vec::new();
    for lsn in 1..=200 {
        log.append(&disk, &[record(lsn, 3_000)]).unwrap();
        log.release(&disk, Lsn(lsn.saturating_sub(10))).unwrap();
        if lsn == 100 {
            names = files(&disk).unwrap();
        }
    }
    assert_eq!(files(&disk).unwrap(), names, "the second half needs no new files");
    assert!(names.len() <= 4, "{names:?}");
    let epochs: Vec<_> = log.segments().iter().map(|segment| segment.epoch).collect();
    assert!(epochs.is_sorted() && epochs.last() > Some(&20), "{epochs:?}");
    assert_eq!(log.position(), 200 * 4096);
    let (_, visited) = open_whole(&disk, 190, "again");
    assert_eq!(visited, (191..=200).map(|lsn| record(lsn, 3_000)).collect::<Vec<_>>());
}

#[test]
fn one_append_writes_one_group_unless_it_exceeds_the_segment() {
    let disk = SimDisk::default();
    let (mut log, _) = open_whole(&disk, 0, "new");
    log.append(&disk, &[record(1, 10)]).unwrap();
    let operations = disk.operations();
    log.append(&disk, &(2..=50).map(|lsn| record(lsn, 10)).collect::<Vec<_>>()).unwrap();
    assert_eq!(disk.operations(), operations + 2, "one write, one sync");
    let many: Vec<_> = (51..=250).map(|lsn| record(lsn, 500)).collect();
    log.append(&disk, &many).unwrap();
    assert!(log.segments().len() > 3);
    assert_eq!(open_whole(&disk, 50, "again").1, many);
}

#[test]
fn a_record_longer_than_a_segment_gets_its_own_temporary_segment() {
    let disk = SimDisk::default();
    let (mut log, _) = open_whole(&disk, 0, "new");
    let written = [record(1, 10), record(2, 100_000), record(3, 5_000)];
    log.append(&disk, &written).unwrap();
    let lengths = |log: &Log<_>| log.segments().iter().map(|segment| segment.bytes).collect::<Vec<u64>>();
    assert_eq!(lengths(&log), [OPTIONS.segment_bytes, 26 * 4096, OPTIONS.segment_bytes]);
    assert_eq!(open_whole(&disk, 0, "again").1, written);
    log.release(&disk, Lsn(2)).unwrap();
    assert_eq!(lengths(&log), [OPTIONS.segment_bytes; 2]);
    assert_eq!(open_whole(&disk, 2, "again").1, written[2..]);
}

#[test]
fn opening_and_sealing_repeatedly_needs_no_new_segments() {
    let disk = SimDisk::default();
    let (mut log, _) = open_whole(&disk, 0, "new");
    assert_eq!(files(&disk).unwrap(), Vec::<String>::new());
    log.append(&disk, &[record(1, 10)]).unwrap();
    for _ in 0..5 {
        let (mut log, visited) = open_whole(&disk, 0, "again");
        assert_eq!(visited.len(), 1);
        assert!(files(&disk).unwrap().len() <= 2);
        log.seal(&disk).unwrap();
    }
}

#[test]
fn rows_newer_than_the_log_are_not_reported_as_damage() {
    let disk = SimDisk::default();
    let (mut log, _) = open_whole(&disk, 0, "new");
    log.append(&disk, &[record(1, 10), record(2, 10)]).unwrap();
    let (mut log, visited) = open_whole(&disk, 500, "beyond the end");
    assert_eq!(visited, []);
    log.append(&disk, &[record(501, 10)]).unwrap();
    assert_eq!(open_whole(&disk, 500, "again").1, [record(501, 10)]);
}

#[test]
#[should_panic(expected = "lsns grow")]
fn lsns_that_do_not_grow_are_refused() {
    let disk = SimDisk::default();
    let (mut log, _) = open_whole(&disk, 7, "new");
    let _ = log.append(&disk, &[record(7, 10)]);
}

#[test]
fn a_new_segment_length_applies_as_old_segments_become_free() {
    let disk = SimDisk::default();
    let (mut log, _) = open_whole(&disk, 0, "new");
    log.append(&disk, &[record(1, 30_000)]).unwrap();
    let options = LogOptions { segment_bytes: 16 * 4096, secret: 0 };
    let mut visited = Vec::new();
    let (mut log, _) = Log::open(&disk, STORE_ID, Lsn(0), options, &mut |record| visited.push(record)).unwrap();
    assert_eq!(visited, [record(1, 30_000)]);
    log.append(&disk, &[record(2, 10)]).unwrap();
    log.release(&disk, Lsn(1)).unwrap();
    assert_eq!(log.segments().iter().map(|segment| segment.bytes).collect::<Vec<_>>(), [16 * 4096]);
}

#[test]
fn a_prepared_segment_is_used_without_creating_a_file() {
    let disk = SimDisk::default();
    let (mut log, _) = open_whole(&disk, 0, "new");
    log.prepare(&disk).unwrap();
    let operations = disk.operations();
    log.prepare(&disk).unwrap();
    assert_eq!(disk.operations(), operations, "a second call does nothing");
    log.append(&disk, &[record(1, 10)]).unwrap();
    assert_eq!(disk.operations(), operations + 4, "header and group, written and synced");
}

#[test]
fn with_prepared_segments_no_append_creates_a_file() {
    let disk = SimDisk::default();
    let (mut log, _) = open_whole(&disk, 0, "new");
    log.append(&disk, &[record(1, 10)]).unwrap();
    for lsn in 2..100 {
        log.keep_ahead(&disk).unwrap();
        let operations = disk.operations();
        log.append(&disk, &[record(lsn, 10)]).unwrap();
        assert!(disk.operations() <= operations + 4, "{lsn}: header and group, written and synced");
    }
    assert!(log.segments().len() > 10, "no segment was reused");
}

#[test]
fn a_quiet_log_shrinks_to_one_segment_and_survives_a_crash_at_any_point() {
    let flushed_log = |disk: &SimDisk| {
        let (mut log, _) = open_whole(disk, 0, "new");
        (1..=30).for_each(|lsn| log.append(disk, &[record(lsn, 3_000)]).unwrap());
        log.keep_ahead(disk).unwrap();
        log.release(disk, Lsn(29)).unwrap();
        assert!(!log.shrink(disk).unwrap(), "one record is not in the rows");
        assert_eq!(files(disk).unwrap().len(), 2);
        log.release(disk, Lsn(30)).unwrap();
        log
    };
    let whole = SimDisk::default();
    let mut log = flushed_log(&whole);
    let before = whole.operations();
    assert!(log.shrink(&whole).unwrap());
    assert_eq!(whole.files().len(), 1);

    for point in before + 1..=whole.operations() + 1 {
        let disk = SimDisk::default();
        let mut log = flushed_log(&disk);
        disk.error_at(point);
        let _ = log.shrink(&disk);
        let disk = disk.crash(Survival::Nothing, 0);
        let (mut log, visited) = open_whole(&disk, 30, "after the crash");
        assert_eq!(visited, []);
        log.append(&disk, &[record(31, 10)]).unwrap();
        assert_eq!(open_whole(&disk, 30, "again").1, [record(31, 10)]);
    }
}

#[test]
fn an_inspection_changes_nothing_and_reports_the_same_as_opening() {
    let disk = SimDisk::default();
    let (mut log, _) = open_whole(&disk, 0, "new");
    for lsn in 1..=9 {
        log.append(&disk, &[record(lsn, 5_000)]).unwrap();
    }
    let operations = disk.operations();
    let mut visited = Vec::new();
    let (segments, replayed) = inspect(&disk, STORE_ID, Lsn(4), &mut |record| visited.push(record.lsn.0)).unwrap();
    assert_eq!(disk.operations(), operations);
    assert_eq!(visited, [5, 6, 7, 8, 9]);
    assert_eq!((replayed.last, replayed.records_count, replayed.damage.len()), (Lsn(9), 5, 0));
    let told: Vec<_> = segments.iter().map(|segment| (segment.state, segment.records)).collect();
    let full = SegmentState::Full;
    let expected = [(SegmentState::Free, None), (full, Some((Lsn(5), Lsn(6)))), (full, Some((Lsn(7), Lsn(9))))];
    assert_eq!(told, expected);
}
