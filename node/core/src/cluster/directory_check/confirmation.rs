//! Asks other nodes to confirm this node's data directory, and counts their responses.
//!
//! Shape: the request is repeated until it has a response, and replaced when the incarnation
//! changes.

use std::collections::BTreeSet;
use std::time::Duration;

use shoal_protocol::id::{Actor, NodeId};
use shoal_protocol::layout::Layout;
use shoal_protocol::peer::{NodeRequest, PeerResponse, Refusal};
use shoal_protocol::sorted::SortedMap;
use shoal_protocol::time::Instant;

use super::{CheckPurpose, CheckResponse, DirectoryCheck, DirectoryView, Effect};
use crate::rules::Rule;

/// The request that checks this node's data directory.
#[derive(Debug)]
pub(super) struct Confirmation {
    store: Actor,
    confirmed_by: BTreeSet<NodeId>,
    in_flight: SortedMap<u64, NodeId>,
    /// When the nodes that have not responded are asked again.
    again_at: Instant,
    /// Whether enough nodes have confirmed the claim, so that it is not repeated.
    has_response: bool,
    /// Whether a node refused because another process of this node is running.
    is_taken: bool,
}

impl Confirmation {
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        (!self.has_response).then_some(self.again_at)
    }
}

impl<T: Copy> DirectoryCheck<T> {
    /// Asks all reachable nodes to confirm this node's store, except those that were asked about
    /// the same incarnation already. Only the layout's members count, but any node may know of a
    /// later state.
    pub(super) fn confirm(
        &mut self,
        now: Instant,
        view: &DirectoryView<'_>,
        out: &mut Vec<Effect<T>>,
    ) {
        if view.layout.is_none() {
            return;
        }
        let store = view.store.leases().incarnation;
        if view.is_renewing || !self.witness.is_listed {
            // When these writes are durable, the request is sent again.
            self.confirmation = None;
            return;
        }

        let me = view.me;

        // Confirmations count only for the incarnation that they were asked about.
        let confirmation =
            self.confirmation.take().filter(|confirmation| confirmation.store == store);
        let mut confirmation = confirmation.unwrap_or_else(|| Confirmation {
            store,
            confirmed_by: BTreeSet::from([me]),
            in_flight: SortedMap::new(),
            again_at: now,
            has_response: false,
            is_taken: false,
        });
        confirmation.again_at = now + RESPONSE_TIMEOUT;

        for &to in view.alive.iter().filter(|node| **node != me) {
            let is_requested = confirmation.confirmed_by.contains(&to)
                || confirmation.in_flight.values().any(|requested| *requested == to);
            if !is_requested {
                let number = self.next_number();
                let earlier = self.witness.notes.earlier.clone();
                let request = NodeRequest::ConfirmDirectory {
                    store: Some(store),
                    boot_nonce: self.boot_nonce,
                    earlier,
                };
                confirmation.in_flight.insert(number, to);
                out.push(Effect::Request {
                    to,
                    check: CheckPurpose::Confirmation,
                    number,
                    within: RESPONSE_TIMEOUT,
                    request,
                });
            }
        }

        self.confirmation = Some(confirmation);
        self.count_confirmations(now, view, out);
    }

    /// Asks the nodes again that have not responded in time.
    pub(super) fn tick(
        &mut self,
        now: Instant,
        view: &DirectoryView<'_>,
        out: &mut Vec<Effect<T>>,
    ) {
        if self.next_deadline().is_none_or(|at| at > now) {
            return;
        }
        self.expire_claim_probes(now, out);
        if self
            .confirmation
            .as_ref()
            .is_some_and(|confirmation| confirmation.is_taken && confirmation.again_at <= now)
        {
            return self.restart_confirmation(now, view, out);
        }
        self.count_confirmations(now, view, out);
        if let Some(confirmation) = &mut self.confirmation {
            confirmation.in_flight.clear();
        }
        self.confirm(now, view, out);
    }

    /// Asks all nodes again, including those that have responded.
    pub(super) fn restart_confirmation(
        &mut self,
        now: Instant,
        view: &DirectoryView<'_>,
        out: &mut Vec<Effect<T>>,
    ) {
        self.confirmation = None;
        self.confirm(now, view, out);
    }

    /// Stops counting the confirmation of a node, because it is disconnected or turns to another
    /// process.
    pub(super) fn forget_confirmation(&mut self, node: NodeId) {
        if let Some(confirmation) = &mut self.confirmation {
            confirmation.in_flight.retain(|_, to| *to != node);
            // The node may come back without its note.
            confirmation.confirmed_by.remove(&node);
        }
    }

