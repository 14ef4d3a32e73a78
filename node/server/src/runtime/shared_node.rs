//! Lets several event loops run one node.
//!
//! Shape: for each iteration, a loop takes its own `Worker` and may read the rest of the node, as
//! all loops do at the same time. If the loop needs more, it *gathers* the node: it waits until the
//! others have ended their iterations, returns all workers to the node, and has it alone until the
//! end of its iteration. The only loop of a node keeps it gathered.
//! Source: docs/decisions/0052.
//! Invariants: a loop sends its mail before it releases the node, and reads its mail after it has
//! taken the node. So the effects for one store or connection keep their order, whichever loops
//! have caused them. A loop reads the clock after it has taken the node, so time never goes back
//! for a module.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::Duration;

use shoal_core::node::{Addressed, Effect, Input, Node, Worker, WorkerId, WorkerLoad};
use shoal_protocol::client::Status;
use shoal_protocol::time::{Instant, Now};
use shoal_storage::CellId;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use super::loop_metrics::LoopMetrics;
use super::mail::{LoopOrder, Mail};
use crate::os::clock::{Clock, NodeTime};

/// A node whose workers are lent to event loops.
pub(crate) struct SharedNode {
    node: RwLock<Node>,
    /// One for each loop.
    desks: Vec<Desk>,
    pub(crate) clock: Clock,
    time: NodeTime,
    status: Mutex<PublishedStatus>,
}

/// The status after the last gathering. It is published only while it has readers.
#[derive(Default)]
struct PublishedStatus {
    latest: Option<(Instant, Status)>,
    was_read: bool,
}

/// What other loops can reach of one loop.
struct Desk {
    /// The loop's worker, between its iterations.
    worker: Mutex<Option<Worker>>,
    /// The worker's load after its last loop iteration.
    requests_count: AtomicUsize,
    waiting_count: AtomicUsize,
    mailbox: UnboundedSender<Vec<Mail>>,
}

/// The receiving end of a loop's mail.
pub(crate) type Mailbox = UnboundedReceiver<Vec<Mail>>;

/// One event loop's access to the node.
pub(crate) struct NodeAccess<'n> {
    shared: &'n SharedNode,
    id: WorkerId,
    taken: TakenPart<'n>,
    /// The time at which the node was taken.
    now: Now,
    mailbox: Mailbox,
    /// The effects that this loop must perform, in order.
    pub(crate) effects: Vec<Effect>,
    /// Mail that this loop must handle, without effects.
    pub(crate) received: VecDeque<Mail>,
    /// Mail for each loop that is not sent yet. An empty letter only wakes its loop.
    letters: Vec<Option<Vec<Mail>>>,
    /// The node's own deadline after this loop last gathered it. The loop that gathers it next
    /// takes over.
    modules_due: Option<Instant>,
    /// The needs of this loop's worker at the end of its last iteration.
    next_iteration: NextIteration,
    metrics: LoopMetrics,
    /// When this loop last began to gather the node.
    gathered_at: Instant,
}

