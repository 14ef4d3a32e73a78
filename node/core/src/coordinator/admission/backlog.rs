//! Fair queuing: starts requests in a fair order when clients send more than the node can start at once.
//!
//! Shape: an *iteration* is everything that the node handles at one `now`, which is one round of the host's event
//! loop. Requests start at once until they have used up the iteration. The others wait here, and each later iteration
//! takes one request from every client, over and over. So a client that sends little waits for one iteration at
//! most, however much the others send.
//! If an input keeps the event loop busy for long, iterations get short. Requests of a client that is throttled
//! (`crate::admission::Throttles`) wait until its throttle has ended.
//! Invariants: requests of one client start in the order in which they came. A tick that comes `SWEEP_EVERY` after the
//! deadline of a request leaves that request nowhere in a queue.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::time::Duration;

use shoal_protocol::client::{DataRequest, ScanScope};
use shoal_protocol::id::Tenant;
use shoal_protocol::time::Instant;
use shoal_storage::invariants::{Violation, ensure, ensure_count};

use crate::admission::Audit;
use crate::admission::LONG_INPUT;
use crate::coordinator::{Call, ReplySlot};

/// A request that waits in the backlog.
#[derive(Debug)]
pub(crate) struct PendingCall<T> {
    pub(crate) reply: ReplySlot<T>,
    pub(crate) call: Call,
}

/// The waiting requests, by the client's tenant.
#[derive(Debug)]
pub(crate) struct Backlog<T> {
    queues: BTreeMap<Tenant, VecDeque<PendingCall<T>>>,
    /// The clients that are throttled, each with the end of its throttle and its waiting requests.
    throttled: BTreeMap<Tenant, (Instant, VecDeque<PendingCall<T>>)>,
    /// Number of requests in `queues`.
    count: usize,
    /// The client whose request started last.
    last: Option<Tenant>,
    /// The `now` of the current loop iteration.
    iteration: Instant,
    /// The cost of the requests that this loop iteration has started.
    spent: usize,
    /// The cost of the requests that a loop iteration may start.
    iteration_cost_max: usize,
    /// When expired requests were last removed.
    swept_at: Instant,
}

impl<T: Copy> Backlog<T> {
    pub(crate) fn new() -> Self {
        Self {
            queues: BTreeMap::new(),
            throttled: BTreeMap::new(),
            count: 0,
            last: None,
            iteration: Instant(0),
            spent: 0,
            iteration_cost_max: ITERATION_COST,
            swept_at: Instant(0),
        }
    }

    /// Returns the number of waiting requests.
    pub(crate) fn len(&self) -> usize {
        self.count + self.throttled.values().map(|(_, queue)| queue.len()).sum::<usize>()
    }

    /// Returns whether a request waits for the next loop iteration. Requests of throttled clients wait for longer.
    pub(crate) const fn is_behind(&self) -> bool {
        self.count > 0
    }

    /// Returns whether a new request may start at once. If so, its cost is counted.
    pub(crate) fn admits(&mut self, now: Instant, call: &Call) -> bool {
        let admits = self.count == 0 && self.has_time(now) && !self.throttled.contains_key(&call.account.tenant());
        if admits {
            self.started(call);
        }
        admits
    }

    pub(crate) fn push(&mut self, late: PendingCall<T>) {
        late.call.account.began();
        let tenant = late.call.account.tenant();
        if let Some((_, queue)) = self.throttled.get_mut(&tenant) {
            queue.push_back(late);
        } else {
            self.queues.entry(tenant).or_default().push_back(late);
            self.count += 1;
        }
    }

    /// Removes and returns the request that starts next; `None` if this loop iteration is used up.
    pub(crate) fn pop(&mut self, now: Instant) -> Option<PendingCall<T>> {
        self.end_throttles(now);
        if self.count == 0 || !self.has_time(now) {
            return None;
        }
        let last = self.last.map_or(Bound::Unbounded, Bound::Excluded);
        let next = self.queues.range((last, Bound::Unbounded)).next().or_else(|| self.queues.first_key_value())?;
        let tenant = *next.0;
        let queue = self.queues.get_mut(&tenant)?;
        let late = queue.pop_front()?;
        if queue.is_empty() {
            self.queues.remove(&tenant);
        }
        self.count -= 1;
        // A request past its deadline costs nothing, because it is only refused.
        if late.call.deadline > now {
            self.started(&late.call);
        }
        late.call.account.ended();
        Some(late)
    }

    /// Adapts the loop iterations to the time that the last input has taken.
    pub(crate) fn took(&mut self, time: Duration) {
        self.iteration_cost_max = if time < LONG_INPUT { (2 * self.iteration_cost_max).min(ITERATION_COST) } else { 1 };
    }

    pub(crate) fn throttle(&mut self, tenant: Tenant, until: Instant) {
        let queue = self.queues.remove(&tenant).unwrap_or_default();
        self.count -= queue.len();
        let throttle = self.throttled.entry(tenant).or_default();
        throttle.0 = until;
        throttle.1.extend(queue);
    }

