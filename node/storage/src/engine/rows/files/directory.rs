//! The directory of a store, as its rows files use it. The trait keeps the type of the disk out of
//! the storage threads.

use std::fmt::Debug;

use redb::Database;

use crate::effect::StoreFailure;
use crate::engine::open::{OpenError, OpenOptions, in_file, open_file, remove_if_there};
use crate::engine::rows::RowsWriter;
use crate::engine::rows::flush::Bounds;
use crate::engine::{Disk, Doubt, damage};

use super::list::file_name;
use super::{RowsFile, Run};

pub(super) trait RowsDirectory: Debug + Send {
    fn options(&self) -> &OpenOptions;

    /// Returns whether the disk can take this many bytes, and keep its reserve.
    fn has_free_space(&self, bytes: u64) -> bool;

    fn allocated_bytes(&self, name: &str) -> Result<u64, StoreFailure>;

    /// Opens a rows file that exists.
    fn open(
        &self,
        number: u64,
        run: Run,
        cache_bytes: usize,
        doubt: Doubt,
    ) -> Result<RowsFile, OpenError>;

    /// Opens or creates one of `COPY_FILES`.
    fn open_copy(&self, name: &str) -> Result<Database, OpenError>;

    fn rename(&self, from: &str, to: &str) -> Result<(), StoreFailure>;

    /// Removes a file if it exists. Its readers can go on.
    fn remove(&self, name: &str) -> Result<(), OpenError>;

    /// Returns the page cache of all rows files together. The rest is kept for copies.
    fn files_cache_bytes(&self) -> usize {
        self.options().cache_bytes - 2 * (self.options().cache_bytes / COPY_CACHE_DIVISOR)
    }
}

#[derive(Debug)]
pub(super) struct DiskDirectory<D> {
    pub(super) disk: D,
    pub(super) options: OpenOptions,
    pub(super) store_id: u64,
}

impl<D: Disk> RowsDirectory for DiskDirectory<D> {
    fn options(&self) -> &OpenOptions {
        &self.options
    }

    fn has_free_space(&self, bytes: u64) -> bool {
        // Without a measurement, only a failing write shows that the disk is full.
        !self
            .disk
            .free_bytes()
            .is_ok_and(|free| free < bytes.saturating_add(self.options.reserve_bytes))
    }

    fn allocated_bytes(&self, name: &str) -> Result<u64, StoreFailure> {
        Ok(self.disk.allocated_bytes(name)?)
    }

    fn open(
        &self,
        number: u64,
        run: Run,
        cache_bytes: usize,
        doubt: Doubt,
    ) -> Result<RowsFile, OpenError> {
        damage::LAST_FILE.set(Some(number));
        let name = file_name(number);
        let database =
            open_file(&self.disk, &OpenOptions { cache_bytes, doubt, ..self.options }, &name)?;
        let mut writer =
            in_file(&name, || RowsWriter::open(database, self.store_id, self.options.cache_bytes))?;
        writer.run = run;
        writer.bounds.pages_max =
            Bounds::within(cache_bytes).pages_max.max(writer.bounds.pages_max.min(CHUNK_PAGES_MIN));
        let writer = writer
            .with_fanout(self.options.fanout)
            .with_feed_bytes_min(self.options.feed_bytes_min);
        Ok(RowsFile { number, writer, cache_bytes })
    }

    fn open_copy(&self, name: &str) -> Result<Database, OpenError> {
        let cache_bytes = self.options.cache_bytes / COPY_CACHE_DIVISOR;
        open_file(
            &self.disk,
            &OpenOptions { cache_bytes, doubt: Doubt::Nothing, ..self.options },
            name,
        )
    }

    fn rename(&self, from: &str, to: &str) -> Result<(), StoreFailure> {
        // After any error the rename may be visible and not durable. Only `Io` makes the next
        // opening sync the directory.
        self.disk.rename(from, to).map_err(|error| StoreFailure::Io { reason: error.to_string() })
    }

    fn remove(&self, name: &str) -> Result<(), OpenError> {
        remove_if_there(&self.disk, name).map(|()| self.disk.doubts().clear(name))
    }
}

/// Turns the error of a file that a running store has opened into a failure of the store.
pub(super) fn as_failure(error: OpenError) -> StoreFailure {
    if let OpenError::Disk(failure) = error {
        failure
    } else {
        StoreFailure::Damaged { reason: error.to_string() }
    }
}

/// A copy gets this part of the store's page cache. It writes in key order, and serves no reads.
const COPY_CACHE_DIVISOR: usize = 32;
/// Chunks shrink with a file's share of the cache only down to this, because each commit of a large
/// file costs megabytes.
const CHUNK_PAGES_MIN: usize = 8_000;
