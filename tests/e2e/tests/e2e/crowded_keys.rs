//! The native client with crowded keys, against real nodes.

use std::time::Duration;

use shoal_client::{BatchResponse, KeyspaceSpec, Operation, ReplicationClass};
use shoal_protocol::document::{merge_patch, whole_write};
use shoal_server::config::limits::ServerLimits;
use shoal_server::testing::Cluster;
use shoal_sim::cluster::stage::USUAL;

/// Starts a cluster whose keys are crowded by one session.
async fn crowded_cluster(nodes_count: u16) -> Cluster {
    let mut limits = ServerLimits::default();
    limits.node.objects.crowd_sessions_max = 1;
    limits.disk.wal_segment_bytes = 1 << 20;
    limits.disk.reserve_bytes = 1 << 20;
    Cluster::start_with(nodes_count, limits).await.unwrap()
}

#[tokio::test]
async fn a_session_in_a_crowded_key_stays_exact_and_further_ones_write_at_least_once() {
    let cluster = crowded_cluster(3).await;
    let first = cluster.client().await.unwrap();
    let second = cluster.client().await.unwrap();
    let spec = KeyspaceSpec { class: ReplicationClass::new(3, 0, 3), ..USUAL };
    first.create_keyspace("app", spec).await.unwrap();
    let early = first.keyspace("app").await.unwrap().key("likes").unwrap();
    let app = second.keyspace("app").await.unwrap();
    let late = app.key("likes").unwrap();

    assert!(!early.counter().add(1).await.unwrap().at_least_once);
    assert!(late.counter().add(10).await.unwrap().at_least_once);
    assert!(!early.counter().add(100).await.unwrap().at_least_once);

    let mut batch = second.batch();
    for key in [&late, &app.key("other").unwrap(), &late] {
        batch.operate(key, Operation::CounterAdd { by: 1_000 });
    }
    let responses = batch.send().await.unwrap().into_iter().map(Result::unwrap);
    let said = responses.map(
        |response| matches!(response, BatchResponse::Written(written) if written.at_least_once),
    );
    assert_eq!(said.collect::<Vec<_>>(), [true, false, true]);
    assert_eq!(early.counter().read().await.unwrap(), 2_111);

    assert!(late.delete().await.unwrap().at_least_once);
    assert!(early.read().await.unwrap().is_absent());
}

#[tokio::test]
async fn at_a_crowded_key_a_field_ends_with_its_document_unless_it_gets_a_new_lifetime() {
    let cluster = crowded_cluster(1).await;
    let first = cluster.client().await.unwrap();
    let second = cluster.client().await.unwrap();
    let spec = KeyspaceSpec { class: ReplicationClass::new(1, 1, 1), ..USUAL };
    first.create_keyspace("app", spec).await.unwrap();
    let early = first.keyspace("app").await.unwrap().key("cart").unwrap();
    let late = second.keyspace("app").await.unwrap().key("cart").unwrap();
    let expiring = early.expires_in(Duration::from_hours(1));
    expiring.operate(whole_write("{}").unwrap()).await.unwrap();

    let set = |name: &str| merge_patch(&format!(r#"{{"{name}":true}}"#)).unwrap();
    assert!(late.operate(set("ending")).await.unwrap().at_least_once);
    assert!(late.new_lifetime().operate(set("single")).await.unwrap().at_least_once);
    let mut batch = second.batch();
    batch.operate(&late.new_lifetime(), set("batched"));
    batch.send().await.unwrap().remove(0).unwrap();

    let read = late.read().await.unwrap();
    let ends = |name: &str| read.lifetime().unwrap().at(&[name.to_owned()]).is_some();
    assert_eq!(["ending", "single", "batched"].map(ends), [true, false, false]);
}

#[tokio::test]
async fn a_map_with_many_counters_is_deleted_in_a_session() {
    let cluster = Cluster::start_empty(1).await.unwrap();
    let client = cluster.client().await.unwrap();
    let spec = KeyspaceSpec { class: ReplicationClass::new(1, 1, 1), ..USUAL };
    client.create_keyspace("app", spec).await.unwrap();
    let app = client.keyspace("app").await.unwrap();
    let keys = ["deleted", "cleared"].map(|name| app.key(name).unwrap());
    for key in &keys {
        for field in 0..600 {
            let operation = Box::new(Operation::CounterAdd { by: 1 });
            let mut batch = client.batch();
            batch.operate(key, Operation::MapUpdate { field: field.to_string(), operation });
            batch.send().await.unwrap().remove(0).unwrap();
        }
    }

    assert!(!keys[0].delete().await.unwrap().at_least_once);
    assert_eq!(app.scan().delete().await.unwrap().rows, 1);
    for key in &keys {
        assert!(key.read().await.unwrap().is_absent());
    }
}
