//! Mutants of Paxos, in the model of conditional writes.

use shoal_core::rules::Rule;
use shoal_sim::conditional::model;

#[test]
fn the_checker_sees_each_broken_rule() {
    for rule in Rule::CONDITIONAL {
        let is_seen = |seed| {
            model::run(seed, Some(rule)).iter().any(|finding| finding.contains("not linearizable"))
        };
        crate::search(rule, 20_000, is_seen);
    }
}
