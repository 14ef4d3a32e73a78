//! Connects handoff (`repair::Handoff`) with this node's stores and with other nodes.
//!
//! Shape: this file performs the effects of `Handoff` and returns their results to it. It adds what only the
//! node knows: which nodes can be reached, which hold a partition now, and which keyspaces were dropped. It
//! also serves other nodes that ask this one to keep a hint or to note a debt.
//! Invariants: a hint can be refused before it is stored, but is never dropped afterwards; a node can keep
//! hints for partitions that it does not hold.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use shoal_protocol::address::Place;
use shoal_protocol::error::RequestError;
use shoal_protocol::id::{Lsn, NodeId, Partition, RequestId};
use shoal_protocol::member::Presence;
use shoal_protocol::peer::{
    ApplyCause, NodeRequest, PeerCall, PeerRequest, PeerResponse, PeerScan, Refusal, ReplicaRequest,
};
use shoal_protocol::time::{Instant, Now};

use super::calls::Owner;
use super::departure::Receivers;
use super::{Asker, Effect, Node, Work};
use crate::coordinator::MissedWrite;
use crate::repair::{DeliveryId, DeliveryOutcome, HandoffEffect, HandoffRow, HintsPage, JobId, RepairInput};
use crate::storage::{
    CellId, CellPlace, DiskSpace, DropId, FeedId, FeedRequest, RepairEvent, RowKey, ScanId, ScanPage, data_partition,
    hint_partition, hint_place, hinted, hints_for,
};

/// The node that owes data, the node that is to receive it, and the partition.
type Debt = (NodeId, NodeId, Partition);

/// The requests of handoff that wait for an answer.
#[derive(Debug, Default)]
pub(super) struct HandoffCalls {
    feeds: BTreeMap<(CellId, FeedId), JobId>,
    /// Each with the last lsn of its store when the scan began.
    scans: BTreeMap<(CellId, ScanId), (JobId, Lsn)>,
    drops: BTreeMap<(CellId, DropId), JobId>,
    gives: BTreeMap<RequestId, (DeliveryId, NodeId)>,
    /// Searches for stored hints, which each store needs after it was opened.
    searches: BTreeMap<CellId, ScanId>,
    /// Debts that their nodes must still be told, each with the LSN after which data is owed, or `None` if both
    /// must compare the partition.
    owing: BTreeMap<Debt, Option<Lsn>>,
    /// Debts that were sent to their nodes and are not confirmed yet.
    told: BTreeMap<RequestId, (Debt, Option<Lsn>)>,
    tell_at: Option<Instant>,
}

impl HandoffCalls {
    fn note_debt(&mut self, debt: Debt, after: Option<Lsn>) {
        // Without room for the debt, a comparison of the two nodes finds the missed writes.
        if self.owing.len() < DEBTS_COUNT_MAX || self.owing.contains_key(&debt) {
            let known = self.owing.entry(debt).or_insert(after);
            // `None` is the smallest: a comparison finds every missed write.
            *known = after.min(*known);
        }
    }

    /// Returns whether the search for stored hints is still running.
    pub(super) fn is_searching(&self) -> bool {
        !self.searches.is_empty()
    }
}

impl Node {
    /// Notes the debt from a write that a primary did not acknowledge. If another node has to pay it, that
    /// node is told later.
    pub(super) fn owe(&mut self, now: Now, owing: MissedWrite, work: &mut VecDeque<Work>) {
        let MissedWrite { target, partition, by, lsn } = owing;
        if !self.rings.as_ref().is_some_and(|rings| rings.is_owner(target, partition)) {
            return;
        }
        let after = lsn.map(|lsn| Lsn(lsn.0.saturating_sub(1)));
        if by == self.config.node {
            self.note_missed_writes(now, (target, partition), after, work);
        } else {
            self.handoff_calls.note_debt((by, target, partition), after);
            self.handoff_calls.tell_at.get_or_insert(now.instant + TELL_AFTER);
        }
    }

    /// Notes that `target` may miss writes of a partition that this node holds, too.
    fn note_missed_writes(
        &mut self,
        now: Now,
        (target, partition): (NodeId, Partition),
        after: Option<Lsn>,
        work: &mut VecDeque<Work>,
    ) {
        if let Some(after) = after {
            self.handoff.note_missed_write(now.instant, target, partition, after);
        } else {
            let partitions = BTreeSet::from([partition]);
            self.tell_repair(now, RepairInput::Lost { peer: target, partitions }, work);
        }
    }

