//! Tests of documents with atomic values and replaced fields.

use crate::causality::Dot;
use crate::document::{Document, Nulls, merge_patch, split, split_field, whole_write};
use crate::id::Actor;
use crate::object::{BindError, Conflict, Mint, Object, Operation, Patch, bind, merge};
use crate::time::{Hlc, WallTime};

fn delta(writer: u64, operation: &Operation, read: &Object) -> Result<Object, BindError> {
    let dot = Dot { actor: Actor(writer), n: operation.dots_count() };
    bind(operation, &Mint { dot, prev: 0, hlc: Hlc(writer), total: None }, read)
}

fn after(writer: u64, operation: &Operation, read: &Object) -> Object {
    merge(read, &delta(writer, operation, read).unwrap())
}

fn shown(object: &Object) -> String {
    Document::of(&object.view(Conflict::DeleteWins, WallTime(0))).unwrap().json
}

fn created(json: &str, atomic: &[Vec<String>]) -> Object {
    let put = Patch::whole(split(json, Nulls::Store, atomic).unwrap()).unwrap();
    after(1, &Operation::Patch(put), &Object::default())
}

fn replacement(field: &str, json: &str) -> Operation {
    let path = vec![field.to_owned()];
    let parts = split_field(path.clone(), json, &[]).unwrap();
    Operation::Patch(Patch::replacing(parts, vec![path]).unwrap())
}

#[test]
fn writers_without_marks_do_not_merge_the_variants_of_an_atomic_value() {
    let read = created(r#"{"state":{"Open":{"until":1}},"z":0}"#, &[vec!["state".into()]]);
    let paid = whole_write(r#"{"state":{"Paid":{"at":2,"by":null}},"z":1}"#).unwrap();
    let lost = replacement("state", r#"{"Lost":{"where":{}}}"#);

    let both = merge(&after(2, &paid, &read), &after(3, &lost, &read));
    assert_eq!(shown(&both), r#"{"state":{"Lost":{"where":{}}},"z":1}"#);
    let both = merge(&after(3, &paid, &read), &after(2, &lost, &read));
    assert_eq!(shown(&both), r#"{"state":{"Paid":{"at":2,"by":null}},"z":1}"#);

    let inside = merge_patch(r#"{"state":{"Open":{"until":5}}}"#).unwrap();
    assert_eq!(delta(4, &inside, &both), Err(BindError::InsideValue));
}

#[test]
fn only_an_unchanged_value_keeps_the_order_of_its_members() {
    let stored = r#"{"at":{"y":2,"x":{"b":1,"a":[1]}}}"#;
    let read = created(stored, &[vec!["at".into()]]);
    let put = |json| shown(&after(2, &whole_write(json).unwrap(), &read));
    assert_eq!(put(stored), stored);
    for changed in [
        r#"{"at":{"x":{"a":[1],"b":2},"y":1}}"#,
        r#"{"at":{"x":{"a":[1],"b":1},"y":2,"z":3}}"#,
        r#"{"at":{"y":2}}"#,
    ] {
        assert_eq!(put(changed), changed);
    }
}

#[test]
fn a_replaced_field_loses_the_members_that_were_read_and_keeps_concurrent_ones() {
    let read = created(r#"{"a":{"x":1},"b":1}"#, &[]);
    let concurrent = after(2, &merge_patch(r#"{"a":{"z":3}}"#).unwrap(), &read);
    let replaced = after(3, &replacement("a", r#"{"y":2}"#), &read);
    assert_eq!(shown(&replaced), r#"{"a":{"y":2},"b":1}"#);
    assert_eq!(shown(&merge(&replaced, &concurrent)), r#"{"a":{"y":2,"z":3},"b":1}"#);
}
