//! Formation of the cluster: when this store proposes a first layout, and when it votes for one.
//!
//! Later layouts can be joined, but the first one must be unique: two halves that each formed a
//! cluster could never be merged. `founding` has the rules of the vote. A store proposes only if
//!
//! - it knows no formed layout, and no proposal that may still be formed;
//! - `expect` members, itself included, are reachable, and their states show no layout;
//! - every configured seed is one of them, so that competing proposals share a member;
//! - its node has the smallest id that it has heard of, so that proposals rarely compete;
//! - for a cluster of one node, the operator has asked for that. A wiped node could otherwise found
//!   a second cluster.
//!
//! `advance` adds one proposal or vote to the state. The caller makes it durable before other nodes
//! see it.
//!
//! Source: docs/design/layouts.md#formation.
//!
//! Invariant: nothing here happens once a layout is formed.

use std::collections::BTreeMap;
use std::fmt;

use rand_chacha::ChaCha8Rng;
use shoal_protocol::id::{Actor, NodeId};
use shoal_protocol::layout::{Intent, Layout, NodeRole, StoreMark};

use super::founding::Proposal;
use super::keys::ClusterKeys;
use super::peers::MetadataPeers;
use super::state::MetadataState;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FormationConfig {
    /// Number of members, this node included, that must be reachable before a layout is proposed.
    pub expect: usize,
    /// Addresses of the seeds, as configured.
    pub seeds: Vec<String>,
    /// Whether to form a cluster of this node alone when `expect` is 1 and there are no seeds.
    /// Never a default.
    pub found_alone: bool,
}

/// Progress of forming the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FormationStatus {
    /// A layout is formed.
    Formed,
    /// A cluster of one node must be requested explicitly.
    FoundingNotRequested,
    /// Fewer members than expected are reachable and have sent their state.
    AwaitingMembers {
        /// Members so far, this node included.
        seen: usize,
        expect: usize,
    },
    /// These seeds have not confirmed yet that they have no layout.
    AwaitingSeeds(Vec<String>),
    /// A node with a smaller id must make the proposal.
    AwaitingProposal {
        /// The smallest known id.
        from: NodeId,
    },
    /// A first layout is proposed; these members have not voted for it yet.
    AwaitingVotes(Vec<NodeId>),
    /// All rounds were used.
    Exhausted,
}

impl fmt::Display for FormationStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Formed => f.write_str("the cluster is formed"),
            Self::FoundingNotRequested => {
                f.write_str("there are no seeds, and `found_alone` is not set: set one of them")
            }
            Self::AwaitingMembers { seen, expect } => write!(f, "{seen} of {expect} members found"),
            Self::AwaitingSeeds(seeds) => write!(f, "waiting for seeds {}", seeds.join(", ")),
            Self::AwaitingProposal { from } => {
                write!(f, "waiting for node {from} to propose a layout")
            }
            Self::AwaitingVotes(nodes) => {
                f.write_str("waiting for the votes of")?;
                nodes.iter().try_for_each(|node| write!(f, " {node}"))
            }
            Self::Exhausted => f.write_str("too many attempts to form the cluster have failed"),
        }
    }
}

/// This store's part in forming the cluster.
#[derive(Clone, Debug)]
pub(super) struct Formation {
    node: NodeId,
    role: NodeRole,
    store: Actor,
    config: FormationConfig,
    /// The nodes that responded at the configured seed addresses.
    seeds: BTreeMap<String, NodeId>,
}

impl Formation {
    pub(super) const fn new(
        node: NodeId,
        role: NodeRole,
        store: Actor,
        config: FormationConfig,
    ) -> Self {
        Self { node, role, store, config, seeds: BTreeMap::new() }
    }

    /// Continues under another incarnation of the store.
    pub(super) const fn set_incarnation(&mut self, store: Actor) {
        self.store = store;
    }

    /// Notes which node responded at a configured seed address.
    pub(super) fn seed_found(&mut self, seed: String, node: NodeId) {
        self.seeds.insert(seed, node);
    }

    /// Votes or proposes if it is time to. Returns whether `state` changed.
    pub(super) fn advance(
        &self,
        state: &mut MetadataState,
        peers: &MetadataPeers,
        rng: &mut ChaCha8Rng,
    ) -> bool {
        if let Some((round, id)) = state.founding.votable(self.node, self.store) {
            state.founding.votes.entry(self.store).or_default().insert(round, id);
            return true;
        }
        if state.founding.formed().is_some() {
            return false;
        }
        let (Some(round), Ok(())) = (state.founding.open_round(), self.may_propose(state, peers))
        else {
            return false;
        };
        let layout = self.first_layout(peers);
        let proposal = Proposal { round, layout, keys: ClusterKeys::draw(rng) };
        state.founding.proposals.insert(proposal.id(), proposal);
        true
    }

    /// Returns what forming the cluster waits for.
    pub(super) fn formation_status(
        &self,
        state: &MetadataState,
        peers: &MetadataPeers,
    ) -> FormationStatus {
        let founding = &state.founding;
        if founding.formed().is_some() {
            return FormationStatus::Formed;
        }
        if let Some((&id, proposal)) =
            founding.proposals.iter().find(|&(&id, _)| !founding.is_dead(id))
        {
            return FormationStatus::AwaitingVotes(founding.missing_votes(id, proposal));
        }
        match self.may_propose(state, peers) {
            Err(missing) => missing,
            Ok(()) => FormationStatus::Exhausted,
        }
    }

    /// Returns the members of a proposal: this node, and the reachable peers whose state was read.
    fn members<'a>(
        &'a self,
        peers: &'a MetadataPeers,
    ) -> impl Iterator<Item = (NodeId, NodeRole, Actor)> + 'a {
        let others = peers.by_id.iter().filter(|(_, peer)| peer.is_up && peer.has_responded);
        let others = others.map(|(&node, peer)| (node, peer.role.clone(), peer.incarnation));
        others.chain([(self.node, self.role.clone(), self.store)])
    }

    /// Checks the conditions for a proposal, and returns the first that is not met.
    fn may_propose(
        &self,
        state: &MetadataState,
        peers: &MetadataPeers,
    ) -> Result<(), FormationStatus> {
        let config = &self.config;
        if config.expect <= 1 && config.seeds.is_empty() && !config.found_alone {
            return Err(FormationStatus::FoundingNotRequested);
        }
        let members: Vec<NodeId> = self.members(peers).map(|(node, _, _)| node).collect();
        if members.len() < config.expect {
            return Err(FormationStatus::AwaitingMembers {
                seen: members.len(),
                expect: config.expect,
            });
        }
        let is_missing =
            |seed: &&String| self.seeds.get(*seed).is_none_or(|node| !members.contains(node));
        let missing: Vec<String> = config.seeds.iter().filter(is_missing).cloned().collect();
        if !missing.is_empty() {
            return Err(FormationStatus::AwaitingSeeds(missing));
        }
        let named = state.founding.proposals.values().flat_map(|p| p.layout.stores().keys());
        match peers.by_id.keys().chain(named).min() {
            Some(&from) if from < self.node => Err(FormationStatus::AwaitingProposal { from }),
            Some(_) | None => Ok(()),
        }
    }

    fn first_layout(&self, peers: &MetadataPeers) -> Layout {
        let mut nodes = BTreeMap::new();
        let mut stores = BTreeMap::new();
        for (node, role, store) in self.members(peers) {
            nodes.insert(node, role);
            stores.insert(node, StoreMark::first(store));
        }
        Layout::new(Intent::first(nodes), stores)
    }
}
