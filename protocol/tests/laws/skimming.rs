//! Views, JSON and queries are the same from the bytes of an object as from the decoded object.

use std::sync::LazyLock;

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use shoal_protocol::document::{Document, whole_write};
use shoal_protocol::object::{
    Conflict, ContentType, Element, Object, Operation, Skim, Value, View,
};
use shoal_protocol::query::{Query, QueryForm};
use shoal_protocol::time::WallTime;

use super::codec::{damage, damaged};
use super::history::{Step, config, operation, run, step};

/// Compares what a reader sees of `bytes`, and of their `object`.
pub(crate) fn check_skim(
    bytes: &Bytes,
    object: &Object,
    conflict: Conflict,
    wall: WallTime,
) -> Result<(), TestCaseError> {
    let skim = Skim::of(bytes, conflict, wall)?;
    let view = object.view(conflict, wall);
    prop_assert_eq!(Document::of_skim(&skim), Document::of(&view));
    prop_assert_eq!(skim.lifetime, object.document_lifetime(conflict, wall));
    prop_assert_eq!(skim.is_absent(), view == View::Absent);
    prop_assert!(
        skim.has_expiry() || !format!("{view:?} {:?}", skim.lifetime).contains("expires_at: Some"),
        "an expiry is lost"
    );
    prop_assert!(!(skim.is_plain && Object::has_counter_in(bytes)?), "a counter is not plain");
    prop_assert_eq!(skim.into_view(), view);
    prop_assert!(Object::has_siblings_in(bytes)? || object.lww_losers().is_empty());
    Ok(())
}

/// Reads any bytes in all ways, and compares the results if the bytes are an object.
fn check(bytes: &Bytes, conflict: Conflict, wall: WallTime) -> Result<(), TestCaseError> {
    let results = QUERIES.each_ref().map(|query| {
        let position = query.compile().position_in(bytes, conflict, wall, &mut 0);
        let totals = query.totals(bytes, conflict, wall);
        let fields = query.project(bytes, conflict, wall);
        if Object::is_absent_in(bytes, conflict, wall) == Ok(false) {
            (position, fields, totals)
        } else {
            (None, fields, Default::default())
        }
    });
    let Ok(object) = Object::decode(bytes) else {
        _ = Object::has_siblings_in(bytes);
        _ = Skim::of(bytes, conflict, wall)
            .map(|skim| (Document::of_skim(&skim), skim.into_view()));
        return Ok(());
    };

    let json = Document::of(&object.view(conflict, wall)).map(|document| document.json);
    for (query, (position, fields, totals)) in QUERIES.iter().zip(results) {
        prop_assert_eq!(position, query.position(&object, conflict, wall));
        prop_assert_eq!(fields, json.as_ref().map(|json| query.project_json(json)));
        prop_assert_eq!(
            totals,
            json.as_ref().map(|json| query.totals_of_json(json.as_bytes())).unwrap_or_default()
        );
    }
    check_skim(bytes, &object, conflict, wall)
}

fn query(json: &str) -> Query {
    QueryForm::parse(json).expect("the query is valid").query
}

fn written(operation: Operation) -> Bytes {
    run(&[Step::Do { minter: 0, operation, skip: 0, forgot: false }]).states[0].encode()
}

/// Returns values that are JSON, almost JSON, or of another type.
fn value() -> impl Strategy<Value = Value> {
    let texts = vec![
        "7",
        "[0,1]",
        "-1.50e3",
        "01",
        "",
        " [1, 2]",
        "\u{feff}1",
        r#"1,"x":2"#,
        r#"{"f":7,"g":"a b"}"#,
    ];
    let text = prop_oneof![
        6 => select(texts).prop_map(str::to_owned),
        3 => r#""[né \\"\n]{0,3}"?"#,
        1 => (127..131_usize).prop_map(|depth| "[".repeat(depth) + &"]".repeat(depth)),
    ];
    let other = ContentType::new("text/plain").expect("the name is short");
    let content_type = prop::option::weighted(
        0.15,
        select(vec![ContentType::Bytes, ContentType::MessagePack, other]),
    );
    (text, content_type, prop::option::weighted(0.3, 0..10_u64)).prop_map(
        |(text, content_type, end)| Value {
            content_type: content_type.unwrap_or_default(),
            bytes: text.into(),
            expires_at: end.map(WallTime),
        },
    )
}

