//! Connects hinted handoff (`repair::Handoff`) with this node's store and with other nodes.
//!
//! A primary that has missed a write gets it later in one of two ways:
//!
//! - From a *hint*: a copy of the write that a fallback has stored for it (Dynamo §4.6).
//!   `check_store_hint` decides whether this node accepts one.
//! - From another primary, which has the write in its own rows. That node only notes a *pending
//!   handoff*, and later delivers the keys that its change feed lists. If the coordinator is not
//!   that node, it sends it a *notice*.
//!
//! `Handoff` decides what to deliver and when. This file performs its reads and deliveries, and
//! adds what only the node knows: which nodes can be reached, which hold a partition now, and which
//! keyspaces were dropped.
//!
//! Invariants: a hint can be refused before it is stored, but not afterwards, because its ack has
//! counted towards a quorum. A node can keep hints for partitions that it does not hold.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use shoal_protocol::error::RequestError;
use shoal_protocol::id::{Lsn, NodeId, Partition, RequestId, Tenant};
use shoal_protocol::member::Presence;
use shoal_protocol::object::{Digest, Object};
use shoal_protocol::peer::{
    ApplyCause, NodeRequest, PeerCall, PeerRequest, PeerResponse, Refusal, ReplicaRequest,
};
use shoal_protocol::sorted::SortedMap;
use shoal_protocol::time::{Instant, Now};
use shoal_storage::{
    DiskSpace, DropId, FeedContent, FeedId, FeedRequest, HintGroup, HintKey, RepairEvent, RowKey,
    ScanId, ScanPage, data_partition, hint_partition,
};

use crate::coordinator::PendingHandoff;
use crate::decommission::{self, Receivers};
use crate::node::peers::calls::{Owner, ReceivedResponse};
use crate::node::step::StepContext;
use crate::node::{Effect, Node, Requester};
use crate::repair::{
    DeliveryId, DeliveryOutcome, HandoffEffect, HandoffNotice, HandoffRow, HintsPage, JobId,
    Notices, RepairInput,
};

/// The requests of handoff that wait for a response.
#[derive(Debug, Default)]
pub(crate) struct HandoffCalls {
    feeds: SortedMap<FeedId, JobId>,
    /// Each with the last lsn of the store when the scan began.
    scans: SortedMap<ScanId, (JobId, Lsn)>,
    drops: SortedMap<DropId, JobId>,
    deliveries: SortedMap<RequestId, (DeliveryId, NodeId)>,
    /// The search for stored hints, after the store was opened.
    search: Option<ScanId>,
    notices: Notices,
    /// Pending handoffs that were dropped because their target, or this node, is catching up.
    left_to_repair: BTreeMap<NodeId, BTreeSet<Partition>>,
}

impl HandoffCalls {
    /// Returns whether the search for stored hints is still running.
    pub(crate) fn is_searching(&self) -> bool {
        self.search.is_some()
    }
}

impl Node {
    /// Notes a write that a primary did not acknowledge. If another node has to deliver it, that
    /// node is notified later.
    pub(crate) fn on_pending_handoff(&mut self, cx: &mut StepContext<'_>, handoff: PendingHandoff) {
        let PendingHandoff { target, partition, by, lsn } = handoff;
        if !self.cluster.rings.as_ref().is_some_and(|rings| rings.is_owner(target, partition)) {
            return;
        }

        // The delivery must include the write at `lsn`, so it begins after the position before it.
        let after = lsn.map(|lsn| Lsn(lsn.0.saturating_sub(1)));
        if by == self.config.node {
            self.note_pending_handoffs(cx, target, partition, after);
        } else {
            let notice = HandoffNotice { by, target, partition };
            self.repairs.handoff_calls.notices.add(cx.now.instant, notice, after);
        }
    }

