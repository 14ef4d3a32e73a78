//! Watches a key, a collection or a partition: responds as soon as something has changed since the
//! client's cursor.
//!
//! A watch is a series of long polls. Each replica has a *change feed*, which lists the keys that
//! it has changed, and the cursor contains a *mark* for every replica: a position in that feed.
//!
//! A thousand clients that watch one collection should not cost a thousand polls of its replicas.
//! So all watches of a place follow one *shared poll* (`shared`), and take their rows from its
//! memory (`recent`). A watch that is new to that poll first *probes*: it asks the replicas for its
//! changes without waiting. If the shared poll has these changes, the watch joins it. Otherwise it
//! reads them by itself (`poll`), and tries again with its next request.
//!
//! Invariant: the marks of a cursor are all that another node needs to continue the watch.
//! Source: docs/design/requests.md#watches and docs/design/requests.md#shared-polls; etcd's synced
//! and unsynced watchers.

pub(crate) mod cursor;
mod key_read;
mod poll;
mod recent;
pub(crate) mod shared;
mod watched;

use std::ops::{Bound, RangeBounds};
use std::time::Duration;

use bytes::Bytes;
use shoal_protocol::client::{ClientResponse, Row};
use shoal_protocol::error::RequestError;
use shoal_protocol::id::{KeyspaceId, NodeId, RequestId};
use shoal_protocol::peer::{PeerResponse, ReplicaRequest};
use shoal_protocol::time::{Day, Instant};
use shoal_protocol::watch::{self, Changes, WatchRequest};
use shoal_storage::invariants::Violation;

use self::cursor::{MARK_BYTES, Marks, WatchCursor, has_aged, lsns_sum};
use self::poll::{ChangePoll, PollKind};
use self::shared::SharedPollId;
use self::watched::Watched;
use super::{ClusterView, OpContext, Step, validate};

/// One request of a watching client, or one round of a shared poll.
#[derive(Debug)]
pub(crate) struct Watch {
    watched: Watched,
    /// The keys whose rows the client gets. Polls and cursors ignore them, so that watches of all
    /// ranges share one poll.
    keys: (Bound<Bytes>, Bound<Bytes>),
    cursor: WatchCursor,
    /// The sum of the marks in the cursor as the client has sent it, to tell how far they have
    /// moved.
    lsns_sum: u64,
    /// Its own requests to the replicas; `None` while it follows a shared poll.
    poll: Option<Box<ChangePoll>>,
    /// The shared poll at which it has waited last.
    waits_at: Option<SharedPollId>,
    /// How long it waits for the shared poll to read the changes that its probe has found.
    joins_until: Option<Instant>,
    /// The error with which its shared poll has ended.
    pub(crate) failure: Option<Box<RequestError>>,
    /// When it responds that nothing has changed; `None` before it has waited.
    quiet_at: Option<Instant>,
    has_responded: bool,
}

impl Watch {
    pub(crate) fn new(cluster: ClusterView<'_>, watch: watch::Watch) -> Result<Self, RequestError> {
        let watched = Watched::new(cluster, watch.place, watch.partition)?;
        for key in watch.from.iter().chain(&watch.to) {
            validate::names(&[], key)?;
        }
        // A watch waits for long, and must not keep the whole buffer in which its request has
        // arrived.
        let from = watch.from.as_deref().map(Bytes::copy_from_slice);
        let to = watch.to.as_deref().map(Bytes::copy_from_slice);
        let keys = (
            from.map_or(Bound::Unbounded, Bound::Included),
            to.map_or(Bound::Unbounded, Bound::Excluded),
        );

        let unbounded = match watch.cursor {
            Some(bytes) => Self::at(WatchCursor::decode(&bytes, watched.hash)?, watched),
            None => Self::polling(cluster, watched, PollKind::Beginning, Marks::new()),
        };
        Ok(Self { keys, ..unbounded })
    }

    fn at(cursor: WatchCursor, watched: Watched) -> Self {
        let (poll, waits_at, joins_until, failure, quiet_at) = Default::default();
        let lsns_sum = lsns_sum(&cursor.marks);
        let keys = (Bound::Unbounded, Bound::Unbounded);
        Self {
            watched,
            keys,
            cursor,
            lsns_sum,
            poll,
            waits_at,
            joins_until,
            failure,
            quiet_at,
            has_responded: false,
        }
    }

    fn polling(cluster: ClusterView<'_>, watched: Watched, kind: PollKind, marks: Marks) -> Self {
        let poll =
            Some(Box::new(ChangePoll::new(watched.clone(), kind, marks, watched.horizon(cluster))));
        Self { poll, ..Self::at(WatchCursor::default(), watched) }
    }

