//! What clients can rely on while regions are apart, new or lost. All times are virtual.

use std::time::Duration;

use shoal_core::rules::Rule;
use shoal_protocol::client::{ClientResponse, DataRequest, Get, KeyspaceSpec, Operate, QuorumMode};
use shoal_protocol::cluster::LayoutChange;
use shoal_protocol::conditional::Change;
use shoal_protocol::error::RequestError;
use shoal_protocol::id::{KeyspaceId, ReplicationClass};
use shoal_protocol::object::{Conflict, Operation, View};
use shoal_protocol::peer::{PeerRequest, ReplicaRequest};
use shoal_protocol::region::Area;
use shoal_protocol::region::Level::{Each, Global, Local};
use shoal_protocol::time::WallTime;
use shoal_sim::cluster::faults::Act::{
    Boot, Crash, Disk, Drain, Hear, Hush, Mount, Snapshot, Stop, Wipe,
};
use shoal_sim::cluster::faults::DiskAct::Slow;
use shoal_sim::cluster::faults::Talk::{FarCopies, Handoff, Repair};
use shoal_sim::cluster::stage::{CONSISTENT, Stage, USUAL};

use super::needs;

const ADD: Operation = Operation::CounterAdd { by: 1 };

/// Starts so many nodes in eu, us and ap, and creates a keyspace in `regions`.
fn shop_in(sizes: &[usize], regions: &[&str], spec: KeyspaceSpec) -> (Stage, KeyspaceId) {
    let nodes: Vec<_> = ["eu", "us", "ap"].into_iter().zip(sizes.iter().copied()).collect();
    let mut stage = Stage::in_regions(&nodes);
    let shop = stage.create_in("shop", spec, Area::new("shop", regions.iter().copied()));
    stage.rest();
    (stage, shop)
}

/// Starts so many nodes in eu and one in us, and creates a keyspace in eu, which the checkers must
/// find confined.
fn confined_shop(size: usize, spec: KeyspaceSpec) -> (Stage, KeyspaceId) {
    let mut stage = Stage::in_regions(&[("eu", size), ("us", 1)]);
    let area = Area { is_confined: true, ..Area::new("shop", ["eu"]) };
    let shop = stage.create_in("shop", spec, area.clone());
    stage.follow_residency(shop, area);
    (stage, shop)
}

/// Cuts nodes 0 and 1 off from nodes 2 to 4.
fn split_eu(stage: &mut Stage) {
    stage.act(Stop((0..2).flat_map(|a| (2..5).flat_map(move |b| [(a, b), (b, a)])).collect()));
    stage.pause(10);
}

#[test]
fn a_request_takes_only_the_round_trip_that_its_level_needs() {
    let (mut stage, shop) = shop_in(&[3, 1, 1], &["eu", "us", "ap"], USUAL);
    for (key, level, round_trip_ms) in [(0, Local, 0), (1, Global, 80), (2, Each, 220)] {
        let began = stage.now();
        stage.write_at(0, shop, key, level).unwrap();
        let written = stage.now();
        assert_eq!(stage.finds(1, shop, key, level), Ok(true));
        for time in [written.since(began), stage.now().since(written)] {
            assert!(
                (round_trip_ms..round_trip_ms + 15).contains(&time.as_millis()),
                "{level}: {time:?}"
            );
        }
    }
}

#[test]
fn far_replicas_are_no_part_of_a_local_quorum() {
    needs(Rule::OwnSetCounts, || {
        let (mut stage, shop) = shop_in(&[3, 2], &["eu", "us"], USUAL);
        split_eu(&mut stage);
        stage.write_at(0, shop, 0, Local).unwrap();
        stage.finds(2, shop, 0, Local) != Ok(false)
    });
}

#[test]
fn a_global_read_misses_no_local_write_of_its_region() {
    needs(Rule::GlobalHasOwnSet, || {
        let (mut stage, shop) = shop_in(&[3, 1, 1], &["eu", "us", "ap"], USUAL);
        split_eu(&mut stage);
        stage.write_at(0, shop, 0, Local).unwrap();
        stage.finds(2, shop, 0, Global) != Ok(false)
    });
}

