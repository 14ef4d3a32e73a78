//! Two processes of one node that run on copies of one data directory.
//!
//! The second process looks like a restart of the first, because both list the same earlier processes. So if
//! a node is connected to one process and gets a claim from the other, it first asks the connected one
//! whether it still runs. If that one answers, the claim is refused. The refused process continues as a new
//! incarnation, and repeats its claim until it is alone.
//! Source: docs/design/membership.md#two-processes-of-one-node. If no member can reach the older process, the
//! clash is not detected (docs/decisions/0016).
//! Invariants: only a process with confirmed leases can stop another one; a process that does not answer
//! within a second counts as ended.

use std::collections::BTreeMap;
use std::time::Duration;

use shoal_protocol::id::{Lsn, NodeId, RequestId};
use shoal_protocol::member::StoreLease;
use shoal_protocol::peer::{NodeRequest, PeerRequest, PeerResponse, Refusal};
use shoal_protocol::time::{Instant, Now};

use crate::node::calls::Owner;
use crate::node::{Effect, LinkId, Node};

/// The request of a process to mint under these leases.
#[derive(Debug)]
pub(in crate::node) struct Claim {
    pub(in crate::node) link: LinkId,
    pub(in crate::node) request: RequestId,
    pub(in crate::node) from: NodeId,
    pub(in crate::node) stores: Vec<StoreLease>,
    pub(in crate::node) boot_nonce: u64,
    /// The processes that used its data directory before.
    pub(in crate::node) earlier: Vec<u64>,
    /// The last synced lsn of each of its stores, in the order of the cells.
    pub(in crate::node) held: Vec<Lsn>,
}

impl Claim {
    pub(super) const fn refuse(&self, why: Refusal) -> Effect {
        Effect::AnswerPeer { link: self.link, request: self.request, response: PeerResponse::Refused(why) }
    }
}

/// Claims that wait for the answer of another process of the same node.
#[derive(Debug, Default)]
pub(in crate::node) struct Rivals {
    disputed: BTreeMap<RequestId, (Claim, Instant)>,
    has_own: bool,
}

impl Rivals {
    /// Ends the wait for a process, because the connection to it is lost.
    pub(in crate::node) fn lose(&mut self, node: NodeId) {
        self.disputed.values_mut().filter(|(claim, _)| claim.from == node).for_each(|(_, until)| *until = Instant(0));
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.disputed.values().map(|(_, until)| *until).min()
    }

    /// Notes that no other process of this node is running.
    pub(super) const fn forget_own(&mut self) {
        self.has_own = false;
    }
}

impl Node {
    /// Returns the claim if no other process of its node is connected. Otherwise asks that process first.
    pub(super) fn ask_rival(&mut self, now: Now, claim: Claim, out: &mut Vec<Effect>) -> Option<Claim> {
        if self.cluster.peers.linked.get(&claim.from).is_none_or(|process| *process == claim.boot_nonce) {
            return Some(claim);
        }
        let id = self.routing.calls.fresh(Owner::Rivals);
        // Without stores, this only asks whether the process still runs.
        let ask = PeerRequest::Node(NodeRequest::ConfirmLeases {
            stores: Vec::new(),
            boot_nonce: self.config.boot_nonce,
            earlier: Vec::new(),
            held: Vec::new(),
        });
        out.push(self.call(claim.from, id, GONE_AFTER, ask));
        self.leases.rivals.disputed.insert(id, (claim, now.instant + GONE_AFTER));
        None
    }

    /// Answers another node that asks whether this process still runs.
    pub(super) fn answer_rival(&self, claim: &Claim) -> Effect {
        if !self.leases.is_proven() || self.cluster.system.is_superseded() {
            return claim.refuse(Refusal::NotSynced);
        }
        let response = PeerResponse::Leases { seen: Vec::new() };
        Effect::AnswerPeer { link: claim.link, request: claim.request, response }
    }

    /// Handles the answer to a question of `ask_rival`.
    pub(in crate::node) fn rival_answered(
        &mut self,
        from: NodeId,
        (id, response): (RequestId, &PeerResponse),
        out: &mut Vec<Effect>,
    ) {
        let disputed = &mut self.leases.rivals.disputed;
        if disputed.get(&id).is_none_or(|(claim, _)| claim.from != from) {
            return;
        }
        let Some((claim, _)) = disputed.remove(&id) else { return };
        if matches!(response, PeerResponse::Leases { .. }) {
            out.push(claim.refuse(Refusal::Taken));
        } else {
            self.note_leases(claim, out);
        }
    }

    /// Accepts the claims for which the other process did not answer in time.
    pub(super) fn forget_rivals(&mut self, now: Now, out: &mut Vec<Effect>) {
        let disputed = &mut self.leases.rivals.disputed;
        let gone: Vec<_> = disputed.extract_if(.., |_, (_, until)| *until <= now.instant).collect();
        gone.into_iter().for_each(|(_, (claim, _))| self.note_leases(claim, out));
    }

    /// Handles the news that another process of this node is running. These stores will lack the writes that
    /// it takes from now on, so they get new incarnations.
    pub(super) fn found_rival(&mut self, witness: NodeId, out: &mut Vec<Effect>) {
        if !std::mem::replace(&mut self.leases.rivals.has_own, true) {
            tracing::error!(%witness, "another process runs as this node: this one serves nothing until that one has ended");
            self.has_double = true;
            let cells: Vec<_> = self.cells.iter().map(|(cell, _)| cell).collect();
            self.begin_incarnations(cells, out);
        }
    }
}

/// How long a process may take to answer before it counts as ended. Guess: shorter than the claimant waits
/// for its own answer.
const GONE_AFTER: Duration = Duration::from_secs(1);
