//! Local files that must survive a power failure: repositories, and the progress of commands.

use std::fs::{File, TryLockError};
use std::io;
use std::path::Path;

use shoal_server::os::private_files;

use crate::terminal::failure::Failure;

/// Replaces a private file, and syncs it with its name. The path is absolute.
pub(super) fn write_durably(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let directory = path.parent().unwrap_or(path);
    make_durable_directory(directory)?;
    private_files::replace(path, bytes)
}

/// Creates a private directory and those above it, and syncs their names. The path is absolute.
pub(super) fn make_durable_directory(path: &Path) -> io::Result<()> {
    let Some(parent) = path.parent().filter(|_| !path.is_dir()) else { return Ok(()) };
    make_durable_directory(parent)?;
    private_files::make_directory(path)?;
    File::open(parent)?.sync_all()
}

/// Locks a directory for as long as the returned file is open; `None` if another process has locked
/// it.
pub(super) fn lock_directory(path: &Path) -> Result<Option<File>, Failure> {
    let directory = File::open(path).map_err(|error| Failure::file(path, &error))?;
    match directory.try_lock() {
        Ok(()) => Ok(Some(directory)),
        Err(TryLockError::WouldBlock) => Ok(None),
        Err(TryLockError::Error(error)) => Err(Failure::file(path, &error)),
    }
}

/// Deletes the progress of a command. It is renamed first: a command that found half of it would
/// apply the other half twice.
pub(super) fn remove_progress(directory: &Path) -> Result<(), Failure> {
    let forgotten = directory.with_extension("done");
    std::fs::rename(directory, &forgotten)
        .and_then(|()| std::fs::remove_dir_all(forgotten))
        .map_err(|error| Failure::file(directory, &error))
}
