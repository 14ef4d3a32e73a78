//! The CPU queue: shares the time of the event loop among tenants.
//!
//! Work runs when it arrives, as long as nothing waits and the loop iteration has time left.
//! Otherwise it stays in the `Backlog` of its module, and its tenant gets a *ticket* for that
//! module in a fair queue. A ticket is good for one `Quantum`: one input of the node, with about a
//! millisecond of work. The host measures every input, and the tenant is charged that time
//! afterwards.
//!
//! An input cannot be interrupted, and one with a very large object takes much longer. After such
//! an input the queue is *cautious* for a while: all work is queued, and a quantum is a single
//! item.
//!
//! A *loop iteration* is everything that the host passes in with the same `now`. Its messages leave
//! at its end.
//!
//! Units: nanoseconds. Source: docs/design/admission.md#cpu.
//!
//! Invariant: an iteration that has done nothing else serves a ticket, so the loop is never idle
//! while work waits.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use shoal_protocol::error::Resource;
use shoal_protocol::id::Tenant;
use shoal_protocol::time::Instant;
use shoal_storage::invariants::{Violation, ensure};

use super::{FairQueue, Meter, Used};

/// The tickets of the event loop. `S` names a module in which work can wait.
#[derive(Debug)]
pub(crate) struct CpuQueue<S> {
    tickets: FairQueue<S>,
    iteration: Iteration,
    /// Until when a long input is recent, so that more are likely. Meanwhile all work is queued,
    /// and runs item by item.
    cautious_until: Instant,
    /// The last ticket, with the time of its iteration.
    served: Option<(Instant, Tenant, S)>,
    /// Whether the current input has a quantum.
    has_quantum: bool,
    meter: Meter,
}

#[derive(Debug, Default)]
struct Iteration {
    now: Instant,
    /// The time of its inputs that had a quantum.
    spent: Duration,
    /// The waiting requests that it has started.
    started_count: usize,
    /// The tenant that it has worked for last, and whether there were others.
    last: Option<Tenant>,
    has_several: bool,
}

impl<S: Copy + PartialEq> CpuQueue<S> {
    pub(crate) fn new(meter: Meter) -> Self {
        Self {
            meter,
            tickets: FairQueue::new(),
            iteration: Iteration::default(),
            cautious_until: Instant(0),
            served: None,
            has_quantum: false,
        }
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.tickets.is_empty()
    }

    /// Begins an input, and returns its quantum in bytes: 0 if its work must be queued.
    pub(crate) fn begin(&mut self, now: Instant, may_bypass: bool) -> usize {
        if self.iteration.now != now {
            self.iteration = Iteration { now, ..Iteration::default() };
        }
        self.has_quantum = may_bypass
            && self.is_empty()
            && self.iteration.spent < SLICE
            && now >= self.cautious_until;
        if self.has_quantum { QUANTUM_BYTES } else { 0 }
    }

    /// Issues the tickets that a module has asked for.
    pub(crate) fn push_waiting(&mut self, quantum: &mut Quantum, source: S) {
        while let Some(tenant) = quantum.waiting.pop() {
            self.push(tenant, source);
        }
    }

    fn push(&mut self, tenant: Tenant, source: S) {
        if !self.has(tenant, source) {
            self.meter.delayed(tenant, Resource::Cpu);
            self.tickets.push(tenant, source);
        }
    }

    /// Returns whether this iteration serves another ticket.
    pub(crate) fn may_pop(&self, now: Instant) -> bool {
        let Some((next, _)) = self.tickets.peek() else { return false };
        let Iteration { spent, started_count, last, has_several, .. } = self.iteration;
        // Messages leave at the end of an iteration. A tenant with much debt probably has another
        // long input next, which would hold back the messages of the tenants that were just served.
        let holds_back = || {
            (has_several || last.is_some_and(|last| last != next))
                && now < self.cautious_until
                && Duration::from_nanos(self.tickets.debt(next)) >= SLICE
        };
        let is_new_iteration = self.iteration.now != now;
        is_new_iteration || (spent < SLICE && started_count < STARTS_MAX && !holds_back())
    }

    /// Gives the current input to the next ticket. Returns that with its quantum in bytes.
    pub(crate) fn pop(&mut self) -> Option<(Tenant, S, usize)> {
        // A tenant can have tickets for several modules. While items run singly, it stays with the
        // same module within an iteration. Otherwise each cheap item of that module would wait for
        // a long one of another.
        let now = self.iteration.now;
        let (next, _) = self.tickets.peek()?;
        let kept = self
            .served
            .filter(|(at, tenant, _)| (*at, *tenant) == (now, next) && now < self.cautious_until);
        let kept =
            kept.and_then(|(.., source)| self.tickets.remove(next, |ticket| *ticket == source));
        let (tenant, source) = kept.map(|source| (next, source)).or_else(|| self.tickets.pop())?;
        self.served = Some((now, tenant, source));
        self.has_quantum = true;
        Some((tenant, source, if now < self.cautious_until { 1 } else { QUANTUM_BYTES }))
    }

