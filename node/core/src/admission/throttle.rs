//! Throttling of costly clients: a principal whose requests are costly is throttled while others use the node.
//!
//! Shape: the node reports each request and the processor time of each input. During a throttle the coordinator starts
//! no request of the principal, and those that other nodes send for it wait here. After the throttle one of them is
//! served in each iteration of the event loop, so that the next throttle can begin in between.
//! During an iteration the node hears no other client. So the rest of a very long iteration is a throttle, too.
//! Source: docs/decisions/0043. Invariant: a principal that is alone on the node is throttled only until the next
//! iteration.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use shoal_protocol::id::PrincipalId;
use shoal_protocol::time::Instant;

use super::admits;

/// The principals that are throttled. `T` is a request of another node.
#[derive(Debug)]
pub(crate) struct Pauses<T> {
    pausing: BTreeMap<PrincipalId, Pause<T>>,
    /// Number of waiting requests.
    count: usize,
    /// The principal that sent the last request.
    last: Option<PrincipalId>,
    /// When two principals last sent requests one after the other.
    shared_at: Option<Instant>,
    /// When `pop` last returned a request to serve.
    served_at: Instant,
    /// The `now` of the current loop iteration, and the time of its inputs that were not short.
    turn: (Instant, Duration),
}

#[derive(Debug)]
struct Pause<T> {
    until: Instant,
    /// Requests of other nodes, each with the time of its arrival.
    waiting: VecDeque<(Instant, T)>,
}

/// The processor time of one input.
#[derive(Clone, Copy, Debug)]
pub(crate) struct InputTime {
    pub(crate) time: Duration,
    pub(crate) principal: PrincipalId,
    /// Whether a replica has worked on a large object or delta for the principal. If not, the time may have been spent
    /// on many small requests of others.
    pub(crate) is_heavy: bool,
}

impl<T> Pauses<T> {
    pub(crate) const fn new() -> Self {
        let turn = (Instant(0), Duration::ZERO);
        Self { pausing: BTreeMap::new(), count: 0, last: None, shared_at: None, served_at: Instant(0), turn }
    }

    /// Notes a request of a principal, from its own connection or through another node.
    pub(crate) fn asked(&mut self, now: Instant, principal: PrincipalId) {
        if self.last.replace(principal).is_some_and(|last| last != principal) {
            self.shared_at = Some(now);
        }
    }

    /// Returns whether several principals use the node.
    pub(crate) fn is_shared(&self, now: Instant) -> bool {
        self.shared_at.is_some_and(|at| now.since(at) < SHARED_FOR)
    }

    /// Takes the time of the input that began at `now`. Returns the end of its principal's throttle, if it must be
    /// throttled.
    pub(crate) fn took(&mut self, now: Instant, input: InputTime) -> Option<Instant> {
        let InputTime { time, principal, is_heavy } = input;
        if time < NOTICED_INPUT {
            return None;
        }
        let turn_time = if self.turn.0 == now { self.turn.1 + time } else { time };
        self.turn = (now, turn_time);

        let factor = match self.is_shared(now) {
            true if time >= LONG_INPUT => LONG_FACTOR,
            true if is_heavy => 1,
            _ if turn_time >= TURN_MAX => 0,
            _ => return None,
        };
        let end = now + time;
        self.pausing.retain(|_, pause| pause.until > now || !pause.waiting.is_empty());
        let pause = self.pausing.entry(principal).or_insert(Pause { until: end, waiting: VecDeque::new() });
        pause.until = (pause.until.max(end) + time * factor).min(end + PAUSE_MAX);
        Some(pause.until)
    }

    /// Returns whether a principal is throttled now.
    pub(crate) fn is_pausing(&self, now: Instant, principal: PrincipalId) -> bool {
        self.pausing.get(&principal).is_some_and(|pause| pause.until > now)
    }

    /// Lets a request of a throttled principal wait.
    ///
    /// # Errors
    /// Too many requests wait. The request is returned.
    pub(crate) fn push(&mut self, now: Instant, principal: PrincipalId, request: T) -> Result<(), T> {
        match self.pausing.get_mut(&principal) {
            Some(pause) if admits(WAITING_COUNT_MAX, self.count, pause.waiting.len(), 1) => {
                self.count += 1;
                pause.waiting.push_back((now, request));
                Ok(())
            }
            Some(_) | None => Err(request),
        }
    }

    /// Removes and returns the request to serve in this loop iteration, with the time that it has waited.
    pub(crate) fn pop(&mut self, now: Instant) -> Option<(Duration, T)> {
        let ended = self.pausing.values_mut().filter(|pause| pause.until <= now && !pause.waiting.is_empty());
        let pause = ended.min_by_key(|pause| pause.until).filter(|_| self.served_at < now)?;
        let (arrived, request) = pause.waiting.pop_front()?;
        (pause.until, self.served_at) = (now, now);
        self.count -= 1;
        Some((now.since(arrived), request))
    }

    /// Removes and returns a request that has waited too long. It takes capacity on its link, which others need.
    pub(crate) fn pop_overdue(&mut self, now: Instant) -> Option<T> {
        let is_overdue = |(arrived, _): &mut (Instant, T)| now.since(*arrived) >= WAIT_MAX;
        let (_, request) = self.pausing.values_mut().find_map(|pause| pause.waiting.pop_front_if(is_overdue))?;
        self.count -= 1;
        Some(request)
    }

