//! Connects repair (`crate::repair`) with this node's store and with other nodes.
//!
//! Shape: requests from this node's own repair are served with what its store contains, complete or
//! not, because repair looks for what is missing. Requests from other nodes are served only for the
//! partitions that `Rebalancing::may_serve_anti_entropy` allows.
//! Invariants: a request of repair names no view. A loss of rows is noted durably before
//! the rows are healed.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use shoal_protocol::id::{
    KeyspaceId, LayoutId, NodeId, Partition, RefillCount, ReplicationClass, RequestId,
};
use shoal_protocol::peer::{PeerRequest, PeerResponse, StoreGeneration};
use shoal_protocol::repair::RepairRequest;
use shoal_protocol::sorted::SortedMap;
use shoal_protocol::time::{Instant, Now};
use shoal_storage::{IngestId, RepairEvent, RowKey};
use xxhash_rust::xxh3::xxh3_64;

use crate::cluster::index_repair::IndexExchanges;
use crate::cluster::{rebalancing, ring};
use crate::coordinator::PendingHandoff;
use crate::gc;
use crate::node::peers::calls::{CallId, Owner};
use crate::node::step::{StepContext, Work};
use crate::node::wiring::hinted_handoff::HandoffCalls;
use crate::node::wiring::rebalancing::ListedFor;
use crate::node::{Effect, Node, NodeConfig, Requester, SCRUB_BLOB};
use crate::paxos::ProposerInput;
use crate::repair::{
    Handoff, HeldData, Holding, Moved, RegionMap, Repair, RepairEffect, RepairInput, RowServer,
    ServeEffect, Shown,
};
use crate::replica::IncomingRequest;

/// The parts of the repair module, and their pending work in the store.
#[derive(Debug)]
pub(crate) struct Repairs {
    pub(crate) anti_entropy: Repair,
    pub(crate) handoff: Handoff,
    pub(crate) handoff_calls: HandoffCalls,
    pub(crate) indexes: IndexExchanges,
    /// Responds to the anti-entropy requests of other nodes, and of this one.
    server: RowServer<Requester>,
    /// The batches of transferred rows that the store is writing, each with repair's request.
    ingests: SortedMap<IngestId, RequestId>,
    /// The inputs from which the partitions of this node were last computed.
    held_by: Option<HeldBy>,
}

/// Everything that determines which partitions and keyspaces this node holds.
#[derive(Debug, PartialEq, Eq)]
struct HeldBy {
    layouts: Vec<LayoutId>,
    keyspaces: KeyspacesByClass,
    /// Partitions that have moved to other nodes, and still have rows here.
    leftovers: BTreeSet<Partition>,
}

type KeyspacesByClass = BTreeMap<ReplicationClass, BTreeSet<KeyspaceId>>;

impl Repairs {
    pub(crate) fn new(config: &NodeConfig, seed: [u8; 32]) -> Self {
        Self {
            anti_entropy: Repair::new(config.node, config.limits.repair, seed),
            handoff: Handoff::new(config.limits.handoff),
            handoff_calls: HandoffCalls::default(),
            indexes: IndexExchanges::default(),
            server: RowServer::new(xxh3_64(&seed)),
            ingests: SortedMap::new(),
            held_by: None,
        }
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.anti_entropy
            .next_deadline()
            .into_iter()
            .chain(self.server.next_deadline())
            .chain(self.indexes.check_at)
            .min()
    }
}

impl Node {
    /// Passes an input to repair, in a step of its own.
    pub(crate) fn repair(&mut self, now: Now, input: RepairInput, out: &mut Vec<Effect>) {
        let mut cx = self.begin_step(now, out);
        cx.work.extend(self.repairs.server.expire(now.instant).into_iter().map(Work::Serve));
        self.notify_repair(&mut cx, input);
        self.end_step(cx);
    }

    /// Passes an input to repair, and adds the effects to the step's queue.
    pub(crate) fn notify_repair(&mut self, cx: &mut StepContext<'_>, input: RepairInput) {
        let mut effects = Vec::new();

        // Repair slows down when clients keep the node busy, so it gets the load with each input.
        let memtables_bytes = self.replica.store().memtables_bytes();
        self.repairs.anti_entropy.note_load(cx.now.instant, self.requests_count, memtables_bytes);
        self.repairs.anti_entropy.note_replaced(self.cluster.replaced.keys().copied());
        self.repairs.anti_entropy.handle(cx.now.instant, input, &mut effects);
        cx.work.extend(effects.into_iter().map(Work::Repair));
    }

