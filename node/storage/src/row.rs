//! Binary format of values in the databases: sealed values and rows.
//!
//! Shape: a sealed value is a checksum (8 bytes, over kind, key and body) and the body. The body of
//! a row is flags (1), lsn (8), digest (16), the end (8) and the removed length (4) if there are
//! any, and the packed object. In a *long* row, whose plain object exceeds a page, these precede
//! the object: plain length (4), length (4) and checksum (8) of its pieces. Integers are
//! big-endian.
//! Invariant: the checksum covers the key, so a value stored under another key counts as damaged.
//! redb does not verify its checksums when it reads (78 % of flipped bits were returned as data,
//! docs/design/storage.md#checksums), so this checksum must.

use shoal_protocol::id::Lsn;
use shoal_protocol::object::Digest;
use shoal_protocol::peer::{RowOutline, RowPresence};
use shoal_protocol::time::WallTime;
use xxhash_rust::xxh3::xxh3_64_with_seed;
use zstd::zstd_safe::get_frame_content_size;

/// Kind of a sealed value. The checksum covers it, so that a value of one kind is not accepted as
/// another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SealedKind {
    Row = 1,
    // 2 was the kind of WAL records before the WAL had its own format. It stays unused.
    State = 3,
    Meta = 4,
    Range = 5,
    Feed = 6,
    Counts = 7,
    RowCounts = 8,
    Quarantine = 9,
    Index = 10,
    Dictionary = 16,
}

/// Joins the parts of a body and puts their checksum first.
pub(crate) fn seal(kind: SealedKind, key: &[u8], body: &[&[u8]]) -> Vec<u8> {
    let mut sealed =
        Vec::with_capacity(CHECKSUM_BYTES + body.iter().map(|part| part.len()).sum::<usize>());
    sealed.extend_from_slice(&[0; CHECKSUM_BYTES]);
    for part in body.iter() {
        sealed.extend_from_slice(part);
    }
    let sum = checksum(kind, key, &sealed[CHECKSUM_BYTES..]);
    sealed[..CHECKSUM_BYTES].copy_from_slice(&sum);
    sealed
}

/// Returns whether a value was sealed under this key, even if it is damaged otherwise. The checksum
/// has two parts: three bytes cover the key alone, and five cover key and body. If either matches,
/// the key is right. The first part is tested without reading the body.
pub(crate) fn has_key(kind: SealedKind, key: &[u8], sealed: &[u8]) -> bool {
    sealed.split_first_chunk().is_some_and(|(found, body)| {
        let found = u64::from_be_bytes(*found);
        (found ^ xxh3_64_with_seed(key, kind as u64)) & KEY_BITS == 0
            || (found ^ u64::from_be_bytes(checksum(kind, key, body))) & !KEY_BITS == 0
    })
}

/// Returns the body of a sealed value; `None` if it is damaged.
pub(crate) fn unseal<'a>(kind: SealedKind, key: &[u8], sealed: &'a [u8]) -> Option<&'a [u8]> {
    let (found, body) = sealed.split_at_checked(CHECKSUM_BYTES)?;
    (found == checksum(kind, key, body)).then_some(body)
}

/// The header of a row. `Objects` reads its object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Row<'a> {
    pub(crate) lsn: Lsn,
    /// Whether this row replaced an unreadable one, and so is not the whole object.
    pub(crate) partial: bool,
    /// When the row is removed, in an expiring keyspace.
    pub(crate) ends_at: Option<WallTime>,
    pub(crate) size: RowSize,
    pub(crate) digest: Digest,
    /// Whether reads show some of the object at any time, so that a count need not unpack it.
    pub(crate) is_lasting: bool,
    pub(crate) packed: Packed<'a>,
}

/// The bytes of a row, without its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RowSize {
    /// The value and its pieces: the measure of disk space.
    pub(crate) stored: usize,
    /// The canonical object: the measure of work and memory.
    pub(crate) plain: usize,
    /// Whether reads show nothing of the object, so that quotas do not charge these bytes.
    pub(crate) is_deleted: bool,
    /// The part of `plain` that quotas do not charge in any other row: `Object::removed_bytes`.
    pub(crate) removed: u32,
}

/// An object as it is stored: its pieces, if the row is long and has any, followed by its tail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Packed<'a> {
    /// Whether the bytes are a zstd frame, and not the canonical object.
    pub(crate) is_compressed: bool,
    /// Whether the plain object would not fit into a page.
    pub(crate) is_long: bool,
    pub(crate) pieces_bytes: usize,
    /// XXH3 of all pieces.
    pub(crate) pieces_sum: u64,
    pub(crate) tail: &'a [u8],
}

impl RowSize {
    /// Returns the size of the row that `value` has decoded to. Of an unreadable row, only the
    /// value counts.
    pub(crate) fn of(row: Option<&Row<'_>>, value: &[u8]) -> Self {
        row.map_or(
            Self { stored: value.len(), plain: value.len(), is_deleted: false, removed: 0 },
            |row| row.size,
        )
    }
}

impl<'a> Row<'a> {
    /// Encodes the row. Its stored size is not part of the result, and follows from it.
    pub(crate) fn encode(&self, key: &[u8]) -> Vec<u8> {
        let Packed { is_compressed, is_long, pieces_bytes, pieces_sum, tail } = self.packed;
        let end = self.ends_at.map(|at| at.0.to_be_bytes());
        let removed = (self.size.removed > 0).then_some(self.size.removed.to_be_bytes());
        let mut long = Vec::new();
        if is_long {
            for len in [self.size.plain, pieces_bytes] {
                long.extend(u32::try_from(len).unwrap_or(u32::MAX).to_be_bytes());
            }
            long.extend(pieces_sum.to_be_bytes());
        }
        let flags = (u8::from(self.partial) * PARTIAL)
            | (u8::from(end.is_some()) * HAS_END)
            | (u8::from(is_compressed) * COMPRESSED)
            | (u8::from(is_long) * LONG)
            | (u8::from(self.size.is_deleted) * DELETED)
            | (u8::from(removed.is_some()) * HAS_REMOVED)
            | (u8::from(self.is_lasting) * LASTING);
        let end = end.as_slice().as_flattened();
        let removed = removed.as_slice().as_flattened();
        seal(
            SealedKind::Row,
            key,
            &[
                &[flags],
                &self.lsn.0.to_be_bytes(),
                &self.digest.0.to_be_bytes(),
                end,
                removed,
                &long,
                tail,
            ],
        )
    }

