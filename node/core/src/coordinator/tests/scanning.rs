//! Pages of scans, merged from the rows of replicas.

use shoal_protocol::address::{COLLECTION_BYTES_MAX, KEY_BYTES_MAX};
use shoal_protocol::client::{Scan, ScanScope};

use super::*;

pub(super) fn keys(limit: u32) -> DataRequest {
    let scope = ScanScope::Collection("c".into());
    DataRequest::Scan(Scan {
        keyspace: KeyspaceId(7),
        scope,
        prefix: Bytes::new(),
        cursor: None,
        reverse: false,
        limit,
        values: false,
        r: None,
        from: None,
        to: None,
        level: None,
    })
}

#[test]
fn the_cursor_of_the_longest_names_is_accepted_and_a_far_longer_one_is_not_decoded() {
    for (key_bytes, is_refused) in [(KEY_BYTES_MAX, false), (1 << 20, true)] {
        let position =
            (Bytes::from(vec![0; COLLECTION_BYTES_MAX]), Bytes::from(vec![0; key_bytes]));
        let DataRequest::Scan(scan) = keys(1) else { unreachable!() };
        let cursor = Some(shoal_protocol::codec::encode(&position).freeze());
        let mut scene = Scene::new();
        scene.start(DataRequest::Scan(Scan { scope: ScanScope::Partition(0), cursor, ..scan }));
        assert_eq!(scene.requests.is_empty(), is_refused, "{}", scene.trace);
        assert_eq!(scene.trace.contains("the cursor is too long"), is_refused, "{}", scene.trace);
    }
}

#[test]
fn a_page_of_keys_ends_when_it_has_examined_many_bytes() {
    let mut scene = Scene::new();
    scene.start(keys(1_000));

    let mint = Mint { dot: Dot { actor: SESSION, n: 1 }, prev: 0, hlc: Hlc(1), total: None };
    let large = Operation::AddSibling { value: Value::json("1".repeat(1 << 20)) };
    let large = bind(&large, &mint, &Object::default()).unwrap().encode();
    for (request_id, _) in std::mem::take(&mut scene.requests) {
        let rows = (0..20).map(|key| ("c".into(), vec![key].into(), large.clone())).collect();
        scene.run(|coordinator, cluster, out| {
            coordinator.on_response(
                cluster,
                request_id,
                PeerResponse::Rows { rows, finished: false },
                out,
            )
        });
    }
    assert!(scene.trace.ends_with("response 9 8 rows, complete true\n"), "{}", scene.trace);
}

#[test]
fn the_names_of_deleted_rows_count_as_examined_bytes() {
    let mut scene = Scene::new();
    scene.start(keys(1));

    let deleted = Object::of_context(put(1).context().clone()).encode();
    for (request_id, _) in std::mem::take(&mut scene.requests) {
        let rows = (0..19_000)
            .map(|key| ("c".into(), format!("{key:0500}").into(), deleted.clone()))
            .collect();
        scene.run(|coordinator, cluster, out| {
            coordinator.on_response(
                cluster,
                request_id,
                PeerResponse::Rows { rows, finished: false },
                out,
            )
        });
    }
    assert!(scene.trace.ends_with("response 9 0 rows, complete true\n"), "{}", scene.trace);
}

#[test]
fn a_page_ends_when_it_has_merged_heavy_rows() {
    let mint = Mint { dot: Dot { actor: SESSION, n: 1 }, prev: 0, hlc: Hlc(1), total: None };
    let heavy = Operation::AddSibling { value: Value::json("1".repeat(1 << 20)) };
    let heavy = bind(&heavy, &mint, &Object::default()).unwrap().encode();
    let rows: Vec<_> = (0..6).map(|key| ("c".into(), vec![key].into(), heavy.clone())).collect();

    for (other_rows, expected) in [(rows.clone(), 6), (Vec::new(), 4)] {
        let mut scene = Scene::new();
        scene.start(keys(1_000));
        for ((request_id, _), rows) in
            std::mem::take(&mut scene.requests).into_iter().zip([rows.clone(), other_rows])
        {
            let response = PeerResponse::Rows { rows, finished: true };
            scene.run(|coordinator, cluster, out| {
                coordinator.on_response(cluster, request_id, response, out)
            });
        }
        assert!(
            scene.trace.ends_with(&format!("response 9 {expected} rows, complete true\n")),
            "{}",
            scene.trace
        );
    }
}

