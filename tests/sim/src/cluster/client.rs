//! A simulated client: it uses the real session and retry code over the simulated network.
//!
//! Shape: up to `RUNNING_MAX` operations run at once; `Attempts` decides about each attempt. An
//! operation with an unknown outcome is kept, and repeated later with the same bytes through other
//! nodes, after other writes. A counter operation that must wait for an earlier verdict is kept as
//! an intent.

mod begin;
mod page;
mod stored;
mod verdict;

use std::collections::BTreeMap;
use std::time::Duration;

use shoal_client::retry::{Attempts, End, Repeat, RetryBudget, Step};
use shoal_client::session::{self, BindError, BoundOperation, Observed, Session};
use shoal_protocol::causality::{Context, EncodedContext};
use shoal_protocol::client::{
    self, BatchItem, ClientCall, ClientRequest, DataRequest, Get, Operate, Scan,
};
use shoal_protocol::id::Actor;
use shoal_protocol::object::{Object, Operation, View};
use shoal_protocol::time::Now;

use self::page::Floors;
use self::stored::StoredSessions;
use self::verdict::judge;
use super::history::{Fate, History, Write};
use super::mutant::Mutant;
use super::world::{ClientMessage, Outcome, Wake, World, client_clock};

/// One client.
#[derive(Debug)]
pub(super) struct Client {
    index: usize,
    skew_ms: i64,
    sessions: BTreeMap<Actor, Session>,
    current: Option<Actor>,
    stored: StoredSessions,
    budget: RetryBudget,
    running: BTreeMap<u64, Running>,
    /// Attempt -> operation.
    attempts: BTreeMap<u64, u64>,
    next: u64,
    /// The last reading of each key.
    memory: BTreeMap<usize, Memory>,
    unknown: Vec<BoundWrite>,
    intents: Vec<Intent>,
    /// Number of operations to begin.
    left: usize,
}

/// What a client remembers of a key.
#[derive(Clone, Debug)]
pub(super) struct Memory {
    pub(super) object: Object,
    pub(super) context: EncodedContext,
    pub(super) view: View,
}

/// A bound operation and its record.
#[derive(Clone, Debug)]
pub(super) struct BoundWrite {
    key: usize,
    write: usize,
    bound: BoundOperation,
    /// Whether the operation is sent without the session if its key is crowded. For a key that only
    /// sessions write (see `KeyKind::is_loose`), the oracle needs the delta of every write. So its
    /// writers behave like clients that cannot fall back.
    can_fall_back: bool,
}

impl BoundWrite {
    fn request(&self) -> client::Write {
        if self.can_fall_back {
            self.bound.request_with_fallback(true)
        } else {
            self.bound.request()
        }
    }
}

/// An operation that is not bound yet.
#[derive(Clone, Debug)]
struct Intent {
    key: usize,
    operation: Operation,
    observed: Observed,
    w: Option<u8>,
}

/// A running operation.
#[derive(Debug)]
struct Running {
    task: Task,
    request: ClientRequest,
    session: Actor,
    attempts: Attempts,
    deadline: shoal_protocol::time::Instant,
    rotation: usize,
    /// Attempts without a response, and whether each was sent.
    open: BTreeMap<u64, bool>,
}

/// The kinds of operations.
#[derive(Debug)]
pub(super) enum Task {
    Read { key: usize, get: Get, floor: Context, then: Option<(Operation, Option<u8>)> },
    Write(Box<BoundWrite>),
    Operate { key: usize, write: usize, operate: Box<Operate> },
    Scan { scan: Scan, floors: Floors },
    Batch(Vec<Task>),
}

impl Client {
    /// Creates a client without a session that will begin `left` operations.
    #[must_use]
    pub(super) fn new(index: usize, skew_ms: i64, left: usize) -> Self {
        Self {
            index,
            skew_ms,
            sessions: BTreeMap::new(),
            current: None,
            stored: StoredSessions::default(),
            budget: RetryBudget::default(),
            running: BTreeMap::new(),
            attempts: BTreeMap::new(),
            next: 0,
            memory: BTreeMap::new(),
            unknown: Vec::new(),
            intents: Vec::new(),
            left,
        }
    }

    /// Returns whether all its operations have ended, with any outcome.
    #[must_use]
    pub(super) fn is_done(&self) -> bool {
        self.left == 0 && self.running.is_empty() && self.intents.is_empty()
    }

    /// Returns whether operations without a verdict are left.
    #[must_use]
    pub(super) fn has_unknown(&self) -> bool {
        !self.unknown.is_empty() || !self.running.is_empty()
    }

    /// Makes the client begin no more operations.
    pub(super) fn stop(&mut self) {
        self.left = 0;
        self.intents.clear();
    }

