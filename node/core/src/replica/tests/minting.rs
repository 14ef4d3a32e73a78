//! Operations without a session.

use shoal_protocol::member::StoreLease;
use shoal_storage::DOTS_BLOCK;

use super::*;

#[test]
fn a_refused_operation_uses_no_dot_of_the_lease() {
    let mut bench = Bench::new();
    let leases = StoreLeases { dots_end: DOTS_BLOCK + 1, lsns_end: 1 << 20, ..bench.replica.store.leases() };
    bench.replica.stored(bench.now, StoreDone::Leased(leases), &mut bench.out);
    bench.replica.store.confirm_lease(StoreLease { incarnation: leases.incarnation, lease_end: leases.dots_end });
    bench.replica.limits.object_bytes_max = 1 << 10;

    let next_dots = [2_000, 10].map(|bytes| {
        let operation = Box::new(Operation::Put { value: Value::json("1".repeat(bytes)) });
        let (place, dated_after) = (place(1), Hlc::default());
        bench.request(
            HOG,
            ReplicaRequest::Mint {
                place,
                operation,
                expires_at: None,
                observed: None,
                dated_after,
                is_blind: true,
                offline: None,
            },
        );
        bench.complete(&Object::default());
        bench.replica.store.next_dot().n
    });
    assert_eq!(next_dots, [1, 2]);
}
