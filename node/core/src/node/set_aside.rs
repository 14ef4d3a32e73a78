//! Connects `crate::cluster::set_aside` with this node's stores and with other nodes.

use std::time::Duration;

use shoal_protocol::peer::{PeerCall, PeerRequest, PeerResponse};
use shoal_protocol::repair::RepairRequest;
use shoal_protocol::time::Instant;
use shoal_storage::engine::{cells, set_aside};
use shoal_storage::{CellId, StoreFailure};

use super::calls::{Owner, ReceivedResponse};
use super::{Effect, Node};

impl Node {
    /// Logs the failure of a store. If it is final, the node begins to look for complete holders.
    pub(super) fn note_failure(
        &mut self,
        now: Instant,
        cell: CellId,
        failure: &StoreFailure,
        out: &mut Vec<Effect>,
    ) {
        let store = self.place(cell);
        let StoreFailure::Unusable { file, .. } = failure else {
            tracing::error!(
                %store, %failure,
                "storage failed: this store refuses requests until it is reopened; check the disk"
            );
            return;
        };
        let path = self.path_of(cell, file);
        self.set_aside.get_or_insert_default().damaged.get_or_insert(path);
        tracing::error!(%store, %failure, "{}", self.damage_warning().unwrap_or_default());
        self.advance_set_aside(now, out);
    }

    /// Ends the node if its files may be set aside now, and sends the probes that are due.
    pub(super) fn advance_set_aside(&mut self, now: Instant, out: &mut Vec<Effect>) {
        let Some(mut waiting) = self.set_aside.take() else { return };
        out.extend(waiting.decide(&self.rebalancing_view()).map(Effect::End));
        if waiting.begin_round(now) {
            let me = self.config.node;
            let horizon = self.cluster.metadata.calendar().horizon;
            for &to in self.cluster.peers.alive.iter().filter(|node| **node != me) {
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

    pub(super) fn on_probe_response(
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

    /// Returns the damaged file and the remedy, if a store is unusable.
    pub(super) fn damage_warning(&self) -> Option<String> {
        let file = self.set_aside.as_ref()?.damaged.as_ref()?;
        let name = &self.config.name;
        Some(format!(
            "{file} of {name} is damaged; {name} refills itself as soon as the other replicas are complete: start all \
             nodes, or else stop {name} and run `shoal store set-aside {}` (docs/runbooks/damaged-disk.md#a-damaged-file)",
            self.config.data_dir
        ))
    }

    /// Returns the paths of the directories with files that were set aside.
    pub(super) fn set_aside_paths(&self) -> Vec<String> {
        let mut paths = Vec::new();
        for (cell, replica) in self.cells.iter() {
            paths.extend(
                replica
                    .store()
                    .set_aside()
                    .iter()
                    .map(|number| self.path_of(cell, &set_aside::name(*number))),
            );
        }
        paths
    }

    fn path_of(&self, cell: CellId, name: &str) -> String {
        format!("{}/{}", self.config.data_dir, cells::path_of(cell, name))
    }
}

/// Time for the response to a probe, which reads one row of each partition.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);