#[test]
fn a_new_region_shows_old_keys_before_it_is_filled() {
    needs(Rule::LayoutsWithoutOwnRegionCount, || {
        let (mut stage, shop) = shop_in(&[1, 1], &["eu"], USUAL);
        stage.write_at(0, shop, 0, Each).unwrap();
        stage.act(Hush(1, FarCopies));
        stage.change_layout(0, LayoutChange::SetArea(Area::new("shop", ["eu", "us"]))).unwrap();
        stage.pause(5);
        stage.finds(1, shop, 0, Local) == Ok(true)
    });
}

#[test]
fn a_node_outside_reads_the_writes_of_the_first_region() {
    needs(Rule::OutsidersUseFirstRegion, || {
        let (mut stage, shop) = shop_in(&[1, 1, 1], &["eu", "us"], USUAL);
        stage.act(Hush(1, FarCopies));
        stage.write_at(0, shop, 0, Local).unwrap();
        stage.finds(2, shop, 0, Local) == Ok(true)
    });
}

#[test]
fn a_client_that_fails_over_reads_its_own_write() {
    needs(Rule::ContextsCrossRegions, || {
        let (mut stage, shop) = shop_in(&[1, 1], &["eu", "us"], USUAL);
        stage.act(Hush(1, FarCopies));
        let place = Stage::place(shop, 0);
        let add = Operate {
            place: place.clone(),
            operation: ADD,
            context: None,
            w: None,
            quorum: None,
            level: None,
            is_lifetime_new: false,
        };
        let Ok(ClientResponse::Written(written)) = stage.send(0, DataRequest::Operate(add)) else {
            panic!("no ack")
        };
        stage
            .send(
                1,
                DataRequest::Get(Get {
                    place,
                    r: None,
                    min_ctx: Some(written.context),
                    level: None,
                }),
            )
            .is_ok()
    });
}

#[test]
fn a_write_that_a_read_has_fetched_stays_in_the_new_region() {
    needs(Rule::FetchedWritesAreSynced, || {
        let (mut stage, shop) = shop_in(&[1, 1], &["eu", "us"], USUAL);
        stage.act(Hush(0, FarCopies));
        let place = Stage::place(shop, 0);
        let add = Operate {
            place: place.clone(),
            operation: ADD,
            context: None,
            w: None,
            quorum: None,
            level: None,
            is_lifetime_new: false,
        };
        let Ok(ClientResponse::Written(written)) = stage.send(0, DataRequest::Operate(add)) else {
            panic!("no ack")
        };
        let get =
            DataRequest::Get(Get { place, r: None, min_ctx: Some(written.context), level: None });
        stage.act(Disk(1, Slow(20)));
        stage.send(1, get).unwrap();
        stage.act(Crash(1));
        stage.act(Disk(1, Slow(1)));
        stage.act(Boot(1));
        stage.pause(30);
        !stage.read_through(1, shop, 0).unwrap().is_absent(Conflict::Siblings, WallTime(0))
    });
}

