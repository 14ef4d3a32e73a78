//! Tests of patches, bases and the marker, on objects alone.

pub(crate) mod lifetimes;

use super::*;
use crate::causality::{Context, Dot};
use crate::id::{Actor, KeyspaceId};
use crate::object::Operation::{CounterReset, Delete, Enable, SetClear};
use crate::object::gone::{Part, Spot};
use crate::object::{
    AuthorError, BindError, DecodeError, Limits, Mint, Numbered, Object, OfflineWrite, Totals,
    ValidationError, View, bind, merge, validate,
};
use crate::time::{Day, Hlc, WallTime};

const NOW: WallTime = WallTime(5);

fn put(json: &str) -> Operation {
    Operation::Put { value: Value::json(json.to_owned()) }
}

pub(crate) fn add(by: i64) -> Operation {
    Operation::CounterAdd { by }
}

fn insert(element: i64) -> Operation {
    Operation::SetAdd { element: Element::Int(element) }
}

fn remove(element: i64) -> Operation {
    Operation::SetRemove { element: Element::Int(element) }
}

fn parts(parts: &[(&str, Operation)]) -> Vec<(Path, Operation)> {
    parts
        .iter()
        .map(|(path, operation)| (path.split('.').map(str::to_owned).collect(), operation.clone()))
        .collect()
}

pub(crate) fn patch(some: &[(&str, Operation)]) -> Operation {
    Operation::Patch(Patch::new(parts(some)).unwrap())
}

fn whole(some: &[(&str, Operation)]) -> Operation {
    Operation::Patch(Patch::whole(parts(some)).unwrap())
}

fn update(field: &str, operation: Operation) -> Operation {
    Operation::MapUpdate { field: field.into(), operation: Box::new(operation) }
}

/// Returns a session. One with a higher number ends later.
fn writer(number: u16) -> Actor {
    Actor::session(20_000 + number, 1)
}

fn try_bind(number: u16, operation: &Operation, seen: &Object) -> Result<Object, BindError> {
    let actor = writer(number);
    let hlc = seen.hlc_before(operation).next_write(NOW);
    let prev = seen.context.max(actor);
    bind(
        operation,
        &Mint { dot: Dot { actor, n: prev + operation.dots_count() }, prev, hlc, total: None },
        seen,
    )
}

/// Returns a delta that has passed the checks of a coordinator.
fn delta(number: u16, operation: &Operation, seen: &Object) -> Object {
    let delta = Object::decode_delta(&try_bind(number, operation, seen).unwrap().encode()).unwrap();
    delta.authored_by(writer(number), &seen.context, Day::NONE).unwrap();
    delta
}

fn applied(state: &Object, delta: &Object) -> Result<Object, ValidationError> {
    validate(state, delta, &Limits::default(), NOW).map(|()| merge(state, delta))
}

fn state(operations: &[Operation]) -> Object {
    operations.iter().fold(Object::default(), |state, operation| {
        applied(&state, &delta(1, operation, &state)).unwrap()
    })
}

/// Applies operations of different writers, all of which have read `base`.
fn concurrently(base: &Object, operations: &[Operation]) -> Object {
    let deltas = (2..).zip(operations).map(|(number, operation)| delta(number, operation, base));
    deltas.fold(base.clone(), |state, delta| applied(&state, &delta).unwrap())
}

fn shown(object: &Object, conflict: Conflict) -> String {
    let view = object.view(conflict, NOW);
    assert_eq!(object.is_absent(conflict, NOW), view == View::Absent);
    assert_eq!(Object::is_absent_in(&object.encode(), conflict, NOW), Ok(view == View::Absent));
    text(&view)
}

fn text(view: &View) -> String {
    let all = |views: &[View]| views.iter().map(text).collect::<Vec<_>>().join("&");
    match view {
        View::Absent => "absent".into(),
        View::Register { values } => values
            .iter()
            .map(|value| String::from_utf8_lossy(&value.bytes))
            .collect::<Vec<_>>()
            .join("|"),
        View::Flag(_) => "on".into(),
        View::Set(elements) => format!("#{elements:?}").replace("Int(", "").replace([')', ' '], ""),
        View::Counter(value) => format!("#{value}"),
        View::Map(fields) => {
            let fields: Vec<_> =
                fields.iter().map(|(field, views)| format!("{field}:{}", all(views))).collect();
            format!("{{{}}}", fields.join(" "))
        }
        View::Conflict(views) => all(views),
    }
}

