//! Traffic of membership, by the number of members.

use std::time::Duration;

use shoal_gossip::GossipConfig;
use shoal_gossip::simulation::load::{Load, measure};

use crate::cluster;

fn load(count: usize) -> Load {
    measure(&mut cluster(&GossipConfig::default(), count, 1), Duration::from_secs(60))
}

#[test]
fn a_member_sends_about_as_much_in_a_cluster_of_fifty_as_in_one_of_five() {
    let five = load(5);
    let fifty = load(50);
    assert!(five.bytes > 20.0, "{five:?}");
    assert!(
        fifty.bytes <= 1.3 * five.bytes && fifty.messages <= 1.3 * five.messages,
        "{five:?} {fifty:?}"
    );
    assert!(fifty.wire_bytes() <= 4096.0, "{fifty:?}");
}

#[test]
fn an_idle_member_sends_about_a_ping_and_an_ack_per_period() {
    let load = load(16);
    assert!((2.0..2.2).contains(&load.messages), "{load:?}");
}
