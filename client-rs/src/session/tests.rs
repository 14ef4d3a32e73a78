//! Compares the session with a model: one replica for each key, and a record of what each operation
//! may have done. The histories have random operations, results of attempts, and order of verdicts.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use shoal_protocol::client::{KeyspaceKind, KeyspaceLayout};
use shoal_protocol::id::{Actor, KeyspaceId};
use shoal_protocol::object::{Conflict, Element, Patch, Value, View, merge};
use shoal_protocol::time::Instant;

use super::*;

const DAY_MS: u64 = 86_400_000;
const SPEC: KeyspaceSpec =
    KeyspaceSpec::new(KeyspaceLayout::Key, KeyspaceKind::merging(Conflict::Siblings));

fn session() -> Session {
    Session::new(SessionGrant { actor: Actor::session(10, 7), mac: [0; 16], lag_days: 0 })
}

fn now() -> Now {
    Now { instant: Instant(0), wall: WallTime(5 * DAY_MS) }
}

fn place(n: u8) -> Place {
    Place { keyspace: KeyspaceId(1), collection: Bytes::new(), key: Bytes::from(vec![n]) }
}

fn add(by: i64) -> Operation {
    Operation::CounterAdd { by }
}

fn put(text: &'static str) -> Operation {
    Operation::AddSibling { value: Value::json(text) }
}

fn blind(
    session: &mut Session,
    place: &Place,
    operation: &Operation,
) -> Result<BoundOperation, BindError> {
    bind_on(session, place, operation, &Observed::default())
}

fn bind_on(
    session: &mut Session,
    place: &Place,
    operation: &Operation,
    observed: &Observed,
) -> Result<BoundOperation, BindError> {
    session.bind(
        now(),
        &Intent { place, spec: &SPEC, operation, observed, w: None, quorum: None, level: None },
    )
}

fn delta(bound: &BoundOperation) -> Object {
    Object::decode(&bound.delta).unwrap()
}

/// Returns the value of the object's counter; it may have content of other types, too.
fn count(object: &Object) -> i64 {
    let counter = |view: &View| if let View::Counter(n) = view { Some(*n) } else { None };
    let view = object.view(Conflict::Siblings, now().wall);
    let shown = if let View::Conflict(views) = &view {
        views.iter().find_map(counter)
    } else {
        counter(&view)
    };
    shown.unwrap_or(0)
}

#[test]
fn the_counters_of_an_unknown_patch_take_no_addition_until_it_is_repeated() {
    let patch = |fields: &[&str]| {
        Operation::Patch(
            Patch::new(fields.iter().map(|field| (vec![(*field).to_owned()], add(1))).collect())
                .unwrap(),
        )
    };
    let run = |session: &mut Session, fields: &[&str], verdict| {
        blind(session, &place(1), &patch(fields))
            .inspect(|bound| _ = session.verdict(bound.dot, verdict))
    };
    let mut session = session();
    run(&mut session, &["a", "b"], Verdict::Refused).unwrap();
    run(&mut session, &["b", "c"], Verdict::Applied).unwrap();
    let unknown = run(&mut session, &["a", "b"], Verdict::Unknown).unwrap();

    let mut session = StoredSession::decode(&session.suspend().encode()).unwrap().resume();
    assert_eq!(run(&mut session, &["b"], Verdict::Applied), Err(BindError::SessionOver));
    run(&mut session, &["c"], Verdict::Applied).unwrap();
    session.verdict(unknown.dot, Verdict::Applied);
    let last = run(&mut session, &["a", "b"], Verdict::Applied).unwrap();
    let total =
        |field: &str| object::own_total(&delta(&last), last.dot.actor, &[field.to_owned()]).p;
    assert_eq!((last.dot.n, total("a"), total("b")), (9, 2, 3));
}

