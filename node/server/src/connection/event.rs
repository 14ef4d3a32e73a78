//! The messages from connection tasks to the event loop.
//!
//! Shape: all tasks share one bounded channel, which keeps the order of each sender's messages.
//! While it is full, the tasks stop reading, and flow control then slows the other ends down. A
//! hello carries a one-shot channel for the response, because the task must wait for it.

use std::cell::Cell;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;

use shoal_core::admission::{Account, Reservation};
use shoal_core::node::{ConnectionId, Input, LinkId, NodeMetrics, Principal, WorkerId};
use shoal_protocol::access::Right;
use shoal_protocol::client::{
    ClientCall, ClientHello, ClientResponse, SessionGrant, Status, Welcome,
};
use shoal_protocol::error::RequestError;
use shoal_protocol::id::{NodeId, RequestId};
use shoal_protocol::peer::PeerHello;
use shoal_protocol::trace::TraceParent;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot};
use tokio::task::spawn_local;

use super::gossip::{GossipLink, IncomingGossip};
use super::load::{Load, RemoteKind};
use super::outbox::{LinkEnd, Outbox};
use crate::auth::PresentedCredentials;
use crate::config::limits::{LinkLimits, ServerLimits};
use crate::limits::slots::FairSlots;
use crate::limits::time_shares::TimeShares;
use crate::telemetry::request_times::RequestTimes;
use crate::telemetry::tracer::RequestName;

/// The response to an HTTP request. The `Reservation` counts the response in the client's share of
/// the memory until the client has read it.
pub(crate) type HttpResult = (Result<ClientResponse, RequestError>, Option<Reservation>);

/// A message to the event loop.
pub(crate) enum Event {
    /// An input that is passed on to the node.
    Input(Input),
    /// The first phase of a graceful stop is over (`http::lame_duck`).
    Drain,
    /// The quota of connections has refused a client after its hello.
    ClientThrottled(Arc<Principal>, RequestError),
    /// A client has sent its hello, with these credentials. If the response is `Ok`, requests
    /// follow.
    ClientHello {
        connection: ConnectionId,
        hello: ClientHello,
        credentials: PresentedCredentials,
        outbox: Rc<Outbox>,
        verdict: oneshot::Sender<Result<(Welcome, Arc<Principal>), RequestError>>,
    },
    /// A client has disconnected.
    ClientGone { connection: ConnectionId },
    /// A request over HTTP. `name` is its name in the log.
    Request {
        credentials: PresentedCredentials,
        call: ClientCall,
        name: RequestName,
        reply_to: oneshot::Sender<HttpResult>,
    },
    /// The next request from this peer belongs to a trace.
    Trace { link: LinkId, request: RequestId, parent: TraceParent },
    /// The call of a native client that belongs to a trace.
    TracedCall { input: Box<Input>, parent: TraceParent },
    /// An HTTP client requests a session.
    Grant {
        credentials: PresentedCredentials,
        reply_to: oneshot::Sender<Result<SessionGrant, RequestError>>,
    },
    /// Check that an HTTP caller has `right` on every keyspace; `None` only checks that the caller
    /// is authenticated. The response is the account of its principal.
    Authorize {
        credentials: PresentedCredentials,
        right: Option<Right>,
        reply_to: oneshot::Sender<Result<Account, RequestError>>,
    },
    /// An HTTP client requests the node's status.
    Status { reply_to: oneshot::Sender<Status> },
    /// An HTTP client requests the node's metrics.
    Metrics { reply_to: oneshot::Sender<NodeMetrics> },
    /// A node has dialed this one and sent its hello. If the response is `Ok`, with this node's own
    /// hello, requests follow.
    PeerHello {
        link: LinkId,
        source: IpAddr,
        hello: PeerHello,
        outbox: Rc<Outbox>,
        verdict: oneshot::Sender<Result<PeerHello, RequestError>>,
    },
    /// A node that had dialed this one has disconnected.
    LinkGone { link: LinkId },
    /// A node has opened a gossip connection at another loop than the first one.
    GossipOpened(Box<IncomingGossip>),
    /// The hellos on a gossip connection are exchanged. If the response is `Ok`, gossip follows.
    GossipUp {
        hello: PeerHello,
        link: Rc<GossipLink>,
        verdict: oneshot::Sender<Result<(), RequestError>>,
    },
    /// The connection of a `GossipUp` has ended.
    GossipGone { node: NodeId, id: u64 },
    /// The node cannot be reached for gossip at present.
    GossipUnreachable { node: NodeId },
    /// A task needs this node's hello for a connection that it opens.
    OwnHello { reply_to: oneshot::Sender<PeerHello> },
    /// A node has responded at a seed's address.
    Found { hello: PeerHello, seed: String, verdict: oneshot::Sender<Result<(), RequestError>> },
    /// A dialed peer has responded and is the expected node. If the response is `Ok`, requests can
    /// be sent to it.
    PeerUp {
        hello: PeerHello,
        outbox: Rc<Outbox>,
        verdict: oneshot::Sender<Result<(), RequestError>>,
    },
    /// The connection of a `PeerUp` has ended.
    PeerDown { node: NodeId },
}

