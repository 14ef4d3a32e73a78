//! What the loops over rows read ahead: the rows of their next keys, or their next ranges of the
//! Merkle tree.
//!
//! Shape: a loop calls its `ReadAhead` at each step, which does nothing until the thread has waited
//! for the disk. The bounds of the ranges divide an ordered pass among several threads, and their
//! totals tell how far it will come.
//! Source: docs/design/storage.md#read-ahead. Units: plain bytes.
//! Invariant: a loop fetches nothing twice, and no ranges or pieces beyond its own limits.

use std::ops::Bound::{self, Excluded, Included, Unbounded};
use std::sync::Weak;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use bytes::Bytes;
use redb::ReadableTable;
use shoal_protocol::id::Partition;

use crate::effect::StoreFailure;
use crate::engine::failed;
use crate::engine::read_ahead::{self, Window};
use crate::key::{PARTITION_BYTES, RowKey, encode_partition, split_partition};
use crate::row::{Row, SealedKind};
use crate::tree::{Fanout, KeySpan};

use super::corrupt_keys::Search;
use super::feed::feed_key;
use super::ranges::{Level, Totals, rows_within};
use super::snapshot::{ReadBytes, Snapshot};

/// The read-ahead of one loop. The default one reads nothing.
#[derive(Clone, Default)]
pub(super) struct ReadAhead {
    snapshot: Weak<Snapshot>,
    window: Window,
    /// The partition and the position that an ordered pass has fetched up to; `None` stands for its
    /// end.
    fetched: Option<(Partition, Option<Bytes>)>,
}

/// The rest of an ordered pass.
#[derive(Clone, Copy)]
pub(super) struct RowsLeft {
    pub(super) count: usize,
    pub(super) bytes: usize,
    pub(super) reverse: bool,
    /// Whether the pass reads the objects of long rows.
    pub(super) with_pieces: bool,
    /// Whether the pass looks for each row in the feed.
    pub(super) with_feed: bool,
}

impl RowsLeft {
    pub(super) const fn of_bytes(bytes: usize) -> Self {
        Self { count: usize::MAX, bytes, reverse: false, with_pieces: true, with_feed: false }
    }
}