#[test]
fn a_small_response_begins_no_merge_of_large_rows_without_a_quantum() {
    let mut scene = Scene::new();
    scene.start(keys(10));
    let mint = Mint { dot: Dot { actor: SESSION, n: 1 }, prev: 0, hlc: Hlc(1), total: None };
    let large = Operation::AddSibling { value: Value::json("1".repeat(100_000)) };
    let rows =
        vec![("c".into(), "k".into(), bind(&large, &mint, &Object::default()).unwrap().encode())];
    scene.respond(1, PeerResponse::Rows { rows, finished: true });

    scene.occupy_processor();
    scene.respond(2, PeerResponse::Rows { rows: Vec::new(), finished: true });
    assert!(scene.response.is_none(), "{}", scene.trace);
    scene.resume();
    assert!(scene.trace.ends_with("response 9 1 rows, complete true\n"), "{}", scene.trace);
}

#[test]
fn a_small_page_passes_many_deleted_rows_in_few_requests() {
    let mut scene = Scene::new();
    scene.start(keys(1));

    let deleted = Object::of_context(put(1).context().clone()).encode();
    let live = put(1).encode();
    let mut shown = 0;
    let mut rounds = 0;
    while scene.response.is_none() {
        let rows_max: u32 = scene.trace.trim().rsplit(' ').next().unwrap().parse().unwrap();
        let row = |number: u32| {
            let object = if number < 10_000 { deleted.clone() } else { live.clone() };
            (Bytes::from("c"), Bytes::from(number.to_be_bytes().to_vec()), object)
        };
        let rows = || PeerResponse::Rows {
            rows: (shown..shown + rows_max).map(row).collect(),
            finished: false,
        };
        for (request_id, _) in std::mem::take(&mut scene.requests) {
            scene.run(|coordinator, cluster, out| {
                coordinator.on_response(cluster, request_id, rows(), out)
            });
        }
        shown += rows_max;
        rounds += 1;
    }

    assert!(scene.trace.ends_with("response 9 1 rows, complete true\n"), "{}", scene.trace);
    assert!(rounds <= 13, "{rounds} rounds of requests");
}

#[test]
fn a_page_of_a_partition_ends_when_many_rows_lack_its_prefix() {
    let mut scene = Scene::new();
    let DataRequest::Scan(scan) = keys(10) else { unreachable!() };
    scene.start(DataRequest::Scan(Scan {
        scope: ScanScope::Partition(0),
        prefix: "z".into(),
        ..scan
    }));

    let live = put(1).encode();
    for (request_id, _) in std::mem::take(&mut scene.requests) {
        let rows =
            (0..30_000).map(|key| ("c".into(), format!("{key:05}").into(), live.clone())).collect();
        scene.run(|coordinator, cluster, out| {
            coordinator.on_response(
                cluster,
                request_id,
                PeerResponse::Rows { rows, finished: false },
                out,
            )
        });
    }
    assert!(scene.trace.ends_with("response 9 0 rows, complete true\n"), "{}", scene.trace);
}

#[test]
fn a_page_names_a_row_that_is_too_large_and_has_the_rows_before_it() {
    let mut scene = Scene::new();
    scene.start(keys(10));

    let rows = ["a", "k", "z"].map(|key| ("c".into(), key.into(), put(1).encode())).into();
    let too_large =
        PeerResponse::TooLarge { key: "k".into(), bytes: u32::MAX, collection: "c".into() };
    let responses = [too_large, PeerResponse::Rows { rows, finished: true }];
    for ((request_id, _), response) in
        std::mem::take(&mut scene.requests).into_iter().zip(responses)
    {
        scene.run(|coordinator, cluster, out| {
            coordinator.on_response(cluster, request_id, response, out)
        });
    }
    assert!(scene.trace.ends_with("response 9 1 rows, without b\"k\"\n"), "{}", scene.trace);
}

#[test]
fn a_page_goes_on_with_another_replica_if_one_is_silent() {
    let rows = || PeerResponse::Rows {
        rows: vec![("c".into(), "k".into(), put(1).encode())],
        finished: true,
    };
    for first in [2, 3] {
        let mut scene = Scene::new();
        scene.start(keys(10));
        scene.respond(1, rows());
        scene.wait(499);
        assert!(!scene.trace.contains("request 3"), "{}", scene.trace);
        scene.wait(1);
        scene.respond(first, rows());
        assert_eq!(
            scene.coordinator.in_flight.len(),
            0,
            "the request to the silent replica ends with the scan"
        );
        assert!(scene.trace.ends_with("response 9 1 rows, complete true\n"), "{}", scene.trace);
    }
}
