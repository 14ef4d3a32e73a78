//! Lost rows, damaged keys and damaged ranges: how they are found, and what a quarantine does.

use redb::{BackendError, StorageBackend};

use super::*;
use crate::engine::rows::ranges::Level;

impl World {
    /// Flips a bit of the value at `key`, if there is one.
    pub(super) fn spoil(&self, table: Pairs, key: &[u8], bit: usize) -> bool {
        let value = self.pairs(table).into_iter().find(|(found, _)| found == key);
        if let Some((_, value)) = &value {
            self.put(table, key, &flipped(value, bit % (value.len() * 8)));
        }
        value.is_some()
    }

    pub(super) fn spoil_any(&mut self, table: Pairs, which: u8, bit: usize) {
        let pairs = self.pairs(table);
        if pairs.is_empty() {
            return;
        }
        let (key, _) = &pairs[usize::from(which) % pairs.len()];
        self.spoil(table, key, bit);
        let found = decode_partition(*key.first_chunk().unwrap());
        self.spoiled.insert(found);
    }

    /// Scrubs all partitions, checks the suspects, and finishes the recounts.
    pub(super) fn repair_ranges(&mut self) {
        for partition in self.partitions() {
            let mut report = VerifyReport::default();
            self.reader().verify(partition, &mut report).unwrap();
            let mut suspects = report.suspects;
            while !suspects.is_empty() {
                let task = RangeRepairTask::Check(suspects);
                suspects =
                    self.writer.repair_ranges(RangeRepair { partition, task }).unwrap().suspects;
            }
        }
        for partition in self.partitions() {
            while recount::cursor(&self.reader().row_counts, partition).unwrap().is_some() {
                self.writer.recount(partition).unwrap();
            }
        }
    }

    pub(super) fn release(&mut self) {
        for (partition, quarantine) in self.reader().quarantines.clone() {
            let task = RangeRepairTask::Release(Quarantine { spans: Vec::new(), ..quarantine });
            self.writer.repair_ranges(RangeRepair { partition, task }).unwrap();
        }
    }

    pub(super) fn is_recounting(&self) -> bool {
        self.partitions()
            .into_iter()
            .any(|of| recount::cursor(&self.reader().row_counts, of).unwrap().is_some())
    }

    pub(super) fn read(&self, row: usize) -> Result<RowRead, StoreFailure> {
        let StoreDone::Loaded { mut rows, .. } = self.reader().load(vec![row_key(row)])? else {
            panic!("no rows")
        };
        Ok(rows.remove(0).row.unwrap())
    }

    /// Returns whether a scan of just this row says that there is none.
    fn is_absent_in_scan(&self, row: usize, reverse: bool) -> bool {
        let bound = Bound::Included(Bytes::copy_from_slice(row_key(row).as_bytes()));
        let range = RowRange {
            keyspace: LWW,
            from: bound.clone(),
            to: bound,
            key_prefix: Bytes::new(),
            subtree: None,
        };
        let page = self.reader().scan(&ScanRequest {
            id: ScanId(1),
            range,
            reverse,
            rows_max: 9,
            bytes_max: 999,
        });
        page.is_ok_and(|page| page.rows.is_empty() && page.suspect.is_none())
    }

