//! Tests that a small delta costs the same in small and in large objects of every kind.
//!
//! Shape: the work is the number of entries of sorted maps that are looked at or copied
//! (`sorted::steps`).

use crate::causality::{Context, Dot};
use crate::id::Actor;
use crate::object::gone::{Gone, Part, Spot};
use crate::object::{
    Element, Limits, Mint, Object, Operation, Path, Totals, TypeTag, Value, bind, bind_seen,
    floors_known, validate,
};
use crate::sorted::steps;
use crate::time::{Day, Hlc, WallTime};

const CLIENT: Actor = Actor::session(20_000, 7);
/// Has written once to every object.
const OTHER: Actor = Actor::session(20_000, 3);
const NOW: WallTime = WallTime(100);

fn mint(actor: Actor, n: u64) -> Mint {
    Mint { dot: Dot { actor, n }, prev: n - 1, hlc: Hlc(n), total: Some(Totals { p: n, n: 0 }) }
}

/// Returns `operation` on the field to which `path` leads.
fn within(path: &[String], operation: Operation) -> Operation {
    path.iter().rev().fold(operation, |inner, field| in_field(field, inner))
}

fn in_field(field: &str, operation: Operation) -> Operation {
    Operation::MapUpdate { field: field.into(), operation: Box::new(operation) }
}

/// The path below which deep objects have their content.
fn deep() -> Path {
    (0..8).map(|at| format!("d{at}")).collect()
}

/// What each of the many writes to an object does: one kind of object for each place and type of
/// content.
fn contents(n: u64) -> Vec<(&'static str, Operation)> {
    let element = || Operation::SetAdd { element: Element::Int(n as i64) };
    let field = format!("f{n}");
    let branches: Path = (0..8).map(|at| format!("{}", n >> at & 1)).collect();
    vec![
        ("set", element()),
        ("flag", Operation::Enable),
        ("element", Operation::SetAdd { element: Element::Int(0) }),
        ("fields with flags", in_field(&field, Operation::Enable)),
        ("fields with values", in_field(&field, Operation::AddSibling { value: Value::json("1") })),
        ("fields with counters", in_field(&field, Operation::CounterAdd { by: 1 })),
        ("deep flag", within(&deep(), Operation::Enable)),
        ("deep set", within(&deep(), element())),
        ("deep fields", within(&deep()[..7], in_field(&field, Operation::Enable))),
        ("deep flags by turns", within(&branches, Operation::Enable)),
    ]
}

/// Returns an object with `size` writes of the client, and one of another session in the field
/// "other".
fn object(kind: usize, size: u64) -> Object {
    let mut object = Object::default();
    for n in 1..=size {
        let (_, operation) = contents(n).swap_remove(kind);
        object.merge_into(&bind(&operation, &mint(CLIENT, n), &Object::default()).unwrap());
    }
    object.merge_into(
        &bind(&in_field("other", Operation::Enable), &mint(OTHER, 1), &Object::default()).unwrap(),
    );
    object
}

/// One of every operation.
fn leaves() -> Vec<Operation> {
    let value = || Value::json("2");
    vec![
        Operation::Put { value: value() },
        Operation::Replace { value: value() },
        Operation::AddSibling { value: value() },
        Operation::Delete,
        Operation::Enable,
        Operation::Disable,
        Operation::SetAdd { element: Element::Int(1) },
        Operation::SetRemove { element: Element::Int(1) },
        Operation::SetClear,
        Operation::CounterAdd { by: 1 },
        Operation::CounterReset,
        Operation::MapRemove { field: "f1".into() },
    ]
}

/// Returns `operation` at the top, in a field and deep in the object.
fn places(operation: &Operation) -> [Operation; 3] {
    [operation.clone(), in_field("f1", operation.clone()), within(&deep(), operation.clone())]
}

