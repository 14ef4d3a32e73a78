//! Access to the files of a store in a real directory.
//!
//! Shape: files use redb's file backend with its locks. In addition, the process holds the lock of
//! an empty file `lock`, because redb's locks do not cover the moment in which files are created.
//! WAL files are written with O_DIRECT and O_DSYNC if a write to a file `probe` shows that this
//! works, and otherwise with fdatasync.
//! Invariants: only the owner can use the directory and its files (`private_files`). A rename or
//! removal is durable when the call returns. The first sync of a WAL file is a real one in either
//! mode, because an earlier process may have left data in the page cache.

mod paged;

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use redb::backends::FileBackend;
use redb::{BackendError, StorageBackend};
use shoal_storage::StoreFailure;
use shoal_storage::engine::wal::{BLOCK_BYTES, Blocks};
use shoal_storage::engine::{Disk, FileDoubts, META_FILE, OpenError, WalMode, check_format};
use tracing::info;

pub use self::paged::PagedFile;
use super::private_files;

/// The locked data directory of a node, or a directory inside it.
/// Clones refer to the same directory. All of them share the lock.
#[derive(Clone, Debug)]
pub struct DirectoryDisk {
    path: PathBuf,
    wal_mode: WalMode,
    /// The locked file. Dropping the last clone releases the lock.
    lock: Arc<File>,
    doubts: FileDoubts,
}

impl DirectoryDisk {
    /// Locks the directory, and creates it if it does not exist.
    ///
    /// # Errors
    /// `OpenError::Locked` if another process uses the directory, `OpenError::Disk` if it cannot be
    /// created or written, `OpenError::OtherFormat` if another version wrote it.
    pub fn open(path: impl Into<PathBuf>) -> Result<Self, OpenError> {
        let path = path.into();
        Self::check_format(&path)?;
        make_private_directory(&path).map_err(failed)?;
        let lock = open_writable(&path.join(LOCK_FILE)).map_err(failed)?;
        match lock.try_lock() {
            Ok(()) => Ok(Self {
                wal_mode: probe(&path),
                path,
                lock: Arc::new(lock),
                doubts: FileDoubts::default(),
            }),
            Err(TryLockError::WouldBlock) => Err(OpenError::Locked),
            Err(TryLockError::Error(error)) => Err(failed(error)),
        }
    }

    /// Checks the format of the store in a directory, if there is one, and writes nothing.
    ///
    /// # Errors
    /// `OpenError::OtherFormat`.
    pub fn check_format(path: &Path) -> Result<(), OpenError> {
        // If the file exists and cannot be read, opening the store reports that.
        fs::read(path.join(META_FILE)).map_or(Ok(()), |bytes| check_format(&bytes))
    }

    fn sync_directory(&self) -> io::Result<()> {
        File::open(&self.path)?.sync_all()
    }
}

impl Disk for DirectoryDisk {
    type File = PagedFile;
    type WalFile = WalFile;

    fn exists(&self, name: &str) -> io::Result<bool> {
        self.path.join(name).try_exists()
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let names = fs::read_dir(&self.path)?.map(|entry| {
            let entry = entry?;
            let is_file = entry.file_type()?.is_file();
            Ok(entry.file_name().into_string().ok().filter(|_| is_file))
        });
        names.filter_map(Result::transpose).collect()
    }

    fn len(&self, name: &str) -> io::Result<u64> {
        Ok(fs::metadata(self.path.join(name))?.len())
    }

    fn allocated_bytes(&self, name: &str) -> io::Result<u64> {
        #[cfg(unix)]
        return Ok(
            512 * std::os::unix::fs::MetadataExt::blocks(&fs::metadata(self.path.join(name))?)
        );
        #[cfg(not(unix))]
        self.len(name)
    }

    fn doubts(&self) -> FileDoubts {
        self.doubts.clone()
    }

