//! Assignment of partitions to nodes: each partition starts with its best nodes; then replicas move
//! along the cheapest paths until no node is above its cap or below its floor.
//!
//! Shape: a minimum-cost flow. Each partition sends `replicas` units through its zones to nodes, at
//! most the zone cap through each zone. A unit costs the node's score. Without caps on nodes, the
//! cheapest flow gives every partition its best nodes; this is the start. While a node is above its
//! cap, the cheapest chain of exchanges moves one unit from it to a node with capacity. (Successive
//! shortest paths: Busacker & Gowen 1960. Giving up a replica has a negative cost, so the search is
//! Bellman & Ford with a queue.) If no chain exists, the node stays above its cap. Then nodes above
//! their floors give to those below, in the same way. Why not a stable matching: there, a full node
//! refuses the partitions that it scores worst, without regard to where they go next, and the
//! resulting chains grow long when most nodes are full; see docs/decisions/0013.
//! Invariants: the owners of a partition are different nodes, at most the zone cap in one zone; the
//! result is a pure function of scores, shares and zones.

use std::collections::VecDeque;

use super::rendezvous::Score;
use super::shares::{RingShares, ShareHolder};

/// The flow. Nodes, partitions and zones are numbered.
pub(super) struct Assignment<'a> {
    holders: &'a [ShareHolder],
    shares: &'a RingShares,
    /// By node and partition.
    scores: &'a [Vec<Score>],
    partitions_count: usize,
    zones_count: usize,
    /// By partition and node: whether the node owns the partition.
    owned: Vec<Vec<bool>>,
    /// By partition and zone: number of owners.
    zone_counts: Vec<Vec<usize>>,
    /// By node: number of partitions owned.
    loads: Vec<usize>,
}

/// A vertex of the flow's graph.
#[derive(Clone, Copy, Debug)]
enum Stop {
    Node(usize),
    /// A partition that needs one more owner in any zone.
    Partition(usize),
    /// A partition that needs one more owner in this zone.
    Zone(usize, usize),
}

impl<'a> Assignment<'a> {
    /// Assigns `replicas` owners to each of `partitions_count` partitions.
    pub(super) fn of(
        holders: &'a [ShareHolder],
        shares: &'a RingShares,
        scores: &'a [Vec<Score>],
        replicas: usize,
        partitions_count: usize,
    ) -> Self {
        let zones_count = holders.iter().map(|holder| holder.zone + 1).max().unwrap_or(0);
        let mut assignment = Self {
            holders,
            shares,
            scores,
            partitions_count,
            zones_count,
            owned: vec![vec![false; holders.len()]; partitions_count],
            zone_counts: vec![vec![0; zones_count]; partitions_count],
            loads: vec![0; holders.len()],
        };
        for partition in 0..partitions_count {
            assignment.take_the_best(partition, replicas);
        }
        for limits in [&shares.caps, &shares.floors] {
            while let Some(path) = assignment.cheapest_path(limits) {
                assignment.shift(&path);
            }
        }
        assignment
    }

    /// Returns the owners of a partition, best score first.
    pub(super) fn owners(&self, partition: usize) -> Vec<usize> {
        let mut ranked = self.ranked(partition);
        ranked.retain(|&node| self.owned[partition][node]);
        ranked
    }

    /// Returns all nodes, best score first; equal scores rank by id.
    pub(super) fn ranked(&self, partition: usize) -> Vec<usize> {
        let mut nodes: Vec<usize> = (0..self.holders.len()).collect();
        nodes.sort_by_key(|&node| self.scores[node][partition]);
        nodes
    }

    fn take_the_best(&mut self, partition: usize, replicas: usize) {
        let mut left = replicas;
        for node in self.ranked(partition) {
            let zone = self.holders[node].zone;
            if left > 0 && self.zone_counts[partition][zone] < self.shares.zone_cap {
                left -= 1;
                self.owned[partition][node] = true;
                self.zone_counts[partition][zone] += 1;
                self.loads[node] += 1;
            }
        }
    }