    /// Tells repair its rate limit, if that has changed. The cluster's override comes before this
    /// node's settings.
    pub(crate) fn follow_repair_rate(&mut self, now: Now, out: &mut Vec<Effect>) {
        let set = self.cluster.metadata.state().repair_rate();
        let own = self.config.limits.repair;
        let bytes = set.bytes_per_s.unwrap_or(own.bytes_per_s as u64);
        let rate = Moved { bytes, objects: set.objects_per_s.unwrap_or(own.objects_per_s as u64) };
        if rate != self.repairs.anti_entropy.rate() {
            tracing::info!(
                bytes_per_s = rate.bytes,
                objects_per_s = rate.objects,
                "repair rate limit changed"
            );
            self.repair(now, RepairInput::Rate(rate), out);
        }
    }

    /// Tells repair what this node holds, if that has changed.
    pub(crate) fn update_held_data(&mut self, now: Now, out: &mut Vec<Effect>) {
        if let Some(held) = self.held_data_if_changed() {
            self.repair(now, RepairInput::Held(held), out);
        }
    }

    /// Returns what this node holds, if that has changed since the last call.
    pub(crate) fn held_data_if_changed(&mut self) -> Option<HeldData> {
        let rings = self.cluster.rings.as_ref()?;
        let mut keyspaces = KeyspacesByClass::new();
        for info in self.cluster.metadata.keyspaces().values() {
            keyspaces.entry(info.spec.class).or_default().insert(info.id);
        }
        let held_by = HeldBy {
            layouts: rings.ids().collect(),
            keyspaces,
            leftovers: self.rebalancing.unsynced_leftovers().clone(),
        };
        if self.repairs.held_by.as_ref() == Some(&held_by) {
            return None;
        }

        // A leftover is a partition that has moved to other nodes. It is compared with its new
        // owners until they have all its rows.
        let me = self.config.node;
        let mut held = HeldData::default();
        for partition in &held_by.leftovers {
            let others: BTreeSet<NodeId> = rings.owners(*partition).into_iter().collect();
            held.partitions.insert(
                *partition,
                Holding {
                    heal_count: others.len(),
                    others,
                    is_leftover: true,
                    ..Holding::default()
                },
            );
        }

        // Add the partitions that this node owns.
        for class in held_by.keyspaces.keys() {
            for partition in
                ring::partitions(*class).filter(|partition| rings.is_owner(me, *partition))
            {
                held.partitions.insert(partition, Holding::of(rings, me, partition));
            }
        }

        let consistent =
            self.cluster.metadata.keyspaces().values().filter(|info| info.spec.kind.has_votes());
        held.consistent = consistent.map(|info| info.id).collect();
        held.keyspaces = held_by.keyspaces.clone();
        held.regions = RegionMap::of(rings, me, held.partitions.keys().copied());
        self.repairs.held_by = Some(held_by);
        Some(held)
    }

    /// Responds to a request of an anti-entropy exchange, from another node or from this node's own
    /// repair.
    pub(crate) fn on_anti_entropy_request(
        &mut self,
        cx: &mut StepContext<'_>,
        node: NodeId,
        from: Requester,
        request: RepairRequest,
    ) {
        // A node that is catching up hides its partitions from others, which would take them for
        // complete. Its own repair must see them, to find what is missing.
        let is_own = matches!(from, Requester::Repair(_));
        let view = self.rebalancing_view();
        let is_shown = |partition: &Partition| {
            is_own || self.rebalancing.may_serve_anti_entropy(&view, *partition)
        };
        let shown: BTreeSet<Partition> = if matches!(request, RepairRequest::Sizes { .. }) {
            self.repairs.anti_entropy.partitions().collect()
        } else {
            request.partitions().iter().copied().filter(is_shown).collect()
        };
        let walking = self.repairs.anti_entropy.walking(node);
        let behind = self.repairs.anti_entropy.behind();
        let shown = Shown { shown, walking, behind, is_purging: self.tombstone_gc.is_purging() };
        cx.work.extend(
            self.repairs
                .server
                .handle_request(cx.now.instant, from, request, shown)
                .into_iter()
                .map(Work::Serve),
        );
    }

