//! Clusters in several regions: a script for each rule. The random histories are in `histories`.

mod levels;
mod moves;
mod promises;
mod repair;

use shoal_core::rules::Rule;
use shoal_testkit::tier;

/// Checks that a script comes out right with all rules. The release tier also checks that it is
/// wrong without `rule`.
pub(crate) fn needs(rule: Rule, is_right: impl Fn() -> bool) {
    assert!(is_right(), "the script fails with all rules");
    tier::coverage(|| {
        Rule::break_only(Some(rule));
        let is_unseen = is_right();
        Rule::break_only(None);
        assert!(!is_unseen, "the script passes without {rule:?}");
    });
}
