//! Connects repair (`crate::repair`) with this node's stores and with other nodes.
//!
//! Shape: requests from this node's own repair are served with what its stores contain, complete or not,
//! because repair looks for what is missing. Requests from other nodes are served only for the partitions
//! that `Rebalancing::may_serve_anti_entropy` allows. Some responses need a flush first; this file notes which requests
//! wait for which cells.
//! Invariants: a request of repair names no view. A loss of rows is noted durably, with the dot floor, before
//! the rows are healed.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use shoal_protocol::id::{
    KeyspaceId, LayoutId, Lsn, NodeId, PARTITIONS_COUNT, Partition, RefillCount, ReplicationClass, RequestId,
};
use shoal_protocol::object::Object;
use shoal_protocol::peer::{PeerRequest, PeerResponse, StoreGeneration};
use shoal_protocol::repair::RepairRequest;
use shoal_protocol::time::{Instant, Now};
use shoal_storage::{CellId, IngestId, KeysId, KeysRequest, RepairEvent, RowKey, StoreEffect};

use super::calls::{CallId, Owner};
use super::hinted_handoff::HandoffCalls;
use super::rebalancing::ListedFor;
use super::work::{StepContext, Work};
use super::{Effect, Node, NodeConfig, Requester, SCRUB_BLOB};
use crate::cluster::rebalancing;
use crate::gc;
use crate::repair::{
    Handoff, HeldData, Holding, KEYS_BYTES_MAX, QueryId, Repair, RepairEffect, RepairInput, RowServer, ServeEffect,
    Shown,
};
use crate::replica::{DotFloor, IncomingRequest};

/// The parts of the repair module, and their pending work in the cells.
#[derive(Debug)]
pub(super) struct Repairs {
    pub(super) anti_entropy: Repair,
    pub(super) handoff: Handoff,
    pub(super) handoff_calls: HandoffCalls,
    server: RowServer<Requester>,
    /// Requests that wait for flushes, each with the lsn up to which the cells must flush.
    flushes: BTreeMap<QueryId, BTreeMap<CellId, Lsn>>,
    ingests: BTreeMap<(CellId, IngestId), RequestId>,
    /// The inputs from which the partitions of this node were last computed.
    held_by: Option<HeldBy>,
}

/// Everything that determines which partitions and keyspaces this node holds.
#[derive(Debug, PartialEq, Eq)]
struct HeldBy {
    layouts: Vec<LayoutId>,
    keyspaces: KeyspacesByClass,
    /// Partitions that were given away and still have rows here.
    leftovers: BTreeSet<Partition>,
}

type KeyspacesByClass = BTreeMap<ReplicationClass, BTreeSet<KeyspaceId>>;

impl Repairs {
    pub(super) fn new(config: &NodeConfig, cells_count: usize, seed: [u8; 32]) -> Self {
        Self {
            anti_entropy: Repair::new(config.node, config.limits.repair, seed),
            handoff: Handoff::new(config.limits.handoff),
            handoff_calls: HandoffCalls::default(),
            server: RowServer::new(u8::try_from(cells_count).unwrap_or(u8::MAX)),
            flushes: BTreeMap::new(),
            ingests: BTreeMap::new(),
            held_by: None,
        }
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.anti_entropy.next_deadline()
    }
}

impl Node {
    /// Passes an input to repair, and carries out the effects.
    pub(super) fn repair(&mut self, now: Now, input: RepairInput, out: &mut Vec<Effect>) {
        let mut cx = self.begin_step(now, out);
        self.notify_repair(&mut cx, input);
        self.route(cx);
    }

    /// Passes an input to repair, and adds the effects to the step's queue.
    pub(super) fn notify_repair(&mut self, cx: &mut StepContext<'_>, input: RepairInput) {
        let mut effects = Vec::new();
        let requests_count = self.workers.iter().map(|(_, worker)| worker.requests_count).sum();
        self.repairs.anti_entropy.count_requests(cx.now.instant, requests_count);
        self.repairs.anti_entropy.handle(cx.now.instant, input, &mut effects);
        cx.work.extend(effects.into_iter().map(Work::Repair));
    }

    /// Tells repair what this node holds, if that has changed.
    pub(super) fn hold(&mut self, now: Now, out: &mut Vec<Effect>) {
        if let Some(held) = self.newly_held() {
            self.repair(now, RepairInput::Held(held), out);
        }
    }

