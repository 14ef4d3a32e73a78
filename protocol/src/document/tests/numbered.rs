//! Tests of documents that sessions write with numbered operations.

use crate::document::{Document, merge_patch, whole_write};
use crate::error::RequestError;
use crate::id::Actor;
use crate::object::{Conflict, Numbered, Object, Operation, SeenTotals, Value, merge};
use crate::time::WallTime;

const NOW: WallTime = WallTime(5);
const SESSION: Actor = Actor::session(20_000, 1);
const EDITOR: Actor = Actor::session(20_000, 2);

fn bound(number: u32, operation: &Operation, found: &Object) -> Result<Object, RequestError> {
    Numbered { session: SESSION, number, operation, seen: None, seen_totals: None }
        .bind(found, WallTime(5))
}

fn write(session: Actor, number: u32, operation: &Operation, found: &Object) -> Object {
    let write = Numbered { session, number, operation, seen: None, seen_totals: None };
    merge(found, &write.bind(found, NOW).unwrap())
}

fn add(field: &str, by: i64) -> Operation {
    let operation = Box::new(Operation::CounterAdd { by });
    Operation::MapUpdate { field: field.into(), operation }
}

#[test]
fn a_put_with_an_earlier_date_survives_at_a_replica_that_missed_the_delete_before_it() {
    let plain = Operation::Put { value: Value::json("1") };
    for put in [merge_patch(r#"{"a": {"b": 1}}"#).unwrap(), plain] {
        let ahead = Numbered {
            session: SESSION,
            number: 1,
            operation: &put,
            seen: None,
            seen_totals: None,
        };
        let first = ahead.bind(&Object::default(), WallTime(3_000)).unwrap();
        let deleted = merge(&first, &bound(2, &Operation::Delete, &first).unwrap());
        let third = bound(3, &put, &deleted).unwrap();

        let mut stale = merge(&first, &third);
        stale.prune_lww();
        assert_eq!(merge(&stale, &deleted), merge(&deleted, &third));
    }
}

#[test]
fn a_repetition_hides_no_field_at_a_replica_that_has_missed_its_replacement() {
    let by_another = |actor, operation: &Operation, found: &Object| {
        let session = Actor::session(20_000, actor);
        let write = Numbered { session, number: 1, operation, seen: None, seen_totals: None };
        merge(found, &write.bind(found, WallTime(6)).unwrap())
    };
    let shown = |object: &Object| {
        Document::of(&object.view(Conflict::Lww, WallTime(7))).map(|document| document.json)
    };
    let created = by_another(2, &whole_write(r#"{"price":30}"#).unwrap(), &Object::default());
    let changes = [merge_patch(r#"{"price":25}"#), whole_write(r#"{"price":25}"#)];
    for change in changes.map(Result::unwrap) {
        // The session writes another field. Its first attempt reaches the replica.
        let own = merge_patch(r#"{"sold":true}"#).unwrap();
        let changed = by_another(3, &change, &created);
        let first = bound(1, &own, &changed).unwrap();
        let replica = merge(&created, &first);
        assert_eq!(shown(&replica).as_deref(), Some(r#"{"price":30,"sold":true}"#));

        let repeated = bound(1, &own, &merge(&changed, &first)).unwrap();
        let replica = merge(&replica, &repeated);
        assert_eq!(shown(&replica).as_deref(), Some(r#"{"price":25,"sold":true}"#));
    }
}

#[test]
fn a_put_replaces_the_additions_that_were_read_and_later_ones_count() {
    let draft = whole_write(r#"{"likes":0,"title":"Draft","views":0}"#).unwrap();
    let created = write(SESSION, 1, &draft, &Object::default());
    let read = write(SESSION, 2, &add("views", 3), &created);
    let viewed = write(SESSION, 3, &add("views", 4), &read);
    let found = write(SESSION, 4, &add("likes", -1), &viewed);

    let seen = read.context();
    let totals = SeenTotals::decode(&SeenTotals::of(&read).encode(seen), seen).unwrap();
    let edit = whole_write(r#"{"likes":0,"title":"Final","views":3}"#).unwrap();
    let put = |seen_totals| {
        Numbered { session: EDITOR, number: 1, operation: &edit, seen: Some(seen), seen_totals }
            .bind(&found, NOW)
    };
    assert_eq!(put(None), Err(RequestError::CounterChanged));

    let edited = merge(&found, &put(Some(&totals)).unwrap());
    let shown = Document::of(&edited.view(Conflict::Lww, NOW)).unwrap();
    assert_eq!(shown.json, r#"{"likes":-1,"title":"Final","views":7}"#);
}
