//! The largest collection of a partition, as sweeps find it.

use super::*;

#[test]
fn a_sweep_names_the_largest_collection_and_follows_its_growth() {
    let mut world = World::shaped(Fanout::PAIRS);
    let object = world.rows(&[(1, 9)]).remove(0).object;
    let mut largest_after = |collection: &'static str, keys: std::ops::Range<u32>| {
        let place = |key| Place {
            keyspace: keyspace(false),
            collection: collection.into(),
            key: format!("{key:04}").into(),
        };
        let row = |key| IngestRow {
            key: RowKey::new(partition(0), &place(key)),
            object: object.clone(),
            lsn: world.next_lsn(),
        };
        let rows: Vec<_> = keys.map(row).collect();
        world.ingest(&rows);
        // Rounded up to hundreds, because the ends are not counted.
        world
            .sweep(0, None)
            .largest
            .pop()
            .map(|one| (one.collection, one.rows_count.next_multiple_of(100)))
    };
    assert_eq!(largest_after("", 0..600), None, "the layout `key` has no collections");
    assert_eq!(largest_after("b", 0..300), Some(("b".into(), 300)));
    assert_eq!(largest_after("a", 0..200), Some(("b".into(), 300)));
    assert_eq!(largest_after("a", 200..500), Some(("a".into(), 500)));
}
