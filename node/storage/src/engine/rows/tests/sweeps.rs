//! Sweeps: as a step of random histories, and in single cases.

use super::*;

impl World {
    /// Sweeps until no work is left, as a store does. Values expire by `by`, and the keyspace
    /// `dropped` is removed.
    pub(super) fn sweep(&mut self, by: u64, dropped: Option<KeyspaceId>) -> RowStats {
        let by = WallTime(by);
        let work = Sweep {
            dropped: Arc::new(dropped.into_iter().collect()),
            expired_by: Some(by),
            ..self.idle_sweep()
        };
        for _ in 0..SWEEPS_MAX {
            let swept = self.writer.sweep(&work, &mut |_| ()).unwrap();
            self.model.retain(|key, _| !swept.ended.contains(key));
            if !swept.is_unfinished && !swept.is_recounting && swept.expired.is_empty() {
                self.model.retain(|key, _| Some(key.keyspace()) != dropped);
                self.damaged.retain(|key| Some(key.keyspace()) != dropped);
                // Repeating an earlier flush would bring the rows back.
                self.last_flush = None;
                return swept.row_stats;
            }

            let mut rows = Vec::new();
            for (key, object) in swept.expired {
                let expired = Object::decode(&object).unwrap();
                self.model.get_mut(&key).unwrap().merge_into(&expired);
                rows.push(IngestRow { key, object, lsn: self.next_lsn() });
            }
            if !rows.is_empty() {
                self.ingest(&rows);
            }
        }
        panic!("the sweeps do not end");
    }

    /// Returns a sweep that changes no rows.
    pub(super) fn idle_sweep(&self) -> Sweep {
        let dropped = Arc::default();
        let lww = Arc::clone(&self.lww);
        let indexes = Arc::clone(&self.indexes);
        Sweep {
            dropped,
            expired_by: None,
            lww,
            indexes,
            may_compact: false,
            pass: None,
            free_space: DiskSpace::Enough,
            doubted_time: None,
        }
    }

    /// Compares the result of `sweep` with the model.
    pub(super) fn check_swept(&self, by: u64, row_stats: &RowStats) {
        assert!(row_stats.next_expiry.is_none_or(|at| at > WallTime(by)));
        // Sweeps leave a partition with damaged counts to the scrub, and so its recount waits, too.
        let waits_for_scrub = !self.spoiled.is_empty() && self.is_recounting();
        if !self.damaged.is_empty() || waits_for_scrub {
            return;
        }
        let mut expected: BTreeMap<KeyspaceId, [u64; 3]> = BTreeMap::new();
        for (key, object) in &self.model {
            let kind = usize::from(object.is_vacant()) + 2 * usize::from(object.is_emptied());
            expected.entry(key.keyspace()).or_default()[kind] += 1;
        }
        let counts = |(keyspace, counts): (&KeyspaceId, &RowCounts)| {
            (*keyspace, [counts.live, counts.tombstones, counts.expired])
        };
        assert_eq!(row_stats.keyspaces.iter().map(counts).collect::<BTreeMap<_, _>>(), expected);
    }

    fn has_expiring(&self) -> bool {
        self.model.values().any(|object| !object.expiring().is_empty())
    }
}

/// Returns a world in which every row has a value that expires at 204.
fn expiring() -> World {
    let mut world = World::new();
    world.step(Step::Flush((0..KEYS_COUNT).map(|row| (row, 204)).collect()));
    world
}

#[test]
fn values_lose_their_bytes_at_their_expiry_and_not_before() {
    let mut world = expiring();
    assert_eq!(world.sweep(203, None).next_expiry, Some(WallTime(204)));
    let bytes = |world: &World| world.reader().sizes().unwrap()[&partition(0)].bytes;
    let before = bytes(&world);

    assert_eq!(world.sweep(204, None).next_expiry, None);
    world.check();
    assert!(!world.has_expiring() && bytes(&world) < before / 4);
}

#[test]
fn rows_that_keep_getting_early_expiries_do_not_hold_up_the_others() {
    let mut world = expiring();
    let lww = Arc::clone(&world.lww);
    let work = Sweep {
        doubted_time: None,
        dropped: Arc::default(),
        expired_by: Some(WallTime(204)),
        lww,
        indexes: Arc::default(),
        may_compact: false,
        pass: None,
        free_space: world.free_space,
    };
    let last = (0..KEYS_COUNT).max_by_key(|row| row_key(*row)).unwrap();

    // Nothing is ingested, so the first rows stay due. The last row is written again during the
    // lap.
    let mut found = Vec::new();
    while found.is_empty() || (world.writer.lap.is_some() && found.len() <= KEYS_COUNT) {
        found.extend(
            world.writer.sweep(&work, &mut |_| ()).unwrap().expired.into_iter().map(|(key, _)| key),
        );
        world.step(Step::Flush(vec![(last, 204)]));
    }
    let others: BTreeSet<_> = (0..KEYS_COUNT).filter(|row| *row != last).map(row_key).collect();
    assert_eq!(found, Vec::from_iter(others));
    assert_eq!(world.sweep(204, None).next_expiry, None);
}

