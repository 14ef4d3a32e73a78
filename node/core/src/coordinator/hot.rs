//! Finds the collections that clients ask for most, with a fixed amount of memory.
//! Under the layout `key`, each key is placed by itself, and counts as a collection here.
//!
//! Shape: there are `COUNTERS_COUNT` counters. A collection without a counter takes over the
//! smallest one and its count, which is noted as a possible error. All counts are halved from time
//! to time, so that collections that are no longer hot free capacity. Source: Metwally, Agrawal, El
//! Abbadi, Efficient Computation of Frequent and Top-k Elements in Data Streams (2005),
//! space-saving.
//! Invariants: a collection with more than one in `COUNTERS_COUNT` of the counted requests has a
//! counter; a reported share is never too high.

use std::cmp::Reverse;

use bytes::Bytes;
use shoal_protocol::id::KeyspaceId;
use shoal_protocol::time::Instant;

use super::Coordinator;

/// A collection and its share of the requests that this node coordinates.
#[derive(Clone, Debug, PartialEq)]
pub struct HotCollection {
    pub keyspace: KeyspaceId,
    /// Empty under the layout `key`.
    pub collection: Bytes,
    /// The key, under that layout only.
    pub key: Option<Bytes>,
    /// Its part of all requests for data, from 0 to 1. The true part can be higher.
    pub share: f64,
}

/// The requests for a key or collection in the last complete window.
#[derive(Debug)]
pub(crate) struct RecentLoad {
    pub(crate) spot: HotCollection,
    count: u64,
}

impl RecentLoad {
    /// Returns whether it has more than one in `divisor` of this node's requests. As many
    /// coordinators are taken to share its load, which must not be small in total.
    pub(crate) fn exceeds_one_in(&self, divisor: usize) -> bool {
        // Smaller shares have no counter.
        let divisor = divisor.min(COUNTERS_COUNT);
        self.spot.share * divisor as f64 > 1.0
            && self.count * divisor as u64 >= BUSY_PER_S_MIN * WINDOW_S
    }
}

#[derive(Debug, Default)]
pub(super) struct HotCollections {
    counters: Vec<Counter>,
    requests_count: u64,
    recent: WindowCounts,
}

#[derive(Clone, Debug)]
struct Counter {
    keyspace: KeyspaceId,
    name: Vec<u8>,
    is_key: bool,
    count: u64,
    /// How much of `count` may come from collections that had this counter before.
    error: u64,
    recent: WindowCounts,
}

/// The requests in the window with this index, and in the one before it.
#[derive(Clone, Copy, Debug, Default)]
struct WindowCounts {
    index: u64,
    current: u64,
    previous: u64,
}

impl<T: Copy> Coordinator<T> {
    /// Returns the collections that clients ask for most, the hottest first.
    #[must_use]
    pub fn hottest(&self) -> Vec<HotCollection> {
        self.hot.hottest()
    }

    /// Returns the keys and collections that have had requests in the last complete window.
    pub(crate) fn busiest(&self, now: Instant) -> Vec<RecentLoad> {
        self.hot.busiest(now)
    }
}

impl WindowCounts {
    fn one(now: Instant) -> Self {
        Self { index: now.since(Instant(0)).as_secs() / WINDOW_S, current: 1, previous: 0 }
    }

    /// Returns the counts as they are in a later window.
    fn at(self, index: u64) -> Self {
        match index.saturating_sub(self.index) {
            0 => self,
            1 => Self { index, current: 0, previous: self.current },
            _ => Self { index, current: 0, previous: 0 },
        }
    }

    fn include(&mut self, other: Self) {
        let own = self.at(other.index);
        let other = other.at(self.index);
        *self = Self {
            current: own.current + other.current,
            previous: own.previous + other.previous,
            ..own
        };
    }
}

impl Counter {
    fn report(&self, count: u64, all_count: u64) -> HotCollection {
        let name = Bytes::copy_from_slice(&self.name);
        let (collection, key) = if self.is_key { (Bytes::new(), Some(name)) } else { (name, None) };
        HotCollection {
            keyspace: self.keyspace,
            collection,
            key,
            share: count as f64 / all_count.max(1) as f64,
        }
    }
}

impl HotCollections {
    /// Counts a request. `collection` and `key` are empty if it names none.
    pub(super) fn note(
        &mut self,
        now: Instant,
        keyspace: KeyspaceId,
        collection: &[u8],
        key: &[u8],
    ) {
        let recent = WindowCounts::one(now);
        let is_key = collection.is_empty();
        let requested = if is_key { key } else { collection };
        self.requests_count += 1;
        self.recent.include(recent);
        let is_its =
            |counter: &&mut Counter| counter.keyspace == keyspace && counter.name == requested;
        if let Some(counter) = self.counters.iter_mut().find(is_its) {
            counter.count += 1;
            counter.recent.include(recent);
        } else if !requested.is_empty() {
            // Most requests for keys get here, so the memory of the name is used again.
            let (error, mut name) =
                self.make_room().map(|old| (old.count, old.name)).unwrap_or_default();
            requested.clone_into(&mut name);
            self.counters.push(Counter { keyspace, name, is_key, count: error + 1, error, recent });
        }
        if self.requests_count >= REQUESTS_COUNT_MAX {
            self.requests_count /= 2;
            for counter in &mut self.counters {
                counter.count /= 2;
                counter.error = counter.error.div_ceil(2);
            }
        }
    }

