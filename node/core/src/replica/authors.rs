//! The actors under which this process binds operations for coordinators on other nodes.
//!
//! Such a coordinator gets the bound delta before anything is stored, so that it can send the delta
//! to all replicas even if this one fails. Until the delta comes back and is applied here, the row
//! lacks its dot and its totals. Suppose that an actor has bound "add 1" as "my total is 6". If it
//! bound a second "add 1" meanwhile, that would say "my total is 6", too, and one addition would be
//! lost. So the actor is *busy* with the key, and another one binds the next operation.
//!
//! A process has `AUTHORS_COUNT` such actors, its *authors*. The first one that is not busy is
//! taken, so most keys see only one each day. If a delta does not come back, its key gets other
//! authors. The rest of the keys keep theirs, because each author stays in the context of every key
//! that it has written to. All authors are replaced when the store fails and when rows are lost,
//! because a row may then lack what they have bound.
//!
//! Invariant: an author binds a second operation on a key only when the first one is in the row, or
//! will never be applied.
//! Source: docs/design/requests.md#writes-without-a-session.

use std::collections::BTreeMap;
use std::time::Duration;

use shoal_protocol::causality::{Context, Dot};
use shoal_protocol::id::Actor;
use shoal_protocol::time::{Day, Instant};
use shoal_storage::RowKey;

/// The authors of one replica.
#[derive(Debug)]
pub(super) struct Authors {
    /// The random number of this process.
    process: u64,
    /// Number of times that all authors were replaced.
    round: u64,
    actors: [Actor; AUTHORS_COUNT],
    last_dot: u64,
    /// For each key, the dots that were handed out and are not in the row yet, each with the time
    /// when that happened.
    outstanding: BTreeMap<RowKey, Vec<(Dot, Instant)>>,
    /// For each key from which a delta did not come back, how often that has happened.
    abandoned: BTreeMap<RowKey, u64>,
}

impl Authors {
    pub(super) fn new(process: u64) -> Self {
        Self {
            process,
            round: 0,
            actors: actors(process, 0),
            last_dot: 0,
            outstanding: BTreeMap::new(),
            abandoned: BTreeMap::new(),
        }
    }

    /// Returns the next dot of an author that may bind an operation on `key`; `None` while all
    /// authors are busy with it. The author ends with `last_day`.
    pub(super) fn next(&mut self, now: Instant, key: &RowKey, last_day: Day) -> Option<Dot> {
        // A delta that has not come back may still be applied elsewhere, so its author can never be
        // used for this key again.
        let is_abandoned = |outstanding: &Vec<(Dot, Instant)>| {
            outstanding.iter().any(|(_, since)| *since + ABANDONED_AFTER < now)
        };
        if self.outstanding.get(key).is_some_and(is_abandoned) {
            self.outstanding.remove(key);
            *self.abandoned.entry(key.clone()).or_default() += 1;
        }
        if self.outstanding.len() + self.abandoned.len() >= KEYS_MAX {
            self.replace();
        }

        let outstanding = self.outstanding.get(key).map(Vec::as_slice).unwrap_or_default();
        let is_free = |actor: &Actor| outstanding.iter().all(|(dot, _)| dot.actor != *actor);
        let actor = match self.abandoned.get(key) {
            None => self.actors.iter().map(|actor| actor.until(last_day)).find(is_free)?,
            Some(times) => (0..AUTHORS_COUNT)
                .map(|index| actor([self.process, self.round, *times], index).until(last_day))
                .find(is_free)?,
        };
        Some(Dot { actor, n: self.last_dot + 1 })
    }

    /// Notes that an operation on `key` was bound under `dot`, whose author is now busy with that
    /// key.
    pub(super) fn reserve(&mut self, now: Instant, key: &RowKey, dot: Dot) {
        self.last_dot = dot.n;
        self.outstanding.entry(key.clone()).or_default().push((dot, now));
    }

    /// Notes that the dots of `context` were merged into the row of `key`, or stay unused. Returns
    /// whether that frees an author.
    pub(super) fn release(&mut self, key: &RowKey, context: &Context) -> bool {
        let Some(outstanding) = self.outstanding.get_mut(key) else { return false };
        let before = outstanding.len();
        outstanding.retain(|(dot, _)| !context.covers(*dot));
        let is_released = outstanding.len() < before;
        let is_empty = outstanding.is_empty();
        if is_empty {
            self.outstanding.remove(key);
        }
        is_released
    }

