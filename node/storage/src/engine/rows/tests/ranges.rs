//! The Merkle trees: their shape, their limits and their reads.

use super::super::dropping::remove_ended;
use super::super::ranges::{SplitCost, Summary, Totals, TreeChange};
use super::*;
use crate::tree::TreeRange;

impl World {
    /// Creates a world that writes many rows in one chunk.
    pub(super) fn shaped(fanout: Fanout) -> Self {
        let mut world = Self::new();
        world.writer.bounds = Bounds { fanout, ..Bounds::default() };
        world
    }

    /// Returns a world that got the same rows at once.
    fn rewritten(&self) -> Self {
        let mut other = Self::shaped(self.writer.bounds.fanout);
        let pages = self
            .partitions()
            .into_iter()
            .map(|of| self.reader().list_rows(of, &KeySpan::ALL, usize::MAX).unwrap());
        let rows = pages.flat_map(|page| page.rows).map(|row| IngestRow {
            key: row.key,
            object: row.object,
            lsn: other.next_lsn(),
        });
        let rows: Vec<_> = rows.collect();
        other.ingest(&rows);
        other
    }

    pub(super) fn add_rows(&mut self, rows: impl IntoIterator<Item = usize>) {
        self.step(Step::Flush(rows.into_iter().map(|row| (row, 2)).collect()));
    }

    pub(super) fn rank(&self, row: usize) -> u8 {
        self.writer.bounds.fanout.ranked(&DIGEST_KEY, &row_key(row), Totals::default()).rank
    }

    pub(super) fn level(&self, level: u8, span: &KeySpan) -> Vec<TreeRange> {
        self.reader().ranges(partition(0), level, span, usize::MAX).unwrap().ranges
    }

    /// Removes rows of the first partition, which has the even numbers.
    fn remove_rows(&mut self, rows: impl IntoIterator<Item = usize>) {
        let keys: Vec<_> = rows.into_iter().map(row_key).collect();
        self.writer
            .change_rows(|_, tables| {
                remove_ended(tables, &keys, BOUNDS, &mut WriteVolume::default())
            })
            .unwrap();
    }
}

/// Ranges of at most four rows or children, so that many bounds are forced.
const TIGHT: Fanout = Fanout { slack: 2, ..Fanout::PAIRS };

fn changes() -> impl Strategy<Value = Vec<(bool, Vec<usize>)>> {
    let rows = proptest::collection::vec((0..120usize).prop_map(|row| 2 * row), 0..100);
    proptest::collection::vec((any::<bool>(), rows), 1..8)
}

fn after(fanout: Fanout, changes: Vec<(bool, Vec<usize>)>) -> World {
    let mut world = World::shaped(fanout);
    for (adds, rows) in changes {
        if adds { world.add_rows(rows) } else { world.remove_rows(rows) }
    }
    assert_eq!(world.verified().first_damage, None);
    world
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn equal_rows_give_equal_trees(changes in changes()) {
        let world = after(Fanout::PAIRS, changes);
        prop_assert_eq!(world.pairs(RANGES), world.rewritten().pairs(RANGES));
    }

    #[test]
    fn each_level_covers_all_rows_with_bounded_ranges(changes in changes()) {
        let world = after(TIGHT, changes);
        for level in 1..ROOT_LEVEL {
            let mut next = Some(Bytes::new());
            for TreeRange { span, hash, rows_count, .. } in world.level(level, &KeySpan::ALL) {
                let page = world.reader().list_rows(partition(0), &span, usize::MAX).unwrap();
                let children_count = if level == 1 { page.rows.len() } else { world.level(level - 1, &span).len() };
                prop_assert!(children_count <= 4 && hash.is_some() && !page.is_damaged);
                prop_assert_eq!((next, page.rows.len() as u64), (Some(span.from), rows_count));
                next = span.to;
            }
            prop_assert_eq!(next, None);
        }
    }
}

#[test]
fn a_client_that_removes_all_bounds_leaves_bounded_ranges_and_equal_roots() {
    let mut world = World::shaped(TIGHT);
    let (bounds, others): (Vec<_>, Vec<_>) =
        (0..400).step_by(2).partition(|row| world.rank(*row) > 0);
    world.add_rows((0..400).step_by(2));
    world.remove_rows(bounds);
    assert!(world.level(1, &KeySpan::ALL).iter().all(|range| range.rows_count <= 4));
    assert_eq!(
        world.level(ROOT_LEVEL, &KeySpan::ALL),
        world.rewritten().level(ROOT_LEVEL, &KeySpan::ALL)
    );

    for row in &others[3..] {
        world.remove_rows([*row]);
    }
    assert_eq!(
        world.pairs(RANGES).len(),
        1,
        "a small partition has one range, and no higher levels"
    );
}

#[test]
fn a_large_row_begins_a_range_and_a_chunk_ends_after_few_large_splits() {
    let mut world = World::shaped(Fanout::default());
    let fanout = world.writer.bounds.fanout;
    let large = |key: RowKey| {
        let after = fanout.ranked(
            &DIGEST_KEY,
            &key,
            Totals { rows: 1, bytes: 4 << 20, ..Totals::default() },
        );
        assert!(after.rank > 0);
        TreeChange { key, before: Totals::default(), after }
    };
    // Each of these partitions has one row, which counts as large.
    let key = |index, row| RowKey::new(partition(index), &row_key(row).place());
    let rows: Vec<_> = (0..9)
        .map(|index| IngestRow {
            key: key(index, 1),
            object: Object::default().encode(),
            lsn: world.next_lsn(),
        })
        .collect();
    world.ingest(&rows);
    let grown = rows.into_iter().map(|row| {
        let totals = Totals { bytes: 4 << 20, ..Totals::default() };
        TreeChange {
            key: row.key,
            before: Totals::default(),
            after: Summary { totals, ..Summary::default() },
        }
    });
    let grow = world.writer.change_rows(|_, tables| {
        tables.tree.changes.extend(grown);
        Ok(())
    });
    grow.unwrap();

    let mut cost = SplitCost::default();
    let last = (0..9)
        .find(|index| cost.add(&world.reader().ranges, fanout, &large(key(*index, 2))).unwrap());
    assert_eq!(last, Some(7));
}

#[test]
fn pages_of_rows_end_with_a_range_and_list_only_their_span() {
    let mut world = World::shaped(Fanout::PAIRS);
    world.add_rows((0..80).step_by(2));
    let keys: Vec<_> = world.model.keys().cloned().collect();
    let mut next = Some(Bytes::copy_from_slice(keys[5].position()));
    let to = Some(Bytes::copy_from_slice(keys[33].position()));
    let mut pages = Vec::new();
    while let Some(from) = next {
        let page =
            world.reader().list_rows(partition(0), &KeySpan { from, to: to.clone() }, 0).unwrap();
        pages.push(Vec::from_iter(page.rows.into_iter().map(|row| row.key)));
        next = page.next;
    }
    assert!(pages.len() > 5 && pages.concat() == keys[5..33]);
}
