//! The three threads of an engine. They can run in parallel, each on its own part of the files.
//!
//! Shape: `WalThread` (WAL and meta file), `RowsThread` (everything that writes rows),
//! `ReadThread`.
//! Invariants: each storage thread runs under `guarded`; after a failure a storage thread reports
//! `Failed` last and does nothing more; everything reported as done stays done.

use std::collections::BTreeSet;
use std::sync::{Arc, PoisonError};

use super::free_space::{FreeSpaceMonitor, SharedRowsSpace};
use super::held::HeldSnapshots;
use super::meta::Meta;
use super::rows::{FilesReader, RowRules, RowsFiles};
use super::set_aside;
use super::wal::Wal;
use super::{Disk, guarded};
use crate::effect::{
    Ingest, ReadEffect, RepairEvent, RowsEffect, StoreDone, StoreFailure, WalEffect, WalRecord,
};
use crate::lease::StoreLeases;
use crate::maintenance::dropping::DropRows;
use crate::rowset::{CommittedChunk, IngestRow};

/// One thread of an engine.
pub trait StorageThread {
    /// The effects that it performs.
    type Effect;

    /// Performs effects in order. `Failed` is always the last completion; after it, the storage
    /// thread performs nothing.
    fn perform(&mut self, effects: Vec<Self::Effect>) -> Vec<StoreDone>;

    /// Performs work for idle times. Must be called when there were no effects for a while, and
    /// before a clean stop.
    fn idle(&mut self) -> Vec<StoreDone> {
        Vec::new()
    }
}

/// Holds a thread's files until their first failure, and then closes them. Later work does nothing.
#[derive(Clone, Debug)]
struct FailStop<T>(Option<T>);

impl<T> FailStop<T> {
    fn work(
        &mut self,
        work: impl FnOnce(&mut T, &mut Vec<StoreDone>) -> Result<(), StoreFailure>,
    ) -> Vec<StoreDone> {
        let mut done = Vec::new();
        let Some(alive) = &mut self.0 else { return done };
        if let Err(failure) = guarded(|| work(alive, &mut done)) {
            self.close();
            done.push(StoreDone::Failed(failure));
        }
        done
    }

    fn close(&mut self) {
        let dead = self.0.take();
        // A failed database may fail or panic again while it is closed. No data depends on that.
        let _ = guarded(|| {
            drop(dead);
            Ok(())
        });
    }
}

impl<T> Drop for FailStop<T> {
    fn drop(&mut self) {
        self.close();
    }
}

/// Appends to the WAL, makes leases and blobs durable, and watches the free space.
#[derive(Debug)]
pub struct WalThread<D: Disk>(FailStop<WalWork<D>>);

#[derive(Debug)]
pub(super) struct WalWork<D: Disk> {
    pub(super) disk: D,
    pub(super) wal: Wal<D::WalFile>,
    pub(super) meta: Arc<Meta>,
    /// The leases and the WAL's epoch, as the meta file has them.
    pub(super) leases: StoreLeases,
    pub(super) wal_epoch: u64,
    pub(super) free_space: FreeSpaceMonitor,
    /// The numbers of the last `StoreDone::SetAside`; `None` before the first look.
    pub(super) set_aside: Option<Vec<u8>>,
    /// Length of the WAL when the last burst of writes was noticed.
    pub(super) burst_at: u64,
    /// How often the storage thread was idle since then.
    pub(super) idle_count: u32,
    /// Whether the WAL has given back all space since then. It does so only once, because a trickle
    /// of writes would otherwise create a segment after each flush.
    pub(super) is_shrunk: bool,
}

impl<D: Disk> WalThread<D> {
    pub(super) fn new(work: WalWork<D>) -> Self {
        Self(FailStop(Some(work)))
    }

    /// Prepares a part of the next WAL segment, so that later appends do not wait for it. Call it
    /// after all completions were delivered.
    pub fn keep_ahead(&mut self) -> Vec<StoreDone> {
        self.0.work(|work, _| work.wal.keep_ahead(&work.disk))
    }

    /// Checks the free space. Call it regularly while there is work: other programs fill and free
    /// the disk, too.
    pub fn look_at_space(&mut self) -> Vec<StoreDone> {
        self.0.work(WalWork::check_space)
    }
}

