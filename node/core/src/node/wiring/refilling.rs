//! Tells the other replicas of a consistent key that this store has lost rows, before it gets a row
//! back from them.
//!
//! The row of a consistent key contains this node's Paxos vote. Suppose that n1 has voted and then
//! loses the row, while the proposer still waits for n2. If n1 restored the row from n2 before n2
//! voted, the proposer would count two votes, although only one is stored anywhere.
//!
//! So n1's request names its loss, and n2 stores that before it shows the row. Either n2 has voted
//! already, and the row brings the vote back. Or n2 votes later, and its vote names n1's loss, so
//! that the proposer no longer counts n1.
//!
//! Source: docs/design/repair.md#damaged-rows.
//!
//! Invariant: a replica shows the row only when its note of the loss is durable.

use std::time::Duration;

use shoal_protocol::id::PARTITIONS_COUNT;
use shoal_protocol::peer::{NodeRequest, PeerRequest, Refusal, ReplicaRequest, StoreGeneration};

use crate::node::step::StepContext;
use crate::node::{Node, PeerTag, Requester};

impl Node {
    /// Adds this store's count of losses in the partition to a request of repair, if the request
    /// fetches whole rows of a consistent keyspace.
    pub(crate) fn with_refill_count(&self, request: PeerRequest) -> PeerRequest {
        if let PeerRequest::Replica(read) = &request
            && is_refill(read)
            && let Some(info) = self.cluster.metadata.keyspace_by_id(read.keyspace())
            && info.spec.kind.has_votes()
        {
            let store = self.own_store_generation(read.partition(info.spec.class));
            if store.refill.0 > 0 {
                return PeerRequest::Node(NodeRequest::Refill {
                    read: Box::new(read.clone()),
                    store,
                });
            }
        }
        request
    }

    /// Responds to `NodeRequest::Refill`.
    pub(crate) fn on_refill_request(
        &mut self,
        cx: &mut StepContext<'_>,
        peer: PeerTag,
        read: ReplicaRequest,
        store: StoreGeneration,
    ) {
        let requester = Requester::Peer {
            link: peer.link,
            request: peer.request,
            tenant: None,
            is_repair: true,
            is_relaxed: false,
        };
        match self.note_loss(cx, peer, &read, store) {
            Ok(()) => {
                let deadline = cx.now.instant + RESPONSE_TIMEOUT;
                self.serve(cx, requester, deadline, read);
            }
            Err(why) => cx.refuse(requester, why),
        }
    }

    /// Notes the loss of another store. Fails until that is durable; repair asks again after a
    /// delay.
    fn note_loss(
        &mut self,
        cx: &mut StepContext<'_>,
        peer: PeerTag,
        read: &ReplicaRequest,
        store: StoreGeneration,
    ) -> Result<(), Refusal> {
        let class = self.class_of(read.keyspace())?;
        let partition = read.partition(class);
        if !is_refill(read) || partition.class != class || partition.index >= PARTITIONS_COUNT {
            return Err(Refusal::Malformed);
        }
        // Votes name only the losses of the newest store that this node knows.
        let newest =
            self.cluster.metadata.store_generation_of(peer.from).ok_or(Refusal::UnknownView)?;
        if (StoreGeneration { refill: store.refill, ..newest }) != store {
            return Err(Refusal::UnknownView);
        }

        // The note is durable from an earlier attempt.
        if self.replica.refills().latest(peer.from, partition) >= Some(store) {
            return Ok(());
        }
        self.replica.note_store_generation(peer.from, partition, store);
        cx.store(self.replica.store_effects());
        Err(Refusal::NotSynced)
    }
}

/// Returns whether a request is one of those that restore a row or a range.
const fn is_refill(read: &ReplicaRequest) -> bool {
    matches!(
        read,
        ReplicaRequest::Get { have: None, bytes_max: None, footprint: None, .. }
            | ReplicaRequest::Scan(_)
    )
}

/// Time in which the row must be read. Guess: longer than the slowest disk that is still useful
/// takes. With less, such a disk could never deliver the row; with more, requests that were given
/// up stay queued longer.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use shoal_protocol::address::Place;
    use shoal_protocol::id::RefillCount;
    use shoal_protocol::peer::PeerScan;

    use super::*;
    use crate::node::rig::{CLASS, Rig, now, place_in};

    #[test]
    fn a_store_that_has_lost_rows_says_so_when_it_fetches_a_consistent_one() {
        let mut rig = Rig::start();
        let usual = place_in(rig.keyspace());
        let consistent = place_in(rig.consistent_keyspace());
        let get = |place: &Place| {
            PeerRequest::Replica(ReplicaRequest::Get {
                place: place.clone(),
                have: None,
                bytes_max: None,
                footprint: None,
            })
        };
        assert_eq!(rig.node.with_refill_count(get(&consistent)), get(&consistent));

        let mut effects = Vec::new();
        let mut cx = rig.node.begin_step(now(), &mut effects);
        let spread = rig.node.class_of(consistent.keyspace).unwrap();
        rig.node.refill(&mut cx, &[usual.partition(CLASS), consistent.partition(spread)].into());
        rig.node.end_step(cx);
        rig.perform(effects);

        let told = rig.node.with_refill_count(get(&consistent));
        assert!(
            matches!(told, PeerRequest::Node(NodeRequest::Refill { store, .. }) if store.refill == RefillCount(1))
        );
        assert_eq!(rig.node.with_refill_count(get(&usual)), get(&usual));

        let partition = consistent.partition(spread);
        let keyspace = consistent.keyspace;
        let scan = PeerScan {
            partition,
            keyspace,
            collection: None,
            prefix: "".into(),
            after: None,
            reverse: true,
            keys_only: false,
            rows_max: 1,
            bytes_max: 1,
            from: None,
            to: None,
            summarize: None,
            subtree: None,
            further: Vec::new(),
        };
        let told =
            rig.node.with_refill_count(PeerRequest::Replica(ReplicaRequest::Scan(Box::new(scan))));
        assert!(
            matches!(told, PeerRequest::Node(NodeRequest::Refill { .. })),
            "also when it lists a range"
        );
    }
}
