//! The choice of the replica that gets a request.

use std::collections::BTreeSet;

use super::*;

#[tokio::test(start_paused = true)]
async fn requests_are_spread_over_the_near_replicas_and_reach_the_far_one_only_if_those_are_silent()
{
    let cluster = FakeCluster::start(3);
    cluster.set_holders(&[0, 1, 2]);
    cluster.set_round_trip("a", Duration::from_millis(80));
    let counter = counter(&connect(&cluster).await).await;
    let read_all = async || {
        let before = cluster.log().len();
        assert!(join_all((0..8).map(|_| counter.read())).await.iter().all(Result::is_ok));
        cluster.log().into_iter().skip(before).map(|(node, _)| node).collect::<BTreeSet<_>>()
    };

    // The first requests fetch the routes and open the connections.
    for _ in 0..4 {
        read_all().await;
    }
    assert_eq!(Vec::from_iter(read_all().await), ["b", "c"]);

    for near in ["b", "c"] {
        cluster.script(near, &[Act::ApplyThenSilence]);
    }
    counter.read().await.unwrap();
    assert_eq!(cluster.log().last().unwrap().0, "a");
}
