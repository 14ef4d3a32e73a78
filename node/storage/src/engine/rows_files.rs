//! The rows file and its copy, on the disk of a store.
//!
//! Invariant: the copy has a temporary name, so a store that is opened removes an unfinished one.

use redb::Database;

use super::Disk;
use super::open::{OpenError, OpenOptions, ROWS_FILE, ROWS_NEW_FILE, open_database};
use super::rows::RowsFiles;
use crate::effect::StoreFailure;

#[derive(Debug)]
pub(super) struct DiskRowsFiles<D> {
    pub(super) disk: D,
    pub(super) options: OpenOptions,
}

impl<D: Disk> RowsFiles for DiskRowsFiles<D> {
    fn has_free_space(&self, bytes: u64) -> bool {
        // Without a measurement, only a failing write shows that the disk is full.
        !self.disk.free_bytes().is_ok_and(|free| free < bytes.saturating_add(self.options.reserve_bytes))
    }

    fn create_copy(&self) -> Result<Database, StoreFailure> {
        open_database(&self.disk, ROWS_NEW_FILE, self.options.cache_bytes).map_err(|error| {
            if let OpenError::Disk(failure) = error { failure } else { StoreFailure::Io { reason: error.to_string() } }
        })
    }

    fn install_copy(&self) -> Result<(), StoreFailure> {
        // After any error the rename may be visible and not durable. Only `Io` makes the next opening sync the file.
        self.disk.rename(ROWS_NEW_FILE, ROWS_FILE).map_err(|error| StoreFailure::Io { reason: error.to_string() })
    }

    fn remove_copy(&self) -> Result<(), StoreFailure> {
        Ok(self.disk.remove(ROWS_NEW_FILE)?)
    }
}
