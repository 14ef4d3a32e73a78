//! Duplicate nodes: of two processes of one node, the one that the other nodes already work with
//! stays.
//!
//! Shape: a node that is connected to one process refuses another process of the same node, as long
//! as the first one responds and its data was confirmed. The refused process serves no requests,
//! forms no cluster and connects to no node until `REFUSED_FOR` has passed without a refusal. So a
//! second copy of a deployment, with empty or with copied disks, does not change the first one.
//! (`copied_directories` covers those that get past this check and then claim the same store.)
//! Source: docs/design/membership.md#two-processes-of-one-node.
//! Invariants: a confirmed process that is linked to a majority (`is_majority`) ignores refusals.
//! After a node has confirmed one process, it accepts another one only if the first has given that
//! confirmation up or cannot be asked.

use std::time::Duration;

use shoal_protocol::error::RequestError;
use shoal_protocol::id::NodeId;
use shoal_protocol::member::Member;
use shoal_protocol::peer::PeerResponse;
use shoal_protocol::sorted::SortedMap;
use shoal_protocol::time::Instant;

use super::confirmation::is_majority;
use super::{CheckPurpose, CheckResponse, DirectoryCheck, DirectoryView, Effect, GONE_AFTER};

/// The checks of processes that share a node's id.
#[derive(Debug, Default)]
pub(super) struct DuplicateConnections {
    /// Connected processes that were asked whether they still run, by node.
    in_flight: SortedMap<NodeId, Probe>,
    /// The process of each node that last asked for a confirmation, and when.
    claimants: SortedMap<NodeId, (u64, Instant)>,
    /// Until this time, this process assumes that another process of its node is running.
    refused_until: Option<Instant>,
    /// Whether another process was seen to run under this node's id.
    pub(super) has_own: bool,
    /// Whether another store has taken the place of this node's store before.
    was_superseded: bool,
}

/// The request that asks a connected process whether it still runs.
#[derive(Debug)]
struct Probe {
    process: u64,
    number: u64,
    at: Instant,
    /// Whether the process stays; `None` before it has responded.
    stays: Option<bool>,
}

impl DuplicateConnections {
    /// Returns whether this process must wait until another one of its node has ended.
    pub(super) fn is_refused(&self, now: Instant) -> bool {
        self.refused_until.is_some_and(|until| now < until)
    }

    /// Returns whether this process has ever heard of another one of its node.
    pub(super) const fn was_seen(&self) -> bool {
        self.has_own || self.refused_until.is_some()
    }

    /// Notes that a process asks for a confirmation. If it has given way to another process before,
    /// that response no longer counts.
    pub(super) fn note_claim(&mut self, now: Instant, node: NodeId, process: u64) {
        self.claimants.insert(node, (process, now));
        if self
            .in_flight
            .get(&node)
            .is_some_and(|probe| probe.process == process && probe.stays != Some(true))
        {
            self.in_flight.remove(&node);
        }
    }

    /// Returns whether another process of the node has asked for a confirmation a moment ago.
    fn has_other_claimant(&self, now: Instant, node: NodeId, process: u64) -> bool {
        self.claimants
            .get(&node)
            .is_some_and(|(other, at)| *other != process && now < *at + GONE_AFTER)
    }
}

impl<T: Copy> DirectoryCheck<T> {
    /// Checks whether a process may connect to this node.
    ///
    /// # Errors
    /// `DuplicateNode`: another process of its node is connected and stays. `NotServing`:
    /// this is not known yet, and the process can try again.
    pub(crate) fn accept_process(
        &mut self,
        now: Instant,
        view: &DirectoryView<'_>,
        member: &Member,
        out: &mut Vec<Effect<T>>,
    ) -> Result<(), RequestError> {
        let Member { node, boot_nonce: process, .. } = *member;
        if self.waits_for_duplicate(now) {
            return Err(not_yet("another process runs as this node; waiting for it to end"));
        }
        let linked = match view.linked.get(&node).copied() {
            // Another process has just made a claim, but cannot be asked until this node has
            // connected to it.
            None if self.duplicate_connections.has_other_claimant(now, node, process) => {
                return Err(not_yet(PROBING));
            }
            Some(linked) if linked != process => linked,
            Some(_) | None => return Ok(()),
        };

        let known =
            self.duplicate_connections.in_flight.get(&node).filter(|probe| probe.process == linked);
        match known {
            // The connected process has given way, or has not responded in time.
            Some(Probe { stays: Some(false), at, .. }) if now < *at + PROBE_AGAIN_AFTER => {
                self.duplicate_connections.claimants.remove(&node);
                Ok(())
            }
            Some(Probe { stays: None, at, .. }) if *at + GONE_AFTER <= now => Ok(()),
            // It still runs, and keeps its place.
            Some(Probe { stays: Some(true), at, .. }) if now < *at + PROBE_AGAIN_AFTER => {
                Err(RequestError::DuplicateNode { name: member.name.clone() })
            }
            // Its response is still awaited.
            Some(Probe { stays: None, .. }) => Err(not_yet(PROBING)),
            // It was not asked yet, or its response is too old.
            Some(Probe { stays: Some(_), .. }) | None => {
                // If another process uses the address by now, this request ends the connection at
                // once.
                let number = self.probe_process(CheckPurpose::DuplicateConnection, node, out);
                self.duplicate_connections
                    .in_flight
                    .insert(node, Probe { process: linked, number, at: now, stays: None });
                Err(not_yet(PROBING))
            }
        }
    }

