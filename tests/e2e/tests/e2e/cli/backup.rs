//! Backup and restore: the data is restored completely in any cluster, even after interruptions.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::Stdio;

use shoal_e2e::stepped::Stepped;

use super::import::records;
use super::program::{Dev, Place};

/// Returns the records of a keyspace, except those of the collection that is being written.
fn quiet(dev: &Dev, keyspace: &str) -> BTreeSet<String> {
    let records = dev.run(&["export", keyspace]).ok();
    records.lines().filter(|line| !line.contains(r#""collection":"busy""#)).map(str::to_owned).collect()
}

fn counters(collection: &str, count: u32) -> String {
    let line = |n| format!("{{\"collection\":\"{collection}\",\"key\":\"{n}\",\"type\":\"counter\",\"value\":7}}\n");
    (0..count).map(line).collect()
}

#[test]
fn an_export_of_a_large_partition_does_not_follow_keys_that_are_added_ahead_of_it() {
    let dev = Dev::start_one();
    dev.run(&["import", "app", &dev.place.write("long.ndjson", &counters("long", 25_000))]).ok();
    let others: String = (0..100).map(|n| counters(&format!("other-{n}"), 1)).collect();
    dev.run(&["import", "app", &dev.place.write("others.ndjson", &others)]).ok();
    let before = dev.run(&["export", "app"]).ok();
    assert_eq!(before.lines().count(), 25_100);

    let mut export = dev.place.command(&["export", "app"]).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(export.stdout.take().unwrap()).lines().map(Result::unwrap);
    // The export has listed the partition by now, and the full pipe stops it long before the last key.
    let mut during: Vec<String> = lines.by_ref().take(18_000).collect();
    dev.run(&["put", "app/long/new", "1"]).ok();
    during.extend(lines);

    assert!(export.wait().unwrap().success());
    assert!(during.iter().eq(before.lines()), "{} lines", during.len());
}

#[test]
fn a_backup_made_during_writes_can_be_restored_into_a_cluster_of_one() {
    let dev = Dev::start();
    dev.run(&["import", "app", &dev.place.write("records.ndjson", &records())]).ok();
    dev.run(&["keyspace", "create", "short", "--conflict", "lww", "--layout", "key"]).ok();
    dev.run(&["put", "short/for-ever", "1"]).ok();
    dev.run(&["keyspace", "set", "short", "--ttl", "86400"]).ok();
    dev.run(&["put", "short/for-a-day", "2"]).ok();

    dev.run(&["import", "app", &dev.place.write("busy.ndjson", &counters("busy", 5_000))]).ok();
    let backup = dev.place.path("backup");
    let backup = backup.to_str().unwrap();
    let mut create = dev.place.command(&["backup", "create", backup, "--part-bytes", "20000"]);
    let mut creating = Stepped::start(create.stdout(Stdio::null()), dev.address(0));
    creating.run_until(|| dev.place.path("backup/app.0001.ndjson.gz").exists());
    let mut writes_count = 0;
    while creating.step() {
        // The first writes change existing keys, and the later ones add keys.
        dev.run(&["counter", "add", &format!("app/busy/{}", writes_count * 2_000), "1"]).ok();
        writes_count += 1;
    }
    assert!(creating.finish() && writes_count > 0);
    dev.run(&["backup", "create", backup]).fails("backup", 1);

    let other = Dev::start_one();
    let plan = other.run(&["restore", backup, "--dry-run"]).ok();
    assert!(plan.contains("empty") && plan.contains("new"), "{plan}");
    other.run(&["restore", backup]).ok();
    for keyspace in ["app", "cache", "short"] {
        assert_eq!(quiet(&dev, keyspace), quiet(&other, keyspace), "{keyspace}");
    }
    assert!(other.run(&["keyspace", "show", "short"]).ok().contains("86400 s"));

    other.run(&["restore", backup]).fails("not_empty", 5);
    other.run(&["restore", backup, "--into", "copy"]).fails("usage", 2);
    other.run(&["restore", backup, "--keyspace", "short", "--into", "copy"]).ok();
    assert_eq!(quiet(&dev, "short"), quiet(&other, "copy"));

    other.run(&["put", "copy/for-ever", "3"]).ok();
    other.run(&["put", "copy/later", "4"]).ok();
    let over = ["restore", backup, "--keyspace", "short", "--into", "copy"];
    other.run(&over).fails("not_empty", 5);
    assert!(other.run(&[&over[..], &["--as-new"]].concat()).err.contains("has a default ttl"));
    other.run(&["keyspace", "set", "copy", "--ttl", "none"]).ok();
    let plan = other.run(&[&over[..], &["--as-new", "--dry-run"]].concat()).ok();
    assert!(plan.contains("in use, 1 record differs"), "{plan}");
    other.run(&[&over[..], &["--as-new"]].concat()).ok();
    assert_eq!(other.run(&["get", "copy/for-ever"]).ok(), "1\n");
    assert_eq!(other.run(&["get", "copy/later"]).ok(), "4\n");

    let file = PathBuf::from(backup).join("short.0001.ndjson.gz");
    let mut bytes = std::fs::read(&file).unwrap();
    bytes[20] ^= 1;
    std::fs::write(&file, bytes).unwrap();
    dev.run(&["backup", "verify", backup]).fails("damaged", 1);
    other.run(&["restore", backup, "--keyspace", "short", "--into", "damaged"]).fails("damaged", 1);
    other.run(&["keyspace", "show", "damaged"]).fails("unknown_keyspace", 3);
}

#[test]
fn a_keyspace_that_is_dropped_during_a_backup_is_left_out_and_the_others_are_saved() {
    let dev = Dev::start_one();
    dev.run(&["keyspace", "create", "ahead", "--conflict", "siblings"]).ok();
    dev.run(&["import", "ahead", &dev.place.write("counters.ndjson", &counters("n", 10_000))]).ok();
    dev.run(&["put", "app/users/ada", "1"]).ok();

    let create = ["backup", "create", "backup", "--part-bytes", "1"];
    let mut create = dev.place.command(&create);
    let mut backup = Stepped::start(create.stdout(Stdio::null()).stderr(Stdio::piped()), dev.address(0));
    backup.run_until(|| dev.place.path("backup/ahead.0001.ndjson.gz").exists());
    dev.run(&["keyspace", "drop", "ahead"]).ok();
    let has_succeeded = backup.finish();
    let notes = std::io::read_to_string(backup.process.stderr.take().unwrap()).unwrap();
    assert!(has_succeeded && notes.contains("`ahead` was dropped"), "{notes}");

    let other = Dev::start_one();
    other.run(&["restore", dev.place.path("backup").to_str().unwrap()]).ok();
    assert_eq!(other.run(&["get", "app/users/ada"]).ok(), "1\n");
    assert!(!other.run(&["keyspace", "list"]).ok().contains("ahead"));
}

#[test]
fn a_killed_backup_and_a_killed_restore_continue_and_count_nothing_twice() {
    let dev = Dev::start();
    dev.run(&["import", "app", &dev.place.write("counters.ndjson", &counters("n", 10_000))]).ok();
    dev.run(&["keyspace", "create", "ahead", "--conflict", "siblings"]).ok();
    dev.run(&["counter", "add", "ahead/n/0", "7"]).ok();
    let create = ["backup", "create", "backup", "--part-bytes", "50000"];
    let mut backup = Stepped::start(dev.place.command(&create).stdout(Stdio::null()), dev.address(0));
    backup.run_until(|| dev.place.path("backup/app.0002.ndjson.gz").exists());
    backup.kill();
    dev.run(&["restore", "backup"]).fails("backup", 1);
    let again = dev.run(&create);
    assert!(again.err.contains("continuing after "), "{again:?}");
    again.ok();

    let other = Dev::start_one();
    let backup = dev.place.path("backup");
    let restore = ["restore", backup.to_str().unwrap()];
    let mut first = Stepped::start(other.place.command(&restore).stderr(Stdio::null()), other.address(0));
    first.run_until(|| other.run(&["count", "app"]).ok().trim().parse::<u32>().unwrap() >= 1_000);
    first.kill();
    // Another user can continue the restore with its stored progress.
    let elsewhere = Place::new();
    std::fs::rename(other.place.path("state"), elsewhere.path("state")).unwrap();
    let again = elsewhere.run(&[&["--url", other.url()], &restore[..]].concat());
    assert!(
        again.err.contains("continuing the interrupted restore") && again.err.contains("restored 10000 records"),
        "{again:?}"
    );
    again.ok();
    for keyspace in ["ahead", "app"] {
        assert_eq!(quiet(&dev, keyspace), quiet(&other, keyspace), "{keyspace}");
    }
    let remembered = std::fs::read_dir(elsewhere.path("state/shoal/restores")).unwrap();
    assert_eq!(remembered.count(), 0, "the stored progress is deleted at the end");
}