impl<D: Disk> StorageThread for WalThread<D> {
    type Effect = WalEffect;

    /// Writes all `Append`s as one group.
    fn perform(&mut self, effects: Vec<WalEffect>) -> Vec<StoreDone> {
        self.0.work(|work, done| work.perform(effects, done))
    }

    /// Writes an empty group after the last one, so that damage in it cannot be mistaken for a torn
    /// write. Also prepares the next segment and checks the free space. After a long quiet, shrinks
    /// the WAL.
    fn idle(&mut self) -> Vec<StoreDone> {
        self.0.work(|work, done| {
            work.burst_at = work.wal.position();
            // If the newest file of the WAL is missing, sealing would start a segment with a higher
            // epoch. A restart would then no longer see the loss. So wait until the store has a new
            // incarnation.
            if work.wal.epoch() >= work.wal_epoch {
                work.wal.seal(&work.disk)?;
            }
            work.idle_count = work.idle_count.saturating_add(1);
            if !work.is_shrunk {
                work.wal.prepare(&work.disk)?;
                work.is_shrunk =
                    work.idle_count >= SHRINK_AFTER_IDLE_COUNT && work.wal.shrink(&work.disk)?;
            }
            work.check_space(done)
        })
    }
}

impl<D: Disk> WalWork<D> {
    fn perform(
        &mut self,
        effects: Vec<WalEffect>,
        done: &mut Vec<StoreDone>,
    ) -> Result<(), StoreFailure> {
        if self.set_aside.is_none() {
            self.check_set_aside(done)?;
        }

        // Group commit: all records that have arrived since the last call share one sync.
        let mut records: Vec<WalRecord> = Vec::with_capacity(effects.len());
        let mut others = Vec::new();
        for effect in effects {
            match effect {
                WalEffect::Append(record) => records.push(record),
                WalEffect::Trim { .. } | WalEffect::Lease(_) | WalEffect::Persist { .. } => {
                    others.push(effect)
                }
            }
        }

        if let Some(through) = records.last().map(|record| record.lsn) {
            self.wal.append(&self.disk, &records)?;

            // The WAL has started a segment. Note that in the meta file before any of its records
            // is acknowledged, so that the loss of this file would be noticed.
            if self.wal_epoch < self.wal.epoch() {
                self.wal_epoch = self.wal.epoch();
                self.meta.put_leases(self.leases, self.wal_epoch)?;
            }
            // Estimate the space that the flush will need. The key counts twice: in the row and in
            // the feed.
            let bytes = records
                .iter()
                .map(|record| (record.delta.len() + 2 * record.key.as_bytes().len()) as u64);
            self.free_space.appended(
                through,
                bytes.chain(records.iter().map(|record| record.index_bytes.into())).sum(),
            );
            done.push(StoreDone::Synced { through, wal_end: self.wal.position() });
        }

        for effect in others {
            match effect {
                WalEffect::Append(_) => {}
                WalEffect::Trim { replay_from } => {
                    self.wal.release(&self.disk, replay_from)?;
                    self.free_space.flushed(replay_from);
                }
                WalEffect::Lease(leases) => {
                    // A new incarnation has acknowledged nothing that a missing file had, so the
                    // loss need no longer be reported.
                    if std::mem::replace(&mut self.leases, leases).incarnation != leases.incarnation
                    {
                        self.wal_epoch = self.wal_epoch.min(self.wal.epoch());
                    }
                    self.meta.put_leases(leases, self.wal_epoch)?;
                    done.push(StoreDone::Leased(leases));
                }
                WalEffect::Persist { persist_id, name, bytes } => {
                    self.meta.put_blob(&name, &bytes)?;
                    done.push(StoreDone::Persisted { persist_id });
                }
            }
        }

        if self.wal.position() - self.burst_at >= BURST_BYTES {
            self.burst_at = self.wal.position();
            self.idle_count = 0;
            self.is_shrunk = false;
            self.check_space(done)?;
        }
        Ok(())
    }

    fn check_space(&mut self, done: &mut Vec<StoreDone>) -> Result<(), StoreFailure> {
        done.extend(self.free_space.check(&self.disk)?.map(StoreDone::Space));
        self.check_set_aside(done)
    }

