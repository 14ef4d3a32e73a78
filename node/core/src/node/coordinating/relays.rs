//! Passes the writes that other regions relay to the coordinator, and its responses back.
//!
//! To save traffic between regions, a coordinator sends only one copy of a write to each other
//! region. The node that receives it is the *relay*: its own coordinator writes to the replicas in
//! its region.

use std::collections::BTreeMap;

use shoal_protocol::id::Tenant;
use shoal_protocol::peer::{PeerResponse, Refusal};

use crate::coordinator::Call;
use crate::node::step::StepContext;
use crate::node::{Node, Requester};
use crate::replica::IncomingRequest;

/// The senders of the `Relay` requests that have no response yet, by number.
pub(crate) type RelaySenders = BTreeMap<u64, Requester>;

impl Node {
    pub(crate) fn serve_relay(
        &mut self,
        cx: &mut StepContext<'_>,
        incoming: IncomingRequest<Requester>,
    ) {
        let IncomingRequest { from, deadline, tenant, request, .. } = incoming;
        if self.cluster.view(self.config.node, cx.now).is_none() {
            return cx.refuse(from, Refusal::UnknownView);
        }

        // The coordinator knows the request only by a number, which must be unique among the open
        // ones.
        let number = self.relay_senders.last_key_value().map_or(0, |(last, _)| last + 1);
        self.relay_senders.insert(number, from);
        let account = self.accounts.of(&self.budget, tenant.unwrap_or(Tenant::BACKGROUND));
        let call = Call::of_node(account, deadline).with(request);
        self.run_coordinator(cx, |coordinator, view, effects| {
            coordinator.start_relay(view, number, call, effects)
        });
    }

    pub(crate) fn on_relayed(
        &mut self,
        cx: &mut StepContext<'_>,
        number: u64,
        response: PeerResponse,
    ) {
        if let Some(to) = self.relay_senders.remove(&number) {
            self.respond_to(cx, to, response);
        }
    }
}