    /// Finds the cheapest path from a node above its limit to a node below its limit.
    fn cheapest_path(&self, limits: &[usize]) -> Option<Vec<Stop>> {
        if self.loads.iter().zip(limits).all(|(load, limit)| load >= limit) {
            return None;
        }

        let mut search = Search::new(self.index(Stop::Zone(self.partitions_count, 0)));
        for node in (0..self.loads.len()).filter(|&node| self.loads[node] > limits[node]) {
            search.begin(self.index(Stop::Node(node)), Stop::Node(node));
        }
        while let Some((stop, cost)) = search.next(|stop| self.index(stop)) {
            self.steps(stop, |next, more| search.reach(self.index(next), next, stop, cost + more));
        }
        let with_capacity = (0..self.loads.len()).filter(|&node| self.loads[node] < limits[node]);
        let reached = with_capacity
            .filter_map(|node| Some((search.costs[self.index(Stop::Node(node))]?, node)));
        let (_, end) = reached.min()?;
        Some(search.path(Stop::Node(end), |stop| self.index(stop)))
    }

    /// Calls `go` for every edge from a vertex, with its cost.
    fn steps(&self, from: Stop, mut go: impl FnMut(Stop, i64)) {
        match from {
            Stop::Node(node) => {
                for partition in
                    (0..self.partitions_count).filter(|&partition| self.owned[partition][node])
                {
                    go(
                        Stop::Zone(partition, self.holders[node].zone),
                        -self.scores[node][partition].0,
                    );
                }
            }
            Stop::Zone(partition, zone) => {
                if self.zone_counts[partition][zone] > 0 {
                    go(Stop::Partition(partition), 0);
                }
                for (node, holder) in self.holders.iter().enumerate() {
                    if holder.zone == zone && !self.owned[partition][node] {
                        go(Stop::Node(node), self.scores[node][partition].0);
                    }
                }
            }
            Stop::Partition(partition) => {
                for (zone, &count) in self.zone_counts[partition].iter().enumerate() {
                    if count < self.shares.zone_cap {
                        go(Stop::Zone(partition, zone), 0);
                    }
                }
            }
        }
    }

    /// Moves one unit along a path.
    fn shift(&mut self, path: &[Stop]) {
        for pair in path.windows(2) {
            match (pair[0], pair[1]) {
                (Stop::Node(node), Stop::Zone(partition, _)) => {
                    self.owned[partition][node] = false;
                    self.loads[node] -= 1;
                }
                (Stop::Zone(partition, _), Stop::Node(node)) => {
                    self.owned[partition][node] = true;
                    self.loads[node] += 1;
                }
                (Stop::Zone(partition, zone), Stop::Partition(_)) => {
                    self.zone_counts[partition][zone] -= 1
                }
                (Stop::Partition(_), Stop::Zone(partition, zone)) => {
                    self.zone_counts[partition][zone] += 1
                }
                (Stop::Node(_) | Stop::Partition(_), Stop::Node(_) | Stop::Partition(_))
                | (Stop::Zone(..), Stop::Zone(..)) => {
                    unreachable!(
                        "`steps` leads from nodes and partitions to zones, and from zones back"
                    )
                }
            }
        }
    }

    /// Numbers the vertices without gaps. The number after the last one is their count.
    fn index(&self, stop: Stop) -> usize {
        let nodes = self.holders.len();
        match stop {
            Stop::Node(node) => node,
            Stop::Partition(partition) => nodes + partition,
            Stop::Zone(partition, zone) => {
                nodes + self.partitions_count + partition * self.zones_count + zone
            }
        }
    }
}

/// Search for cheapest paths from several start vertices.
struct Search {
    /// By vertex: cost of the cheapest known path.
    costs: Vec<Option<i64>>,
    /// By vertex: the vertex before it on that path.
    before: Vec<Option<Stop>>,
    waits: Vec<bool>,
    queue: VecDeque<Stop>,
}

impl Search {
    fn new(stops_count: usize) -> Self {
        Self {
            costs: vec![None; stops_count],
            before: vec![None; stops_count],
            waits: vec![false; stops_count],
            queue: VecDeque::new(),
        }
    }

    fn begin(&mut self, index: usize, stop: Stop) {
        self.costs[index] = Some(0);
        self.waits[index] = true;
        self.queue.push_back(stop);
    }

    fn next(&mut self, index: impl Fn(Stop) -> usize) -> Option<(Stop, i64)> {
        let stop = self.queue.pop_front()?;
        let index = index(stop);
        self.waits[index] = false;
        Some((stop, self.costs[index]?))
    }

    fn reach(&mut self, index: usize, stop: Stop, before: Stop, cost: i64) {
        if self.costs[index].is_some_and(|known| known <= cost) {
            return;
        }
        self.costs[index] = Some(cost);
        self.before[index] = Some(before);
        if !std::mem::replace(&mut self.waits[index], true) {
            self.queue.push_back(stop);
        }
    }

