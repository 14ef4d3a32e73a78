//! Machines: start, stop, loss of power, and the work of their storage threads.

use std::time::Duration;

use shoal_core::node::{Input, Node};
use shoal_protocol::id::Actor;
use shoal_protocol::object::Object;
use shoal_protocol::time::Instant;
use shoal_storage::engine::wal::WalOptions;
use shoal_storage::engine::{Doubt, Engine, OpenError, OpenOptions, damage, set_aside};
use shoal_storage::{Recovered, StoreDone, StoreEffect, StoreFailure, WalEffect};

use super::hardware::{Device, disk_time};
use super::host::{ClientConnections, Process};
use super::storage::{Storage, StorageStep, StorageThread, appended_bytes, describe};
use super::{Event, World};
use crate::cluster::disk::{SimDisk, Survival};
use crate::cluster::faults::{Act, DiskAct};
use crate::cluster::mutant::Mutant;

impl World {
    /// Performs one step of a fault.
    pub fn act(&mut self, act: Act) {
        self.trace_event(usize::MAX, "act", format!("{act:?}").as_bytes(), || format!("{act:?}"));
        match act {
            Act::Stop(pairs) => self.network.stop(&pairs),
            Act::Free(pairs) => self.network.free(&pairs),
            Act::SlowNode(node, factor) => self.network.slow_down(node, factor),
            Act::Narrow(bandwidth) => self.devices.bandwidth = bandwidth,
            Act::Crash(node) => self.crash(node),
            Act::Wipe(node) => self.wipe(node),
            Act::Restore(node) => self.restore(node),
            Act::LoseWal(node) => self.lose_wal(node),
            Act::LoseRows(node) => self.lose_rows(node),
            Act::Snapshot(node) => self.snapshot(node),
            Act::Unmount(node) => self.unmount(node),
            Act::Mount(node) => self.mount(node),
            Act::DeclareSnapshot(node) => self.hosts[node].config.from_snapshot = true,
            Act::Hush(node, talk) => self.hosts[node].hushed = Some(talk),
            Act::Hear(node) => self.hosts[node].hushed = None,
            Act::Copy(node) => self.duplicate(node, self.hosts[node].disk.copy()),
            Act::Duplicate(node) => self.duplicate(node, SimDisk::default()),
            Act::Lose(node) => {
                self.crash(node);
                self.hosts[node].is_lost = true;
            }
            Act::Return(node) => {
                self.hosts[node].is_lost = false;
                self.boot(node);
            }
            Act::Drain(node) => self.feed(node, Input::Drain),
            Act::Halt(node) => self.halt(node),
            Act::Boot(node) => self.boot(node),
            Act::Freeze(node, time) => {
                if self.hosts[node].still_until < self.now && self.is_running(node) {
                    self.network.note_running(node);
                }
                let until = &mut self.hosts[node].still_until;
                *until = (*until).max(self.now + time);
            }
            Act::Skew(node) => self.hosts[node].skew_ms = self.skew(),
            Act::SetClock(node, ahead) => {
                self.hosts[node].skew_ms = ahead.as_millis().try_into().unwrap_or(i64::MAX)
            }
            Act::SetClockBack(node, behind) => {
                self.hosts[node].skew_ms = -behind.as_millis().try_into().unwrap_or(i64::MAX)
            }
            Act::Disk(node, disk) => self.act_on_disk(node, disk),
        }
    }

    /// Ends all faults for good, and starts all nodes that do not run.
    pub fn heal(&mut self) {
        self.calm = true;
        self.network.calm();
        self.check_originals();
        for duplicate in self.nodes()..self.hosts.len() {
            self.crash(duplicate);
            self.hosts[duplicate].is_lost = true;
            // The original process may have stopped serving in favour of its duplicate. Then an
            // operator has to start it again, which happens here.
            if let Some(original) = self.profile.loser {
                self.halt(original);
            }
        }
        for node in 0..self.nodes() {
            self.hosts[node].slow_disk = 1;
            self.hosts[node].hushed = None;
            self.hosts[node].is_lost = false;
            self.hosts[node].disk.set_space(crate::cluster::disk::Space::Enough);
            self.hosts[node].disk.calm();
            self.boot(node);
        }
    }

    fn act_on_disk(&mut self, node: usize, act: DiskAct) {
        let host = &mut self.hosts[node];
        let disk = &host.disk;
        match act {
            DiskAct::ErrorIn(operations) => disk.error_at(disk.operations() + operations),
            DiskAct::ReadErrorIn(reads) => disk.read_error_at(reads),
            DiskAct::CrashIn(operations) => disk.crash_at(disk.operations() + operations),
            DiskAct::Full => {
                let bytes: usize = disk.files().iter().map(|(_, bytes)| bytes).sum();
                disk.set_space(crate::cluster::disk::Space::Reserve(bytes as u64));
            }
            DiskAct::Free => disk.set_space(crate::cluster::disk::Space::Enough),
            DiskAct::Slow(factor) => host.slow_disk = factor,
        }
    }

