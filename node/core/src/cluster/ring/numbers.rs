//! Quorum numbers: how many replicas a replication class has in a layout, and how many of them a
//! request needs.
//!
//! N, R and W are those of Dynamo §4.5. A keyspace asks for n, r and w, but a small cluster may not
//! have so many nodes. So N = min(n, nodes), and R and W are at most N. An r or w of 0 means a
//! majority of N.
//!
//! Three more numbers keep quorums overlapping while data moves from an older layout to the next.
//! With N = 3 and R = W = 2, each of them is 2.
//!
//! - **P = N - W + 1** old holders are *pulled* from by a new holder. An acknowledged write is on W
//!   of the N, so any P of them include one that has it.
//! - **F = max(N - R + 1, N - W + 1, N / 2 + 1, W)** old holders must be *fenced* before the older
//!   layout is retired: they know the new layout, and refuse requests that do not. Too few are then
//!   left for a read or a write under the older layout alone. And because F is a majority, two
//!   nodes cannot retire it without one knowing of the other.
//! - **S = max(N - R + 1, W)** new holders must be *synced* by then: they have pulled all data.
//!   Every read quorum then includes one of them, and the data survives the loss of W - 1 nodes.
//!
//! Source: docs/design/layouts.md#quorum-numbers. Random histories fail if P, F or S is lower by 1.

use shoal_protocol::id::ReplicationClass;

use crate::rules::Rule;

/// Quorum numbers of one replication class in one layout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Numbers {
    /// Replicas.
    pub n: u8,
    /// Replies that a read needs.
    pub r: u8,
    /// Acks that a write needs.
    pub w: u8,
}

impl Numbers {
    /// Computes the numbers of `class` in a layout with `nodes` holders.
    #[must_use]
    pub fn of(class: ReplicationClass, nodes: usize) -> Self {
        let n = class.n.min(u8::try_from(nodes).unwrap_or(u8::MAX));
        let requested = |count: u8| if count == 0 { n / 2 + 1 } else { count }.min(n);
        Self { n, r: requested(class.r), w: requested(class.w) }
    }

    /// Returns P, the number of holders that have every acknowledged write among them.
    #[must_use]
    pub fn pulls(self) -> usize {
        one_less_if_broken(usize::from(self.n - self.w) + 1, Rule::PullsFromEnough)
    }

    /// Returns P for a holder that lost its own data, so at most N - 1. With W = 1 even all others
    /// may not have every write.
    #[must_use]
    pub fn pulls_of_others(self) -> usize {
        one_less_if_broken(
            self.pulls().min(usize::from(self.n.saturating_sub(1))),
            Rule::RecoversFromEnough,
        )
    }

    /// Returns F, the number of holders that must know a layout's successor before the layout is
    /// retired.
    #[must_use]
    pub fn fences(self) -> usize {
        let Self { n, r, w, .. } = self;
        one_less_if_broken(
            usize::from((n - r + 1).max(n - w + 1).max(n / 2 + 1).max(w)),
            Rule::Fences,
        )
    }

    /// Returns S, the number of new holders that must have all data before the older layout is
    /// retired.
    #[must_use]
    pub fn syncs(self) -> usize {
        let Self { n, r, w, .. } = self;
        one_less_if_broken(usize::from((n - r + 1).max(w)), Rule::Syncs)
    }
}

/// Subtracts one if a test has broken the rule.
fn one_less_if_broken(count: usize, rule: Rule) -> usize {
    if rule.is_broken() { count.saturating_sub(1) } else { count }
}

/// Most replicas of a keyspace. With more, waiting for a quorum costs more than the extra safety is
/// worth.
pub const REPLICAS_MAX: u8 = 15;

#[cfg(test)]
mod tests {
    use super::*;

    fn numbers(n: u8, r: u8, w: u8, nodes: usize) -> (u8, u8, u8) {
        let x = Numbers::of(ReplicationClass::new(n, r, w), nodes);
        (x.n, x.r, x.w)
    }

    #[test]
    fn a_small_layout_shrinks_every_number() {
        assert_eq!(numbers(3, 0, 0, 5), (3, 2, 2));
        assert_eq!(numbers(3, 0, 0, 2), (2, 2, 2));
        assert_eq!(numbers(3, 0, 0, 1), (1, 1, 1));
        assert_eq!(numbers(3, 3, 1, 2), (2, 2, 1));
        assert_eq!(numbers(4, 0, 0, 9), (4, 3, 3));
        assert_eq!(numbers(3, 0, 0, 1000), (3, 2, 2));
    }

    #[test]
    fn the_numbers_during_rebalancing_make_quorums_meet() {
        for (n, r, w) in
            (1..=7u8).flat_map(|n| (0..=n).flat_map(move |r| (0..=n).map(move |w| (n, r, w))))
        {
            let x = Numbers::of(ReplicationClass::new(n, r, w), 9);
            let n = usize::from(x.n);
            let r = usize::from(x.r);
            let w = usize::from(x.w);
            assert!(x.pulls() + w > n, "a pull meets every write");
            assert!(
                x.fences() + r > n && x.fences() + w > n && 2 * x.fences() > n && x.fences() >= w
            );
            assert!(x.syncs() + r > n && x.syncs() >= w);
            assert!(x.pulls() <= n && x.fences() <= n && x.syncs() <= n);
        }
    }
}
