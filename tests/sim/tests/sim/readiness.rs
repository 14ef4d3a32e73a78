//! When a node is ready. All times are virtual.

use shoal_sim::cluster::faults::Act::{self, Boot, Crash, Free, Hear, Hush, Stop, Wipe};
use shoal_sim::cluster::faults::Talk;
use shoal_sim::cluster::stage::{Stage, USUAL};

/// Performs the acts at once, and returns which of three nodes are ready some time later.
fn ready_after(stage: &mut Stage, acts: &[Act]) -> [bool; 3] {
    for act in acts {
        stage.act(act.clone());
    }
    stage.pause(120);
    [0, 1, 2].map(|node| stage.status(node).ready.is_ok())
}

#[test]
fn all_nodes_are_ready_after_formation_in_a_split_and_after_all_have_restarted() {
    let mut stage = Stage::new(3);
    let restart = [Crash(0), Crash(1), Crash(2), Boot(0), Boot(1), Boot(2)];
    let split = [Stop(vec![(0, 2), (2, 0), (1, 2), (2, 1)])];
    for acts in [&[][..], &restart[..], &split[..], &restart[..]] {
        assert_eq!(ready_after(&mut stage, acts), [true; 3], "{acts:?}");
    }
}

#[test]
fn only_the_restarted_node_waits_for_a_link_with_a_live_member() {
    let mut stage = Stage::new(3);
    let pairs = vec![(0, 2), (2, 0)];
    stage.pause(5);
    assert_eq!(
        ready_after(&mut stage, &[Crash(2), Stop(pairs.clone()), Boot(2)]),
        [true, true, false]
    );
    assert_eq!(ready_after(&mut stage, &[Free(pairs)]), [true; 3]);
}

#[test]
fn a_node_is_not_ready_until_it_has_rebuilt_its_lost_disk() {
    let mut stage = Stage::new(3);
    let app = stage.create_as("app", USUAL);
    stage.write(app, 0..10, None);
    assert_eq!(
        ready_after(&mut stage, &[Wipe(2), Hush(2, Talk::Repair), Boot(2)]),
        [true, true, false]
    );
    stage.act(Hear(2));
    // The last dropped request must time out first, and each timeout has made the next one longer.
    stage.pause(240);
    stage.rest();
    assert_eq!(ready_after(&mut stage, &[]), [true; 3]);
}

#[test]
fn a_node_that_has_left_is_not_ready_and_the_others_name_the_command_to_join() {
    let mut stage = Stage::new(4);
    stage.let_leave(3);
    assert_eq!(ready_after(&mut stage, &[Crash(3), Boot(3)]), [true; 3]);
    let reason = stage.status(3).ready.unwrap_err();
    assert!(
        reason.contains("`shoal cluster join node-3`")
            && stage.status(0).warnings.contains(&reason),
        "{reason}"
    );
}
