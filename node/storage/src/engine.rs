//! The storage engine: performs a store's effects on a write-ahead log (WAL) and on redb, with
//! blocking calls.
//!
//! Shape: the files are `wal-*` (every change is synced here first), `rows*.redb` (rows, digests,
//! change feed) and `meta.redb` (identity, leases, blobs). All `Append`s of one call become one
//! group of the WAL (group commit). A `Flush` joins a frozen memtable into the rows in sorted
//! chunks. The work has three parts (WAL, rows and reads), each of which the host can run in its
//! own thread.
//! Source: docs/design/storage.md.
//! Invariants:
//! - Only this module opens files, and only through `Disk`. So tests can replace the disk by one
//!   that fails on purpose.
//! - Every value is *sealed* with a checksum (`row.rs`), which each read verifies. Disks change
//!   bits, and redb does not notice.
//! - redb runs under `catch_unwind`, because it panics on some damaged pages.
//! - After the first error or panic the engine must be opened again, because it is unknown what has
//!   reached the disk. Everything that was reported as done stays done.

pub mod damage;
mod disk;
mod doubts;
mod free_space;
mod held;
pub mod inspect;
mod meta;
mod open;
pub mod read_ahead;
mod rows;
pub mod set_aside;
mod threads;
pub mod wal;

use std::any::Any;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::effect::{StoreDone, StoreEffect, StoreFailure};

pub use disk::{Disk, WalMode};
pub use doubts::FileDoubts;
pub use open::{Doubt, FEED_BYTES_MIN, META_FILE, OpenError, OpenOptions, check_format};
pub use threads::{ReadThread, Rest, RowsThread, StorageThread, WalThread};

/// An open store, as its storage threads.
#[derive(Debug)]
pub struct Engine<D: Disk> {
    pub wal: WalThread<D>,
    pub rows: RowsThread,
    pub reads: ReadThread,
    is_dead: bool,
}

impl<D: Disk> Engine<D> {
    /// Performs `effects`, storage thread by storage thread, and returns the completions. `Failed`
    /// is always the last completion; after it, the engine performs nothing. The store then asks
    /// for `Reopen`: the engine's owner must drop it and open another one.
    pub fn perform(&mut self, effects: Vec<StoreEffect>) -> Vec<StoreDone> {
        let mut wal = Vec::new();
        let mut rows = Vec::new();
        let mut reads = Vec::new();
        for effect in effects {
            match effect {
                StoreEffect::Wal(effect) => wal.push(effect),
                StoreEffect::Rows(effect) => rows.push(effect),
                StoreEffect::Reads(effect) => reads.push(effect),
                StoreEffect::Reopen => {}
            }
        }

        let mut done = Vec::new();
        if !self.is_dead {
            done = self.wal.perform(wal);
        }
        if !failed_in(&done) && !self.is_dead {
            done.extend(self.rows.perform(rows));
        }
        if !failed_in(&done) && !self.is_dead {
            done.extend(self.reads.perform(reads));
        }
        self.is_dead |= failed_in(&done);
        done
    }

    /// Returns the storage threads, so that they can run in parallel.
    #[must_use]
    pub fn into_io_threads(self) -> (WalThread<D>, RowsThread, ReadThread) {
        (self.wal, self.rows, self.reads)
    }

    /// Returns whether a failure was reported.
    #[must_use]
    pub fn is_dead(&self) -> bool {
        self.is_dead
    }
}

fn failed_in(done: &[StoreDone]) -> bool {
    matches!(done.last(), Some(StoreDone::Failed(_)))
}

/// Runs redb code. It panics on some damaged pages; a panic becomes a failure.
fn guarded<T>(work: impl FnOnce() -> Result<T, StoreFailure>) -> Result<T, StoreFailure> {
    let outer = damage::HAS_PANICKED.replace(Some(false));
    // A panic can leave only the database in an inconsistent state, and that is closed and never
    // used again.
    let caught = catch_unwind(AssertUnwindSafe(work));
    damage::HAS_PANICKED.set(outer);
    caught.unwrap_or_else(|panic| Err(StoreFailure::Panicked { reason: message(&*panic) }))
}

fn message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(ToString::to_string);
    text.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_default()
}
/// Classifies an error of redb. The class decides how the files are checked when they are opened
/// again.
fn failed(error: impl Into<redb::Error>) -> StoreFailure {
    let error = error.into();
    if let redb::Error::Io(error) = error {
        error.into()
    } else if matches!(error, redb::Error::PreviousIo | redb::Error::DatabaseClosed) {
        StoreFailure::Io { reason: error.to_string() }
    } else if matches!(error, redb::Error::LockPoisoned(_)) {
        StoreFailure::Panicked { reason: error.to_string() }
    } else {
        // The file was not written by this program: an invalid tree, or a missing table or one of
        // another type.
        StoreFailure::Damaged { reason: error.to_string() }
    }
}

impl From<redb::BackendError> for StoreFailure {
    fn from(error: redb::BackendError) -> Self {
        io::Error::from(error).into()
    }
}

impl From<io::Error> for StoreFailure {
    fn from(error: io::Error) -> Self {
        if matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) {
            Self::Full
        } else {
            Self::Io { reason: error.to_string() }
        }
    }
}
