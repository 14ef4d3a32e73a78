//! Transactions and expiries beside a slow node, a new region and a restart. All times are virtual.

use std::time::Duration;

use shoal_protocol::backup::{BackupRequest, ListChanges};
use shoal_protocol::client::{ClientRequest, ClientResponse, ClusterRequest, DataRequest};
use shoal_protocol::cluster::LayoutChange;
use shoal_protocol::conditional::{Change, Condition};
use shoal_protocol::id::KeyspaceId;
use shoal_protocol::member::MemberCondition;
use shoal_protocol::object::Value;
use shoal_protocol::region::Area;
use shoal_protocol::time::WallTime;
use shoal_sim::cluster::faults::{Act, DiskAct};
use shoal_sim::cluster::stage::{CONSISTENT, Stage};

use super::contention::Bank;

const SLOW: usize = 2;

/// Returns how many members node 0 knows as slow.
fn slow_count(stage: &mut Stage) -> usize {
    let ClientResponse::Status(status) =
        stage.demand(&ClientRequest::Cluster(ClusterRequest::Status))
    else {
        panic!()
    };
    status.members.iter().filter(|member| member.condition == MemberCondition::Slow).count()
}

fn run_for(bank: &mut Bank, seconds: u64) {
    let until = bank.stage.now() + Duration::from_secs(seconds);
    while bank.stage.now() < until {
        bank.run(1, 1);
        let next = bank.stage.now() + Duration::from_millis(200);
        while bank.stage.now() < next {
            (bank.disturb)(&mut bank.stage);
            bank.stage.next_responses(Duration::from_millis(10));
        }
    }
}

/// Checks that a slow node is passed over within ten seconds, and proposes again after `recover`.
fn is_passed_over(fail: impl FnOnce(&mut Bank), recover: impl FnOnce(&mut Bank)) {
    let mut bank = Bank::new(Stage::new(3), 10);
    bank.coordinators = vec![0, 1];
    bank.run(1, 10);
    let healthy = bank.run(1, 20);

    fail(&mut bank);
    run_for(&mut bank, 9);
    assert_eq!(slow_count(&mut bank.stage), 1);
    bank.run(1, 10);
    let prepares_count = bank.stage.sum("conditional_prepares");
    let beside_slow = bank.run(1, 20);
    assert!(beside_slow.median <= healthy.median * 3 / 2, "{healthy:?} {beside_slow:?}");

    // The slow node follows the same choice, and the choice stays.
    bank.coordinators = vec![0, 1, SLOW];
    run_for(&mut bank, 15);
    assert_eq!(bank.stage.sum("conditional_prepares"), prepares_count, "proposers have changed");

    let list = ListChanges { keyspace: bank.keyspace, partition: 0, after: None, r: None };
    let request = DataRequest::Backup(Box::new(BackupRequest::Changes(list)));
    let Ok(ClientResponse::ChangedKeys(page)) =
        bank.stage.response_to(0, &ClientRequest::Data(request))
    else {
        panic!()
    };
    assert_eq!(page.next.len(), 2, "a backup follows the slow node");

    recover(&mut bank);
    run_for(&mut bank, 20);
    assert_eq!(slow_count(&mut bank.stage), 0);
}

#[test]
fn a_node_with_a_late_link_is_passed_over_until_it_has_recovered() {
    is_passed_over(
        |bank| bank.stage.act(Act::SlowNode(SLOW, 100)),
        |bank| bank.stage.act(Act::SlowNode(SLOW, 1)),
    );
}

#[test]
fn a_node_with_a_slow_disk_is_passed_over_until_it_has_recovered() {
    let slow_down =
        |factor| move |bank: &mut Bank| bank.stage.act(Act::Disk(SLOW, DiskAct::Slow(factor)));
    is_passed_over(slow_down(250), slow_down(1));
}

#[test]
fn a_node_that_runs_a_tenth_of_the_time_is_passed_over_until_it_has_recovered() {
    let throttle = |bank: &mut Bank| {
        let mut next = bank.stage.now();
        bank.disturb = Box::new(move |stage| {
            if next <= stage.now() {
                stage.act(Act::Freeze(SLOW, Duration::from_millis(90)));
                next = stage.now() + Duration::from_millis(100);
            }
        });
    };
    is_passed_over(throttle, |bank| bank.disturb = Box::new(|_| ()));
}

#[test]
fn the_distance_between_regions_is_not_slowness() {
    let mut bank = Bank::new(Stage::in_regions(&[("eu", 3), ("us", 1), ("ap", 1)]), 10);
    run_for(&mut bank, 12);
    assert_eq!(slow_count(&mut bank.stage), 0);
}

