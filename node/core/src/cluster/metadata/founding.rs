//! Votes for a first layout: they decide, once, which nodes form the cluster.
//!
//! A proposal is *formed* when all its members have voted for it. If each store had a single vote,
//! two competing proposals could split the votes, and neither would ever be formed. So proposals
//! belong to *rounds*:
//!
//! - A store votes at most once in a round, and never in an earlier round than before.
//! - A proposal is *dead* when one of its members has voted in the same or a later round, but not
//!   for it. That member never will.
//! - A store votes again only when every proposal that it has voted for is dead.
//!
//! Why two proposals cannot both be formed: they would share a member, because both contain the
//! common seed. In the same round, that member voted for only one. Otherwise it voted in the later
//! round only after the earlier proposal was dead, and a dead proposal is never formed.
//!
//! Source: docs/design/layouts.md#formation.
//!
//! Invariants: the join is a union. A proposal that is formed or dead stays so, and is never both.

use std::collections::BTreeMap;

use shoal_protocol::id::{Actor, NodeId};
use shoal_protocol::layout::{Layout, StoreMark};

use super::keys::ClusterKeys;
use crate::rules::Rule;

/// Identifies a proposal: the first 64 bits of blake3 over its canonical bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ProposalId(pub(super) u64);

/// A proposed first layout with the keys of the new cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Proposal {
    /// Number of the attempt, from 0.
    pub(super) round: u32,
    /// The members, with the incarnations that may vote.
    pub(super) layout: Layout,
    /// The cluster's keys if this proposal is formed.
    pub(super) keys: ClusterKeys,
}

/// All known proposals and votes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Founding {
    pub(super) proposals: BTreeMap<ProposalId, Proposal>,
    /// Store incarnation -> round -> the proposal it voted for.
    pub(super) votes: BTreeMap<Actor, BTreeMap<u32, ProposalId>>,
}

impl Founding {
    pub(super) fn join(&mut self, other: &Self) {
        for (id, proposal) in &other.proposals {
            self.proposals.entry(*id).or_insert_with(|| proposal.clone());
        }
        for (store, rounds) in &other.votes {
            let mine = self.votes.entry(*store).or_default();
            for (round, vote) in rounds {
                // A store votes only once in a round. Taking the smaller id keeps the join
                // commutative even if two votes arrive.
                mine.entry(*round)
                    .and_modify(|known| *known = (*known).min(*vote))
                    .or_insert(*vote);
            }
        }
    }

    /// Returns the proposal that formed the cluster.
    pub(super) fn formed(&self) -> Option<&Proposal> {
        // No vote may be missing, unless a test lets a majority suffice.
        let may_miss = |proposal: &Proposal| match Rule::AllVote.is_broken() {
            true => (proposal.layout.members().len() - 1) / 2,
            false => 0,
        };
        let is_formed = |id, proposal| self.missing_votes(id, proposal).len() <= may_miss(proposal);
        self.proposals
            .iter()
            .find(|(id, proposal)| is_formed(**id, proposal))
            .map(|(_, proposal)| proposal)
    }

    /// Returns the members whose vote for this proposal is not known.
    pub(super) fn missing_votes(&self, id: ProposalId, proposal: &Proposal) -> Vec<NodeId> {
        let voted = |store: &Actor| {
            self.votes.get(store).and_then(|rounds| rounds.get(&proposal.round)) == Some(&id)
        };
        let stores = proposal.layout.stores().iter();
        stores.filter(|(_, store)| !voted(&store.incarnation)).map(|(&node, _)| node).collect()
    }

    /// Returns whether the proposal can never be formed. Returns false for an unknown proposal.
    pub(super) fn is_dead(&self, id: ProposalId) -> bool {
        let Some(proposal) = self.proposals.get(&id) else { return false };
        for store in proposal.layout.stores().values() {
            let Some(rounds) = self.votes.get(&store.incarnation) else { continue };
            let has_reached_round = rounds.range(proposal.round..).next().is_some();
            if has_reached_round && rounds.get(&proposal.round) != Some(&id) {
                return true;
            }
        }
        false
    }

    /// Returns the proposal for which the store of `node` must vote now, with its round. `None` if
    /// there is no proposal to vote for, or the last vote still binds the store.
    pub(super) fn votable(&self, node: NodeId, store: Actor) -> Option<(u32, ProposalId)> {
        let cast = self.votes.get(&store);
        let is_bound = cast.is_some_and(|rounds| rounds.values().any(|&vote| !self.is_dead(vote)));
        let last = cast.and_then(|rounds| rounds.keys().next_back());
        if is_bound || self.formed().is_some() {
            return None;
        }
        let names_me = |p: &Proposal| p.layout.names(node, StoreMark::first(store));
        self.proposals
            .iter()
            .filter(|(id, p)| {
                names_me(p) && last.is_none_or(|&last| p.round > last) && !self.is_dead(**id)
            })
            // Prefer the lowest round: then every member of a live proposal votes in its round or
            // makes it dead. Among competitors prefer the one with the smallest member, so that
            // most stores choose the same.
            .min_by_key(|(id, p)| (p.round, p.layout.stores().keys().next().copied(), **id))
            .map(|(&id, p)| (p.round, id))
    }

