//! Runs every story with a few seeds, while clients work, and checks that broken rules of layouts are noticed.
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

use shoal_sim::cluster::mutant::Mutant;
use shoal_sim::cluster::stories::STORIES;
use shoal_sim::cluster::story::Story;
use shoal_sim::cluster::{Options, run};
use shoal_storage::rules::Rule;

fn story(name: &str) -> Option<&'static Story> {
    STORIES.iter().find(|(known, _)| *known == name).map(|(_, story)| story)
}

fn told(name: &str) {
    let story = story(name);
    for seed in 0..SEEDS {
        let report = run(seed, Options { story, ..Options::default() });
        let again = format!("cargo run -p shoal-tests --bin sim -- {seed} --story {name} --trace");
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
    a_wiped_node_answers_no_reads_before_it_has_its_acknowledged_writes
    a_wiped_node_reports_no_key_as_absent_before_it_has_caught_up
    a_node_with_an_older_disk_does_not_bring_back_old_values
    writes_to_a_node_with_a_running_copy_are_not_lost
    a_process_that_a_copy_has_replaced_during_a_split_shows_nothing_afterwards
    only_one_process_of_a_node_serves_after_a_loss_of_power_that_spared_its_copy
    damaged_rows_are_never_shown_and_are_repaired_within_a_scrub_period
    both_sides_of_a_split_take_sloppy_writes_and_all_of_them_are_kept
    two_of_three_nodes_serve_while_the_third_is_gone_deaf_mute_or_stuck_for_good
    a_suspended_node_does_not_answer_with_old_values_when_it_continues
    hints_survive_the_restart_of_their_holder_and_are_handed_on
    hints_are_handed_on_when_their_holder_is_stopped_while_their_target_is_away
    a_write_that_no_node_has_space_to_keep_is_not_acknowledged
    deleted_values_stay_deleted_when_an_absent_replica_returns
    deleted_values_stay_deleted_when_a_hint_arrives_late
    a_write_after_a_delete_stays_when_a_hint_arrives_late
    a_cluster_moves_to_other_machines_during_writes_without_losses
    old_holders_answer_until_the_new_ones_have_everything
    writes_to_old_holders_that_do_not_know_the_next_layout_are_not_lost
    a_new_node_pulls_nothing_from_a_node_that_is_catching_up
    a_node_that_lacks_a_layout_neither_reads_nor_writes_under_the_previous_one
    a_layout_stays_while_a_quorum_of_it_may_still_answer_reads
    a_node_that_joins_on_the_small_side_of_a_split_hides_nothing_of_the_other
    two_layout_changes_on_two_sides_of_a_split_become_one
    a_loss_of_power_while_nodes_join_and_leave_loses_nothing
}

/// Checks that the mutant breaks the story with at least one of `MUTANT_SEEDS` seeds.
fn is_seen(mutant: Mutant, name: &str) {
    let options = Options { story: story(name), mutant: Some(mutant), ..Options::default() };
    let seen = (0..MUTANT_SEEDS).any(|seed| !run(seed, options).findings.is_empty());
    assert!(options.story.is_some() && seen, "{mutant:?} is not seen in {MUTANT_SEEDS} runs of {name}");
}

macro_rules! rules {
    ($($name:ident: $mutant:expr, $story:ident;)*) => {
        $( #[test] fn $name() { is_seen($mutant, stringify!($story)); } )*
    };
}

// The rules of docs/design/layouts.md#rebalancing and docs/design/layouts.md#catching-up.
rules! {
    reads_that_lack_a_known_layout_are_seen:
        Mutant::ReadUnderAnyView, a_node_that_lacks_a_layout_neither_reads_nor_writes_under_the_previous_one;
    writes_that_lack_a_known_layout_are_seen:
        Mutant::WriteUnderAnyView, a_node_that_lacks_a_layout_neither_reads_nor_writes_under_the_previous_one;
    quorums_of_the_newest_layout_alone_are_seen:
        Mutant::Breaks(Rule::EveryQuorum), old_holders_answer_until_the_new_ones_have_everything;
    a_past_owner_that_drops_too_early_is_seen:
        Mutant::Breaks(Rule::PastOwner), old_holders_answer_until_the_new_ones_have_everything;
    a_layout_retired_with_too_few_synced_nodes_is_seen:
        Mutant::Breaks(Rule::Syncs), old_holders_answer_until_the_new_ones_have_everything;
    a_layout_retired_with_too_few_fenced_nodes_is_seen:
        Mutant::Breaks(Rule::Fences), a_layout_stays_while_a_quorum_of_it_may_still_answer_reads;
    pulls_from_holders_that_are_not_fenced_are_seen:
        Mutant::Breaks(Rule::PullsFromFenced), writes_to_old_holders_that_do_not_know_the_next_layout_are_not_lost;
    pulls_from_holders_that_are_catching_up_are_seen:
        Mutant::Breaks(Rule::PullsFromSynced), a_new_node_pulls_nothing_from_a_node_that_is_catching_up;
    pulls_from_too_few_holders_are_seen:
        Mutant::Breaks(Rule::PullsFromEnough), a_new_node_pulls_nothing_from_a_node_that_is_catching_up;
    catching_up_from_too_few_holders_is_seen:
        Mutant::Breaks(Rule::RecoversFromEnough), a_wiped_node_answers_no_reads_before_it_has_its_acknowledged_writes;
    reports_of_absence_while_catching_up_are_seen:
        Mutant::Breaks(Rule::NeverAbsent), a_wiped_node_reports_no_key_as_absent_before_it_has_caught_up;
    counting_a_store_that_no_layout_names_as_synced_is_seen:
        Mutant::Breaks(Rule::NamedStore), a_wiped_node_reports_no_key_as_absent_before_it_has_caught_up;
}

// The rule of docs/design/membership.md#two-processes-of-one-node.
rules! {
    links_with_two_processes_of_one_node_are_seen:
        Mutant::LinksToBoth, only_one_process_of_a_node_serves_after_a_loss_of_power_that_spared_its_copy;
}

/// Number of seeds for each story. They differ in timing, in the disks, and in the clients' other operations.
const SEEDS: u64 = 5;
/// Limit on the seeds with which a mutant must be noticed. One seed may not be enough, because the holders of a key
/// are random in a layout with more than three nodes. The rarest mutant also needs a race, and shows in about one run of 25.
const MUTANT_SEEDS: u64 = 200;