/// Returns the client's next deltas after `size` others: every operation with a small and with a
/// large context, and for each place and type one that declares all content of the client gone.
fn deltas(size: u64) -> Vec<(String, Object)> {
    let mut all = Context::default();
    all.insert_range(CLIENT, 0, size);
    let mut deltas = Vec::new();
    for seen in [[Dot { actor: CLIENT, n: 1 }].into_iter().collect(), all.clone()] {
        let seen = Object::of_context(seen);
        for operation in leaves().iter().flat_map(places) {
            deltas.push((
                format!("{operation:?}"),
                bind(&operation, &mint(CLIENT, size + 1), &seen).unwrap(),
            ));
        }
    }
    for (depth, tag) in (0..=8).flat_map(|depth| TypeTag::ALL.map(|tag| (depth, tag))) {
        let mut gone = Gone::default();
        gone.add(&Spot { path: deep()[..depth].to_vec(), part: Part::Type(tag) }, &all);
        let delta = bind(&Operation::Disable, &mint(CLIENT, size + 1), &Object::default()).unwrap();
        deltas.push((format!("{tag} {depth} maps deep is gone"), Object { gone, ..delta }));
    }
    deltas
}

/// Returns the steps of taking `delta` as a replica does, and how many pieces of content it
/// removes.
fn work(object: &Object, delta: &Object, object_bytes_max: usize) -> (u64, u64) {
    let mut copy = object.clone();
    let limits = Limits { object_bytes_max, ..Limits::default() };
    let steps = steps(|| {
        if validate(&copy, delta, &limits, NOW).is_ok() && floors_known(&copy, delta, Day::NONE) {
            copy.merge_into(delta);
        }
    });
    (steps, object.live().len().saturating_sub(copy.live().len()) as u64)
}

#[test]
fn a_delete_that_is_refused_for_its_gaps_does_not_look_at_the_content() {
    let set = object(0, 5_000);
    let mut context = set.context().clone();
    for n in 1..100 {
        context.insert(Dot { actor: OTHER, n: 2 * n });
    }
    let delete = Object::of_context(context);
    let many = steps(|| assert!(validate(&set, &delete, &Limits::default(), NOW).is_err()));
    let few =
        steps(|| assert!(validate(&Object::default(), &delete, &Limits::default(), NOW).is_err()));
    assert!(many < few + 1_000, "{many} steps instead of {few}");
}

#[test]
fn a_reset_of_many_counters_is_recognized_without_a_look_at_all_of_them() {
    let counters = object(5, 5_000);
    assert!(steps(|| assert!(counters.resets_more_than(&Operation::Delete, 10))) < 1_000);
    assert!(!counters.resets_more_than(&Operation::MapRemove { field: "f1".into() }, 10));
    assert!(!counters.resets_more_than(&Operation::SetClear, 10));
}

#[test]
fn a_small_delta_costs_the_same_in_a_small_and_in_a_large_object() {
    let few = 60;
    let many = 600;
    for (kind, (name, _)) in contents(1).into_iter().enumerate() {
        let small = object(kind, few);
        let large = object(kind, many);
        for ((what, to_small), (_, to_large)) in deltas(few).into_iter().zip(deltas(many)) {
            // At the limit, a replica also finds out what the merge would make.
            for is_full in [false, true] {
                let bytes_max =
                    |object: &Object| if is_full { object.weight() } else { usize::MAX };
                let (expected, removed_there) = work(&small, &to_small, bytes_max(&small));
                let (steps, removed) = work(&large, &to_large, bytes_max(&large));
                let more = removed.saturating_sub(removed_there);
                assert!(
                    steps <= expected + 100 + STEPS_PER_REMOVED * more,
                    "{name}, {is_full}: {what}: {steps} steps instead of {expected}, and {more} more pieces removed"
                );
            }
        }
    }
}

