//! Compares the rows file with a simple model of it.
//!
//! After any sequence of flushes (also repeated and interrupted ones), loads, sweeps, repairs and
//! damage, the ranges, counts, row counts, indexes and feed must describe exactly the content of
//! the table `rows`. Damage is a flipped bit of a stored value.

mod bounded;
mod cases;
mod census;
mod checks;
mod cold;
mod compactions;
mod compression;
mod damage;
mod documents;
mod examining;
mod histories;
mod indexes;
mod lists;
mod ranges;
mod space;
mod sweeps;
mod usage;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::Bytes;
use proptest::prelude::*;
use redb::ReadableTable;
use redb::backends::InMemoryBackend;
use shoal_protocol::address::Place;
use shoal_protocol::causality::Dot;
use shoal_protocol::id::{Actor, KeyspaceId, Lsn, Partition, ReplicationClass};
use shoal_protocol::object::{Conflict, Element, Mint, Object, Operation, Value, bind};
use shoal_protocol::time::{Hlc, WallTime};

use self::cases::flipped;
use super::*;
use crate::effect::{FeedContent, FeedId, FeedRequest, Flush, ScanId, ScanRequest, StoreDone};
use crate::key::{Extent, RowKey, RowRange, decode_partition, encode_partition};
use crate::maintenance::dropping::{DropId, DropRows};
use crate::maintenance::row_counts::{RowCounts, RowStats};
use crate::maintenance::scrubbing::{RangeRepair, RangeRepairTask};
use crate::maintenance::sweeping::Sweep;
use crate::memtable::{Delta, Memtable};
use crate::row::Row;
use crate::rowset::{FeedRows, IngestRow, RowRead, VerifyReport, WriteVolume};
use crate::tree::{KeySpan, Quarantine, ROOT_LEVEL};

const LWW: KeyspaceId = KeyspaceId(2);
const DIGEST_KEY: DigestKey = DigestKey([7; 32]);
const KEYS_COUNT: usize = 12;

/// One step of a history. Rows are given by number, damage by a bit.
#[derive(Clone, Debug)]
enum Step {
    Flush(Vec<(usize, u8)>),
    /// The last flush again, from the WAL, as after a crash with unknown result.
    Again,
    /// A flush that is interrupted after this many chunks, and then repeated.
    CutShort(Vec<(usize, u8)>, usize),
    Ingest(Vec<(usize, u8)>),
    /// The whole state of each row, as joined from other replicas.
    Heal(BTreeSet<usize>),
    /// Removes the rows of one keyspace of a partition, or all its rows, except those with the
    /// latest lsns. The removal is interrupted first, and then repeated.
    Drop(u16, Option<bool>, u64, usize),
    /// Lets values expire by a time, and removes one keyspace or none.
    Sweep(u8, Option<bool>),
    /// Copies one chunk of rows, and replaces the file after the last one.
    Compact,
    /// The disk has this free space from now on.
    FreeSpace(DiskSpace),
    /// Chooses other indexes, and makes this many sweeps.
    Index(u8, usize),
    SpoilRow(usize, usize),
    SpoilRanges(u8, usize),
    SpoilCounts(u8, usize),
}

/// Small limits, so that short histories have several chunks and trimmed feeds.
const BOUNDS: Bounds = Bounds {
    pages_max: usize::MAX,
    rows_max: 3,
    bytes_max: 600,
    weight_max: usize::MAX,
    feed_bytes_min: 600,
    fanout: Fanout::PAIRS,
};

struct World {
    writer: RowsWriter,
    lww: Arc<LwwKeyspaces>,
    /// While there are any, writes go to the indexed field.
    indexes: Arc<Indexes>,
    /// Whether any row has ever been damaged.
    was_unreadable: bool,
    /// Expected content of the rows, except for damaged ones.
    model: BTreeMap<RowKey, Object>,
    /// Rows without their whole state in the file.
    damaged: BTreeSet<RowKey>,
    /// Partitions with damage outside of the rows.
    spoiled: BTreeSet<Partition>,
    last_flush: Option<Flush>,
    free_space: DiskSpace,
    dots: u64,
    lsn: u64,
}

