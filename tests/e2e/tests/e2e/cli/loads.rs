//! `shoal import --create`: a bulk load ends with the same data and errors as an ordinary import.

use std::collections::BTreeSet;
use std::process::Stdio;

use serde_json::Value;
use shoal_e2e::stepped::Stepped;

use super::dev::http;
use super::import::{merged_records, records};
use super::program::Dev;

fn exported(dev: &Dev, keyspace: &str) -> BTreeSet<String> {
    dev.run(&["export", keyspace]).ok().lines().map(str::to_owned).collect()
}

#[test]
fn a_first_import_stores_and_reports_what_an_ordinary_one_does() {
    let dev = Dev::start_one();
    let odd_lines = [
        r#"{"collection":"c1","key":"r1","value":{"json":"the later line wins"}}"#,
        r#"{"collection":"n","key":"7","type":"counter","value":100}"#,
        r#"{"collection":"n","key":"8","value":{"json":"another type"}}"#,
        r#"{"collection":"t","key":"old","values":[{"json":1,"expires_at":1700000000000}]}"#,
        "",
        "no record",
        r#"{"key":"no collection","value":{"json":1}}"#,
        &format!(
            r#"{{"collection":"t","key":"big","value":{{"json":"{}"}}}}"#,
            "x".repeat(1 << 20)
        ),
    ];
    for conflict in ["siblings", "lww", "delete_wins"] {
        let merged = merged_records(conflict == "siblings");
        let merged: Vec<String> = merged.iter().map(Value::to_string).collect();
        let lines = [records(), merged.join("\n"), odd_lines.join("\n")].join("\n");
        let file = dev.place.write("records.ndjson", &lines);
        let ordinary = format!("ordinary-{conflict}");
        dev.run(&["keyspace", "create", &ordinary, "--conflict", conflict]).ok();

        // The second import finds all keys there.
        for create in [&["--create", "--conflict", conflict][..], &[]] {
            let expected = dev.run(&["--json", "import", &ordinary, &file]);
            let loaded = dev.run(&[&["--json", "import", conflict, &file], create].concat());
            assert_eq!(loaded.out, expected.out, "{conflict}");
            let notes = |err: &str| {
                err.replace("ordinary-", "").lines().map(str::to_owned).collect::<BTreeSet<_>>()
            };
            assert_eq!(notes(&loaded.err), notes(&expected.err), "{conflict}");
            assert_eq!(exported(&dev, conflict), exported(&dev, &ordinary), "{conflict}");
        }
    }

    let again = dev.run(&["import", "lww", "records.ndjson", "--create", "--conflict", "lww"]);
    again.fails("keyspace_exists", 5);

    // A run whose lines have all failed leaves an empty keyspace, as does one that is killed early.
    let file = dev.place.write("one.json", r#"{"id":1}"#);
    let import = |key: &str| {
        let settings = ["--create", "--conflict", "lww", "--layout", "key"];
        dev.run(&[&["import", "again", &file, "--key", key][..], &settings].concat())
    };
    assert_ne!(import("ID").code, Some(0));
    import("id").ok();
    assert_eq!(dev.run(&["count", "again"]).ok(), "1\n");

    assert_eq!(dev.run(&["import", "new", "records.ndjson", "--create"]).code, Some(2));
    assert_eq!(dev.run(&["import", "lww", "records.ndjson", "--layout", "key"]).code, Some(2));
}

#[test]
fn a_killed_first_import_continues_counts_once_and_needs_no_read_and_no_wal() {
    let dev = Dev::start_one();
    let rows: String = (0..4_000).map(|n| format!("{n},7,{}\n", n % 10)).collect();
    let file = dev.place.write("stock.csv", &format!("id,left,shelf\n{rows}"));
    let import = ["import", "stock", &file, "--key", "id", "--documents", "--type", "left=counter"];
    let create = [&import[..], &["--create", "--conflict", "lww", "--layout", "key"]].concat();
    let count = || dev.run(&["count", "stock"]).out.trim().parse::<u32>().unwrap_or(0);

    let mut first =
        Stepped::start(dev.place.command(&create).stderr(Stdio::null()), dev.address(0));
    first.run_until(|| count() >= 200);
    first.kill();
    assert!(count() < 4_000);
    let metrics = || {
        let status: Value = serde_json::from_str(&dev.run(&["status", "--json"]).ok()).unwrap();
        ["storage_wal_bytes_written", "storage_objects_loaded"]
            .map(|name| status["metrics"][name].as_u64().unwrap())
    };
    let before = metrics();

    // It goes on as a load also without `--create`.
    let again = dev.run(&import);
    assert!(again.err.contains("imported 4000 records"), "{again:?}");
    assert_eq!(metrics(), before);
    let found = dev.run(&["count", "stock", "--where", "left=7"]).ok();
    assert_eq!(found.trim(), "4000");
}

#[test]
fn a_write_of_a_client_wins_over_a_row_that_is_loaded_after_it() {
    let dev = Dev::start_one();
    let file = dev.place.write("stock.csv", "id,shelf\n1,imported\n");
    let import = ["import", "stock", &file, "--key", "id", "--documents", "--create"];
    let import = [&import[..], &["--collection", "items", "--conflict", "lww"]].concat();

    // The command gets no further than the creation of the keyspace. The check after each packet
    // must be quick, or repeated packets pile up faster than they are forwarded.
    let show = || http(dev.address(0), "GET /v1/keyspaces/stock", &[], "");
    let mut import = Stepped::start(&mut dev.place.command(&import), dev.address(0));
    import.run_by_packet_until(|| show().is_some_and(|(status, _)| status == 200));
    dev.run(&["patch", "stock/items/1", r#"{"shelf":"moved"}"#]).ok();

    assert!(import.finish());
    assert_eq!(dev.run(&["count", "stock/items", "--where", "shelf=moved"]).ok(), "1\n");
}
