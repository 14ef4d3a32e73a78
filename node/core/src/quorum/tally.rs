//! Quorum counting: decides from the responses whether a quorum is reached, still possible, or impossible.
//!
//! Shape: each operation has one `Tally`. It lists, for each active layout, the replicas and how many of them
//! must respond. A response counts once in every layout that lists its sender. Source:
//! docs/design/layouts.md#quorum-numbers; etcd raft `quorum` for the three verdicts.
//! Invariant: a verdict other than `Pending` changes only if a lost node responds after all or gets a fallback, if a
//! response is revoked, or if a layout is added.

use shoal_protocol::error::saturating_u8;
use shoal_protocol::id::NodeId;
use shoal_storage::invariants::{Violation, ensure};
use smallvec::SmallVec;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum QuorumVerdict {
    /// Further responses will decide.
    Pending,
    /// Every layout has its quorum.
    Reached,
    /// Some layout cannot reach its quorum any more, because too many of its replicas are lost.
    Impossible,
}

/// The responses to one operation: which replicas can respond, which have responded, and which will not.
#[derive(Clone, Debug)]
pub(crate) struct Tally {
    layouts: Vec<(Nodes, u8)>,
    responded: Nodes,
    lost: Nodes,
}

/// A few different nodes, in any order.
type Nodes = SmallVec<[NodeId; 4]>;

impl Tally {
    /// Creates a tally from the replicas of each layout and the number of responses that it needs.
    pub(crate) fn new(layouts: Vec<(Nodes, u8)>) -> Self {
        Self { layouts, responded: Nodes::new(), lost: Nodes::new() }
    }

    /// Adds the quorums of further layouts.
    pub(crate) fn add_quorums(&mut self, layouts: Tally) {
        let new = layouts.layouts.into_iter().filter(|layout| !self.layouts.contains(layout));
        let new: Vec<_> = new.collect();
        self.layouts.extend(new);
    }

    /// Counts the replicas that satisfy `is_one` in each layout. Returns `(count, needed)` of the layout in which
    /// `count - needed` is lowest.
    pub(crate) fn reach(&self, is_one: impl Fn(&NodeId) -> bool) -> (u8, u8) {
        let count = |members: &Nodes| members.iter().filter(|node| is_one(node)).count();
        let reached = self.layouts.iter().map(|(members, needed)| (saturating_u8(count(members)), *needed));
        reached.min_by_key(|(found, needed)| i16::from(*found) - i16::from(*needed)).unwrap_or((0, u8::MAX))
    }

    /// Returns whether `node` is needed for a quorum, in addition to the nodes that satisfy `is_coming`.
    pub(crate) fn lacks(&self, node: NodeId, is_coming: impl Fn(&NodeId) -> bool) -> bool {
        self.layouts.iter().any(|(members, needed)| {
            members.contains(&node) && members.iter().filter(|member| is_coming(member)).count() < usize::from(*needed)
        })
    }

    /// Counts a response of `from`. A second response of the same node changes nothing.
    pub(crate) fn count_response(&mut self, from: NodeId) {
        if !self.responded.contains(&from) {
            self.responded.push(from);
        }
        self.await_again(from);
    }

    /// Notes that `from` will not respond, because it refused or its connection is lost.
    pub(crate) fn lose(&mut self, from: NodeId) {
        if !self.responded.contains(&from) && !self.lost.contains(&from) {
            self.lost.push(from);
        }
    }

    /// Notes that `from` can count again, because it is asked again, or a fallback in its place.
    pub(crate) fn await_again(&mut self, from: NodeId) {
        self.lost.retain(|node| *node != from);
    }

    /// Withdraws the response of `from`, which then counts as lost.
    pub(crate) fn revoke(&mut self, from: NodeId) {
        if let Some(at) = self.responded.iter().position(|node| *node == from) {
            self.lost.push(self.responded.swap_remove(at));
        }
    }

    /// Returns the number of responses in the layout that is furthest from its quorum.
    pub(crate) fn responses_count(&self) -> u8 {
        self.reach(|node| self.responded.contains(node)).0
    }

    /// Returns the number of responses needed in the layout that is furthest from its quorum.
    pub(crate) fn needed(&self) -> u8 {
        self.reach(|node| self.responded.contains(node)).1
    }

    pub(crate) fn verdict(&self) -> QuorumVerdict {
        let mut verdict = QuorumVerdict::Reached;
        for (members, needed) in &self.layouts {
            let among = |nodes: &Nodes| nodes.iter().filter(|node| members.contains(node)).count();
            if members.len() - among(&self.lost) < usize::from(*needed) {
                return QuorumVerdict::Impossible;
            } else if among(&self.responded) < usize::from(*needed) {
                verdict = QuorumVerdict::Pending;
            }
        }
        verdict
    }

    /// Returns the nodes whose responses count.
    pub(crate) fn counted(&self) -> &[NodeId] {
        &self.responded
    }

    /// Returns whether any two quorums of a layout have a replica in common.
    pub(crate) fn needs_majorities(&self) -> bool {
        self.layouts.iter().all(|(members, needed)| 2 * usize::from(*needed) > members.len())
    }

