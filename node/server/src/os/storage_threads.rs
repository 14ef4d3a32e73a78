//! The threads of one store: one for the WAL, one for the rows, a pool for the reads of clients,
//! and one for background reads.
//!
//! Shape: the two writers each have an inbox. They take all work in it at once, perform it, and
//! send the results as one batch. WAL records that arrive during a sync therefore form the next
//! group, without any artificial delay (group commit). Clients' reads and syncs never wait for a
//! flush or a background read. A flush pauses between its chunks of rows, if there is other work
//! and enough memory left.
//! Bounds: the work in the inboxes is bounded by the node's open requests and by the store's memory
//! (`pressure`). There are never more results than work.
//! After a failure the store requests `Reopen`. The WAL thread then closes all files and tries to
//! open them again, with delays that grow from 1 s to 30 s, until they open or prove to be damaged.

mod inbox;

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::{Registry, Unit};
use shoal_storage::engine::{
    Disk, Doubt, Engine, OpenError, OpenOptions, ReadThread, Rest, RowsThread, StorageThread,
    WalThread, damage,
};
use shoal_storage::{
    ReadEffect, Recovered, RowsEffect, StoreDone, StoreEffect, StoreFailure, WalEffect,
};
use tokio::sync::mpsc::UnboundedSender;

use self::inbox::{Inbox, Taken};
use super::readers::{PoolSize, Reader, ReaderPool};

/// Receives the results, in batches.
pub type Completions = UnboundedSender<Vec<StoreDone>>;

/// How long it took to write and sync each group of the WAL. Clones share the times.
#[derive(Clone, Debug)]
pub struct CommitTimes(Histogram);

impl Default for CommitTimes {
    fn default() -> Self {
        Self(Histogram::new(exponential_buckets(250e-6, 2.0, 16)))
    }
}

impl CommitTimes {
    pub(crate) fn register(&self, registry: &mut Registry) {
        let help = "From the first write of a group to the write-ahead log until it is synced";
        registry.register_with_unit("wal_commit_duration", help, Unit::Seconds, self.0.clone());
    }
}

/// The threads of one store. Dropping this value finishes the submitted writes, then closes the
/// files.
#[derive(Debug)]
pub struct StorageThreads {
    inboxes: Arc<Inboxes>,
    threads: Vec<JoinHandle<()>>,
    added: Added,
    /// Keeps the channel of a store without threads open.
    _done: Option<Completions>,
}

/// Work for the next `submit`, by thread. Empty after each `submit`.
#[derive(Debug, Default)]
struct Added {
    wal: Vec<WalEffect>,
    rows: Vec<RowsEffect>,
    reads: Vec<ReadEffect>,
    background: Vec<ReadEffect>,
}

#[derive(Debug)]
struct Inboxes {
    wal: Inbox<WalEffect>,
    rows: Inbox<RowsEffect>,
    reads: Arc<ReaderPool>,
    /// It also reads ahead for the thread that writes rows.
    background: Arc<ReaderPool>,
    /// The store's pressure as the bits of an `f32`.
    pressure: AtomicU32,
    /// How often work for the WAL or for reads was submitted.
    foreground_count: AtomicU64,
}

/// State that the threads share.
struct ThreadState<D: Disk> {
    disk: D,
    options: OpenOptions,
    inboxes: Arc<Inboxes>,
    /// Each is `None` while the files are not open. Results are sent while its lock is held, so
    /// that none of a failed engine arrives after those of the next one.
    wal: Mutex<Option<WalThread<D>>>,
    rows: Mutex<Option<RowsThread>>,
    /// How much of the files must be distrusted at the next opening, because of the failures since
    /// the last one.
    doubt: Mutex<Doubt>,
    done: Completions,
    commits: CommitTimes,
}

/// The reader of an open engine.
struct OpenReader<D: Disk> {
    reads: ReadThread,
    shared: Arc<ThreadState<D>>,
}

impl<D: Disk> Reader for OpenReader<D> {
    fn perform(&self, effect: ReadEffect) -> Vec<StoreDone> {
        self.reads.clone().perform(vec![effect])
    }

    fn deliver(&self, done: Vec<StoreDone>) {
        self.shared.report(done);
    }
}

