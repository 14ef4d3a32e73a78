//! The messages between clients and nodes. They travel as the bytes of the real codec.

use std::sync::Arc;
use std::time::Duration;

use shoal_core::node::{Caller, ConnectionId, Input, Principal};
use shoal_protocol::client::{
    ClientCall, ClientHello, ClientResponse, PROTOCOL_VERSIONS, SessionClaim, SessionGrant,
};
use shoal_protocol::codec;
use shoal_protocol::error::RequestError;
use shoal_protocol::feature::Features;
use shoal_protocol::id::RequestId;

use super::tenants::NEIGHBOUR;
use super::{ClientMessage, Event, MessageToNode, Outcome, Outside, World};
use crate::cluster::mutant::Mutant;

/// An open connection of a client to a node.
#[derive(Clone, Copy, Debug)]
struct ClientLink {
    client: usize,
    node: usize,
    connection: ConnectionId,
    session: SessionGrant,
}

impl World {
    /// Sends a client's message to a node. `next` returns the response, if one arrives. Returns
    /// whether the message was sent.
    pub fn send_request(
        &mut self,
        client: usize,
        node: usize,
        attempt: u64,
        message: ClientMessage,
    ) -> bool {
        let pair = (self.hosts.len() + client, node);
        if !self.is_running(node) || !self.network.passes(pair) && self.dice.percent(50) {
            let after = self.dice.millis((0, 20));
            self.tell(after, client, attempt, Outcome::NotSent);
            return false;
        }
        if let Some(after) = self.network.delay(&mut self.dice, pair) {
            self.agenda.plan(
                self.now + after,
                Event::Client(Box::new(MessageToNode { client, node, attempt, message })),
            );
        }
        true
    }

    /// Lets a node grant a session to a client, without a message.
    pub(in crate::cluster) fn grant_session(
        &mut self,
        client: usize,
        node: usize,
    ) -> Option<SessionGrant> {
        let now = self.clock(node);
        let principal = self.principal(client);
        let node = &mut self.hosts[node].process.as_mut()?.node;
        let now = node.on_time(now);
        node.grant_session(now, &principal).ok()
    }

    /// Plans that a client closes its connection.
    pub(in crate::cluster) fn plan_hang_up(
        &mut self,
        after: Duration,
        node: usize,
        client: usize,
        session: SessionGrant,
    ) {
        self.agenda.plan(
            self.now + after,
            Event::Gone { node, boot: self.hosts[node].boot, client, session },
        );
    }

    fn principal(&self, client: usize) -> Arc<Principal> {
        self.principals.get(&client).cloned().unwrap_or_else(|| Arc::new(Principal::operator()))
    }

    /// Plans the end of an attempt.
    fn tell(&mut self, after: Duration, client: usize, attempt: u64, outcome: Outcome) {
        if client == NEIGHBOUR {
            return;
        }
        let outcome = Box::new(outcome);
        self.agenda
            .plan(self.now + after, Event::Outside(Outside::Response { client, attempt, outcome }));
    }

    /// Tells a client that its connection has ended, after a random time.
    pub(super) fn lose(&mut self, client: usize, attempt: u64) {
        let after = self.dice.millis((1, 300));
        self.tell(after, client, attempt, Outcome::Lost);
    }

    pub(super) fn deliver_client_message(&mut self, sent: MessageToNode) {
        let MessageToNode { client, node, attempt, message } = sent;
        let now = self.clock(node);
        let principal = self.principal(client);
        let Some(process) = &mut self.hosts[node].process else {
            self.lose(client, attempt);
            return;
        };
        let now = process.node.on_time(now);

        let (grant, claim) = match &message {
            ClientMessage::Hello => (None, SessionClaim::InUse),
            ClientMessage::Claim(grant, claim) => (*grant, *claim),
            ClientMessage::Call(grant, _) => (Some(*grant), SessionClaim::InUse),
        };
        let is_hello = matches!(message, ClientMessage::Hello | ClientMessage::Claim(..));
        let open = grant
            .filter(|_| !is_hello)
            .and_then(|grant| process.clients.connection(client, grant.actor));
        let connection = if let Some(open) = open {
            open
        } else {
            let hello = ClientHello {
                versions: PROTOCOL_VERSIONS,
                session: grant,
                access_token: None,
                software: "sim".into(),
                features: Features::OWN,
                claim,
            };
            match process.node.welcome(now, &hello, &principal) {
                Ok(welcome) if is_hello => {
                    return self.post(node, client, attempt, Outcome::Welcome(welcome));
                }
                Ok(welcome) => process.clients.open(client, welcome.session.actor),
                Err(error) => {
                    return self.post(node, client, attempt, Outcome::Response(Err(error)));
                }
            }
        };

        if let ClientMessage::Call(grant, call) = message {
            self.deliver_call(
                ClientLink { client, node, connection, session: grant },
                attempt,
                &call,
            );
        }
    }

