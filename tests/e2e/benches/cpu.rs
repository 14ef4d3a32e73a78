//! The CPU time of requests, relative to an echo. It fails if they exceed tests/cpu.txt by more
//! than 30 %.
//!
//! That table is for the dev profile and an idle machine: `scripts/test cpu`.
#![allow(clippy::disallowed_methods, reason = "this benchmark writes a file")]

use std::fmt::Write;
use std::path::Path;

use shoal_e2e::requests::{Requests, Workload, median};

/// Parses a table into the name and the numbers of each row.
fn figures(table: &str) -> Vec<(&str, Vec<f64>)> {
    let rows = table.lines().skip(1).map(|line| line.split_at(20));
    rows.map(|(name, cells)| {
        (name, cells.split_whitespace().map(|cell| cell.parse().unwrap()).collect())
    })
    .collect()
}

/// CPU time depends on the machine, but so does that of an echo over plain QUIC, which is measured
/// for comparison. Both include the clients.
#[tokio::main(flavor = "current_thread")]
async fn main() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../cpu.txt");
    let mut requests = Requests::start(1_000).await.unwrap();

    let mut table = format!("{:<20}{:>15}\n", "", "echoes");
    let mut rounds = Vec::new();
    for _ in 0..ROUNDS_COUNT {
        let mut cpu_us = Vec::new();
        for (workload, count) in
            [(Workload::Echo, 1_500), (Workload::Put, 150), (Workload::Get, 400)]
        {
            cpu_us.push(requests.take(workload, IN_FLIGHT, count).await.unwrap().cpu_us());
        }
        rounds.push(cpu_us);
    }
    for (at, name) in [(1, "put of 256 B"), (2, "get")] {
        let echoes = median(rounds.iter().map(|round| round[at] / round[0]));
        let _ = writeln!(table, "{name:<20}{echoes:>15.1}");
    }
    print!("{table}");

    if std::env::var_os("ACCEPT_COSTS").is_some() {
        std::fs::write(&path, &table).unwrap();
    }
    let known = std::fs::read_to_string(&path).unwrap_or_default();
    let known = figures(&known);
    let counted = figures(&table);
    let mut both = known.iter().zip(&counted);
    let is_no_more =
        both.all(|((name, known), (same, now))| name == same && now[0] <= known[0] * 1.3);
    assert!(
        known.len() == counted.len() && is_no_more,
        "the costs exceed tests/cpu.txt by more than 30 %; ACCEPT_COSTS=1 replaces the file"
    );
}

/// An odd number, for a unique median. Each round measures every kind of request once.
const ROUNDS_COUNT: usize = 31;
const IN_FLIGHT: u64 = 1;
