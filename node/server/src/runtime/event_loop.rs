//! The event loop of a node: the only place where time, messages and results of disk work reach the
//! `Node`.
//!
//! The `Node` does no I/O. It takes `Input`s and returns `Effect`s, and this loop is its host. The
//! loop runs on the main thread and owns the node, which therefore needs no lock. One *iteration*
//! has four steps:
//!
//! 1. Wait for any input, and read the clocks (`run`).
//! 2. Pass the inputs that have arrived to the node, which collects its effects (`handle_event`).
//! 3. Let the node do its queued work and its timers (`end_iteration`).
//! 4. Perform the effects of the whole batch (`perform_effects`).
//!
//! Because of the batching, all WAL records of an iteration share one disk sync (group commit), and
//! all frames for one connection leave in one write.
//!
//! A typical write passes through the loop several times:
//!
//! ```text
//! Input::ClientCall   -> Effect::Store (this node's WAL), Effect::Call (the other replicas)
//! Input::Stored       -> this node's replica acknowledges
//! Input::PeerResponse -> with W acknowledgements: Effect::RespondToClient
//! ```
//!
//! The submodules have what that way does not need: the hellos of new connections
//! (`authentication`), the orders of the program (`controls`), the graceful stop (`shutdown`),
//! expired tokens (`token_checks`), the connections for gossip (`gossip_links`), and
//! `telemetry`.
//!
//! Invariants:
//! - Only this loop chooses among the node's inputs (`select!`), so their order is decided in one
//!   place.
//! - The loop never waits for a connection or a disk. One slow client would otherwise stop the
//!   node.
//! - Results of storage are handled before new work, because they complete requests that are open.
//! - During a graceful stop, every request that the node has begun gets its response (within
//!   `DRAIN_WITHIN`), and every connection gets a goodbye.

mod authentication;
mod connections;
mod controls;
mod gossip_links;
mod shutdown;
mod telemetry;
mod token_checks;

use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Duration;

use shoal_protocol::client::{ClientRequest, ClientResponse, Status};
use shoal_protocol::error::{RequestError, Resource};
use shoal_protocol::id::{NodeId, RequestId};
use shoal_protocol::peer::{PeerCall, PeerResponse, Refusal};
use shoal_protocol::time::Now;
use tokio::sync::{mpsc, oneshot};
use tokio::task::yield_now;
use tokio::time::{Instant, sleep_until};

use self::connections::Connections;
pub(crate) use self::controls::Control;
use self::gossip_links::GossipLinks;
use self::shutdown::StopStage;
use self::telemetry::NewRequest;
pub(super) use self::telemetry::Telemetry;
use self::token_checks::TokenChecks;
use shoal_core::admission::Reservation;
use shoal_core::cluster::set_aside::Ending;
use shoal_core::node::{ConnectionId, Effect, Input, Node};
use shoal_storage::StoreDone;

use super::io_threads::{BATCH_COUNT_MAX, Io};
use crate::auth::Authenticator;
use crate::connection::command::{Command, OutboxId};
use crate::connection::event::Event;
use crate::http::Web;
use crate::os::clock::{Clock, CpuTime};
use crate::os::storage_threads::StorageThreads;
use crate::telemetry::tracer::RequestName;

/// The node, and what else the event loop gets from `assembly`.
pub(super) struct NodeParts {
    pub(super) node: Node,
    /// The first effects of the node.
    pub(super) effects: Vec<Effect>,
    pub(super) own: (NodeId, u64),
    pub(super) clock: Clock,
    pub(super) cpu: CpuTime,
    pub(super) controls: mpsc::Receiver<Control>,
    pub(super) priority_events: mpsc::Receiver<Event>,
    pub(super) priority_sender: mpsc::Sender<Event>,
    pub(super) storage: StorageThreads,
    pub(super) stored: mpsc::UnboundedReceiver<Vec<StoreDone>>,
    pub(super) web: Web,
    pub(super) authenticator: Authenticator,
    pub(super) telemetry: Telemetry,
}

/// The state of the event loop.
pub(super) struct EventLoop {
    node: Node,
    /// This node's id and boot nonce. They identify a connection of the node to itself.
    own: (NodeId, u64),
    /// The node's effects that are not performed yet.
    effects: Vec<Effect>,
    /// An empty buffer, kept so that `perform_effects` need not allocate.
    spare_effects: Vec<Effect>,
    clock: Clock,
    /// The time of the present iteration.
    now: Now,
    /// The processor time of this thread.
    cpu: CpuTime,

