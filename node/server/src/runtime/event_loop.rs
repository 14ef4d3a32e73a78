//! The event loop of a node: the only place where time, messages and results of disk work reach the
//! `Node`.
//!
//! Shape: the loop waits for any of them, passes a batch to the node, performs the effects of the
//! whole batch, and waits again. So all WAL records of a batch are written and synced as one group,
//! and all frames for one connection leave in one write. It runs on the main thread, and
//! owns the node, which therefore needs no lock.
//! Invariants: the loop never waits for a connection or a disk. Results of storage are handled
//! before new work. During a graceful stop every request that the node has begun gets its response
//! (within `DRAIN_WITHIN`), and every connection gets a goodbye.

mod admission;
mod connections;
mod controls;
mod gossip_links;
mod shutdown;
mod token_checks;

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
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
use crate::telemetry::audit::Audit;
use crate::telemetry::region_traffic::RegionTraffic;
use crate::telemetry::request_times::{Meter, operation};
use crate::telemetry::tracer::{RequestName, Tracer};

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
    pub(super) meter: Meter,
    pub(super) audit: Audit,
    pub(super) tracer: Tracer,
    pub(super) traffic: RegionTraffic,
}

/// The state of the event loop.
pub(super) struct EventLoop {
    node: Node,
    /// This node's id and boot nonce. They identify a connection of the node to itself.
    own: (NodeId, u64),
    /// The node's effects that are not performed yet, and an empty buffer for the next ones.
    effects: Vec<Effect>,
    spare_effects: Vec<Effect>,
    clock: Clock,
    /// The time of the present iteration.
    now: Now,
    cpu: CpuTime,

    // The program, and storage.
    controls: mpsc::Receiver<Control>,
    /// Callers to be told when the node serves data.
    awaiting: Vec<oneshot::Sender<()>>,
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
    /// The watches of `Event::NotSent` in this iteration, each with its link.
    unsent_watches: Vec<(OutboxId, u64)>,
    /// When the loop last looked for requests without a client.
    looked_at: Instant,

    // Access control.
    web: Web,
    authenticator: Authenticator,
    token_checks: TokenChecks,
    /// The version of the cluster metadata that `web` has results of; `None` if the keys of an
    /// issuer have changed since.
    published_version: Option<u64>,

    // Telemetry.
    meter: Meter,
    audit: Audit,
    tracer: Tracer,
    traffic: RegionTraffic,
}

/// The reason for which the loop has ended.
#[derive(Debug)]
pub(crate) enum LoopEnd {
    /// A graceful stop is complete.
    Stopped,
    /// The `RunningServer` was dropped. Open work was not finished.
    Abandoned,
    /// See `Event::Panicked`.
    Panicked,
    /// See `Effect::End`.
    Ended(Ending),
    /// A storage thread has ended.
    StorageGone,
}

