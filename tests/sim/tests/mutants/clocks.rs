//! Mutants of the rules for wrong clocks, blind puts and resets, in mixed histories.

use shoal_core::rules::Rule;
use shoal_sim::cluster::mutant::Mutant;
use shoal_sim::cluster::{Options, run};

#[test]
fn each_broken_rule_for_wrong_clocks_is_seen() {
    for (rule, words) in [
        (Rule::StepsAreDoubted, "lost its bytes"),
        (Rule::ActorsEndByTrustedTime, "years ahead"),
        (Rule::PutsWin, "and a read shows"),
        (Rule::ResetsAreExact, "a later addition"),
    ] {
        let options = Options {
            mix: true,
            steps: Some(20),
            mutant: Some(Mutant::Breaks(rule)),
            ..Options::default()
        };
        // Only even seeds have wrong clocks.
        crate::search(rule, 30, |seed| {
            run(2 * seed, options).findings.iter().any(|finding| finding.contains(words))
        });
    }
}
