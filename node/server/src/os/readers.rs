//! A pool of threads that read the rows of one store.
//!
//! Shape: Leader/Followers (Schmidt et al., 2000). One thread, the *runner*, performs the queued
//! reads in order and delivers their results together. Only when it has to wait for the disk does
//! it leave the queue to another thread. So cached data needs one thread, and a slow disk gets many
//! reads at once. The other threads make the lookups of read-ahead. Threads start when they are
//! needed, and all but one end when they are idle.
//! Source: docs/design/storage.md#readers.
//! Invariants: reads begin in the order of their arrival. A thread that reads ahead takes part in
//! its lookups, so it makes progress without a free thread. Nothing is delivered after `close` has
//! returned.

use std::cell::{OnceCell, RefCell};
use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, mpsc};
use std::thread::{self, Thread};
use std::time::Duration;

use shoal_storage::engine::read_ahead::{self, Lookup};
use shoal_storage::{ReadEffect, StoreDone};

/// The open files of a store, and the receiver of their results.
pub(super) trait Reader: Send + Sync {
    fn perform(&self, effect: ReadEffect) -> Vec<StoreDone>;
    fn deliver(&self, done: Vec<StoreDone>);
}

pub(super) struct ReaderPool {
    name: String,
    size: PoolSize,
    state: Mutex<PoolState>,
    /// Notified when the last read of a closed pool has ended.
    drained: Condvar,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct PoolSize {
    pub(super) threads_max: usize,
    /// Most threads that perform reads. Each holds its result in memory, which a lookup does not.
    pub(super) reading_max: usize,
}

#[derive(Default)]
struct PoolState {
    /// `None` while the pool is closed.
    reader: Option<Arc<dyn Reader>>,
    reads: VecDeque<ReadEffect>,
    /// Served round robin.
    fetches: VecDeque<Arc<Fetch>>,
    has_runner: bool,
    /// The runner, and former runners whose read has not ended.
    reading_count: usize,
    threads_count: usize,
    /// The last one is woken first, so that the others can end.
    idle: Vec<Thread>,
    is_stopped: bool,
}

/// The lookups of one read-ahead.
struct Fetch {
    look_up: Lookup,
    count: usize,
    next: AtomicUsize,
    /// Dropped after `look_up`, when no thread uses it any more.
    _ended: mpsc::Sender<Infallible>,
}

/// The results that the runner has not delivered yet.
struct Undelivered {
    reader: Arc<dyn Reader>,
    done: Vec<StoreDone>,
}

thread_local! {
    static POOL: OnceCell<Arc<ReaderPool>> = const { OnceCell::new() };
    /// `Some` while this thread is the runner.
    static TURN: RefCell<Option<Undelivered>> = const { RefCell::new(None) };
}

impl ReaderPool {
    /// Starts a closed pool, which runs until `stop`.
    pub(super) fn start(name: String, size: PoolSize) -> Arc<Self> {
        let state = Mutex::new(PoolState { threads_count: 1, ..PoolState::default() });
        let pool = Arc::new(Self { name, size, state, drained: Condvar::new() });
        pool.spawn().expect("a process that just started can start a few threads");
        pool
    }

    pub(super) fn open(&self, reader: Arc<dyn Reader>) {
        self.state().reader = Some(reader);
    }

    /// Lets the current thread read ahead through this pool.
    pub(super) fn attach(self: &Arc<Self>) {
        POOL.with(|pool| _ = pool.set(Arc::clone(self)));
    }

    /// Moves all `effects` into the queue. A closed pool drops them, because its store has failed
    /// and expects no results.
    pub(super) fn push(self: &Arc<Self>, effects: &mut Vec<ReadEffect>) {
        if effects.is_empty() {
            return;
        }
        let mut state = self.state();
        if state.reader.is_none() {
            return effects.clear();
        }

        let was_empty = state.reads.is_empty();
        for effect in effects.drain(..) {
            match (state.reads.back_mut(), effect) {
                // Join consecutive loads, so that they return as one result.
                (Some(ReadEffect::Load { keys }), ReadEffect::Load { keys: more }) => {
                    keys.extend(more)
                }
                (_, effect) => state.reads.push_back(effect),
            }
        }
        if was_empty && self.needs_runner(&state) {
            self.wake(state);
        }
    }

    /// Drops the reads that have not begun.
    pub(super) fn clear(&self) {
        self.state().reads.clear();
    }

    /// Drops the reads that have not begun, waits for the others, and drops the reader.
    pub(super) fn close(&self) {
        let mut state = self.state();
        let _reader = state.reader.take();
        state.reads.clear();
        drop(self.drained.wait_while(state, |state| state.reading_count > 0));
    }

    /// Closes the pool, and lets its threads end.
    pub(super) fn stop(&self) {
        self.close();
        let mut state = self.state();
        state.is_stopped = true;
        for thread in state.idle.drain(..) {
            thread.unpark();
        }
    }

