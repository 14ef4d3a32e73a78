//! Tombstones and ended actors are purged, and nothing is lost, comes back or counts twice. All times are virtual.
//!
//! More histories: `cargo run -p shoal-sim --bin model -- 0 --count 1000000`, and the same with
//! `--bin sim -- 0 --count 1000 --days`.

mod splits;
mod year;

use std::ops::Range;

use shoal_core::gc::GcConfig;
use shoal_protocol::client::{KeyspaceSpec, QuorumMode};
use shoal_protocol::conditional::{Change, Condition};
use shoal_protocol::healing::AwaitedMember;
use shoal_protocol::id::{Actor, KeyspaceId, ReplicationClass};
use shoal_protocol::object::{Conflict, Operation, View};
use shoal_protocol::time::WallTime;
use shoal_sim::cluster::faults::{Act, Talk};
use shoal_sim::cluster::stage::{CONSISTENT, Stage, USUAL};
use shoal_sim::cluster::{Options, run};
use shoal_sim::days::model;
use shoal_storage::rules::Rule;
use shoal_testkit::tier;

const DAY_S: u64 = 5;
const DAYS: GcConfig = GcConfig { day_ms: DAY_S as usize * 1_000, away_days: 3 };
/// Days after which all sessions of today have ended.
const SESSION_DAYS: u16 = Actor::BIND_DAYS + Actor::REPEAT_DAYS;
/// Enough keys for each set of three nodes out of five to hold one.
const KEYS: Range<u32> = 0..60;
const SLOPPY: KeyspaceSpec = USUAL.with_quorum(QuorumMode::Sloppy);

/// Returns a cluster that has begun to purge tombstones, and a keyspace.
fn cluster(nodes_count: usize, spec: KeyspaceSpec) -> (Stage, KeyspaceId) {
    let mut stage = Stage::with_days(nodes_count, DAYS);
    let keyspace = stage.create_as("app", spec);
    stage.purge(0);
    (stage, keyspace)
}

fn view(stage: &mut Stage, keyspace: KeyspaceId, key: u32) -> View {
    stage.read_through(0, keyspace, key).unwrap().view(Conflict::Siblings, WallTime(0))
}

fn shown_count(stage: &mut Stage, keyspace: KeyspaceId) -> usize {
    KEYS.filter(|key| view(stage, keyspace, *key) != View::Absent).count()
}

fn delete(stage: &mut Stage, keyspace: KeyspaceId, keys: Range<u32>) {
    keys.for_each(|key| stage.operate(0, keyspace, key, Operation::Delete).unwrap());
}

fn act_on(stage: &mut Stage, act: fn(usize) -> Act, nodes: &[usize]) {
    nodes.iter().for_each(|node| stage.act(act(*node)));
}

#[test]
fn the_model_keeps_its_promises_in_random_histories() {
    tier::seeds([100, 1_000, 10_000]).for_each(|seed| assert_eq!(model::run(seed, None), [""; 0], "seed {seed}"));
}

#[test]
fn a_cluster_with_tombstone_gc_keeps_its_promises_in_random_histories() {
    let mut floors_count = 0;
    for seed in tier::seeds([1, 2, 10]) {
        let report = run(seed, Options { days: true, ..Options::default() });
        let again = format!("cargo run -p shoal-sim --bin sim -- {seed} --days --trace");
        assert!(report.findings.is_empty(), "{}{}\nto see it: {again}", report.scenario, report.findings.join("\n"));
        floors_count += report.metrics.get("reads with a floor").copied().unwrap_or_default();
    }
    tier::coverage(|| assert!(floors_count > 0, "nothing was purged"));
}

#[test]
fn a_deleted_key_of_a_consistent_keyspace_keeps_its_tombstone_and_its_version() {
    let (mut stage, core) = cluster(3, CONSISTENT);
    let add = Change::Add { by: 1, least: None, most: None };
    for key in 0..2 {
        stage.decide(0, core, key, add.clone()).unwrap().unwrap();
    }
    let deleted = stage.decide(0, core, 0, Change::Delete { condition: Condition::Present }).unwrap().unwrap();

    stage.purge(SESSION_DAYS);
    assert_eq!((stage.sum("tombstones"), stage.sum("live_rows")), (3, 3));
    let [again, kept] = [0, 1].map(|key| stage.decide(1, core, key, add.clone()).unwrap().unwrap());
    assert!(again.version > deleted.version);
    assert_eq!((again.number, kept.number), (Some(1), Some(2)));
}

