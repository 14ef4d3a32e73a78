//! Ranges and listings of keys on whole nodes.

use bytes::Bytes;
use shoal_core::rules::Rule;
use shoal_protocol::address::Place;
use shoal_protocol::client::{
    ClientResponse, DataRequest, KeyspaceLayout, KeyspaceSpec, Operate, Scan, ScanScope,
};
use shoal_protocol::object::Operation;
use shoal_sim::cluster::faults::{Act, Talk};
use shoal_sim::cluster::stage::{Stage, USUAL};

/// Returns the keys of all pages. Each page comes from another node.
fn keys(stage: &mut Stage, mut scan: Scan) -> Vec<Bytes> {
    let mut keys = Vec::new();
    for node in (0..3).cycle() {
        let response = stage.send(node, DataRequest::Scan(scan.clone()));
        let Ok(ClientResponse::Page(page)) = response else { panic!("{response:?}") };
        assert!(
            page.complete && page.rows.iter().all(|row| row.object.is_empty() != scan.values),
            "{page:?}"
        );
        assert!(page.examined <= 4, "rows outside of the range are not read: {page:?}");
        keys.extend(page.rows.into_iter().map(|row| row.key));
        scan.cursor = page.cursor;
        if scan.cursor.is_none() {
            break;
        }
    }
    keys
}

fn operate(stage: &mut Stage, place: Place, operation: Operation) {
    let operate = Operate {
        place,
        operation,
        context: None,
        w: None,
        quorum: None,
        level: None,
        is_lifetime_new: false,
    };
    stage.send(1, DataRequest::Operate(operate)).expect("a quorum runs");
}

#[test]
fn a_range_of_keys_has_one_order_in_a_collection_and_over_all_partitions() {
    let mut stage = Stage::new(3);
    let scopes = [
        (KeyspaceLayout::Key, "", ScanScope::Keyspace),
        (KeyspaceLayout::Collection, "c", ScanScope::Collection("c".into())),
    ];
    for (layout, collection, scope) in scopes {
        let keyspace =
            stage.create_as(&format!("app{collection}"), KeyspaceSpec { layout, ..USUAL });
        for key in
            ["a", "a1", "a2", "b", "b1", "b2", "b\u{ffff}", "b\u{10000}", "c", "d", "e", "f", "g"]
        {
            operate(
                &mut stage,
                Place { keyspace, collection: collection.into(), key: key.into() },
                Operation::CounterAdd { by: 1 },
            );
        }
        let scan =
            Scan { from: Some("b1".into()), to: Some("d".into()), ..Scan::new(keyspace, scope, 3) };
        assert_eq!(keys(&mut stage, scan.clone()), ["b1", "b2", "b\u{ffff}", "b\u{10000}", "c"]);
        let back = Scan { prefix: "b".into(), reverse: true, values: false, ..scan.clone() };
        assert_eq!(keys(&mut stage, back), ["b\u{10000}", "b\u{ffff}", "b2", "b1"]);
        assert_eq!(keys(&mut stage, Scan { to: Some("a".into()), ..scan }), [""; 0]);
    }
}

#[test]
fn a_listing_of_keys_shows_what_a_replica_has_missed() {
    let mut stage = Stage::new(3);
    let keyspace =
        stage.create_as("app", KeyspaceSpec { layout: KeyspaceLayout::Collection, ..USUAL });
    let place = |key: &'static str| Place { keyspace, collection: "c".into(), key: key.into() };
    for key in ["deleted", "kept"] {
        operate(&mut stage, place(key), Operation::CounterAdd { by: 1 });
    }
    stage.pause(1);

    stage.act(Act::Hush(1, Talk::Handoff));
    stage.act(Act::Hush(2, Talk::Handoff));
    stage.act(Act::Halt(0));
    stage.pause(5);
    operate(&mut stage, place("deleted"), Operation::Delete);
    operate(&mut stage, place("new"), Operation::CounterAdd { by: 1 });
    stage.act(Act::Boot(0));
    stage.act(Act::Hush(0, Talk::Repair));
    stage.pause(10);

    let scan = Scan { values: false, ..Scan::new(keyspace, ScanScope::Collection("c".into()), 10) };
    if cfg!(debug_assertions) {
        Rule::break_only(Some(Rule::DifferingSummariesAreRead));
        assert_eq!(
            keys(&mut stage, scan.clone()),
            ["deleted", "kept", "new"],
            "the rule is needed"
        );
        Rule::break_only(None);
    }
    let repairs_before = stage.sum("repair_keys_read_repair");
    assert_eq!(keys(&mut stage, scan), ["kept", "new"]);
    stage.pause(1);
    assert_eq!(stage.sum("repair_keys_read_repair") - repairs_before, 2, "the replica was behind");
}