    // The program, and storage.
    controls: mpsc::Receiver<Control>,
    /// Callers to be told when the node serves data.
    serving_waiters: Vec<oneshot::Sender<()>>,
    stage: StopStage,
    /// Set when the loop must end at once.
    end: Option<LoopEnd>,
    storage: StorageThreads,
    /// Results of the storage threads.
    stored: mpsc::UnboundedReceiver<Vec<StoreDone>>,

    // Connections.
    io: Io,
    /// The events of gossip, and of the tasks of this loop.
    priority_events: mpsc::Receiver<Event>,
    priority_sender: mpsc::Sender<Event>,
    connections: Connections,
    gossip_links: GossipLinks,
    /// The nodes that fault injection has cut off.
    cut: BTreeSet<NodeId>,
    /// The watch requests that a full link has refused in this iteration (`Event::NotSent`): the
    /// link, and the number of the watch.
    unsent_watches: Vec<(OutboxId, u64)>,
    /// When the loop last looked for requests whose client has disconnected.
    abandoned_checked_at: Instant,

    // Access control.
    web: Web,
    authenticator: Authenticator,
    token_checks: TokenChecks,
    /// The version of the cluster metadata from which the caches in `web` were filled. `None` makes
    /// the next iteration renew them.
    published_version: Option<u64>,

    telemetry: Telemetry,
}

/// The reason for which the loop has ended.
#[derive(Debug)]
pub(crate) enum LoopEnd {
    /// A graceful stop is complete.
    Stopped,
    /// The `RunningServer` was dropped. Open work was not finished.
    Abandoned,
    /// An I/O thread or an essential task has panicked.
    Panicked,
    /// The node has asked to end, because its files must not be used any more.
    Ended(Ending),
    /// A storage thread has ended.
    StorageGone,
}

/// What has ended the wait of the loop.
enum Woken {
    Control(Option<Control>),
    /// So many batches of results have come from storage. 0 means that its threads have ended.
    Stored(usize),
    Priority(Box<Event>),
    /// Events have arrived, or queued work is due.
    Work,
    /// The alarm has gone off.
    Timer,
}

impl EventLoop {
    pub(super) fn new(parts: NodeParts, io: Io) -> Self {
        Self {
            node: parts.node,
            own: parts.own,
            effects: parts.effects,
            spare_effects: Vec::new(),
            clock: parts.clock,
            now: parts.clock.now(),
            cpu: parts.cpu,
            controls: parts.controls,
            serving_waiters: Vec::new(),
            stage: StopStage::Serving,
            end: None,
            storage: parts.storage,
            stored: parts.stored,
            io,
            priority_events: parts.priority_events,
            priority_sender: parts.priority_sender,
            connections: Connections::default(),
            gossip_links: GossipLinks::default(),
            cut: BTreeSet::new(),
            unsent_watches: Vec::new(),
            abandoned_checked_at: Instant::now(),
            web: parts.web,
            authenticator: parts.authenticator,
            token_checks: TokenChecks::default(),
            published_version: None,
            telemetry: parts.telemetry,
        }
    }

