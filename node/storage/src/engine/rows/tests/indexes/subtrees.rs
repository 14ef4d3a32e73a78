//! Lookups in a subtree.

use shoal_protocol::index::SUBTREE_COLLECTIONS_MAX;

use super::*;

fn below() -> PeerLookup {
    PeerLookup { collection: "c:1".into(), below: true, entries_max: 3, ..lookup(false) }
}

#[test]
fn pages_merge_the_collections_of_a_subtree_by_their_terms() {
    let mut rig = IndexedStore::new(1);
    let mut expected = BTreeSet::new();
    let inside = ["c:1", "c:1:a", "c:1:a\0", "c:1:a:b"];
    for (number, collection) in
        (0..32_i32).zip(inside.into_iter().chain(["c", "c:1-", "c:10", "c:1;"]).cycle())
    {
        let term = Term::from(number % 3).key().0;
        let key = (number / 8).to_string();
        rig.put(&format!("{collection}/{key}"), number % 3);
        if inside.contains(&collection) {
            expected.insert(IndexEntry { term, collection: collection.into(), key: key.into() });
        }
        if number == 17 {
            rig.flush();
        }
    }

    for reverse in [false, true] {
        let mut rest = PeerLookup { reverse, ..below() };
        let mut found = Vec::<IndexEntry>::new();
        for _ in &expected {
            found.extend(rig.page(&rest).unwrap().entries);
            let last = found.last().unwrap();
            if reverse {
                rest.indexes[0].ranges[0].to = Some(last.clone())
            } else {
                rest.indexes[0].ranges[0].from = last.successor()
            }
        }
        if reverse {
            found.reverse();
        }
        assert_eq!(found, expected.iter().cloned().collect::<Vec<_>>());
    }
}

#[test]
fn only_its_own_collections_can_be_too_many_for_a_subtree() {
    let mut rig = IndexedStore::new(1);
    for number in 0..SUBTREE_COLLECTIONS_MAX {
        rig.put(&format!("c:1:{number}/k"), 1);
        rig.put(&format!("c:1{number}/k"), 1);
    }
    assert_eq!(rig.page(&below()).unwrap().wild, Some(Vec::new()));
    rig.put("c:1/k", 1);
    assert_eq!(rig.page(&below()).unwrap().wild, None);
    rig.flush();
    assert_eq!(rig.page(&below()).unwrap().wild, None);
}
