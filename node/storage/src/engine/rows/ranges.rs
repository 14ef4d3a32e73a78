//! The table `ranges`: a Merkle tree over the keys of each partition (Dynamo §4.7).
//!
//! Two replicas can compare hashes only if they divide their keys into the same ranges, so the
//! bounds must follow from the rows alone. As in a skip list, each row has a *rank*, from a keyed
//! hash, and begins a range on each level up to its rank. Most rows have rank 0.
//!
//! Level 0 means the rows themselves, so the lowest ranges are on level 1. A range of level 1 has
//! the sum of its rows' digests, so a write updates it without reading the other rows. A higher
//! range has the `rs_merkle` root of its children. Levels are stored up to the first that has only
//! one range.
//!
//! A range that would be too large is cut at *forced* bounds. These depend on the replica's
//! history. So the ancestors of such a range have their sum as their hash, which no bound affects.
//!
//! Shape: partition (5), level (1), first position -> sealed `Summary`. A *position* is a row key
//! without its partition.
//! Source: docs/design/storage.md#merkle-tree. The bytes are described in docs/formats/rows.md.
//! Invariants:
//! - Without forced bounds, equal rows give equal tables.
//! - A sum is computed from the rows again only after they were compared with the old sum. Nothing
//!   else would show that a row was lost.
//! - The work on one range is bounded.

mod reading;
mod summary;
mod updating;

use std::borrow::Cow;
use std::ops::Bound::{self, Excluded, Included};

use bytes::Bytes;
use shoal_protocol::id::Partition;
use shoal_protocol::object::Object;

use crate::effect::StoreFailure;
use crate::engine::failed;
use crate::key::{PARTITION_BYTES, RowKey, encode_partition};
use crate::row::{Row, RowSize, SealedKind};
use crate::tree::{Fanout, KeySpan};

use super::corrupt_keys::Search;
use super::objects::{Objects, ReadPairs};
use super::row_counts::RowFacts;
pub(super) use summary::{Summary, Totals};

/// One level of one partition's tree.
#[derive(Clone, Copy, Debug)]
pub(super) struct Level {
    pub(super) partition: Partition,
    pub(super) number: u8,
}

/// A range, as the table has it.
#[derive(Clone, Debug)]
pub(super) struct StoredRange {
    pub(super) span: KeySpan,
    /// `None` if the level has no first range. Without damage, it is then not stored at all.
    pub(super) summary: Option<Summary>,
}

/// What a search has found, with a key beside the first corrupt key that it has met.
pub(super) type Searched<T> = (T, Option<Vec<u8>>);

/// The change of one row. Where there is no row, its summary is the default.
#[derive(Clone, Debug)]
pub(super) struct TreeChange {
    pub(super) key: RowKey,
    pub(super) before: Totals,
    pub(super) after: Summary,
}

/// The work that a transaction leaves for `RowTables::update_trees`, and the results.
#[derive(Debug, Default)]
pub(super) struct TreeWork {
    pub(super) changes: Vec<TreeChange>,
    /// Spans whose ranges must be checked against their rows.
    pub(super) suspects: Vec<(Partition, KeySpan)>,
    /// Positions at which a check has stopped, because it had lost the bounds of many ranges.
    pub(super) unchecked: Vec<(Partition, Bytes)>,
    /// Bytes written to the table.
    pub(super) written_bytes: u64,
}

/// Adds up what the splits of a chunk will read. A client that has learned the ranks of its keys
/// could make that much.
#[derive(Debug, Default)]
pub(super) struct SplitCost {
    /// The range of the last change, with its totals before and after the chunk.
    range: Option<(Partition, KeySpan, Totals, Totals)>,
    bytes: u64,
}

/// A row of a range, unpacked.
pub(super) struct RangeRow<'a> {
    pub(super) key: RowKey,
    pub(super) value: &'a [u8],
    /// The header and the canonical bytes; `None` if the row is unreadable.
    pub(super) content: Option<(Row<'a>, Cow<'a, [u8]>)>,
    pub(super) totals: Totals,
}

impl Level {
    pub(super) const fn lowest(partition: Partition) -> Self {
        Self { partition, number: 1 }
    }

    pub(super) const fn below(self) -> Self {
        Self { number: self.number - 1, ..self }
    }

    fn prefix(self) -> [u8; PARTITION_BYTES + 1] {
        let [n, r, w, high, low] = encode_partition(self.partition);
        [n, r, w, high, low, self.number]
    }

    pub(super) fn key(self, position: &[u8]) -> Vec<u8> {
        [&self.prefix(), position].concat()
    }

    /// Returns the range that contains a position.
    pub(super) fn find(
        self,
        table: &impl ReadPairs,
        position: &[u8],
    ) -> Result<Searched<StoredRange>, StoreFailure> {
        self.find_before(table, Excluded(position))
    }

