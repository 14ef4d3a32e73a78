//! The graceful stop of a node: open requests finish, other nodes are told, and every connection
//! gets a goodbye.
//!
//! Invariant: each stage has a deadline, so a stop always ends, unless a disk or a name lookup
//! hangs.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::join_all;
use quinn::Endpoint;
use shoal_core::node::Input;
use tokio::task::spawn_local;
use tokio::time::{Instant, timeout};

use super::{EventLoop, LoopEnd, stopping};
use crate::connection::closing::CLOSED;
use crate::connection::event::Event;
use crate::runtime::mail::LoopOrder;

/// The progress of a graceful stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StopStage {
    Serving,
    /// New requests are refused. Open ones can finish until this time.
    Draining(Instant),
    /// The other nodes are being told that this one leaves, until this time at most.
    Leaving(Instant),
    /// Every connection got its goodbye, and can close until this time.
    Parting(Instant),
}

impl EventLoop<'_> {
    pub(super) fn begin_stop(&mut self) {
        if !self.common.web.lame_duck.begin() {
            return self.begin_drain();
        }
        let lame_duck = Arc::clone(&self.common.web.lame_duck);
        let sender = self.sender.clone();
        spawn_local(async move {
            lame_duck.wait().await;
            sender.send(Event::Drain).await.is_ok()
        });
    }

    pub(super) fn begin_drain(&mut self) {
        self.order(LoopOrder::Stage(StopStage::Draining(Instant::now() + DRAIN_WITHIN)));
        self.node.handle(Input::Drain);
    }

    /// Continues a graceful stop. The first loop decides when a stage is over.
    pub(super) fn continue_stop(&mut self) {
        if self.stage != StopStage::Serving
            && !self.is_drained
            && self.connections.client_requests_count() == 0
        {
            self.is_drained = true;
            self.common.drained_count.fetch_add(1, Relaxed);
        }
        if self.controls.is_none() {
            return;
        }

        let now = Instant::now();
        let is_drained = self.common.drained_count.load(Relaxed) == self.common.node.loops_count();
        if let StopStage::Draining(until) = self.stage
            && (now >= until || is_drained && self.node.whole(|node, _, _| node.may_stop()))
        {
            self.node.handle(Input::Leave);
            self.perform();
            self.order(LoopOrder::Stage(StopStage::Leaving(now + LEAVE_WITHIN)));
        }
        if let StopStage::Leaving(until) = self.stage
            && (now >= until || self.node.whole(|node, _, _| node.has_left()))
        {
            self.order(LoopOrder::Stage(StopStage::Parting(now + PART_WITHIN)));
        }
    }

    pub(super) fn enter(&mut self, stage: StopStage) {
        self.stage = stage;
        if matches!(stage, StopStage::Parting(_)) {
            self.peers.stop();
            self.gossip_links.end_all();
            self.connections.dismiss_all(&stopping());
            self.endpoint.set_server_config(None);
        }
    }

    /// Returns whether this loop's part of a graceful stop is complete.
    pub(super) fn has_parted(&self) -> bool {
        matches!(self.stage, StopStage::Parting(until) if Instant::now() >= until || self.connections.is_empty())
    }

    pub(super) async fn finish(self) -> LoopEnd {
        // The other ends close their connections after the goodbye. Only those that do not are cut
        // off.
        let endpoints = || self.peers.endpoints().chain([&self.endpoint]);
        let _ = timeout(PART_WITHIN, join_all(endpoints().map(Endpoint::wait_idle))).await;
        for endpoint in endpoints() {
            endpoint.close(CLOSED, b"");
        }
        let _ = timeout(PART_WITHIN, join_all(endpoints().map(Endpoint::wait_idle))).await;
        self.tracer.end().await;
        // Closes the files when all submitted work is done.
        drop(self.storage);
        LoopEnd::Stopped
    }
}

/// How long a stop waits for open requests, and for other nodes to take hints. Few requests have a
/// later deadline.
const DRAIN_WITHIN: Duration = Duration::from_secs(5);
/// How long a stop may spend on telling the other nodes. A node that is not told notices the end by
/// itself.
const LEAVE_WITHIN: Duration = Duration::from_secs(1);
/// How long the connections have to close after the goodbye.
const PART_WITHIN: Duration = Duration::from_secs(1);
