//! Restoring damaged rows from other replicas.
//!
//! Shape: first the loss is counted in the partition's refill count, durably (`Refill`), because acks from
//! before may stand for data that is gone. Then enough other holders are asked for the object, so that one of
//! them has every acknowledged write. The merge of their responses replaces the row.
//! Source: docs/design/repair.md#damaged-rows.
//! Invariants: no row is restored before its loss is counted, or from too few replicas. A row without other
//! holders stays unreadable.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_protocol::id::{NodeId, Partition};
use shoal_protocol::object::Object;
use shoal_protocol::time::Instant;
use shoal_storage::RowKey;

/// The damaged rows that are being restored.
#[derive(Debug, Default)]
pub(super) struct Heals {
    jobs: BTreeMap<RowKey, HealJob>,
    /// Rows found damaged, without those that this node no longer has to hold.
    damaged_count: u64,
    healed_count: u64,
}

#[derive(Debug, Default)]
struct HealJob {
    /// Whether the partition's refill count is durable.
    is_counted: bool,
    responses: BTreeMap<NodeId, Object>,
    requested: BTreeSet<NodeId>,
    /// Nodes that were asked and cannot provide the object.
    refused: BTreeSet<NodeId>,
    /// Whether the merged object is being written.
    is_writing: bool,
    /// The job backs off until then, after a round without success.
    not_before: Instant,
}

/// The other holders of a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Holding {
    pub others: BTreeSet<NodeId>,
    /// How many of the others must be asked so that one of them has every acknowledged write.
    pub heal_count: usize,
    /// Whether this node has given the partition away. The others then do not compare it with this node.
    pub is_leftover: bool,
}

/// The next step of a job.
#[derive(Debug)]
pub(super) enum HealStep {
    Request { to: NodeId, key: RowKey },
    Write { key: RowKey, object: Box<Object> },
}

impl Heals {
    /// Adds rows that cannot be read. Returns the partitions of those that were not known yet.
    pub(super) fn found(&mut self, keys: Vec<RowKey>) -> BTreeSet<Partition> {
        let mut partitions = BTreeSet::new();
        for key in keys {
            let partition = key.partition();
            if self.jobs.len() < JOBS_MAX && !self.jobs.contains_key(&key) {
                self.jobs.insert(key, HealJob::default());
                self.damaged_count += 1;
                partitions.insert(partition);
            }
        }
        partitions
    }

    /// Drops the rows that this node no longer has to hold.
    pub(super) fn keep(&mut self, is_held: impl Fn(&RowKey) -> bool) {
        let before = self.jobs.len();
        self.jobs.retain(|key, _| is_held(key));
        self.damaged_count -= (before - self.jobs.len()) as u64;
    }

    /// Notes that the refill counts are durable, for all rows found so far.
    pub(super) fn counted(&mut self) {
        self.jobs.values_mut().for_each(|job| job.is_counted = true);
    }

    /// Drops the responses so far, and the requests that are open.
    pub(super) fn restart(&mut self) {
        for job in self.jobs.values_mut() {
            job.responses.clear();
            job.requested.clear();
        }
    }

    /// Returns the next step that is possible now.
    pub(super) fn next(
        &mut self,
        now: Instant,
        held: &BTreeMap<Partition, Holding>,
        is_alive: impl Fn(NodeId) -> bool,
    ) -> Option<HealStep> {
        let open = self.jobs.iter_mut().filter(|(_, job)| job.is_counted && !job.is_writing && job.not_before <= now);
        for (key, job) in open.take(OPEN_MAX) {
            let Some(holding) = held.get(&key.partition()) else { continue };
            if holding.heal_count > 0 && job.responses.len() >= holding.heal_count {
                let mut object = Object::default();
                for response in job.responses.values() {
                    object.merge_into(response);
                }
                job.is_writing = true;
                return Some(HealStep::Write { key: key.clone(), object: Box::new(object) });
            }

            let candidates = holding
                .others
                .iter()
                .filter(|node| is_alive(**node) && !job.requested.contains(node) && !job.refused.contains(node));
            let candidates = candidates.filter(|node| !job.responses.contains_key(node)).copied();
            if let Some(to) = candidates.min() {
                job.requested.insert(to);
                return Some(HealStep::Request { to, key: key.clone() });
            }

            if job.requested.is_empty() {
                // Nodes that refused or were away may have the object later.
                job.refused.clear();
                job.not_before = now + RETRY;
            }
        }
        None
    }

