//! Counts the bytes that redb fetches from a file.
//!
//! redb fetches a whole page to look for a key, and the page of a large row is as long as the row. Small rows can share
//! that page. So the search for a small row or an absent key can cost megabytes, which its result does not show.
//! Source: docs/design/storage.md#the-visible-object.

use std::cell::Cell;
use std::io;
use std::ops::Bound;

use redb::{BackendError, StorageBackend};

thread_local! {
    /// Bytes that this thread has fetched. redb does not say which transaction a page is for.
    static FETCHED_BYTES: Cell<usize> = const { Cell::new(0) };
}

/// Measures what the current thread fetches from now on.
pub(super) struct FetchMeter(usize);

impl FetchMeter {
    pub(super) fn start() -> Self {
        Self(FETCHED_BYTES.get())
    }

    /// Returns how many more bytes were fetched than rows of `found_bytes` usually need. The size of a page is a power of two.
    pub(super) fn wasted_bytes(&self, found_bytes: usize) -> usize {
        FETCHED_BYTES.get().wrapping_sub(self.0).saturating_sub(2 * found_bytes + BRANCHES_BYTES)
    }

    /// Returns whether searches for single rows have wasted so much that their page or chunk must end.
    pub(super) fn is_spent(&self, found_bytes: usize) -> bool {
        self.wasted_bytes(found_bytes) >= WASTED_BYTES_MAX
    }
}

/// A file whose reads are counted.
#[derive(Debug)]
pub(super) struct MeteredFile<F>(pub(super) F);

impl<F: StorageBackend> StorageBackend for MeteredFile<F> {
    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        FETCHED_BYTES.set(FETCHED_BYTES.get().wrapping_add(out.len()));
        self.0.read(offset, out)
    }

    fn len(&self) -> io::Result<u64> {
        self.0.len()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.0.write(offset, data)
    }

    fn close(&self) -> io::Result<()> {
        self.0.close()
    }

    fn try_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.0.try_lock_range(start, end)
    }

    fn try_lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.0.try_lock_shared_range(start, end)
    }

    fn lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.0.lock_range(start, end)
    }

    fn lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.0.lock_shared_range(start, end)
    }

    fn unlock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.0.unlock_range(start, end)
    }

    fn query_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.0.query_lock_range(start, end)
    }
}

/// Bytes that any search may fetch on its way from the root to a leaf.
const BRANCHES_BYTES: usize = 64 << 10;
/// The pages of 1,000 small rows, or of one row of the largest size.
const WASTED_BYTES_MAX: usize = 4 << 20;