#[test]
fn a_patch_is_one_delta_with_a_dot_for_each_part() {
    let base = state(&[whole(&[("a", put("1")), ("x", put("1")), ("y", Enable)])]);
    let all = [
        ("s", insert(2)),
        ("s", insert(1)),
        ("a", put("2")),
        ("x", Delete),
        ("y", Delete),
        ("m.n", add(3)),
    ];
    let delta = delta(2, &patch(&all), &base);
    assert_eq!(delta.context.ranges().collect::<Vec<_>>(), [(writer(2), 0, 6)]);
    for replica in [base, Object::default()] {
        assert_eq!(
            shown(&applied(&replica, &delta).unwrap(), Conflict::Lww),
            "{a:2 m:{n:#3} s:#[1,2]}"
        );
    }
}

#[test]
fn of_two_patches_one_wins_all_fields_that_they_share() {
    // The shared fields have other positions in the two patches, and each writer has seen a later
    // date in one of them.
    let dated = |number, field, hlc| {
        let mint = Mint { dot: Dot { actor: writer(number), n: 1 }, prev: 0, hlc, total: None };
        bind(&update(field, put("0")), &mint, &Object::default()).unwrap()
    };
    let later = Hlc(0).next_write(WallTime(900));
    let first = delta(
        1,
        &patch(&[("a", put("1")), ("b", put("1")), ("e", put("1"))]),
        &dated(8, "b", later),
    );
    let second = patch(&[("b", put("2")), ("c", put("2")), ("d", put("2")), ("e", put("2"))]);
    let both = merge(&first, &delta(2, &second, &dated(9, "e", later)));
    assert!(first.hlc_max() > later);
    assert_eq!(shown(&both, Conflict::Lww), "{a:1 b:2 c:2 d:2 e:2}");
    assert_eq!(shown(&both, Conflict::Siblings), "{a:1 b:1|2 c:2 d:2 e:1|2}");

    let held = merge(&dated(8, "b", Hlc(1)), &dated(9, "e", later));
    assert_eq!(held.superseding(&delta(2, &second, &Object::default()), true, NOW), Some(later));
}

#[test]
fn a_put_replaces_the_other_types_that_its_writer_has_read_and_an_addition_does_not() {
    let writes =
        [("f", put("true")), ("f", Enable), ("f.g.h", put("true"))].map(|part| patch(&[part]));
    let additions = [("f", insert(1)), ("f", add(1)), ("f.g", add(1)), ("f.g.h.i", Enable)]
        .map(|part| patch(&[part]));
    let types = [&writes[..], &additions[..]].concat();
    for (old, new) in
        types.iter().flat_map(|old| types.iter().map(move |new| (old, new))).filter(|(a, b)| a != b)
    {
        let base = delta(1, old, &Object::default());
        let blind = delta(2, new, &Object::default());
        assert!(
            matches!(applied(&base, &blind), Err(ValidationError::WrongType { .. })),
            "{old:?} {new:?}"
        );
        let after =
            applied(&base, &delta(2, new, &base)).ok().map(|after| shown(&after, Conflict::Lww));
        assert_eq!(
            after,
            writes.contains(new).then(|| shown(&blind, Conflict::Lww)),
            "{old:?} {new:?}"
        );
    }
}

