//! Free space on the disk: decides when client writes are refused, and keeps space for emergencies.
//!
//! The levels follow from the *reserve*, a setting: `Scarce` below twice the reserve, `Low` below
//! the reserve, and `None` below an eighth of it. To leave `Scarce` or `Low` takes a quarter more
//! than its bound, so that the level does not flap. `Scarce` also counts the space that the
//! unflushed records will take in the rows. The space of removed rows inside the files counts as
//! free, as long as the filesystem has a quarter of the reserve for the WAL.
//!
//! A copy-on-write tree needs space even to delete. So the store keeps a *ballast* file of zeros,
//! an eighth of the reserve. At `None` it is cut to a quarter. The rest is deleted when the store
//! is opened on a full disk, because the WAL then needs a new segment. The ballast is filled again
//! when space returns.
//!
//! Units: bytes. Source: docs/design/storage.md#full-disks.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};

use redb::StorageBackend;
use shoal_protocol::id::Lsn;

use super::Disk;
use crate::effect::DiskSpace;

/// Watches the disk of one store.
#[derive(Debug)]
pub(super) struct FreeSpaceMonitor {
    reserve_bytes: u64,
    free_space: DiskSpace,
    /// The present length of the ballast.
    ballast_bytes: u64,
    /// The bytes of the records that are not in the rows yet, in steps, each with its last lsn.
    unflushed: VecDeque<(Lsn, u64)>,
    rows: SharedRowsSpace,
    reuse: Reuse,
}

/// The space of a store's rows files at the last sweep.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RowsSpace {
    /// What they take on the disk.
    pub(super) files_bytes: u64,
    /// An estimate of the part that removed rows have left.
    pub(super) freed_bytes: u64,
}

/// The thread of the rows writes it, and that of the WAL reads it.
pub(super) type SharedRowsSpace = Arc<Mutex<RowsSpace>>;

/// Corrects the estimate of freed space: gaps in pages, or in another file, may be of no use to new
/// rows.
#[derive(Debug, Default)]
struct Reuse {
    /// If the files grow beyond this, they do not use their freed space.
    files_bytes_max: Option<u64>,
    /// The part of the freed space that new rows were seen not to use.
    useless_bytes: u64,
}

impl Reuse {
    /// Returns the freed space that counts. The files may take half of the filesystem's
    /// `spare_bytes`, so that a later removal can still help.
    fn usable_bytes(&mut self, rows: RowsSpace, spare_bytes: u64) -> u64 {
        let has_grown = self.files_bytes_max.is_some_and(|max| rows.files_bytes > max);
        if has_grown || rows.freed_bytes <= self.useless_bytes {
            *self = Self { files_bytes_max: None, useless_bytes: rows.freed_bytes };
        } else {
            self.files_bytes_max.get_or_insert(rows.files_bytes + spare_bytes / 2);
        }
        rows.freed_bytes - self.useless_bytes
    }
}

impl FreeSpaceMonitor {
    /// Checks the free space for the first time, before any file is opened.
    pub(super) fn begin<D: Disk>(disk: &D, reserve_bytes: u64) -> io::Result<Self> {
        let ballast_bytes =
            if disk.exists(BALLAST_FILE)? { disk.open(BALLAST_FILE)?.len()? } else { 0 };
        let mut watch = Self {
            reserve_bytes,
            free_space: DiskSpace::Enough,
            ballast_bytes,
            unflushed: VecDeque::new(),
            rows: Arc::default(),
            reuse: Reuse::default(),
        };
        watch.check(disk)?;
        if watch.free_space == DiskSpace::None && std::mem::take(&mut watch.ballast_bytes) > 0 {
            disk.remove(BALLAST_FILE)?;
        }
        Ok(watch)
    }

    pub(super) fn free_space(&self) -> DiskSpace {
        self.free_space
    }

    pub(super) fn rows_space(&self) -> SharedRowsSpace {
        Arc::clone(&self.rows)
    }

    /// Notes that the records up to `through` have brought `bytes` more.
    pub(super) fn appended(&mut self, through: Lsn, bytes: u64) {
        match self.unflushed.back_mut() {
            Some(step) if step.1 < UNFLUSHED_STEP_BYTES => *step = (through, step.1 + bytes),
            Some(_) | None => self.unflushed.push_back((through, bytes)),
        }
    }

    /// Notes that the records up to `through` are in the rows.
    pub(super) fn flushed(&mut self, through: Lsn) {
        self.unflushed.retain(|(last, _)| *last > through);
    }

