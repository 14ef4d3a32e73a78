//! Votes on conditional writes.

use shoal_protocol::conditional::{Stamp, Version};
use shoal_protocol::object::Ledger;

use super::*;

#[test]
fn while_space_is_scarce_deletes_that_lengthen_their_rows_are_limited() {
    let state = |step, value, ledger| {
        Versioned { ballot: Ballot(Epoch(1).start().0 + step), value, ledger, ..Versioned::default() }.object()
    };
    let large =
        Ledger { version: Version(u64::MAX), fence: Version(u64::MAX), dropped: Stamp(u64::MAX), ..Ledger::default() };
    let (live, deleted) = (state(1, Some(Value::json("1")), Ledger::default()), state(2, None, large));
    assert!(deleted.encode().len() > live.encode().len());

    let mut bench = Bench::new();
    bench.replica.stored(bench.now, StoreDone::Space(DiskSpace::Scarce), &mut bench.out);
    let is_refused = |key| {
        bench.out.clear();
        bench.request(
            HOG,
            ReplicaRequest::Vote { place: place(key), request: VoteRequest::Accept { object: deleted.encode() } },
        );
        bench.complete(&live);
        bench.now.instant = bench.now.instant + PAST;
        bench.responses(HOG) == [&PeerResponse::Refused(Refusal::Full)]
    };
    assert!((0..10_000).position(is_refused).is_some_and(|count| count > 1_000));
}
