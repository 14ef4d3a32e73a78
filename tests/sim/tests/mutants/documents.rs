//! One mutant for each checker of the histories of documents. `sim/queries.rs` has a script for
//! each rule of queries.

use shoal_core::rules::Rule;
use shoal_sim::cluster::mutant::Mutant;
use shoal_sim::cluster::{Options, run};

fn is_seen(mutant: Mutant, fault: &str) {
    let options = Options { documents: true, mutant: Some(mutant), ..Options::default() };
    // Histories with even seeds are shorter.
    crate::search(mutant, 300, |half| {
        run(2 * half, options).findings.iter().any(|finding| finding.contains(fault))
    });
}

#[test]
fn a_stale_row_is_seen() {
    is_seen(Mutant::Breaks(Rule::NamedKeysAreRead), "no quorum read shows");
}

#[test]
fn a_missing_row_is_seen() {
    is_seen(Mutant::Breaks(Rule::CursorHasKey), "comes 0 times");
}

#[test]
fn a_row_that_is_counted_twice_or_never_is_seen() {
    is_seen(Mutant::Breaks(Rule::CountsGoByKey), "the count is");
}

#[test]
fn a_row_out_of_order_is_seen() {
    is_seen(Mutant::Breaks(Rule::OwnPositionOnly), "out of order");
}

#[test]
fn an_offline_write_that_leaves_older_content_is_seen() {
    is_seen(Mutant::NothingOvertaken, "but the model shows");
}

#[test]
fn a_number_that_resets_the_additions_of_a_concurrent_one_is_seen() {
    is_seen(Mutant::PutsConsumeEdits, "but the model shows");
}
