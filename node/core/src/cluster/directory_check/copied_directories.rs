//! Duplicate nodes: two processes of one node that run on copies of one data directory.
//!
//! The second process looks like a restart of the first, because both list the same earlier
//! processes. So if a node is connected to one process and gets a claim from the other, it first
//! asks the connected one whether it still runs. If that one responds, the claim is refused. The
//! refused process continues as a new incarnation, and repeats its claim until it is alone.
//! Source: docs/design/membership.md#two-processes-of-one-node. If no member can reach the older
//! process, the clash is not detected (docs/design/membership.md#what-the-check-misses).
//! Invariants: only a process with a confirmed directory can stop another one; a process that does
//! not respond within a second counts as ended.

use shoal_protocol::id::NodeId;
use shoal_protocol::member::EARLIER_MAX;
use shoal_protocol::peer::{PeerResponse, Refusal};
use shoal_protocol::sorted::SortedMap;
use shoal_protocol::time::Instant;

use super::{
    CheckPurpose, CheckResponse, Claim, DirectoryCheck, DirectoryView, Effect, GONE_AFTER,
};

/// Claims that wait for the response of another process of the same node.
#[derive(Debug)]
pub(super) struct DuplicateClaims<T> {
    /// The claims by the number of the request, each with the end of its wait.
    disputed: SortedMap<u64, (Claim<T>, Instant)>,
    /// Whether a witness has reported another running process of this node.
    has_own: bool,
}

impl<T> DuplicateClaims<T> {
    pub(super) const fn new() -> Self {
        Self { disputed: SortedMap::new(), has_own: false }
    }

    /// Ends the wait for a process, because the connection to it is lost.
    pub(super) fn lose(&mut self, node: NodeId) {
        for (_, until) in self.disputed.values_mut().filter(|(claim, _)| claim.from == node) {
            *until = Instant(0);
        }
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.disputed.values().map(|(_, until)| *until).min()
    }

    /// Notes that no other process of this node is running.
    pub(super) const fn clear_duplicate(&mut self) {
        self.has_own = false;
    }
}

impl<T: Copy> DirectoryCheck<T> {
    /// Responds to a node that asks for a confirmation of its data directory.
    pub(super) fn claimed(
        &mut self,
        now: Instant,
        view: &DirectoryView<'_>,
        claim: Claim<T>,
        out: &mut Vec<Effect<T>>,
    ) {
        if claim.earlier.len() > EARLIER_MAX {
            return out.push(claim.refuse(Refusal::Malformed));
        }
        if !view.store.is_serving() {
            return out.push(claim.refuse(Refusal::Storage));
        }

        // A claim without a store only asks whether this process still runs.
        if claim.store.is_none() {
            return out.push(self.respond_to_probe(view, &claim));
        }
        self.duplicate_connections.note_claim(now, claim.from, claim.boot_nonce);
        if let Some(claim) = self.probe_duplicate(now, view, claim, out) {
            self.witness.note_claim(claim, out);
        }
    }

    /// Returns the claim if no other process of its node is connected. Otherwise asks that process
    /// first.
    fn probe_duplicate(
        &mut self,
        now: Instant,
        view: &DirectoryView<'_>,
        claim: Claim<T>,
        out: &mut Vec<Effect<T>>,
    ) -> Option<Claim<T>> {
        if view.linked.get(&claim.from).is_none_or(|process| *process == claim.boot_nonce) {
            return Some(claim);
        }
        let number = self.probe_process(CheckPurpose::DuplicateClaim, claim.from, out);
        self.duplicate_claims.disputed.insert(number, (claim, now + GONE_AFTER));
        None
    }

    /// Responds to another node that asks whether this process still runs.
    fn respond_to_probe(&mut self, view: &DirectoryView<'_>, claim: &Claim<T>) -> Effect<T> {
        // Only a confirmed process whose store still counts may keep the other one out.
        if !self.is_confirmed() || view.metadata.is_superseded() {
            // That node will confirm the other process now, and one node must not count for both.
            self.forget_confirmation(claim.from);
            return claim.refuse(Refusal::NotSynced);
        }
        let response = PeerResponse::Process { boot_nonce: None };
        Effect::Respond { to: claim.tag, response }
    }

    /// Handles the response to a request of `probe_duplicate`.
    pub(super) fn on_claim_probe_response(
        &mut self,
        received: CheckResponse<'_>,
        out: &mut Vec<Effect<T>>,
    ) {
        let CheckResponse { from, number, response } = received;
        let disputed = &mut self.duplicate_claims.disputed;
        if disputed.get(&number).is_none_or(|(claim, _)| claim.from != from) {
            return;
        }
        let Some((claim, _)) = disputed.remove(&number) else { return };

        // The connected process stays if it is confirmed. Otherwise it has given way.
        if matches!(response, PeerResponse::Process { .. }) {
            out.push(claim.refuse(Refusal::Taken));
        } else {
            self.witness.note_claim(claim, out);
        }
    }

    /// Accepts the claims for which the other process did not respond in time.
    pub(super) fn expire_claim_probes(&mut self, now: Instant, out: &mut Vec<Effect<T>>) {
        let disputed = &mut self.duplicate_claims.disputed;
        let gone = disputed.take_if(|_, (_, until)| *until <= now);
        for (_, (claim, _)) in gone {
            self.witness.note_claim(claim, out);
        }
    }

    /// Handles the news that another process of this node is running. This store will lack the
    /// writes that it takes from now on, so it gets a new incarnation.
    pub(super) fn found_duplicate(&mut self, witness: NodeId, out: &mut Vec<Effect<T>>) {
        if !std::mem::replace(&mut self.duplicate_claims.has_own, true) {
            tracing::error!(
                %witness,
                "another process runs as this node; refusing requests until it ends: stop one of the two"
            );
            self.duplicate_connections.has_own = true;
            out.push(Effect::Renew);
        }
    }
}
