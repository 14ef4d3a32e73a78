//! What a read of rows costs, and when it is repeated.

use shoal_node::storage::{ReadEffect, RowKey, StoreDone, StoreEffect, Visible};
use shoal_protocol::address::Place;
use shoal_protocol::object::{Operation, Value};
use shoal_tests::sim::disk::SimDisk;

use super::rig::{History, Rig, SIBLINGS, key, partition};

#[test]
fn a_read_is_repeated_only_after_a_commit_of_its_own_key() {
    for (committed, is_repeated) in [(key(1), false), (key(0), true)] {
        let (mut rig, mut history) = (Rig::open(&SimDisk::default()).unwrap(), History::default());
        rig.settle();
        assert!(matches!(rig.store.visible(&key(0), &mut rig.out), Visible::Loading));
        let before_the_commit = rig.engine.perform(std::mem::take(&mut rig.out));

        commit(&mut rig, &mut history, &committed, 20_000);
        before_the_commit.into_iter().for_each(|done| rig.take_in(done));
        assert_eq!(rig.out.iter().any(|effect| matches!(effect, StoreEffect::Reads(_))), is_repeated);
        assert_eq!(rig.read(&key(0)), Some(history.objects(1).remove(&key(0)).unwrap_or_default()));
    }
}

#[test]
fn searches_for_absent_keys_next_to_long_rows_count_what_they_fetch() {
    let named =
        |name: String| RowKey::new(partition(), &Place { keyspace: SIBLINGS, collection: "".into(), key: name.into() });
    let (mut rig, mut history) = (Rig::open(&SimDisk::default()).unwrap(), History::default());
    (0..8).for_each(|number| commit(&mut rig, &mut history, &named(format!("{number}-long")), 1_100_000));

    let keys = (0..8).map(|number| named(format!("{number}-absent"))).collect();
    let done = rig.engine.perform(vec![StoreEffect::Reads(ReadEffect::Load { keys })]);
    let [StoreDone::Loaded { rows, .. }] = &done[..] else { panic!("{done:?}") };
    assert!(rows[0].row.is_some() && rows[0].wasted_bytes > 1_000_000, "{:?}", rows[0]);
    assert!(rows[4..].iter().all(|loaded| loaded.row.is_none()), "the load ends after a few long pages");
}

/// Writes a value that is longer than a memtable, and so brings it into the rows.
fn commit(rig: &mut Rig, history: &mut History, key: &RowKey, bytes: usize) {
    let delta = history.delta(key, Operation::Put { value: Value::json(format!("\"{}\"", "x".repeat(bytes))) });
    history.apply(rig, key.clone(), delta);
    rig.settle();
}
