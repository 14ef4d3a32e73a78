//! The connection of a browser: turns the frames of its tab into messages of the simulated network,
//! and back.
//!
//! Shape: that network loses single messages, which a real connection does not. So a link counts as
//! broken when a response is overdue. Requests of a closed link can still arrive.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use serde::Serialize;
use shoal_protocol::client::{
    ClientCall, ClientHello, ClientRequest, ClientResponse, DataRequest, SessionClaim, SessionGrant,
};
use shoal_protocol::codec;
use shoal_protocol::error::RequestError;
use shoal_protocol::frame::{FrameKind, FrameReader, PEER_FRAME_BYTES_MAX, write_frame};
use shoal_protocol::id::RequestId;
use shoal_protocol::object::Object;
use shoal_protocol::time::Instant;

use crate::cluster::mutant::Mutant;
use crate::cluster::world::{ClientMessage, Outcome, World};

#[derive(Debug)]
pub(super) struct BrowserLink {
    client: usize,
    node: usize,
    /// `None` before the node's welcome.
    session: Option<SessionGrant>,
    /// The request of each attempt without a response, and when that is overdue.
    in_flight: BTreeMap<u64, (RequestId, Instant)>,
    /// The attempts that were writes, each with its delta if it was bound.
    writes: BTreeMap<u64, Option<Bytes>>,
    /// The first session of the device, for `Mutant::SessionReused`.
    first_session: Option<SessionGrant>,
    last_attempt: u64,
}

impl BrowserLink {
    pub(super) const fn new(
        now: Instant,
        client: usize,
        node: usize,
        first_session: Option<SessionGrant>,
    ) -> Self {
        // Links begin milliseconds apart, so a late response to an earlier link names no attempt of
        // this one.
        Self {
            client,
            node,
            session: None,
            in_flight: BTreeMap::new(),
            writes: BTreeMap::new(),
            first_session,
            last_attempt: now.0,
        }
    }

    pub(super) fn awaits(&self, attempt: u64) -> bool {
        self.in_flight.contains_key(&attempt)
    }

    pub(super) fn is_write(&self, attempt: u64) -> bool {
        self.writes.contains_key(&attempt)
    }

    /// Returns the delta of an attempt that was a bound write.
    pub(super) fn delta_of(&self, attempt: u64) -> Option<&Bytes> {
        self.writes.get(&attempt)?.as_ref()
    }

    /// Returns the attempt of the latest frame that was sent.
    pub(super) const fn last_attempt(&self) -> u64 {
        self.last_attempt
    }

    /// Returns when the link counts as broken.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.in_flight.values().map(|(_, due)| *due).min()
    }

    /// Sends one frame. With `refuses`, a write is not sent, and the frame of a final refusal is
    /// returned.
    pub(super) fn send(&mut self, world: &mut World, bytes: &[u8], refuses: bool) -> Option<Bytes> {
        let mut frames = FrameReader::new(PEER_FRAME_BYTES_MAX);
        frames.buffer().extend_from_slice(bytes);
        let sent = frames.next_frame().ok().flatten().expect("a tab sends whole frames");
        let (message, deadline_ms) = if let Some(session) = self.session {
            let call: ClientCall =
                codec::decode(&sent.body).expect("a node can read the requests of a tab");
            if matches!(
                call.request,
                ClientRequest::Data(DataRequest::Write(_) | DataRequest::OperateOnCopy(_))
            ) {
                if refuses {
                    let refusal: Result<ClientResponse, RequestError> =
                        Err(RequestError::ClockSkew { ahead_ms: 0 });
                    return Some(frame(FrameKind::Response, sent.request, &refusal));
                }
                let delta = if let ClientRequest::Data(DataRequest::Write(write)) = &call.request {
                    Some(write.delta.clone())
                } else {
                    None
                };
                self.writes.insert(self.last_attempt + 1, delta);
            }
            let deadline_ms = u64::from(call.deadline_ms);
            (ClientMessage::Call(session, Box::new(call)), deadline_ms)
        } else {
            let hello: ClientHello = codec::decode(&sent.body).expect("a tab begins with a hello");
            (self.greeting(world, &hello), 0)
        };

        self.last_attempt += 1;
        self.in_flight.insert(
            self.last_attempt,
            (sent.request, world.now + Duration::from_millis(deadline_ms) + SLACK),
        );
        world.send_request(self.client, self.node, self.last_attempt, message);
        None
    }

    fn greeting(&self, world: &World, hello: &ClientHello) -> ClientMessage {
        if world.mutant == Some(Mutant::SessionReused)
            && matches!(hello.claim, SessionClaim::New(_))
            && let Some(first) = self.first_session
        {
            return ClientMessage::Claim(Some(first), SessionClaim::InUse);
        }
        ClientMessage::Claim(hello.session, hello.claim)
    }

    /// Returns the frame with which an attempt has ended; `None` if the link is broken.
    pub(super) fn receive(
        &mut self,
        world: &mut World,
        attempt: u64,
        outcome: Outcome,
    ) -> Option<Bytes> {
        let (request, _) = self.in_flight.remove(&attempt)?;
        match outcome {
            Outcome::Welcome(welcome) => {
                self.session = Some(welcome.session);
                Some(frame(FrameKind::Welcome, request, &welcome))
            }
            Outcome::Response(Err(error)) if self.session.is_none() => {
                Some(frame(FrameKind::Goodbye, request, &error))
            }
            Outcome::Response(mut response) => {
                inspect(world, &mut response);
                Some(frame(FrameKind::Response, request, &response))
            }
            Outcome::NotSent | Outcome::Lost => None,
        }
    }

    pub(super) fn close(self, world: &mut World) {
        if let Some(session) = self.session {
            world.plan_hang_up(Duration::ZERO, self.node, self.client, session);
        }
    }
}

/// Reports an error that a correct browser never gets, and lets a mutant change the response.
fn inspect(world: &mut World, response: &mut Result<ClientResponse, RequestError>) {
    match response {
        Ok(ClientResponse::Changes(changes)) if changes.cursor.is_none() => {
            world.count("browser watches restarted")
        }
        Ok(ClientResponse::Changes(changes)) if world.mutant == Some(Mutant::DeletesNotWatched) => {
            changes
                .rows
                .retain(|row| Object::decode(&row.object).is_ok_and(|object| !object.is_vacant()));
        }
        Err(
            error @ (RequestError::BadRequest { .. }
            | RequestError::ContextMismatch
            | RequestError::ContextInvalid { .. }
            | RequestError::ForgedContext
            | RequestError::ForeignSession),
        ) => world.find("browsers", format!("a browser was told: {error}")),
        Ok(_) | Err(_) => {}
    }
}

fn frame(kind: FrameKind, request: RequestId, body: &impl Serialize) -> Bytes {
    let mut out = BytesMut::new();
    write_frame(&mut out, kind, request, |out| codec::encode_to(body, out));
    out.freeze()
}

/// How long a browser waits for a response after its deadline.
const SLACK: Duration = Duration::from_millis(500);