    /// Returns the number of debts that other nodes have to pay and have not confirmed.
    pub(super) fn untold_debts_count(&self) -> usize {
        self.handoff_calls.owing.len() + self.handoff_calls.told.len()
    }

    /// Drops the debts to nodes that no longer hold the partition.
    pub(super) fn forget_debts(&mut self) {
        let Some(rings) = &self.rings else { return };
        // A debt stays if this node no longer holds the partition itself: it may be the only one that has the
        // write.
        self.handoff.retain_missed_writes(|target, partition| rings.is_owner(target, partition));
    }

    /// Notes a debt of this node, as another node asks.
    pub(super) fn asked_to_owe(
        &mut self,
        now: Now,
        (target, partition, after): (NodeId, Partition, Option<Lsn>),
        out: &mut Vec<Effect>,
    ) -> PeerResponse {
        let holds = |node| self.rings.as_ref().is_some_and(|rings| rings.is_owner(node, partition));
        if !holds(self.config.node) || !holds(target) {
            return PeerResponse::Refused(Refusal::NotReplica);
        }
        let mut work = self.queue();
        self.note_missed_writes(now, (target, partition), after, &mut work);
        self.route(now, work, out);
        PeerResponse::Owed
    }

    /// Returns the partition in which to store a hint, if it may be stored.
    pub(super) fn check_hold(
        &mut self,
        now: Now,
        target: NodeId,
        (place, delta): (&Place, &Bytes),
        work: &mut VecDeque<Work>,
    ) -> Result<Partition, Refusal> {
        let class = self.class_of(place.keyspace)?;
        if !self.leases.is_proven() {
            return Err(Refusal::NotSynced);
        }
        if self.presence() != Presence::Stays {
            return Err(Refusal::NotReplica);
        }
        let partition = hint_partition(place.partition(class));
        let (cell, replica) = self.cells.of(partition);
        if !replica.store().is_serving() {
            return Err(Refusal::Storage);
        }
        if replica.store().room() >= DiskSpace::Low {
            return Err(Refusal::Full);
        }
        // Primaries refuse writes to objects above the limit, but none has checked this write. Without a
        // limit here, a hint could become too large for a message, and could never be delivered.
        let mut is_large = false;
        let key = RowKey::new(partition, &hint_place(target, place));
        self.run_cell(cell, work, |replica, effects| is_large = replica.is_large(&key, effects));
        if is_large {
            return Err(Refusal::Full);
        }
        let bytes = HINT_BYTES + place.collection.len() + place.key.len() + delta.len();
        if self.handoff.admit(now.instant, target, partition, bytes) { Ok(partition) } else { Err(Refusal::Full) }
    }

    /// Searches a store for the hints that it contains, page by page.
    pub(super) fn search_hints(&mut self, cell: CellId, after: Option<&RowKey>, out: &mut Vec<Effect>) {
        let mut effects = Vec::new();
        let id = self.cells.get_mut(cell).store_mut().scan_hints(after, &mut effects);
        self.handoff_calls.searches.insert(cell, id);
        out.extend(effects.into_iter().map(|effect| Effect::Store { cell, effect }));
    }

    /// Ends the jobs of a store that was reopened, and searches it for hints again.
    pub(super) fn handoff_reopened(&mut self, now: Now, cell: CellId, out: &mut Vec<Effect>) {
        let calls = &mut self.handoff_calls;
        calls.feeds.retain(|(of, _), _| *of != cell);
        calls.scans.retain(|(of, _), _| *of != cell);
        calls.drops.retain(|(of, _), _| *of != cell);
        let count = self.cells.count();
        self.handoff.reopened(now.instant, |partition| CellPlace::of(partition, count) == cell);
        self.search_hints(cell, None, out);
    }