    /// Notes that `target` may lack the writes that this node has stored in a partition after a
    /// position of its log.
    fn note_pending_handoffs(
        &mut self,
        cx: &mut StepContext<'_>,
        target: NodeId,
        partition: Partition,
        after: Option<Lsn>,
    ) {
        if let Some(after) = after
            && !self.repairs.anti_entropy.is_in_other_set(partition, target)
        {
            self.repairs.handoff.note_pending_handoff(cx.now.instant, target, partition, after);
            return;
        }

        // Without a position the writes cannot be listed, so anti-entropy must find them. It is
        // also the better way to another region, which would otherwise get each write from every
        // replica here, and its own writes back.
        let partitions = BTreeSet::from([partition]);
        self.notify_repair(cx, RepairInput::Lost { peer: target, partitions });
    }

    /// Returns the number of notices of pending handoffs that other nodes have not confirmed.
    pub(crate) fn unconfirmed_notices_count(&self) -> usize {
        self.repairs.handoff_calls.notices.count()
    }

    /// Drops the pending handoffs of nodes that no longer hold the partition.
    pub(crate) fn prune_pending_handoffs(&mut self) {
        let Some(rings) = &self.cluster.rings else { return };
        // They stay noted if this node no longer holds the partition itself: it may be the only one
        // that has them.
        self.repairs
            .handoff
            .retain_pending_handoffs(|target, partition| rings.is_owner(target, partition));
        self.repairs
            .handoff_calls
            .notices
            .retain(|node, partition| rings.is_owner(node, partition));
    }

    /// Handles another node's notice that this node has writes which `target` missed.
    pub(crate) fn on_handoff_notice(
        &mut self,
        cx: &mut StepContext<'_>,
        target: NodeId,
        partition: Partition,
        after: Option<Lsn>,
    ) -> PeerResponse {
        let holds =
            |node| self.cluster.rings.as_ref().is_some_and(|rings| rings.is_owner(node, partition));
        if !holds(self.config.node) || !holds(target) {
            return PeerResponse::Refused(Refusal::NotReplica);
        }
        self.note_pending_handoffs(cx, target, partition, after);
        PeerResponse::HandoffNoted
    }

    /// Checks that this node can keep a hint, and counts it against the space for hints. Returns
    /// the partition in which to store it.
    ///
    /// `tenant` is the client whose write it is. A hint without one was accepted earlier by a node
    /// that now drains or leaves, and passes it on.
    pub(crate) fn check_store_hint(
        &mut self,
        cx: &mut StepContext<'_>,
        key: HintKey<'_>,
        delta: &Bytes,
        tenant: Option<Tenant>,
    ) -> Result<Partition, Refusal> {
        let HintKey { target, place } = key;
        let class = self.class_of(place.keyspace)?;

        // A client's hint belongs to a sloppy write, which may use a directory that is not
        // confirmed. A hint that is passed on may not.
        let is_usable =
            self.directory_check.is_confirmed() || (tenant.is_some() && self.serves_relaxed());
        if !is_usable {
            return Err(Refusal::NotSynced);
        }

        // A node that is about to stop, or to give up its files, could not deliver the hint.
        if self.presence() != Presence::Stays || self.tombstone_gc.is_outdated() {
            return Err(Refusal::NotReplica);
        }

        let partition = hint_partition(place.partition(class));
        if !self.replica.store().is_serving() {
            return Err(Refusal::Storage);
        }
        if self.replica.store().free_space() >= DiskSpace::Low {
            return Err(Refusal::Full);
        }

        // Primaries refuse writes to objects above the limit, but none has checked this write.
        // Without a limit here, a hint could become too large for a message, and could never be
        // delivered.
        let key = key.row_key(partition);
        let mut stored_bytes = None;
        self.run_replica(cx, |replica, _| stored_bytes = replica.object_weight(&key));
        let keys = self.cluster.metadata.keys().ok_or(Refusal::NotSynced)?;
        let digest = Digest::of_encoded(&keys.digest, place, &[]);
        let stored_bytes =
            stored_bytes.unwrap_or_else(|| self.repairs.handoff.hint_bytes_at_most(digest));
        // The size of the delta is only checked for a client. One that is passed on may have grown
        // by merging, and must not be lost.
        let bytes_max = self.config.limits.objects.object_bytes_max;
        if stored_bytes >= bytes_max || tenant.is_some() && delta.len() > bytes_max {
            return Err(Refusal::Full);
        }

        let bytes = hint_bytes(&key, delta);
        if self.repairs.handoff.admit(cx.now.instant, (target, partition), tenant, bytes) {
            self.repairs.handoff.note_hint_bytes(digest, delta.len());
            Ok(partition)
        } else {
            Err(Refusal::Full)
        }
    }