    /// Replaces all authors, because rows may lack what they have bound. The new authors have no
    /// earlier dots or totals that a row could lack.
    pub(super) fn replace(&mut self) {
        self.round += 1;
        self.actors = actors(self.process, self.round);
        self.outstanding.clear();
        self.abandoned.clear();
    }
}

fn actors(process: u64, round: u64) -> [Actor; AUTHORS_COUNT] {
    std::array::from_fn(|index| actor([process, round, 0], index))
}

/// Returns one author. `name` has the process, the round, and how often the author's key was
/// abandoned.
pub(super) fn actor(name: [u64; 3], index: usize) -> Actor {
    let [process, round, times] = name;
    let hash = blake3::hash(&[process, round, times, index as u64].map(u64::to_be_bytes).concat());
    Actor::incarnation(u64::from_be_bytes(
        *hash.as_bytes().first_chunk().expect("a hash has 32 bytes"),
    ))
}

/// Operations on one key that can be on their way at once; further ones wait. The number is small
/// because every author that has written to a key stays in the key's context.
const AUTHORS_COUNT: usize = 16;
/// A delta that has not come back after this time counts as lost. Guess. With a shorter time, keys
/// get new authors needlessly, which enlarges their contexts. With a longer one, lost deltas can
/// keep all authors of a key busy for longer.
const ABANDONED_AFTER: Duration = Duration::from_secs(10);
/// Most keys with outstanding or abandoned deltas. They take about 10 MiB. Beyond that, all authors
/// are replaced.
const KEYS_MAX: usize = 1 << 16;

#[cfg(test)]
mod tests {
    use shoal_protocol::address::Place;
    use shoal_protocol::id::{KeyspaceId, Partition, ReplicationClass};

    use super::*;

    fn key(name: &'static str) -> RowKey {
        let partition = Partition { class: ReplicationClass::new(3, 0, 0), index: 7 };
        RowKey::new(
            partition,
            &Place { keyspace: KeyspaceId(1), collection: "c".into(), key: name.into() },
        )
    }

    fn bind(authors: &mut Authors, now: Instant, name: &'static str) -> Option<Dot> {
        let dot = authors.next(now, &key(name), Day(1))?;
        authors.reserve(now, &key(name), dot);
        Some(dot)
    }

    #[test]
    fn an_author_binds_nothing_more_on_a_key_before_its_delta_is_released() {
        let mut authors = Authors::new(1);
        let now = Instant(0);
        let first = bind(&mut authors, now, "a").unwrap();
        let second = bind(&mut authors, now, "a").unwrap();
        assert_ne!(first.actor, second.actor);
        assert_eq!(
            bind(&mut authors, now, "b").unwrap().actor,
            first.actor,
            "it is busy with one key only"
        );
        let mut context = Context::default();
        context.insert(first);
        assert!(!authors.release(&key("b"), &context) && authors.release(&key("a"), &context));
        assert_eq!(bind(&mut authors, now, "a").unwrap().actor, first.actor);
        for _ in 2..AUTHORS_COUNT {
            bind(&mut authors, now, "a").unwrap();
        }
        assert_eq!(bind(&mut authors, now, "a"), None);
    }

    #[test]
    fn a_key_gets_other_authors_if_a_delta_does_not_come_back_and_other_keys_keep_theirs() {
        let mut authors = Authors::new(1);
        let now = Instant(0);
        let first = bind(&mut authors, now, "a").unwrap();
        let later = now + ABANDONED_AFTER + Duration::from_secs(1);
        let second = bind(&mut authors, later, "a").unwrap();
        assert!(!actors(1, 0).contains(&second.actor) && first.n < second.n);
        assert_eq!(bind(&mut authors, later, "b").unwrap().actor, first.actor);
        // The second delta does not come back, either.
        let third =
            bind(&mut authors, later + ABANDONED_AFTER + Duration::from_secs(1), "a").unwrap();
        assert!(![first.actor, second.actor].contains(&third.actor));
    }
}