#[test]
fn rows_that_a_lap_leaves_out_count_against_the_chunk_of_a_sweep() {
    let mut world = expiring();
    let (dropped, lww, free_space) = Default::default();
    let work = Sweep {
        doubted_time: None,
        dropped,
        expired_by: Some(WallTime(204)),
        lww,
        indexes: Arc::default(),
        may_compact: false,
        pass: None,
        free_space,
    };
    world.writer.sweep(&work, &mut |_| ()).unwrap();
    world.step(Step::Flush((0..KEYS_COUNT).map(|row| (row, 204)).collect()));
    assert!(
        world.writer.sweep(&work, &mut |_| ()).unwrap().expired.is_empty()
            && world.writer.lap.is_some()
    );
}

#[test]
fn a_row_of_an_expiring_keyspace_ends_and_leaves_only_its_feed_entries() {
    let mut world = World::new();
    world.writer.bounds.feed_bytes_min = 1 << 20;
    world.lww = Arc::new(LwwKeyspaces([(LWW, Some(1))].into()));
    for _ in 0..3 {
        world.step(Step::Flush((0..KEYS_COUNT).step_by(3).map(|row| (row, 204)).collect()));
    }
    assert_eq!(world.sweep(60_999, None).keyspaces[&LWW].rows(), KEYS_COUNT as u64 / 3);

    // A copy that is in progress must lose the rows, too.
    world.compact();
    assert_eq!(world.sweep(61_000, None).keyspaces, BTreeMap::new());
    world.check();
    for table in [ROWS, RANGES, ROW_COUNTS, EXPIRIES] {
        assert_eq!(world.pairs(table), [], "{table}");
    }
    assert_eq!(
        world.feed(partition(0), 100).floor,
        Lsn(0),
        "watches and handoff must be able to go on"
    );
}

#[test]
fn a_row_that_replaced_an_unreadable_one_does_not_end() {
    let mut world = World::new();
    world.lww = Arc::new(LwwKeyspaces([(LWW, Some(1))].into()));
    for step in [Step::Flush(vec![(0, 204)]), Step::SpoilRow(0, 99), Step::Flush(vec![(0, 204)])] {
        world.step(step);
    }
    assert_eq!(world.sweep(u64::MAX, None).keyspaces[&LWW].rows(), 1);
}

#[test]
fn rows_that_are_missing_from_the_derived_tables_are_counted_and_expire() {
    let mut world = expiring();
    let RowsWriter { current, database, .. } =
        std::mem::replace(&mut world.writer, World::new().writer);
    drop(current);
    let database = Arc::into_inner(database).unwrap();
    let transaction = database.begin_write().unwrap();
    assert!(
        transaction.delete_table(ROW_COUNTS).unwrap()
            && transaction.delete_table(EXPIRIES).unwrap()
    );
    for table in [ROW_COUNTS, EXPIRIES] {
        transaction.open_table(table).unwrap();
    }
    transaction.commit().unwrap();

    world.writer = RowsWriter::open(database, 1, 0).unwrap().with_fanout(Fanout::PAIRS);
    let report = world.verified();
    assert_eq!((report.first_damage, BTreeSet::from_iter(report.uncounted).len()), (None, 2));
    world.step(Step::Flush(vec![(0, 0), (1, 2)]));
    world.step(Step::Sweep(204, None));
    world.check();
    assert!(!world.has_expiring());
}

#[test]
fn a_lost_expiry_is_found_by_the_scrub_and_a_damaged_one_is_removed() {
    let mut world = expiring();
    let (entry, _) = world.pairs(EXPIRIES).remove(0);
    world.remove(EXPIRIES, &entry);
    world.put(EXPIRIES, &flipped(&entry, 7 * 8 + 2), &[]);
    world.put(EXPIRIES, b"short", &[]);
    assert_eq!(world.sweep(204, None).next_expiry, None);
    assert!(world.has_expiring());

    world.repair_ranges();
    world.sweep(204, None);
    assert!(!world.has_expiring());
}

