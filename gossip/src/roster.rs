//! The member list: for each other member its description, the claim that this node believes, and
//! measurements of the path to it.
//!
//! Invariants: at most `MEMBERS_COUNT_MAX` members; each has a description; a forgotten member
//! returns only with an alive claim that it sends itself, or that is newer than the one known when
//! it was forgotten.

use std::collections::BTreeMap;
use std::time::Duration;

use rand_chacha::ChaCha8Rng;
use shoal_protocol::distance::Distance;
use shoal_protocol::id::NodeId;

use crate::claim::{Claim, Version};
use crate::lateness::Lateness;
use crate::member::{Liveness, Member};
use crate::message::{Description, DescriptionBytes};
use crate::random;

/// One other member.
#[derive(Debug)]
pub(crate) struct Record {
    pub(crate) member: Member,
    /// `member` in its encoded form.
    pub(crate) description: DescriptionBytes,
    /// The believed claim. Its version may name a description that has not arrived yet.
    pub(crate) claim: Claim,
    /// The member's last packet had an older or different claim about itself than the believed one,
    /// so it must be told.
    pub(crate) is_outdated: bool,
    /// The member sent a packet or was met, so it is not just another member's invention.
    was_in_contact: bool,
    /// Largest datagram that the path to the member takes.
    packet_bytes: usize,
    /// Smoothed time to respond to a probe; `None` before the first response.
    pub(crate) round_trip: Option<Duration>,
    /// The shortest of the recent round trips. It rises slowly, so that a busy member does not seem
    /// far.
    pub(crate) shortest_trip: Option<Duration>,
    pub(crate) lateness: Lateness,
}

impl Record {
    /// Returns whether the description named by the believed claim is here.
    pub(crate) fn is_described(&self) -> bool {
        self.describes(self.claim.version)
    }

    /// Returns whether the stored description is the one of `version`.
    pub(crate) fn describes(&self, version: Version) -> bool {
        self.description.digest() == version.digest && self.member.boot_nonce == version.boot_nonce
    }

    /// Replaces the description; returns whether it differs from the old one.
    pub(crate) fn take(&mut self, description: Description) -> bool {
        let is_new = description.member != self.member;
        self.member = description.member;
        self.description = description.bytes;
        is_new
    }
}

#[derive(Debug, Default)]
pub(crate) struct Roster {
    records: BTreeMap<NodeId, Record>,
    /// The last version of each removed member, so that old news does not bring it back.
    forgotten: BTreeMap<NodeId, Version>,
    /// The members that are not near.
    pub(crate) far: BTreeMap<NodeId, Distance>,
}

impl Roster {
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Record> {
        self.records.values()
    }

    pub(crate) fn find(&self, node: NodeId) -> Option<&Record> {
        self.records.get(&node)
    }

    pub(crate) fn find_mut(&mut self, node: NodeId) -> Option<&mut Record> {
        self.records.get_mut(&node)
    }

    pub(crate) fn liveness(&self, node: NodeId) -> Liveness {
        self.find(node).map_or(Liveness::Down, |record| record.claim.state)
    }

    /// Returns the number of alive and suspect members.
    pub(crate) fn live_count(&self) -> usize {
        self.iter().filter(|record| record.claim.state.is_live()).count()
    }

    /// Returns up to `count` random members for which `fits` holds.
    pub(crate) fn choose(
        &self,
        rng: &mut ChaCha8Rng,
        count: usize,
        fits: impl Fn(&Claim) -> bool,
    ) -> Vec<NodeId> {
        let fitting = self.iter().map(|record| &record.claim).filter(|claim| fits(claim));
        let mut chosen = fitting.map(|claim| claim.node).collect();
        random::choose(rng, &mut chosen, count);
        chosen
    }

    /// Returns whether a claim about an unknown member is only left over from a member that was
    /// forgotten.
    pub(crate) fn is_about_forgotten(&self, claim: &Claim) -> bool {
        self.forgotten.get(&claim.node).is_some_and(|known| {
            let is_newer = claim.version.boot_nonce != known.boot_nonce
                || claim.version.incarnation > known.incarnation;
            claim.state != Liveness::Alive || !is_newer
        })
    }

    /// Lets claims about a forgotten member count again.
    pub(crate) fn unforget(&mut self, node: NodeId) {
        self.forgotten.remove(&node);
    }

