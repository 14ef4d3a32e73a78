//! Test tiers: how many seeds, crash images and property cases a test runs.
//!
//! Shape: the environment variable `TEST_TIER` is unset (the sample of plain `cargo test`),
//! `landing` or `release`.
//! Invariant: a test that does more in a higher tier prints `left out until TIER: TEST: WHAT`.
//! `scripts/test` reads these lines, and runs only those tests again.
//! Source: docs/design/testing.md#tiers.

use std::fmt::Display;
use std::io::Write;
use std::ops::Range;

/// Returns the current tier's number of `what`, given those of the sample, the landing tier and the
/// release tier.
///
/// # Panics
/// Panics if a tier would run nothing, or less than the tier below it.
pub fn count<T: Copy + Default + Display + Ord>(what: &str, counts: [T; 3]) -> T {
    let (count, higher) = choose(current(), counts);
    if let Some(higher) = higher {
        report(higher, format_args!("all but {count} of {} {what}", counts[higher]));
    }
    count
}

/// Returns the current tier's seeds, given their [`count`] in each tier.
pub fn seeds(counts: [u64; 3]) -> Range<u64> {
    0..count("seeds", counts)
}

/// Returns evenly spaced `cases`: about `sample_count` in the sample, three times as many in the
/// landing tier, and all in the release tier.
pub fn sample<T>(what: &str, sample_count: usize, cases: impl IntoIterator<Item = T>) -> Vec<T> {
    let cases = Vec::from_iter(cases);
    let all = cases.len();
    // With an even step, cases that alternate in a cycle of two or four would be sampled at the
    // same point of the cycle.
    let steps = [all / sample_count, all / (3 * sample_count), 1].map(|step| step | 1);
    count(what, steps.map(|step| all.div_ceil(step)));
    cases.into_iter().step_by(steps[current()]).collect()
}

/// Checks that a test's cases have covered enough events. Only the release tier has enough cases
/// for that.
pub fn coverage(check: impl FnOnce()) {
    if current() == RELEASE { check() } else { report(RELEASE, "the coverage check") }
}

/// Returns whether this is the release tier, for a test that is too slow for the others.
pub fn is_release() -> bool {
    let is_release = current() == RELEASE;
    if !is_release {
        report(RELEASE, "the whole test");
    }
    is_release
}

/// Returns the count of `tier`, and the first tier with a greater one.
fn choose<T: Copy + Default + Ord>(tier: usize, counts: [T; 3]) -> (T, Option<usize>) {
    assert!(
        counts[SAMPLE] > T::default() && counts.is_sorted(),
        "counts must be positive, and must not decrease"
    );
    (counts[tier], counts.iter().position(|count| *count > counts[tier]))
}

fn current() -> usize {
    std::env::var_os("TEST_TIER").map_or(SAMPLE, |name| {
        NAMES
            .iter()
            .position(|known| name == *known)
            .expect("TEST_TIER is `sample`, `landing` or `release`")
    })
}

fn report(tier: usize, what: impl Display) {
    let thread = std::thread::current();
    let test = thread.name().expect("the test harness names each thread after its test");
    // The harness would swallow the output of `eprintln!`. A single write keeps the line in one
    // piece.
    let line = format!("left out until {}: {test}: {what}\n", NAMES[tier]);
    std::io::stderr().write_all(line.as_bytes()).expect("standard error is open");
}

/// A tier is an index into this list.
const NAMES: [&str; 3] = ["sample", "landing", "release"];
const SAMPLE: usize = 0;
const RELEASE: usize = 2;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tier_names_the_first_one_that_runs_more() {
        assert_eq!(
            [0, 1, 2].map(|tier| choose(tier, [1, 5, 9])),
            [(1, Some(1)), (5, Some(2)), (9, None)]
        );
        assert_eq!(choose(SAMPLE, [5, 5, 9]), (5, Some(2)));
    }

    #[test]
    #[should_panic = "must be positive"]
    fn an_empty_sample_is_refused() {
        choose(RELEASE, [0, 5, 9]);
    }
}
