//! The work of tombstone GC, of the feed and of drops does not grow with the rows. Bytes are
//! counted at the file.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use redb::{BackendError, StorageBackend};
use shoal_protocol::time::Day;

use super::documents::Documents;
use super::*;
use crate::maintenance::gc::Pass;

/// A file that counts the bytes that are read from it.
#[derive(Clone, Debug, Default)]
struct CountingFile(Arc<InMemoryBackend>, Arc<AtomicUsize>);

impl StorageBackend for CountingFile {
    fn len(&self) -> Result<u64, BackendError> {
        self.0.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.1.fetch_add(out.len(), Relaxed);
        self.0.read(offset, out)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.0.set_len(len)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.0.write(offset, data)
    }
}

impl CountingFile {
    /// Opens the file with an empty cache, and returns the bytes that `work` reads.
    fn cold(&self, world: &mut World, work: impl FnOnce(&mut World)) -> usize {
        world.writer = World::new().writer;
        let is_new = self.len().unwrap() == 0;
        let database = Database::builder().create_with_backend(self.clone()).unwrap();
        if is_new {
            begin(&database, 1).unwrap();
        }
        world.writer = RowsWriter::open(database, 1, 1 << 20).unwrap();
        self.1.store(0, Relaxed);
        work(world);
        self.1.load(Relaxed)
    }
}

impl World {
    /// Flushes one operation on each row, by an actor that ends on `day`.
    fn write_until(
        &mut self,
        day: u16,
        rows: impl IntoIterator<Item = usize>,
        operation: &Operation,
    ) {
        let mut frozen = Memtable::default();
        for key in rows.into_iter().map(numbered) {
            let actor = Actor::incarnation(1).until(Day(day));
            let lsn = self.next_lsn();
            let mint = Mint { dot: Dot { actor, n: lsn.0 }, prev: 0, hlc: Hlc(lsn.0), total: None };
            let object = self.model.entry(key.clone()).or_default();
            let delta = bind(operation, &mint, object).unwrap();
            object.merge_into(&delta);
            frozen.join(&key, Delta { object: &delta, bytes: &delta.encode(), lsn, heals: false });
        }
        self.writer.bounds.weight_max = usize::MAX;
        let work = self.frozen(frozen);
        self.flush(work);
    }

    /// Runs a whole pass. Returns the numbers of removed and of rewritten rows.
    fn pass(&mut self, horizon: u16) -> (usize, usize) {
        let mut next = Some(Vec::new());
        let mut counts = (0, 0);
        while let Some(from) = next {
            let pass = Some(Pass {
                horizon: Day(horizon),
                partitions: Arc::new([partition(0)].into()),
                from,
            });
            let (dropped, lww, free_space) = Default::default();
            let work = Sweep {
                doubted_time: None,
                dropped,
                expired_by: None,
                lww,
                indexes: Arc::default(),
                may_compact: false,
                pass,
                free_space,
            };
            let swept = self.writer.sweep(&work, &mut |_| ()).unwrap();
            for key in swept.ended.iter() {
                self.model.remove(key);
            }
            for key in swept.rewritten.iter() {
                self.model.get_mut(key).unwrap().purge(Day(horizon));
            }
            counts = (counts.0 + swept.ended.len(), counts.1 + swept.rewritten.len());
            next = swept.passed.unwrap().next;
        }
        counts
    }

    /// Returns the keys that the feed names after an lsn; `None` if it has a gap.
    fn named(&self, after: u64, content: FeedContent) -> Option<Vec<RowKey>> {
        let request = FeedRequest {
            content,
            ..feed_request(partition(0), Lsn(after), usize::MAX, usize::MAX)
        };
        let page = self.reader().feed(&request).unwrap();
        assert!(page.finished && page.damaged.is_empty());
        (page.floor <= Lsn(after)).then(|| page.rows.into_iter().map(|row| row.key).collect())
    }
}

fn numbered(row: usize) -> RowKey {
    RowKey::new(partition(0), &Place { key: format!("{row:05}").into(), ..row_key(1).place() })
}

