//! Counts of a partition: its rows and their bytes, and the entries of its change feed with the floor above
//! which the feed is complete.
//!
//! Shape: sealed; version (1), rows (8), bytes (8), entries (8), floor (8), big-endian. The key is the
//! partition (5).
//! Invariant: a partition without counts is empty, or its counts were lost, which `rebuild` finds out.

use shoal_protocol::id::Lsn;

use crate::row::{SealedKind, seal, unseal};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct PartitionCounts {
    /// Rows, including unreadable ones.
    pub(super) rows: u64,
    /// Bytes of their keys and values.
    pub(super) bytes: u64,
    /// Feed entries, including outdated ones.
    pub(super) entries: u64,
    /// Every row with a higher lsn has a feed entry.
    pub(super) floor: Lsn,
}

impl PartitionCounts {
    pub(super) fn encode(self, key: &[u8]) -> Vec<u8> {
        let mut body = vec![VERSION];
        for number in [self.rows, self.bytes, self.entries, self.floor.0] {
            body.extend_from_slice(&number.to_be_bytes());
        }
        seal(SealedKind::Counts, key, &[&body])
    }

    /// Decodes counts; `None` if they are damaged.
    pub(super) fn decode(key: &[u8], sealed: &[u8]) -> Option<Self> {
        let (&version, numbers) = unseal(SealedKind::Counts, key, sealed)?.split_first()?;
        let (numbers, rest) = numbers.as_chunks::<8>();
        let &[rows, bytes, entries, floor] = numbers else { return None };
        (version == VERSION && rest.is_empty()).then_some(Self {
            rows: u64::from_be_bytes(rows),
            bytes: u64::from_be_bytes(bytes),
            entries: u64::from_be_bytes(entries),
            floor: Lsn(u64::from_be_bytes(floor)),
        })
    }
}

const VERSION: u8 = 2;