    /// Begins an operation, because this client is next.
    pub(super) fn woken(&mut self, world: &mut World, history: &mut History) {
        if self.left == 0 && self.intents.is_empty() {
            return;
        }
        let after = if self.current.is_none() {
            self.greet(world);
            world.dice.millis((50, 400))
        } else {
            if self.running.len() < RUNNING_MAX {
                self.begin_something(world, history);
            }
            world.dice.millis((1, 120))
        };
        world.wake(after, Wake::Client(self.index));
    }

    /// Repeats all operations with an unknown outcome.
    pub(super) fn repeat_all(&mut self, world: &mut World, history: &mut History) {
        for write in std::mem::take(&mut self.unknown) {
            self.repeat(world, history, write);
        }
    }

    /// Handles the end of an attempt.
    pub(super) fn on_response(
        &mut self,
        world: &mut World,
        history: &mut History,
        attempt: u64,
        outcome: Outcome,
    ) {
        let end = match outcome {
            Outcome::Welcome(welcome) => return self.on_welcome(world, attempt, &welcome),
            Outcome::Response(Ok(response)) => {
                if let Some(running) =
                    self.attempts.remove(&attempt).and_then(|op| self.running.remove(&op))
                {
                    self.complete(world, history, running.task, response);
                }
                return;
            }
            Outcome::Response(Err(error)) => {
                world.count(error.code());
                let running = self.attempts.get(&attempt).and_then(|op| self.running.get(op));
                judge(world, &error, running.map(|running| &running.task));
                End::Responded(error)
            }
            Outcome::NotSent => End::NotSent,
            Outcome::Lost => End::Lost,
        };
        let Some(op) = self.attempts.remove(&attempt) else { return };
        if let Some(running) = self.running.get_mut(&op) {
            running.open.remove(&attempt);
            running.attempts.ended(world.now, end, world.dice.generator());
            self.drive(world, history, op);
        }
    }

    /// Performs the next actions of an operation, as its `Attempts` decide.
    pub(super) fn drive(&mut self, world: &mut World, history: &mut History, op: u64) {
        loop {
            let Some(running) = self.running.get_mut(&op) else { return };
            let left = running.open.values().filter(|left| **left).count();
            running.attempts.note_sent(u32::try_from(left).unwrap_or(u32::MAX));

            match running.attempts.step(world.now, &mut self.budget) {
                Step::Start => {
                    running.rotation += 1;
                    let node = running.rotation % world.nodes();
                    let left = running.deadline.since(world.now);
                    let deadline_ms = u32::try_from(left.as_millis()).unwrap_or(u32::MAX).max(1);
                    let call = ClientCall::new(deadline_ms, running.request.clone());
                    let grant = self.sessions[&running.session].grant();
                    self.next += 1;
                    let attempt = (self.index as u64) << 32 | self.next;
                    self.attempts.insert(attempt, op);
                    let text = || format!("{attempt} to {node}: {:?}", running.request);
                    world.trace_event(CLIENTS + self.index, "sends", &attempt.to_le_bytes(), text);
                    let left = world.send_request(
                        self.index,
                        node,
                        attempt,
                        ClientMessage::Call(grant, Box::new(call)),
                    );
                    running.open.insert(attempt, left);
                }
                Step::Wait(until) => {
                    world.wake(until.since(world.now), Wake::Operation(self.index, op));
                    return;
                }
                Step::GiveUp(why) => {
                    if let Some(running) = self.running.remove(&op) {
                        self.fail(world, history, running.task, &why);
                    }
                    return;
                }
            }
        }
    }

    /// Binds an operation and sends it, or keeps it if it has to wait.
    fn bind(&mut self, world: &mut World, history: &mut History, intent: Intent) {
        if let Some(write) = self.bound(world, history, intent) {
            self.begin(world, history, Task::Write(Box::new(write)));
        }
    }

    fn bound(
        &mut self,
        world: &mut World,
        history: &mut History,
        intent: Intent,
    ) -> Option<BoundWrite> {
        let now = self.clock(world);
        let session = self.current.and_then(|current| self.sessions.get_mut(&current));
        let Some(session) = session else {
            self.intents.push(intent);
            return None;
        };

        let Intent { key, operation, observed, w } = &intent;
        let place = &history.keys[*key].place;
        let spec = &history.space_of(*key).spec;
        match session.bind(
            now,
            &session::Intent { place, spec, operation, observed, w: *w, quorum: None, level: None },
        ) {
            Ok(bound) => {
                let delta = Object::decode(&bound.delta).expect("a session binds canonical deltas");
                let write = Write {
                    operation: operation.clone(),
                    observed: observed.object.clone(),
                    bound: Some((bound.dot, delta)),
                    fate: Fate::Open,
                };
                let write = history.begin_write(*key, write);
                let text = || {
                    format!(
                        "{} of {:?}: {:?} as {:?}",
                        write,
                        place_text(&bound),
                        operation,
                        bound.dot
                    )
                };
                world.trace_event(CLIENTS + self.index, "binds", &bound.delta, text);
                Some(BoundWrite {
                    key: *key,
                    write,
                    bound,
                    can_fall_back: history.keys[*key].kind.is_loose(),
                })
            }
            Err(BindError::EarlierOpen) => {
                world.count("intents");
                self.intents.push(intent);
                None
            }
            Err(error) => {
                world.find("binding", error);
                None
            }
        }
    }