#[test]
fn an_operation_that_has_seen_little_is_bound_at_the_same_cost_in_a_small_and_in_a_large_object() {
    let seen: Context = [Dot { actor: CLIENT, n: 1 }].into_iter().collect();
    let bound = |object: &Object, operation: &Operation| {
        steps(|| {
            bind_seen(operation, &mint(OTHER, 2), object, &seen).unwrap();
        })
    };
    for (kind, (name, _)) in contents(1).into_iter().enumerate() {
        // Removing a counter takes a floor for each part.
        if name == "fields with counters" {
            continue;
        }
        let small = object(kind, 60);
        let large = object(kind, 600);
        for operation in leaves().iter().flat_map(places) {
            let expected = bound(&small, &operation);
            let steps = bound(&large, &operation);
            assert!(
                steps <= expected + 5,
                "{name}: {operation:?}: {steps} steps instead of {expected}"
            );
        }
    }
}

#[test]
fn content_that_is_not_shown_costs_little_when_a_write_of_another_type_comes() {
    let flag = bind(&Operation::Enable, &mint(OTHER, 1), &Object::default()).unwrap();
    let steps_for = |size: u64, write: &Operation, removal: Option<&Operation>| {
        let mut object = Object::default();
        for n in 1..=size {
            let field = format!("f{n}");
            let written =
                bind(&in_field(&field, write.clone()), &mint(CLIENT, 2 * n), &Object::default())
                    .unwrap();
            object.merge_into(&written);
            if let Some(removal) = removal {
                object.merge_into(
                    &bind(&in_field(&field, removal.clone()), &mint(CLIENT, 2 * n + 1), &written)
                        .unwrap(),
                );
            }
        }
        steps(|| assert_eq!(validate(&object, &flag, &Limits::default(), NOW), Ok(())))
    };

    let expired =
        Operation::AddSibling { value: Value { expires_at: Some(NOW), ..Value::json("1") } };
    let add = Operation::CounterAdd { by: 1 };
    for (write, removal) in [(expired, None), (add, Some(Operation::CounterReset))] {
        let few = steps_for(1_200, &write, removal.as_ref());
        let many = steps_for(2_400, &write, removal.as_ref());
        assert!(many <= few + 100, "{write:?}: {many} steps instead of {few}");
    }
}

#[test]
fn a_merge_does_not_cost_by_what_the_object_declares_gone() {
    // This object has the removals of a set's elements, but not the elements: so does a memtable,
    // or a replica that was away.
    let object = |size: u64| {
        let mut object = Object::default();
        let seen = Object::of_context(
            [Dot { actor: OTHER, n: 1 }, Dot { actor: OTHER, n: 3 }].into_iter().collect(),
        );
        for n in 1..=size {
            let removal = Operation::SetRemove { element: Element::Int(n as i64) };
            object.merge_into(&bind(&removal, &mint(CLIENT, n), &seen).unwrap());
        }
        object
    };

    let work = |size: u64| {
        let mut object = object(size);
        // The write of another session that the removals have seen arrives late, and is removed at
        // once.
        let late = bind(
            &Operation::SetAdd { element: Element::Int(1) },
            &mint(OTHER, 1),
            &Object::default(),
        )
        .unwrap();
        let steps = steps(|| object.merge_into(&late));
        assert!(object.is_vacant());
        assert_eq!(Object::decode(&object.encode()).as_ref(), Ok(&object));
        steps
    };

    let few = work(500);
    let many = work(5_000);
    assert!(many <= few + 100, "{many} steps instead of {few}");
}

/// For a piece 9 levels deep in an object at its limit.
const STEPS_PER_REMOVED: u64 = 250;

#[test]
fn fields_from_which_nothing_is_gone_are_not_searched() {
    let mut gone = Gone::default();
    let dot = Dot { actor: OTHER, n: 1 };
    gone.add(&Spot { path: vec!["other".into()], part: Part::All }, &[dot].into_iter().collect());
    let kind = contents(1).iter().position(|(name, _)| *name == "deep fields").unwrap();
    let steps_for = |size| {
        let object = object(kind, size);
        steps(|| assert_eq!(gone.dots_of_small(&object.body), [dot]))
    };
    let few = steps_for(60);
    let many = steps_for(600);
    assert!(many <= few + 5, "{many} steps instead of {few}");
}
