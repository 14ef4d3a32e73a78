//! Fair shares: how many replicas each node should hold, given weights and zones.
//!
//! A *slot* is one replica of one partition. Ideally each node gets slots in proportion to its
//! weight. But a node can hold a partition only once, and a zone may hold at most `zone_cap`
//! replicas of it. So the shares are found by *water-filling*: all of them grow together, in
//! proportion to the weights. A node stops when it holds every partition, or when its zone is full.
//! The others go on until all slots are given out.
//!
//! Units: slots, in fixed point with 64 fractional bits.
//!
//! Source: docs/design/layouts.md#placement.
//!
//! Invariant: the shares add up to N times the number of partitions, apart from rounding.

/// A node of the layout, as input for shares.
#[derive(Clone, Copy, Debug)]
pub(super) struct ShareHolder {
    /// Number of its zone.
    pub(super) zone: usize,
    /// At least 1.
    pub(super) weight: u32,
}

/// How many replicas each node may hold.
#[derive(Clone, Debug)]
pub(super) struct RingShares {
    /// Most replicas of one partition in one zone.
    pub(super) zone_cap: usize,
    /// By node: its *floor*, the fewest slots that it may hold, about 0.95 x fair share.
    pub(super) floors: Vec<usize>,
    /// By node: most slots, about 1.10 x floor and at most one per partition.
    pub(super) caps: Vec<usize>,
    /// By node: whole slots by which the fair share is below the share that the weight alone would
    /// give.
    pub(super) unusable: Vec<u32>,
}

impl RingShares {
    /// Computes the shares of `replicas` x `partitions` slots; `replicas` is at most the number of
    /// holders.
    pub(super) fn of(
        holders: &[ShareHolder],
        zones_count: usize,
        replicas: usize,
        partitions: usize,
    ) -> Self {
        let zone_cap = zone_cap(holders, zones_count, replicas);
        let total = fixed(replicas * partitions);
        let fair = fill(
            holders,
            &vec![fixed(zone_cap * partitions); zones_count],
            fixed(partitions),
            total,
        );
        let weights: u128 = holders.iter().map(|h| u128::from(h.weight)).sum();
        let proportional = |h: &ShareHolder| total / weights * u128::from(h.weight);
        Self {
            zone_cap,
            floors: fair.iter().map(|&share| floor(share)).collect(),
            caps: fair.iter().map(|&share| cap(share).min(partitions)).collect(),
            unusable: holders
                .iter()
                .zip(&fair)
                .map(|(h, &share)| whole(proportional(h).saturating_sub(share)))
                .collect(),
        }
    }
}

/// Returns the most replicas of one partition that a zone may hold: an even part, or more if other
/// zones have too few nodes for theirs.
fn zone_cap(holders: &[ShareHolder], zones_count: usize, replicas: usize) -> usize {
    let mut sizes = vec![0; zones_count];
    for holder in holders {
        sizes[holder.zone] += 1;
    }
    let mut cap = replicas.div_ceil(zones_count.max(1));
    while sizes.iter().map(|&size: &usize| size.min(cap)).sum::<usize>() < replicas {
        cap += 1;
    }
    cap
}

/// Returns the fair share of each node, by water-filling. The *level* is the number of slots for
/// each unit of weight.
fn fill(holders: &[ShareHolder], zone_max: &[u128], node_max: u128, total: u128) -> Vec<u128> {
    // A node has `None` while its share still grows.
    let mut fair: Vec<Option<u128>> = vec![None; holders.len()];
    while fair.iter().any(Option::is_none) {
        // The level can rise until all slots are given out, unless a zone or a node is full before
        // that.
        let mut level = level_at_limit(holders, &fair, None, total).expect("a share still grows");
        let mut full = None;
        for (zone, &max) in zone_max.iter().enumerate() {
            if let Some(zone_level) = level_at_limit(holders, &fair, Some(zone), max)
                && zone_level < level
            {
                level = zone_level;
                full = Some(Full::Zone(zone));
            }
        }
        for (node, holder) in holders.iter().enumerate() {
            let node_level = node_max / u128::from(holder.weight);
            if fair[node].is_none() && node_level < level {
                level = node_level;
                full = Some(Full::Node(node));
            }
        }

        // Fix the shares that cannot grow beyond this level.
        for (i, holder) in holders.iter().enumerate() {
            let stops = match full {
                None => true,
                Some(Full::Zone(zone)) => holder.zone == zone,
                Some(Full::Node(node)) => i == node,
            };
            if stops && fair[i].is_none() {
                fair[i] = Some((level * u128::from(holder.weight)).min(node_max));
            }
        }
    }
    fair.into_iter().flatten().collect()
}