/// The sending end of the event loop's channel, with what connection tasks share. Clones use the
/// same channel.
#[derive(Clone)]
pub(crate) struct EventSender {
    events: mpsc::Sender<Event>,
    limits: LinkLimits,
    load: Arc<Load>,
    request_times: RequestTimes,
    /// The worker of the loop.
    pub(crate) worker: WorkerId,
    ids: Rc<Cell<u64>>,
    /// The threads that decode large requests.
    pub(crate) decoder: FairSlots,
    /// The time of connections on the node's thread.
    pub(crate) shares: Rc<TimeShares>,
}

/// What the connections of all loops share. Clones share it, too.
#[derive(Clone)]
pub(crate) struct LinkResources {
    limits: LinkLimits,
    load: Arc<Load>,
    pub(crate) request_times: RequestTimes,
    decoder: FairSlots,
}

impl LinkResources {
    pub(crate) fn new(limits: &ServerLimits) -> Self {
        let load = Arc::new(Load::new(limits.load));
        let decoder = FairSlots::with_spare(1);
        Self { limits: limits.link, load, request_times: RequestTimes::new(), decoder }
    }
}

impl EventSender {
    /// Creates the channel. Returns both of its ends.
    pub(crate) fn new(worker: WorkerId, shared: LinkResources) -> (Self, mpsc::Receiver<Event>) {
        let (events, receiver) = mpsc::channel(EVENTS_COUNT_MAX);
        let LinkResources { limits, load, request_times, decoder } = shared;
        let ids = Rc::default();
        let shares = TimeShares::start();
        (Self { events, limits, load, request_times, worker, ids, decoder, shares }, receiver)
    }

    /// Creates the outbox of a new connection.
    pub(crate) fn outbox(&self, side: RemoteKind) -> Rc<Outbox> {
        Rc::new(Outbox::new(self.limits, Arc::clone(&self.load), side))
    }

    /// Returns the times and outcomes of client requests.
    pub(crate) const fn request_times(&self) -> &RequestTimes {
        &self.request_times
    }

    /// Returns a number that no other connection of this process has.
    pub(crate) fn next_id(&self) -> u64 {
        self.ids.set(self.ids.get() + 1);
        self.worker.connection_id(self.ids.get())
    }

    /// Sends a message to the event loop, and waits while the channel is full.
    ///
    /// # Errors
    /// `Stopping` if the event loop has ended.
    pub(crate) async fn send(&self, event: Event) -> Result<(), LinkEnd> {
        self.events.send(event).await.map_err(|_| LinkEnd::Stopping)
    }

    /// Returns a value that sends `event` when it is dropped.
    pub(crate) fn send_at_end(&self, event: Event) -> LastEvent {
        LastEvent { events: self.events.clone(), event: Some(event) }
    }

    /// Waits for a place in the channel. Requests use this, because `send` would copy each of them
    /// several times.
    ///
    /// # Errors
    /// `Stopping` if the event loop has ended.
    pub(crate) async fn reserve(&self) -> Result<mpsc::Permit<'_, Event>, LinkEnd> {
        self.events.reserve().await.map_err(|_| LinkEnd::Stopping)
    }

    /// Sends a message to the event loop and waits for the response.
    ///
    /// # Errors
    /// `Stopping` if the event loop has ended.
    pub(crate) async fn request<T>(
        &self,
        event: impl FnOnce(oneshot::Sender<T>) -> Event,
    ) -> Result<T, LinkEnd> {
        let (reply_to, receiver) = oneshot::channel();
        self.send(event(reply_to)).await?;
        receiver.await.map_err(|_| LinkEnd::Stopping)
    }
}

/// Sends an event when it is dropped. So the event loop also hears of a task that was ended from
/// outside.
pub(crate) struct LastEvent {
    events: mpsc::Sender<Event>,
    event: Option<Event>,
}

impl Drop for LastEvent {
    fn drop(&mut self) {
        if let Some(event) = self.event.take()
            && let Err(TrySendError::Full(event)) = self.events.try_send(event)
        {
            let events = self.events.clone();
            spawn_local(async move { events.send(event).await.is_ok() });
        }
    }
}

/// Most messages that wait for the event loop. Guess: several batches, so that the loop need not
/// wait until a sender wakes up.
const EVENTS_COUNT_MAX: usize = 4_096;
