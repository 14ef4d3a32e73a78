//! Applies received claims to the member list, and turns suspicions into verdicts (SWIM §4.2).
//!
//! Every claim goes through `hear`, whatever message brought it, and so do this node's own
//! suspicions. The plain rule is short: if the claim wins over the believed one (`crate::claim`),
//! believe it and pass it on. If it repeats a known suspicion, count it as a confirmation.
//!
//! There are two exceptions:
//!
//! - "Down" in another member's whole list leads to a probe, and is not believed. After a network
//!   partition each side believes the other one down, and the first comparison of lists would
//!   otherwise declare healthy members down on both sides.
//! - A member is reported up only together with its current description, because the host needs its
//!   addresses.

use shoal_protocol::id::NodeId;
use shoal_protocol::time::Instant;

use super::Gossip;
use crate::claim::Claim;
use crate::member::Liveness;
use crate::message::{Body, Description, ReceivedClaim};
use crate::output::Output;
use crate::own::Rebuttal;
use crate::suspicion::Suspicion;

/// How a claim reached this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ClaimSource {
    /// The member itself said it.
    Direct,
    /// Another member passed it on as news.
    Rumour,
    /// It was part of another member's whole list.
    PushPull,
}

impl From<Claim> for ReceivedClaim {
    fn from(claim: Claim) -> Self {
        Self { claim, description: None }
    }
}

impl Gossip {
    /// Applies one claim.
    pub(super) fn hear(
        &mut self,
        now: Instant,
        received: ReceivedClaim,
        source: ClaimSource,
        out: &mut Vec<Output>,
    ) {
        let claim = received.claim;
        if claim.node == self.own.node() {
            return self.hear_of_own(now, &claim, out);
        }
        let Some(record) = self.roster.find(claim.node) else {
            return self.hear_of_unknown(now, received, source, out);
        };
        let believed = record.claim;
        let wins = claim.overrides(&believed);
        let is_same_version = claim.version == believed.version;

        // The claim names a description by its digest. Usually this node has that one already.
        let is_described = record.describes(claim.version);
        let description = if is_described { None } else { self.description(&received) };
        let lacks_description = !is_described && description.is_none();

        if wins {
            let goes_down = believed.state.is_live() && claim.state == Liveness::Down;
            let comes_back = !believed.state.is_live() && claim.state.is_live();
            if goes_down && source == ClaimSource::PushPull {
                // The verdict may date from a partition that has ended. Check it instead.
                self.probes.hurry(claim.node);
            } else if comes_back && lacks_description {
                // The old claim stays until the description arrives. It is requested below.
            } else {
                self.believe(now, claim, description, out);
            }
        } else if is_same_version {
            // The claim is no news, but it can bring a description, or confirm a suspicion.
            if let Some(description) = description {
                self.take_description(claim.node, description, out);
            }
            if let Some(by) = claim.suspected_by {
                self.confirm(claim.node, by);
            }
        }

        if lacks_description && (wins || is_same_version) && claim.state.is_live() {
            self.wanted.add(now, claim.node, self.config.probe_timeout);
        }

        match source {
            ClaimSource::Rumour => {}
            // A member that has restarted may know less about itself than this node does.
            ClaimSource::Direct => {
                if let Some(record) = self.roster.find_mut(claim.node) {
                    record.is_outdated = record.claim.version != claim.version;
                }
            }
            // The member is down here, but alive on the other side of a partition that has ended. A
            // ping tells it that it is believed down, so that it can refute.
            ClaimSource::PushPull => {
                if !wins && believed.state == Liveness::Down && claim.state.is_live() {
                    let sequence = self.probes.next_sequence();
                    self.send(claim.node, &Body::Ping { sequence }, out);
                }
            }
        }
    }

    /// Replaces the believed claim by a winning one, and queues it to be passed on.
    fn believe(
        &mut self,
        now: Instant,
        claim: Claim,
        description: Option<Description>,
        out: &mut Vec<Output>,
    ) {
        let is_new = description
            .is_some_and(|description| self.take_description(claim.node, description, out));
        if let Some(record) = self.roster.find_mut(claim.node) {
            let before = record.claim.state;
            record.claim = claim;
            self.on_claim_changed(now, before, &claim, out);
            self.broadcasts.add(claim.node, is_new);
        }
    }

    /// Starts or ends a suspicion, and reports the change from state `before`.
    fn on_claim_changed(
        &mut self,
        now: Instant,
        before: Liveness,
        claim: &Claim,
        out: &mut Vec<Output>,
    ) {
        match claim.suspected_by {
            Some(by) => {
                let suspicion = Suspicion::new(&self.config, self.members_count(), now, by);
                self.suspicions.insert(claim.node, suspicion);
            }
            None => {
                self.suspicions.remove(&claim.node);
            }
        }
        if before != claim.state {
            out.push(match claim.state {
                Liveness::Alive => Output::Up(claim.node),
                Liveness::Suspect => Output::Suspect(claim.node),
                Liveness::Down => Output::Down(claim.node),
                Liveness::Left => Output::Left(claim.node),
            });
        }
    }

