//! Claims: what one member says about another, and which of two claims wins (SWIM §4.2).
//!
//! Rumours arrive late, twice and out of order. If "n3 is suspect" arrives after "n3 is alive",
//! which one is newer? Members share no clock, so each claim carries n3's *incarnation*: a counter
//! that only n3 raises, as when it refutes a suspicion. Two rules then decide:
//!
//! 1. The higher incarnation wins.
//! 2. Within one incarnation the worse state wins: alive < suspect < down < left.
//!
//! ```text
//!    alive(4)  <  suspect(4)  <  down(4)  <  alive(5)
//! ```
//!
//! So any member can accuse n3, but only n3 can clear itself, and a stale "alive" can never hide a
//! failure.
//!
//! In the paper, "confirm" (here `Down`) beats every incarnation, and a member that returns needs a
//! new identity. Shoal's nodes keep their ids, so rule 1 holds for all states. `Left` is not in the
//! paper; only the member itself claims it.
//!
//! Invariant: `overrides` is a strict order on (incarnation, state). So members that heard the same
//! claims believe the same, whatever the order and however often each claim arrived.

use shoal_protocol::id::NodeId;

use crate::member::Liveness;

/// One claim about one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Claim {
    pub(crate) node: NodeId,
    pub(crate) state: Liveness,
    pub(crate) version: Version,
    /// The member that got no response from the suspect; set exactly for suspects.
    pub(crate) suspected_by: Option<NodeId>,
}

/// Identifies one of the member's own descriptions of itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Version {
    /// Counted by the member: one more for each refutation and each new description.
    pub(crate) incarnation: u64,
    /// Random number of this start of the member's process.
    pub(crate) boot_nonce: u64,
    /// Digest of the member's description.
    pub(crate) digest: u64,
}

impl Claim {
    /// Claims that the member is `state`. For a suspect use `suspect`.
    pub(crate) const fn new(node: NodeId, state: Liveness, version: Version) -> Self {
        Self { node, state, version, suspected_by: None }
    }

    /// Claims that `by` suspects the member.
    pub(crate) const fn suspect(node: NodeId, version: Version, by: NodeId) -> Self {
        Self { node, state: Liveness::Suspect, version, suspected_by: Some(by) }
    }

    /// Returns whether this claim replaces `old`.
    pub(crate) const fn overrides(&self, old: &Self) -> bool {
        overrides((old.state, old.version.incarnation), (self.state, self.version.incarnation))
    }
}

/// Returns whether the state and incarnation `new` replace `old`.
const fn overrides(old: (Liveness, u64), new: (Liveness, u64)) -> bool {
    let (old_state, old_incarnation) = old;
    let (new_state, new_incarnation) = new;
    if new_incarnation == old_incarnation {
        severity(new_state) > severity(old_state)
    } else {
        new_incarnation > old_incarnation
    }
}

/// Orders the states within one incarnation.
const fn severity(state: Liveness) -> u8 {
    match state {
        Liveness::Alive => 0,
        Liveness::Suspect => 1,
        Liveness::Down => 2,
        Liveness::Left => 3,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Rows: the believed claim. Columns: the heard claim. `<`, `=`, `>`: the heard incarnation is
    /// lower, equal or higher; a cell lists the cases in which the heard claim wins.
    const TABLE: [(Liveness, [&str; 4]); 4] = [
        //                     Alive  Suspect  Down   Left
        (Liveness::Alive, [">", "=>", "=>", "=>"]),
        (Liveness::Suspect, [">", ">", "=>", "=>"]),
        (Liveness::Down, [">", ">", ">", "=>"]),
        (Liveness::Left, [">", ">", ">", ">"]),
    ];
    const STATES: [Liveness; 4] =
        [Liveness::Alive, Liveness::Suspect, Liveness::Down, Liveness::Left];

    #[test]
    fn every_pair_of_states_and_incarnations_is_decided_by_the_table() {
        for (old, row) in TABLE {
            for (new, counts) in STATES.into_iter().zip(row) {
                for (heard, sign) in [(4, '<'), (5, '='), (6, '>')] {
                    let expected = counts.contains(sign);
                    assert_eq!(
                        overrides((old, 5), (new, heard)),
                        expected,
                        "{old:?} 5, heard {new:?} {heard}"
                    );
                }
            }
        }
    }

    #[test]
    fn of_two_different_claims_exactly_one_wins() {
        let all: Vec<_> =
            STATES.into_iter().flat_map(|state| (0..4).map(move |inc| (state, inc))).collect();
        for &a in &all {
            for &b in &all {
                assert_eq!(overrides(a, b) ^ overrides(b, a), a != b, "{a:?} {b:?}");
                for &c in &all {
                    assert!(
                        !(overrides(a, b) && overrides(b, c)) || overrides(a, c),
                        "{a:?} {b:?} {c:?}"
                    );
                }
            }
        }
    }
}
