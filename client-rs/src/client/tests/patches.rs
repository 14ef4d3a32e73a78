//! Patches that are refused, or whose outcome is unknown. Each reads its key first.

use shoal_protocol::object::{Patch, TypeTag, Value};

use super::*;
use crate::client::Key;

const WRONG_TYPE: RequestError =
    RequestError::WrongType { found: TypeTag::Flag, wanted: TypeTag::Register, field: Vec::new() };

fn vote() -> Operation {
    let voter = (vec!["last".into()], Operation::Put { value: Value::json("true") });
    Operation::Patch(
        Patch::new(vec![voter, (vec!["votes".into()], Operation::CounterAdd { by: 1 })]).unwrap(),
    )
}

async fn start(nodes_count: u8) -> (FakeCluster, Client, Key) {
    let cluster = FakeCluster::start(nodes_count);
    let client = connect(&cluster).await;
    let key = client.keyspace("cache").await.unwrap().key("k").unwrap();
    (cluster, client, key)
}

async fn votes(key: &Key) -> Option<View> {
    key.read().await.unwrap().view_at(&vec!["votes".into()], TypeTag::Counter).unwrap()
}

#[tokio::test(start_paused = true)]
async fn the_next_patch_does_not_deliver_the_addition_of_an_unknown_one() {
    let (cluster, client, key) = start(1).await;
    cluster.script("a", &[Act::Respond, Act::DropBefore]);
    cluster.set_up("a", false);
    let error = key.operate(vote()).await.unwrap_err();
    cluster.set_up("a", true);

    key.operate(vote()).await.unwrap();
    assert_eq!(votes(&key).await, Some(View::Counter(1)));
    client.repeat(error.operation().unwrap()).await.unwrap();
    assert_eq!(votes(&key).await, Some(View::Counter(2)));
}

#[tokio::test(start_paused = true)]
async fn a_superseded_patch_counts_once_even_if_an_earlier_attempt_was_stored() {
    let superseded = Act::Say(RequestError::Superseded { hlc: Hlc(1) });
    for (at_a, at_b) in [(superseded.clone(), Act::Respond), (Act::ApplyThenDrop, superseded)] {
        let (cluster, _client, key) = start(2).await;
        cluster.script("a", &[Act::Respond, at_a]);
        cluster.script("b", &[at_b]);
        key.operate(vote()).await.unwrap();
        assert_eq!(votes(&key).await, Some(View::Counter(1)));
    }
}

#[tokio::test(start_paused = true)]
async fn a_patch_that_meets_another_type_is_bound_to_a_read_and_at_last_by_a_node() {
    let (cluster, client, key) = start(1).await;
    key.operate(crate::nested::wrap(&["last".into()], Operation::Enable)).await.unwrap();
    assert!(!key.operate(vote()).await.unwrap().at_least_once);
    key.read()
        .await
        .unwrap()
        .view_at(&vec!["last".into()], TypeTag::Register)
        .expect("the flag is replaced");

    cluster.script("a", &[Act::Respond, Act::SayForItem(WRONG_TYPE)]);
    let mut batch = client.batch();
    batch.operate(&key, vote());
    batch.send().await.unwrap().remove(0).unwrap();
    assert_eq!(votes(&key).await, Some(View::Counter(2)));

    cluster.script("a", &[Act::Respond, Act::Say(WRONG_TYPE)]);
    assert!(key.operate(vote()).await.unwrap().at_least_once);
}

#[tokio::test(start_paused = true)]
async fn a_write_of_a_document_sees_the_earlier_ones_of_its_batch() {
    let (_cluster, client, key) = start(1).await;
    let mut batch = client.batch();
    for operation in [vote(), Operation::Patch(Patch::whole(Vec::new()).unwrap()), vote()] {
        batch.operate(&key, operation);
    }
    assert!(batch.send().await.unwrap().iter().all(Result::is_ok));
    assert_eq!(votes(&key).await, Some(View::Counter(1)));
}

#[tokio::test(start_paused = true)]
async fn a_batch_does_not_bind_a_superseded_patch_again_that_may_be_stored() {
    let (cluster, client, key) = start(1).await;
    cluster.script(
        "a",
        &[
            Act::Respond,
            Act::ApplyThenDrop,
            Act::SayForItem(RequestError::Superseded { hlc: Hlc(1) }),
        ],
    );
    let mut batch = client.batch();
    batch.operate(&key, vote());
    assert_eq!(batch.send().await.unwrap().remove(0).unwrap_err().code(), "unknown");
    assert_eq!(votes(&key).await, Some(View::Counter(1)));
}

#[tokio::test(start_paused = true)]
async fn a_put_does_not_overtake_a_patch_that_waits_for_the_next_request_of_its_batch() {
    let (_cluster, client, key) = start(1).await;
    let read = key.read().await.unwrap();
    let last = vec!["last".to_owned()];
    let value = Value::json("false");
    let mut batch = client.batch();
    for operation in
        [vote(), vote(), crate::nested::wrap(&last, Operation::Put { value: value.clone() })]
    {
        batch.operate_on(&key, &read, operation);
    }
    assert!(batch.send().await.unwrap().iter().all(Result::is_ok));
    let shown = key.read().await.unwrap().view_at(&last, TypeTag::Register).unwrap();
    assert_eq!(shown, Some(View::Register { values: vec![value] }));
}

#[tokio::test(start_paused = true)]
async fn a_write_that_is_based_on_a_read_keeps_the_lifetime_of_each_field() {
    let (_cluster, client, key) = start(1).await;
    let for_hours = |hours: u64| key.document().expires_in(Duration::from_secs(hours * 3_600));
    let read = async || key.read().await.unwrap();
    let session = serde_json::json!({ "user": "ada", "login": { "code": "a" } });
    for_hours(2).put(&session).await.unwrap();
    for_hours(1).patch(crate::Patch::new().put("login.code", "b")).await.unwrap();
    let lifetime = read().await.lifetime().cloned().unwrap();
    assert!(lifetime.fields["login"].fields["code"].expires_at < lifetime.expires_at);

    read().await.put_document(&session).await.unwrap();
    read().await.operate(vote()).await.unwrap();
    let mut batch = client.batch();
    let put = Operation::Put { value: Value::json("true") };
    batch.operate_on(
        &key,
        &read().await,
        crate::nested::wrap(&["login".into(), "code".into()], put),
    );
    assert!(batch.send().await.unwrap()[0].is_ok());
    assert_eq!(read().await.lifetime(), Some(&lifetime));

    key.document().put(&session).await.unwrap();
    assert_eq!(read().await.lifetime(), None);
}
