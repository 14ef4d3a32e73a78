//! Compactions: as a step of random histories, and in single cases.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use super::*;
use crate::maintenance::row_counts::Compaction;
use crate::maintenance::sweeping::Swept;

/// Files without a disk.
#[derive(Debug)]
pub(super) struct InMemory;

impl RowsFiles for InMemory {
    fn has_free_space(&self, _: u64) -> bool {
        true
    }

    fn create_copy(&self) -> Result<Database, StoreFailure> {
        Ok(Database::builder().create_with_backend(InMemoryBackend::new()).unwrap())
    }

    fn install_copy(&self) -> Result<(), StoreFailure> {
        Ok(())
    }

    fn remove_copy(&self) -> Result<(), StoreFailure> {
        Ok(())
    }
}

/// Files on a disk that the first chunk of a copy fills.
#[derive(Debug)]
struct Cramped {
    free_bytes: u64,
    has_copy: AtomicBool,
}

impl RowsFiles for Cramped {
    fn has_free_space(&self, bytes: u64) -> bool {
        !self.has_copy.load(Relaxed) && bytes <= self.free_bytes
    }

    fn create_copy(&self) -> Result<Database, StoreFailure> {
        self.has_copy.store(true, Relaxed);
        InMemory.create_copy()
    }

    fn install_copy(&self) -> Result<(), StoreFailure> {
        unreachable!("the copy does not fit")
    }

    fn remove_copy(&self) -> Result<(), StoreFailure> {
        self.has_copy.store(false, Relaxed);
        Ok(())
    }
}

impl World {
    /// Copies one chunk, as if the rows had shrunk to nothing.
    pub(super) fn compact(&mut self) -> Compaction {
        let mut swept = Swept::default();
        self.writer.compact(true, &mut swept, &mut |_| ()).unwrap();
        swept.row_stats.compaction
    }
}

#[test]
fn a_copy_has_the_changes_made_while_it_was_written_and_one_feed_entry_for_each_row() {
    let mut world = World::flushed();
    let (before, file) = (world.writer.reader().snapshot(), Arc::as_ptr(&world.writer.database));
    let mut operation = 0;
    while world.compact() == Compaction::Running {
        operation += 1;
        world.step(Step::Flush((0..KEYS_COUNT).map(|row| (row, operation)).collect()));
    }
    assert!(operation > 1 && Arc::as_ptr(&world.writer.database) != file);
    world.check();
    assert_eq!(before.rows.iter().unwrap().count(), KEYS_COUNT, "a reader can go on with the old file");
}

#[test]
fn a_row_that_the_old_file_has_lost_is_still_missed_after_a_compaction() {
    let mut world = World::flushed();
    world.remove(ROWS, row_key(5).as_bytes());
    while world.compact() == Compaction::Running {}
    assert_eq!(world.verified().ranges_wrong.len(), 1);
}

#[test]
fn a_compaction_is_wanted_when_the_rows_have_shrunk_to_half() {
    let mut world = World::new();
    world.step(Step::Flush((0..KEYS_COUNT).map(|row| (row, 199)).collect()));
    assert_eq!(world.sweep(0, None).compaction, Compaction::Needless);
    let row_stats = world.sweep(0, Some(LWW));
    assert!(row_stats.compaction == Compaction::Needless && row_stats.reclaimable_bytes > 0);
    assert_eq!(world.sweep(0, Some(keyspace(false))).compaction, Compaction::Wanted);
}

#[test]
fn a_copy_that_runs_out_of_free_space_ends_and_does_not_begin_again() {
    let mut world = World::new();
    world.step(Step::Flush((0..KEYS_COUNT).map(|row| (row, 199)).collect()));
    world.sweep(0, None);
    let row_stats = world.sweep(0, Some(keyspace(false)));
    let files = Cramped { free_bytes: 3 * row_stats.keyspaces[&LWW].bytes, has_copy: AtomicBool::new(false) };
    let mut writer = world.writer.compacting(Box::new(files), 0);

    let states = [(); 3].map(|()| {
        let mut swept = Swept { row_stats: row_stats.clone(), ..Swept::default() };
        writer.compact(true, &mut swept, &mut |_| ()).unwrap();
        swept.row_stats.compaction
    });
    assert_eq!(states, [Compaction::Running, Compaction::Needless, Compaction::Needless]);
}