    /// Returns when the next delayed job continues.
    pub(super) fn next_at(&self, now: Instant) -> Option<Instant> {
        self.jobs.values().map(|job| job.not_before).filter(|at| *at > now).min()
    }

    /// Handles a node's response; `None` if the node cannot provide the object.
    pub(super) fn on_response(&mut self, from: NodeId, key: &RowKey, object: Option<Object>) {
        let Some(job) = self.jobs.get_mut(key) else { return };
        job.requested.remove(&from);
        match object {
            Some(object) => drop(job.responses.insert(from, object)),
            None => drop(job.refused.insert(from)),
        }
    }

    /// Handles the result of writing an object.
    pub(super) fn written(&mut self, key: &RowKey, is_healed: bool) {
        if is_healed {
            self.jobs.remove(key);
            self.healed_count += 1;
        } else if let Some(job) = self.jobs.get_mut(key) {
            job.is_writing = false;
        }
    }

    /// Returns how many rows were found damaged, and how many of them were restored.
    pub(super) fn counts(&self) -> (u64, u64) {
        (self.damaged_count, self.healed_count)
    }
}

/// Rows restored at a time.
const OPEN_MAX: usize = 16;
/// Most rows in the list. The scrub finds the others again.
const JOBS_MAX: usize = 10_000;
/// Delay between two rounds. Guess: a replica that is away or catching up needs at least some seconds.
const RETRY: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use shoal_protocol::address::Place;
    use shoal_protocol::id::{KeyspaceId, ReplicationClass};

    use super::*;

    const PARTITION: Partition = Partition { class: ReplicationClass { n: 3, r: 0, w: 0 }, index: 1 };

    fn key(name: &'static str) -> RowKey {
        let place = Place { keyspace: KeyspaceId(1), collection: Bytes::new(), key: name.into() };
        RowKey::new(PARTITION, &place)
    }

    fn held() -> BTreeMap<Partition, Holding> {
        BTreeMap::from([(
            PARTITION,
            Holding { others: [NodeId(2), NodeId(3)].into(), heal_count: 2, is_leftover: false },
        )])
    }

    #[test]
    fn a_row_is_healed_from_enough_others_and_only_once_its_loss_is_counted() {
        let mut heals = Heals::default();
        assert_eq!(heals.found(vec![key("a"), key("a")]), [PARTITION].into());
        assert_eq!(heals.found(vec![key("a")]), [].into());
        let now = Instant(0);
        assert!(heals.next(now, &held(), |_| true).is_none(), "not counted");

        heals.counted();
        let mut requested = Vec::new();
        while let Some(HealStep::Request { to, .. }) = heals.next(now, &held(), |_| true) {
            requested.push(to);
        }
        assert_eq!(requested, [NodeId(2), NodeId(3)]);

        heals.on_response(NodeId(2), &key("a"), Some(Object::default()));
        heals.on_response(NodeId(3), &key("a"), None);
        assert!(heals.next(now, &held(), |_| true).is_none(), "one is not enough");

        let later = heals.next_at(now).unwrap();
        assert!(matches!(heals.next(later, &held(), |_| true), Some(HealStep::Request { to: NodeId(3), .. })));
        heals.on_response(NodeId(3), &key("a"), Some(Object::default()));
        assert!(matches!(heals.next(later, &held(), |_| true), Some(HealStep::Write { .. })));
        heals.written(&key("a"), true);
        assert_eq!(heals.counts(), (1, 1));
        assert!(heals.next(later, &held(), |_| true).is_none());

        heals.found(vec![key("b"), key("c")]);
        heals.keep(|kept| *kept == key("c"));
        assert_eq!(heals.counts(), (2, 1), "another node holds b now");
    }
}
