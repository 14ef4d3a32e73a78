//! Shoal's store, used as a replica uses it.
//!
//! Shape: the core runs in this thread, its engine in `StorageThreads` with a real directory. A put
//! is decoded, joined, and served when it is synced and the current slowdown has passed. A read is
//! served with the digest and the encoded object.
//! Invariant: the code is that of a node, except that the disk counts bytes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use shoal_protocol::id::{Actor, NodeId};
use shoal_protocol::object::{DigestKey, Object};
use shoal_server::os::storage_threads::{CommitTimes, StorageThreads};
use shoal_storage::engine::wal::WalOptions;
use shoal_storage::engine::{Doubt, OpenOptions};
use shoal_storage::{
    IngestId, RepairEvent, RowKey, RowsEffect, Store, StoreBudget, StoreDone, StoreEffect,
    StoreEvent, Visible, WriteVolume, slowdown,
};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::time::timeout_at;

use crate::Outcome;
use crate::closed_loop::{System, Taken};
use crate::counted_disk::{CountedDisk, Counters, WrittenBytes};
use crate::keys::{Keys, Put};
use crate::meter::Usage;

/// The memory limits of a store.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Memory {
    pub(crate) budget: StoreBudget,
    /// For pages of redb.
    pub(crate) cache_bytes: usize,
}

/// A store and its threads.
pub(crate) struct ShoalStore {
    store: Store,
    threads: StorageThreads,
    done: UnboundedReceiver<Vec<StoreDone>>,
    runtime: tokio::runtime::Runtime,
    counters: Arc<Counters>,
    out: Vec<StoreEffect>,
    events: Vec<StoreEvent>,
    flushes_in_progress: u32,
    /// Keys and values written by flushes.
    pub(crate) flushed: WriteVolume,
}

/// The measurements of a loop of reads.
pub(crate) struct Reads {
    pub(crate) count: u64,
    /// Reads served from memory.
    pub(crate) hits: u64,
    pub(crate) time: Duration,
    pub(crate) usage: Usage,
}

impl Memory {
    /// Returns the defaults of a node.
    pub(crate) fn of_a_node() -> Self {
        Self { budget: StoreBudget::default(), cache_bytes: 64 << 20 }
    }

    /// Divides this number of bytes as a node does.
    pub(crate) fn of_bytes(bytes: usize) -> Self {
        let node = Self::of_a_node();
        let pages = bytes / (node.bytes() / node.cache_bytes);
        Self {
            budget: StoreBudget { bytes: bytes - pages, ..StoreBudget::default() },
            cache_bytes: pages,
        }
    }

    pub(crate) fn bytes(self) -> usize {
        self.budget.bytes + self.cache_bytes
    }
}

impl ShoalStore {
    pub(crate) fn open(disk: &CountedDisk, memory: Memory) -> Outcome<Self> {
        let options = OpenOptions {
            node: NodeId(1),
            cluster: None,
            incarnation: Actor::incarnation(1),
            cache_bytes: memory.cache_bytes,
            wal: WalOptions::default(),
            reserve_bytes: 0,
            fanout: shoal_storage::Fanout::default(),
            compaction_bytes_min: 1 << 20,
            feed_bytes_min: 1 << 20,
            doubt: Doubt::Nothing,
            file_bytes_max: u64::MAX,
        };
        let (sender, done) = unbounded_channel();
        let (threads, recovered) =
            StorageThreads::start(disk.clone(), options, sender, CommitTimes::default())?;
        let mut out = Vec::new();
        let mut store = Store::new(memory.budget, recovered, &mut out);
        store.set_digest_key(DigestKey([7; 32]), &mut out);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
        let counters = disk.counters();
        let events = Vec::new();
        let flushed = WriteVolume::default();
        Ok(Self {
            store,
            threads,
            done,
            runtime,
            counters,
            out,
            events,
            flushes_in_progress: 0,
            flushed,
        })
    }

    /// Loads these keys, which must be in row order, bypassing the WAL.
    pub(crate) fn load(&mut self, keys: &mut Keys, order: &[usize]) -> Outcome<()> {
        let mut in_flight: Vec<IngestId> = Vec::new();
        for chunk in order.chunks(INGEST_ROWS) {
            let rows = chunk.iter().map(|index| keys.put(*index).map(|put| (put.key, put.delta)));
            let rows = rows.collect::<Outcome<Vec<_>>>()?;
            in_flight
                .push(self.store.ingest(rows, &mut self.out).ok_or("the store does not serve")?);
            self.submit();
            self.wait_for(&mut in_flight, 1)?;
        }
        self.wait_for(&mut in_flight, 0)
    }

