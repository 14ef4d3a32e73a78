//! The oracle agrees with every read of random histories, and notices every broken rule.

use std::ops::Range;

use shoal_sim::oracle::{Fault, Mutant, explain, run};
use shoal_testkit::tier;

fn agrees_on(seeds: Range<u64>) {
    for seed in seeds {
        if let Err(finding) = run(seed, None) {
            panic!("{finding:?}\n{}", explain(seed, None));
        }
    }
}

#[test]
fn the_oracle_agrees_on_random_histories() {
    agrees_on(tier::seeds([1_000, 5_000, 20_000]));
}

#[test]
fn the_same_seed_gives_the_same_history() {
    for seed in 0..16 {
        assert_eq!(explain(seed, None), explain(seed, None));
    }
}

/// Checks further seeds that once found an error. So far only mutants have caused such errors: each
/// seed must still catch its mutant, and must find nothing without it.
#[test]
fn the_oracle_agrees_on_histories_that_once_found_an_error() {
    for (seed, mutant) in REGRESSIONS {
        agrees_on(seed..seed + 1);
        assert!(run(seed, Some(mutant)).is_err(), "{seed} no longer catches {mutant:?}");
    }
}

/// Returns the first three faults that are found with this mutant, and their seeds.
fn caught(mutant: Mutant) -> Vec<(u64, Fault)> {
    let found = |seed| run(seed, Some(mutant)).err().map(|finding| (seed, finding.fault));
    (0..MUTANT_SEEDS).filter_map(found).take(3).collect()
}

fn is_caught_as(mutant: Mutant, faults: &[Fault]) {
    let caught = caught(mutant);
    println!("{mutant:?}: {caught:?}");
    assert_eq!(caught.len(), 3, "{caught:?}");
    assert!(caught.iter().all(|(_, fault)| faults.contains(fault)), "{caught:?}");
}

#[test]
fn a_blind_put_with_a_replica_s_whole_context_is_caught() {
    is_caught_as(Mutant::WholeContextPut, &[Fault::Read]);
}

#[test]
fn prev_0_after_a_lost_row_is_caught() {
    is_caught_as(Mutant::PrevZeroAfterLostRow, &[Fault::Read]);
}

#[test]
fn the_old_incarnation_after_a_lost_row_is_caught() {
    is_caught_as(Mutant::OldIncarnationAfterLostRow, &[Fault::Read]);
}

#[test]
fn a_total_bound_before_an_earlier_verdict_is_caught() {
    is_caught_as(Mutant::EagerTotal, &[Fault::Read, Fault::RefusedCounted]);
}

#[test]
fn a_replica_minted_delta_sent_before_its_sync_is_caught() {
    is_caught_as(Mutant::EarlyDelta, &[Fault::Read]);
}

#[test]
fn a_limit_refused_in_merge_is_caught() {
    is_caught_as(Mutant::LimitInMerge, &[Fault::Diverged, Fault::AckedLost]);
}

#[test]
fn a_set_or_nested_removal_with_the_whole_context_is_caught() {
    is_caught_as(Mutant::WholeContextRemove, &[Fault::Read]);
}

#[test]
fn a_set_or_nested_removal_that_covers_only_what_was_shown_is_caught() {
    is_caught_as(Mutant::ShownRemove, &[Fault::Read]);
}

/// Number of seeds that are tried with a mutant.
const MUTANT_SEEDS: u64 = 20_000;
const REGRESSIONS: [(u64, Mutant); 7] = [
    (1_000_001, Mutant::WholeContextPut),
    (1_000_079, Mutant::PrevZeroAfterLostRow),
    (1_000_439, Mutant::OldIncarnationAfterLostRow),
    (1_000_005, Mutant::EagerTotal),
    (1_000_033, Mutant::EarlyDelta),
    (1_000_000, Mutant::LimitInMerge),
    (1_000_003, Mutant::WholeContextRemove),
];