    /// Returns what this node holds, if that has changed since the last call.
    pub(super) fn newly_held(&mut self) -> Option<HeldData> {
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

        let me = self.config.node;
        let mut held = HeldData::default();
        for partition in &held_by.leftovers {
            let others: BTreeSet<NodeId> = rings.owners(*partition).into_iter().collect();
            held.partitions.insert(*partition, Holding { heal_count: others.len(), others, is_leftover: true });
        }
        for class in held_by.keyspaces.keys() {
            for index in 0..PARTITIONS_COUNT {
                let partition = Partition { class: *class, index };
                let owners = rings.owners(partition);
                if !owners.contains(&me) {
                    continue;
                }
                let others: BTreeSet<NodeId> = owners.into_iter().filter(|node| *node != me).collect();
                // During rebalancing it is not certain which holders are complete, so all of them are asked.
                let few = rings.target().numbers(*class).pulls_of_others();
                let heal_count = if rings.older().is_empty() { few } else { others.len() };
                held.partitions.insert(partition, Holding { others, heal_count, is_leftover: false });
            }
        }

        let consistent = self.cluster.metadata.keyspaces().values().filter(|info| info.spec.is_consistent());
        held.consistent = consistent.map(|info| info.id).collect();
        held.keyspaces = held_by.keyspaces.clone();
        self.repairs.held_by = Some(held_by);
        Some(held)
    }

    /// Responds to a request of an anti-entropy exchange, from another node or from this node's own repair.
    pub(super) fn on_anti_entropy_request(
        &mut self,
        cx: &mut StepContext<'_>,
        from: Requester,
        request: RepairRequest,
    ) {
        let is_own = matches!(from, Requester::Repair(_));
        let view = self.rebalancing_view();
        let is_shown = |partition: &Partition| {
            is_own
                || self.rebalancing.may_serve_anti_entropy(&view, *partition)
                    && !self.tombstone_gc.is_behind(*partition)
        };
        let shown: BTreeSet<Partition> = if request == RepairRequest::Sizes {
            self.repairs.anti_entropy.partitions().collect()
        } else {
            request.partitions().iter().copied().filter(is_shown).collect()
        };
        let complete = shown.intersection(self.tombstone_gc.complete()).copied().collect();
        let mut effects = Vec::new();
        self.repairs.server.handle_request(from, request, Shown { shown, complete }, &mut effects);
        cx.work.extend(effects.into_iter().map(Work::Serve));
    }

    pub(super) fn route_serve(&mut self, cx: &mut StepContext<'_>, effect: ServeEffect<Requester>) {
        let mut effects = Vec::new();
        let cell = match effect {
            ServeEffect::Respond { to, response } => return self.respond_to(cx, to, response),
            ServeEffect::Flush { query_id, partitions } => return self.flush_for(cx, query_id, &partitions),
            ServeEffect::List(cell) => return self.list_partitions_of(cell, ListedFor::Repair, cx.out),
            ServeEffect::Digests(partition) => {
                let (cell, replica) = self.cells.of(partition);
                replica.store().read_digests(partition, &mut effects);
                cell
            }
            ServeEffect::LostRows(_) => return,
            ServeEffect::Keys { query_id, partition, buckets, after, paging } => {
                let (cell, replica) = self.cells.of(partition);
                let id = KeysId(query_id);
                let request = KeysRequest { id, partition, buckets, after, paging, bytes_max: KEYS_BYTES_MAX };
                replica.store().list_keys(request, &mut effects);
                cell
            }
        };
        self.perform_stores(cx, cell, effects);
    }

    /// Passes effects to the store of a cell. If the store has failed, refuses the requests that wait for
    /// it.
    fn perform_stores(&mut self, cx: &mut StepContext<'_>, cell: CellId, effects: Vec<StoreEffect>) {
        if self.cells.get(cell).store().is_serving() {
            cx.store(cell, effects);
        } else {
            let mut refusals = Vec::new();
            self.repairs.server.failed(cell, &mut refusals);
            cx.work.extend(refusals.into_iter().map(Work::Serve));
        }
    }

    /// Flushes these partitions, because the response to a request is read from the rows.
    fn flush_for(&mut self, cx: &mut StepContext<'_>, query_id: QueryId, partitions: &[Partition]) {
        let mut waits = BTreeMap::new();
        for partition in partitions {
            let (cell, replica) = self.cells.of(*partition);
            if waits.contains_key(&cell) || !replica.store().holds_unflushed(*partition) {
                continue;
            }
            let mut effects = Vec::new();
            waits.insert(cell, replica.store_mut().flush_all(&mut effects));
            self.perform_stores(cx, cell, effects);
        }
        self.repairs.flushes.insert(query_id, waits);
        self.finish_flushes(cx);
    }