    /// Handles the result of a store's work.
    pub(super) fn handoff_stored(
        &mut self,
        now: Now,
        (cell, event): (CellId, RepairEvent),
        (work, out): (&mut VecDeque<Work>, &mut Vec<Effect>),
    ) {
        let mut effects = Vec::new();
        match event {
            RepairEvent::Feed { id, page } => {
                if let Some(job) = self.handoff_calls.feeds.remove(&(cell, id)) {
                    self.handoff.feed_read(now.instant, job, page, &mut effects);
                }
            }
            RepairEvent::Scanned { id, page } if self.handoff_calls.searches.get(&cell) == Some(&id) => {
                self.found_hints(now, cell, &page, out);
            }
            RepairEvent::Scanned { id, page } => {
                if let Some((job, at)) = self.handoff_calls.scans.remove(&(cell, id)) {
                    let page = self.hints_page(page, at);
                    self.handoff.hints_read(now.instant, job, page, &mut effects);
                }
            }
            RepairEvent::Dropped { id, partition } => {
                if let Some(job) = self.handoff_calls.drops.remove(&(cell, id)) {
                    self.handoff.dropped(now.instant, job);
                    self.depart(now, out);
                }
                self.repair_stored(now, cell, RepairEvent::Dropped { id, partition }, work);
            }
            RepairEvent::Digests { .. }
            | RepairEvent::Partitions { .. }
            | RepairEvent::Keys { .. }
            | RepairEvent::Flushed
            | RepairEvent::Ingested { .. }
            | RepairEvent::Verified { .. } => {}
        }
        self.run_errands(now, effects, (work, out));
    }

    /// Handles the answer to a question of handoff.
    pub(super) fn handoff_answered(
        &mut self,
        now: Now,
        from: NodeId,
        (request, response): (RequestId, &PeerResponse),
        out: &mut Vec<Effect>,
    ) {
        if let Some(((by, ..), _)) = self.handoff_calls.told.get(&request)
            && *by == from
        {
            let told = self.handoff_calls.told.remove(&request);
            let is_settled = matches!(response, PeerResponse::Owed | PeerResponse::Refused(Refusal::NotReplica));
            if let Some((debt, after)) = told.filter(|_| !is_settled) {
                self.handoff_calls.note_debt(debt, after);
                self.handoff_calls.tell_at.get_or_insert(now.instant + TELL_AGAIN_AFTER);
            }
            return;
        }
        let Some((id, _)) = self.handoff_calls.gives.get(&request).filter(|(_, to)| *to == from).copied() else {
            return;
        };
        self.handoff_calls.gives.remove(&request);
        let mut work = self.queue();
        self.handoff_given(now, (id, response), (&mut work, out));
        self.route(now, work, out);
    }

    /// Handles the answer to a delivered object. It can come from this node's own replica.
    pub(super) fn handoff_given(
        &mut self,
        now: Now,
        (id, response): (DeliveryId, &PeerResponse),
        to: (&mut VecDeque<Work>, &mut Vec<Effect>),
    ) {
        let gone = |why: &Refusal| matches!(why, Refusal::Request(RequestError::KeyspaceGone { .. }));
        let outcome = if matches!(response, PeerResponse::Applied(_)) {
            DeliveryOutcome::Taken
        } else if matches!(response, PeerResponse::Refused(why) if gone(why)) {
            DeliveryOutcome::Void
        } else {
            DeliveryOutcome::Failed
        };
        let mut effects = Vec::new();
        self.handoff.given(now.instant, id, outcome, &mut effects);
        self.run_errands(now, effects, to);
    }

    /// Gives up the questions to a node that cannot be reached any more.
    pub(super) fn handoff_lost(&mut self, now: Now, node: NodeId, out: &mut Vec<Effect>) {
        let calls = &mut self.handoff_calls;
        calls.gives.retain(|_, (_, to)| *to != node);
        let unheard: Vec<_> = calls.told.extract_if(.., |_, ((by, ..), _)| *by == node).collect();
        unheard.into_iter().for_each(|(_, (debt, after))| calls.note_debt(debt, after));
        self.advance_handoff(now, out);
    }

