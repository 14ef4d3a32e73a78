//! Segments: the files of the write-ahead log, with their names and headers.
//!
//! The files are named `wal-000001` and so on. They are filled with zeros when they are created, so
//! that a later sync writes only data, and no metadata of the filesystem. The first block is the
//! header, and groups follow. Integers are big-endian.
//!
//! ```text
//! bytes  field
//!    16  checksum: BLAKE3 of the rest of the block
//!     8  magic
//!     4  version
//!     8  store id
//!     8  epoch
//!     8  length of the file
//!     8  lowest lsn that the segment may contain
//!     8  last lsn before the segment
//! ```
//!
//! Invariants:
//! - The fields of a header lie in the first 512 bytes, which disks write atomically. So a crash
//!   leaves either the old header or the new one.
//! - A file gets its name only after it was filled and synced. So a short file is damage, and never
//!   the result of a crash.
//! - A header is synced before the first group of its epoch is written.
//! - Each use of a file gets a higher epoch than all earlier uses of any file. So the epochs give
//!   the order of the segments.

use std::io;

use redb::StorageBackend;
use shoal_protocol::id::Lsn;

use crate::effect::StoreFailure;
use crate::engine::disk::Disk;

use super::block::{BLOCK_BYTES, Blocks};

/// The closed file of a segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Segment {
    pub(super) name: String,
    pub(super) bytes: u64,
    /// 0 if the segment was never used.
    pub(super) epoch: u64,
    /// First and last record that may still be needed.
    pub(super) records: Option<(Lsn, Lsn)>,
}

impl Segment {
    /// Notes that a group with the records `first..=last` follows the earlier ones.
    pub(super) fn note_records(&mut self, first: Lsn, last: Lsn) {
        let first = self.records.map_or(first, |(earlier, _)| earlier);
        self.records = Some((first, last));
    }

    /// Returns whether the rows have all records of the segment, if they have those up to
    /// `replay_from`.
    pub(super) fn is_flushed(&self, replay_from: Lsn) -> bool {
        self.records.is_none_or(|(_, last)| last <= replay_from)
    }
}

/// The first block of a segment, which is written again for each use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SegmentHeader {
    pub(super) store_id: u64,
    pub(super) epoch: u64,
    /// Length of the file.
    pub(super) bytes: u64,
    /// Lowest lsn that the segment may contain.
    pub(super) first: Lsn,
    /// The last record before the segment.
    pub(super) previous: Lsn,
}

impl SegmentHeader {
    /// Encodes the header as a block.
    pub(super) fn encode(&self) -> Blocks {
        let mut block = Blocks::zeroed(BLOCK_BYTES);
        let numbers = [self.store_id, self.epoch, self.bytes, self.first.0, self.previous.0];
        let fields = MAGIC.into_iter().chain(VERSION.to_be_bytes());
        let fields = fields.chain(numbers.into_iter().flat_map(u64::to_be_bytes));
        for (byte, field) in block[CHECKSUM_BYTES..].iter_mut().zip(fields) {
            *byte = field;
        }
        let sum = checksum(&block[CHECKSUM_BYTES..]);
        block[..CHECKSUM_BYTES].copy_from_slice(&sum);
        block
    }

    /// Decodes a block; `None` if it is not a header, or damaged.
    ///
    /// # Errors
    /// The header belongs to another version or another store. The file must not be changed.
    pub(super) fn decode(block: &[u8], store_id: u64) -> Result<Option<Self>, Foreign> {
        let Some((sum, rest)) = block.split_at_checked(CHECKSUM_BYTES) else { return Ok(None) };
        if rest.len() != BLOCK_BYTES - CHECKSUM_BYTES
            || !rest.starts_with(&MAGIC)
            || sum != checksum(rest)
        {
            return Ok(None);
        }

        // The checksum is right, so any surprise from here on is not damage.
        let (version, rest) = rest[MAGIC.len()..].split_at(4);
        if version != VERSION.to_be_bytes() {
            return Err(Foreign::Version);
        }
        let (numbers, _) = rest.as_chunks::<8>();
        let [owner, epoch, bytes, first, previous] =
            std::array::from_fn(|index| u64::from_be_bytes(numbers[index]));
        if owner != store_id {
            return Err(Foreign::Store);
        }
        Ok(Some(Self { store_id, epoch, bytes, first: Lsn(first), previous: Lsn(previous) }))
    }
}

/// Why a segment must not be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Foreign {
    #[error("has a version other than {VERSION}")]
    Version,
    #[error("belongs to another store")]
    Store,
}

/// Returns the segments' files by number. The numbers do not give their order in the WAL.
pub(super) fn files<D: Disk>(disk: &D) -> Result<Vec<(u64, String)>, StoreFailure> {
    let names = disk.list()?.into_iter();
    let mut files: Vec<_> = names.filter_map(|name| Some((number_of(&name)?, name))).collect();
    files.sort();
    Ok(files)
}

/// A segment's file while it is being created.
#[derive(Debug)]
pub(super) struct Unfinished<F> {
    file: F,
    pub(super) bytes: u64,
    /// The offset up to which zeros were written.
    filled: u64,
}