#[test]
fn counters_sets_and_flags_replace_only_placeholders_on_their_path() {
    let base =
        state(&[whole(&[("e", put("{}")), ("it", put(r#"[{"q":1}]"#)), ("n", put("null"))])]);
    for part in [
        ("it.q", add(1)),
        ("it.0.q", add(1)),
        ("it.t", insert(1)),
        ("it.f", Enable),
        ("it", add(1)),
    ] {
        assert!(matches!(
            applied(&base, &delta(2, &patch(&[part]), &base)),
            Err(ValidationError::WrongType { .. })
        ));
    }
    let after =
        |some: &[(&str, Operation)]| shown(&concurrently(&base, &[patch(some)]), Conflict::Lww);
    for zero in ["e", "e.q", "n", "n.q"] {
        assert_eq!(after(&[(zero, add(0))]), shown(&base, Conflict::Lww));
    }
    for removal in [remove(1), SetClear, CounterReset, Operation::Disable] {
        assert_eq!(
            after(&[("e.q", removal.clone()), ("it.q", removal)]),
            shown(&base, Conflict::Lww)
        );
    }
    assert_eq!(
        after(&[("e.q", add(1)), ("it.q", put("2")), ("n", insert(1))]),
        "{e:{q:#1} it:{q:2} n:#[1]}"
    );
}

#[test]
fn an_addition_does_not_remove_the_sibling_of_a_placeholder() {
    let base =
        concurrently(&Object::default(), &["10", "null"].map(|json| patch(&[("n", put(json))])));
    let addition = delta(4, &patch(&[("n", add(1))]), &base);
    assert_eq!(shown(&applied(&base, &addition).unwrap(), Conflict::Siblings), "{n:11|null}");
}

#[test]
fn a_part_loses_no_value_that_it_does_not_name() {
    let base = state(&[whole(&[("m.a", put("1")), ("t", put("true")), ("u", put("true"))])]);
    let removals = patch(&[("m", remove(1)), ("t", remove(1)), ("u.s", remove(1))]);
    assert_eq!(shown(&concurrently(&base, &[removals]), Conflict::Lww), "{m:{a:1} t:true u:true}");

    let refusal =
        |json| try_bind(2, &patch(&[("c.a", put("5"))]), &state(&[update("c", put(json))])).err();
    assert_eq!([r#"{"a":1,"b":2}"#, "{ }"].map(refusal), [Some(BindError::InsideValue), None]);
}

#[test]
fn a_number_or_an_array_is_written_only_over_a_read_of_the_additions_to_its_field() {
    let found = state(&[patch(&[("n", add(-3)), ("r", remove(1)), ("s", insert(1))])]);
    for (field, json, expected) in [
        ("n", "10", [true; 2]),
        ("r", "[1]", [true; 2]),
        ("s", "[]", [true; 2]),
        ("x", "10", [true, false]),
        ("x", "true", [false; 2]),
    ] {
        let sibling = update(field, Operation::AddSibling { value: Value::json(json) });
        for write in [patch(&[(field, put(json))]), update(field, put(json)), sibling] {
            assert_eq!(
                [write.needs_context(Conflict::Lww), write.depends_on(&found, Conflict::Lww)],
                expected
            );
        }
    }
}

#[test]
fn a_plain_value_takes_a_whole_write_but_no_patch() {
    let plain = state(&[put("1")]);
    assert!(applied(&plain, &delta(2, &patch(&[("a", Enable)]), &plain)).is_err());
    assert_eq!(
        plain.check_target(&patch(&[("a", Delete)]), Conflict::Lww, NOW).unwrap_err().code(),
        "wrong_type"
    );
    assert_eq!(shown(&concurrently(&plain, &[whole(&[])]), Conflict::Siblings), "{}");
}

#[test]
fn concurrent_additions_start_from_the_written_value_and_survive_a_whole_write() {
    let base = state(&[whole(&[("n", put("10")), ("s", put("[3, 1]"))])]);
    let change = |element| patch(&[("n", add(-1)), ("s", insert(element))]);
    let read = concurrently(&base, &[change(1), change(2)]);
    assert_eq!(shown(&read, Conflict::Siblings), "{n:8 s:[3,1,2]}");

    let put_back = whole(&[("n", put("8")), ("s", put("[1,2,3]"))]);
    for (operations, expected) in [
        (vec![change(4), put_back.clone(), put_back], "{n:7 s:[1,2,3,4]}"),
        (
            vec![patch(&[
                ("n", CounterReset),
                ("s", remove(1)),
                ("s", remove(3)),
                ("s", insert(0)),
            ])],
            "{s:[2,0]}",
        ),
        (vec![patch(&[("n", put("5")), ("s", SetClear), ("s", insert(9))])], "{n:5 s:#[9]}"),
        (vec![update("n", CounterReset), update("s", remove(3))], "{s:[1,2]}"),
        (vec![update("s", SetClear)], "{n:8}"),
        (
            vec![update("s", remove(3)), update("s", remove(1)), update("n", put("true"))],
            "{n:true s:[2]}",
        ),
        (
            vec![patch(&[("s", insert(9)), ("s", insert(7))]), update("n", put("5"))],
            "{n:5 s:[3,1,2,9,7]}",
        ),
    ] {
        assert_eq!(shown(&concurrently(&read, &operations), Conflict::Siblings), expected);
    }
}

#[test]
fn a_number_or_an_array_that_cannot_be_a_base_is_not_lost() {
    let long = format!("[{}1]", "1,".repeat(40_000));
    let base = state(&[whole(&[
        ("n", put("1.5")),
        ("s", put("[{}]")),
        ("x", put(&long)),
        ("y", put(&long)),
    ])]);
    for refused in [
        &[("n", add(1))][..],
        &[("s", insert(1))],
        &[("x", Operation::SetAdd { element: Element::Bytes("b".into()) })],
    ] {
        assert!(matches!(
            applied(&base, &delta(2, &patch(refused), &base)),
            Err(ValidationError::WrongType { .. })
        ));
    }
    let edited =
        concurrently(&base, &[patch(&[("x", remove(1)), ("y", insert(2)), ("y", remove(1))])]);
    assert_eq!(shown(&edited, Conflict::Lww), "{n:1.5 s:[{}] x:[] y:[2]}");
}

#[test]
fn a_refused_edit_names_its_field_and_what_can_be_edited() {
    for (json, edit, expected) in [
        ("9223372036854775808", add(1), "a signed 64-bit integer"),
        ("10.0", add(1), "a signed 64-bit integer without a decimal point"),
        (r#"["a",null]"#, insert(1), "an array of only strings"),
        (r#"[1,"1",1.0]"#, remove(1), "an array of only strings"),
    ] {
        let base = state(&[whole(&[("m.f", put(json))])]);
        for edit in [patch(&[("m.f", edit.clone())]), update("m", update("f", edit))] {
            let error = RequestError::from(applied(&base, &delta(2, &edit, &base)).unwrap_err());
            assert_eq!(error.code(), "wrong_type");
            assert!(
                error.to_string().starts_with(&format!("field `m.f` is not {expected}")),
                "{error}"
            );
        }
    }
}

#[test]
fn a_patch_by_a_context_is_refused_only_if_it_resets_a_counter_that_has_changed() {
    let read = state(&[patch(&[("n", add(1))])]);
    let found = merge(&read, &delta(1, &patch(&[("n", add(1))]), &read));
    let resets = |operation: Operation| found.resets_unseen(&operation, &read.context);
    assert!(!resets(patch(&[("n", add(1)), ("other", Delete)])));
    assert!(
        [whole(&[]), patch(&[("n", put("1"))]), patch(&[("n.x", add(1))])].into_iter().all(resets)
    );
}

#[test]
fn a_write_by_a_context_merges_with_the_additions_of_a_new_writer() {
    let read = state(&[whole(&[("n", put("9"))]), patch(&[("n", add(1))])]);
    let found = concurrently(&read, &[patch(&[("n", add(-3))])]);
    for (operation, expected) in [
        (patch(&[("n", put("50"))]), "{n:47}"),
        (whole(&[("n", put("50"))]), "{n:47}"),
        (Delete, "{n:#-3}"),
    ] {
        let write = Numbered {
            session: writer(3),
            number: 1,
            operation: &operation,
            seen: Some(&read.context),
            seen_totals: None,
        };
        assert_eq!(
            shown(&applied(&found, &write.bind(&found, NOW).unwrap()).unwrap(), Conflict::Lww),
            expected
        );
    }
}

#[test]
fn a_numbered_patch_is_repeated_with_all_its_fields() {
    for value in 0..16 {
        let fields = (0..3).map(|field| (vec![field.to_string()], put(&value.to_string())));
        let operation = Operation::Patch(
            Patch::whole(fields.chain(parts(&[("n", add(1))])).collect()).unwrap(),
        );
        let bind = |found: &Object, expiry| {
            let mut operation = operation.clone();
            operation.expire_by_default(Some(WallTime(expiry)));
            Numbered {
                session: writer(1),
                number: 1,
                operation: &operation,
                seen: None,
                seen_totals: None,
            }
            .bind(found, NOW)
            .unwrap()
        };
        let first = bind(&Object::default(), 100);
        assert_eq!(bind(&first, 101), first);
        assert_eq!(first.context.max(writer(1)) >> 15, 0b11, "the dots below belong to number 1");
    }
}

#[test]
fn a_delete_wins_over_a_patch_but_not_over_a_whole_write() {
    let base = state(&[whole(&[("", put("1"))])]);
    assert_eq!((shown(&base, Conflict::DeleteWins), base.live().len()), ("{:1}".into(), 1));
    for late in [patch(&[("", put("2")), ("votes", add(1))]), update("a", Enable)] {
        let fragment = concurrently(&base, &[Delete, late.clone()]);
        assert_eq!(shown(&fragment, Conflict::DeleteWins), "absent");
        assert_ne!(shown(&fragment, Conflict::Lww), "absent");
        assert_eq!(
            fragment.check_target(&late, Conflict::DeleteWins, NOW),
            Err(RequestError::NoDocument)
        );
        assert_eq!(shown(&concurrently(&fragment, &[whole(&[])]), Conflict::DeleteWins), "{}");
    }
    assert_eq!(
        shown(&concurrently(&base, &[Delete, whole(&[("b", put("2"))])]), Conflict::DeleteWins),
        "{b:2}"
    );
    assert_eq!(shown(&state(&[add(1)]), Conflict::DeleteWins), "#1");
}

#[test]
fn a_fragment_stays_until_all_its_writers_have_ended() {
    let docs = KeyspaceId(1).with_delete_wins();
    let created = state(&[whole(&[("a", put("1"))])]);
    let early = delta(2, &patch(&[("b", put("2"))]), &created);
    let first = writer(1).last_day();
    let last = writer(2).last_day();
    assert!(early.is_tombstone_in(docs) && !early.is_gone_at(docs, first));
    assert!(early.is_gone_at(docs, last) && !early.is_gone_at(KeyspaceId(1), last));

    let document = merge(&early, &created);
    assert_eq!(
        (shown(&document, Conflict::DeleteWins), document.fragment_end(docs)),
        ("{a:1 b:2}".into(), None)
    );
}

#[test]
fn clearing_beside_a_later_sibling_of_another_type_takes_the_written_value() {
    for (json, edit, clear) in [("[1,2]", remove(1), SetClear), ("10", add(-3), CounterReset)] {
        let edited = state(&[update("f", put(json)), update("f", edit)]);
        let found = merge(&edited, &delta(2, &update("f", put("true")), &Object::default()));
        for clear in [update("f", clear.clone()), patch(&[("f", clear)])] {
            assert_eq!(shown(&concurrently(&found, &[clear]), Conflict::Siblings), "{f:true}");
        }
    }
}

#[test]
fn an_offline_write_also_replaces_what_only_a_lagging_replica_has_in_its_fields() {
    let lagging = state(&[patch(&[("a", insert(1)), ("b", put("1"))])]);
    let found = concurrently(&lagging, &[patch(&[("a", put("[2]")), ("b", put("2"))])]);
    for (operation, expected) in [
        (Delete, "absent"),
        (whole(&[("a", put("[3]"))]), "{a:[3]}"),
        (patch(&[("a", put("[3]"))]), "{a:[3] b:1}"),
        (patch(&[("a", Delete)]), "{b:1}"),
        (patch(&[("a", remove(1))]), "{b:1}"),
    ] {
        let date = Hlc(0).next(WallTime(9));
        let write = OfflineWrite {
            operation: &operation,
            date,
            changes: &[Path::new()],
            spares_values: false,
            session: writer(3),
        };
        let removal = write.overtaken(&found, Day::NONE, NOW).unwrap();
        let delta = merge(&delta(3, &operation, &Object::default()), &removal);
        assert_eq!(shown(&merge(&lagging, &delta), Conflict::Lww), expected);
    }
}

#[test]
fn sweeps_keep_a_queue_small_and_drop_no_mark_that_hides_an_element() {
    let mut queue = state(&[whole(&[("q", put("[-1,-2]"))]), patch(&[("q", remove(-1))])]);
    let mut lagging = Object::default();
    let mut weights = Vec::new();
    for round in 0..8 {
        let removals: Vec<_> = (0..200).map(|n| ("q", remove(200 * round + n))).collect();
        let delta = delta(2, &patch(&removals), &queue);
        queue.merge_into(&delta);
        lagging.merge_into(&delta);
        if !queue.expiring().is_empty() {
            queue.expire(Conflict::Lww, NOW);
        }
        weights.push(queue.weight());
    }
    assert_eq!((weights[7], shown(&queue, Conflict::Lww)), (weights[3], "{q:[-2]}".into()));
    assert!(
        lagging.is_vacant() && lagging.expiring().is_empty(),
        "the array that it has missed may need its marks"
    );
}

#[test]
fn a_document_that_is_full_of_removed_counters_can_be_replaced_and_deleted() {
    let mut cart = Object::default();
    let limits = Limits { object_bytes_max: 256 << 10, ..Limits::default() };
    for round in 0.. {
        let parts = (0..100).map(|n| (vec![format!("{round}-{n}")], add(1))).collect();
        cart.merge_into(&delta(1, &Operation::Patch(Patch::new(parts).unwrap()), &cart));
        if cart.weight() > limits.object_bytes_max {
            break;
        }
    }
    for (number, (operation, expected)) in (2..).zip([
        (Delete, "absent"),
        (whole(&[("a", put("1"))]), "{a:1}"),
        (patch(&[("b", put("2"))]), "{a:1 b:2}"),
        (Operation::Replace { value: Value::json("1") }, "1"),
    ]) {
        let delta = delta(number, &operation, &cart);
        assert_eq!(validate(&cart, &delta, &limits, NOW), Ok(()));
        cart.merge_into(&delta);
        assert_eq!(shown(&cart, Conflict::Lww), expected);
    }
}

#[test]
fn a_malformed_patch_is_neither_built_nor_bound() {
    let many = (0..=PATCH_PARTS_MAX).map(|field| (vec![format!("{field:03}")], Enable)).collect();
    for (parts, error) in [
        (many, PatchError::TooManyParts),
        (parts(&[("a", add(1)), ("a", add(1))]), PatchError::Overlap),
        (parts(&[("a.b", Enable), ("a", Delete)]), PatchError::Overlap),
        (parts(&[("a", insert(1)), ("a", remove(1))]), PatchError::Overlap),
        (parts(&[("a", whole(&[]))]), PatchError::InvalidPart),
        (vec![(Path::new(), Enable)], PatchError::InvalidPart),
    ] {
        assert_eq!(Patch::new(parts.clone()), Err(error));
        assert_eq!(
            try_bind(1, &Operation::Patch(Patch { parts }), &Object::default()),
            Err(error.into())
        );
    }
    assert_eq!(Patch::new(parts(&[(MARKER_FIELD, Enable)])), Err(PatchError::InvalidPart));
    assert!(try_bind(1, &update("a", whole(&[])), &Object::default()).is_err());
}

#[test]
fn a_delta_can_hold_the_largest_patch_and_no_more() {
    let fields = |operation: Operation| {
        (0..PATCH_PARTS_MAX).map(move |n| (vec![n.to_string()], operation.clone()))
    };
    let full = state(&[Operation::Patch(Patch::whole(fields(put("1")).collect()).unwrap())]);
    let removal = Operation::Patch(Patch::new(fields(Delete).collect()).unwrap());
    assert_eq!(shown(&concurrently(&full, std::slice::from_ref(&removal)), Conflict::Lww), "{}");

    let mut marked = Operation::Patch(Patch::whole(fields(insert(1)).collect()).unwrap());
    marked.expire_by_default(Some(WallTime(9)));
    let marked = state(&[marked]);

    let blind = |operations: &[Operation]| {
        let next = |all: Object, operation| {
            merge(&all, &delta(1, operation, &Object::of_context(all.context.clone())))
        };
        operations.iter().fold(Object::default(), next)
    };
    for forged in [
        merge(&marked, &delta(1, &update("more", Enable), &marked)),
        concurrently(&state(&[update("a", Enable)]), &[update("b", Enable)]),
        blind(&[update("a", put("1")), update("a", put("2"))]),
        blind(&[update("a", insert(1)), update("a", insert(1))]),
        blind(&[update("a", put("1")), update("a", Enable)]),
        blind(&[update("a", Enable), put("1")]),
    ] {
        assert_eq!(
            forged.authored_by(writer(1), &forged.context, Day::NONE),
            Err(AuthorError::ForeignContent)
        );
    }

    let mut wide = Object::default();
    for n in 0..1_000 {
        wide.gone.add(&Spot { path: vec![n.to_string()], part: Part::All }, &full.context);
    }
    assert_eq!(Object::decode_delta(&wide.encode()), Err(DecodeError::TooMany));
    let crowd: Context = (0..1_000).map(|n| Dot { actor: Actor::session(9, n), n: 1 }).collect();
    assert_eq!(try_bind(1, &removal, &Object::of_context(crowd)), Err(BindError::TooManyRemovals));
}