    fn run(self: &Arc<Self>) {
        self.attach();
        let mut state = self.state();
        while !state.is_stopped {
            if self.needs_runner(&state) {
                state = self.take_turn(state);
            } else if let Some(fetch) = state.fetches.pop_front() {
                // Make one lookup of the first read-ahead, which then goes to the back of the
                // queue.
                let Some(index) = fetch.take_index() else { continue };
                state.fetches.push_back(Arc::clone(&fetch));
                drop(state);
                (fetch.look_up)(index);
                drop(fetch);
                state = self.state();
            } else {
                let this = thread::current();
                let is_last = state.threads_count == 1;
                state.idle.push(this.clone());
                drop(state);
                if is_last {
                    thread::park()
                } else {
                    thread::park_timeout(IDLE_MAX)
                }
                state = self.state();

                // `wake` removes a thread from the list. One that is still listed has timed out.
                let is_unneeded =
                    state.idle.extract_if(.., |idle| idle.id() == this.id()).count() > 0;
                if is_unneeded && state.threads_count > 1 {
                    break;
                }
            }
        }
        state.threads_count -= 1;
    }

    /// Performs the reads that are queued now, up to the first that waits for the disk.
    fn take_turn<'a>(&'a self, mut state: MutexGuard<'a, PoolState>) -> MutexGuard<'a, PoolState> {
        let reader = state.reader.clone().expect("a closed pool has no reads");
        let count = state.reads.len();
        state.has_runner = true;
        state.reading_count += 1;
        drop(state);

        TURN.set(Some(Undelivered { reader: Arc::clone(&reader), done: Vec::new() }));
        for effect in std::iter::from_fn(|| self.state().reads.pop_front()).take(count) {
            let mut done = reader.perform(effect);
            let has_failed = matches!(done.last(), Some(StoreDone::Failed(_)));

            // A failed store expects no further results, so the pool closes itself.
            if has_failed {
                let mut state = self.state();
                (state.reader, state.reads) = Default::default();
            }
            // If the read has waited for the disk, another thread is the runner now (`hand_over`).
            // This one then only delivers its own result.
            let is_runner = TURN.with_borrow_mut(|turn| match turn {
                Some(turn) => {
                    turn.done.append(&mut done);
                    true
                }
                None => false,
            });
            if !is_runner {
                reader.deliver(done);
                break;
            }
        }
        let was_runner = end_turn();
        drop(reader);

        let mut state = self.state();
        state.has_runner &= !was_runner;
        state.reading_count -= 1;
        if state.reader.is_none() {
            self.drained.notify_all();
        }
        state
    }

    fn needs_runner(&self, state: &PoolState) -> bool {
        !state.has_runner && !state.reads.is_empty() && state.reading_count < self.size.reading_max
    }

    /// Wakes or starts a thread. If there can be none, the next one that ends its work looks at the
    /// queues.
    fn wake(self: &Arc<Self>, mut state: MutexGuard<'_, PoolState>) {
        if let Some(thread) = state.idle.pop() {
            drop(state);
            thread.unpark();
        } else if state.threads_count < self.size.threads_max && self.spawn().is_ok() {
            state.threads_count += 1;
        }
    }

    fn spawn(self: &Arc<Self>) -> std::io::Result<()> {
        let pool = Arc::clone(self);
        thread::Builder::new().name(self.name.clone()).spawn(move || pool.run()).map(drop)
    }

    fn state(&self) -> MutexGuard<'_, PoolState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl std::fmt::Debug for ReaderPool {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ReaderPool").field("name", &self.name).finish_non_exhaustive()
    }
}

impl Fetch {
    fn take_index(&self) -> Option<usize> {
        Some(self.next.fetch_add(1, Ordering::Relaxed)).filter(|index| *index < self.count)
    }
}

/// Leaves the queued work to other threads, because the current one waits for the disk. Does
/// nothing outside of a pool.
pub(super) fn hand_over() {
    let Some(pool) = POOL.with(|pool| pool.get().cloned()) else { return };
    let was_runner = end_turn();
    let mut state = pool.state();
    state.has_runner &= !was_runner;
    let has_lookups =
        state.fetches.iter().any(|fetch| fetch.next.load(Ordering::Relaxed) < fetch.count);
    if has_lookups || was_runner && pool.needs_runner(&state) {
        pool.wake(state);
    }
}

/// Lets the current thread read ahead, because it has waited for the disk.
pub(super) fn offer_read_ahead() {
    read_ahead::offer(fetch_all);
}

/// Delivers the runner's results. Returns whether the current thread was the runner.
fn end_turn() -> bool {
    let Some(Undelivered { reader, done }) = TURN.take() else { return false };
    if !done.is_empty() {
        reader.deliver(done);
    }
    true
}

