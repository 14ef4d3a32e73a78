//! The graceful stop of a node: open requests finish, other nodes are told, and every connection
//! gets a goodbye.
//!
//! Invariant: each stage has a deadline, so a stop always ends, unless a disk or a name lookup
//! hangs.
//!
//! ```text
//! Serving -> Draining -> Leaving -> Closing -> (the loop ends)
//! ```
//!
//! While the stage is still `Serving`, a stop can first wait for HTTP clients to move to other
//! nodes (`http::lame_duck`).

use std::sync::Arc;
use std::time::Duration;

use shoal_core::node::Input;
use tokio::task::spawn_local;
use tokio::time::Instant;

use super::{EventLoop, LoopEnd, stopping};
use crate::connection::command::Command;
use crate::connection::event::Event;
use crate::runtime::network::{CLOSE_WITHIN, NetworkCommand};

/// The progress of a graceful stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StopStage {
    Serving,
    /// New requests are refused. Open ones can finish until this time.
    Draining(Instant),
    /// The other nodes are being told that this one leaves, until this time at most.
    Leaving(Instant),
    /// Every connection got its goodbye, and can close until this time.
    Closing(Instant),
}

impl EventLoop {
    /// Begins a graceful stop. If the lame duck phase has anything to wait for, `Event::Drain`
    /// follows at its end.
    pub(super) fn begin_stop(&mut self) {
        if !self.web.lame_duck.begin() {
            return self.begin_drain();
        }
        let lame_duck = Arc::clone(&self.web.lame_duck);
        let sender = self.priority_sender.clone();
        spawn_local(async move {
            lame_duck.wait().await;
            sender.send(Event::Drain).await.is_ok()
        });
    }

    /// Begins to refuse the requests of clients.
    pub(super) fn begin_drain(&mut self) {
        self.stage = StopStage::Draining(Instant::now() + DRAIN_WITHIN);
        self.handle(Input::Drain);
    }

    /// Begins the next stage of a graceful stop, if the present one is over.
    pub(super) fn continue_stop(&mut self) {
        let now = Instant::now();
        if let StopStage::Draining(until) = self.stage
            && (now >= until || self.telemetry.meter.in_flight_count() == 0 && self.node.may_stop())
        {
            self.handle(Input::Leave);
            self.perform_effects();
            self.stage = StopStage::Leaving(now + LEAVE_WITHIN);
        }
        if let StopStage::Leaving(until) = self.stage
            && (now >= until || self.node.has_left())
        {
            self.stage = StopStage::Closing(now + CLOSE_WITHIN);
            self.say_goodbye();
        }
    }

    /// Ends all connections. Each is removed when it has closed.
    fn say_goodbye(&mut self) {
        self.io.broadcast(NetworkCommand::StopConnecting);
        self.gossip_links.close(&mut self.io, |_| true);
        for client in self.connections.clients() {
            self.io.send(client, Command::Goodbye(stopping()));
        }
        for link in self.connections.links() {
            self.io.send(link.id, Command::Goodbye(stopping()));
        }
    }

    /// Returns whether a graceful stop is complete.
    pub(super) fn has_stopped(&self) -> bool {
        let StopStage::Closing(until) = self.stage else { return false };
        Instant::now() >= until || self.connections.is_empty()
    }

    pub(super) async fn finish(self) -> LoopEnd {
        self.io.finish().await;
        self.telemetry.tracer.end().await;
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