    /// Tells handoff that a hint is in the store, and can be delivered.
    pub(crate) fn hint_stored(&mut self, now: Instant, key: &RowKey) {
        let HintGroup { target, partition } = HintGroup::of(key);
        self.repairs.handoff.stored(now, target, partition, hint_bytes(key, &[]));
    }

    /// Searches the store for the hints that it contains, page by page.
    pub(crate) fn search_hints(&mut self, after: Option<&RowKey>, out: &mut Vec<Effect>) {
        let id = self.run_store(out, |store, effects| store.scan_hints(after, effects));
        self.repairs.handoff_calls.search = Some(id);
    }

    /// Ends the jobs of the store and searches it for hints again, because it was reopened or has
    /// lost hints.
    pub(crate) fn restart_handoff(&mut self, now: Now, out: &mut Vec<Effect>) {
        let calls = &mut self.repairs.handoff_calls;
        calls.feeds.clear();
        calls.scans.clear();
        calls.drops.clear();

        self.repairs.handoff.reopened(now.instant);
        self.search_hints(None, out);
    }

    /// Passes the result of a read or a deletion in the store to the handoff job that asked for it.
    pub(crate) fn handoff_stored(&mut self, cx: &mut StepContext<'_>, event: RepairEvent) {
        let mut effects = Vec::new();
        match event {
            RepairEvent::Feed { id, page } => {
                if let Some(job) = self.repairs.handoff_calls.feeds.remove(&id) {
                    self.repairs.handoff.feed_read(cx.now.instant, job, page, &mut effects);
                }
            }
            RepairEvent::Scanned { id, page } if self.repairs.handoff_calls.search == Some(id) => {
                self.found_hints(cx.now, &page, cx.out);
            }
            RepairEvent::Scanned { id, page } => {
                if let Some((job, at)) = self.repairs.handoff_calls.scans.remove(&id) {
                    let page = self.hints_page(page, at);
                    self.repairs.handoff.hints_read(cx.now.instant, job, page, &mut effects);
                }
            }
            RepairEvent::Dropped { id, partition } => {
                if let Some(job) = self.repairs.handoff_calls.drops.remove(&id) {
                    self.repairs.handoff.dropped(cx.now.instant, job);
                    self.notify_decommission(cx, decommission::Input::Changed);
                }
                // Rebalancing deletes rows, too, so the event may belong to it.
                self.repair_stored(cx, RepairEvent::Dropped { id, partition });
            }
            RepairEvent::Tree { .. }
            | RepairEvent::Partitions { .. }
            | RepairEvent::Flushed
            | RepairEvent::Ingested { .. }
            | RepairEvent::Purged { .. }
            | RepairEvent::Due(_)
            | RepairEvent::Usage(_)
            | RepairEvent::Quarantined { .. }
            | RepairEvent::Verified { .. } => {}
        }
        self.perform_handoff(cx, effects);
    }

