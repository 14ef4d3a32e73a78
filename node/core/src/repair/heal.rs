//! Restores damaged rows from other replicas, and the rows of ranges in quarantine (`range_heal`).
//!
//! A row that cannot be read may have held acknowledged writes. It is restored in three steps:
//!
//! 1. The partition's *refill count*, the number of times that it has lost data, is raised durably
//!    (`RepairEffect::Refill`). Coordinators then no longer count this store's earlier acks, which
//!    may stand for data that is gone.
//! 2. So many other holders are asked for the object that one of them has every acknowledged write.
//! 3. The merge of their responses replaces the row.
//!
//! A holder that is catching up refuses step 2, and itself waits for this row. To break that
//! deadlock, its refusal is *excused* and counts as a response, except in consistent keyspaces.
//!
//! Source: docs/design/repair.md#damaged-rows.
//! Invariants: no row is restored before its loss is counted, or from too few replicas. A row
//! without other holders stays unreadable, because "absent" would be a wrong answer.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_protocol::id::{KeyspaceId, NodeId, Partition, ReplicationClass};
use shoal_protocol::object::Object;
use shoal_protocol::peer::{PeerResponse, PeerScan};
use shoal_protocol::time::Instant;
use shoal_storage::{KeySpan, Quarantine, RowKey};

use super::HeldData;
use super::range_heal::RangeHeal;
use crate::cluster::ring::Rings;
use crate::rules::Rule;

/// The damaged rows that are being restored.
#[derive(Debug, Default)]
pub(super) struct Heals {
    jobs: BTreeMap<RowKey, HealJob>,
    /// These wait while the node does not hold their partition, because a store reports each
    /// quarantine once.
    ranges: BTreeMap<Partition, RangeHeal>,
    keyspaces: BTreeMap<ReplicationClass, BTreeSet<KeyspaceId>>,
    consistent: BTreeSet<KeyspaceId>,
    /// The nodes that have lost their stores, and are catching up.
    pub(super) replaced: BTreeSet<NodeId>,
    /// Rows found damaged, without those that this node no longer has to hold.
    damaged_count: u64,
    healed_count: u64,
}

#[derive(Debug)]
struct HealJob {
    sources: Sources<Object>,
    /// Whether the merged object is being written.
    is_writing: bool,
}

/// Collects the responses of enough other holders to one request.
#[derive(Debug)]
pub(super) struct Sources<T> {
    /// Whether the partition's refill count is durable.
    is_counted: bool,
    pub(super) responses: BTreeMap<NodeId, T>,
    /// Nodes whose own row is known to be damaged.
    damaged: BTreeSet<NodeId>,
    requested: BTreeSet<NodeId>,
    /// Nodes that were asked and cannot respond.
    refused: BTreeSet<NodeId>,
    /// The end of the pause after a round without success.
    not_before: Instant,
}

impl<T> Sources<T> {
    pub(super) fn new() -> Self {
        Self {
            is_counted: false,
            responses: BTreeMap::new(),
            damaged: BTreeSet::new(),
            requested: BTreeSet::new(),
            refused: BTreeSet::new(),
            not_before: Instant::default(),
        }
    }

    pub(super) fn restart(&mut self) {
        self.responses.clear();
        self.requested.clear();
        self.refused.clear();
    }

    pub(super) fn on_response(&mut self, from: NodeId, response: Option<T>) {
        self.requested.remove(&from);
        match response {
            Some(response) => drop(self.responses.insert(from, response)),
            None => drop(self.refused.insert(from)),
        }
    }

    /// Returns whether a round has ended without success.
    fn has_failed(&self) -> bool {
        self.not_before > Instant(0)
    }

    fn is_due(&self, now: Instant) -> bool {
        self.is_counted && self.not_before <= now
    }

    /// Returns whether enough holders have responded. With `Some(excused)`, the refusals of those
    /// nodes count as responses, and so do the refusals of nodes whose own row is damaged.
    fn are_enough(&self, holding: &Holding, excused: Option<&BTreeSet<NodeId>>) -> bool {
        let excused_count = excused.map_or(0, |excused| {
            self.refused
                .iter()
                .filter(|node| excused.contains(node) || self.damaged.contains(node))
                .count()
        });
        !self.responses.is_empty() && self.responses.len() + excused_count >= holding.heal_count
    }