    /// Decodes a row; `None` if it is damaged.
    pub(crate) fn decode(key: &[u8], value: &'a [u8]) -> Option<Self> {
        let rest = &mut unseal(SealedKind::Row, key, value)?;
        let [flags] = take(rest).filter(|[flags]| {
            *flags <= PARTIAL | HAS_END | COMPRESSED | LONG | DELETED | HAS_REMOVED | LASTING
        })?;
        let lsn = Lsn(u64::from_be_bytes(take(rest)?));
        let digest = Digest(u128::from_be_bytes(take(rest)?));
        let ends_at = if flags & HAS_END == 0 {
            None
        } else {
            Some(WallTime(u64::from_be_bytes(take(rest)?)))
        };
        let removed = if flags & HAS_REMOVED == 0 { 0 } else { u32::from_be_bytes(take(rest)?) };

        let mut packed = Packed {
            is_compressed: flags & COMPRESSED != 0,
            is_long: flags & LONG != 0,
            pieces_bytes: 0,
            pieces_sum: 0,
            tail: rest,
        };
        let mut plain = rest.len();
        if packed.is_long {
            plain = u32::from_be_bytes(take(rest)?) as usize;
            packed.pieces_bytes = u32::from_be_bytes(take(rest)?) as usize;
            packed.pieces_sum = u64::from_be_bytes(take(rest)?);
            packed.tail = rest;
        } else if packed.is_compressed {
            plain = get_frame_content_size(rest).ok()??.try_into().ok()?;
        }
        let size = RowSize {
            stored: value.len() + packed.pieces_bytes,
            plain,
            is_deleted: flags & DELETED != 0,
            removed,
        };
        let partial = flags & PARTIAL != 0;
        let is_lasting = flags & LASTING != 0;
        Some(Self { lsn, partial, ends_at, size, digest, is_lasting, packed })
    }

    /// Returns what a scan can tell of the row without unpacking it.
    pub(crate) const fn outline(&self) -> RowOutline {
        let presence = if self.size.is_deleted {
            RowPresence::Deleted
        } else if self.is_lasting {
            RowPresence::Lasting
        } else {
            RowPresence::Unknown
        };
        RowOutline { digest: self.digest, bytes: self.size.plain, presence }
    }
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    bytes.split_off(..N)?.try_into().ok()
}

/// Computes the checksum with XXH3, which costs a tenth of blake3. It must detect decay, not
/// malice. The meta file keeps blake3, because it names the format of the other files.
fn checksum(kind: SealedKind, key: &[u8], body: &[u8]) -> [u8; CHECKSUM_BYTES] {
    if kind != SealedKind::Meta {
        let of_key = xxh3_64_with_seed(key, kind as u64);
        return ((of_key & KEY_BITS) | (xxh3_64_with_seed(body, of_key) & !KEY_BITS)).to_be_bytes();
    }
    let mut hasher = blake3::Hasher::new();
    hasher.update(&[kind as u8]);
    hasher.update(&(key.len() as u64).to_be_bytes());
    hasher.update(key);
    hasher.update(body);
    let mut sum = [0; CHECKSUM_BYTES];
    sum.copy_from_slice(&hasher.finalize().as_bytes()[..CHECKSUM_BYTES]);
    sum
}

const CHECKSUM_BYTES: usize = 8;
/// The three bytes of a checksum that depend on the key alone.
const KEY_BITS: u64 = !0 << 40;
const PARTIAL: u8 = 1;
const HAS_END: u8 = 2;
const COMPRESSED: u8 = 4;
const LONG: u8 = 8;
const DELETED: u8 = 16;
const HAS_REMOVED: u8 = 32;
const LASTING: u8 = 64;
/// Most bytes before the object of a short row, without its removed length.
pub(crate) const HEAD_BYTES_MAX: usize = CHECKSUM_BYTES + 1 + 8 + 16 + 8;
/// Bytes that a long row has in addition.
pub(crate) const LONG_HEAD_BYTES: usize = 4 + 4 + 8;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_with_a_flipped_bit_or_under_another_key_is_damaged() {
        let packed = Packed {
            is_compressed: true,
            is_long: true,
            pieces_bytes: 100,
            pieces_sum: 7,
            tail: b"tail",
        };
        let size = RowSize {
            stored: HEAD_BYTES_MAX + LONG_HEAD_BYTES + 108,
            plain: 500,
            is_deleted: true,
            removed: 7,
        };
        let row = Row {
            lsn: Lsn(5),
            partial: false,
            ends_at: Some(WallTime(9)),
            size,
            digest: Digest(3),
            is_lasting: true,
            packed,
        };
        let sealed = row.encode(b"key");
        assert_eq!(Row::decode(b"key", &sealed), Some(row));
        assert_eq!(Row::decode(b"kez", &sealed), None);
        assert_eq!(Row::decode(b"key", &sealed[..sealed.len() - 1]), None);
        for bit in 0..sealed.len() * 8 {
            let mut flipped = sealed.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(Row::decode(b"key", &flipped), None, "bit {bit}");
        }
    }
}
