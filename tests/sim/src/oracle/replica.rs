//! A replica of the one key, with its live and its synced state.

use shoal_protocol::id::Actor;

use crate::oracle::ledger::State;
use crate::oracle::world::Message;

pub(super) struct Replica {
    /// Includes everything that was received.
    pub(super) live: State,
    /// The state after a crash.
    pub(super) synced: State,
    pub(super) actor: Actor,
    /// The last number that this actor minted for any key.
    pub(super) minted: u64,
    /// The replica lost its row and has not caught up. Until then it serves no reads.
    pub(super) catching_up: bool,
    /// Attempts that the replica acknowledges after its next sync.
    pub(super) unsynced_attempts: Vec<usize>,
    /// Messages that the replica sends after its next sync.
    pub(super) held_back: Vec<Message>,
}

impl Replica {
    pub(super) fn new(actor: Actor) -> Self {
        Self {
            live: State::default(),
            synced: State::default(),
            actor,
            minted: 0,
            catching_up: false,
            unsynced_attempts: Vec::new(),
            held_back: Vec::new(),
        }
    }

    /// Returns the next number for this key, after `skip` numbers for other keys.
    pub(super) fn next_number(&mut self, skip: u64) -> u64 {
        self.minted += 1 + skip;
        self.minted
    }

    pub(super) fn crash(&mut self) {
        self.live = self.synced.clone();
        self.unsynced_attempts.clear();
        self.held_back.clear();
    }

    pub(super) fn lose_row(&mut self) {
        self.synced = State::default();
        self.live = State::default();
        self.unsynced_attempts.clear();
        self.held_back.clear();
        self.catching_up = true;
    }

    /// Gives the replica a new actor. After a crash or a lost row it must not mint under the old
    /// one (docs/design/data-model.md#actors).
    pub(super) fn renew(&mut self, actor: Actor) {
        self.actor = actor;
        self.minted = 0;
    }
}
