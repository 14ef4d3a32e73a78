//! Connects storage quotas with the cluster metadata, the stores and other nodes.
//!
//! Shape: once a second, the node continues its rounds of measurements, and its search for
//! collections that were large before it started or their pattern was set. Without quotas it does
//! neither.
//! Source: docs/design/quotas.md.

use std::time::Duration;

use shoal_protocol::id::NodeId;
use shoal_protocol::peer::{NodeRequest, PeerRequest, PeerResponse, Refusal};
use shoal_protocol::quota::{SubtreeBytes, UsageRequest};
use shoal_protocol::sorted::SortedMap;
use shoal_protocol::time::Instant;
use shoal_storage::{CellId, UsageSearch, UsageSum, UsageTask};

use super::calls::{CallId, Owner};
use super::{Effect, Node, PeerTag};
use crate::cluster::quotas::{KeyspaceQuotas, ROUND_DEADLINE, UsageRounds};
use crate::cluster::ring::partitions;

#[derive(Debug, Default)]
pub(super) struct Measuring {
    pub(super) next_at: Option<Instant>,
    rounds: UsageRounds,
    tasks_count: u64,
    /// The request of each node that the stores work on.
    served: SortedMap<NodeId, ServedUsage>,
    /// The search in each store, and when its next step is due.
    searches: SortedMap<CellId, (UsageSearch, Instant)>,
}

#[derive(Debug)]
struct ServedUsage {
    id: u64,
    /// `None` for this node's own round.
    peer: Option<PeerTag>,
    deadline: Instant,
    stores_left: usize,
    sums: Vec<SubtreeBytes>,
}

impl Node {
    /// Takes the limits from the durable cluster metadata.
    pub(super) fn follow_quotas(&mut self, now: Instant) {
        let metadata = &self.cluster.metadata;
        let all = metadata.keyspaces().values().map(|info| {
            (
                info.id,
                KeyspaceQuotas {
                    name: info.name.clone(),
                    class: info.spec.class,
                    is_lww: info.spec.conflict().is_lww(),
                    limits: metadata.state().quotas(info.id),
                },
            )
        });
        let before = self.cluster.quotas.patterns();
        if !self
            .cluster
            .quotas
            .set_limits(now, all.filter(|(_, one)| !one.limits.is_empty()).collect())
        {
            return;
        }
        self.measuring.next_at = Some(now);
        for (_, replica) in self.cells.iter_mut() {
            replica.quotas = self.cluster.quotas.clone();
            replica.store_mut().flush_soon();
        }
        if self.cluster.quotas.patterns() != before {
            self.begin_searches(now);
        }
    }

    /// Does the work that is due.
    pub(super) fn advance_quotas(&mut self, now: Instant, out: &mut Vec<Effect>) {
        if self.measuring.next_at.is_none_or(|at| now < at) {
            return;
        }
        let late = self.measuring.served.take_if(|_, served| served.deadline <= now);
        for (_, served) in late {
            self.respond_with_usage(now, served.peer, None, out);
        }
        let is_idle = self.cluster.quotas.is_empty() && self.measuring.served.is_empty();
        self.measuring.next_at = (!is_idle).then_some(now + PERIOD);

        let cluster = &self.cluster;
        // During a rebalancing, only the old replicas are known to have the rows. Those of this
        // region come first.
        let replicas = |partition| {
            let ring = cluster.rings.as_ref().and_then(|rings| rings.iter().last());
            let own = ring.map_or(&[][..], |ring| {
                ring.own_set(partition, cluster.metadata.region()).primaries
            });
            let all = ring.into_iter().flat_map(|ring| &ring.preference(partition).primaries);
            let owners = own.iter().chain(all.filter(|node| !own.contains(*node))).copied();
            owners
                .filter(|node| {
                    cluster.peers.alive.contains(node) && !cluster.replaced.contains_key(node)
                })
                .collect()
        };
        for (to, request) in
            self.measuring.rounds.begin(now, &cluster.quotas, &cluster.peers.alive, replicas)
        {
            if to == self.config.node {
                self.serve_usage(now, None, &UsageRequest { totals: Vec::new(), ..request }, out);
            } else {
                let id =
                    CallId { owner: Owner::Quotas, number: self.measuring.rounds.number }.into();
                out.push(self.call(
                    to,
                    id,
                    ROUND_DEADLINE,
                    PeerRequest::Node(NodeRequest::Usage(Box::new(request))),
                ));
            }
        }

        let may_search = !self.cluster.quotas.has_backlog();
        for (&cell, (search, at)) in
            self.measuring.searches.iter_mut().filter(|(_, (_, at))| may_search && *at <= now)
        {
            // A failure of the store loses the step.
            *at = now + 6 * ROUND_DEADLINE;
            self.cells.measure(cell, UsageTask::Search(search.clone()), out);
        }
    }