    pub(crate) fn check_invariants(&self) -> Result<(), Violation> {
        let are_distinct = |nodes: &[NodeId]| nodes.iter().enumerate().all(|(at, node)| !nodes[..at].contains(node));
        ensure("a quorum has a layout", !self.layouts.is_empty())?;
        for (members, needed) in &self.layouts {
            ensure("a quorum lists each replica once", are_distinct(members))?;
            ensure("a quorum needs 1 to N replicas", (1..=members.len()).contains(&usize::from(*needed)))?;
        }
        ensure("a replica is counted or lost once", are_distinct(&[&self.responded[..], &self.lost[..]].concat()))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn tally(members: impl IntoIterator<Item = u64>, needed: u8) -> Tally {
        Tally::new(vec![(members.into_iter().map(NodeId).collect(), needed)])
    }

    #[test]
    fn every_active_layout_needs_its_own_quorum() {
        let layout = |members: [u64; 3]| (members.map(NodeId).into_iter().collect(), 2);
        let mut tally = Tally::new(vec![layout([1, 2, 3]), layout([3, 4, 5])]);
        tally.count_response(NodeId(1));
        tally.count_response(NodeId(2));
        assert_eq!((tally.verdict(), tally.responses_count(), tally.needed()), (QuorumVerdict::Pending, 0, 2));
        let coming = |node: &NodeId| node.0 <= 3;
        assert!(tally.lacks(NodeId(4), coming) && !tally.lacks(NodeId(1), coming));
        tally.count_response(NodeId(3));
        tally.lose(NodeId(4));
        assert_eq!(tally.verdict(), QuorumVerdict::Pending);
        tally.count_response(NodeId(5));
        assert_eq!(tally.verdict(), QuorumVerdict::Reached);
    }

    #[test]
    fn the_lowest_count_of_all_layouts_is_returned_also_above_the_quorum() {
        let layout = |members: &[u64]| (members.iter().copied().map(NodeId).collect(), 2);
        for layouts in [[layout(&[1, 2, 4]), layout(&[1, 2, 3])], [layout(&[1, 2, 3]), layout(&[1, 2, 4])]] {
            let mut tally = Tally::new(layouts.into());
            for node in 1..=3 {
                tally.count_response(NodeId(node));
            }
            assert_eq!((tally.verdict(), tally.responses_count()), (QuorumVerdict::Reached, 2));
        }
    }

    #[test]
    fn an_ack_counted_twice_is_one_ack() {
        let mut tally = tally([1, 2, 3], 2);
        tally.count_response(NodeId(1));
        tally.count_response(NodeId(1));
        tally.count_response(NodeId(9));
        assert_eq!((tally.verdict(), tally.responses_count()), (QuorumVerdict::Pending, 1));
    }

    #[test]
    fn a_late_response_of_a_lost_node_counts() {
        let mut tally = tally([1, 2], 2);
        tally.lose(NodeId(2));
        assert_eq!(tally.verdict(), QuorumVerdict::Impossible);
        tally.count_response(NodeId(2));
        assert_eq!(tally.verdict(), QuorumVerdict::Pending);
    }

    #[test]
    fn a_revoked_response_is_lost() {
        let mut tally = tally([1, 2, 3], 2);
        tally.count_response(NodeId(1));
        tally.count_response(NodeId(2));
        tally.revoke(NodeId(1));
        tally.revoke(NodeId(3));
        assert_eq!((tally.verdict(), tally.responses_count()), (QuorumVerdict::Pending, 1));
        tally.lose(NodeId(3));
        assert_eq!(tally.verdict(), QuorumVerdict::Impossible);
    }

    proptest! {
        #[test]
        fn the_tally_agrees_with_a_naive_count(
            n in 1u64..6, needed in 1u8..6, events in prop::collection::vec((0u64..7, any::<bool>()), 0..20)
        ) {
            let mut tally = tally(0..n, needed);
            let (mut yes, mut no) = (vec![false; 7], vec![false; 7]);
            for (node, responded) in events {
                if responded { tally.count_response(NodeId(node)); yes[node as usize] = true; }
                else { tally.lose(NodeId(node)); no[node as usize] = true; }
            }
            let responded = (0..n as usize).filter(|i| yes[*i]).count();
            let possible = (0..n as usize).filter(|i| yes[*i] || !no[*i]).count();
            let expected = if responded >= needed as usize { QuorumVerdict::Reached }
                else if possible < needed as usize { QuorumVerdict::Impossible }
                else { QuorumVerdict::Pending };
            prop_assert_eq!(tally.verdict(), expected);
        }
    }

    #[test]
    fn a_corrupt_tally_is_reported() {
        let broken = |corrupt: fn(&mut Tally)| {
            let mut tally = tally([1, 2, 3], 2);
            tally.count_response(NodeId(1));
            assert_eq!(tally.check_invariants(), Ok(()));
            corrupt(&mut tally);
            tally.check_invariants().unwrap_err().invariant
        };
        assert_eq!(broken(|tally| tally.layouts.clear()), "a quorum has a layout");
        assert_eq!(broken(|tally| tally.layouts[0].0.push(NodeId(1))), "a quorum lists each replica once");
        assert_eq!(broken(|tally| tally.layouts[0].1 = 0), "a quorum needs 1 to N replicas");
        assert_eq!(broken(|tally| tally.lost.push(NodeId(1))), "a replica is counted or lost once");
    }
}
