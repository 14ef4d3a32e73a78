//! Flipped bits, and missing, truncated, duplicated and foreign files.

use std::collections::BTreeSet;

use shoal_protocol::id::Lsn;
use shoal_sim::cluster::disk::{SimDisk, Survival};
use shoal_sim::storage::wal::{OPTIONS, STORE_ID, open, open_whole, record};
use shoal_storage::engine::wal::{Damaged, SegmentState, Wal, WalOptions};
use shoal_storage::{StoreFailure, WalRecord};
use shoal_testkit::tier;

/// Fills and reuses segments of four blocks, until three of them contain records above 40 that are
/// followed by old groups, and seals the WAL. Returns the records above 40.
fn sealed(disk: &SimDisk) -> Vec<WalRecord> {
    let options = WalOptions { segment_bytes: 4 * 4096, secret: 0 };
    let (mut wal, _) = Wal::open(disk, STORE_ID, Lsn(0), options, &mut |_| {}).unwrap();
    let records: Vec<_> =
        (1..=50).map(|lsn| record(lsn, 20 + usize::try_from(lsn).unwrap())).collect();
    for few in records[..40].chunks(2) {
        wal.append(disk, few).unwrap();
        wal.release(disk, Lsn(few[0].lsn.0.saturating_sub(13))).unwrap();
    }
    wal.release(disk, Lsn(40)).unwrap();
    let (mut wal, _) = Wal::open(disk, STORE_ID, Lsn(40), options, &mut |_| {}).unwrap();
    for lsns in [41..=43, 44..=44, 45..=46, 47..=49, 50..=50] {
        let few: Vec<_> =
            records.iter().filter(|record| lsns.contains(&record.lsn.0)).cloned().collect();
        wal.append(disk, &few).unwrap();
    }
    wal.seal(disk).unwrap();
    let live = wal.segments().iter().filter(|segment| segment.state != SegmentState::Free).count();
    assert_eq!((live, wal.segments().len()), (2, 4), "{:?}", wal.segments());
    records[40..].to_vec()
}

/// Checks that every returned record was written, and that every missing one is reported. Returns
/// whether damage was reported.
fn check_named(disk: &SimDisk, replay_from: u64, written: &[WalRecord], what: &str) -> bool {
    let (_, visited, replayed) =
        open(disk, replay_from).unwrap_or_else(|error| panic!("{what}: {error}"));
    let found: BTreeSet<_> = visited.iter().map(|record| record.lsn).collect();
    let lost = |lsn: Lsn| {
        replayed.damage.iter().any(|damage| match damage.what {
            Damaged::Records { after, through } => (after.0 + 1..=through.0).contains(&lsn.0),
            Damaged::Header | Damaged::Length | Damaged::Closing => false,
        })
    };
    let expected: Vec<_> =
        written.iter().filter(|record| found.contains(&record.lsn)).cloned().collect();
    assert!(visited == expected, "{what}: the WAL returned a record that was not written");
    for WalRecord { lsn, .. } in written {
        assert!(
            found.contains(lsn) != lost(*lsn),
            "{what}: the loss of {lsn:?} is not reported: {:?}",
            replayed.damage
        );
    }
    !replayed.damage.is_empty()
}

#[test]
fn a_record_with_a_flipped_bit_is_reported_and_never_returned() {
    let whole = SimDisk::default();
    let written = sealed(&whole);
    let mut reported = 0;
    for (name, _) in whole.files() {
        for (byte, content) in
            tier::sample("bytes of a segment", 1_000, whole.bytes(&name).into_iter().enumerate())
        {
            let bits = if content == 0 { 0..1 } else { 0..8 };
            for bit in bits {
                whole.flip(&name, byte, bit);
                let what = format!("`{name}`, byte {byte}, bit {bit}");
                reported += usize::from(check_named(&whole, 40, &written, &what));
                whole.flip(&name, byte, bit);
            }
        }
    }
    tier::coverage(|| assert!(reported > 6 * 4096, "{reported} reported"));
    assert!(!check_named(&whole, 40, &written, "nothing flipped"));
}

#[test]
fn a_flipped_bit_anywhere_in_the_newest_segment_is_reported() {
    let disk = SimDisk::default();
    let (mut wal, _) = open_whole(&disk, 0, "new");
    let written = [record(1, 100), record(2, 100), record(3, 5_000)];
    wal.append(&disk, &written[..2]).unwrap();
    wal.append(&disk, &written[2..]).unwrap();
    wal.seal(&disk).unwrap();
    // The header, a group of one block and a group of two. The closing group after them contains no
    // records.
    for byte in tier::sample("bytes", 1_000, 0..4 * 4096) {
        disk.flip("wal-000001", byte, (byte % 8) as u8);
        assert!(
            check_named(&disk, 0, &written, &format!("byte {byte}")),
            "byte {byte} is not reported"
        );
        disk.flip("wal-000001", byte, (byte % 8) as u8);
    }
}

