//! The messages from connection tasks to the event loop.
//!
//! Shape: the tasks of one thread share a bounded channel, which keeps the order of each sender's
//! messages. While it is full, the tasks stop reading, and flow control then slows the other ends
//! down. A hello carries a one-shot channel for the response, because the task must wait for it.
//! Gossip has a second channel, which the event loop reads first.

use std::cell::{Cell, RefCell};
use std::net::IpAddr;
use std::ops::Deref;
use std::panic::AssertUnwindSafe;
use std::rc::Rc;
use std::sync::Arc;

use futures_util::FutureExt;
use shoal_core::admission::{Account, Reservation};
use shoal_core::cluster::ring::Rings;
use shoal_core::node::{ConnectionId, Input, LinkId, NodeMetrics, Principal};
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

use super::command::{Command, OutboxId};
use super::datagrams::GossipSender;
use super::load::{Load, RemoteKind};
use super::outbox::{LinkEnd, Outbox};
use super::outboxes::Outboxes;
use crate::auth::PresentedCredentials;
use crate::auth::signatures::SignatureChecker;
use crate::config::limits::{LinkLimits, ServerLimits};
use crate::limits::slots::FairSlots;
use crate::limits::time_shares::TimeShares;
use crate::telemetry::request_times::RequestTimes;
use crate::telemetry::tracer::RequestName;

/// The response to an HTTP request. The `Reservation` counts the response in the client's share of
/// the memory until the client has read it.
pub(crate) type HttpResult = (Result<ClientResponse, RequestError>, Option<Reservation>);

/// A client whose hello is accepted.
pub(crate) struct AdmittedClient {
    pub(crate) welcome: Welcome,
    pub(crate) principal: Arc<Principal>,
    /// Its connection's memory counts here.
    pub(crate) account: Account,
}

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
        verdict: oneshot::Sender<Result<AdmittedClient, RequestError>>,
    },
    /// A client has disconnected. Its open requests count in its share, by `held`, until the node
    /// has ended them.
    ClientGone { connection: ConnectionId, held: Option<Reservation> },
    /// A request over HTTP. `name` is its name in the log.
    Request {
        /// Each request has an id of its own.
        connection: ConnectionId,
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
    /// An HTTP client requests the placement of partitions.
    Rings { reply_to: oneshot::Sender<Option<Rings>> },
    /// A node has dialed this one and sent its hello. If the response is `Ok`, with this node's own
    /// hello, requests follow.
    PeerHello {
        link: LinkId,
        source: IpAddr,
        hello: PeerHello,
        verdict: oneshot::Sender<Result<PeerHello, RequestError>>,
    },
    /// A node that had dialed this one has disconnected.
    LinkGone { link: LinkId },
    /// The hellos on a gossip connection are exchanged. If the response is `Ok`, gossip follows.
    GossipUp {
        id: OutboxId,
        hello: PeerHello,
        /// Whether the other end has opened the connection, and so waits for this node's hello.
        is_incoming: bool,
        verdict: oneshot::Sender<Result<(), RequestError>>,
    },
    /// The connection of a `GossipUp` has ended.
    GossipGone { node: NodeId, id: OutboxId },
    /// The node cannot be reached for gossip at present.
    GossipUnreachable { node: NodeId },
    /// A task needs this node's hello for a connection that it opens.
    OwnHello { reply_to: oneshot::Sender<PeerHello> },
    /// A node has responded at a seed's address.
    Found { hello: PeerHello, seed: String, verdict: oneshot::Sender<Result<(), RequestError>> },
    /// A dialed peer has responded and is the expected node. If the response is `Ok`, requests can
    /// be sent to it.
    PeerUp { link: OutboxId, hello: PeerHello, verdict: oneshot::Sender<Result<(), RequestError>> },
    /// The connection of a `PeerUp` has ended.
    PeerDown { node: NodeId },
    /// The link was too full for a `Command::Call`. If that asked for changes,
    /// `Command::ForgetUnsent` must follow.
    NotSent { link: OutboxId, to: NodeId, request: RequestId, watch_number: Option<u64> },
    /// An I/O thread has panicked, or a task that the node cannot work without, such as the one
    /// that accepts connections.
    Panicked,
}

/// The sending end of the event loop's channel, with what connection tasks share. Clones use the
/// same channel.
#[derive(Clone)]
pub(crate) struct EventSender {
    events: mpsc::Sender<Event>,
    /// The channel for gossip. All threads share it.
    priority: mpsc::Sender<Event>,
    limits: LinkLimits,
    load: Arc<Load>,
    request_times: RequestTimes,
    /// The index of the I/O thread; 0 also on the main thread.
    thread: u8,
    ids_count: Rc<Cell<u64>>,
    outboxes: Rc<RefCell<Outboxes>>,
    /// The threads that decode large requests.
    pub(crate) decoder: FairSlots,
    pub(crate) signatures: SignatureChecker,
    /// The time of connections on this thread.
    pub(crate) shares: Rc<TimeShares>,
}

/// What the connections of all threads share. Clones share it, too.
#[derive(Clone)]
pub(crate) struct LinkResources {
    priority: mpsc::Sender<Event>,
    limits: LinkLimits,
    load: Arc<Load>,
    pub(crate) request_times: RequestTimes,
    decoder: FairSlots,
    signatures: SignatureChecker,
}