    pub(crate) fn start(&mut self, cx: &mut OpContext<'_>) -> Step {
        self.woken(cx)
    }

    /// Goes on after a timer, or after a round of the shared poll.
    pub(crate) fn woken(&mut self, cx: &mut OpContext<'_>) -> Step {
        if let Some(error) = self.failure.take() {
            return self.respond(Err(*error));
        }
        // Follow the shared poll if the cursor allows that. Otherwise ask the replicas.
        if self.poll.is_none() {
            if let Some(step) = self.follow(cx) {
                return step;
            }
            self.joins_until = None;
            let marks = self.cursor.marks.clone();
            let horizon = self.cursor.horizon;
            self.poll = Some(Box::new(ChangePoll::new(
                self.watched.clone(),
                PollKind::Own,
                marks,
                horizon,
            )));
        }
        self.step_poll(cx, ChangePoll::woken)
    }

    /// Looks again after a change of the view, because other nodes may hold the partition now.
    pub(crate) fn view_changed(&mut self, cx: &mut OpContext<'_>) {
        if let Some(poll) = &mut self.poll {
            poll.reset();
        }
        cx.wake_at(cx.cluster.now.instant);
    }

    pub(crate) fn on_response(
        &mut self,
        cx: &mut OpContext<'_>,
        from: NodeId,
        id: RequestId,
        response: PeerResponse,
    ) -> Step {
        self.step_poll(cx, |poll, cx| poll.on_response(cx, from, id, response))
    }

    /// Continues without `node`. Its mark stays where it is. Fails if the others could miss a
    /// change.
    pub(crate) fn lost(&mut self, cx: &mut OpContext<'_>, node: NodeId) -> Step {
        self.step_poll(cx, |poll, cx| poll.lost(cx, node))
    }

    /// Responds at the deadline with the changes that the watch has found.
    pub(crate) fn expired(&mut self, cx: &mut OpContext<'_>) -> Step {
        if let Some(error) = self.failure.take() {
            return self.respond(Err(*error));
        }
        if self.poll.is_some() {
            return self.step_poll(cx, |poll, cx| poll.expired(cx));
        }
        self.follow(cx)
            .unwrap_or_else(|| self.respond_with(Vec::new(), cx.cluster.calendar.horizon, false))
    }

    /// Fails if the keyspace was dropped, because no replica reports that.
    pub(crate) fn end_if_dropped(&mut self, cx: &OpContext<'_>) -> Step {
        validate::keyspace(cx.cluster, self.watched.place.keyspace)
            .map_or_else(|gone| self.respond(Err(gone)), |_| Step::Pending)
    }

    /// Returns the size of the marks, of the reports, and of the objects read so far.
    pub(crate) fn held_bytes(&self) -> usize {
        MARK_BYTES * self.cursor.marks.len()
            + self.poll.as_ref().map_or(0, |poll| poll.held_bytes())
    }

    /// Returns the size of the objects that wait for those of further replicas.
    pub(crate) fn unmerged_bytes(&self) -> usize {
        self.poll.as_ref().map_or(0, |poll| poll.unmerged_bytes())
    }

    pub(crate) const fn is_finished(&self) -> bool {
        self.has_responded
    }

    /// Returns whether this is a round of a shared poll, and not the request of a client.
    pub(crate) fn is_round(&self) -> bool {
        self.poll.as_ref().is_some_and(|poll| poll.kind == PollKind::Round)
    }

    /// Returns the keyspace, if Paxos reads must confirm the rows of the response. The rows of a
    /// shared poll were confirmed before its watches get them.
    pub(crate) fn unconfirmed_keyspace(&self) -> Option<KeyspaceId> {
        (self.watched.has_votes && self.poll.is_some()).then_some(self.watched.place.keyspace)
    }

    /// Returns the request that cancels the replica request `request_id` for changes.
    pub(crate) fn cancellation(&self, request_id: RequestId) -> ReplicaRequest {
        ReplicaRequest::Watch(WatchRequest::Cancel {
            place: self.watched.place.clone(),
            watch_number: request_id.0,
            partition: self.watched.whole_partition(),
        })
    }

    pub(crate) fn check_invariants(&self) -> Result<(), Violation> {
        self.poll.as_ref().map_or(Ok(()), |poll| poll.check_invariants())
    }

