//! After any sequence of faults, all members agree again and stay in agreement.
//!
//! Shape: a minute of random faults from one seed. Members are cut off in one or both directions,
//! blocked, frozen, killed (some after a goodbye) and restarted under a new boot nonce; packets are
//! lost; descriptions change. Then all faults end. Killed members stay dead.

use std::time::Duration;

use shoal_gossip::simulation::{self, Network, feed, member};
use shoal_gossip::{Gossip, GossipConfig, Input, Member};
use shoal_protocol::id::NodeId;
use shoal_testkit::tier;

use crate::{RECOVERY_BOUND, cluster};

const COUNT: usize = 9;

struct Chaos {
    network: Network<Gossip>,
    /// Member of each restart, in order; the first restart has boot nonce 1.
    lives: Vec<usize>,
}

impl Chaos {
    fn step(&mut self) {
        let one = self.network.chance(COUNT);
        let other = self.network.chance(COUNT);
        match self.network.chance(11) {
            0 => self.network.cut(one, other),
            1 => self.network.partition(|index| index == one),
            2 => self.network.partition(|index| index < one),
            3 | 4 => self.network.heal(),
            5 => self.network.set_loss([0.0, 0.1, 0.5][one % 3]),
            6 if self.network.lives(one) => self.network.block(one),
            7 if self.network.lives(one) => self.network.freeze(one),
            8 if self.network.lives(one) => self.network.release(one),
            9 if one > 0 && self.network.lives(one) => {
                if other.is_multiple_of(2) {
                    self.network.act(one, |list, now, out| feed(list, now, Input::Leave, out));
                }
                self.network.kill(one);
            }
            9 => {}
            10 if !self.network.lives(one) => self.restart(one),
            6..=8 | 10.. => self.describe(one),
        }

        let pause = self.network.chance(4000) as u64;
        self.network.run_for(Duration::from_millis(pause));
    }

    fn restart(&mut self, index: usize) {
        self.lives.push(index);
        let node = NodeId(index as u64);
        let boot_nonce = self.lives.len() as u64;
        let now = self.network.now();
        let list = simulation::gossip(&GossipConfig::default(), node, boot_nonce, now, boot_nonce);
        self.network.restart(index, list);
        // The member may be cut off now, so the messages that follow from meeting the seed may be
        // lost.
        self.network
            .act(index, |list, now, out| feed(list, now, Input::Met(member(NodeId(0), 0)), out));
        self.network
            .act(0, |list, now, out| feed(list, now, Input::Met(member(node, boot_nonce)), out));
    }

    fn describe(&mut self, index: usize) {
        if self.network.lives(index) {
            self.network.act(index, |list, now, out| {
                let described = Member { weight: list.own().weight + 1, ..list.own().clone() };
                feed(list, now, Input::Describe(described), out);
            });
        }
    }

    /// Returns whether all members agree on which members live, and know the current description of
    /// each.
    fn agrees(network: &Network<Gossip>) -> bool {
        let living = || {
            (0..COUNT).filter(|index| network.lives(*index)).map(|index| network.protocol(index))
        };
        let knows = |list: &Gossip, other: &Gossip| {
            list.own() == other.own()
                || list.member(other.own().node).is_some_and(|known| known == other.own())
        };
        network.agrees() && living().all(|list| living().all(|other| knows(list, other)))
    }
}

fn play(seed: u64) {
    let mut chaos =
        Chaos { network: cluster(&GossipConfig::default(), COUNT, seed), lives: Vec::new() };
    let end = chaos.network.now() + Duration::from_secs(60);
    while chaos.network.now() < end {
        chaos.step();
    }

    let Chaos { mut network, lives } = chaos;
    network.heal();
    network.set_loss(0.0);
    for index in (0..COUNT).filter(|&index| network.lives(index)).collect::<Vec<_>>() {
        network.release(index);
        // A member that was restarted while cut off meets its seed again, as its host would
        // arrange. Other members get no help.
        if lives.contains(&index) {
            let own = network.protocol(index).own().clone();
            let seed = network.protocol(0).own().clone();
            network.act(index, |list, now, out| feed(list, now, Input::Met(seed), out));
            network.act(0, |list, now, out| feed(list, now, Input::Met(own), out));
        }
    }

    let healed = network.now();
    assert!(
        network.run_while(healed + RECOVERY_BOUND, |network| !Chaos::agrees(network)),
        "seed {seed}: members do not agree"
    );

    network.run_for(Duration::from_secs(30));
    network.take_history();
    network.run_for(Duration::from_secs(60));
    assert_eq!(network.take_history(), [], "seed {seed}: beliefs still change");
    assert!(Chaos::agrees(&network), "seed {seed}: agreement was lost again");
}

#[test]
fn after_any_faults_all_members_agree_and_stay_in_agreement() {
    for seed in tier::seeds([40, 200, 2_000]) {
        play(seed);
    }
}
