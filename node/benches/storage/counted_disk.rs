//! A disk that counts the bytes written to it.
//!
//! Shape: a wrapper of the real disk. Each write adds its length to the counter for the kind of
//! file. Units: bytes passed to write calls, including the padding of blocks and the zeros in new
//! WAL segments. Invariant: the wrapper only counts.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use redb::{BackendError, StorageBackend};
use shoal_server::os::disk::DirectoryDisk;
use shoal_storage::engine::{Disk, FileDoubts, WalMode};

/// The real disk with counters.
#[derive(Clone, Debug)]
pub(crate) struct CountedDisk {
    disk: DirectoryDisk,
    counters: Arc<Counters>,
}

/// The counters of written bytes.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    wal: AtomicU64,
    databases: AtomicU64,
}

/// Written bytes by kind of file.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct WrittenBytes {
    /// Segments of the WAL.
    pub(crate) wal: u64,
    /// Files of redb.
    pub(crate) databases: u64,
}

/// A file with counters.
#[derive(Debug)]
pub(crate) struct Counted<F> {
    file: F,
    counters: Arc<Counters>,
    is_wal: bool,
}

impl CountedDisk {
    pub(crate) fn new(disk: DirectoryDisk) -> Self {
        Self { disk, counters: Arc::default() }
    }

    pub(crate) fn counters(&self) -> Arc<Counters> {
        Arc::clone(&self.counters)
    }

    fn counted<F>(&self, file: F, is_wal: bool) -> Counted<F> {
        Counted { file, counters: Arc::clone(&self.counters), is_wal }
    }
}

impl Counters {
    pub(crate) fn now(&self) -> WrittenBytes {
        WrittenBytes {
            wal: self.wal.load(Ordering::Relaxed),
            databases: self.databases.load(Ordering::Relaxed),
        }
    }
}

impl WrittenBytes {
    pub(crate) fn since(self, before: Self) -> Self {
        Self { wal: self.wal - before.wal, databases: self.databases - before.databases }
    }

    pub(crate) fn add(&mut self, more: Self) {
        self.wal += more.wal;
        self.databases += more.databases;
    }

    pub(crate) fn all(self) -> u64 {
        self.wal + self.databases
    }
}

impl<F: StorageBackend> StorageBackend for Counted<F> {
    fn len(&self) -> Result<u64, BackendError> {
        self.file.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.file.read(offset, out)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.file.set_len(len)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.file.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        let counter = if self.is_wal { &self.counters.wal } else { &self.counters.databases };
        counter.fetch_add(data.len() as u64, Ordering::Relaxed);
        self.file.write(offset, data)
    }

    fn close(&self) -> Result<(), BackendError> {
        self.file.close()
    }
}

impl Disk for CountedDisk {
    type File = Counted<<DirectoryDisk as Disk>::File>;
    type WalFile = Counted<<DirectoryDisk as Disk>::WalFile>;

    fn exists(&self, name: &str) -> io::Result<bool> {
        self.disk.exists(name)
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.disk.list()
    }

    fn len(&self, name: &str) -> io::Result<u64> {
        self.disk.len(name)
    }

    fn allocated_bytes(&self, name: &str) -> io::Result<u64> {
        self.disk.allocated_bytes(name)
    }

    fn doubts(&self) -> FileDoubts {
        self.disk.doubts()
    }

    fn open(&self, name: &str) -> io::Result<Self::File> {
        Ok(self.counted(self.disk.open(name)?, false))
    }

    fn open_wal(&self, name: &str) -> io::Result<Self::WalFile> {
        Ok(self.counted(self.disk.open_wal(name)?, true))
    }

    fn wal_mode(&self) -> WalMode {
        self.disk.wal_mode()
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.disk.rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.disk.remove(name)
    }

    fn directory(&self, name: &str) -> io::Result<Self> {
        Ok(Self { disk: self.disk.directory(name)?, ..self.clone() })
    }

    fn free_bytes(&self) -> io::Result<u64> {
        self.disk.free_bytes()
    }
}
