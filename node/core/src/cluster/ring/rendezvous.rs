//! Rendezvous scores: how much each partition prefers a node.
//!
//! In rendezvous hashing, each pair of node and partition draws a number u in [0, 1) from a hash,
//! and the partition goes to the nodes with the best draws. A node that joins takes the partitions
//! that it wins, and nothing else moves. Two refinements are added:
//!
//! - *Weights.* The score is log2(-log2(u) / weight), and lower is better. A node then wins with a
//!   probability in proportion to its weight.
//! - *Even draws.* With only 256 draws, chance gives some nodes many more good ones than others. So
//!   a node's hashes are sorted, and the k-th smallest is moved into the k-th of 256 equal parts of
//!   [0, 1). The probabilities stay the same, but loads differ less, and a join moves less data.
//!
//! Units: logarithms in fixed point with `FRACTION_BITS` fractional bits. Only integers are used,
//! because floating-point libraries can round differently, and all nodes must rank alike.
//!
//! Source: Schindelhauer & Schomaker 2005 (weighted rendezvous); McKay, Beckman & Conover 1979 (one
//! draw from each of equal parts); docs/design/layouts.md#placement.
//!
//! Invariant: a node's scores do not depend on any other node.

use shoal_protocol::id::NodeId;

/// Preference of a node for a partition; lower is better.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Score(pub(super) i64);

impl Score {
    /// Computes the scores of a node for all partition indexes. They do not depend on the
    /// replication class, so a replication class with fewer replicas has a subset of the owners.
    pub(super) fn of_node(node: NodeId, weight: u32, partitions_count: u16) -> Vec<Self> {
        let mut hashes: Vec<(u64, usize)> =
            (0..partitions_count).map(|index| (hash(node, index), usize::from(index))).collect();
        hashes.sort_unstable();
        let mut scores = vec![Self(0); hashes.len()];
        for (&(hash, index), rank) in hashes.iter().zip(0u128..) {
            // u = (rank + hash / 2^64) / partitions, with 64 fractional bits.
            let even = (rank << 64 | u128::from(hash)) / u128::from(partitions_count);
            scores[index] = Self::of_uniform(even as u64, weight);
        }
        scores
    }

    /// Computes the score for u = uniform / 2^64.
    fn of_uniform(uniform: u64, weight: u32) -> Self {
        // -log2(u) = 64 - log2(uniform). `draw` is in fixed point, so its logarithm is too large by
        // a constant, which does not change the order of scores.
        let draw = (64 << FRACTION_BITS) - log2(uniform.max(1));
        Self(log2(draw).cast_signed() - log2(u64::from(weight.max(1))).cast_signed())
    }
}

fn hash(node: NodeId, index: u16) -> u64 {
    let mut hasher = blake3::Hasher::new_derive_key("shoal 2025 placement rendezvous");
    hasher.update(&node.0.to_be_bytes());
    hasher.update(&index.to_be_bytes());
    u64::from_be_bytes(*hasher.finalize().as_bytes().first_chunk().expect("a hash has 32 bytes"))
}

/// Returns the binary logarithm of a number above 0, rounded down.
fn log2(number: u64) -> u64 {
    let zeros = number.leading_zeros();
    let mut log = u64::from(63 - zeros);
    // The mantissa is in [1, 2) with 63 fractional bits. Squaring it doubles its logarithm, which
    // yields one more bit.
    let mut mantissa = number << zeros;
    for _ in 0..FRACTION_BITS {
        let square = (u128::from(mantissa) * u128::from(mantissa)) >> 63;
        let carry = square >> 64;
        log = log << 1 | carry as u64;
        mantissa = (square >> carry) as u64;
    }
    log
}

/// Precision of scores. At 40 bits two scores are hardly ever equal; if they are, the id of the
/// node decides.
const FRACTION_BITS: u32 = 40;

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn the_logarithm_is_exact_at_powers_of_two_and_monotone() {
        assert_eq!(log2(1), 0);
        assert_eq!(log2(1 << 40), 40 << FRACTION_BITS);
        assert_eq!(log2(u64::MAX), (64 << FRACTION_BITS) - 1);
        let mut last = 0;
        for number in (0..4_000u64).map(|i| i.pow(5) + 2 * i + 1) {
            assert!(log2(number) >= last);
            last = log2(number);
        }
    }

    #[test]
    fn the_logarithm_agrees_with_the_library() {
        for number in (1..2_000u64).map(|i| i.wrapping_mul(0x9e37_79b9_7f4a_7c15)) {
            let got = log2(number) as f64 / (1u64 << FRACTION_BITS) as f64;
            assert!(((number as f64).log2() - got).abs() < 1e-9, "{number}: {got}");
        }
    }

    #[test]
    fn a_node_with_four_times_the_weight_scores_two_lower() {
        let one = Score::of_uniform(1 << 40, 1);
        let four = Score::of_uniform(1 << 40, 4);
        assert_eq!(one.0 - four.0, 2 << FRACTION_BITS);
    }

    #[test]
    fn a_node_has_one_score_in_each_equal_part() {
        // u = 2^-x with x = 2^score, without the 2^40 of the fixed point.
        let part = |score: &Score| {
            let draw =
                (score.0 as f64 / (1u64 << FRACTION_BITS) as f64 - f64::from(FRACTION_BITS)).exp2();
            ((-draw).exp2() * 256.0) as usize
        };
        let scores = Score::of_node(NodeId(5), 1, 256);
        assert_eq!(scores.iter().map(part).collect::<BTreeSet<_>>().len(), 256);
    }
}