    /// Handles a claim about this node itself. A wrong one is refuted by the news that follows.
    fn hear_of_own(&mut self, now: Instant, claim: &Claim, out: &mut Vec<Output>) {
        let own = self.own.node();
        match self.own.hear(claim) {
            Rebuttal::Unneeded => {}
            Rebuttal::Refuted => self.broadcasts.add(own, true),
            // Another member has missed this node's acks, which may well be this node's fault.
            Rebuttal::Doubted => {
                self.health.worsen(1);
                self.broadcasts.add(own, false);
                if claim.state == Liveness::Down {
                    // Others believed this node down, so it was cut off. Its list is outdated, and
                    // it may wrongly believe others down: compare lists soon.
                    self.timers.push_pull =
                        self.timers.push_pull.min(now + self.config.probe_timeout);
                }
            }
            Rebuttal::Cloned { boot_nonce } => {
                self.broadcasts.add(own, true);
                out.push(Output::Cloned { boot_nonce });
            }
        }
    }

    /// Handles a claim about a member that is not in the list. The member is added once its
    /// description is here.
    fn hear_of_unknown(
        &mut self,
        now: Instant,
        received: ReceivedClaim,
        source: ClaimSource,
        out: &mut Vec<Output>,
    ) {
        // A forgotten member that speaks for itself is accepted even without a higher incarnation.
        // It may never have heard that it was believed down, and so had no reason to raise it.
        if source == ClaimSource::Direct && received.claim.state == Liveness::Alive {
            self.roster.unforget(received.claim.node);
        }
        if self.roster.is_about_forgotten(&received.claim) {
            return;
        }
        match self.description(&received) {
            Some(description) => self.add(now, received.claim, description, out),
            None => self.wanted.add(now, received.claim.node, self.config.probe_timeout),
        }
    }

    /// Adds a new member.
    pub(super) fn add(
        &mut self,
        now: Instant,
        claim: Claim,
        description: Description,
        out: &mut Vec<Output>,
    ) {
        if !self.roster.insert(claim, description) {
            self.dropped.members += 1;
            return;
        }
        self.wanted.remove(claim.node);
        self.probes.join(&mut self.rng, claim.node);
        out.push(Output::Changed(claim.node));
        // A member that is not in the list counts as down, so `Up` is reported.
        self.on_claim_changed(now, Liveness::Down, &claim, out);
        self.broadcasts.add(claim.node, true);
    }

    /// Finds the description that a claim names: the known one if the digest is equal (also after a
    /// restart of the member), else the received one if it is valid.
    fn description(&mut self, received: &ReceivedClaim) -> Option<Description> {
        let claim = &received.claim;
        if let Some(record) = self.roster.find(claim.node)
            && record.description.digest() == claim.version.digest
        {
            let mut member = record.member.clone();
            member.boot_nonce = claim.version.boot_nonce;
            return Some(Description { member, bytes: record.description.clone() });
        }
        match Description::decode(claim.node, claim.version, received.description.as_ref()?) {
            Ok(description) => Some(description),
            Err(why) => {
                self.count_malformed(why);
                None
            }
        }
    }

    /// Stores a description of a known member. Returns whether it differs from the old one.
    fn take_description(
        &mut self,
        node: NodeId,
        description: Description,
        out: &mut Vec<Output>,
    ) -> bool {
        self.wanted.remove(node);
        let is_new = self.roster.find_mut(node).is_some_and(|record| record.take(description));
        if is_new {
            out.push(Output::Changed(node));
        }
        is_new
    }

    /// Counts another member's suspicion of a suspect, which shortens the timeout (Lifeguard
    /// §IV-B). The first few confirmations are passed on, so that the timeout shortens everywhere.
    fn confirm(&mut self, node: NodeId, by: NodeId) {
        if let Some(suspicion) = self.suspicions.get_mut(&node)
            && suspicion.confirm(by)
            && let Some(record) = self.roster.find_mut(node)
        {
            record.claim.suspected_by = Some(by);
            self.broadcasts.add(node, false);
        }
    }

    /// Suspects a member that did not respond to this node's probe.
    pub(super) fn suspect(&mut self, now: Instant, node: NodeId, out: &mut Vec<Output>) {
        if let Some(record) = self.roster.find(node).filter(|record| record.claim.state.is_live()) {
            let claim = Claim::suspect(node, record.claim.version, self.own.node());
            self.hear(now, claim.into(), ClaimSource::Rumour, out);
        }
    }

    /// Marks suspects as down that did not refute in time.
    pub(super) fn expire_suspicions(&mut self, now: Instant, out: &mut Vec<Output>) {
        let expired = self.suspicions.iter().filter(|(_, suspicion)| suspicion.deadline() <= now);
        let expired: Vec<_> = expired.map(|(node, _)| *node).collect();
        for node in expired {
            if let Some(record) = self.roster.find(node) {
                let claim = Claim::new(node, Liveness::Down, record.claim.version);
                self.believe(now, claim, None, out);
            }
        }
    }

    /// Removes a member that is in no layout any more.
    pub(super) fn forget(&mut self, node: NodeId, out: &mut Vec<Output>) {
        if self.roster.forget(node) {
            self.broadcasts.remove(node);
            self.probes.forget(node);
            self.wanted.remove(node);
            out.push(Output::Forgotten(node));
        }
    }
}
