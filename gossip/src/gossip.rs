//! SWIM: how one node finds out which members are alive, at a cost that does not grow with the
//! cluster.
//!
//! If every node sent heartbeats to every other, traffic would grow with the square of their
//! number. In SWIM, each node instead *probes* one member per period, and spreads what it learns by
//! gossip. Suppose that n3 has crashed:
//!
//! 1. n1 pings n3, and gets no ack. It asks three other members to ping n3, in case only its own
//!    link is bad. They get no ack either (`probing`; SWIM §3.1).
//! 2. n1 now *suspects* n3. It attaches that *claim* to the packets that it sends, and each
//!    receiver passes it on in turn (`dissemination`; SWIM §4.1).
//! 3. If n3 were alive, it would hear of the suspicion and *refute* it, by claiming to be alive
//!    with a higher *incarnation* number (`crate::own`; SWIM §4.2).
//! 4. No refutation comes in time, so n3 is declared down (`hearing`, `crate::suspicion`).
//!
//! ```text
//!             a probe fails              the suspicion times out
//!    Alive ------------------> Suspect --------------------------> Down
//!      ^                          |                                  |
//!      +--------------------------+----------------------------------+
//!             the member claims a higher incarnation
//!
//!    any state ---> Left, when the member announces that it stops (`leaving`)
//! ```
//!
//! # Where Shoal differs from the paper
//!
//! - `Down` is not final. A node keeps its id across restarts and network partitions, so it must be
//!   able to come back (`crate::claim`).
//! - Lifeguard keeps an overloaded node from accusing healthy ones. A node that doubts its own
//!   health probes more slowly (`crate::health`; Lifeguard §IV-A). A suspicion times out late
//!   unless others confirm it (§IV-B). A suspect is told so in each packet to it (the Buddy System,
//!   §IV-C).
//! - As in HashiCorp's memberlist, fresh news also gets packets of its own, and members compare
//!   their whole lists now and then (`push_pull`). That repairs what gossip has missed, and
//!   reunites the cluster after a partition.
//! - A claim carries only a digest of the member's *description* (its name, addresses and so on). A
//!   node that lacks the description asks for it.
//!
//! Invariants: every wait has a deadline, and no input, however malformed, can make the list use
//! unbounded memory.

mod dissemination;
mod hearing;
mod leaving;
mod probing;
mod push_pull;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};
use shoal_protocol::distance::Distance;
use shoal_protocol::id::NodeId;
use shoal_protocol::time::Instant;

use self::probing::ProbeRequest;
use crate::broadcasts::Broadcasts;
use crate::config::GossipConfig;
use crate::health::Health;
use crate::input::Input;
use crate::member::{Liveness, Member};
use crate::message::{Body, Malformed, Message};
use crate::output::Output;
use crate::own::Own;
use crate::probe::Probes;
use crate::random;
use crate::roster::Roster;
use crate::suspicion::Suspicion;
use hearing::ClaimSource;
use leaving::Leaving;
use push_pull::Wanted;

/// The membership protocol of one node.
#[derive(Debug)]
pub struct Gossip {
    config: GossipConfig,
    /// This node's claim about itself.
    own: Own,
    /// The other members, each with the claim that this node believes.
    roster: Roster,
    /// The timeout of each suspect.
    suspicions: BTreeMap<NodeId, Suspicion>,
    /// The members about which there is news to spread.
    broadcasts: Broadcasts,
    /// The probes in flight, and the order of the next ones.
    probes: Probes,
    /// How much this node doubts itself.
    health: Health,
    /// The descriptions that this node is asking for.
    wanted: Wanted,
    timers: Timers,
    rng: ChaCha8Rng,
    dropped: Dropped,
}

/// When each periodic task is due next.
#[derive(Debug)]
struct Timers {
    probe: Instant,
    push_pull: Instant,
    /// The next push-pull with a member that is down.
    down_retry: Instant,
    /// When to send urgent news next; `None` while there is none, or when ticks are off.
    news: Option<Instant>,
    /// Set once this node has begun to leave. It then starts no probes and no push-pulls.
    leaving: Option<Leaving>,
}

/// Counts of received data that was dropped, since the start of the process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Dropped {
    /// Messages and descriptions that could not be decoded.
    pub malformed: u64,
    /// Messages of another format version.
    pub foreign_version: u64,
    /// Members not added because the list already had 1,024.
    pub members: u64,
    /// Requests to probe for another member refused because 256 were already running.
    pub relays: u64,
}

impl Gossip {
    /// Creates a list without other members. Nothing is sent before the first `handle`.
    #[must_use]
    pub fn new(config: GossipConfig, own: Member, seed: [u8; 32], now: Instant) -> Self {
        let mut rng = ChaCha8Rng::from_seed(seed);

        // Random phases keep nodes that start together from sending in lockstep.
        let timers = Timers {
            probe: now + random::time_below(&mut rng, config.probe_period),
            push_pull: now + random::time_below(&mut rng, config.push_pull_period),
            down_retry: now + random::time_below(&mut rng, config.down_retry_period),
            news: None,
            leaving: None,
        };
        Self {
            own: Own::new(own),
            roster: Roster::default(),
            suspicions: BTreeMap::new(),
            broadcasts: Broadcasts::default(),
            probes: Probes::new(rng.next_u32()),
            health: Health::new(config.lifeguard.health),
            wanted: Wanted::default(),
            timers,
            rng,
            dropped: Dropped::default(),
            config,
        }
    }

