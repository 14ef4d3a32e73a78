//! The wait of a two-phase commit for its turn, if its keys are busy.
//!
//! Source: docs/design/transactions.md#turns.
//! Invariant: only the snapshot of a caller that may not write needs its turn, which limits how
//! long it blocks writers. Any other transaction may begin without one.

use shoal_protocol::address::Place;
use shoal_protocol::error::RequestError;
use shoal_protocol::time::Instant;
use shoal_protocol::transaction::Transaction;

use super::{CommitStage, TwoPhaseCommit, UNKNOWN};
use crate::quorum::ClusterView;
use crate::task::transaction::TransactionEnd;
use crate::task::transaction::turn::{Turn, TurnProgress};
use crate::task::{Call, RequestResult, TaskContext};

/// How a transaction gets along with others that want its keys.
#[derive(Debug)]
pub(super) struct Queueing {
    /// The `Place::row_hash` of each action's key.
    pub(super) key_hashes: Vec<u64>,
    pub(super) policy: TurnPolicy,
    /// The turn that it waits for, or has had. It asks for one at most.
    turn: Option<Turn>,
    /// A turn that came later would leave too little time to use it.
    until: Instant,
    /// Whether its client has gone. It then waits only for the request in flight.
    pub(super) is_abandoned: bool,
}

/// When a transaction takes a turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::task::transaction) enum TurnPolicy {
    /// If one of its keys is known to be busy.
    IfBusy,
    /// In any case. This is the snapshot of a caller that may write its keys.
    Always,
    /// In any case, and it fails without one. This is the snapshot of a caller that may only read.
    /// Its steps have the rights of the node, and the turn limits how long readers hold keys.
    AsReader,
}

impl Queueing {
    pub(super) fn new(
        cluster: ClusterView<'_>,
        client: &Call<()>,
        transaction: &Transaction,
        policy: TurnPolicy,
    ) -> Self {
        let now = cluster.now.instant;
        let places = || transaction.actions.iter().map(|action| &action.place);
        Self {
            key_hashes: places().map(Place::row_hash).collect(),
            policy,
            turn: transaction.turn.map(|id| Turn::of_client(cluster, id, places())),
            until: now + client.deadline.since(now) / 10 * 8,
            is_abandoned: false,
        }
    }
}

impl TwoPhaseCommit {
    /// Begins an attempt, after a turn if the keys are busy.
    pub(super) fn queue_or_begin(&mut self, cx: &mut TaskContext<'_>) -> TransactionEnd {
        let now = cx.cluster.now.instant;
        let Queueing { key_hashes, policy, turn, until, .. } = &mut self.queueing;
        let is_busy = *policy != TurnPolicy::IfBusy
            || key_hashes.iter().any(|key| cx.contention.busy.contains(now, *key));
        if turn.is_some() || !is_busy {
            return self.begin(cx, None);
        }
        if *until <= now {
            return self.refuse(cx, Vec::new());
        }

        // Repetitions at other nodes have the same idempotency key, and so share the turn.
        let places = self.transaction.actions.iter().map(|action| &action.place);
        let is_reader = *policy == TurnPolicy::AsReader;
        turn.insert(Turn::new(cx.cluster, self.transaction.idempotency_key, places, is_reader))
            .ask(cx, *until);
        self.stage = CommitStage::WaitingForTurn;
        None
    }

    pub(super) fn on_turn_result(
        &mut self,
        cx: &mut TaskContext<'_>,
        result: RequestResult,
    ) -> TransactionEnd {
        let Queueing { turn: Some(turn), policy, until, is_abandoned, .. } = &mut self.queueing
        else {
            return Some(Err(RequestError::Unsupported));
        };
        match turn.on_result(cx.cluster.now.instant, *until, result) {
            TurnProgress::Waiting if *is_abandoned => Some(Err(UNKNOWN)),
            TurnProgress::Waiting => {
                turn.ask(cx, *until);
                None
            }
            TurnProgress::TimedOut if *policy == TurnPolicy::IfBusy => self.refuse(cx, Vec::new()),
            // A snapshot has no outcome to record.
            TurnProgress::TimedOut => Some(Err(RequestError::Conflict)),
            TurnProgress::Failed(error) if *policy == TurnPolicy::AsReader => Some(Err(error)),
            // Go ahead even without a turn: conflicts are then decided by age, at the keys. Start
            // from `New`, because a backup may have asked for a pause meanwhile.
            TurnProgress::Granted | TurnProgress::Failed(_) => {
                self.stage = CommitStage::New;
                self.send_due(cx)
            }
        }
    }

    pub(super) fn end_turn(&mut self, cx: &mut TaskContext<'_>) {
        if let Some(turn) = &mut self.queueing.turn {
            turn.end(cx);
        }
    }
}