#[test]
fn tombstones_leave_every_node_when_their_writers_have_ended() {
    let (mut stage, keyspace) = cluster(3, USUAL);
    stage.write(keyspace, KEYS, None);
    delete(&mut stage, keyspace, 0..40);
    (40..50).for_each(|key| stage.visit(keyspace, key, &Operation::Delete));

    // The actor of a store ends tomorrow. A session may repeat its writes for longer.
    stage.purge(1);
    assert_eq!((stage.sum("tombstones"), stage.sum("live_rows")), (3 * 10, 3 * 10));
    stage.purge(SESSION_DAYS);
    assert_eq!((stage.sum("tombstones"), stage.sum("gc_purged_rows")), (0, 3 * 50));
    assert_eq!(shown_count(&mut stage, keyspace), 10);
}

#[test]
fn a_counter_keeps_its_value_and_purges_its_visitors() {
    let (mut stage, keyspace) = cluster(3, USUAL);
    for week in 1..=2 {
        (0..150).for_each(|_| stage.visit(keyspace, 0, &Operation::CounterAdd { by: 2 }));
        stage.purge(SESSION_DAYS);
        let object = stage.read_through(1, keyspace, 0).unwrap();
        assert_eq!(object.view(Conflict::Siblings, WallTime(0)), View::Counter(300 * week));
        // The visitors of one day have become one sum.
        assert_eq!((object.context().actors().count(), object.live().len() as i64), (0, week));
    }
}

#[test]
fn one_dead_node_of_five_is_named_and_then_left_out() {
    let (mut stage, keyspace) = cluster(5, USUAL);
    stage.write(keyspace, KEYS, None);
    stage.act(Act::Crash(4));
    let last_day = stage.gc(0).today;
    delete(&mut stage, keyspace, KEYS);

    while stage.gc(0).today <= last_day.plus(1) {
        stage.pause(1);
    }
    let report = stage.gc(0);
    assert!(report.horizon < last_day, "{report:?}");
    assert_eq!(
        report.awaited,
        [AwaitedMember { node: stage.id(4), away_days: 1, left_out_in_days: Some(2), is_needed: false }]
    );

    while stage.gc(0).horizon < last_day {
        stage.pause(1);
    }
    assert_eq!(stage.gc(0).today, last_day.plus(4), "the node was away for three whole days");
    stage.purge(0);
    assert_eq!(stage.sum("tombstones"), 0);
}

#[test]
fn partitions_that_were_given_away_stay_away_at_later_horizons() {
    let (mut stage, keyspace) = cluster(4, USUAL);
    stage.write(keyspace, KEYS, None);
    stage.let_leave(3);
    stage.purge(3);
    assert_eq!(stage.sum("live_rows"), 3 * KEYS.len() as u64);
}

/// Lets a node leave, whose partitions differ from those of the owners when it compares them.
fn cluster_after_a_late_handover() -> Stage {
    let (mut stage, keyspace) = cluster(4, USUAL);
    stage.write(keyspace, KEYS, None);
    stage.act(Act::Hush(3, Talk::Repair));
    stage.begin_leave(3);
    stage.pause(60);
    stage.write(keyspace, KEYS, None);
    stage.act(Act::Hear(3));
    stage.let_leave(3);
    stage.pause(3);
    stage
}

#[test]
fn a_node_does_not_copy_back_the_partitions_that_it_has_dropped() {
    assert_eq!(cluster_after_a_late_handover().sum("live_rows"), 3 * KEYS.len() as u64);
}

#[test]
fn rows_that_have_returned_to_a_dropped_partition_are_dropped_at_a_later_horizon() {
    Rule::break_only(Some(Rule::CopiesNothingBack));
    let mut stage = cluster_after_a_late_handover();
    assert!(stage.sum("live_rows") > 3 * KEYS.len() as u64);

    Rule::break_only(None);
    stage.purge(3);
    assert_eq!(stage.sum("live_rows"), 3 * KEYS.len() as u64);
}

/// A node returns after values that it holds were deleted and purged. At first it cannot take over.
fn a_returning_node_brings_nothing_back() -> bool {
    let (mut stage, keyspace) = cluster(3, USUAL);
    stage.write(keyspace, KEYS, None);
    stage.pause(1);
    stage.act(Act::Crash(2));
    delete(&mut stage, keyspace, 1..KEYS.end);
    stage.purge(1);

    stage.act(Act::Hush(2, Talk::Repair));
    stage.act(Act::Boot(2));
    stage.pause(DAY_S);
    let is_shown = |stage: &mut Stage, key| stage.read_through(2, keyspace, key).is_ok_and(|read| !read.is_vacant());
    let shown_at_once = KEYS.filter(|key| is_shown(&mut stage, *key)).count();
    assert!(stage.warnings(2).contains("has missed tombstone GC"));

    stage.act(Act::Hear(2));
    stage.purge(1);
    (shown_at_once, stage.sum("live_rows"), stage.sum("tombstones")) == (1, 3, 0)
}