    /// Continues the requests that have got all their flushes.
    fn finish_flushes(&mut self, cx: &mut StepContext<'_>) {
        let cells = &self.cells;
        let is_done = |waits: &BTreeMap<CellId, Lsn>| {
            waits.iter().all(|(cell, lsn)| *lsn <= cells.get(*cell).store().flushed_through())
        };
        let done = self.repairs.flushes.extract_if(.., |_, waits| is_done(waits));
        let done: Vec<QueryId> = done.map(|(query_id, _)| query_id).collect();
        let mut effects = Vec::new();
        for query_id in done {
            self.repairs.server.flushed(query_id, &mut effects);
        }
        cx.work.extend(effects.into_iter().map(Work::Serve));
    }

    /// Handles the result of a store's work.
    pub(super) fn repair_stored(&mut self, cx: &mut StepContext<'_>, cell: CellId, event: RepairEvent) {
        let server = &mut self.repairs.server;
        let mut effects = Vec::new();
        match event {
            RepairEvent::Digests { partition, digests } => server.digests_read(partition, &digests, &mut effects),
            RepairEvent::Partitions { partitions } => match self.take_listed_for(cell, cx.out) {
                Some(ListedFor::Rebalancing) => {
                    self.notify_rebalancing(cx, rebalancing::Input::Listed(partitions.into_keys().collect()));
                }
                Some(ListedFor::Gc) => self.listed_at_horizon(cx, cell, &partitions),
                Some(ListedFor::Repair) | None => self.repairs.server.listed(cell, partitions, &mut effects),
            },
            RepairEvent::Keys { id, keys } => server.keys_read(id.0, keys, &mut effects),
            RepairEvent::Dropped { id, partition } => {
                server.changed(cell, Some(partition));
                self.notify_rebalancing(cx, rebalancing::Input::Dropped { cell, id });
            }
            RepairEvent::Flushed => {
                server.changed(cell, None);
                self.finish_flushes(cx);
            }
            RepairEvent::Ingested { id, partitions } => {
                partitions.into_iter().for_each(|partition| server.changed(cell, Some(partition)));
                if let Some(request_id) = self.repairs.ingests.remove(&(cell, id)) {
                    self.notify_repair(cx, RepairInput::Ingested { request_id });
                }
            }
            RepairEvent::Purged { partitions } => {
                partitions.iter().for_each(|partition| server.changed(cell, Some(*partition)));
                self.purged(cx, cell, &partitions);
            }
            RepairEvent::Verified { partition, report } => {
                if let Some(damage) = &report.first_damage {
                    tracing::error!(?partition, damage, "the scrub found damage");
                }
                self.notify_repair(cx, RepairInput::Verified { partition, report });
            }
            RepairEvent::Quarantined { partition, quarantine } => {
                tracing::error!(?partition, ?quarantine, "rows may be missing: restoring their ranges");
                self.notify_repair(cx, RepairInput::Quarantined { partition, quarantine });
            }
            RepairEvent::Locks(locks) => self.found_locks(cx, cell, locks),
            RepairEvent::Scanned { .. } | RepairEvent::Feed { .. } => {}
        }
        cx.work.extend(effects.into_iter().map(Work::Serve));
    }

    /// Ends the pending work in a cell after its storage has failed.
    pub(super) fn repair_failed(&mut self, cx: &mut StepContext<'_>, cell: CellId) {
        let mut effects = Vec::new();
        self.repairs.server.failed(cell, &mut effects);
        self.routing.lists.clear(cell);
        self.notify_rebalancing(cx, rebalancing::Input::StoreFailed(cell));
        cx.work.extend(effects.into_iter().map(Work::Serve));
        self.repairs.flushes.retain(|_, waits| !waits.contains_key(&cell));
        self.repairs.ingests.retain(|(of, _), _| *of != cell);
        self.notify_repair(cx, RepairInput::Failed);
    }