/// Returns objects that are mostly documents, with names on both sides of the marker and of the
/// queried fields.
fn object() -> impl Strategy<Value = Object> {
    let change = prop_oneof![
        6 => value().prop_map(|value| Operation::Put { value }),
        1 => (1..400_i64).prop_map(|by| Operation::CounterAdd { by }),
        1 => (-200..3_i64).prop_map(|number| Operation::SetAdd { element: Element::Int(number) }),
        1 => Just(Operation::SetRemove { element: Element::Int(0) }),
    ];
    let path = vec(select(vec!["", "\0", "a\"\n", "f", "f", "ff", "g", "é"]), 1..3);
    let in_field = (path, change).prop_map(|(path, change)| {
        let within = |inner, field: &str| Operation::MapUpdate {
            field: field.into(),
            operation: Box::new(inner),
        };
        path.into_iter().fold(change, within)
    });
    let whole =
        whole_write(r#"{"a":1,"f":7,"g":{"f":[0,1]},"h":"x"}"#).expect("the text is an object");
    let operation = prop_oneof![10 => in_field, 2 => Just(whole), 1 => operation()];
    vec(step(operation), 1..12).prop_map(|steps| {
        let mut merged = Object::default();
        for state in &run(&steps).states {
            merged.merge_into(state);
        }
        merged
    })
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn bytes_show_what_their_object_shows(object in object(), value in value(), wall in 0..12_u64) {
        for bytes in [object.encode(), written(Operation::Put { value })] {
            for conflict in [Conflict::Siblings, Conflict::Lww, Conflict::DeleteWins] {
                check(&bytes, conflict, WallTime(wall))?;
            }
        }
    }

    #[test]
    fn damaged_bytes_are_read_without_a_panic(object in object(), damages in vec(vec(damage(), 1..3), 4)) {
        for damages in damages {
            check(&Bytes::from(damaged(&object.encode(), &damages)), Conflict::Siblings, WallTime(5))?;
        }
    }
}

#[test]
fn endless_nesting_is_an_error() {
    let bytes = Bytes::from(
        [vec![1_u8, 0x93, 0x90, 0x90], [0x81_u8, 5, 0x81, 0xa0].repeat(100_000)].concat(),
    );
    assert!(
        Skim::of(&bytes, Conflict::Lww, WallTime(0)).is_err()
            && Object::has_siblings_in(&bytes).is_err()
    );
}

#[test]
fn further_plain_fields_take_no_allocations() {
    let query = query(r#"{"where":{"z":1},"select":"z"}"#);
    let conflict = Conflict::Lww;
    let wall = WallTime(0);
    let allocations = |count: usize| {
        let fields: Vec<_> = (0..count).map(|n| format!(r#""n{n}":{n},"t{n}":"a text""#)).collect();
        let bytes = written(whole_write(&format!(r#"{{{},"z":1}}"#, fields.join(","))).unwrap());
        // The first clone of a buffer can allocate.
        let _shared = bytes.clone();
        let used = allocation_counter::measure(|| {
            assert_eq!(query.project(&bytes, conflict, wall).unwrap(), r#"{"z":1}"#);
            assert!(Document::of_skim(&Skim::of(&bytes, conflict, wall).unwrap()).is_some());
            assert_eq!(Object::has_siblings_in(&bytes), Ok(false));
        });
        used.count_total
    };
    assert_eq!(allocations(30), allocations(1));
}

static QUERIES: LazyLock<[Query; 6]> = LazyLock::new(|| {
    [
        r#"{"select":["g.f","a"]}"#,
        r#"{"order":"f","sum":"g"}"#,
        r#"{"where":{"f":{"exists":false}},"select":"é"}"#,
        r#"{"where":{"g.f":{"ge":0},"a":{"ne":2}},"reverse":true,"max":"f"}"#,
        r#"{"where":{"or":[{"é":{"exists":true}},{"f.f":7}]}}"#,
        r#"{"where":{"g":{"exists":true}},"min":["h","f.g"]}"#,
    ]
    .map(query)
});

#[test]
fn conditions_on_plain_fields_take_no_allocations() {
    let json = r#"{"city":"Turin","n":-12.5e3,"tags":["a","b"],"who":{"age":36,"name":"Ada"}}"#;
    let whole = Operation::Put { value: Value::json(json) };
    let conditions = r#"{"where":{"city":{"in":["Rome","Turin"]},"gone":{"exists":false},
        "tags":"b","who.name":{"ne":"Bob"},"or":[{"who.age":35},{"n":{"lt":0}}]}}"#;
    let query = query(conditions).compile();
    for bytes in [written(whole_write(json).unwrap()), written(whole)] {
        let _shared = bytes.clone();
        let used = allocation_counter::measure(|| {
            assert!(query.position_in(&bytes, Conflict::Lww, WallTime(0), &mut 0).is_some());
        });
        assert_eq!(used.count_total, 0);
    }
}