    /// Returns the last range that begins before the positions from `next` on.
    pub(super) fn find_before(
        self,
        table: &impl ReadPairs,
        next: Bound<&[u8]>,
    ) -> Result<Searched<StoredRange>, StoreFailure> {
        let position =
            if let Included(position) | Excluded(position) = next { position } else { &[] };
        let key = self.key(position);
        let search =
            Search { kind: SealedKind::Range, start: next.map(|_| &key[..]), reverse: false };
        let mut cursor = table.lower_bound(search.start).map_err(failed)?;
        let own = cursor.peek_prev().map_err(failed)?;
        let next = cursor.peek_next().map_err(failed)?;
        if !search.is_intact(own.as_ref(), false)? || !search.is_intact(next.as_ref(), true)? {
            // The bounds are unknown. The next intact one lets a reader go on.
            let mut span = KeySpan { from: Bytes::copy_from_slice(position), to: None };
            search.run(table, |key, _| {
                span.to = self.position(key);
                Ok(false)
            })?;
            return Ok((StoredRange { span, summary: None }, Some(key)));
        }

        let (from, summary) =
            own.and_then(|(key, sealed)| self.decode(key.value(), sealed.value())).unzip();
        let span = KeySpan {
            from: from.unwrap_or_default(),
            to: next.and_then(|(key, _)| self.position(key.value())),
        };
        Ok((StoredRange { span, summary }, None))
    }

    /// Returns the ranges that begin within a span, each with its first position.
    pub(super) fn within(
        self,
        table: &impl ReadPairs,
        span: &KeySpan,
    ) -> Result<Searched<Vec<(Bytes, Summary)>>, StoreFailure> {
        let mut found = Vec::new();
        let corrupt_at = Search::ascending(SealedKind::Range, &self.key(&span.from)).run(
            table,
            |key, sealed| {
                let range = self.decode(key, sealed).filter(|(from, _)| span.ends_after(from));
                Ok(range.map(|range| found.push(range)).is_some())
            },
        )?;
        Ok((found, corrupt_at))
    }

    pub(super) fn position(self, key: &[u8]) -> Option<Bytes> {
        key.strip_prefix(&self.prefix()).map(Bytes::copy_from_slice)
    }

    fn decode(self, key: &[u8], sealed: &[u8]) -> Option<(Bytes, Summary)> {
        Some((self.position(key)?, Summary::decode(key, sealed)?))
    }
}

impl StoredRange {
    pub(super) fn totals(&self) -> Totals {
        self.summary.unwrap_or_default().totals
    }
}

impl SplitCost {
    /// Adds the next change in key order. Returns whether the chunk must end.
    pub(super) fn add(
        &mut self,
        table: &impl ReadPairs,
        fanout: Fanout,
        change: &TreeChange,
    ) -> Result<bool, StoreFailure> {
        let partition = change.key.partition();
        let position = change.key.position();
        if change.after.totals.bytes > change.before.bytes {
            let (_, span, unread, totals) = match &mut self.range {
                Some(range) if range.0 == partition && range.1.ends_after(position) => range,
                other => {
                    let (range, _) = Level::lowest(partition).find(table, position)?;
                    other.insert((partition, range.span.clone(), range.totals(), range.totals()))
                }
            };
            *totals = totals.minus(change.before).plus(change.after.totals);

            // A split reads the whole range. Count each range once.
            if change.after.rank > 0 && span.from != position || fanout.is_overfull(*totals, 1) {
                self.bytes += std::mem::take(unread).read_cost();
            }
        }
        Ok(self.bytes >= SPLIT_BYTES_MAX)
    }
}

impl<'a> RangeRow<'a> {
    pub(super) fn read(
        objects: &Objects<impl ReadPairs>,
        key: RowKey,
        value: &'a [u8],
    ) -> Result<Self, StoreFailure> {
        let content = objects.read(&key, value)?;
        let totals = content.as_ref().map_or(Totals::UNREADABLE, |(row, _)| {
            Totals::of_row(&key, row.digest, row.size, row.partial)
        });
        Ok(Self { key, value, content, totals })
    }

    pub(super) fn facts(&self) -> RowFacts {
        let row = Row::decode(self.key.as_bytes(), self.value);
        let object = self.content.as_ref().and_then(|(_, bytes)| Object::decode(bytes).ok());
        RowFacts::of(
            &self.key,
            RowSize::of(row.as_ref(), self.value),
            object.as_ref(),
            row.and_then(|row| row.ends_at),
        )
    }
}

/// Calls `each` with the stored rows of a span until it returns false. Returns a key beside the
/// first corrupt key.
pub(super) fn rows_within(
    rows: &impl ReadPairs,
    partition: Partition,
    span: &KeySpan,
    mut each: impl FnMut(RowKey, &[u8]) -> Result<bool, StoreFailure>,
) -> Result<Option<Vec<u8>>, StoreFailure> {
    let prefix = encode_partition(partition);
    Search::ascending(SealedKind::Row, &[&prefix, &span.from[..]].concat()).run(
        rows,
        |key, value| {
            if !key.strip_prefix(&prefix).is_some_and(|position| span.ends_after(position)) {
                return Ok(false);
            }
            RowKey::decode(key).map_or(Ok(true), |key| each(key, value))
        },
    )
}

/// What the splits of one chunk may read. Those of 8,000 new rows of 1 KiB read about half of it.
const SPLIT_BYTES_MAX: u64 = 32 << 20;
/// A check ends after this many times the largest range. Only damage makes it come so far.
const CHECKED_RANGES_MAX: u64 = 4;
