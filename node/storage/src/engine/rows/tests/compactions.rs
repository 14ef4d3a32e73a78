//! Copies of a file: as a step of random histories, and in single cases.

use super::super::copy::TABLES;
use super::*;

impl World {
    /// Copies one chunk, and replaces the file after the last one. Returns whether the copy goes
    /// on.
    pub(super) fn compact(&mut self) -> bool {
        if !self.writer.is_copied() {
            let database = Database::builder().create_with_backend(InMemoryBackend::new()).unwrap();
            self.writer
                .copies
                .get_mut()
                .push(RowsCopy::begin(database, 0, ALL_PARTITIONS).unwrap());
        }
        let (_, is_complete) = self.writer.copy_chunk().unwrap();
        if is_complete {
            let copy = self.writer.copies.take().remove(0);
            self.writer.database = Arc::new(copy.finish(&self.writer, 0, 0).unwrap());
            self.writer.codec = Codec::default();
            self.writer.publish().unwrap();
        }
        !is_complete
    }

    fn tables(&self) -> Vec<Vec<(Vec<u8>, Vec<u8>)>> {
        TABLES[1..].iter().map(|(table, _)| self.pairs(*table)).collect()
    }
}

#[test]
fn a_copy_has_the_changes_made_while_it_was_written() {
    let mut world = World::flushed();
    let before = world.reader();
    let mut tables = Vec::new();
    let mut operation = 0;
    let mut bytes = 0;
    while world.compact() {
        operation += 1;
        world.step(Step::Flush(vec![(usize::from(operation) % KEYS_COUNT, operation)]));
        if operation == 3 {
            world.step(Step::Drop(0, Some(true), 0, 0));
        }
        tables = world.tables();
        bytes = world.writer.usage().bytes;
    }
    assert!(operation > 3);
    assert_eq!((world.tables(), world.writer.usage().bytes), (tables, bytes));
    world.check();
    assert_eq!(
        before.rows.iter().unwrap().count(),
        KEYS_COUNT,
        "a reader can go on with the old file"
    );
}

#[test]
fn a_row_that_the_old_file_has_lost_is_still_missed_after_a_compaction() {
    let mut world = World::flushed();
    world.remove(ROWS, row_key(5).as_bytes());
    while world.compact() {}
    assert!(world.verified().first_damage.is_some());
}

#[test]
fn a_row_with_a_damaged_key_is_not_absent_after_a_compaction() {
    let mut world = World::flushed();
    let (key, value) =
        world.pairs(ROWS).into_iter().find(|(key, _)| key == row_key(5).as_bytes()).unwrap();
    world.remove(ROWS, &key);
    world.put(ROWS, &[&key[..], b"x"].concat(), &value);
    while world.compact() {}
    assert!(
        world.reader().quarantined(partition(1)).any(|span| span.contains(row_key(5).position()))
    );
}

#[test]
fn a_file_without_rows_is_empty_however_long_its_feeds_are() {
    let world = World::new();
    let filled = world.writer.commit(|transaction| {
        let mut feed = transaction.open_table(FEED).unwrap();
        (0..9_000u64)
            .try_for_each(|lsn| feed.insert(&lsn.to_be_bytes(), &[]).map(drop))
            .map_err(failed)
    });
    assert!(filled.is_ok() && world.writer.is_empty().unwrap());
}