#[test]
fn a_counter_operation_waits_for_the_verdict_on_the_one_before_it() {
    let mut session = session();
    let first = blind(&mut session, &place(1), &add(5)).unwrap();
    assert_eq!(blind(&mut session, &place(1), &add(2)), Err(BindError::EarlierOpen));
    assert!(blind(&mut session, &place(2), &add(2)).is_ok(), "another key does not wait");
    assert!(
        blind(&mut session, &place(1), &Operation::SetAdd { element: Element::Int(1) }).is_ok()
    );
    assert_eq!(session.verdict(first.dot, Verdict::Applied), Verdict::Applied);
    let second = blind(&mut session, &place(1), &add(-2)).unwrap();
    assert_eq!(count(&merge(&delta(&first), &delta(&second))), 3);
    assert_eq!(count(&delta(&second)), 3, "a running total includes earlier additions");
}

#[test]
fn a_verdict_on_the_operation_of_another_session_closes_nothing() {
    let mut session = session();
    let own = blind(&mut session, &place(1), &add(5)).unwrap();
    let foreign = Dot { actor: Actor::session(10, 8), n: own.dot.n };
    assert_eq!(session.verdict(foreign, Verdict::Refused), Verdict::Unknown);
    assert_eq!(
        blind(&mut session, &place(1), &add(2)),
        Err(BindError::EarlierOpen),
        "the session's own operation is still open"
    );
    assert_eq!(session.verdict(own.dot, Verdict::Applied), Verdict::Applied);
    assert!(blind(&mut session, &place(1), &add(2)).is_ok());
}

#[test]
fn a_refused_addition_is_removed_from_the_total_and_from_the_chain() {
    let mut session = session();
    let first = blind(&mut session, &place(1), &add(5)).unwrap();
    session.verdict(first.dot, Verdict::Applied);
    let refused = blind(&mut session, &place(1), &add(100)).unwrap();
    assert_eq!(session.verdict(refused.dot, Verdict::Refused), Verdict::Refused);
    let third = blind(&mut session, &place(1), &add(1)).unwrap();
    let state = merge(&delta(&first), &delta(&third));
    assert_eq!(count(&state), 6);
    assert_eq!(state.context().gaps().count(), 0);
    assert!(third.dot.n > refused.dot.n, "a dot must not be used again");
}

#[test]
fn an_unknown_addition_stays_in_the_total_and_is_never_refused_later() {
    let mut session = session();
    let unknown = blind(&mut session, &place(1), &add(5)).unwrap();
    assert_eq!(session.verdict(unknown.dot, Verdict::Unknown), Verdict::Unknown);
    let next = blind(&mut session, &place(1), &add(1)).unwrap();
    assert_eq!(session.verdict(unknown.dot, Verdict::Refused), Verdict::Unknown);
    assert_eq!(count(&delta(&next)), 6);
    assert_eq!(
        delta(&next).context().gaps().count(),
        1,
        "the delta does not include the unknown operation"
    );
}

#[test]
fn after_refusals_in_any_order_the_chain_ends_at_the_last_stored_operation() {
    let mut session = session();
    let bound: Vec<_> =
        (0..3).map(|_| blind(&mut session, &place(1), &put("1")).unwrap()).collect();
    session.verdict(bound[0].dot, Verdict::Applied);
    session.verdict(bound[1].dot, Verdict::Refused);
    session.verdict(bound[2].dot, Verdict::Refused);
    let next = blind(&mut session, &place(1), &put("2")).unwrap();
    assert_eq!(merge(&delta(&bound[0]), &delta(&next)).context().gaps().count(), 0);
}

/// Returns what another client writes to `place` if its clock is `ms` ahead.
fn written_ahead(place: &Place, ms: u64) -> Object {
    let mut other =
        Session::new(SessionGrant { actor: Actor::session(10, 8), mac: [0; 16], lag_days: 0 });
    let ahead = Now { wall: WallTime(now().wall.0 + ms), ..now() };
    let operation = put("1");
    let observed = Observed::default();
    let intent = Intent {
        place,
        spec: &SPEC,
        operation: &operation,
        observed: &observed,
        w: None,
        quorum: None,
        level: None,
    };
    delta(&other.bind(ahead, &intent).unwrap())
}

