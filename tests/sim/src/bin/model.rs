//! Runs histories of the model of tombstone GC or of conditional writes, and prints each broken
//! rule.
//!
//! The exit code is 0 if no rule was broken, 1 if one was, 2 for wrong usage.

use std::io::{self, Write};
use std::process::ExitCode;

use clap::Parser;
use shoal_sim::{conditional, days};

/// Run histories of a model, by default that of tombstone GC.
#[derive(Parser)]
struct Arguments {
    /// The first seed.
    seed: u64,
    /// Number of histories.
    #[arg(long, default_value_t = 1)]
    count: u64,
    /// Run the model of conditional writes.
    #[arg(long)]
    consistent: bool,
}

fn main() -> io::Result<ExitCode> {
    let Arguments { seed, count, consistent } = Arguments::parse();
    let mut out = io::stdout().lock();
    let mut broken_count = 0;
    for seed in seed..seed + count {
        let findings = if consistent {
            conditional::model::run(seed, None)
        } else {
            days::model::run(seed, None)
        };
        if let Some(finding) = findings.first() {
            writeln!(out, "seed {seed}: {finding}")?;
            broken_count += 1;
        }
    }
    writeln!(out, "{broken_count} of {count} histories broke a rule")?;
    Ok(if broken_count == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
