//! The first entries of many sorted sources: a top-k selection that is bounded in entries and in
//! bytes.
//!
//! Shape: the sources are each range of each partition, in the postings and in a rows file. One is
//! read until an entry comes too late for the page. Once the page is full, that is mostly its first
//! one. A page *by key* has another order than its sources, and so reads them to their ends.
//! Invariant: no entry was dropped before one that is kept.

use std::collections::{BTreeMap, BTreeSet};

use shoal_protocol::index::{ByKey, IndexEntry, LOOKUP_BYTES_MAX};
use xxhash_rust::xxh3::xxh3_64;

use super::entry::{self, EntryRange};
use crate::key::{push_escaped, split_escaped};

/// A page of an index while it is read.
#[derive(Clone, Debug)]
pub(crate) struct FirstEntries {
    pub(crate) reverse: bool,
    count_max: usize,
    /// Whole entries, by their `EntryRange::sort_key`. In a page by key, its term is empty.
    entries: BTreeMap<Vec<u8>, Vec<u8>>,
    bytes: usize,
    /// The sort key of the first entry that was dropped.
    end: Option<Vec<u8>>,
    by_key: Option<KeySearch>,
}

/// Where a page by key begins, and how much it has searched.
#[derive(Clone, Debug)]
struct KeySearch {
    /// The sort key after which the page begins.
    after: Option<Vec<u8>>,
    /// A hash for each row of the ranges. A collision only lets the search go on for one more row.
    rows: BTreeSet<u64>,
    rows_max: usize,
    searched_count: u32,
    searched_max: u32,
}

impl FirstEntries {
    /// Creates a page in the order of terms.
    pub(crate) const fn new(count_max: usize, reverse: bool) -> Self {
        Self { reverse, count_max, entries: BTreeMap::new(), bytes: 0, end: None, by_key: None }
    }

    /// Creates a page in the order of keys.
    pub(crate) fn by_key(count_max: usize, reverse: bool, by_key: &ByKey) -> Self {
        let after = by_key.after.as_ref().map(|(collection, key)| {
            let mut names = Vec::new();
            push_escaped(&mut names, collection);
            names.extend_from_slice(key);
            with_empty_term(&names)
        });
        let search = KeySearch {
            after,
            rows: BTreeSet::new(),
            rows_max: by_key.rows_max as usize,
            searched_count: 0,
            searched_max: by_key.searched_max(),
        };
        Self { by_key: Some(search), ..Self::new(count_max, reverse) }
    }

    /// Takes an entry of a range. Returns false if later ones cannot be part of the page.
    pub(crate) fn offer(&mut self, range: &EntryRange, entry: &[u8]) -> bool {
        let order = range.sort_key(entry).unwrap_or_default();
        let Some(search) = &mut self.by_key else { return self.insert(order.into_owned(), entry) };

        let names = split_escaped(&order).map_or(&[][..], |(_, names)| names);
        search.searched_count = search.searched_count.saturating_add(1);
        search.rows.insert(xxh3_64(names));

        let order = with_empty_term(names);
        let follows = |after: &Vec<u8>| if self.reverse { order < *after } else { order > *after };
        if search.after.as_ref().is_none_or(follows) {
            self.insert(order, entry);
        }
        !self.is_over_limit()
    }

    /// Adds an entry, and drops the last ones beyond the limits. Returns whether the entry stays.
    fn insert(&mut self, order: Vec<u8>, entry: &[u8]) -> bool {
        if self.is_beyond(&order) {
            return false;
        }
        self.bytes += entry.len();
        self.bytes -=
            self.entries.insert(order.clone(), entry.to_vec()).map_or(0, |equal| equal.len());
        while self.entries.len() > self.count_max || self.bytes > LOOKUP_BYTES_MAX {
            let last =
                if self.reverse { self.entries.pop_first() } else { self.entries.pop_last() };
            let Some((end, dropped)) = last else { break };
            self.bytes -= dropped.len();
            self.end = Some(end);
        }
        !self.is_beyond(&order)
    }

    /// Returns whether a range can have entries of the page, and so must be searched.
    pub(crate) fn needs(&self, range: &EntryRange) -> bool {
        let start = if self.reverse { &range.to } else { &range.from };
        range.from < range.to && !self.is_over_limit() && !self.ends_before(range, start)
    }

    /// Returns whether the page takes neither this entry of a range, nor any greater one.
    pub(crate) fn ends_below(&self, range: &EntryRange, entry: &[u8]) -> bool {
        !self.reverse && self.ends_before(range, entry)
    }

    /// Returns whether the page takes nothing of a range from this entry on, in its direction.
    fn ends_before(&self, range: &EntryRange, entry: &[u8]) -> bool {
        self.by_key.is_none()
            && self.end.is_some()
            && range.sort_key(entry).is_some_and(|order| self.is_beyond(&order))
    }

    /// Returns whether a page by key has stopped its search, so that any entry may be missing.
    pub(crate) fn is_over_limit(&self) -> bool {
        self.by_key.as_ref().is_some_and(|search| {
            search.rows.len() > search.rows_max || search.searched_count > search.searched_max
        })
    }

    /// Returns to an earlier `searched_count`.
    pub(crate) const fn reset_searched_count(&mut self, count: u32) {
        if let Some(search) = &mut self.by_key {
            search.searched_count = count;
        }
    }

    /// Returns `IndexPage::searched_count`.
    pub(crate) fn searched_count(&self) -> u32 {
        self.by_key.as_ref().map_or(0, |search| search.searched_count)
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
    pub(crate) fn decode(&self) -> Vec<IndexEntry> {
        self.iter().filter_map(|(order, _)| entry::decode(order)).collect()
    }

    fn is_beyond(&self, order: &[u8]) -> bool {
        self.end
            .as_deref()
            .is_some_and(|end| if self.reverse { order <= end } else { order >= end })
    }
}

/// Returns the sort key of a row in a page by key. `names` are its escaped collection and its key.
fn with_empty_term(names: &[u8]) -> Vec<u8> {
    let mut order = Vec::with_capacity(2 + names.len());
    push_escaped(&mut order, &[]);
    order.extend_from_slice(names);
    order
}
