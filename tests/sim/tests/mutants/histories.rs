//! Mutants of requests and repair, in random histories.

use shoal_core::rules::Rule;
use shoal_sim::cluster::mutant::Mutant;
use shoal_sim::cluster::{Options, run};

/// Checks that the mutant breaks a rule in at least one of `MUTANT_SEEDS` histories.
fn is_seen(mutant: Mutant) {
    let options = Options { mutant: Some(mutant), ..Options::default() };
    crate::search(mutant, MUTANT_SEEDS, |seed| !run(seed, options).findings.is_empty());
}

macro_rules! mutants {
    ($($name:ident: $mutant:ident;)*) => { $( #[test] fn $name() { is_seen(Mutant::$mutant); } )* };
}

mutants! {
    acks_before_the_sync_are_seen: AckBeforeSync;
    a_read_quorum_of_one_is_seen: QuorumOfOne;
    skipping_a_delta_whose_dot_is_covered_is_seen: SkipCovered;
    repeating_under_a_fresh_dot_is_seen: FreshDot;
    read_repairs_thrown_away_are_seen: NoRepair;
    a_hint_dropped_before_its_target_synced_it_is_seen: HintDropped;
    a_walk_that_skips_a_level_is_seen: SkipLevel;
    an_exchange_of_truncated_ranges_is_seen: TruncatedRanges;
    limits_in_merge_are_seen: LimitInMerge;
    taking_validation_for_an_ack_is_seen: ValidatedIsAck;
    responding_twice_is_seen: RespondTwice;
    never_responding_is_seen: NeverRespond;
    waiting_for_a_node_that_stays_away_is_seen: WaitForAll;
}

#[test]
fn a_restored_client_that_continues_its_session_is_seen() {
    is_seen(Mutant::Breaks(Rule::TicketsAreRedeemedOnce));
}

#[test]
fn a_ticket_that_another_node_redeems_is_seen() {
    is_seen(Mutant::Breaks(Rule::TicketsNameTheirProcess));
}

/// Limit on the histories in which a mutant must be noticed.
const MUTANT_SEEDS: u64 = 1_000;