fn changed_keys() -> FeedContent {
    FeedContent::Keys { keyspace: Some(numbered(0).keyspace()) }
}

fn watch(row: usize) -> FeedContent {
    FeedContent::Watched { scope: numbered(row).as_bytes().to_vec() }
}

/// Returns a put that does not compress.
fn put(bytes: usize) -> Operation {
    Operation::Replace {
        value: Value { bytes: Documents(1).noise(bytes).into(), ..Value::json("1") },
    }
}

/// Returns ten rows, of which the first four are deleted and the next four overwritten by an actor
/// that ends on day 7.
fn with_due_rows() -> World {
    let mut world = World::new();
    world.writer.bounds.feed_bytes_min = 1 << 20;
    world.write_until(3, 0..10, &put(10));
    world.write_until(7, 0..4, &Operation::Delete);
    world.write_until(7, 4..8, &put(20));
    world
}

#[test]
fn a_pass_the_feed_and_a_step_of_a_drop_read_a_small_part_of_the_rows() {
    const ROWS_BYTES: usize = 2_000_000;
    let mut world = World::new();
    let file = CountingFile::default();
    file.cold(&mut world, |world| {
        world.write_until(3, 0..2_000, &put(1_000));
        assert_eq!(world.pairs(EXPIRIES), [], "a row that was written once is never due");
        world.write_until(7, [100, 900], &Operation::Delete);
        world.write_until(7, [1_500], &put(1_000));
    });

    let early = file.cold(&mut world, |world| assert_eq!(world.pass(6), (0, 0)));
    let due = file.cold(&mut world, |world| assert_eq!(world.pass(7), (2, 1)));
    let keys = file
        .cold(&mut world, |world| assert_eq!(world.named(0, changed_keys()).unwrap().len(), 2_003));
    let watched = file
        .cold(&mut world, |world| assert_eq!(world.named(0, watch(5)), Some(vec![numbered(5)])));
    let step = file.cold(&mut world, |world| {
        world.writer.bounds = Bounds { rows_max: 20, bytes_max: 20_000, ..world.writer.bounds };
        let extent = Extent { partition: partition(0), keyspace: None };
        let work = DropRows { id: DropId(0), extent, through: Lsn(world.lsn), from: None };
        assert!(world.writer.drop_rows(&work, &mut |_| ()).unwrap().1.is_some());
    });
    let read = [early, due, keys, watched, step];
    assert!(read.iter().all(|bytes| *bytes < ROWS_BYTES / 10), "{read:?}");
    assert!(world.pairs(FEED).len() > 1_500, "the feed goes in steps, too");
}

#[test]
fn a_pass_and_a_compaction_leave_the_feed_as_it_is_and_restart_only_the_watches_of_removed_rows() {
    let mut world = with_due_rows();
    let before = world.pairs(FEED);
    assert_eq!([6, 7, 8].map(|horizon| world.pass(horizon)), [(0, 0), (4, 4), (0, 0)]);
    while world.compact() {}
    world.check();
    assert_eq!((world.pairs(FEED), world.pairs(EXPIRIES)), (before, Vec::new()));

    assert_eq!(world.named(10, changed_keys()), Some((0..8).map(numbered).collect()));
    assert_eq!(world.named(10, FeedContent::Objects), Some((4..8).map(numbered).collect()));
    assert_eq!(world.named(10, watch(4)), Some(vec![numbered(4)]));
    assert_eq!([10, 11].map(|after| world.named(after, watch(0))), [None, Some(Vec::new())]);
}

#[test]
fn a_lost_entry_delays_a_purge_until_the_scrub_and_a_wrong_one_purges_nothing() {
    let mut world = with_due_rows();
    world.remove(EXPIRIES, &world.pairs(EXPIRIES)[0].0);
    for row in [1, 9, 99].map(numbered) {
        world.put(
            EXPIRIES,
            &[&expiries::day_prefix(partition(0), Day(2)), row.position()].concat(),
            &[],
        );
    }
    assert_eq!([6, 7].map(|horizon| world.pass(horizon)), [(0, 0), (3, 4)]);
    assert_eq!(world.pairs(EXPIRIES), []);

    world.repair_ranges();
    assert_eq!(world.pass(20), (1, 0));
    world.check();
}

