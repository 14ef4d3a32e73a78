//! Tests of the checks that a replica makes before it accepts a write.

use super::*;
use crate::id::Actor;
use crate::object::counter::{Cell, Counter};
use crate::object::gone::Spot;
use crate::object::keyed::Keyed;
use crate::object::{Element, Mint, Operation, Totals, Value, bind, merge};
use crate::time::Day;
use crate::time::Hlc;

fn delta(session: u64, n: u64, operation: &Operation, seen: &Object) -> Object {
    let dot = Dot { actor: Actor::session(20_000, session), n };
    let mint = Mint { dot, prev: n - 1, hlc: Hlc(n), total: Some(Totals { p: n, n: 0 }) };
    bind(operation, &mint, seen).unwrap()
}

fn state(operations: &[Operation]) -> Object {
    let mut state = Object::default();
    for (at, operation) in operations.iter().enumerate() {
        let made = delta(1, at as u64 + 1, operation, &state);
        state.merge_into(&made);
    }
    state
}

fn check(state: &Object, operation: &Operation) -> Result<(), ValidationError> {
    check_at(state, operation, WallTime(0))
}

fn check_at(state: &Object, operation: &Operation, wall: WallTime) -> Result<(), ValidationError> {
    validate(state, &delta(2, 1, operation, state), &Limits::default(), wall)
}

fn sibling(byte: &str) -> Operation {
    Operation::AddSibling { value: Value::json(byte.to_owned()) }
}

fn field(operation: Operation) -> Operation {
    Operation::MapUpdate { field: "f".into(), operation: Box::new(operation) }
}

fn element(size: usize) -> Operation {
    Operation::SetAdd { element: Element::Text("e".repeat(size)) }
}

#[test]
fn a_removal_of_a_large_element_that_is_absent_is_refused() {
    let set = state(&[element(1)]);
    let text = "e".repeat(Limits::default().value_bytes_max + 1);
    let removal = Operation::SetRemove { element: Element::Text(text.clone()) };
    assert!(matches!(check(&set, &removal), Err(ValidationError::ValueTooLarge { .. })));
    assert_eq!(check(&state(&[element(text.len())]), &removal), Ok(()));
}

#[test]
fn a_delta_above_the_limit_is_refused_even_if_its_content_was_removed() {
    let limits = Limits { object_bytes_max: 1_000, value_bytes_max: 1_000, ..Limits::default() };
    let large = state(&(900..1_000).map(element).collect::<Vec<_>>());
    let emptied = Object::of_context(large.context.clone());
    assert!(matches!(
        validate(&emptied, &large, &limits, WallTime(0)),
        Err(ValidationError::ObjectTooLarge { .. })
    ));
    assert_eq!(validate(&large, &large, &limits, WallTime(0)), Ok(()));
}

#[test]
fn another_live_type_is_refused_at_every_place() {
    let add = Operation::CounterAdd { by: 1 };
    let add_in_field = field(Operation::CounterAdd { by: 1 });
    let set = state(&[element(1)]);
    let wrong = |field| {
        Err(ValidationError::WrongType { live: TypeTag::Set, wanted: TypeTag::Counter, field })
    };
    assert_eq!(check(&set, &add), wrong(Path::new()));
    assert_eq!(check(&state(&[field(element(1))]), &add_in_field), wrong(vec!["f".into()]));
    assert!(check(&set, &add_in_field).is_err());
    assert!(check(&set, &Operation::Enable).is_err());
    assert!(check(&set, &sibling("1")).is_err());
    let reset = state(&[add.clone(), Operation::CounterReset]);
    assert!(reset.is_vacant());
    for removal in [Operation::SetClear, Operation::Delete, Operation::CounterReset] {
        assert_eq!(check(&set, &removal), Ok(()));
    }
    assert_eq!(check(&reset, &element(1)), Ok(()));
    assert_eq!(check(&state(&[element(1), Operation::Delete]), &add), Ok(()));
}

#[test]
fn a_repeated_operation_passes_validation_even_if_its_place_has_another_type_now() {
    let first = delta(1, 1, &sibling("1"), &Object::default());
    let mut state = first.clone();
    state.merge_into(&delta(1, 2, &Operation::Delete, &state));
    state.merge_into(&delta(1, 3, &element(1), &state));
    assert_eq!(validate(&state, &first, &Limits::default(), WallTime(0)), Ok(()));
}

