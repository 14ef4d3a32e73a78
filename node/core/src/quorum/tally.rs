//! Counts the responses to one operation, and tells whether they are a quorum (Dynamo §4.5).
//!
//! In the plain case, a `Tally` has one quorum: "2 of n1, n2, n3". Each replica has responded, is
//! lost, or is still open, and the verdict follows from these counts:
//!
//! ```text
//!            count_response                  revoke
//!   open -------------------> responded -----------------> lost
//!    |  ^                         ^      count_response    | | ^
//!    |  |                         +------------------------+ | |
//!    |  +------------------- await_again --------------------+ |
//!    +-------------------------- lose -------------------------+
//!
//!   Reached:      responded >= needed
//!   Impossible:   responded + open < needed
//!   Pending:      otherwise
//! ```
//!
//! Dynamo counts against one preference list. A tally can need several quorums at once, and a
//! response then counts in each quorum that lists its sender:
//!
//! - While a partition moves to other nodes, the operation needs a quorum under the old and under
//!   the new layout. So it overlaps with operations that use either one.
//! - An operation that spans regions needs a quorum in all of them, or in a majority of them.
//!
//! The counts that a tally reports are those of its *weakest* quorum: the one that is furthest from
//! being reached. If that one is reached, all are.
//!
//! Invariant: a verdict other than `Pending` changes only if a lost node responds after all or gets
//! a fallback, if a response is revoked, or if a quorum is added.
//! Source: docs/design/layouts.md#quorum-numbers; the three verdicts are those of etcd's raft.

use shoal_protocol::error::saturating_u8;
use shoal_protocol::id::NodeId;
use shoal_storage::invariants::{Violation, ensure};
use smallvec::SmallVec;

/// The quorums that one operation needs, and the replicas that have responded or will not.
#[derive(Clone, Debug)]
pub(crate) struct Tally {
    /// Quorums that must all be reached. Usually there is only one.
    required: Vec<Quorum>,
    /// Groups of quorums of which only some must be reached. Usually there is none.
    choices: Vec<Choice>,
    responded: Nodes,
    lost: Nodes,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum QuorumVerdict {
    /// Further responses will decide.
    Pending,
    /// Enough replicas have responded.
    Reached,
    /// Too many replicas are lost, even if all others respond.
    Impossible,
}

/// The replicas of one set, and how many of them must respond.
pub(super) type Quorum = (Nodes, u8);

/// A few different nodes, in any order.
type Nodes = SmallVec<NodeId, 4>;

/// Counting responses.
impl Tally {
    /// Creates a tally that needs all of these quorums.
    pub(crate) fn new(required: Vec<Quorum>) -> Self {
        Self { required, choices: Vec::new(), responded: Nodes::new(), lost: Nodes::new() }
    }

    /// Counts a response of `from`, even if that node was lost. A second response of the same node
    /// changes nothing.
    pub(crate) fn count_response(&mut self, from: NodeId) {
        if !self.responded.contains(&from) {
            self.responded.push(from);
        }
        self.await_again(from);
    }

    /// Notes that `from` will not respond, because it refused or its connection is lost. An earlier
    /// response stays: the data is on that node's disk.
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

    pub(crate) fn verdict(&self) -> QuorumVerdict {
        if self.is_met_by(|node| self.responded.contains(node)) {
            QuorumVerdict::Reached
        } else if self.is_met_by(|node| self.is_possible(*node)) {
            QuorumVerdict::Pending
        } else {
            QuorumVerdict::Impossible
        }
    }

    /// Returns whether the replicas that satisfy `counts` would be enough.
    pub(super) fn is_met_by(&self, counts: impl Fn(&NodeId) -> bool) -> bool {
        let (count, needed) = self.reach(counts);
        count >= needed
    }

    /// Returns how far the replicas that satisfy `counts` would get: their number in the weakest
    /// quorum, and the number that it needs. A tally without any quorum can never be met.
    pub(crate) fn reach(&self, counts: impl Fn(&NodeId) -> bool) -> (u8, u8) {
        let Some((members, needed)) = self.weakest(&counts) else { return (0, u8::MAX) };
        (saturating_u8(members.iter().filter(|node| counts(node)).count()), *needed)
    }

    /// Returns the number of responses in the weakest quorum.
    pub(crate) fn responses_count(&self) -> u8 {
        self.reach(|node| self.responded.contains(node)).0
    }

    /// Returns the number of responses that the weakest quorum needs.
    pub(crate) fn needed(&self) -> u8 {
        self.reach(|node| self.responded.contains(node)).1
    }

    /// Returns the nodes whose responses count.
    pub(crate) fn counted(&self) -> &[NodeId] {
        &self.responded
    }