    /// Counts waiting requests that the current input has started.
    pub(crate) const fn started(&mut self, count: usize) {
        self.iteration.started_count += count;
    }

    /// Charges the `time` of the last input to the tenant of its work. An input for several
    /// tenants, such as a read of several rows, is divided by bytes.
    pub(crate) fn took(&mut self, time: Duration, quantum: &mut Quantum) {
        if std::mem::take(&mut self.has_quantum) {
            self.iteration.spent += time;
        }
        let nanos = u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        let all_bytes: usize = quantum.spent.iter().map(|(_, bytes)| bytes).sum();

        for (tenant, bytes) in quantum.spent.drain(..) {
            let part = nanos.saturating_mul(bytes as u64) / all_bytes as u64;
            self.meter.add(tenant, Used::CpuNanos, part);
            self.iteration.has_several |=
                self.iteration.last.replace(tenant).is_some_and(|last| last != tenant);
            if time >= SLICE {
                self.cautious_until =
                    self.cautious_until.max(self.iteration.now + 2 * time + SLICE);
            }

            // Short work on an idle node causes no debt.
            if time >= SLICE || !self.is_empty() {
                self.tickets.charge(tenant, part);
            }
        }
    }

    /// Checks the queue, and that it knows of all the `waiting` work.
    pub(crate) fn check_invariants(
        &self,
        mut waiting: impl Iterator<Item = (Tenant, S)>,
    ) -> Result<(), Violation> {
        self.tickets.check_invariants()?;
        ensure(
            "waiting work has a ticket",
            waiting.all(|(tenant, source)| self.has(tenant, source)),
        )
    }

    fn has(&self, tenant: Tenant, source: S) -> bool {
        self.tickets.items_of(tenant).any(|ticket| *ticket == source)
    }
}

/// The work that a module may do in the current input, and has done. A core cannot read a clock, so
/// it counts the bytes that it decodes. They only end the input: tenants are charged its measured
/// time.
#[derive(Debug)]
pub(crate) struct Quantum {
    left_bytes: usize,
    spent: Vec<(Tenant, usize)>,
    /// The tenants that need a ticket for the module.
    pub(crate) waiting: Vec<Tenant>,
}

impl Quantum {
    /// Creates a quantum without an end, for a module that no event loop runs.
    pub(crate) const fn new() -> Self {
        Self { left_bytes: usize::MAX, spent: Vec::new(), waiting: Vec::new() }
    }

    pub(crate) fn begin(&mut self, bytes: usize) {
        self.left_bytes = bytes;
        self.spent.clear();
    }

    /// Returns whether another item may run. The last one can exceed the quantum.
    pub(crate) const fn has_time(&self) -> bool {
        self.left_bytes > 0
    }

    /// Counts an item that has worked on `bytes`.
    pub(crate) fn spend(&mut self, tenant: Tenant, bytes: usize) {
        let bytes = ITEM_BYTES + bytes;
        self.left_bytes = self.left_bytes.saturating_sub(bytes);
        match self.spent.last_mut() {
            Some((last, sum)) if *last == tenant => *sum += bytes,
            Some(_) | None => self.spent.push((tenant, bytes)),
        }
    }

    /// Asks for a ticket.
    pub(crate) fn wait(&mut self, tenant: Tenant) {
        if self.waiting.last() != Some(&tenant) {
            self.waiting.push(tenant);
        }
    }

    /// Takes over the work that another module has done in the same input.
    pub(crate) fn absorb(&mut self, other: &mut Self) {
        while let Some((tenant, bytes)) = other.spent.pop() {
            self.spend(tenant, bytes - ITEM_BYTES);
        }
    }
}

/// The items of a module that wait for the tickets of their tenants, in order of arrival.
#[derive(Debug)]
pub(crate) struct Backlog<T> {
    queues: BTreeMap<Tenant, VecDeque<T>>,
    len: usize,
}

impl<T> Backlog<T> {
    pub(crate) const fn new() -> Self {
        Self { queues: BTreeMap::new(), len: 0 }
    }

    pub(crate) const fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn push(&mut self, tenant: Tenant, item: T, quantum: &mut Quantum) {
        let queue = self.queues.entry(tenant).or_default();
        if queue.is_empty() {
            quantum.wait(tenant);
        }
        queue.push_back(item);
        self.len += 1;
    }

    /// Puts an item before the others of its tenant, if there are any.
    pub(crate) fn interpose(&mut self, tenant: Tenant, item: T) {
        if let Some(queue) = self.queues.get_mut(&tenant) {
            queue.push_front(item);
            self.len += 1;
        }
    }