    /// Calls its own poll, and joins the shared one if the probe allows that.
    fn step_poll(
        &mut self,
        cx: &mut OpContext<'_>,
        take: impl FnOnce(&mut ChangePoll, &mut OpContext<'_>) -> Step,
    ) -> Step {
        let Some(mut poll) = self.poll.take_if(|_| !self.has_responded) else {
            return Step::Pending;
        };
        let mut step = take(&mut poll, cx);
        // The probe has ended. Join the shared poll if it goes back far enough, and has read all
        // that the probe has found. If it is only a little behind, give it a moment.
        if matches!(step, Step::Pending) && poll.is_probed() {
            let now = cx.cluster.now.instant;
            let until = *self.joins_until.get_or_insert(now + transit(cx));
            let shared =
                cx.shared_polls.join(now, &self.watched, cx.account, || poll.present_marks());
            if let Some((id, recent)) =
                shared.filter(|(_, recent)| recent.covers(cx.cluster, poll.read_marks()))
            {
                if poll.is_read_by(cx.cluster, recent.marks()) {
                    self.cursor.move_to(id, poll.read_marks().clone());
                    if let Some(step) = self.follow(cx) {
                        return step;
                    }
                } else if now < until {
                    self.poll = Some(poll);
                    return self.wait(cx, id, until);
                }
            }
            step = poll.continue_alone(cx);
        }
        self.poll = Some(poll);
        if let Step::Respond(Ok(ClientResponse::Changes(changes))) = &mut step {
            changes.has_more = self.filter(&mut changes.rows);
        }
        self.has_responded = matches!(step, Step::Respond(_));
        step
    }

    /// Responds with the news of the shared poll, or waits for some. Returns `None` if that poll
    /// cannot serve the cursor.
    fn follow(&mut self, cx: &mut OpContext<'_>) -> Option<Step> {
        let now = cx.cluster.now.instant;
        let id = self.cursor.receipt?.poll;
        if !self.watched.can_continue_from(cx.cluster, &self.cursor.marks) {
            return None;
        }
        let recent = cx.shared_polls.changes_of(now, id, &self.watched, cx.account.tenant())?;
        let (mut rows, horizon) = recent.advance(cx.cluster, &mut self.cursor)?;
        let has_more = self.filter(&mut rows);
        self.cursor.horizon = self.watched.horizon(cx.cluster);

        let quiet_at = *self
            .quiet_at
            .get_or_insert_with(|| now + cx.deadline.since(now).saturating_sub(transit(cx)));
        // Respond with rows, shortly before the deadline, or when the client needs a newer cursor
        // because the feeds may soon drop its old marks.
        let is_due =
            !rows.is_empty() || quiet_at <= now || has_aged(self.lsns_sum, &self.cursor.marks);
        Some(if is_due {
            self.respond_with(rows, horizon, has_more)
        } else {
            self.wait(cx, id, quiet_at)
        })
    }

    /// Waits for the next round of a shared poll.
    fn wait(&mut self, cx: &mut OpContext<'_>, id: SharedPollId, until: Instant) -> Step {
        if self.waits_at != Some(id) {
            cx.shared_polls.leave(cx.cluster.now.instant, cx.op, self);
        }
        self.waits_at = Some(id);
        cx.shared_polls.wait(id, cx.op);
        cx.wake_at(until);
        Step::Pending
    }

    /// Removes the rows outside of the range. Returns whether all rows were so many that a limit
    /// may have cut them short.
    fn filter(&self, rows: &mut Vec<Row>) -> bool {
        let has_more = rows.len() >= BACKLOG_ROWS_MIN
            || rows.iter().map(|row| row.key.len() + row.object.len()).sum::<usize>()
                >= BACKLOG_BYTES_MIN;
        rows.retain(|row| self.keys.contains(&row.key));
        has_more
    }

    fn respond_with(&mut self, rows: Vec<Row>, horizon: Day, has_more: bool) -> Step {
        let cursor = Some(std::mem::take(&mut self.cursor).encode(self.watched.hash));
        self.respond(Ok(Changes { rows, cursor, horizon, has_more }))
    }

    fn respond(&mut self, result: Result<Changes, RequestError>) -> Step {
        self.has_responded = true;
        Step::Respond(result.map(ClientResponse::Changes))
    }
}

/// Returns the time that is allowed for the way of a response: `TRANSIT`, or less before a near
/// deadline.
fn transit(cx: &OpContext<'_>) -> Duration {
    (cx.deadline.since(cx.cluster.now.instant) / 10).min(TRANSIT)
}

/// Time after which a response counts as late. Guess: a round trip around the world. With a shorter
/// time, distant replicas would often be left out; with a longer one, a silent replica would delay
/// changes for longer.
const TRANSIT: Duration = Duration::from_millis(250);
/// Rows from which on more may follow a response: half of the keys in one report of a replica.
const BACKLOG_ROWS_MIN: usize = 128;
/// The same for bytes: half of the names in one report.
const BACKLOG_BYTES_MIN: usize = 8 << 10;
