//! The space that the feed and the expiries take when rows change.

use super::*;

impl World {
    /// Flushes one operation on a key that the model does not know. Returns the key.
    fn flush_one(&mut self, name: String, operation: &Operation) -> RowKey {
        let key = RowKey::new(
            partition(0),
            &Place { keyspace: LWW, collection: Bytes::new(), key: name.into() },
        );
        let mut frozen = Memtable::default();
        let lsn = self.next_lsn();
        let mint = Mint {
            dot: Dot { actor: Actor(1), n: lsn.0 },
            prev: lsn.0 - 1,
            hlc: Hlc(lsn.0),
            total: None,
        };
        let delta = bind(operation, &mint, &Object::default()).unwrap();
        frozen.join(&key, Delta { object: &delta, bytes: &delta.encode(), lsn, heals: false });
        let work = self.frozen(frozen);
        self.flush(work);
        key
    }

    pub(super) fn feed_bytes(&self) -> usize {
        self.pairs(FEED).iter().map(|(key, value)| key.len() + value.len()).sum()
    }
}

#[test]
fn while_space_is_scarce_changed_rows_do_not_make_the_feed_larger() {
    let growth = |free_space| {
        let mut world = World::new();
        world.writer.bounds.feed_bytes_min = 8_000;
        for row in 0..100 {
            _ = world.flush_one(row.to_string(), &Operation::Enable);
        }
        let before = world.feed_bytes();

        world.free_space = free_space;
        let changed: Vec<_> =
            (0..100).map(|row| world.flush_one(row.to_string(), &Operation::Delete)).collect();
        let page = world.feed(partition(0), 1_000);
        assert_eq!(
            page.rows.last().map(|row| &row.key),
            changed.last(),
            "the latest changes are listed"
        );
        assert_eq!(world.verified().first_damage, None);
        world.feed_bytes().cmp(&before)
    };
    assert!(growth(DiskSpace::Enough).is_gt());
    assert!(growth(DiskSpace::Scarce).is_le());
}

#[test]
fn while_space_is_scarce_a_row_that_is_due_again_keeps_a_small_expired_value() {
    let mut world = World::new();
    let mut put = |name: &str, field: &str, bytes, at| {
        let value = Value { expires_at: Some(WallTime(at)), ..Value::json("1".repeat(bytes)) };
        let update = Operation::MapUpdate {
            field: field.into(),
            operation: Box::new(Operation::Put { value }),
        };
        world.flush_one(name.into(), &update)
    };
    let postponed_count = 20;
    for row in 0..postponed_count {
        put(&row.to_string(), "a", 100, 10);
        put(&row.to_string(), "b", 100, 99);
    }
    put("long", "b", 100, 99);
    let freeing = [put("long", "a", 1_000, 10), put("once", "a", 100, 10)];

    let lww = Arc::clone(&world.lww);
    let expired_by = Some(WallTime(10));
    let mut lap = |free_space| {
        let work = Sweep {
            doubted_time: None,
            dropped: Arc::default(),
            expired_by,
            lww: Arc::clone(&lww),
            indexes: Arc::default(),
            may_compact: false,
            pass: None,
            free_space,
        };
        let mut found = Vec::new();
        loop {
            let swept = world.writer.sweep(&work, &mut |_| ()).unwrap();
            assert!(
                !swept.is_unfinished || !swept.expired.is_empty(),
                "a sweep without a result is followed by a pause"
            );
            found.extend(swept.expired.into_iter().map(|(key, _)| key));
            if world.writer.lap.is_none() {
                return found;
            }
        }
    };
    assert_eq!(lap(DiskSpace::Scarce), freeing);
    assert_eq!(lap(DiskSpace::Enough).len(), postponed_count + freeing.len());
}
