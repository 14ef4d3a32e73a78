//! Data directories that have missed a horizon: old copies, and those of removed nodes.

use super::*;

scripts! {
    a_copy_from_before_the_horizon_is_set_aside: an_old_copy_brings_nothing_back needs OutdatedIsSetAside;
}

/// Returns three nodes that have purged all keys but one. The `copied` ones are stopped, and have
/// their disks from before.
fn restored(copied: &[usize]) -> (Stage, KeyspaceId) {
    let (mut stage, keyspace) = cluster(3, USUAL);
    stage.write(keyspace, KEYS, None);
    stage.pause(1);
    act_on(&mut stage, Act::Snapshot, copied);
    delete(&mut stage, keyspace, 1..KEYS.end);
    stage.purge(2);
    act_on(&mut stage, Act::Mount, copied);
    (stage, keyspace)
}

/// Returns the live rows and the directories that are set aside, when the cluster has purged again.
fn outcome(stage: &mut Stage) -> [u64; 2] {
    stage.pause(4 * DAY_S);
    stage.purge(1);
    ["live_rows", "set_aside_directories"].map(|metric| stage.sum(metric))
}

fn an_old_copy_brings_nothing_back() -> bool {
    let (mut stage, _) = restored(&[2]);
    stage.act(Act::Boot(2));
    outcome(&mut stage) == [3, 1] && stage.warnings(2).contains("data/set-aside-1")
}

#[test]
fn old_copies_keep_their_files_and_serve_nothing_until_a_complete_holder_responds() {
    let (mut stage, keyspace) = restored(&[1, 2]);
    stage.act(Act::Hush(0, Talk::Repair));
    act_on(&mut stage, Act::Boot, &[1, 2]);
    stage.pause(4 * DAY_S);
    assert!(stage.status(1).serving.unwrap_err().contains("no complete replica"));
    assert!(stage.read_through(1, keyspace, 1).is_err());
    assert_eq!(stage.sum("set_aside_directories"), 0);

    stage.act(Act::Hear(0));
    assert_eq!(outcome(&mut stage), [3, 2]);
}

#[test]
fn old_copies_do_not_outvote_an_intact_node_that_is_down() {
    let (mut stage, _) = restored(&[1, 2]);
    stage.act(Act::Crash(0));
    act_on(&mut stage, Act::Boot, &[1, 2]);
    stage.pause(12 * DAY_S);
    stage.act(Act::Boot(0));
    assert_eq!(outcome(&mut stage), [3, 2]);
}

#[test]
fn a_cluster_that_is_restored_as_a_whole_sets_nothing_aside() {
    let (mut stage, _) = restored(&[0, 1, 2]);
    act_on(&mut stage, Act::Boot, &[0, 1, 2]);
    assert_eq!(outcome(&mut stage), [3 * KEYS.len() as u64, 0]);
}

#[test]
fn a_removed_node_that_returns_brings_nothing_back() {
    let (mut stage, keyspace) = cluster(4, USUAL);
    stage.write(keyspace, KEYS, None);
    stage.act(Act::Crash(3));
    stage.pause(6 * DAY_S);
    stage.remove(3, false).unwrap();
    stage.purge(0);
    delete(&mut stage, keyspace, 1..KEYS.end);
    stage.purge(1);
    stage.act(Act::Boot(3));
    assert_eq!(outcome(&mut stage), [3, 1]);
}
