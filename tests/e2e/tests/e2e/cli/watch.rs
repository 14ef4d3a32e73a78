//! `shoal watch` during writes, while nodes are killed.

use std::io::{BufRead, BufReader, Lines};
use std::process::{Child, ChildStdout, Stdio};

use serde_json::Value;

use super::program::{Dev, signal};

/// A running `shoal watch`.
struct Watching {
    process: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Watching {
    fn start(dev: &Dev, arguments: &[&str]) -> Self {
        let mut command = dev.place.command(arguments);
        let mut process = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().unwrap();
        let lines = BufReader::new(process.stdout.take().unwrap()).lines();
        Self { process, lines }
    }

    fn next(&mut self) -> String {
        self.lines.next().expect("the watch does not end").unwrap()
    }

    /// Reads up to this line. Earlier states may be skipped or repeated.
    fn until(&mut self, line: &str) {
        while self.next() != line {}
    }
}

impl Drop for Watching {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[test]
fn a_watch_continues_at_another_node_and_shows_later_writes() {
    let dev = Dev::start();
    dev.run(&["put", "app/users/ada", "1"]).ok();
    let mut text = Watching::start(&dev, &["watch", "app/users", "--from", "current"]);
    assert_eq!(text.next(), "ada\t1");
    let mut json = Watching::start(&dev, &["watch", "--json", "app/users/ada", "--from", "current"]);
    assert!(json.next().contains("\"ada\""));
    assert_eq!(serde_json::from_str::<Value>(&json.next()).unwrap()["caught_up"], true);

    dev.run(&["--via", dev.address(1), "put", "app/users/bob", "2"]).ok();
    text.until("bob\t2");
    // The watches use different nodes, and one of these kills affects them.
    let pids = dev.pids();
    signal("-KILL", pids[0]);
    dev.run(&["--via", dev.address(1), "put", "app/users/ada", "3"]).ok();
    dev.run(&["--via", dev.address(2), "del", "app/users/bob"]).ok();
    text.until("bob\t(deleted)");
    let mut last = Value::Null;
    while last["values"][0]["json"] != 3 {
        last = serde_json::from_str(&json.next()).unwrap();
    }
    dev.run(&["--via", dev.address(1), "del", "app/users/ada"]).ok();
    while last["deleted"] != true {
        last = serde_json::from_str(&json.next()).unwrap();
    }

    signal("-INT", json.process.id());
    assert_eq!(json.process.wait().unwrap().code(), Some(0));
}

#[test]
fn a_watch_of_a_keyspace_of_either_layout_continues_from_its_file_after_a_node_was_killed() {
    let dev = Dev::start();
    let keyspaces = [("app", "users/"), ("cache", "")];
    let watch = |keyspace| Watching::start(&dev, &["watch", keyspace, "--from", "current", "--resume", keyspace]);
    let put = |keyspace, key: &str| dev.run(&["--via", dev.address(1), "put", &format!("{keyspace}/{key}"), "1"]).ok();
    for (keyspace, within) in keyspaces {
        put(keyspace, &format!("{within}old"));
        let mut first = watch(keyspace);
        assert_eq!(first.next(), format!("{within}old\t1"));
        put(keyspace, &format!("{within}gone"));
        first.until(&format!("{within}gone\t1"));
        signal("-INT", first.process.id());
        assert_eq!(first.process.wait().unwrap().code(), Some(0));
    }

    signal("-KILL", dev.pids()[0]);
    for (keyspace, within) in keyspaces {
        // Only a watch that continues can report this deletion.
        dev.run(&["--via", dev.address(1), "del", &format!("{keyspace}/{within}gone")]).ok();
        let mut second = watch(keyspace);
        second.until(&format!("{within}gone\t(deleted)"));
        put(keyspace, &format!("{within}new"));
        second.until(&format!("{within}new\t1"));
    }
    dev.run(&["watch", "app", "--resume", "cache"]).fails("config", 2);
}