impl Inboxes {
    fn new(cache_bytes: usize) -> Self {
        let reading_max =
            (cache_bytes / CACHE_BYTES_PER_READ).clamp(READERS_MAX / 4, READERS_MAX / 4 * 3);
        let pool = |name: &str, part: usize| {
            let size =
                PoolSize { threads_max: READERS_MAX / part, reading_max: reading_max / part };
            ReaderPool::start(format!("shoal-{name}"), size)
        };
        let (wal, rows, pressure, foreground_count) = Default::default();
        Self {
            wal,
            rows,
            reads: pool("reads", 1),
            background: pool("backgr", 2),
            pressure,
            foreground_count,
        }
    }
}

impl StorageThreads {
    /// Opens the store, which blocks the caller, and starts its threads. They send their results to
    /// `done`.
    ///
    /// # Errors
    /// `OpenError` if the store cannot be opened.
    pub fn start<D: Disk>(
        disk: D,
        options: OpenOptions,
        done: Completions,
        commits: CommitTimes,
    ) -> Result<(Self, Recovered), OpenError> {
        let (engine, recovered) = Engine::open(&disk, &options)?;
        let inboxes = Arc::new(Inboxes::new(options.cache_bytes));
        let (wal, rows, reads) = threads_of(engine, &inboxes);
        let shared = Arc::new(ThreadState {
            disk,
            options,
            inboxes: Arc::clone(&inboxes),
            wal: Mutex::new(Some(wal)),
            rows: Mutex::new(Some(rows)),
            doubt: Mutex::new(options.doubt),
            done,
            commits,
        });

        shared.open_pools(reads);
        let for_wal = Arc::clone(&shared);
        let for_rows = shared;
        let threads = vec![
            spawn("shoal-wal".into(), move || for_wal.run_wal()),
            spawn("shoal-rows".into(), move || for_rows.run_rows()),
        ];
        Ok((Self { inboxes, threads, added: Added::default(), _done: None }, recovered))
    }

    /// Reports the failure of a store that stays closed. Its work is never performed.
    pub(crate) fn closed(failure: StoreFailure, done: Completions) -> Self {
        // Without a receiver, the node has ended.
        let _ = done.send(vec![StoreDone::Failed(failure)]);
        Self {
            inboxes: Arc::new(Inboxes::new(0)),
            threads: Vec::new(),
            added: Added::default(),
            _done: Some(done),
        }
    }

    /// Returns whether a thread has ended by itself, which only a panic causes.
    pub(crate) fn has_lost_thread(&self) -> bool {
        self.threads.iter().any(JoinHandle::is_finished)
    }

    /// Adds an effect, to be submitted by the next `submit`.
    pub fn add(&mut self, effect: StoreEffect) {
        match effect {
            StoreEffect::Wal(effect) => self.added.wal.push(effect),
            StoreEffect::Rows(effect) => self.added.rows.push(effect),
            StoreEffect::Reads(effect) if effect.is_background() => {
                self.added.background.push(effect)
            }
            StoreEffect::Reads(effect) => self.added.reads.push(effect),
            StoreEffect::Reopen => {
                self.added = Added::default();
                self.inboxes.rows.clear();
                self.inboxes.reads.clear();
                self.inboxes.background.clear();
                self.inboxes.wal.reopen();
            }
        }
    }

    /// Submits the effects that were added, without blocking. `pressure` is the store's, and
    /// decides how long a flush may pause.
    pub fn submit(&mut self, pressure: f32) {
        self.inboxes.pressure.store(pressure.to_bits(), Ordering::Relaxed);
        let Added { wal, rows, reads, background } = &mut self.added;
        if !wal.is_empty() || !reads.is_empty() {
            self.inboxes.foreground_count.fetch_add(1, Ordering::Relaxed);
        }
        self.inboxes.wal.push(wal);
        self.inboxes.rows.push(rows);
        self.inboxes.reads.push(reads);
        self.inboxes.background.push(background);
    }

    /// Drops all work that has not begun, as if the process had been killed. Work that has begun
    /// may still be completed.
    pub fn abandon(&self) {
        self.inboxes.wal.forget();
        self.inboxes.rows.forget();
        self.inboxes.reads.clear();
        self.inboxes.background.clear();
    }
}

impl Drop for StorageThreads {
    fn drop(&mut self) {
        self.inboxes.rows.stop();
        self.inboxes.wal.stop();
        for thread in self.threads.drain(..) {
            if thread.join().is_err() {
                tracing::error!("a storage thread panicked; please report this bug");
            }
        }
        // Last, because the WAL thread can open the pools again.
        self.inboxes.reads.stop();
        self.inboxes.background.stop();
    }
}

