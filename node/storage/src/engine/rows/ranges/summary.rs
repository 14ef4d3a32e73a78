//! What a tree knows about a row or a range, and how these are grouped into the ranges of the next
//! level.
//!
//! Units: bytes of keys and canonical objects.

use bytes::Bytes;
use rs_merkle::{Hasher, PartialTree};
use shoal_protocol::object::{Digest, DigestKey};

use crate::key::RowKey;
use crate::row::{RowSize, SealedKind, seal, unseal};
use crate::tree::{Fanout, ROOT_LEVEL};

/// The numbers that add up over rows. They wrap around, so those of a damaged table are wrong and
/// cause no panic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Totals {
    /// The sum of the digests.
    pub(crate) sum: u128,
    pub(crate) rows: u64,
    pub(crate) bytes: u64,
    /// The part of `bytes` in rows of which reads show nothing, and in the removed parts of the
    /// others.
    pub(crate) deleted_bytes: u64,
    /// Rows that are unreadable, or replaced an unreadable one.
    pub(crate) damaged: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Summary {
    pub(crate) totals: Totals,
    /// The Merkle root of the children; `None` on level 1, and above a forced bound.
    pub(crate) root: Option<u128>,
    /// The rank of the row at the first position; 0 if there is none.
    pub(crate) rank: u8,
}

impl Totals {
    pub(crate) const UNREADABLE: Self =
        Self { sum: 0, rows: 1, bytes: 0, deleted_bytes: 0, damaged: 1 };

    pub(crate) fn of_row(key: &RowKey, digest: Digest, size: RowSize, is_partial: bool) -> Self {
        let bytes = (key.as_bytes().len() + size.plain) as u64;
        let deleted_bytes = if size.is_deleted { bytes } else { u64::from(size.removed) };
        Self { sum: digest.0, rows: 1, bytes, deleted_bytes, damaged: is_partial.into() }
    }

    pub(crate) const fn plus(self, other: Self) -> Self {
        Self {
            sum: self.sum.wrapping_add(other.sum),
            rows: self.rows.wrapping_add(other.rows),
            bytes: self.bytes.wrapping_add(other.bytes),
            deleted_bytes: self.deleted_bytes.wrapping_add(other.deleted_bytes),
            damaged: self.damaged.wrapping_add(other.damaged),
        }
    }

    pub(crate) const fn minus(self, other: Self) -> Self {
        Self {
            sum: self.sum.wrapping_sub(other.sum),
            rows: self.rows.wrapping_sub(other.rows),
            bytes: self.bytes.wrapping_sub(other.bytes),
            deleted_bytes: self.deleted_bytes.wrapping_sub(other.deleted_bytes),
            damaged: self.damaged.wrapping_sub(other.damaged),
        }
    }

    /// Returns whether the rows that were `found` are the expected ones. If one `is_unreadable`,
    /// its digest is unknown, and only their number can be compared.
    pub(crate) fn accounts_for(self, found: Self, is_unreadable: bool) -> bool {
        self == found || is_unreadable && self.rows == found.rows
    }

    /// Returns the work of reading these rows, in bytes.
    pub(crate) const fn read_cost(self) -> u64 {
        self.bytes + self.rows * ROW_COST_BYTES
    }
}

impl Summary {
    /// Summarizes the children of a range of `level`, which are rows on level 1.
    pub(crate) fn of(level: u8, children: &[(Bytes, Self)]) -> Self {
        let summaries = || children.iter().map(|(_, child)| child);

        // A Merkle root depends on the bounds between the children. So it is comparable between
        // replicas only if no bound below is forced.
        let is_natural = level > 1
            && summaries().skip(1).all(|child| child.rank >= level - 1)
            && (level == 2 || summaries().all(|child| child.root.is_some()));
        Self {
            totals: summaries().fold(Totals::default(), |sum, child| sum.plus(child.totals)),
            root: is_natural.then(|| {
                merkle_root(
                    &summaries().map(|child| child.hash().to_be_bytes()).collect::<Vec<_>>(),
                )
            }),
            rank: summaries().next().map_or(0, |first| first.rank),
        }
    }

    pub(crate) fn hash(&self) -> u128 {
        self.root.unwrap_or(self.totals.sum)
    }

    pub(super) fn encode(&self, key: &[u8]) -> Vec<u8> {
        let Totals { sum, rows, bytes, deleted_bytes, damaged } = self.totals;
        let counts = [rows, bytes, deleted_bytes, damaged].map(u64::to_be_bytes);
        let root = self.root.map(u128::to_be_bytes);
        let body: [&[u8]; 4] = [
            &[self.rank],
            &sum.to_be_bytes(),
            counts.as_flattened(),
            root.as_slice().as_flattened(),
        ];
        seal(SealedKind::Range, key, &body)
    }