    /// Runs until the node has stopped.
    pub(super) async fn run(mut self) -> LoopEnd {
        let mut done = Vec::new();
        let mut events = Vec::new();

        // The node was created with its first effects, such as the first disk work.
        self.read_clocks();
        self.end_iteration();

        // Nearly every request changes the next deadline. So the alarm is only ever moved to an
        // earlier time: a needless wake-up now and then costs less than a new timer for each
        // change.
        let mut alarm = pin!(sleep_until(Instant::now()));
        let mut alarm_at = None;
        loop {
            if self.storage.has_lost_thread() {
                self.end = Some(LoopEnd::StorageGone);
            }
            if let Some(end) = self.end.take() {
                self.storage.abandon();
                return end;
            }
            if let Some(next) =
                self.next_timer().filter(|next| alarm_at.is_none_or(|at| *next < at))
            {
                alarm.as_mut().reset(next);
                alarm_at = Some(next);
            }

            // Wait for an input. The branches are in the order of their priority. If the node still
            // has queued work, the loop only yields, which lets the tasks of this thread run. A
            // timer in its place would delay that work by a millisecond.
            let woken = tokio::select! {
                biased;
                control = self.controls.recv() => Woken::Control(control),
                count = self.stored.recv_many(&mut done, BATCH_COUNT_MAX) => Woken::Stored(count),
                Some(event) = self.priority_events.recv() => Woken::Priority(Box::new(event)),
                () = self.io.receive(&mut events) => Woken::Work,
                () = yield_now(), if self.node.is_behind() => Woken::Work,
                () = &mut alarm, if alarm_at.is_some() => Woken::Timer,
            };

            // Pass the inputs to the node, and perform its effects.
            self.read_clocks();
            match woken {
                Woken::Control(None) => self.end = Some(LoopEnd::Abandoned),
                Woken::Control(Some(control)) => self.handle_control(control),
                Woken::Stored(0) => return LoopEnd::StorageGone,
                Woken::Stored(_) => {
                    for done in done.drain(..).flatten() {
                        self.handle(Input::Stored(done));
                    }
                }
                Woken::Priority(event) => self.handle_event(*event),
                Woken::Work => {}
                Woken::Timer => alarm_at = None,
            }
            // Events of connections are handled whatever has woken the loop, or busy storage would
            // starve them.
            self.handle_events(&mut events);
            self.end_iteration();

            if self.has_stopped() {
                return self.finish().await;
            }
            // While results of storage keep coming, the loop never waits, and the tasks of this
            // thread would not run.
            if self.node.is_behind() || self.is_iteration_long() {
                yield_now().await;
            }
        }
    }

    fn is_iteration_long(&self) -> bool {
        let began = self.clock.timer(self.now.instant);
        began.elapsed() >= LONG_ITERATION
    }

    /// Sets the time of an iteration. All its inputs get the same time.
    fn read_clocks(&mut self) {
        // The node may correct a clock that has jumped. The HTTP handlers must then use the same
        // time.
        let read = self.clock.now();
        self.now = self.node.on_time(read);
        self.web.time.correct(read.wall, self.now.wall);
        self.cpu.refresh(self.now.instant);
    }

    /// Handles the events in `received` and those that have arrived since, gossip first.
    fn handle_events(&mut self, received: &mut Vec<Event>) {
        // Take only the events that are there now, so that a flood of gossip cannot hold the loop.
        for _ in 0..self.priority_events.len() {
            let Ok(event) = self.priority_events.try_recv() else { break };
            self.handle_event(event);
        }
        self.io.receive_arrived(received);
        for event in received.drain(..) {
            self.handle_event(event);
        }
    }

    /// Does the work that is due, and performs all effects of the iteration.
    fn end_iteration(&mut self) {
        let now = self.now.instant;
        if self.node.next_deadline().is_some_and(|at| at <= now) {
            self.handle(Input::Tick);
        }

        // Work that the node has queued is done in small pieces, which it shares fairly among its
        // clients. What does not fit into this iteration's time waits for the next one.
        while self.node.may_resume(now) {
            self.handle(Input::Resume);
        }
        self.end_abandoned_requests();
        self.perform_effects();

        // This comes after the responses, so that a client reads why its requests were refused
        // before its connection ends.
        self.check_tokens(now);

        // Only while the node starts or stops.
        if !self.serving_waiters.is_empty() || self.stage != StopStage::Serving {
            self.tell_if_serving();
            self.continue_stop();
            self.perform_effects();
        }

        self.publish_metadata();
        // Each I/O thread gets the commands of the iteration in one message.
        self.io.flush();
    }

    /// Renews what the threads of the connections know of the cluster metadata, if that has
    /// changed.
    fn publish_metadata(&mut self) {
        let version = self.node.metadata_version();
        if self.published_version.replace(version) != Some(version) {
            self.web.cache.clear();
            self.web.signatures.follow(&self.node);
        }
    }

    /// Returns the earliest time at which the loop must wake up, even if nothing arrives.
    fn next_timer(&self) -> Option<Instant> {
        let deadline =
            self.node.next_deadline().into_iter().chain(self.token_checks.next_deadline()).min();
        let due_work = deadline.map(|deadline| self.clock.timer(deadline));
        let end_of_stage = match self.stage {
            StopStage::Serving => None,
            StopStage::Draining(until) | StopStage::Leaving(until) | StopStage::Closing(until) => {
                Some(until)
            }
        };
        let abandoned_check = self
            .connections
            .may_have_abandoned()
            .then(|| self.abandoned_checked_at + CHECK_ABANDONED_EVERY);
        [due_work, end_of_stage, abandoned_check].into_iter().flatten().min()
    }