    /// Handles the response to a request of `accept_process`.
    pub(super) fn on_connection_probe_response(&mut self, received: CheckResponse<'_>) {
        let CheckResponse { from, number, response } = received;
        let probe = self
            .duplicate_connections
            .in_flight
            .get_mut(&from)
            .filter(|probe| probe.number == number);
        if let Some(probe) = probe {
            probe.stays = Some(matches!(response, PeerResponse::Process { .. }));
        }
    }

    /// Handles the refusal of another node, which is connected to another process of this node.
    pub(super) fn refused_as_duplicate(&mut self, now: Instant, view: &DirectoryView<'_>) {
        // A confirmed process that a majority is connected to is the one that stays.
        if self.is_confirmed() {
            let is_linked = |node: NodeId| node == view.me || view.linked.contains_key(&node);
            if view.layout.is_none_or(|layout| is_majority(layout, view.me, is_linked)) {
                return;
            }
            // The other process has taken this one's place while the network was split, and has
            // acknowledged writes since.
            self.is_confirmed = false;
            self.confirmation = None;
        }
        if !self.duplicate_connections.is_refused(now) {
            let name = view.name;
            tracing::error!(
                name,
                "another process runs as this node; refusing requests until it ends: stop one of the two"
            );
        }
        self.duplicate_connections.refused_until = Some(now + REFUSED_FOR);
    }

    /// Gives up this node's store if the cluster metadata says that its data no longer counts.
    pub(super) fn check_own_store(&mut self, view: &DirectoryView<'_>, out: &mut Vec<Effect<T>>) {
        if view.is_renewing {
            return;
        }
        if view.metadata.state().is_given_up(view.me) {
            // Other nodes have taken this node's place since, so it must not continue from its old
            // data.
            tracing::error!(
                "an operator has accepted the loss of this node's data; rejoining as a new node"
            );
            out.push(Effect::Renew);
        } else if view.metadata.is_superseded() {
            self.found_superseded(view, out);
        }
    }

    /// Handles the news that another store has taken this node's place. It belongs to a second
    /// process, or this directory was restored from an older copy. The store here may lack writes
    /// that the other one has acknowledged, so it gets a new incarnation. If it happens again, this
    /// process stops serving, because two processes would replace each other for ever.
    fn found_superseded(&mut self, view: &DirectoryView<'_>, out: &mut Vec<Effect<T>>) {
        // While the layout still names this store, the other one has not voted. So this one has all
        // votes of the node, unless the witnesses find it outdated.
        let own = view.store.leases().incarnation;
        let named = view.layout.and_then(|layout| layout.stores().get(&view.me));
        if !self.is_confirmed && named.is_some_and(|store| store.incarnation == own) {
            return;
        }

        if !std::mem::replace(&mut self.duplicate_connections.was_superseded, true) {
            tracing::error!(
                "another data directory was used under this node's id; resyncing from other replicas: check \
                 that only one process runs as this node"
            );
            out.push(if self.is_confirmed { Effect::RenewIntact } else { Effect::Renew });
        } else if !std::mem::replace(&mut self.duplicate_connections.has_own, true) {
            tracing::error!(
                "another process runs as this node; refusing requests: stop the other process, then restart this one"
            );
        }
    }
}

fn not_yet(reason: &str) -> RequestError {
    RequestError::NotServing { reason: reason.into() }
}

const PROBING: &str =
    "another process with the same node id is connected; checking whether it still runs";
/// How long the response to a probe counts. Guess: a few connection attempts of the other process.
/// With less, it could expire before the next attempt uses it; with more, a process that has ended
/// would keep its successor out for longer.
const PROBE_AGAIN_AFTER: Duration = Duration::from_secs(5);
/// How long a refusal counts: longer than a process waits between two attempts to link.
const REFUSED_FOR: Duration = Duration::from_secs(5);
