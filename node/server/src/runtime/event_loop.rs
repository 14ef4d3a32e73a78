//! An event loop of a node: the only place where time, messages and results of disk work reach the
//! `Node`.
//!
//! Shape: the loop waits for any of them, passes a batch to the node, performs the effects of the
//! whole batch, and waits again. So all WAL records of a batch are written and synced as one group,
//! and all frames for one connection leave in one write. A node has a loop for each of its
//! `processors` (`shared_node`). The first one also gossips, and takes the orders of the program
//! (`orders`).
//! Invariants: the loop never waits for a connection, and blocks only until other loops have ended
//! their iterations. Results of storage are handled before new work. During a graceful stop every
//! open request gets its response (within `DRAIN_WITHIN`), and every connection gets a goodbye.

mod admission;
mod orders;
mod shutdown;
mod token_checks;

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use quinn::Endpoint;
use shoal_protocol::client::{ClientRequest, ClientResponse, Status};
use shoal_protocol::error::RequestError;
use shoal_protocol::id::{NodeId, RequestId};
use shoal_protocol::peer::PeerResponse;
use shoal_protocol::time::Now;
use tokio::sync::{mpsc, oneshot};
use tokio::task::{spawn_local, yield_now};
use tokio::time::{Instant, sleep_until};

pub(crate) use self::orders::Control;
use self::orders::next_control;
pub(crate) use self::shutdown::StopStage;
pub(crate) use self::token_checks::TokenChecks;
use shoal_core::admission::Reservation;
use shoal_core::cluster::set_aside::Ending;
use shoal_core::node::{ConnectionId, Effect, Input, Parcel, WorkerId};
use shoal_storage::{CellId, StoreDone};

use super::loops::Common;
use super::mail::{LoopOrder, Mail};
use super::shared_node::{NextIteration, NodeAccess};
use crate::connection::connections::Connections;
use crate::connection::event::{Event, EventSender};
use crate::connection::gossip::{self, GossipLinks, Sent};
use crate::os::clock::CpuTime;
use crate::os::storage_threads::StorageThreads;
use crate::peer::PeerLinks;
use crate::telemetry::audit::Audit;
use crate::telemetry::request_times::{Meter, operation};
use crate::telemetry::tracer::{RequestName, Tracer};

/// The state of one event loop.
pub(crate) struct EventLoop<'n> {
    pub(crate) common: &'n Common,
    pub(crate) node: NodeAccess<'n>,
    /// The endpoint on the node's port.
    pub(crate) endpoint: Endpoint,
    pub(crate) sender: EventSender,
    pub(crate) events: mpsc::Receiver<Event>,
    /// Only the first loop has these.
    pub(crate) controls: Option<mpsc::Receiver<Control>>,
    /// The threads of this loop's cells.
    pub(crate) storage: BTreeMap<CellId, StorageThreads>,
    /// Results of the storage threads.
    pub(crate) stored: mpsc::UnboundedReceiver<(CellId, Vec<StoreDone>)>,
    pub(crate) peers: PeerLinks,
    /// A buffer for the effects that are being performed.
    pub(crate) performed: Vec<Effect>,
    pub(crate) connections: Connections,
    pub(crate) token_checks: TokenChecks,
    pub(crate) meter: Meter,
    pub(crate) audit: Audit,
    pub(crate) tracer: Tracer,
    pub(crate) gossip_links: GossipLinks,
    pub(crate) cut: BTreeSet<NodeId>,
    pub(crate) stage: StopStage,
    /// Whether this loop has responded to its last client during a stop.
    pub(crate) is_drained: bool,
    pub(crate) is_abandoned: bool,
    /// The reason to report if the loop is abandoned.
    pub(crate) end: LoopEnd,
    /// Callers to be told when the node serves data.
    pub(crate) awaiting: Vec<oneshot::Sender<()>>,
    /// When the loop last looked for requests without a client.
    pub(crate) looked_at: Instant,
    pub(crate) cpu: CpuTime,
}

/// The reason for which a loop has ended, from the best to the worst.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LoopEnd {
    /// A graceful stop is complete.
    Stopped,
    /// The `RunningServer` was dropped, or another loop has failed. Open work was not finished.
    Abandoned,
    /// See `Effect::End`.
    Ended(Ending),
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

