//! Nodes that start with wrong clocks, or after a long outage. All times are virtual.

use std::time::Duration;

use shoal_core::rules::Rule;
use shoal_protocol::client::{KeyspaceKind, KeyspaceSpec};
use shoal_protocol::id::KeyspaceId;
use shoal_protocol::object::{Conflict, Operation, Value, View};
use shoal_protocol::time::WallTime;
use shoal_sim::cluster::faults::{Act, Talk};
use shoal_sim::cluster::stage::{Stage, USUAL};

const DAY: Duration = Duration::from_secs(86_400);
const ALL: &[usize] = &[0, 1, 2];
/// Seconds in which a step of the clocks becomes trusted.
const TRUSTED: u64 = 700;

fn cluster() -> (Stage, KeyspaceId) {
    let mut stage = Stage::new(3);
    let keyspace = stage
        .create_as("app", KeyspaceSpec { kind: KeyspaceKind::merging(Conflict::Lww), ..USUAL });
    (stage, keyspace)
}

/// Restarts nodes with clocks that are `days` ahead.
fn restart(stage: &mut Stage, nodes: &[usize], days: u32) {
    for node in nodes.iter() {
        stage.act(Act::Crash(*node));
    }
    for act in nodes.iter().flat_map(|node| [Act::SetClock(*node, DAY * days), Act::Boot(*node)]) {
        stage.act(act);
    }
    stage.pause(10);
}

/// Deletes a key, restarts all nodes on each of the next days, and returns whether the tombstone is
/// gone.
fn is_purged(stage: &mut Stage, keyspace: KeyspaceId) -> bool {
    stage.operate(0, keyspace, 0, Operation::Delete).unwrap();
    for day in 1..=3 {
        restart(stage, ALL, day);
    }
    stage.pause(10);
    stage.sum("tombstones") == 0
}

fn shows(stage: &mut Stage, keyspace: KeyspaceId, number: u32) -> bool {
    let shown = stage.read_through(0, keyspace, 0).unwrap().view(Conflict::Lww, WallTime(0));
    shown == View::Register { values: vec![Value::json(number.to_string())] }
}

/// Checks that a script succeeds, and fails without each of the rules.
fn needs(rules: &[Rule], script: impl Fn(&mut Stage, KeyspaceId) -> bool) {
    for rule in [None].into_iter().chain(rules.iter().copied().map(Some)) {
        Rule::break_only(rule);
        let (mut stage, keyspace) = cluster();
        assert_eq!(script(&mut stage, keyspace), rule.is_none(), "without {rule:?}");
    }
}

#[test]
fn a_start_with_clocks_ahead_erases_no_value() {
    needs(&[Rule::StepsAreDoubted], |stage, keyspace| {
        stage.write(keyspace, 0..1, Some(DAY / 2));
        restart(stage, &[0, 1], 365);
        restart(stage, ALL, 1);
        restart(stage, ALL, 0);
        stage.copies_count(keyspace, 0) == 3
    });
}

#[test]
fn a_start_with_clocks_ahead_leaves_no_tombstone_for_years() {
    needs(&[Rule::ActorsEndByTrustedTime], |stage, keyspace| {
        restart(stage, ALL, 365);
        stage.write_through(0, keyspace, 0).unwrap();
        restart(stage, ALL, 0);
        is_purged(stage, keyspace) && !stage.warnings(0).contains("calendar")
    });
}

#[test]
fn clocks_that_are_far_from_the_trusted_time_give_no_value_a_lifetime() {
    needs(&[Rule::LifetimesNeedTrust], |stage, _| {
        let sessions = stage.create_as("sessions", USUAL.with_ttl(Some(3_600)));
        let is_written =
            [(Act::SetClock as fn(_, _) -> _, 365), (Act::SetClockBack, 1), (Act::SetClock, 0)]
                .map(|(set, days)| {
                    for node in ALL.iter() {
                        stage.act(set(*node, DAY * days));
                    }
                    stage.pause(10);
                    assert_eq!(
                        stage.warnings(0).contains("the last time that the cluster knows"),
                        days > 0
                    );
                    stage.write_through(0, sessions, 0).is_ok()
                });
        is_written == [false, false, true]
    });
}

