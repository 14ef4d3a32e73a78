//! Read-ahead on a cold disk, on which the first read of each page waits.

use std::cell::RefCell;

use redb::{BackendError, StorageBackend};
use shoal_protocol::repair::{CutId, PageRequest};

use super::*;
use crate::engine::read_ahead::{self, Lookup};

#[derive(Debug)]
struct ColdDisk(InMemoryBackend);

#[derive(Default)]
struct Waits {
    cached: BTreeSet<u64>,
    reads_ahead: bool,
    pages: usize,
    /// The time in waits for one page, with sixteen threads.
    time: usize,
}

thread_local! {
    static WAITS: RefCell<Waits> = RefCell::default();
}

impl StorageBackend for ColdDisk {
    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        WAITS.with_borrow_mut(|waits| {
            if waits.cached.insert(offset) {
                waits.pages += 1;
                waits.time += 1;
                if waits.reads_ahead {
                    read_ahead::offer(fetch_all);
                }
            }
        });
        self.0.read(offset, out)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        WAITS.with_borrow_mut(|waits| waits.cached.insert(offset));
        self.0.write(offset, data)
    }

    fn len(&self) -> Result<u64, BackendError> {
        self.0.len()
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.0.set_len(len)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(())
    }
}

fn fetch_all(count: usize, look_up: Lookup) {
    let take_time = || WAITS.with_borrow_mut(|waits| std::mem::take(&mut waits.time));
    let mut threads = [take_time(); 16];
    for index in 0..count {
        look_up(index);
        threads[0] += take_time();
        threads.sort_unstable();
    }
    WAITS.with_borrow_mut(|waits| waits.time = threads[15]);
}

fn key(number: usize) -> RowKey {
    let key = format!("{number:05}{:0400}", 0).into();
    RowKey::new(partition(0), &Place { keyspace: keyspace(false), collection: "c".into(), key })
}

impl World {
    /// Returns a world without a page cache, which has expiring rows for all even numbers below
    /// 4,000.
    fn cold() -> Self {
        let disk = ColdDisk(InMemoryBackend::new());
        let database = Database::builder().set_cache_size(0).create_with_backend(disk).unwrap();
        begin(&database, 1).unwrap();
        let mut world =
            Self { writer: RowsWriter::open(database, 1, 64 << 20).unwrap(), ..Self::new() };
        world.writer.bounds.fanout.rows_bits = 5;
        world.flush_numbers((0..2_000).map(|index| index * 1_237 % 2_000 * 2));
        world
    }

    fn flush_numbers(&mut self, numbers: impl Iterator<Item = usize>) {
        let mut frozen = Memtable::default();
        for number in numbers {
            let lsn = self.next_lsn();
            let value = Value { expires_at: Some(WallTime(10_000 - lsn.0)), ..Value::json("1") };
            let mint = Mint {
                dot: Dot { actor: Actor(1), n: lsn.0 },
                prev: 0,
                hlc: Hlc(lsn.0),
                total: None,
            };
            let object =
                &bind(&Operation::AddSibling { value }, &mint, &Object::default()).unwrap();
            frozen.join(&key(number), Delta { object, bytes: &object.encode(), lsn, heals: false });
        }
        let work = self.frozen(frozen);
        self.flush(work);
    }

    fn scan_page(&self, reverse: bool, rows_max: usize) {
        let range = RowRange {
            keyspace: keyspace(false),
            from: Unbounded,
            to: Unbounded,
            key_prefix: Bytes::new(),
            subtree: None,
        };
        let request = ScanRequest { id: ScanId(0), range, reverse, rows_max, bytes_max: 1 << 20 };
        assert_eq!(self.reader().scan(&request).unwrap().rows.len(), rows_max);
    }

    fn list_spans(&self, step: usize) {
        let ranges =
            self.reader().ranges(partition(0), 1, &KeySpan::ALL, usize::MAX).unwrap().ranges;
        let spans = ranges.into_iter().step_by(step).map(|range| range.span).collect();
        let request = PageRequest {
            partition: partition(0),
            cut: CutId(0),
            first_cut: CutId(0),
            level: 0,
            spans,
            have: None,
            bytes_max: 1 << 20,
        };
        self.reader().tree_page(&request, false).unwrap();
    }
}

/// A name, by how many times read-ahead must be quicker, and the work.
type ColdLoop = (&'static str, usize, fn(&mut World));

#[test]
fn loops_over_cold_rows_wait_less_and_read_no_more_pages() {
    let loops: [ColdLoop; 11] = [
        ("load", 4, |world| {
            _ = world.reader().load((0..64).map(|index| key(index * 61)).collect())
        }),
        ("scan", 3, |world| world.scan_page(false, 1_000)),
        ("reverse scan", 3, |world| world.scan_page(true, 1_000)),
        ("short scan", 1, |world| world.scan_page(false, 20)),
        ("feed", 2, |world| _ = world.feed(partition(0), 100)),
        ("listing", 3, |world| _ = world.reader().list_rows(partition(0), &KeySpan::ALL, 500_000)),
        ("differences", 3, |world| world.list_spans(2)),
        ("scrub", 2, |world| _ = world.verified()),
        ("flush", 3, |world| world.flush_numbers((0..130).map(|index| index * 31))),
        ("copy", 3, |world| {
            world.writer.bounds.bytes_max = 1_080_000;
            world.compact();
        }),
        ("drop", 2, |world| {
            world.writer.copies.take();
            world.writer.bounds.feed_bytes_min = 1 << 30;
            world.writer.bounds.rows_max = 1_000;
            world.writer.bounds.bytes_max = 1 << 20;
            let extent = Extent { partition: partition(0), keyspace: None };
            let work = DropRows {
                id: DropId(0),
                extent,
                through: Lsn(world.lsn),
                from: Some(extent.prefix()),
            };
            world.writer.drop_rows(&work, &mut |_| ()).unwrap();
        }),
    ];
    let measure_waits = |reads_ahead| {
        let mut world = World::cold();
        loops.map(|(_, _, work)| {
            read_ahead::decline();
            WAITS.set(Waits { reads_ahead, ..Waits::default() });
            work(&mut world);
            WAITS.with_borrow(|waits| (waits.pages, waits.time))
        })
    };
    let plain = measure_waits(false);
    let ahead = measure_waits(true);
    for (((name, speedup, _), (needed, _)), (pages, time)) in
        loops.into_iter().zip(plain).zip(ahead)
    {
        assert!(
            pages <= needed + needed / 10 + 3 && time * speedup <= pages,
            "{name}: {plain:?} {ahead:?}"
        );
    }
}

#[test]
fn a_chunk_of_a_large_file_leaves_four_pages_for_each_row() {
    let rows_max = |cache_mib: usize, file_mib: u64| {
        Bounds::within(cache_mib << 20).fitted(file_mib << 20).rows_max
    };
    assert_eq!([rows_max(64, 0), rows_max(64, 256), rows_max(64, 32 << 10)], [7_168, 5_120, 1_792]);
    assert_eq!(rows_max(1 << 10, 32 << 10), 8_000);
}
