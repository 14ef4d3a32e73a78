//! A *turn* is the right to use some busy keys next. It keeps transactions from aborting each
//! other; no guarantee rests on it. This is the coordinator's side. It takes a turn for a
//! transaction before that begins, or for a client that has lost a conflict and is about to read
//! again.
//!
//! Shape: each keyspace has its turns at the proposer of one fixed key. A turn on several keyspaces
//! asks them in the order of their ids, so that no two turns wait for each other.
//! Source: docs/design/transactions.md#turns; `crate::paxos` has the queue.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use shoal_protocol::access::{Right, Verdict};
use shoal_protocol::address::Place;
use shoal_protocol::client::{ClientResponse, KeyspaceLayout};
use shoal_protocol::conditional::{IdempotencyKey, Stamp};
use shoal_protocol::error::RequestError;
use shoal_protocol::id::KeyspaceId;
use shoal_protocol::time::Instant;
use shoal_protocol::transaction::{
    StepResult, TURN_POLL, TransactionStep, TurnCommand, TurnId, TurnRequest, TurnStep,
};

use super::round::{UNAWAITED, send_unawaited, step_call};
use super::{check_consistent, give_up_at, key_action, patience};
use crate::quorum::{ClusterView, validate};
use crate::task::{Call, RequestResult, TaskContext, TaskStep};

#[derive(Debug)]
pub(super) struct Turn {
    id: IdempotencyKey,
    /// For each keyspace, the key whose proposer has its turns, and the hashes of the wanted keys.
    queues: Vec<(Place, Vec<u64>)>,
    /// So many of them have granted the turn.
    granted_count: usize,
    is_reader: bool,
}

/// The state of a turn after a response.
#[derive(Debug)]
pub(super) enum TurnProgress {
    /// The next request must be sent.
    Waiting,
    Granted,
    TimedOut,
    /// A queue is full, or cannot be reached.
    Failed(RequestError),
}

impl Turn {
    pub(super) fn new<'a>(
        cluster: ClusterView<'_>,
        id: IdempotencyKey,
        places: impl Iterator<Item = &'a Place>,
        is_reader: bool,
    ) -> Self {
        let mut keys = BTreeMap::<KeyspaceId, Vec<u64>>::new();
        for place in places {
            keys.entry(place.keyspace).or_default().push(place.row_hash());
        }
        let queues =
            keys.into_iter().map(|(keyspace, keys)| (queue_place(cluster, keyspace), keys));
        Self { id, queues: queues.collect(), granted_count: 0, is_reader }
    }

    /// Returns the turn that a client has taken, and that its transaction is to end.
    pub(super) fn of_client<'a>(
        cluster: ClusterView<'_>,
        id: TurnId,
        places: impl Iterator<Item = &'a Place>,
    ) -> Self {
        let turn = Self::new(cluster, name_of(id), places, false);
        Self { granted_count: turn.queues.len(), ..turn }
    }

    /// Asks the next queue. The request ends by `until`.
    pub(super) fn ask(&self, cx: &mut TaskContext<'_>, until: Instant) {
        let (place, keys) = &self.queues[self.granted_count];
        let step = TurnStep::Take { keys: keys.clone(), is_reader: self.is_reader };
        let call = step_call(cx, place, self.id, TransactionStep::Turn(step));
        // This leaves time to ask a second proposer if the first one hangs.
        let deadline = until.min(cx.cluster.now.instant + TURN_POLL + patience(cx.cluster, place));
        cx.call(0, Call { deadline, ..call });
    }

    pub(super) fn on_result(
        &mut self,
        now: Instant,
        until: Instant,
        result: RequestResult,
    ) -> TurnProgress {
        let granted = StepResult::Turn { is_granted: true };
        if matches!(&result, Ok(ClientResponse::Stepped(result)) if **result == granted) {
            self.granted_count += 1;
        }

        if self.granted_count == self.queues.len() {
            TurnProgress::Granted
        } else if until <= now + WAIT_MIN {
            TurnProgress::TimedOut
        } else {
            result.map_or_else(TurnProgress::Failed, |_| TurnProgress::Waiting)
        }
    }

    /// Ends the turn at each queue that has granted it. If that message is lost, the turn times
    /// out.
    pub(super) fn end(&mut self, cx: &mut TaskContext<'_>) {
        for (place, _) in &self.queues[..std::mem::take(&mut self.granted_count)] {
            send_unawaited(cx, place, self.id, TransactionStep::Turn(TurnStep::End));
        }
    }
}