#[test]
fn the_feed_is_limited_by_the_bytes_of_its_partition() {
    for (value_bytes, limit) in [
        (1, (|bytes| bytes + 50) as fn(u64) -> u64),
        (1_000, |_| 3_200),
        (4_000, |bytes| bytes / 20),
    ] {
        let mut world = World::new();
        world.writer.bounds = Bounds { feed_bytes_min: 3_200, ..Bounds::default() };
        for _ in 0..8 {
            world.write_until(3, 0..20, &put(value_bytes));
        }

        let limit = limit(world.verified().rows_bytes);
        let kept_count = world.pairs(FEED).len() as u64;
        assert_eq!(kept_count, limit / (world.feed_bytes() as u64 / kept_count));
        let is_complete = |count| world.named(world.lsn - count, changed_keys()).is_some();
        assert_eq!([kept_count, kept_count + 1].map(is_complete), [true, false]);
    }
}

#[test]
fn a_drop_removes_a_feed_that_takes_more_steps_than_the_rows() {
    let mut world = with_due_rows();
    world.pass(7);
    world.writer.bounds.bytes_max = 2;
    world.step(Step::Drop(0, None, 0, 0));
    assert_eq!(world.pairs(FEED), []);
}

#[test]
fn an_entry_that_damage_has_moved_to_another_partition_stays_a_gap_after_its_removal() {
    let mut world = with_due_rows();
    let (key, value) = world.pairs(FEED).pop().unwrap();
    world.remove(FEED, &key);
    world.put(FEED, &flipped(&key, 4 * 8), &value);
    assert_eq!(world.named(17, changed_keys()), None);

    world.step(Step::Flush(vec![(1, 1)]));
    assert_eq!([17, 18].map(|after| world.named(after, changed_keys())), [None, Some(Vec::new())]);
    world.remove(COUNTS, &encode_partition(partition(0)));
    assert_eq!(world.named(18, changed_keys()), None);
}

#[test]
fn a_lookup_reads_a_few_pages_of_a_large_index() {
    let mut rig = indexes::IndexedStore::new(1);
    let file = CountingFile::default();
    file.cold(&mut rig.world, |_| ());
    for number in 0..3_000 {
        rig.put(&format!("c/{number}"), number);
    }
    rig.flush();
    file.cold(&mut rig.world, |_| ());
    assert_eq!(rig.page(&indexes::lookup(false)).unwrap().entries.len(), 20);
    assert!(file.1.load(Relaxed) <= 3 * 4096, "{:?}", file.1);
}

#[test]
fn a_busy_keyspace_restarts_the_watch_of_another_one_only_if_that_has_lost_a_change() {
    let mut world = World::new();
    world.writer.bounds = Bounds { feed_bytes_min: 64, ..Bounds::default() };
    world.step(Step::Flush(vec![(0, 1)]));
    let quiet = FeedContent::Watched { scope: row_key(0).as_bytes().to_vec() };
    let changed = world.lsn;
    world.lsn += 1;
    world.write_until(3, 0..20, &put(1));

    assert_eq!(world.named(changed, watch(0)), None);
    assert_eq!(
        [changed - 1, changed].map(|after| world.named(after, quiet.clone())),
        [None, Some(Vec::new())]
    );
    let backup = FeedContent::Keys { keyspace: Some(row_key(0).keyspace()) };
    assert_eq!(
        [changed - 1, changed].map(|after| world.named(after, backup.clone()).is_some()),
        [false, true]
    );

    // A later chunk of a flush can bring a change that is below the floor already.
    let newest = std::mem::replace(&mut world.lsn, changed);
    let late = world.work(&[(0, 1)]);
    world.flush(Flush { replay_from: Some(Lsn(newest + 1)), ..late });
    assert_eq!(world.named(changed, quiet), None);
}
