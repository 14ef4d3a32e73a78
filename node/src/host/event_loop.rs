//! The event loop of a node: the only place where time, messages and results of disk work reach the `Node`.
//!
//! Shape: the loop waits for any of them, passes a batch to the node, performs the effects of the whole
//! batch, and waits again. So all log records of a batch are written and synced as one group, and all frames
//! for one connection leave in one write.
//! Invariants: the loop never blocks and never waits for a connection. Results of storage are handled before
//! new work. During a graceful stop every open request gets its answer (within `DRAIN_WITHIN`), and every
//! connection gets a goodbye.

mod admission;
mod shutdown;

use std::collections::BTreeSet;

use quinn::Endpoint;
use shoal_protocol::client::{ClientResponse, Status};
use shoal_protocol::error::RequestError;
use shoal_protocol::id::{NodeId, RequestId};
use shoal_protocol::time::Now;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::task::yield_now;
use tokio::time::{Instant, sleep_until};
use tracing::info_span;

pub(super) use self::shutdown::StopStage;
use super::access::Authenticator;
use super::audit::Audit;
use super::clock::{Clock, CpuTime, NodeTime};
use super::connections::Connections;
use super::endpoint::{self, Sides};
use super::event::Event;
use super::gossip::{GossipLinks, Sent};
use super::http::RequestName;
use super::meter::{Meter, operation};
use super::peers::PeerLinks;
use super::rates::Rates;
use super::storage_threads::StorageThreads;
use super::tracer::Tracer;
use crate::budget::Hold;
use crate::node::{ConnectionId, Effect, Input, Node, Parcel};
use crate::storage::{CellId, StoreDone};

/// Orders from the program that runs the server.
pub(super) enum Control {
    /// Answer the open requests, say goodbye, and stop.
    Stop,
    /// Use another certificate for new connections.
    Renew(Box<Sides>),
    /// Return the node's status.
    Status { answer: oneshot::Sender<Status> },
    /// Answer when the node serves data.
    AwaitServing { serves: oneshot::Sender<()> },
    /// Close the connections to these nodes and allow no new ones. All other nodes can connect again. For
    /// tests.
    Cut {
        nodes: BTreeSet<NodeId>,
        /// Answered when no more bytes are sent to these nodes.
        done: oneshot::Sender<()>,
    },
}

/// The state of the event loop.
pub(super) struct EventLoop {
    pub(super) node: Node,
    /// This node's id and boot nonce. They identify a connection of the node to itself.
    pub(super) own: (NodeId, u64),
    pub(super) clock: Clock,
    pub(super) time: NodeTime,
    pub(super) endpoint: Endpoint,
    pub(super) events: mpsc::Receiver<Event>,
    pub(super) controls: mpsc::Receiver<Control>,
    /// The threads of each cell, by the cell's number.
    pub(super) storage: Vec<StorageThreads>,
    /// Results of the storage threads.
    pub(super) stored: mpsc::UnboundedReceiver<(CellId, Vec<StoreDone>)>,
    pub(super) peers: PeerLinks,
    pub(super) effects: Vec<Effect>,
    /// A buffer for the effects that are being performed.
    pub(super) performed: Vec<Effect>,
    pub(super) connections: Connections,
    pub(super) meter: Meter,
    pub(super) audit: Audit,
    pub(super) tracer: Tracer,
    pub(super) authenticator: Authenticator,
    pub(super) rates: Rates,
    pub(super) gossip_links: GossipLinks,
    pub(super) cut: BTreeSet<NodeId>,
    pub(super) stage: StopStage,
    /// Callers to be told when the node serves data.
    pub(super) awaiting: Vec<oneshot::Sender<()>>,
    /// When the loop last looked for HTTP requests without a client.
    pub(super) looked_at: Instant,
    pub(super) cpu: CpuTime,
}

/// The reason for which the loop has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LoopEnd {
    /// A graceful stop is complete.
    Stopped,
    /// The `RunningServer` was dropped. Open work was not finished.
    Abandoned,
    /// The storage threads are gone.
    StorageGone,
}

enum Woken {
    Control(Option<Control>),
    Stored(usize),
    Events,
    Due,
    Timer,
}

