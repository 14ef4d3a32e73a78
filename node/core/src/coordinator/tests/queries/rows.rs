//! The rows of a query without a quorum, among deleted rows, on the way back, and by their keys.

use super::*;

#[test]
fn a_query_without_a_quorum_is_unavailable_unless_it_asks_for_fewer_replies() {
    let mut cluster = Cluster::with_orders(3);
    cluster.index("date", true);
    cluster.scene.alive.retain(|node| node.0 == 1);
    for json in ["{}", r#"{"count":true}"#, r#"{"order":"date"}"#, r#"{"order":"customer"}"#] {
        for mut query in [find(json), across(json)] {
            assert!(
                matches!(
                    cluster.page(&query),
                    Err(RequestError::Unavailable { replied: 1, needed: 2, region: None })
                ),
                "{query:?}"
            );
            query.scan.r = Some(1);
            assert_eq!(cluster.page(&query).unwrap().count, 3, "{query:?}");
        }
    }
}

#[test]
fn deleted_rows_are_never_too_many_to_sort() {
    let deleted = Object::of_context(put(1).context().clone()).encode();
    // The first case exceeds the limit on rows, and the second one that on bytes.
    for (budget, count, width) in [(256 << 20, 20_100, 5_usize), (4 << 20, 400, 500)] {
        let mut cluster = Cluster::with_budget(budget);
        for n in 0..3 {
            cluster.put("c", n, format!(r#"{{"date":-{n}}}"#));
        }
        let tombstone =
            |n: usize| ((Bytes::from("c"), Bytes::from(format!("x{n:0width$}"))), deleted.clone());
        cluster.rows.values_mut().next().unwrap().extend((0..count).map(tombstone));
        assert_eq!(keys(&cluster.pages(find(r#"{"order":"date"}"#))), [2, 1, 0]);
    }
}

#[test]
fn each_cursor_leads_back_through_all_earlier_rows() {
    let mut cluster = Cluster::small();
    for n in 0..12 {
        cluster.put("c", n, format!(r#"{{"a":[{},{}]}}"#, n % 7, n % 3));
    }
    for path in ["other", "a"] {
        cluster.index(path, false);
        for members in [r#""order":null"#, r#""order":"a""#, r#""where":{"a":{"in":[1,2]}}"#] {
            for reverse in [false, true] {
                let query = |reverse: bool| {
                    find(&format!(r#"{{{members},"limit":3,"reverse":{reverse}}}"#))
                };
                let pages = cluster.pages(query(reverse));
                for count in 1..pages.len() {
                    let mut back = query(!reverse);
                    back.scan.cursor.clone_from(&pages[count - 1].cursor);
                    let mut found = keys(&cluster.pages(back));
                    found.reverse();
                    assert_eq!(
                        found,
                        keys(&pages[..count]),
                        "{members}, {reverse}, index of {path}"
                    );
                }
            }
        }
    }
}

#[test]
fn conditions_on_the_key_read_only_their_rows() {
    let mut cluster = Cluster::with_orders(300);
    for (json, expected) in [
        (r#"{"where":{"__key__":"00007"}}"#, vec![7_usize]),
        (r#"{"where":{"__key__":7}}"#, vec![]),
        (r#"{"where":{"__key__":{"in":["00299","00001","none"]}},"limit":1}"#, vec![1, 299]),
        (r#"{"where":{"__key__":{"in":["00299","00001"]}},"order":"date"}"#, vec![299, 1]),
        (
            r#"{"where":{"__key__":{"gt":"00004","le":"00007","ne":"00006"}},"reverse":true}"#,
            vec![7, 5],
        ),
        (r#"{"where":{"__key__":{"lt":"00002"},"date":{"gt":0}}}"#, vec![1, 0]),
        (r#"{"where":{"__key__":{"lt":"00002"},"date":{"gt":0}},"order":"__key__"}"#, vec![0, 1]),
    ] {
        let pages = cluster.pages(find(json));
        assert_eq!(keys(&pages), expected, "{json}");
        assert!(pages.iter().all(|page| page.examined <= 4), "{json}");
    }
    assert!(matches!(
        cluster.page(&across(r#"{"order":"__key__"}"#)),
        Err(RequestError::BadQuery { .. })
    ));
}

#[test]
fn pages_have_all_rows_whichever_ones_a_replica_has_missed() {
    let mut cluster = Cluster::with_orders(400);
    for (node, missed) in [(1, 0..400), (2, 0..400), (1, 90..300), (2, 199..201), (1, 398..400)] {
        cluster.missed = missed.map(|n: usize| (node, format!("{n:05}").into())).collect();
        for query in [
            find(r#"{"where":{"open":true},"limit":7}"#),
            across(r#"{"where":{"open":true},"limit":150}"#),
        ] {
            assert_eq!(
                keys(&cluster.pages(query)),
                Vec::from_iter((0..400).step_by(2)),
                "node {node}"
            );
        }
    }
}
