//! Conditional writes in the model and in the simulated world.
//!
//! For more histories: `cargo run --bin model -- 0 --count 100000 --consistent`, and
//! `--bin sim -- 0 --count 1000 --mix --consistent`.

use std::time::Duration;

use shoal_protocol::conditional::{Ballot, Change, VoteRequest};
use shoal_protocol::id::RefillCount;
use shoal_protocol::peer::{NodeRequest, PeerRequest, PeerResponse, Refusal, ReplicaRequest, StoreGeneration};
use shoal_sim::cluster::faults::Act;
use shoal_sim::cluster::stage::{CONSISTENT, Stage};
use shoal_sim::cluster::{Options, run};
use shoal_sim::conditional::model;
use shoal_testkit::tier;

const INCREMENT: Change = Change::Add { by: 1, least: None, most: None };

#[test]
fn the_histories_of_the_model_are_linearizable() {
    for seed in tier::seeds([100, 500, 500]) {
        assert_eq!(model::run(seed, None).join("\n"), "", "seed {seed}");
    }
}

#[test]
fn the_histories_of_whole_nodes_are_linearizable() {
    let mut seen = Vec::new();
    for seed in tier::seeds([2, 20, 20]) {
        let report = run(seed, Options { consistent: true, mix: true, ..Options::default() });
        let again = format!("cargo run --bin sim -- {seed} --mix --consistent --trace");
        assert!(report.findings.is_empty(), "{}{}\nto see it: {again}", report.scenario, report.findings.join("\n"));
        seen.extend(report.metrics.into_keys());
    }
    tier::coverage(|| {
        for ending in ["conditional writes made", "locks acquired", "changed", "too_little", "held", "fenced"] {
            assert!(seen.contains(&ending), "no call has ended with: {ending}");
        }
    });
}

#[test]
fn a_crash_of_any_node_stops_no_key_for_half_a_second() {
    for crashed in 0..3 {
        let mut stage = Stage::new(3);
        let core = stage.create_as("core", CONSISTENT);
        (0..12).for_each(|key| _ = stage.decide(0, core, key, INCREMENT).unwrap());

        stage.act(Act::Lose(crashed));
        for key in 0..12 {
            let began = stage.now();
            let outcome = stage.decide((crashed + 1) % 3, core, key, INCREMENT);

            assert_eq!(outcome.unwrap().unwrap().number, Some(2));
            assert!(stage.now().since(began) < Duration::from_millis(500), "key {key} without node {crashed}");
        }
    }
}

#[test]
fn a_node_with_an_empty_disk_makes_no_majority_with_a_node_that_has_missed_a_write() {
    let mut stage = Stage::new(3);
    let core = stage.create_as("core", CONSISTENT);
    stage.act(Act::Lose(2));
    stage.decide(0, core, 0, INCREMENT).unwrap().unwrap();

    [Act::Lose(0), Act::Wipe(1), Act::Boot(1), Act::Return(2)].into_iter().for_each(|act| stage.act(act));
    stage.pause(30);
    for node in [1, 2] {
        assert!(stage.decide(node, core, 0, INCREMENT).is_err(), "node {node}");
    }

    stage.act(Act::Return(0));
    stage.rest();
    assert_eq!(stage.decide(1, core, 0, INCREMENT).unwrap().unwrap().number, Some(2));
}

#[test]
fn a_vote_from_before_a_loss_is_void_once_another_replica_has_given_the_row_back() {
    let mut stage = Stage::new(3);
    let core = stage.create_as("core", CONSISTENT);
    stage.decide(0, core, 0, INCREMENT).unwrap().unwrap();
    let place = Stage::place(core, 0);
    let read = ReplicaRequest::Vote { place: place.clone(), request: VoteRequest::Read { have: Ballot(0) } };
    let PeerResponse::Voted(voted) = stage.request_as(0, 1, PeerRequest::Replica(read)) else { panic!("no vote") };

    // Node 1 itself knows of no loss, so each of its votes is like one that was in flight.
    let store = StoreGeneration { refill: RefillCount(1), ..voted.applied.store };
    let refill = PeerRequest::Node(NodeRequest::Refill { place, store });
    assert_eq!(stage.request_as(1, 0, refill.clone()), PeerResponse::Refused(Refusal::NotSynced));
    assert!(matches!(stage.request_as(1, 0, refill), PeerResponse::State { .. }));

    [Act::Lose(0), Act::Return(0)].into_iter().for_each(|act| stage.act(act));
    stage.rest();
    stage.act(Act::Lose(2));
    assert!(stage.decide(0, core, 0, INCREMENT).is_err(), "also after a restart of node 0");
}
