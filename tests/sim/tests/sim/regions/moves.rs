//! Rebalancing, catching up and tombstone GC, while a write has not reached the other regions.

use shoal_core::gc::GcConfig;
use shoal_core::rules::Rule;
use shoal_protocol::cluster::LayoutChange;
use shoal_protocol::conditional::Change;
use shoal_protocol::error::RequestError;
use shoal_protocol::object::Operation;
use shoal_protocol::region::{Area, Level};
use shoal_sim::cluster::faults::{Act, Talk};
use shoal_sim::cluster::stage::{CONSISTENT, Stage, USUAL};

use super::needs;

/// Moves a keyspace from eu and us to one region. Returns whether us finds its own write meanwhile
/// and afterwards.
fn a_write_survives_a_move_to(region: &str) -> bool {
    let mut stage = Stage::in_regions(&[("eu", 1), ("us", 1), ("ap", 1)]);
    let shop = stage.create_in("shop", USUAL, Area::new("shop", ["eu", "us"]));
    stage.act(Act::Hush(1, Talk::FarCopies));
    for key in 0..2 {
        stage.write_at(1, shop, key, Level::Local).unwrap();
    }
    stage.change_layout(0, LayoutChange::SetArea(Area::new("shop", [region]))).unwrap();
    stage.pause(60);
    if !stage.finds(1, shop, 0, Level::Local).unwrap() {
        return false;
    }

    stage.act(Act::Hear(1));
    stage.rest();
    // The read has repaired the first key.
    stage.finds(1, shop, 1, Level::Local).unwrap()
}

#[test]
fn a_new_region_pulls_from_every_old_one() {
    needs(Rule::PullsFromAllRegions, || a_write_survives_a_move_to("ap"));
}

#[test]
fn a_region_leaves_only_when_the_others_have_pulled_from_it() {
    needs(Rule::StayingRegionsPull, || a_write_survives_a_move_to("eu"));
    needs(Rule::AllRegionsSync, || a_write_survives_a_move_to("eu"));
}

/// Nodes 0 and 1 store a write during the `fault` of node 2. Node 0 then loses its disk while node
/// 1 is down.
fn reads_wait_for_the_last_copy(fault: fn(usize) -> Act) -> bool {
    // The nodes in ap let the new stores rejoin.
    let mut stage = Stage::in_regions(&[("eu", 3), ("us", 1), ("ap", 2)]);
    let shop = stage.create_in("shop", USUAL, Area::new("shop", ["eu", "us"]));
    stage.act(Act::Hush(3, Talk::FarCopies));
    stage.act(fault(2));
    stage.write_at(1, shop, 0, Level::Local).unwrap();
    stage.act(Act::Wipe(0));
    stage.act(Act::Crash(1));
    stage.pause(1);
    for act in [Act::Hear(3), Act::Boot(0), Act::Boot(2)] {
        stage.act(act);
    }
    stage.pause(90);
    if stage.finds(4, shop, 0, Level::Local).is_ok() {
        return false;
    }

    stage.act(Act::Boot(1));
    stage.rest();
    stage.finds(0, shop, 0, Level::Local).unwrap()
}

#[test]
fn a_wiped_store_catches_up_in_its_own_region() {
    needs(Rule::CatchesUpInRegion, || reads_wait_for_the_last_copy(Act::Crash));
}

#[test]
fn a_refill_includes_what_the_region_has_left() {
    needs(Rule::RefillsWithRemains, || reads_wait_for_the_last_copy(Act::Wipe));
}

#[test]
fn a_region_that_missed_a_delete_brings_nothing_back() {
    needs(Rule::SettlesAcrossRegions, || {
        let days = GcConfig { day_ms: 5_000 };
        let mut stage = Stage::in_regions_with(&[("eu", 1), ("us", 1)], |scenario| {
            scenario.tombstone_gc = days
        });
        let shop = stage.create_as("shop", USUAL);
        stage.purge(0);
        stage.write_at(0, shop, 0, Level::Each).unwrap();
        stage.act(Act::Hush(1, Talk::FarCopies));
        stage.operate(0, shop, 0, Operation::Delete).unwrap();
        // An actor can last for nine days, and only then can its tombstone be purged.
        stage.pause(70);

        stage.act(Act::Hear(1));
        stage.purge(1);
        !stage.finds(1, shop, 0, Level::Local).unwrap()
    });
}

