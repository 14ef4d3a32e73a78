//! Tenants in random histories, so that faults meet requests that wait in queues.
//!
//! Shape: each request counts for a random tenant. Before some of them, a *noisy neighbour* sends
//! the same node a batch of reads that keeps it busy for milliseconds. It reads keys that no other
//! client uses, so it repairs nothing.

use std::sync::Arc;

use shoal_core::node::Principal;
use shoal_protocol::address::Place;
use shoal_protocol::client::{
    BatchItem, ClientCall, ClientRequest, DataRequest, Get, Operate, SessionGrant, Write,
};
use shoal_protocol::conditional::Proposal;
use shoal_protocol::id::Tenant;

use super::{ClientMessage, MessageToNode, World};

impl World {
    /// Returns a principal with all rights, whose work is charged to one of four tenants of two
    /// credentials.
    pub(super) fn draw_principal(&mut self) -> Arc<Principal> {
        let (credential, weight) = self.dice.pick(&[("small", 20), ("large", 300)]);
        let tenant =
            Tenant { weight, ..Tenant::named(credential, Some(self.dice.pick(&["ada", "bob"]))) };
        Arc::new(Principal { tenant, ..Principal::operator() })
    }

    /// Now and then lets the neighbour's batch arrive just before this request.
    pub(super) fn make_noise(
        &mut self,
        node: usize,
        session: SessionGrant,
        request: &ClientRequest,
    ) {
        let ClientRequest::Data(
            DataRequest::Get(Get { place, .. })
            | DataRequest::Write(Write { place, .. })
            | DataRequest::Operate(Operate { place, .. })
            | DataRequest::Propose(Proposal { place, .. }),
        ) = request
        else {
            return;
        };
        if self.calm || !self.dice.percent(20) {
            return;
        }

        let place = |number| Place { key: format!("noise-{number}").into(), ..place.clone() };
        let reads = (0..READS_COUNT).map(|number| {
            BatchItem::Get(Get { place: place(number), r: None, min_ctx: None, level: None })
        });
        let deadline_ms = self.dice.pick(&[2, 20, 2_000]);
        let call = Box::new(ClientCall::new(deadline_ms, ClientRequest::Batch(reads.collect())));
        let attempt = self.trace.events();
        self.deliver_client_message(MessageToNode {
            client: NEIGHBOUR,
            node,
            attempt,
            message: ClientMessage::Call(session, call),
        });
    }
}

/// The number of the neighbour among the clients. It ignores its responses.
pub(super) const NEIGHBOUR: usize = 1 << 20;
const READS_COUNT: usize = 100;