    /// Reports the directories that were set aside. While the store is open, they can only become
    /// fewer.
    fn check_set_aside(&mut self, done: &mut Vec<StoreDone>) -> Result<(), StoreFailure> {
        if self.set_aside.as_ref().is_none_or(|numbers| !numbers.is_empty()) {
            let numbers = set_aside::numbers(&self.disk)?;
            if self.set_aside.replace(numbers.clone()).unwrap_or_default() != numbers {
                done.push(StoreDone::SetAside { numbers });
            }
        }
        Ok(())
    }
}

/// Flushes, ingests, drops, sweeps and repairs rows.
pub struct RowsThread {
    rows: FailStop<(RowsFiles, HeldSnapshots)>,
    rest: Rest,
    space: SharedRowsSpace,
}

/// Called after every written chunk of rows. It may sleep to leave time for the other storage
/// threads.
pub type Rest = Box<dyn FnMut(CommittedChunk) + Send>;

impl RowsThread {
    pub(super) fn new(rows: RowsFiles, held: HeldSnapshots, space: SharedRowsSpace) -> Self {
        Self { rows: FailStop(Some((rows, held))), rest: Box::new(|_| {}), space }
    }

    /// Sets the function that is called after every chunk. It may sleep, to leave time for the
    /// other storage threads.
    #[must_use]
    pub fn resting(self, rest: Rest) -> Self {
        Self { rest, ..self }
    }
}

impl std::fmt::Debug for RowsThread {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RowsThread").field("rows", &self.rows).finish_non_exhaustive()
    }
}

impl StorageThread for RowsThread {
    type Effect = RowsEffect;

    fn perform(&mut self, effects: Vec<RowsEffect>) -> Vec<StoreDone> {
        let rest = &mut self.rest;
        let shared = &self.space;
        self.rows.work(|(rows, held), done| {
            let mut effects = effects.into_iter().peekable();
            while let Some(effect) = effects.next() {
                done.push(match effect {
                    RowsEffect::Flush(work) => {
                        let (written, paused_at) = rows.flush(&work, rest)?;
                        let replay_from = work.replay_from.filter(|_| paused_at.is_none());
                        StoreDone::Flushed { replay_from, paused_at, written }
                    }
                    RowsEffect::Ingest(first) => {
                        let mut loads = vec![first];
                        while let Some(RowsEffect::Ingest(next)) =
                            effects.next_if(|next| matches!(next, RowsEffect::Ingest(_)))
                        {
                            loads.push(next);
                        }
                        done.extend(ingest(rows, loads, rest)?);
                        continue;
                    }
                    RowsEffect::Drop(work) => {
                        let (written, from) =
                            rows.write(work.extent.partition, |file| file.drop_rows(&work, rest))?;
                        StoreDone::Dropped { work: DropRows { from, ..work }, written }
                    }
                    RowsEffect::Sweep(work) => {
                        let swept = rows.sweep(&work, rest)?;
                        let space = rows.space()?;
                        *shared.lock().unwrap_or_else(PoisonError::into_inner) = space;
                        StoreDone::Swept(Box::new(swept))
                    }
                    RowsEffect::Hold { cuts, reads } => {
                        held.hold(cuts, &rows.reader().snapshots()?);
                        StoreDone::Held { reads }
                    }
                    RowsEffect::RangeRepair(work) => StoreDone::RangesRepaired(Box::new(
                        rows.write(work.partition, |file| file.repair_ranges(work))?,
                    )),
                });
            }
            done.extend(rows.new_quarantines());
            rows.note_progress()
        })
    }
}

