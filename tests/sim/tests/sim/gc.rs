//! Tombstones and ended actors are purged, and nothing is lost, comes back or counts twice. All
//! times are virtual.
//!
//! More histories: `cargo run -p shoal-sim --bin model -- 0 --count 1000000`, and the same with
//! `--bin sim -- 0 --count 1000 --days`.

mod consistent;
mod outdated;
mod splits;
mod year;

use std::ops::Range;

use shoal_core::gc::GcConfig;
use shoal_core::rules::Rule;
use shoal_protocol::client::{KeyspaceSpec, QuorumMode};
use shoal_protocol::error::RequestError;
use shoal_protocol::healing::AwaitedMember;
use shoal_protocol::id::{Actor, KeyspaceId};
use shoal_protocol::object::{Conflict, Operation, View};
use shoal_protocol::time::WallTime;
use shoal_sim::cluster::faults::{Act, Talk};
use shoal_sim::cluster::stage::{Stage, USUAL};
use shoal_sim::cluster::{Options, run};
use shoal_sim::days::model;
use shoal_testkit::tier;

const DAY_S: u64 = 5;
const DAYS: GcConfig = GcConfig { day_ms: DAY_S as usize * 1_000 };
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
    for key in keys {
        stage.operate(0, keyspace, key, Operation::Delete).unwrap();
    }
}

fn act_on(stage: &mut Stage, act: fn(usize) -> Act, nodes: &[usize]) {
    for node in nodes.iter() {
        stage.act(act(*node));
    }
}

#[test]
fn the_model_keeps_its_promises_in_random_histories() {
    for seed in tier::seeds([100, 1_000, 3_000]) {
        assert_eq!(model::run(seed, None), [""; 0], "seed {seed}");
    }
}

#[test]
fn a_cluster_with_tombstone_gc_keeps_its_promises_in_random_histories() {
    let mut floors_count = 0;
    let mut numbered_count = 0;
    for seed in tier::seeds([1, 2, 10]) {
        let report = run(seed, Options { days: true, ..Options::default() });
        let again = format!("cargo run -p shoal-sim --bin sim -- {seed} --days --trace");
        assert!(
            report.findings.is_empty(),
            "{}{}\nto see it: {again}",
            report.scenario,
            report.findings.join("\n")
        );
        numbered_count += report.metrics.get("numbered writes").copied().unwrap_or_default();
        floors_count += report.metrics.get("reads with a floor").copied().unwrap_or_default();
    }
    tier::coverage(|| assert!(floors_count > 0, "nothing was purged"));
    tier::coverage(|| assert!(numbered_count > 0, "no numbered write was acknowledged"));
}

#[test]
fn tombstones_leave_every_node_when_their_writers_have_ended() {
    let (mut stage, keyspace) = cluster(3, USUAL);
    stage.write(keyspace, KEYS, None);
    delete(&mut stage, keyspace, 0..40);
    for key in 40..50 {
        stage.visit(keyspace, key, &Operation::Delete);
    }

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
        for _ in 0..150 {
            stage.visit(keyspace, 0, &Operation::CounterAdd { by: 2 });
        }
        stage.purge(SESSION_DAYS);
        let object = stage.read_through(1, keyspace, 0).unwrap();
        assert_eq!(object.view(Conflict::Siblings, WallTime(0)), View::Counter(300 * week));
        // The visitors of one day have become one sum.
        assert_eq!((object.context().actors().count(), object.live().len() as i64), (0, week));
    }
}

fn a_copy_is_recognized_after_its_original_was_purged() -> bool {
    let (mut stage, keyspace) = cluster(3, USUAL);
    let place = Stage::place(keyspace, 0);
    let add = Operation::CounterAdd { by: 5 };
    assert_eq!(stage.send_from_copies(&[0], &place, &add), [Ok(())]);
    for _ in 0..3 {
        stage.visit(keyspace, 0, &Operation::CounterAdd { by: 1 });
    }
    stage.purge(SESSION_DAYS);
    assert_eq!(stage.read_through(1, keyspace, 0).unwrap().context().actors().count(), 0);

    stage.send_from_copies(&[1], &place, &add) == [Err(RequestError::WrittenByCopy)]
        && view(&mut stage, keyspace, 0) == View::Counter(8)
}

#[test]
fn one_dead_node_of_five_is_named_and_awaited_until_it_is_removed() {
    let (mut stage, keyspace) = cluster(5, USUAL);
    stage.write(keyspace, KEYS, None);
    stage.act(Act::Crash(4));
    let last_day = stage.gc(0).today;
    delete(&mut stage, keyspace, KEYS);

    stage.pause(12 * DAY_S);
    let report = stage.gc(0);
    assert!(report.horizon < last_day && report.waiting_days >= 8, "{report:?}");
    assert_eq!(report.awaited, [AwaitedMember { name: "node-4".into(), is_reachable: false }]);
    assert!(stage.warnings(0).contains("`shoal cluster remove node-4`"));

    stage.remove(4, false).unwrap();
    stage.purge(1);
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
/// Returns whether it got rows again after it had dropped them. Either way, it has none in the end.
fn rows_return_after_a_late_handover() -> bool {
    let (mut stage, keyspace) = cluster(4, USUAL);
    stage.write(keyspace, KEYS, None);
    stage.act(Act::Hush(3, Talk::Repair));
    stage.begin_leave(3);
    stage.pause(60);
    stage.write(keyspace, KEYS, None);
    stage.act(Act::Hear(3));
    stage.let_leave(3);

    let mut have_returned = false;
    for _ in 0..60 {
        let before = stage.sum("live_rows");
        stage.pause(1);
        have_returned |= stage.sum("live_rows") > before;
    }
    assert_eq!(stage.sum("live_rows"), 3 * KEYS.len() as u64);
    have_returned
}

#[test]
fn a_node_does_not_copy_back_the_partitions_that_it_has_dropped() {
    assert!(!rows_return_after_a_late_handover());
}

#[test]
fn rows_that_have_returned_to_a_dropped_partition_are_dropped_again() {
    Rule::break_only(Some(Rule::CopiesNothingBack));
    assert!(rows_return_after_a_late_handover());
    Rule::break_only(None);
}

/// A fallback cannot deliver its hints until their values were deleted days ago.
fn old_hints_bring_nothing_back() -> bool {
    let (mut stage, keyspace) = cluster(5, SLOPPY);
    act_on(&mut stage, Act::Crash, &[1, 2]);
    stage.pause(DAY_S);
    stage.write(keyspace, KEYS, None);
    stage.act(Act::Hush(4, Talk::Handoff));
    act_on(&mut stage, Act::Boot, &[1, 2]);
    stage.pause(20 * DAY_S);
    delete(&mut stage, keyspace, KEYS);
    stage.pause(8 * DAY_S);

    stage.act(Act::Hear(4));
    stage.pause(12 * DAY_S);
    stage.purge(1);
    shown_count(&mut stage, keyspace) == 0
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
    a_restored_browser_repeats_nothing_after_weeks: a_copy_is_recognized_after_its_original_was_purged needs CheckedWritesLeaveTraces;
    a_day_stays_open_until_its_hints_are_delivered: old_hints_bring_nothing_back needs HintsFirst;
    a_day_is_settled_only_by_anti_entropy: a_replica_that_missed_deletes_brings_nothing_back needs SettlesByAntiEntropy;
}