#[test]
fn a_write_that_a_read_has_found_at_one_replica_reaches_a_quorum() {
    needs(Rule::FetchedWritesAreSynced, || {
        let (mut stage, shop) = shop_in(&[1, 3], &["eu", "us"], USUAL);
        let play = |stage: &mut Stage, acts: Vec<_>| {
            for act in acts {
                stage.act(act);
            }
            stage.pause(30);
        };
        play(&mut stage, vec![Hush(0, FarCopies), Hush(1, Handoff), Crash(2), Crash(3)]);
        let place = Stage::place(shop, 0);
        let add = Operate {
            place: place.clone(),
            operation: ADD,
            context: None,
            w: Some(1),
            quorum: None,
            level: None,
            is_lifetime_new: false,
        };
        let Ok(ClientResponse::Written(written)) = stage.send(1, DataRequest::Operate(add)) else {
            panic!("no ack")
        };
        play(&mut stage, vec![Hush(2, Repair), Hush(3, Repair), Boot(2), Boot(3)]);
        play(&mut stage, vec![Disk(2, Slow(20)), Disk(3, Slow(20))]);
        stage
            .send(
                1,
                DataRequest::Get(Get {
                    place,
                    r: None,
                    min_ctx: Some(written.context),
                    level: None,
                }),
            )
            .unwrap();
        play(&mut stage, vec![Crash(2), Crash(3), Disk(2, Slow(1)), Disk(3, Slow(1))]);
        play(&mut stage, vec![Boot(2), Boot(3)]);
        play(&mut stage, vec![Crash(1)]);
        !stage.read_through(2, shop, 0).unwrap().is_absent(Conflict::Siblings, WallTime(0))
    });
}

#[test]
fn a_sloppy_write_leaves_no_hint_in_another_region() {
    needs(Rule::FallbacksStayInRegion, || {
        let spec = KeyspaceSpec { class: ReplicationClass::new(2, 0, 0), ..USUAL }
            .with_quorum(QuorumMode::Sloppy);
        let (mut stage, shop) = shop_in(&[2, 3], &["eu", "us"], spec);
        stage.act(Crash(1));
        stage.pause(10);
        let requests = stage.overhear(|stage| _ = stage.write_at(0, shop, 0, Local));
        !requests.iter().any(|one| {
            matches!(one.request, PeerRequest::Replica(ReplicaRequest::StoreHint { .. }))
        })
    });
}

#[test]
fn confined_data_crosses_no_link_to_another_region() {
    needs(Rule::OutsidersRefuseConfined, || {
        let (mut stage, shop) = confined_shop(1, USUAL);
        stage.write_at(0, shop, 0, Each).unwrap();
        for response in
            [stage.finds(1, shop, 0, Local).map(drop), stage.write_at(1, shop, 1, Local)]
        {
            assert!(
                matches!(response, Ok(()) | Err(RequestError::WrongRegion { .. })),
                "{response:?}"
            );
        }
        stage.take_findings().is_empty()
    });
}

#[test]
fn a_node_that_drains_passes_no_hint_out_of_the_area() {
    needs(Rule::HintsStayInArea, || {
        let spec = KeyspaceSpec { class: ReplicationClass::new(2, 0, 0), ..USUAL }
            .with_quorum(QuorumMode::Sloppy);
        let (mut stage, shop) = confined_shop(3, spec);
        let owners = stage.owners_in("eu", shop, 0);
        stage.act(Crash(owners[1]));
        stage.pause(20);
        stage.write_at(owners[0], shop, 0, Local).unwrap();
        stage.act(Drain((0..3).find(|node| !owners.contains(node)).unwrap()));
        stage.pause(20);
        stage.take_findings().is_empty()
    });
}

#[test]
fn the_checker_of_residency_sees_writes_and_files_outside() {
    let (mut stage, shop) = shop_in(&[1, 1], &["eu", "us"], USUAL);
    stage.follow_residency(shop, Area::new("shop", ["eu"]));
    stage.write_at(0, shop, 0, Each).unwrap();
    let findings = stage.take_findings().join("\n");
    assert!(
        findings.contains("node 1 stores data") && findings.contains("node 1 has data"),
        "{findings}"
    );
}

#[test]
fn a_node_joins_while_another_region_is_cut_off() {
    needs(Rule::OnlyMovingSetsFence, || {
        let mut stage = Stage::in_regions_with(&[("eu", 3), ("us", 1), ("eu", 1)], |scenario| {
            scenario.newcomers = 1
        });
        let shop = stage.create_as("shop", USUAL);
        stage.write(shop, 0..10, None);
        stage.cut_off("us");
        stage.act(Boot(4));
        stage.pause(60);
        let status = stage.status(0);
        assert_eq!(status.members.iter().filter(|member| member.in_layout).count(), 5);
        status.metrics.contains(&("layouts".to_owned(), 1))
    });
}

