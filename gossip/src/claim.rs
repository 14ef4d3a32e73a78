//! Claims: what one member says about another, and which of two claims wins.
//!
//! Source: SWIM §4.2. The paper's "confirm" is final; here members come back, so every state can be
//! overridden by a higher incarnation, which only the member itself makes. `Left` is claimed by the
//! member alone and beats the other states.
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

/// Returns whether a claim of state and incarnation `new` replaces one of state and incarnation
/// `old`.
const fn overrides(old: (Liveness, u64), new: (Liveness, u64)) -> bool {
    use Liveness::{Alive, Down, Left, Suspect};
    match (old.0, new.0) {
        // Only a higher incarnation can confirm the same state or bring a member back.
        (Alive, Alive)
        | (Suspect, Alive | Suspect)
        | (Down, Alive | Suspect | Down)
        | (Left, Alive | Suspect | Down | Left) => new.1 > old.1,
        // Within one incarnation the state can only get worse.
        (Alive, Suspect | Down | Left) | (Suspect, Down | Left) | (Down, Left) => new.1 >= old.1,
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