    /// Performs an effect of the part of repair that responds to anti-entropy requests.
    pub(crate) fn route_serve(&mut self, cx: &mut StepContext<'_>, effect: ServeEffect<Requester>) {
        match effect {
            ServeEffect::Respond { to, response } => self.respond_to(cx, to, response),
            ServeEffect::Store(work) if self.replica.store().is_serving() => {
                self.run_store(cx.out, |store, effects| store.work_on_tree(work, effects));
            }
            ServeEffect::Store(_) => {
                cx.work.extend(self.repairs.server.failed().into_iter().map(Work::Serve))
            }
        }
    }

    /// Handles the result of the store's work.
    pub(crate) fn repair_stored(&mut self, cx: &mut StepContext<'_>, event: RepairEvent) {
        match event {
            RepairEvent::Tree { id, result } => {
                cx.work.extend(
                    self.repairs.server.on_read(cx.now.instant, id, result).map(Work::Serve),
                );
            }
            RepairEvent::Partitions { partitions } => match self.take_listed_for(cx.out) {
                Some(ListedFor::Rebalancing) => {
                    self.notify_rebalancing(
                        cx,
                        rebalancing::Input::Listed(partitions.into_keys().collect()),
                    );
                }
                Some(ListedFor::Gc) => self.listed_for_gc(cx, &partitions),
                None => {}
            },
            RepairEvent::Dropped { id, .. } => {
                self.notify_rebalancing(cx, rebalancing::Input::Dropped { id })
            }
            RepairEvent::Ingested { id } => {
                if let Some(request_id) = self.repairs.ingests.remove(&id) {
                    self.notify_repair(cx, RepairInput::Ingested { request_id });
                }
            }
            RepairEvent::Purged { partitions } => self.purged(cx, &partitions),
            RepairEvent::Verified { partition, report } => {
                if let Some(damage) = &report.first_damage {
                    tracing::error!(
                        ?partition,
                        damage,
                        "the scrub found damage (docs/runbooks/damaged-disk.md)"
                    );
                }
                self.notify_repair(cx, RepairInput::Verified { partition, report });
            }
            RepairEvent::Quarantined { partition, quarantine } => {
                tracing::error!(
                    ?partition,
                    ?quarantine,
                    "rows may be missing; repairing their ranges from other replicas (docs/runbooks/damaged-disk.md)"
                );
                self.notify_repair(cx, RepairInput::Quarantined { partition, quarantine });
            }
            RepairEvent::Usage(task) => self.on_usage_step(cx.now.instant, *task, cx.out),
            RepairEvent::Due(rows) => self.run_proposer(cx, ProposerInput::Found(*rows)),
            RepairEvent::Scanned { .. } | RepairEvent::Feed { .. } | RepairEvent::Flushed => {}
        }
    }

    /// Restarts all comparisons of Merkle trees, also those that peers drive. The store has a new
    /// incarnation, so ranges that were found equal may not be equal any more.
    pub(crate) fn restart_walks(&mut self, now: Now, out: &mut Vec<Effect>) {
        let partitions = self.repairs.anti_entropy.partitions().collect();
        self.repairs.server.lost(&partitions);
        self.repair(now, RepairInput::LostRows(partitions), out);
    }

    /// Ends the pending work in the store after it has failed.
    pub(crate) fn repair_failed(&mut self, cx: &mut StepContext<'_>) {
        let effects = self.repairs.server.failed();
        self.routing.lists.clear();
        self.notify_rebalancing(cx, rebalancing::Input::StoreFailed);
        cx.work.extend(effects.into_iter().map(Work::Serve));
        self.repairs.ingests.clear();
        self.notify_repair(cx, RepairInput::Failed);
    }