    pub(super) fn route_repair(&mut self, cx: &mut StepContext<'_>, effect: RepairEffect) {
        match effect {
            RepairEffect::Request { to, request_id, deadline, request } if to == self.config.node => {
                self.send_to_own_replica(cx, request_id, deadline, request);
            }
            RepairEffect::Request { to, request_id, deadline, request } => {
                let call = self.without_view(deadline.since(cx.now.instant), self.naming_loss(request));
                let request = CallId { owner: Owner::Repair, number: request_id.0 }.into();
                cx.out.push(Effect::Call { to, request, call });
            }
            RepairEffect::Ingest { request_id, partition, rows } => self.ingest(cx, request_id, partition, rows),
            RepairEffect::Heal { request_id, key, object } => {
                let (cell, _) = self.cells.of(key.partition());
                self.run_cell(cx, cell, |replica, effects| {
                    replica.heal(Requester::Repair(request_id), &key, &object, effects);
                });
            }
            RepairEffect::Verify(step) => {
                let mut effects = Vec::new();
                let (cell, replica) = self.cells.of(step.partition);
                replica.store().verify(step, &mut effects);
                cx.store(cell, effects);
            }
            RepairEffect::StoreScrubPosition(position) => _ = self.cells.persist(SCRUB_BLOB, position, cx.out),
            RepairEffect::Release { partition, rest } => {
                let mut effects = Vec::new();
                let (cell, replica) = self.cells.of(partition);
                replica.store_mut().release(partition, rest, &mut effects);
                cx.store(cell, effects);
            }
            RepairEffect::Refill(partitions) => self.refill(cx, &partitions),
            RepairEffect::Pulled { partition, from } => {
                tracing::debug!(?partition, %from, "a partition was pulled");
                self.notify_rebalancing(cx, rebalancing::Input::Pulled { partition, from });
            }
            RepairEffect::Equal { partition, with, is_complete } => {
                self.notify_gc(cx, gc::Input::Equal { partition, with, is_complete });
                self.notify_rebalancing(cx, rebalancing::Input::Equal { partition, with });
            }
            RepairEffect::NoSource(refusal) => self.notify_gc(cx, gc::Input::NoSource(refusal)),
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
            PeerRequest::Repair(request) => return self.on_anti_entropy_request(cx, from, request),
            // Repair asks about data only.
            PeerRequest::Node(_) => return,
        };
        match self.partition_of(&request) {
            Ok(partition) => {
                self.send_to_cell(cx, IncomingRequest { from, deadline, partition, principal: None, request });
            }
            Err(why) => {
                let response = PeerResponse::Refused(why);
                self.notify_repair(cx, RepairInput::Response { request_id, response });
            }
        }
    }

    fn ingest(
        &mut self,
        cx: &mut StepContext<'_>,
        request_id: RequestId,
        partition: Partition,
        mut rows: Vec<(RowKey, Bytes)>,
    ) {
        let mut effects = Vec::new();
        let (cell, replica) = self.cells.of(partition);
        if replica.salvage.guards(partition) {
            // An ingest saves nothing. The exchange that follows each stream merges these rows one by one.
            rows.retain(|(_, bytes)| Object::decode_shared(bytes).is_ok_and(|row| row.purged_through().is_none()));
            if rows.is_empty() {
                return self.notify_repair(cx, RepairInput::Ingested { request_id });
            }
        }
        let Some(id) = replica.store_mut().ingest(rows, &mut effects) else {
            return self.notify_repair(cx, RepairInput::Failed);
        };
        self.repairs.ingests.insert((cell, id), request_id);
        cx.store(cell, effects);
    }

    /// Notes that rows of these partitions are lost. A higher refill count makes earlier acks void, and a dot
    /// floor keeps the store from continuing dots from before the loss.
    pub(super) fn refill(&mut self, cx: &mut StepContext<'_>, partitions: &BTreeSet<Partition>) {
        self.notify_gc(cx, gc::Input::Lost(partitions.clone()));
        let me = self.config.node;
        let incarnation = self.cells.incarnation();
        let generation = self.cluster.metadata.store_generation().map_or(0, |store| store.generation);

        for partition in partitions {
            let (cell, replica) = self.cells.of(*partition);
            let next = replica.store().next_dot();
            let floor = DotFloor { incarnation: next.actor, n: next.n };
            replica.note_floor(*partition, floor);
            let home = self.cells.get_mut(CellId::HOME);
            if !cell.is_home() {
                home.note_floor(*partition, floor);
            }
            let RefillCount(count) = home.refills().count(me, *partition, incarnation);
            let store = StoreGeneration { generation, incarnation, refill: RefillCount(count + 1) };
            home.note_store_generation(me, *partition, store);
        }
        cx.store(CellId::HOME, self.cells.get_mut(CellId::HOME).store_effects());
    }
}