    fn open(&self, name: &str) -> io::Result<PagedFile> {
        PagedFile::new(open_writable(&self.path.join(name))?)
    }

    fn open_wal(&self, name: &str) -> io::Result<WalFile> {
        WalFile::open(&self.path.join(name), self.wal_mode)
    }

    fn wal_mode(&self) -> WalMode {
        self.wal_mode
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.path.join(from), self.path.join(to))?;
        if let Some((directory, _)) = to.rsplit_once('/') {
            File::open(self.path.join(directory))?.sync_all()?;
        }
        self.sync_directory()
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.path.join(name))?;
        self.sync_directory()
    }

    fn directory(&self, name: &str) -> io::Result<Self> {
        let path = self.path.join(name);
        make_private_directory(&path)?;
        self.sync_directory()?;
        Ok(Self {
            wal_mode: probe(&path),
            path,
            lock: Arc::clone(&self.lock),
            doubts: FileDoubts::default(),
        })
    }

    fn free_bytes(&self) -> io::Result<u64> {
        free_bytes(&self.path)
    }
}

/// Returns the free space of the filesystem that holds `path`.
#[cfg(unix)]
pub(crate) fn free_bytes(path: &Path) -> io::Result<u64> {
    let space = rustix::fs::statvfs(path)?;
    Ok(space.f_bavail.saturating_mul(space.f_frsize))
}

#[cfg(not(unix))]
pub(crate) fn free_bytes(_: &Path) -> io::Result<u64> {
    Err(io::ErrorKind::Unsupported.into())
}

/// Returns the size of the filesystem that holds `path`, or will hold it once it is created.
#[cfg(unix)]
pub(crate) fn total_bytes(path: &Path) -> Option<u64> {
    let space = std::path::absolute(path)
        .ok()?
        .ancestors()
        .find_map(|path| rustix::fs::statvfs(path).ok())?;
    Some(space.f_blocks.saturating_mul(space.f_frsize)).filter(|bytes| *bytes > 0)
}

#[cfg(not(unix))]
pub(crate) fn total_bytes(_: &Path) -> Option<u64> {
    None
}

#[derive(Debug)]
pub struct WalFile {
    file: FileBackend,
    wal_mode: WalMode,
    /// Whether data may exist that was not synced.
    is_unsynced: AtomicBool,
}

impl WalFile {
    fn open(path: &Path, wal_mode: WalMode) -> io::Result<Self> {
        let file = match wal_mode {
            WalMode::Direct => open_direct(path)?,
            WalMode::Synced => open_writable(path)?,
        };
        let file = FileBackend::new(file);
        Ok(Self { file, wal_mode, is_unsynced: AtomicBool::new(true) })
    }
}

impl StorageBackend for WalFile {
    fn len(&self) -> Result<u64, BackendError> {
        self.file.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.file.read(offset, out)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.is_unsynced.store(true, Ordering::Relaxed);
        self.file.set_len(len)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        if self.is_unsynced.load(Ordering::Relaxed) {
            self.file.sync_data()?;
            self.is_unsynced.store(false, Ordering::Relaxed);
        }
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        if self.wal_mode == WalMode::Synced {
            self.is_unsynced.store(true, Ordering::Relaxed);
        }
        self.file.write(offset, data)
    }
}

/// Returns how WAL files can be written here. Some file systems do not support O_DIRECT, which only
/// a write can show.
fn probe(directory: &Path) -> WalMode {
    let path = directory.join(PROBE_FILE);
    let block = Blocks::zeroed(BLOCK_BYTES);
    let written = WalFile::open(&path, WalMode::Direct).and_then(|file| Ok(file.write(0, &block)?));
    // An error here is ignored: if it persists, the next file operation reports it.
    let _ = fs::remove_file(&path);
    if written.is_ok() { WalMode::Direct } else { WalMode::Synced }
}

