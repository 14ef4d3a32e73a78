//! The queues of counter operations: one for each key, in order of arrival.
//!
//! Shape: a session binds a counter operation only when its earlier ones on that key have a
//! verdict. The operation that has the `SendPermit` of a key is sent, and the others wait. That
//! alone would allow one addition for each round trip. So an addition is *combined* with the
//! waiting additions to its counter: their sum is sent, and all get its verdict.
//! Source: docs/design/requests.md#busy-counters.
//! Invariants: a key has a queue exactly while its permit exists. No addition passes an operation
//! that is not an addition. A combined addition gets its verdict before its own deadline.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};

use shoal_protocol::address::Place;
use shoal_protocol::client::{QuorumMode, Written};
use shoal_protocol::object::{Operation, Path};
use shoal_protocol::region::Level;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use crate::error::Error;
use crate::nested;
use crate::session::Intent;
use crate::transport::locked;

#[derive(Clone, Debug, Default)]
pub(super) struct CounterQueues(Arc<Mutex<Queues>>);

#[derive(Debug, Default)]
struct Queues {
    by_place: BTreeMap<Place, VecDeque<Waiter>>,
    last_sequence: u64,
}

/// The end of an operation's wait.
#[derive(Debug)]
pub(super) enum WaitEnd {
    SendPermit(SendPermit),
    /// This addition was sent as a part of another one, or the deadline has passed.
    Ended(Result<Written, Error>),
}

/// The right to send the next counter operation of a key. Dropping it passes the right to the next
/// waiting operation.
#[derive(Debug)]
pub(super) struct SendPermit {
    queues: CounterQueues,
    place: Place,
}

/// Additions that are sent as a part of another one.
pub(super) struct CombinedWaiters(Vec<oneshot::Sender<WaitEnd>>);

#[derive(Debug)]
struct Waiter {
    /// Grows along the queue.
    sequence: u64,
    addition: Option<Addition>,
    deadline: Instant,
    call: oneshot::Sender<WaitEnd>,
}

#[derive(Debug)]
struct Addition {
    by: i64,
    /// Additions are sent together if this is equal: the counter, the sign, and the quorum.
    kind: (Path, i64, Option<u8>, Option<QuorumMode>, Option<Level>),
}

impl CounterQueues {
    /// Waits until the operation may be sent, or has ended.
    pub(super) async fn wait(&self, intent: &Intent<'_>, deadline: Instant) -> WaitEnd {
        let Some((sequence, mut called)) = self.enter(intent, deadline) else {
            return WaitEnd::SendPermit(SendPermit {
                queues: self.clone(),
                place: intent.place.clone(),
            });
        };
        let ended = match timeout_at(deadline, &mut called).await {
            Ok(ended) => ended,
            Err(_elapsed) if self.leave(intent.place, sequence) => {
                return WaitEnd::Ended(Err(Error::Timeout));
            }
            // The operation has left the queue just now: it has the permit, or is part of a sum
            // that was sent. So its caller must get that result, and not a timeout.
            Err(_elapsed) => called.await,
        };
        let stopped =
            || Error::Unknown { operation: None, reason: "the runtime has stopped".into() };
        ended.unwrap_or_else(|_| WaitEnd::Ended(Err(stopped())))
    }

    /// Adds the operation to the queue of its key, and returns its sequence number; `None` if it
    /// has the permit at once.
    fn enter(
        &self,
        intent: &Intent<'_>,
        deadline: Instant,
    ) -> Option<(u64, oneshot::Receiver<WaitEnd>)> {
        let Queues { by_place, last_sequence } = &mut *locked(&self.0);
        let Some(queue) = by_place.get_mut(intent.place) else {
            by_place.insert(intent.place.clone(), VecDeque::new());
            return None;
        };
        let (call, called) = oneshot::channel();
        *last_sequence += 1;
        queue.push_back(Waiter {
            sequence: *last_sequence,
            addition: Addition::of(intent),
            deadline,
            call,
        });
        Some((*last_sequence, called))
    }

    /// Removes an operation from its queue. Returns whether it was still there.
    fn leave(&self, place: &Place, sequence: u64) -> bool {
        let mut queues = locked(&self.0);
        let Some(queue) = queues.by_place.get_mut(place) else { return false };
        queue
            .binary_search_by_key(&sequence, |waiter| waiter.sequence)
            .is_ok_and(|at| queue.remove(at).is_some())
    }
}

impl SendPermit {
    /// Takes the waiting additions that can be sent together with `intent`, which ends at
    /// `deadline`. Returns their sum with it; `None` if there are none.
    pub(super) fn combine(
        &self,
        intent: &Intent<'_>,
        deadline: Instant,
    ) -> Option<(Operation, CombinedWaiters)> {
        let mut queues = locked(&self.queues.0);
        let queue = queues.by_place.get_mut(&self.place).filter(|queue| !queue.is_empty())?;
        let Addition { mut by, kind } = Addition::of(intent)?;
        let deadlines = deadline
            ..=deadline + deadline.saturating_duration_since(Instant::now()) / TIME_LOST_PART;

        // Go through the additions at the front of the queue. Those that do not fit are put back.
        let mut combined = Vec::new();
        let mut passed = Vec::new();
        while let Some(waiter) = queue.pop_front_if(|waiter| waiter.addition.is_some()) {
            let fits = |addition: &&Addition| {
                addition.kind == kind && deadlines.contains(&waiter.deadline)
            };
            match waiter
                .addition
                .as_ref()
                .filter(fits)
                .and_then(|addition| by.checked_add(addition.by))
            {
                _ if waiter.call.is_closed() => {}
                Some(sum) => {
                    by = sum;
                    combined.push(waiter.call);
                }
                None => passed.push(waiter),
            }
        }
        for waiter in passed.into_iter().rev() {
            queue.push_front(waiter);
        }
        (!combined.is_empty()).then(|| {
            (nested::wrap(&kind.0, Operation::CounterAdd { by }), CombinedWaiters(combined))
        })
    }
}

impl Drop for SendPermit {
    fn drop(&mut self) {
        let mut queues = locked(&self.queues.0);
        let Some(queue) = queues.by_place.get_mut(&self.place) else { return };
        let Some(next) =
            std::iter::from_fn(|| queue.pop_front()).find(|waiter| !waiter.call.is_closed())
        else {
            queues.by_place.remove(&self.place);
            return;
        };
        drop(queues);
        // If its caller has left in the meantime, this permit is dropped, too.
        let _gone = next.call.send(WaitEnd::SendPermit(Self {
            queues: self.queues.clone(),
            place: self.place.clone(),
        }));
    }
}

impl CombinedWaiters {
    /// Gives each waiting addition the verdict of the sum.
    pub(super) fn end(self, verdict: &Result<Written, Error>) {
        for call in self.0 {
            _ = call.send(WaitEnd::Ended(verdict.clone()));
        }
    }
}

impl Addition {
    /// Returns the operation as an addition, if it is one that is based on no read.
    fn of(intent: &Intent<'_>) -> Option<Self> {
        let by = intent.operation.counter_by().filter(|_| intent.observed.contexts.is_empty())?;
        Some(Self {
            by,
            kind: (
                intent.operation.counter_path()?,
                by.signum(),
                intent.w,
                intent.quorum,
                intent.level,
            ),
        })
    }
}

/// A combined addition gets the deadline of the one that sends the sum. That may cost it up to a
/// tenth of its remaining time.
const TIME_LOST_PART: u32 = 10;
