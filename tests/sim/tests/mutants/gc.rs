//! Mutants of tombstone garbage collection, in the model and in simulated clusters.

use shoal_core::rules::Rule;
use shoal_sim::cluster::mutant::Mutant;
use shoal_sim::cluster::{Options, run};
use shoal_sim::days::model;
use shoal_storage::rules::StorageRule;

#[test]
fn the_ledger_sees_each_mutant_of_the_model() {
    use model::Mutant::{
        ActorsLive, KeepsOutdated, NoAntiEntropy, NoHorizon, PurgesAtOnce, ResetsAll,
    };
    for mutant in [ActorsLive, NoAntiEntropy, KeepsOutdated, PurgesAtOnce, NoHorizon, ResetsAll] {
        let is_seen =
            |seed| model::run(seed, Some(mutant)).iter().any(|finding| finding.contains("items"));
        crate::search(mutant, 2_000, is_seen);
    }
}

fn is_seen(rule: Rule) {
    let options = Options { days: true, mutant: Some(Mutant::Breaks(rule)), ..Options::default() };
    let breaks_ledger =
        |seed| run(seed, options).findings.iter().any(|finding| finding.contains("ledger"));
    crate::search(rule, 50, breaks_ledger);
}

#[test]
fn accepting_the_writes_of_ended_actors_is_seen() {
    is_seen(Rule::ActorsEnd);
}

#[test]
fn accepting_the_pages_of_ended_sessions_is_seen() {
    is_seen(Rule::PagesEnd);
}

#[test]
fn removing_a_tombstone_before_its_writer_has_ended_is_seen() {
    is_seen(Rule::Storage(StorageRule::RemoversEnd));
}

#[test]
fn a_horizon_that_moves_without_a_member_is_seen() {
    let options = Options {
        days: true,
        mix: true,
        mutant: Some(Mutant::Breaks(Rule::AllMembersSettle)),
        ..Options::default()
    };
    let loses_write =
        |seed| run(seed, options).findings.iter().any(|finding| finding.contains("are lost"));
    crate::search(Rule::AllMembersSettle, 200, loses_write);
}
