//! The read before a write, at a node that lacks a quorum.

use shoal_protocol::client::{BatchItem, ClientRequest};

use super::*;

const UNAVAILABLE: RequestError = RequestError::Unavailable { replied: 1, needed: 2, region: None };

/// Returns the `r` of each read so far.
fn reads(cluster: &FakeCluster) -> Vec<Option<u8>> {
    let mut reads = Vec::new();
    for (_, request) in cluster.log() {
        if let Data(DataRequest::Get(get)) = &request {
            reads.push(get.r);
        } else if let ClientRequest::Batch(items) = &request
            && let [BatchItem::Get(get)] = items.as_slice()
        {
            reads.push(get.r);
        }
    }
    reads
}

#[tokio::test(start_paused = true)]
async fn only_a_weak_write_reads_one_replica_after_the_first_unavailable() {
    for (w, is_batch, second) in [(1, false, Some(1)), (1, true, Some(1)), (2, false, None)] {
        let cluster = FakeCluster::start(1);
        let client = connect(&cluster).await;
        let key =
            client.keyspace("app").await.unwrap().collection("c").unwrap().key("k").unwrap().w(w);
        key.operate(Operation::AddSibling { value: crate::value::bytes(vec![1]) }).await.unwrap();
        if is_batch {
            cluster.script("a", &[Act::SayForItem(UNAVAILABLE)]);
            let mut batch = client.batch();
            batch.operate(&key, Operation::Delete);
            batch.send().await.unwrap().remove(0).unwrap();
        } else {
            cluster.script("a", &[Act::Say(UNAVAILABLE)]);
            key.operate(Operation::Delete).await.unwrap();
        }
        assert_eq!(reads(&cluster), [None, second], "w={w}, batch: {is_batch}");
    }
}