    fn wait_for(&mut self, in_flight: &mut Vec<IngestId>, left: usize) -> Outcome<()> {
        while in_flight.len() > left {
            self.step(None)?;
            let events = std::mem::take(&mut self.events);
            in_flight.retain(|id| {
                !events.iter().any(
                    |event| matches!(event, StoreEvent::Repair(RepairEvent::Ingested { id: done, .. }) if done == id),
                )
            });
            self.submit();
        }
        Ok(())
    }

    /// Flushes everything into the rows.
    pub(crate) fn flush(&mut self) -> Outcome<()> {
        self.settle()?;
        self.store.flush(&mut self.out);
        self.settle()
    }

    /// Reads random keys with this many readers.
    pub(crate) fn reads(
        &mut self,
        keys: &mut Keys,
        readers: usize,
        time: Duration,
    ) -> Outcome<Reads> {
        self.settle()?;
        let before = Usage::now();
        let start = Instant::now();
        let mut count = 0;
        let mut hits = 0;
        let mut requested = 0_u64;
        let mut idle = readers;
        let mut waiting: BTreeMap<RowKey, usize> = BTreeMap::new();
        let mut is_over = false;

        while !is_over || !waiting.is_empty() {
            while idle > 0 && !is_over {
                requested += 1;
                is_over = requested.is_multiple_of(64) && start.elapsed() >= time;
                let key = keys.random_key();
                if self.respond(&key)? {
                    count += 1;
                    hits += 1;
                } else {
                    *waiting.entry(key).or_default() += 1;
                    idle -= 1;
                }
            }
            if waiting.is_empty() {
                continue;
            }

            self.submit();
            self.step(None)?;
            for event in std::mem::take(&mut self.events) {
                let StoreEvent::Ready { keys } = event else { continue };
                for key in keys {
                    let readers = waiting.remove(&key).unwrap_or(0);
                    for _ in 0..readers {
                        count += u64::from(self.respond(&key)?);
                    }
                    idle += readers;
                }
            }
        }

        Ok(Reads { count, hits, time: start.elapsed(), usage: Usage::now().since(before) })
    }

    /// Creates the response to a read; false if the row must be read from disk first.
    fn respond(&mut self, key: &RowKey) -> Outcome<bool> {
        match self.store.visible(key, &mut self.out) {
            Visible::Ready(mut visible) => {
                std::hint::black_box((visible.digest(), visible.bytes()))
            }
            Visible::Loading => return Ok(false),
            Visible::Damaged | Visible::Failed => return Err("a row cannot be read".into()),
        };
        Ok(true)
    }

    /// Handles completed work. Waits for some if necessary, at most until `until`.
    fn step(&mut self, until: Option<Instant>) -> Outcome<()> {
        let done = &mut self.done;
        let mut batch = match until {
            None => done.blocking_recv(),
            Some(until) => {
                match self.runtime.block_on(async { timeout_at(until.into(), done.recv()).await }) {
                    Ok(batch) => batch,
                    Err(_) => return Ok(()),
                }
            }
        };
        if batch.is_none() {
            return Err("the storage threads have ended".into());
        }

        while let Some(dones) = batch {
            for done in dones {
                if let StoreDone::Flushed { written, .. } = &done {
                    self.flushes_in_progress -= 1;
                    self.flushed.add(written);
                }
                self.store.handle(done, &mut self.out, &mut self.events);
            }
            batch = self.done.try_recv().ok();
        }

        match self.events.iter().find_map(|event| {
            if let StoreEvent::Failed(failure) = event { Some(failure) } else { None }
        }) {
            Some(failure) => Err(failure.clone().into()),
            None => Ok(()),
        }
    }
}

impl System for ShoalStore {
    fn put(&mut self, put: Put) -> Outcome<Taken> {
        let delta = Object::decode_shared(&put.delta)?;
        let lsn = self.store.apply(&put.key, &delta, put.delta, &mut self.out);
        Ok(Taken { sequence: lsn.0, hold: slowdown(self.store.pressure()) })
    }

    fn submit(&mut self) {
        if self.out.is_empty() {
            return;
        }
        let is_flush =
            |effect: &&StoreEffect| matches!(effect, StoreEffect::Rows(RowsEffect::Flush(_)));
        self.flushes_in_progress +=
            u32::try_from(self.out.iter().filter(is_flush).count()).unwrap_or(u32::MAX);
        for effect in self.out.drain(..) {
            self.threads.add(effect);
        }
        self.threads.submit(self.store.pressure());
    }

    fn durable(&mut self, until: Option<Instant>) -> Outcome<u64> {
        self.step(until)?;
        self.events.clear();
        Ok(self.store.synced().0)
    }

    fn settle(&mut self) -> Outcome<()> {
        self.submit();
        while self.flushes_in_progress > 0 {
            self.step(None)?;
            self.events.clear();
            self.submit();
        }
        Ok(())
    }

    fn written(&self) -> WrittenBytes {
        self.counters.now()
    }
}

/// Rows per `Store::ingest`, a few chunks of the rows file.
const INGEST_ROWS: usize = 50_000;