    /// Adds a member; returns false if the list is full.
    pub(crate) fn insert(&mut self, claim: Claim, description: Description) -> bool {
        if self.records.len() >= MEMBERS_COUNT_MAX {
            return false;
        }
        self.forgotten.remove(&claim.node);
        let Description { member, bytes: description } = description;
        let record = Record {
            member,
            description,
            claim,
            is_outdated: false,
            was_in_contact: false,
            packet_bytes: PACKET_BYTES_DEFAULT,
            round_trip: None,
            shortest_trip: None,
            lateness: Lateness::default(),
        };
        self.records.insert(claim.node, record);
        true
    }

    /// Returns a member that can make way for a new one, if the list is full: one that is down or
    /// has left, and is known only from rumours.
    pub(crate) fn evictable(&self) -> Option<NodeId> {
        if self.records.len() < MEMBERS_COUNT_MAX {
            return None;
        }
        let is_evictable =
            |record: &&Record| !record.was_in_contact && !record.claim.state.is_live();
        self.iter().find(is_evictable).map(|record| record.claim.node)
    }

    /// Notes that the member itself sent something.
    pub(crate) fn note_contact(&mut self, node: NodeId) {
        if let Some(record) = self.records.get_mut(&node) {
            record.was_in_contact = true;
        }
    }

    /// Records the time that a member took to respond to a probe, smoothed as in RFC 6298 §2.
    pub(crate) fn on_response(&mut self, node: NodeId, after: Duration) {
        let Some(record) = self.records.get_mut(&node) else { return };
        record.round_trip = Some(record.round_trip.map_or(after, |known| (known * 7 + after) / 8));
        let shortest = record
            .shortest_trip
            .map_or(after, |known| after.min(known * 5 / 4 + SHORTEST_TRIP_RISE));
        record.shortest_trip = Some(shortest);
        match Distance::of(shortest) {
            Distance::NEAR => self.far.remove(&node),
            far => self.far.insert(node, far),
        };
    }

    /// Forgets a member that is down or left; returns false for any other.
    pub(crate) fn forget(&mut self, node: NodeId) -> bool {
        let Some(record) = self.records.get(&node).filter(|record| !record.claim.state.is_live())
        else {
            return false;
        };
        if self.forgotten.len() >= MEMBERS_COUNT_MAX {
            self.forgotten.pop_first();
        }
        self.forgotten.insert(node, record.claim.version);
        self.records.remove(&node);
        self.far.remove(&node);
        true
    }

    pub(crate) fn packet_bytes(&self, to: NodeId) -> usize {
        self.find(to).map_or(PACKET_BYTES_DEFAULT, |record| record.packet_bytes)
    }

    pub(crate) fn set_packet_bytes(&mut self, to: NodeId, bytes: usize) {
        if let Some(record) = self.find_mut(to) {
            record.packet_bytes = bytes.max(PACKET_BYTES_MIN);
        }
    }

    /// Returns a fingerprint of all claims, `own` included: equal lists have equal summaries. A
    /// missing description changes the summary, so that a push-pull brings it.
    pub(crate) fn summary(&self, own: &Claim) -> u64 {
        let mut hash = blake3::Hasher::new();
        let mut add = |claim: &Claim, is_described: bool| {
            let Version { incarnation, boot_nonce, digest } = claim.version;
            let state = claim.state as u64;
            for number in
                [claim.node.0, state, incarnation, boot_nonce, digest, is_described.into()]
            {
                hash.update(&number.to_be_bytes());
            }
        };

        // Hash this node's own claim in its place by id, so that all members use the same order.
        let before = self.records.range(..own.node);
        let after = self.records.range(own.node..);
        for (_, record) in before {
            add(&record.claim, record.is_described());
        }
        add(own, true);
        for (_, record) in after {
            add(&record.claim, record.is_described());
        }
        u64::from_be_bytes(*hash.finalize().as_bytes().first_chunk().expect("a hash has 32 bytes"))
    }
}

/// Most members besides this node. Connecting every node with every other stops working long before
/// this number.
pub(crate) const MEMBERS_COUNT_MAX: usize = 1024;
/// Payload of a QUIC datagram at an MTU of 1,200 bytes, with a reserve.
const PACKET_BYTES_DEFAULT: usize = 1100;
/// Space for a ping with a few claims.
const PACKET_BYTES_MIN: usize = 256;

/// By how much the shortest round trip can rise with one probe, in addition to a quarter of itself.
const SHORTEST_TRIP_RISE: Duration = Duration::from_micros(500);
