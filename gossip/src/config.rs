//! Parameters of the protocol, with a switch for each part of Lifeguard.
//!
//! Sources: docs/design/membership.md#gossip; SWIM §4; Lifeguard §IV; memberlist's
//! `DefaultLANConfig` where the papers leave a number open.

use std::time::Duration;

/// Parameters of the protocol. All members of a cluster must use the same values.
#[derive(Clone, Debug, PartialEq)]
pub struct GossipConfig {
    /// Time between two probes of a node; each probes one member per period.
    pub probe_period: Duration,
    /// Time to wait for an ack before other members are asked to probe. Shorter than
    /// `probe_period`.
    pub probe_timeout: Duration,
    /// Number of members asked to probe a member that did not respond (SWIM's k).
    pub indirect_count: usize,
    /// Factor (SWIM's lambda) in the number of times an update gets packets of its own:
    /// `retransmit * ceil(log10(members + 1))`. After that the update is sent as often again in
    /// packets that leave anyway.
    pub retransmit: u32,
    /// How long a suspect may refute before it counts as down.
    pub suspicion: SuspicionConfig,
    /// Sends packets that carry only news. `None`: news travels only on probes.
    pub ticks: Option<GossipTicks>,
    /// Time between two push-pulls of the member list with a random alive member; longer above 32
    /// members. memberlist exchanges whole states every 30 s; a push-pull takes only 35 bytes, so
    /// it can run more often.
    pub push_pull_period: Duration,
    /// Average time between two push-pulls with a random member that is down; each wait varies by
    /// half.
    pub down_retry_period: Duration,
    /// The parts of Lifeguard in use.
    pub lifeguard: Lifeguard,
}

/// Parameters of suspicion timeouts; see `suspicion.rs` for the formula.
#[derive(Clone, Debug, PartialEq)]
pub struct SuspicionConfig {
    /// Shortest timeout: `alpha * max(1, log10(members))` probe periods.
    pub alpha: f64,
    /// Longest timeout, as a multiple of the shortest.
    pub beta: f64,
    /// Independent confirmations after which the timeout is the shortest one (K).
    pub confirmations: usize,
}

/// While there is urgent news, a node sends it to `fanout` random members every `period`.
#[derive(Clone, Debug, PartialEq)]
pub struct GossipTicks {
    pub period: Duration,
    pub fanout: usize,
}

/// Switches for the parts of Lifeguard, so that experiments can compare them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lifeguard {
    /// A node that doubts its own health probes more slowly and waits longer (LHA-Probe).
    pub health: bool,
    /// A member that was asked to probe sends a nack shortly before the timeout when the target has
    /// not responded. The nack proves that the asked member itself is reachable.
    pub nack: bool,
    /// A suspicion starts with the longest timeout, and each independent confirmation shortens it
    /// (LHA-Suspicion).
    pub suspicion: bool,
    /// A node that pings a suspect tells it first that it is suspected (Buddy System).
    pub buddy: bool,
}

impl Lifeguard {
    pub const ON: Self = Self { health: true, nack: true, suspicion: true, buddy: true };
    /// Plain SWIM.
    pub const OFF: Self = Self { health: false, nack: false, suspicion: false, buddy: false };
}

impl GossipConfig {
    /// Returns the default parameters without Lifeguard.
    #[must_use]
    pub fn plain_swim() -> Self {
        Self { lifeguard: Lifeguard::OFF, ..Self::default() }
    }
}

impl Default for GossipConfig {
    fn default() -> Self {
        Self {
            probe_period: Duration::from_secs(1),
            probe_timeout: Duration::from_millis(500),
            indirect_count: 3,
            retransmit: 4,
            suspicion: SuspicionConfig { alpha: 4.0, beta: 6.0, confirmations: 3 },
            ticks: Some(GossipTicks { period: Duration::from_millis(200), fanout: 3 }),
            push_pull_period: Duration::from_secs(10),
            down_retry_period: Duration::from_secs(30),
            lifeguard: Lifeguard::ON,
        }
    }
}