    /// Returns the path to `end` from its start.
    fn path(&self, end: Stop, index: impl Fn(Stop) -> usize) -> Vec<Stop> {
        let mut path = vec![end];
        while let Some(before) = path.last().and_then(|&stop| self.before[index(stop)]) {
            path.push(before);
        }
        path.reverse();
        path
    }
}

#[cfg(test)]
mod tests {
    use rand_chacha::ChaCha8Rng;
    use rand_core::{Rng, SeedableRng};

    use super::*;

    const REPLICAS: usize = 2;
    const PARTITIONS: usize = 4;

    /// Returns all pairs of owners that the zone cap allows, among four nodes.
    fn choices(holders: &[ShareHolder], zone_cap: usize) -> Vec<Vec<usize>> {
        let pairs = (0..4).flat_map(|a| (a + 1..4).map(move |b| vec![a, b]));
        pairs
            .filter(|pair| zone_cap > 1 || holders[pair[0]].zone != holders[pair[1]].zone)
            .collect()
    }

    fn least_cost(
        choices: &[Vec<usize>],
        scores: &[Vec<Score>],
        caps: &[usize],
        partition: usize,
    ) -> Option<i64> {
        if partition == PARTITIONS {
            return Some(0);
        }
        let with = |nodes: &Vec<usize>| {
            let mut caps = caps.to_vec();
            for &node in nodes {
                caps[node] = caps[node].checked_sub(1)?;
            }
            let cost: i64 = nodes.iter().map(|&node| scores[node][partition].0).sum();
            Some(cost + least_cost(choices, scores, &caps, partition + 1)?)
        };
        choices.iter().filter_map(with).min()
    }

    #[test]
    fn no_other_assignment_within_the_caps_costs_less() {
        let mut rng = ChaCha8Rng::seed_from_u64(5);
        let mut feasible = 0;

        for case in 0..300 {
            let zones = if case % 2 == 0 { [0, 0, 1, 1] } else { [0, 1, 2, 2] };
            let holders = zones.map(|zone| ShareHolder { zone, weight: 1 });
            let caps: Vec<usize> = (0..4).map(|_| 1 + (rng.next_u64() % 4) as usize).collect();
            let zone_cap = 1 + (rng.next_u64() % 2) as usize;
            let shares = RingShares { zone_cap, floors: vec![0; 4], caps, unusable: Vec::new() };
            let mut score = || Score((rng.next_u64() >> 20).cast_signed());
            let scores: Vec<Vec<Score>> =
                (0..4).map(|_| (0..PARTITIONS).map(|_| score()).collect()).collect();
            let assignment = Assignment::of(&holders, &shares, &scores, REPLICAS, PARTITIONS);
            let owned = (0..PARTITIONS).flat_map(|index| {
                assignment.owners(index).into_iter().map(move |node| (node, index))
            });
            let cost: i64 = owned.map(|(node, partition)| scores[node][partition].0).sum();
            let is_within =
                assignment.loads.iter().zip(&shares.caps).all(|(load, cap)| load <= cap);
            let least = least_cost(&choices(&holders, zone_cap), &scores, &shares.caps, 0);
            assert_eq!(is_within.then_some(cost), least, "{scores:?} {shares:?}");
            feasible += usize::from(is_within);
        }

        assert!(feasible > 100 && feasible < 300, "{feasible} of 300 have a solution");
    }

    #[test]
    fn a_node_below_its_floor_takes_the_cheapest_partition() {
        let holders = [ShareHolder { zone: 0, weight: 1 }; 2];
        let shares =
            RingShares { zone_cap: 1, floors: vec![1, 1], caps: vec![3, 3], unusable: Vec::new() };
        let scores = [[1, 5, 1], [4, 6, 3]].map(|row| row.map(Score).to_vec());
        let assignment = Assignment::of(&holders, &shares, &scores, 1, 3);
        assert_eq!([0, 1, 2].map(|partition| assignment.owners(partition)[0]), [0, 1, 0]);
    }

    #[test]
    fn replicas_that_fit_under_no_cap_go_above_one() {
        let holders = [0, 0, 1].map(|zone| ShareHolder { zone, weight: 1 });
        let shares = RingShares {
            zone_cap: 1,
            floors: vec![0; 3],
            caps: vec![1, 1, 1],
            unusable: Vec::new(),
        };
        let scores = [1, 2, 3].map(|score| vec![Score(score); 2]);
        let assignment = Assignment::of(&holders, &shares, &scores, 2, 2);
        assert_eq!(assignment.loads, [1, 1, 2]);
    }
}
