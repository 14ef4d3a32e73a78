//! Throttling of costly clients: a tenant whose requests are costly is throttled while others use the node.
//!
//! Shape: the node reports each request and the processor time of each input. During a throttle the coordinator starts
//! no request of the tenant, and those that other nodes send for it wait here. After the throttle one of them is
//! served in each iteration of the event loop, so that the next throttle can begin in between.
//! During an iteration the node hears no other client. So the rest of a very long iteration is a throttle, too.
//! Source: docs/decisions/0043. Invariant: a tenant that is alone on the node is throttled only until the next
//! iteration.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use shoal_protocol::id::Tenant;
use shoal_protocol::time::Instant;

use super::admits;

/// The tenants that are throttled. `T` is a request of another node.
#[derive(Debug)]
pub(crate) struct Throttles<T> {
    throttled: BTreeMap<Tenant, Throttle<T>>,
    /// Number of waiting requests.
    count: usize,
    /// The tenant that sent the last request.
    last: Option<Tenant>,
    /// When two tenants last sent requests one after the other.
    shared_at: Option<Instant>,
    /// When `pop` last returned a request to serve.
    served_at: Instant,
    /// The `now` of the current loop iteration, and the time of its inputs that were not short.
    iteration: (Instant, Duration),
}

#[derive(Debug)]
struct Throttle<T> {
    until: Instant,
    /// Requests of other nodes, each with the time of its arrival.
    waiting: VecDeque<(Instant, T)>,
}

/// The processor time of one input.
#[derive(Clone, Copy, Debug)]
pub(crate) struct InputTime {
    pub(crate) time: Duration,
    pub(crate) tenant: Tenant,
    /// Whether a replica has worked on a large object or delta for the tenant. If not, the time may have been spent
    /// on many small requests of others.
    pub(crate) is_heavy: bool,
}

impl<T> Throttles<T> {
    pub(crate) const fn new() -> Self {
        let iteration = (Instant(0), Duration::ZERO);
        Self { throttled: BTreeMap::new(), count: 0, last: None, shared_at: None, served_at: Instant(0), iteration }
    }

    /// Notes a request of a tenant, from its own connection or through another node.
    pub(crate) fn note_request(&mut self, now: Instant, tenant: Tenant) {
        if self.last.replace(tenant).is_some_and(|last| last != tenant) {
            self.shared_at = Some(now);
        }
    }

    /// Returns whether several tenants use the node.
    pub(crate) fn is_shared(&self, now: Instant) -> bool {
        self.shared_at.is_some_and(|at| now.since(at) < SHARED_FOR)
    }

    /// Takes the time of the input that began at `now`. Returns the end of its tenant's throttle, if it must be
    /// throttled.
    pub(crate) fn took(&mut self, now: Instant, input: InputTime) -> Option<Instant> {
        let InputTime { time, tenant, is_heavy } = input;
        if time < NOTICED_INPUT {
            return None;
        }
        let iteration_time = if self.iteration.0 == now { self.iteration.1 + time } else { time };
        self.iteration = (now, iteration_time);

        let factor = match self.is_shared(now) {
            true if time >= LONG_INPUT => LONG_FACTOR,
            true if is_heavy => 1,
            _ if iteration_time >= ITERATION_MAX => 0,
            _ => return None,
        };
        let end = now + time;
        self.throttled.retain(|_, throttle| throttle.until > now || !throttle.waiting.is_empty());
        let throttle = self.throttled.entry(tenant).or_insert(Throttle { until: end, waiting: VecDeque::new() });
        throttle.until = (throttle.until.max(end) + time * factor).min(end + THROTTLE_MAX);
        Some(throttle.until)
    }

    /// Returns whether a tenant is throttled now.
    pub(crate) fn is_throttled(&self, now: Instant, tenant: Tenant) -> bool {
        self.throttled.get(&tenant).is_some_and(|throttle| throttle.until > now)
    }

    /// Lets a request of a throttled tenant wait.
    ///
    /// # Errors
    /// Too many requests wait. The request is returned.
    pub(crate) fn push(&mut self, now: Instant, tenant: Tenant, request: T) -> Result<(), T> {
        match self.throttled.get_mut(&tenant) {
            Some(throttle) if admits(WAITING_COUNT_MAX, self.count, throttle.waiting.len(), 1) => {
                self.count += 1;
                throttle.waiting.push_back((now, request));
                Ok(())
            }
            Some(_) | None => Err(request),
        }
    }

    /// Removes and returns the request to serve in this loop iteration, with the time that it has waited.
    pub(crate) fn pop(&mut self, now: Instant) -> Option<(Duration, T)> {
        let ended =
            self.throttled.values_mut().filter(|throttle| throttle.until <= now && !throttle.waiting.is_empty());
        let throttle = ended.min_by_key(|throttle| throttle.until).filter(|_| self.served_at < now)?;
        let (arrived, request) = throttle.waiting.pop_front()?;
        (throttle.until, self.served_at) = (now, now);
        self.count -= 1;
        Some((now.since(arrived), request))
    }

    /// Removes and returns a request that has waited too long. It takes capacity on its link, which others need.
    pub(crate) fn pop_overdue(&mut self, now: Instant) -> Option<T> {
        let is_overdue = |(arrived, _): &mut (Instant, T)| now.since(*arrived) >= WAIT_MAX;
        let (_, request) =
            self.throttled.values_mut().find_map(|throttle| throttle.waiting.pop_front_if(is_overdue))?;
        self.count -= 1;
        Some(request)
    }

