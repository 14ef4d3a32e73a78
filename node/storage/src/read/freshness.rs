//! Decides which reads of rows must be repeated, because the rows have changed meanwhile.
//!
//! A read sees the rows as they were when it began, and is joined with the memtables as they are
//! when it ends. A flush in between would hide deltas from both.
//! Invariant: a read is repeated only if a commit has changed its own part of the rows. Otherwise a
//! client that causes frequent commits could keep all reads from ending.
//! Source: docs/design/storage.md#the-visible-object.

use std::collections::BTreeSet;

use crate::Store;
use crate::key::RowKey;
use crate::memtable::row_map::KeyBounds;

/// What has happened to a read of rows since it began.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Freshness {
    /// Whether a commit has changed rows that the read covers.
    is_touched: bool,
    is_repeated: bool,
}

impl Freshness {
    pub(crate) const fn touch(&mut self, is_touched: bool) {
        self.is_touched |= is_touched;
    }

    /// Returns whether the read must be repeated. `is_behind` says that it has not seen the last
    /// commit.
    pub(crate) const fn must_repeat(&mut self, is_behind: bool) -> bool {
        self.is_repeated = is_behind && self.is_touched;
        self.is_touched = false;
        self.is_repeated
    }

    pub(crate) const fn is_repeated(self) -> bool {
        self.is_repeated
    }
}

/// The rows that a commit has changed.
#[derive(Debug)]
pub(crate) enum Committed<'a> {
    Keys(BTreeSet<&'a RowKey>),
    Any,
}

impl Committed<'_> {
    pub(crate) fn has(&self, key: &RowKey) -> bool {
        match self {
            Self::Keys(keys) => keys.contains(key),
            Self::Any => true,
        }
    }

    /// The bounds must be in order.
    pub(crate) fn has_between(&self, bounds: KeyBounds) -> bool {
        match self {
            Self::Keys(keys) => keys.range::<RowKey, _>(bounds).next().is_some(),
            Self::Any => true,
        }
    }

    /// Returns the first changed key of a range in the order of a scan; `None` if that is unknown
    /// or there is none.
    pub(crate) fn first_between(&self, bounds: KeyBounds, reverse: bool) -> Option<RowKey> {
        let Self::Keys(keys) = self else { return None };
        let mut keys = keys.range::<RowKey, _>(bounds).copied();
        if reverse { keys.next_back() } else { keys.next() }.cloned()
    }
}

impl Store {
    /// Notes a commit that has changed these rows.
    pub(crate) fn committed<'a>(&mut self, keys: impl Iterator<Item = &'a RowKey>) {
        if self.loads.is_reading() || self.scans.is_reading() || self.feeds.is_reading() {
            self.touch_reads(&Committed::Keys(keys.collect()));
        }
    }

    pub(crate) fn touch_reads(&mut self, committed: &Committed<'_>) {
        self.loads.touch(committed);
        self.scans.touch(committed);
        self.feeds.touch(committed);
    }

    /// Returns whether a scan or a page of a feed is being read for the second time. Both can cover
    /// the rows of several clients.
    #[must_use]
    pub fn repeats_a_page(&self) -> bool {
        self.scans.is_repeating() || self.feeds.is_repeating()
    }
}
