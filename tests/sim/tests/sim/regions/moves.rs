//! Rebalancing, catching up and tombstone GC, while a write has not reached the other regions.

use shoal_core::gc::GcConfig;
use shoal_protocol::cluster::LayoutChange;
use shoal_protocol::object::Operation;
use shoal_protocol::region::{Area, Level};
use shoal_sim::cluster::faults::{Act, Talk};
use shoal_sim::cluster::stage::{Stage, USUAL};
use shoal_storage::rules::Rule;

use super::needs;

/// Moves a keyspace from eu and us to one region. Returns whether us finds its own write meanwhile and afterwards.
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

/// Nodes 0 and 1 store a write during the `fault` of node 2. Node 0 then loses its disk while node 1 is down.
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
        let mut stage = Stage::in_regions_with(&[("eu", 1), ("us", 1)], |scenario| scenario.tombstone_gc = days);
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
fn tombstone_gc_waits_for_a_lost_region_until_it_is_removed() {
    let days = GcConfig { day_ms: 5_000 };
    let mut stage = Stage::in_regions_with(&[("eu", 2), ("us", 1)], |scenario| scenario.tombstone_gc = days);
    let shop = stage.create_as("shop", USUAL);
    stage.purge(0);
    stage.write_at(2, shop, 0, Level::Global).unwrap();
    stage.act(Act::Lose(2));
    stage.pause(10);
    let horizon = stage.gc(0).horizon;
    stage.pause(30);
    assert_eq!(stage.gc(0).horizon, horizon);

    stage.change_layout(0, LayoutChange::RemoveRegion { region: "us".into(), accept_data_loss: true }).unwrap();
    stage.purge(0);
    assert_eq!(stage.finds(0, shop, 0, Level::Each), Ok(true));
}
