//! Batches whose puts are refused, and sent again.

use shoal_protocol::client::ClientRequest;

use super::*;

#[tokio::test(start_paused = true)]
async fn a_batch_sends_a_put_again_that_would_lose_or_whose_session_has_ended() {
    for refusal in [RequestError::Superseded { hlc: Hlc(1) }, RequestError::SessionExpired] {
        let cluster = FakeCluster::start(1);
        let client = connect(&cluster).await;
        let key = client.keyspace("cache").await.unwrap().key("k").unwrap();
        cluster.script("a", &[Act::SayForItem(refusal)]);
        let mut batch = client.batch();
        batch.operate(&key, Operation::Put { value: crate::value::bytes(vec![1]) });
        batch.send().await.unwrap().remove(0).unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_put_that_is_dated_again_does_not_overtake_a_later_one_of_its_batch() {
    let cluster = FakeCluster::start(1);
    let client = connect(&cluster).await;
    let key = client.keyspace("cache").await.unwrap().key("k").unwrap();
    cluster.script("a", &[Act::SayForItem(RequestError::Superseded { hlc: Hlc(1) })]);
    let mut batch = client.batch();
    for byte in 1..=2 {
        batch.operate(&key, Operation::Put { value: crate::value::bytes(vec![byte]) });
    }
    batch.send().await.unwrap();

    let last = cluster.log().pop().unwrap().1;
    assert!(matches!(&last, ClientRequest::Batch(items) if items.len() == 2), "{last:?}");
}