    /// Returns whether `node` has responded, or still can.
    pub(super) fn is_possible(&self, node: NodeId) -> bool {
        !self.lost.contains(&node)
    }
}

/// Choosing the replicas to ask.
impl Tally {
    /// Returns whether a response of `node` counts in any quorum.
    pub(crate) fn lists(&self, node: NodeId) -> bool {
        self.quorums().any(|(members, _)| members.contains(&node))
    }

    /// Returns whether `node` is in a quorum that needs more responses.
    pub(super) fn awaits(&self, node: NodeId) -> bool {
        self.lacks(node, |other| self.responded.contains(other))
    }

    /// Returns whether `node` is in a quorum that would still be incomplete after all nodes that
    /// satisfy `is_coming` have responded.
    pub(crate) fn lacks(&self, node: NodeId, is_coming: impl Fn(&NodeId) -> bool) -> bool {
        // Once a choice has enough complete quorums, its other quorums do not matter.
        let is_short = |quorum: &Quorum| surplus(quorum, &is_coming) < 0;
        let open_choices =
            self.choices.iter().filter(|choice| is_short(choice.deciding(&is_coming)));
        let optional = open_choices.flat_map(|choice| &choice.quorums);
        let mut quorums = self.required.iter().chain(optional);
        quorums.any(|quorum| quorum.0.contains(&node) && is_short(quorum))
    }
}

/// Several quorums at once.
impl Tally {
    /// Adds a quorum that must be reached.
    pub(super) fn require(&mut self, quorum: Quorum) {
        if !self.required.contains(&quorum) {
            self.required.push(quorum);
        }
    }

    /// Adds quorums of which `needed` must be reached: at least one, and at most all.
    pub(super) fn require_some(&mut self, needed: usize, quorums: Vec<Quorum>) {
        let choice = Choice { quorums, needed };
        if !self.choices.contains(&choice) {
            self.choices.push(choice);
        }
    }

    /// Adds all that `other` needs. The responses so far count in the new quorums, too.
    pub(crate) fn add_quorums(&mut self, other: Tally) {
        for quorum in other.required {
            self.require(quorum);
        }
        for Choice { quorums, needed } in other.choices {
            self.require_some(needed, quorums);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.required.is_empty() && self.choices.is_empty()
    }

    /// Returns the needed quorum that the replicas which satisfy `counts` are furthest from.
    pub(super) fn weakest(&self, counts: &dyn Fn(&NodeId) -> bool) -> Option<&Quorum> {
        // The plain case needs no comparison.
        if let ([only], []) = (&self.required[..], &self.choices[..]) {
            return Some(only);
        }
        let chosen = self.choices.iter().map(|choice| choice.deciding(counts));
        self.required.iter().chain(chosen).min_by_key(|quorum| surplus(quorum, counts))
    }

    /// Returns whether each required quorum needs more than half of its replicas, as Paxos does.
    pub(crate) fn needs_majorities(&self) -> bool {
        self.required.iter().all(|(members, needed)| 2 * usize::from(*needed) > members.len())
    }

    fn quorums(&self) -> impl Iterator<Item = &Quorum> {
        self.required.iter().chain(self.choices.iter().flat_map(|choice| &choice.quorums))
    }

    pub(crate) fn check_invariants(&self) -> Result<(), Violation> {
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

/// Quorums of which any `needed` are enough, such as those of two out of three regions.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Choice {
    quorums: Vec<Quorum>,
    needed: usize,
}

impl Choice {
    /// Returns the quorum that decides the choice. If two are needed, that is the second best: once
    /// it is reached, the best one is, too.
    ///
    /// Not generic, because each caller would compile its own copy of the sort.
    fn deciding(&self, counts: &dyn Fn(&NodeId) -> bool) -> &Quorum {
        let mut quorums: SmallVec<&Quorum, 4> = self.quorums.iter().collect();
        quorums.sort_by_key(|quorum| -surplus(quorum, counts));
        quorums[self.needed - 1]
    }
}

/// Returns how many more replicas satisfy `counts` than the quorum needs; negative if too few do.
fn surplus(quorum: &Quorum, counts: impl Fn(&NodeId) -> bool) -> i16 {
    let (members, needed) = quorum;
    let count = saturating_u8(members.iter().filter(|node| counts(node)).count());
    i16::from(count) - i16::from(*needed)
}

fn are_distinct(nodes: &[NodeId]) -> bool {
    nodes.iter().enumerate().all(|(at, node)| !nodes[..at].contains(node))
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
        assert_eq!(broken(|tally| tally.required.clear()), "a quorum has a layout");
        assert_eq!(
            broken(|tally| tally.required[0].0.push(NodeId(1))),
            "a quorum lists each replica once"
        );
        assert_eq!(broken(|tally| tally.required[0].1 = 0), "a quorum needs 1 to N replicas");
        assert_eq!(broken(|tally| tally.lost.push(NodeId(1))), "a replica is counted or lost once");
    }
}