    /// Returns the collections with the largest shares, the hottest first.
    pub(super) fn hottest(&self) -> Vec<HotCollection> {
        let mut sure: Vec<_> =
            self.counters.iter().map(|one| (one.count.saturating_sub(one.error), one)).collect();
        sure.sort_by_key(|(count, _)| Reverse(*count));
        let shown = sure.into_iter().filter(|(count, _)| *count > 0).take(SHOWN_COUNT);
        shown.map(|(count, one)| one.report(count, self.requests_count)).collect()
    }

    fn busiest(&self, now: Instant) -> Vec<RecentLoad> {
        let last = |counts: WindowCounts| counts.at(WindowCounts::one(now).index).previous;
        let all_count = last(self.recent);
        let counts = self.counters.iter().map(|one| (last(one.recent), one));
        counts
            .filter(|(count, _)| *count > 0)
            .map(|(count, one)| RecentLoad { spot: one.report(count, all_count), count })
            .collect()
    }

    /// Removes and returns the smallest counter, if all are in use.
    fn make_room(&mut self) -> Option<Counter> {
        let smallest = (0..self.counters.len()).min_by_key(|at| self.counters[*at].count)?;
        (self.counters.len() >= COUNTERS_COUNT).then(|| self.counters.swap_remove(smallest))
    }
}

/// The time over which the rate of a hot spot is measured. Guess. With a shorter one, bursts would
/// cause warnings; with a longer one, warnings would come later.
const WINDOW_S: u64 = 10;
/// The lowest rate of a hot spot, summed over the coordinators that share its load. Guess. A lower
/// one would warn of harmless keys on a quiet cluster; a higher one would warn too late.
const BUSY_PER_S_MIN: u64 = 300;
/// Each request searches all counters, which takes at most a microsecond. A collection with more
/// than 3 % of the requests is always found.
const COUNTERS_COUNT: usize = 32;
/// At this number of requests all counts are halved. Guess: seconds on a busy node, minutes on
/// others. With fewer, the list would be noisier; with more, it would follow a change more slowly.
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
            hot.note(
                Instant(0),
                KeyspaceId(1),
                if i.is_multiple_of(4) { b"everybody" } else { &other },
                b"",
            );
        }
        assert_eq!(name(&hot).as_deref(), Some(&b"everybody"[..]));
        let share = hot.hottest()[0].share;
        assert!(share > 0.2 && share <= 0.25, "{share}");
        for _ in 0..1_000_000 {
            hot.note(Instant(0), KeyspaceId(2), b"somebody", b"");
        }
        assert_eq!(name(&hot).as_deref(), Some(&b"somebody"[..]));
        assert!(
            hot.hottest().iter().all(|one| one.keyspace == KeyspaceId(2)),
            "{:?}",
            hot.hottest()
        );
    }

    #[test]
    fn a_key_is_a_hot_spot_only_while_it_has_many_requests_and_a_large_share() {
        let at = |window| Instant(0) + std::time::Duration::from_secs(window * WINDOW_S);
        let spots = |requests_count: u32, every, window, divisor| {
            let mut hot = HotCollections::default();
            for i in 0..requests_count {
                let other = i.to_be_bytes();
                hot.note(
                    at(5),
                    KeyspaceId(1),
                    b"",
                    if i.is_multiple_of(every) { b"star" } else { &other },
                );
            }
            let mut loads = hot.busiest(at(window));
            loads.retain(|load| load.exceeds_one_in(divisor));
            loads
        };
        assert_eq!(spots(2_000, 2, 6, 3)[0].spot.key.as_deref(), Some(&b"star"[..]));
        assert!(spots(2_000, 2, 7, 3).is_empty(), "the load has ended");
        assert!(spots(1_800, 2, 6, 3).is_empty(), "the load is small");
        assert!(spots(9_000, 4, 6, 3).is_empty(), "the share is small");

        // Among 24 coordinators, a twentieth is too much.
        assert_eq!(spots(4_000, 20, 6, 24).len(), 1);
        assert!(spots(4_000, 25, 6, 24).is_empty());
    }

    #[test]
    fn requests_without_a_collection_only_make_the_others_shares_smaller() {
        let mut hot = HotCollections::default();
        hot.note(Instant(0), KeyspaceId(1), b"", b"");
        assert!(hot.hottest().is_empty());
        hot.note(Instant(0), KeyspaceId(1), b"a", b"");
        assert_eq!(hot.hottest()[0].share, 0.5);
    }
}
