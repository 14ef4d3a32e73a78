//! Mutants of the walk over Merkle trees, each with the incident that needs its rule
//! (docs/design/repair.md#what-a-walk-proves).

use shoal_core::rules::Rule;
use shoal_sim::walks::history::{Incident, run};
use shoal_storage::rules::StorageRule;

macro_rules! rules {
    ($($name:ident: $rule:expr, $incident:expr;)*) => { $(
        #[test]
        fn $name() {
            let is_seen = |seed| run(seed, $incident, Some($rule)).is_err_and(|finding| finding.contains("value"));
            crate::search($rule, 200, |seed| is_seen(seed) && run(seed, $incident, None).is_ok());
        }
    )* };
}

rules! {
    a_hash_without_the_end_of_its_range_is_seen: Rule::Storage(StorageRule::HashesCoverBounds), Incident::Crash(1);
    a_page_without_the_range_that_begins_earlier_is_seen: Rule::Storage(StorageRule::PagesCoverSpans), Incident::Crash(1);
    a_cut_without_the_memtables_is_seen: Rule::Storage(StorageRule::CutsFlush), Incident::DayClosed;
    settling_a_day_by_an_earlier_walk_is_seen: Rule::SettlesByLaterWalks, Incident::DayClosed;
    a_pull_by_a_walk_from_before_the_fence_is_seen: Rule::PullsByLaterWalks, Incident::Fenced;
    continuing_a_walk_with_another_store_is_seen: Rule::WalksBelongToStores, Incident::Wipe;
    a_clean_walk_without_the_acks_of_the_peer_is_seen: Rule::PushesAreSynced, Incident::GivenAway;
    handing_over_by_a_walk_from_before_the_last_write_is_seen: Rule::HandsOverByLaterWalks, Incident::GivenAway;
    taking_a_damaged_row_for_absent_is_seen: Rule::Storage(StorageRule::DamageProvesNoAbsence), Incident::Rot;
    continuing_a_walk_after_a_loss_here_is_seen: Rule::LossesHereEndWalks, Incident::Loss(0);
    continuing_a_walk_after_a_loss_at_the_peer_is_seen: Rule::LossesThereEndWalks, Incident::Loss(1);
    continuing_a_walk_under_a_new_horizon_is_seen: Rule::HorizonsEndWalks, Incident::Horizon;
}
