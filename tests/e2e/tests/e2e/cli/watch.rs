//! `shoal watch` during writes, while nodes are killed.

use std::io::{BufRead, BufReader, Lines};
use std::process::{Child, ChildStdout, Stdio};

use serde_json::{Value, json};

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

    /// Reads up to a JSON line that has this member, and returns the line.
    fn until_member(&mut self, name: &str) -> Value {
        let mut lines =
            std::iter::repeat_with(|| serde_json::from_str::<Value>(&self.next()).unwrap());
        lines.find(|line| line.get(name).is_some()).unwrap()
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
    let mut json =
        Watching::start(&dev, &["watch", "--json", "app/users/ada", "--from", "current"]);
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

    signal("-TERM", json.process.id());
    assert_eq!(json.process.wait().unwrap().code(), Some(0));
}

#[test]
fn a_watch_of_a_keyspace_of_either_layout_continues_after_the_last_batch_that_was_handled() {
    let dev = Dev::start();
    dev.run(&["put", "cache/gone", "1"]).ok();
    let mut printing =
        Watching::start(&dev, &["watch", "cache", "--from", "current", "--position", ""]);
    printing.until_member("caught_up");
    let position = printing.until_member("position")["position"].as_str().unwrap().to_owned();

    // The command fails at the first batch that has the word.
    let fail_at = |word: &str| {
        let script = format!("! grep {word} || exit 9");
        let done = dev.run(&[
            "watch",
            "app",
            "--from",
            "current",
            "--position-file",
            "at",
            "--",
            "sh",
            "-c",
            &script,
        ]);
        assert!(done.code == Some(9) && done.out.contains("gone"), "{done:?}");
    };
    dev.run(&["put", "app/users/gone", "1"]).ok();
    fail_at("gone");
    fail_at("gone");

    // Only a watch that continues can report these deletions.
    signal("-KILL", dev.pids()[0]);
    for key in ["app/users/gone", "cache/gone"] {
        dev.run(&["--via", dev.address(1), "del", key]).ok();
    }
    fail_at("deleted");
    assert_eq!(
        Watching::start(&dev, &["watch", "cache", "--position", &position]).until_member("deleted")
            ["key"],
        "gone"
    );
    dev.run(&["watch", "app", "--position", &position]).fails("config", 2);
    assert_eq!(
        dev.run(&["watch", "app", "--position-file", "at"]).code,
        Some(2),
        "a pipe cannot confirm its lines"
    );
}

#[test]
fn a_plain_watch_prints_documents_with_times_and_gives_a_command_the_position_of_its_batch() {
    let dev = Dev::start_one();
    dev.run(&["put", "docs/todos/7", r#"{"title":"Milk"}"#, "--document"]).ok();
    let mut watching = Watching::start(&dev, &["watch", "docs", "--plain", "--from", "current"]);
    let first = watching.until_member("value");
    assert_eq!((&first["collection"], &first["key"]), (&json!("todos"), &json!("7")));
    assert_eq!(first["value"], json!({ "title": "Milk" }));
    watching.until_member("caught_up");

    // The command fails as soon as it gets the document, so that the watch ends.
    let script = "cat >batch; ! grep -q Milk batch";
    let options = ["watch", "docs/todos", "--plain", "--from", "current", "--position", ""];
    assert_eq!(dev.run(&[&options[..], &["--", "sh", "-c", script]].concat()).code, Some(1));
    let batch = std::fs::read_to_string(dev.place.path("batch")).unwrap();
    let last: Value = serde_json::from_str(batch.lines().last().unwrap()).unwrap();
    let position = last["position"].as_str().unwrap();

    dev.run(&["del", "docs/todos/7"]).ok();
    let deleted = watching.until_member("deleted");
    assert!(deleted.get("value").is_none() && deleted.get("written_at").is_none(), "{deleted}");
    let times = [&first["written_at"], &first["seen_at"], &deleted["seen_at"]];
    assert!(times.map(|time| time.as_str().unwrap()).is_sorted(), "{times:?}");

    let arguments = ["watch", "docs/todos", "--plain", "--position", position];
    assert_eq!(Watching::start(&dev, &arguments).until_member("key")["deleted"], true);
}

#[test]
fn a_watch_waits_for_the_command_of_a_killed_one() {
    let dev = Dev::start_one();
    let script = "echo $$; exec sleep 600";
    let arguments = [
        "watch",
        "app/users",
        "--from",
        "current",
        "--position-file",
        "at",
        "--",
        "sh",
        "-c",
        script,
    ];
    let orphan = Watching::start(&dev, &arguments).next().parse().unwrap();

    let mut command = dev.place.command(&[&arguments[..7], &["false"]].concat());
    let mut second = command.stderr(Stdio::piped()).spawn().unwrap();
    let mut notes = BufReader::new(second.stderr.take().unwrap()).lines();
    let has_waited = notes.any(|note| note.unwrap().starts_with("waiting"));
    signal("-KILL", orphan);
    assert_eq!((has_waited, second.wait().unwrap().code()), (true, Some(1)));
}