    /// Returns whether a request waits only for the next loop iteration.
    pub(crate) fn is_behind(&self) -> bool {
        self.count > 0 && self.pausing.values().any(|pause| pause.until <= self.served_at && !pause.waiting.is_empty())
    }

    /// Returns when `pop` and `pop_overdue` must be called next.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let due = |pause: &Pause<T>| Some(pause.until.min(pause.waiting.front()?.0 + WAIT_MAX));
        let next_turn = self.served_at + Duration::from_micros(1);
        self.pausing.values().filter_map(due).min().map(|at| at.max(next_turn))
    }
}

/// Time of the event loop that counts as long. A small request takes a fiftieth of it.
pub(crate) const LONG_INPUT: Duration = Duration::from_millis(2);
/// Length of the throttle after a long input, compared with that input. The other replicas spend as much time on the
/// principal's requests, and it can send them through every node.
const LONG_FACTOR: u32 = 8;
/// From this time on, work on a large object is followed by a throttle of the same length. Guess: five small requests.
const NOTICED_INPUT: Duration = Duration::from_micros(200);
/// Time after which a loop iteration takes no further costly input. Guess: far less than a member waits for a response
/// to its probe.
const TURN_MAX: Duration = Duration::from_millis(50);
/// Longest throttle. It is shorter than the usual deadline of a request.
const PAUSE_MAX: Duration = Duration::from_millis(1_500);
/// Longest time that another node's request waits: the longest throttle, and some time for the requests before it.
const WAIT_MAX: Duration = Duration::from_secs(2);
/// How long a node counts as shared after requests of two principals.
const SHARED_FOR: Duration = Duration::from_secs(1);
/// Most requests of other nodes that wait. A batch fits, and they take a small part of a link's places.
const WAITING_COUNT_MAX: usize = 2_048;

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Instant = Instant(1_000_000);
    const HOG: PrincipalId = PrincipalId(1);

    fn shared() -> Pauses<u32> {
        let mut pauses = Pauses::new();
        [PrincipalId(2), HOG].into_iter().for_each(|principal| pauses.asked(NOW, principal));
        pauses
    }

    const fn input(micros: u64, is_heavy: bool) -> InputTime {
        InputTime { time: Duration::from_micros(micros), principal: HOG, is_heavy }
    }

    #[test]
    fn a_principal_that_is_alone_pauses_for_the_rest_of_a_very_long_turn() {
        for micros in [250, 10_000] {
            let mut pauses = Pauses::<u32>::new();
            let served_count = (0..1_000).take_while(|_| pauses.took(NOW, input(micros, false)).is_none()).count();
            assert_eq!(Duration::from_micros(micros) * (served_count as u32 + 1), TURN_MAX);
            assert!(pauses.is_pausing(NOW, HOG) && !pauses.is_pausing(NOW + TURN_MAX, HOG));
            assert_eq!(pauses.took(NOW + TURN_MAX, input(micros, false)), None);
        }
    }

    #[test]
    fn a_principal_pauses_only_while_others_use_the_node() {
        let mut alone = Pauses::<u32>::new();
        (0..2).for_each(|_| alone.asked(NOW, HOG));
        assert_eq!(alone.took(NOW, input(20_000, true)), None);
        assert!(shared().took(NOW, input(20_000, true)).is_some());
        assert_eq!(shared().took(NOW + SHARED_FOR, input(20_000, true)), None);
    }

    #[test]
    fn an_input_that_is_not_long_causes_a_pause_only_with_a_large_object() {
        assert_eq!(shared().took(NOW, input(1_900, false)), None);
        assert_eq!(shared().took(NOW, input(1_900, true)), Some(NOW + Duration::from_micros(3_800)));
        assert_eq!(shared().took(NOW, input(50, true)), None);
    }

    #[test]
    fn the_pauses_for_several_costly_inputs_add_up() {
        let mut pauses = shared();
        let ends = [0; 3].map(|_| pauses.took(NOW, input(5_000, false)).unwrap().since(NOW));
        assert!(ends[2] > 2 * ends[0]);
    }

    #[test]
    fn after_a_pause_each_turn_serves_one_request_and_old_ones_are_given_up() {
        let mut pauses = shared();
        let end = pauses.took(NOW, input(20_000, true)).unwrap();
        let taken = (0..10_000).filter(|request| pauses.push(NOW, HOG, *request).is_ok()).count();
        assert_eq!((taken, pauses.pop(NOW), pauses.is_behind()), (WAITING_COUNT_MAX, None, false));

        assert_eq!(pauses.next_deadline(), Some(end));
        assert_eq!([pauses.pop(end), pauses.pop(end)], [Some((end.since(NOW), 0)), None]);
        assert!(pauses.is_behind() && pauses.pop_overdue(end).is_none());
        assert_eq!(pauses.pop(pauses.next_deadline().unwrap()).map(|(_, request)| request), Some(1));

        assert_eq!(std::iter::from_fn(|| pauses.pop_overdue(NOW + WAIT_MAX)).count(), WAITING_COUNT_MAX - 2);
        assert_eq!(pauses.next_deadline(), None);
    }
}