    /// Handles one message of a connection task.
    ///
    /// A reply cannot be sent if the task that waits for it has ended. That needs no handling, so
    /// the results of `send` are ignored.
    fn handle_event(&mut self, event: Event) {
        let now = self.now;
        match event {
            // New keys of a login provider are no change of the cluster metadata, but the cached
            // results of token checks depend on them, too.
            Event::Input(input @ Input::IssuerKeys(_)) => {
                self.handle(input);
                self.published_version = None;
            }
            // The usual case: a request or a response, from a client or from another node.
            Event::Input(input) => self.handle_received(now, input, None),

            // Native clients and browsers.
            Event::ClientHello { connection, hello, credentials, verdict } => {
                let _ = verdict.send(self.accept_client(now, connection, &hello, &credentials));
            }
            Event::ClientThrottled(by, error) => {
                self.telemetry.audit.throttled_client(now.instant, &by, &error)
            }
            Event::ClientGone { connection, held } => {
                self.connections.remove_client(connection, held);
                self.token_checks.remove(connection);
            }

            // HTTP. If the client has given up while its request waited for this loop, the work
            // would be wasted.
            Event::Request { call, reply_to, .. }
                if reply_to.is_closed() && is_dropped_without_client(&call.request) => {}
            // HTTP has no hello, so each request is authenticated. It then looks to the node like a
            // connection with a single request.
            Event::Request { connection, credentials, call, name, reply_to } => {
                match self.http_caller(now, &credentials) {
                    Ok(caller) => {
                        self.connections.http_requests.insert(connection, reply_to);
                        self.cache_keyspace(&call.request);
                        let _span = name.enter_span(&call.request);
                        let request = RequestId(0);
                        let input = Input::ClientCall { connection, request, caller, call };
                        self.handle_received(now, input, Some(&name));
                    }
                    Err(error) => _ = reply_to.send((Err(error), None)),
                }
            }
            Event::Grant { credentials, reply_to } => {
                let _ = reply_to.send(self.grant_session(now, &credentials));
            }
            Event::Authorize { credentials, right, reply_to } => {
                let _ = reply_to.send(self.authorize(now, &credentials, right));
            }
            Event::Status { reply_to } => {
                let _ = reply_to.send(self.status());
            }
            Event::Metrics { reply_to } => {
                let _ = reply_to.send(self.node.metrics(now.instant));
            }
            Event::Rings { reply_to } => {
                let _ = reply_to.send(self.node.rings().cloned());
            }

            // Links on which other nodes send requests to this one.
            Event::PeerHello { link, source, hello, verdict } => {
                let _ = verdict.send(self.accept_peer(link, source, &hello));
            }
            Event::LinkGone { link } => {
                self.telemetry.tracer.link_gone(link);
                self.connections.remove_incoming(link);
            }

            // Links on which this node sends requests to others.
            Event::OwnHello { reply_to } => {
                let _ = reply_to.send(self.node.hello());
            }
            Event::Found { hello, seed, verdict } => {
                let _ = verdict.send(self.on_seed_found(&hello, seed));
            }
            Event::PeerUp { link, hello, verdict } => {
                let _ = verdict.send(self.peer_up(link, hello));
            }
            Event::PeerDown { node } => self.peer_down(node),
            Event::NotSent { link, to, request, watch_number } => {
                self.refuse_call(to, request);
                self.unsent_watches.extend(watch_number.map(|number| (link, number)));
            }

            // Connections for gossip.
            Event::GossipUp { id, hello, is_incoming, verdict } => {
                let _ = verdict.send(self.gossip_up(id, &hello, is_incoming));
            }
            Event::GossipGone { node, id } => self.gossip_links.remove(node, id),
            Event::GossipUnreachable { node } => self.gossip_links.give_up(node),

            // Distributed tracing.
            Event::TracedCall { input, parent } => {
                let id = format!("{:032x}", parent.trace).into();
                self.handle_received(now, *input, Some(&RequestName { id, trace: Some(parent) }));
            }
            Event::Trace { link, request, parent } => {
                self.telemetry.tracer.on_peer_request((link, request), parent, now.instant)
            }

            // The end of the node.
            Event::Drain => self.begin_drain(),
            Event::Panicked => self.end = Some(LoopEnd::Panicked),
        }
    }

