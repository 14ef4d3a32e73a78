//! The channel from HTTP handlers (routes) to the node. axum requires handlers to be `Send`, and
//! `EventSender` is not, so one task (`http::receive`) passes their commands on.
//!
//! Invariant: clients are served round robin in the channel, because one of them can send many
//! requests at the same time. Each item of a batch counts as a request. No place in the channel
//! waits for a client.

use axum::extract::ws::WebSocket;
use futures_util::FutureExt;
use shoal_core::admission::Account;
use shoal_core::cluster::ring::Rings;
use shoal_core::node::NodeMetrics;
use shoal_protocol::access::Right;
use shoal_protocol::client::{ClientCall, SessionGrant, Status};
use shoal_protocol::error::RequestError;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;

use crate::auth::PresentedCredentials;
use crate::connection::event::HttpResult;
use crate::limits::connection_limit::{ClientKey, ConnectionPermit};
use crate::limits::slots::{FairSlot, FairSlots};
use crate::telemetry::tracer::RequestName;

/// A request of a route to the node.
pub(super) enum RouteCommand {
    /// Return the node's status.
    Status(oneshot::Sender<Status>),
    /// Return the node's metrics.
    Metrics(oneshot::Sender<NodeMetrics>),
    /// Return the rings of the active layouts, if the cluster has formed.
    Rings(oneshot::Sender<Option<Rings>>),
    /// Perform a request, as for a native client. `name` is its name in the log.
    Request {
        credentials: PresentedCredentials,
        call: Box<ClientCall>,
        name: RequestName,
        reply_to: oneshot::Sender<HttpResult>,
    },
    /// Grant a session to the caller.
    Grant {
        credentials: PresentedCredentials,
        reply_to: oneshot::Sender<Result<SessionGrant, RequestError>>,
    },
    /// Check that the caller has `right` on every keyspace; `None` only checks that the caller is
    /// authenticated.
    Authorize {
        credentials: PresentedCredentials,
        right: Option<Right>,
        reply_to: oneshot::Sender<Result<Account, RequestError>>,
    },
    /// Serve a client on a WebSocket. The flag says whether its connection is private.
    Client(Box<WebSocket>, bool, ConnectionPermit),
}

/// The sending end of the channel. Clones use the same one.
#[derive(Clone)]
pub(super) struct CommandSender {
    slots: FairSlots,
    sender: mpsc::Sender<(FairSlot, RouteCommand)>,
}

impl CommandSender {
    /// Creates the channel. Returns both of its ends.
    pub(super) fn new() -> (Self, mpsc::Receiver<(FairSlot, RouteCommand)>) {
        let (sender, receiver) = mpsc::channel(COUNT_MAX);
        (Self { slots: FairSlots::new(COUNT_MAX), sender }, receiver)
    }

    /// Sends a command when the round robin reaches the client. If the node is stopping, the
    /// command is dropped, so that no response arrives.
    pub(super) async fn send(&self, client: ClientKey, command: RouteCommand) {
        let Self { slots, sender } = self.clone();
        let mut sending = Box::pin(async move {
            let slot = slots.take(client).await;
            let _ = sender.send((slot, command)).await;
        });
        if (&mut sending).now_or_never().is_none() {
            // A stream is not polled while its client reads nothing, so a task of its own must take
            // the slot. The set ends the task when it is dropped.
            JoinSet::from_iter([sending]).join_next().await;
        }
    }
}

/// Most commands in the channel. The node takes them out at once.
const COUNT_MAX: usize = 64;

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;
    use tokio::task::{unconstrained, yield_now};

    use super::*;

    #[tokio::test]
    async fn a_client_with_many_commands_lets_others_wait_for_one_round_only_even_if_its_requests_are_not_polled()
     {
        let (commands, mut receiver) = CommandSender::new();
        let client = |name: &str| ClientKey::Tenant(name.into());
        let status = || RouteCommand::Status(oneshot::channel().0);
        let many = (0..10 * COUNT_MAX).map(|_| commands.send(client("hog"), status()));
        let mut many = Box::pin(unconstrained(join_all(many)));
        let mut other =
            Box::pin(commands.send(client("other"), RouteCommand::Metrics(oneshot::channel().0)));
        assert!((&mut many).now_or_never().is_none() && (&mut other).now_or_never().is_none());
        // Let all tasks begin.
        for _ in 0..10 * COUNT_MAX {
            yield_now().await;
        }

        let mut before_count = 0;
        while let (_, RouteCommand::Status(_)) = receiver.recv().await.unwrap() {
            before_count += 1;
        }
        assert!(before_count < 4 * COUNT_MAX, "{before_count}");
    }
}