    /// Returns the end of a client's throttle; a time in the past if it has none.
    pub(crate) fn throttled_until(&self, tenant: Tenant) -> Instant {
        self.throttled.get(&tenant).map_or(Instant(0), |(until, _)| *until)
    }

    /// Drops the requests of callers that have gone.
    pub(crate) fn forget(&mut self, is_gone: impl Fn(T) -> bool) {
        self.take_if(|late| is_gone(late.reply.caller));
    }

    /// Removes and returns the requests that are past their deadline, unless that was done a moment ago.
    pub(crate) fn sweep(&mut self, now: Instant) -> Vec<PendingCall<T>> {
        if now < self.swept_at + SWEEP_EVERY {
            return Vec::new();
        }
        self.swept_at = now;
        self.take_if(|late| late.call.deadline <= now)
    }

    fn take_if(&mut self, is_taken: impl Fn(&PendingCall<T>) -> bool) -> Vec<PendingCall<T>> {
        let mut taken = Vec::new();
        for queue in self.queues.values_mut().chain(self.throttled.values_mut().map(|(_, queue)| queue)) {
            if queue.iter().any(&is_taken) {
                let mut all = Vec::from(std::mem::take(queue));
                taken.extend(all.extract_if(.., |late| is_taken(late)));
                *queue = all.into();
            }
        }
        taken.iter().for_each(|late| late.call.account.ended());
        self.queues.retain(|_, queue| !queue.is_empty());
        self.count = self.queues.values().map(VecDeque::len).sum();
        taken
    }

    /// Returns when the next waiting request can start.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let next_iteration = (self.count > 0).then(|| self.iteration + Duration::from_micros(1));
        let ends = self.throttled.values().filter(|(_, queue)| !queue.is_empty()).map(|(until, _)| *until);
        ends.chain(next_iteration).min()
    }

    /// Counts the cost of a request that starts now.
    fn started(&mut self, call: &Call) {
        self.spent += cost(&call.request);
        self.last = Some(call.account.tenant());
    }

    fn end_throttles(&mut self, now: Instant) {
        for (tenant, (_, queue)) in self.throttled.extract_if(.., |_, (until, _)| *until <= now) {
            self.count += queue.len();
            if !queue.is_empty() {
                self.queues.insert(tenant, queue);
            }
        }
    }

    /// Returns whether the loop iteration has time for another request. A new `now` begins a new iteration.
    fn has_time(&mut self, now: Instant) -> bool {
        if std::mem::replace(&mut self.iteration, now) != now {
            self.spent = 0;
        }
        self.spent < self.iteration_cost_max
    }

    pub(crate) fn audit(&self, audit: &mut Audit) {
        for late in self.queues.values().chain(self.throttled.values().map(|(_, queue)| queue)).flatten() {
            audit.add_reservation(&late.reply.reservation);
            audit.add_request(&late.call.account);
        }
    }

    pub(crate) fn check_invariants(&self) -> Result<(), Violation> {
        ensure_count("requests of the backlog", self.count, self.queues.values().map(VecDeque::len).sum())?;
        let is_ready =
            self.queues.iter().all(|(tenant, queue)| !queue.is_empty() && !self.throttled.contains_key(tenant));
        ensure("each queue of the backlog can start a request", is_ready)
    }
}

/// Returns the cost of starting a request: 1 for a small one.
fn cost(request: &DataRequest) -> usize {
    let asks_all_partitions = request.scan().is_some_and(|scan| scan.scope == ScanScope::Keyspace);
    if asks_all_partitions { ITERATION_COST } else { 1 + decoded_bytes(request) / DELTA_BYTES_PER_COST }
}

/// Returns the length of a delta that takes as long to check as the request.
pub(crate) fn decoded_bytes(request: &DataRequest) -> usize {
    let divisor = if matches!(request, DataRequest::Write(_)) { 1 } else { BYTES_PER_COST / DELTA_BYTES_PER_COST };
    request.written_bytes() / divisor + request.context_bytes()
}

/// Least time between two searches for expired requests. A search of ten thousand requests takes far less.
pub(crate) const SWEEP_EVERY: Duration = Duration::from_millis(10);
/// Cost of the requests that one loop iteration may start. They take about a millisecond, measured with gets and small
/// puts. An iteration must be short, because a request waits for several iterations of several nodes.
const ITERATION_COST: usize = 32;
/// Bytes of a value that cost as much as a small request. Guess: half of what was measured, because replicas
/// read them, too.
const BYTES_PER_COST: usize = 16 << 10;
/// The same for a delta or a context, which may consist of many small parts. Measured with maps of counters.
const DELTA_BYTES_PER_COST: usize = 1 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_corrupt_backlog_is_reported() {
        let broken = |corrupt: fn(&mut Backlog<u8>)| {
            let mut backlog = Backlog::new();
            assert_eq!(backlog.check_invariants(), Ok(()));
            corrupt(&mut backlog);
            backlog.check_invariants().unwrap_err().invariant
        };
        assert_eq!(broken(|backlog| backlog.count += 1), "requests of the backlog");
        assert_eq!(
            broken(|backlog| _ = backlog.queues.insert(Tenant::of(1), VecDeque::new())),
            "each queue of the backlog can start a request"
        );
    }
}
