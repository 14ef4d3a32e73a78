//! Mutants of browsers, on a quiet cluster and in histories of the mix and of days.

use shoal_core::rules::Rule;
use shoal_sim::cluster::browsers::on_a_quiet_cluster;
use shoal_sim::cluster::mutant::Mutant;
use shoal_sim::cluster::{Options, run};

fn is_seen(mutant: Mutant, days: bool, fault: &str) {
    let options = Options { mix: true, days, mutant: Some(mutant), ..Options::default() };
    let is_it = |finding: &String| finding.contains("browsers: ") && finding.contains(fault);
    crate::search(mutant, 200, |seed| run(seed, options).findings.iter().any(is_it));
}

#[test]
fn a_browser_that_loses_its_outbox_in_a_reload_is_seen() {
    is_seen(Mutant::OutboxNotStored, true, "are lost");
}

#[test]
fn a_copy_that_keeps_a_deleted_key_is_seen() {
    is_seen(Mutant::DeletesNotWatched, false, "the copy of");
}

/// Checks that the mutant shows this fault in one of the short histories on a quiet cluster.
fn is_seen_when_quiet(mutant: Mutant, fault: &str) {
    crate::search(mutant, 500, |seed| {
        let world = on_a_quiet_cluster(seed..seed + 1, false, Some(mutant));
        world.findings.iter().any(|finding| finding.contains(fault))
    });
}

#[test]
fn a_loaded_store_that_mints_under_an_earlier_session_is_seen() {
    is_seen_when_quiet(Mutant::SessionReused, "are lost");
}

#[test]
fn a_restored_store_that_cannot_recognize_the_writes_of_its_original_is_seen() {
    is_seen_when_quiet(Mutant::Breaks(Rule::SuccessorsAreRelated), "count twice");
}
