//! One poll of the replicas: finds the changes after given marks, and reads them.
//!
//! All reachable replicas are asked which keys have changed since their marks. When the first one
//! reports a key, the others get a moment to report theirs. Then the reported keys are read from
//! all replicas and merged. The result has the objects and the new marks.
//!
//! ```text
//!  Unstarted --> Probing --> Probed --> the watch joins a shared poll
//!      |            |           |
//!      |            +-----------+ continue_alone
//!      |                        v
//!      +-------------------> Waiting --> CollectingReports --> Reading --> response
//! ```
//!
//! A replica reports a *gap* if it cannot list the changes after a mark, for example because its
//! feed no longer goes back that far. With too many gaps the cursor is lost, and the client must
//! list all rows again.
//!
//! Invariants: the mark of a replica passes a changed key only after that key was read from that
//! replica, so the client never misses the last state of a key. A returned object contains every
//! write that W replicas had acknowledged before.
//! Source: docs/design/requests.md#watches.

mod reading;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_protocol::address::Place;
use shoal_protocol::client::ClientResponse;
use shoal_protocol::error::RequestError;
use shoal_protocol::id::{NodeId, RequestId};
use shoal_protocol::peer::{PeerResponse, Refusal, ReplicaRequest};
use shoal_protocol::sorted::SortedMap;
use shoal_protocol::time::Day;
use shoal_protocol::watch::{Changes, Mark, WatchRequest, WatchResponse};

use self::reading::ChangeReading;
use super::cursor::{MARK_BYTES, Marks, ReplicaProgress};
use super::key_read::Reporters;
use super::shared::READ_WITHIN;
use super::transit;
use super::watched::Watched;
use crate::quorum::{ClusterView, OpContext, Step};