    /// Returns whether a request waits only for the next loop iteration.
    pub(crate) fn is_behind(&self) -> bool {
        self.count > 0
            && self.throttled.values().any(|throttle| throttle.until <= self.served_at && !throttle.waiting.is_empty())
    }

    /// Returns when `pop` and `pop_overdue` must be called next.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let due = |throttle: &Throttle<T>| Some(throttle.until.min(throttle.waiting.front()?.0 + WAIT_MAX));
        let next_iteration = self.served_at + Duration::from_micros(1);
        self.throttled.values().filter_map(due).min().map(|at| at.max(next_iteration))
    }
}

/// Time of the event loop that counts as long. A small request takes a fiftieth of it.
pub(crate) const LONG_INPUT: Duration = Duration::from_millis(2);
/// Length of the throttle after a long input, compared with that input. The other replicas spend as much time on the
/// tenant's requests, and it can send them through every node.
const LONG_FACTOR: u32 = 8;
/// From this time on, work on a large object is followed by a throttle of the same length. Guess: five small requests.
const NOTICED_INPUT: Duration = Duration::from_micros(200);
/// Time after which a loop iteration takes no further costly input. Guess: far less than a member waits for a response
/// to its probe.
const ITERATION_MAX: Duration = Duration::from_millis(50);
/// Longest throttle. It is shorter than the usual deadline of a request.
const THROTTLE_MAX: Duration = Duration::from_millis(1_500);
/// Longest time that another node's request waits: the longest throttle, and some time for the requests before it.
const WAIT_MAX: Duration = Duration::from_secs(2);
/// How long a node counts as shared after requests of two tenants.
const SHARED_FOR: Duration = Duration::from_secs(1);
/// Most requests of other nodes that wait. A batch fits, and they take a small part of a link's places.
const WAITING_COUNT_MAX: usize = 2_048;

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Instant = Instant(1_000_000);
    const HOG: Tenant = Tenant::of(1);

    fn shared() -> Throttles<u32> {
        let mut throttles = Throttles::new();
        [Tenant::of(2), HOG].into_iter().for_each(|tenant| throttles.note_request(NOW, tenant));
        throttles
    }

    const fn input(micros: u64, is_heavy: bool) -> InputTime {
        InputTime { time: Duration::from_micros(micros), tenant: HOG, is_heavy }
    }

    #[test]
    fn a_principal_that_is_alone_is_throttled_for_the_rest_of_a_very_long_iteration() {
        for micros in [250, 10_000] {
            let mut throttles = Throttles::<u32>::new();
            let served_count = (0..1_000).take_while(|_| throttles.took(NOW, input(micros, false)).is_none()).count();
            assert_eq!(Duration::from_micros(micros) * (served_count as u32 + 1), ITERATION_MAX);
            assert!(throttles.is_throttled(NOW, HOG) && !throttles.is_throttled(NOW + ITERATION_MAX, HOG));
            assert_eq!(throttles.took(NOW + ITERATION_MAX, input(micros, false)), None);
        }
    }

    #[test]
    fn a_principal_is_throttled_only_while_others_use_the_node() {
        let mut alone = Throttles::<u32>::new();
        (0..2).for_each(|_| alone.note_request(NOW, HOG));
        assert_eq!(alone.took(NOW, input(20_000, true)), None);
        assert!(shared().took(NOW, input(20_000, true)).is_some());
        assert_eq!(shared().took(NOW + SHARED_FOR, input(20_000, true)), None);
    }

    #[test]
    fn a_small_input_causes_throttling_only_with_a_large_object() {
        assert_eq!(shared().took(NOW, input(1_900, false)), None);
        assert_eq!(shared().took(NOW, input(1_900, true)), Some(NOW + Duration::from_micros(3_800)));
        assert_eq!(shared().took(NOW, input(50, true)), None);
    }

    #[test]
    fn the_throttles_for_several_costly_inputs_add_up() {
        let mut throttles = shared();
        let ends = [0; 3].map(|_| throttles.took(NOW, input(5_000, false)).unwrap().since(NOW));
        assert!(ends[2] > 2 * ends[0]);
    }

    #[test]
    fn after_throttling_each_iteration_serves_one_request_and_old_ones_are_given_up() {
        let mut throttles = shared();
        let end = throttles.took(NOW, input(20_000, true)).unwrap();
        let taken = (0..10_000).filter(|request| throttles.push(NOW, HOG, *request).is_ok()).count();
        assert_eq!((taken, throttles.pop(NOW), throttles.is_behind()), (WAITING_COUNT_MAX, None, false));

        assert_eq!(throttles.next_deadline(), Some(end));
        assert_eq!([throttles.pop(end), throttles.pop(end)], [Some((end.since(NOW), 0)), None]);
        assert!(throttles.is_behind() && throttles.pop_overdue(end).is_none());
        assert_eq!(throttles.pop(throttles.next_deadline().unwrap()).map(|(_, request)| request), Some(1));

        assert_eq!(std::iter::from_fn(|| throttles.pop_overdue(NOW + WAIT_MAX)).count(), WAITING_COUNT_MAX - 2);
        assert_eq!(throttles.next_deadline(), None);
    }
}