/// Returns the level at which the nodes of a zone, or all nodes, have `limit` slots together;
/// `None` if none of them still grows.
fn level_at_limit(
    holders: &[ShareHolder],
    fair: &[Option<u128>],
    zone: Option<usize>,
    limit: u128,
) -> Option<u128> {
    let mut fixed_slots = 0;
    let mut growing_weight = 0;
    for (holder, share) in holders.iter().zip(fair) {
        if zone.is_some_and(|zone| holder.zone != zone) {
            continue;
        }
        match share {
            Some(share) => fixed_slots += *share,
            None => growing_weight += u128::from(holder.weight),
        }
    }
    limit.saturating_sub(fixed_slots).checked_div(growing_weight)
}

/// The node or zone that becomes full next.
#[derive(Clone, Copy, Debug)]
enum Full {
    Zone(usize),
    Node(usize),
}

/// Converts whole slots to fixed point.
const fn fixed(slots: usize) -> u128 {
    (slots as u128) << 64
}

/// Rounds down, except that a share just below a whole slot (by a rounding error) counts as that
/// slot.
const fn whole(share: u128) -> u32 {
    ((share + (1 << 32)) >> 64) as u32
}

/// Rounds up, except that a share just above a whole slot (by a rounding error) counts as that
/// slot.
const fn rounded_up(share: u128) -> usize {
    (share.saturating_sub(1 << 32) >> 64) as usize + 1
}

/// Returns 0.95 x share rounded up, but no more than the share.
fn floor(share: u128) -> usize {
    rounded_up(share * 19 / 20).min(whole(share) as usize)
}

/// Returns 1.10 x floor rounded down, but no less than the share.
fn cap(share: u128) -> usize {
    (floor(share) * 11 / 10).max(rounded_up(share))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn holders(nodes: &[(usize, u32)]) -> Vec<ShareHolder> {
        nodes.iter().map(|&(zone, weight)| ShareHolder { zone, weight }).collect()
    }

    #[test]
    fn equal_nodes_may_differ_by_a_tenth() {
        let shares = RingShares::of(&holders(&[(0, 1), (0, 1), (0, 1), (0, 1), (0, 1)]), 1, 3, 256);
        assert_eq!(shares.caps, [160; 5]);
        assert_eq!(shares.floors, [146; 5]); // 153.6 x 0.95 = 145.92
        assert_eq!(shares.unusable, [0; 5]);
        assert_eq!(shares.zone_cap, 3);
        let exact = RingShares::of(&holders(&[(0, 1); 10]), 1, 1, 1000);
        assert_eq!(exact.caps, [104; 10]);
    }

    #[test]
    fn a_node_holds_a_partition_once_and_its_unusable_share_is_reported() {
        let shares = RingShares::of(&holders(&[(0, 8), (1, 1), (2, 1)]), 3, 2, 100);
        assert_eq!(shares.caps, [100, 52, 52]);
        assert_eq!(shares.unusable, [60, 0, 0]);
    }

    #[test]
    fn the_share_that_does_not_fit_into_a_full_zone_goes_to_other_zones() {
        let shares = RingShares::of(&holders(&[(0, 2), (0, 2), (1, 1), (2, 1)]), 3, 3, 60);
        assert_eq!(shares.zone_cap, 1);
        assert_eq!(shares.caps, [31, 31, 60, 60]);
        assert_eq!(shares.unusable, [30, 30, 0, 0]);
    }

    #[test]
    fn zones_with_too_few_nodes_raise_the_zone_cap() {
        assert_eq!(
            RingShares::of(&holders(&[(0, 1), (1, 1), (2, 1), (2, 1), (2, 1)]), 3, 5, 8).zone_cap,
            3
        );
    }
}
