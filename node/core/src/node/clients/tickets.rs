//! Tickets, which let exactly one copy of a suspended session continue it.
//!
//! Each welcome has a new ticket. A client that suspends its session stores one with it, and the
//! next process presents that. If the stored session was restored or cloned, its ticket is redeemed
//! already, and the client gets a new session.
//!
//! Tickets live only in the memory of the process that has issued them. After a restart, or at
//! another node, a ticket is refused. That costs the keys of its client one more actor, and loses
//! nothing. So nodes need not agree on tickets, and a session continues without a majority.
//!
//! Invariant: a ticket is redeemed at most once for each session.

use std::collections::BTreeSet;

use shoal_protocol::client::SessionTicket;
use shoal_protocol::id::Actor;

use crate::rules::Rule;

/// The tickets of this process.
#[derive(Debug)]
pub(in crate::node) struct Tickets {
    process: u64,
    issued_count: u64,
    /// Numbers can be guessed, so each is noted with its session. Otherwise one client could use up
    /// the tickets of others.
    redeemed: BTreeSet<(u64, Actor)>,
    /// Tickets below this number are refused, because `redeemed` may have forgotten them.
    floor: u64,
}

impl Tickets {
    /// Begins without tickets. `process` is random.
    pub(in crate::node) const fn new(process: u64) -> Self {
        Self { process, issued_count: 0, redeemed: BTreeSet::new(), floor: 0 }
    }

    pub(super) const fn issue(&mut self) -> SessionTicket {
        let ticket = SessionTicket { process: self.process, number: self.issued_count };
        self.issued_count += 1;
        ticket
    }

    /// Uses up a ticket. Returns whether its holder may continue `session`.
    pub(super) fn redeem(&mut self, ticket: SessionTicket, session: Actor) -> bool {
        let is_own = ticket.process == self.process || Rule::TicketsNameTheirProcess.is_broken();
        if !is_own || !(self.floor..self.issued_count).contains(&ticket.number) {
            return false;
        }
        let is_first = self.redeemed.insert((ticket.number, session));

        if self.redeemed.len() > REDEEMED_MAX
            && let Some((oldest, _)) = self.redeemed.pop_first()
        {
            self.floor = oldest + 1;
        }
        is_first || Rule::TicketsAreRedeemedOnce.is_broken()
    }
}

/// Most tickets that are remembered, in about 2 MiB. A suspended session can be continued until
/// the node has redeemed this many later tickets.
const REDEEMED_MAX: usize = 1 << 16;

#[cfg(test)]
mod tests {
    use super::*;

    const SESSION: Actor = Actor::session(9, 1);

    #[test]
    fn a_ticket_is_redeemed_once_and_only_by_the_process_that_has_issued_it() {
        let mut tickets = Tickets::new(1);
        let mut restarted = Tickets::new(2);
        let ticket = tickets.issue();
        restarted.issue();

        assert!(!restarted.redeem(ticket, SESSION));
        assert!(!tickets.redeem(SessionTicket { number: 1, ..ticket }, SESSION));
        assert!(tickets.redeem(ticket, Actor::session(9, 2)), "another client has guessed it");
        assert!(tickets.redeem(ticket, SESSION));
        assert!(!tickets.redeem(ticket, SESSION));
    }

    #[test]
    fn a_redeemed_ticket_stays_refused_when_it_is_forgotten() {
        let mut tickets = Tickets::new(1);
        let issued: Vec<_> = (0..REDEEMED_MAX + 10).map(|_| tickets.issue()).collect();
        assert!(issued.iter().all(|ticket| tickets.redeem(*ticket, SESSION)));
        assert_eq!(tickets.redeemed.len(), REDEEMED_MAX);
        assert!(issued.iter().all(|ticket| !tickets.redeem(*ticket, SESSION)));
    }
}
