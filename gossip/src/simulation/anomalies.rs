//! Lifeguard's experiment: some members stop and resume again and again. How often is a healthy
//! member wrongly believed down?
//!
//! Source: Lifeguard §V. A false positive is a change of one member's belief about a *healthy*
//! member to down. A member is healthy if it is never stopped and not dead. False positives are
//! counted again for healthy observers alone. All anomalous members stop at the same time for
//! `stopped`, run for `released`, and so on.

use std::time::Duration;

use super::{Network, Protocol};
use crate::member::Liveness;

/// What stops in an anomalous member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stop {
    /// Sending and receiving stop; timers continue and give verdicts. This is harder than in the
    /// paper, where a probe that cannot be sent delays the next ones.
    Network,
    /// The whole process stops, as if suspended or starved of CPU.
    Process,
}

/// One experiment: which members stop, and for how long.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Anomaly {
    pub stop: Stop,
    /// Number of anomalous members.
    pub count: usize,
    /// How long they stop at a time.
    pub stopped: Duration,
    /// How long they run in between.
    pub released: Duration,
}

/// Number of times that healthy members were wrongly believed down.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FalsePositives {
    /// By any member.
    pub all: usize,
    /// By healthy members.
    pub at_healthy: usize,
}

impl Anomaly {
    /// Returns the 48 experiments by which the parameters were chosen.
    #[must_use]
    pub fn grid(stop: Stop) -> Vec<Self> {
        let mut cells = Vec::new();
        for count in [4, 16, 32] {
            for stopped in [2048, 8192, 16_384, 32_768] {
                for released in [1, 64, 1024, 4096] {
                    cells.push(Self::of(stop, count, stopped, released));
                }
            }
        }
        cells
    }

    /// Creates an experiment with `count` anomalous members; times in milliseconds.
    #[must_use]
    pub const fn of(stop: Stop, count: usize, stopped_ms: u64, released_ms: u64) -> Self {
        Self {
            stop,
            count,
            stopped: Duration::from_millis(stopped_ms),
            released: Duration::from_millis(released_ms),
        }
    }

    /// Runs the experiment for `time` in a settled network. The first `count` members are the
    /// anomalous ones.
    pub fn play<P: Protocol>(&self, network: &mut Network<P>, time: Duration) -> FalsePositives {
        network.take_history();
        let end = network.now() + time;
        while network.now() < end {
            for index in 0..self.count {
                match self.stop {
                    Stop::Network => network.block(index),
                    Stop::Process => network.freeze(index),
                }
            }
            network.run_for(self.stopped.min(end.since(network.now())));
            for index in 0..self.count {
                network.release(index);
            }
            network.run_for(self.released.min(end.since(network.now())));
        }
        let is_healthy = |index: usize| index >= self.count;
        let mut wrong = network.take_history();
        wrong.retain(|seen| {
            seen.liveness == Liveness::Down
                && is_healthy(seen.subject)
                && network.lives(seen.subject)
        });
        let at_healthy = wrong.iter().filter(|seen| is_healthy(seen.observer)).count();
        FalsePositives { all: wrong.len(), at_healthy }
    }
}
