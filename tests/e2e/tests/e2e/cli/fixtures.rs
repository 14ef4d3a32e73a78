//! Files that earlier programs wrote (tests/fixtures): backups, exports and data directories.
//!
//! Invariant: no test writes an expiring value into an old data directory at today's time, which is
//! far from the directory's trusted time. The tests in `killed` set the clocks.

mod killed;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::SystemTime;

use serde_json::{Value, json};

use super::program::{Dev, Place, Ports};

#[test]
fn the_backups_of_earlier_programs_are_restored() {
    for version in VERSIONS.into_iter().filter(|version| *version != REFUSED) {
        let dev =
            Dev::start_with(&["--nodes", "1", "--regions", "eu"], Place::new(), Ports::reserve());
        let backup = format!("{FIXTURES}/{version}/backup");
        dev.run(&["restore", &backup]).ok();
        check_content(&dev, version);
        check_definitions(&dev, version);
        dev.run(&["backup", "verify", &backup]).ok();
        let policy = fs::read_to_string(format!("{FIXTURES}/{version}/policy.toml")).unwrap();
        assert_eq!(dev.run(&["backup", "policy", &backup]).ok(), policy);
    }
}

#[test]
fn an_earlier_backup_keeps_its_edited_numbers_and_arrays_its_siblings_and_its_expiry() {
    let dev = Dev::start_one();
    let backup = format!("{FIXTURES}/edits/backup");
    dev.run(&["restore", &backup]).ok();
    for keyspace in ["siblings", "lww", "delete_wins"] {
        let shown = fs::read_to_string(format!("{FIXTURES}/edits/{keyspace}.txt")).unwrap();
        assert_eq!(dev.run(&["find", &format!("{keyspace}/c")]).ok(), shown, "{keyspace}");
    }

    // That program saved the edits of this key beside its siblings. They apply to each sibling.
    let fields = dev.run(&["get", "siblings/concurrent/fields"]);
    for sibling in ["11", "21", r#"["b","a","z"]"#, r#"["c","z"]"#] {
        assert!(fields.err.contains(sibling), "{fields:?}");
    }
    let others = |arguments: &[&str]| {
        let mut all = records(&dev.run(arguments).ok());
        all.retain(|record| !record.contains(r#""key":"fields""#));
        all
    };
    for keyspace in ["siblings", "lww", "delete_wins", "consistent", "expiring"] {
        assert_eq!(
            others(&["export", keyspace]),
            others(&["backup", "export", &backup, keyspace]),
            "{keyspace}"
        );
    }

    dev.run(&["patch", "lww/c/edited", "--add", "n=1", "--set-remove", "appended=m"]).ok();
    let edited = json_of(&dev, &["get", "lww/c/edited"]);
    assert_eq!((&edited["n"], &edited["appended"]), (&json!(8), &json!(["a", "z"])));
}

#[test]
fn the_exports_of_earlier_programs_are_imported() {
    for version in VERSIONS {
        let dev = Dev::start_one();
        dev.run(&["keyspace", "create", "types", "--conflict", "siblings"]).ok();
        dev.run(&["keyspace", "create", "ttl", "--conflict", "lww", "--layout", "key"]).ok();
        dev.run(&[
            "keyspace",
            "create",
            "expiring",
            "--conflict",
            "lww",
            "--ttl-max",
            "3153600000",
        ])
        .ok();
        dev.run(&["keyspace", "create", "consistent", "--consistent"]).ok();
        dev.run(&["keyspace", "create", "documents", "--conflict", "delete_wins"]).ok();
        dev.run(&["keyspace", "create", "access", "--consistent", "--layout", "key"]).ok();

        for (keyspace, path) in exports(version) {
            dev.run(&["import", &keyspace, path.to_str().unwrap()]).ok();
        }
        check_content(&dev, version);
    }
}

#[test]
fn the_data_directories_of_earlier_releases_are_opened() {
    for version in releases() {
        let dev = start_in_directory_of(version);
        check_content(&dev, version);
        check_definitions(&dev, version);

        let read = |name: &str| fs::read_to_string(format!("{FIXTURES}/{version}/{name}")).unwrap();
        assert_eq!(dev.run(&["policy", "show"]).ok(), read("policy.toml"));
        let group: Value = serde_json::from_str(&read("group.json")).unwrap();
        let shown = json_of(&dev, &["group", "show", group["id"].as_str().unwrap(), "--json"]);
        assert_eq!(shown["members"][0]["role"], "admin", "{shown}");

        let reader =
            Place::new().with("SHOAL_URL", dev.url()).with("SHOAL_TOKEN", read("token").trim());
        reader.run(&["get", "documents/todos/1"]).ok();
        let refused = reader.run(&["get", "types/users/ada"]);
        assert!(refused.err.contains("error[forbidden]"), "{refused:?}");
        if has_all_features(version) {
            let create = ["put", "documents/reports/1", r#"{"title":"Roof"}"#, "--document"];
            reader.run(&create).ok();
            reader.run(&create).fails("forbidden", 7);
        }
    }
}

#[test]
fn a_consistent_keyspace_of_an_earlier_release_gets_a_stream() {
    for version in releases() {
        let dev = start_in_directory_of(version);
        dev.run(&["stream", "create", "consistent"]).ok();
        dev.run(&["add", "consistent/stock/lamp", "-3"]).ok();
        dev.run(&["del", "consistent/emails/ada"]).ok();

        // The old values are those that the earlier program has stored.
        let shown = |record: &Value| json!([record["key"], record["old"], record["new"]]);
        let mut changes: Vec<Value> =
            super::streams::records(&dev, "consistent", 2).iter().map(shown).collect();
        changes.sort_by_key(Value::to_string);
        assert_eq!(
            changes,
            [
                json!(["ada", { "json": { "user": 1 } }, null]),
                json!(["lamp", { "json": 12 }, { "json": 9 }])
            ]
        );
    }
}

#[test]
fn a_data_directory_of_an_earlier_format_is_refused_untouched() {
    let place = Place::new();
    let ports = Ports::reserve();
    let meta = Command::new("gzip")
        .args(["-dc", &format!("{FIXTURES}/{REFUSED}/meta.redb.gz")])
        .output()
        .unwrap();
    assert!(meta.status.success(), "{meta:?}");
    fs::create_dir_all(place.path("shoal-dev/n1")).unwrap();
    fs::write(place.path("shoal-dev/n1/meta.redb"), meta.stdout).unwrap();
    for file in ["n1/rows.redb", "n1/rows.redb.new", "n1.log"] {
        place.write(&format!("shoal-dev/{file}"), "not to be opened");
    }
    let before = snapshot(&place.path("shoal-dev"));

    let port = ports.base.to_string();
    let listen = format!("127.0.0.1:{}", ports.base);
    for arguments in [
        &[
            "server",
            "--data-dir",
            "shoal-dev/n1",
            "--name",
            "n1",
            "--listen",
            &listen,
            "--until-stdin-closes",
        ][..],
        &["store", "inspect", "shoal-dev/n1"],
        &["store", "verify", "shoal-dev/n1"],
        &["dev", "--port-base", &port],
    ] {
        let refused = place.run(arguments);
        refused.fails("data_dir", 1);
        for words in ["has format 2", "`shoal backup create`", "`shoal restore`"] {
            assert!(refused.err.contains(words), "{refused:?}");
        }
        assert!(
            snapshot(&place.path("shoal-dev")) == before,
            "{arguments:?} has changed the directory"
        );
    }
}

fn start_in_directory_of(version: &str) -> Dev {
    let place = Place::new();
    let archive = format!("{FIXTURES}/{version}/shoal-dev.tar.gz");
    assert!(place.command_of("tar".into()).args(["-xzf", &archive]).status().unwrap().success());
    Dev::start_with(&["--auth", "on"], place, Ports::reserve())
}

/// Checks that the cluster has exactly the records that the earlier program exported, and that they
/// can be used.
fn check_content(dev: &Dev, version: &str) {
    for (keyspace, path) in exports(version) {
        let expected = fs::read_to_string(path).unwrap();
        assert_eq!(
            records(&dev.run(&["export", &keyspace]).ok()),
            records(&expected),
            "{keyspace} of {version}"
        );
    }
    assert_eq!(dev.run(&["get", "types/users/ada"]).ok(), "{\"name\":\"Ada\",\"height\":1.650}\n");
    assert_eq!(dev.run(&["add", "consistent/stock/lamp", "-3"]).ok(), "9\n");
}

/// Checks the settings of the keyspaces, the indexes and the quota.
fn check_definitions(dev: &Dev, version: &str) {
    for (keyspace, settings) in [
        (
            "types",
            json!({ "conflict": "siblings", "layout": "collection", "quorum": "strict", "w": "majority" }),
        ),
        (
            "ttl",
            json!({ "layout": "key", "quorum": "sloppy", "n": 2, "r": 1, "w": 2, "ttl": 1_576_800_000 }),
        ),
        (
            "expiring",
            json!({ "conflict": "lww", "ttl": 1_576_800_000, "ttl_max": 3_153_600_000_u64 }),
        ),
        ("consistent", json!({ "consistent": true, "conflict": null, "n": 3, "ttl": null })),
    ] {
        let shown = json_of(dev, &["keyspace", "show", keyspace, "--json"]);
        for (name, value) in settings.as_object().unwrap() {
            assert_eq!(shown[name], *value, "{name} of {shown}");
        }
    }

    assert!(dev.run(&["quota", "list", "--json"]).ok().contains("10000000"));
    assert!(dev.run(&["index", "list", "documents"]).ok().contains("todos-due"));
    // The index exists, so this only waits until it is built.
    dev.run(&["index", "create", "documents/todos", "due", "--wait"]).ok();
    let found = dev.run(&["find", "documents/todos", "--order", "due"]);
    assert!(found.err.contains("todos-due"), "{found:?}");
    assert_eq!(found.out.lines().map(|line| &line[..1]).collect::<String>(), "12", "{found:?}");

    if has_all_features(version) {
        let types = json_of(dev, &["keyspace", "show", "types", "--json"]);
        assert_eq!((&types["regions"], &types["level"]), (&json!(["eu"]), &json!("each")));
        assert!(dev.run(&["index", "list", "documents"]).ok().contains("title,due"));
        dev.run(&["index", "create", "documents/todos", "title,due", "--wait"]).ok();
        let found =
            dev.run(&["find", "documents/todos", "--where", "title=Milk", "--order", "due"]);
        assert!(found.err.contains("todos-title-due") && found.out.starts_with("1\t"), "{found:?}");
    }
}

/// Returns the versions that were released, without the development builds.
fn releases() -> impl Iterator<Item = &'static str> {
    VERSIONS.into_iter().filter(|version| !version.starts_with("format-"))
}

/// Returns whether the fixture has write rules, and with them a region and a compound index.
fn has_all_features(version: &str) -> bool {
    !version.starts_with("format-")
}

fn json_of(dev: &Dev, arguments: &[&str]) -> Value {
    serde_json::from_str(&dev.run(arguments).ok()).unwrap()
}

/// Returns the records of an export. Neither they nor their siblings have a fixed order.
fn records(export: &str) -> BTreeSet<String> {
    let sorted = |line| {
        let mut record: Value = serde_json::from_str(line).unwrap();
        if let Some(Value::Array(siblings)) = record.get_mut("values") {
            siblings.sort_by_key(Value::to_string);
        }
        // The exports of 0.3.0 and before lack this mark.
        if let Some(Value::Object(document)) = record.get_mut("document") {
            document.remove("ends_fields");
        }
        record.to_string()
    };
    export.lines().map(sorted).collect()
}

/// Returns the exported files by their keyspaces.
fn exports(version: &str) -> BTreeMap<String, PathBuf> {
    exports_in(&format!("{version}/export"))
}

fn exports_in(folder: &str) -> BTreeMap<String, PathBuf> {
    let paths =
        fs::read_dir(format!("{FIXTURES}/{folder}")).unwrap().map(|entry| entry.unwrap().path());
    paths.map(|path| (path.file_stem().unwrap().to_str().unwrap().to_owned(), path)).collect()
}

/// Returns the bytes, permissions and time of the last change of everything at and below `path`.
fn snapshot(path: &Path) -> BTreeMap<PathBuf, (Vec<u8>, fs::Permissions, SystemTime)> {
    let metadata = fs::metadata(path).unwrap();
    let bytes = if metadata.is_dir() { Vec::new() } else { fs::read(path).unwrap() };
    let mut all = BTreeMap::from([(
        path.to_owned(),
        (bytes, metadata.permissions(), metadata.modified().unwrap()),
    )]);
    if metadata.is_dir() {
        all.extend(fs::read_dir(path).unwrap().flat_map(|entry| snapshot(&entry.unwrap().path())));
    }
    all
}

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../fixtures");
/// A development build without documents, whose data directory is not read.
const REFUSED: &str = "format-2";
const VERSIONS: [&str; 4] = [REFUSED, "format-6", "0.3.0", "0.4.0"];