    /// Returns the next node to ask.
    fn next(
        &mut self,
        now: Instant,
        holding: &Holding,
        is_alive: impl Fn(NodeId) -> bool,
    ) -> Option<NodeId> {
        let is_asked = |node| {
            self.requested.contains(node)
                || self.refused.contains(node)
                || self.responses.contains_key(node)
        };
        let to = holding
            .others
            .difference(&holding.unasked)
            .find(|node| is_alive(**node) && !is_asked(*node))
            .copied();
        self.requested.extend(to);
        if self.requested.is_empty() {
            // No node is left to ask. Those that refused or were down may respond after a pause.
            self.refused.clear();
            self.not_before = now + RETRY;
        }
        to
    }
}

/// The other holders of a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Holding {
    pub others: BTreeSet<NodeId>,
    /// Those of the others that are not asked for damaged rows, because their region may lack this
    /// one's writes.
    pub unasked: BTreeSet<NodeId>,
    /// How many of the others must be asked so that one of them has every acknowledged write.
    pub heal_count: usize,
    /// Whether this node has given the partition away. The others then do not compare it with this
    /// node.
    pub is_leftover: bool,
}

impl Holding {
    /// Returns the other holders of a partition that `me` owns.
    pub(crate) fn of(rings: &Rings, me: NodeId, partition: Partition) -> Self {
        let others: BTreeSet<NodeId> =
            rings.each_owner(partition).filter(|node| *node != me).collect();
        let target = rings.target();
        let region = rings.region_of(me);
        // It is enough to ask within this region, unless the region has no other copy, or the
        // regions of the partition are changing.
        let own_region_suffices = rings.iter().all(|ring| {
            ring.regions(partition.class).eq(target.regions(partition.class))
                && ring.own_set(partition, region).numbers.n > 1
        });
        let is_unasked = |node: &NodeId| {
            own_region_suffices && !partition.class.is_spread && rings.region_of(*node) != region
        };
        let unasked: BTreeSet<NodeId> = others.iter().copied().filter(is_unasked).collect();

        // During rebalancing it is not certain which holders are complete, so all of them are
        // asked.
        let count_in_region = target.own_set(partition, region).numbers.pulls_of_others();
        let heal_count = if own_region_suffices && rings.older().is_empty() {
            count_in_region
        } else {
            others.len() - unasked.len()
        };
        Self { others, unasked, heal_count, is_leftover: false }
    }
}

/// The next step of a job.
#[derive(Debug)]
pub(super) enum HealStep {
    Request { to: NodeId, key: RowKey },
    Write { key: RowKey, object: Box<Object> },
    List { to: NodeId, scan: Box<PeerScan> },
    Release { partition: Partition, rest: Quarantine },
}

impl Heals {
    /// Adds rows that cannot be read. Returns the partitions of those that were not known yet.
    pub(super) fn found(&mut self, keys: Vec<RowKey>) -> BTreeSet<Partition> {
        let mut partitions = BTreeSet::new();
        for key in keys {
            let partition = key.partition();
            if self.jobs.len() < JOBS_MAX && !self.jobs.contains_key(&key) {
                self.jobs.insert(key, HealJob { sources: Sources::new(), is_writing: false });
                self.damaged_count += 1;
                partitions.insert(partition);
            }
        }
        partitions
    }

    /// Begins to restore the quarantine of a partition, in place of an earlier one.
    pub(super) fn quarantined(&mut self, partition: Partition, quarantine: Quarantine) {
        self.ranges.insert(partition, RangeHeal::new(quarantine));
    }

    /// Takes the keyspaces, and drops the rows that this node no longer has to hold.
    pub(super) fn hold(&mut self, held: &HeldData) {
        self.keyspaces = held.keyspaces.clone();
        self.consistent = held.consistent.clone();
        self.keep(|key| {
            let keyspaces = held.keyspaces.get(&key.partition().class);
            held.partitions.contains_key(&key.partition())
                && keyspaces.is_none_or(|all| all.contains(&key.keyspace()))
        });
    }

    fn keep(&mut self, is_held: impl Fn(&RowKey) -> bool) {
        let before = self.jobs.len();
        self.jobs.retain(|key, _| is_held(key));
        self.damaged_count -= (before - self.jobs.len()) as u64;
    }