    /// Starts a node, unless it runs. If its disk fails, the node is started again later.
    pub(super) fn boot(&mut self, node: usize) {
        if self.is_running(node) || self.hosts[node].is_lost || self.stale.destroyed.contains(&node)
        {
            return;
        }
        let older = self.keep_disk(node);
        match self.open_at_start(node) {
            Ok((storage, recovered)) => {
                self.start(node, storage, recovered);
                self.fail_closed(node);
                self.has_started(node, older);
            }
            Err(error) => {
                self.cannot_open(node, &error);
                let later = self.now + self.dice.millis((50, 500));
                self.agenda.plan(later, Event::Boot { node });
            }
        }
    }

    fn start(&mut self, node: usize, storage: Storage, recovered: Recovered) {
        self.count("boots");
        self.copies.note_start(self.id(node), &recovered);
        let seed = self.dice.seed();
        let zero = self.dice.below(1 << 40);
        let nonce = self.dice.number();

        let host = &mut self.hosts[node];
        host.boot += 1;
        host.config.boot_nonce = nonce;
        host.config.has_set_aside =
            set_aside::numbers(&host.disk).is_ok_and(|numbers| !numbers.is_empty());
        let mut now = host.clock(self.now);
        now.instant = Instant(self.now.0 + zero);

        let mut effects = Vec::new();
        match Node::new(host.config.clone(), recovered, seed, now, &mut effects) {
            Ok(started) => {
                let clients = ClientConnections::default();
                host.process = Some(Process {
                    node: started,
                    storage,
                    zero,
                    tick_at: None,
                    vain_ticks_count: 0,
                    clients,
                    open_calls: Default::default(),
                    event_loop: Default::default(),
                    logged: Default::default(),
                });
                let text = format!("boot {}", host.boot);
                self.trace_event(node, "boot", text.as_bytes(), || text.clone());
                self.perform(node, effects);
                self.plan_tick(node);
            }
            Err(error) => self.find("no damage", format!("node {node} does not start: {error}")),
        }
    }

    /// Opens the store of a machine that starts. It stays closed if the history has damaged its
    /// rows.
    fn open_at_start(&mut self, node: usize) -> Result<(Storage, Recovered), OpenError> {
        let options = self.options(node);
        match self.open(node, &options) {
            Ok((engine, recovered)) => Ok((Storage::new(engine), recovered)),
            Err(error) if self.stale.without_rows.contains(&node) => {
                let (recovered, failure) =
                    damage::closed_store(&self.hosts[node].disk, &options, error)?;
                Ok((Storage::closed(failure), recovered))
            }
            Err(error) => Err(error),
        }
    }

    fn open(
        &mut self,
        node: usize,
        options: &OpenOptions,
    ) -> Result<(Engine<SimDisk>, Recovered), OpenError> {
        let (engine, recovered) = Engine::open(&self.hosts[node].disk, options)?;
        self.hosts[node].doubt = Doubt::Nothing;
        if recovered.damaged_records > 0 && !self.stale.without_wal.contains(&options.node) {
            self.find(
                "no damage",
                format!("node {node} finds {} damaged records", recovered.damaged_records),
            );
        }
        Ok((engine, recovered))
    }

    fn options(&mut self, node: usize) -> OpenOptions {
        let host = &self.hosts[node];
        OpenOptions {
            node: host.config.node,
            cluster: Some(host.config.cluster),
            incarnation: Actor::incarnation(self.dice.number()),
            cache_bytes: self.profile.page_cache_bytes,
            wal: WalOptions {
                segment_bytes: if self.profile.is_loaded {
                    16 * SEGMENT_BYTES
                } else {
                    SEGMENT_BYTES
                },
                secret: 0,
            },
            reserve_bytes: 0,
            fanout: shoal_storage::Fanout::PAIRS,
            compaction_bytes_min: if self.profile.is_loaded {
                4 << 20
            } else {
                COMPACTION_BYTES_MIN
            },
            // Histories with small memtables have short feeds, too.
            feed_bytes_min: (host.config.limits.storage.bytes / 4) as u64,
            doubt: host.doubt,
            file_bytes_max: self.profile.file_bytes_max,
        }
    }

    fn cannot_open(&mut self, node: usize, error: &OpenError) {
        let text = error.to_string();
        self.trace_event(node, "cannot open", text.as_bytes(), || text.clone());
        self.count("opens failed");
        if self.hosts[node].disk.is_dead() {
            let survival = self.survival();
            let seed = self.dice.number();
            self.hosts[node].disk = self.hosts[node].disk.crash(survival, seed);
            self.hosts[node].trust();
        } else if let OpenError::Disk(failure) = error {
            self.doubt(node, failure);
        } else {
            self.find("no damage", format!("node {node} cannot open its store: {error}"));
        }
    }

