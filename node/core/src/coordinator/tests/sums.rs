//! Resets of counters whose cells have been summed.

use shoal_protocol::object::{Totals, merge};
use shoal_protocol::time::Day;

use super::*;

const SUMMED: Day = Day(3);

fn bound(actor: Actor, operation: &Operation, observed: &Object) -> Object {
    let mint =
        Mint { dot: Dot { actor, n: 1 }, prev: 0, hlc: Hlc(1), total: Totals::default().plus(5) };
    bind(operation, &mint, observed).unwrap()
}

/// Returns the counter of a replica that has not purged yet, but has received a sum with a reset.
fn counter_with_sum_and_no_floor() -> Object {
    let whole = bound(
        Actor::incarnation(1).until(SUMMED),
        &Operation::CounterAdd { by: 5 },
        &Object::default(),
    );
    let mut summed = whole.clone();
    summed.purge(SUMMED);
    merge(&whole, &bound(Actor::session(20_000, 2), &Operation::CounterReset, &summed))
}

/// Returns the trace of a coordinator at `horizon` that gets `operation` from a reader of that
/// counter.
fn trace(operation: &Operation, horizon: Day) -> String {
    let mut scene = Scene::new();
    scene.calendar.horizon = horizon;
    let read = counter_with_sum_and_no_floor();
    let contexts = vec![EncodedContext::seal(&scene.keys, &place(), read.context())];
    let delta = bound(SESSION, operation, &read).encode();
    let write = client::Write {
        place: place(),
        delta,
        contexts,
        w: None,
        quorum: None,
        can_fall_back: false,
        is_restore: false,
        must_win: false,
        has_read: false,
        level: None,
        document_end: None,
        copy_check: None,
    };
    scene.start(DataRequest::Write(write));
    scene.trace
}

#[test]
fn a_reader_can_reset_a_sum_that_its_replica_got_from_another_reset() {
    for operation in [Operation::CounterReset, Operation::Delete] {
        let trace = trace(&operation, SUMMED);
        assert!(!trace.is_empty() && !trace.contains("response"), "{trace}");
    }
}

#[test]
fn a_sum_of_days_after_the_horizon_is_forged() {
    let trace = trace(&Operation::CounterReset, SUMMED.previous());
    assert!(trace.contains("forged_context"), "{trace}");
}
