//! The Merkle tree of a partition as its readers see it: ranges of keys with their hashes, and the
//! rows in them.
//!
//! Shape: a *position* is a row key without its partition. The ranges of each level cover all
//! positions, and each bound of a level is also one of the level below.
//! Units: bytes of keys and canonical objects, before compression. Source:
//! docs/design/storage.md#merkle-tree.

use bytes::Bytes;
use shoal_protocol::object::Digest;
pub use shoal_protocol::repair::KeySpan;

use crate::key::RowKey;

/// The shape of the trees. Replicas with different shapes find no range equal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fanout {
    /// A range of level 1 has two to this power of small rows, on average.
    pub(crate) rows_bits: u32,
    /// The same for the children of a higher range.
    pub(crate) children_bits: u32,
    /// No range has more than this many times the average.
    pub(crate) slack: u64,
}

impl Fanout {
    /// Ranges of two rows or children, with which a test reaches all levels.
    pub const PAIRS: Self = Self { rows_bits: 1, children_bits: 1, slack: 16 };
}

impl Default for Fanout {
    /// Ranges of 64 rows or 16 children. By chance, one in ten million would exceed its limit.
    fn default() -> Self {
        Self { rows_bits: 6, children_bits: 4, slack: 16 }
    }
}

/// One node of a tree.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TreeRange {
    pub span: KeySpan,
    /// The hash of the rows, without the bounds; 0 if there are none. `None` if the range has
    /// damage, and equals nothing.
    pub hash: Option<u128>,
    pub rows_count: u64,
    pub bytes: u64,
}

/// The range that has all rows of a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TreeRoot {
    pub range: TreeRange,
    /// The lowest level that has only one range. All levels above it repeat that range.
    pub level: u8,
}

/// Adjacent ranges of one level.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RangesPage {
    /// At least one. The first and the last can reach beyond the requested span.
    pub ranges: Vec<TreeRange>,
    /// Where the next page begins; `None` if the span is covered.
    pub next: Option<Bytes>,
    /// Positions for `Store::check_ranges`.
    pub suspects: Vec<Bytes>,
}

/// The rows of adjacent ranges of level 1, each of which was checked against its sum.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RowsPage {
    /// The undamaged rows within the requested span, ascending.
    pub rows: Vec<ListedRow>,
    /// Where the next page begins; `None` if the span is covered.
    pub next: Option<Bytes>,
    /// Whether a range has damage. The page then does not prove that other keys are absent.
    pub is_damaged: bool,
    /// Bytes of all rows that were checked, also of those outside the span.
    pub read_bytes: usize,
    /// Positions for `Store::check_ranges`.
    pub suspects: Vec<Bytes>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedRow {
    pub key: RowKey,
    pub digest: Digest,
    /// Canonical bytes.
    pub object: Bytes,
}

/// The ranges of a partition that have failed their check. They serve no reads and equal nothing
/// until they are released.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Quarantine {
    /// Grows with each failed check, so that a release cannot cover a later loss.
    pub serial: u64,
    /// Disjoint and ascending.
    pub spans: Vec<KeySpan>,
    /// Whether rows are known to be missing or outdated. Otherwise, only their sums may have been
    /// lost.
    pub has_lost_rows: bool,
}

/// The highest level. It always has one range.
pub const ROOT_LEVEL: u8 = 7;