impl LinkResources {
    /// Creates the resources, and the priority channel. Returns its receiving end, too.
    pub(crate) fn new(
        limits: &ServerLimits,
        signatures: SignatureChecker,
    ) -> (Self, mpsc::Receiver<Event>) {
        let (priority, receiver) = mpsc::channel(EVENTS_COUNT_MAX);
        let load = Arc::new(Load::new(limits.load));
        let decoder = FairSlots::with_spare(1);
        let request_times = RequestTimes::new();
        (Self { priority, limits: limits.link, load, request_times, decoder, signatures }, receiver)
    }

    /// Returns the sending end of the priority channel.
    pub(crate) fn priority(&self) -> mpsc::Sender<Event> {
        self.priority.clone()
    }
}

impl EventSender {
    /// Creates the channel of the current thread. Returns both of its ends.
    pub(crate) fn new(thread: u8, shared: LinkResources) -> (Self, mpsc::Receiver<Event>) {
        let (events, receiver) = mpsc::channel(EVENTS_COUNT_MAX);
        let LinkResources { priority, limits, load, request_times, decoder, signatures } = shared;
        let sender = Self {
            events,
            priority,
            limits,
            load,
            request_times,
            thread,
            ids_count: Rc::default(),
            outboxes: Rc::default(),
            decoder,
            signatures,
            shares: TimeShares::start(),
        };
        (sender, receiver)
    }

    /// Returns a sender that uses the priority channel.
    pub(crate) fn with_priority(&self) -> Self {
        Self { events: self.priority.clone(), ..self.clone() }
    }

    /// Creates the outbox of a new connection. Commands reach it until it is dropped.
    pub(super) fn open_outbox(&self, side: RemoteKind) -> OpenOutbox {
        let id = self.next_id();
        let outbox = Rc::new(Outbox::new(self.limits, Arc::clone(&self.load), side));
        self.outboxes.borrow_mut().add(id, Rc::clone(&outbox));
        OpenOutbox { id, outbox, outboxes: Rc::clone(&self.outboxes) }
    }

    /// Performs a command of the event loop for a connection of this thread.
    pub(crate) fn perform(&self, id: OutboxId, command: Command) {
        let outcome = self.outboxes.borrow_mut().perform(id, command);
        if let Some(event) = outcome {
            // Only gossip produces an input here, and it must not wait behind requests. A refusal
            // uses the channel of the responses.
            if matches!(event, Event::Input(_)) {
                self.with_priority().send_soon(event);
            } else {
                self.send_soon(event);
            }
        }
    }

    /// Returns the times and outcomes of client requests.
    pub(crate) const fn request_times(&self) -> &RequestTimes {
        &self.request_times
    }

    /// Returns an id that no other connection of this process has.
    pub(crate) fn next_id(&self) -> OutboxId {
        self.ids_count.set(self.ids_count.get() + 1);
        OutboxId::new(self.thread, self.ids_count.get())
    }

    /// Sends a message to the event loop, and waits while the channel is full.
    ///
    /// # Errors
    /// `Stopping` if the event loop has ended.
    pub(crate) async fn send(&self, event: Event) -> Result<(), LinkEnd> {
        self.events.send(event).await.map_err(|_| LinkEnd::Stopping)
    }

    /// Wraps a task that must run as long as the node does. If it panics, the node ends. The
    /// runtime would only drop the task, which is right for that of a single incoming connection.
    pub(crate) fn essential<F: Future<Output = ()>>(
        &self,
        task: F,
    ) -> impl Future<Output = ()> + use<F> {
        let priority = self.priority.clone();
        async move {
            if AssertUnwindSafe(task).catch_unwind().await.is_err() {
                // The send fails only if the node has ended already.
                let _ = priority.send(Event::Panicked).await;
            }
        }
    }

    /// Sends a message for a caller that cannot wait. If the channel is full, a task waits instead.
    pub(crate) fn send_soon(&self, event: Event) {
        if let Err(TrySendError::Full(event)) = self.events.try_send(event) {
            let events = self.events.clone();
            spawn_local(async move { events.send(event).await.is_ok() });
        }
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

/// The outbox of a connection, while commands can reach it.
pub(super) struct OpenOutbox {
    pub(super) id: OutboxId,
    outbox: Rc<Outbox>,
    outboxes: Rc<RefCell<Outboxes>>,
}

impl OpenOutbox {
    /// Makes this a connection for gossip.
    pub(super) fn send_gossip_with(&self, sender: GossipSender) {
        self.outboxes.borrow_mut().add_gossip(self.id, sender);
    }
}

impl Deref for OpenOutbox {
    type Target = Outbox;

    fn deref(&self) -> &Outbox {
        &self.outbox
    }
}

impl Drop for OpenOutbox {
    fn drop(&mut self) {
        self.outboxes.borrow_mut().remove(self.id);
    }
}

/// Most messages that wait for the event loop. Guess: several batches, so that the loop need not
/// wait until a sender wakes up. A longer queue would only add memory and delay under overload.
const EVENTS_COUNT_MAX: usize = 4_096;

#[cfg(test)]
mod tests {
    use tokio::task::LocalSet;

    use super::*;

    #[tokio::test]
    async fn the_event_loop_hears_of_a_panic_in_an_essential_task_while_its_requests_wait() {
        let (resources, mut priority) =
            LinkResources::new(&ServerLimits::default(), SignatureChecker::default());
        let connections = async {
            let (sender, _events) = EventSender::new(0, resources);
            for _ in 0..EVENTS_COUNT_MAX {
                sender.send(Event::Drain).await.unwrap();
            }
            sender.essential(async { std::panic::resume_unwind(Box::new(())) }).await;
        };
        LocalSet::new().run_until(connections).await;
        assert!(matches!(priority.try_recv(), Ok(Event::Panicked)));
    }
}
