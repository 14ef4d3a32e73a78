//! Objects and deltas: their one encoding, their merge, and the shortcuts that work on their bytes.
//!
//! Input: a stored object, and a delta.

use bytes::Bytes;
use shoal_protocol::causality::Dot;
use shoal_protocol::document::{Document, merge_patch, whole_write};
use shoal_protocol::id::Actor;
use shoal_protocol::object::{
    Conflict, Element, Limits, Mint, Object, Operation, Skim, Value, Versioned, bind, merge,
    validate,
};
use shoal_protocol::time::Day;

use crate::{NOW, joined, parts};

pub fn check(input: &[u8]) -> bool {
    let [stored, sent] = parts(input)[..] else { return false };
    _ = Object::has_siblings_in(stored);
    _ = Skim::of(&Bytes::copy_from_slice(stored), Conflict::Siblings, NOW)
        .map(|skim| Document::of_skim(&skim));
    let Ok(object) = Object::decode(stored) else { return false };
    let Ok(delta) = Object::decode_delta(&Bytes::copy_from_slice(sent)) else { return false };
    assert_eq!(object.encode(), stored, "an object has two encodings");
    assert_eq!(delta.encode(), sent, "a delta has two encodings");

    // The decoder also accepts traces of tombstone GC that no real purge would leave. The laws of
    // merging do not hold for those.
    let is_purged = |object: &Object| !object.purged_through().is_none() || object.has_sums();
    if !is_purged(&object) && !is_purged(&delta) {
        assert_eq!(merge(&object, &object), object, "merging is not idempotent");
        assert_eq!(merge(&object, &delta), merge(&delta, &object), "merging is not commutative");
    }

    for session in delta.context().actors() {
        _ = delta.authored_by(session, object.context(), Day::NONE);
    }
    let mut merged = apply(&object, &delta);
    _ = (merged.delta_for(&object), merged.live(), Versioned::of(&merged));

    if let Some((overwritten, _)) = delta.overwrite(stored) {
        merged.prune_lww_by(&delta);
        assert_eq!(overwritten, merged.encode(), "an overwrite differs from a merge");
    }
    merged.expire(Conflict::Lww, NOW);
    merged.purge(Day::of(NOW));
    store(&merged);
    true
}

pub fn seeds() -> Vec<Vec<u8>> {
    history().iter().map(|(object, delta)| joined(&[object.encode(), delta.encode()])).collect()
}

/// Validates a delta, merges it whatever the verdict is, and stores and shows the result.
pub(crate) fn apply(object: &Object, delta: &Object) -> Object {
    _ = validate(object, delta, &Limits::default(), NOW);
    let merged = merge(object, delta);
    let stored = store(&merged);
    assert_eq!(Object::context_in(&stored).as_ref(), Ok(merged.context()));

    for conflict in [Conflict::Siblings, Conflict::Lww, Conflict::DeleteWins] {
        assert_eq!(
            Object::is_absent_in(&stored, conflict, NOW),
            Ok(merged.is_absent(conflict, NOW))
        );
        let skim = Skim::of(&stored, conflict, NOW).expect("the bytes decode");
        let view = merged.view(conflict, NOW);
        let document = Document::of(&view);
        assert_eq!(Document::of_skim(&skim), document);
        assert_eq!(skim.into_view(), view);
        if let Some(document) = document {
            serde_json::from_str::<serde::de::IgnoredAny>(&document.json)
                .expect("a document is JSON");
        }
    }
    merged
}

#[track_caller]
fn store(object: &Object) -> Bytes {
    let stored = object.encode();
    assert_eq!(
        Object::decode(&stored).as_ref(),
        Ok(object),
        "a stored object cannot be read again"
    );
    stored
}

/// Returns objects of each type, each with its next delta. Some have gaps, and some are purged.
pub(crate) fn history() -> Vec<(Object, Object)> {
    let today = Day::of(NOW);
    let actors =
        [Actor::session(today.0 - 30, 1), Actor::session(today.0 + 1, 2), Actor::incarnation(3)];
    let mut history = Vec::new();
    for operations in operations() {
        let mut object = Object::default();
        let mut previous = Object::default();
        for (operation, actor) in operations.iter().zip(actors.into_iter().cycle()) {
            let delta = bound(operation, actor, &object).expect("the operations fit their objects");
            let mut purged = object.clone();
            purged.purge(today.previous());
            history
                .extend([object.clone(), purged, previous].map(|object| (object, delta.clone())));
            object.merge_into(&delta);
            previous = delta;
        }
    }
    history
}

/// Returns the delta of an actor's next operation.
pub(crate) fn bound(operation: &Operation, actor: Actor, observed: &Object) -> Option<Object> {
    let prev = observed.context().max(actor);
    let dot = Dot { actor, n: prev + operation.dots_count() };
    bind(operation, &Mint { dot, prev, hlc: observed.hlc_max().next(NOW), total: None }, observed)
        .ok()
}

/// Returns some operations for each data type.
pub(crate) fn operations() -> Vec<Vec<Operation>> {
    use Operation::*;

    let value = || Value::json(r#"{"a":[1,"x"]}"#);
    let expiring = Value { expires_at: Some(NOW), ..value() };
    let text = || Element::Text("a".into());
    let plain = vec![
        vec![
            Put { value: value() },
            AddSibling { value: expiring },
            Replace { value: value() },
            Delete,
        ],
        vec![Enable, Enable, Disable],
        vec![
            SetAdd { element: text() },
            SetAdd { element: Element::Int(-1) },
            SetRemove { element: text() },
            SetClear,
        ],
        vec![CounterAdd { by: 5 }, CounterAdd { by: -2 }, CounterReset, CounterAdd { by: 1 }],
    ];
    let in_field = |operation: &Operation| MapUpdate {
        field: "a".into(),
        operation: Box::new(operation.clone()),
    };
    let nested = |all: &Vec<Operation>| {
        all[..3].iter().map(in_field).chain([MapRemove { field: "a".into() }]).collect()
    };
    let patches = [
        whole_write(r#"{"a":{"b":1,"c":[2]},"d":"x"}"#),
        merge_patch(r#"{"a":{"b":null},"d":{}}"#),
    ];
    let patches = patches.map(|patch| patch.expect("the texts are JSON objects")).to_vec();
    let array = Put { value: Value::json(r#"["a",2,"a"]"#) };
    let number = Put { value: Value { expires_at: Some(NOW), ..Value::json("10") } };
    let edited = [
        vec![array, SetRemove { element: text() }, SetAdd { element: text() }],
        vec![number, CounterAdd { by: -1 }, CounterAdd { by: 5 }],
    ];
    plain.iter().chain(&edited).map(nested).chain(plain.clone()).chain([patches]).collect()
}