/// See `read_ahead::FetchAll`. Each lookup that waits for the disk brings in one more thread.
fn fetch_all(count: usize, look_up: Lookup) {
    let Some(pool) = POOL.with(|pool| pool.get().cloned()) else { return };
    let (_ended, ended) = mpsc::channel();
    let fetch = Arc::new(Fetch { look_up, count, next: AtomicUsize::new(0), _ended });
    pool.state().fetches.push_back(Arc::clone(&fetch));
    for index in std::iter::from_fn(|| fetch.take_index()) {
        (fetch.look_up)(index);
    }

    pool.state().fetches.retain(|queued| !Arc::ptr_eq(queued, &fetch));

    // Wait for the lookups that other threads have begun.
    if Arc::into_inner(fetch).is_none() {
        hand_over();
        let _ = ended.recv();
    }
}

/// Time without work after which a thread ends. Guess: far longer than starting one takes. A
/// shorter time starts threads more often; a longer one keeps the stacks of idle ones.
const IDLE_MAX: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    use shoal_storage::StoreFailure;

    use super::*;

    /// Performs each read by calling a function with its number, and reports the size of each
    /// delivery.
    struct Scripted<F>(F, AtomicUsize, mpsc::Sender<usize>);

    impl<F: Fn(usize) -> StoreDone + Send + Sync> Reader for Scripted<F> {
        fn perform(&self, _: ReadEffect) -> Vec<StoreDone> {
            vec![self.0(self.1.fetch_add(1, Ordering::Relaxed))]
        }

        fn deliver(&self, done: Vec<StoreDone>) {
            self.2.send(done.len()).unwrap();
        }
    }

    const DONE: StoreDone = StoreDone::Weighed { weight: 0 };

    /// Queues `count` reads in a pool of eight threads, of which four may read.
    fn pool_with(
        count: usize,
        perform: impl Fn(usize) -> StoreDone + Send + Sync + 'static,
    ) -> (Arc<ReaderPool>, mpsc::Receiver<usize>) {
        let pool = ReaderPool::start("reads".into(), PoolSize { threads_max: 8, reading_max: 4 });
        while pool.state().idle.is_empty() {
            thread::yield_now();
        }
        let (sender, delivered) = mpsc::channel();
        pool.open(Arc::new(Scripted(perform, AtomicUsize::new(0), sender)));
        pool.push(&mut vec![ReadEffect::Partitions; count]);
        (pool, delivered)
    }

    fn wait_for_disk(disk: &Barrier) {
        hand_over();
        disk.wait();
    }

    #[test]
    fn cached_reads_take_one_thread_and_one_delivery() {
        let (pool, delivered) = pool_with(100, |_| {
            fetch_all(10, Box::new(|_| {}));
            DONE
        });
        assert_eq!(delivered.recv(), Ok(100));
        assert_eq!(pool.state().threads_count, 1);
    }

    #[test]
    fn a_read_that_waits_for_the_disk_holds_back_neither_earlier_nor_later_ones() {
        static DISK: Barrier = Barrier::new(2);
        let (pool, delivered) = pool_with(6, |number| {
            if number == 2 {
                wait_for_disk(&DISK);
            }
            DONE
        });
        assert_eq!([delivered.recv(), delivered.recv()], [Ok(2), Ok(3)]);
        DISK.wait();
        pool.close();
        assert_eq!(
            [delivered.try_recv(), delivered.try_recv()],
            [Ok(1), Err(mpsc::TryRecvError::Disconnected)]
        );
    }

    #[test]
    fn slow_reads_overlap_up_to_their_limit_and_leave_threads_for_read_ahead() {
        static READS: Barrier = Barrier::new(5);
        static LOOKUPS: Barrier = Barrier::new(5);
        let (pool, delivered) = pool_with(6, |number| {
            if number < 4 {
                wait_for_disk(&READS);
                READS.wait();
            }
            DONE
        });
        READS.wait();

        pool.attach();
        let ended = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&ended);
        let look_up = move |index: usize| {
            wait_for_disk(&LOOKUPS);
            counted.fetch_add(1 << index, Ordering::Relaxed);
        };
        fetch_all(10, Box::new(look_up));
        assert_eq!(Arc::into_inner(ended).map(AtomicUsize::into_inner), Some((1 << 10) - 1));
        assert_eq!(pool.state().reads.len(), 2);

        READS.wait();
        assert_eq!(delivered.iter().take(5).sum::<usize>(), 6);
    }

    #[test]
    fn no_read_begins_after_a_failure() {
        let (pool, delivered) = pool_with(3, |_| StoreDone::Failed(StoreFailure::Full));
        assert_eq!(delivered.iter().collect::<Vec<_>>(), [1]);
        pool.push(&mut vec![ReadEffect::Partitions]);
        assert!(pool.state().reads.is_empty());
    }
}
