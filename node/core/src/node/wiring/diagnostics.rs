//! Connects the slow log and the log level with the host, and with the requests of operators.

use shoal_protocol::diagnostics::LogChange;
use shoal_protocol::peer::PeerResponse;
use shoal_protocol::time::Instant;

use crate::coordinator::residency;
use crate::node::{Effect, Node};
use crate::report::MeasuredRequest;

impl Node {
    /// Counts a request that the host has measured, and logs it if it was costly.
    pub fn note_cost(&mut self, now: Instant, request: &MeasuredRequest<'_>) {
        let metadata = &self.cluster.metadata;
        // The names in a request for a keyspace that is confined elsewhere must not stay here.
        if let Some(info) = metadata.visible_keyspace(request.subject.keyspace)
            && residency(info, metadata.region()).is_ok()
        {
            self.costs.note(now, info, request);
        }
    }

    /// Returns this node's costliest requests, for a node in `region`.
    pub(crate) fn costs_report(&mut self, now: Instant, region: &str) -> PeerResponse {
        PeerResponse::Costs(self.costs.report(now, &self.cluster.metadata, region))
    }

    /// Applies a change of the log level if it concerns this node, and returns the present filter.
    pub(crate) fn log_report(
        &mut self,
        change: Option<LogChange>,
        out: &mut Vec<Effect>,
    ) -> PeerResponse {
        if let Some(LogChange { filter, node }) = change
            && node.is_none_or(|name| name == self.config.name)
        {
            self.log_filter.clone_from(&filter);
            out.push(Effect::SetLogFilter(filter));
        }
        PeerResponse::LogFilter(self.log_filter.clone())
    }
}