#[test]
fn expired_values_do_not_count_as_content_of_another_type_or_as_siblings() {
    let until = |end| Operation::AddSibling {
        value: Value { expires_at: Some(WallTime(end)), ..Value::json("true") },
    };
    let add = Operation::CounterAdd { by: 1 };
    for (there, operation) in [(until(100), add.clone()), (field(until(100)), field(add.clone()))] {
        let register = state(std::slice::from_ref(&there));
        assert!(matches!(
            check_at(&register, &operation, WallTime(99)),
            Err(ValidationError::WrongType { .. })
        ));
        assert_eq!(check_at(&register, &operation, WallTime(100)), Ok(()));
    }

    let field_of_a_map = field(add.clone());
    assert_eq!(check_at(&state(&[until(100)]), &field_of_a_map, WallTime(100)), Ok(()));
    let one_lives = state(&[until(100), until(101)]);
    assert!(matches!(
        check_at(&one_lives, &add, WallTime(100)),
        Err(ValidationError::WrongType { .. })
    ));

    let full = state(&(0..64).map(|_| until(100)).collect::<Vec<_>>());
    assert!(matches!(
        check_at(&full, &until(200), WallTime(99)),
        Err(ValidationError::TooManySiblings { .. })
    ));
    assert_eq!(check_at(&full, &until(200), WallTime(100)), Ok(()));
    let many = state(&(0..1_024).map(|_| until(100)).collect::<Vec<_>>());
    let refused = Err(ValidationError::TooManySiblings { count: 1_025, count_max: 1_024 });
    assert_eq!(check_at(&many, &until(200), WallTime(100)), refused);
    assert_eq!(
        check_at(&many, &Operation::Replace { value: Value::json("1") }, WallTime(100)),
        Ok(())
    );
}

#[test]
fn a_conflict_is_resolved_by_replacing_it_or_removing_one_type() {
    let mut both = delta(1, 1, &sibling("1"), &Object::default());
    both.merge_into(&delta(3, 1, &Operation::CounterAdd { by: 1 }, &Object::default()));
    assert_eq!(both.live_types().collect::<Vec<_>>(), [TypeTag::Register, TypeTag::Counter]);
    assert!(check(&both, &sibling("2")).is_err());
    for resolution in
        [Operation::Replace { value: Value::json("2") }, Operation::CounterReset, Operation::Delete]
    {
        assert_eq!(check(&both, &resolution), Ok(()));
    }
}

#[test]
fn values_and_siblings_and_depth_have_limits() {
    let limits = Limits::default();
    let large = "v".repeat(limits.value_bytes_max + 1);
    assert!(matches!(
        check(&Object::default(), &sibling(&large)),
        Err(ValidationError::ValueTooLarge { .. })
    ));
    assert!(matches!(
        check(&Object::default(), &element(large.len())),
        Err(ValidationError::ValueTooLarge { .. })
    ));
    let full = state(&(0..64).map(|n| sibling(&n.to_string())).collect::<Vec<_>>());
    assert_eq!(
        check(&full, &sibling("x")),
        Err(ValidationError::TooManySiblings { count: 65, count_max: 64 })
    );
    assert_eq!(check(&full, &Operation::Replace { value: Value::json("x") }), Ok(()));
    let nested = |depth| (0..depth).fold(Operation::Enable, |inner, _| field(inner));
    assert_eq!(check(&Object::default(), &nested(8)), Ok(()));
    assert_eq!(
        check(&Object::default(), &nested(9)),
        Err(ValidationError::TooDeep { depth: 9, depth_max: 8 })
    );
    let list = |depth: usize| sibling(&["[".repeat(depth), "]".repeat(depth)].concat());
    assert_eq!(check(&Object::default(), &field(list(128))), Ok(()));
    let refused = Err(ValidationError::JsonTooDeep { depth: 129 });
    assert_eq!(check(&Object::default(), &list(129)), refused);
    assert_eq!(check(&Object::default(), &field(list(129))), refused);
}

