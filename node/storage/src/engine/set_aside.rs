//! Sets the files of a stopped node's store aside, so that it starts empty.
//!
//! Shape: the files move into a directory `set-aside-N` within the data directory, which may be a
//! mount point. There they are a store again, for `inspect`. `begin` only creates the marker
//! `set-aside-N.pending`. `Engine::open` then moves the files and removes the marker, before it
//! opens anything.
//! Source: docs/design/tombstone-gc.md#outdated-directories, docs/design/storage.md#damaged-stores.
//! Invariants: after a crash, either all files are set aside or none. No file of a store is
//! deleted or replaced.

use std::io;

use redb::StorageBackend;

use super::disk::Disk;
use super::open::{META_FILE, OpenError, WAL_FILES};

/// Decides durably that the next start sets the store aside. `reserve_bytes` is the space that
/// must stay free beside a second copy; `None` if the store will stay empty.
///
/// # Errors
/// `NoRoom` and `SetAsideTooOften` change nothing. After `Disk`, the decision may be durable.
pub fn begin<D: Disk>(disk: &D, reserve_bytes: Option<u64>) -> Result<(), OpenError> {
    let failed = |error: io::Error| OpenError::Disk(error.into());
    let taken = numbers(disk).map_err(failed)?;
    let mut needed_bytes = 0;
    for file in files(disk).map_err(failed)? {
        needed_bytes += disk.allocated_bytes(&file).map_err(failed)?;
    }

    if let Some(reserve_bytes) = reserve_bytes {
        // Some systems do not report their free space.
        let free_bytes = disk.free_bytes().unwrap_or(u64::MAX);
        let free_bytes = free_bytes.saturating_sub(reserve_bytes);
        if free_bytes < needed_bytes {
            return Err(OpenError::NoRoom { needed_bytes, free_bytes });
        }
    }

    let number = (1..=NUMBER_MAX)
        .find(|number| !taken.contains(number))
        .ok_or(OpenError::SetAsideTooOften)?;
    // Only a rename makes a new name durable.
    disk.open(NEW_MARKER).and_then(|file| Ok(file.sync_data()?)).map_err(failed)?;
    disk.rename(NEW_MARKER, &marker(number)).map_err(failed)
}

/// Does the same as `begin` for damaged files, unless their disk keeps damaging them.
///
/// # Errors
/// `RecurringDamage`, which changes nothing, and those of `begin`.
pub fn begin_after_damage<D: Disk>(disk: &D, reserve_bytes: Option<u64>) -> Result<(), OpenError> {
    if numbers(disk).map_err(|error| OpenError::Disk(error.into()))?.len() >= REFILLS_MAX {
        return Err(OpenError::RecurringDamage);
    }
    begin(disk, reserve_bytes)
}

/// Returns the numbers under which files of a store are set aside.
///
/// # Errors
/// The disk failed.
pub fn numbers(store: &impl Disk) -> io::Result<Vec<u8>> {
    let mut numbers = Vec::new();
    for number in 1..=NUMBER_MAX {
        if store.exists(&format!("{}/{META_FILE}", name(number)))? {
            numbers.push(number);
        }
    }
    Ok(numbers)
}

/// Returns the name of a directory within the data directory.
#[must_use]
pub fn name(number: u8) -> String {
    format!("set-aside-{number}")
}

/// Moves the files if `begin` has decided that.
///
/// # Errors
/// The disk failed. The next call continues.
pub fn finish<D: Disk>(disk: &D) -> io::Result<()> {
    let names = disk.list()?;
    if let Some(number) = (1..=NUMBER_MAX).find(|number| names.contains(&marker(*number))) {
        move_store(disk, &name(number))?;
        disk.remove(&marker(number))?;
        tracing::warn!(
            directory = name(number),
            "the files of the store were set aside; `shoal store export` reads them"
        );
    }

    Ok(())
}

/// Moves the files. The meta file goes last, so that `numbers` counts only complete moves.
fn move_store(store: &impl Disk, to: &str) -> io::Result<()> {
    store.directory(to)?;
    let mut files = files(store)?;
    files.sort_by_key(|file| file == META_FILE);
    for file in files {
        store.rename(&file, &format!("{to}/{file}"))?;
    }
    Ok(())
}

/// Returns the files with a store's data. The others stay, such as the addresses of the peers.
fn files(store: &impl Disk) -> io::Result<Vec<String>> {
    Ok(store
        .list()?
        .into_iter()
        .filter(|name| name.starts_with(WAL_FILES) || name.contains(".redb"))
        .collect())
}

fn marker(number: u8) -> String {
    format!("{}.pending", name(number))
}

const NEW_MARKER: &str = "set-aside.new";
/// Most such directories. Guess: more copies than a disk has room for. Each number costs a lookup
/// whenever they are listed; with fewer, an operator must delete old ones sooner.
const NUMBER_MAX: u8 = 32;
/// Directories from which on damage needs an operator. The first one may be of an outdated copy.
const REFILLS_MAX: usize = 2;
