//! A simulated network of members, in virtual time and from one seed.
//!
//! Shape: `Network` delivers what the members of a `Protocol` send, with latency, loss, cuts, and
//! members that are blocked, frozen or dead. It records when each member changed its belief about
//! another. `load`, `detection`, `anomalies` and `recovery` are experiments that the benchmark
//! prints and the tests check. Other protocols can run in the same network.
//! Invariants: a seed determines the whole history; members exchange nothing but packets.

pub mod anomalies;
pub mod detection;
pub mod load;
mod network;
pub mod recovery;

use bytes::Bytes;
use shoal_protocol::feature::Features;
use shoal_protocol::id::{Actor, LayoutId, NodeId};
use shoal_protocol::time::Instant;

use crate::config::GossipConfig;
use crate::gossip::Gossip;
use crate::input::Input;
use crate::member::{Liveness, Member, MemberCondition, Presence};
use crate::output::Output;

pub use network::{Network, Seen, Traffic};

/// A membership protocol, as one member runs it.
pub trait Protocol {
    /// Meets another member; a new member joins this way.
    fn meet(&mut self, now: Instant, other: NodeId, out: &mut Vec<Effect>);
    /// Handles bytes from `from`.
    fn receive(&mut self, now: Instant, from: NodeId, bytes: Bytes, out: &mut Vec<Effect>);
    /// Runs what is due at the time of `next_deadline`.
    fn tick(&mut self, now: Instant, out: &mut Vec<Effect>);
    /// Returns when to call `tick`.
    fn next_deadline(&self) -> Option<Instant>;
    /// Returns the believed state of another member; `Down` for an unknown one.
    fn believes(&self, other: NodeId) -> Liveness;
}

/// What a member does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    Send {
        to: NodeId,
        bytes: Bytes,
        /// Sent on a stream, which retransmits after a loss.
        is_stream: bool,
        /// The bytes are a probe of the receiver, or a request to probe.
        is_probe: bool,
    },
    /// Changes the believed state of another member.
    Believe(NodeId, Liveness),
}

impl Protocol for Gossip {
    fn meet(&mut self, now: Instant, other: NodeId, out: &mut Vec<Effect>) {
        feed(self, now, Input::Met(member(other, 0)), out);
    }

    fn receive(&mut self, now: Instant, from: NodeId, bytes: Bytes, out: &mut Vec<Effect>) {
        feed(self, now, Input::Packet { from, bytes }, out);
    }

    fn tick(&mut self, now: Instant, out: &mut Vec<Effect>) {
        feed(self, now, Input::Tick, out);
    }

    fn next_deadline(&self) -> Option<Instant> {
        Self::next_deadline(self)
    }

    fn believes(&self, other: NodeId) -> Liveness {
        self.liveness(other)
    }
}

/// Passes one input to a list and converts its outputs to effects.
pub fn feed(gossip: &mut Gossip, now: Instant, input: Input, out: &mut Vec<Effect>) {
    let mut outputs = Vec::new();
    gossip.handle(now, input, &mut outputs);
    for output in outputs {
        out.extend(match output {
            Output::Packet { to, bytes } => Some(Effect::Send {
                to,
                is_probe: bytes[KIND_AT] == KIND_PING,
                bytes,
                is_stream: false,
            }),
            Output::Message { to, bytes } => {
                Some(Effect::Send { to, bytes, is_stream: true, is_probe: false })
            }
            Output::Up(node) => Some(Effect::Believe(node, Liveness::Alive)),
            Output::Suspect(node) => Some(Effect::Believe(node, Liveness::Suspect)),
            Output::Down(node) => Some(Effect::Believe(node, Liveness::Down)),
            Output::Left(node) => Some(Effect::Believe(node, Liveness::Left)),
            Output::Changed(_)
            | Output::Forgotten(_)
            | Output::Cloned { .. }
            | Output::LeaveSpread => None,
        });
    }
}

/// Creates a member list for the simulation.
#[must_use]
pub fn gossip(
    config: &GossipConfig,
    node: NodeId,
    boot_nonce: u64,
    now: Instant,
    seed: u64,
) -> Gossip {
    let mut bytes = [0; 32];
    bytes[..8].copy_from_slice(&seed.to_be_bytes());
    bytes[8..16].copy_from_slice(&node.0.to_be_bytes());
    bytes[16..24].copy_from_slice(&boot_nonce.to_be_bytes());
    Gossip::new(config.clone(), member(node, boot_nonce), bytes, now)
}

/// Creates a typical member: two addresses, and one layout.
#[must_use]
pub fn member(node: NodeId, boot_nonce: u64) -> Member {
    let address = |port: u16| format!("node-{}.shoal.internal:{port}", node.0);
    Member {
        node,
        name: format!("node-{}", node.0),
        zone: format!("zone-{}", node.0 % 3),
        weight: 100,
        advertise_peer: vec![address(7400)],
        advertise_client: vec![address(7401)],
        version: "0.3.0".into(),
        incarnation: Actor(node.0 << 8),
        boot_nonce,
        layouts: vec![LayoutId(7)],
        presence: Presence::Stays,
        condition: MemberCondition::Working,
        features: Features::OWN,
        region: String::new(),
    }
}

/// Position of the message kind, and its value for a ping (see docs/formats/gossip.md).
const KIND_AT: usize = 1;
const KIND_PING: u8 = 1;
