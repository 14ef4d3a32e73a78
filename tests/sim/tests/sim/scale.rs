//! What changes of the cluster metadata cost in a large cluster.

use shoal_sim::cluster::costs;
use shoal_testkit::tier;

#[test]
fn a_new_keyspace_and_a_join_cost_their_change_and_not_the_whole_metadata() {
    let nodes_count: usize = tier::count("nodes", [10, 10, 30]);
    let [creation, join] =
        costs::metadata_bytes(nodes_count, tier::count("keyspaces", [200, 200, 1_000]));
    println!("{nodes_count} nodes: a creation moves {creation} bytes, and a join {join}");

    // One exchange of whole states with 200 keyspaces takes 50 KB, and each of these changes needs
    // several.
    let pairs_count = (nodes_count * (nodes_count - 1)) as u64;
    assert!(creation <= 2_000 * pairs_count, "a creation moves {creation} bytes");
    assert!(join <= 50_000 * pairs_count, "a join moves {join} bytes");
}
