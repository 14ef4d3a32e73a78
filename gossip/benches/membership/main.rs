//! Membership benchmark: traffic and quality of failure detection, in a simulated network.
//!
//! Shape: each module runs one experiment and prints a table. Time is virtual, so the results are
//! the same on every machine and depend only on the seeds. The crate `foca` runs in the same
//! network for comparison.
//!
//!     cargo bench -p shoal-gossip --bench membership                 a few minutes
//!     cargo bench -p shoal-gossip --bench membership -- --quick      seconds, to see that it runs

mod anomaly_tables;
mod cost_tables;
mod detection_tables;
mod foca_member;
mod foca_table;
mod recovery_table;
mod table;

use std::time::Duration;

use clap::{Parser, ValueEnum};
use shoal_gossip::simulation::{self, Network};
use shoal_gossip::{Gossip, GossipConfig};
use shoal_protocol::time::Instant;

/// Runs the membership benchmark.
#[derive(Clone, Debug, Parser)]
struct Options {
    /// Cluster sizes.
    #[arg(long, value_delimiter = ',', default_values_t = [5, 16, 50, 128, 256])]
    members: Vec<usize>,
    /// Number of runs to average over.
    #[arg(long, default_value_t = 60)]
    repeats: u64,
    /// Members in the experiment with blocked members.
    #[arg(long, default_value_t = 128)]
    anomaly_members: usize,
    /// Run only every n-th of the 48 settings of that experiment; all of them take half an hour.
    #[arg(long, default_value_t = 17)]
    every_cell: usize,
    /// Run only these parts.
    #[arg(long, value_delimiter = ',')]
    only: Vec<Part>,
    /// Run few small experiments, to check that the benchmark works. The results mean little.
    #[arg(long)]
    quick: bool,
    /// Passed by `cargo bench`; ignored.
    #[arg(long, hide = true)]
    bench: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Part {
    /// Messages and bytes.
    Cost,
    /// Time until a death is noticed, and until news reaches every member.
    Detection,
    /// Lifeguard's experiment.
    Anomalies,
    /// Recovery from faults.
    Recovery,
    /// Comparison with the crate `foca`.
    Foca,
}

fn main() {
    let mut options = Options::parse();
    if options.quick {
        options.members.retain(|count| *count <= 50);
        options.repeats = 10;
        options.every_cell = 23;
        options.anomaly_members = 48;
    }

    let wants = |part| options.only.is_empty() || options.only.contains(&part);
    if wants(Part::Cost) {
        cost_tables::print(&options);
    }
    if wants(Part::Detection) {
        detection_tables::print(&options);
    }
    if wants(Part::Anomalies) {
        anomaly_tables::print(&options);
    }
    if wants(Part::Recovery) {
        recovery_table::print(&options);
    }
    if wants(Part::Foca) {
        foca_table::print(&options);
    }
}

/// Creates a settled cluster.
fn cluster(config: &GossipConfig, count: usize, seed: u64) -> Network<Gossip> {
    Network::joined(seed, count, |node| simulation::gossip(config, node, 0, Instant(0), seed))
}

fn seconds(time: f64) -> Duration {
    Duration::from_secs_f64(time)
}