impl World {
    fn new() -> Self {
        let database = Database::builder().create_with_backend(InMemoryBackend::new()).unwrap();
        begin(&database, 1).unwrap();
        let mut writer = RowsWriter::open(database, 1, 0).unwrap();
        writer.bounds = BOUNDS;
        let model = BTreeMap::new();
        let damaged = BTreeSet::new();
        let spoiled = BTreeSet::new();
        let lww = Arc::new(LwwKeyspaces([(LWW, None)].into()));
        Self {
            writer,
            lww,
            indexes: Arc::default(),
            was_unreadable: false,
            model,
            damaged,
            spoiled,
            last_flush: None,
            free_space: DiskSpace::Enough,
            dots: 0,
            lsn: 0,
        }
    }

    /// Creates a world in which every row was written once.
    fn flushed() -> Self {
        let mut world = Self::new();
        world.step(Step::Flush((0..KEYS_COUNT).map(|row| (row, 3)).collect()));
        world
    }

    fn step(&mut self, step: Step) {
        match step {
            Step::Flush(writes) => {
                let work = self.work(&writes);
                self.flush(work);
            }
            Step::Again => {
                if let Some(work) = self.last_flush.clone() {
                    let work = Flush { rows: Arc::new(self.replayed(&work.rows)), ..work };
                    // A whole state repairs rows that were damaged since it was flushed.
                    let healed = work.rows.iter().filter(|(_, entry)| entry.heals);
                    for (key, _) in healed {
                        self.damaged.remove(key);
                    }
                    self.flush(work);
                }
            }
            Step::CutShort(writes, chunks) => {
                let work = self.work(&writes);
                let mut left = chunks;
                let _ = catch_unwind(AssertUnwindSafe(|| {
                    self.writer.flush(&work, &mut |_| {
                        // resume_unwind panics without printing a message.
                        left = left
                            .checked_sub(1)
                            .unwrap_or_else(|| std::panic::resume_unwind(Box::new(())));
                    })
                }));
                self.check_rows();
                self.check_replay_from(&work);
                self.flush(work);
            }
            Step::Ingest(writes) => {
                let rows = self.rows(&writes);
                self.ingest(&rows);
            }
            Step::Heal(rows) => self.heal(&rows),
            Step::Drop(at, lww, kept, chunks) => {
                self.drop_rows(
                    Extent { partition: partition(at), keyspace: lww.map(keyspace) },
                    kept,
                    chunks,
                );
            }
            Step::Sweep(by, lww) => {
                let row_stats = self.sweep(by.into(), lww.map(keyspace));
                self.check_swept(by.into(), &row_stats);
                self.check_indexes(&row_stats);
            }
            Step::Index(bits, sweeps_count) => {
                self.indexes = indexes::chosen(bits);
                let work = self.idle_sweep();
                for _ in 0..sweeps_count {
                    _ = self.writer.sweep(&work, &mut |_| ()).unwrap();
                }
            }
            Step::Compact => _ = self.compact(),
            Step::FreeSpace(free_space) => self.free_space = free_space,
            Step::SpoilRow(row, bit) => {
                if !self.damaged.contains(&row_key(row))
                    && self.spoil(ROWS, row_key(row).as_bytes(), bit)
                {
                    self.damaged.insert(row_key(row));
                    self.was_unreadable = true;
                }
            }
            Step::SpoilRanges(which, bit) => self.spoil_any(RANGES, which, bit),
            Step::SpoilCounts(which, bit) => self.spoil_any(COUNTS, which, bit),
        }
    }

    fn flush(&mut self, work: Flush) {
        let (written, _) = self.writer.flush(&work, &mut |_| ()).unwrap();
        assert_eq!(written.rows, work.rows.iter().len() as u64);
        assert_eq!(Some(self.writer.reader().at().replay_from), work.replay_from);
        self.last_flush = Some(work);
    }