    /// Cuts a machine's power.
    pub(super) fn crash(&mut self, node: usize) {
        self.count("crashes");
        let survival = self.survival();
        let seed = self.dice.number();
        let disk = self.hosts[node].disk.crash(survival, seed);
        self.end(node);
        self.hosts[node].disk = disk;
        self.hosts[node].trust();
        self.shadows.retain(|(of, _), _| *of != node);
    }

    fn doubt(&mut self, node: usize, failure: &StoreFailure) {
        let doubt = &mut self.hosts[node].doubt;
        *doubt = failure.doubt().max(*doubt);
    }

    /// Stops a process in good order: it closes its files. Open requests get no response.
    pub(super) fn halt(&mut self, node: usize) {
        self.count("halts");
        // An error while the last process closes its files would stay unnoticed;
        // docs/design/storage.md#failures describes this gap.
        self.hosts[node].disk.calm();
        self.end(node);
    }

    fn end(&mut self, node: usize) {
        self.hosts[node].still_until = self.now;
        let Some(process) = self.hosts[node].process.take() else { return };
        for (client, attempt) in process.clients.waiting() {
            self.lose(client, attempt.0);
        }
        self.network.forget_caller(node);
        self.trace_event(node, "end", &[], String::new);
    }

    fn survival(&mut self) -> Survival {
        self.dice.pick(&Survival::ALL)
    }

    /// Gives an effect to the storage threads.
    pub(super) fn push_storage(&mut self, node: usize, effect: StoreEffect) {
        self.note_copies(node, &effect);
        let boot = self.hosts[node].boot;
        if self.mutant == Some(Mutant::AckBeforeSync)
            && let StoreEffect::Wal(WalEffect::Append(record)) = &effect
        {
            let done = StoreDone::Synced { through: record.lsn, wal_end: 0 };
            self.agenda.plan(
                self.now,
                Event::Storage { node, boot, step: StorageStep::Done(Box::new(done)) },
            );
        }
        if matches!(self.mutant, Some(Mutant::SkipCovered | Mutant::LimitInMerge))
            && let StoreEffect::Wal(WalEffect::Append(record)) = &effect
        {
            let applied = Object::decode(&record.delta).expect("nodes log canonical deltas");
            self.shadows.entry((node, record.key.place())).or_default().merge_into(&applied);
        }

        let Some(thread) = StorageThread::of(&effect) else {
            self.plan_storage(node, REOPEN_US, StorageStep::Reopen);
            return;
        };
        let Some(process) = &mut self.hosts[node].process else { return };
        let storage = &mut process.storage;
        if storage.engine.is_none() {
            return;
        }

        // If reads have no thread of their own, the WAL's thread does them.
        let thread = if thread == StorageThread::Reads && !self.profile.storage.has_reader {
            StorageThread::Wal
        } else {
            thread
        };
        let queue = storage.thread(thread);
        queue.effects.push(effect);
        if !std::mem::replace(&mut queue.is_working, true) {
            self.plan_storage(node, self.io_us(thread), StorageStep::Work(thread));
        }
    }

    fn io_us(&self, thread: StorageThread) -> (u64, u64) {
        match thread {
            StorageThread::Wal | StorageThread::Rows => self.profile.storage.write_us,
            StorageThread::Reads => self.profile.storage.read_us,
        }
    }

    /// Returns whether the time of a storage thread's work depends on its bytes.
    fn is_disk_timed(&self, thread: StorageThread) -> bool {
        self.is_timed || thread == StorageThread::Wal && self.devices.bandwidth.disk.is_some()
    }

    fn plan_storage(&mut self, node: usize, after_us: (u64, u64), step: StorageStep) {
        let time = self.dice.micros(after_us).saturating_mul(self.hosts[node].slow_disk);
        let at = match step {
            StorageStep::Work(thread) if self.is_disk_timed(thread) => {
                self.occupy(Device::Disk(node, thread), Duration::ZERO)
            }
            _ => self.now,
        };
        let at = at + time.min(STORAGE_MAX);
        let boot = self.hosts[node].boot;
        self.agenda.plan(at, Event::Storage { node, boot, step });
    }

