//! Stored sessions and their copies, and how many sessions a client brings into a key.

use std::collections::BTreeSet;

use shoal_protocol::object::{Object, Patch};

use super::*;
use crate::session::{Session, StoredSession};

/// Returns how many sessions have sent writes to the key `k`.
fn sessions_count(cluster: &FakeCluster) -> usize {
    let mut actors = BTreeSet::new();
    for (_, write) in writes(cluster).iter().filter(|(_, write)| write.place.key == "k") {
        actors.extend(Object::decode(&write.delta).unwrap().context().actors());
    }
    actors.len()
}

/// Adds to the counter in a process of its own, and returns the session that this stores.
async fn add_in(cluster: &FakeCluster, stored: Option<StoredSession>, by: i64) -> StoredSession {
    let builder = stored.into_iter().fold(Client::builder(), Builder::session);
    let client = connect_with(cluster, builder).await;
    counter(&client).await.add(by).await.unwrap();
    StoredSession::decode(&client.suspend().unwrap().encode()).unwrap()
}

#[tokio::test(start_paused = true)]
async fn successive_processes_share_one_session_whichever_node_they_would_ask_first() {
    let cluster = FakeCluster::start(3);
    cluster.set_up("a", false);
    let mut stored = add_in(&cluster, None, 1).await;
    cluster.set_up("a", true);
    for _ in 0..10 {
        stored = add_in(&cluster, Some(stored), 1).await;
    }
    assert_eq!(sessions_count(&cluster), 1);
}

#[tokio::test(start_paused = true)]
async fn the_copies_of_a_stored_session_lose_no_addition() {
    let cluster = FakeCluster::start(1);
    let copy = add_in(&cluster, None, 1).await;
    let latest = add_in(&cluster, Some(copy.clone()), 500).await;
    add_in(&cluster, Some(copy), 20).await;
    tokio::join!(
        add_in(&cluster, Some(latest.clone()), 3_000),
        add_in(&cluster, Some(latest), 40_000)
    );
    assert_eq!(counter(&connect(&cluster).await).await.read().await.unwrap(), 43_521);
}

#[tokio::test(start_paused = true)]
async fn a_session_that_was_stored_without_a_ticket_is_not_continued() {
    let cluster = FakeCluster::start(1);
    let grant = add_in(&cluster, None, 5).await.grant();
    let next = add_in(&cluster, Some(Session::new(grant).suspend()), 1).await;
    assert_ne!(next.grant(), grant);
    assert_eq!(counter(&connect(&cluster).await).await.read().await.unwrap(), 6);
}

#[tokio::test(start_paused = true)]
async fn unknown_patches_bring_no_further_session_into_other_keys() {
    let cluster = FakeCluster::start(1);
    let client = connect(&cluster).await;
    let busy = counter(&client).await;
    let other = client.keyspace("cache").await.unwrap().key("other").unwrap();
    let parts = ["a", "b"].map(|name| (vec![name.into()], Operation::CounterAdd { by: 1 }));
    let patch = Operation::Patch(Patch::new(parts.into()).unwrap());
    for _ in 0..10 {
        busy.add(1).await.unwrap();
        other.operate(patch.clone()).await.unwrap();
        cluster.script("a", &[Act::Respond, Act::DropBefore, DISK_FULL]);
        let mut batch = client.batch();
        batch.operate(&other, patch.clone());
        assert!(batch.send().await.unwrap().remove(0).unwrap_err().operation().is_some());
    }
    assert_eq!(sessions_count(&cluster), 1);
    assert_eq!(busy.read().await.unwrap(), 10);
}

#[tokio::test(start_paused = true)]
async fn an_unknown_patch_costs_successive_processes_one_further_session() {
    let cluster = FakeCluster::start(1);
    let parts = ["a", "b"].map(|name| (vec![name.into()], Operation::CounterAdd { by: 1 }));
    let patch = Operation::Patch(Patch::new(parts.into()).unwrap());
    let mut stored = None;
    for round in 0..10 {
        let builder = stored.into_iter().fold(Client::builder(), Builder::session);
        let client = connect_with(&cluster, builder).await;
        let key = client.keyspace("cache").await.unwrap().key("k").unwrap();
        if round == 0 {
            cluster.script("a", &[Act::Respond, Act::DropBefore, DISK_FULL]);
            let mut batch = client.batch();
            batch.operate(&key, patch.clone());
            assert!(batch.send().await.unwrap().remove(0).unwrap_err().operation().is_some());
        } else {
            key.operate(patch.clone()).await.unwrap();
        }
        stored = client.suspend();
    }
    // The first session has written only in the batch, which is not counted.
    assert_eq!(sessions_count(&cluster), 1);
}
