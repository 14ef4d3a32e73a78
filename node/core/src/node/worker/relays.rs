//! Passes the writes that other regions relay to a worker's coordinator, and its responses back.

use std::collections::BTreeMap;

use shoal_protocol::id::Tenant;
use shoal_protocol::peer::{PeerResponse, Refusal};

use super::WorkerRun;
use crate::coordinator::Call;
use crate::node::Requester;
use crate::node::work::StepContext;
use crate::replica::IncomingRequest;

/// The senders of the `Relay` requests that have no response yet, by number.
pub(super) type RelaySenders = BTreeMap<u64, Requester>;

impl WorkerRun<'_> {
    pub(super) fn serve_relay(
        &mut self,
        cx: &mut StepContext<'_>,
        incoming: IncomingRequest<Requester>,
    ) {
        let IncomingRequest { from, deadline, tenant, request, .. } = incoming;
        if self.node.cluster.view(self.node.config.node, cx.now).is_none() {
            return self.refuse(cx, from, Refusal::UnknownView);
        }

        let number = self.state.relay_senders.last_key_value().map_or(0, |(last, _)| last + 1);
        self.state.relay_senders.insert(number, from);
        let account =
            self.state.accounts.of(&self.node.budget, tenant.unwrap_or(Tenant::BACKGROUND));
        let call = Call::of_node(account, deadline).with(request);
        self.run_coordinator(cx, |coordinator, view, effects| {
            coordinator.start_relay(view, number, call, effects)
        });
    }

    pub(super) fn on_relayed(
        &mut self,
        cx: &mut StepContext<'_>,
        number: u64,
        response: PeerResponse,
    ) {
        if let Some(to) = self.state.relay_senders.remove(&number) {
            self.respond_to(cx, to, response);
        }
    }
}
