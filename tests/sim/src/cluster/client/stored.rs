//! The sessions that a client stores between its processes, and the restore of its disk.
//!
//! Shape: the client keeps every state that it has ever stored. A new process usually finds the
//! latest one, but sometimes an older one, as after a restore or on a clone. It presents that by
//! the code of the native client. The oracle grants no exception for it.

use std::collections::BTreeMap;

use shoal_client::session::{ReturnTicket, Session, StoredSession};
use shoal_protocol::client::{SessionClaim, Welcome};

use super::Client;
use crate::cluster::world::{ClientMessage, World};

#[derive(Debug, Default)]
pub(super) struct StoredSessions {
    /// The bytes of each state, the latest one last.
    states: Vec<Vec<u8>>,
    /// Whether the next hello presents one of them.
    is_suspended: bool,
    /// The ticket of the current session. Its address is the index of its node.
    ticket: Option<ReturnTicket>,
    /// By attempt: the node of a hello, and the session that it has presented.
    hellos: BTreeMap<u64, (usize, Option<StoredSession>)>,
}

impl Client {
    /// Ends the client's process, which stores its session.
    pub(super) fn suspend(&mut self) {
        let Some(current) = self.current else { return };
        if self.running.values().any(|running| running.session == current) {
            return;
        }
        let Some(ticket) = self.stored.ticket.take() else { return };

        // The session stays in the map, for the repetitions of its writes.
        let stored = self.sessions[&current].clone().suspend().with_ticket(ticket);
        self.stored.states.push(stored.encode());
        self.stored.is_suspended = true;
        self.current = None;
    }

    /// Asks a node for the stored session, or for a new one.
    pub(super) fn greet(&mut self, world: &mut World) {
        let mut node = world.dice.index(world.nodes());
        let mut message = ClientMessage::Hello;
        let stored = std::mem::take(&mut self.stored.is_suspended).then(|| self.load(world));
        if let Some(stored) = &stored
            && let Some(ReturnTicket { address, ticket }) = stored.ticket()
        {
            // A load balancer can lead to another node.
            if world.dice.percent(75) {
                node = address.parse().expect("the address is an index");
            }
            message = ClientMessage::Claim(Some(stored.grant()), SessionClaim::Suspended(*ticket));
        }

        let attempt = self.fresh();
        self.stored.hellos.insert(attempt, (node, stored));
        world.send_request(self.index, node, attempt, message);
    }

    /// Goes on with the session that a node has chosen.
    pub(super) fn on_welcome(&mut self, world: &mut World, attempt: u64, welcome: &Welcome) {
        let Some((node, stored)) = self.stored.hellos.remove(&attempt) else { return };
        if stored.as_ref().is_some_and(|stored| stored.grant() == welcome.session) {
            world.count("sessions continued");
        }
        let session = match stored {
            Some(stored) => stored.resume_as(welcome.session),
            None => Session::new(welcome.session),
        };
        self.sessions.insert(welcome.session.actor, session);
        self.current = Some(welcome.session.actor);
        self.stored.ticket =
            Some(ReturnTicket { address: node.to_string(), ticket: welcome.ticket });
    }

    /// Returns the state that a new process finds on its disk.
    fn load(&self, world: &mut World) -> StoredSession {
        let mut at = self.stored.states.len() - 1;
        if at > 0 && world.dice.percent(50) {
            world.count("clients restored");
            at = world.dice.index(at);
        }
        StoredSession::decode(&self.stored.states[at]).expect("it is what was encoded")
    }
}
