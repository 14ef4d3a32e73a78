//! The graceful stop of a node: open requests finish, other nodes are told, and every connection gets a goodbye.
//!
//! Invariant: each stage has a deadline, so a stop always ends.

use std::time::Duration;

use tokio::time::{Instant, timeout};

use super::{EventLoop, LoopEnd, stopping};
use crate::host::acceptor::CLOSED;
use crate::node::Input;

/// The progress of a graceful stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::host) enum StopStage {
    Serving,
    /// New requests are refused. Open ones can finish until this time.
    Draining(Instant),
    /// The other nodes are being told that this one leaves, until this time at most.
    Leaving(Instant),
    /// Every connection got its goodbye, and can close until this time.
    Parting(Instant),
}

impl EventLoop {
    /// Continues a graceful stop. Returns `true` when it is complete.
    pub(super) fn has_parted(&mut self) -> bool {
        let now = Instant::now();
        if let StopStage::Draining(until) = self.stage
            && (now >= until || self.connections.client_requests_count() == 0 && self.node.may_stop())
        {
            let clocks = self.now();
            self.node.handle(clocks, Input::Leave, &mut self.effects);
            self.perform();
            self.stage = StopStage::Leaving(now + LEAVE_WITHIN);
        }

        if let StopStage::Leaving(until) = self.stage
            && (now >= until || self.node.has_left())
        {
            self.peers.stop();
            self.gossip_links.end_all();
            self.connections.dismiss_all(&stopping());
            self.endpoint.set_server_config(None);
            self.stage = StopStage::Parting(now + PART_WITHIN);
        }

        match self.stage {
            StopStage::Serving | StopStage::Draining(_) | StopStage::Leaving(_) => false,
            StopStage::Parting(until) => now >= until || self.connections.is_empty(),
        }
    }

    pub(super) async fn finish(self) -> LoopEnd {
        // The other ends close their connections after the goodbye. Only those that do not are cut off.
        let _ = timeout(PART_WITHIN, self.endpoint.wait_idle()).await;
        self.endpoint.close(CLOSED, b"");
        let _ = timeout(PART_WITHIN, self.endpoint.wait_idle()).await;
        self.tracer.end().await;
        // Closes the files when all submitted work is done.
        drop(self.storage);
        LoopEnd::Stopped
    }
}

/// How long a stop may spend on telling the other nodes. A node that is not told notices the end by itself.
const LEAVE_WITHIN: Duration = Duration::from_secs(1);
/// How long the connections have to close after the goodbye.
const PART_WITHIN: Duration = Duration::from_secs(1);
