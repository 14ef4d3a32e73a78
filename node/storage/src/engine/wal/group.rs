//! Groups: the write-ahead log records of one sync (group commit).
//!
//! A sync takes about as long for many records as for one. So all records that have arrived during
//! the previous sync are written together. A group is padded to whole blocks, so the next write
//! never touches a block with acknowledged records. Integers are big-endian.
//!
//! ```text
//! group                                      record
//!    16  checksum                               8  lsn
//!     4  magic                                  1  flags; bit 0: repairs a damaged row
//!     4  length of the whole group              4  length of the row key
//!     8  epoch of the segment                   4  length of the delta
//!     4  number of records                         row key
//!     4  bytes of records                          delta
//!     8  lsn of the first record
//!     8  lsn of the last record
//!     8  last lsn before the group
//!        records, then zeros
//! ```
//!
//! A *closing group* has no records, and its three lsns are equal (see `Wal::seal`).
//!
//! Invariants:
//! - The checksum (the first 16 bytes of BLAKE3) covers the store's id, the group's offset in its
//!   file, and every byte after the checksum, including padding. So a group is valid only where it
//!   was written, and every flipped bit is detected.
//! - A length or count is used only after checking that it fits the data.

use bytes::Bytes;
use shoal_protocol::id::Lsn;

use crate::effect::WalRecord;
use crate::key::RowKey;

use super::block::{BLOCK_BYTES, whole_blocks};

/// Position of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Place {
    pub(super) store_id: u64,
    pub(super) epoch: u64,
    /// Offset in the segment's file.
    pub(super) offset: u64,
}

/// A group with a correct checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Group<'a> {
    pub(super) epoch: u64,
    /// All bytes of the group.
    pub(super) whole: &'a [u8],
    pub(super) records_count: u32,
    pub(super) first: Lsn,
    pub(super) last: Lsn,
    /// The last record before this group.
    pub(super) previous: Lsn,
    body: &'a [u8],
}

impl<'a> Group<'a> {
    /// Reads the group at `offset` of a file's content; `None` if there is no valid group.
    pub(super) fn read(bytes: &'a [u8], store_id: u64, offset: usize) -> Option<Self> {
        // The length is not verified yet, but it says which bytes the checksum covers.
        let rest = bytes.get(offset..)?;
        let mut fields = Fields(rest.get(..HEAD_BYTES)?);
        let sum = fields.take::<CHECKSUM_BYTES>()?;
        let magic = fields.take::<4>()?;
        let whole = rest.get(..fields.length()?)?;
        if magic != MAGIC || whole.len() < HEAD_BYTES || !whole.len().is_multiple_of(BLOCK_BYTES) {
            return None;
        }
        let epoch = fields.number()?;
        if sum != checksum(store_id, offset as u64, &whole[CHECKSUM_BYTES..]) {
            return None;
        }

        let records_count = u32::from_be_bytes(fields.take()?);
        let body = whole[HEAD_BYTES..].get(..fields.length()?)?;
        let first = fields.lsn()?;
        let last = fields.lsn()?;
        let previous = fields.lsn()?;
        Some(Self { epoch, whole, records_count, first, last, previous, body })
    }

    /// Decodes the records; `None` if they are invalid.
    pub(super) fn records(&self) -> Option<Vec<WalRecord>> {
        let mut records: Vec<WalRecord> = Vec::new();
        let mut body = Fields(self.body);
        let mut previous = self.previous;
        for _ in 0..self.records_count {
            let record = body.record()?;
            if record.lsn <= previous {
                return None;
            }
            previous = record.lsn;
            records.push(record);
        }

        // The records must fill the body, and agree with the lsns in the head of the group.
        let first = records.first().map_or(self.previous, |record| record.lsn);
        (body.0.is_empty() && first == self.first && previous == self.last).then_some(records)
    }
}

/// Returns the length of a group with `records`.
pub(super) fn group_bytes(records: &[WalRecord]) -> usize {
    whole_blocks(HEAD_BYTES + records.iter().map(record_bytes).sum::<usize>())
}

