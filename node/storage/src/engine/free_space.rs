//! Free space on the disk: when client writes are refused, and a ballast file that is deleted when no space
//! is left.
//!
//! Shape: `Scarce` below twice the reserve, `Low` below the reserve, `None` below an eighth of it. At `None`
//! the file `ballast` (an eighth of the reserve) is deleted, because a copy-on-write tree needs space even to
//! delete (docs/design/storage.md#full-disks). The free space grows again a quarter above each bound, and at
//! `Enough` the ballast is created again. Each store of a node watches the disk, and only the home store has
//! a ballast. `Scarce` also counts the space that the unflushed records will take in the rows.
//! Units: bytes.

use std::collections::VecDeque;
use std::io;

use redb::StorageBackend;
use shoal_protocol::id::Lsn;

use super::Disk;
use crate::cell::CellPlace;
use crate::effect::DiskSpace;

/// Watches the disk of one store.
#[derive(Debug)]
pub(super) struct FreeSpaceMonitor {
    reserve_bytes: u64,
    place: CellPlace,
    free_space: DiskSpace,
    /// The bytes of the records that are not in the rows yet, in steps, each with its last lsn.
    unflushed: VecDeque<(Lsn, u64)>,
}

impl FreeSpaceMonitor {
    /// Checks the free space for the first time, before any file is opened.
    pub(super) fn begin<D: Disk>(disk: &D, reserve_bytes: u64, place: CellPlace) -> io::Result<Self> {
        let mut watch = Self { reserve_bytes, place, free_space: DiskSpace::Enough, unflushed: VecDeque::new() };
        watch.look(disk)?;
        Ok(watch)
    }

    pub(super) fn free_space(&self) -> DiskSpace {
        self.free_space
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
    pub(super) fn look<D: Disk>(&mut self, disk: &D) -> io::Result<Option<DiskSpace>> {
        let free = match disk.free_bytes() {
            // If the system does not report free space, a full disk is noticed only by failing writes.
            Err(error) if error.kind() == io::ErrorKind::Unsupported => return Ok(None),
            free => free?,
        };

        let before = self.free_space;
        // A value may not compress, and pages can be half empty.
        let promised = 2 * self.unflushed.iter().map(|(_, bytes)| bytes).sum::<u64>();
        let above = |bytes: u64, was_above: bool| if was_above { bytes } else { bytes / 4 * 5 };
        self.free_space = if free < self.reserve_bytes / 8 {
            DiskSpace::None
        } else if free < above(self.reserve_bytes, before < DiskSpace::Low) {
            DiskSpace::Low
        } else if free.saturating_sub(promised) < above(2 * self.reserve_bytes, before < DiskSpace::Scarce) {
            DiskSpace::Scarce
        } else {
            DiskSpace::Enough
        };

        if self.place.cell.is_home() {
            self.keep_ballast(disk, free)?;
        }
        Ok((self.free_space != before).then_some(self.free_space))
    }

    fn keep_ballast<D: Disk>(&self, disk: &D, free: u64) -> io::Result<()> {
        let is_there = disk.exists(BALLAST_FILE)?;
        match self.free_space {
            DiskSpace::None if is_there => disk.remove(BALLAST_FILE),
            DiskSpace::Enough | DiskSpace::Scarce
                if !is_there && free >= self.reserve_bytes + 2 * self.ballast_bytes() =>
            {
                fill(disk, self.ballast_bytes())
            }
            DiskSpace::None | DiskSpace::Low | DiskSpace::Scarce | DiskSpace::Enough => Ok(()),
        }
    }

    fn ballast_bytes(&self) -> u64 {
        self.reserve_bytes / 8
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
    file.sync_data()
}

const BALLAST_FILE: &str = "ballast";
const PIECE_BYTES: usize = 1 << 20;
const UNFLUSHED_STEP_BYTES: u64 = 1 << 20;
