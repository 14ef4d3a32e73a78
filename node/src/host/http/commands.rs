//! The channel from HTTP handlers (routes) to the node. axum requires handlers to be `Send`, and `EventSender` is
//! not, so one task (`http::receive`) passes their commands on.
//!
//! Invariant: clients take turns in the channel, because one of them can send many requests at the same time. Each
//! item of a batch counts as a request.

use axum::extract::ws::WebSocket;
use shoal_protocol::access::Right;
use shoal_protocol::client::{ClientCall, SessionGrant, Status};
use shoal_protocol::error::RequestError;
use tokio::sync::{mpsc, oneshot};

use super::request_id::RequestName;
use crate::budget::Account;
use crate::host::access::PresentedCredentials;
use crate::host::connection_limit::{ClientKey, ConnectionPermit};
use crate::host::event::Answered;
use crate::host::slots::{FairSlot, FairSlots};
use crate::node::Measures;

/// A request of a route to the node.
pub(super) enum RouteCommand {
    /// Return the node's status.
    Status(oneshot::Sender<Status>),
    /// Return the node's metrics.
    Measures(oneshot::Sender<Measures>),
    /// Perform a request, as for a native client. `name` is its name in the log.
    Ask {
        credentials: PresentedCredentials,
        call: Box<ClientCall>,
        name: RequestName,
        answer: oneshot::Sender<Answered>,
    },
    /// Grant a session to the caller.
    Grant { credentials: PresentedCredentials, answer: oneshot::Sender<Result<SessionGrant, RequestError>> },
    /// Check that the caller has `right` on every keyspace; `None` only checks that the caller is
    /// authenticated.
    Authorize {
        credentials: PresentedCredentials,
        right: Option<Right>,
        answer: oneshot::Sender<Result<Account, RequestError>>,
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

    /// Sends a command when it is the client's turn. If the node is stopping, the command is dropped, so that no answer
    /// arrives.
    pub(super) async fn send(&self, client: ClientKey, command: RouteCommand) {
        let slot = self.slots.take(client).await;
        let _ = self.sender.send((slot, command)).await;
    }
}

/// Most commands in the channel. The node takes them out at once.
const COUNT_MAX: usize = 64;

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use futures_util::future::join_all;

    use super::*;

    #[test]
    fn a_client_with_many_commands_lets_others_wait_for_one_round_only() {
        let (commands, mut receiver) = CommandSender::new();
        let client = |name: &str| ClientKey::Principal(name.into());
        let status = || RouteCommand::Status(oneshot::channel().0);
        let measures = || RouteCommand::Measures(oneshot::channel().0);
        let mut many = Box::pin(join_all((0..10 * COUNT_MAX).map(|_| commands.send(client("hog"), status()))));
        let mut other = Box::pin(commands.send(client("other"), measures()));
        assert!((&mut many).now_or_never().is_none() && (&mut other).now_or_never().is_none());
        for _ in 0..COUNT_MAX {
            assert!(matches!(receiver.try_recv(), Ok((_, RouteCommand::Status(_)))));
        }
        assert!((&mut many).now_or_never().is_none() && other.now_or_never().is_some());
        let next: Vec<RouteCommand> =
            std::iter::from_fn(|| receiver.try_recv().ok()).map(|(_, command)| command).collect();
        assert!(next.iter().any(|command| matches!(command, RouteCommand::Measures(_))));
    }
}
