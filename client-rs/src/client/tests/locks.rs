//! Locks, with nodes that grant everything or stay silent. All times are virtual.

use shoal_protocol::conditional::{Change, Proposal};
use tokio::time::timeout;

use super::*;
use crate::client::Lock;
use crate::transport::locked;

const MINUTE: Duration = Duration::from_secs(60);
const MOMENT: Duration = Duration::from_millis(10);

async fn lock(client: &Client) -> Lock {
    client.keyspace("app").await.unwrap().collection("c").unwrap().lock("k").unwrap()
}

/// Returns the number of releases that nodes get within a minute.
async fn releases_count(cluster: &FakeCluster) -> usize {
    timeout(MINUTE, std::future::pending::<()>()).await.unwrap_err();
    let releases = cluster.log().into_iter().filter(|(_, request)| {
        let Data(DataRequest::Propose(Proposal { write: Some(write), .. })) = request else {
            return false;
        };
        matches!(write.change, Change::Release { .. })
    });
    releases.count()
}

#[tokio::test(start_paused = true)]
async fn a_short_lease_outlasts_a_hanging_node_with_a_long_deadline_and_no_retry_budget() {
    let cluster = FakeCluster::start(3);
    let client = connect_with(&cluster, Client::builder().deadline(MINUTE)).await;
    let lease = lock(&client).await.hold_for(20 * MOMENT).try_acquire().await.unwrap();

    while locked(&client.engine.budget).spend() {}
    cluster.script("a", &vec![Act::ApplyThenSilence; 100]);
    assert!(timeout(200 * MOMENT, lease.lost()).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_holder_is_warned_before_its_lease_ends() {
    let cluster = FakeCluster::start(1);
    let lease = lock(&connect(&cluster).await).await.try_acquire().await.unwrap();
    assert!(timeout(MINUTE, lease.ending_within(MOMENT)).await.is_err());

    cluster.script("a", &vec![Act::ApplyThenSilence; 100]);
    lease.ending_within(MOMENT).await;
    assert_eq!(lease.remaining(), MOMENT);
}

#[tokio::test(start_paused = true)]
async fn an_acquire_that_is_cancelled_in_flight_releases_the_lock() {
    let cluster = FakeCluster::start(2);
    let lock = lock(&connect(&cluster).await).await;
    cluster.script("a", &[Act::ApplyThenSilence]);
    assert!(timeout(MOMENT, lock.acquire()).await.is_err());
    assert_eq!(releases_count(&cluster).await, 1);
}

#[tokio::test(start_paused = true)]
async fn a_release_that_is_cancelled_in_flight_goes_on_to_the_next_node() {
    let cluster = FakeCluster::start(2);
    let lease = lock(&connect(&cluster).await).await.try_acquire().await.unwrap();
    cluster.script("a", &[Act::ApplyThenSilence]);
    assert!(timeout(MOMENT, lease.release()).await.is_err());
    assert_eq!(releases_count(&cluster).await, 2);
}
