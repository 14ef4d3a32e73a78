//! Membership protocol of one node.
//!
//! Shape: `handle` takes one input and appends outputs; only `Tick` makes time-dependent work run.
//! `hearing` applies claims to the member list, `probing` detects members that do not respond,
//! `push_pull` compares whole lists and fetches descriptions, `leaving` announces that this node
//! leaves.
//! Invariants: an event sends at most one packet to each destination; every wait has a deadline; no
//! input, however malformed, can make the list use unbounded memory.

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
use crate::broadcasts::{Broadcasts, Fit};
use crate::config::GossipConfig;
use crate::health::Health;
use crate::input::Input;
use crate::member::{Liveness, Member};
use crate::message::{Body, Draft, Malformed, Message};
use crate::output::Output;
use crate::own::Own;
use crate::probe::Probes;
use crate::random;
use crate::roster::{Record, Roster};
use crate::suspicion::Suspicion;
use hearing::Way;
use leaving::Leaving;
use push_pull::Wanted;

/// The membership protocol of one node.
#[derive(Debug)]
pub struct Gossip {
    config: GossipConfig,
    own: Own,
    roster: Roster,
    suspicions: BTreeMap<NodeId, Suspicion>,
    broadcasts: Broadcasts,
    probes: Probes,
    health: Health,
    wanted: Wanted,
    timers: Timers,
    rng: ChaCha8Rng,
    dropped: Dropped,
}

#[derive(Debug)]
struct Timers {
    probe: Instant,
    push_pull: Instant,
    down_retry: Instant,
    /// When to send urgent news next; `None` while there is none, or when ticks are off.
    news: Option<Instant>,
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
        self.expect_news(now);
    }

    /// Returns the latest time at which the host must hand in a `Tick`.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        let timers = &self.timers;
        let always = [self.probes.next_deadline(), timers.news];
        let later = match &timers.leaving {
            Some(leaving) => [leaving.next_round(), None, None],
            None => [Some(timers.probe), Some(timers.push_pull), Some(timers.down_retry)],
        };
        let suspicions = self.suspicions.values().map(Suspicion::deadline);
        always.into_iter().chain(later).flatten().chain(suspicions).min()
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

    fn tick(&mut self, now: Instant, out: &mut Vec<Output>) {
        self.end_probes(now, out);
        self.end_suspicions(now, out);
        if self.timers.leaving.is_some() {
            self.go_on_leaving(now, out);
        } else {
            self.probe_next(now, out);
            self.push_pull_next(now, out);
        }
        self.spread_news(now, out);
    }

    fn receive(&mut self, now: Instant, from: NodeId, bytes: &Bytes, out: &mut Vec<Output>) {
        if from == self.own.node() {
            return;
        }
        let message = match Message::decode(from, bytes) {
            Ok(message) => message,
            Err(why) => return self.count_malformed(why),
        };

        self.roster.spoke(from);
        self.hear(now, message.sender.into(), Way::Direct, out);
        let theirs: Vec<_> =
            message.told.iter().map(|told| told.claim).chain([message.sender]).collect();
        let way = if matches!(message.body, Body::Claims | Body::NewerClaims) {
            Way::PushPull
        } else {
            Way::Rumour
        };
        for told in message.told {
            self.hear(now, told, way, out);
        }

        match message.body {
            Body::Ping { sequence } => self.send(from, &Body::Ack { sequence }, out),
            Body::Ack { sequence } => self.acked(now, from, sequence, out),
            Body::Nack { sequence } => self.probes.nack(from, sequence),
            Body::PingRequest { sequence, target } => self.probe_for(
                now,
                ProbeRequest { origin: from, origin_sequence: sequence, target },
                out,
            ),
            Body::PushPull { summary } => self.on_push_pull(from, summary, out),
            Body::Claims => self.respond(from, &theirs, out),
            Body::Want { nodes } => self.describe_to(from, &nodes, out),
            Body::News | Body::NewerClaims | Body::Described => {}
        }
        self.want(from, out);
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

    /// Sends one datagram and fills the rest of it with news.
    fn send(&mut self, to: NodeId, body: &Body, out: &mut Vec<Output>) {
        let mut draft = self.draft(to, body, self.roster.packet_bytes(to));
        let limit = self.retransmit_limit();
        let is_told_first = self.roster.find(to).is_some_and(|record| self.must_tell(record));

        let Self { broadcasts, roster, own, .. } = self;
        broadcasts.offer(limit, |news| {
            let (claim, description) = match roster.find(news.node) {
                Some(record) => {
                    (record.claim, Some(&record.description).filter(|_| record.is_described()))
                }
                None => (own.claim(), Some(own.description())),
            };
            // A member needs no news about itself, unless others doubt that it is alive. If `draft`
            // has put the claim at the beginning, it is not repeated either.
            let is_idle = news.node == to && (is_told_first || claim.state == Liveness::Alive);
            let description =
                description.filter(|bytes| news.is_described && bytes.len() <= INLINE_BYTES_MAX);
            if draft.is_full() {
                Fit::Full
            } else if !is_idle && (draft.put(&claim, description) || draft.put(&claim, None)) {
                Fit::Sent
            } else {
                Fit::Skipped
            }
        });

        out.push(Output::Packet { to, bytes: draft.finish() });
    }

    /// Begins a message. If the receiver must hear a claim about itself, that claim goes first.
    fn draft(&self, to: NodeId, body: &Body, bytes_max: usize) -> Draft {
        let mut draft = Draft::new(&self.own.claim(), body, bytes_max);
        if let Some(record) = self.roster.find(to).filter(|record| self.must_tell(record)) {
            draft.put(&record.claim, None);
        }
        draft
    }

    /// Returns whether a member must hear the claim about itself. It must if it is believed down or
    /// left (otherwise it could never come back), if it is suspect (Lifeguard's Buddy System), or
    /// if the claim is newer than the member's own.
    const fn must_tell(&self, record: &Record) -> bool {
        match record.claim.state {
            Liveness::Alive => record.is_outdated,
            Liveness::Suspect => record.is_outdated || self.config.lifeguard.buddy,
            Liveness::Down | Liveness::Left => true,
        }
    }

    /// Schedules a round of news packets while there is urgent news.
    fn expect_news(&mut self, now: Instant) {
        if let Some(ticks) = &self.config.ticks
            && self.timers.news.is_none()
            && self.broadcasts.is_urgent(self.retransmit_limit())
            && self.roster.live_count() > 0
        {
            self.timers.news = Some(now + ticks.period);
        }
    }

    fn spread_news(&mut self, now: Instant, out: &mut Vec<Output>) {
        let Some(ticks) =
            self.config.ticks.as_ref().filter(|_| self.timers.news.is_some_and(|at| at <= now))
        else {
            return;
        };
        self.timers.news = None;
        for to in self.roster.choose(&mut self.rng, ticks.fanout, |claim| claim.state.is_live()) {
            if self.broadcasts.is_urgent(self.retransmit_limit()) {
                self.send(to, &Body::News, out);
            }
        }
    }

    /// Returns the number of live members, this node included.
    fn members_count(&self) -> usize {
        self.roster.live_count() + 1
    }

    /// Returns how often an update gets packets of its own (SWIM §4.1):
    /// `lambda * ceil(log10(n + 1))`.
    fn retransmit_limit(&self) -> u32 {
        self.config.retransmit * ((self.members_count() + 1) as f64).log10().ceil() as u32
    }
}

/// Largest description that travels in a datagram, in bytes. A member that needs a larger one asks
/// for it.
const INLINE_BYTES_MAX: u16 = 512;
