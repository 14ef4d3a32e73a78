//! The steps of transactions on one draft.

use shoal_protocol::address::Place;
use shoal_protocol::conditional::{Change, Condition, Unmet};
use shoal_protocol::id::KeyspaceId;
use shoal_protocol::transaction::{
    ActionKind, ActionResult, AttemptId, AttemptTimeouts, PreparedKey, RecordState, StepResult,
    TransactionStep,
};

use super::*;

const NOW: WallTime = WallTime(1_000_000);
const ADD: Change = Change::Add { by: 1, least: None, most: None };
const BEGIN: TransactionStep = TransactionStep::Begin {
    digest: 0,
    coordinator: 0,
    overdue: None,
    timeouts: AttemptTimeouts::NONE,
};
const REFUSE: TransactionStep = TransactionStep::Refuse { digest: 0, unmet: Vec::new() };

fn draft() -> Draft {
    Draft::new(Versioned::default(), Ballot(10_000), NOW, StoredResultLimits::default())
}

fn key(slot: u64) -> IdempotencyKey {
    IdempotencyKey { slot, stamp: Stamp(Stamp::of(NOW).0 + slot) }
}

fn place() -> Place {
    Place {
        keyspace: KeyspaceId(1),
        collection: vec![b'c'; 512].into(),
        key: vec![b'k'; 512].into(),
    }
}

fn prepare(kind: ActionKind) -> TransactionStep {
    TransactionStep::Prepare {
        anchor: place(),
        attempt: AttemptId(1),
        arrived: Stamp(0),
        kind,
        fence: None,
    }
}

fn commit(attempt: u64, keys_count: usize) -> TransactionStep {
    let prepared =
        PreparedKey { place: place(), intent: Version(1), result: ActionResult::default() };
    TransactionStep::Commit { attempt: AttemptId(attempt), keys: vec![prepared; keys_count] }
}

fn write(slot: u64, change: Change) -> ConditionalWrite {
    ConditionalWrite { change, fence: None, idempotency_key: key(slot) }
}

#[test]
fn an_intent_blocks_writes_and_refusals_until_its_own_resolve() {
    let mut draft = draft();
    let earlier = draft.apply(&write(1, ADD));
    let prepared = draft.step(key(2), &prepare(ActionKind::Write(ADD)), false);
    let Ok(StepResult::Prepared { intent, .. }) = prepared else { panic!("{prepared:?}") };
    assert_eq!(draft.step(key(2), &prepare(ActionKind::Write(ADD)), true), prepared);
    assert_eq!(draft.apply(&write(1, ADD)), earlier);

    _ = draft.step(key(2), &TransactionStep::Resolve { intent: Version(1), commits: true }, false);
    let unmet = prepare(ActionKind::Check { condition: Condition::Absent, filter: None });
    assert!(matches!(draft.step(key(3), &unmet, false), Err(Unapplied::Blocked(_))));
    assert!(matches!(draft.apply(&write(4, ADD)), Err(Unapplied::Blocked(_))));

    _ = draft.step(key(2), &TransactionStep::Resolve { intent, commits: true }, false);
    assert_eq!(
        draft.step(key(3), &unmet, false),
        Ok(StepResult::Unmet(Unmet::Exists { version: intent }))
    );
    assert_eq!(draft.apply(&write(4, ADD)).unwrap().unwrap().number, Some(3));
}

#[test]
fn a_lock_takes_a_record_but_no_intent() {
    let mut draft = draft();
    _ = draft.apply(&write(1, Change::Acquire { value: Value::json("1"), lease_ms: 100 }));
    assert!(draft.step(key(2), &BEGIN, false).is_ok());
    let held = Unmet::Held { fence: draft.state.ledger.version, lease_ms: 100 };
    assert_eq!(draft.step(key(2), &prepare(ActionKind::Get), false), Ok(StepResult::Unmet(held)));
}

#[test]
fn only_the_pending_attempt_commits_and_no_late_step_undoes_that() {
    let mut draft = draft();
    let mut run = |step: TransactionStep| draft.step(key(1), &step, false);
    let record = |state| Ok(StepResult::Record(Some(state)));
    let pending = |attempt| {
        record(RecordState::Pending {
            attempt: AttemptId(attempt),
            coordinator: 0,
            timeouts: AttemptTimeouts::NONE,
        })
    };
    let take_over = |attempt| TransactionStep::Begin {
        digest: 0,
        coordinator: 0,
        overdue: Some(AttemptId(attempt)),
        timeouts: AttemptTimeouts::NONE,
    };

    assert_eq!(run(BEGIN), pending(10_001));
    for step in [
        take_over(10_001),
        take_over(10_001),
        BEGIN,
        commit(10_001, 1),
        TransactionStep::Abort(AttemptId(10_001)),
    ] {
        assert_eq!(run(step), pending(10_002));
    }
    let committed = run(commit(10_002, 1));
    for step in [take_over(10_002), REFUSE, TransactionStep::Abort(AttemptId(10_002))] {
        assert_eq!(run(step), committed);
    }
    let finished = record(RecordState::Finished(vec![ActionResult::default()]));
    assert_eq!(run(TransactionStep::Finish(AttemptId(10_002))), finished);
    assert_eq!(
        run(TransactionStep::Refuse { digest: 1, unmet: Vec::new() }),
        Err(Unapplied::Reused)
    );
}

#[test]
fn an_open_record_stays_and_a_dropped_one_cannot_begin_again() {
    let mut draft = draft();
    _ = draft.step(key(0), &BEGIN, false);
    for slot in 1..=300 {
        _ = draft.step(key(slot), &REFUSE, false);
    }
    let state = draft.finish();
    assert_eq!((state.ledger.records.len(), state.ledger.records_dropped), (257, key(44).stamp));

    let mut later =
        Draft::new(state, Ballot(20_000), WallTime(NOW.0 + 61_000), StoredResultLimits::default());
    let Err(Unapplied::IdempotencyKey { fitting }) = later.step(key(44), &BEGIN, false) else {
        panic!()
    };
    assert!(later.step(IdempotencyKey { slot: 44, stamp: fitting }, &BEGIN, false).is_ok());
    assert!(
        later.step(IdempotencyKey { slot: 45, stamp: Stamp(u64::MAX) }, &BEGIN, false).is_err()
    );
    let slots: Vec<_> =
        later.finish().ledger.records.iter().map(|record| record.idempotency_key.slot).collect();
    assert_eq!(slots, [0, 299, 300, 44]);
}

#[test]
fn large_open_records_hold_off_others_until_they_finish() {
    let mut draft = draft();
    for slot in 1..=5 {
        _ = draft.step(key(slot), &BEGIN, false);
    }
    let commits = [1, 2, 3, 4, 5]
        .map(|slot| draft.step(key(slot), &commit(10_000 + slot, 100), false).is_ok());
    assert_eq!(commits, [true, true, true, true, false]);
    assert_eq!(draft.step(key(6), &BEGIN, false), Err(Unapplied::TooManyRecords));

    _ = draft.step(key(1), &TransactionStep::Finish(AttemptId(10_001)), false);
    assert!(draft.step(key(5), &commit(10_005, 100), false).is_ok());
    assert!(draft.finish().object().encode().len() < 512 << 10);
}