    /// Handles the response to a request of handoff.
    pub(crate) fn on_handoff_response(
        &mut self,
        now: Now,
        received: ReceivedResponse,
        out: &mut Vec<Effect>,
    ) {
        let ReceivedResponse { from, request, response } = received;

        // The request was either a notice or a delivery. A notice is also done if its receiver no
        // longer holds the partition.
        let is_confirmed = matches!(
            response,
            PeerResponse::HandoffNoted | PeerResponse::Refused(Refusal::NotReplica)
        );
        self.repairs.handoff_calls.notices.on_response(now.instant, from, request, is_confirmed);

        // Otherwise it was a delivery, unless that has been given up.
        let Some((id, _)) = self
            .repairs
            .handoff_calls
            .deliveries
            .get(&request)
            .filter(|(_, to)| *to == from)
            .copied()
        else {
            return;
        };
        self.repairs.handoff_calls.deliveries.remove(&request);
        let mut cx = self.begin_step(now, out);
        self.handoff_delivered(&mut cx, id, &response);
        self.end_step(cx);
    }

    /// Notes that a delivery is still on its way.
    pub(crate) fn on_handoff_progress(&mut self, now: Instant, request: RequestId) {
        if let Some((id, _)) = self.repairs.handoff_calls.deliveries.get(&request) {
            self.repairs.handoff.in_progress(now, *id);
        }
    }

    /// Handles the response to a delivered object. It can come from this node's own replica.
    pub(crate) fn handoff_delivered(
        &mut self,
        cx: &mut StepContext<'_>,
        id: DeliveryId,
        response: &PeerResponse,
    ) {
        let gone =
            |why: &Refusal| matches!(why, Refusal::Request(RequestError::KeyspaceGone { .. }));
        let outcome = if matches!(response, PeerResponse::Applied(_)) {
            DeliveryOutcome::Taken
        } else if matches!(response, PeerResponse::Refused(why) if gone(why)) {
            // The keyspace was dropped, so the write needs no delivery any more.
            DeliveryOutcome::Void
        } else {
            DeliveryOutcome::Failed
        };
        let mut effects = Vec::new();
        self.repairs.handoff.given(cx.now.instant, id, outcome, &mut effects);
        self.perform_handoff(cx, effects);
    }

    /// Gives up the requests to a node that cannot be reached any more.
    pub(crate) fn handoff_lost(&mut self, now: Now, node: NodeId, out: &mut Vec<Effect>) {
        let calls = &mut self.repairs.handoff_calls;
        calls.deliveries.retain(|_, (_, to)| *to != node);
        calls.notices.peer_lost(now.instant, node);
        self.advance_handoff(now, out);
    }

    /// Updates which nodes can be reached, and starts the work that is due.
    pub(crate) fn advance_handoff(&mut self, now: Now, out: &mut Vec<Effect>) {
        self.leave_to_repair(now, out);
        let mut reachable = self.cluster.peers.alive.clone();
        if let Some(rings) = &self.cluster.rings {
            // A node that is in no layout may not return for its hints. Counting it as reachable
            // starts their delivery, and they go to the present holders.
            let is_gone = |node: &NodeId| !rings.lists(*node);
            reachable.extend(self.repairs.handoff.hint_targets().into_iter().filter(is_gone));
        }
        self.repairs.handoff.reach(now.instant, reachable);
        let mut effects = Vec::new();
        self.repairs.handoff.tick(now.instant, &mut effects);
        self.send_notices(now.instant, out);
        let mut cx = self.begin_step(now, out);
        self.perform_handoff(&mut cx, effects);
        self.end_step(cx);
    }

