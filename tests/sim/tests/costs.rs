//! The costs of operations are recorded and must not grow unnoticed.
//!
//! To change them on purpose, run this test with `ACCEPT_COSTS=1` and commit the table with the
//! change.
//! Invariant: this program has one test, because it counts the allocations of the whole process.
#![allow(clippy::disallowed_methods, reason = "this test writes a file")]

use std::alloc::System;
use std::path::Path;

use shoal_sim::cluster::costs;
use stats_alloc::{INSTRUMENTED_SYSTEM, StatsAlloc};

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

fn allocations() -> u64 {
    let stats = INSTRUMENTED_SYSTEM.stats();
    (stats.allocations + stats.reallocations) as u64
}

/// Parses a table into the name and the numbers of each row.
fn figures(table: &str) -> Vec<(&str, Vec<f64>)> {
    let rows = table.lines().skip(1).map(|line| line.split_at(20));
    rows.map(|(name, cells)| {
        (name, cells.split_whitespace().map(|cell| cell.parse().unwrap()).collect())
    })
    .collect()
}

#[test]
fn allocations_of_operations_differ_from_the_table_by_at_most_a_tenth() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../costs.txt");
    let now = costs::table(allocations);
    if std::env::var_os("ACCEPT_COSTS").is_some() {
        std::fs::write(&path, &now).unwrap();
    }
    let known = std::fs::read_to_string(&path).unwrap_or_default();
    let known = figures(&known);
    let counted = figures(&now);
    let is_near = |known: &f64, now: &f64| (now - known).abs() <= known / 10.0;
    let is_same = known.len() == counted.len()
        && known.iter().zip(&counted).all(|((name, known), (same, now))| {
            name == same
                && known.len() == now.len()
                && known.iter().zip(now).all(|(known, now)| is_near(known, now))
        });
    assert!(
        is_same,
        "the costs differ from tests/costs.txt by more than a tenth; ACCEPT_COSTS=1 replaces the file:\n{now}"
    );
}
