//! The scripts of the tales. Their text is part of the files in `tests/traces/`.

use shoal_core::cluster::ring::{Intent, Layout, NodeRole, Ring};
use shoal_protocol::id::Partition;

use super::{Tale, metric};
use crate::cluster::world::World;

/// Dynamo, Figure 2 and §4.6.
#[must_use]
pub fn hinted_handoff() -> String {
    let head = "Hinted handoff: A is down, so D holds a write for A, and hands it over when A is back.\n\
                Dynamo, Figure 2 and §4.6. The replicas of key K are on A, B and C. D is next on the preference list.";
    let suits = |world: &World, partition| primaries(world, 4, partition) == [0, 1, 2];
    let mut story = Tale::begin(head, &["A", "B", "C", "D"], 4, suits);

    story.say("A client writes D1 through A, and waits for three acks.");
    story.put("A", "D1", None, 3);
    story.tell_held();

    story.say("A fails, and the other nodes notice.");
    story.crash("A");
    story.until(|sim| (1..4).all(|node| reached(&sim.world, node) == 3));
    story.tell_held();

    story.say("A client reads through B, and replaces D1 with D2. It waits for three acks again.");
    let read = story.get("B");
    story.put("B", "D2", Some(&read), 3);
    story.tell_held();

    story.say("A is back. D hands the write over and deletes its copy. (Anti-entropy that A begins is left out.)");
    let begin = story.talk_len();
    story.boot("A");
    story.rest();
    story.tell_handoff(begin);
    story.tell_held();
    story.text
}

/// Dynamo, Figure 3.
#[must_use]
pub fn divergence_and_reconciliation() -> String {
    let head = "Divergence and reconciliation: two clients replace D2 at the same time, and a third one reconciles their versions.\n\
                Dynamo, Figure 3: \"Version evolution of an object over time\". The clocks in quotes are from the figure.";
    let mut story = Tale::begin(head, &["Sx", "Sy", "Sz"], 3, |_, _| true);

    story.say("A client writes D1 through Sx. \"D1 ([Sx,1])\"");
    story.put("Sx", "D1", None, 2);
    story.tell_held();

    story.say("The client reads, and writes D2 through Sx. \"D2 ([Sx,2])\"");
    let read = story.get("Sx");
    story.put("Sx", "D2", Some(&read), 2);
    story.tell_held();

    story.say("Two clients read D2.");
    let first = story.get("Sy");
    let second = story.get("Sz");

    story.say("The first writes D3 through Sy. \"D3 ([Sx,2],[Sy,1])\"");
    story.put("Sy", "D3", Some(&first), 2);
    story.tell_held();

    story.say("The second, which has not seen D3, writes D4 through Sz. \"D4 ([Sx,2],[Sz,1])\"");
    story.put("Sz", "D4", Some(&second), 2);
    story.tell_held();

    story.say("A client reads both, and writes D5 through Sx. \"D5 ([Sx,3],[Sy,1],[Sz,1])\"");
    let read = story.get("Sx");
    story.put("Sx", "D5", Some(&read), 2);
    story.tell_held();
    story.text
}

/// Dynamo, §4.7.
#[must_use]
pub fn replica_synchronisation() -> String {
    let head = "Replica synchronisation: a replica missed a write, and anti-entropy with Merkle trees finds it.\n\
                Dynamo, §4.7. The key K is one of thirty in its partition. Only K is sent.";
    let mut story = Tale::begin(head, &["A", "B", "C"], 3, |_, _| true);
    story.put_others(29);

    story.say("A client writes D1 through A.");
    story.put("A", "D1", None, 2);

    story.say("C fails. The client reads, and writes D2 through A.");
    story.crash("C");
    story.until(|sim| (0..2).all(|node| reached(&sim.world, node) == 2));
    let read = story.get("A");
    story.put("A", "D2", Some(&read), 2);
    story.tell_held();

    story.say(
        "A and B lose power, and forget that C missed a write. All three nodes start again, and compare\n\
         their data, from the root of the partition's tree down.",
    );
    for name in ["A", "B"] {
        story.crash(name);
    }
    let begin = story.talk_len();
    for name in ["A", "B", "C"] {
        story.boot(name);
    }
    story.rest();
    story.tell_exchange(begin, None);
    story.tell_held();
    story.text
}

/// Dynamo, §4.9.
#[must_use]
pub fn join_with_transfer() -> String {
    let head = "Join with transfer: X joins and replaces D as a replica of key K, while a client writes to K.\n\
                Dynamo, §4.9: X comes between A and B in Figure 2. Of the replicas B, C and D, D is no longer needed.";
    let suits = |world: &World, partition| primaries(world, 4, partition) == [0, 1, 3];
    let mut story = Tale::begin(head, &["B", "C", "D", "X"], 3, suits);
    story.put_others(4);

    story.say("A client writes D1 through B. Four other keys are in the same partition.");
    story.put("B", "D1", None, 2);
    story.tell_held();
    let read = story.get("B");

    story.say("X starts, and joins the layout. While the old and the new layout are both active, a client writes D2.");
    let begin = story.talk_len();
    story.boot("X");
    story.until(|sim| sim.world.status(0).is_some_and(|status| metric(&status, "layouts") == 2));
    story.put("B", "D2", Some(&read), 2);

    story.say("X gets the partition from its old replicas. This is the first complete exchange:");
    story.rest();
    story.tell_exchange(begin, Some("X"));

    story.say("All nodes have the data that the new layout assigns to them, and the old layout is retired.");
    story.tell_held();
    story.text
}

/// Returns the primaries of a partition in a cluster of the first `members` machines, in the order
/// of the machines.
fn primaries(world: &World, members: usize, partition: Partition) -> Vec<usize> {
    let nodes = (0..members).map(|node| (world.id(node), NodeRole::active(""))).collect();
    let ring = Ring::new(Layout::new(Intent::of(nodes), Default::default()));
    (0..members).filter(|node| ring.preference(partition).is_primary(world.id(*node))).collect()
}

/// Returns the number of nodes that a node can reach, itself included.
fn reached(world: &World, node: usize) -> usize {
    world
        .status(node)
        .map_or(0, |status| status.members.iter().filter(|member| member.is_reachable()).count())
}
