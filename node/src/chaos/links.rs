//! The network between the nodes of one machine. Each direction of each pair of nodes can be cut or
//! delayed.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use shoal_server::faults::{LinkFault, PeerFaults};

use super::storm::Fault;

/// The distances and faults between nodes. A node is named by the address on which it listens.
#[derive(Debug, Default)]
pub struct Links {
    /// By sender and receiver.
    faults: BTreeMap<(SocketAddr, SocketAddr), LinkFault>,
    /// The number of each node's region.
    regions: BTreeMap<SocketAddr, usize>,
}

impl Links {
    /// Applies a fault of the network to one of `all` nodes. Other faults change nothing.
    pub fn inject(&mut self, fault: Fault, node: SocketAddr, all: &[SocketAddr]) {
        match fault {
            Fault::Isolate => self.isolate(&[node], all),
            Fault::Delay => self.delay(&[node], all, RANDOM_DELAY),
            Fault::Deafen => {
                for link in between(&[node], all).into_iter().filter(|(_, to)| *to == node) {
                    self.faults.entry(link).or_default().is_cut = true;
                }
            }
            Fault::Kill | Fault::Stop | Fault::Pause | Fault::Wipe => {}
        }
    }

    /// Cuts the links between a group and those of `others` that are not in it.
    pub(crate) fn isolate(&mut self, group: &[SocketAddr], others: &[SocketAddr]) {
        for link in between(group, others) {
            self.faults.entry(link).or_default().is_cut = true;
        }
    }

    /// Sets the delay in each direction between a group and those of `others` that are not in it.
    pub(crate) fn delay(&mut self, group: &[SocketAddr], others: &[SocketAddr], delay: Duration) {
        for link in between(group, others) {
            self.faults.entry(link).or_default().delay = delay;
        }
    }

    /// Puts a node into the region with this number. Faults add to the distance between regions.
    pub(crate) fn place(&mut self, node: SocketAddr, region: usize) {
        self.regions.insert(node, region);
    }

    /// Ends all faults.
    pub fn heal(&mut self) {
        self.faults.clear();
    }

    /// Returns whether either direction between two nodes is cut.
    pub(crate) fn is_cut(&self, one: SocketAddr, other: SocketAddr) -> bool {
        [(one, other), (other, one)]
            .iter()
            .any(|link| self.faults.get(link).is_some_and(|fault| fault.is_cut))
    }

    /// Returns the faults that a node must apply.
    #[must_use]
    pub fn of(&self, node: SocketAddr) -> PeerFaults {
        let mut faults = PeerFaults::new();
        for (&(from, to), &fault) in &self.faults {
            if from == node {
                faults.entry(to).or_default().outgoing = fault;
            } else if to == node {
                faults.entry(from).or_default().incoming = fault;
            }
        }

        let Some(&own) = self.regions.get(&node) else { return faults };
        for (&peer, &region) in self.regions.iter().filter(|(_, region)| **region != own) {
            let link = faults.entry(peer).or_default();
            let delay = round_trip(own, region) / 2;
            link.outgoing.delay += delay;
            link.incoming.delay += delay;
        }
        faults
    }
}

/// Returns the round trip between two regions. The first three are as far apart as Europe, North
/// America and East Asia.
fn round_trip(one: usize, other: usize) -> Duration {
    Duration::from_millis(match (one.min(other), one.max(other)) {
        (0, 1) => 80,
        (0, 2) => 220,
        _ => 150,
    })
}

fn between(group: &[SocketAddr], others: &[SocketAddr]) -> Vec<(SocketAddr, SocketAddr)> {
    let outside = others.iter().filter(|other| !group.contains(other));
    outside
        .flat_map(|&other| group.iter().flat_map(move |&node| [(node, other), (other, node)]))
        .collect()
}

/// The delay of `Fault::Delay`: about that between two continents.
const RANDOM_DELAY: Duration = Duration::from_millis(80);

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes() -> [SocketAddr; 3] {
        [1, 2, 3].map(|port| SocketAddr::from(([127, 0, 0, 1], port)))
    }

    #[test]
    fn an_isolated_group_keeps_its_own_links_and_a_delay_ends_no_cut() {
        let [a, b, c] = nodes();
        let mut links = Links::default();
        links.isolate(&[a, b], &nodes());
        links.inject(Fault::Delay, a, &nodes());
        assert_eq!(
            [links.is_cut(a, b), links.is_cut(a, c), links.is_cut(b, c)],
            [false, true, true]
        );
        assert_eq!(
            [a, c].map(|peer| links.of(b)[&peer].outgoing.delay),
            [RANDOM_DELAY, Duration::ZERO]
        );
    }

    #[test]
    fn healing_keeps_the_distance_between_regions() {
        let [a, b, c] = nodes();
        let mut links = Links::default();
        for (node, region) in [(a, 0), (b, 0), (c, 1)] {
            links.place(node, region);
        }
        links.inject(Fault::Delay, a, &nodes());
        assert_eq!(links.of(a)[&c].outgoing.delay.as_millis(), 120);
        links.heal();
        assert_eq!((links.of(a).len(), links.of(a)[&c].outgoing.delay.as_millis()), (1, 40));
    }

    #[test]
    fn both_ends_of_a_one_way_cut_drop_the_same_direction() {
        let [a, b, _] = nodes();
        let mut links = Links::default();
        links.inject(Fault::Deafen, a, &nodes());
        let ends = [links.of(a)[&b], links.of(b)[&a]];
        assert_eq!(
            ends.map(|end| (end.outgoing.is_cut, end.incoming.is_cut)),
            [(false, true), (true, false)]
        );
    }
}