enum Woken {
    Control(Option<Control>),
    Stored(usize),
    Priority(Box<Event>),
    /// Events have arrived, or queued work is due.
    Work,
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
            awaiting: Vec::new(),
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
            looked_at: Instant::now(),
            web: parts.web,
            authenticator: parts.authenticator,
            token_checks: TokenChecks::default(),
            published_version: None,
            meter: parts.meter,
            audit: parts.audit,
            tracer: parts.tracer,
            traffic: parts.traffic,
        }
    }

    /// Runs until the node has stopped.
    pub(super) async fn run(mut self) -> LoopEnd {
        let mut done = Vec::new();
        let mut events = Vec::new();
        self.read_clocks();
        self.end_iteration();

        // Nearly every request changes the next deadline. A wake-up that is too early now and then
        // costs less than a new timer for each change.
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

            // A timer would delay the waiting requests by a millisecond. The yield lets
            // connection tasks run first.
            let woken = tokio::select! {
                biased;
                control = self.controls.recv() => Woken::Control(control),
                count = self.stored.recv_many(&mut done, BATCH_COUNT_MAX) => Woken::Stored(count),
                Some(event) = self.priority_events.recv() => Woken::Priority(Box::new(event)),
                () = self.io.receive(&mut events) => Woken::Work,
                () = yield_now(), if self.node.is_behind() => Woken::Work,
                () = &mut alarm, if alarm_at.is_some() => Woken::Timer,
            };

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
                Woken::Priority(event) => self.take(*event),
                Woken::Work => {}
                Woken::Timer => alarm_at = None,
            }
            // Connections are served whatever has woken the loop, or busy storage would starve
            // them.
            self.take_events(&mut events);
            self.end_iteration();

            if self.has_parted() {
                return self.finish().await;
            }
            // While results of storage keep coming, the loop never waits, and the tasks of this
            // thread would not run.
            if self.node.is_behind()
                || self.clock.timer(self.now.instant).elapsed() >= LONG_ITERATION
            {
                yield_now().await;
            }
        }
    }

    /// Sets the time of an iteration.
    fn read_clocks(&mut self) {
        let read = self.clock.now();
        self.now = self.node.on_time(read);
        self.web.time.correct(read.wall, self.now.wall);
        self.cpu.refresh(self.now.instant);
    }

    /// Handles the events in `received` and those that have arrived since, gossip first.
    fn take_events(&mut self, received: &mut Vec<Event>) {
        for _ in 0..self.priority_events.len() {
            let Ok(event) = self.priority_events.try_recv() else { break };
            self.take(event);
        }
        self.io.receive_arrived(received);
        for event in received.drain(..) {
            self.take(event);
        }
    }

    /// Does the work that is due, and performs all effects of the iteration.
    fn end_iteration(&mut self) {
        let now = self.now.instant;
        if self.node.next_deadline().is_some_and(|at| at <= now) {
            self.handle(Input::Tick);
        }
        while self.node.may_resume(now) {
            self.handle(Input::Resume);
        }
        self.end_abandoned_requests();
        self.perform();
        self.check_tokens(now);
        if !self.awaiting.is_empty() || self.stage != StopStage::Serving {
            self.tell_if_serving();
            self.continue_stop();
            self.perform();
        }
        self.publish_metadata();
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

    fn next_timer(&self) -> Option<Instant> {
        let deadline =
            self.node.next_deadline().into_iter().chain(self.token_checks.next_deadline()).min();
        let node = deadline.map(|deadline| self.clock.timer(deadline));
        let stage = match self.stage {
            StopStage::Serving => None,
            StopStage::Draining(until) | StopStage::Leaving(until) | StopStage::Parting(until) => {
                Some(until)
            }
        };
        let abandoned =
            self.connections.may_have_abandoned().then(|| self.looked_at + CHECK_ABANDONED_EVERY);
        [node, stage, abandoned].into_iter().flatten().min()
    }

    /// Handles one message of a connection task.
    fn take(&mut self, event: Event) {
        let now = self.now;
        match event {
            Event::Input(input @ Input::IssuerKeys(_)) => {
                self.handle(input);
                self.published_version = None;
            }
            Event::Input(input) => self.input(now, input, None),
            Event::TracedCall { input, parent } => {
                let id = format!("{:032x}", parent.trace).into();
                self.input(now, *input, Some(&RequestName { id, trace: Some(parent) }));
            }
            Event::Drain => self.begin_drain(),
            Event::Trace { link, request, parent } => {
                self.tracer.on_peer_request((link, request), parent, now.instant)
            }
            Event::ClientHello { connection, hello, credentials, verdict } => {
                let _ = verdict.send(self.welcome(now, connection, &hello, &credentials));
            }
            Event::ClientThrottled(by, error) => {
                self.audit.throttled_client(now.instant, &by, &error)
            }
            Event::ClientGone { connection, held } => {
                self.connections.remove_client(connection, held);
                self.token_checks.remove(connection);
            }
            // The client has given up while its request waited for this loop.
            Event::Request { call, reply_to, .. }
                if reply_to.is_closed()
                    && matches!(
                        call.request,
                        ClientRequest::Data(_)
                            | ClientRequest::Transaction(_)
                            | ClientRequest::Turn(_)
                    ) => {}
            Event::Request { connection, credentials, call, name, reply_to } => {
                match self.caller(now, &credentials) {
                    Ok(caller) => {
                        self.connections.http_requests.insert(connection, reply_to);
                        let request = RequestId(0);
                        self.cache_keyspace(&call.request);
                        let _named = name.enter_span(&call.request);
                        self.input(
                            now,
                            Input::ClientCall { connection, request, caller, call },
                            Some(&name),
                        );
                    }
                    Err(error) => _ = reply_to.send((Err(error), None)),
                }
            }
            Event::Grant { credentials, reply_to } => {
                let _ = reply_to.send(self.grant(now, &credentials));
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
            Event::PeerHello { link, source, hello, verdict } => {
                let _ = verdict.send(self.greet(link, source, &hello));
            }
            Event::LinkGone { link } => {
                self.tracer.link_gone(link);
                self.connections.remove_incoming(link);
            }
            Event::GossipUp { id, hello, is_incoming, verdict } => {
                let _ = verdict.send(self.gossip_up(id, &hello, is_incoming));
            }

            Event::GossipGone { node, id } => self.gossip_links.remove(node, id),
            Event::GossipUnreachable { node } => self.gossip_links.give_up(node),
            Event::OwnHello { reply_to } => {
                let _ = reply_to.send(self.node.hello());
            }
            Event::Found { hello, seed, verdict } => {
                let _ = verdict.send(self.found(&hello, seed));
            }
            Event::PeerUp { link, hello, verdict } => {
                let _ = verdict.send(self.peer_up(link, hello));
            }
            Event::PeerDown { node } => self.peer_down(node),
            Event::NotSent { link, to, request, watch_number } => {
                self.refuse_call(to, request);
                self.unsent_watches.extend(watch_number.map(|number| (link, number)));
            }
            Event::Panicked => self.end = Some(LoopEnd::Panicked),
        }
    }

    /// Tells the node, the meter, the audit log and the tracer that clients have disconnected.
    fn clients_gone(&mut self, connections: BTreeSet<ConnectionId>) {
        // Otherwise the audit log would take the refused changes of this loop iteration for ones
        // without a response, and log each.
        self.perform();
        let now = self.now;
        self.meter.gone(&connections);
        self.audit.gone(&connections);
        for connection in connections.iter() {
            self.tracer.client_gone(*connection, now.instant);
        }
        self.handle(Input::ClientsGone { connections });
    }

    /// Ends the requests of disconnected clients. That takes a pass over all open requests, so it
    /// is not done for each client.
    fn end_abandoned_requests(&mut self) {
        if self.connections.may_have_abandoned()
            && self.looked_at + CHECK_ABANDONED_EVERY <= Instant::now()
        {
            self.looked_at = Instant::now();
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

    /// Passes an input to the node. `name` is set for HTTP requests and traced calls. A stopping
    /// node refuses requests of clients and still responds to those of other nodes.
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
            if self.stage != StopStage::Serving {
                return self.respond(*connection, *request, Err(stopping()), None);
            }
        }
        self.handle(input);
    }

    /// Passes an input to the node, and tells the node how much processor time it has taken.
    fn handle(&mut self, input: Input) {
        let began = Instant::now();
        self.node.handle(self.now, input, &mut self.effects);
        let mut took = began.elapsed();
        if took >= MEASURED_MIN {
            // On a busy machine, the loop may have been interrupted. Reading the processor time is
            // slow.
            took = took.min(self.cpu.lap());
        }
        self.node.took(took);
    }

    fn respond(
        &mut self,
        connection: ConnectionId,
        request: RequestId,
        result: Result<ClientResponse, RequestError>,
        reservation: Option<Reservation>,
    ) {
        // The token may have expired or been revoked while a watch was waiting.
        if let (Ok(ClientResponse::Changes(_)), Some(principal)) =
            (&result, self.audit.principal((connection, request)))
            && let Err(error) = self.node.check_proof(self.now, principal)
        {
            return self.respond(connection, request, Err(error), None);
        }
        let now = self.clock.now().instant;
        self.tracer.on_response(
            (connection, request),
            result.as_ref().err().map(RequestError::code),
            now,
        );
        self.meter.on_response((connection, request), &result, now);
        self.count_refusals((connection, request), &result, now);
        self.audit.on_response((connection, request), &result, now);
        let command = match self.connections.http_requests.remove(&connection) {
            Some(reply_to) => Command::RespondOverHttp { reply_to, result: (result, reservation) },
            None => Command::RespondToClient { request, result, reservation },
        };
        self.io.send(connection, command);
    }

    /// Sends a request to another node. Without a link it is dropped, because the node has got
    /// `Input::PeerDown`.
    fn call(&mut self, to: NodeId, request: RequestId, call: PeerCall) {
        let Some(link) = self.connections.link_to(to) else { return };
        if !self.io.has_capacity(link) {
            return self.refuse_call(to, request);
        }
        let parent = self.tracer.parent_of(request);
        self.io.send(link, Command::Call { to, request, call, parent });
    }

    /// Tells the node that one of its requests was not sent.
    fn refuse_call(&mut self, to: NodeId, request: RequestId) {
        let response = PeerResponse::Refused(Refusal::overloaded(Resource::Links));
        self.handle(Input::PeerResponse { from: to, request, response });
    }

    /// Performs the node's pending effects, then submits their disk work as one batch.
    fn perform(&mut self) {
        let mut effects = std::mem::take(&mut self.spare_effects);
        // The node hears at once of a request that cannot be sent, and may respond with further
        // effects.
        while !self.effects.is_empty() && self.end.is_none() {
            std::mem::swap(&mut self.effects, &mut effects);
            for effect in effects.drain(..) {
                self.perform_one(effect);
            }
        }
        effects.shrink_to(BATCH_COUNT_MAX);
        self.spare_effects = effects;

        // The node has cancelled what it wanted to cancel before it knew of these refusals.
        for (link, watch_number) in self.unsent_watches.drain(..) {
            self.io.send(link, Command::ForgetUnsent { watch_number });
        }
        self.storage.submit(self.node.storage_pressure());
    }

    fn perform_one(&mut self, effect: Effect) {
        match effect {
            Effect::RespondToClient { connection, request, result, reservation } => {
                self.respond(connection, request, result, reservation);
            }
            Effect::Call { to, request, call } => self.call(to, request, call),
            Effect::RespondToPeer { link, request, response } => {
                self.tracer.on_peer_response((link, request), &response, &self.clock);
                self.io.send(link, Command::RespondToPeer { request, response });
            }
            Effect::DropPeerCall { link, request } => {
                self.tracer.peer_dropped((link, request), &self.clock);
                self.io.send(link, Command::DropPeerCall { request });
            }
            Effect::TimeJumped => {
                let reason = "the node's time has changed: connect again";
                for client in self.connections.clients() {
                    self.io.send(
                        client,
                        Command::Goodbye(RequestError::NotServing { reason: reason.into() }),
                    );
                }
            }
            Effect::End(ending) => self.end = Some(LoopEnd::Ended(ending)),
            Effect::FetchIssuerKeys(fetch) => self.fetch_issuer_keys(fetch),
            Effect::Traced(traced) => self.tracer.traced(traced, self.clock.now().instant),
            Effect::Gossip { to, parcel } => self.gossip_links.send(&mut self.io, to, parcel),
            Effect::Learn { member } => self.learn(member, None),
            Effect::Store(effect) => self.storage.add(effect),
        }
    }
}

fn stopping() -> RequestError {
    RequestError::NotServing { reason: STOPPING.to_owned() }
}

/// An input that takes this long is measured again, in processor time.
const MEASURED_MIN: Duration = Duration::from_millis(1);
/// After an iteration of this length, the tasks of the connections run first.
const LONG_ITERATION: Duration = Duration::from_millis(5);
/// Interval of looking for requests without a client. Guess: long compared with a request, short
/// compared with a watch.
const CHECK_ABANDONED_EVERY: Duration = Duration::from_millis(100);
const STOPPING: &str = "the node is stopping";