impl EventLoop {
    /// Runs until the node has stopped.
    pub(super) async fn run(mut self) -> LoopEnd {
        let mut done = Vec::new();
        let mut events = Vec::new();
        self.perform();

        // Nearly every request changes the next deadline. A wake-up that is too early now and then costs less
        // than a new timer for each change.
        let mut alarm = pin!(sleep_until(Instant::now()));
        let mut alarm_at = None;
        loop {
            if let Some(next) = self.next_timer().filter(|next| alarm_at.is_none_or(|at| *next < at)) {
                alarm.as_mut().reset(next);
                alarm_at = Some(next);
            }

            // A timer would delay the waiting requests by a millisecond. The yield gives connection tasks
            // their turn first.
            let is_behind = self.node.is_behind();
            let woken = tokio::select! {
                biased;
                control = self.controls.recv() => Woken::Control(control),
                count = self.stored.recv_many(&mut done, BATCH_COUNT_MAX) => Woken::Stored(count),
                _ = self.events.recv_many(&mut events, BATCH_COUNT_MAX) => Woken::Events,
                () = yield_now(), if is_behind => Woken::Due,
                () = &mut alarm, if alarm_at.is_some() => Woken::Timer,
            };

            let now = self.now();
            self.cpu.refresh(now.instant);
            match woken {
                Woken::Control(None) => {
                    self.storage.iter().for_each(StorageThreads::abandon);
                    return LoopEnd::Abandoned;
                }
                Woken::Control(Some(control)) => self.handle_control(control),
                Woken::Stored(0) => return LoopEnd::StorageGone,
                Woken::Stored(_) => {
                    for (cell, done) in done.drain(..) {
                        for done in done {
                            self.handle(now, Input::Stored { cell, done });
                        }
                    }
                    // Connections get their turn even when storage returns results without a pause.
                    for _ in 0..BATCH_COUNT_MAX {
                        let Ok(event) = self.events.try_recv() else { break };
                        self.take(now, event);
                    }
                }
                // `peers` has a sender of this channel, so the channel never closes.
                Woken::Events => events.drain(..).for_each(|event| self.take(now, event)),
                Woken::Due => {}
                Woken::Timer => alarm_at = None,
            }

            if self.node.next_deadline().is_some_and(|deadline| deadline <= now.instant) {
                self.handle(now, Input::Tick);
            }
            self.end_abandoned_requests(now);
            self.perform();

            if !self.awaiting.is_empty() && self.node.status(now.instant).serving.is_ok() {
                for serves in self.awaiting.drain(..) {
                    let _ = serves.send(());
                }
            }
            if self.has_parted() {
                return self.finish().await;
            }
            // While results of storage keep coming, the loop never waits, and no socket would be read.
            if self.clock.timer(now.instant).elapsed() >= LONG_TURN {
                yield_now().await;
            }
        }
    }

    fn now(&mut self) -> Now {
        let read = self.clock.now();
        let used = self.node.on_time(read);
        self.time.correct(read.wall, used.wall);
        used
    }

    fn next_timer(&self) -> Option<Instant> {
        let node = self.node.next_deadline().map(|deadline| self.clock.timer(deadline));
        let stage = match self.stage {
            StopStage::Serving => None,
            StopStage::Draining(until) | StopStage::Leaving(until) | StopStage::Parting(until) => Some(until),
        };
        let http_requests = self.connections.has_http_requests().then(|| self.looked_at + CHECK_ABANDONED_EVERY);
        node.into_iter().chain(stage).chain(http_requests).min()
    }

    fn handle_control(&mut self, control: Control) {
        match control {
            Control::Stop if self.stage == StopStage::Serving => {
                self.stage = StopStage::Draining(Instant::now() + DRAIN_WITHIN);
                let now = self.now();
                self.node.handle(now, Input::Drain, &mut self.effects);
            }
            // A stopping node accepts no new connections, so the certificate does not matter.
            Control::Renew(sides) if self.stage == StopStage::Serving => {
                endpoint::renew(&self.endpoint, &sides);
                self.peers.renew(sides.dialer);
            }
            Control::Stop | Control::Renew(_) => {}
            Control::Status { answer } => {
                let _ = answer.send(self.status(self.clock.now()));
            }
            Control::AwaitServing { serves } => self.awaiting.push(serves),
            Control::Cut { nodes, done } => {
                self.connections.cut(&nodes);
                self.gossip_links.cut(&nodes);
                self.cut = nodes;
                self.peers.wake();
                // The test may have stopped waiting.
                let _ = done.send(());
            }
        }
    }

