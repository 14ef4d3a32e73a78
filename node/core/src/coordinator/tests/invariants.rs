//! A coordinator whose state is corrupt reports it.

use super::*;

/// Returns the invariant that `corrupt` breaks while `item` is in flight.
fn broken(item: BatchItem, corrupt: fn(&mut Coordinator<u8>)) -> &'static str {
    let mut scene = Scene::new();
    scene.start(item);
    assert_eq!(scene.coordinator.check_invariants(), Ok(()));
    corrupt(&mut scene.coordinator);
    scene.coordinator.check_invariants().unwrap_err().invariant
}

#[test]
fn wrong_counts_and_indexes_are_reported() {
    assert_eq!(broken(get(None), |c| c.lingering_count += 1), "lingering writes");
    assert_eq!(
        broken(get(None), |c| c.watches.add(shoal_protocol::id::Tenant::of(1), 1)),
        "open watches"
    );
    assert_eq!(
        broken(get(None), |c| c.timers.clear()),
        "an operation has a timer for its deadline"
    );
    assert_eq!(
        broken(get(None), |c| _ = c.ops.remove(&OpId(1))),
        "a request in flight has an operation"
    );
}

#[test]
fn a_quorum_that_counts_a_silent_replica_is_reported() {
    let miscount = |coordinator: &mut Coordinator<u8>| {
        let op = &mut coordinator.ops.get_mut(&OpId(1)).unwrap().op;
        if let Op::Read(read) = op {
            read.tally.count_response(NodeId(3));
        } else if let Op::Write(write) = op {
            write.tally.count_response(NodeId(3));
        }
    };
    assert_eq!(broken(get(None), miscount), "R counts the replies that were merged");
    assert_eq!(broken(write(None), miscount), "W counts only valid acks");
}