#[test]
fn both_sides_of_a_split_restart_every_node_and_count_exactly() {
    needs(Rule::RegionConfirmsAlone, || {
        let (mut stage, shop) = shop_in(&[3, 3], &["eu", "us"], USUAL);
        stage.cut_off("us");
        for node in 0..6 {
            stage.act(Crash(node));
            stage.act(Boot(node));
            stage.pause(10);
            if (0..5).any(|_| stage.operate(node, shop, 0, ADD).is_err()) {
                return false;
            }
        }
        stage.reconnect("us");
        stage.rest();
        [0, 3].into_iter().all(|node| {
            stage.read_through(node, shop, 0).unwrap().view(Conflict::Siblings, WallTime(0))
                == View::Counter(30)
        })
    });
}

#[test]
fn far_nodes_cannot_confirm_an_old_disk_whose_successor_they_never_saw() {
    needs(Rule::OwnRegionConfirms, || {
        let (mut stage, shop) = shop_in(&[3, 2], &["eu", "us"], USUAL);
        stage.cut_off("eu");
        stage.pause(5);
        for act in [Snapshot(0), Crash(0), Boot(0)] {
            stage.act(act);
        }
        stage.pause(10);
        stage.write_at(0, shop, 0, Local).unwrap();

        for act in [Crash(1), Crash(2), Mount(0), Boot(0)] {
            stage.act(act);
        }
        stage.reconnect("eu");
        stage.pause(30);
        stage.status(0).serving.is_err()
    });
}

#[test]
fn a_wiped_region_calls_no_write_absent_that_any_other_region_has() {
    for rule in [Rule::RefillsFromAfar, Rule::RefillsFromAllRegions] {
        needs(rule, || {
            let (mut stage, shop) = shop_in(&[1, 1, 1], &["eu", "us", "ap"], USUAL);
            stage.cut_off("eu");
            stage.write_at(2, shop, 0, Global).unwrap();
            stage.pause(1);
            for act in [Hush(1, FarCopies), Wipe(2), Boot(2)] {
                stage.act(act);
            }
            stage.reconnect("eu");
            // `Hush` loses requests without ending the connection, so each one waits out its
            // timeout: 15, 60, then 240 s.
            stage.pause(60);
            let meanwhile = stage.finds(2, shop, 0, Local);

            stage.act(Hear(1));
            stage.pause(120);
            assert_eq!(stage.finds(2, shop, 0, Local), Ok(true));
            meanwhile != Ok(false)
        });
    }
}

#[test]
fn a_consistent_read_waits_for_a_far_replica_if_no_other_can_be_asked() {
    let (mut stage, stock) = shop_in(&[1, 1, 1], &["ap", "eu"], CONSISTENT);
    stage.decide(2, stock, 0, Change::Add { by: 1, least: None, most: None }).unwrap().unwrap();

    let began = stage.now();
    stage.read_through(2, stock, 0).unwrap();
    assert!(stage.now().since(began) < Duration::from_millis(300), "one round trip takes 220 ms");
}

#[test]
fn a_consistent_keyspace_goes_on_within_ten_seconds_of_losing_its_first_region() {
    let (mut stage, stock) = shop_in(&[2, 2, 2], &["eu", "us", "ap"], CONSISTENT);
    let take_one_of_two = || Change::Add { by: 1, least: None, most: Some(2) };
    stage.decide(0, stock, 0, take_one_of_two()).unwrap().unwrap();

    stage.cut_off("eu");
    let lost = stage.now();
    stage.decide(2, stock, 0, take_one_of_two()).unwrap().unwrap();
    assert!(stage.now().since(lost) < Duration::from_secs(10));
    assert!(stage.decide(4, stock, 0, take_one_of_two()).unwrap().is_err());
    assert!(stage.decide(0, stock, 0, take_one_of_two()).is_err());
}