    fn repeat(&mut self, world: &mut World, history: &mut History, mut write: BoundWrite) {
        world.count("repeats");
        write.can_fall_back = false;
        if world.mutant == Some(Mutant::FreshDot) {
            let now = self.clock(world);
            let record = &history.keys[write.key].writes[write.write];
            let observed = Observed {
                object: record.observed.clone(),
                contexts: write.bound.contexts.clone(),
            };
            let spec = &history.space_of(write.key).spec;
            let place = &write.bound.place;
            let operation = &record.operation;
            let w = write.bound.w;
            let intent = session::Intent {
                place,
                spec,
                operation,
                observed: &observed,
                w,
                quorum: None,
                level: None,
            };
            if let Some(session) = self.sessions.get_mut(&write.bound.grant.actor)
                && let Ok(fresh) = session.bind(now, &intent)
            {
                write.bound = fresh;
            }
        }
        self.begin_again(world, history, write);
    }

    fn begin_again(&mut self, world: &mut World, history: &mut History, write: BoundWrite) {
        let session = write.bound.grant.actor;
        let (op, running) = self.prepare(world, Task::Write(Box::new(write)), session);
        self.running.insert(op, Running { attempts: running.attempts.again(), ..running });
        self.drive(world, history, op);
    }

    fn begin(&mut self, world: &mut World, history: &mut History, task: Task) {
        let session = match &task {
            Task::Write(write) => write.bound.grant.actor,
            Task::Read { .. } | Task::Operate { .. } | Task::Scan { .. } | Task::Batch(_) => {
                // All of these use the current session, and a client without a session begins
                // nothing.
                self.current.expect("a client begins only with a session")
            }
        };
        let (op, running) = self.prepare(world, task, session);
        self.running.insert(op, running);
        self.drive(world, history, op);
    }

    fn prepare(&mut self, world: &mut World, task: Task, session: Actor) -> (u64, Running) {
        let deadline = world.now + world.dice.pick(&[400, 1_500, 4_000].map(Duration::from_millis));
        let repeat = match &task {
            Task::Read { .. } | Task::Scan { .. } => Repeat::Reads,
            Task::Write(_) => Repeat::CountsOnce,
            Task::Operate { .. } | Task::Batch(_) => Repeat::CountsAgain,
        };
        let nodes = u32::try_from(world.nodes()).unwrap_or(1);
        let attempts = Attempts::new(repeat, world.now, deadline, nodes);
        let rotation = world.dice.index(world.nodes());
        let running = Running {
            request: request(&task),
            task,
            session,
            attempts,
            deadline,
            rotation,
            open: BTreeMap::new(),
        };
        (self.fresh(), running)
    }

    /// Draws a quorum that sometimes differs from the keyspace's.
    fn odd_quorum(&self, world: &mut World, history: &History, key: usize) -> Option<u8> {
        if world.is_risky() || !world.dice.percent(25) {
            return None;
        }
        let n = u64::from(history.space_of(key).n);
        Some(u8::try_from(world.dice.between(1, n)).unwrap_or(1))
    }

    fn clock(&self, world: &World) -> Now {
        client_clock(world.now, self.skew_ms)
    }

    fn fresh(&mut self) -> u64 {
        self.next += 1;
        (self.index as u64) << 32 | self.next
    }
}

fn place_text(bound: &BoundOperation) -> (u64, &[u8]) {
    (bound.place.keyspace.0, &bound.place.key)
}

fn request(task: &Task) -> ClientRequest {
    match task {
        Task::Read { get, .. } => ClientRequest::Data(DataRequest::Get(get.clone())),
        Task::Write(write) => ClientRequest::Data(DataRequest::Write(write.request())),
        Task::Operate { operate, .. } => {
            ClientRequest::Data(DataRequest::Operate((**operate).clone()))
        }
        Task::Scan { scan, .. } => ClientRequest::Data(DataRequest::Scan(scan.clone())),
        Task::Batch(tasks) => ClientRequest::Batch(tasks.iter().map(batch_item).collect()),
    }
}

fn batch_item(task: &Task) -> BatchItem {
    match task {
        Task::Read { get, .. } => BatchItem::Get(get.clone()),
        Task::Write(write) => BatchItem::Write(write.request()),
        Task::Operate { operate, .. } => BatchItem::Operate((**operate).clone()),
        Task::Scan { .. } | Task::Batch(_) => panic!("this cannot stand in a batch: {task:?}"),
    }
}

/// Most operations of one client at the same time.
const RUNNING_MAX: usize = 3;
/// Offset of the clients' numbers in a trace, so that they differ from those of machines.
const CLIENTS: usize = 100;
