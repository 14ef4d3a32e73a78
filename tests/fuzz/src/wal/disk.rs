//! A disk in memory that never fails. The simulator has a better one, but would double the time of
//! the build.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use redb::{BackendError, StorageBackend};
use shoal_storage::engine::{Disk, FileDoubts, WalMode};

#[derive(Clone, Debug, Default)]
pub(super) struct MemoryDisk(Arc<Mutex<BTreeMap<String, MemoryFile>>>);

/// A file that panics when it is read or written beyond its end.
#[derive(Clone, Debug, Default)]
pub(super) struct MemoryFile(Arc<Mutex<Vec<u8>>>);

impl MemoryDisk {
    pub(super) fn insert(&self, name: &str, content: Vec<u8>) {
        locked(&self.0).insert(name.into(), MemoryFile(Arc::new(Mutex::new(content))));
    }

    /// Returns the bytes of all files, in the order of their names.
    pub(super) fn content(&self) -> Vec<u8> {
        locked(&self.0).values().flat_map(|file| locked(&file.0).clone()).collect()
    }
}

impl Disk for MemoryDisk {
    type File = MemoryFile;
    type WalFile = MemoryFile;

    fn exists(&self, name: &str) -> io::Result<bool> {
        Ok(locked(&self.0).contains_key(name))
    }

    fn list(&self) -> io::Result<Vec<String>> {
        Ok(locked(&self.0).keys().cloned().collect())
    }

    fn len(&self, name: &str) -> io::Result<u64> {
        Ok(self.open(name)?.len()?)
    }

    fn allocated_bytes(&self, name: &str) -> io::Result<u64> {
        self.len(name)
    }

    fn doubts(&self) -> FileDoubts {
        FileDoubts::default()
    }

    fn open(&self, name: &str) -> io::Result<MemoryFile> {
        Ok(locked(&self.0).entry(name.into()).or_default().clone())
    }

    fn open_wal(&self, name: &str) -> io::Result<MemoryFile> {
        self.open(name)
    }

    fn wal_mode(&self) -> WalMode {
        WalMode::Synced
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let file = self.open(from)?;
        locked(&self.0).insert(to.into(), file);
        self.remove(from)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        locked(&self.0).remove(name);
        Ok(())
    }

    fn directory(&self, _: &str) -> io::Result<Self> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn free_bytes(&self) -> io::Result<u64> {
        Ok(u64::MAX)
    }
}

impl StorageBackend for MemoryFile {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(locked(&self.0).len() as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        out.copy_from_slice(&locked(&self.0)[offset as usize..][..out.len()]);
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        // Without optimization, `resize` would take most of the target's time.
        let mut content = locked(&self.0);
        content.append(&mut vec![0; len as usize]);
        content.truncate(len as usize);
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        locked(&self.0)[offset as usize..][..data.len()].copy_from_slice(data);
        Ok(())
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
