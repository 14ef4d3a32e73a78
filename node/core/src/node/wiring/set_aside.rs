//! Connects `crate::cluster::set_aside` with this node's store and with other nodes.

use std::time::Duration;

use shoal_protocol::peer::{PeerCall, PeerRequest, PeerResponse};
use shoal_protocol::repair::RepairRequest;
use shoal_protocol::time::Instant;
use shoal_storage::StoreFailure;
use shoal_storage::engine::set_aside;

use crate::node::peers::calls::{Owner, ReceivedResponse};
use crate::node::{Effect, Node};

impl Node {
    /// Logs a failure of the store. If a file is damaged beyond repair, the node begins to check
    /// whether the other holders are complete, so that it can start empty.
    pub(crate) fn note_failure(
        &mut self,
        now: Instant,
        failure: &StoreFailure,
        out: &mut Vec<Effect>,
    ) {
        let StoreFailure::Unusable { file, .. } = failure else {
            tracing::error!(
                %failure,
                "storage failed: this node refuses requests until its store is reopened; check the disk"
            );
            return;
        };
        let path = self.path_of(file);
        self.set_aside.get_or_insert_default().damaged.get_or_insert(path);
        tracing::error!(%failure, "{}", self.damage_warning().unwrap_or_default());
        self.advance_set_aside(now, out);
    }

    /// Ends the node if its files may be set aside now, and sends the probes that are due.
    pub(crate) fn advance_set_aside(&mut self, now: Instant, out: &mut Vec<Effect>) {
        let Some(mut waiting) = self.set_aside.take() else { return };
        out.extend(waiting.decide(&self.rebalancing_view()).map(Effect::End));
        if waiting.begin_round(now) {
            let me = self.config.node;
            let horizon = self.cluster.metadata.calendar().horizon;
            for &to in self.cluster.peers.alive.iter().filter(|node| **node != me) {
                // Any request of repair would do: a node serves one only if its store works and is
                // not outdated.
                let probe = PeerRequest::Repair(RepairRequest::Sizes { flushes: false });
                let call = PeerCall { horizon, ..PeerCall::new(PROBE_TIMEOUT, None, probe) };
                out.push(Effect::Call {
                    to,
                    request: self.routing.calls.fresh(Owner::SetAside),
                    call,
                });
            }
        }
        self.set_aside = Some(waiting);
    }

    pub(crate) fn on_probe_response(
        &mut self,
        now: Instant,
        received: &ReceivedResponse,
        out: &mut Vec<Effect>,
    ) {
        if let (Some(waiting), PeerResponse::Repair(_)) = (&mut self.set_aside, &received.response)
        {
            waiting.current.insert(received.from);
            self.advance_set_aside(now, out);
        }
    }

    /// Returns the damaged file and the remedy, if the store is unusable.
    pub(crate) fn damage_warning(&self) -> Option<String> {
        let file = self.set_aside.as_ref()?.damaged.as_ref()?;
        let name = &self.config.name;
        Some(format!(
            "{file} of {name} is damaged; {name} refills itself as soon as the other replicas are complete: start all \
             nodes, or else stop {name} and run `shoal store set-aside {}` (docs/runbooks/damaged-disk.md#a-damaged-file)",
            self.config.data_dir
        ))
    }

    /// Returns the paths of the directories with files that were set aside.
    pub(crate) fn set_aside_paths(&self) -> Vec<String> {
        let numbers = self.replica.store().set_aside().iter();
        numbers.map(|number| self.path_of(&set_aside::name(*number))).collect()
    }

    fn path_of(&self, name: &str) -> String {
        format!("{}/{name}", self.config.data_dir)
    }
}

/// Time for the response to a probe, which reads one row of each partition.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);