    /// Handles one message of a connection task.
    fn take(&mut self, now: Now, event: Event) {
        match event {
            Event::Input(input) => self.input(now, input, None),
            Event::Trace { link, request, parent } => self.tracer.peer_asked((link, request), parent, now.instant),
            Event::ClientHello { connection, hello, is_private, outbox, verdict } => {
                let welcomed = self.welcome(now, &hello, is_private);
                if let Ok((_, principal)) = &welcomed {
                    outbox.bill(&self.node.budget().account(&principal.name));
                    self.connections.add_client(connection, outbox);
                }
                let _ = verdict.send(welcomed);
            }
            Event::ClientGone { connection } => {
                self.connections.remove_client(connection);
                self.clients_gone(now, [connection].into());
            }
            Event::Ask { credentials, call, name, answer } => match self.caller(now, &credentials) {
                Ok(caller) => {
                    let (connection, request) = self.connections.expect(answer);
                    // Log lines that the node writes while it handles the request contain the request's id.
                    let _named = info_span!("request", id = &*name.id).entered();
                    self.input(now, Input::ClientCall { connection, request, caller, call }, Some(&name));
                }
                Err(error) => _ = answer.send((Err(error), None)),
            },
            Event::Grant { credentials, answer } => {
                let _ = answer.send(self.grant(now, &credentials));
            }
            Event::Authorize { credentials, right, answer } => {
                let _ = answer.send(self.authorize(now, &credentials, right));
            }
            Event::Status { answer } => {
                let _ = answer.send(self.status(now));
            }
            Event::Measures { answer } => {
                let _ = answer.send(self.node.measures(now.instant));
            }
            Event::PeerHello { link, hello, outbox, verdict } => {
                let _ = verdict.send(self.greet(now, link, &hello, outbox));
            }
            Event::LinkGone { link } => {
                self.tracer.link_gone(link);
                self.connections.remove_link(link);
            }
            Event::GossipUp { hello, link, verdict } => {
                let _ = verdict.send(self.gossip_up(now, &hello, link));
            }
            Event::GossipGone { node, id } => self.gossip_links.remove(node, id),
            Event::GossipUnreachable { node } => self.gossip_links.give_up(node),
            Event::OwnHello { answer } => {
                let _ = answer.send(self.node.hello());
            }
            Event::Found { hello, seed, verdict } => {
                let _ = verdict.send(self.found(now, &hello, seed));
            }
            Event::PeerUp { hello, outbox, verdict } => {
                let _ = verdict.send(self.peer_up(now, hello, outbox));
            }
            Event::PeerDown { node } => {
                if self.connections.remove_peer(node) {
                    self.gossip_links.cut(&BTreeSet::from([node]));
                    self.node.handle(now, Input::PeerDown { node }, &mut self.effects);
                }
            }
        }
    }

    /// Tells the node, the meter, the audit log and the tracer that clients have disconnected.
    fn clients_gone(&mut self, now: Now, connections: BTreeSet<ConnectionId>) {
        self.meter.gone(&connections);
        self.audit.gone(&connections);
        connections.iter().for_each(|connection| self.tracer.client_gone(*connection, now.instant));
        self.node.handle(now, Input::ClientsGone { connections }, &mut self.effects);
    }

    /// Ends the HTTP requests of disconnected clients. Nothing else reports them.
    fn end_abandoned_requests(&mut self, now: Now) {
        if self.connections.has_http_requests() && self.looked_at + CHECK_ABANDONED_EVERY <= Instant::now() {
            self.looked_at = Instant::now();
            let connections = self.connections.take_abandoned();
            if !connections.is_empty() {
                self.clients_gone(now, connections);
            }
        }
    }

    /// Returns the node's status. While the node stops, the status says that it does not serve.
    fn status(&self, now: Now) -> Status {
        let mut status = self.node.status(now.instant);
        if self.stage != StopStage::Serving {
            status.serving = Err(STOPPING.to_owned());
        }
        status
    }

    /// Passes an input to the node. `name` is set for HTTP requests. A stopping node refuses requests of
    /// clients and still answers those of other nodes.
    fn input(&mut self, now: Now, input: Input, name: Option<&RequestName>) {
        if let Input::ClientCall { connection, request, caller, call } = &input {
            let of = (*connection, *request);
            let id = name.map(|name| Arc::clone(&name.id));
            self.tracer.began(of, operation(&call.request), name, now.instant);
            self.meter.began(of, &call.request, id.clone(), now.instant);
            self.audit.began(of, &caller.principal, &call.request);
            if let Some(id) = id {
                self.audit.name(of, id);
            }
            let admitted = match self.stage {
                StopStage::Serving => self.rates.admit(now.instant, &caller.principal, &call.request),
                StopStage::Draining(_) | StopStage::Leaving(_) | StopStage::Parting(_) => Err(stopping()),
            };
            if let Err(error) = admitted {
                return self.answer(*connection, *request, &Err(error), None);
            }
        }
        self.handle(now, input);
    }

