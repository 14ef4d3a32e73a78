//! The inbox of a storage thread: the work that waits for it.

use std::sync::{Condvar, Mutex, PoisonError};
use std::time::Duration;

use super::locked;

/// Effects in the order of their arrival. Any thread can add, clear or stop the work.
#[derive(Debug)]
pub(super) struct Inbox<E> {
    queue: Mutex<Queue<E>>,
    changed: Condvar,
}

#[derive(Debug)]
struct Queue<E> {
    effects: Vec<E>,
    reopen: bool,
    stopped: bool,
    /// Whether the thread waits for work, and was not woken yet.
    sleeps: bool,
}

/// The result of `take`.
pub(super) enum Taken<E> {
    /// The engine must be opened again before any other work.
    Reopen,
    /// All waiting effects.
    Work(Vec<E>),
    /// No work has arrived in the given time.
    Idle,
    /// There is no work left, and none will arrive.
    Stopped,
}

impl<E> Default for Inbox<E> {
    fn default() -> Self {
        let queue = Queue { effects: Vec::new(), reopen: false, stopped: false, sleeps: false };
        Self { queue: Mutex::new(queue), changed: Condvar::new() }
    }
}

impl<E> Inbox<E> {
    /// Moves all `effects` into the inbox.
    pub(super) fn push(&self, effects: &mut Vec<E>) {
        if effects.is_empty() {
            return;
        }
        let mut queue = locked(&self.queue);
        queue.effects.append(effects);
        let sleeps = std::mem::take(&mut queue.sleeps);
        drop(queue);
        // Waking is a system call, also if the thread is at work.
        if sleeps {
            self.changed.notify_one();
        }
    }

    /// Drops the waiting effects, and requests that the engine is opened again.
    pub(super) fn reopen(&self) {
        let mut queue = locked(&self.queue);
        queue.effects.clear();
        queue.reopen = true;
        self.changed.notify_one();
    }

    /// Drops the waiting effects.
    pub(super) fn clear(&self) {
        locked(&self.queue).effects.clear();
    }

    /// Lets the thread end after the waiting effects.
    pub(super) fn stop(&self) {
        locked(&self.queue).stopped = true;
        self.changed.notify_one();
    }

    /// Drops the waiting effects, and lets the thread end.
    pub(super) fn forget(&self) {
        self.clear();
        self.stop();
    }

    /// Waits for work, at most for `idle_after`, and returns it.
    pub(super) fn take(&self, idle_after: Option<Duration>) -> Taken<E> {
        let must_wait = |queue: &mut Queue<E>| {
            queue.sleeps = queue.effects.is_empty() && !queue.reopen && !queue.stopped;
            queue.sleeps
        };
        let queue = locked(&self.queue);
        let mut queue = match idle_after {
            None => {
                self.changed.wait_while(queue, must_wait).unwrap_or_else(PoisonError::into_inner)
            }
            Some(after) => {
                self.changed
                    .wait_timeout_while(queue, after, must_wait)
                    .unwrap_or_else(PoisonError::into_inner)
                    .0
            }
        };
        if std::mem::take(&mut queue.reopen) {
            Taken::Reopen
        } else if !queue.effects.is_empty() {
            // Reserves space for the next batch, which may be as long.
            let spare = Vec::with_capacity(queue.effects.len());
            Taken::Work(std::mem::replace(&mut queue.effects, spare))
        } else if queue.stopped {
            Taken::Stopped
        } else {
            Taken::Idle
        }
    }

    /// Waits for this long, or until `stop` is called. Returns whether it was called.
    pub(super) fn is_stopped_within(&self, wait: Duration) -> bool {
        let is_running = |queue: &mut Queue<E>| !queue.stopped;
        let waited = self.changed.wait_timeout_while(locked(&self.queue), wait, is_running);
        waited.unwrap_or_else(PoisonError::into_inner).0.stopped
    }
}
