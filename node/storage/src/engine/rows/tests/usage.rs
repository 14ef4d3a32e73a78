//! The bytes of subtrees, as the Merkle tree gives them.

use shoal_protocol::quota::{Subtree, SubtreeBytes};

use super::*;
use crate::maintenance::usage::UsageSearch;

#[test]
fn a_subtree_is_measured_exactly_without_reading_its_rows() {
    let mut world = World::shaped(Fanout::PAIRS);
    let object = world.rows(&[(1, 9)]).remove(0).object;
    let keyspace = keyspace(false);
    let collections = [
        ("u", 3),
        ("u:a", 1_500),
        ("u:a\0", 2),
        ("u:a/x", 70),
        ("u:a0", 80),
        ("u:a:y", 5),
        ("u:b", 90),
    ];
    let sizes = collections.map(|(collection, count)| {
        let place = |key: u32| Place {
            keyspace,
            collection: collection.into(),
            key: format!("{key:04}").into(),
        };
        let row = |key| IngestRow {
            key: RowKey::new(partition(0), &place(key)),
            object: object.clone(),
            lsn: world.next_lsn(),
        };
        let rows: Vec<_> = (0..count).map(row).collect();
        world.ingest(&rows);
        rows.iter().map(|row| (row.key.as_bytes().len() + row.object.len()) as u64).sum::<u64>()
    });

    let all = sizes.iter().sum();
    for (name, live) in [
        ("", all),
        ("u", all),
        ("u:a", sizes[1] + sizes[3] + sizes[5]),
        ("u:b", sizes[6]),
        ("v", 0),
    ] {
        let subtree = Subtree { keyspace, collection: name.into() };
        let mut work = 0;
        assert_eq!(
            world.reader().subtree_bytes(partition(0), &subtree, &mut work),
            Ok(SubtreeBytes { live, deleted: 0 }),
            "{name}"
        );
        assert!(work < 1_000, "{name}: {work}");
    }

    let mut search =
        UsageSearch { left: vec![(partition(0), keyspace, sizes[4])], ..UsageSearch::default() };
    for _ in 0..=collections.len() {
        world.reader().search_next(&mut search, &mut 0).unwrap();
    }
    assert_eq!(
        search.found.iter().map(|found| found.collection.clone()).collect::<Vec<_>>(),
        ["u:a", "u:a0", "u:b"]
    );
    assert!(search.left.is_empty());
}

#[test]
fn the_bytes_of_deleted_rows_are_measured_apart() {
    let mut world = World::shaped(Fanout::PAIRS);
    let object = world.rows(&[(1, 9)]).remove(0).object;
    let keyspace = keyspace(false);
    let tombstone = Object::of_context(Object::context_in(&object).unwrap()).encode();
    let key = |n: u32| {
        RowKey::new(
            partition(0),
            &Place { keyspace, collection: "c".into(), key: format!("{n:03}").into() },
        )
    };
    for (bytes, step) in [(&object, 1), (&tombstone, 3)] {
        let row = |n| IngestRow { key: key(n), object: bytes.clone(), lsn: world.next_lsn() };
        let rows: Vec<_> = (0..300).step_by(step).map(row).collect();
        world.ingest(&rows);
    }

    let size = |object: &Bytes| (key(0).as_bytes().len() + object.len()) as u64;
    let expected = SubtreeBytes { live: 200 * size(&object), deleted: 100 * size(&tombstone) };
    for name in ["", "c"] {
        let subtree = Subtree { keyspace, collection: name.into() };
        assert_eq!(
            world.reader().subtree_bytes(partition(0), &subtree, &mut 0),
            Ok(expected),
            "{name}"
        );
    }
}