    /// Passes an input to the node, and tells the node how much processor time it has taken.
    fn handle(&mut self, now: Now, input: Input) {
        let began = Instant::now();
        self.node.handle(now, input, &mut self.effects);
        let mut took = began.elapsed();
        if took >= MEASURED_MIN {
            // On a busy machine, the loop may have been interrupted. Reading the processor time is slow.
            took = took.min(self.cpu.lap());
        }
        self.node.took(now, took);
    }

    fn answer(
        &mut self,
        connection: ConnectionId,
        request: RequestId,
        result: &Result<ClientResponse, RequestError>,
        held: Option<Hold>,
    ) {
        let now = self.now();
        // The token may have expired or been revoked while a watch was waiting.
        if let (Ok(ClientResponse::Changes(_)), Some(principal)) = (result, self.audit.principal((connection, request)))
            && let Err(error) = self.node.check_proof(now, principal)
        {
            return self.answer(connection, request, &Err(error), None);
        }
        let now = now.instant;
        self.tracer.answered((connection, request), result.as_ref().err().map(RequestError::code), now);
        self.meter.answered((connection, request), result, now);
        self.audit.answered((connection, request), result, now);
        self.connections.answer_client(connection, request, result, held);
    }

    /// Sends gossip to a node. If there is no connection yet, one is opened.
    fn gossip(&mut self, to: NodeId, parcel: Parcel) {
        match self.gossip_links.send(to, parcel) {
            Sent::Gone => {}
            Sent::Unconnected => {
                if !self.peers.dial_for_gossip(to) {
                    self.gossip_links.give_up(to);
                }
            }
            Sent::Sized(bytes) => {
                let now = self.now();
                self.node.handle(now, Input::PacketSize { to, bytes }, &mut self.effects);
            }
        }
    }

    /// Performs the node's pending effects, then submits their disk work as one batch for each store.
    fn perform(&mut self) {
        let mut effects = std::mem::take(&mut self.performed);
        // Sending gossip can change the largest packet size. The node is told, and may respond with further
        // effects.
        while !self.effects.is_empty() {
            std::mem::swap(&mut self.effects, &mut effects);
            effects.drain(..).for_each(|effect| self.perform_one(effect));
        }
        effects.shrink_to(BATCH_COUNT_MAX);
        self.performed = effects;
        for (cell, threads) in (0..).map(CellId).zip(&mut self.storage) {
            threads.submit(self.node.storage_pressure(cell));
        }
    }

    fn perform_one(&mut self, effect: Effect) {
        match effect {
            Effect::AnswerClient { connection, request, result, held } => {
                self.answer(connection, request, &result, held);
            }
            Effect::Call { to, request, call } => {
                self.connections.call(to, request, &call, self.tracer.parent_of(request));
            }
            Effect::AnswerPeer { link, request, response } => {
                self.tracer.peer_answered((link, request), &response, &self.clock);
                self.connections.answer_peer(link, request, &response);
            }
            Effect::DropPeerCall { link, request } => {
                self.tracer.peer_dropped((link, request), &self.clock);
                self.connections.drop_peer_call(link, request);
            }
            Effect::TimeJumped => {
                let reason = "the node's time has changed: connect again".to_owned();
                self.connections.dismiss_clients(&RequestError::NotServing { reason });
            }
            Effect::Traced(traced) => self.tracer.traced(traced, self.clock.now().instant),
            Effect::Gossip { to, parcel } => self.gossip(to, parcel),
            Effect::Learn { member } => self.peers.learn(&member, None),
            Effect::Store { cell, effect } => self.storage[usize::from(cell.0)].add(effect),
        }
    }
}

fn stopping() -> RequestError {
    RequestError::NotServing { reason: STOPPING.to_owned() }
}

/// An input that takes this long is measured again, in processor time.
const MEASURED_MIN: Duration = Duration::from_millis(1);
/// After a turn of this length, the tasks of the connections run first.
const LONG_TURN: Duration = Duration::from_millis(5);
/// Most inputs handled before their effects are performed. Guess: about as many small writes as one sync of
/// the log covers.
const BATCH_COUNT_MAX: usize = 1_024;
/// Interval of looking for HTTP requests without a client. Guess: long compared with a request, short
/// compared with a watch.
const CHECK_ABANDONED_EVERY: Duration = Duration::from_millis(100);
const STOPPING: &str = "the node is stopping";
/// How long a stop waits for open requests, and for other nodes to take hints. Few requests have a later
/// deadline.
const DRAIN_WITHIN: Duration = Duration::from_secs(5);