impl<D: Disk> ThreadState<D> {
    /// Runs the WAL thread: appends and syncs the records that wait, as one group, again and again.
    fn run_wal(self: &Arc<Self>) {
        let mut space_checked_at = Instant::now();
        loop {
            let idle_after = Some(IDLE_AFTER);
            match self.inboxes.wal.take(idle_after) {
                Taken::Work(effects) => {
                    let began = Instant::now();
                    let has_receiver = self.work(&self.wal, |thread| thread.perform(effects));
                    self.commits.0.observe(began.elapsed().as_secs_f64());
                    if !has_receiver || !self.work(&self.wal, WalThread::keep_ahead) {
                        return;
                    }
                    if began.duration_since(space_checked_at) >= SPACE_CHECK_PERIOD {
                        space_checked_at = began;
                        self.work(&self.wal, WalThread::look_at_space);
                    }
                }
                Taken::Idle => {
                    if !self.work(&self.wal, StorageThread::idle) {
                        return;
                    }
                }
                Taken::Reopen => {
                    if !self.reopen() {
                        return;
                    }
                }
                Taken::Stopped => {
                    self.work(&self.wal, StorageThread::idle);
                    return;
                }
            }
        }
    }

    fn open_pools(self: &Arc<Self>, reads: ReadThread) {
        let reader: Arc<dyn Reader> = Arc::new(OpenReader { reads, shared: Arc::clone(self) });
        self.inboxes.reads.open(Arc::clone(&reader));
        self.inboxes.background.open(reader);
    }

    /// Runs the thread that writes the rows file.
    fn run_rows(&self) {
        self.inboxes.background.attach();
        while let Taken::Work(effects) = self.inboxes.rows.take(None) {
            if !self.work(&self.rows, |thread| thread.perform(effects)) {
                return;
            }
        }
    }

    /// Performs work and sends the results. Returns `false` if they have no receiver any more.
    /// While the files are not open, the work is dropped, because the store has failed and does not
    /// expect results.
    fn work<L>(
        &self,
        thread: &Mutex<Option<L>>,
        work: impl FnOnce(&mut L) -> Vec<StoreDone>,
    ) -> bool {
        let mut thread = locked(thread);
        self.report(thread.as_mut().map(work).unwrap_or_default())
    }

    /// Notes a failure, and sends the results. Returns `false` if they have no receiver any more.
    fn report(&self, done: Vec<StoreDone>) -> bool {
        if let Some(StoreDone::Failed(failure)) = done.last() {
            tracing::error!(%failure, "storage failed; check the disk");
            self.doubt(failure);
        }
        done.is_empty() || self.send_results(done)
    }

    /// Opens the files again, or reports that they are unusable. Returns `false` if the threads are
    /// stopped before that.
    fn reopen(self: &Arc<Self>) -> bool {
        let mut wal = locked(&self.wal);
        let mut rows = locked(&self.rows);
        self.inboxes.reads.close();
        self.inboxes.background.close();
        *wal = None;
        *rows = None;

        let mut wait = REOPEN_WAIT_MIN;
        loop {
            let doubt = *locked(&self.doubt);
            match Engine::reopen(&self.disk, &OpenOptions { doubt, ..self.options }) {
                Ok((engine, recovered)) => {
                    tracing::info!("storage reopened");
                    *locked(&self.doubt) = self.options.doubt;
                    let (wal_thread, rows_thread, read_thread) = threads_of(engine, &self.inboxes);
                    self.open_pools(read_thread);
                    *wal = Some(wal_thread);
                    *rows = Some(rows_thread);
                    return self.send_results(vec![StoreDone::Reopened(Box::new(recovered))]);
                }
                Err(error) => {
                    tracing::error!(%error, "cannot reopen storage; check the disk");
                    if let Some(failure) = damage::give_up(&self.disk, &error) {
                        return self.send_results(vec![StoreDone::Failed(failure)]);
                    }
                    if let OpenError::Disk(failure) = &error {
                        self.doubt(failure);
                    }
                }
            }

            if self.inboxes.wal.is_stopped_within(wait) {
                return false;
            }
            wait = (wait * 2).min(REOPEN_WAIT_MAX);
        }
    }

    /// Sends results. Returns whether they have a receiver.
    fn send_results(&self, done: Vec<StoreDone>) -> bool {
        self.done.send(done).is_ok()
    }

