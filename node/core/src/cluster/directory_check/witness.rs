//! Notes the processes that claim the stores of other nodes, and responds to each claim when its
//! note is durable.
//!
//! Shape: at most one write of the notes is pending. A claim that adds a note meanwhile waits for
//! the next one.

use std::time::Duration;

use shoal_protocol::error::Resource;
use shoal_protocol::id::Actor;
use shoal_protocol::peer::Refusal;
use shoal_protocol::time::Instant;

use super::notes::{SEEN_COUNT_MAX, WitnessNotes};
use super::{Claim, Effect};

/// This node as the witness of other nodes' claims.
#[derive(Debug)]
pub(super) struct Witness<T> {
    pub(super) notes: WitnessNotes,
    /// The earliest time at which the notes are written for the sake of new positions.
    positions_due: Instant,
    /// Whether the durable notes list this process.
    pub(super) is_listed: bool,
    is_writing: bool,
    waiting: Vec<WaitingClaim<T>>,
}

/// A claim that is served when the note on its store is durable.
#[derive(Debug)]
struct WaitingClaim<T> {
    tag: T,
    store: Actor,
    /// Whether the pending write lacks the notes.
    needs_next_write: bool,
}

impl<T: Copy> Witness<T> {
    pub(super) fn new(notes: WitnessNotes) -> Self {
        Self {
            notes,
            positions_due: Instant(0),
            is_listed: false,
            is_writing: false,
            waiting: Vec::new(),
        }
    }

    /// Notes a claim that no other process disputes. The response follows when the note is
    /// durable.
    pub(super) fn note_claim(&mut self, claim: Claim<T>, out: &mut Vec<Effect<T>>) {
        // A probe is never disputed, and so does not come here.
        let Some(store) = claim.store else { return };
        if self.notes.acked.is_beyond(&claim) {
            // The node's earlier process has acknowledged writes that this one lacks. A note under
            // the earlier process tells the claimant that its directory is an outdated copy.
            let process = claim.earlier.last().map_or(0, |process| process.boot_nonce);
            self.notes.keep(store, process);
        } else if self.notes.note(store, claim.boot_nonce, &claim.earlier).is_some() {
            self.notes.acked.forget_earlier(&claim);
        } else {
            tracing::error!(
                limit = SEEN_COUNT_MAX,
                "cannot confirm another node's data directory: the table of known stores is full"
            );
            return out.push(claim.refuse(Refusal::overloaded(Resource::Memory)));
        }
        self.waiting.push(WaitingClaim {
            tag: claim.tag,
            store,
            needs_next_write: self.notes.is_behind,
        });
        if !self.is_writing {
            self.write_notes(out);
        }
    }

    /// Returns whether the positions of other nodes should be stored now.
    pub(super) fn has_positions_due(&self, now: Instant) -> bool {
        self.notes.acked.has_advanced && self.positions_due <= now && !self.is_writing
    }

    pub(super) fn write_positions(&mut self, now: Instant, out: &mut Vec<Effect<T>>) {
        self.positions_due = now + POSITIONS_PERIOD;
        self.notes.is_behind = true;
        self.write_notes(out);
    }

    /// Writes the notes. If there is nothing new to write, responds to all claims that wait.
    pub(super) fn write_notes(&mut self, out: &mut Vec<Effect<T>>) {
        for claim in self.waiting.iter_mut() {
            claim.needs_next_write = false;
        }
        if std::mem::take(&mut self.notes.is_behind) {
            self.is_writing = true;
            self.notes.acked.has_advanced = false;
            out.push(Effect::Persist(self.notes.bytes()));
        } else {
            self.respond_to_waiting(out);
        }
    }

    /// Handles the end of the pending write.
    pub(super) fn persisted(&mut self, out: &mut Vec<Effect<T>>) {
        self.is_writing = false;
        self.respond_to_waiting(out);
        if self.notes.is_behind {
            self.write_notes(out);
        }
    }

    /// Repeats the pending write after the store was reopened, because the write may be lost.
    pub(super) fn write_again(&mut self, out: &mut Vec<Effect<T>>) {
        if std::mem::take(&mut self.is_writing) {
            self.notes.is_behind = true;
            self.write_notes(out);
        }
    }

    fn respond_to_waiting(&mut self, out: &mut Vec<Effect<T>>) {
        for claim in self.waiting.extract_if(.., |claim| !claim.needs_next_write) {
            out.push(Effect::Respond { to: claim.tag, response: self.notes.seen(claim.store) });
        }
    }
}

/// Least time between two writes of the positions in `acked`. A shorter time costs more syncs, two
/// for each write. After a power failure, the positions of up to this time are lost.
const POSITIONS_PERIOD: Duration = Duration::from_secs(2);
