//! Rows files are split, compacted and removed, and no crash or disk error meanwhile loses a write.

mod thresholds;

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use redb::StorageBackend;
use shoal_core::rules::Rule;
use shoal_protocol::address::Place;
use shoal_protocol::causality::Dot;
use shoal_protocol::id::{Actor, Partition};
use shoal_protocol::object::{Mint, Object, Operation, Value, bind};
use shoal_protocol::time::{Day, Hlc, Instant};
use shoal_sim::cluster::disk::{SimDisk, Space, Survival};
use shoal_sim::storage::{BUDGET, Rig, SIBLINGS, below, options, partition, random, verify};
use shoal_storage::engine::{Disk, Doubt, OpenError, OpenOptions};
use shoal_storage::rules::StorageRule;
use shoal_storage::{Compaction, Extent, RowKey, StoreBudget, StoreEvent, hint_partition};
use shoal_testkit::tier;

const PARTITIONS_COUNT: u16 = 4;
const ROWS_COUNT: u64 = 16;
/// The filled store is split once.
const FILE_BYTES_MAX: u64 = 110 << 10;
const HALVES: [&str; 2] = ["rows-000001.redb", "rows-000002.redb"];
const COPY: &str = "compaction-1.redb";

/// What a store has acknowledged.
#[derive(Clone, Default)]
struct Ledger {
    objects: BTreeMap<RowKey, Object>,
    dropped: BTreeSet<u16>,
    writes_count: u64,
}

