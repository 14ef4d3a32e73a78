//! The examples of RFC 7396, and documents with every type.

use super::*;

#[test]
fn the_examples_of_the_rfc_hold_for_plain_values() {
    for [target, patch, result] in EXAMPLES {
        assert_eq!(apply_merge_patch(target.as_bytes(), patch).as_deref(), Ok(result), "{target} {patch}");
    }
}

#[test]
fn every_type_shows_as_plain_json_and_rivals_are_listed() {
    let register = |texts: &[&'static str]| View::Register { values: texts.iter().copied().map(Value::json).collect() };
    let map = |fields: Vec<(&str, Vec<View>)>| {
        View::Map(fields.into_iter().map(|(name, views)| (name.into(), views)).collect())
    };
    let elements = vec![Element::Text("a".into()), Element::Int(1), Element::Bytes(vec![0].into())];
    let view = map(vec![
        ("a.b", vec![map(vec![("c", vec![register(&["1", "[ 2 ]"]), View::Counter(3)])])]),
        ("bad", vec![register(&["1}"])]),
        ("on", vec![register(&["true"]), View::Flag(true)]),
        ("set", vec![View::Set(elements)]),
    ]);

    let document = Document::of(&view).unwrap();
    let bad = r#""bad":{"base64":"MX0=","content_type":"application/json"}"#;
    assert_eq!(document.json, [r#"{"a.b":{"c":3}"#, bad, r#""on":true,"set":["a",1,{"base64":"AA=="}]}"#].join(","));
    assert_eq!(document.conflicts_json().unwrap(), r#"{"a\\.b.c":[1,[2],3]}"#);
    assert_eq!(Document::of(&View::Absent), None);
}

/// Target, patch and result of §1, §3 and appendix A. The members of the results are sorted.
const EXAMPLES: [[&str; 3]; 17] = [
    [r#"{"a":"b","c":{"d":"e","f":"g"}}"#, r#"{"a":"z","c":{"f":null}}"#, r#"{"a":"z","c":{"d":"e"}}"#],
    [
        r#"{"title":"Goodbye!","author":{"givenName":"John","familyName":"Doe"},"tags":["example","sample"],"content":"This will be unchanged"}"#,
        r#"{"title":"Hello!","phoneNumber":"+01-123-456-7890","author":{"familyName":null},"tags":["example"]}"#,
        r#"{"author":{"givenName":"John"},"content":"This will be unchanged","phoneNumber":"+01-123-456-7890","tags":["example"],"title":"Hello!"}"#,
    ],
    [r#"{"a":"b"}"#, r#"{"a":"c"}"#, r#"{"a":"c"}"#],
    [r#"{"a":"b"}"#, r#"{"b":"c"}"#, r#"{"a":"b","b":"c"}"#],
    [r#"{"a":"b"}"#, r#"{"a":null}"#, "{}"],
    [r#"{"a":"b","b":"c"}"#, r#"{"a":null}"#, r#"{"b":"c"}"#],
    [r#"{"a":["b"]}"#, r#"{"a":"c"}"#, r#"{"a":"c"}"#],
    [r#"{"a":"c"}"#, r#"{"a":["b"]}"#, r#"{"a":["b"]}"#],
    [r#"{"a":{"b":"c"}}"#, r#"{"a":{"b":"d","c":null}}"#, r#"{"a":{"b":"d"}}"#],
    [r#"{"a":[{"b":"c"}]}"#, r#"{"a":[1]}"#, r#"{"a":[1]}"#],
    [r#"["a","b"]"#, r#"["c","d"]"#, r#"["c","d"]"#],
    [r#"{"a":"b"}"#, r#"["c"]"#, r#"["c"]"#],
    [r#"{"a":"foo"}"#, "null", "null"],
    [r#"{"a":"foo"}"#, r#""bar""#, r#""bar""#],
    [r#"{"e":null}"#, r#"{"a":1}"#, r#"{"a":1,"e":null}"#],
    ["[1,2]", r#"{"a":"b","c":null}"#, r#"{"a":"b"}"#],
    ["{}", r#"{"a":{"bb":{"ccc":null}}}"#, r#"{"a":{"bb":{}}}"#],
];
