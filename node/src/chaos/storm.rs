//! Random faults: rounds drawn from a seed.
//!
//! Shape: the first rounds have a different kind of fault each, in random order. Later rounds have
//! random kinds.
//! Invariant: only one disk is lost at a time, because an acknowledged write may be on only two
//! disks (W = 2). For this, the caller heals a round and waits for `recovery::is_whole` before it
//! begins the next one.

use std::fmt;

use clap::ValueEnum;
use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};
use serde::{Deserialize, Serialize};

/// The kinds of faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Fault {
    /// The node is killed.
    Kill,
    /// The node shuts down.
    Stop,
    /// The node's process is suspended.
    Pause,
    /// No packet passes between the node and the others.
    Isolate,
    /// The node receives nothing from the others, but can send.
    Deafen,
    /// Packets between the node and the others take 80 ms.
    Delay,
    /// The node is killed, and starts at once without any data.
    Wipe,
}

/// Draws rounds.
#[derive(Debug)]
pub struct Storm {
    rng: ChaCha8Rng,
    kinds: Vec<Fault>,
    /// The kinds that no round has had yet.
    unused: Vec<Fault>,
    nodes_count: usize,
}

/// The faults of one period, each with the index of its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Round {
    /// A fault that a majority quorum of three replicas outlasts.
    pub first: (usize, Fault),
    /// A further fault on another node. With it, keys can be unavailable, but no acknowledged write
    /// is lost.
    pub second: Option<(usize, Fault)>,
    /// Length of the round, from 50 to 250. The caller chooses the unit.
    pub lasting: u32,
}

impl Storm {
    /// Creates the storm of a seed, for at least one kind and one node.
    #[must_use]
    pub fn new(seed: u64, kinds: &[Fault], nodes_count: usize) -> Self {
        Self {
            rng: ChaCha8Rng::seed_from_u64(seed),
            kinds: kinds.to_vec(),
            unused: kinds.to_vec(),
            nodes_count,
        }
    }

    /// Draws the next round.
    pub fn round(&mut self) -> Round {
        let Self { rng, kinds, unused, nodes_count } = self;
        let lasting = 50 + rng.next_u32() % 201;
        let mut below = |end: usize| rng.next_u32() as usize % end;
        let node = below(*nodes_count);
        if !unused.is_empty() {
            let at = below(unused.len());
            return Round { first: (node, unused.swap_remove(at)), second: None, lasting };
        }

        let first = (node, kinds[below(kinds.len())]);
        let other = below(*nodes_count);
        let fault = kinds[below(kinds.len())];
        Round {
            first,
            second: (other != node && fault != Fault::Wipe).then_some((other, fault)),
            lasting,
        }
    }
}

impl Fault {
    /// All kinds.
    pub const ALL: [Self; 7] =
        [Self::Kill, Self::Stop, Self::Pause, Self::Isolate, Self::Deafen, Self::Delay, Self::Wipe];
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.to_possible_value().map_or(Ok(()), |value| f.write_str(value.get_name()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_rounds_have_every_fault_and_no_round_has_two_wipes_or_two_faults_on_one_node() {
        for seed in 0..100 {
            let mut storm = Storm::new(seed, &Fault::ALL, 5);
            let rounds: Vec<_> = (0..30).map(|_| storm.round()).collect();
            let first: Vec<_> =
                rounds[..Fault::ALL.len()].iter().map(|round| round.first.1).collect();
            assert!(Fault::value_variants().iter().all(|fault| first.contains(fault)), "{first:?}");
            assert!(rounds.iter().any(|round| round.second.is_some()), "{rounds:?}");
            for round in rounds {
                assert!(
                    round
                        .second
                        .is_none_or(|(node, fault)| node != round.first.0 && fault != Fault::Wipe)
                );
            }
        }
    }
}