    /// Notes that the refill counts are durable, for all rows found so far.
    pub(super) fn counted(&mut self) {
        for job in self.jobs.values_mut() {
            job.sources.is_counted = true;
        }
        for job in self.ranges.values_mut() {
            job.sources.is_counted = true;
        }
    }

    /// Drops the responses so far, and the requests that are open.
    pub(super) fn restart(&mut self) {
        for job in self.jobs.values_mut() {
            job.sources.restart();
        }
        for job in self.ranges.values_mut() {
            job.sources.restart();
        }
    }

    /// Returns the next step that is possible now.
    pub(super) fn next(
        &mut self,
        now: Instant,
        held: &BTreeMap<Partition, Holding>,
        is_alive: impl Fn(NodeId) -> bool,
    ) -> Option<HealStep> {
        if let Some(step) = self.next_for_ranges(now, held, &is_alive) {
            return Some(step);
        }
        let open =
            self.jobs.iter_mut().filter(|(_, job)| !job.is_writing && job.sources.is_due(now));
        for (key, job) in open.take(OPEN_MAX) {
            let Some(holding) = held.get(&key.partition()) else { continue };
            let excused = (!self.consistent.contains(&key.keyspace())).then_some(&self.replaced);
            if job.sources.are_enough(holding, excused) {
                let mut object = Object::default();
                for response in job.sources.responses.values() {
                    object.merge_into(response);
                }
                job.is_writing = true;
                return Some(HealStep::Write { key: key.clone(), object: Box::new(object) });
            }
            if let Some(to) = job.sources.next(now, holding, &is_alive) {
                return Some(HealStep::Request { to, key: key.clone() });
            }
        }
        None
    }

    /// Returns the next step in the restoration of a quarantine: a request for keys, or the release
    /// of restored spans.
    fn next_for_ranges(
        &mut self,
        now: Instant,
        held: &BTreeMap<Partition, Holding>,
        is_alive: impl Fn(NodeId) -> bool,
    ) -> Option<HealStep> {
        let none = BTreeSet::new();
        for (&partition, job) in self.ranges.iter_mut().filter(|(_, job)| job.sources.is_due(now)) {
            let Some(holding) = held.get(&partition) else { continue };
            let keyspaces = self.keyspaces.get(&partition.class).unwrap_or(&none);

            // There is no copy to restore from, so waiting is of no use.
            if holding.others.is_empty() {
                let rest = job.unrecoverable(&(keyspaces & &self.consistent));
                if rest == job.quarantine.spans {
                    continue;
                }
                return self.release(partition, rest);
            }

            // List the next page of keys when those of the last one are restored, or have failed.
            // Each listed key becomes a job, like a damaged row.
            job.pending.retain(|key| self.jobs.contains_key(key));
            let has_failed =
                |jobs: &BTreeMap<RowKey, HealJob>, key: &RowKey| jobs[key].sources.has_failed();
            while job.pending.len() < SKIPPED_KEYS_MAX
                && job.pending.iter().all(|key| has_failed(&self.jobs, key))
            {
                let Some(scan) = job.scan(partition, keyspaces) else { break };
                let excused = (!self.consistent.contains(&scan.keyspace)).then_some(&self.replaced);
                if !job.sources.are_enough(holding, excused) {
                    let Some(to) = job.sources.next(now, holding, &is_alive) else { break };
                    return Some(HealStep::List { to, scan: Box::new(scan) });
                }
                for (key, damaged) in job.turn_page() {
                    let row = self.jobs.entry(key).or_insert_with(|| {
                        self.damaged_count += 1;
                        HealJob {
                            sources: Sources { is_counted: true, ..Sources::new() },
                            is_writing: false,
                        }
                    });
                    row.sources.damaged = damaged;
                }
            }
            let rest = if Rule::QuarantineAwaitsPull.is_broken() {
                Some(Vec::new())
            } else {
                job.rest_when_due(now)
            };
            if let Some(rest) = rest.filter(|rest| *rest != job.quarantine.spans) {
                return self.release(partition, rest);
            }
        }
        None
    }

    /// Shrinks the quarantine of a partition to `spans`, and ends its job if none is left.
    fn release(&mut self, partition: Partition, spans: Vec<KeySpan>) -> Option<HealStep> {
        let mut job = self.ranges.remove(&partition)?;
        job.quarantine.spans = spans;
        let rest = job.quarantine.clone();
        self.ranges.extend((!rest.spans.is_empty()).then_some((partition, job)));
        Some(HealStep::Release { partition, rest })
    }

