//! The read before a write turns no weak or sloppy write of the native client away.

use futures_util::future::join_all;
use serde_json::{Value, json};
use shoal_client::{Conflict, Key, KeyspaceKind, KeyspaceSpec, Operation, Patch, ReplicationClass};
use shoal_server::testing::Cluster;
use shoal_sim::cluster::stage::USUAL;

#[tokio::test]
async fn weak_and_sloppy_writes_replace_what_one_replica_has_alone_and_in_batches() {
    let mut cluster = Cluster::start_empty(3).await.unwrap();
    let client = cluster.client().await.unwrap();
    let changes = [
        (
            Patch::new().put("n", 50).into_operation().unwrap(),
            Some(json!({ "n": 50, "a": [1, 2] })),
        ),
        (Patch::new().remove("n").into_operation().unwrap(), Some(json!({ "a": [1, 2] }))),
        (Operation::Delete, None),
    ];

    // Reads need all three replicas, so they fail while two are left for writes.
    let class = ReplicationClass::new(3, 3, 2);
    let mut cases: Vec<(Key, bool, Operation, Option<Value>)> = Vec::new();
    for (name, conflict) in
        [("sib", Conflict::Siblings), ("lww", Conflict::Lww), ("del", Conflict::DeleteWins)]
    {
        client
            .create_keyspace(
                name,
                KeyspaceSpec { class, kind: KeyspaceKind::merging(conflict), ..USUAL },
            )
            .await
            .unwrap();
        let keyspace = client.keyspace(name).await.unwrap();
        for (is_sloppy, is_batched) in [(false, false), (false, true), (true, false), (true, true)]
        {
            for (operation, expected) in changes.clone() {
                let key = keyspace.key(cases.len().to_string()).unwrap();
                key.w(3).document().put(&json!({ "n": 10, "a": [1, 2] })).await.unwrap();
                key.w(3).document().patch(Patch::new().add("n", -3)).await.unwrap();
                cases.push((
                    if is_sloppy { key.sloppy() } else { key.w(1) },
                    is_batched,
                    operation,
                    expected,
                ));
            }
        }
    }
    cluster.kill(2).await;
    cluster.settled().await.unwrap();

    let client = &client;
    let writes = cases.into_iter().map(|(key, is_batched, operation, expected)| async move {
        if is_batched {
            let mut batch = client.batch();
            batch.operate(&key, operation);
            batch.send().await.unwrap().remove(0).unwrap();
        } else {
            key.operate(operation).await.unwrap();
        }
        assert_eq!(
            key.r(2).document().get::<Value>().await.unwrap(),
            expected,
            "{}",
            key.address()
        );
    });
    join_all(writes).await;
}