/// Returns a bank that was founded without regions, and whose default area is now in eu and us.
fn bank_with_a_new_region() -> (Bank, Area) {
    let stage = Stage::in_regions_with(&[("", 3), ("", 3)], |scenario| scenario.newcomers = 3);
    let mut bank = Bank::new(stage, 10);
    bank.run(1, 10);
    bank.stage.change_layout(0, LayoutChange::NameRegion("eu".into())).unwrap();
    for node in 3..6 {
        bank.stage.boot_in(node, "us");
    }
    bank.stage.rest();
    let area = Area::new(Area::DEFAULT, ["eu"]).with_regions(vec!["eu".into(), "us".into()]);
    bank.stage.change_layout(0, LayoutChange::SetArea(area.clone())).unwrap();
    bank.stage.rest();
    (bank, area)
}

fn total(bank: &mut Bank, node: usize) -> i64 {
    let read = |account| {
        let done = bank.stage.decide(
            node,
            bank.keyspace,
            account,
            Change::Add { by: 0, least: None, most: None },
        );
        done.unwrap().unwrap().number.unwrap().abs()
    };
    (0..10).map(read).sum()
}

#[test]
fn losing_a_new_region_stops_no_transaction_at_home() {
    let (mut bank, _) = bank_with_a_new_region();
    assert!(!bank.stage.warnings(0).contains("two regions"));
    for node in 3..6 {
        bank.stage.act(Act::Lose(node));
    }
    bank.run(4, 20);
    bank.stage.pause(30);
    bank.run(4, 20);
}

#[test]
fn consistent_keyspaces_move_to_another_region_while_transactions_go_on() {
    let (mut bank, area) = bank_with_a_new_region();
    let moved = area.with_consistent_regions(vec!["us".into()]);
    bank.stage.change_layout(0, LayoutChange::SetArea(moved)).unwrap();
    run_for(&mut bank, 10);
    bank.stage.rest();

    let before = total(&mut bank, 0);
    for node in 0..3 {
        bank.stage.act(Act::Lose(node));
    }
    bank.stage.pause(10);
    assert!(before > 0 && total(&mut bank, 3) == before);
}

#[test]
fn consistent_keyspaces_serve_again_and_are_empty_after_their_home_was_given_up() {
    let mut bank = Bank::new(Stage::in_regions(&[("eu", 3), ("us", 3)]), 10);
    bank.run(1, 10);
    for node in 0..3 {
        bank.stage.act(Act::Lose(node));
    }
    bank.stage.pause(30);
    let removal = LayoutChange::RemoveRegion { region: "eu".into(), accept_data_loss: true };
    bank.stage.change_layout(3, removal).unwrap();
    bank.stage.pause(60);
    assert_eq!(total(&mut bank, 3), 0);
}

fn hold(stage: &mut Stage, keyspace: KeyspaceId, key: u32, expires_at: WallTime) {
    let value = Value { expires_at: Some(expires_at), ..Value::json("1") };
    stage
        .decide(0, keyspace, key, Change::Put { value, condition: Condition::Absent })
        .unwrap()
        .unwrap();
}

#[test]
fn after_a_restart_new_values_expire_on_time_and_wrong_clocks_remove_no_old_one() {
    const HOUR_MS: u64 = 3_600_000;
    for clocks_ahead_ms in [0, 24 * HOUR_MS] {
        let mut stage = Stage::new(3);
        let core = stage.create_as("core", CONSISTENT);
        let in_an_hour = WallTime(stage.client_time().0 + HOUR_MS);
        hold(&mut stage, core, 0, in_an_hour);
        for node in 0..3 {
            stage.act(Act::Halt(node));
        }
        stage.pause(120);
        for node in 0..3 {
            stage.act(Act::SetClock(node, Duration::from_millis(clocks_ahead_ms)));
            stage.act(Act::Boot(node));
        }
        stage.pause(10);

        let soon = WallTime(stage.client_time().0 + clocks_ahead_ms + 2_000);
        hold(&mut stage, core, 1, soon);
        stage.pause(15);
        // No request has asked for the values.
        let is_stored =
            [0, 1].map(|key| stage.newest_state(&Stage::place(core, key)).value.is_some());
        assert_eq!(is_stored, [true, false]);

        stage.pause(15);
        assert_eq!(stage.warnings(0).contains("are not deleted yet"), clocks_ahead_ms > 0);
    }
}
