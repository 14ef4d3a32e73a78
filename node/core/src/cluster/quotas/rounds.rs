//! Rounds of measurements: asks one replica of each partition for its bytes of some subtrees, and
//! adds them up.
//!
//! Shape: a node has one round at a time. The requests of the next one take the totals to all
//! nodes.
//! Invariants: each partition counts at most once. A round that misses a partition lowers no use.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_protocol::id::{NodeId, Partition, ReplicationClass};
use shoal_protocol::quota::{Subtree, SubtreeBytes, UsageRequest};
use shoal_protocol::time::Instant;

use super::Quotas;
use crate::cluster::ring::partitions;

#[derive(Debug, Default)]
pub(crate) struct UsageRounds {
    /// The number of the last round.
    pub(crate) number: u64,
    began: Instant,
    /// The sums of the last round. They are totals once it has ended.
    sums: Vec<(Subtree, SubtreeBytes)>,
    /// The nodes that have yet to respond.
    waiting: BTreeSet<NodeId>,
    is_partial: bool,
    /// The last round that each node has failed. Of a partition's replicas, that with the oldest
    /// failure is asked.
    failed: BTreeMap<NodeId, u64>,
    /// Whether the last round took long, as on a slow disk.
    is_slow: bool,
}

impl UsageRounds {
    /// Begins a round if one is due, and returns its requests. `replicas` lists the nodes that can
    /// measure a partition.
    pub(crate) fn begin(
        &mut self,
        now: Instant,
        quotas: &Quotas,
        alive: &BTreeSet<NodeId>,
        replicas: impl Fn(Partition) -> Vec<NodeId>,
    ) -> BTreeMap<NodeId, UsageRequest> {
        // End the last round without the nodes that are down or too slow.
        for node in self.waiting.clone() {
            if !alive.contains(&node) || self.began + ROUND_DEADLINE <= now {
                self.on_response(now, quotas, node, None);
            }
        }
        if !self.waiting.is_empty() {
            return BTreeMap::new();
        }

        let totals = std::mem::take(&mut self.sums);
        let subtrees = quotas.ledger().due(now, if self.is_slow { 1 } else { SUBTREES_MAX });
        let classes: BTreeSet<ReplicationClass> =
            subtrees.iter().map(|one| quotas.limits[&one.keyspace].class).collect();

        // All nodes get the totals of the last round, even those that measure nothing in this one.
        let request = UsageRequest { subtrees, partitions: Vec::new(), totals };
        let told = alive.iter().filter(|_| !request.totals.is_empty());
        let mut requests: BTreeMap<_, _> = told.map(|node| (*node, request.clone())).collect();

        self.number += 1;
        self.began = now;
        self.is_partial = false;
        for partition in classes.into_iter().flat_map(partitions) {
            if let Some(node) =
                replicas(partition).into_iter().min_by_key(|node| self.failed.get(node))
            {
                self.waiting.insert(node);
                requests.entry(node).or_insert_with(|| request.clone()).partitions.push(partition);
            } else {
                self.is_partial = true;
            }
        }
        if !self.waiting.is_empty() {
            self.sums = request
                .subtrees
                .into_iter()
                .map(|subtree| (subtree, SubtreeBytes::default()))
                .collect();
        }
        requests
    }

    /// Takes a node's bytes in the last round; `None` if it has failed.
    pub(crate) fn on_response(
        &mut self,
        now: Instant,
        quotas: &Quotas,
        from: NodeId,
        bytes: Option<&[SubtreeBytes]>,
    ) {
        if !self.waiting.remove(&from) {
            return;
        }
        for ((_, sum), part) in self.sums.iter_mut().zip(bytes.unwrap_or_default()) {
            *sum = sum.plus(*part);
        }
        if bytes.is_none() {
            self.failed.insert(from, self.number);
            self.is_partial = true;
        }
        if !self.waiting.is_empty() {
            return;
        }

        // A slow round measures only one subtree, so its time is scaled to that of a full round.
        let taken = now.since(self.began) * if self.is_slow { SUBTREES_MAX as u32 } else { 1 };
        self.is_slow = taken >= ROUND_DEADLINE;

        // Partitions are missing from the sums, so they may only raise the known use.
        if self.is_partial {
            let mut sums = std::mem::take(&mut self.sums);
            for (subtree, sum) in &mut sums {
                let last = quotas.ledger().last_measured(subtree).unwrap_or_default();
                *sum = SubtreeBytes {
                    live: sum.live.max(last.live),
                    deleted: sum.deleted.max(last.deleted),
                };
            }
            quotas.note_totals(now, &sums);
        } else {
            quotas.note_totals(now, &self.sums);
        }
    }
}

impl Quotas {
    /// Returns whether subtrees had no place in the last round.
    pub(crate) fn has_backlog(&self) -> bool {
        self.ledger().backlog_count > 0
    }
}

/// Time that a node has for its part of a round.
pub(crate) const ROUND_DEADLINE: Duration = Duration::from_secs(10);
/// Most subtrees of a round. Each costs the cluster a search in every partition.
const SUBTREES_MAX: usize = 32;