#[test]
fn an_outline_has_the_weight_and_the_context_of_the_merged_object() {
    let inner = [element(3), Operation::CounterAdd { by: 2 }, sibling("1"), Operation::Enable];
    let other = |operation: Operation| Operation::MapUpdate {
        field: "g".into(),
        operation: Box::new(operation),
    };
    let deep = inner
        .iter()
        .flat_map(|one| [field(one.clone()), field(field(one.clone())), other(one.clone())]);
    let all: Vec<Operation> = inner.iter().cloned().chain(deep).collect();
    let removals =
        [Operation::SetClear, Operation::Delete, Operation::CounterReset, Operation::Disable];
    let remove_field = Operation::MapRemove { field: "f".into() };
    for count in 0..=all.len() {
        let before = state(&all[..count]);
        let nested = removals.iter().cloned().map(field);
        for operation in
            all.iter().chain(&removals).cloned().chain(nested).chain([remove_field.clone()])
        {
            let delta = delta(2, 1, &operation, &before);
            let joined = merge(&before, &delta);
            let outline = before.outline_with(&delta);
            let context = joined.context.of_actors(outline.context.actors());
            assert_eq!(
                (outline.weight, outline.context),
                (joined.weight, context),
                "{operation:?}"
            );
        }
    }
}

#[test]
fn an_object_over_its_limits_takes_what_shrinks_it() {
    let full = state(&(0..5).map(|n| element((1 << 20) - n)).collect::<Vec<_>>());
    assert!(matches!(check(&full, &element(1)), Err(ValidationError::ObjectTooLarge { .. })));
    let remove = Operation::SetRemove { element: Element::Text("e".repeat(1 << 20)) };
    assert_eq!(check(&full, &remove), Ok(()));
    assert_eq!(check(&full, &Operation::SetClear), Ok(()));
}

/// Lets three replicas validate a delta each at the same time, again and again. Returns the
/// object once all are refused.
fn grow_concurrently(
    mut object: Object,
    limits: &Limits,
    next: impl Fn(&Object, u64) -> Object,
) -> Object {
    for round in 1..1_000 {
        let deltas = (0..3).map(|replica| next(&object, 3 * round + replica));
        let validated: Vec<_> =
            deltas.filter(|delta| validate(&object, delta, limits, WallTime(0)).is_ok()).collect();
        if validated.is_empty() {
            return object;
        }
        for delta in validated.iter() {
            object.merge_into(delta);
        }
    }
    panic!("the object grows without end");
}

/// Returns `new` together with the removal of the object's first live dot.
fn exchange(object: &Object, new: Object) -> Object {
    merge(&new, &Object::of_context(object.body.dots().take(1).collect()))
}

#[test]
fn replicas_that_validate_swaps_at_the_same_time_cannot_grow_an_object_without_end() {
    let limits =
        Limits { object_bytes_max: 64 << 10, siblings_max: 4, gaps_max: 4, ..Limits::default() };
    let nothing = Object::default();

    let set = grow_concurrently(state(&[element(10_000)]), &limits, |object, n| {
        exchange(object, delta(n, 1, &element(10_000 - n as usize), &nothing))
    });
    assert!(set.weight() < 2 * limits.object_bytes_max);
    assert_eq!(
        validate(&set, &delta(2, 1, &Operation::SetClear, &set), &limits, WallTime(0)),
        Ok(())
    );

    let register = grow_concurrently(state(&[sibling("1")]), &limits, |object, n| {
        exchange(object, delta(n, 1, &sibling("1"), &nothing))
    });
    assert!(register.siblings().count() < 20);

    let actor = Actor::session(20_000, 1);
    let gapped = grow_concurrently(with_gaps(nothing.clone(), 1, 2), &limits, |object, n| {
        let (_, second_lo, _) = object.context.ranges().nth(1).unwrap();
        let mut moved = Context::default();
        moved.insert_range(actor, 0, second_lo);
        moved.insert(Dot { actor, n: 100 * n });
        Object::of_context(moved)
    });
    assert!(gapped.context.gaps_count(actor) < 10);
}

#[test]
fn only_sessions_crowd_an_object_and_only_new_ones_are_kept_out() {
    let limits = Limits { crowd_sessions_max: 2, ..Limits::default() };
    let session = |number| Actor::session(20_000, number);
    let written_by = |actors: &[Actor]| {
        Object::of_context(actors.iter().map(|&actor| Dot { actor, n: 1 }).collect())
    };

    assert!(!limits.crowds_out(&written_by(&[Actor(1), Actor(2), session(1)]), session(3)));
    let crowded = written_by(&[session(1), session(2)]);
    assert!(limits.crowds_out(&crowded, session(3)));
    assert!(!limits.crowds_out(&crowded, session(2)));
}