#[cfg(target_os = "linux")]
fn open_direct(path: &Path) -> io::Result<File> {
    use std::os::unix::fs::OpenOptionsExt;

    let flags = (rustix::fs::OFlags::DIRECT | rustix::fs::OFlags::DSYNC).bits().cast_signed();
    private_files::open(
        private_files::options().read(true).write(true).truncate(false).custom_flags(flags),
        path,
    )
}

#[cfg(not(target_os = "linux"))]
fn open_direct(_path: &Path) -> io::Result<File> {
    Err(io::ErrorKind::Unsupported.into())
}

fn open_writable(path: &Path) -> io::Result<File> {
    private_files::open(private_files::options().read(true).write(true).truncate(false), path)
}

/// Creates a directory of this node, or removes other users' access to an existing one.
fn make_private_directory(path: &Path) -> io::Result<()> {
    private_files::make_directory(path)?;
    if let Err(error) = private_files::close_directory(path) {
        info!(
            directory = %path.display(), %error,
            "cannot restrict permissions: other users can list this directory, but not read its files"
        );
    }
    Ok(())
}

fn failed(error: io::Error) -> OpenError {
    OpenError::Disk(StoreFailure::from(error))
}

const LOCK_FILE: &str = "lock";
const PROBE_FILE: &str = "probe";

#[cfg(test)]
mod tests {
    use super::*;

    fn blocks(byte: u8) -> Blocks {
        let mut blocks = Blocks::zeroed(2 * BLOCK_BYTES);
        blocks.fill(byte);
        blocks
    }

    /// Each mode can read and overwrite what the other one has written.
    #[test]
    fn wal_files_are_the_same_in_either_mode() {
        let directory = tempfile::tempdir().unwrap();
        let disk = DirectoryDisk::open(directory.path()).unwrap();
        let modes = if disk.wal_mode() == WalMode::Direct {
            vec![WalMode::Synced, WalMode::Direct, WalMode::Synced]
        } else {
            vec![WalMode::Synced; 2]
        };

        let path = directory.path().join("wal-000001");
        let mut expected = blocks(0);
        for (step, mode) in (1..).zip(modes) {
            let file = WalFile::open(&path, mode).unwrap();
            file.set_len(expected.len() as u64).unwrap();
            let mut found = blocks(9);
            file.read(0, &mut found).unwrap();
            assert_eq!(found[..], expected[..], "{mode:?}");

            expected[BLOCK_BYTES..].fill(step);
            file.write(BLOCK_BYTES as u64, &expected[BLOCK_BYTES..]).unwrap();
            file.sync_data().unwrap();
            file.read(0, &mut found).unwrap();
            assert_eq!(found[..], expected[..], "{mode:?}");
        }
        assert_eq!(fs::read(path).unwrap(), expected[..]);
    }

    #[test]
    fn only_a_direct_write_needs_no_sync_and_the_first_sync_is_always_done() {
        let directory = tempfile::tempdir().unwrap();
        let disk = DirectoryDisk::open(directory.path()).unwrap();
        let file = disk.open_wal("wal-000001").unwrap();
        let is_unsynced = || file.is_unsynced.load(Ordering::Relaxed);
        assert!(is_unsynced(), "an earlier process may have written");
        file.sync_data().unwrap();
        assert!(!is_unsynced());
        file.write(0, &blocks(1)).unwrap();
        assert_eq!(is_unsynced(), disk.wal_mode() == WalMode::Synced);
        file.set_len(BLOCK_BYTES as u64).unwrap();
        assert!(is_unsynced(), "a length is not data");
    }

    #[test]
    fn the_probe_leaves_nothing_and_a_directory_that_refuses_is_synced() {
        let directory = tempfile::tempdir().unwrap();
        let disk = DirectoryDisk::open(directory.path()).unwrap();
        assert_eq!(disk.list().unwrap(), [LOCK_FILE]);
        assert!(disk.free_bytes().unwrap() > 0);
        assert_eq!(probe(&directory.path().join("missing")), WalMode::Synced);
    }
}
