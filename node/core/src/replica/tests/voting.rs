//! Votes on conditional writes.

use shoal_protocol::conditional::{IdempotencyKey, Stamp, Version};
use shoal_protocol::object::Ledger;
use shoal_protocol::transaction::{
    ActionResult, AttemptId, AttemptTimeouts, RecordState, TransactionRecord,
};

use super::*;

#[test]
fn while_space_is_scarce_deletes_that_lengthen_their_rows_are_limited() {
    let state = |step, value, ledger| {
        Versioned {
            ballot: Ballot(Epoch(1).start().0 + step),
            value,
            ledger,
            ..Versioned::default()
        }
        .object()
    };
    let large = Ledger {
        version: Version(u64::MAX),
        fence: Version(u64::MAX),
        dropped: Stamp(u64::MAX),
        ..Ledger::default()
    };
    let live = state(1, Some(Value::json("1")), Ledger::default());
    let deleted = state(2, None, large);
    assert!(deleted.encode().len() > live.encode().len());

    let mut bench = Bench::new();
    bench.replica.stored(bench.now, StoreDone::Space(DiskSpace::Scarce), &mut bench.out);
    let is_refused = |key| {
        bench.out.clear();
        bench.request(
            HOG,
            ReplicaRequest::Vote {
                place: place(key),
                request: VoteRequest::Accept { object: deleted.encode(), omitted: None },
            },
        );
        bench.complete(&live);
        bench.now.instant = bench.now.instant + PAST;
        bench.responses(HOG) == [&PeerResponse::Refused(Refusal::Full)]
    };
    assert!((0..10_000).position(is_refused).is_some_and(|count| count > 1_000));
}

#[test]
fn a_nearly_full_disk_lets_a_record_grow_only_if_it_is_open() {
    let state = |step, state| {
        let idempotency_key = IdempotencyKey { slot: 1, stamp: Stamp(1) };
        let ledger = Ledger {
            records: vec![TransactionRecord { idempotency_key, digest: 0, state }],
            ..Ledger::default()
        };
        Versioned { ballot: Ballot(Epoch(1).start().0 + step), ledger, ..Versioned::default() }
            .object()
    };
    let pending = RecordState::Pending {
        attempt: AttemptId(1),
        coordinator: 0,
        timeouts: AttemptTimeouts::NONE,
    };
    for (before, is_refused) in [(pending, false), (RecordState::Refused(Vec::new()), true)] {
        let mut bench = Bench::new();
        bench.replica.stored(bench.now, StoreDone::Space(DiskSpace::Low), &mut bench.out);
        let object = state(2, RecordState::Finished(vec![ActionResult::default(); 1_000])).encode();
        bench.request(
            HOG,
            ReplicaRequest::Vote {
                place: place(0),
                request: VoteRequest::Accept { object, omitted: None },
            },
        );
        bench.complete(&state(1, before));
        assert_eq!(bench.responses(HOG) == [&PeerResponse::Refused(Refusal::Full)], is_refused);
    }
}
