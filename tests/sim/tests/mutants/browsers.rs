//! Mutants of browsers, in histories of the mix and of days.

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
