//! Writes that the replica keeps for other nodes.

use shoal_protocol::id::NodeId;
use shoal_storage::hint_partition;

use super::*;

#[test]
fn while_space_is_scarce_a_principal_can_leave_few_removals_as_hints() {
    check_share(&Operation::Delete);
}

#[test]
fn while_space_is_scarce_hints_count_towards_the_share_of_their_principal() {
    check_share(&Operation::Enable);
}

fn check_share(operation: &Operation) {
    let (mut bench, delta) = (Bench::new(), delta(1, operation, &Object::default()).encode());
    bench.replica.last_space.stores_count = 16;
    bench.replica.stored(bench.now, StoreDone::Space(DiskSpace::Scarce), &mut bench.out);
    let mut is_refused = |from, key| {
        bench.out.clear();
        bench.now.instant = bench.now.instant + PAST;
        let request = ReplicaRequest::StoreHint { target: NodeId(2), place: place(key), delta: delta.clone() };
        let (deadline, tenant) = (bench.now.instant + Duration::from_secs(60), Some(Tenant::of(from)));
        let incoming = IncomingRequest::new(from, deadline, hint_partition(PARTITION), tenant, request);
        bench.replica.handle_request(bench.now, incoming, &mut bench.out);
        bench.responses(from) == [&PeerResponse::Refused(Refusal::Full)]
    };
    assert!((0..10_000).position(|key| is_refused(HOG, key)).is_some_and(|count| count > 1_000));
    assert!(!is_refused(OTHER, 0));
}