#[test]
fn a_write_is_dated_later_than_everything_that_the_client_has_read_or_written_at_its_key() {
    let read = written_ahead(&place(1), 30_000);
    let observed = Observed { object: read.clone(), contexts: vec![] };
    let based = bind_on(&mut session(), &place(1), &put("2"), &observed).unwrap();
    assert!(delta(&based).hlc_max() > read.hlc_max());

    let mut session = session();
    session.observe(now(), &place(1), &read);
    let mut session = StoredSession::decode(&session.suspend().encode()).unwrap().resume();
    let first = blind(&mut session, &place(1), &put("2")).unwrap();
    let second = blind(&mut session, &place(1), &put("3")).unwrap();
    assert!(
        delta(&first).hlc_max() > read.hlc_max()
            && delta(&second).hlc_max() > delta(&first).hlc_max()
    );
}

#[test]
fn a_value_of_another_key_that_is_dated_ahead_does_not_change_the_date_of_this_one() {
    let mut session = session();
    let read = written_ahead(&place(1), 59_000);
    session.observe(now(), &place(1), &read);
    let observed = Observed { object: read, contexts: vec![] };
    let there = bind_on(&mut session, &place(1), &put("2"), &observed).unwrap();
    let here = blind(&mut session, &place(2), &put("2")).unwrap();
    assert_eq!(delta(&there).hlc_max().wall().0, now().wall.0 + 59_000);
    assert_eq!(delta(&here).hlc_max().wall(), now().wall);
}

#[test]
fn a_wrong_clock_of_another_client_does_not_change_the_dates_of_writes() {
    let mut session = session();
    let place = place(1);
    let old = written_ahead(&place, 2 * 3_600_000);
    session.observe(now(), &place, &old);

    let observed = Observed { object: old.clone(), contexts: vec![] };
    let put = Operation::Put { value: Value::json("2") };
    let new = delta(&bind_on(&mut session, &place, &put, &observed).unwrap());
    assert_eq!(new.hlc_max().wall(), now().wall);
    let view = |object: &Object| object.view(Conflict::Lww, now().wall);
    assert_eq!(view(&merge(&old, &new)), view(&new));
}

#[test]
fn the_expiry_is_fixed_when_bound_and_a_value_can_have_its_own() {
    let spec = SPEC.with_ttl(Some(60));
    let mut session = session();
    let own = Value { expires_at: Some(WallTime(7)), ..Value::json("2") };
    for (value, expected) in [(Value::json("1"), WallTime(5 * DAY_MS + 60_000)), (own, WallTime(7))]
    {
        let operation = Box::new(Operation::AddSibling { value: value.clone() });
        let nested = Operation::MapUpdate { field: "f".into(), operation };
        let place = place(1);
        let observed = Observed::default();
        let intent = Intent {
            place: &place,
            spec: &spec,
            operation: &nested,
            observed: &observed,
            w: None,
            quorum: None,
            level: None,
        };
        let bound = session.bind(now(), &intent).unwrap();
        let View::Map(fields) = delta(&bound).view(Conflict::Siblings, WallTime(0)) else {
            panic!("no map")
        };
        let expired = Value { expires_at: Some(expected), ..value };
        assert_eq!(
            fields.get(&"f".to_owned()).unwrap(),
            &[View::Register { values: vec![expired] }]
        );
    }
}

#[test]
fn a_session_expires_after_its_last_day() {
    let mut session = session();
    let late = Now { wall: WallTime(11 * DAY_MS), ..now() };
    assert!(!session.is_over(WallTime(11 * DAY_MS - 1)));
    let place = place(1);
    let observed = Observed::default();
    let operation = add(1);
    let intent = Intent {
        place: &place,
        spec: &SPEC,
        operation: &operation,
        observed: &observed,
        w: None,
        quorum: None,
        level: None,
    };
    assert_eq!(session.bind(late, &intent), Err(BindError::SessionOver));
}