/// Two nodes that alone have some acknowledged writes stay away.
fn writes_on_absent_nodes_survive() -> bool {
    let (mut stage, keyspace) = cluster(5, USUAL);
    stage.act(Act::Crash(2));
    stage.write(keyspace, KEYS, None);
    act_on(&mut stage, Act::Crash, &[3, 4]);
    stage.act(Act::Boot(2));
    stage.pause(10 * DAY_S);

    act_on(&mut stage, Act::Boot, &[3, 4]);
    stage.purge(1);
    shown_count(&mut stage, keyspace) == KEYS.len()
}

/// The only primary that has a write stays away, and the hints cannot reach their targets for days.
fn hinted_writes_survive() -> bool {
    let (mut stage, keyspace) = cluster(4, SLOPPY);
    act_on(&mut stage, Act::Crash, &[1, 2]);
    stage.write(keyspace, KEYS, None);
    stage.act(Act::Hush(0, Talk::Handoff));
    // The fallback restarts, because it would otherwise compare nothing with a peer that has returned before its hints.
    act_on(&mut stage, Act::Crash, &[0, 3]);
    act_on(&mut stage, Act::Boot, &[0, 1, 2]);
    stage.pause(10 * DAY_S);

    stage.act(Act::Hear(0));
    stage.purge(1);
    shown_count(&mut stage, keyspace) == KEYS.len()
}

/// A fallback returns with hints of values that were deleted and purged.
fn old_hints_bring_nothing_back() -> bool {
    let (mut stage, keyspace) = cluster(5, SLOPPY);
    act_on(&mut stage, Act::Crash, &[1, 2]);
    stage.pause(DAY_S);
    stage.write(keyspace, KEYS, None);
    stage.act(Act::Crash(4));
    act_on(&mut stage, Act::Boot, &[1, 2]);
    stage.purge(1);
    delete(&mut stage, keyspace, KEYS);
    stage.purge(1);

    stage.act(Act::Boot(4));
    stage.purge(1);
    shown_count(&mut stage, keyspace) == 0
}

/// Two nodes of five replicas return. One has the values, and can compare them only with the other, which has none.
fn values_survive_anti_entropy_with_an_empty_replica() -> bool {
    let (mut stage, keyspace) = cluster(5, KeyspaceSpec { class: ReplicationClass { n: 5, r: 0, w: 0 }, ..USUAL });
    stage.act(Act::Crash(3));
    stage.write(keyspace, KEYS, None);
    stage.pause(1);
    stage.act(Act::Crash(4));
    stage.purge(1);

    stage.act(Act::Hush(3, Talk::Handoff));
    act_on(&mut stage, |node| Act::Hush(node, Talk::Repair), &[0, 1, 2]);
    act_on(&mut stage, Act::Boot, &[3, 4]);
    stage.pause(12 * DAY_S);
    let copies_count = stage.sum("live_rows");
    act_on(&mut stage, Act::Hear, &[0, 1, 2, 3]);
    stage.purge(1);
    copies_count >= 4 * KEYS.len() as u64 && shown_count(&mut stage, keyspace) == KEYS.len()
}

/// A replica misses deletes, and neither hinted handoff nor anti-entropy reaches it for days.
fn a_replica_that_missed_deletes_brings_nothing_back() -> bool {
    let (mut stage, keyspace) = cluster(3, USUAL);
    stage.write(keyspace, KEYS, None);
    stage.pause(1);
    stage.act(Act::Crash(2));
    delete(&mut stage, keyspace, KEYS);
    act_on(&mut stage, |node| Act::Hush(node, Talk::Handoff), &[0, 1]);
    stage.act(Act::Hush(2, Talk::Repair));
    stage.act(Act::Boot(2));
    stage.pause(6 * DAY_S);

    act_on(&mut stage, Act::Hear, &[0, 1, 2]);
    stage.purge(1);
    shown_count(&mut stage, keyspace) == 0
}

macro_rules! scripts {
    ($($name:ident: $script:ident needs $($rule:ident),+;)*) => { $(
        #[test]
        fn $name() {
            assert!($script());
            for rule in [$(Rule::$rule),+] {
                Rule::break_only(Some(rule));
                assert!(!$script(), "the script does not need {rule:?}");
            }
        }
    )* };
}

pub(crate) use scripts;

scripts! {
    a_node_that_was_left_out_shows_nothing_until_it_has_taken_over:
        a_returning_node_brings_nothing_back needs BehindWaits, TakesOver;
    nothing_is_purged_while_all_holders_of_a_write_are_away: writes_on_absent_nodes_survive needs EnoughHolders;
    a_day_stays_open_until_its_hints_are_delivered: hinted_writes_survive needs HintsFirst;
    hints_lose_the_values_of_purged_actors: old_hints_bring_nothing_back needs HintsAreSifted;
    a_node_takes_over_only_from_a_complete_holder:
        values_survive_anti_entropy_with_an_empty_replica needs TakesFromComplete;
    a_day_is_settled_only_by_anti_entropy: a_replica_that_missed_deletes_brings_nothing_back needs SettlesByAntiEntropy;
}