impl EventLoop<'_> {
    /// Runs until the node has stopped.
    pub(crate) async fn run(mut self) -> LoopEnd {
        let mut done = Vec::new();
        let mut events = Vec::new();
        self.node.gather();
        self.perform();
        let mut next_iteration = self.node.end_iteration();

        // Nearly every request changes the next deadline. A wake-up that is too early now and then
        // costs less than a new timer for each change.
        let mut alarm = pin!(sleep_until(Instant::now()));
        let mut alarm_at = None;
        while !self.is_abandoned {
            if let Some(next) =
                self.next_timer(next_iteration).filter(|next| alarm_at.is_none_or(|at| *next < at))
            {
                alarm.as_mut().reset(next);
                alarm_at = Some(next);
            }

            // A timer would delay the waiting requests by a millisecond. The yield lets
            // connection tasks run first.
            let woken = tokio::select! {
                biased;
                control = next_control(self.controls.as_mut()) => Woken::Control(control),
                count = self.stored.recv_many(&mut done, BATCH_COUNT_MAX), if !self.storage.is_empty() => Woken::Stored(count),
                _ = self.events.recv_many(&mut events, BATCH_COUNT_MAX) => Woken::Events,
                () = self.node.wait_for_mail() => Woken::Due,
                () = yield_now(), if next_iteration.is_behind => Woken::Due,
                () = &mut alarm, if alarm_at.is_some() => Woken::Timer,
            };

            self.node.begin_iteration();
            let began = self.node.now().instant;
            self.cpu.refresh(began);
            self.take_mail();
            match woken {
                Woken::Control(None) => self.order(LoopOrder::Abandon),
                Woken::Control(Some(control)) => self.handle_control(control),
                Woken::Stored(0) => return LoopEnd::StorageGone,
                Woken::Stored(_) => self.take_stored(&mut done),
                // This loop has a sender of the channel, so the channel never closes.
                Woken::Events => {
                    for event in events.drain(..) {
                        self.take(event);
                    }
                }
                Woken::Due => {}
                Woken::Timer => alarm_at = None,
            }

            if self.node.is_tick_due() {
                self.handle(Input::Tick);
            }
            while self.node.may_resume() {
                self.handle(Input::Resume { worker: self.node.id() });
            }
            self.end_abandoned_requests();
            self.perform();
            self.check_tokens(began);
            if !self.awaiting.is_empty() || self.stage != StopStage::Serving {
                self.tell_if_serving();
                self.continue_stop();
                self.perform();
            }
            self.common.web.cache.follow(self.node.read().metadata_version());
            next_iteration = self.node.end_iteration();

            if self.has_parted() {
                return self.finish().await;
            }
            // While results of storage or mail keep coming, the loop never waits, and no socket
            // would be read.
            if next_iteration.is_behind
                || self.common.node.clock.timer(began).elapsed() >= LONG_ITERATION
            {
                yield_now().await;
            }
        }
        for threads in self.storage.values() {
            threads.abandon();
        }
        self.end
    }

    fn next_timer(&self, next_iteration: NextIteration) -> Option<Instant> {
        let deadline =
            next_iteration.deadline.into_iter().chain(self.token_checks.next_deadline()).min();
        let node = deadline.map(|deadline| self.common.node.clock.timer(deadline));
        let stage = match self.stage {
            StopStage::Serving => None,
            StopStage::Draining(_) | StopStage::Leaving(_) if self.controls.is_none() => None,
            StopStage::Draining(until) | StopStage::Leaving(until) | StopStage::Parting(until) => {
                Some(until)
            }
        };
        // Another loop can bring about what the first one waits for, and does not wake it.
        let waits = self.controls.is_some() && (stage.is_some() || !self.awaiting.is_empty());
        let look = (waits && self.common.node.loops_count() > 1)
            .then(|| Instant::now() + LOOK_AGAIN_AFTER);
        let abandoned =
            self.connections.may_have_abandoned().then(|| self.looked_at + CHECK_ABANDONED_EVERY);
        [node, stage, look, abandoned].into_iter().flatten().min()
    }

    fn take_stored(&mut self, results: &mut Vec<(CellId, Vec<StoreDone>)>) {
        for (cell, done) in results.drain(..) {
            for done in done {
                self.handle(Input::Stored { cell, done });
            }
        }
        // Connections run even when storage returns results without a pause.
        for _ in 0..BATCH_COUNT_MAX {
            let Ok(event) = self.events.try_recv() else { break };
            self.take(event);
        }
    }

    /// Handles the mail of other loops.
    fn take_mail(&mut self) {
        while let Some(mail) = self.node.received.pop_front() {
            match mail {
                Mail::Effect(effect) => self.node.effects.push(effect),
                Mail::Input(input) => self.handle(input),
                Mail::Order(order) => self.follow(order),
                Mail::Gossip(incoming) => {
                    _ = spawn_local(gossip::take_over(incoming, self.sender.clone()))
                }
            }
        }
    }

    /// Handles one message of a connection task.
    fn take(&mut self, event: Event) {
        let now = self.node.now();
        match event {
            Event::Input(input) => self.input(now, input, None),
            Event::TracedCall { input, parent } => {
                let id = format!("{:032x}", parent.trace).into();
                self.input(now, *input, Some(&RequestName { id, trace: Some(parent) }));
            }
            Event::Drain => self.begin_drain(),
            Event::Trace { link, request, parent } => {
                self.tracer.on_peer_request((link, request), parent, now.instant)
            }
            Event::ClientHello { connection, hello, credentials, outbox, verdict } => {
                let welcomed = self.welcome(now, &hello, &credentials);
                if let Ok((_, principal)) = &welcomed {
                    outbox.bill(&self.node.read().budget().account(principal.tenant));
                    self.token_checks.add(connection, principal, &outbox);
                    self.connections.add_client(connection, outbox);
                }
                let _ = verdict.send(welcomed);
            }
            Event::ClientThrottled(by, error) => {
                self.audit.throttled_client(now.instant, &by, &error)
            }
            Event::ClientGone { connection } => {
                self.connections.remove_client(connection);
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
            Event::Request { credentials, call, name, reply_to } => {
                match self.caller(now, &credentials) {
                    Ok(caller) => {
                        let (connection, request) = self.connections.expect(reply_to);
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
                let _ = reply_to.send(self.node.whole(|node, now, _| node.metrics(now.instant)));
            }
            Event::PeerHello { link, source, hello, outbox, verdict } => {
                let _ = verdict.send(self.greet(link, source, &hello, outbox));
            }
            Event::LinkGone { link } => {
                self.tracer.link_gone(link);
                self.connections.remove_link(link);
            }
            Event::GossipUp { hello, link, verdict } => {
                let _ = verdict.send(self.gossip_up(&hello, link));
            }
            Event::GossipOpened(incoming) => {
                self.node.send(WorkerId::FIRST, Mail::Gossip(incoming))
            }
            Event::GossipGone { node, id } => self.gossip_links.remove(node, id),
            Event::GossipUnreachable { node } => self.gossip_links.give_up(node),
            Event::OwnHello { reply_to } => {
                let _ = reply_to.send(self.hello());
            }
            Event::Found { hello, seed, verdict } => {
                let _ = verdict.send(self.found(&hello, seed));
            }
            Event::PeerUp { hello, outbox, verdict } => {
                let _ = verdict.send(self.peer_up(hello, outbox));
            }
            Event::PeerDown { node } => self.peer_down(node),
        }
    }

    /// Tells the node, the meter, the audit log and the tracer that clients have disconnected.
    fn clients_gone(&mut self, connections: BTreeSet<ConnectionId>) {
        // Otherwise the audit log would take the refused changes of this loop iteration for ones
        // without a response, and log each.
        self.perform();
        let now = self.node.now();
        self.meter.gone(&connections);
        self.audit.gone(&connections);
        for connection in connections.iter() {
            self.tracer.client_gone(*connection, now.instant);
        }
        self.node
            .tell_others(|| Mail::Input(Input::ClientsGone { connections: connections.clone() }));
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
    fn status(&mut self) -> Status {
        let mut status = self.node.status();
        if self.common.web.lame_duck.has_begun() {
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
                return self.respond(*connection, *request, &Err(stopping()), None);
            }
        }
        self.handle(input);
    }

    /// Passes an input to the node, and tells the node how much processor time it has taken.
    fn handle(&mut self, input: Input) {
        let began = Instant::now();
        self.node.handle(input);
        let mut took = began.elapsed();
        if took >= MEASURED_MIN {
            // On a busy machine, the loop may have been interrupted, or it has waited for other
            // loops. Reading the processor time is slow.
            took = took.min(self.cpu.lap());
        }
        self.node.took(took);
    }

    fn respond(
        &mut self,
        connection: ConnectionId,
        request: RequestId,
        result: &Result<ClientResponse, RequestError>,
        reservation: Option<Reservation>,
    ) {
        // The token may have expired or been revoked while a watch was waiting.
        if let (Ok(ClientResponse::Changes(_)), Some(principal)) =
            (result, self.audit.principal((connection, request)))
            && let Err(error) = self.node.read().check_proof(self.node.now(), principal)
        {
            return self.respond(connection, request, &Err(error), None);
        }
        let now = self.common.node.clock.now().instant;
        self.tracer.on_response(
            (connection, request),
            result.as_ref().err().map(RequestError::code),
            now,
        );
        self.meter.on_response((connection, request), result, now);
        self.count_refusals((connection, request), result, now);
        self.audit.on_response((connection, request), result, now);
        self.connections.respond_to_client(connection, request, result, reservation);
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
            Sent::Sized(bytes) => self.node.handle(Input::PacketSize { to, bytes }),
        }
    }

    /// Performs the node's pending effects, then submits their disk work as one batch for each
    /// store.
    fn perform(&mut self) {
        let mut effects = std::mem::take(&mut self.performed);
        // Sending gossip can change the largest packet size. The node is told, and may respond with
        // further effects. Gathering it can bring more mail.
        while self.node.has_work() && !self.is_abandoned {
            self.take_mail();
            std::mem::swap(&mut self.node.effects, &mut effects);
            for effect in effects.drain(..) {
                self.perform_one(effect);
            }
        }
        self.connections.forget_unsent();
        effects.shrink_to(BATCH_COUNT_MAX);
        self.performed = effects;
        for (cell, threads) in &mut self.storage {
            threads.submit(self.node.storage_pressure(*cell));
        }
    }

    fn perform_one(&mut self, effect: Effect) {
        match effect {
            Effect::RespondToClient { connection, request, result, reservation } => {
                self.respond(connection, request, &result, reservation);
            }
            Effect::Call { to, request, call } => {
                if let Err(refusal) =
                    self.connections.call(to, request, &call, self.tracer.parent_of(request))
                {
                    self.handle(Input::PeerResponse {
                        from: to,
                        request,
                        response: PeerResponse::Refused(refusal),
                    });
                }
            }
            Effect::RespondToPeer { link, request, response } => {
                self.tracer.on_peer_response((link, request), &response, &self.common.node.clock);
                self.connections.respond_to_peer(link, request, &response);
            }
            Effect::DropPeerCall { link, request } => {
                self.tracer.peer_dropped((link, request), &self.common.node.clock);
                self.connections.drop_peer_call(link, request);
            }
            Effect::TimeJumped => self.order(LoopOrder::DismissClients),
            Effect::End(ending) => {
                self.end = LoopEnd::Ended(ending);
                self.order(LoopOrder::Abandon);
            }
            Effect::FetchIssuerKeys(fetch) => self.fetch_issuer_keys(fetch),
            Effect::Traced(traced) => {
                self.tracer.traced(traced, self.common.node.clock.now().instant)
            }
            Effect::Gossip { to, parcel } => self.gossip(to, parcel),
            Effect::Learn { member } => self.learn(member, None),
            Effect::Store { cell, effect } => {
                self.storage.get_mut(&cell).expect("the cell belongs to this loop").add(effect)
            }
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
/// Most inputs handled before their effects are performed. Guess: about as many small writes as one
/// sync of the WAL covers.
const BATCH_COUNT_MAX: usize = 1_024;
/// Interval of looking for requests without a client. Guess: long compared with a request, short
/// compared with a watch.
const CHECK_ABANDONED_EVERY: Duration = Duration::from_millis(100);
const STOPPING: &str = "the node is stopping";
/// Interval in which the first loop looks whether the node serves, or may stop.
const LOOK_AGAIN_AFTER: Duration = Duration::from_millis(10);
