//! What a read of rows costs, and when it is repeated.

use shoal_protocol::address::Place;
use shoal_protocol::id::{KeyspaceId, Lsn};
use shoal_protocol::object::{Operation, Value};
use shoal_sim::cluster::disk::SimDisk;
use shoal_sim::storage::{History, LWW, Rig, SIBLINGS, key, partition};
use shoal_storage::{
    FeedContent, FeedId, FeedRequest, LwwKeyspaces, NewWatch, ReadEffect, RowKey, StoreDone,
    StoreEffect, Visible,
};

#[test]
fn a_read_is_repeated_only_after_a_commit_of_its_own_key() {
    for (committed, is_repeated) in [(key(1), false), (key(0), true)] {
        let mut rig = Rig::open(&SimDisk::default()).unwrap();
        let mut history = History::default();
        rig.settle();
        assert!(matches!(rig.store.visible(&key(0), &mut rig.out), Visible::Loading));
        let before_the_commit = rig.engine.perform(std::mem::take(&mut rig.out));

        commit(&mut rig, &mut history, &committed, 20_000);
        for done in before_the_commit {
            rig.take_in(done);
        }
        assert_eq!(
            rig.out.iter().any(|effect| matches!(effect, StoreEffect::Reads(_))),
            is_repeated
        );
        assert_eq!(rig.read(&key(0)), Some(history.objects(1).remove(&key(0)).unwrap_or_default()));
    }
}

#[test]
fn a_new_lww_keyspace_removes_only_its_own_objects_from_the_cache() {
    const NEW: KeyspaceId = KeyspaceId(9);
    let mut rig = Rig::open(&SimDisk::default()).unwrap();
    rig.settle();
    let place = |keyspace| Place { keyspace, collection: "".into(), key: "k".into() };
    let keys = [SIBLINGS, LWW, NEW].map(|keyspace| RowKey::new(partition(), &place(keyspace)));
    for key in keys.iter() {
        assert!(rig.read(key).is_some());
    }

    rig.store.set_lww(LwwKeyspaces([(LWW, None), (NEW, None)].into()));

    assert_eq!(keys.map(|key| rig.store.cached_bytes(&key) > 0), [true, true, false]);
}

#[test]
fn a_page_of_the_feed_ends_within_a_long_run_of_outdated_entries() {
    let mut rig = Rig::open(&SimDisk::default()).unwrap();
    let mut history = History::default();
    for _ in 0..2 {
        let object = history.delta(&key(0), Operation::AddSibling { value: text(1) }).encode();
        let rows = (0..2_000).map(|number| (named(format!("{number:04}")), object.clone()));
        rig.store.ingest(rows.collect(), &mut rig.out);
        rig.settle();
    }

    let request = FeedRequest {
        id: FeedId(0),
        partition: partition(),
        after: Lsn(0),
        rows_max: 8,
        bytes_max: 1 << 20,
        content: FeedContent::Objects,
    };
    let done = rig.engine.perform(vec![StoreEffect::Reads(ReadEffect::Feed(request))]);
    let [StoreDone::FeedRead { read, .. }] = &done[..] else { panic!("{done:?}") };
    assert!(
        read.rows.is_empty() && !read.finished && read.through > Lsn(0),
        "{} rows",
        read.rows.len()
    );
}

#[test]
fn the_page_of_a_watch_that_has_ended_is_not_read_again() {
    let mut rig = Rig::open(&SimDisk::default()).unwrap();
    let mut history = History::default();
    rig.settle();
    // A watch that waits would not read an empty feed.
    let request = NewWatch {
        partition: partition(),
        place: &key(0).place(),
        below: false,
        after: Lsn(0),
        tenant: None,
        waits: false,
    };
    let watch = rig.store.watch(request, &mut rig.out);
    let before_the_commit = rig.engine.perform(std::mem::take(&mut rig.out));
    assert!(matches!(before_the_commit[..], [StoreDone::FeedRead { .. }]));

    rig.store.unwatch(watch);
    commit(&mut rig, &mut history, &key(1), 20_000);
    for done in before_the_commit {
        rig.take_in(done);
    }
    assert!(!rig.out.iter().any(|effect| matches!(effect, StoreEffect::Reads(_))));
}

fn named(name: String) -> RowKey {
    RowKey::new(partition(), &Place { keyspace: SIBLINGS, collection: "".into(), key: name.into() })
}

/// Writes a value. One that is larger than a memtable brings all values into the rows.
fn commit(rig: &mut Rig, history: &mut History, key: &RowKey, bytes: usize) {
    put(rig, history, key, text(bytes));
}

fn text(bytes: usize) -> Value {
    Value::json(format!("\"{}\"", "x".repeat(bytes)))
}

fn put(rig: &mut Rig, history: &mut History, key: &RowKey, value: Value) {
    let delta = history.delta(key, Operation::Put { value });
    history.apply(rig, key.clone(), delta);
    rig.settle();
}