    /// Performs the next step of a running node's storage threads.
    pub(super) fn storage_step(&mut self, node: usize, step: StorageStep) {
        match step {
            StorageStep::Work(thread) => self.work(node, thread),
            StorageStep::End(ending) => self.perform_ending(node, ending),
            StorageStep::Reopen => self.reopen(node),
            StorageStep::Done(done) => {
                let text = describe(&done);
                self.trace_event(node, "stored", text.as_bytes(), || text.clone());
                if matches!(*done, StoreDone::Failed(_)) {
                    self.count("storage failures");
                }
                if matches!(*done, StoreDone::Flushed { .. }) {
                    self.count("flushes");
                }
                self.note_synced_copies(node, &done);
                self.feed(node, Input::Stored(*done));
            }
        }
    }

    fn work(&mut self, node: usize, thread: StorageThread) {
        let all = self.dice.percent(80);
        let disk = self.disk(node);
        let Some(process) = &mut self.hosts[node].process else { return };
        let storage = &mut process.storage;
        let queue = storage.thread(thread);
        if thread == StorageThread::Reads && !all {
            queue.effects = self.dice.shuffled(std::mem::take(&mut queue.effects));
        }
        let count =
            if all { queue.effects.len() } else { self.dice.index(queue.effects.len()) + 1 };
        let batch: Vec<StoreEffect> =
            queue.effects.drain(..count.min(queue.effects.len())).collect();
        let again = !queue.effects.is_empty();
        queue.is_working = again;

        // The WAL counts by its records: a node that has run for a while recycles segments, and
        // fills none with zeros.
        let moved_bytes =
            || if thread == StorageThread::Reads { disk.read_bytes() } else { disk.usage().bytes };
        let before = moved_bytes();
        let appended = batch.iter().map(appended_bytes).sum();
        let done = storage.engine.as_mut().map(|engine| engine.perform(batch)).unwrap_or_default();
        let bytes = if thread == StorageThread::Wal { appended } else { moved_bytes() - before };
        let end = if self.is_disk_timed(thread) {
            let time = disk_time(thread, bytes, self.devices.bandwidth);
            self.occupy(Device::Disk(node, thread), time)
        } else {
            self.now
        };
        if again {
            self.plan_storage(node, self.io_us(thread), StorageStep::Work(thread));
        }
        self.done(node, done, end);
    }

    /// Plans when the node hears of work that lasts until `end`. If the disk lost power meanwhile,
    /// the machine ends.
    fn done(&mut self, node: usize, done: Vec<StoreDone>, end: Instant) {
        if self.hosts[node].disk.is_dead() {
            return self.lose_power(node);
        }
        for done in done {
            if let StoreDone::Failed(failure) = &done {
                self.doubt(node, failure);
            }
            let earliest = end + self.dice.micros(self.profile.storage.done_us);
            let boot = self.hosts[node].boot;
            let Some(process) = &mut self.hosts[node].process else { return };
            let storage = &mut process.storage;
            let at = storage.done_at(&done, earliest);
            if matches!(done, StoreDone::Failed(_)) {
                storage.bury();
            }
            self.agenda
                .plan(at, Event::Storage { node, boot, step: StorageStep::Done(Box::new(done)) });
        }
    }

    /// Cuts a machine's power in the middle of a write, and starts it again later.
    fn lose_power(&mut self, node: usize) {
        self.count("torn writes");
        self.crash(node);
        let later = self.now + self.dice.millis((50, 2_000));
        self.agenda.plan(later, Event::Boot { node });
    }

    fn reopen(&mut self, node: usize) {
        if self.hosts[node]
            .process
            .as_ref()
            .is_some_and(|process| process.storage.closed_by.is_some())
        {
            return;
        }
        let options = self.options(node);
        match self.open(node, &options) {
            Ok((engine, recovered)) => {
                if let Some(process) = &mut self.hosts[node].process {
                    process.storage = Storage::new(engine);
                }
                let done = StoreDone::Reopened(Box::new(recovered));
                self.storage_step(node, StorageStep::Done(Box::new(done)));
            }
            Err(_) if self.hosts[node].disk.is_dead() => self.lose_power(node),
            Err(error) => {
                if self.stale.without_rows.contains(&node)
                    && let Some(failure) = damage::give_up(&self.hosts[node].disk, &error)
                {
                    return self.storage_step(
                        node,
                        StorageStep::Done(Box::new(StoreDone::Failed(failure))),
                    );
                }
                self.cannot_open(node, &error);
                self.plan_storage(node, REOPEN_US, StorageStep::Reopen);
            }
        }
    }
}

/// Size of the WAL's segments, in bytes. Small enough for every history to recycle some.
const SEGMENT_BYTES: u64 = 64 << 10;
/// How long a host waits before it reopens a failed store, in µs.
const REOPEN_US: (u64, u64) = (20_000, 300_000);
/// Longest time for one step of a disk. Work that began during a fault must not last long after it.
const STORAGE_MAX: Duration = Duration::from_secs(3);
/// So little that histories compact their files.
const COMPACTION_BYTES_MIN: u64 = 1 << 10;
