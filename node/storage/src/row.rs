//! Binary format of values in the databases: sealed values and rows.
//!
//! Shape: a sealed value is a checksum (8 bytes, over kind, key and body) and the body. The body of a row is
//! version (1), flags (1; bit 0: an unreadable row was overwritten, so this is not the whole object; bit 1: the
//! row has an end), lsn (8), digest (16), the end (8) if there is one, and the canonical object. Integers are big-endian.
//! Invariant: the checksum covers the key, so a value stored under another key counts as damaged. redb does
//! not verify its checksums when it reads (78 % of flipped bits were returned as data,
//! docs/design/storage.md#checksums), so this checksum must.

use shoal_protocol::id::Lsn;
use shoal_protocol::object::Digest;
use shoal_protocol::time::WallTime;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Kind of a sealed value. The checksum covers it, so that a value of one kind is not accepted as another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SealedKind {
    Row = 1,
    // 2 was the kind of WAL records before the WAL had its own format. It stays unused.
    State = 3,
    Meta = 4,
    Digests = 5,
    Feed = 6,
    Counts = 7,
    RowCounts = 8,
}

/// Joins the parts of a body and puts their checksum first.
pub(crate) fn seal(kind: SealedKind, key: &[u8], body: &[&[u8]]) -> Vec<u8> {
    let mut sealed = Vec::with_capacity(CHECKSUM_BYTES + body.iter().map(|part| part.len()).sum::<usize>());
    sealed.extend_from_slice(&[0; CHECKSUM_BYTES]);
    body.iter().for_each(|part| sealed.extend_from_slice(part));
    let sum = checksum(kind, key, &sealed[CHECKSUM_BYTES..]);
    sealed[..CHECKSUM_BYTES].copy_from_slice(&sum);
    sealed
}

/// Returns the body of a sealed value; `None` if it is damaged.
pub(crate) fn unseal<'a>(kind: SealedKind, key: &[u8], sealed: &'a [u8]) -> Option<&'a [u8]> {
    let (found, body) = sealed.split_at_checked(CHECKSUM_BYTES)?;
    (found == checksum(kind, key, body)).then_some(body)
}

/// A row with its encoded object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Row<'a> {
    pub(crate) lsn: Lsn,
    pub(crate) digest: Digest,
    pub(crate) object: &'a [u8],
    /// Whether this row replaced an unreadable one, and so is not the whole object.
    pub(crate) partial: bool,
    /// When the row is removed, in an expiring keyspace.
    pub(crate) ends_at: Option<WallTime>,
}

impl<'a> Row<'a> {
    pub(crate) fn encode(&self, key: &[u8]) -> Vec<u8> {
        let lsn = self.lsn.0.to_be_bytes();
        let digest = self.digest.0.to_be_bytes();
        let end = self.ends_at.map(|at| at.0.to_be_bytes());
        let flags = (u8::from(self.partial) * PARTIAL) | (u8::from(end.is_some()) * HAS_END);
        seal(SealedKind::Row, key, &[&[ROW_VERSION, flags], &lsn, &digest, end.as_slice().as_flattened(), self.object])
    }

    /// Decodes a row; `None` if it is damaged.
    pub(crate) fn decode(key: &[u8], value: &'a [u8]) -> Option<Self> {
        let (head, body) = unseal(SealedKind::Row, key, value)?.split_at_checked(ROW_HEAD_BYTES)?;
        let (&[version, flags], rest) = head.split_first_chunk::<2>()?;
        let (lsn, digest) = rest.split_first_chunk::<8>()?;
        let (end, object) = body.split_at_checked(if flags & HAS_END == 0 { 0 } else { 8 })?;
        (version == ROW_VERSION && flags <= PARTIAL | HAS_END).then_some(Self {
            lsn: Lsn(u64::from_be_bytes(*lsn)),
            digest: Digest(u128::from_be_bytes(*digest.first_chunk()?)),
            object,
            partial: flags & PARTIAL != 0,
            ends_at: end.first_chunk().map(|end| WallTime(u64::from_be_bytes(*end))),
        })
    }
}

/// Computes the checksum with XXH3, which costs a tenth of blake3. It must detect decay, not malice. The meta
/// file keeps blake3, because it names the format of the other files.
fn checksum(kind: SealedKind, key: &[u8], body: &[u8]) -> [u8; CHECKSUM_BYTES] {
    if kind != SealedKind::Meta {
        let of_key = xxh3_64_with_seed(key, kind as u64);
        return xxh3_64_with_seed(body, of_key).to_be_bytes();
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
const ROW_VERSION: u8 = 1;
const PARTIAL: u8 = 1;
const HAS_END: u8 = 2;
const ROW_HEAD_BYTES: usize = 2 + 8 + 16;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_with_a_flipped_bit_or_under_another_key_is_damaged() {
        let row = Row { lsn: Lsn(5), digest: Digest(3), object: b"object", partial: false, ends_at: Some(WallTime(9)) };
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
