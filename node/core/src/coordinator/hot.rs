//! Finds the collections that clients ask for most, with a fixed amount of memory.
//!
//! Shape: there are `COUNTERS_COUNT` counters. A collection without a counter takes over the smallest one and
//! its count, which is noted as a possible error. All counts are halved from time to time, so that
//! collections that are no longer hot free capacity. Source: Metwally, Agrawal, El Abbadi, Efficient Computation
//! of Frequent and Top-k Elements in Data Streams (2005), space-saving.
//! Invariants: a collection with more than one in `COUNTERS_COUNT` of the counted requests has a counter; a
//! reported share is never too high.

use std::cmp::Reverse;

use bytes::Bytes;
use shoal_protocol::id::KeyspaceId;

/// A collection and its share of the requests that this node coordinates.
#[derive(Clone, Debug, PartialEq)]
pub struct HotCollection {
    pub keyspace: KeyspaceId,
    pub collection: Bytes,
    /// Its part of all requests for data, from 0 to 1. The true part can be higher.
    pub share: f64,
}

#[derive(Debug, Default)]
pub(super) struct HotCollections {
    counters: Vec<Counter>,
    requests_count: u64,
}

#[derive(Clone, Debug)]
struct Counter {
    keyspace: KeyspaceId,
    collection: Bytes,
    count: u64,
    /// How much of `count` may come from collections that had this counter before.
    error: u64,
}

impl HotCollections {
    /// Counts a request. `collection` is empty if the keyspace has no collections.
    pub(super) fn note(&mut self, keyspace: KeyspaceId, collection: &[u8]) {
        self.requests_count += 1;
        let is_its = |counter: &&mut Counter| counter.keyspace == keyspace && counter.collection == collection;
        if let Some(counter) = self.counters.iter_mut().find(is_its) {
            counter.count += 1;
        } else if !collection.is_empty() {
            // Copied, because the slice can belong to a large frame.
            let collection = Bytes::copy_from_slice(collection);
            let error = if self.counters.len() < COUNTERS_COUNT { 0 } else { self.take_smallest() };
            self.counters.push(Counter { keyspace, collection, count: error + 1, error });
        }
        if self.requests_count >= REQUESTS_COUNT_MAX {
            self.requests_count /= 2;
            for counter in &mut self.counters {
                (counter.count, counter.error) = (counter.count / 2, counter.error.div_ceil(2));
            }
        }
    }

    /// Adds up the counts of several coordinators, for a report.
    pub(super) fn sum<'a>(all: impl Iterator<Item = &'a Self>) -> Self {
        let mut sum = Self::default();
        for one in all {
            sum.requests_count += one.requests_count;
            for added in &one.counters {
                let is_its =
                    |known: &&mut Counter| (known.keyspace, &known.collection) == (added.keyspace, &added.collection);
                match sum.counters.iter_mut().find(is_its) {
                    Some(known) => (known.count, known.error) = (known.count + added.count, known.error + added.error),
                    None => sum.counters.push(added.clone()),
                }
            }
        }
        sum
    }

    /// Returns the collections with the largest shares, the hottest first.
    pub(super) fn hottest(&self) -> Vec<HotCollection> {
        let all = self.requests_count.max(1) as f64;
        let mut sure: Vec<_> = self.counters.iter().map(|one| (one.count.saturating_sub(one.error), one)).collect();
        sure.sort_by_key(|(count, _)| Reverse(*count));
        let shown = sure.into_iter().filter(|(count, _)| *count > 0).take(SHOWN_COUNT);
        let share = |(count, one): (u64, &Counter)| HotCollection {
            keyspace: one.keyspace,
            collection: one.collection.clone(),
            share: count as f64 / all,
        };
        shown.map(share).collect()
    }

    /// Removes the smallest counter and returns its count.
    fn take_smallest(&mut self) -> u64 {
        let smallest = (0..self.counters.len()).min_by_key(|at| self.counters[*at].count);
        smallest.map_or(0, |at| self.counters.swap_remove(at).count)
    }
}

/// Each request searches all counters, which takes at most a microsecond. A collection with more than 3 % of
/// the requests is always found.
const COUNTERS_COUNT: usize = 32;
/// At this number of requests all counts are halved. Guess: seconds on a busy node, minutes on others.
const REQUESTS_COUNT_MAX: u64 = 1 << 16;
/// Number of collections to report.
const SHOWN_COUNT: usize = 5;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_collection_is_found_while_it_is_hot_and_forgotten_when_it_cools_down() {
        let mut hot = HotCollections::default();
        let name = |hot: &HotCollections| hot.hottest().first().map(|one| one.collection.clone());
        for i in 0..100_000u32 {
            let other = i.to_be_bytes();
            hot.note(KeyspaceId(1), if i.is_multiple_of(4) { b"everybody" } else { &other });
        }
        assert_eq!(name(&hot).as_deref(), Some(&b"everybody"[..]));
        let share = hot.hottest()[0].share;
        assert!(share > 0.2 && share <= 0.25, "{share}");
        for _ in 0..1_000_000 {
            hot.note(KeyspaceId(2), b"somebody");
        }
        assert_eq!(name(&hot).as_deref(), Some(&b"somebody"[..]));
        assert!(hot.hottest().iter().all(|one| one.keyspace == KeyspaceId(2)), "{:?}", hot.hottest());
    }

    #[test]
    fn requests_without_a_collection_only_make_the_others_shares_smaller() {
        let mut hot = HotCollections::default();
        hot.note(KeyspaceId(1), b"");
        assert!(hot.hottest().is_empty());
        hot.note(KeyspaceId(1), b"a");
        assert_eq!(hot.hottest()[0].share, 0.5);
    }
}
