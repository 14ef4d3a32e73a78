//! Mutants of layouts and membership, each in the story that needs its rule.

use shoal_core::rules::Rule;
use shoal_sim::cluster::mutant::Mutant;
use shoal_sim::cluster::stories::STORIES;
use shoal_sim::cluster::{Options, run};

/// Checks that the mutant breaks the story with at least one of `MUTANT_SEEDS` seeds.
fn is_seen(mutant: Mutant, name: &str) {
    let story = STORIES.iter().find(|(known, _)| *known == name).map(|(_, story)| story);
    let options = Options { story, mutant: Some(mutant), ..Options::default() };
    assert!(story.is_some(), "unknown story {name}");
    crate::search(mutant, MUTANT_SEEDS, |seed| !run(seed, options).findings.is_empty());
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
        Mutant::Breaks(Rule::EveryQuorum), old_holders_serve_until_the_new_ones_have_everything;
    a_past_owner_that_drops_too_early_is_seen:
        Mutant::Breaks(Rule::PastOwner), old_holders_serve_until_the_new_ones_have_everything;
    a_layout_retired_before_a_receiver_has_pulled_is_seen:
        Mutant::Breaks(Rule::EveryReceiver), a_slow_join_takes_no_copy_away;
    handing_over_to_one_owner_is_seen:
        Mutant::Breaks(Rule::EveryOwner), a_past_owner_keeps_a_write_that_an_absent_owner_has_missed;
    a_layout_retired_with_too_few_synced_nodes_is_seen:
        Mutant::Breaks(Rule::Syncs), old_holders_serve_until_the_new_ones_have_everything;
    a_layout_retired_with_too_few_fenced_nodes_is_seen:
        Mutant::Breaks(Rule::Fences), a_layout_stays_while_a_quorum_of_it_may_still_serve_reads;
    pulls_from_holders_that_are_not_fenced_are_seen:
        Mutant::Breaks(Rule::PullsFromFenced), writes_to_old_holders_that_do_not_know_the_next_layout_are_not_lost;
    pulls_from_holders_that_are_catching_up_are_seen:
        Mutant::Breaks(Rule::PullsFromSynced), a_new_node_pulls_nothing_from_a_node_that_is_catching_up;
    pulls_from_too_few_holders_are_seen:
        Mutant::Breaks(Rule::PullsFromEnough), a_new_node_pulls_nothing_from_a_node_that_is_catching_up;
    catching_up_from_too_few_holders_is_seen:
        Mutant::Breaks(Rule::RecoversFromEnough), a_wiped_node_serves_no_reads_before_it_has_its_acknowledged_writes;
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

/// Limit on the seeds with which a mutant must be noticed. One seed may not be enough, because the
/// holders of a key are random in a layout with more than three nodes. The rarest mutant also needs
/// a race, and shows in about one run of 25.
const MUTANT_SEEDS: u64 = 200;
