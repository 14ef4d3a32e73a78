//! The program `replay`, which runs the cases of tests/cases.

use std::path::PathBuf;
use std::process::Command;

use serde_json::{Value, json};
use shoal_e2e::programs::beside;

#[test]
fn the_tool_prints_one_document_or_an_error_with_its_place() {
    let run = |file: PathBuf| Command::new(beside("replay")).arg(file).output().unwrap();
    let good = run(concat!(env!("CARGO_MANIFEST_DIR"), "/../cases/counter.json").into());
    assert!(good.status.success());
    let document: Value = serde_json::from_slice(&good.stdout).unwrap();
    assert_eq!(document[0]["final"], json!({ "A": 13, "B": 13, "C": 13 }));

    let folder = tempfile::tempdir().unwrap();
    let wrong = |kind: &str, op: Value| {
        let file = folder.path().join("wrong.json");
        std::fs::write(
            &file,
            json!({ "type": kind, "cases": [{ "id": "w-1", "ops": [op] }] }).to_string(),
        )
        .unwrap();
        let outcome = run(file);
        assert_eq!(outcome.status.code(), Some(1), "{kind}");
        assert_eq!(outcome.stdout, b"");
        String::from_utf8(outcome.stderr).unwrap()
    };
    assert!(
        wrong("set", json!({ "op": "explode", "at": "A" }))
            .contains("case \"w-1\", operation 1: `explode`")
    );
    assert!(wrong("set", json!({ "op": "add", "at": "A" })).contains("missing field `elem`"));
    assert!(wrong("set", json!({ "op": "add", "at": "D", "elem": 1 })).contains("no replica `D`"));
    assert!(
        wrong("set", json!({ "op": "put", "at": "A", "value": 1 }))
            .contains("a set has no such operation")
    );
    assert!(
        wrong("register", json!({ "op": "put", "at": "A", "value": 1, "ctx": "r" }))
            .contains("named `r`")
    );
    assert!(wrong("tree", json!({})).contains("unknown variant `tree`"));
    assert_eq!(run(folder.path().join("none.json")).status.code(), Some(1));
}