    /// Drops the pending handoffs to and from a node that is catching up, and runs anti-entropy on
    /// their partitions when it has finished. Such a node pulls these writes anyway, and its own
    /// change feed is full of what it has pulled.
    fn leave_to_repair(&mut self, now: Now, out: &mut Vec<Effect>) {
        let replaced = &self.cluster.replaced;
        let left = &mut self.repairs.handoff_calls.left_to_repair;
        let waits =
            |target| replaced.contains_key(&target) || replaced.contains_key(&self.config.node);
        if !replaced.is_empty() {
            self.repairs.handoff.retain_pending_handoffs(|target, partition| {
                if waits(target) {
                    left.entry(target).or_default().insert(partition);
                }
                !waits(target)
            });
        }

        // Hand the partitions of nodes that have caught up to anti-entropy.
        for (peer, partitions) in
            left.extract_if(.., |target, _| !waits(*target)).collect::<Vec<_>>()
        {
            self.repair(now, RepairInput::Lost { peer, partitions }, out);
        }
    }

    pub(crate) fn handoff_deadline(&self) -> Option<Instant> {
        self.repairs
            .handoff
            .next_deadline()
            .into_iter()
            .chain(self.repairs.handoff_calls.notices.next_deadline())
            .min()
    }

    /// Sends the notices of pending handoffs that are due.
    fn send_notices(&mut self, now: Instant, out: &mut Vec<Effect>) {
        self.repairs.handoff_calls.notices.send_due(
            now,
            &self.cluster.peers.alive,
            |notice, after| {
                let HandoffNotice { by, target, partition } = notice;
                let id = self.routing.calls.fresh(Owner::Handoff);
                let request =
                    PeerRequest::Node(NodeRequest::NoteHandoff { target, partition, after });
                out.push(Effect::Call {
                    to: by,
                    request: id,
                    call: PeerCall::new(DELIVERY_DEADLINE, None, request),
                });
                id
            },
        );
    }

    /// Performs the effects of `Handoff`.
    fn perform_handoff(&mut self, cx: &mut StepContext<'_>, effects: Vec<HandoffEffect>) {
        for effect in effects {
            match effect {
                HandoffEffect::ReadFeed { job, partition, after } => {
                    self.read_feed(cx, job, partition, after)
                }
                HandoffEffect::ReadHints { job, target, partition, after } => {
                    self.read_hints(job, HintGroup { target, partition }, after, cx.out);
                }
                HandoffEffect::DropHints { job, target, partition, through } => {
                    let mut effects = Vec::new();
                    let extent = HintGroup { target, partition }.extent();
                    // If the store has failed, the job ends when the store is reopened.
                    if let Some(id) =
                        self.replica.store_mut().drop_rows(extent, through, &mut effects)
                    {
                        self.repairs.handoff_calls.drops.insert(id, job);
                    }
                    cx.store(effects);
                }
                HandoffEffect::Give { id, to, hint_for, row } => {
                    self.deliver_row(cx, id, to, delivery_request(row, hint_for))
                }
                HandoffEffect::Lost { peer, partition } => {
                    tracing::warn!(
                        node = %peer, ?partition,
                        "cannot list the writes that a node has missed; falling back to anti-entropy"
                    );
                    let partitions = BTreeSet::from([partition]);
                    self.notify_repair(cx, RepairInput::Lost { peer, partitions });
                }
            }
        }
        self.notify_decommission(cx, decommission::Input::HandoffAdvanced);
    }

    /// Reads the next page of objects that have changed in a partition after a position of the log.
    fn read_feed(
        &mut self,
        cx: &mut StepContext<'_>,
        job: JobId,
        partition: Partition,
        after: Lsn,
    ) {
        // After a new horizon, the store must flush first. The feed shows the rows file and the
        // memtables separately, so one of them could show a value whose removal is only in the
        // other. A target that has purged that removal would bring the value back.
        if !self.replica.store().is_past_barrier() {
            return self.repairs.handoff.failed(cx.now.instant, job);
        }
        let mut effects = Vec::new();
        let request = FeedRequest {
            id: FeedId(0),
            partition,
            after,
            rows_max: PAGE_ROWS,
            bytes_max: PAGE_BYTES,
            content: FeedContent::Objects,
        };
        let id = self.replica.store_mut().feed(request, &mut effects);
        self.repairs.handoff_calls.feeds.insert(id, job);
        cx.store(effects);
    }

