//! Three nodes that find each other, lose contact, and find each other again.

use shoal_client::{KeyspaceLayout, KeyspaceSpec};
use shoal_server::config::limits::ServerLimits;
use shoal_server::testing::Cluster;
use shoal_sim::cluster::stage::USUAL;

#[tokio::test]
async fn three_nodes_form_a_cluster_and_survive_the_loss_of_one() {
    let mut cluster = Cluster::start_empty(3).await.unwrap();
    cluster.kill(1).await;
    cluster.settled().await.unwrap();
    cluster.restart(1).await.unwrap();
    cluster.settled().await.unwrap();
}

#[tokio::test]
async fn nodes_that_are_cut_off_do_not_reach_each_other_until_healed() {
    let mut cluster = Cluster::start_empty(3).await.unwrap();
    cluster.cut(0, 1).await;
    // Here, `settled` waits until nodes 0 and 1 consider each other down and node 2 reaches both.
    cluster.settled().await.unwrap();
    cluster.heal(0, 1).await;
    cluster.settled().await.unwrap();
}

#[tokio::test]
async fn a_node_with_a_damaged_store_sets_its_files_aside_and_serves_again() {
    let mut cluster = Cluster::start_with_io_threads(3, 2).await.unwrap();
    cluster.client_of(1).await.unwrap().create_keyspace("app", USUAL).await.unwrap();
    cluster.kill(1).await;
    let store = cluster.data_dir(1).to_owned();
    std::fs::write(store.join("rows.redb"), [7; 8_192]).unwrap();
    cluster.restart(1).await.unwrap();
    cluster.settled().await.unwrap();
    assert_eq!(std::fs::read(store.join("set-aside-1/rows.redb")).unwrap(), [7; 8_192]);
}

#[tokio::test]
async fn an_added_node_joins_the_cluster() {
    let mut cluster = Cluster::start_empty(3).await.unwrap();
    let index = cluster.add(ServerLimits::default()).await.unwrap();
    let status = cluster.running(index).unwrap().status().await.unwrap();
    assert_eq!((index, status.members.len(), status.serving), (3, 4, Ok(())));
}

#[tokio::test]
async fn a_cluster_of_one_serves() {
    Cluster::start_empty(1).await.unwrap();
}

/// The example in the documentation, which creates siblings deliberately.
#[tokio::test]
async fn concurrent_writes_of_two_clients_become_siblings() {
    let mut cluster = Cluster::start_empty(3).await.unwrap();
    let ann = cluster.client().await.unwrap();
    let ben = cluster.client().await.unwrap();
    ann.create_keyspace("app", SIBLINGS).await.unwrap();

    cluster.cut(0, 1).await;
    let topic =
        ann.keyspace("app").await.unwrap().collection("chat").unwrap().register("topic").unwrap();
    let same_topic =
        ben.keyspace("app").await.unwrap().collection("chat").unwrap().register("topic").unwrap();
    let seen_by_ann = topic.read().await.unwrap();
    let seen_by_ben = same_topic.read().await.unwrap();
    seen_by_ann.replace("fish").await.unwrap();
    seen_by_ben.replace("bird").await.unwrap();
    cluster.heal(0, 1).await;

    let entry = topic.read().await.unwrap();
    let mut siblings: Vec<String> = entry.siblings().unwrap();
    siblings.sort();
    assert_eq!(siblings, ["bird", "fish"]);
    entry.replace("both").await.unwrap();
    assert_eq!(same_topic.read().await.unwrap().siblings::<String>().unwrap(), ["both"]);
}

#[tokio::test]
async fn acknowledged_writes_survive_killing_and_restarting_all_nodes() {
    let mut cluster = Cluster::start_empty(3).await.unwrap();
    let client = cluster.client().await.unwrap();
    client.create_keyspace("app", SIBLINGS).await.unwrap();
    let count =
        client.keyspace("app").await.unwrap().collection("c").unwrap().counter("hits").unwrap();
    for _ in 0..20 {
        count.add(1).await.unwrap();
    }
    for index in 0..3 {
        cluster.kill(index).await;
    }
    for index in 0..3 {
        cluster.restart(index).await.unwrap();
    }
    cluster.settled().await.unwrap();
    let client = cluster.client().await.unwrap();
    let count =
        client.keyspace("app").await.unwrap().collection("c").unwrap().counter("hits").unwrap();
    assert_eq!(count.read().await.unwrap(), 20);
}

pub(super) const SIBLINGS: KeyspaceSpec =
    KeyspaceSpec { layout: KeyspaceLayout::Collection, ..USUAL };
