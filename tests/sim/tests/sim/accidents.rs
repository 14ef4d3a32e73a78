//! Accidents beyond the promises: a wrong clock while a node is down, and several lost stores. All
//! times are virtual.

use std::time::Duration;

use shoal_protocol::client::{KeyspaceKind, KeyspaceSpec};
use shoal_protocol::id::ReplicationClass;
use shoal_protocol::object::Conflict;
use shoal_sim::cluster::faults::Act;
use shoal_sim::cluster::stage::{Stage, USUAL};
use shoal_testkit::tier;

const YEAR: Duration = Duration::from_secs(365 * 86_400);
/// Seconds in which nodes notice that others have gone or come.
const NOTICED: u64 = 30;

#[test]
fn a_node_that_starts_with_a_wrong_clock_while_another_is_down_uses_the_time_of_the_third() {
    let mut stage = Stage::new(3);
    let keyspace = stage
        .create_as("app", KeyspaceSpec { kind: KeyspaceKind::merging(Conflict::Lww), ..USUAL });
    for act in [Act::Crash(1), Act::Crash(2), Act::SetClock(2, YEAR), Act::Boot(2)] {
        stage.act(act);
    }
    stage.pause(NOTICED);
    assert!(stage.warnings(2).contains("ahead of those of most nodes"));

    let dates = [(2, 1), (0, 2)].map(|(node, key)| {
        stage.write_through(node, keyspace, key).unwrap();
        stage.read_through(0, keyspace, key).unwrap().hlc_max()
    });
    assert!(dates[0] < dates[1]);
}

#[test]
fn two_nodes_that_start_with_different_clocks_refuse_dated_writes_until_the_third_runs() {
    let mut stage = Stage::new(3);
    let plain = stage.create_as("plain", USUAL);
    let dated = [
        KeyspaceSpec { kind: KeyspaceKind::merging(Conflict::Lww), ..USUAL },
        USUAL.with_ttl(Some(3_600)),
    ];
    let dated = [stage.create_as("lww", dated[0]), stage.create_as("expiring", dated[1])];
    for act in [
        Act::Crash(0),
        Act::Crash(1),
        Act::Crash(2),
        Act::SetClock(2, YEAR),
        Act::Boot(0),
        Act::Boot(2),
    ] {
        stage.act(act);
    }
    stage.pause(NOTICED);

    for node in [0, 2] {
        assert!(stage.warnings(node).contains("no majority agrees"));
        assert_eq!(stage.write_through(node, plain, 1), Ok(()));
        for keyspace in dated {
            assert!(
                stage.write_through(node, keyspace, 1).unwrap_err().to_string().contains("clocks")
            );
        }
    }

    stage.act(Act::Boot(1));
    stage.pause(NOTICED);
    assert_eq!(dated.map(|keyspace| stage.write_through(2, keyspace, 1)), [Ok(()), Ok(())]);
}

/// Wipes the first nodes after node 0, takes the next ones away for good, and removes these. Then
/// all nodes that are left must serve.
fn recovers(nodes_count: usize, wiped_count: usize, gone_count: usize) {
    let case = format!("{wiped_count} wiped and {gone_count} gone of {nodes_count}");
    let mut stage = Stage::new(nodes_count);
    let keyspace = stage.create_as("app", USUAL);
    stage.write(keyspace, 0..KEYS_COUNT, None);
    let others =
        [("wide", ReplicationClass::new(5, 0, 0)), ("quick", ReplicationClass::new(3, 3, 1))];
    let others = others.map(|(name, class)| stage.create_as(name, KeyspaceSpec { class, ..USUAL }));

    let gone = 1 + wiped_count..=wiped_count + gone_count;
    for node in gone.clone() {
        stage.act(Act::Lose(node));
    }
    for act in [Act::Wipe, Act::Boot] {
        for node in 1..=wiped_count {
            stage.act(act(node));
        }
    }
    stage.pause(NOTICED);

    for node in gone.clone() {
        if let Err(refusal) = stage.remove(node, false) {
            assert_eq!(refusal.code(), "layout_refused", "{case}: {refusal}");
            assert_eq!(stage.remove(node, true), Ok(()), "{case}");
        }
    }
    stage.pause(NOTICED);

    let left: Vec<usize> = (0..nodes_count).filter(|node| !gone.contains(node)).collect();
    assert_eq!(stage.sum("layouts"), left.len() as u64, "{case}");
    for (key, node) in (0..KEYS_COUNT).zip(left.into_iter().cycle()) {
        let object = stage
            .read_through(node, keyspace, key)
            .unwrap_or_else(|error| panic!("{case}: {error}"));
        assert!(
            !object.is_vacant() || (nodes_count > 3 && wiped_count + gone_count >= 3),
            "{case}: key {key} is lost"
        );
        for keyspace in others.into_iter().chain([keyspace]) {
            assert_eq!(stage.write_through(node, keyspace, key), Ok(()), "{case}");
            assert!(
                stage.read_through(node, keyspace, key).is_ok_and(|object| !object.is_vacant()),
                "{case}"
            );
        }
    }
}

#[test]
fn a_cluster_with_one_intact_store_serves_again_when_the_nodes_that_are_gone_were_removed() {
    let mut cases = Vec::new();
    for nodes_count in [3, 5] {
        for wiped_count in 0..nodes_count {
            cases.extend(
                (0..nodes_count - wiped_count)
                    .map(|gone_count| (nodes_count, wiped_count, gone_count)),
            );
        }
    }
    for (nodes_count, wiped_count, gone_count) in tier::sample("accidents", 2, cases) {
        recovers(nodes_count, wiped_count, gone_count);
    }
}

const KEYS_COUNT: u32 = 20;
