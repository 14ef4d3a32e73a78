//! Single cases: one flipped bit, one lost value, one load.

use super::*;

#[test]
fn repeating_a_flush_changes_no_byte() {
    let mut world = World::new();
    let writes: Vec<_> = (0..KEYS_COUNT).map(|row| (row, 3)).collect();
    world.step(Step::Flush(writes.clone()));
    let before = world.every_pair();
    world.step(Step::Again);
    assert_eq!(world.every_pair(), before);
    let rows = world.rows(&writes);
    world.ingest(&rows);
    let before = world.every_pair();
    let written = world.ingest(&rows);
    assert_eq!((written.rows, world.every_pair()), (0, before));
}

#[test]
fn a_flipped_bit_of_the_feed_raises_the_floor_for_its_reader() {
    let world = World::flushed();
    let partition = partition(0);
    for (key, value) in world
        .pairs(FEED)
        .into_iter()
        .filter(|(key, _)| key.starts_with(&encode_partition(partition)))
    {
        let lsn = feed::lsn_of(&key).unwrap();
        let right = world.feed(partition, 100);
        for bit in 0..value.len() * 8 {
            world.put(FEED, &key, &flipped(&value, bit));
            let read = world.feed(partition, 100);
            assert!(read.floor >= lsn, "the reader is not told that {lsn:?} may be missing");
            assert_eq!(
                read.rows,
                right.rows.iter().filter(|row| row.lsn != lsn).cloned().collect::<Vec<_>>()
            );
            assert_eq!(world.verified().feed_missing, 1);
        }
        world.put(FEED, &key, &value);
    }
    let (key, _) = world.pairs(FEED).remove(0);
    world.remove(FEED, &key);
    assert_eq!(world.verified().feed_missing, 1);
}

#[test]
fn a_feed_without_counts_is_unusable_until_it_begins_again() {
    let mut world = World::flushed();
    let partition = partition(0);
    let key = encode_partition(partition);
    let value = world.pairs(COUNTS).into_iter().find(|(found, _)| *found == key).unwrap().1;
    for bit in 0..value.len() * 8 {
        world.put(COUNTS, &key, &flipped(&value, bit));
        assert_eq!(world.feed(partition, 1).floor, Lsn(u64::MAX));
        assert!(world.verified().counts_wrong.contains(&partition));
    }
    world.step(Step::Flush((0..KEYS_COUNT).map(|row| (row, 1)).collect()));
    world.sweep(0, None);
    world.check();
    assert!((KEYS_COUNT as u64..world.lsn).contains(&world.feed(partition, 100).floor.0));
    world.remove(COUNTS, &key);
    world.step(Step::Flush(vec![(KEYS_COUNT, 1)]));
    world.sweep(0, None);
    world.check();
}

#[test]
fn an_empty_partition_is_not_reported_as_damaged() {
    let mut report = VerifyReport::default();
    World::new().reader().verify(partition(0), &mut report).unwrap();
    assert_eq!(report, VerifyReport { partitions: 1, ..VerifyReport::default() });
}

#[test]
fn two_rows_with_one_lsn_are_refused() {
    let mut world = World::new();
    let object = Object::default().encode();
    let mut rows: Vec<_> = (0..4).map(|row| row_key(row * 2)).collect();
    rows.sort();
    let rows: Vec<_> = rows
        .into_iter()
        .map(|key| IngestRow { key, object: object.clone(), lsn: Lsn(5) })
        .collect();
    let rules = RowRules {
        lww: &LwwKeyspaces::default(),
        no_dictionary: &BTreeSet::new(),
        indexes: &Indexes::new(),
        digest_key: &DIGEST_KEY,
        free_space: DiskSpace::Enough,
    };
    let refused = world.writer.ingest(&rows, rules, &mut |_| ());
    assert!(matches!(refused, Err(StoreFailure::Damaged { .. })), "{refused:?}");
}

#[test]
fn a_load_into_a_gap_between_rows_keeps_the_order() {
    let mut world = World::new();
    world.step(Step::Flush(vec![(0, 3), (11, 3)]));
    world.writer.bounds = Bounds::default();
    let writes: Vec<_> = (0..KEYS_COUNT).map(|row| (row, 4)).collect();
    let rows = world.rows(&writes);
    let written = world.ingest(&rows);
    assert_eq!((written.chunks, written.rows), (1, KEYS_COUNT as u64));
    world.check();
}

#[test]
fn rows_of_another_store_are_refused() {
    let database = Database::builder().create_with_backend(InMemoryBackend::new()).unwrap();
    begin(&database, 1).unwrap();
    assert!(matches!(RowsWriter::open(database, 2, 0), Err(StoreFailure::Damaged { .. })));
}

/// Returns the value with one bit flipped.
pub(super) fn flipped(value: &[u8], bit: usize) -> Vec<u8> {
    let mut flipped = value.to_vec();
    flipped[bit / 8] ^= 1 << (bit % 8);
    flipped
}