    /// Returns what a replay of the WAL restores of a memtable after a crash.
    fn replayed(&self, frozen: &Memtable) -> Memtable {
        let marks = self.writer.marks().unwrap();
        let mut replayed = Memtable::default();
        for (key, entry) in frozen.iter() {
            let object = entry.object();
            let lsn = entry.lsn;
            let heals = entry.heals && marks.is_whole(key, lsn);
            replayed.join(key, Delta { object: &object, bytes: &object.encode(), lsn, heals });
        }
        replayed
    }

    fn drop_rows(&mut self, extent: Extent, kept: u64, chunks: usize) {
        let work = DropRows {
            id: DropId(0),
            extent,
            through: Lsn(self.lsn.saturating_sub(kept)),
            from: None,
        };
        let gone: Vec<_> = self
            .pairs(ROWS)
            .into_iter()
            .filter(|(key, value)| {
                let is_old = Row::decode(key, value).is_none_or(|row| row.lsn <= work.through);
                key.starts_with(&extent.prefix()) && is_old
            })
            .collect();
        for (key, _) in gone {
            let key = RowKey::decode(&key).unwrap();
            self.model.remove(&key);
            self.damaged.remove(&key);
        }

        for steps_max in [chunks, usize::MAX] {
            let mut step = work.clone();
            for _ in 0..steps_max {
                let before = self.writer.reader().at().drops;
                step.from = self.writer.drop_rows(&step, &mut |_| ()).unwrap().1;
                assert_eq!(self.writer.reader().at().drops, before + 1);
                if step.from.is_none() {
                    break;
                }
            }
            self.check_rows();
        }
        assert!(self.feed(extent.partition, 1).floor >= work.through);
        // Repeating an earlier flush would bring the rows back.
        self.last_flush = None;
    }

    fn ingest(&mut self, rows: &[IngestRow]) -> WriteVolume {
        let rules = RowRules {
            lww: &self.lww,
            no_dictionary: &BTreeSet::new(),
            indexes: &self.indexes,
            digest_key: &DIGEST_KEY,
            free_space: self.free_space,
        };
        self.writer.ingest(rows, rules, &mut |_| ()).unwrap()
    }

    fn heal(&mut self, rows: &BTreeSet<usize>) {
        let mut frozen = Memtable::default();
        for row in rows {
            let key = row_key(*row);
            let lsn = self.next_lsn();
            let whole = self.model.entry(key.clone()).or_default();
            frozen.join(&key, Delta { object: whole, bytes: &whole.encode(), lsn, heals: true });
            self.damaged.remove(&key);
        }
        let work = self.frozen(frozen);
        self.flush(work);
    }

    /// Creates a memtable of operations, each bound to the current state.
    fn work(&mut self, writes: &[(usize, u8)]) -> Flush {
        let mut frozen = Memtable::default();
        for (row, operation) in writes {
            let (key, delta) = self.write(*row, *operation);
            let lsn = self.next_lsn();
            frozen.join(&key, Delta { object: &delta, bytes: &delta.encode(), lsn, heals: false });
        }
        self.frozen(frozen)
    }

    fn frozen(&mut self, frozen: Memtable) -> Flush {
        Flush {
            free_space: self.free_space,
            rows: Arc::new(frozen),
            replay_from: Some(Lsn(self.lsn)),
            is_first: true,
            is_urgent: false,
            lww: Arc::clone(&self.lww),
            no_dictionary: Arc::default(),
            indexes: Arc::clone(&self.indexes),
            digest_key: DIGEST_KEY,
        }
    }

    /// Returns whole objects after some operations, as another replica has them.
    fn rows(&mut self, writes: &[(usize, u8)]) -> Vec<IngestRow> {
        let mut rows = BTreeMap::new();
        for (row, operation) in writes {
            let (key, _) = self.write(*row, *operation);
            rows.insert(key.clone(), self.model[&key].encode());
        }
        let rows =
            rows.into_iter().map(|(key, object)| IngestRow { key, object, lsn: self.next_lsn() });
        rows.collect()
    }