#[test]
fn an_overflowing_total_is_refused_without_using_a_dot() {
    let mut session = session();
    for _ in 0..2 {
        let bound = blind(&mut session, &place(1), &add(i64::MAX)).unwrap();
        session.verdict(bound.dot, Verdict::Applied);
    }
    assert!(matches!(
        blind(&mut session, &place(1), &add(i64::MAX)),
        Err(BindError::Invalid { .. })
    ));
    assert_eq!(blind(&mut session, &place(1), &add(1)).unwrap().dot.n, 3);
}

#[test]
fn a_stored_session_continues_where_it_stopped() {
    let mut session = session();
    let first = blind(&mut session, &place(1), &add(5)).unwrap();
    let bytes = session.suspend().encode();
    let mut session = StoredSession::decode(&bytes).unwrap().resume();
    let second = blind(&mut session, &place(1), &add(1)).unwrap();
    assert_eq!((second.dot.n, count(&delta(&second))), (2, 6));
    assert_eq!(merge(&delta(&first), &delta(&second)).context().gaps().count(), 0);
    for cut in 0..bytes.len() {
        assert!(StoredSession::decode(&bytes[..cut]).is_err());
    }
    assert!(StoredSession::decode(&[&[bytes[0] + 1], &bytes[1..]].concat()).is_err());
}

/// One step of a history, on one of two keys.
#[derive(Clone, Debug)]
enum Move {
    Add(u8, i64),
    Put(u8),
    Reset(u8),
    /// Result of the n-th open operation: whether an attempt was stored, and the client's verdict.
    Fate(prop::sample::Index, bool, Verdict),
    /// The client repeats the n-th unknown operation, and it is stored.
    Repeat(prop::sample::Index),
    /// The process ends, and another one continues the session.
    Restart,
}

fn moves() -> impl Strategy<Value = Vec<Move>> {
    let verdict =
        prop_oneof![Just(Verdict::Applied), Just(Verdict::Refused), Just(Verdict::Unknown)];
    let one = prop_oneof![
        4 => (0u8..2, -9i64..10).prop_map(|(key, by)| Move::Add(key, by)),
        2 => (0u8..2).prop_map(Move::Put),
        1 => (0u8..2).prop_map(Move::Reset),
        6 => (any::<prop::sample::Index>(), any::<bool>(), verdict).prop_map(|(n, got_in, v)| Move::Fate(n, got_in, v)),
        1 => any::<prop::sample::Index>().prop_map(Move::Repeat),
        1 => Just(Move::Restart),
    ];
    proptest::collection::vec(one, 1..60)
}

/// The model's record of one bound operation.
struct Known {
    bound: BoundOperation,
    key: u8,
    operation: Operation,
    /// Operations that a reset has seen.
    saw: BTreeSet<usize>,
    verdict: Option<Verdict>,
}

impl Known {
    fn by(&self) -> Option<i64> {
        self.operation.counter_by()
    }
}

#[derive(Default)]
struct World {
    operations: Vec<Known>,
    replica: BTreeMap<u8, Object>,
    /// Operations that each replica has: directly, or inside a later total.
    held: BTreeMap<u8, BTreeSet<usize>>,
}

impl World {
    fn bind(&mut self, session: &mut Session, key: u8, operation: Operation) {
        let reset = operation == Operation::CounterReset;
        let (object, saw) = if reset {
            (
                self.replica.get(&key).cloned().unwrap_or_default(),
                self.held.get(&key).cloned().unwrap_or_default(),
            )
        } else {
            (Object::default(), BTreeSet::new())
        };
        let open = |o: &Known| o.key == key && o.operation.binds_counters() && o.verdict.is_none();
        let must_wait = operation.binds_counters() && self.operations.iter().any(open);
        let bound =
            bind_on(session, &place(key), &operation, &Observed { object, contexts: vec![] });
        match bound {
            Err(error) => assert!(must_wait && error == BindError::EarlierOpen, "{error}"),
            Ok(bound) => {
                assert!(!must_wait, "bound while another one was open");
                assert!(
                    self.operations.iter().all(|o| o.bound.dot != bound.dot),
                    "a dot was used twice"
                );
                self.operations.push(Known { bound, key, operation, saw, verdict: None });
            }
        }
    }

