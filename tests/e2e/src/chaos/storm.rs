//! The faults: rounds drawn from a seed. The faults of a round end before the next round begins.
//!
//! Shape: the first rounds have a different kind of fault each, in random order. Later rounds have random kinds,
//! often two at once on different nodes.
//! Units: a round lasts for a number of operations. Invariant: only one disk is lost at a time, because an
//! acknowledged write may be on only two disks (W = 2).

use std::fmt;

use rustix::process::Signal;
use shoal_sim::cluster::dice::Dice;

use super::servers::Servers;

/// The kinds of faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// The node is killed, and starts again at the end of the round.
    Killed,
    /// The node shuts down, and starts again at the end of the round.
    Stopped,
    /// The node's process is suspended.
    Paused,
    /// No packet passes between the node and the others.
    CutOff,
    /// The node receives nothing from the others, but can send.
    Deaf,
    /// The node is killed, and starts at once without any data.
    DiskLost,
}

/// Faults at the same time, each on a different node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Round {
    faults: Vec<(usize, Fault)>,
    /// Length of the round, in clients' operations.
    pub(super) lasting: u64,
}

impl Round {
    /// Draws a number of rounds for a cluster of `nodes` nodes.
    pub(super) fn draw(dice: &mut Dice, rounds: usize, nodes: usize) -> Vec<Self> {
        let mut first = dice.shuffled(Fault::ALL.to_vec()).into_iter();
        let mut round = || {
            let (fault, is_late) = first.next().map_or_else(|| (dice.pick(&Fault::ALL), true), |fault| (fault, false));
            let victim = dice.index(nodes);
            let mut faults = vec![(victim, fault)];
            if is_late && dice.percent(60) {
                let other = (victim + 1 + dice.index(nodes - 1)) % nodes;
                let others: Vec<_> = Fault::ALL.into_iter().filter(|other| *other != Fault::DiskLost).collect();
                faults.push((other, dice.pick(&others)));
            }
            Self { faults, lasting: dice.between(50, 250) }
        };
        (0..rounds).map(|_| round()).collect()
    }

    pub(super) async fn begin(&self, servers: &mut Servers) {
        let nodes = servers.links.relays.len();
        for &(node, fault) in &self.faults {
            let others = (0..nodes).filter(|other| *other != node);
            match fault {
                Fault::Killed => servers.kill(node).await,
                Fault::Stopped => servers.stop(node).await,
                Fault::Paused => servers.signal(node, Signal::STOP),
                Fault::CutOff => servers.links.cut(others.flat_map(|other| [(node, other), (other, node)])),
                Fault::Deaf => servers.links.cut(others.map(|other| (other, node))),
                Fault::DiskLost => {
                    servers.kill(node).await;
                    servers.wipe(node);
                    servers.start_again(node);
                }
            }
        }
    }

    pub(super) fn end(&self, servers: &mut Servers) {
        servers.links.heal();
        for &(node, fault) in &self.faults {
            match fault {
                Fault::Killed | Fault::Stopped => servers.start_again(node),
                Fault::Paused => servers.signal(node, Signal::CONT),
                Fault::CutOff | Fault::Deaf | Fault::DiskLost => {}
            }
        }
    }
}

impl Fault {
    pub(super) const ALL: [Self; 6] =
        [Self::Killed, Self::Stopped, Self::Paused, Self::CutOff, Self::Deaf, Self::DiskLost];
}

impl fmt::Display for Round {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (node, fault) in &self.faults {
            write!(f, "node{node} {fault:?}, ")?;
        }
        write!(f, "for {} operations", self.lasting)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_rounds_have_every_fault_and_no_round_has_two_on_one_node() {
        for seed in 0..100 {
            let rounds = Round::draw(&mut Dice::new(seed), 30, 5);
            let first: Vec<_> = rounds[..Fault::ALL.len()].iter().map(|round| round.faults[0].1).collect();
            assert!(Fault::ALL.iter().all(|fault| first.contains(fault)), "{first:?}");
            assert!(rounds.iter().any(|round| round.faults.len() == 2), "{rounds:?}");
            for round in rounds {
                let lost = round.faults.iter().filter(|(_, fault)| *fault == Fault::DiskLost);
                assert!(lost.count() <= 1 && round.faults.iter().skip(1).all(|(node, _)| *node != round.faults[0].0));
            }
        }
    }
}
