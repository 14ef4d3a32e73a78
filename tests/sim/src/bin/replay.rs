//! Runs the replay cases of one file on Shoal's own objects. Prints the results of all reads as a
//! JSON document.
//!
//! The format is in `tests/cases/README.md`. The exit code is 0 if every case ran, 1 if the file
//! cannot be read or a case cannot be run, 2 for wrong usage. With code 1, nothing is printed to
//! stdout.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser;
use shoal_sim::replay::replay;

/// Replay histories of one key on three replicas.
#[derive(Parser)]
struct Arguments {
    /// The file with the cases.
    file: PathBuf,
}

fn main() -> ExitCode {
    let Arguments { file } = Arguments::parse();
    let outcome = std::fs::read_to_string(&file).map_err(|error| error.to_string());
    match outcome.and_then(|text| replay(&text).map_err(|error| error.to_string())) {
        Ok(document) => {
            println!("{document:#}");
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("replay: {}: {error}", file.display());
            ExitCode::FAILURE
        }
    }
}