    pub(super) fn decode(key: &[u8], sealed: &[u8]) -> Option<Self> {
        let (&rank, body) = unseal(SealedKind::Range, key, sealed)?.split_first()?;
        let (sum, body) = body.split_first_chunk()?;
        let (counts, root) = body.as_chunks::<8>().0.split_first_chunk::<4>()?;
        let [rows, bytes, deleted_bytes, damaged] = counts.map(u64::from_be_bytes);
        let root = root.as_flattened().try_into().ok().map(u128::from_be_bytes);
        Some(Self {
            totals: Totals { sum: u128::from_be_bytes(*sum), rows, bytes, deleted_bytes, damaged },
            root,
            rank,
        })
    }
}

impl Fanout {
    /// Adds the rank to the totals of a row. A large row has a rank more often, so ranges are
    /// limited in bytes, too.
    pub(crate) fn ranked(self, digest_key: &DigestKey, key: &RowKey, totals: Totals) -> Summary {
        Summary { totals, root: None, rank: self.rank(digest_key, key, totals.bytes) }
    }

    /// Returns whether a row with an object of `object_bytes` begins a range.
    pub(crate) fn is_bound(
        self,
        digest_key: &DigestKey,
        key: &RowKey,
        object_bytes: usize,
    ) -> bool {
        self.rank(digest_key, key, (key.as_bytes().len() + object_bytes) as u64) > 0
    }

    fn rank(self, digest_key: &DigestKey, key: &RowKey, bytes: u64) -> u8 {
        // With another key than that of the digests, neither hash tells anything about the other.
        let hash = blake3::keyed_hash(&digest_key.0.map(|byte| !byte), key.position());
        let lowest = u64::from_be_bytes(hash.as_bytes().as_chunks().0[0]);
        let higher = u64::from_be_bytes(hash.as_bytes().as_chunks().0[1]);

        // The first hash decides whether the row begins a range: by a fixed chance, or by one that
        // grows with its size. The second decides on how many levels.
        let is_bound =
            lowest.leading_zeros() >= self.rows_bits || lowest / (u64::MAX / RANGE_BYTES) < bytes;
        let rank = u8::try_from(1 + higher.leading_zeros() / self.children_bits).unwrap_or(u8::MAX);
        if is_bound { rank.min(ROOT_LEVEL - 1) } else { 0 }
    }

    /// Returns whether these rows are too many for so many ranges of level 1.
    pub(crate) const fn is_overfull(self, totals: Totals, ranges_count: u64) -> bool {
        let slack = self.slack * ranges_count;
        totals.rows > slack << self.rows_bits
            || totals.rows > 1 && totals.bytes > slack * RANGE_BYTES
    }

    /// Groups adjacent children into ranges of `level`. An overfull range is cut into halves of the
    /// limit, which leaves them room to grow.
    pub(super) fn group(self, level: u8, children: &[(Bytes, Summary)]) -> Vec<(Bytes, Summary)> {
        let half = Self { slack: self.slack / 2, ..self };
        let mut ranges = Vec::new();
        for mut rest in children.chunk_by(|_, (_, next)| next.rank < level) {
            while let Some((from, _)) = rest.first() {
                let fits = self.fitting_count(level, rest) == rest.len();
                let (own, later) =
                    rest.split_at(if fits { rest.len() } else { half.fitting_count(level, rest) });
                ranges.push((from.clone(), Summary::of(level, own)));
                rest = later;
            }
        }
        ranges
    }

    /// Returns how many of the first children fit into one range of `level`.
    fn fitting_count(self, level: u8, children: &[(Bytes, Summary)]) -> usize {
        let mut totals = Totals::default();
        let fitting = (1..).zip(children).take_while(|(count, (_, child))| {
            totals = totals.plus(child.totals);
            match level {
                1 => !self.is_overfull(totals, 1),
                ROOT_LEVEL => true,
                _ => *count <= self.slack << self.children_bits,
            }
        });
        fitting.count()
    }
}

/// Returns the root over some hashes. That of a single hash is the hash itself, so levels above a
/// root need no entries.
fn merkle_root(leaves: &[[u8; 16]]) -> u128 {
    let root = match leaves {
        [] | [_] => leaves.first().copied(),
        _ => PartialTree::<Blake3>::from_leaves(leaves).ok().and_then(|tree| tree.root().copied()),
    };
    root.map_or(0, u128::from_be_bytes)
}

/// BLAKE3, cut to 16 bytes. Leaves need no prefix of their own, because no client can compute sums
/// of keyed digests.
#[derive(Clone)]
struct Blake3;

impl Hasher for Blake3 {
    type Hash = [u8; 16];

    fn hash(data: &[u8]) -> Self::Hash {
        blake3::hash(data).as_bytes().as_chunks().0[0]
    }

    fn concat_and_hash(left: &Self::Hash, right: Option<&Self::Hash>) -> Self::Hash {
        right.map_or(*left, |right| Self::hash([*left, *right].as_flattened()))
    }
}

/// Average bytes of a range of large rows. With the default slack, no range of several rows exceeds
/// 4 MiB.
const RANGE_BYTES: u64 = 256 << 10;
/// The work for one row besides its bytes. Guess. A larger value ends chunks earlier when ranges of
/// small rows split; a smaller one lets such a chunk take longer.
const ROW_COST_BYTES: u64 = 128;