impl ReadAhead {
    /// Makes a step in a loop over items. `next` lists at most so many of them, from this one on.
    pub(super) fn each<T: Send + Sync + 'static>(
        &mut self,
        next: impl FnOnce(usize) -> Vec<T>,
        look_up: impl Fn(&Snapshot, &T) -> Result<(), StoreFailure> + Send + Sync + 'static,
    ) {
        if let Some(count) = self.window.step()
            && let Some(snapshot) = self.snapshot.upgrade()
        {
            read_ahead::fetch(next(count), move |item| _ = look_up(&snapshot, item));
        }
    }

    /// Makes a step in a loop over keys, which reads at most `bytes_left` more of their objects.
    pub(super) fn keys(&mut self, bytes_left: usize, next: impl FnOnce(usize) -> Vec<RowKey>) {
        let left = AtomicUsize::new(bytes_left);
        self.each(next, move |snapshot, key| snapshot.fetch_row(key, &left).map(drop));
    }

    /// Does the same for a loop that writes about so many bytes to each key, and updates the tree.
    pub(super) fn writes(
        &mut self,
        fanout: Fanout,
        bytes_left: usize,
        next: impl FnOnce(usize) -> Vec<(RowKey, usize)>,
    ) {
        let left = AtomicUsize::new(bytes_left);
        self.each(next, move |snapshot, (key, bytes)| {
            let level = Level::lowest(key.partition());
            let is_new = !snapshot.fetch_row(key, &left)?;
            read_ahead::decline();
            let (range, _) = level.find(&snapshot.ranges, key.position())?;
            // The table is small, and mostly cached. If it is not, the siblings of the range will
            // be missing, too.
            if read_ahead::is_offered() {
                let (parent, _) =
                    Level { number: 2, ..level }.find(&snapshot.ranges, key.position())?;
                parent.summary.map(|_| level.within(&snapshot.ranges, &parent.span)).transpose()?;
            }

            let totals = Totals { bytes: *bytes as u64, ..Totals::default() };
            if is_new && fanout.ranked(&snapshot.objects.digest_key, key, totals).rank > 0 {
                // A range is checked before it splits.
                rows_within(&snapshot.rows, level.partition, &range.span, |_, value| {
                    Ok(spend(&left, value.len()))
                })?;
            }
            Ok(())
        });
    }

    /// Makes a step in a loop that has these entries of the expiries left.
    pub(super) fn expiries<T>(&mut self, rest: &[(Vec<u8>, T)]) {
        let next = |count| rest.iter().take(count).map(|(entry, _)| entry.clone()).collect();
        self.each(next, |snapshot, entry: &Vec<u8>| {
            snapshot.expiries.get(entry.as_slice()).map(drop).map_err(failed)
        });
    }

    /// Makes a step in a loop that has these index entries left.
    pub(super) fn entries(&mut self, rest: &[Vec<u8>]) {
        let next = |count| rest.iter().take(count).cloned().collect();
        self.each(next, |snapshot, entry: &Vec<u8>| {
            snapshot.indexes.get(entry.as_slice()).map(drop).map_err(failed)
        });
    }

    /// Makes a step in an ordered pass that has reached the row `key`, and stops at `end`.
    pub(super) fn rows(&mut self, key: &[u8], end: Bound<&[u8]>, left: RowsLeft) {
        let Some((partition, position)) = split_partition(key).filter(|_| read_ahead::is_offered())
        else {
            return;
        };
        let end = match end {
            Included(end) | Excluded(end) => {
                end.strip_prefix(&key[..PARTITION_BYTES]).map(Bytes::copy_from_slice)
            }
            Unbounded => None,
        };
        let here = Bytes::copy_from_slice(position);
        let (from, to) =
            if left.reverse { (end.unwrap_or_default(), Some(here)) } else { (here, end) };
        self.spans(partition, &[KeySpan { from, to }], left);
    }

    /// Makes a step in an ordered pass that has these spans left.
    pub(super) fn spans(&mut self, partition: Partition, spans: &[KeySpan], left: RowsLeft) {
        let Some(first) = spans.first().filter(|_| read_ahead::is_offered()) else { return };
        let is_before =
            |end: &Bytes| if left.reverse { first.ends_after(end) } else { first.from < *end };
        let is_fetched = self
            .fetched
            .as_ref()
            .is_some_and(|(of, end)| *of == partition && end.as_ref().is_none_or(is_before));
        let Some(snapshot) = self.snapshot.upgrade().filter(|_| !is_fetched) else { return };

        let parts = snapshot.divide(partition, spans, left).unwrap_or_default();
        let end = parts.last().and_then(|(last, _)| {
            if left.reverse { Some(last.from.clone()) } else { last.to.clone() }
        });
        self.fetched = Some((partition, end));
        read_ahead::fetch(parts, move |(span, left)| {
            _ = snapshot.fetch_span(partition, span, *left)
        });
    }
}

impl Snapshot {
    pub(super) fn read_ahead(&self) -> ReadAhead {
        ReadAhead { snapshot: Weak::clone(&self.this), ..ReadAhead::default() }
    }

    /// Fetches a row, and its pieces while bytes are `left`. Returns whether it exists.
    pub(super) fn fetch_row(&self, key: &RowKey, left: &AtomicUsize) -> Result<bool, StoreFailure> {
        let Some(value) = self.rows.get(key.as_bytes()).map_err(failed)? else {
            // The neighbors of an absent key are checked, and can be in other pages.
            return Search::ascending(SealedKind::Row, key.as_bytes())
                .run(&self.rows, |_, _| Ok(false))
                .map(|_| false);
        };
        let row =
            Row::decode(key.as_bytes(), value.value()).filter(|row| spend(left, row.size.plain));
        row.map_or(Ok(()), |row| self.objects.fetch(key.as_bytes(), &row)).map(|()| true)
    }

