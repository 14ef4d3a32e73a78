//! Stores that cannot be opened any more.

use shoal_sim::cluster::faults::Act::LoseRows;
use shoal_sim::cluster::faults::DiskAct;
use shoal_storage::engine::set_aside;

use super::*;

const DAMAGE: &[Act] = &[Crash(1), LoseRows(1), Boot(1)];

fn filled() -> (Stage, KeyspaceId) {
    let mut stage = Stage::new(3);
    let app = stage.create_as("app", USUAL);
    stage.write(app, 0..1, None);
    stage.pause(1);
    (stage, app)
}

fn set_aside_count(stage: &Stage, node: usize) -> usize {
    set_aside::numbers(&stage.disk(node)).unwrap().len()
}

#[test]
fn a_store_that_proves_damaged_while_its_node_runs_is_refilled() {
    let (mut stage, app) = filled();
    stage.act(LoseRows(1));
    stage.act(Act::Disk(1, DiskAct::ErrorIn(1)));
    stage.write(app, 1..3, None);
    stage.pause(20);
    stage.rest();
    assert_eq!((set_aside_count(&stage, 1), stage.copies_count(app, 0)), (1, 3));
}

#[test]
fn a_damaged_node_waits_for_the_other_holder_of_its_votes_and_recovers_them() {
    let mut stage = Stage::new(3);
    let mut sequence = Sequence { core: stage.create_as("core", CONSISTENT), stage };
    assert_eq!(sequence.after(&[]).after(&[Crash(0)]).next(2, 0), Some(1));
    assert_eq!(sequence.after(&[Crash(2), Boot(0)]).after(DAMAGE).next(0, 0), None);
    assert_eq!(set_aside_count(&sequence.stage, 1), 0);
    let warnings = sequence.stage.warnings(1);
    assert!(
        warnings.contains("data/rows.redb") && warnings.contains("shoal store set-aside"),
        "{warnings}"
    );

    sequence.after(&[Boot(2)]).stage.rest();
    assert_eq!(sequence.after(&[Crash(2)]).next(1, 0), Some(2));
}

#[test]
fn two_damaged_holders_of_three_keep_their_files() {
    let moved_count = || {
        let (mut stage, _) = filled();
        play(&mut stage, &[Crash(1), Crash(2), LoseRows(1), LoseRows(2), Boot(1), Boot(2)]);
        set_aside_count(&stage, 1) + set_aside_count(&stage, 2)
    };
    assert_eq!(moved_count(), 0);
    Rule::break_only(Some(Rule::DamageAwaitsHolders));
    assert_eq!(moved_count(), 2);
    Rule::break_only(None);
}

#[test]
fn a_disk_that_keeps_damaging_files_is_refilled_only_twice() {
    let (mut stage, _) = filled();
    for expected in [1, 2, 2] {
        stage.rest();
        play(&mut stage, DAMAGE);
        assert_eq!(set_aside_count(&stage, 1), expected);
    }
}