    /// Removes the first item of a tenant, or asks for another ticket if the quantum has ended.
    /// Call it until it returns `None`, because only that last call asks for the ticket for the
    /// items that are left.
    pub(crate) fn pop(&mut self, tenant: Tenant, quantum: &mut Quantum) -> Option<T> {
        let queue = self.queues.get_mut(&tenant)?;
        if !quantum.has_time() {
            quantum.wait(tenant);
            return None;
        }
        self.len -= 1;
        if queue.len() > 1 { queue.pop_front() } else { self.queues.remove(&tenant)?.pop_front() }
    }

    pub(crate) fn extract_if(&mut self, is_taken: impl Fn(&T) -> bool) -> Vec<(Tenant, T)> {
        let mut taken = Vec::new();
        self.queues.retain(|tenant, queue| {
            if queue.iter().any(&is_taken) {
                let mut all = Vec::from(std::mem::take(queue));
                taken.extend(all.extract_if(.., |item| is_taken(item)).map(|item| (*tenant, item)));
                *queue = all.into();
            }
            !queue.is_empty()
        });
        self.len -= taken.len();
        taken
    }

    pub(crate) fn tenants(&self) -> impl Iterator<Item = Tenant> {
        self.queues.keys().copied()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &T> {
        self.queues.values().flatten()
    }
}

/// The time after which a loop iteration begins no more work. The node reads no new requests during
/// an iteration, and a request passes several iterations on several nodes. So a longer time adds
/// latency, and a shorter one costs more iterations.
const SLICE: Duration = Duration::from_millis(1);
/// The starts after which an iteration ends: a little less than one quantum has. A start takes
/// little time, but the responses that follow it are not queued, and thousands of them would arrive
/// in one iteration.
const STARTS_MAX: usize = 24;
/// The work of one input, in bytes of encoded deltas. Maps of counters of this size take about a
/// `SLICE`.
pub(crate) const QUANTUM_BYTES: usize = 32 << 10;
/// What every item counts beside its content.
const ITEM_BYTES: usize = QUANTUM_BYTES / 256;

#[cfg(test)]
impl Quantum {
    pub(crate) fn spent(&self) -> &[(Tenant, usize)] {
        &self.spent
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOG: Tenant = Tenant::of(11);
    const LIGHT: Tenant = Tenant::of(12);

    fn charge(queue: &mut CpuQueue<()>, tenant: Tenant, time: Duration) {
        let mut quantum = Quantum::new();
        quantum.spend(tenant, 0);
        queue.took(time, &mut quantum);
    }

    #[test]
    fn work_bypasses_an_empty_queue_until_the_iteration_has_used_its_time() {
        let mut queue = CpuQueue::new(Meter::default());
        for _ in 0..10 {
            assert_eq!(queue.begin(Instant(1), true), QUANTUM_BYTES);
            charge(&mut queue, HOG, SLICE / 10);
        }
        assert_eq!([1, 2].map(|now| queue.begin(Instant(now), true)), [0, QUANTUM_BYTES]);
        queue.push(HOG, ());
        assert_eq!(queue.begin(Instant(3), true), 0);
    }

    #[test]
    fn after_a_long_input_items_run_singly_and_the_messages_of_others_leave_first() {
        let mut queue = CpuQueue::new(Meter::default());
        queue.begin(Instant(0), true);
        charge(&mut queue, HOG, 20 * SLICE);

        let now = Instant(0) + 20 * SLICE;
        assert_eq!(queue.begin(now, true), 0);
        queue.push(HOG, ());
        charge(&mut queue, HOG, SLICE / 1_000);
        queue.push(LIGHT, ());
        assert_eq!(queue.pop(), Some((LIGHT, (), 1)));
        charge(&mut queue, LIGHT, SLICE / 10);
        assert!(!queue.may_pop(now) && queue.may_pop(now + SLICE / 10));
    }

    #[test]
    fn a_module_whose_items_run_singly_keeps_its_turn_for_an_iteration() {
        let mut queue = CpuQueue { cautious_until: Instant(9), ..CpuQueue::new(Meter::default()) };
        let sources = [1, 1, 1, 2, 3].map(|now| {
            for source in "ab".chars() {
                queue.push(HOG, source);
            }
            queue.begin(Instant(now), true);
            queue.pop().unwrap().1
        });
        assert_eq!(String::from_iter(sources), "aaaba");
    }

    #[test]
    fn an_input_for_several_tenants_is_divided_and_one_for_none_is_free() {
        let mut queue = CpuQueue::<()>::new(Meter::default());
        let mut quantum = Quantum::new();
        queue.push(Tenant::BACKGROUND, ());
        quantum.spend(HOG, 2 * ITEM_BYTES);
        quantum.spend(LIGHT, 0);
        for _ in 0..2 {
            queue.took(4 * SLICE, &mut quantum);
        }
        assert_eq!(
            [HOG, LIGHT].map(|tenant| Duration::from_nanos(queue.tickets.debt(tenant))),
            [3 * SLICE, SLICE]
        );
    }
}
