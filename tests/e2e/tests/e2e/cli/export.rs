//! `shoal export` of a collection or a query, as plain documents and as CSV.

use std::fmt::Write as _;

use serde_json::{Value, json};

use super::program::{Dev, Done};

fn run(dev: &Dev, command: &str) -> Done {
    dev.run(&command.split(' ').collect::<Vec<_>>())
}

fn plain_rows(dev: &Dev, selection: &str) -> Vec<Value> {
    let lines = run(dev, &format!("export {selection} --plain")).ok();
    lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

#[test]
fn under_delete_wins_no_field_is_shown_to_outlive_its_document() {
    let dev = Dev::start_one();
    let ok = |command: &str| run(&dev, command).ok();
    ok(r#"put docs/carts/1 {"to":{"city":"Turin"}} --document --expires-in 3600"#);
    ok(r#"patch docs/carts/1 {"coupon":"a","to":{"zip":"10121"}}"#);
    ok(r#"patch docs/carts/1 {"to":{"code":"b"}} --expires-in 1800"#);

    let lifetime = &plain_rows(&dev, "docs/carts")[0]["lifetime"];
    let end = &lifetime["expires_at"];
    let code = &lifetime["fields"]["to"]["fields"]["code"];
    let to = json!({ "expires_at": end, "fields": { "code": code } });
    assert_eq!(*lifetime, json!({ "expires_at": end, "fields": { "to": to } }));
    assert!(code["expires_at"].as_u64().unwrap() < end.as_u64().unwrap());

    let found: Value = serde_json::from_str(&ok("find docs/carts --json")).unwrap();
    assert_eq!(found["lifetime"], *lifetime);
}

#[test]
fn an_export_takes_a_collection_or_a_query_and_prints_plain_documents_or_csv() {
    let dev = Dev::start_one();
    let ok = |command: &str| run(&dev, command).ok();
    ok(r#"put docs/todos/1 {"due":30,"title":"a,\"b\"\nc","to":{"city":"Turin"}} --document"#);
    ok(r#"put docs/todos/2 {"due":1.50,"key":"","title":null} --document"#);
    ok("put docs/todos:old/3 hello --text");
    ok("counter add docs/visits/all 3");

    // Each way to choose rows.
    for (selection, expected) in [
        ("docs", &["1", "2", "3", "all"][..]),
        ("docs/todos", &["1", "2"]),
        ("docs/todos --below", &["1", "2", "3"]),
        ("docs --prefix a", &["all"]),
        ("docs --where due<20", &["2"]),
        ("docs/todos --where due>20", &["1"]),
    ] {
        let rows = plain_rows(&dev, selection);
        let mut keys: Vec<_> = rows.iter().map(|row| row["key"].as_str().unwrap()).collect();
        keys.sort_unstable();
        assert_eq!(keys, expected, "{selection}");
    }
    assert_eq!(ok("export docs/visits"), ok("scan docs/visits --json"));

    // The time is that of the last write to any field. A counter by itself stores none.
    let times = || -> Vec<String> {
        let rows = plain_rows(&dev, "docs/todos");
        rows.iter().map(|row| row["written_at"].as_str().unwrap().to_owned()).collect()
    };
    let before = times();
    ok(r#"patch docs/todos/1 {"due":31}"#);
    let [first, second] = &times()[..] else { panic!("two rows were written") };
    assert!(*first > before[0] && *second == before[1], "{before:?}, then {first} and {second}");
    assert_eq!(
        plain_rows(&dev, "docs/visits"),
        [json!({ "collection": "visits", "key": "all", "value": 3 })]
    );
    assert_eq!(plain_rows(&dev, "docs/todos:old")[0]["value"], "hello");
    assert_eq!(plain_rows(&dev, "docs/todos --select due")[0]["fields"], json!({ "due": 31 }));

    // The header also has the fields that the first row lacks.
    let csv = format!(
        r#"key,written_at,due,value.key,title,to
1,{first},31,,"a,""b""
c","{{""city"":""Turin""}}"
2,{second},1.50,"",,
"#
    );
    assert_eq!(ok("export docs/todos --csv"), csv);
    assert_eq!(
        ok("export docs --csv --where due=31 --select to.city,due"),
        format!("collection,key,written_at,to.city,due\ntodos,1,{first},Turin,31\n")
    );

    ok("export docs/todos --csv --output todos.csv");
    ok("import app todos.csv --collection todos --key key --null missing");
    let imported = &plain_rows(&dev, "app/todos")[0]["value"];
    assert_eq!(
        (&imported["title"], &imported["to"]["city"]),
        (&json!("a,\"b\"\nc"), &json!("Turin"))
    );

    run(&dev, "export docs --csv --json").fails("usage", 2);
    assert_eq!(run(&dev, "export docs --select due").code, Some(2));
}

#[test]
fn a_csv_export_has_no_formulas_and_imports_as_the_same_documents() {
    let dev = Dev::start_one();
    let ok = |command: &str| run(&dev, command).ok();
    let strings = [
        "=1+1",
        "'=1",
        "-5",
        "@a",
        "10115",
        "TRUE",
        "NULL",
        "",
        " x",
        "12,5",
        "[1]",
        "\\N",
        "a\r\nb",
        "x;=1+1;y",
        "=a\n'-b\t\"@c",
        "[\n-1]",
    ];
    let others =
        [json!(-5), json!(1e30), json!(u64::MAX), json!(false), json!(["a;=1"]), json!({ "b": 1 })];
    let mut records = String::new();
    for (at, value) in strings.map(Value::from).into_iter().chain(others).enumerate() {
        let mut document = json!({ "=2;+2": value, "key": at });
        if at % 2 == 0 {
            document["even"] = json!(true);
        }
        let collection = format!("c{}", at % 2);
        let record = json!({ "collection": collection, "key": format!("={at}"), "value": { "json": document } });
        writeln!(records, "{record}").unwrap();
    }
    dev.place.write("records", &records);
    ok("import original records --documents --create --conflict lww");

    let csv = ok("export original --csv");
    let formulas: Vec<_> = csv
        .split([',', ';', '\t', '\n'])
        .filter(|cell| cell.starts_with(['=', '@', '-']))
        .collect();
    assert_eq!(formulas, ["-5"]);
    dev.place.write("rows.csv", &csv);
    ok("import copy rows.csv --null missing --documents --create --conflict lww");
    assert_eq!(ok("find copy"), ok("find original"));

    let exact = ok("export original/c0 --csv --exact-strings --prefix =0");
    assert!(exact.contains("\n=0,") && exact.contains(",=1+1,"), "{exact}");
    ok("export original/c1 --csv --exact-strings --where key=1 --output exact.csv");
    ok("import copy exact.csv --collection c1 --documents");
    assert_eq!(ok("find copy"), ok("find original"));
}

#[test]
fn a_misspelt_collection_or_field_replaces_no_file() {
    let dev = Dev::start_one();
    run(&dev, r#"put docs/orders/1 {"cents":1,"note":null,"items":[{"sku":"a"}]} --document"#).ok();
    dev.place.write("good", "old");
    let file = || std::fs::read_to_string(dev.place.path("good")).unwrap();
    for mistake in [
        "docs/ordres",
        "docs/ordres --below --prefix a",
        "docs/orders --csv --select cents,cnets",
        "docs --plain --select items.skew",
        "docs/orders --where cnets>0",
        "docs/orders --any cents=2 --any cnets=1",
        "docs/orders --any cents=1 --any cnets=1",
        "docs/orders --where cnets!=1",
    ] {
        run(&dev, &format!("export {mistake} --output good")).fails("not_found", 3);
        assert_eq!(file(), "old", "{mistake}");
    }
    for no_match in [
        "docs/orders --where cents>1",
        "docs/orders --where cents!=1",
        r#"docs/orders --where cents>1 --where {"paid":{"exists":false}}"#,
        "docs/orders --prefix x --plain --select note,items.sku",
        "app",
    ] {
        run(&dev, &format!("export {no_match} --output good")).ok();
        assert_eq!(file(), "", "{no_match}");
    }
}

#[test]
fn an_import_into_another_collection_does_not_replace_the_source_of_its_export() {
    let dev = Dev::start_one();
    let ok = |command: &str| run(&dev, command).ok();
    ok(r#"put docs/orders/1 {"n":1} --document"#);
    let value = || plain_rows(&dev, "docs/orders")[0]["value"]["n"].clone();
    ok("export docs/orders --output old");
    ok(r#"patch docs/orders/1 {"n":2}"#);

    let refused = run(&dev, "import docs old --collection scratch");
    assert!(refused.err.contains("--collection applies to no record"), "{refused:?}");
    assert_eq!(value(), 2);
    ok("import docs old --collection orders");
    assert_eq!(value(), 1);
}

#[test]
fn fields_that_end_with_their_document_do_so_in_a_copy_of_any_kind() {
    let dev = Dev::start_one();
    let ok = |command: &str| run(&dev, command).ok();
    ok(r#"put docs/c/1 {"a":1} --document --expires-in 100000"#);
    ok(r#"patch docs/c/1 {"b":{"c":2}} --add n=3 --set-add tags=x"#);
    let exported = ok("export docs/c");
    dev.place.write("dump", &exported);
    ok("backup init backups");
    ok("backup create backups --keyspace docs");
    assert!(ok("backup export backups docs").contains(&exported));

    // Under its own mode, a document keeps its types.
    assert!(exported.contains(r#""n":{"type":"counter","value":3}"#), "{exported}");
    ok("import docs dump --as-siblings");
    assert_eq!(ok("export docs/c"), exported);
    ok("import same dump --create --conflict delete_wins");
    assert_eq!(ok("export same/c"), exported);
    ok("import lasting dump --without-expiry --create --conflict lww");
    let lasting = ok("export lasting/c");
    assert!(lasting.contains(r#""type":"counter""#), "{lasting}");
    assert!(plain_rows(&dev, "lasting")[0].get("lifetime").is_none(), "{lasting}");

    let end = &plain_rows(&dev, "docs/c")[0]["lifetime"]["expires_at"];
    for conflict in ["lww", "siblings"] {
        ok(&format!("import {conflict} dump --create --conflict {conflict}"));
        ok(&format!("patch {conflict}/c/1 --add n=1 --set-add tags=y"));
        let copy = &plain_rows(&dev, conflict)[0];
        assert_eq!(copy["value"], json!({ "a": 1, "b": { "c": 2 }, "n": 4, "tags": ["x", "y"] }));
        assert_eq!(copy["lifetime"], json!({ "expires_at": end }), "{conflict}");
    }
}

#[test]
fn an_export_of_a_large_query_needs_no_index_and_continues_only_with_the_same_options() {
    // The release tier has more rows than a query can sort, more pages than a scan reads before it
    // looks for its end, and enough bytes for the export to store its place.
    let rows_count = shoal_testkit::tier::count("rows", [600, 600, 30_000]);
    let dev = Dev::start_one();
    let mut table = "id,text\n".to_owned();
    for id in 0..rows_count {
        writeln!(table, "{id},{}", "x".repeat(400)).unwrap();
    }
    dev.place.write("rows.csv", &table);
    run(&dev, "import big rows.csv --collection rows --key id --create --conflict lww").ok();

    let export = "export big/rows --csv --where id>=1";
    let expected = run(&dev, export).ok();
    assert_eq!(expected.lines().count(), rows_count, "the header, and all rows but one");

    shoal_testkit::tier::coverage(|| {
        // The limit on the size of a file stops the export after 8 MiB.
        let interrupt = |command: &str| {
            let mut shell = dev.place.command_of("bash".into());
            shell.args(["-c", r#"ulimit -f 8192; exec "$@" --output out.csv"#, "bash"]);
            let shoal = dev.place.command(&[]);
            let status = shell.arg(shoal.get_program()).args(command.split(' ')).status();
            assert!(!status.unwrap().success());
        };
        for (interrupted, continues) in [(export, true), ("export big/rows --plain", false)] {
            interrupt(interrupted);
            let done = run(&dev, &format!("{export} --output out.csv"));
            assert_eq!(done.err.contains("continuing"), continues, "{done:?}");
            assert!(std::fs::read_to_string(dev.place.path("out.csv")).unwrap() == expected);
        }
    });
}

#[test]
fn a_long_export_of_a_keyspace_without_collections_reaches_its_end() {
    if !shoal_testkit::tier::is_release() {
        return;
    }
    // After some pages, a scan looks for the end of its collection.
    let rows_count = 70_000;
    let dev = Dev::start_one();
    let rows: String = (0..rows_count).map(|id| format!("k{id},1\n")).collect();
    dev.place.write("rows.csv", &format!("id,n\n{rows}"));
    run(&dev, "import big rows.csv --key id --create --conflict lww --layout key").ok();
    assert_eq!(run(&dev, "export big --prefix k").ok().lines().count(), rows_count);
}