#[derive(Debug)]
pub(super) struct ChangePoll {
    watched: Watched,
    pub(super) kind: PollKind,
    /// The marks at the start.
    seen: Marks,
    /// The horizon at which the watch was last up to date; see `WatchCursor::horizon`.
    horizon: Day,
    /// How far each replica has reported its changes.
    reported: Marks,
    /// Replicas that were asked for changes and have not responded.
    waiting: SortedMap<NodeId, ChangesRequest>,
    /// Replicas that have reported all their changes to the probe.
    probed: BTreeSet<NodeId>,
    /// Changed keys to be read, each with the replicas that reported it.
    changed: BTreeMap<Place, Reporters>,
    reading: ChangeReading,
    /// Whether a replica has more changes than it could report at once.
    has_backlog: bool,
    stage: PollStage,
    /// Earlier requests were made under another view, or by another poll of the same watch.
    first_request: RequestId,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PollKind {
    /// A client's first request, which only asks for a cursor.
    Beginning,
    /// The poll of one client. It begins with a probe.
    Own,
    /// A round of a shared poll. It ends at any gap, because each watch must find out what that
    /// means for its own marks.
    Round,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PollStage {
    /// No replica was asked under the present view.
    Unstarted,
    /// The replicas report their changes without waiting for any.
    Probing,
    /// The watch joins a shared poll now, or calls `continue_alone`.
    Probed,
    /// No replica has reported a change.
    Waiting,
    /// A replica has responded, and the others get a moment to do so.
    CollectingReports,
    /// The reported keys are being read.
    Reading,
}

#[derive(Clone, Copy, Debug)]
struct ChangesRequest {
    id: RequestId,
    is_probe: bool,
}

impl ChangePoll {
    /// Creates a poll, which starts when it is woken.
    pub(super) fn new(watched: Watched, kind: PollKind, seen: Marks, horizon: Day) -> Self {
        let (waiting, probed, changed, reading) = Default::default();
        Self {
            watched,
            kind,
            reported: seen.clone(),
            seen,
            horizon,
            waiting,
            probed,
            changed,
            reading,
            has_backlog: false,
            stage: PollStage::Unstarted,
            first_request: RequestId(u64::MAX),
        }
    }

    /// Forgets all that replicas have said.
    pub(super) fn reset(&mut self) {
        *self = Self::new(
            self.watched.clone(),
            self.kind,
            std::mem::take(&mut self.seen),
            self.horizon,
        );
    }

    pub(super) fn woken(&mut self, cx: &mut OpContext<'_>) -> Step {
        match self.stage {
            PollStage::Unstarted => return self.start(cx),
            PollStage::CollectingReports => return self.read(cx),
            PollStage::Reading => return self.hedge(cx),
            PollStage::Probing
                if self.check_quorum(cx.cluster, |node| self.probed.contains(node)).is_ok() =>
            {
                self.stage = PollStage::Probed;
            }
            PollStage::Probing | PollStage::Probed | PollStage::Waiting => {}
        }
        Step::Pending
    }

    pub(super) fn on_response(
        &mut self,
        cx: &mut OpContext<'_>,
        from: NodeId,
        id: RequestId,
        response: PeerResponse,
    ) -> Step {
        if id < self.first_request {
            return Step::Pending;
        }
        if let PeerResponse::Named(named) = response {
            return self.shown_named(cx, from, id, named);
        }
        let PeerResponse::Watch(response) = response else {
            return self.refused(cx, from, response);
        };
        match response {
            WatchResponse::Shown(row) => self.shown(cx, from, *row),
            WatchResponse::Changed { keys, through, is_gap, has_more, collections } => {
                let Some(&request) = self.waiting.get(&from).filter(|request| request.id == id)
                else {
                    return Step::Pending;
                };
                self.waiting.remove(&from);
                if self.stage == PollStage::Reading {
                    // The next poll finds the same changes, because the mark has not moved.
                    return Step::Pending;
                }

                self.has_backlog |= has_more;
                let mut collections = collections.into_iter();
                for (position, (key, lsn)) in keys.into_iter().enumerate() {
                    let place =
                        self.watched.place_of(&collections.next().unwrap_or_default(), &key);
                    self.reading.queue(position, place.clone());
                    self.changed.entry(place).or_default().insert(from, lsn);
                }
                if is_gap || !self.reported.contains_key(&from) {
                    return self.on_gap(cx, from, through);
                }
                if let Some(seen) = self.reported.get_mut(&from) {
                    seen.through = through;
                }
                self.on_report(cx, from, request.is_probe && !has_more)
            }
        }
    }

    /// Continues without `node`, which cannot be reached. Replicas that have come back meanwhile
    /// take its place.
    pub(super) fn lost(&mut self, cx: &mut OpContext<'_>, node: NodeId) -> Step {
        if self.stage == PollStage::Waiting && self.kind == PollKind::Round {
            for other in cx.cluster.readable_replicas(self.watched.partition) {
                if other != node && !self.waiting.contains_key(&other) {
                    self.ask(cx, other);
                }
            }
        }
        self.continue_without(cx, node)
    }

    /// Responds with the rows read so far. Fails if keys have changed, and none could be read.
    pub(super) fn expired(&mut self, cx: &OpContext<'_>) -> Step {
        let has_reported =
            |node: &NodeId| self.kind != PollKind::Beginning || self.reported.contains_key(node);
        match self
            .check_quorum(cx.cluster, has_reported)
            .and_then(|()| self.reading.check_progress(cx, self.watched.partition))
        {
            Ok(()) => self.finish(cx),
            Err(error) => Step::Respond(Err(error)),
        }
    }

    pub(super) fn held_bytes(&self) -> usize {
        size_of::<Self>()
            + MARK_BYTES * (self.seen.len() + self.reported.len())
            + self.reading.held_bytes()
    }

    pub(super) fn is_probed(&self) -> bool {
        self.stage == PollStage::Probed
    }

    /// Returns the marks that replicas have given the probe. No client can have forged them.
    pub(super) fn present_marks(&self) -> Marks {
        self.reported
            .iter()
            .filter(|(node, _)| self.probed.contains(node))
            .map(|(node, seen)| (*node, *seen))
            .collect()
    }

    /// Returns marks that pass none of the changes that the probe has found.
    pub(super) fn read_marks(&self) -> &Marks {
        if self.changed.is_empty() { &self.reported } else { &self.seen }
    }

    /// Returns whether a poll that has come to `marks` has read every write that was acknowledged
    /// before the probe.
    pub(super) fn is_read_by(&self, cluster: ClusterView<'_>, marks: &Marks) -> bool {
        let is_read = |node: &NodeId| {
            let last = self.changed.values().filter_map(|reporters| reporters.get(node)).max();
            self.probed.contains(node) && last <= marks.get(node).map(|seen| &seen.through.lsn)
        };
        self.check_quorum(cluster, is_read).is_ok()
    }

    /// Ends the probe: reads the changes that it has found, or waits for some.
    pub(super) fn continue_alone(&mut self, cx: &mut OpContext<'_>) -> Step {
        if self.stage != PollStage::CollectingReports {
            self.stage = PollStage::Waiting;
        }
        for node in std::mem::take(&mut self.probed) {
            if self.changed.is_empty() {
                self.ask(cx, node);
            }
        }
        self.advance(cx)
    }

    /// Asks every replica for its changes.
    fn start(&mut self, cx: &mut OpContext<'_>) -> Step {
        let owners = cx.cluster.readable_replicas(self.watched.partition);
        if let Err(error) = self.check_quorum(cx.cluster, |node| owners.contains(node)) {
            return Step::Respond(Err(error));
        }
        if self.kind == PollKind::Own && !self.watched.can_continue_from(cx.cluster, &self.seen) {
            return cursor_is_lost();
        }
        self.first_request = cx.next_request_id();
        self.stage =
            if self.kind == PollKind::Own { PollStage::Probing } else { PollStage::Waiting };
        for node in owners {
            self.ask(cx, node);
        }
        Step::Pending
    }

    /// Asks `node` for the changes after its mark.
    fn ask(&mut self, cx: &mut OpContext<'_>, node: NodeId) {
        let reserve = if self.kind == PollKind::Round { READ_WITHIN } else { transit(cx) };
        let wait = cx.deadline.since(cx.cluster.now.instant).saturating_sub(reserve);
        let id = cx.next_request_id();
        let is_probe = self.is_probing();
        let wait_ms =
            if is_probe { 0 } else { u32::try_from(wait.as_millis()).unwrap_or(u32::MAX) };

        let after = self.reported.get(&node).map(|seen| seen.through);
        let place = self.watched.place.clone();
        let watch_number = id.0;
        let request = match self.watched.whole_partition() {
            Some(partition) => {
                WatchRequest::PartitionChanges { place, partition, after, wait_ms, watch_number }
            }
            None => WatchRequest::Changes { place, after, wait_ms, watch_number },
        };
        self.waiting.insert(node, ChangesRequest { id, is_probe });
        cx.send_request(node, ReplicaRequest::Watch(request));
    }

    /// Goes on after a report without a gap.
    fn on_report(&mut self, cx: &mut OpContext<'_>, from: NodeId, is_probed: bool) -> Step {
        if is_probed {
            self.probed.insert(from);
        }
        // The probe is over for one of two reasons: the replica has more changes than fit into a
        // report, so the watch is far behind, or the watch has gone on without this response.
        if is_probed != self.is_probing() {
            return self.continue_alone(cx);
        }
        if self.stage == PollStage::Waiting && self.changed.is_empty() {
            // The replica has ended its wait, and the others alone could miss a change.
            self.collect_reports(cx, transit(cx));
        }
        self.advance(cx)
    }

    /// Takes the mark of a replica that had none, or has lost the changes after it.
    fn on_gap(&mut self, cx: &mut OpContext<'_>, from: NodeId, through: Mark) -> Step {
        let earlier = self
            .reported
            .insert(from, ReplicaProgress { through, is_whole: self.kind == PollKind::Beginning });
        match self.kind {
            PollKind::Beginning => {}
            PollKind::Round if earlier.is_some() => return cursor_is_lost(),
            PollKind::Round => self.collect_reports(cx, REPORTS_WITHIN),
            // A change may be missing, because too few replicas are left that were followed without
            // a gap.
            PollKind::Own if !self.watched.can_continue_from(cx.cluster, &self.reported) => {
                return cursor_is_lost();
            }
            // A replica is asked again after its first gap only: a damaged feed would report gaps
            // for ever.
            PollKind::Own if earlier.is_some_and(|seen| !seen.is_whole) => {
                return self.continue_alone(cx);
            }
            PollKind::Own => self.ask(cx, from),
        }
        self.advance(cx)
    }

    fn refused(&mut self, cx: &mut OpContext<'_>, from: NodeId, response: PeerResponse) -> Step {
        // If this node's view is the outdated one, its change will start the poll again.
        if response == PeerResponse::Refused(Refusal::UnknownView) {
            cx.exchange_metadata(from);
        }
        match (self.continue_without(cx, from), response) {
            (
                Step::Respond(Err(_)),
                PeerResponse::Refused(Refusal::Overloaded { resource, retry_after_ms }),
            ) => Step::Respond(Err(RequestError::Overloaded { resource, retry_after_ms })),
            (step, _) => step,
        }
    }

    /// Continues without `node`. Fails if the others are too few to report every acknowledged
    /// write.
    fn continue_without(&mut self, cx: &mut OpContext<'_>, node: NodeId) -> Step {
        self.waiting.remove(&node);
        let counts = |node: &NodeId| {
            let has_begun = self.kind == PollKind::Beginning && self.reported.contains_key(node);
            has_begun || self.waiting.contains_key(node) || self.probed.contains(node)
        };
        let checked = match self.stage {
            PollStage::Unstarted | PollStage::Probed => return Step::Pending,
            PollStage::Reading => return self.reading.lose(cx, self.watched.partition, node),
            PollStage::CollectingReports => Ok(()),
            PollStage::Probing | PollStage::Waiting => self.check_quorum(cx.cluster, counts),
        };
        checked.map_or_else(|error| Step::Respond(Err(error)), |()| self.advance(cx))
    }

    /// Goes on when all replicas have responded. The last ones get only a moment for that.
    fn advance(&mut self, cx: &mut OpContext<'_>) -> Step {
        if self.is_probing() {
            if self.waiting.is_empty() {
                self.stage = PollStage::Probed;
            } else if self.check_quorum(cx.cluster, |node| self.probed.contains(node)).is_ok() {
                cx.wake_at(cx.cluster.now.instant + transit(cx));
            }
            return Step::Pending;
        }
        if self.waiting.is_empty() {
            return self.read(cx);
        }
        let has_begun =
            || self.check_quorum(cx.cluster, |node| self.reported.contains_key(node)).is_ok();
        if !self.changed.is_empty() || (self.kind == PollKind::Beginning && has_begun()) {
            // A replica whose report comes too late names the same keys again in the next poll. In
            // a backlog that would repeat every page, so the wait is worth more there.
            let time = if self.has_backlog { transit(cx) } else { REPORTS_WITHIN };
            self.collect_reports(cx, time);
        }
        Step::Pending
    }

    /// Gives the other replicas `time` for their reports, unless that time is running already.
    fn collect_reports(&mut self, cx: &mut OpContext<'_>, time: Duration) {
        if std::mem::replace(&mut self.stage, PollStage::CollectingReports)
            != PollStage::CollectingReports
        {
            cx.wake_at(cx.cluster.now.instant + time);
        }
    }

    const fn is_probing(&self) -> bool {
        matches!(self.stage, PollStage::Probing | PollStage::Probed)
    }

    /// Checks that the replicas that satisfy `counts` are a quorum.
    fn check_quorum(
        &self,
        cluster: ClusterView<'_>,
        counts: impl Fn(&NodeId) -> bool,
    ) -> Result<(), RequestError> {
        let tally = self.watched.quorum(cluster, self.kind == PollKind::Beginning);
        let (replied, needed) = tally.reach(&counts);
        if replied < needed {
            Err(cluster.unavailable(self.watched.partition, &tally, counts))
        } else {
            Ok(())
        }
    }
}

/// Returns the response that tells the client to start again: it has no cursor.
fn cursor_is_lost() -> Step {
    Step::Respond(Ok(ClientResponse::Changes(Changes {
        rows: Vec::new(),
        cursor: None,
        horizon: Day::NONE,
        has_more: false,
    })))
}

/// Time in which further replicas can report the same write before it is read. Guess: the spread of
/// their syncs. With a shorter time, a write would more often be read once for each replica; a
/// longer one delays changes while a replica is slow.
const REPORTS_WITHIN: Duration = Duration::from_millis(5);
