//! Turns for transaction loops that compete for keys: first among the loops of this client, and
//! then at a node, among those of all clients.
//!
//! Optimistic transactions on one busy key mostly abort each other. So those that have had a
//! conflict go one after the other. Each key has a queue of tickets. A ticket enters the queues of
//! all its keys at once, and has its turn when it is first in each. So no two tickets wait for each
//! other.
//! Source: docs/design/transactions.md#turns.
//! Invariant: no guarantee rests on a turn; commits still check what they have read.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::pin::pin;
use std::sync::{Arc, Mutex};

use rand_core::Rng;
use shoal_protocol::address::Address;
use shoal_protocol::client::ClientRequest;
use shoal_protocol::time::Instant;
use shoal_protocol::transaction::{TURN_LAPSE, TurnCommand, TurnId, TurnRequest};
use tokio::sync::Notify;
use tokio::time::timeout;

use super::{Action, Versioned};
use crate::client::engine::Engine;
use crate::error::Error;
use crate::transport::locked;

/// The queues of one client. A ticket is known by the `Notify` that wakes it.
#[derive(Debug, Default)]
pub(in crate::client) struct LocalTurns(Mutex<BTreeMap<Address, VecDeque<Arc<Notify>>>>);

/// The place of one loop in the queues of some keys, until it is dropped.
pub(super) struct Ticket<'a> {
    turns: &'a LocalTurns,
    keys: BTreeSet<Address>,
    wake: Arc<Notify>,
    /// Whether it has waited for a turn, and got it.
    has_waited: bool,
}

impl LocalTurns {
    /// Returns a ticket without keys.
    pub(super) fn ticket(&self) -> Ticket<'_> {
        Ticket { turns: self, keys: BTreeSet::new(), wake: Arc::default(), has_waited: false }
    }
}

impl Ticket<'_> {
    /// Waits for the turn on these keys. A ticket that lacks one of them begins again at the end.
    pub(super) async fn wait_for(&mut self, keys: BTreeSet<Address>) {
        if !keys.is_subset(&self.keys) {
            self.leave();
            let mut queues = locked(&self.turns.0);
            for key in &keys {
                queues.entry(key.clone()).or_default().push_back(Arc::clone(&self.wake));
            }
            self.keys = keys;
        }
        while !self.is_first() {
            self.wake.notified().await;
        }
        self.has_waited = true;
    }

    /// Takes the turn on further keys. Returns false if another ticket is ahead of this one.
    pub(super) fn claim(&mut self, keys: impl Iterator<Item = Address>) -> bool {
        let further: Vec<Address> = keys.filter(|key| !self.keys.contains(key)).collect();
        let mut queues = locked(&self.turns.0);
        if further.iter().any(|key| queues.contains_key(key)) {
            // A loop that has waited commits in any case, also after it has lost its turn by a
            // timeout. Otherwise each newcomer that wants the same second key would send it to the
            // end of the queue.
            return self.has_waited;
        }
        for key in further {
            queues.insert(key.clone(), VecDeque::from([Arc::clone(&self.wake)]));
            self.keys.insert(key);
        }
        true
    }

    /// Awaits `work`, but gives up the turn if that takes long. The work may be waiting for another
    /// loop on the same keys.
    pub(super) async fn run_or_lose_turn<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        if !self.keys.is_empty() {
            if let Ok(result) = timeout(TURN_LAPSE, work.as_mut()).await {
                return result;
            }
            self.leave();
        }
        work.await
    }

    fn is_first(&self) -> bool {
        let queues = locked(&self.turns.0);
        self.keys.iter().all(|key| Arc::ptr_eq(&queues[key][0], &self.wake))
    }

    fn leave(&mut self) {
        let mut queues = locked(&self.turns.0);
        for key in std::mem::take(&mut self.keys) {
            let Some(queue) = queues.get_mut(&key) else { continue };
            queue.retain(|ticket| !Arc::ptr_eq(ticket, &self.wake));
            match queue.front() {
                Some(next) => next.notify_one(),
                None => _ = queues.remove(&key),
            }
        }
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        self.leave();
    }
}

/// A turn that a node has granted.
pub(super) struct NodeTurn {
    pub(super) id: TurnId,
    /// A get of each key.
    keys: Vec<Action>,
}

impl NodeTurn {
    /// Waits for a turn on these keys.
    pub(super) async fn take(
        engine: &Arc<Engine>,
        keys: Vec<Versioned>,
        deadline: Instant,
    ) -> Result<Self, Error> {
        let id = TurnId(locked(&engine.rng).next_u64());
        let turn = Self { id, keys: keys.iter().map(Action::get).collect() };
        turn.send(engine, TurnCommand::Take, deadline).await?;
        Ok(turn)
    }

    /// Ends a turn that no commit has used. If this fails, the node ends it after a timeout.
    pub(super) async fn end(self, engine: &Arc<Engine>) {
        _ = self.send(engine, TurnCommand::End, engine.clock.instant() + TURN_LAPSE).await;
    }

    async fn send(
        &self,
        engine: &Arc<Engine>,
        command: TurnCommand,
        deadline: Instant,
    ) -> Result<(), Error> {
        let places = self.keys.iter().map(|get| get.key.key.place.clone()).collect();
        let request = ClientRequest::Turn(Box::new(TurnRequest { id: self.id, places, command }));
        Box::pin(engine.send_to_coordinator(&self.keys, &request, deadline)).await.map(drop)
    }
}
