//! Every case in `tests/cases` has the expected result, and errors in such files are reported with
//! their place.

use std::path::PathBuf;

use serde_json::Value;
use shoal_sim::replay::replay;

/// The behaviour of Shoal, for cases that list the results of several possible ones.
const OURS: [&str; 3] = ["add_wins", "reset_observed", "enable_wins"];

fn cases() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../cases")
}

fn expected(value: &Value) -> &Value {
    OURS.iter().find_map(|name| value.get(name)).unwrap_or(value)
}

fn check(name: &str) {
    let text = std::fs::read_to_string(cases().join(name)).unwrap();
    let file: Value = serde_json::from_str(&text).unwrap();
    let outcome = replay(&text).unwrap_or_else(|error| panic!("{name}: {error}"));
    let cases = file["cases"].as_array().unwrap();
    let results = outcome.as_array().unwrap();
    assert_eq!(cases.len(), results.len());
    for (case, result) in cases.iter().zip(results) {
        let id = &case["id"];
        assert_eq!(result["id"], *id);
        let reads = case["expect_reads"].as_array().unwrap();
        for read in reads {
            let name = read["as"].as_str().unwrap();
            assert_eq!(result["reads"][name], *expected(&read["value"]), "{id}, read {name}");
        }
        assert_eq!(result["reads"].as_object().unwrap().len(), reads.len(), "{id}");
        for replica in ["A", "B", "C"] {
            assert_eq!(
                result["final"][replica],
                *expected(&case["expect_after_full_sync"]),
                "{id}, final {replica}"
            );
        }
    }
}

#[test]
fn registers_read_what_the_cases_expect() {
    check("register.json");
    check("register-more.json");
}

#[test]
fn sets_read_what_the_cases_expect() {
    check("set.json");
    check("set-more.json");
    check("set-replaced.json");
}

#[test]
fn counters_read_what_the_cases_expect() {
    check("counter.json");
    check("counter-more.json");
}

#[test]
fn flags_read_what_the_cases_expect() {
    check("flag.json");
    check("flag-more.json");
}

#[test]
fn maps_read_what_the_cases_expect() {
    check("map.json");
    check("map-more.json");
}
