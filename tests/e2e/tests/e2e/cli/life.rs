//! A development cluster starts, serves, stops, dies and starts again, and leaves no processes
//! behind.

use super::program::{Dev, runs, signal};

#[test]
fn ctrl_c_stops_all_nodes_and_the_directory_can_be_started_again() {
    let dev = Dev::start();
    dev.run(&["put", "app/users/ada", "1"]).ok();
    let url = dev.url().to_owned();
    let pids = dev.pids();
    let (code, place, ports) = dev.interrupt();
    assert_eq!(code, Some(0));
    assert!(!pids.iter().any(|pid| runs(*pid)), "a node is still running");
    assert!(!place.path("shoal-dev/connect-info").exists());
    place.run(&["get", "app/users/ada"]).fails("config", 2);

    let dev = Dev::start_in(place, ports);
    assert_eq!(dev.url(), url, "the secret and therefore the CA must stay the same");
    assert_eq!(dev.run(&["get", "app/users/ada"]).ok(), "1\n");
}

#[test]
fn nodes_end_when_their_parent_process_is_killed() {
    let dev = Dev::start();
    dev.run(&["put", "app/users/ada", "1"]).ok();
    let pids = dev.pids();
    assert!(pids.iter().all(|pid| runs(*pid)));
    let (place, ports) = dev.kill();
    while pids.iter().any(|pid| runs(*pid)) {
        std::thread::yield_now();
    }
    let dev = Dev::start_in(place, ports);
    assert_eq!(dev.run(&["get", "app/users/ada"]).ok(), "1\n");
}

#[test]
fn a_cluster_with_a_killed_parent_process_can_be_started_again_at_once() {
    let (place, ports) = Dev::start().kill();
    let dev = Dev::start_in(place, ports);
    assert_eq!(dev.run(&["count", "app"]).ok(), "0\n");
}

#[test]
fn repeating_a_write_with_an_unknown_outcome_counts_once() {
    let dev = Dev::start();
    dev.run(&["counter", "add", "app/t/n", "10"]).ok();
    let pids = dev.pids();
    // With two nodes paused, the third stores the write, but no other node confirms it.
    let arguments = ["--via", dev.address(0), "--timeout", "1", "counter", "add", "app/t/n", "5"];
    let unknown = loop {
        for pid in &pids[1..] {
            signal("-STOP", *pid);
        }
        let done = dev.run(&arguments);
        if !done.has_given_up() {
            break done;
        }
        // The command was too slow to get its write stored.
        for pid in &pids[1..] {
            signal("-CONT", *pid);
        }
        while dev.run(&["--via", dev.address(0), "get", "app/t/n", "--r", "3"]).has_given_up() {}
    };
    unknown.fails("unknown", 6);
    assert!(unknown.err.contains("shoal repeat"), "{unknown:?}");
    dev.run_until_connected(&["--via", dev.address(0), "--timeout", "1", "repeat"])
        .fails("unknown", 6);
    for pid in &pids[1..] {
        signal("-CONT", *pid);
    }
    dev.run(&["repeat"]).ok();
    assert_eq!(dev.run(&["counter", "get", "app/t/n"]).ok(), "15\n");
    dev.run(&["repeat"]).ok();
    assert_eq!(dev.run(&["counter", "get", "app/t/n"]).ok(), "15\n");
}

#[test]
fn two_of_three_nodes_serve_requests_but_one_alone_does_not() {
    let dev = Dev::start();
    dev.run(&["put", "app/users/ada", "1"]).ok();
    let pids = dev.pids();
    signal("-KILL", pids[0]);
    assert_eq!(dev.run(&["get", "app/users/ada"]).ok(), "1\n");
    dev.run(&["put", "app/users/ada", "2"]).ok();
    assert_eq!(dev.run(&["get", "app/users/ada"]).ok(), "2\n");
    signal("-KILL", pids[1]);
    let alone = dev.run(&["--via", dev.address(2), "--timeout", "2", "put", "app/users/ada", "3"]);
    assert!(matches!(alone.code, Some(4 | 6)), "{alone:?}");
}

#[test]
fn a_directory_accepts_one_cluster_with_a_fixed_number_of_nodes() {
    let dev = Dev::start();
    dev.run(&["dev", "--port-base", "1"]).fails("data_dir", 1);
    let (_, place, _) = dev.interrupt();
    place.run(&["dev", "--nodes", "5"]).fails("config", 2);
}