    /// Reads the next page of the hints for one target and partition.
    fn read_hints(
        &mut self,
        job: JobId,
        hints: HintGroup,
        after: Option<(Bytes, Bytes)>,
        out: &mut Vec<Effect>,
    ) {
        let scan = hints.scan(after, PAGE_ROWS, PAGE_BYTES);
        let at = self.replica.store().last();
        let id = self.run_store(out, |store, effects| store.scan(&scan, effects));
        self.repairs.handoff_calls.scans.insert(id, (job, at));
    }

    /// Decodes a page of hints, and adds the nodes that are to get them.
    fn hints_page(&self, page: ScanPage, at: Lsn) -> HintsPage {
        let last = page.rows.last().map(|row| row.key.place());
        let next = last.filter(|_| !page.finished).map(|place| (place.collection, place.key));
        let rows = page.rows.iter().filter_map(|row| {
            let place = HintKey::place_of(&row.key)?;
            Some(HandoffRow { place, delta: row.object.clone() })
        });
        let rows = rows.filter(|row| !self.cluster.metadata.state().is_dropped(row.place.keyspace));
        let is_damaged = !page.damaged.is_empty() || page.may_lack_rows;

        // Where the hints go also depends on whether tombstone GC has ended the actor of one of
        // them. Finding out needs decoding, so it is only done on demand.
        let closed = self.cluster.metadata.calendar().closed();
        let has_ended = || {
            let mut hints =
                page.rows.iter().filter_map(|row| Object::decode_shared(&row.object).ok());
            !closed.is_none() && hints.any(|hint| hint.is_of_ended_actor(closed))
        };
        let receivers = page.rows.first().map(|row| {
            let HintGroup { target, partition } = HintGroup::of(&row.key);
            self.decommission.receivers(
                &self.decommission_view(),
                target,
                data_partition(partition),
                has_ended,
            )
        });
        let Receivers { nodes: receivers, hint_for } = receivers.unwrap_or_default();
        HintsPage { rows: rows.collect(), receivers, hint_for, next, is_damaged, at }
    }

    /// Tells handoff of one page of the hints that the store contained when it was opened.
    fn found_hints(&mut self, now: Now, page: &ScanPage, out: &mut Vec<Effect>) {
        self.repairs.handoff_calls.search = None;
        for row in &page.rows {
            let HintGroup { target, partition } = HintGroup::of(&row.key);
            self.repairs.handoff.found(
                now.instant,
                target,
                partition,
                hint_bytes(&row.key, &row.object),
            );
        }
        if let Some(last) = page.rows.last().filter(|_| !page.finished) {
            self.search_hints(Some(&last.key), out);
        }
        self.run_decommission(now, decommission::Input::Changed, out);
    }

    /// Sends one object to its receiver, which can be this node itself.
    fn deliver_row(
        &mut self,
        cx: &mut StepContext<'_>,
        id: DeliveryId,
        to: NodeId,
        request: ReplicaRequest,
    ) {
        if to == self.config.node {
            let deadline = cx.now.instant + DELIVERY_DEADLINE;
            self.serve(cx, Requester::Handoff(id), deadline, request);
            return;
        }
        if !self.cluster.peers.alive.contains(&to) {
            // The node counts as reachable only so that its hints go to others.
            return self.handoff_delivered(cx, id, &PeerResponse::Refused(Refusal::NotReplica));
        }
        let request_id = self.routing.calls.fresh(Owner::Handoff);
        self.repairs.handoff_calls.deliveries.insert(request_id, (id, to));
        let call = self.call_without_view(DELIVERY_DEADLINE, PeerRequest::Replica(request));
        cx.out.push(Effect::Call { to, request: request_id, call });
    }
}