    /// Performs an effect of repair.
    pub(crate) fn route_repair(&mut self, cx: &mut StepContext<'_>, effect: RepairEffect) {
        match effect {
            RepairEffect::Request { to, request_id, deadline, request }
                if to == self.config.node =>
            {
                self.send_to_own_replica(cx, request_id, deadline, request);
            }
            RepairEffect::Request { to, request_id, deadline, request } => {
                let call = self.call_without_view(
                    deadline.since(cx.now.instant),
                    self.with_refill_count(request),
                );
                let request = CallId { owner: Owner::Repair, number: request_id.0 }.into();
                cx.out.push(Effect::Call { to, request, call });
            }
            RepairEffect::Ingest { request_id, rows } => self.ingest(cx, request_id, rows),
            RepairEffect::Heal { request_id, key, object } => {
                self.run_replica(cx, |replica, effects| {
                    replica.heal(Requester::Repair(request_id), &key, &object, effects);
                });
            }
            RepairEffect::Verify(step) => {
                self.run_store(cx.out, |store, effects| store.verify(step, effects));
            }
            RepairEffect::StoreScrubPosition(position) => {
                _ = self.write_blob(SCRUB_BLOB, position, cx.out)
            }
            RepairEffect::Release { partition, rest } => {
                self.run_store(cx.out, |store, effects| store.release(partition, rest, effects));
            }
            RepairEffect::Refill(partitions) => self.refill(cx, &partitions),
            RepairEffect::Pulled { partition, from } => {
                tracing::debug!(?partition, %from, "pulled a partition");
                self.notify_rebalancing(cx, rebalancing::Input::Pulled { partition, from });
            }
            // Index repair, tombstone GC and rebalancing all wait for replicas to become equal.
            RepairEffect::Equal { partition, with } => {
                if self.repairs.indexes.exchanged(partition, with) {
                    self.repair_indexes(cx);
                }
                self.notify_gc(cx, gc::Input::Equal { partition, with });
                self.notify_rebalancing(cx, rebalancing::Input::Equal { partition, with });
            }
            RepairEffect::HandedOver { partition, with } => {
                self.notify_rebalancing(cx, rebalancing::Input::Equal { partition, with })
            }
            RepairEffect::PassOn { partition, by, target } => {
                self.on_pending_handoff(cx, PendingHandoff { target, partition, by, lsn: None });
            }
            RepairEffect::NotPulled { partition, from } => {
                self.notify_rebalancing(cx, rebalancing::Input::NotPulled { partition, from })
            }
        }
    }

    /// Passes a request of repair to this node's own replica. It is served even if the replica is
    /// incomplete, because repair looks for what is missing.
    fn send_to_own_replica(
        &mut self,
        cx: &mut StepContext<'_>,
        request_id: RequestId,
        deadline: Instant,
        request: PeerRequest,
    ) {
        let from = Requester::Repair(request_id);
        let request = match request {
            PeerRequest::Replica(request) => request,
            PeerRequest::Repair(request) => {
                return self.on_anti_entropy_request(cx, self.config.node, from, request);
            }
            // Repair asks about data only.
            PeerRequest::Node(_) => return,
        };
        match self.partition_of(&request) {
            Ok(partition) => {
                self.send_to_replica(
                    cx,
                    IncomingRequest::new(from, deadline, partition, None, request),
                );
            }
            Err(why) => {
                let response = PeerResponse::Refused(why);
                self.notify_repair(cx, RepairInput::Response { request_id, response });
            }
        }
    }

    /// Writes a batch of transferred rows to the store.
    fn ingest(
        &mut self,
        cx: &mut StepContext<'_>,
        request_id: RequestId,
        rows: Vec<(RowKey, Bytes)>,
    ) {
        match self.replica.ingest(rows) {
            Ok(id) => {
                cx.store(self.replica.store_effects());
                self.repairs.ingests.insert(id, request_id);
            }
            Err(why) => self.notify_repair(
                cx,
                RepairInput::Response { request_id, response: PeerResponse::Refused(why) },
            ),
        }
    }

    /// Records that this store has lost rows of these partitions.
    ///
    /// Their refill counts rise, so that coordinators stop counting the acks from before the loss.
    /// The replica also writes under new actors there: it could otherwise reuse a dot of a write
    /// that it has lost.
    pub(crate) fn refill(&mut self, cx: &mut StepContext<'_>, partitions: &BTreeSet<Partition>) {
        self.repairs.server.lost(partitions);
        self.notify_repair(cx, RepairInput::LostRows(partitions.clone()));
        self.notify_gc(cx, gc::Input::Lost(partitions.clone()));
        let me = self.config.node;
        let incarnation = self.incarnation();
        let generation =
            self.cluster.metadata.store_generation().map_or(0, |store| store.generation);

        for partition in partitions {
            self.replica.note_loss(*partition);
            let RefillCount(count) = self.replica.refills().count(me, *partition, incarnation);
            let store = StoreGeneration { generation, incarnation, refill: RefillCount(count + 1) };
            self.replica.note_store_generation(me, *partition, store);
        }
        cx.store(self.replica.store_effects());
    }
}