#[test]
fn greater_values_under_reused_dots_cannot_grow_an_object_without_end() {
    let limits = Limits { object_bytes_max: 64 << 10, ..Limits::default() };
    let write = |n: u64, bytes: usize| {
        let operation = Box::new(sibling(&"1".repeat(bytes)));
        delta(1, n, &Operation::MapUpdate { field: n.to_string(), operation }, &Object::default())
    };
    let mut object = write(1, 10_000);
    for n in 2..100 {
        object.merge_into(&write(n, 1));
    }

    let grown =
        grow_concurrently(object, &limits, |object, n| exchange(object, write(n - 1, 10_000)));
    assert!(grown.weight() < 2 * limits.object_bytes_max);
    let last = grown.body.dots().next().unwrap();
    assert_eq!(
        validate(&grown, &write(last.n, 10_000), &limits, WallTime(0)),
        Ok(()),
        "a repeat adds nothing"
    );
}

#[test]
fn resets_of_invented_actors_below_a_rising_floor_cannot_grow_an_object_without_end() {
    let limits = Limits { object_bytes_max: 64 << 10, ..Limits::default() };
    let reset = |field: u16, last_day: u16| {
        let actor = Actor::incarnation(1).until(Day(last_day));
        let counter = Counter::from_cells([(actor, Cell { pr: 1, ..Cell::default() })].into_iter());
        let map = Keyed::one(format!("{field:01000}"), Body { counter, ..Body::default() });
        Object::new(Context::default(), Body { map, ..Body::default() })
    };

    // Each field has a cell that the next floor drops, and one that stays.
    let mut object = Object::default();
    for day in 1..500 {
        let parts = [reset(day, day + 1), reset(day, 1_000), reset(day - 1, day)];
        let delta = parts.iter().fold(Object::default(), |all, part| merge(&all, part));
        let delta = Object::new(Context::of_floor(Day(day)), delta.body);
        if validate(&object, &delta, &limits, WallTime(0)).is_ok() {
            object.merge_into(&delta);
        }
    }
    assert!(object.weight() < 2 * limits.object_bytes_max, "{}", object.weight());
}

#[test]
fn waiting_removals_cannot_be_swapped_for_more_of_them_without_end() {
    let limits = Limits { object_bytes_max: 64 << 10, ..Limits::default() };
    let actor = Actor::session(20_000, 1);
    let removal = |n: u64| {
        let spot =
            Spot { path: Vec::new(), part: Part::Element(Element::Text(format!("{n:0500}"))) };
        let mut removal = Object::default();
        removal.gone.add(&spot, &[Dot { actor, n }].into_iter().collect());
        removal
    };

    // Each delta brings the write for which the oldest removal waits, and a new removal that
    // waits.
    let grown = grow_concurrently(removal(1), &limits, |object, n| {
        let oldest = object.gone.iter().next().unwrap().1.max(actor);
        let mut delta = merge(&removal(oldest), &removal(n - 1));
        delta.context.insert(Dot { actor, n: oldest });
        delta
    });
    assert!(grown.weight() < 2 * limits.object_bytes_max);
}

#[test]
fn sessions_and_gaps_have_limits() {
    let mut many = Object::default();
    for session in 10..10 + 4_096 {
        many.merge_into(&delta(session, 1, &Operation::Enable, &many));
    }
    let refused = Err(ValidationError::TooManySessions { count: 4_097, count_max: 4_096 });
    assert_eq!(check(&many, &Operation::Enable), refused);
    assert_eq!(check(&many, &Operation::Disable), Ok(()));
    many.merge_into(&delta(10, 2, &Operation::Disable, &many));
    assert_eq!(check(&many, &Operation::Disable), refused, "there is nothing left to remove");

    let gapped = |n: u64| delta(2, 2 * n, &Operation::Enable, &Object::default());
    let mut object = Object::default();
    for n in 1..=64 {
        assert_eq!(validate(&object, &gapped(n), &Limits::default(), WallTime(0)), Ok(()));
        object.merge_into(&gapped(n));
    }
    let refused = Err(ValidationError::TooManyGaps { count: 65, count_max: 64 });
    assert_eq!(validate(&object, &gapped(65), &Limits::default(), WallTime(0)), refused);
    assert_eq!(validate(&object, &gapped(64), &Limits::default(), WallTime(0)), Ok(()));
}