#[test]
fn a_cluster_that_was_off_for_a_month_serves_at_once_and_catches_up() {
    let (mut stage, keyspace) = cluster();
    restart(&mut stage, ALL, 1);
    stage.write(keyspace, 0..1, Some(DAY * 2));
    let today = stage.gc(0).today;

    restart(&mut stage, ALL, 31);
    stage.write(keyspace, 1..2, Some(DAY * 32));
    stage.put(0, &Stage::place(keyspace, 2), 1, 31 * WallTime::DAY_MS.cast_signed()).unwrap();
    stage.pause(TRUSTED);
    assert_eq!((stage.gc(0).today, stage.warnings(0).as_str()), (today.plus(30), ""));
    assert_eq!([0, 1].map(|key| stage.copies_count(keyspace, key)), [0, 3]);
}

#[test]
fn a_calendar_that_is_ahead_is_reported_and_goes_on_with_daily_restarts() {
    let (mut stage, keyspace) = cluster();
    restart(&mut stage, ALL, 1);
    restart(&mut stage, ALL, 365);
    stage.pause(TRUSTED);
    restart(&mut stage, ALL, 0);
    assert!(stage.warnings(0).contains("365 days ahead"));
    stage.write_through(0, keyspace, 0).unwrap();
    assert!(is_purged(&mut stage, keyspace));
}

#[test]
fn a_blind_put_wins_over_a_value_that_is_dated_a_little_later() {
    needs(&[Rule::PutsWin], |stage, keyspace| {
        stage.put(0, &Stage::place(keyspace, 0), 1, 0).unwrap();
        stage.put(0, &Stage::place(keyspace, 0), 2, -200).unwrap();
        shows(stage, keyspace, 2)
    });
}

#[test]
fn a_blind_put_wins_at_a_node_that_has_missed_a_value_from_wrong_clocks() {
    needs(&[Rule::PutsWin, Rule::RejoinersCheckDates], |stage, keyspace| {
        stage.act(Act::Crash(2));
        restart(stage, &[0, 1], 365);
        stage.write_through(0, keyspace, 0).unwrap();
        keep_from_repair(stage);
        restart(stage, ALL, 0);
        stage.put(2, &Stage::place(keyspace, 0), 2, 0).unwrap();
        shows(stage, keyspace, 2)
    });
}

#[test]
fn a_node_that_still_has_a_value_from_wrong_clocks_drops_no_later_put() {
    needs(&[Rule::RejoinersCheckDates], |stage, keyspace| {
        restart(stage, ALL, 365);
        stage.write_through(0, keyspace, 0).unwrap();
        stage.pause(1);
        stage.act(Act::Crash(2));
        restart(stage, &[0, 1], 0);
        stage.put(0, &Stage::place(keyspace, 0), 1, 0).unwrap();

        stage.pause(60);
        keep_from_repair(stage);
        restart(stage, &[2], 0);
        stage.put(0, &Stage::place(keyspace, 0), 2, 0).unwrap();
        stage.pause(1);
        stage.read_through(2, keyspace, 0).unwrap();
        stage.pause(1);
        for node in ALL.iter() {
            stage.act(Act::Hear(*node));
        }
        stage.rest();
        shows(stage, keyspace, 2)
    });
}

/// Keeps hinted handoff and anti-entropy from node 2.
fn keep_from_repair(stage: &mut Stage) {
    for act in
        [Act::Hush(0, Talk::Handoff), Act::Hush(1, Talk::Handoff), Act::Hush(2, Talk::Repair)]
    {
        stage.act(act);
    }
}