#[test]
fn a_changed_setting_does_not_bring_a_node_into_a_confined_area() {
    needs(Rule::RegionIsFixed, || {
        let mut stage = Stage::in_regions(&[("eu", 1), ("us", 1)]);
        let shop =
            stage.create_in("shop", USUAL, Area { is_confined: true, ..Area::new("shop", ["eu"]) });
        stage.act(Act::Crash(1));
        stage.boot_in(1, "eu");
        stage.pause(20);
        matches!(stage.finds(1, shop, 0, Level::Local), Err(RequestError::WrongRegion { .. }))
    });
}

#[test]
fn a_region_that_returns_after_it_was_given_up_keeps_the_only_copy() {
    let mut stage = Stage::in_regions(&[("eu", 2), ("ap", 1)]);
    let shop = stage.create_in("shop", USUAL, Area::new("shop", ["ap"]));
    stage.write_at(2, shop, 0, Level::Local).unwrap();
    stage.cut_off("ap");
    stage.pause(60);
    let is_warned = |stage: &Stage| {
        stage.warnings(0).contains("has no replicas, because region `ap` was removed")
    };
    assert!(!is_warned(&stage));
    stage
        .change_layout(
            0,
            LayoutChange::RemoveRegion { region: "ap".into(), accept_data_loss: true },
        )
        .unwrap();
    stage.pause(10);
    assert!(is_warned(&stage));
    stage.reconnect("ap");
    stage.pause(60);
    let unavailable =
        RequestError::Unavailable { replied: 0, needed: 1, region: Some("ap".into()) };
    assert_eq!(stage.finds(0, shop, 0, Level::Local), Err(unavailable));

    stage.change_layout(0, LayoutChange::SetArea(Area::new("shop", ["eu"]))).unwrap();
    stage.pause(120);
    assert_eq!(stage.finds(0, shop, 0, Level::Local), Ok(true));
    assert!(!is_warned(&stage));
}

#[test]
fn a_cluster_without_regions_gets_a_second_one_and_keeps_its_consistent_keys() {
    let mut stage = Stage::in_regions_with(&[("", 3), ("", 1)], |scenario| scenario.newcomers = 1);
    let shop = stage.create_as("shop", USUAL);
    let stock = stage.create_as("stock", CONSISTENT);
    let add = || Change::Add { by: 1, least: None, most: None };
    stage.write_at(0, shop, 0, Level::Local).unwrap();
    stage.decide(0, stock, 0, add()).unwrap().unwrap();

    stage.change_layout(0, LayoutChange::NameRegion("eu".into())).unwrap();
    stage.boot_in(3, "us");
    stage.rest();
    stage.change_layout(0, LayoutChange::SetArea(Area::new(Area::DEFAULT, ["eu", "us"]))).unwrap();
    stage.rest();
    assert_eq!(stage.decide(3, stock, 0, add()).unwrap().unwrap().number, Some(2));
    for node in 0..3 {
        stage.act(Act::Crash(node));
    }
    assert_eq!(stage.finds(3, shop, 0, Level::Local), Ok(true));
}

#[test]
fn tombstone_gc_waits_for_a_lost_region_until_it_is_removed() {
    let days = GcConfig { day_ms: 5_000 };
    let mut stage =
        Stage::in_regions_with(&[("eu", 2), ("us", 1)], |scenario| scenario.tombstone_gc = days);
    let shop = stage.create_as("shop", USUAL);
    stage.purge(0);
    stage.write_at(2, shop, 0, Level::Global).unwrap();
    stage.act(Act::Lose(2));
    stage.pause(10);
    let horizon = stage.gc(0).horizon;
    stage.pause(30);
    assert_eq!(stage.gc(0).horizon, horizon);

    stage
        .change_layout(
            0,
            LayoutChange::RemoveRegion { region: "us".into(), accept_data_loss: true },
        )
        .unwrap();
    stage.purge(0);
    assert_eq!(stage.finds(0, shop, 0, Level::Each), Ok(true));
}
