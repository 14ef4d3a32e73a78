//! When a compaction begins, and when it is given up.

use shoal_storage::DiskSpace;

use super::*;

#[test]
fn a_file_is_compacted_when_a_quarter_has_gone() {
    let mut files = Files::filled(&whole());
    let rows = (0..PARTITIONS_COUNT)
        .map(|index| (key(9, index.into()), files.ledger.delta(8_000).encode()))
        .collect();
    files.rig.store.ingest(rows, &mut files.rig.out);
    files.rig.settle();

    // Each of these has a sixth of the rows.
    files.drop_partition(0);
    assert!((0..5).all(|_| files.sweep() == Compaction::Needless));
    files.drop_partition(1);
    assert!((0..5).any(|_| files.sweep() == Compaction::Wanted));
    files.compact(&[]);
    assert_eq!(
        (files.names(), files.rig.store.row_stats().reclaimable_bytes),
        (vec!["rows.redb".into()], 0)
    );
}

#[test]
fn a_file_is_compacted_when_it_takes_far_more_space_than_its_entries() {
    let Files { disk, ledger, .. } = Files::filled(&whole());
    let database =
        redb::Builder::new().create_with_backend(disk.open("rows.redb").unwrap()).unwrap();
    let transaction = database.begin_write().unwrap();
    let unused = redb::TableDefinition::<u8, &[u8]>::new("unused");
    transaction.open_table(unused).unwrap().insert(0, &vec![1; 4_000_000][..]).unwrap();
    transaction.commit().unwrap();
    drop(database);

    let mut files = Files::open(&disk, &ledger, &whole()).unwrap();
    files.compact(&[]);
    assert!(files.rig.store.row_stats().files_bytes < 1 << 20, "{:?}", files.rig.store.row_stats());
}

#[test]
fn a_copy_that_runs_out_of_free_space_ends_and_does_not_begin_again() {
    let mut files = Files::filled(&splitting());
    let leave = |disk: &SimDisk, bytes: u64| {
        disk.set_space(Space::Reserve(
            bytes + disk.files().iter().map(|(_, len)| *len as u64).sum::<u64>(),
        ));
    };
    assert_eq!([files.sweep(), files.sweep()], [Compaction::Wanted, Compaction::Running]);
    leave(&files.disk, 4 << 10);
    files.sweep();
    assert_eq!((files.names(), files.rig.failure()), (vec!["rows.redb".into()], None));

    files.write(&[0]);
    files.flush();
    leave(&files.disk, 140 << 10);
    assert_eq!(files.sweep(), Compaction::Needless);
}

#[test]
fn removed_rows_cure_a_full_disk_unless_the_wal_lacks_its_reserve() {
    let reserve_bytes = 8 << 10;
    let mut files = Files::filled(&OpenOptions { reserve_bytes, ..whole() });
    let space_with = |files: &mut Files, free_bytes: u64| {
        let used_bytes: u64 = files.disk.files().iter().map(|(_, len)| *len as u64).sum();
        files.disk.set_space(Space::Reserve(used_bytes + free_bytes));
        for done in files.rig.engine.wal.look_at_space() {
            files.rig.take_in(done);
        }
        // This disk also counts the parts of a file that were never written.
        files.disk.set_space(Space::Enough);
        files.rig.store.free_space()
    };
    assert_eq!(space_with(&mut files, reserve_bytes / 2), DiskSpace::Low);
    for index in 0..3 {
        files.drop_partition(index);
    }
    files.sweep();
    assert_eq!(space_with(&mut files, reserve_bytes / 2), DiskSpace::Reused);
    assert_eq!(space_with(&mut files, reserve_bytes / 5), DiskSpace::Low);
}