    /// Stores an operation. A total includes every earlier addition that was not refused.
    fn apply(&mut self, index: usize) {
        let known = &self.operations[index];
        self.replica.entry(known.key).or_default().merge_into(&delta(&known.bound));
        let held = self.held.entry(known.key).or_default();
        held.insert(index);
        if known.by().is_some() {
            held.extend((0..index).filter(|n| {
                let earlier = &self.operations[*n];
                earlier.key == known.key
                    && earlier.by().is_some()
                    && earlier.verdict != Some(Verdict::Refused)
            }));
        }
    }

    fn decide(&mut self, session: &mut Session, index: usize, got_in: bool, verdict: Verdict) {
        if verdict == Verdict::Applied || (got_in && verdict == Verdict::Unknown) {
            self.apply(index);
        }
        assert_eq!(session.verdict(self.operations[index].bound.dot, verdict), verdict);
        self.operations[index].verdict = Some(verdict);
    }

    fn nth(&self, n: prop::sample::Index, verdict: Option<Verdict>) -> Option<usize> {
        let found: Vec<usize> =
            (0..self.operations.len()).filter(|i| self.operations[*i].verdict == verdict).collect();
        (!found.is_empty()).then(|| found[n.index(found.len())])
    }

    fn check(&self) {
        for (key, held) in &self.held {
            let gone: BTreeSet<usize> =
                held.iter().flat_map(|i| &self.operations[*i].saw).copied().collect();
            let expected: i64 =
                held.difference(&gone).filter_map(|i| self.operations[*i].by()).sum();
            assert_eq!(count(&self.replica[key]), expected, "key {key}");
        }
    }

    /// Returns whether the replica has the operation.
    fn has(&self, known: &Known) -> bool {
        self.replica.get(&known.key).is_some_and(|object| object.context().covers(known.bound.dot))
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(shoal_testkit::tier::count("cases", [200, 2_000, 20_000])))]

    /// Every successful operation counts exactly once, a refused one not at all, and an unknown one
    /// at most once.
    #[test]
    fn counters_are_exact_for_any_results_of_attempts(history in moves()) {
        let mut session = session();
        let mut world = World::default();

        for step in history {
            match step {
                Move::Add(key, by) => world.bind(&mut session, key, add(by)),
                Move::Put(key) => world.bind(&mut session, key, put("1")),
                Move::Reset(key) => world.bind(&mut session, key, Operation::CounterReset),
                Move::Fate(n, got_in, verdict) => {
                    if let Some(index) = world.nth(n, None) {
                        world.decide(&mut session, index, got_in, verdict);
                    }
                }
                Move::Repeat(n) => {
                    if let Some(index) = world.nth(n, Some(Verdict::Unknown)) {
                        world.apply(index);
                    }
                }
                Move::Restart => {
                    for known in world.operations.iter_mut().filter(|o| o.verdict.is_none()) {
                        known.verdict = Some(Verdict::Unknown);
                    }
                    session = StoredSession::decode(&session.suspend().encode()).unwrap().resume();
                }
            }
            world.check();
        }

        for index in 0..world.operations.len() {
            if world.operations[index].verdict != Some(Verdict::Refused) {
                world.apply(index);
            }
        }
        world.check();
        for known in &world.operations {
            prop_assert!(world.has(known) || known.verdict == Some(Verdict::Refused), "{:?}", known.bound.dot);
        }
    }
}
