//! Interface to the disk: named files of bytes.
//!
//! A file is redb's `StorageBackend` (len, read, write, set_len, sync_data, locks). The host
//! provides real files. The simulator provides its own, which can lose or tear unsynced data.

use std::io;

use redb::StorageBackend;

use super::FileDoubts;

/// The directory of one store.
pub trait Disk: Clone + std::fmt::Debug + Send + Sync + 'static {
    type File: StorageBackend;

    /// A WAL file. It is read and written only in whole, aligned blocks from aligned memory
    /// (`wal::Blocks`).
    type WalFile: StorageBackend;

    /// Returns whether a file exists.
    ///
    /// # Errors
    /// The disk failed.
    fn exists(&self, name: &str) -> io::Result<bool>;

    /// Returns the names of all files.
    ///
    /// # Errors
    /// The disk failed.
    fn list(&self) -> io::Result<Vec<String>>;

    /// Returns the length of a file.
    ///
    /// # Errors
    /// The disk failed, or the file does not exist.
    fn len(&self, name: &str) -> io::Result<u64>;

    /// Returns the space that a file takes. Parts that were never written take none.
    ///
    /// # Errors
    /// The disk failed, or the file does not exist.
    fn allocated_bytes(&self, name: &str) -> io::Result<u64>;

    /// Returns where the engine notes the errors of this directory's files. They must outlast the
    /// engine.
    fn doubts(&self) -> FileDoubts;

    /// Opens a file; creates an empty one if it does not exist.
    ///
    /// # Errors
    /// The disk failed.
    fn open(&self, name: &str) -> io::Result<Self::File>;

    /// Opens a WAL file; creates an empty one if it does not exist. The first sync after opening
    /// also makes durable what earlier processes wrote to the file.
    ///
    /// # Errors
    /// The disk failed.
    fn open_wal(&self, name: &str) -> io::Result<Self::WalFile>;

    /// Returns how WAL files are written.
    fn wal_mode(&self) -> WalMode;

    /// Renames a synced file and replaces the file of that name, if any. `to` can be in a
    /// `directory`. Durable when this returns.
    ///
    /// # Errors
    /// The disk failed.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Removes a file. Durable when this returns. An open file stays readable.
    ///
    /// # Errors
    /// The disk failed.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// Returns a directory within this one.
    /// Creates it if it does not exist. Durable when this returns.
    ///
    /// # Errors
    /// The disk failed.
    fn directory(&self, name: &str) -> io::Result<Self>;

    /// Returns the free space in bytes.
    ///
    /// # Errors
    /// The disk failed, or the system does not report free space.
    fn free_bytes(&self) -> io::Result<u64>;
}

/// How WAL writes become durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WalMode {
    /// Writes bypass the page cache and are durable when they return (O_DIRECT, O_DSYNC).
    Direct,
    /// Writes go to the page cache, and a sync afterwards makes them durable (fdatasync).
    Synced,
}