    /// Updates which nodes can be reached, and starts the work that is due.
    pub(super) fn advance_handoff(&mut self, now: Now, out: &mut Vec<Effect>) {
        let mut reachable = self.alive.clone();
        if let Some(rings) = &self.rings {
            // A node that is in no layout will not return for its hints. Counting it as reachable starts
            // their delivery, and they go to the present holders.
            reachable.extend(self.handoff.hint_targets().into_iter().filter(|node| !rings.lists(*node)));
        }
        self.handoff.reach(now.instant, reachable);
        let mut effects = Vec::new();
        self.handoff.tick(now.instant, &mut effects);
        if self.handoff_calls.tell_at.take_if(|at| *at <= now.instant).is_some() {
            self.tell_owing(now.instant, out);
        }
        let mut work = self.queue();
        self.run_errands(now, effects, (&mut work, out));
        self.route(now, work, out);
    }

    pub(super) fn handoff_deadline(&self) -> Option<Instant> {
        self.handoff.next_deadline().into_iter().chain(self.handoff_calls.tell_at).min()
    }

    /// Tells other nodes their debts. Debts that they have not confirmed are sent again.
    fn tell_owing(&mut self, now: Instant, out: &mut Vec<Effect>) {
        let can_hear = |(by, ..): &Debt| self.alive.contains(by);
        let due: Vec<_> = self.handoff_calls.owing.extract_if(.., |debt, _| can_hear(debt)).collect();
        for ((by, target, partition), after) in due {
            let id = self.calls.fresh(Owner::Handoff);
            let ask = NodeRequest::Owe { target, partition, after };
            out.push(repair_call(by, id, PeerRequest::Node(ask)));
            self.handoff_calls.told.insert(id, ((by, target, partition), after));
        }
        if !self.handoff_calls.owing.is_empty() {
            self.handoff_calls.tell_at = Some(now + TELL_AGAIN_AFTER);
        }
    }

    /// Performs the effects of `Handoff`.
    fn run_errands(
        &mut self,
        now: Now,
        effects: Vec<HandoffEffect>,
        (work, out): (&mut VecDeque<Work>, &mut Vec<Effect>),
    ) {
        for effect in effects {
            match effect {
                HandoffEffect::ReadFeed { job, partition, after } => self.read_feed(job, (partition, after), out),
                HandoffEffect::ReadHints { job, target, partition, after } => {
                    self.read_hints(job, (target, partition, after), out);
                }
                HandoffEffect::DropHints { job, target, partition, through } => {
                    let (cell, replica) = self.cells.of(partition);
                    let mut effects = Vec::new();
                    let extent = hints_for(target, partition);
                    // If the store has failed, the job ends when the store is reopened.
                    if let Some(id) = replica.store_mut().drop_rows(extent, through, &mut effects) {
                        self.handoff_calls.drops.insert((cell, id), job);
                    }
                    out.extend(effects.into_iter().map(|effect| Effect::Store { cell, effect }));
                }
                HandoffEffect::Give { id, to, hold_for, row } => self.give(now, (id, to), (hold_for, row), (work, out)),
                HandoffEffect::Lost { peer, partition } => {
                    tracing::warn!(node = %peer, ?partition, "cannot list its missed writes: comparing the partition");
                    let partitions = BTreeSet::from([partition]);
                    self.tell_repair(now, RepairInput::Lost { peer, partitions }, work);
                }
            }
        }
        self.tell_given_to(now, work);
    }

    fn read_feed(&mut self, job: JobId, (partition, after): (Partition, Lsn), out: &mut Vec<Effect>) {
        let (cell, replica) = self.cells.of(partition);
        let mut effects = Vec::new();
        let (rows_max, bytes_max) = (PAGE_ROWS, PAGE_BYTES);
        let request = FeedRequest { id: FeedId(0), partition, after, rows_max, bytes_max };
        let id = replica.store_mut().feed(request, &mut effects);
        self.handoff_calls.feeds.insert((cell, id), job);
        out.extend(effects.into_iter().map(|effect| Effect::Store { cell, effect }));
    }

    fn read_hints(
        &mut self,
        job: JobId,
        (target, partition, after): (NodeId, Partition, Option<(Bytes, Bytes)>),
        out: &mut Vec<Effect>,
    ) {
        let scan = PeerScan {
            partition,
            keyspace: shoal_protocol::id::KeyspaceId(target.0),
            collection: None,
            prefix: Bytes::new(),
            after,
            reverse: false,
            rows_max: u32::try_from(PAGE_ROWS).unwrap_or(u32::MAX),
            bytes_max: u32::try_from(PAGE_BYTES).unwrap_or(u32::MAX),
        };
        let (cell, replica) = self.cells.of(partition);
        let mut effects = Vec::new();
        let at = replica.store().last();
        let id = replica.store_mut().scan(&scan, &mut effects);
        self.handoff_calls.scans.insert((cell, id), (job, at));
        out.extend(effects.into_iter().map(|effect| Effect::Store { cell, effect }));
    }