    /// Checks the free space again. Returns the free space if it changed.
    pub(super) fn check<D: Disk>(&mut self, disk: &D) -> io::Result<Option<DiskSpace>> {
        let free = match disk.free_bytes() {
            // If the system does not report free space, a full disk is noticed only by failing
            // writes.
            Err(error) if error.kind() == io::ErrorKind::Unsupported => return Ok(None),
            free => free?,
        };

        let before = self.free_space;
        // A value may not compress, and pages can be half empty.
        let promised = 2 * self.unflushed.iter().map(|(_, bytes)| bytes).sum::<u64>();

        // Hysteresis: it takes a quarter more to rise above a bound than to stay above it.
        let above = |bytes: u64, was_above: bool| if was_above { bytes } else { bytes / 4 * 5 };
        let reserve_bytes = self.reserve_bytes;
        let is_plenty =
            |bytes: u64, was: bool| bytes.saturating_sub(promised) >= above(2 * reserve_bytes, was);
        self.free_space = if free < reserve_bytes / 8 {
            DiskSpace::None
        } else if is_plenty(free, before == DiskSpace::Enough) {
            self.reuse = Reuse::default();
            DiskSpace::Enough
        } else {
            // The filesystem alone is short of space. Count the free space inside the rows files,
            // too.
            let rows = *self.rows.lock().unwrap_or_else(PoisonError::into_inner);
            let spare_bytes = free.checked_sub(above(reserve_bytes / 4, before < DiskSpace::Low));
            let for_rows =
                free + spare_bytes.map_or(0, |spare| self.reuse.usable_bytes(rows, spare));
            if for_rows < above(reserve_bytes, before < DiskSpace::Low) {
                // No client adds rows now, so growth says nothing about the freed space.
                self.reuse.files_bytes_max = None;
                DiskSpace::Low
            } else if is_plenty(for_rows, before < DiskSpace::Scarce) {
                DiskSpace::Reused
            } else {
                DiskSpace::Scarce
            }
        };

        self.keep_ballast(disk, free)?;
        Ok((self.free_space != before).then_some(self.free_space))
    }

    /// Shrinks the ballast on a full disk, and fills it again once there is room.
    fn keep_ballast<D: Disk>(&mut self, disk: &D, free: u64) -> io::Result<()> {
        let whole = self.reserve_bytes / 8;
        if self.free_space == DiskSpace::None && self.ballast_bytes > whole / 4 {
            self.ballast_bytes = whole / 4;
            // A copy-on-write filesystem can be too full to shorten a file.
            if disk.open(BALLAST_FILE).and_then(|file| Ok(file.set_len(whole / 4)?)).is_err() {
                self.ballast_bytes = 0;
                disk.remove(BALLAST_FILE)?;
            }
        } else if free >= self.reserve_bytes / 4 {
            // A disk can stay below its reserve for long, and the next restart may need the last
            // quarter again.
            let bytes = if free >= self.reserve_bytes / 4 * 5 { whole } else { whole / 4 };
            if self.ballast_bytes < bytes {
                self.ballast_bytes = bytes;
                fill(disk, bytes)?;
            }
        }
        Ok(())
    }
}

/// Creates a file of zeros. The zeros are written, because a hole in a file takes no space.
fn fill<D: Disk>(disk: &D, bytes: u64) -> io::Result<()> {
    let file = disk.open(BALLAST_FILE)?;
    let zeros = vec![0; PIECE_BYTES];
    let mut at = 0;
    while at < bytes {
        let piece = usize::try_from(bytes - at).map_or(PIECE_BYTES, |rest| rest.min(PIECE_BYTES));
        file.set_len(at + piece as u64)?;
        file.write(at, &zeros[..piece])?;
        at += piece as u64;
    }
    Ok(file.sync_data()?)
}

const BALLAST_FILE: &str = "ballast";
const PIECE_BYTES: usize = 1 << 20;
const UNFLUSHED_STEP_BYTES: u64 = 1 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn freed_space_stops_counting_when_the_files_grow_and_later_removals_count_again() {
        let mut reuse = Reuse::default();
        let usable = [(1_000, 500), (1_050, 450), (1_051, 449), (1_051, 749)].map(
            |(files_bytes, freed_bytes)| {
                reuse.usable_bytes(RowsSpace { files_bytes, freed_bytes }, 100)
            },
        );
        assert_eq!(usable, [500, 450, 0, 300]);
    }
}
