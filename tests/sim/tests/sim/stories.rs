//! Runs every story with a few seeds, while clients work.
//!
//! This table shows which test covers which failure.
//!
//! | failure | covered by |
//! |---|---|
//! | crashes, losses of power | `acknowledged_writes_survive_…`; at every write of a store: `storage` |
//! | a crash while a store is created | `storage`; the mix in `sim`, whose faults begin before the cluster is formed |
//! | a wiped disk | `a_wiped_node_…` |
//! | an older or a copied disk | `a_node_with_an_older_disk_…`, `writes_to_a_node_with_a_running_copy_…` |
//! | flipped bits | `damaged_rows_…`; in all parts of a file: `storage` |
//! | disk errors, full and slow disks, lost messages, wrong clocks, crashes of coordinators | the mix in `sim` |
//! | a split network | `both_sides_of_a_split_…` |
//! | a fault that never ends | `two_of_three_nodes_serve_…` |
//! | a suspended process | `a_suspended_node_…` |
//! | a primary that is away | `hints_…`, `a_write_that_no_node_has_space_…`; with full stores: the mix in `sim` |
//! | late writes after a delete | `deleted_values_…`, `a_write_after_a_delete_…` |
//! | a layout change, also during faults | `a_cluster_moves_…` to `a_node_that_joins_…`, `a_loss_of_power_while_…` |
//! | two layout changes at once | `two_layout_changes_…` |
//! | concurrent writes | the oracle of every history in `sim` |
//! | nodes that are suspected wrongly | `gossip`, and the benchmark of membership |
//! | the end of all faults | the end of every history, here and in `sim` |
//! | connections that lose everything, overload, invalid frames, certificates, upgrades | not simulated |

use shoal_sim::cluster::stories::STORIES;
use shoal_sim::cluster::story::Story;
use shoal_sim::cluster::{Options, run};
use shoal_testkit::tier;

fn story(name: &str) -> Option<&'static Story> {
    STORIES.iter().find(|(known, _)| *known == name).map(|(_, story)| story)
}

fn told(name: &str) {
    let story = story(name);
    for seed in tier::seeds(SEEDS) {
        let report = run(seed, Options { story, ..Options::default() });
        let again = format!("cargo run -p shoal-sim --bin sim -- {seed} --story {name} --trace");
        assert!(report.findings.is_empty(), "{}\nto see it: {again}", report.findings.join("\n"));
    }
}

macro_rules! stories {
    ($($name:ident)*) => {
        $( #[test] fn $name() { told(stringify!($name)); } )*

        #[test]
        fn every_story_is_told() {
            assert!(STORIES.iter().map(|(name, _)| *name).eq([$(stringify!($name)),*]));
        }
    };
}

stories! {
    acknowledged_writes_survive_a_loss_of_power_at_all_nodes
    a_wiped_node_serves_no_reads_before_it_has_its_acknowledged_writes
    a_wiped_node_reports_no_key_as_absent_before_it_has_caught_up
    a_node_with_an_older_disk_does_not_bring_back_old_values
    writes_to_a_node_with_a_running_copy_are_not_lost
    a_process_that_a_copy_has_replaced_during_a_split_shows_nothing_afterwards
    only_one_process_of_a_node_serves_after_a_loss_of_power_that_spared_its_copy
    damaged_rows_are_never_shown_and_are_repaired_within_a_scrub_period
    both_sides_of_a_split_take_sloppy_writes_and_all_of_them_are_kept
    two_of_three_nodes_serve_while_the_third_is_gone_deaf_mute_or_stuck_for_good
    a_suspended_node_does_not_return_old_values_when_it_continues
    hints_survive_the_restart_of_their_holder_and_are_handed_on
    hints_are_handed_on_when_their_holder_is_stopped_while_their_target_is_away
    a_write_that_no_node_has_space_to_keep_is_not_acknowledged
    deleted_values_stay_deleted_when_an_absent_replica_returns
    deleted_values_stay_deleted_when_a_hint_arrives_late
    a_write_after_a_delete_stays_when_a_hint_arrives_late
    a_cluster_moves_to_other_machines_during_writes_without_losses
    old_holders_serve_until_the_new_ones_have_everything
    a_slow_join_takes_no_copy_away
    a_past_owner_keeps_a_write_that_an_absent_owner_has_missed
    writes_to_old_holders_that_do_not_know_the_next_layout_are_not_lost
    a_new_node_pulls_nothing_from_a_node_that_is_catching_up
    a_node_that_lacks_a_layout_neither_reads_nor_writes_under_the_previous_one
    a_layout_stays_while_a_quorum_of_it_may_still_serve_reads
    a_node_that_joins_on_the_small_side_of_a_split_hides_nothing_of_the_other
    two_layout_changes_on_two_sides_of_a_split_become_one
    a_loss_of_power_while_nodes_join_and_leave_loses_nothing
}

/// Number of seeds for each story, by tier. They differ in timing, in the disks, and in the
/// clients' other operations.
const SEEDS: [u64; 3] = [1, 1, 2];