    fn write(&mut self, row: usize, operation: u8) -> (RowKey, Object) {
        let key = row_key(row);
        let text = format!("\"{}\"", "x".repeat(usize::from(operation) * 3));
        // The last operations write values that need pieces.
        let text = if operation < 230 {
            text.into()
        } else {
            documents::Documents(self.dots).noise(6_500)
        };
        let expires_at = operation.is_multiple_of(2).then_some(WallTime(operation.into()));
        let value = Value { expires_at, ..Value::json(text) };
        let element = Element::Int(i64::from(operation % 7));
        let operation = match operation % 5 {
            0 => Operation::Delete,
            1 => Operation::AddSibling { value },
            2 => Operation::SetAdd { element },
            3 => Operation::SetClear,
            _ => Operation::Replace { value },
        };
        let is_plain = self.indexes.is_empty() || operation == Operation::Delete;
        let operation = if is_plain {
            operation
        } else {
            Operation::MapUpdate { field: "a".into(), operation: operation.into() }
        };
        self.dots += 1;
        let mint = Mint {
            dot: Dot { actor: Actor(1), n: self.dots },
            prev: 0,
            hlc: Hlc(self.dots),
            total: None,
        };
        let object = self.model.entry(key.clone()).or_default();
        let delta = bind(&operation, &mint, object).unwrap();
        object.merge_into(&delta);
        if key.keyspace() == LWW {
            object.prune_lww();
        }
        (key, delta)
    }

    fn next_lsn(&mut self) -> Lsn {
        self.lsn += 1;
        Lsn(self.lsn)
    }

    fn reader(&self) -> Arc<Snapshot> {
        self.writer.reader().snapshot()
    }

    fn feed(&self, partition: Partition, rows_max: usize) -> FeedRows {
        self.reader().feed(&feed_request(partition, Lsn(0), rows_max, usize::MAX)).unwrap()
    }

    fn partitions(&self) -> BTreeSet<Partition> {
        self.reader().partitions().unwrap()
    }

    fn verified(&self) -> VerifyReport {
        let mut report = VerifyReport::default();
        for partition in self.partitions() {
            self.reader().verify(partition, &mut report).unwrap();
        }
        report
    }

    fn pairs(&self, table: Pairs) -> Vec<(Vec<u8>, Vec<u8>)> {
        let pairs = self.writer.commit(|transaction| {
            let table = transaction.open_table(table).unwrap();
            let pairs = table.iter().unwrap().map(Result::unwrap);
            Ok(pairs.map(|(key, value)| (key.value().to_vec(), value.value().to_vec())).collect())
        });
        pairs.unwrap()
    }

    fn every_pair(&self) -> Vec<Vec<(Vec<u8>, Vec<u8>)>> {
        [ROWS, RANGES, FEED, COUNTS, ROW_COUNTS, EXPIRIES].map(|table| self.pairs(table)).to_vec()
    }

    fn put(&self, table: Pairs, key: &[u8], value: &[u8]) {
        let put = self.writer.commit(|transaction| {
            transaction.open_table(table).unwrap().insert(key, value).unwrap();
            Ok(())
        });
        put.unwrap();
    }

    fn remove(&self, table: Pairs, key: &[u8]) {
        let removed = self.writer.commit(|transaction| {
            transaction.open_table(table).unwrap().remove(key).unwrap();
            Ok(())
        });
        removed.unwrap();
    }
}

fn feed_request(
    partition: Partition,
    after: Lsn,
    rows_max: usize,
    bytes_max: usize,
) -> FeedRequest {
    FeedRequest {
        id: FeedId(0),
        partition,
        after,
        rows_max,
        bytes_max,
        content: FeedContent::Objects,
    }
}

fn partition(index: u16) -> Partition {
    Partition { class: ReplicationClass::new(3, 0, 0), index }
}

fn keyspace(is_lww: bool) -> KeyspaceId {
    if is_lww { LWW } else { KeyspaceId(1) }
}

/// Returns a row in one of two partitions; every third is in an `lww` keyspace.
fn row_key(row: usize) -> RowKey {
    let keyspace = keyspace(row.is_multiple_of(3));
    let place = Place { keyspace, collection: "c".into(), key: format!("{row:02}").into() };
    RowKey::new(partition(u16::try_from(row % 2).unwrap()), &place)
}
