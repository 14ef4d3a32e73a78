//! Announcement that this node leaves: a few rounds of packets, each to as many members as an
//! update is sent to.
//!
//! Shape: every packet begins with the sender's own claim, here `Left`, so a packet without news is
//! enough.
//! Invariants: a leaving node sends no probes and refutes nothing, but still responds; it does not
//! wait for responses.

use std::time::Duration;

use shoal_protocol::time::Instant;

use super::Gossip;
use crate::member::Liveness;
use crate::message::Body;
use crate::output::Output;

/// State of this node's announcement.
#[derive(Debug)]
pub(super) struct Leaving {
    rounds_left: u32,
    next: Instant,
    /// All rounds are sent, and the last one had time to arrive.
    is_over: bool,
}

impl Leaving {
    /// Returns when to send the next round; `None` after the last.
    pub(super) const fn next_round(&self) -> Option<Instant> {
        if self.is_over { None } else { Some(self.next) }
    }
}

impl Gossip {
    pub(super) fn leave(&mut self, now: Instant, out: &mut Vec<Output>) {
        if self.timers.leaving.is_none() {
            self.own.leave();
            self.broadcasts.add(self.own.node(), false);
            self.timers.leaving =
                Some(Leaving { rounds_left: ROUNDS_COUNT, next: now, is_over: false });
            self.continue_leaving(now, out);
        }
    }

    /// Sends the next round of the announcement, or reports that it is over.
    pub(super) fn continue_leaving(&mut self, now: Instant, out: &mut Vec<Output>) {
        let Some(leaving) = self.timers.leaving.as_mut().filter(|leaving| !leaving.is_over) else {
            return;
        };
        if leaving.next > now {
            return;
        }

        // After the last round, one more pause gives its packets time to arrive.
        let is_over = leaving.rounds_left == 0;
        leaving.rounds_left = leaving.rounds_left.saturating_sub(1);
        leaving.next = now + ROUND;
        if is_over {
            leaving.is_over = true;
            out.push(Output::LeaveSpread);
            return;
        }

        let count = self.retransmit_limit() as usize;
        let receivers =
            self.roster.choose(&mut self.rng, count, |claim| claim.state == Liveness::Alive);
        for to in &receivers {
            self.send(*to, &Body::News, out);
        }

        // No member is left to tell, so there is nothing to wait for.
        if receivers.is_empty() {
            self.timers.leaving = Some(Leaving { rounds_left: 0, next: now, is_over: true });
            out.push(Output::LeaveSpread);
        }
    }
}

/// Rounds of the announcement. At 30 % loss, with five receivers each, 97 % of them get at least
/// one packet.
const ROUNDS_COUNT: u32 = 3;
/// Time between two rounds.
const ROUND: Duration = Duration::from_millis(200);