/// Returns how many of `records`, from the first on, make a group that fits into `capacity` bytes.
pub(super) fn fitting(records: &[WalRecord], capacity: u64) -> usize {
    let mut bytes = HEAD_BYTES;
    let mut count = 0;
    for record in records {
        bytes += record_bytes(record);
        // A record cannot be split, so the first one may exceed the limit of a group.
        let is_too_large = count > 0 && bytes > GROUP_BYTES_MAX;
        if whole_blocks(bytes) as u64 > capacity || is_too_large {
            break;
        }
        count += 1;
    }
    count
}

/// Writes the group of `records` into `out`, and fills the rest with zeros. `previous` is the last
/// record before the group.
pub(super) fn write(out: &mut [u8], place: Place, previous: Lsn, records: &[WalRecord]) {
    let body_bytes: usize = records.iter().map(record_bytes).sum();
    let first = records.first().map_or(previous, |record| record.lsn);
    let last = records.last().map_or(previous, |record| record.lsn);

    let mut writer = Writer { out, at: CHECKSUM_BYTES };
    writer.put(&MAGIC);
    writer.put_length(writer.out.len());
    writer.put(&place.epoch.to_be_bytes());
    writer.put_length(records.len());
    writer.put_length(body_bytes);
    for lsn in [first, last, previous] {
        writer.put(&lsn.0.to_be_bytes());
    }

    for record in records {
        writer.put(&record.lsn.0.to_be_bytes());
        writer.put(&[u8::from(record.heals)]);
        writer.put_length(record.key.as_bytes().len());
        writer.put_length(record.delta.len());
        writer.put(record.key.as_bytes());
        writer.put(&record.delta);
    }

    // The buffer is reused, so the padding must be cleared before the checksum covers it.
    let end = writer.at;
    out[end..].fill(0);
    let (sum, rest) = out.split_at_mut(CHECKSUM_BYTES);
    sum.copy_from_slice(&checksum(place.store_id, place.offset, rest));
}

fn record_bytes(record: &WalRecord) -> usize {
    RECORD_HEAD_BYTES + record.key.as_bytes().len() + record.delta.len()
}

fn checksum(store_id: u64, offset: u64, bytes: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&store_id.to_be_bytes());
    hasher.update(&offset.to_be_bytes());
    hasher.update(bytes);
    let mut sum = [0; CHECKSUM_BYTES];
    sum.copy_from_slice(&hasher.finalize().as_bytes()[..CHECKSUM_BYTES]);
    sum
}

struct Writer<'a> {
    out: &'a mut [u8],
    at: usize,
}

impl Writer<'_> {
    fn put(&mut self, bytes: &[u8]) {
        self.out[self.at..self.at + bytes.len()].copy_from_slice(bytes);
        self.at += bytes.len();
    }

    fn put_length(&mut self, length: usize) {
        let length = u32::try_from(length)
            .expect("records arrive in frames, which are much smaller than 4 GiB");
        self.put(&length.to_be_bytes());
    }
}

/// The bytes still to be read.
struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (taken, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(*taken)
    }

    fn number(&mut self) -> Option<u64> {
        self.take().map(u64::from_be_bytes)
    }

    fn lsn(&mut self) -> Option<Lsn> {
        self.number().map(Lsn)
    }

    fn length(&mut self) -> Option<usize> {
        usize::try_from(u32::from_be_bytes(self.take()?)).ok()
    }

    fn bytes(&mut self, length: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(length)?;
        self.0 = rest;
        Some(taken)
    }

    fn record(&mut self) -> Option<WalRecord> {
        let lsn = self.lsn()?;
        let [flags] = self.take()?;
        let key_bytes = self.length()?;
        let delta_bytes = self.length()?;
        let key = RowKey::decode(self.bytes(key_bytes)?)?;
        let delta = Bytes::copy_from_slice(self.bytes(delta_bytes)?);
        (flags <= 1).then_some(WalRecord { lsn, key, delta, heals: flags == 1, index_bytes: 0 })
    }
}

/// Largest group with more than one record. It bounds the buffer that is kept, and the time of a
/// sync.
pub(super) const GROUP_BYTES_MAX: usize = 4 << 20;
const MAGIC: [u8; 4] = *b"SGR1";
const CHECKSUM_BYTES: usize = 16;
const HEAD_BYTES: usize = CHECKSUM_BYTES + 4 + 4 + 8 + 4 + 4 + 3 * 8;
const RECORD_HEAD_BYTES: usize = 8 + 1 + 4 + 4;

