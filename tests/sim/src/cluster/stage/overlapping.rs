//! Requests after which no extra time passes, so that a script can act in the middle of a
//! transaction.

use std::time::Duration;

use shoal_protocol::client::{ClientCall, ClientRequest};
use shoal_protocol::peer::{PeerRequest, PeerResponse};
use shoal_protocol::time::WallTime;

use super::{DEADLINE, Stage};
use crate::cluster::world::ClientMessage;
use crate::days::Cluster;

impl Stage {
    /// Sends a request once, and returns at once. `finish` takes the returned attempt.
    pub fn send_in_background(&mut self, node: usize, request: ClientRequest) -> u64 {
        let grant =
            self.0.grant(node, DEADLINE).and_then(Result::ok).expect("the node grants a session");
        let call = ClientCall::new(DEADLINE.as_millis() as u32, request);
        self.0.send(node, ClientMessage::Call(grant, Box::new(call)))
    }

    /// Does the same as `request_as`, but returns as soon as the response is there.
    pub fn round_trip_as(&mut self, from: usize, to: usize, request: PeerRequest) -> PeerResponse {
        let probe = self.0.world.probe_as(self.id(from), to, request);
        let response = (0..DEADLINE.as_millis()).find_map(|_| {
            self.0.run_for(Duration::from_millis(1));
            self.0.world.probed(probe)
        });
        response.expect("the node responds")
    }

    /// Returns the time of the clients' clock.
    #[must_use]
    pub fn client_time(&self) -> WallTime {
        self.0.now().wall
    }
}
