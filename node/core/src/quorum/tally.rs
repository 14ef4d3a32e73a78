//! Quorum counting: decides from the responses whether a quorum is reached, still possible, or
//! impossible.
//!
//! Shape: each operation has one `Tally`. It lists, for each active layout, the replicas and how
//! many of them must respond. A response counts once in every layout that lists its sender. Above
//! the level `local`, a layout also needs the quorums of some or all of its regions. Source:
//! docs/design/layouts.md#quorum-numbers; etcd raft `quorum` for the three verdicts.
//! Invariant: a verdict other than `Pending` changes only if a lost node responds after all or gets
//! a fallback, if a response is revoked, or if a layout is added.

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

/// The responses to one operation: which replicas can respond, which have responded, and which will
/// not.
#[derive(Clone, Debug)]
pub(crate) struct Tally {
    layouts: Vec<Quorum>,
    choices: Vec<Choice>,
    responded: Nodes,
    lost: Nodes,
}

/// The replicas of one set, and how many of them must respond.
pub(super) type Quorum = (Nodes, u8);

/// Quorums of which any `needed` are enough.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Choice {
    quorums: Vec<Quorum>,
    needed: usize,
}

impl Choice {
    /// Returns the worst of the `needed` quorums in which most replicas satisfy `is_one`. Not
    /// generic, because each caller would compile its own copy of the sort.
    fn deciding(&self, is_one: &dyn Fn(&NodeId) -> bool) -> &Quorum {
        let mut quorums: SmallVec<[&Quorum; 4]> = self.quorums.iter().collect();
        quorums.sort_by_key(|quorum| -surplus(quorum, is_one));
        quorums[self.needed - 1]
    }
}

/// Returns how many more replicas satisfy `is_one` than the quorum needs.
fn surplus(quorum: &Quorum, is_one: impl Fn(&NodeId) -> bool) -> i16 {
    let (members, needed) = quorum;
    i16::from(saturating_u8(members.iter().filter(|node| is_one(node)).count()))
        - i16::from(*needed)
}

/// A few different nodes, in any order.
type Nodes = SmallVec<[NodeId; 4]>;

impl Tally {
    /// Creates a tally from the replicas of each layout and the number of responses that it needs.
    pub(crate) fn new(layouts: Vec<Quorum>) -> Self {
        Self { layouts, choices: Vec::new(), responded: Nodes::new(), lost: Nodes::new() }
    }

    /// Adds a quorum that must be reached.
    pub(super) fn require(&mut self, quorum: Quorum) {
        if !self.layouts.contains(&quorum) {
            self.layouts.push(quorum);
        }
    }

    /// Adds quorums of which `needed` must be reached: at least one, and at most all.
    pub(super) fn require_some(&mut self, needed: usize, quorums: Vec<Quorum>) {
        let choice = Choice { quorums, needed };
        if !self.choices.contains(&choice) {
            self.choices.push(choice);
        }
    }

    /// Adds the quorums of further layouts.
    pub(crate) fn add_quorums(&mut self, other: Tally) {
        for quorum in other.layouts {
            self.require(quorum);
        }
        for Choice { quorums, needed } in other.choices {
            self.require_some(needed, quorums);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.layouts.is_empty() && self.choices.is_empty()
    }

    /// Returns whether a response of `node` counts in any quorum.
    pub(crate) fn lists(&self, node: NodeId) -> bool {
        self.quorums().any(|(members, _)| members.contains(&node))
    }

    fn quorums(&self) -> impl Iterator<Item = &Quorum> {
        self.layouts.iter().chain(self.choices.iter().flat_map(|choice| &choice.quorums))
    }

    /// Returns the needed quorum that the replicas which satisfy `is_one` are furthest from.
    pub(super) fn weakest(&self, is_one: &dyn Fn(&NodeId) -> bool) -> Option<&Quorum> {
        if let ([only], []) = (&self.layouts[..], &self.choices[..]) {
            return Some(only);
        }
        let chosen = self.choices.iter().map(|choice| choice.deciding(is_one));
        self.layouts.iter().chain(chosen).min_by_key(|quorum| surplus(quorum, is_one))
    }

    /// Counts the replicas that satisfy `is_one`. Returns `(count, needed)` of the weakest quorum.
    pub(crate) fn reach(&self, is_one: impl Fn(&NodeId) -> bool) -> (u8, u8) {
        let Some((members, needed)) = self.weakest(&is_one) else { return (0, u8::MAX) };
        (saturating_u8(members.iter().filter(|node| is_one(node)).count()), *needed)
    }

    /// Returns whether `node` is needed for a quorum, in addition to the nodes that satisfy
    /// `is_coming`.
    pub(crate) fn lacks(&self, node: NodeId, is_coming: impl Fn(&NodeId) -> bool) -> bool {
        let open = self
            .choices
            .iter()
            .filter(|choice| surplus(choice.deciding(&is_coming), &is_coming) < 0);
        let mut quorums = self.layouts.iter().chain(open.flat_map(|choice| &choice.quorums));
        quorums.any(|quorum| quorum.0.contains(&node) && surplus(quorum, &is_coming) < 0)
    }

    /// Returns whether `node` is in a quorum that needs more responses.
    pub(super) fn awaits(&self, node: NodeId) -> bool {
        self.lacks(node, |other| self.responded.contains(other))
    }

    /// Returns whether `node` has responded, or still can.
    pub(super) fn is_possible(&self, node: NodeId) -> bool {
        !self.lost.contains(&node)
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
        let is_short = |(count, needed): (u8, u8)| count < needed;
        if !is_short(self.reach(|node| self.responded.contains(node))) {
            QuorumVerdict::Reached
        } else if is_short(self.reach(|node| self.is_possible(*node))) {
            QuorumVerdict::Impossible
        } else {
            QuorumVerdict::Pending
        }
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
        let are_distinct = |nodes: &[NodeId]| {
            nodes.iter().enumerate().all(|(at, node)| !nodes[..at].contains(node))
        };
        ensure("a quorum has a layout", !self.is_empty())?;
        for (members, needed) in self.quorums() {
            ensure("a quorum lists each replica once", are_distinct(members))?;
            ensure(
                "a quorum needs 1 to N replicas",
                (1..=members.len()).contains(&usize::from(*needed)),
            )?;
        }
        ensure(
            "a replica is counted or lost once",
            are_distinct(&[&self.responded[..], &self.lost[..]].concat()),
        )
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
        assert_eq!(
            (tally.verdict(), tally.responses_count(), tally.needed()),
            (QuorumVerdict::Pending, 0, 2)
        );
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
        for layouts in
            [[layout(&[1, 2, 4]), layout(&[1, 2, 3])], [layout(&[1, 2, 3]), layout(&[1, 2, 4])]]
        {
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
            let mut yes = [false; 7];
            let mut no = [false; 7];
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
        assert_eq!(
            broken(|tally| tally.layouts[0].0.push(NodeId(1))),
            "a quorum lists each replica once"
        );
        assert_eq!(broken(|tally| tally.layouts[0].1 = 0), "a quorum needs 1 to N replicas");
        assert_eq!(broken(|tally| tally.lost.push(NodeId(1))), "a replica is counted or lost once");
    }
}