/// The task of a `TurnRequest`.
#[derive(Debug)]
pub(crate) struct TurnTask {
    request: TurnRequest,
    turn: Turn,
    give_up_at: Instant,
}

impl TurnTask {
    pub(crate) fn new(
        cluster: ClusterView<'_>,
        client: &Call<()>,
        request: TurnRequest,
    ) -> Result<Self, RequestError> {
        request.check()?;
        for place in &request.places {
            // A turn holds all other transactions off, so a right that depends on a group or on the
            // written value is not enough.
            validate::names(&place.collection, &place.key)?;
            let info = validate::keyspace(cluster, place.keyspace)?;
            let action = key_action(Right::Write, info, place);
            if client.rights.decide(action) != Verdict::Allowed {
                return Err(client.rights.refusal(action));
            }
            check_consistent(info, place)?;
        }

        let places = request.places.iter();
        let turn = match request.command {
            TurnCommand::Take => Turn::new(cluster, name_of(request.id), places, false),
            TurnCommand::End => Turn::of_client(cluster, request.id, places),
        };
        Ok(Self { request, turn, give_up_at: give_up_at(cluster, client) })
    }

    pub(crate) fn start(&mut self, cx: &mut TaskContext<'_>) {
        if self.request.command == TurnCommand::End {
            self.turn.end(cx);
            return respond(cx, Ok(ClientResponse::Turn));
        }

        // The coordinators of the winners have met no conflict. Only the proposers of the keys can
        // tell them to take turns, too.
        for place in &self.request.places {
            cx.contention.busy.insert(cx.cluster.now.instant, place.row_hash());
            send_unawaited(cx, place, self.turn.id, TransactionStep::Turn(TurnStep::Announce));
        }
        self.turn.ask(cx, self.give_up_at);
    }

    pub(crate) fn on_result(
        &mut self,
        cx: &mut TaskContext<'_>,
        index: usize,
        result: RequestResult,
    ) {
        if index == UNAWAITED {
            return;
        }
        let error = match self.turn.on_result(cx.cluster.now.instant, self.give_up_at, result) {
            TurnProgress::Waiting => return self.turn.ask(cx, self.give_up_at),
            TurnProgress::Granted => return respond(cx, Ok(ClientResponse::Turn)),
            TurnProgress::TimedOut => RequestError::Conflict,
            TurnProgress::Failed(error) => error,
        };
        self.turn.end(cx);
        respond(cx, Err(error));
    }
}

/// Unlike `TaskContext::respond`, this lets the last steps start.
fn respond(cx: &mut TaskContext<'_>, result: RequestResult) {
    cx.steps.push_back(TaskStep::Respond(result, None));
}

const fn name_of(id: TurnId) -> IdempotencyKey {
    IdempotencyKey { slot: id.0, stamp: Stamp(0) }
}

/// Returns the key whose proposer has the turns of a keyspace. Nothing is stored under it.
fn queue_place(cluster: ClusterView<'_>, keyspace: KeyspaceId) -> Place {
    let name = Bytes::from_static(b"turns");
    let layout = cluster.keyspaces.get(&keyspace).map(|info| info.spec.layout);
    let collection = if layout == Some(KeyspaceLayout::Key) { Bytes::new() } else { name.clone() };
    Place { keyspace, collection, key: name }
}

/// With less time left than this, another request for a turn would not even get its response.
const WAIT_MIN: Duration = Duration::from_millis(20);
