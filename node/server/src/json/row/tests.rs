//! Tests of rows: their exact form, and that the bytes of an object give the same text as its view.

use std::collections::BTreeMap;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use shoal_protocol::causality::Dot;
use shoal_protocol::conditional::Version;
use shoal_protocol::document::whole_write;
use shoal_protocol::id::Actor;
use shoal_protocol::object::{
    ContentType, Element, JSON_DEPTH_MAX, LeaseTerms, Mint, Object, Operation, Value, bind,
};
use shoal_protocol::time::{Hlc, WallTime};

use super::*;

/// Returns the merge of what two writers have done without seeing each other.
fn written(steps: &[(usize, Operation)]) -> Object {
    let mut copies = [Object::default(), Object::default()];
    let mut last_dots = [0, 0];
    for (time, (writer, operation)) in (1..).zip(steps) {
        let prev = last_dots[*writer];
        let dot = Dot { actor: Actor(*writer as u64 + 1), n: prev + operation.dots_count() };
        let mint = Mint { dot, prev, hlc: Hlc(time), total: None };
        if let Ok(delta) = bind(operation, &mint, &copies[*writer]) {
            copies[*writer].merge_into(&delta);
            last_dots[*writer] = dot.n;
        }
    }
    let [mut merged, other] = copies;
    merged.merge_into(&other);
    merged
}

fn in_field(field: &str, operation: Operation) -> Operation {
    Operation::MapUpdate { field: field.into(), operation: Box::new(operation) }
}

fn row(content: Skim<'_>, conflict: Conflict) -> JsonRow<'_> {
    let versioning = Versioning::default();
    JsonRow {
        collection: b"",
        key: b"k",
        content,
        conflict,
        context: None,
        versioning,
        weak: false,
    }
}

/// Returns the record and the document of a row.
fn texts<'a>(row: impl Fn() -> JsonRow<'a>) -> [String; 2] {
    let mut record = String::new();
    let mut document = String::new();
    row().write_record(&mut record);
    row().write_document(&mut document);
    [record, document]
}

fn texts_of(steps: &[(usize, Operation)]) -> [String; 2] {
    let bytes = written(steps).encode();
    let conflict = Conflict::Siblings;
    texts(|| row(Skim::of(&bytes, conflict, WallTime(0)).unwrap(), conflict))
}

