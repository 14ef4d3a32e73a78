//! Lookups that do not lose a row when its entry moves: those of several indexes, and those by key.

use shoal_protocol::index::ByKey;

use super::*;

/// Returns a lookup of the term 0 in the index of `c`, and of 1 in the index across collections.
fn union() -> PeerLookup {
    let indexes = [(false, 0), (true, 1)].map(|(across, term): (bool, i32)| IndexRanges {
        index: spec(across).id(),
        ranges: vec![LookupRange { prefix: Term::from(term).key().0, ..LookupRange::default() }],
    });
    PeerLookup { indexes: indexes.into(), ..lookup(false) }
}

fn by_key(rows_max: u32, lookup: PeerLookup) -> PeerLookup {
    PeerLookup { by_key: Some(ByKey { after: None, rows_max }), ..lookup }
}

fn keys(page: &IndexPage) -> String {
    page.entries.iter().map(|entry| String::from_utf8_lossy(&entry.key)).collect()
}

#[test]
fn a_page_merges_the_entries_and_the_wild_rows_of_two_indexes() {
    let mut rig = IndexedStore::new(3);
    for number in 0..8 {
        rig.put(&format!("c/{number}"), number % 3);
        if number == 3 {
            rig.flush();
        }
    }
    rig.put("c/0", [0, 1]);
    rig.put("c/wild", Vec::from_iter(10..300));

    for (reverse, expected) in [(false, "0134"), (true, "7643")] {
        let page = rig.page(&PeerLookup { reverse, entries_max: 4, ..union() }).unwrap();
        assert_eq!((keys(&page).as_str(), page.finished), (expected, false));
        assert_eq!(page.wild, Some(vec![("c".into(), "wild".into())]));
    }
}

#[test]
fn a_union_is_refused_if_one_of_its_indexes_is_missing() {
    assert_eq!(IndexedStore::filled(1).page(&union()), Err(Refusal::NotIndexed));
}

#[test]
fn a_row_that_changes_its_index_during_a_lookup_is_named() {
    for (before, after) in [(0, 1), (1, 0)] {
        let mut rig = IndexedStore::new(3);
        rig.put("c/k", before);
        rig.flush();
        rig.store.look_up(&union(), &mut rig.out).unwrap();
        let read = rig.out.pop().unwrap();
        rig.put("c/k", after);
        rig.flush();
        rig.perform(read);
        assert_eq!(keys(&rig.take_page().unwrap().unwrap()), "k");
    }
}

#[test]
fn pages_by_key_name_each_row_once_while_all_terms_change() {
    let subtree = PeerLookup { below: true, ..lookup(false) };
    for lookup in [lookup(false), lookup(true), subtree] {
        for (reverse, expected) in [(false, "0123456789"), (true, "9876543210")] {
            let mut rig = IndexedStore::filled(3);
            let mut rest = by_key(10, PeerLookup { reverse, entries_max: 3, ..lookup.clone() });
            let mut found = String::new();
            for round in 1.. {
                let page = rig.page(&rest).unwrap();
                assert!(page.entries.iter().all(|entry| entry.term.is_empty()));
                found += &keys(&page);
                let Some(last) = page.entries.last().filter(|_| !page.finished) else { break };
                let after = Some((last.collection.clone(), last.key.clone()));
                rest.by_key = Some(ByKey { after, rows_max: 10 });

                for number in 0..10 {
                    rig.put(&format!("c/{number}"), [(number * 7 + round) % 10, -number]);
                }
                if round % 2 == 0 {
                    rig.flush();
                }
            }
            assert_eq!(found, expected);
        }
    }
}

#[test]
fn a_lookup_by_key_stops_at_too_many_rows_or_entries() {
    let mut rig = IndexedStore::filled(1);
    assert!(rig.page(&by_key(10, lookup(false))).unwrap().wild.is_some());
    let page = rig.page(&by_key(4, lookup(false))).unwrap();
    assert_eq!((page.wild, page.searched_count), (None, 5));

    rig.put("c/0", Vec::from_iter(0..200));
    let page = rig.page(&by_key(10, lookup(false))).unwrap();
    assert_eq!((page.wild, page.searched_count), (None, 161));
}