    /// Tells the node and the telemetry that clients have disconnected.
    fn clients_gone(&mut self, connections: BTreeSet<ConnectionId>) {
        // First deliver the responses that the node has produced already. The audit log would
        // otherwise record a change that was refused in this iteration as one with an unknown
        // outcome.
        self.perform_effects();
        self.telemetry.on_clients_gone(&connections, self.now.instant);
        self.handle(Input::ClientsGone { connections });
    }

    /// Ends the requests of disconnected clients. That takes a pass over all open requests, so it
    /// is not done for each client.
    fn end_abandoned_requests(&mut self) {
        if self.connections.may_have_abandoned()
            && self.abandoned_checked_at + CHECK_ABANDONED_EVERY <= Instant::now()
        {
            self.abandoned_checked_at = Instant::now();
            let connections = self.connections.take_abandoned();
            if !connections.is_empty() {
                self.clients_gone(connections);
            }
        }
    }

    /// Returns the node's status. While the node stops, the status says that it does not serve.
    fn status(&self) -> Status {
        let mut status = self.node.status(self.now.instant);
        if self.web.lame_duck.has_begun() {
            status.ready = Err(STOPPING.to_owned());
        }
        if self.stage != StopStage::Serving {
            status.serving = Err(STOPPING.to_owned());
            status.serves_relaxed = false;
        }
        status
    }

    /// Passes an input from a connection to the node. `name` is set for HTTP requests and traced
    /// calls.
    fn handle_received(&mut self, now: Now, input: Input, name: Option<&RequestName>) {
        if let Input::ClientCall { connection, request, caller, call } = &input {
            let key = (*connection, *request);
            let new = NewRequest { key, caller, request: &call.request, name };
            self.telemetry.on_request(&new, now.instant);

            // A stopping node refuses clients, which then try another node. It still serves other
            // nodes, so that their open requests can finish.
            if self.stage != StopStage::Serving {
                return self.respond(*connection, *request, Err(stopping()), None);
            }
        }
        self.handle(input);
    }

    /// Passes an input to the node, and tells the node how much processor time it has taken. The
    /// node reads no clock itself, but needs that time to share the processor fairly.
    fn handle(&mut self, input: Input) {
        let began = Instant::now();
        self.node.handle(self.now, input, &mut self.effects);
        let mut took = began.elapsed();
        if took >= MEASURED_MIN {
            // On a busy machine the thread may have been preempted, which the client must not be
            // charged for. The thread's processor time shows that, but is too slow to read for each
            // input.
            took = took.min(self.cpu.lap());
        }
        self.node.took(took);
    }

    /// Sends a response to a client. `reservation` counts its memory in the client's share.
    fn respond(
        &mut self,
        connection: ConnectionId,
        request: RequestId,
        result: Result<ClientResponse, RequestError>,
        reservation: Option<Reservation>,
    ) {
        // A watch can wait for a long time. If its token has expired or was revoked meanwhile, the
        // client must not see the changes.
        if let (Ok(ClientResponse::Changes(_)), Some(principal)) =
            (&result, self.telemetry.audit.principal((connection, request)))
            && let Err(error) = self.node.check_proof(self.now, principal)
        {
            return self.respond(connection, request, Err(error), None);
        }

        // Latencies are measured with a fresh reading of the clock, not the time of the iteration.
        let now = self.clock.now().instant;
        let key = (connection, request);
        let error_code = result.as_ref().err().map(RequestError::code);
        self.telemetry.tracer.on_response(key, error_code, now);
        self.telemetry.meter.on_response(key, &result, now, |cost| self.node.note_cost(now, cost));
        self.count_refusals(key, &result, now);
        self.telemetry.audit.on_response(key, &result, now);

        // The thread that owns the connection encodes the response, and writes it.
        let command = match self.connections.http_requests.remove(&connection) {
            Some(reply_to) => Command::RespondOverHttp { reply_to, result: (result, reservation) },
            None => Command::RespondToClient { request, result, reservation },
        };
        self.io.send(connection, command);
    }

    /// Sends a request to another node. Without a link it is dropped silently, because the node has
    /// got `Input::PeerDown` and expects no response.
    fn call(&mut self, to: NodeId, request: RequestId, call: PeerCall) {
        let Some(link) = self.connections.link_to(to) else { return };
        if !self.io.has_capacity(link) {
            return self.refuse_call(to, request);
        }
        let parent = self.telemetry.tracer.parent_of(request);
        self.io.send(link, Command::Call { to, request, call, parent });
    }