impl Ledger {
    /// Returns a sibling of about `bytes` after compression, by an actor of its own.
    fn delta(&mut self, bytes: usize) -> Object {
        self.writes_count += 1;
        let mut random = random(self.writes_count);
        let digits: Vec<String> =
            (0..bytes / 8).map(|_| format!("{:016x}", below(&mut random, u64::MAX))).collect();
        let value =
            Value::json(format!(r#"{{"a":"{}","b":"{}"}}"#, self.writes_count, digits.concat()));
        let dot = Dot { actor: Actor::session(30_000, self.writes_count), n: 1 };
        let mint = Mint { dot, prev: 0, hlc: Hlc(self.writes_count), total: None };
        bind(&Operation::AddSibling { value }, &mint, &Object::default()).unwrap()
    }
}

struct Files {
    disk: SimDisk,
    rig: Rig,
    ledger: Ledger,
    second: u64,
}

impl Files {
    fn open(disk: &SimDisk, ledger: &Ledger, options: &OpenOptions) -> Result<Self, OpenError> {
        // One piece of a memtable has rows for several files.
        let mut rig = Rig::open_within(disk, options, StoreBudget { bytes: 1 << 20, ..BUDGET })?;
        rig.settle();
        Ok(Self { disk: disk.clone(), rig, ledger: ledger.clone(), second: 0 })
    }

    fn filled(options: &OpenOptions) -> Self {
        let mut files = Self::open(&SimDisk::default(), &Ledger::default(), options).unwrap();
        let keys = (0..PARTITIONS_COUNT)
            .flat_map(|index| (0..ROWS_COUNT).map(move |number| (index, number)));
        for (index, number) in keys {
            let delta = files.ledger.delta(if number == 0 { 5_000 } else { 500 });
            files.ledger.objects.insert(key(index, number), delta);
        }
        let rows = files
            .ledger
            .objects
            .iter()
            .map(|(key, object)| (key.clone(), object.encode()))
            .collect();
        files.rig.store.ingest(rows, &mut files.rig.out);
        files.rig.settle();
        files
    }

    fn split() -> Self {
        let mut files = Self::filled(&splitting());
        files.compact(&[]);
        assert_eq!(files.names(), HALVES);
        files
    }

    /// Returns the store as it is after a power failure at this moment.
    fn crashed(&self, point: u64) -> Self {
        let image = self.disk.crash_copy(Survival::ALL[usize::try_from(point).unwrap() % 4], point);
        Self::open(&image, &self.ledger, &splitting())
            .unwrap_or_else(|error| panic!("crash at {point}: {error}"))
    }

    /// Opens the store again after an error, without a power failure.
    fn reopened(self) -> Self {
        let Self { disk, rig, ledger, .. } = self;
        let doubt = rig.failure().map_or(Doubt::Nothing, |failure| failure.doubt());
        disk.calm();
        drop(rig);
        Self::open(&disk, &ledger, &OpenOptions { doubt, ..splitting() }).unwrap()
    }

    /// Writes to a row in each of these partitions, without a flush.
    fn write(&mut self, partitions: &[u16]) {
        for index in partitions {
            if self.rig.has_failed() || self.ledger.dropped.contains(index) {
                continue;
            }
            let key = key(*index, self.ledger.writes_count % ROWS_COUNT);
            let delta = self.ledger.delta(8);
            let lsn = self.rig.store.apply(&key, &delta, delta.encode(), &mut self.rig.out);
            self.rig.settle();
            if self.rig.store.synced() >= lsn {
                self.ledger.objects.entry(key).or_default().merge_into(&delta);
            }
        }
    }

    fn flush(&mut self) {
        self.rig.store.flush(&mut self.rig.out);
        self.rig.settle();
    }

    fn drop_partition(&mut self, index: u16) {
        self.ledger.objects.retain(|key, _| key.partition().index != index);
        let extent = Extent { partition: key(index, 0).partition(), keyspace: None };
        self.rig.store.drop_rows(extent, self.rig.store.synced(), &mut self.rig.out);
        self.rig.settle();
        self.ledger.dropped.extend((!self.rig.has_failed()).then_some(index));
    }

    fn sweep(&mut self) -> Compaction {
        self.second += 1;
        self.rig.store.sweep(Instant(self.second * 1_000_000), None, &mut self.rig.out);
        self.rig.settle();
        self.rig.store.row_stats().compaction
    }

    /// Sweeps until nothing is left to do or the store fails, and flushes writes to `partitions`
    /// between the chunks.
    fn compact(&mut self, partitions: &[u16]) {
        for _ in 0..100 {
            if self.sweep() == Compaction::Running {
                self.write(partitions);
                self.flush();
            }
            if self.rig.store.next_sweep().is_none() {
                return;
            }
        }
        panic!("sweeps do not end: {:?}", self.rig.store.row_stats());
    }

    /// Splits the file, empties one half while the WAL has records of it, and shrinks the other
    /// one.
    fn live(&mut self) {
        self.compact(&[0, 3]);
        self.write(&[0, 3]);
        self.flush();
        self.write(&[1, 3]);
        for index in 1..PARTITIONS_COUNT {
            self.drop_partition(index);
        }
        self.compact(&[0]);
    }

    fn names(&self) -> Vec<String> {
        let names = self.disk.list().unwrap().into_iter();
        names.filter(|name| name.starts_with("rows") || name.starts_with("compaction")).collect()
    }

    fn check(&mut self, what: &str) {
        assert_eq!((self.rig.failure(), self.rig.recovered.damaged_records), (None, 0), "{what}");
        verify(&self.disk.copy(), what);
        for (key, acknowledged) in &self.ledger.objects {
            let found =
                self.rig.read(key).unwrap_or_else(|| panic!("{what}: {key:?} cannot be read"));
            let mut merged = found.clone();
            merged.merge_into(acknowledged);
            assert!(merged == found, "{what}: {key:?} has lost a write");
            self.rig.check_index(key, what);
        }
        for key in self
            .ledger
            .dropped
            .iter()
            .flat_map(|index| (0..ROWS_COUNT).map(|number| key(*index, number)))
        {
            assert!(self.rig.read(&key) == Some(Object::default()), "{what}: {key:?} is back");
        }
    }
}

fn key(index: u16, number: u64) -> RowKey {
    let place =
        Place { keyspace: SIBLINGS, collection: "".into(), key: format!("{number:02}").into() };
    RowKey::new(Partition { index, ..partition() }, &place)
}

fn splitting() -> OpenOptions {
    OpenOptions { file_bytes_max: FILE_BYTES_MAX, ..whole() }
}

/// A partition takes about one chunk.
fn whole() -> OpenOptions {
    OpenOptions { cache_bytes: 64 << 10, compaction_bytes_min: 1 << 10, ..options() }
}

/// Returns the numbers of the syncs, renames and removals that `work` performs.
fn barriers(start: &Files, work: impl Fn(&mut Files)) -> Vec<u64> {
    let mut files = start.crashed(0);
    let before = files.disk.barriers().len();
    work(&mut files);
    files.disk.barriers().split_off(before)
}

/// Returns the store after a crash at each sync of its next flush.
fn crashed_flushes(start: &Files) -> impl Iterator<Item = Files> {
    barriers(start, Files::flush).into_iter().map(|point| {
        let mut files = start.crashed(0);
        files.disk.crash_at(point);
        files.flush();
        files.crashed(point)
    })
}

/// Checks that a test passes, and fails without the rule.
fn needs(rule: Rule, test: impl Fn()) {
    test();
    Rule::break_only(Some(rule));
    let broken = catch_unwind(AssertUnwindSafe(test));
    Rule::break_only(None);
    assert!(broken.is_err(), "nothing is lost without {rule:?}");
}

#[test]
fn a_split_a_removal_and_a_compaction_lose_nothing_at_any_crash_or_disk_error() {
    let filled = Files::filled(&splitting());
    // A fault in one of the writes before a sync leaves no other state than one in the last of
    // them.
    let points: BTreeSet<u64> =
        barriers(&filled, Files::live).into_iter().flat_map(|at| [at - 1, at]).collect();
    let step = points.len() / tier::count("fault points", [8, 40, points.len()]);
    for point in points.into_iter().step_by(step | 1) {
        for is_crash in [true, false] {
            let mut files = filled.crashed(0);
            let what = format!("fault at {point}, crash: {is_crash}");
            if is_crash {
                files.disk.crash_at(point)
            } else {
                files.disk.error_at(point)
            }
            files.live();
            files = if is_crash { files.crashed(point) } else { files.reopened() };
            files.check(&what);

            files.live();
            files.crashed(0).check(&what);
            let stats = files.rig.store.row_stats();
            assert!(
                files.names().len() == 1 && stats.reclaimable_bytes < 8 << 10,
                "{what}: {:?} {stats:?}",
                files.names()
            );
        }
    }
}

#[test]
fn a_split_ends_although_the_node_restarts_after_each_chunk() {
    let mut files = Files::filled(&splitting());
    let restarts = (0..20).position(|restart| {
        files = files.crashed(restart);
        assert_eq!(
            files.sweep(),
            if restart == 0 { Compaction::Wanted } else { Compaction::Paused }
        );
        files.write(&[0, 3]);
        files.flush();
        files.sweep();
        files.names() == HALVES
    });
    assert!(restarts > Some(2), "{restarts:?}");
    files.check("after the split");
}

#[test]
fn a_copy_repeats_the_commit_that_a_crash_has_kept_from_it() {
    let mut begun = Files::filled(&splitting());
    assert_eq!([(); 5].map(|()| begun.sweep())[4], Compaction::Running);
    begun.write(&[0, 1, 2]);
    needs(Rule::Storage(StorageRule::CopiesCatchUp), || {
        for mut files in crashed_flushes(&begun) {
            assert!(files.disk.exists(COPY).unwrap());
            files.compact(&[]);
            files.check("after the split");
        }
    });
}

#[test]
fn the_wal_is_kept_until_every_file_has_its_part_of_a_flush() {
    let mut split = Files::split();
    split.write(&[0, 3]);
    needs(Rule::Storage(StorageRule::FlushesEndInLastFile), || {
        for mut files in crashed_flushes(&split) {
            files.check("after a crash");
        }
    });
}

#[test]
fn an_error_in_a_copy_does_not_stop_the_store() {
    let filled = Files::filled(&splitting());
    let syncs = barriers(&filled, |files| _ = [files.sweep(), files.sweep()]);
    let mut files = filled.crashed(0);
    // The commit of the first chunk fails.
    files.disk.error_at(syncs[syncs.len() - 1]);
    files.sweep();
    assert_eq!((files.sweep(), files.names()), (Compaction::Wanted, vec!["rows.redb".into()]));
    files.compact(&[0]);
    assert_eq!(files.names(), HALVES);
    files.check("after the second copy");
}

#[test]
fn the_space_of_rows_that_are_dropped_during_a_copy_comes_back() {
    let mut files = Files::filled(&whole());
    files.drop_partition(3);
    files.drop_partition(2);
    assert_eq!([files.sweep(), files.sweep()], [Compaction::Wanted, Compaction::Running]);
    files.drop_partition(0);
    files.drop_partition(1);
    assert!((0..5).any(|_| files.sweep() == Compaction::Wanted));
}

#[test]
fn a_partition_is_never_split() {
    let mut files = Files::filled(&OpenOptions { file_bytes_max: 1, ..whole() });
    files.compact(&[0, 1, 2, 3]);
    assert_eq!(files.rig.store.row_stats().files_count, u64::from(PARTITIONS_COUNT));
    assert_eq!(
        files.rig.store.row_stats().keyspaces[&SIBLINGS].live,
        u64::from(PARTITIONS_COUNT) * ROWS_COUNT
    );
    files.check("after all splits");
}

#[test]
fn hints_stay_in_one_file() {
    let mut files = Files::filled(&OpenOptions { file_bytes_max: 1, ..whole() });
    let hints = [0, 3].map(|index| {
        RowKey::new(hint_partition(key(index, 0).partition()), &key(index, 0).place())
    });
    let rows = hints.map(|key| (key, files.ledger.delta(500).encode()));
    files.rig.store.ingest(rows.into(), &mut files.rig.out);
    files.compact(&[]);
    files.rig.store.scan_hints(None, &mut files.rig.out);
    files.rig.settle();
    assert!(
        matches!(files.rig.events.last(), Some(StoreEvent::Scanned { page, .. }) if page.rows.len() == 2)
    );
}

#[test]
fn a_file_without_new_rows_is_not_written_and_does_not_hold_the_wal() {
    let mut files = Files::split();
    let idle = files.disk.bytes(HALVES[0]);
    files.write(&[3]);
    files.flush();
    assert!(files.disk.bytes(HALVES[0]) == idle);
    assert!(files.crashed(0).rig.recovered.memtable.is_empty());
}

#[test]
fn an_empty_file_is_removed_and_its_dropped_rows_stay_dropped() {
    needs(Rule::Storage(StorageRule::EmptyFilesLeaveState), || {
        for (dropped, left) in [([0, 1], HALVES[1]), ([2, 3], HALVES[0])] {
            let mut files = Files::split();
            files.write(&dropped);
            for index in dropped {
                files.drop_partition(index);
            }
            files.compact(&[]);
            assert_eq!(files.names(), [left]);
            files.crashed(0).check("after the removal");
        }
    });
}

#[test]
fn a_pass_of_tombstone_gc_goes_through_all_files() {
    let mut files = Files::split();
    let keys = [0, 3].map(|index| key(index, ROWS_COUNT));
    let mint = Mint {
        dot: Dot { actor: Actor::session(100, 1), n: 1 },
        prev: 0,
        hlc: Hlc(1),
        total: None,
    };
    let tombstone = bind(&Operation::Delete, &mint, &Object::default()).unwrap();
    let Rig { store, out, .. } = &mut files.rig;
    for key in keys.iter() {
        _ = store.apply(key, &tombstone, tombstone.encode(), out);
    }
    store.purge(Day(200), Arc::new(keys.iter().map(RowKey::partition).collect()), out);
    files.compact(&[]);
    assert_eq!((files.rig.store.purged(), files.rig.store.freed().keys), (Day(200), 2));
}

#[test]
fn a_missing_or_older_file_is_refused_and_no_other_one_is_removed() {
    let mut files = Files::filled(&splitting());
    let old_meta = files.disk.bytes("meta.redb");
    files.compact(&[]);
    let old_half = files.disk.bytes(HALVES[0]);
    files.write(&[0, 3]);
    files.flush();

    for (name, content, blamed) in [
        (HALVES[0], None, HALVES[0]),
        (HALVES[0], Some(old_half), HALVES[0]),
        (HALVES[0], Some(files.disk.bytes(HALVES[1])), HALVES[0]),
        ("meta.redb", None, "meta.redb"),
        ("meta.redb", Some(old_meta), "rows.redb"),
    ] {
        let disk = files.disk.copy();
        content.map_or_else(|| disk.remove(name).unwrap(), |content| disk.put(name, content));
        let refused = Rig::open(&disk).err();
        assert!(
            matches!(&refused, Some(OpenError::Damaged { file, .. }) if file == blamed),
            "{name}: {refused:?}"
        );
        assert!(disk.exists(HALVES[1]).unwrap());
    }
}

#[test]
fn after_an_io_error_only_the_affected_file_is_copied() {
    let mut files = Files::split();
    files.write(&[3]);
    files.disk.error_at(files.disk.operations() + 1);
    files.flush();
    let handles = HALVES.map(|name| files.disk.open(name).unwrap());
    files = files.reopened();
    files.check("after the error");

    // The handle of a replaced file does not see what happens under its former name.
    let disk = files.disk.clone();
    drop(files);
    for name in HALVES.iter() {
        disk.put(name, Vec::new());
    }
    assert_eq!(handles.map(|handle| handle.len().unwrap() > 0), [false, true]);
}