impl<F: StorageBackend> Unfinished<F> {
    /// Starts to create a file of `bytes` bytes, and removes any other unfinished one.
    pub(super) fn begin<D: Disk<WalFile = F>>(disk: &D, bytes: u64) -> Result<Self, StoreFailure> {
        clear_unfinished(disk)?;
        let file = disk.open_wal(NEW_FILE)?;
        let unfinished = Self { file, bytes, filled: 0 };
        let sized = unfinished.file.set_len(bytes).map_err(io::Error::from);
        unfinished.remove_on_error(disk, sized)?;
        Ok(unfinished)
    }

    /// Fills the file with zeros up to `through`. Returns whether it is complete.
    pub(super) fn fill<D: Disk<WalFile = F>>(
        &mut self,
        disk: &D,
        through: u64,
    ) -> Result<bool, StoreFailure> {
        let filled = self.write_zeros(through.min(self.bytes));
        self.remove_on_error(disk, filled)?;
        Ok(self.filled == self.bytes)
    }

    /// Completes the file, and makes it durable under the name of `number`.
    pub(super) fn finish<D: Disk<WalFile = F>>(
        mut self,
        disk: &D,
        number: u64,
    ) -> Result<Segment, StoreFailure> {
        let synced = self.write_zeros(self.bytes).and_then(|()| Ok(self.file.sync_data()?));
        self.remove_on_error(disk, synced)?;
        let name = format!("{PREFIX}{number:06}");
        disk.rename(NEW_FILE, &name)?;
        Ok(Segment { name, bytes: self.bytes, epoch: 0, records: None })
    }

    fn write_zeros(&mut self, through: u64) -> io::Result<()> {
        let rest = usize::try_from(through.saturating_sub(self.filled)).unwrap_or(usize::MAX);
        let zeros = Blocks::zeroed(FILL_BYTES.min(rest));
        while self.filled < through {
            let length = usize::try_from(through - self.filled)
                .map_or(zeros.len(), |rest| rest.min(zeros.len()));
            self.file.write(self.filled, &zeros[..length])?;
            self.filled += length as u64;
        }
        Ok(())
    }

    /// Removes the file after an error, because the disk may be full.
    fn remove_on_error<D: Disk>(
        &self,
        disk: &D,
        result: io::Result<()>,
    ) -> Result<(), StoreFailure> {
        result.map_err(|error| {
            let _ = disk.remove(NEW_FILE);
            error.into()
        })
    }
}

/// Removes a file left from an interrupted creation.
pub(super) fn clear_unfinished<D: Disk>(disk: &D) -> Result<(), StoreFailure> {
    if disk.exists(NEW_FILE)? {
        disk.remove(NEW_FILE)?;
    }
    Ok(())
}

/// Returns the number in a segment's file name; `None` for any other file.
fn number_of(name: &str) -> Option<u64> {
    let digits = name.strip_prefix(PREFIX)?;
    (digits.len() >= 6 && digits.bytes().all(|byte| byte.is_ascii_digit()))
        .then(|| digits.parse().ok())?
}

fn checksum(bytes: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let mut sum = [0; CHECKSUM_BYTES];
    sum.copy_from_slice(&blake3::hash(bytes).as_bytes()[..CHECKSUM_BYTES]);
    sum
}

const PREFIX: &str = "wal-";
const NEW_FILE: &str = "wal.new";
/// Bytes of zeros in one write.
const FILL_BYTES: usize = 1 << 20;
const MAGIC: [u8; 8] = *b"SHOALLOG";
const VERSION: u32 = 1;
const CHECKSUM_BYTES: usize = 16;

#[cfg(test)]
mod tests {
    use super::*;

    const HEADER: SegmentHeader =
        SegmentHeader { store_id: 7, epoch: 3, bytes: 65_536, first: Lsn(11), previous: Lsn(10) };

    #[test]
    fn a_header_decodes_to_itself_and_every_flipped_bit_is_detected() {
        let mut block = HEADER.encode();
        assert_eq!(SegmentHeader::decode(&block, 7), Ok(Some(HEADER)));
        assert_eq!(SegmentHeader::decode(&block[..100], 7), Ok(None));
        for bit in 0..BLOCK_BYTES * 8 {
            block[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(SegmentHeader::decode(&block, 7), Ok(None), "bit {bit}");
            block[bit / 8] ^= 1 << (bit % 8);
        }
    }

    #[test]
    fn a_header_of_another_store_or_version_is_refused() {
        assert_eq!(SegmentHeader::decode(&HEADER.encode(), 8), Err(Foreign::Store));
        let mut block = HEADER.encode();
        block[CHECKSUM_BYTES + MAGIC.len() + 3] = 2;
        let sum = checksum(&block[CHECKSUM_BYTES..]);
        block[..CHECKSUM_BYTES].copy_from_slice(&sum);
        assert_eq!(SegmentHeader::decode(&block, 7), Err(Foreign::Version));
    }

    #[test]
    fn a_header_fits_into_one_sector() {
        assert!(HEADER.encode()[512..].iter().all(|byte| *byte == 0));
    }

    #[test]
    fn only_segment_files_match_the_name_of_a_segment() {
        assert_eq!(number_of("wal-000001"), Some(1));
        assert_eq!(number_of("wal-1234567"), Some(1_234_567));
        for name in
            ["wal-00001", "wal-00000x", "wal.new", "rows.redb", "wal-", "wal-99999999999999999999"]
        {
            assert_eq!(number_of(name), None, "{name}");
        }
    }
}