    /// Returns the round for a new proposal, or `None` while a known proposal can still be formed.
    pub(super) fn open_round(&self) -> Option<u32> {
        if self.proposals.keys().any(|&id| !self.is_dead(id)) {
            return None;
        }
        let next = self.proposals.values().map(|p| p.round.saturating_add(1)).max().unwrap_or(0);
        (next < ROUNDS_MAX).then_some(next)
    }
}

/// Most attempts to form a cluster. Guess: each failed attempt needs a new pair of competitors, and
/// competitors know each other afterwards. With fewer, an unlucky cluster could never form; more
/// would let the state grow larger.
pub(super) const ROUNDS_MAX: u32 = 64;

#[cfg(test)]
mod tests {
    use rand_chacha::ChaCha8Rng;
    use rand_core::SeedableRng;
    use shoal_protocol::layout::{Intent, NodeRole};

    use super::*;

    /// Adds a proposal with these nodes; each store has the number of its node.
    fn propose(founding: &mut Founding, round: u32, nodes: &[u64]) -> ProposalId {
        let intent =
            Intent::of(nodes.iter().map(|&n| (NodeId(n), NodeRole::active("z"))).collect());
        let layout = Layout::new(
            intent,
            nodes.iter().map(|&n| (NodeId(n), StoreMark::first(Actor(n)))).collect(),
        );
        let proposal = Proposal {
            round,
            layout,
            keys: ClusterKeys::draw(&mut ChaCha8Rng::from_seed([0; 32])),
        };
        let id = proposal.id();
        founding.proposals.insert(id, proposal);
        id
    }

    fn vote(founding: &mut Founding, store: u64, round: u32, id: ProposalId) {
        founding.votes.entry(Actor(store)).or_default().insert(round, id);
    }

    #[test]
    fn a_layout_is_formed_by_the_vote_of_its_last_member_and_ends_voting() {
        let mut founding = Founding::default();
        let id = propose(&mut founding, 0, &[1, 2]);
        vote(&mut founding, 1, 0, id);
        assert!(founding.formed().is_none());
        assert_eq!(founding.votable(NodeId(2), Actor(2)), Some((0, id)));
        vote(&mut founding, 2, 0, id);
        assert_eq!(founding.formed().map(Proposal::id), Some(id));
        propose(&mut founding, 1, &[3]);
        assert_eq!(founding.votable(NodeId(3), Actor(3)), None);
    }

    #[test]
    fn a_store_votes_only_for_proposals_that_name_it_and_once_per_round() {
        let mut founding = Founding::default();
        let id = propose(&mut founding, 0, &[1, 2]);
        assert_eq!(founding.votable(NodeId(1), Actor(9)), None);
        assert_eq!(founding.votable(NodeId(3), Actor(3)), None);
        vote(&mut founding, 2, 0, id);
        propose(&mut founding, 0, &[2, 3]);
        assert_eq!(founding.votable(NodeId(2), Actor(2)), None);
    }

    #[test]
    fn split_votes_kill_both_proposals_and_open_the_next_round() {
        let mut founding = Founding::default();
        let low = propose(&mut founding, 0, &[1, 2, 3]);
        let high = propose(&mut founding, 0, &[2, 3, 4]);
        vote(&mut founding, 1, 0, low);
        vote(&mut founding, 2, 0, low);
        vote(&mut founding, 4, 0, high);
        assert_eq!((founding.is_dead(low), founding.is_dead(high)), (false, true));
        assert_eq!((founding.open_round(), founding.votable(NodeId(2), Actor(2))), (None, None));
        vote(&mut founding, 3, 0, high);
        assert!(founding.is_dead(low));
        assert_eq!(founding.open_round(), Some(1));
        let next = propose(&mut founding, 1, &[1, 2, 3, 4]);
        assert_eq!(founding.open_round(), None);
        for node in 1..=4 {
            assert_eq!(founding.votable(NodeId(node), Actor(node)), Some((1, next)));
        }
    }

    #[test]
    fn a_vote_in_a_later_round_makes_the_skipped_proposal_dead() {
        let mut founding = Founding::default();
        let passed = propose(&mut founding, 0, &[1, 2]);
        let later = propose(&mut founding, 1, &[2, 3]);
        vote(&mut founding, 2, 1, later);
        assert!(founding.is_dead(passed));
        assert_eq!(founding.votable(NodeId(2), Actor(2)), None);
    }
}