#[cfg(test)]
mod tests {
    use shoal_protocol::address;
    use shoal_protocol::id::{KeyspaceId, Partition, ReplicationClass};

    use super::*;

    const PLACE: Place = Place { store_id: 7, epoch: 3, offset: 4096 };

    fn record(lsn: u64, delta_bytes: usize) -> WalRecord {
        let place = address::Place {
            keyspace: KeyspaceId(9),
            collection: "c".into(),
            key: format!("{lsn}").into(),
        };
        let key =
            RowKey::new(Partition { class: ReplicationClass::new(3, 0, 0), index: 7 }, &place);
        WalRecord {
            lsn: Lsn(lsn),
            key,
            delta: vec![b'd'; delta_bytes].into(),
            heals: lsn.is_multiple_of(2),
            index_bytes: 0,
        }
    }

    /// Creates a file with one group after its first block.
    fn file(records: &[WalRecord]) -> Vec<u8> {
        let mut file = vec![0; BLOCK_BYTES + group_bytes(records)];
        write(&mut file[BLOCK_BYTES..], PLACE, Lsn(4), records);
        file
    }

    #[test]
    fn a_group_is_read_only_at_the_offset_where_it_was_written() {
        let records = [record(5, 100), record(8, 0), record(9, 5_000)];
        let file = file(&records);
        let group = Group::read(&file, 7, BLOCK_BYTES).unwrap();
        assert_eq!(group.records(), Some(records.to_vec()));
        assert_eq!(
            (group.epoch, group.first, group.last, group.previous),
            (3, Lsn(5), Lsn(9), Lsn(4))
        );
        assert_eq!(group.whole, &file[BLOCK_BYTES..]);
        assert_eq!(Group::read(&file, 8, BLOCK_BYTES), None, "another store");
        assert_eq!(Group::read(&file[BLOCK_BYTES..], 7, 0), None, "another offset");
        assert_eq!(
            Group::read(&file[..file.len() - BLOCK_BYTES], 7, BLOCK_BYTES),
            None,
            "truncated"
        );
        assert_eq!(Group::read(&file, 7, file.len()), None, "after the end");
        assert_eq!(Group::read(&[0; 8192], 7, 4096), None, "nothing");
    }

    #[test]
    fn every_flipped_bit_of_a_group_is_detected() {
        let mut file = file(&[record(5, 10), record(6, 20)]);
        for bit in BLOCK_BYTES * 8..file.len() * 8 {
            file[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(Group::read(&file, 7, BLOCK_BYTES), None, "bit {bit}");
            file[bit / 8] ^= 1 << (bit % 8);
        }
        assert!(Group::read(&file, 7, BLOCK_BYTES).is_some());
    }

    #[test]
    fn a_closing_group_has_no_records() {
        let file = file(&[]);
        let group = Group::read(&file, 7, BLOCK_BYTES).unwrap();
        assert_eq!((group.records_count, group.first, group.last), (0, Lsn(4), Lsn(4)));
        assert_eq!(group.records(), Some(Vec::new()));
    }

    #[test]
    fn records_without_ascending_lsns_are_refused() {
        let file = file(&[record(6, 1), record(5, 1)]);
        assert_eq!(Group::read(&file, 7, BLOCK_BYTES).unwrap().records(), None);
    }

    #[test]
    fn a_group_takes_as_many_records_as_fit() {
        let records: Vec<_> = (5..105).map(|lsn| record(lsn, 100)).collect();
        for blocks in 1..4 {
            let capacity = blocks * BLOCK_BYTES as u64;
            let count = fitting(&records, capacity);
            assert!(group_bytes(&records[..count]) as u64 <= capacity);
            assert!(group_bytes(&records[..=count]) as u64 > capacity);
        }
        assert_eq!(fitting(&records, 0), 0);
        let large = [record(5, GROUP_BYTES_MAX), record(6, 1)];
        assert_eq!(fitting(&large, u64::MAX), 1, "a large record has its own group");
    }
}
