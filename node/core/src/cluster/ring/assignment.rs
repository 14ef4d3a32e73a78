//! Assigns partitions to nodes, as close to the rendezvous scores as the limits on each node allow.
//!
//! Each partition starts with its best nodes. Suppose that n1 then has too many partitions. It can
//! give one to n2, which scores it nearly as well. If n2 is full, too, n2 passes another one on to
//! n3. Of all such chains, the one is chosen that makes the sum of the scores worse by the least.
//! This is repeated until no node is above its *cap*, or no chain is left. Then nodes below their
//! *floor* are filled up in the same way.
//!
//! That is a minimum-cost flow. Each partition sends one unit for each replica through a zone to a
//! node, and a unit costs the node's score:
//!
//! ```text
//! partition ──(at most the zone cap)──> (partition, zone) ──(at most 1)──> node
//! ```
//!
//! Source: successive shortest paths (Busacker & Gowen 1960). Giving up a replica has a negative
//! cost, so paths are found by Bellman-Ford with a queue. A stable matching would be simpler, but
//! moves more data when most nodes are full (docs/design/layouts.md#placement).
//!
//! Invariants: the owners of a partition are different nodes, at most the zone cap in one zone. The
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
enum Vertex {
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
            assignment.assign_best_nodes(partition, replicas);
        }

        // First relieve the nodes above their caps. Then let those above their floors give to those
        // below.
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

    /// Gives a partition its best nodes, skipping those whose zone is full.
    fn assign_best_nodes(&mut self, partition: usize, replicas: usize) {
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
    fn cheapest_path(&self, limits: &[usize]) -> Option<Vec<Vertex>> {
        // No node could take another replica.
        if self.loads.iter().zip(limits).all(|(load, limit)| load >= limit) {
            return None;
        }

        // Search from all overloaded nodes at once.
        let mut search = Search::new(self.index(Vertex::Zone(self.partitions_count, 0)));
        for node in (0..self.loads.len()).filter(|&node| self.loads[node] > limits[node]) {
            search.begin(self.index(Vertex::Node(node)), Vertex::Node(node));
        }
        while let Some((vertex, cost)) = search.next(|vertex| self.index(vertex)) {
            self.for_each_edge(vertex, |next, more| {
                search.reach(self.index(next), next, vertex, cost + more)
            });
        }

        // The path ends at the node with capacity that is cheapest to reach.
        let with_capacity = (0..self.loads.len()).filter(|&node| self.loads[node] < limits[node]);
        let reached = with_capacity
            .filter_map(|node| Some((search.costs[self.index(Vertex::Node(node))]?, node)));
        let (_, end) = reached.min()?;
        Some(search.path(Vertex::Node(end), |vertex| self.index(vertex)))
    }

    /// Calls `visit` for every edge from a vertex, with its cost.
    fn for_each_edge(&self, from: Vertex, mut visit: impl FnMut(Vertex, i64)) {
        match from {
            // A node can give up any of its partitions, which takes its score off the sum.
            Vertex::Node(node) => {
                for partition in
                    (0..self.partitions_count).filter(|&partition| self.owned[partition][node])
                {
                    visit(
                        Vertex::Zone(partition, self.holders[node].zone),
                        -self.scores[node][partition].0,
                    );
                }
            }
            // The free replica can leave the zone, or go to another node in it.
            Vertex::Zone(partition, zone) => {
                if self.zone_counts[partition][zone] > 0 {
                    visit(Vertex::Partition(partition), 0);
                }
                for (node, holder) in self.holders.iter().enumerate() {
                    if holder.zone == zone && !self.owned[partition][node] {
                        visit(Vertex::Node(node), self.scores[node][partition].0);
                    }
                }
            }
            // It can enter any zone that is below its cap.
            Vertex::Partition(partition) => {
                for (zone, &count) in self.zone_counts[partition].iter().enumerate() {
                    if count < self.shares.zone_cap {
                        visit(Vertex::Zone(partition, zone), 0);
                    }
                }
            }
        }
    }

    /// Moves one unit along a path.
    fn shift(&mut self, path: &[Vertex]) {
        for pair in path.windows(2) {
            match (pair[0], pair[1]) {
                (Vertex::Node(node), Vertex::Zone(partition, _)) => {
                    self.owned[partition][node] = false;
                    self.loads[node] -= 1;
                }
                (Vertex::Zone(partition, _), Vertex::Node(node)) => {
                    self.owned[partition][node] = true;
                    self.loads[node] += 1;
                }
                (Vertex::Zone(partition, zone), Vertex::Partition(_)) => {
                    self.zone_counts[partition][zone] -= 1
                }
                (Vertex::Partition(_), Vertex::Zone(partition, zone)) => {
                    self.zone_counts[partition][zone] += 1
                }
                (
                    Vertex::Node(_) | Vertex::Partition(_),
                    Vertex::Node(_) | Vertex::Partition(_),
                )
                | (Vertex::Zone(..), Vertex::Zone(..)) => {
                    unreachable!(
                        "edges lead from nodes and partitions to zones, and from zones back"
                    )
                }
            }
        }
    }

    /// Numbers the vertices without gaps. The number after the last one is their count.
    fn index(&self, vertex: Vertex) -> usize {
        let nodes = self.holders.len();
        match vertex {
            Vertex::Node(node) => node,
            Vertex::Partition(partition) => nodes + partition,
            Vertex::Zone(partition, zone) => {
                nodes + self.partitions_count + partition * self.zones_count + zone
            }
        }
    }
}

/// A Bellman-Ford search for the cheapest paths from several start vertices.
struct Search {
    /// By vertex: cost of the cheapest known path.
    costs: Vec<Option<i64>>,
    /// By vertex: the vertex before it on that path.
    before: Vec<Option<Vertex>>,
    /// By vertex: whether it is in `queue`.
    is_queued: Vec<bool>,
    /// The vertices whose cost has fallen since their edges were last followed.
    queue: VecDeque<Vertex>,
}

impl Search {
    fn new(vertices_count: usize) -> Self {
        Self {
            costs: vec![None; vertices_count],
            before: vec![None; vertices_count],
            is_queued: vec![false; vertices_count],
            queue: VecDeque::new(),
        }
    }

    fn begin(&mut self, index: usize, vertex: Vertex) {
        self.costs[index] = Some(0);
        self.is_queued[index] = true;
        self.queue.push_back(vertex);
    }

    fn next(&mut self, index: impl Fn(Vertex) -> usize) -> Option<(Vertex, i64)> {
        let vertex = self.queue.pop_front()?;
        let index = index(vertex);
        self.is_queued[index] = false;
        Some((vertex, self.costs[index]?))
    }

    /// Notes a path to `vertex` through `before`, if it is cheaper than the known one.
    fn reach(&mut self, index: usize, vertex: Vertex, before: Vertex, cost: i64) {
        if self.costs[index].is_some_and(|known| known <= cost) {
            return;
        }
        self.costs[index] = Some(cost);
        self.before[index] = Some(before);
        if !std::mem::replace(&mut self.is_queued[index], true) {
            self.queue.push_back(vertex);
        }
    }

    /// Returns the path to `end` from its start.
    fn path(&self, end: Vertex, index: impl Fn(Vertex) -> usize) -> Vec<Vertex> {
        let mut path = vec![end];
        while let Some(before) = path.last().and_then(|&vertex| self.before[index(vertex)]) {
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