    /// Continues with another file.
    pub(super) fn open(&mut self, file: &SharedFile) {
        let is_new = file.0.len().unwrap() == 0;
        let database = Database::builder().create_with_backend(file.clone()).unwrap();
        if is_new {
            begin(&database, 1).unwrap();
        }
        self.writer = RowsWriter::open(database, 1, 1 << 20).unwrap().with_fanout(Fanout::PAIRS);
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct SharedFile(Arc<InMemoryBackend>);

impl SharedFile {
    pub(super) fn bytes(&self) -> Vec<u8> {
        let mut bytes = vec![0; usize::try_from(self.len().unwrap()).unwrap()];
        self.read(0, &mut bytes).unwrap();
        bytes
    }

    pub(super) fn flipped(bytes: &[u8], at: usize, bit: u8) -> Self {
        let file = Self::default();
        file.set_len(bytes.len() as u64).unwrap();
        file.write(0, bytes).unwrap();
        file.write(at as u64, &[bytes[at] ^ bit]).unwrap();
        file
    }
}

impl StorageBackend for SharedFile {
    fn len(&self) -> Result<u64, BackendError> {
        self.0.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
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

const ROWS_COUNT: usize = 150;
const LEAF: u8 = 1;
const BRANCH: u8 = 2;

/// Returns worlds in each of which one bit of one key has flipped, in any table, and in a page of
/// this kind.
fn with_flipped_keys(page_kind: u8, stride: usize) -> impl Iterator<Item = World> {
    let mut world = World::new();
    let file = SharedFile::default();
    world.open(&file);
    world.add_rows(0..ROWS_COUNT);
    world.writer = World::new().writer;
    let bytes = file.bytes();

    let pages = (0..bytes.len()).step_by(4096).filter(|page| bytes[*page] == page_kind);
    let names: Vec<_> = pages
        .flat_map(|page| page..page + 4090)
        .filter(|at| bytes[at + 1..].starts_with(b"c\0\0"))
        .collect();
    assert!(!names.is_empty());
    // The bits are in the name, in the end of the collection, and in the keyspace.
    let flips =
        names.into_iter().flat_map(|at| [(at + 4, 1), (at + 4, 0x20), (at + 3, 4), (at, 0x40)]);
    flips.step_by(stride).map(move |(at, bit)| {
        let file = SharedFile::flipped(&bytes, at, bit);
        let mut damaged =
            World { model: world.model.clone(), dots: world.dots, lsn: world.lsn, ..World::new() };
        damaged.open(&file);
        damaged
    })
}

#[test]
fn a_flipped_key_in_a_leaf_or_a_branch_makes_no_row_absent() {
    for (page_kind, stride) in [(LEAF, 23), (BRANCH, 1)] {
        let mut hidden_max = 0;
        for world in with_flipped_keys(page_kind, stride) {
            let hidden: Vec<_> = (0..ROWS_COUNT)
                .filter(|row| !matches!(world.read(*row), Ok(RowRead::Found(_))))
                .collect();
            hidden_max = hidden.len().max(hidden_max);
            for row in hidden {
                let read = (world.read(row), page_kind);
                assert!(
                    matches!(read, (Ok(RowRead::Unknown), LEAF) | (Err(_), BRANCH)),
                    "{row}: {read:?}"
                );
                assert!(
                    !world.is_absent_in_scan(row, false) && !world.is_absent_in_scan(row, true)
                );
            }
        }
        assert!(hidden_max > 1, "no search for a neighbor was misdirected");
    }
}

#[test]
fn a_write_to_a_row_with_a_flipped_key_is_not_taken_for_its_whole_object() {
    for (index, mut world) in with_flipped_keys(LEAF, 61).enumerate() {
        if index % 2 == 0 {
            world.repair_ranges();
        }
        world.step(Step::Flush((0..ROWS_COUNT).map(|row| (row, 7)).collect()));
        world.repair_ranges();

        let mut lost = BTreeSet::new();
        for row in 0..ROWS_COUNT {
            match world.read(row).unwrap() {
                RowRead::Found(stored) => {
                    assert_eq!(stored.object, world.model[&row_key(row)].encode())
                }
                RowRead::Unknown => assert!(lost.insert(row)),
                RowRead::Absent | RowRead::Damaged { .. } => {
                    panic!("row {row} is not reported as unknown")
                }
            }
        }
        assert!(lost.len() < ROWS_COUNT / 4);
        world.heal(&lost);
        world.release();
        world.check();
    }
}

#[test]
fn a_range_that_has_lost_a_row_is_quarantined_when_it_splits_and_equals_nothing_until_its_release()
{
    let mut world = World::shaped(Fanout::PAIRS);
    let (bounds, others): (Vec<_>, Vec<_>) =
        (0..40).step_by(2).partition(|row| world.rank(*row) > 0);
    let lost = others[3];
    let span = KeySpan::only(row_key(others[3]).position());
    world.add_rows(others);
    world.remove(ROWS, row_key(lost).as_bytes());
    let page = world.reader().list_rows(partition(0), &span, 0).unwrap();
    assert!(page.is_damaged && !page.suspects.is_empty());

    world.add_rows(bounds);
    assert_eq!([(); 2].map(|()| world.writer.new_quarantines().len()), [1, 0]);
    let outdated = RangeRepairTask::Release(Quarantine::default());
    world.writer.repair_ranges(RangeRepair { partition: partition(0), task: outdated }).unwrap();
    assert!((1..=ROOT_LEVEL).all(|level| world.level(level, &span)[0].hash.is_none()));
    assert!(world.reader().list_rows(partition(0), &span, 0).unwrap().is_damaged);
    assert!(
        matches!(world.read(lost), Ok(RowRead::Unknown)) && !world.is_absent_in_scan(lost, false)
    );

    world.heal(&[lost].into());
    world.release();
    world.repair_ranges();
    world.check();
}

#[test]
fn an_unreadable_row_equals_nothing_and_leaves_its_neighbors_in_service() {
    let mut world = World::flushed();
    world.step(Step::SpoilRow(0, 99));
    world.repair_ranges();
    assert!(
        world.reader().quarantines.is_empty()
            && world.level(ROOT_LEVEL, &KeySpan::ALL)[0].hash.is_none()
    );
    world.heal(&[0].into());
    world.check();
}

#[test]
fn the_scrub_restores_each_damaged_or_missing_range_and_reports_no_lost_rows() {
    let mut world = World::shaped(Fanout::PAIRS);
    world.add_rows(0..24);
    let right = world.pairs(RANGES);
    for ((key, _), is_missing) in right.iter().flat_map(|pair| [(pair, false), (pair, true)]) {
        if is_missing {
            world.remove(RANGES, key)
        } else {
            _ = world.spoil(RANGES, key, 77)
        }
        world.repair_ranges();
        assert!(
            world.reader().quarantines.values().all(|quarantine| !quarantine.has_lost_rows),
            "{key:?}"
        );
        assert!(world.pairs(RANGES) == right, "{key:?}, {is_missing}");
        world.release();
    }
}

/// Returns a world in which the row 10 begins a range on all levels below the root.
fn with_high_bound() -> World {
    let mut world = World::new();
    world.step(Step::Flush(vec![(10, 0)]));
    world.step(Step::Flush(vec![(6, 0)]));
    world
}

/// Returns the entry of the range that the row 10 begins on a level.
fn high_bound(world: &World, number: u8) -> (Vec<u8>, Vec<u8>) {
    let level = Level { partition: partition(0), number };
    let key = level.key(row_key(10).position());
    world.pairs(RANGES).into_iter().find(|(found, _)| *found == key).unwrap()
}

const DROP_HIGH_BOUND: Step = Step::Drop(0, Some(false), 0, 0);

#[test]
fn a_bound_leaves_all_levels_with_its_row_although_it_is_damaged_on_one() {
    let mut sound = with_high_bound();
    sound.step(DROP_HIGH_BOUND);

    for number in 2..ROOT_LEVEL {
        let mut world = with_high_bound();
        let (key, _) = high_bound(&world, number);
        world.spoil(RANGES, &key, 0);
        world.step(DROP_HIGH_BOUND);
        assert!(world.pairs(RANGES) == sound.pairs(RANGES), "level {number}");
    }
}

#[test]
fn the_scrub_removes_a_bound_that_the_level_below_does_not_have() {
    let mut world = with_high_bound();
    let (key, value) = high_bound(&world, 2);
    world.step(DROP_HIGH_BOUND);
    world.step(Step::Flush(vec![(0, 0)]));
    let right = world.pairs(RANGES);

    world.put(RANGES, &key, &value);
    assert_eq!(world.verified().ranges_wrong.first(), Some(&partition(0)));
    world.repair_ranges();
    assert!(world.pairs(RANGES) == right);
}

#[test]
fn a_row_that_is_lost_together_with_its_range_is_not_absent() {
    let mut world = World::new();
    world.add_rows([0]);
    world.remove(ROWS, row_key(0).as_bytes());
    for (key, _) in world.pairs(RANGES).iter() {
        _ = world.spoil(RANGES, key, 77);
    }
    world.repair_ranges();
    assert!(matches!(world.read(0), Ok(RowRead::Unknown)));
}

#[test]
fn a_full_quarantine_joins_only_its_nearest_spans() {
    let mut world = World::new();
    let mut spans =
        (0..=255).map(|first| [first, 1]).chain([[7, 9]]).map(|position| KeySpan::only(&position));
    let add = |tables: &mut RowTables<'_>, span| {
        quarantine::add(&mut tables.quarantine, partition(0), span, true)
    };
    world.writer.change_rows(|_, tables| spans.try_for_each(|span| add(tables, span))).unwrap();
    let is_covered = |first: &u8| {
        world.reader().quarantined(partition(0)).any(|span| span.contains(&[*first, 5]))
    };
    assert_eq!(Vec::from_iter((0..=255).filter(is_covered)), [7]);

    let mut rest = world.reader().quarantines[&partition(0)].clone();
    rest.spans.pop();
    world.writer.new_quarantines();
    world
        .writer
        .repair_ranges(RangeRepair {
            partition: partition(0),
            task: RangeRepairTask::Release(rest),
        })
        .unwrap();
    assert!(world.writer.new_quarantines().is_empty(), "the rest of a quarantine is no new loss");
}

#[test]
fn a_copy_and_the_scrub_turn_a_damaged_entry_of_the_feed_into_a_gap_that_ends() {
    for is_copied in [false, true] {
        let mut world = World::flushed();
        world.spoil(FEED, &world.pairs(FEED).pop().unwrap().0, 77);
        if is_copied {
            assert!((0..99).any(|_| !world.compact()));
        } else {
            world.repair_ranges();
        }
        assert_eq!(world.feed(partition(1), 100).floor, Lsn(world.lsn));
    }
}

#[test]
fn a_tree_that_is_lost_whole_is_built_again_in_bounded_steps() {
    let mut world = World::shaped(Fanout::PAIRS);
    world.add_rows((0..600).step_by(2));
    let right = world.pairs(RANGES);
    world
        .writer
        .commit(|transaction| {
            transaction.raw.open_table(RANGES).unwrap().retain(|_, _| false).map_err(failed)
        })
        .unwrap();
    assert_eq!(world.level(ROOT_LEVEL, &KeySpan::ALL)[0].hash, None);

    let task = RangeRepairTask::Check(vec![Bytes::new()]);
    let first = world.writer.repair_ranges(RangeRepair { partition: partition(0), task }).unwrap();
    assert_eq!(first.suspects.len(), 1);
    world.repair_ranges();
    assert!(world.pairs(RANGES) == right);
}

#[test]
fn a_recount_takes_chunks_and_flushes_correct_the_part_that_it_has_passed() {
    let mut world = World::new();
    world.add_rows(0..30);
    world.spoil(COUNTS, &encode_partition(partition(0)), 99);
    let mut steps_count = 0;
    while steps_count == 0 || world.is_recounting() {
        world.step(Step::Flush((0..30).map(|row| (row, steps_count)).collect()));
        world.writer.recount(partition(0)).unwrap();
        steps_count += 1;
    }
    assert!(steps_count >= 5);
    world.check();
}