    /// Decodes a page of hints, and adds the nodes that are to get them.
    fn hints_page(&self, page: ScanPage, at: Lsn) -> HintsPage {
        let last = page.rows.last().map(|row| row.key.place());
        let next = last.filter(|_| !page.finished).map(|place| (place.collection, place.key));
        let first = page.rows.first();
        let target = first.map(|row| NodeId(row.key.keyspace().0));
        let partition = first.map(|row| data_partition(row.key.partition()));
        let rows = page.rows.iter().filter_map(|row| {
            let (_, place) = hinted(&row.key.place())?;
            Some(HandoffRow { place, delta: row.object.clone() })
        });
        let rows = rows.filter(|row| !self.system.state().is_dropped(row.place.keyspace));
        let is_damaged = !page.damaged.is_empty() || page.nameless_count > 0;
        let receivers = target.zip(partition).map(|(to, of)| self.receivers(to, of));
        let Receivers { nodes: receivers, hold_for } = receivers.unwrap_or_default();
        HintsPage { rows: rows.collect(), receivers, hold_for, next, is_damaged, at }
    }

    fn found_hints(&mut self, now: Now, cell: CellId, page: &ScanPage, out: &mut Vec<Effect>) {
        self.handoff_calls.searches.remove(&cell);
        for row in &page.rows {
            let target = NodeId(row.key.keyspace().0);
            let bytes = HINT_BYTES + row.key.as_bytes().len() + row.object.len();
            self.handoff.found(now.instant, target, row.key.partition(), bytes);
        }
        if let Some(last) = page.rows.last().filter(|_| !page.finished) {
            self.search_hints(cell, Some(&last.key), out);
        }
        self.depart(now, out);
    }

    fn give(
        &mut self,
        now: Now,
        (id, to): (DeliveryId, NodeId),
        (hold_for, row): (Option<NodeId>, HandoffRow),
        (work, out): (&mut VecDeque<Work>, &mut Vec<Effect>),
    ) {
        let HandoffRow { place, delta } = row;
        let request = match hold_for {
            Some(target) => ReplicaRequest::Hold { target, place, delta },
            None => ReplicaRequest::Apply { place, delta, cause: ApplyCause::Handoff },
        };
        if to == self.config.node {
            let deadline = now.instant + GIVE_DEADLINE;
            self.serve(now, Asker::Handoff(id), (deadline, request, true), work);
            return;
        }
        let request_id = self.calls.fresh(Owner::Handoff);
        self.handoff_calls.gives.insert(request_id, (id, to));
        out.push(repair_call(to, request_id, PeerRequest::Replica(request)));
    }
}

/// Creates a request for repair. It names no view, so it is served under any.
fn repair_call(to: NodeId, request: RequestId, ask: PeerRequest) -> Effect {
    Effect::Call { to, request, call: PeerCall::new(GIVE_DEADLINE, None, ask) }
}

/// Rows of one page to deliver: as many as the receiver can easily write to its log at once.
const PAGE_ROWS: usize = 256;
/// Bytes after which a page ends.
const PAGE_BYTES: usize = 1 << 20;
/// Bytes that a hint takes in addition to its names and its delta, for its row, digest and feed entry.
const HINT_BYTES: usize = 128;
/// How long a node may take to store a delivered object. Shorter than the time after which a job is given up.
const GIVE_DEADLINE: Duration = Duration::from_secs(10);
/// Delay before other nodes are told their debts, so that many debts are sent together.
const TELL_AFTER: Duration = Duration::from_millis(200);
/// Delay before a debt is sent again that its node did not hear of or did not accept. Guess: long enough for
/// a node to return.
const TELL_AGAIN_AFTER: Duration = Duration::from_secs(2);
/// Most debts that are kept until their nodes can be told. Guess: all partitions of some classes and nodes.
const DEBTS_COUNT_MAX: usize = 16_384;
