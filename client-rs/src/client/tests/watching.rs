//! Watches that nodes cannot serve.

use super::*;
use crate::{WatchEvent, WatchFrom};

#[tokio::test(start_paused = true)]
async fn a_watch_that_no_node_can_serve_says_why_and_goes_on() {
    let cluster = FakeCluster::start(1);
    let client = connect(&cluster).await;
    let collection = client.keyspace("app").await.unwrap().collection("c").unwrap();
    let mut watch = collection.watch(WatchFrom::Now).await.unwrap();
    counter(&client).await.add(1).await.unwrap();

    cluster.script(
        "a",
        &vec![Act::Say(RequestError::Unavailable { replied: 1, needed: 2, region: None }); 30],
    );
    let mut codes = Vec::new();
    while let Err(error) = watch.next().await.unwrap() {
        codes.push(error.code());
    }
    assert!(
        (1..15).contains(&codes.len()) && codes.iter().all(|code| *code == "unavailable"),
        "{codes:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_watch_is_refused_at_once_if_all_nodes_are_at_their_limit() {
    let cluster = FakeCluster::start(2);
    let collection =
        connect(&cluster).await.keyspace("app").await.unwrap().collection("c").unwrap();
    let full = Act::Say(RequestError::Limit { limit: "watches".into(), actual: 3, max: 2 });
    cluster.script("a", &[full.clone(), full.clone()]);
    cluster.script("b", &[full]);
    assert_eq!(collection.watch(WatchFrom::Current).await.unwrap_err().code(), "limit");
    let mut watch = collection.watch(WatchFrom::Current).await.unwrap();
    assert!(matches!(watch.next().await, Some(Ok(WatchEvent::CaughtUp))));
}