    /// Returns when the next delayed job continues.
    pub(super) fn next_at(&self, now: Instant) -> Option<Instant> {
        let ranges = self.ranges.values().map(|job| job.sources.not_before);
        self.jobs
            .values()
            .map(|job| job.sources.not_before)
            .chain(ranges)
            .filter(|at| *at > now)
            .min()
    }

    /// Handles a node's response; `None` if the node cannot provide the object.
    pub(super) fn on_response(&mut self, from: NodeId, key: &RowKey, object: Option<Object>) {
        if let Some(job) = self.jobs.get_mut(key) {
            job.sources.on_response(from, object);
        }
    }

    /// Handles a node's response to a `List`, or its silence.
    pub(super) fn listed(&mut self, from: NodeId, scan: &PeerScan, response: Option<PeerResponse>) {
        if let Some(job) = self.ranges.get_mut(&scan.partition) {
            job.on_response(from, scan, response);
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

    /// Returns how many rows were found damaged, and how many of them were restored. A span in
    /// quarantine counts as one row.
    pub(super) fn counts(&self, held: &BTreeMap<Partition, Holding>) -> (u64, u64) {
        let ranges = self.ranges.iter().filter(|(partition, _)| held.contains_key(partition));
        let spans_count: usize = ranges.map(|(_, job)| job.quarantine.spans.len()).sum();
        (self.damaged_count + spans_count as u64, self.healed_count)
    }
}

/// Rows restored at a time.
const OPEN_MAX: usize = 16;
/// After so many keys that cannot be restored, the restoration of a quarantine waits. Each such key
/// stays in quarantine as a span of its own.
const SKIPPED_KEYS_MAX: usize = 128;
/// Most rows in the list. The scrub finds the others again.
const JOBS_MAX: usize = 10_000;
/// Delay between two rounds. Guess: a replica that is down or catching up needs some seconds, so a
/// shorter delay asks in vain. A longer one leaves the row unreadable for longer.
const RETRY: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use shoal_protocol::address::Place;

    use super::*;

    const PARTITION: Partition = Partition { class: ReplicationClass::new(3, 0, 0), index: 1 };

    fn key(name: &'static str) -> RowKey {
        let place = Place { keyspace: KeyspaceId(1), collection: Bytes::new(), key: name.into() };
        RowKey::new(PARTITION, &place)
    }

    fn held() -> BTreeMap<Partition, Holding> {
        BTreeMap::from([(
            PARTITION,
            Holding { others: [NodeId(2), NodeId(3)].into(), heal_count: 2, ..Holding::default() },
        )])
    }

    #[test]
    fn a_row_is_healed_within_its_region_unless_that_has_no_other_copy() {
        use crate::cluster::ring::{Intent, Layout, NodeRole};

        let role = |(node, region): (u64, &str)| {
            (NodeId(node), NodeRole { region: region.into(), ..NodeRole::active("z") })
        };
        let intent = Intent::first((0..).zip(["ap", "eu", "eu", "eu"]).map(role).collect());
        let rings = Rings::new(&[Layout::new(intent, BTreeMap::new())], None).unwrap();
        let asked = |me| {
            let holding = Holding::of(
                &rings,
                NodeId(me),
                Partition { class: ReplicationClass::new(3, 0, 0), index: 0 },
            );
            let mut sources = Sources::<()>::new();
            let nodes = std::iter::from_fn(|| sources.next(Instant(0), &holding, |_| true));
            (nodes.map(|node| node.0).collect::<Vec<_>>(), holding.heal_count)
        };
        assert_eq!([asked(1), asked(0)], [(vec![2, 3], 2), (vec![1, 2, 3], 3)]);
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
        assert!(matches!(
            heals.next(later, &held(), |_| true),
            Some(HealStep::Request { to: NodeId(3), .. })
        ));
        heals.on_response(NodeId(3), &key("a"), Some(Object::default()));
        assert!(matches!(heals.next(later, &held(), |_| true), Some(HealStep::Write { .. })));
        heals.written(&key("a"), true);
        assert_eq!(heals.counts(&held()), (1, 1));
        assert!(heals.next(later, &held(), |_| true).is_none());

        heals.found(vec![key("b"), key("c")]);
        heals.keep(|kept| *kept == key("c"));
        assert_eq!(heals.counts(&held()), (2, 1), "another node holds b now");
    }

    /// Returns the restoration of the keys from "b" up to "y", whose loss is counted.
    fn quarantined(has_lost_rows: bool, is_consistent: bool) -> Heals {
        let keyspaces = [(PARTITION.class, [0, 1, 2].map(KeyspaceId).into())].into();
        let consistent = is_consistent.then_some(KeyspaceId(1)).into_iter().collect();
        let from = Bytes::copy_from_slice(key("b").position());
        let to = Bytes::copy_from_slice(key("y").position());

        let mut heals = Heals::default();
        heals.hold(&HeldData { partitions: held(), keyspaces, consistent, ..HeldData::default() });
        heals.quarantined(
            PARTITION,
            Quarantine { serial: 1, spans: vec![KeySpan { from, to: Some(to) }], has_lost_rows },
        );
        assert!(heals.next(Instant(0), &held(), |_| true).is_none(), "not counted");
        heals.counted();
        heals
    }

    #[test]
    fn a_quarantine_ends_when_each_key_that_enough_others_list_is_restored() {
        let mut heals = quarantined(true, false);
        let mut restored = BTreeSet::new();
        loop {
            match heals.next(Instant(0), &held(), |_| true).unwrap() {
                HealStep::List { to, scan } => {
                    let names = if to == NodeId(2) {
                        &["y", "x", "w", "v", "b", "a"][..]
                    } else {
                        &["x", "c"]
                    };
                    let mut names = names
                        .iter()
                        .map(|name| Bytes::from(*name))
                        .filter(|name| *name < scan.after.as_ref().unwrap().1);
                    let rows = names
                        .by_ref()
                        .take(2)
                        .map(|name| (Bytes::new(), name, Bytes::new()))
                        .collect();
                    heals.listed(
                        to,
                        &scan,
                        Some(PeerResponse::Rows { rows, finished: names.next().is_none() }),
                    );
                }
                HealStep::Request { to, key } => {
                    heals.on_response(to, &key, Some(Object::default()))
                }
                HealStep::Write { key, .. } => {
                    heals.written(&key, true);
                    restored.insert(key);
                }
                HealStep::Release { rest, .. } => break assert_eq!(rest.spans, []),
            }
        }
        assert_eq!(
            (restored, heals.counts(&held())),
            (["b", "c", "v", "w", "x"].map(key).into(), (5, 5))
        );
    }

    #[test]
    fn a_key_that_is_damaged_on_another_holder_too_holds_back_no_other_key() {
        for is_consistent in [false, true] {
            let mut heals = quarantined(true, is_consistent);
            let mut now = Instant(0);
            let is_damaged = |node, row: &RowKey| node == NodeId(2) && *row == key("k");
            let rest = (0..99).find_map(|_| {
                match heals.next(now, &held(), |_| true) {
                    Some(HealStep::List { to, scan }) => {
                        let row = |name| {
                            (
                                Bytes::new(),
                                Bytes::from(name),
                                vec![1; is_damaged(to, &key(name)).into()].into(),
                            )
                        };
                        heals.listed(
                            to,
                            &scan,
                            Some(PeerResponse::Rows {
                                rows: ["m", "k"].map(row).into(),
                                finished: true,
                            }),
                        );
                    }
                    Some(HealStep::Request { to, key }) => {
                        heals.on_response(to, &key, (!is_damaged(to, &key)).then(Object::default))
                    }
                    Some(HealStep::Write { key, .. }) => heals.written(&key, true),
                    Some(HealStep::Release { rest, .. }) => return Some(rest.spans),
                    None => now = heals.next_at(now).unwrap(),
                }
                None
            });
            assert_eq!(
                rest,
                Some(Vec::from_iter(is_consistent.then(|| KeySpan::only(key("k").position()))))
            );
        }
    }

    #[test]
    fn without_other_holders_only_lost_rows_of_consistent_keyspaces_stay_in_quarantine() {
        let alone = BTreeMap::from([(PARTITION, Holding::default())]);
        for (has_lost_rows, is_consistent, ends) in
            [(true, true, false), (true, false, true), (false, true, true)]
        {
            let step = quarantined(has_lost_rows, is_consistent).next(Instant(0), &alone, |_| true);
            assert_eq!(matches!(step, Some(HealStep::Release { .. })), ends);
        }
    }
}