    /// Lets the stores do this node's part of a round.
    pub(super) fn serve_usage(
        &mut self,
        now: Instant,
        peer: Option<PeerTag>,
        request: &UsageRequest,
        out: &mut Vec<Effect>,
    ) {
        self.cluster.quotas.note_totals(now, &request.totals);
        let from = peer.map_or(self.config.node, |peer| peer.from);
        if let Some(earlier) = self.measuring.served.remove(&from).and_then(|served| served.peer) {
            self.respond_with_usage(now, Some(earlier), None, out);
        }

        let mut parts = SortedMap::<_, Vec<_>>::new();
        for &partition in &request.partitions {
            let cell = self.cells.id_of(partition);
            let is_held = self
                .cluster
                .rings
                .as_ref()
                .is_some_and(|rings| rings.is_owner(self.config.node, partition));
            if !is_held || !self.cells.get(cell).store().is_serving() {
                return self.respond_with_usage(now, peer, None, out);
            }
            parts
                .or_default(&cell)
                .extend((0..request.subtrees.len()).map(|index| (partition, index)));
        }
        if parts.is_empty() {
            return self.respond_with_usage(now, peer, Some(Vec::new()), out);
        }

        self.measuring.tasks_count += 1;
        self.measuring.next_at.get_or_insert(now + PERIOD);
        let id = self.measuring.tasks_count;
        let sums = vec![SubtreeBytes::default(); request.subtrees.len()];
        self.measuring.served.insert(
            from,
            ServedUsage {
                id,
                peer,
                deadline: now + ROUND_DEADLINE,
                stores_left: parts.len(),
                sums,
            },
        );
        for (cell, left) in parts {
            let sums = request
                .subtrees
                .iter()
                .map(|subtree| (subtree.clone(), SubtreeBytes::default()))
                .collect();
            self.cells.get_mut(cell).store_mut().flush_soon();
            self.cells.measure(cell, UsageTask::Sum(UsageSum { id, sums, left }), out);
        }
    }

    /// Takes a task back from a store.
    pub(super) fn on_usage_step(
        &mut self,
        now: Instant,
        cell: CellId,
        task: UsageTask,
        out: &mut Vec<Effect>,
    ) {
        match task {
            UsageTask::Sum(sum) => {
                let found =
                    self.measuring.served.iter_mut().find(|(_, served)| served.id == sum.id);
                let Some((&from, served)) = found else { return };
                if !sum.left.is_empty() {
                    return self.cells.measure(cell, UsageTask::Sum(sum), out);
                }
                for (total, (_, bytes)) in served.sums.iter_mut().zip(sum.sums) {
                    *total = total.plus(bytes);
                }
                served.stores_left -= 1;
                if served.stores_left == 0
                    && let Some(served) = self.measuring.served.remove(&from)
                {
                    self.respond_with_usage(now, served.peer, Some(served.sums), out);
                }
            }
            UsageTask::Search(mut search) => {
                for found in search.found.drain(..) {
                    self.cluster.quotas.track(now, &found);
                }
                if let Some(open) =
                    self.measuring.searches.get_mut(&cell).filter(|(open, _)| open.id == search.id)
                {
                    *open = (search, now);
                }
                self.measuring.searches.retain(|_, (search, _)| !search.left.is_empty());
            }
        }
    }

    pub(super) fn on_usage_response(
        &mut self,
        now: Instant,
        from: NodeId,
        round: u64,
        response: &PeerResponse,
    ) {
        if round == self.measuring.rounds.number {
            let bytes =
                if let PeerResponse::Usage(bytes) = response { Some(&bytes[..]) } else { None };
            self.measuring.rounds.on_response(now, &self.cluster.quotas, from, bytes);
        }
    }

    fn respond_with_usage(
        &mut self,
        now: Instant,
        peer: Option<PeerTag>,
        sums: Option<Vec<SubtreeBytes>>,
        out: &mut Vec<Effect>,
    ) {
        let response = sums.map_or(PeerResponse::Refused(Refusal::Storage), PeerResponse::Usage);
        match peer {
            Some(peer) => out.push(peer.respond(response)),
            None => self.on_usage_response(
                now,
                self.config.node,
                self.measuring.rounds.number,
                &response,
            ),
        }
    }

    fn begin_searches(&mut self, now: Instant) {
        self.measuring.searches.clear();
        self.measuring.tasks_count += 1;
        // The first step follows the flush.
        let new = (
            UsageSearch { id: self.measuring.tasks_count, ..UsageSearch::default() },
            now + 8 * PERIOD,
        );
        for patterns in self.cluster.quotas.patterns().chunk_by(|a, b| a.0 == b.0) {
            let keyspace = patterns[0].0;
            let lowest = patterns.iter().map(|pattern| pattern.2).min().unwrap_or(0);
            let Ok(class) = self.class_of(keyspace) else { continue };
            for partition in partitions(class) {
                let (search, _) = self
                    .measuring
                    .searches
                    .or_insert_with(self.cells.id_of(partition), || new.clone());
                search.left.push((partition, keyspace, lowest / SEARCHED_PART));
            }
        }
    }
}

/// Shortest time between two rounds, and between two steps of a search.
const PERIOD: Duration = Duration::from_secs(1);
/// A search finds the collections with this part of a limit, and so each full subtree of up to so
/// many collections.
const SEARCHED_PART: u64 = 64;