    /// Tells the node that one of its requests was not sent. To the node this looks like a refusal
    /// by an overloaded peer, so it need not wait for a timeout.
    fn refuse_call(&mut self, to: NodeId, request: RequestId) {
        let response = PeerResponse::Refused(Refusal::overloaded(Resource::Links));
        self.handle(Input::PeerResponse { from: to, request, response });
    }

    /// Performs the node's pending effects, then submits their disk work as one batch.
    fn perform_effects(&mut self) {
        let mut effects = std::mem::take(&mut self.spare_effects);
        // The node hears at once of a request that cannot be sent, and may respond with further
        // effects.
        while !self.effects.is_empty() && self.end.is_none() {
            std::mem::swap(&mut self.effects, &mut effects);
            for effect in effects.drain(..) {
                self.perform_one(effect);
            }
        }

        // Keep the buffer for the next call, but not the memory of a rare huge batch.
        effects.shrink_to(BATCH_COUNT_MAX);
        self.spare_effects = effects;

        // A link remembers the watch requests that it has refused, and drops their cancellations.
        // The node knows of these refusals now, and its earlier cancellations are queued above, so
        // the link can forget them.
        for (link, watch_number) in self.unsent_watches.drain(..) {
            self.io.send(link, Command::ForgetUnsent { watch_number });
        }

        // One submission for the whole batch lets its WAL records share a sync.
        self.storage.submit(self.node.storage_pressure());
    }

    /// Performs one effect. Commands for connections and work for the disk are only queued here.
    fn perform_one(&mut self, effect: Effect) {
        match effect {
            Effect::RespondToClient { connection, request, result, reservation } => {
                self.respond(connection, request, result, reservation);
            }
            Effect::Call { to, request, call } => self.call(to, request, call),
            Effect::RespondToPeer { link, request, response } => {
                self.telemetry.tracer.on_peer_response((link, request), &response, &self.clock);
                self.io.send(link, Command::RespondToPeer { request, response });
            }
            Effect::ProgressToClient { connection, request } => {
                // HTTP has no frame for this, and the node's own work has no connection.
                if self.connections.has_client(connection) {
                    self.io.send(connection, Command::Progress { request });
                }
            }
            Effect::ProgressToPeer { link, request } => {
                self.io.send(link, Command::Progress { request })
            }
            Effect::DropPeerCall { link, request } => {
                self.telemetry.tracer.peer_dropped((link, request), &self.clock);
                self.io.send(link, Command::DropPeerCall { request });
            }
            // Clients date their writes by the time that they got in the welcome, so they need a
            // new one.
            Effect::TimeJumped => {
                let reason = "the node's time has changed: connect again";
                for client in self.connections.clients() {
                    let error = RequestError::NotServing { reason: reason.into() };
                    self.io.send(client, Command::Goodbye(error));
                }
            }
            Effect::SetLogFilter(filter) => crate::telemetry::log_filter::apply(filter.as_deref()),
            Effect::End(ending) => self.end = Some(LoopEnd::Ended(ending)),
            Effect::FetchIssuerKeys(fetch) => self.fetch_issuer_keys(fetch),
            Effect::Traced(traced) => {
                self.telemetry.tracer.traced(traced, self.clock.now().instant)
            }
            Effect::Gossip { to, parcel } => self.gossip_links.send(&mut self.io, to, parcel),
            Effect::Learn { member } => self.learn(member, None),
            Effect::Store(effect) => self.storage.add(effect),
        }
    }
}

fn stopping() -> RequestError {
    RequestError::NotServing { reason: STOPPING.to_owned() }
}

/// Returns whether a request is dropped if its HTTP client has left before it has begun. Requests
/// that manage the cluster are still performed.
const fn is_dropped_without_client(request: &ClientRequest) -> bool {
    matches!(
        request,
        ClientRequest::Data(_) | ClientRequest::Transaction(_) | ClientRequest::Turn(_)
    )
}

/// An input that takes this long is measured again, in processor time.
const MEASURED_MIN: Duration = Duration::from_millis(1);
/// After an iteration of this length, the tasks of the connections run first.
const LONG_ITERATION: Duration = Duration::from_millis(5);
/// Interval of looking for requests whose client has disconnected. Guess: long compared with a
/// request, short compared with a watch. A shorter one makes more passes over all open requests; a
/// longer one keeps the memory of abandoned requests for longer.
const CHECK_ABANDONED_EVERY: Duration = Duration::from_millis(100);
const STOPPING: &str = "the node is stopping";