/// Returns the size with which a hint counts against the limit, when it is admitted and when it is
/// found after a restart.
fn hint_bytes(key: &RowKey, delta: &[u8]) -> usize {
    HINT_BYTES + key.as_bytes().len() + delta.len()
}

/// Returns the request to apply a row, or to keep it as a hint for `hint_for`.
fn delivery_request(row: HandoffRow, hint_for: Option<NodeId>) -> ReplicaRequest {
    let HandoffRow { place, delta } = row;
    match hint_for {
        Some(target) => ReplicaRequest::StoreHint { target, place, delta },
        None => ReplicaRequest::Apply { place, delta, cause: ApplyCause::Handoff },
    }
}

/// Rows of one page to deliver: as many as the receiver can easily write to its WAL at once.
const PAGE_ROWS: usize = 256;
/// Bytes after which a page ends.
const PAGE_BYTES: usize = 1 << 20;
/// Bytes that a hint takes in addition to its names and its delta, for its row, digest and feed
/// entry.
const HINT_BYTES: usize = 128;
/// How long a node may take to store a delivered object. Shorter than the time after which a job is
/// given up.
const DELIVERY_DEADLINE: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use shoal_protocol::address::Place;
    use shoal_protocol::causality::Dot;
    use shoal_protocol::id::Actor;
    use shoal_protocol::object::{Mint, Operation, Value, bind};
    use shoal_protocol::time::Hlc;

    use super::*;
    use crate::node::rig::{Rig, place_in};

    /// Returns whether the node takes the `n`th sibling of a key as a hint. The effects are not
    /// performed, so the row is never read.
    fn stores_hint(rig: &mut Rig, place: &Place, n: u64, bytes: usize) -> bool {
        let mint = Mint { dot: Dot { actor: Actor(1), n }, prev: n - 1, hlc: Hlc(1), total: None };
        let add = Operation::AddSibling { value: Value::json("1".repeat(bytes)) };
        let delta = bind(&add, &mint, &Object::default()).unwrap().encode();
        let mut effects = Vec::new();
        let mut cx = rig.node.begin_step(crate::node::rig::now(), &mut effects);
        let key = HintKey { target: NodeId(2), place };
        rig.node.check_store_hint(&mut cx, key, &delta, Some(Tenant::of(1))).is_ok()
    }

    #[test]
    fn a_hint_stops_growing_also_while_its_row_is_not_in_memory() {
        let mut rig = Rig::start();
        let place = place_in(rig.keyspace());
        assert!(!stores_hint(&mut rig, &place, 1, 5 << 20), "no primary would take it");
        assert_eq!(
            [2, 3, 4].map(|n| stores_hint(&mut rig, &place, n, 3 << 20)),
            [true, true, false]
        );
    }

    #[test]
    fn a_hint_counts_with_its_name_as_it_is_stored() {
        let counted = |byte: u8| {
            let mut rig = Rig::start();
            let place = Place {
                keyspace: rig.keyspace(),
                collection: vec![byte; 100].into(),
                key: "key".into(),
            };
            assert!(stores_hint(&mut rig, &place, 1, 1));
            rig.node.repairs.handoff.metrics(crate::node::rig::now().instant).hints_bytes
        };
        assert_eq!(counted(0), counted(1) + 100, "a zero is stored as two bytes");
    }

    #[test]
    fn full_hints_of_a_key_with_a_similar_hash_keep_out_no_other_key() {
        let mut rig = Rig::start();
        let victim = place_in(rig.keyspace());
        let mut places =
            (0..).map(|number: u32| Place { key: format!("k{number}").into(), ..victim.clone() });
        let aimed = places
            .find(|place| (place.row_hash() ^ victim.row_hash()).trailing_zeros() >= 16)
            .unwrap();
        assert_eq!(
            [1, 2, 3].map(|n| stores_hint(&mut rig, &aimed, n, 3 << 20)),
            [true, true, false]
        );
        assert!(stores_hint(&mut rig, &victim, 1, 1));
    }
}
