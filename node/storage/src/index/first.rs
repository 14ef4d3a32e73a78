//! The first entries of many sorted sources: a top-k selection that is bounded in entries and in
//! bytes.
//!
//! Shape: the sources are each range of each partition, in the postings and in a rows file. One is
//! read until an entry comes too late for the page. Once the page is full, that is mostly its first
//! one.
//! Invariant: no entry was dropped before one that is kept.

use std::collections::BTreeMap;

use shoal_protocol::index::{IndexEntry, LOOKUP_BYTES_MAX};

use super::entry::{self, EntryRange};
use crate::key::split_escaped;

/// A page of an index while it is read.
#[derive(Clone, Debug)]
pub(crate) struct FirstEntries {
    pub(crate) reverse: bool,
    count_max: usize,
    /// Whole entries, by their `EntryRange::sort_key`.
    entries: BTreeMap<Vec<u8>, Vec<u8>>,
    bytes: usize,
    /// The sort key of the first entry that was dropped.
    end: Option<Vec<u8>>,
}

impl FirstEntries {
    pub(crate) const fn new(count_max: usize, reverse: bool) -> Self {
        Self { reverse, count_max, entries: BTreeMap::new(), bytes: 0, end: None }
    }

    /// Takes an entry of a range. Returns false if later ones cannot be part of the page.
    pub(crate) fn offer(&mut self, range: &EntryRange, entry: &[u8]) -> bool {
        let order = range.sort_key(entry).unwrap_or_default();
        if self.is_beyond(&order) {
            return false;
        }
        self.bytes += entry.len();
        self.bytes -=
            self.entries.insert(order.to_vec(), entry.to_vec()).map_or(0, |equal| equal.len());
        while self.entries.len() > self.count_max || self.bytes > LOOKUP_BYTES_MAX {
            let last =
                if self.reverse { self.entries.pop_first() } else { self.entries.pop_last() };
            let Some((end, dropped)) = last else { break };
            self.bytes -= dropped.len();
            self.end = Some(end);
        }
        !self.is_beyond(&order)
    }

    /// Returns whether a range begins before the end of the page, and so must be searched.
    pub(crate) fn needs(&self, range: &EntryRange) -> bool {
        let start = if self.reverse { &range.to } else { &range.from };
        range.from < range.to && !range.sort_key(start).is_some_and(|order| self.is_beyond(&order))
    }

    /// Returns whether the page takes neither this entry of a range, nor any greater one.
    pub(crate) fn ends_below(&self, range: &EntryRange, entry: &[u8]) -> bool {
        !self.reverse && range.sort_key(entry).is_some_and(|order| self.is_beyond(&order))
    }

    /// Notes that any entry of an ascending page may be missing.
    pub(crate) fn give_up(&mut self) {
        *self = Self { end: Some(Vec::new()), ..Self::new(self.count_max, self.reverse) };
    }

    /// Returns whether no entry was dropped.
    pub(crate) const fn has_all(&self) -> bool {
        self.end.is_none()
    }

    /// Returns the sort keys and the entries in the order of the page.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Vec<u8>, &Vec<u8>)> {
        let mut entries = self.entries.iter();
        std::iter::from_fn(move || if self.reverse { entries.next_back() } else { entries.next() })
    }

    /// Returns the entries without the prefixes of their ranges.
    pub(crate) fn decode(&self, across: bool) -> Vec<IndexEntry> {
        let decode = |(order, whole): (&Vec<u8>, &Vec<u8>)| {
            Some(IndexEntry {
                term: split_escaped(order)?.0.into_owned().into(),
                ..entry::decode(whole, across)?
            })
        };
        self.iter().filter_map(decode).collect()
    }

    fn is_beyond(&self, order: &[u8]) -> bool {
        self.end
            .as_deref()
            .is_some_and(|end| if self.reverse { order <= end } else { order >= end })
    }
}
