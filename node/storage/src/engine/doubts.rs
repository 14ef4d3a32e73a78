//! Which files of a store have had errors, so that only these are copied or checked when it is
//! opened again.
//!
//! Checking a large file takes long. So each file gets a `Doubt`: the level of checking that its
//! errors call for.
//!
//! Invariant: I/O errors are noted beneath redb, which reports none while it closes a dropped file.
//! Source: docs/design/storage.md#failures.

use std::collections::BTreeMap;
use std::io;
use std::ops::Bound;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use redb::{BackendError, StorageBackend};

use super::Doubt;
use crate::effect::StoreFailure;

/// The files of one directory that have had errors, by name. Clones share their content.
#[derive(Clone, Debug, Default)]
pub struct FileDoubts(Arc<Mutex<BTreeMap<String, Doubt>>>);

impl FileDoubts {
    /// Returns how a file must be checked; `None` if it had no error.
    pub(super) fn of(&self, name: &str) -> Option<Doubt> {
        self.files().get(name).copied()
    }

    pub(super) fn raise(&self, name: &str, doubt: Doubt) {
        self.files()
            .entry(name.into())
            .and_modify(|known| *known = doubt.max(*known))
            .or_insert(doubt);
    }

    pub(super) fn clear(&self, name: &str) {
        self.files().remove(name);
    }

    fn files(&self) -> MutexGuard<'_, BTreeMap<String, Doubt>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A file whose errors are noted.
#[derive(Debug)]
pub(super) struct WatchedFile<F> {
    pub(super) file: F,
    pub(super) name: String,
    pub(super) doubts: FileDoubts,
}

impl<F> WatchedFile<F> {
    fn noting<T>(&self, result: Result<T, BackendError>) -> Result<T, BackendError> {
        result.map_err(|error| {
            let error = io::Error::from(error);
            self.doubts
                .raise(&self.name, StoreFailure::from(io::Error::from(error.kind())).doubt());
            error.into()
        })
    }
}

impl<F: StorageBackend> StorageBackend for WatchedFile<F> {
    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.noting(self.file.read(offset, out))
    }

    fn len(&self) -> Result<u64, BackendError> {
        self.file.len()
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.noting(self.file.set_len(len))
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.noting(self.file.sync_data())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.noting(self.file.write(offset, data))
    }

    fn close(&self) -> Result<(), BackendError> {
        self.noting(self.file.close())
    }

    fn try_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.file.try_lock_range(start, end)
    }

    fn try_lock_shared_range(
        &self,
        start: Bound<u64>,
        end: Bound<u64>,
    ) -> Result<bool, BackendError> {
        self.file.try_lock_shared_range(start, end)
    }

    fn lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.lock_range(start, end)
    }

    fn lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.lock_shared_range(start, end)
    }

    fn unlock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.unlock_range(start, end)
    }

    fn query_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.file.query_lock_range(start, end)
    }
}
