//! Fair shares: how many replicas each node should hold, given weights and zones.
//!
//! Shape: shares grow together in proportion to the weights. A node that holds every partition
//! stops growing, and so do the nodes of a full zone; the others continue.
//! Units: slots (one replica of one partition), in fixed point with 64 fractional bits.
//! A zone holds at most `zone_cap` replicas of one partition: ceil(n / zones), or more if some
//! zones have too few nodes.
//! Source: docs/design/layouts.md#placement. Invariant: shares sum to n x partitions, less
//! rounding.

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
    /// By node: fewest slots, about 0.95 x fair share.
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

/// Grows all shares in proportion to the weights. Full nodes and the nodes of full zones stop
/// growing.
fn fill(holders: &[ShareHolder], zone_max: &[u128], node_max: u128, total: u128) -> Vec<u128> {
    let mut fair: Vec<Option<u128>> = vec![None; holders.len()];
    while fair.iter().any(Option::is_none) {
        // The slots of nodes that have stopped growing, and the weight of the others: in one zone,
        // or in total.
        let open = |zone: Option<usize>| {
            let inside = |&(_, h): &(usize, &ShareHolder)| zone.is_none_or(|z| h.zone == z);
            let mut taken = 0;
            let mut weight = 0;
            for (i, holder) in holders.iter().enumerate().filter(inside) {
                match fair[i] {
                    Some(share) => taken += share,
                    None => weight += u128::from(holder.weight),
                }
            }
            (taken, weight)
        };

        let level = |max: u128, (taken, weight): (u128, u128)| max.saturating_sub(taken) / weight;
        let overall = (level(total, open(None)), None);
        let zones = zone_max.iter().enumerate().filter(|&(z, _)| open(Some(z)).1 > 0);
        let zones = zones.map(|(z, &max)| (level(max, open(Some(z))), Some(Full::Zone(z))));
        let nodes = holders.iter().enumerate().filter(|&(i, _)| fair[i].is_none());
        let nodes = nodes.map(|(i, h)| (node_max / u128::from(h.weight), Some(Full::Node(i))));

        // All shares grow until the next node or zone is full, or until all slots are given out.
        let (rise, full) = zones
            .chain(nodes)
            .fold(overall, |least, next| if next.0 < least.0 { next } else { least });
        for (i, holder) in holders.iter().enumerate() {
            let stops = match full {
                None => true,
                Some(Full::Zone(zone)) => holder.zone == zone,
                Some(Full::Node(node)) => i == node,
            };
            if stops && fair[i].is_none() {
                fair[i] = Some((rise * u128::from(holder.weight)).min(node_max));
            }
        }
    }
    fair.into_iter().flatten().collect()
}

/// The node or zone that becomes full next.
#[derive(Clone, Copy, Debug)]
enum Full {
    Zone(usize),
    Node(usize),
}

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
