//! The bytes, round trips and time that a page of a query takes.

use super::*;

#[test]
fn a_page_by_index_costs_the_same_in_a_larger_collection() {
    let costs = [300, 3_000].map(|count| {
        let mut cluster = Cluster::with_orders(count);
        cluster.index("date", false);
        let page = cluster.page(&find(r#"{"where":{"date":{"ge":100}}}"#)).unwrap();
        assert_eq!((page.count, page.examined, page.index.as_deref()), (20, 20, Some("date")));
        (cluster.rounds_count, cluster.moved_bytes / 2_000)
    });
    assert_eq!(costs[0], costs[1]);
}

#[test]
fn a_page_of_a_keyspace_moves_few_bytes_in_few_round_trips() {
    let mut cluster = Cluster::with_budget(256 << 20);
    for info in cluster.scene.keyspaces.values_mut() {
        info.spec.layout = KeyspaceLayout::Key;
    }
    for n in 0..5_000 {
        cluster.put("", n, format!(r#"{{"n":{n},"text":"{:400}"}}"#, ""));
    }
    for (json, first, count, bytes_max, rounds_max) in [
        ("{}", 0, 20, 100_000, 8),
        (r#"{"limit":1000}"#, 0, 1_000, 4_000_000, 5),
        (r#"{"where":{"n":4999}}"#, 4_999, 1, 5_000_000, 50),
    ] {
        assert_eq!(keys(&[cluster.page(&across(json)).unwrap()]), Vec::from_iter(first..first + count));
        let (bytes, rounds) = (cluster.moved_bytes, cluster.rounds_count);
        assert!(bytes <= bytes_max && rounds <= rounds_max, "{json}: {bytes} bytes, {rounds} round trips");
    }

    cluster.silent = Some(2);
    assert!(cluster.page(&across("{}")).is_ok_and(|page| page.complete && page.count == 20));
}

#[test]
fn a_page_of_a_keyspace_fetches_no_large_row_from_each_partition() {
    let mut cluster = Cluster::small();
    for n in 0..300 {
        cluster.put(&format!("{n:03}"), n, format!(r#"{{"a":1,"text":"{:20000}"}}"#, ""));
    }
    let page = cluster.page(&across(r#"{"where":{"a":1},"limit":1000}"#)).unwrap();
    assert_eq!(keys(&[page]), [0, 1, 2]);
    assert!(cluster.moved_bytes < 500_000, "{} bytes", cluster.moved_bytes);
}

#[test]
fn a_slow_page_ends_with_its_progress_before_the_deadline() {
    let mut scene = Scene::new();
    scene.start(DataRequest::Find(Box::new(find(r#"{"where":{"a":1}}"#))));
    for node in [1, 2] {
        scene.respond(
            node,
            PeerResponse::Rows { rows: vec![("c".into(), "k".into(), put(1).encode())], finished: false },
        );
    }
    scene.wait(750);
    assert!(
        matches!(scene.response, Some(Ok(ClientResponse::Page(Page { cursor: Some(_), examined: 1, .. })))),
        "{}",
        scene.trace
    );
}