#[test]
fn removing_a_keyspace_keeps_the_feed_of_the_others() {
    let mut world = expiring();
    world.writer.bounds.feed_bytes_min = 1 << 20;
    world.step(Step::Sweep(0, Some(true)));
    world.check();
    assert_eq!(world.feed(partition(0), 100).floor, Lsn(0));
    for table in [ROWS, EXPIRIES] {
        assert_eq!(world.pairs(table).len(), KEYS_COUNT / 3 * 2, "{table}");
    }

    world.step(Step::Sweep(0, Some(false)));
    assert!(
        [ROWS, RANGES, ROW_COUNTS, EXPIRIES].into_iter().all(|table| world.pairs(table).is_empty())
    );
}

#[test]
fn a_large_map_is_not_written_again_for_each_field_that_expires() {
    let mut map = Object::default();
    for n in 1..=800 {
        let value = Value { expires_at: Some(WallTime(n * 1_000)), ..Value::json("1") };
        let operation = Operation::MapUpdate {
            field: n.to_string(),
            operation: Box::new(Operation::Put { value }),
        };
        let mint = Mint { dot: Dot { actor: Actor(1), n }, prev: n - 1, hlc: Hlc(n), total: None };
        map.merge_into(&bind(&operation, &mint, &map).unwrap());
    }
    let mut writes_count = 0;
    while let Some(at) = expiries::due_at(&map, map.encode().len(), None) {
        map.expire(Conflict::Siblings, at);
        writes_count += 1;
    }
    assert!(map.is_emptied() && writes_count < 200, "{writes_count} writes");
}

/// More sweeps than the rows of any history need.
const SWEEPS_MAX: usize = 100;

#[test]
fn sweeps_list_all_held_locks_in_chunks_and_no_other_rows() {
    use shoal_protocol::conditional::{Ballot, Version};
    use shoal_protocol::object::{LeaseTerms, Versioned};

    let mut world = World::new();
    let work = Sweep {
        doubted_time: None,
        dropped: Arc::default(),
        expired_by: None,
        lww: Arc::default(),
        indexes: Arc::default(),
        may_compact: false,
        pass: None,
        free_space: world.free_space,
    };
    // No consistent keyspace is `lww`, whose flush would keep only one of value and ledger.
    let row_key = |row| row_key(3 * row + 1);
    for (ballot, held_count) in [(10_001, KEYS_COUNT), (10_002, 2), (10_003, 0)] {
        let mut frozen = Memtable::default();
        for row in 0..KEYS_COUNT {
            let mut state = Versioned { ballot: Ballot(ballot), ..Versioned::default() };
            state.value = Some(Value::json("1"));
            state.ledger.lease =
                (row < held_count).then_some(LeaseTerms { fence: Version(1), lease_ms: 100 });
            let object = &state.object();
            let lsn = world.next_lsn();
            frozen
                .join(&row_key(row), Delta { object, bytes: &object.encode(), lsn, heals: false });
        }
        let flush = world.frozen(frozen);
        world.flush(flush);
        assert_eq!(world.pairs(EXPIRIES).len(), held_count);

        world.writer.bounds.bytes_max = 1;
        for row in (0..held_count).map(row_key).collect::<BTreeSet<_>>() {
            let locks = world.writer.sweep(&work, &mut |_| ()).unwrap().due.locks;
            assert!(matches!(&locks[..], [(key, _)] if *key == row), "{locks:?}");
        }
    }
}

#[test]
fn sweeps_list_expired_consistent_values_once_in_a_lap_and_leave_them_alone() {
    use shoal_protocol::conditional::Ballot;
    use shoal_protocol::object::Versioned;

    let mut world = World::new();
    let mut frozen = Memtable::default();
    for (row, at) in [1_000, 1_001, 1_002, 9_000].into_iter().enumerate() {
        let mut state = Versioned { ballot: Ballot(10_001), ..Versioned::default() };
        state.ledger.expires_at = Some(WallTime(at));
        state.value = Some(Value::json("1"));
        let object = &state.object();
        let lsn = world.next_lsn();
        frozen.join(&row_key(row), Delta { object, bytes: &object.encode(), lsn, heals: false });
    }
    let flush = world.frozen(frozen);
    world.flush(flush);

    world.writer.bounds.rows_max = 2;
    for (by, rows) in [(999, 0..0), (2_000, 0..2), (2_001, 2..3), (2_002, 0..0), (3_000, 0..2)] {
        let work = Sweep { expired_by: Some(WallTime(by)), ..world.idle_sweep() };
        let swept = world.writer.sweep(&work, &mut |_| ()).unwrap();
        assert_eq!(swept.due.expired, rows.map(row_key).collect::<Vec<_>>(), "at {by}");
        assert_eq!(swept.row_stats.next_expiry, Some(WallTime(1_000)));
        assert!(swept.expired.is_empty() && !swept.is_unfinished);
    }
}