#[test]
fn removals_bring_a_quarter_more_sessions_and_a_replica_can_still_delete() {
    let limits = Limits { session_actors_max: 8, ..Limits::default() };
    let mut object = state(&(0..20).map(element).collect::<Vec<_>>());
    for n in 0..15 {
        let remove = Operation::SetRemove { element: Element::Text("e".repeat(n)) };
        let removal = delta(10 + n as u64, 1, &remove, &object);
        if validate(&object, &removal, &limits, WallTime(0)).is_ok() {
            object.merge_into(&removal);
        }
    }
    assert_eq!(object.context.actors().count(), 10);

    let mint = Mint {
        dot: Dot { actor: Actor::incarnation(7), n: 1 },
        prev: 0,
        hlc: object.hlc_max(),
        total: None,
    };
    let delete = bind(&Operation::Delete, &mint, &object).unwrap();
    assert_eq!(validate(&object, &delete, &limits, WallTime(0)), Ok(()));
}

#[test]
fn a_long_path_is_refused_unless_it_is_stored() {
    let write = |bytes| {
        field(Operation::MapUpdate {
            field: "n".repeat(bytes),
            operation: Box::new(Operation::Enable),
        })
    };
    let remove = field(Operation::MapRemove { field: "n".repeat(4_096) });
    let refused = Err(ValidationError::PathTooLong { bytes: 4_097, bytes_max: 4_096 });
    let empty = Object::default();
    let stored = state(&[write(4_096)]);
    assert_eq!(check(&empty, &write(4_095)), Ok(()));
    assert_eq!(check(&empty, &write(4_096)), refused);
    assert_eq!(
        validate(&empty, &delta(2, 1, &remove, &stored), &Limits::default(), WallTime(0)),
        refused
    );
    assert_eq!(check(&stored, &write(4_096)), Ok(()));
    assert_eq!(check(&stored, &remove), Ok(()));
}

/// Returns `delta` with `count` more gaps of `session`.
fn with_gaps(mut delta: Object, session: u64, count: u64) -> Object {
    for n in 1..=count {
        delta.context.insert(Dot { actor: Actor::session(20_000, session), n: 10 * n });
    }
    delta
}

#[test]
fn a_delta_cannot_split_known_dots_into_more_ranges_than_an_object_can_have() {
    let mut seen = Context::default();
    seen.insert_range(Actor::session(20_000, 1), 0, 1 << 30);
    let object = Object::of_context(seen);
    let refused = Err(ValidationError::TooManyGaps { count: 4_097, count_max: 4_096 });

    let split = |count| with_gaps(Object::default(), 1, count);
    assert_eq!(validate(&object, &split(4_096), &Limits::default(), WallTime(0)), Ok(()));
    assert_eq!(validate(&object, &split(4_097), &Limits::default(), WallTime(0)), refused);
    let clear = delta(2, 1, &Operation::SetClear, &split(4_097));
    assert_eq!(validate(&object, &clear, &Limits::default(), WallTime(0)), refused);
}

#[test]
fn a_smaller_value_does_not_pay_for_gaps() {
    let object = state(&[sibling(&"1".repeat(10_000))]);
    let shorter = delta(2, 1, &Operation::Replace { value: Value::json("1") }, &object);
    let with = |count| {
        validate(&object, &with_gaps(shorter.clone(), 2, count), &Limits::default(), WallTime(0))
    };
    // The delta removes content, so it may exceed the limit of 64 gaps by the reserve, which is
    // a quarter: 64 + 16. The 10 kB that it frees allow no more than that.
    assert_eq!(with(80), Ok(()));
    assert_eq!(with(81), Err(ValidationError::TooManyGaps { count: 81, count_max: 64 }));
}

#[test]
fn an_object_with_many_gaps_takes_one_gap_of_each_further_session() {
    let object = (10..42).fold(Object::default(), |object, session| with_gaps(object, session, 64));
    let with = |count| {
        validate(&object, &with_gaps(Object::default(), 2, count), &Limits::default(), WallTime(0))
    };
    assert_eq!(with(1), Ok(()));
    assert_eq!(with(2), Err(ValidationError::TooManyGaps { count: 2, count_max: 1 }));
}

#[test]
fn removals_of_missing_writes_are_limited_and_leave_the_key_usable() {
    let missing = state(&[element(1)]);
    let mut object = Object::default();
    for n in 1..=5 {
        let remove = Operation::SetRemove { element: Element::Text(n.to_string().repeat(1 << 20)) };
        let removal = delta(3, n, &remove, &missing);
        let verdict = validate(&object, &removal, &Limits::default(), WallTime(0));
        assert_eq!(matches!(verdict, Err(ValidationError::TooManyRemovals { .. })), n > 1);
        object.merge_into(&removal);
    }
    assert_eq!(check(&object, &sibling("1")), Ok(()));
    assert_eq!(check(&object, &Operation::Delete), Ok(()));
}

