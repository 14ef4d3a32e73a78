//! Benchmark of repair: the costs of anti-entropy, transfers and the loss of a node.
//!
//! Shape: *differences* compares two stores with real engines, each with its repair module and
//! server, on simulated disks. Their messages are encoded, so that the bytes are those of a real
//! connection. *Transfer* and *outage* run clusters of real nodes in this process, with the clients
//! on this thread. Results that are compared are measured alternately in one run. The benchmark has
//! no limits on time.
//!
//!     cargo bench -p shoal-node --bench anti_entropy               all parts
//!     cargo bench -p shoal-node --bench anti_entropy -- --quick    few keys, as a check

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "a benchmark uses the clock and files"
)]
#![allow(clippy::wildcard_enum_match_arm, reason = "an unexpected variant ends the benchmark")]

mod cluster;
mod differences;
mod meter;
mod outage;
mod transfer;

use std::error::Error;

use clap::Parser;

/// Any error ends the benchmark.
type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

/// Measures repair.
#[derive(Clone, Debug, Parser)]
struct Options {
    /// Number of keys on both nodes when they are compared.
    #[arg(long, default_value_t = 1_000_000)]
    keys: u32,
    /// Numbers of differing keys, one run for each.
    #[arg(long, value_delimiter = ',', default_values_t = [0, 10, 100, 1_000, 100_000])]
    differences: Vec<u32>,
    /// Number of keys in a cluster.
    #[arg(long, default_value_t = 300_000)]
    cluster_keys: u32,
    /// Size of a value in bytes.
    #[arg(long, default_value_t = 256)]
    value_bytes: usize,
    /// Number of concurrent requests.
    #[arg(long, default_value_t = 16)]
    clients: u32,
    /// Seconds per measurement of a cluster.
    #[arg(long, default_value_t = 5.0)]
    seconds: f64,
    /// Number of times that a node is killed.
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Run only these parts.
    #[arg(long, value_delimiter = ',')]
    only: Vec<Part>,
    /// Use few keys and little time; the results are meaningless.
    #[arg(long)]
    quick: bool,
    /// Passed by cargo.
    #[arg(long, hide = true)]
    #[allow(dead_code, reason = "cargo passes this flag, but it has no effect")]
    bench: bool,
}

/// A part of the benchmark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Part {
    /// Comparing two nodes.
    Differences,
    /// Joining nodes.
    Transfer,
    /// Puts while a node is down.
    Outage,
}

impl Options {
    fn scaled(self) -> Self {
        if !self.quick {
            return self;
        }
        let differences = vec![0, 10, 1_000];
        Self { keys: 20_000, differences, cluster_keys: 5_000, seconds: 0.5, rounds: 1, ..self }
    }

    fn runs(&self, part: Part) -> bool {
        self.only.is_empty() || self.only.contains(&part)
    }
}

fn main() -> Outcome<()> {
    let options = Options::parse().scaled();
    println!("load average {} at the start", meter::load_average());
    // A single thread separates the CPU time of the clients from that of the nodes.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    if options.runs(Part::Differences) {
        differences::run(&options)?;
    }
    if options.runs(Part::Transfer) {
        runtime.block_on(transfer::run(&options))?;
    }
    if options.runs(Part::Outage) {
        runtime.block_on(outage::run(&options))?;
    }
    println!("\nload average {} at the end", meter::load_average());
    Ok(())
}
