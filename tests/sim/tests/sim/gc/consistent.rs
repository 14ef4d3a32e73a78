//! Deleted keys of consistent keyspaces are purged, and stay deleted.

use std::time::Duration;

use shoal_protocol::conditional::{Change, Condition, Unmet};
use shoal_protocol::peer::{ApplyCause, PeerCall, PeerRequest, ReplicaRequest};
use shoal_sim::cluster::stage::CONSISTENT;
use shoal_sim::conditional::model::purges::SCRIPTS;

use super::*;

const INCREMENT: Change = Change::Add { by: 1, least: None, most: None };
const DELETE: Change = Change::Delete { condition: Condition::Present };

scripts! {
    every_holder_has_a_delete_before_it_is_purged: a_holder_misses_deletes needs EveryHolderSettles;
    repair_from_before_a_purge_is_refused: copies_arrive_after_the_purge needs CopiesHaveOneHorizon;
}

#[test]
fn proposers_and_votes_need_each_rule_of_the_purge() {
    for (rule, script) in SCRIPTS {
        assert!(script(), "the script of {rule:?}");
        Rule::break_only(Some(rule));
        assert!(!script(), "the script does not need {rule:?}");
        Rule::break_only(None);
    }
}

#[test]
fn the_rows_of_deleted_keys_and_refused_writes_go_and_versions_still_grow() {
    let (mut stage, core) = cluster(3, CONSISTENT);
    decide_all(&mut stage, core, 0..2, &INCREMENT);
    let deleted = stage.decide(0, core, 0, DELETE).unwrap().unwrap();
    assert_eq!(stage.decide(0, core, 2, DELETE), Ok(Err(Unmet::Absent)));

    stage.purge(1);
    assert_eq!(
        ["tombstones", "gc_purged_rows", "live_rows"].map(|metric| stage.sum(metric)),
        [0, 6, 3]
    );
    let again = stage.decide(1, core, 0, INCREMENT).unwrap().unwrap();
    let kept = stage.decide(1, core, 1, INCREMENT).unwrap().unwrap();
    assert!(again.version > deleted.version);
    assert_eq!((again.number, kept.number), (Some(1), Some(2)));
}

#[test]
fn a_refused_write_hides_no_purged_delete_from_a_watch() {
    let (mut stage, core) = cluster(3, CONSISTENT);
    decide_all(&mut stage, core, 0..1, &INCREMENT);
    let cursor = stage.watch(core, 0, None).cursor;
    decide_all(&mut stage, core, 0..1, &DELETE);
    stage.purge(1);

    assert_eq!(stage.decide(0, core, 0, DELETE), Ok(Err(Unmet::Absent)));
    stage.pause(1);
    assert_eq!(stage.watch(core, 0, cursor).rows.len(), 1);
}

#[test]
fn the_versions_of_new_keys_follow_the_time_while_the_calendar_is_ahead() {
    let (mut stage, core) = cluster(3, CONSISTENT);
    let versions = [0, 1, 2].map(|key| {
        stage.pause(1);
        stage.decide(0, core, key, INCREMENT).unwrap().unwrap().version
    });
    assert!(versions.is_sorted_by(|earlier, later| earlier < later), "{versions:?}");
}

fn decide_all(stage: &mut Stage, core: KeyspaceId, keys: Range<u32>, change: &Change) {
    for key in keys {
        stage.decide(0, core, key, change.clone()).unwrap().unwrap();
    }
}

/// Neither hinted handoff nor anti-entropy reaches the holder for days.
fn a_holder_misses_deletes() -> bool {
    let (mut stage, core) = cluster(3, CONSISTENT);
    decide_all(&mut stage, core, 0..20, &INCREMENT);
    stage.pause(1);
    stage.act(Act::Crash(2));
    stage.pause(2 * DAY_S);
    decide_all(&mut stage, core, 0..20, &DELETE);
    act_on(&mut stage, |node| Act::Hush(node, Talk::Handoff), &[0, 1]);
    stage.act(Act::Hush(2, Talk::Repair));
    stage.act(Act::Boot(2));
    stage.pause(6 * DAY_S);

    act_on(&mut stage, Act::Hear, &[0, 1, 2]);
    stage.purge(1);
    shown_count(&mut stage, core) == 0
}

fn copies_arrive_after_the_purge() -> bool {
    let (mut stage, core) = cluster(3, CONSISTENT);
    decide_all(&mut stage, core, 0..1, &INCREMENT);
    let delta = stage.read_through(2, core, 0).unwrap().encode();
    let horizon = stage.gc(2).horizon;
    let copy = ReplicaRequest::Apply {
        place: Stage::place(core, 0),
        delta,
        cause: ApplyCause::AntiEntropy,
    };
    decide_all(&mut stage, core, 0..1, &DELETE);

    stage.purge(1);
    for to in [0, 1] {
        let call = PeerCall::new(Duration::from_secs(10), None, PeerRequest::Replica(copy.clone()));
        stage.deliver_late(2, to, PeerCall { horizon, ..call });
    }
    view(&mut stage, core, 0) == View::Absent
}