#[test]
fn in_an_unsealed_wal_damage_in_the_last_group_looks_like_an_incomplete_write() {
    for (seal, damage_count) in [(false, 0), (true, 1)] {
        let disk = SimDisk::default();
        let (mut wal, _) = open_whole(&disk, 0, "new");
        wal.append(&disk, &[record(1, 10)]).unwrap();
        wal.append(&disk, &[record(2, 10)]).unwrap();
        if seal {
            wal.seal(&disk).unwrap();
        }
        disk.flip("wal-000001", 2 * 4096 + 70, 3);
        let (_, visited, replayed) = open(&disk, 0).unwrap();
        assert_eq!((visited.len(), replayed.damage.len()), (1, damage_count), "sealed: {seal}");
    }
}

#[test]
fn a_reopened_wal_seals_the_groups_that_it_found() {
    let disk = SimDisk::default();
    let (mut wal, _) = open_whole(&disk, 0, "new");
    wal.append(&disk, &[record(1, 10)]).unwrap();
    let (mut wal, _) = open_whole(&disk, 0, "again");
    wal.seal(&disk).unwrap();
    let operations = disk.operations();
    wal.seal(&disk).unwrap();
    assert_eq!(disk.operations(), operations, "sealing a sealed WAL writes nothing");
    disk.flip("wal-000001", 4096 + 70, 3);
    let (_, visited, replayed) = open(&disk, 0).unwrap();
    assert_eq!(visited, []);
    let damage = &replayed.damage[..];
    assert_eq!(damage.len(), 1);
    assert_eq!((&*damage[0].segment, damage[0].offset), ("wal-000001", 4096));
    assert_eq!(damage[0].what, Damaged::Records { after: Lsn(0), through: Lsn(1) });
}

#[test]
fn damage_is_reported_until_its_records_are_in_the_rows() {
    let disk = SimDisk::default();
    let (mut wal, _) = open_whole(&disk, 0, "new");
    for lsn in 1..=3 {
        wal.append(&disk, &[record(lsn, 10)]).unwrap();
    }
    disk.flip("wal-000001", 2 * 4096 + 70, 3);
    for replay_from in [0, 1] {
        let (_, visited, replayed) = open(&disk, replay_from).unwrap();
        assert_eq!(
            visited.last().map(|record| record.lsn),
            Some(Lsn(3)),
            "records after the damage are returned"
        );
        assert_eq!(replayed.damage.len(), 1);
        assert_eq!(replayed.damage[0].what, Damaged::Records { after: Lsn(1), through: Lsn(2) });
    }
    assert_eq!(open_whole(&disk, 2, "in the rows").1, [record(3, 10)]);
    assert_eq!(open_whole(&disk, 3, "all in the rows").1, []);
}

#[test]
fn missing_and_truncated_files_are_detected() {
    let whole = SimDisk::default();
    let (mut wal, _) = open_whole(&whole, 0, "new");
    let written: Vec<_> = (1..=6).map(|lsn| record(lsn, 15_000)).collect();
    for record in &written {
        wal.append(&whole, std::slice::from_ref(record)).unwrap();
    }
    let names: Vec<_> = wal.segments().into_iter().map(|segment| segment.name).collect();
    assert_eq!(names.len(), 6);

    for (index, name) in names.iter().enumerate() {
        let newest = index == names.len() - 1;
        if !newest {
            // The loss of the newest segment cannot be detected.
            let disk = without(&whole, name);
            assert!(check_named(&disk, 0, &written, &format!("without `{name}`")));
            let disk = whole.copy();
            disk.put(name, vec![0; 8 * 4096]);
            assert!(check_named(&disk, 0, &written, &format!("`{name}` all zeros")));
        }
        for length in [0, 100, 4096, 4 * 4096, 8 * 4096 - 1] {
            let disk = whole.copy();
            disk.put(name, whole.bytes(name)[..length].to_vec());
            let (_, visited, replayed) = open(&disk, 0).unwrap();
            assert!(!replayed.damage.is_empty(), "`{name}` of {length} bytes");
            assert!(visited.iter().all(|record| written.contains(record)));
        }

        let disk = whole.copy();
        disk.put("wal-000099", whole.bytes(name));
        let (_, visited, _) = open(&disk, 0).unwrap();
        assert!(
            visited.iter().all(|record| written.contains(record)) && visited.len() >= 6,
            "`{name}` twice"
        );
    }
}

