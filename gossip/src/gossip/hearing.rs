//! Applies received claims to the member list.
//!
//! Shape: every received claim about a member goes through `hear`, in any kind of message.
//! Source: SWIM §4.2.
//! Invariants: a claim changes the list only if it wins over the believed one; a member is reported
//! up only together with its current description. "Down" in another member's whole list leads to a
//! probe, not to a verdict, because after a partition each side believes the other one down.

use shoal_protocol::id::NodeId;
use shoal_protocol::time::Instant;

use super::Gossip;
use crate::claim::Claim;
use crate::member::Liveness;
use crate::message::{Body, Description, Told};
use crate::output::Output;
use crate::own::Echo;
use crate::suspicion::Suspicion;

/// How a claim reached this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Way {
    /// The member itself said it.
    Direct,
    /// Another member passed it on as news.
    Rumour,
    /// It was part of another member's whole list.
    PushPull,
}

impl From<Claim> for Told {
    fn from(claim: Claim) -> Self {
        Self { claim, description: None }
    }
}

impl Gossip {
    /// Applies one claim: believes it if it wins, fetches the member's description if it is
    /// missing, and notes whether the member must be told what is believed of it.
    pub(super) fn hear(&mut self, now: Instant, told: Told, way: Way, out: &mut Vec<Output>) {
        let claim = told.claim;
        if claim.node == self.own.node() {
            return self.hear_of_own(now, &claim, out);
        }
        let Some(record) = self.roster.find(claim.node) else {
            return self.hear_of_unknown(now, told, way, out);
        };

        let believed = record.claim;
        let is_described = record.describes(claim.version);
        let description = if is_described { None } else { self.description(&told) };
        let lacks = !is_described && description.is_none();

        if claim.overrides(&believed) {
            let rises = claim.state.is_live() && !believed.state.is_live();
            if way == Way::PushPull && claim.state == Liveness::Down && believed.state.is_live() {
                self.probes.hurry(claim.node);
            // A member is reported up only with its description. Until that arrives, the old claim
            // stays.
            } else if !(lacks && rises) {
                self.believe(now, claim, description, out);
            }
        } else if claim.version == believed.version {
            if let Some(description) = description {
                self.take_description(claim.node, description, out);
            }
            if let Some(by) = claim.suspected_by {
                self.confirm(claim.node, by);
            }
        }

        let is_current = claim.overrides(&believed) || claim.version == believed.version;
        if lacks && is_current && claim.state.is_live() {
            self.wanted.add(now, claim.node, self.config.probe_timeout);
        }

        let is_stale = !claim.overrides(&believed) && believed.state == Liveness::Down;
        if is_stale && way == Way::PushPull && claim.state.is_live() {
            // The member may be alive on the other side of a partition that has ended. The ping
            // first tells it that it is believed down here, so that it can refute.
            let sequence = self.probes.next_sequence();
            self.send(claim.node, &Body::Ping { sequence }, out);
        }

        if way == Way::Direct
            && let Some(record) = self.roster.find_mut(claim.node)
        {
            record.is_outdated = record.claim.version != claim.version;
        }
    }

    /// Replaces the believed claim by a winning one.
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
            self.settle(now, before, &claim, out);
            self.broadcasts.add(claim.node, is_new);
        }
    }

    /// Starts or ends a suspicion, and reports the change from state `before`.
    fn settle(&mut self, now: Instant, before: Liveness, claim: &Claim, out: &mut Vec<Output>) {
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
            Echo::Known => {}
            Echo::Refuted => self.broadcasts.add(own, true),
            Echo::Doubted => {
                self.health.worsen(1);
                self.broadcasts.add(own, false);
                if claim.state == Liveness::Down {
                    // Others believed this node down, so it was cut off. Its list is outdated, and
                    // it may wrongly believe others down: compare lists soon.
                    self.timers.push_pull =
                        self.timers.push_pull.min(now + self.config.probe_timeout);
                }
            }
            Echo::Cloned { boot_nonce } => {
                self.broadcasts.add(own, true);
                out.push(Output::Cloned { boot_nonce });
            }
        }
    }

    /// Handles a claim about a member that is not in the list. The member is added once its
    /// description is here.
    fn hear_of_unknown(&mut self, now: Instant, told: Told, way: Way, out: &mut Vec<Output>) {
        // A member that was wrongly believed down may never have heard of that, and so has nothing
        // to refute.
        if way == Way::Direct && told.claim.state == Liveness::Alive {
            self.roster.recall(told.claim.node);
        }
        if self.roster.is_echo(&told.claim) {
            return;
        }
        match self.description(&told) {
            Some(description) => self.add(now, told.claim, description, out),
            None => self.wanted.add(now, told.claim.node, self.config.probe_timeout),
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
        self.settle(now, Liveness::Down, &claim, out);
        self.broadcasts.add(claim.node, true);
    }

    /// Finds the description that a claim names: the known one if the digest is equal (also after a
    /// restart of the member), else the received one if it is valid.
    fn description(&mut self, told: &Told) -> Option<Description> {
        let claim = &told.claim;
        if let Some(record) = self.roster.find(claim.node)
            && record.description.digest() == claim.version.digest
        {
            let mut member = record.member.clone();
            member.boot_nonce = claim.version.boot_nonce;
            return Some(Description { member, bytes: record.description.clone() });
        }
        match Description::decode(claim.node, claim.version, told.description.as_ref()?) {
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

    /// Counts another member's suspicion of a suspect. The first few confirmations are passed on.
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
            self.hear(now, claim.into(), Way::Rumour, out);
        }
    }

    /// Marks suspects as down that did not refute in time.
    pub(super) fn end_suspicions(&mut self, now: Instant, out: &mut Vec<Output>) {
        let over = self.suspicions.iter().filter(|(_, suspicion)| suspicion.deadline() <= now);
        let over: Vec<_> = over.map(|(node, _)| *node).collect();
        for node in over {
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
