//! Tests of the protocol from outside: whole clusters in the simulated network, each from a seed.
//!
//! They use only counts and virtual time. The benchmark `membership` runs the same experiments with
//! many more seeds.

mod anomalies;
mod chaos;
mod cost;
mod detection;
mod recovery;

use std::time::Duration;

use shoal_gossip::simulation::{self, Network};
use shoal_gossip::{Gossip, GossipConfig};
use shoal_protocol::time::Instant;

/// Creates a settled cluster.
fn cluster(config: &GossipConfig, count: usize, seed: u64) -> Network<Gossip> {
    Network::joined(seed, count, |node| simulation::gossip(config, node, 0, Instant(0), seed))
}

/// Longest time until all members have found each other after a fault: the longest wait until a
/// down member is tried, and the same again for push-pulls to bring what single updates missed.
const RECOVERY_BOUND: Duration = Duration::from_secs(90);