/// Ingests rows. Several loads become one transaction, because a transaction for each costs more
/// than writing its rows.
fn ingest(
    rows: &mut RowsFiles,
    loads: Vec<Ingest>,
    rest: &mut Rest,
) -> Result<Vec<StoreDone>, StoreFailure> {
    let mut done = Vec::new();
    for run in runs_without_common_key(loads) {
        let mut all: Vec<IngestRow> =
            run.iter().flat_map(|load| load.rows.iter().cloned()).collect();
        all.sort_by(|a, b| a.key.cmp(&b.key));
        let Some(Ingest { lww, no_dictionary, indexes, digest_key, free_space, .. }) = run.last()
        else {
            continue;
        };
        let rules = RowRules { lww, no_dictionary, indexes, digest_key, free_space: *free_space };
        let mut written = rows.ingest(&all, rules, rest)?;

        // The first completion reports what the whole transaction has written.
        for Ingest { id, rows, .. } in run {
            let keys = rows.iter().map(|row| row.key.clone()).collect();
            done.push(StoreDone::Ingested { id, keys, written: std::mem::take(&mut written) });
        }
    }
    Ok(done)
}

/// Splits loads where a key occurs again, because a transaction takes each key once. Usually they
/// stay one run. A page that was sent twice begins another.
fn runs_without_common_key(loads: Vec<Ingest>) -> Vec<Vec<Ingest>> {
    let mut runs = Vec::new();
    let mut run = Vec::new();
    let mut keys = BTreeSet::new();
    for load in loads {
        if load.rows.iter().any(|row| keys.contains(&row.key)) {
            runs.push(std::mem::take(&mut run));
            keys.clear();
        }
        keys.extend(load.rows.iter().map(|row| row.key.clone()));
        run.push(load);
    }
    runs.push(run);
    runs
}

/// Reads rows, without waiting for the other storage threads. Clones can work in parallel.
#[derive(Clone, Debug)]
pub struct ReadThread(FailStop<(FilesReader, HeldSnapshots)>);

impl ReadThread {
    pub(super) fn new(rows: FilesReader, held: HeldSnapshots) -> Self {
        Self(FailStop(Some((rows, held))))
    }
}

impl StorageThread for ReadThread {
    type Effect = ReadEffect;

    fn perform(&mut self, effects: Vec<ReadEffect>) -> Vec<StoreDone> {
        self.0.work(|(rows, held), done| {
            let mut effects = effects.into_iter().peekable();
            while let Some(effect) = effects.next() {
                done.push(match effect {
                    ReadEffect::Load { mut keys } => {
                        // Combine consecutive loads, so that together they have one limit of bytes.
                        while let Some(ReadEffect::Load { keys: more }) =
                            effects.next_if(|next| matches!(next, ReadEffect::Load { .. }))
                        {
                            keys.extend(more);
                        }
                        rows.load(keys, done)?;
                        continue;
                    }
                    ReadEffect::Scan(request) => StoreDone::Scanned(rows.scan(&request)?),
                    ReadEffect::Examine(request) => rows.examine(&request)?,
                    ReadEffect::Lookup(request) => {
                        StoreDone::LookedUp(Box::new(rows.look_up(*request)?))
                    }
                    ReadEffect::Feed(request) => StoreDone::FeedRead {
                        id: request.id,
                        read: rows.read(request.partition, |file| file.feed(&request))?,
                    },
                    ReadEffect::Tree(read) => StoreDone::Repair(held.read(read, rows)?),
                    ReadEffect::Scrub(step) => StoreDone::Repair(RepairEvent::Verified {
                        partition: step.partition,
                        report: rows.read(step.partition, |file| file.scrub(*step))?,
                    }),
                    ReadEffect::Partitions => {
                        StoreDone::Repair(RepairEvent::Partitions { partitions: rows.sizes()? })
                    }
                    ReadEffect::Usage(mut task) => {
                        rows.measure(&mut task)?;
                        StoreDone::Repair(RepairEvent::Usage(task))
                    }
                    ReadEffect::Weigh { key, bytes, rows_count } => StoreDone::Weighed {
                        weight: rows.read(key.partition(), |file| file.flush_debt(&key, bytes))?
                            * rows_count,
                    },
                });
            }
            Ok(())
        })
    }
}

/// Bytes of WAL that count as a burst of writes. The free space is checked after each one.
const BURST_BYTES: u64 = 4 << 20;
/// Idle times, of about a second each, after which a burst of writes counts as over, and the WAL
/// shrinks. Guess. A larger value keeps unused segments on the disk for longer; with a smaller one,
/// segments are deleted and created again between bursts.
const SHRINK_AFTER_IDLE_COUNT: u32 = 30;
