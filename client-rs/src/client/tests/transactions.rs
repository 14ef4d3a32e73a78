//! The repetitions of transactions, with nodes that commit everything or fail. All times are
//! virtual.

use shoal_protocol::client::ClientRequest;
use shoal_protocol::conditional::IdempotencyKey;

use super::*;
use crate::client::{Action, Versioned};

const CONFLICT: Act = Act::Say(RequestError::Conflict);

async fn start(nodes_count: u8) -> (FakeCluster, Client, Versioned) {
    let cluster = FakeCluster::start(nodes_count);
    let client = connect(&cluster).await;
    let key = client.keyspace("cache").await.unwrap().versioned("k").unwrap();
    (cluster, client, key)
}

fn idempotency_keys(cluster: &FakeCluster) -> Vec<IdempotencyKey> {
    let key = |(_, request)| {
        if let ClientRequest::Transaction(sent) = request {
            Some(sent.idempotency_key)
        } else {
            None
        }
    };
    cluster.log().into_iter().filter_map(key).collect()
}

#[tokio::test(start_paused = true)]
async fn a_silent_coordinator_has_two_seconds_and_a_conflict_at_the_next_one_is_final() {
    let (cluster, client, key) = start(2).await;
    cluster.script("a", &[Act::ApplyThenSilence]);
    cluster.script("b", &[CONFLICT]);
    let began = Instant::now();
    assert_eq!(client.commit([Action::delete(&key)]).await.unwrap_err().code(), "conflict");
    assert_eq!(began.elapsed().as_secs(), 2);
    assert!(matches!(idempotency_keys(&cluster)[..], [first, second] if first == second));
}

#[tokio::test(start_paused = true)]
async fn a_refused_idempotency_key_is_replaced_only_if_no_attempt_can_have_committed() {
    let (cluster, client, key) = start(1).await;
    let idempotency_key = client.idempotency_key();
    let refuse = || Act::Say(RequestError::IdempotencyKeyRefused { idempotency_key });
    cluster.script("a", &[refuse(), Act::Respond, refuse(), Act::ApplyThenDrop, refuse()]);

    client.commit([Action::delete(&key)]).await.unwrap();
    assert_eq!(idempotency_keys(&cluster)[1], idempotency_key);
    assert_eq!(
        client.commit_once(idempotency_key, [Action::delete(&key)]).await.unwrap_err().code(),
        "unknown"
    );
    assert_eq!(client.commit([Action::delete(&key)]).await.unwrap_err().code(), "unknown");
}

#[tokio::test(start_paused = true)]
async fn the_function_runs_again_after_a_conflict_but_not_after_an_unknown_outcome() {
    let (cluster, client, key) = start(1).await;
    cluster.script("a", &[CONFLICT, Act::ApplyThenSilence]);
    let spawned =
        tokio::spawn(async move { client.transaction(async |tx| tx.put(&key, &1)).await });
    assert_eq!(spawned.await.unwrap().unwrap_err().code(), "unknown");
    assert!(matches!(idempotency_keys(&cluster)[..], [first, second] if first != second));
}

#[tokio::test(start_paused = true)]
async fn no_condition_or_write_is_silently_dropped() {
    let (cluster, client, key) = start(1).await;
    for action in [
        Action::add(&key, 1, ..).if_present(),
        Action::delete(&key).if_absent().if_present(),
        Action::check(&key),
    ] {
        assert_eq!(client.commit([action]).await.unwrap_err().code(), "bad_request");
    }
    let twice = client.transaction(async |tx| tx.add(&key, 1, ..).and(tx.add(&key, 1, ..))).await;
    assert_eq!(twice.unwrap_err().code(), "bad_request");
    assert!(cluster.log().is_empty());
}

#[tokio::test(start_paused = true)]
async fn an_error_of_the_function_is_returned_and_nothing_is_sent() {
    let (cluster, client, key) = start(1).await;
    let failed = client.try_transaction::<(), Box<dyn std::error::Error>, _>(async |tx| {
        tx.put(&key, &1)?;
        Err("insufficient funds".into())
    });
    assert_eq!(failed.await.unwrap_err().to_string(), "insufficient funds");
    assert!(cluster.log().is_empty());
}