    /// Divides the beginning of a pass at the bounds of ranges. Returns each part with what the
    /// pass has left there.
    fn divide(
        &self,
        partition: Partition,
        spans: &[KeySpan],
        mut left: RowsLeft,
    ) -> Result<Vec<(KeySpan, RowsLeft)>, StoreFailure> {
        let level = Level::lowest(partition);
        let mut parts = Vec::new();
        for span in spans.iter().take(RANGES_MAX) {
            let mut next = if left.reverse { span.to.clone() } else { Some(span.from.clone()) };
            while let Some(mut position) =
                next.filter(|_| parts.len() < RANGES_MAX && left.count.min(left.bytes) > 0)
            {
                if left.reverse {
                    let mut cursor = self
                        .ranges
                        .upper_bound(Excluded(&level.key(&position)[..]))
                        .map_err(failed)?;
                    let before = cursor.prev().map_err(failed)?;
                    position =
                        before.and_then(|(key, _)| level.position(key.value())).unwrap_or_default();
                }
                let (range, _) = level.find(&self.ranges, &position)?;
                let Some(part) = range.span.intersection(span) else { break };
                let count = range.totals().rows.try_into().unwrap_or(usize::MAX);
                let bytes = range.totals().bytes.try_into().unwrap_or(usize::MAX);
                parts.push((part, RowsLeft { count: left.count.min(count), ..left }));
                left.count = left.count.saturating_sub(count);
                left.bytes = left.bytes.saturating_sub(bytes);
                let bound = if left.reverse { Some(range.span.from) } else { range.span.to };
                next = bound.filter(|bound| span.from < *bound && span.ends_after(bound));
            }
        }
        Ok(parts)
    }

    fn fetch_span(
        &self,
        partition: Partition,
        span: &KeySpan,
        mut left: RowsLeft,
    ) -> Result<(), StoreFailure> {
        let prefix = encode_partition(partition);
        let start = [&prefix, &span.to.as_ref().filter(|_| left.reverse).unwrap_or(&span.from)[..]]
            .concat();
        let start = if left.reverse { Excluded(&start[..]) } else { Included(&start[..]) };
        let found = Search { kind: SealedKind::Row, start, reverse: left.reverse }.run(
            &self.rows,
            |key, value| {
                let is_within =
                    key.strip_prefix(&prefix).is_some_and(|position| span.contains(position));
                let Some(row) = Row::decode(key, value).filter(|_| is_within) else {
                    return Ok(false);
                };
                if left.with_pieces {
                    self.objects.fetch(key, &row)?;
                }
                if left.with_feed {
                    self.feed.get(feed_key(partition, row.lsn).as_slice()).map_err(failed)?;
                }
                left.count = left.count.saturating_sub(1);
                left.bytes = left.bytes.saturating_sub(row.size.plain);
                Ok(left.count.min(left.bytes) > 0)
            },
        );
        found.map(drop)
    }
}

/// Returns the rows that the next `count` entries of the feed or the expiries name, from the entry
/// `from` on.
pub(super) fn named_rows(
    table: &ReadBytes,
    from: &[u8],
    count: usize,
    row_of: impl Fn(&[u8], &[u8]) -> Option<RowKey>,
) -> Vec<RowKey> {
    let entries = table.range(from..).into_iter().flatten().take(count).map_while(Result::ok);
    entries.map_while(|(key, value)| row_of(key.value(), value.value())).collect()
}

/// Takes `bytes` from those that are `left`, and returns whether any were.
fn spend(left: &AtomicUsize, bytes: usize) -> bool {
    left.try_update(Relaxed, Relaxed, |left| (left > 0).then(|| left.saturating_sub(bytes))).is_ok()
}

/// Most ranges that are fetched at once: several for each thread, because their lengths differ.
const RANGES_MAX: usize = 64;