    /// Notes how much of the files the next opening must check because of a failure.
    fn doubt(&self, failure: &StoreFailure) {
        let mut doubt = locked(&self.doubt);
        *doubt = failure.doubt().max(*doubt);
    }
}

fn threads_of<D: Disk>(
    engine: Engine<D>,
    inboxes: &Arc<Inboxes>,
) -> (WalThread<D>, RowsThread, ReadThread) {
    let (wal, rows, reads) = engine.into_io_threads();
    (wal, rows.resting(rest(Arc::clone(inboxes))), reads)
}

/// Creates the function that a flush calls between two chunks. An urgent flush does not pause.
fn rest(inboxes: Arc<Inboxes>) -> Rest {
    let mut since = Instant::now();
    let mut foreground_count = 0;
    Box::new(move |chunk| {
        let before = std::mem::replace(
            &mut foreground_count,
            inboxes.foreground_count.load(Ordering::Relaxed),
        );
        // The duration of a flush's first chunk is unknown, so there is no pause after it.
        if !chunk.is_first && !chunk.is_urgent {
            let pressure = f32::from_bits(inboxes.pressure.load(Ordering::Relaxed));
            inboxes.rows.is_stopped_within(pause_after(
                since.elapsed(),
                pressure,
                foreground_count - before,
            ));
        }
        since = Instant::now();
    })
}

/// Returns the pause after a chunk. While memory is plentiful, it is twice as long as the chunk
/// `took`. Otherwise it is at most as long as that, and the shorter the fuller the memtables are.
/// The other work since the last chunk limits it.
fn pause_after(took: Duration, pressure: f32, foreground_count: u64) -> Duration {
    let factor = if pressure > 0.0 { (1.0 - pressure).max(0.0) } else { 2.0 };
    took.mul_f32(factor).min(PAUSE_PER_SUBMIT * u32::try_from(foreground_count).unwrap_or(u32::MAX))
}

/// Locks a mutex, also after a panic: no code leaves the values half changed.
fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn spawn(name: String, run: impl FnOnce() + Send + 'static) -> JoinHandle<()> {
    thread::Builder::new()
        .name(name)
        .spawn(run)
        .expect("a process that just started can start a few threads")
}

/// Most threads for the reads of clients. Background reads have half as many. Guess: the queue
/// depth that fills an SSD. Fewer would leave a fast disk idle; more would only wait for it, and
/// hold memory.
const READERS_MAX: usize = 32;
/// Page cache for each read that may run at once, as a measure of the store's memory: the size of
/// the largest object.
const CACHE_BYTES_PER_READ: usize = 4 << 20;
/// Longest pause of a flush for each submission of other work, of which even an idle node has some.
/// Guess: a slow sync, so a single client that writes without a break still gets whole pauses. With
/// less, flushes disturb such a client more; with more, they are slow on a nearly idle node.
const PAUSE_PER_SUBMIT: Duration = Duration::from_millis(10);
const REOPEN_WAIT_MIN: Duration = Duration::from_secs(1);
const REOPEN_WAIT_MAX: Duration = Duration::from_secs(30);
/// After this time without work, the WAL thread completes the last group of the WAL and checks the
/// free disk space.
const IDLE_AFTER: Duration = Duration::from_secs(1);
/// How often the WAL thread checks the free disk space while it has work. A full disk takes only
/// deletes, which write little.
const SPACE_CHECK_PERIOD: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flush_pauses_in_proportion_to_other_work() {
        let pause_ms =
            |pressure, count| pause_after(Duration::from_secs(1), pressure, count).as_millis();
        assert_eq!([0, 1, 100, 10_000].map(|count| pause_ms(0.0, count)), [0, 10, 1_000, 2_000]);
        assert_eq!([0.5, 1.5].map(|pressure| pause_ms(pressure, 10_000)), [500, 0]);
    }

    #[test]
    fn background_reads_do_not_use_the_readers_of_clients() {
        let inboxes = Arc::new(Inboxes::new(0));
        let mut threads =
            StorageThreads { inboxes, threads: Vec::new(), added: Added::default(), _done: None };
        threads.add(StoreEffect::Reads(ReadEffect::Partitions));
        threads.add(StoreEffect::Reads(ReadEffect::Load { keys: Vec::new() }));
        assert!(matches!(threads.added.reads[..], [ReadEffect::Load { .. }]));
        assert!(matches!(threads.added.background[..], [ReadEffect::Partitions]));
    }
}
