//! Files that an earlier program wrote (tests/fixtures): its data directory is refused, its backup and exports are read.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::SystemTime;

use serde_json::Value;

use super::program::{Dev, Place, Ports};

#[test]
fn the_backup_of_an_earlier_program_is_restored() {
    let (dev, backup) = (Dev::start_one(), format!("{FIXTURES}/backup"));
    dev.run(&["restore", &backup]).ok();
    check_content(&dev);

    dev.run(&["backup", "verify", &backup]).ok();
    for keyspace in KEYSPACES {
        let shown: Value = serde_json::from_str(&dev.run(&["keyspace", "show", keyspace, "--json"]).ok()).unwrap();
        for (name, value) in settings(Path::new(&backup), keyspace).as_object().unwrap() {
            assert_eq!(shown[name], *value, "{name} of {shown}");
        }
    }
}

#[test]
fn the_exports_of_an_earlier_program_are_imported() {
    let dev = Dev::start_one();
    dev.run(&["keyspace", "create", "types", "--conflict", "siblings"]).ok();
    dev.run(&["keyspace", "create", "ttl", "--conflict", "lww", "--layout", "key"]).ok();
    dev.run(&["keyspace", "create", "expiring", "--conflict", "lww", "--ttl-max", "3153600000"]).ok();
    dev.run(&["keyspace", "create", "consistent", "--consistent"]).ok();

    for keyspace in KEYSPACES {
        dev.run(&["import", keyspace, &export_path(keyspace)]).ok();
    }
    check_content(&dev);
}

#[test]
fn a_data_directory_of_an_earlier_format_is_refused_untouched() {
    let (place, ports) = (Place::new(), Ports::reserve());
    let meta = Command::new("gzip").args(["-dc", &format!("{FIXTURES}/meta.redb.gz")]).output().unwrap();
    assert!(meta.status.success(), "{meta:?}");
    fs::create_dir_all(place.path("shoal-dev/n1")).unwrap();
    fs::write(place.path("shoal-dev/n1/meta.redb"), meta.stdout).unwrap();
    for file in ["n1/rows.redb", "n1/rows.redb.new", "n1.log"] {
        place.write(&format!("shoal-dev/{file}"), "not to be opened");
    }
    let before = snapshot(&place.path("shoal-dev"));

    let (port, listen) = (ports.base.to_string(), format!("127.0.0.1:{}", ports.base));
    for arguments in [
        &["server", "--data-dir", "shoal-dev/n1", "--name", "n1", "--listen", &listen, "--until-stdin-closes"][..],
        &["store", "inspect", "shoal-dev/n1"],
        &["store", "verify", "shoal-dev/n1"],
        &["dev", "--port-base", &port],
    ] {
        let refused = place.run(arguments);
        refused.fails("data_dir", 1);
        for words in ["has format 2", "`shoal backup create`", "`shoal restore`"] {
            assert!(refused.err.contains(words), "{refused:?}");
        }
        assert!(snapshot(&place.path("shoal-dev")) == before, "{arguments:?} has changed the directory");
    }
}

/// Checks that the cluster has exactly the records that the earlier program exported, and that they can be used.
fn check_content(dev: &Dev) {
    for keyspace in KEYSPACES {
        let expected = fs::read_to_string(export_path(keyspace)).unwrap();
        assert_eq!(records(&dev.run(&["export", keyspace]).ok()), records(&expected), "{keyspace}");
    }
    assert_eq!(dev.run(&["get", "types/users/ada"]).ok(), "{\"name\":\"Ada\",\"height\":1.650}\n");
    assert_eq!(dev.run(&["add", "consistent/stock/lamp", "-3"]).ok(), "9\n");
}

/// Returns the records of an export. Neither they nor their siblings have a fixed order.
fn records(export: &str) -> BTreeSet<String> {
    let sorted = |line| {
        let mut record: Value = serde_json::from_str(line).unwrap();
        if let Some(Value::Array(siblings)) = record.get_mut("values") {
            siblings.sort_by_key(Value::to_string);
        }
        record.to_string()
    };
    export.lines().map(sorted).collect()
}

fn export_path(keyspace: &str) -> String {
    format!("{FIXTURES}/export/{keyspace}.ndjson")
}

fn settings(backup: &Path, keyspace: &str) -> Value {
    let text = fs::read_to_string(backup.join("manifest.json")).unwrap();
    let manifest: Value = serde_json::from_str(text.lines().next().unwrap()).unwrap();
    let saved = manifest["keyspaces"].as_array().unwrap().iter().find(|saved| saved["name"] == keyspace);
    saved.unwrap().get("settings").unwrap().clone()
}

/// Returns the bytes, permissions and time of the last change of everything at and below `path`.
fn snapshot(path: &Path) -> BTreeMap<PathBuf, (Vec<u8>, fs::Permissions, SystemTime)> {
    let metadata = fs::metadata(path).unwrap();
    let bytes = if metadata.is_dir() { Vec::new() } else { fs::read(path).unwrap() };
    let mut all = BTreeMap::from([(path.to_owned(), (bytes, metadata.permissions(), metadata.modified().unwrap()))]);
    if metadata.is_dir() {
        all.extend(fs::read_dir(path).unwrap().flat_map(|entry| snapshot(&entry.unwrap().path())));
    }
    all
}

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../fixtures/format-2");
const KEYSPACES: [&str; 4] = ["types", "ttl", "expiring", "consistent"];
