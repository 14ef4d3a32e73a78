//! Causes faults in a cluster of real processes, and checks its promises by the responses that
//! clients got.
//!
//! `chaos --seed 7 --rounds 200` takes an hour or more. `chaos --upgrade-from PROGRAM` is a part of
//! `scripts/test upgrade`. The exit code is 0 if no promise was broken, 1 if one was, 2 for wrong
//! usage.
#![allow(clippy::disallowed_methods, reason = "the history is a real file")]

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser;
use shoal_e2e::chaos::{ROUNDS_LEAST, play, upgrade};
use shoal_e2e::programs::beside;

/// Run rounds of faults.
#[derive(Parser)]
struct Arguments {
    /// Seed of the random faults and requests.
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Number of rounds. The first ones cause each kind of fault once.
    #[arg(long, default_value_t = ROUNDS_LEAST)]
    rounds: usize,
    /// Run the nodes with this `shoal` program, instead of that of this build.
    #[arg(long, conflicts_with = "upgrade_from")]
    program: Option<PathBuf>,
    /// Instead of faults, upgrade from this `shoal` program, and go back. The nodes are replaced
    /// one by one if both programs speak the same protocol; otherwise all of them stop.
    #[arg(long)]
    upgrade_from: Option<PathBuf>,
    /// Write the history of the transactions to this file, for tests/porcupine. With more rounds
    /// than the default, it has at least 70 calls per round.
    #[arg(long)]
    history: Option<PathBuf>,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let Arguments { seed, rounds, program, upgrade_from, history } = Arguments::parse();
    let report = match upgrade_from {
        Some(program) => upgrade(seed, &program.canonicalize().expect("the program exists")).await,
        None => {
            let program = program.unwrap_or_else(|| beside("shoal"));
            play(seed, rounds, &program.canonicalize().expect("the program exists")).await
        }
    };
    print!("{report}");
    if let Some(path) = history {
        std::fs::write(path, report.transactions.to_string()).expect("the history can be written");
    }
    if report.findings.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