    /// Handles the response to a claim.
    pub(super) fn on_confirmation_response(
        &mut self,
        now: Instant,
        view: &DirectoryView<'_>,
        received: CheckResponse<'_>,
        out: &mut Vec<Effect<T>>,
    ) {
        let CheckResponse { from, number, response } = received;
        let Some(confirmation) = &mut self.confirmation else { return };
        if confirmation.in_flight.get(&number) != Some(&from) {
            return;
        }
        if *response == PeerResponse::Refused(Refusal::Taken) {
            confirmation.is_taken = true;
            return self.found_duplicate(from, out);
        }

        // After any other refusal the node counts as asked, until the request is repeated.
        let PeerResponse::Process { boot_nonce: Some(noted) } = *response else { return };
        confirmation.in_flight.remove(&number);

        // The witness names the process that it has noted for this store.
        if noted == self.boot_nonce {
            confirmation.confirmed_by.insert(from);
            self.count_confirmations(now, view, out);
        } else {
            // Other nodes know a later state of this store: this directory is an outdated copy, or
            // another process runs on a copy of it.
            self.confirmation = None;
            tracing::error!(
                witness = %from,
                "this data directory is an older copy, and lacks acknowledged writes; \
                 resyncing from other replicas"
            );
            out.push(Effect::Renew);
        }
    }

    fn count_confirmations(
        &mut self,
        now: Instant,
        view: &DirectoryView<'_>,
        out: &mut Vec<Effect<T>>,
    ) {
        if self.waits_for_duplicate(now) {
            return;
        }
        let Some(layout) = view.layout else { return };
        let Some(confirmation) = &mut self.confirmation else { return };

        let confirmed =
            confirmation.confirmed_by.iter().filter(|node| layout.lists(**node)).count();
        // The one node that would object need not be among the first to respond. So the claim waits
        // for all nodes that were asked, and the first claim also for members that are not
        // connected yet. After `RESPONSE_TIMEOUT`, a majority is enough.
        let is_complete = self.is_confirmed || confirmed == layout.members().len();
        let has_timed_out = confirmation.again_at <= now;
        let is_heard = (confirmation.in_flight.is_empty() && is_complete) || has_timed_out;
        self.is_overdue |= !self.is_confirmed && has_timed_out;

        let has_majority =
            is_majority(layout, view.me, |node| confirmation.confirmed_by.contains(&node));
        if confirmation.has_response || confirmation.is_taken || !is_heard || !has_majority {
            return;
        }

        // The directory is confirmed.
        confirmation.has_response = true;
        self.is_overdue = false;
        if !std::mem::replace(&mut self.is_confirmed, true) {
            self.duplicate_claims.clear_duplicate();

            // Even a directory that is not an old copy may have been replaced by another store
            // since it last ran.
            if view.metadata.is_superseded() {
                return self.check_own_store(view, out);
            }
            out.push(Effect::Confirmed);
        }
    }
}

/// Returns whether the nodes that `agree` are enough to confirm a process of `claimant`: a majority
/// of its region, or of the cluster if the region is small. For each node only one of the two
/// counts, because a majority of its region and one of the cluster need not share a witness.
pub(super) fn is_majority(
    layout: &Layout,
    claimant: NodeId,
    agree: impl Fn(NodeId) -> bool,
) -> bool {
    let members = || layout.members().iter().copied();
    let is_near = |node: NodeId| layout.region_of(node) == layout.region_of(claimant);
    let near_count = members().filter(|node| is_near(*node)).count();
    let agreeing = members().filter(|node| agree(*node));
    if near_count < REGION_MEMBERS_MIN || Rule::RegionConfirmsAlone.is_broken() {
        return agreeing.count() >= layout.majority();
    }
    agreeing.filter(|node| is_near(*node) || Rule::OwnRegionConfirms.is_broken()).count()
        > near_count / 2
}

/// Fewest members with which a region confirms alone. A single member would have no witness, and of
/// two members neither could start without the other.
const REGION_MEMBERS_MIN: usize = 3;
/// Time for a confirmation, which takes one round trip and one sync.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use shoal_protocol::layout::{Intent, NodeRole};

    use super::*;

    #[test]
    fn a_region_of_three_confirms_alone_and_a_smaller_one_needs_the_cluster() {
        let role = |region: &str| NodeRole { region: region.into(), ..NodeRole::active("z") };
        let roles = ["eu", "eu", "eu", "us", "us", "ap"].map(role);
        let layout =
            Layout::new(Intent::first((1..=6).map(NodeId).zip(roles).collect()), BTreeMap::new());
        let confirm_first =
            |nodes: &[u64]| is_majority(&layout, NodeId(nodes[0]), |node| nodes.contains(&node.0));
        assert!(confirm_first(&[1, 2]) && !confirm_first(&[1, 4, 5, 6]));
        assert!(confirm_first(&[4, 1, 2, 6]) && !confirm_first(&[4, 5, 6]));
    }
}
