//! Traffic of membership per member and second.

use std::time::Duration;

use shoal_gossip::simulation::load::{Load, measure};
use shoal_gossip::simulation::{Network, feed};
use shoal_gossip::{Gossip, GossipConfig, Input, Member};
use shoal_protocol::id::NodeId;

use crate::{Options, cluster, seconds, table};

pub(crate) fn print(options: &Options) {
    let config = GossipConfig::default();
    let time = seconds(120.0);
    let rows = options.members.iter().map(|&count| {
        let mut network = cluster(&config, count, 1);
        network.run_for(REST);
        let quiet = measure(&mut network, time);
        let busy = describing(&mut cluster(&config, count, 2), time);
        let mut row = vec![count.to_string()];
        row.extend(cells(quiet));
        row.extend(cells(busy));
        row
    });
    let head = [
        "members",
        "messages/s",
        "bytes/s",
        "on the wire",
        "messages/s, busy",
        "bytes/s, busy",
        "on the wire, busy",
    ];
    let title =
        "Sent per member and second; busy: the description of every member changes once a minute";
    table::print(title, &head, &rows.collect::<Vec<_>>());
}

fn cells(load: Load) -> [String; 3] {
    [
        format!("{:.2}", load.messages),
        format!("{:.0}", load.bytes),
        format!("{:.0}", load.wire_bytes()),
    ]
}

/// Changes the description of every member once a minute, one member after the other.
fn describing(network: &mut Network<Gossip>, time: Duration) -> Load {
    let count = network.count();
    let pause = Duration::from_secs(60) / count as u32;
    network.take_traffic();
    let mut total = Load { messages: 0.0, bytes: 0.0 };
    let iterations = (time.as_secs_f64() / pause.as_secs_f64()) as usize;
    for iteration in 0..iterations {
        network.act(iteration % count, |gossip, now, out| {
            let member = Member { weight: iteration as u32, ..gossip.own().clone() };
            debug_assert_eq!(member.node, NodeId((iteration % count) as u64));
            feed(gossip, now, Input::Describe(member), out);
        });
        let part = measure(network, pause);
        total.messages += part.messages / iterations as f64;
        total.bytes += part.bytes / iterations as f64;
    }
    total
}

/// Time after which even the largest new cluster has no more news of its formation.
const REST: Duration = Duration::from_secs(120);