#[test]
fn all_members_of_a_row_have_their_place() {
    let value = Value { expires_at: Some(WallTime(9)), ..Value::json("[1]") };
    let lease = LeaseTerms { fence: Version(2), lease_ms: 1_500 };
    let view = View::Register { values: vec![value] };
    let [record, document] = texts(|| JsonRow {
        collection: b"\xff",
        key: b"a\"b",
        context: Some(EncodedContext(Bytes::from_static(b"\xfb\xff"))),
        versioning: Versioning::new(Some(Version(3)), Some(lease)),
        weak: true,
        ..row(Skim::of_view(view.clone(), None), Conflict::Siblings)
    });

    let head = r#"{"collection":{"base64":"/w=="},"key":"a\"b""#;
    let tail = r#""context":"-_8","version":3,"lease":{"fence":2,"seconds":1.5},"weak":true}"#;
    assert_eq!(
        record,
        format!(r#"{head},"type":"register","values":[{{"json":[1],"expires_at":9}}],{tail}"#)
    );
    assert_eq!(document, format!(r#"{head},"value":[1],"lifetime":{{"expires_at":9}},{tail}"#));
}

#[test]
fn concurrent_types_are_a_conflict_in_both_forms() {
    assert_eq!(
        texts_of(&[(0, Operation::Enable), (1, Operation::CounterAdd { by: 2 })]),
        [
            r#"{"key":"k","conflict":[{"type":"flag","value":true},{"type":"counter","value":2}]}"#,
            r#"{"key":"k","value":2,"conflicts":{"":[true,2]}}"#,
        ]
    );
}

#[test]
fn a_stored_text_adds_no_member_to_its_row() {
    let put = Operation::Put { value: Value::json(r#"1,"admin":true"#) };
    let bytes = r#"{"base64":"MSwiYWRtaW4iOnRydWU=","content_type":"application/json"}"#;
    assert_eq!(
        texts_of(&[(0, in_field("a", put))]),
        [
            format!(
                r#"{{"key":"k","type":"map","value":{{"a":{{"type":"register","values":[{bytes}]}}}}}}"#
            ),
            format!(r#"{{"key":"k","value":{{"a":{bytes}}}}}"#),
        ]
    );
}

#[test]
fn further_plain_fields_take_no_allocations() {
    let allocations = |count: usize| {
        let fields: Vec<_> =
            (0..count).map(|n| format!(r#""n{n}":{n},"l{n}":[{{"a":"b\"c d"}}]"#)).collect();
        let whole = whole_write(&format!("{{{}}}", fields.join(","))).unwrap();
        let bytes = written(&[(0, whole)]).encode();
        // The first clone of a buffer can allocate.
        let _shared = bytes.clone();
        let mut out = String::with_capacity(1 << 16);
        let row = || row(Skim::of(&bytes, Conflict::Lww, WallTime(0)).unwrap(), Conflict::Lww);
        let used = allocation_counter::measure(|| {
            row().write_record(&mut out);
            row().write_document(&mut out);
        });
        used.count_total
    };
    assert_eq!(allocations(30), allocations(1));
}

/// Returns values that are JSON, almost JSON, or of another type.
fn value() -> impl Strategy<Value = Value> {
    let texts: Vec<&[u8]> = vec![
        b"7",
        b"-1.50e3",
        b"[0,1]",
        br#"{"f":[7,null],"g":"a b\n\ud800"}"#,
        b"[1, 2]",
        b" 1",
        b"[1,\n2]",
        b"\xef\xbb\xbf1",
        b"",
        b"01",
        b"\"\xff\"",
        br#"1,"x":2"#,
        br#"1},"weak":true,"x":{"y":2"#,
    ];
    let deep = JSON_DEPTH_MAX - 1..=JSON_DEPTH_MAX + 1;
    let bytes = prop_oneof![
        12 => select(texts).prop_map(Bytes::from_static),
        4 => r#""[né \\"\n]{0,3}"?"#.prop_map(Bytes::from),
        1 => deep.prop_map(|depth| Bytes::from("[".repeat(depth) + &"]".repeat(depth))),
    ];
    let other = ContentType::new("text/x; a=\"b\"").unwrap();
    let content_type = prop::option::weighted(0.15, select(vec![ContentType::Bytes, other]));
    (bytes, content_type, prop::option::weighted(0.2, 0..10_u64)).prop_map(
        |(bytes, content_type, end)| Value {
            content_type: content_type.unwrap_or_default(),
            bytes,
            expires_at: end.map(WallTime),
        },
    )
}

/// Returns objects of all types, with siblings, edits and expiries. Most are maps.
fn object() -> impl Strategy<Value = Object> {
    let elements = vec![Element::Int(-1), Element::Text("\"".into()), Element::Bytes("b".into())];
    let change = prop_oneof![
        8 => value().prop_map(|value| Operation::Put { value }),
        1 => (-3..400_i64).prop_map(|by| Operation::CounterAdd { by }),
        1 => select(elements).prop_map(|element| Operation::SetAdd { element }),
        1 => select(vec![Operation::Enable, Operation::Delete]),
    ];
    let path = vec(select(vec!["", "a\"\n", "f", "f", "g", "é"]), 0..3);
    let in_place = (path, change).prop_map(|(path, change)| {
        path.into_iter().fold(change, |inner, field| in_field(field, inner))
    });
    let whole = select(vec!["{}", r#"{"a":1,"f":7,"g":{"f":[0,1]},"h":"x"}"#])
        .prop_map(|json| whole_write(json).unwrap());
    vec((0..2_usize, prop_oneof![5 => in_place, 1 => whole]), 1..8)
        .prop_map(|steps| written(&steps))
}

fn members_of(text: &str) -> BTreeMap<String, &RawValue> {
    serde_json::from_str(text).unwrap_or_else(|error| panic!("{text}: {error}"))
}

proptest! {
    #[test]
    fn the_bytes_of_an_object_give_the_valid_row_of_its_view(object in object(), wall in 0..12_u64) {
        let bytes = object.encode();
        let wall = WallTime(wall);
        for conflict in [Conflict::Siblings, Conflict::Lww, Conflict::DeleteWins] {
            let view = object.view(conflict, wall);
            let lifetime = object.document_lifetime(conflict, wall);
            let skimmed = texts(|| row(Skim::of(&bytes, conflict, wall).unwrap(), conflict));
            let decoded = texts(|| row(Skim::of_view(view.clone(), lifetime), conflict));
            prop_assert_eq!(&skimmed, &decoded);

            let known = ["key", "type", "value", "values", "conflict", "conflicts", "lifetime"];
            for text in &skimmed {
                prop_assert!(!text.contains(['\n', '\r']));
                prop_assert!(members_of(text).keys().all(|name| known.contains(&name.as_str())));
            }
            let value = members_of(&skimmed[1]).get("value").map(|value| value.get().to_owned());
            prop_assert_eq!(value, Document::of(&view).map(|document| document.json));
        }
    }
}