#[test]
fn a_new_session_can_delete_a_full_object_of_counters() {
    let full = state(&[field(Operation::CounterAdd { by: 1 })]);
    let limits =
        Limits { object_bytes_max: full.weight(), session_actors_max: 1, ..Limits::default() };
    assert_eq!(
        validate(&full, &delta(2, 1, &Operation::Delete, &full), &limits, WallTime(0)),
        Ok(())
    );
}

#[test]
fn a_detached_object_keeps_no_part_of_a_frame() {
    let add = Operation::SetAdd { element: Element::Bytes(vec![1].into()) };
    let frame = state(&[sibling("1"), field(sibling("2")), add]).encode();
    let mut decoded = Object::decode_shared(&frame).unwrap();
    let mut merged = merge(&Object::default(), &decoded);
    merged.detach_from(&decoded);
    assert!(!frame.is_unique());
    decoded.detach();
    assert!(frame.is_unique());
    assert_eq!([merged.encode(), decoded.encode()], [frame.clone(), frame]);
}

#[test]
fn gaps_that_split_the_waiting_removals_do_not_make_an_object_huge() {
    let limits = Limits { object_bytes_max: 128 << 10, ..Limits::default() };
    let mut missing = Context::default();
    missing.insert_range(Actor::session(20_000, 1), 0, 1_000);
    let missing = Object::of_context(missing);
    let removals = (1..1_000)
        .map(|n| delta(2, n, &Operation::SetRemove { element: Element::Int(n as i64) }, &missing));
    let gaps = (1..64).map(|n| delta(1, 2 * n, &Operation::Disable, &Object::default()));

    let mut object = Object::default();
    for write in removals.chain(gaps) {
        if validate(&object, &write, &limits, WallTime(0)).is_ok() {
            object.merge_into(&write);
        }
    }
    let settled = Object::decode(&object.encode()).unwrap();
    assert!(settled.context().all_gaps_count() > 60);
    assert!(settled.weight() <= 2 * limits.object_bytes_max, "{}", settled.weight());
}

#[test]
fn removals_and_gaps_that_are_joined_without_their_row_do_not_multiply() {
    let mut seen = Context::default();
    seen.insert_range(Actor::session(20_000, 1), 0, 10_000);
    let row = Object::of_context(seen);
    let remove =
        |n: u64| delta(2, n, &Operation::SetRemove { element: Element::Int(n as i64) }, &row);
    let gaps = (1..2_000).map(|n| delta(1, 2 * n, &Operation::Disable, &Object::default()));
    let writes: Vec<_> = (1..200).map(remove).chain(gaps).chain((200..400).map(remove)).collect();

    let mut whole = row.clone();
    let mut joined = Object::default();
    for write in &writes {
        assert_eq!(validate(&whole, write, &Limits::default(), WallTime(0)), Ok(()));
        whole.merge_into(write);
        joined.merge_into(write);
    }
    assert!(joined.weight() <= writes.iter().map(Object::weight).sum(), "{}", joined.weight());
    assert!(joined.has_oversized_encoding() && !whole.has_oversized_encoding());
    assert_eq!(merge(&row, &joined), whole);
}

#[test]
fn removals_and_gaps_do_not_multiply_at_a_replica_that_has_missed_a_write() {
    let mut seen = Context::default();
    seen.insert_range(Actor::session(20_000, 1), 0, 1 << 40);
    let read = Object::of_context(seen);
    let mut row = Object::default();
    for n in 1..1_000 {
        row.merge_into(&delta(
            2,
            n,
            &Operation::SetRemove { element: Element::Int(n as i64) },
            &read,
        ));
    }

    for round in 0..8 {
        let gaps =
            (1..=100).map(|n| Dot { actor: Actor::session(20_000, 1), n: 2 * (100 * round + n) });
        row.merge_into(&Object::of_context(gaps.collect()));
        row = Object::decode(&row.encode()).unwrap();
    }
    assert!(row.weight() < Limits::default().object_bytes_max, "{}", row.weight());
    assert_eq!(merge(&row, &row).encode(), row.encode());
}