    /// Handles one input, and appends to `out` what to send and what changed.
    pub fn handle(&mut self, now: Instant, input: Input, out: &mut Vec<Output>) {
        match input {
            Input::Tick => self.tick(now, out),
            Input::Packet { from, bytes } | Input::Message { from, bytes } => {
                self.receive(now, from, &bytes, out)
            }
            Input::Met(member) => self.met(now, member, out),
            Input::Lost(node) => self.lost(now, node, out),
            Input::PacketSize { to, bytes } => self.roster.set_packet_bytes(to, bytes),
            Input::Describe(member) => {
                if self.own.describe(member) {
                    self.broadcasts.add(self.own.node(), true);
                }
            }
            Input::Leave => self.leave(now, out),
            Input::Forget(node) => self.forget(node, out),
        }
        // Any input can have produced news.
        self.schedule_news(now);
    }

    /// Does all periodic work that is due. Each step checks its own timer.
    fn tick(&mut self, now: Instant, out: &mut Vec<Output>) {
        self.expire_probes(now, out);
        self.expire_suspicions(now, out);
        if self.timers.leaving.is_some() {
            self.continue_leaving(now, out);
        } else {
            self.probe_next(now, out);
            self.push_pull_next(now, out);
        }
        self.spread_news(now, out);
    }

    /// Handles a message: first the claims that it carries, then its request.
    fn receive(&mut self, now: Instant, from: NodeId, bytes: &Bytes, out: &mut Vec<Output>) {
        if from == self.own.node() {
            return;
        }
        let message = match Message::decode(from, bytes) {
            Ok(message) => message,
            Err(why) => return self.count_malformed(why),
        };

        // Every message begins with the sender's claim about itself.
        self.roster.note_contact(from);
        self.hear(now, message.sender.into(), ClaimSource::Direct, out);

        // Claims about other members follow. They are applied before the request is served, so that
        // the response already carries any refutation.
        let mut their_claims: Vec<_> =
            message.claims.iter().map(|received| received.claim).collect();
        their_claims.push(message.sender);
        let is_whole_list = matches!(message.body, Body::Claims | Body::NewerClaims);
        let source = if is_whole_list { ClaimSource::PushPull } else { ClaimSource::Rumour };
        for received in message.claims {
            self.hear(now, received, source, out);
        }

        match message.body {
            // Failure detection.
            Body::Ping { sequence } => self.send(from, &Body::Ack { sequence }, out),
            Body::Ack { sequence } => self.on_ack(now, from, sequence, out),
            Body::Nack { sequence } => self.probes.nack(from, sequence),
            Body::PingRequest { sequence, target } => {
                let request = ProbeRequest { origin: from, origin_sequence: sequence, target };
                self.probe_for(now, request, out);
            }
            // The comparison of whole lists, and requests for descriptions.
            Body::PushPull { summary } => self.on_push_pull(from, summary, out),
            Body::Claims => self.send_newer_claims(from, &their_claims, out),
            Body::Want { nodes } => self.describe_to(from, &nodes, out),
            // These only carry claims.
            Body::News | Body::NewerClaims | Body::Described => {}
        }
        self.request_descriptions(from, out);
    }

    /// Returns the latest time at which the host must hand in a `Tick`.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        let timers = &self.timers;
        let always = [self.probes.next_deadline(), timers.news];
        let periodic = match &timers.leaving {
            Some(leaving) => [leaving.next_round(), None, None],
            None => [Some(timers.probe), Some(timers.push_pull), Some(timers.down_retry)],
        };
        let suspicions = self.suspicions.values().map(Suspicion::deadline);
        always.into_iter().chain(periodic).flatten().chain(suspicions).min()
    }

    /// Returns the description that this node spreads of itself.
    #[must_use]
    pub const fn own(&self) -> &Member {
        self.own.member()
    }

    /// Iterates over the other members in id order, including those that left.
    pub fn members(&self) -> impl Iterator<Item = (&Member, Liveness)> {
        self.roster.iter().map(|record| (&record.member, record.claim.state))
    }

    /// Returns the newest known description of a member.
    #[must_use]
    pub fn member(&self, node: NodeId) -> Option<&Member> {
        self.roster.find(node).map(|record| &record.member)
    }

    /// Returns the believed state of a member; `Down` for an unknown one.
    #[must_use]
    pub fn liveness(&self, node: NodeId) -> Liveness {
        self.roster.liveness(node)
    }

    /// Returns the smoothed time that a member takes to respond to a probe; `None` before its first
    /// response.
    #[must_use]
    pub fn round_trip(&self, node: NodeId) -> Option<Duration> {
        self.roster.find(node)?.round_trip
    }

    /// Returns whether a member has responded late to many of the recent probes.
    #[must_use]
    pub fn is_slow(&self, node: NodeId) -> bool {
        self.roster.find(node).is_some_and(|record| record.lateness.is_slow)
    }

    /// Returns the members whose probes show that they are not near.
    #[must_use]
    pub const fn far(&self) -> &BTreeMap<NodeId, Distance> {
        &self.roster.far
    }

    /// Returns Lifeguard's local health score: 0 when this node has no reason to doubt its own
    /// health.
    #[must_use]
    pub const fn health(&self) -> u32 {
        self.health.score()
    }

    /// Returns the counts of dropped data.
    #[must_use]
    pub const fn dropped(&self) -> Dropped {
        self.dropped
    }

    fn count_malformed(&mut self, why: Malformed) {
        let dropped = &mut self.dropped;
        match why {
            Malformed::ForeignVersion { .. } => dropped.foreign_version += 1,
            Malformed::Truncated
            | Malformed::TooLarge { .. }
            | Malformed::BadValue { .. }
            | Malformed::BadText => dropped.malformed += 1,
        }
    }

    /// Returns the number of live members, this node included.
    fn members_count(&self) -> usize {
        self.roster.live_count() + 1
    }
}