#[test]
fn rows_older_than_the_wal_are_detected() {
    let disk = SimDisk::default();
    let (mut wal, _) = open_whole(&disk, 0, "new");
    let written: Vec<_> = (1..=8).map(|lsn| record(lsn, 15_000)).collect();
    for record in &written {
        wal.append(&disk, std::slice::from_ref(record)).unwrap();
        wal.release(&disk, Lsn(record.lsn.0.saturating_sub(2))).unwrap();
    }
    let (_, _, replayed) = open(&disk, 1).unwrap();
    assert!(replayed.damage.iter().any(|damage| matches!(damage.what, Damaged::Records { .. })));
}

#[test]
fn the_wal_of_another_store_is_refused_and_not_changed() {
    let disk = SimDisk::default();
    let (mut wal, _) = open_whole(&disk, 0, "new");
    wal.append(&disk, &[record(1, 10)]).unwrap();
    let before = disk.bytes("wal-000001");
    let refused = Wal::open(&disk, STORE_ID + 1, Lsn(0), OPTIONS, &mut |_| {});
    assert!(matches!(refused, Err(StoreFailure::Damaged { .. })));
    assert_eq!(disk.bytes("wal-000001"), before);
}

#[test]
fn groups_from_an_earlier_use_of_a_segment_are_never_read() {
    let disk = SimDisk::default();
    let (mut wal, _) = open_whole(&disk, 0, "new");
    // Fill the first segment with groups of one block, so that it becomes free again.
    for lsn in 1..=7 {
        wal.append(&disk, &[record(lsn, 10)]).unwrap();
    }
    for lsn in 8..=10 {
        wal.append(&disk, &[record(lsn, 10)]).unwrap();
    }

    wal.release(&disk, Lsn(10)).unwrap();
    let (mut wal, _) = open_whole(&disk, 10, "again");
    wal.append(&disk, &[record(11, 10)]).unwrap();
    let reused =
        wal.segments().into_iter().find(|segment| segment.state == SegmentState::Active).unwrap();
    assert_eq!(reused.name, "wal-000001");

    // Complete old groups follow the new one, but they do not belong to the WAL, whatever the rows
    // contain.
    let image = disk.crash(Survival::Nothing, 0);
    assert_eq!(open_whole(&image, 10, "old groups").1, [record(11, 10)]);
    let (_, visited, replayed) = open(&image, 0).unwrap();
    assert_eq!(visited.iter().map(|record| record.lsn.0).collect::<Vec<_>>(), [8, 9, 10, 11]);
    assert_eq!(replayed.damage[0].what, Damaged::Records { after: Lsn(0), through: Lsn(7) });
}

#[test]
fn a_value_that_looks_like_a_group_is_not_replayed() {
    let replayed = |secret: u64| {
        let options = WalOptions { secret, ..OPTIONS };
        let start = |disk: &SimDisk, from, options| {
            Wal::open(disk, STORE_ID, Lsn(from), options, &mut |_| {}).unwrap().0
        };

        // The client plays the future on a disk of its own: the first segment is used again, and
        // gets the record 99.
        let imagined = SimDisk::default();
        start(&imagined, 0, OPTIONS).append(&imagined, &[record(1, 10)]).unwrap();
        let mut wal = start(&imagined, 1, OPTIONS);
        for lsn in [2, 99] {
            wal.append(&imagined, &[record(lsn, 10)]).unwrap();
        }
        let forged = imagined.bytes("wal-000001")[2 * 4096..3 * 4096].to_vec();

        // Its value has that group at the start of the third block.
        let mut carrier = record(1, 0);
        let head_bytes = 64 + 17 + carrier.key.as_bytes().len();
        carrier.delta = [vec![0; 4096 - head_bytes], forged].concat().into();
        let disk = SimDisk::default();
        start(&disk, 0, options).append(&disk, &[carrier]).unwrap();
        start(&disk, 1, options).append(&disk, &[record(2, 10)]).unwrap();
        open(&disk, 1).unwrap().1.iter().map(|record| record.lsn.0).collect::<Vec<_>>()
    };
    assert_eq!(replayed(0), [2, 99], "a client that can guess the epoch forges a record");
    assert_eq!(replayed(0x5ec2_e75e_c2e7), [2]);
}

fn without(disk: &SimDisk, name: &str) -> SimDisk {
    let kept = SimDisk::default();
    for (other, _) in disk.files().into_iter().filter(|(other, _)| other != name) {
        kept.put(&other, disk.bytes(&other));
    }
    kept
}