    fn deliver_call(&mut self, link: ClientLink, attempt: u64, call: &ClientCall) {
        let ClientLink { client, node, connection, session } = link;
        if self.draws_tenants {
            self.make_noise(node, session, &call.request);
        }
        let bytes = codec::encode(call);
        self.trace_event(node, "request", &bytes, || {
            format!("by client {client} as {attempt}: {call:?}")
        });
        let call: ClientCall = codec::decode(&bytes).expect("a call survives the codec");
        let request = RequestId(attempt);
        let slack = if self.is_timed { TIMED_RESPONSE_SLACK } else { RESPONSE_SLACK };
        let due = self.now + Duration::from_millis(u64::from(call.deadline_ms)) + slack;
        if let Some(process) = &mut self.hosts[node].process {
            process.clients.note_request(connection, request, due);
        }
        if !self.calm && self.dice.permille(5) {
            let after = self.dice.millis((0, 100));
            self.plan_hang_up(after, node, client, session);
        }
        if self.mutant == Some(Mutant::NeverRespond) && self.dice.permille(20) {
            return;
        }
        let principal =
            if self.draws_tenants { self.draw_principal() } else { self.principal(client) };
        let caller = Caller { session: session.actor, principal, features: Features::OWN };
        self.feed(node, Input::ClientCall { connection, request, caller, call });
    }

    /// Ends a client's connection. The client learns of it later.
    pub(super) fn hang_up(&mut self, node: usize, boot: u32, client: usize, session: SessionGrant) {
        let Some(process) = self.process(node, boot) else { return };
        let Some(connection) = process.clients.connection(client, session.actor) else { return };
        for request in process.clients.close(connection) {
            self.lose(client, request.0);
        }
        self.feed(node, Input::ClientsGone { connections: [connection].into() });
    }

    pub(super) fn respond_to_client(
        &mut self,
        node: usize,
        connection: ConnectionId,
        request: RequestId,
        result: Result<ClientResponse, RequestError>,
    ) {
        let bytes = codec::encode(&result);
        self.trace_event(node, "response", &bytes, || format!("{}: {result:?}", request.0));
        // Only HTTP, which has its own encoding, tells a client that its write was made without its
        // session.
        let is_for_http =
            matches!(&result, Ok(ClientResponse::Written(written)) if written.at_least_once);
        let result = if is_for_http {
            result
        } else {
            codec::decode(&bytes).expect("a response survives the codec")
        };
        let Some(process) = &mut self.hosts[node].process else { return };
        let mut responded = process.clients.note_response(connection, request);
        if self.mutant == Some(Mutant::RespondTwice) && request.0.is_multiple_of(50) {
            responded = process.clients.note_response(connection, request);
        }
        match responded {
            Ok(Some(client)) => self.post(node, client, request.0, Outcome::Response(result)),
            Ok(None) => {}
            Err(()) => {
                self.find(
                    "one response by the deadline",
                    format!("node {node} responds to {} again", request.0),
                );
            }
        }
    }

    /// Sends an outcome to a client.
    fn post(&mut self, node: usize, client: usize, attempt: u64, outcome: Outcome) {
        if let Some(after) = self.network.delay(&mut self.dice, (node, self.hosts.len() + client)) {
            self.tell(after, client, attempt, outcome);
        }
    }
}

/// Longest delay of a response after its deadline, because ticks can be late.
const RESPONSE_SLACK: Duration = Duration::from_millis(5);
/// The same if work takes time: the request and its response each wait for an iteration of the
/// event loop.
const TIMED_RESPONSE_SLACK: Duration = Duration::from_secs(1);
