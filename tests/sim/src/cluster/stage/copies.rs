//! Writes from the copies of one browser's store, each in its own session of their common family.

use shoal_client::session::{Intent, Observed, Session};
use shoal_protocol::address::Place;
use shoal_protocol::causality::Dot;
use shoal_protocol::client::{
    ClientCall, ClientRequest, CopyCheck, DataRequest, SessionClaim, Write,
};
use shoal_protocol::error::RequestError;
use shoal_protocol::object::Operation;

use super::{DEADLINE, Stage, USUAL};
use crate::cluster::world::{ClientMessage, Outcome, client_clock};

impl Stage {
    /// Lets one copy at each of these `nodes` send the same unsent operation, all at one moment.
    /// Returns their results.
    pub fn send_from_copies(
        &mut self,
        nodes: &[usize],
        place: &Place,
        operation: &Operation,
    ) -> Vec<Result<(), RequestError>> {
        let calls: Vec<_> =
            nodes.iter().map(|node| (*node, self.call_of_copy(*node, place, operation))).collect();
        let attempts: Vec<u64> =
            calls.into_iter().map(|(node, call)| self.0.send(node, call)).collect();
        let result = |attempt| match self.outcome_of(attempt) {
            Outcome::Response(response) => response.map(drop),
            other @ (Outcome::Welcome(_) | Outcome::NotSent | Outcome::Lost) => panic!("{other:?}"),
        };
        attempts.into_iter().map(result).collect()
    }

    /// Gets a session for a copy, and binds the operation.
    fn call_of_copy(&mut self, node: usize, place: &Place, operation: &Operation) -> ClientMessage {
        let hello = self.0.send(node, ClientMessage::Claim(None, SessionClaim::New(FAMILY)));
        let Outcome::Welcome(welcome) = self.outcome_of(hello) else { panic!("no session") };
        let grant = welcome.session;

        let intent = Intent {
            place,
            spec: &USUAL,
            operation,
            observed: &Observed::default(),
            w: None,
            quorum: None,
            level: None,
        };
        let bound = Session::new(grant).bind(client_clock(self.now(), 0), &intent);
        let minted = vec![Dot { actor: grant.actor, n: u64::MAX }];
        let check = CopyCheck { minted, ..CopyCheck::default() };
        let write = Write {
            copy_check: Some(Box::new(check)),
            ..bound.expect("the operation is valid").request()
        };
        let request = ClientRequest::Data(DataRequest::Write(write));
        ClientMessage::Call(grant, Box::new(ClientCall::new(DEADLINE.as_millis() as u32, request)))
    }

    fn outcome_of(&mut self, attempt: u64) -> Outcome {
        self.0.run_until(self.now() + DEADLINE, |sim| sim.admin.inbox.contains_key(&attempt));
        self.0.admin.inbox.remove(&attempt).expect("the node responds")
    }
}

/// The secret number of the store.
const FAMILY: u64 = 7;