/// What a loop has of the node at present.
enum TakenPart<'n> {
    Nothing,
    Worker(RwLockReadGuard<'n, Node>, Worker),
    /// With the deadline that each worker had before.
    Whole(RwLockWriteGuard<'n, Node>, Vec<Option<Instant>>),
}

/// When a loop must run its next iteration, if nothing arrives.
#[derive(Clone, Copy, Default)]
pub(crate) struct NextIteration {
    pub(crate) deadline: Option<Instant>,
    /// Whether requests wait for that loop iteration.
    pub(crate) is_behind: bool,
}

impl SharedNode {
    /// Lends the workers of a new node, and sends its first effects to the loops. Returns the
    /// mailbox of each loop.
    pub(crate) fn new(
        mut node: Node,
        effects: Vec<Effect>,
        clock: Clock,
        time: NodeTime,
    ) -> (Self, Vec<Mailbox>) {
        let desk = |worker: Worker| {
            let (mailbox, receiver) = unbounded_channel();
            let (requests_count, waiting_count) = Default::default();
            (
                Desk { requests_count, waiting_count, worker: Mutex::new(Some(worker)), mailbox },
                receiver,
            )
        };
        let (desks, mailboxes): (Vec<_>, _) = node.lend_workers().into_iter().map(desk).unzip();
        for (to, mail) in effects.into_iter().map(|effect| as_mail(&node, effect)) {
            let _ = desks[usize::from(to.0)].mailbox.send(vec![mail]);
        }
        (Self { node: RwLock::new(node), desks, clock, time, status: Mutex::default() }, mailboxes)
    }

    pub(crate) const fn loops_count(&self) -> usize {
        self.desks.len()
    }

    /// Tells all loops to end at once.
    pub(crate) fn abandon(&self) {
        for desk in &self.desks {
            let _ = desk.mailbox.send(vec![Mail::Order(LoopOrder::Abandon)]);
        }
    }

    fn desk(&self, id: WorkerId) -> &Desk {
        &self.desks[usize::from(id.0)]
    }
}

impl Desk {
    fn load(&self) -> WorkerLoad {
        let requests_count = self.requests_count.load(Relaxed);
        let waiting_count = self.waiting_count.load(Relaxed);
        WorkerLoad { requests_count, waiting_count }
    }

    fn take(&self) -> Worker {
        locked(&self.worker).take().expect(PANICKED)
    }

    fn put(&self, worker: Worker) {
        let WorkerLoad { requests_count, waiting_count } = worker.load();
        self.requests_count.store(requests_count, Relaxed);
        self.waiting_count.store(waiting_count, Relaxed);
        *locked(&self.worker) = Some(worker);
    }
}

impl<'n> NodeAccess<'n> {
    pub(crate) fn new(
        shared: &'n SharedNode,
        id: WorkerId,
        mailbox: Mailbox,
        metrics: LoopMetrics,
    ) -> Self {
        Self {
            shared,
            id,
            taken: TakenPart::Nothing,
            now: shared.clock.now(),
            mailbox,
            effects: Vec::new(),
            received: VecDeque::new(),
            letters: shared.desks.iter().map(|_| None).collect(),
            modules_due: None,
            next_iteration: NextIteration::default(),
            metrics,
            gathered_at: Instant::default(),
        }
    }

    pub(crate) const fn id(&self) -> WorkerId {
        self.id
    }

    /// Returns the time to use in this loop iteration. It is later after the node was gathered.
    pub(crate) const fn now(&self) -> Now {
        self.now
    }

    /// Returns whether effects or mail wait for this loop.
    pub(crate) fn has_work(&self) -> bool {
        !self.effects.is_empty() || !self.received.is_empty()
    }

    /// Waits for mail. The future can be dropped without a loss.
    pub(crate) async fn wait_for_mail(&mut self) {
        // The desk has a sender, so the channel never closes.
        let letter = self.mailbox.recv().await.unwrap_or_default();
        self.open(letter);
    }

    /// Takes this loop's worker.
    pub(crate) fn begin_iteration(&mut self) {
        self.metrics.iterations.inc();
        if let TakenPart::Whole(node, _) = &mut self.taken {
            self.now = read_time(self.shared, node);
            return;
        }
        let node = self.shared.node.read().expect(PANICKED);
        let mut worker = self.shared.desk(self.id).take();
        let others = self
            .shared
            .desks
            .iter()
            .enumerate()
            .filter(|(other, _)| *other != usize::from(self.id.0));
        worker.note_others(
            others.map(|(_, desk)| desk.load()).fold(WorkerLoad::default(), WorkerLoad::plus),
        );
        let now = node.peek_time(self.shared.clock.now());
        self.taken = TakenPart::Worker(node, worker);
        self.read_mail();
        match now {
            Some(now) => self.now = now,
            None => self.gather(),
        }
    }

    /// Releases the node, unless this is its only loop. Returns when the next iteration is due.
    pub(crate) fn end_iteration(&mut self) -> NextIteration {
        if let TakenPart::Whole(node, _) = &self.taken
            && self.shared.loops_count() == 1
        {
            return NextIteration { deadline: node.next_deadline(), is_behind: node.is_behind() };
        }
        self.release();
        NextIteration {
            deadline: self.next_iteration.deadline.into_iter().chain(self.modules_due).min(),
            ..self.next_iteration
        }
    }

    /// Returns the node, for the functions that work while its workers are lent.
    pub(crate) fn read(&self) -> &Node {
        match &self.taken {
            TakenPart::Worker(node, _) => node,
            TakenPart::Whole(node, _) => node,
            TakenPart::Nothing => unreachable!("the node is used only during a loop iteration"),
        }
    }

    /// Gathers the node, and calls it. `call` appends its effects to the last argument.
    pub(crate) fn whole<T>(
        &mut self,
        call: impl FnOnce(&mut Node, Now, &mut Vec<Effect>) -> T,
    ) -> T {
        self.gather();
        let TakenPart::Whole(node, _) = &mut self.taken else {
            unreachable!("the node is gathered")
        };
        let known_count = self.effects.len();
        let result = call(node, self.now, &mut self.effects);
        self.sort_effects(known_count);
        result
    }

    /// Returns the node's status, if possible without gathering the node.
    pub(crate) fn status(&mut self) -> Status {
        let mut published = locked(&self.shared.status);
        published.was_read = true;
        if let (TakenPart::Worker(..), Some((at, status))) = (&self.taken, &published.latest)
            && self.now.instant.since(*at) < STATUS_AGE_MAX
        {
            return status.clone();
        }
        drop(published);
        self.whole(|node, now, _| node.status(now.instant))
    }

    /// Passes an input to the node, or sends it to the loop of its worker.
    pub(crate) fn handle(&mut self, input: Input) {
        if let Some(to) = self.read().worker_for(&input).filter(|to| *to != self.id) {
            return self.send(to, Mail::Input(input));
        }
        let TakenPart::Worker(node, worker) = &mut self.taken else {
            return self.whole(|node, now, effects| node.handle(now, input, effects));
        };
        let known_count = self.effects.len();
        worker.handle(node, self.now, input, &mut self.effects);
        let needs_node = worker.needs_node(self.now.instant);
        self.sort_effects(known_count);
        if needs_node {
            self.gather();
        }
    }

    /// Tells this loop's worker the processor time of the last input.
    pub(crate) fn took(&mut self, time: Duration) {
        match &mut self.taken {
            TakenPart::Worker(_, worker) => worker.took(time),
            TakenPart::Whole(node, _) => node.took(self.id, time),
            TakenPart::Nothing => {}
        }
    }

    /// Returns whether this loop's worker has waiting work, and time for it in this iteration.
    pub(crate) fn may_resume(&self) -> bool {
        match &self.taken {
            TakenPart::Worker(_, worker) => worker.may_resume(self.now.instant),
            TakenPart::Whole(..) | TakenPart::Nothing => {
                self.read().may_resume(self.id, self.now.instant)
            }
        }
    }

    /// Returns whether `Input::Tick` is due. Gathers the node if the tick is not only for this
    /// loop's worker.
    pub(crate) fn is_tick_due(&mut self) -> bool {
        let now = self.now.instant;
        let is_due = |deadline: Option<Instant>| deadline.is_some_and(|at| at <= now);
        if self.modules_due.take_if(|at| *at <= now).is_some()
            && is_due(self.read().modules_deadline())
        {
            self.gather();
        }
        match &self.taken {
            TakenPart::Worker(_, worker) => is_due(worker.next_deadline()),
            TakenPart::Whole(..) | TakenPart::Nothing => is_due(self.read().next_deadline()),
        }
    }

    /// Returns the pressure of one of this loop's cells.
    pub(crate) fn storage_pressure(&self, cell: CellId) -> f32 {
        match &self.taken {
            TakenPart::Worker(node, worker) => worker.storage_pressure(node, cell),
            TakenPart::Whole(..) | TakenPart::Nothing => self.read().storage_pressure(cell),
        }
    }

    /// Sends mail to another loop, at the end of this iteration at the latest.
    pub(crate) fn send(&mut self, to: WorkerId, mail: Mail) {
        self.letters[usize::from(to.0)].get_or_insert_default().push(mail);
    }

    /// Sends mail to all other loops.
    pub(crate) fn tell_others(&mut self, mail: impl Fn() -> Mail) {
        let own = self.id;
        let others =
            (0..=u8::MAX).map(WorkerId).take(self.letters.len()).filter(|other| *other != own);
        for other in others {
            self.send(other, mail());
        }
    }

    /// Takes the whole node, unless this loop has it.
    pub(crate) fn gather(&mut self) {
        if matches!(self.taken, TakenPart::Whole(..)) {
            return;
        }
        self.release();
        self.gathered_at = self.shared.clock.now().instant;
        let mut node = self.shared.node.write().expect(PANICKED);
        self.read_mail();
        self.now = read_time(self.shared, &mut node);

        let workers: Vec<Worker> = self.shared.desks.iter().map(Desk::take).collect();
        let deadlines = workers.iter().map(Worker::next_deadline).collect();
        let known_count = self.effects.len();
        node.take_back(self.now, workers, &mut self.effects);
        self.taken = TakenPart::Whole(node, deadlines);
        self.sort_effects(known_count);
    }

    fn release(&mut self) {
        match std::mem::replace(&mut self.taken, TakenPart::Nothing) {
            TakenPart::Nothing => {}
            TakenPart::Worker(_node, worker) => {
                self.put(worker, None);
                self.send_letters();
            }
            TakenPart::Whole(mut node, deadlines) => {
                self.modules_due = node.modules_deadline();
                let now = self.now.instant;
                let mut published = locked(&self.shared.status);
                published.latest =
                    std::mem::take(&mut published.was_read).then(|| (now, node.status(now)));
                for (worker, before) in node.lend_workers().into_iter().zip(deadlines) {
                    self.put(worker, before);
                }
                self.send_letters();
                self.metrics
                    .gathered_seconds
                    .inc_by(self.shared.clock.now().instant.since(self.gathered_at).as_secs_f64());
            }
        }
    }

    /// Puts a worker on its desk. Its loop is woken if it needs an iteration sooner than `before`.
    fn put(&mut self, worker: Worker, before: Option<Instant>) {
        let next_iteration =
            NextIteration { deadline: worker.next_deadline(), is_behind: worker.is_behind() };
        if worker.id() == self.id {
            self.next_iteration = next_iteration;
        } else if next_iteration.is_behind
            || next_iteration.deadline.is_some_and(|at| before.is_none_or(|before| at < before))
        {
            self.letters[usize::from(worker.id().0)].get_or_insert_default();
        }
        self.shared.desk(worker.id()).put(worker);
    }

    /// Moves the effects behind the first `known_count` into letters, unless they are for this
    /// loop.
    fn sort_effects(&mut self, known_count: usize) {
        if self.shared.loops_count() == 1 || self.effects.len() == known_count {
            return;
        }
        for effect in self.effects.split_off(known_count) {
            let (to, mail) = as_mail(self.read(), effect);
            if to == self.id { self.open([mail]) } else { self.send(to, mail) }
        }
    }

    fn send_letters(&mut self) {
        for (desk, letter) in self.shared.desks.iter().zip(&mut self.letters) {
            if let Some(letter) = letter.take() {
                self.metrics.mail.inc_by(letter.len() as u64);
                self.metrics.letters.inc();
                // A loop that has ended needs no mail.
                let _ = desk.mailbox.send(letter);
            }
        }
    }

    fn read_mail(&mut self) {
        while let Ok(letter) = self.mailbox.try_recv() {
            self.open(letter);
        }
    }

    fn open(&mut self, letter: impl IntoIterator<Item = Mail>) {
        for mail in letter {
            if let Mail::Effect(effect) = mail {
                self.effects.push(effect)
            } else {
                self.received.push_back(mail)
            }
        }
    }
}

fn as_mail(node: &Node, effect: Effect) -> (WorkerId, Mail) {
    match node.address(effect) {
        Addressed::Effect(to, effect) => (to, Mail::Effect(effect)),
        Addressed::Input(to, input) => (to, Mail::Input(input)),
    }
}

/// Passes a reading of the clocks to the node, and returns the time to use.
fn read_time(shared: &SharedNode, node: &mut Node) -> Now {
    let read = shared.clock.now();
    let used = node.on_time(read);
    shared.time.correct(read.wall, used.wall);
    used
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect(PANICKED)
}

/// How long a published status is used. Between gatherings, only its figures of the stores change.
const STATUS_AGE_MAX: Duration = Duration::from_millis(100);
const PANICKED: &str = "no other event loop has panicked";
