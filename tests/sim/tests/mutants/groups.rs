//! One mutant for each checker of the histories of groups. `sim/groups.rs` has a script for each
//! rule of groups.

use shoal_core::rules::Rule;
use shoal_sim::cluster::teams::churn;

#[test]
fn wrong_verdicts_of_groups_are_seen() {
    for (rule, words) in [
        (Rule::DenialsNeedLaterReads, "a member is refused"),
        (Rule::CachedGroupsExpire, "a former member is served"),
    ] {
        Rule::break_only(Some(rule));
        crate::search(rule, 30, |seed| {
            churn::run(seed).findings.iter().any(|finding| finding.contains(words))
        });
    }
}
