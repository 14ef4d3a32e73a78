//! Faults in a development cluster: single ones, and `shoal dev chaos`.

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use super::program::{Dev, Done, Place, Ports, beside, runs};

/// Writes through a node, and waits at most `seconds` for `w` replicas.
fn put(dev: &Dev, node: usize, w: &str, seconds: &str) -> Done {
    let via = dev.address(node);
    dev.run_until_connected(&["--via", via, "--timeout", seconds, "put", "cache/k", "1", "--w", w])
}

#[track_caller]
fn lacks_quorum(done: &Done) {
    assert!(matches!(done.code, Some(4 | 6)), "{done:?}");
}

fn until_written(dev: &Dev, node: usize, w: &str) {
    while let done @ Done { code: Some(1..), .. } = put(dev, node, w, "10") {
        lacks_quorum(&done);
    }
}

#[test]
fn cuts_and_delays_hold_until_they_are_healed_also_if_nodes_restart_or_dial_from_other_ports() {
    for io_threads in ["0", "2"] {
        let dev = Dev::start_with(&["--io-threads", io_threads], Place::new(), Ports::reserve());
        dev.run(&["dev", "delay", "n3", "20ms"]).ok();
        until_written(&dev, 2, "3");
        dev.run(&["dev", "delay", "n3", "10s"]).ok();
        lacks_quorum(&put(&dev, 2, "2", "1"));
        dev.run(&["dev", "heal"]).ok();

        dev.run(&["dev", "isolate", "n3"]).ok();
        lacks_quorum(&put(&dev, 2, "2", "1"));
        until_written(&dev, 0, "2");
        dev.run(&["dev", "add"]).fails("usage", 2);
        dev.run(&["dev", "kill", "n3"]).ok();
        dev.run(&["dev", "start", "n3"]).ok();
        lacks_quorum(&put(&dev, 2, "2", "1"));

        dev.run(&["dev", "heal"]).ok();
        until_written(&dev, 2, "3");
    }
}

#[test]
fn the_only_node_that_reaches_both_others_is_not_drained() {
    let dev = Dev::start();
    for node in 0..3 {
        until_written(&dev, node, "3");
    }
    dev.run(&["dev", "isolate", "n1", "--from", "n2"]).ok();
    let via = dev.address(2);
    while !dev.run_until_connected(&["--via", via, "members", "--all"]).ok().contains("no link") {}
    dev.run_until_connected(&["--via", via, "drain", "n3"]).fails("not_serving", 4);
}

#[test]
fn heal_brings_back_killed_and_paused_nodes_but_not_stopped_ones() {
    let dev = Dev::start();
    dev.run(&["dev", "isolate", "n1,n9"]).fails("not_found", 3);
    dev.run(&["dev", "isolate", "n1,n2,n3"]).fails("usage", 2);
    dev.run(&["dev", "stop", "n3"]).ok();
    dev.run(&["dev", "pause", "n2"]).ok();
    lacks_quorum(&put(&dev, 0, "2", "1"));
    dev.run(&["dev", "kill", "n1"]).ok();
    assert!(!runs(dev.pids()[0]));

    let healed = dev.run(&["dev", "heal"]).ok();
    let states: Vec<_> = healed.lines().filter_map(|line| line.rsplit(' ').next()).collect();
    assert_eq!(states, ["serving", "serving", "stopped"]);
    dev.run(&["dev", "chaos", "--for", "1s"]).fails("usage", 2);

    dev.run(&["dev", "pause", "n2"]).ok();
    assert_eq!(dev.interrupt().0, Some(0));
}

#[test]
fn chaos_refills_a_wiped_node_and_returns_the_output_and_exit_code_of_its_command() {
    let dev = Dev::start();
    dev.run(&["put", "app/users/ada", "1"]).ok();
    let marks =
        ["n1", "n2", "n3"].map(|node| dev.place.write(&format!("shoal-dev/{node}/mark"), ""));
    let wiped_count = || marks.iter().filter(|mark| !std::fs::exists(mark).unwrap()).count();
    let chaos = |seed: &str, script: &str| {
        let options = [
            "dev", "chaos", "--seed", seed, "--for", "1s", "--faults", "wipe", "--", "sh", "-c",
            script,
        ];
        dev.run(&[&options[..], &[beside("shoal").to_str().unwrap()]].concat())
    };

    let done = chaos("7", r#"cd /; until "$0" get app/users/ada; do :; done; exit 42"#);
    assert_eq!((done.code, done.out.as_str(), wiped_count()), (Some(42), "1\n", 1), "{done:?}");
    assert!(done.err.contains("wipe n") && done.err.contains("the replicas agree"), "{done:?}");

    dev.run(&["keyspace", "create", "weak", "--conflict", "lww", "--w", "1", "--r", "3"]).ok();
    let done = chaos("8", "true");
    assert_eq!((done.code, wiped_count()), (Some(0), 1), "{done:?}");
    assert!(done.err.contains("kill n"), "{done:?}");
}

#[test]
fn a_killed_chaos_command_leaves_no_fault_behind() {
    let dev = Dev::start();
    let mut command = dev.place.command(&["dev", "chaos", "--for", "1h", "--faults", "isolate"]);
    let mut chaos = command.stderr(Stdio::piped()).spawn().unwrap();
    let mut timeline = BufReader::new(chaos.stderr.take().unwrap()).lines();
    let has_fault = timeline.any(|line| line.unwrap().contains("isolate n"));
    let second = dev.run(&["dev", "chaos", "--for", "1s"]);
    chaos.kill().unwrap();
    chaos.wait().unwrap();

    assert!(has_fault);
    second.fails("usage", 2);
    until_written(&dev, 0, "3");
}
