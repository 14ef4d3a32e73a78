//! Real processes that join, leave, die and lose their data while a client works: no request fails,
//! no data is lost, and all replicas are equal again without a command.

use std::fmt::Write as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};

use serde_json::Value;

use super::servers::Servers;

/// A client that adds to counters and sets in several partitions, and checks after each addition
/// that nothing is missing. It connects through the first node. None of its operations may fail.
struct Load {
    stop: Arc<AtomicBool>,
    thread: JoinHandle<u64>,
}

impl Load {
    fn begin(servers: &Servers) -> Self {
        let url = servers.url(0).to_owned();
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let client = servers.place_of_operator();
        let thread = thread::spawn(move || {
            let run = |arguments: &[&str]| client.run(&[&["--url", &url], arguments].concat()).ok();
            let mut count = 0;
            while count < SPREAD || !stopped.load(Ordering::Relaxed) {
                let [counter, set] = loaded(count % SPREAD);
                run(&["set", "add", &set, &count.to_string()]);
                run(&["counter", "add", &counter, "1"]);
                let added = count / SPREAD + 1;
                assert_eq!(run(&["counter", "get", &counter]).trim(), added.to_string());
                assert_eq!(run(&["set", "get", &set]).lines().count() as u64, added);
                count += 1;
            }
            count
        });
        Self { stop, thread }
    }

    /// Stops the client and checks that each of `holders` has all additions and that the replicas
    /// are equal.
    fn end(self, servers: &Servers, holders: &[usize]) {
        self.stop.store(true, Ordering::Relaxed);
        let count = self.thread.join().unwrap();
        println!("{count} additions to each");
        servers.until_equal();
        for (holder, collection) in
            holders.iter().flat_map(|holder| (0..SPREAD).map(move |each| (*holder, each)))
        {
            let added = count / SPREAD + u64::from(collection < count % SPREAD);
            let [counter, set] = loaded(collection);
            assert_eq!(
                servers.run(holder, &["counter", "get", &counter]).ok().trim(),
                added.to_string()
            );
            let all = servers.run(holder, &["set", "get", &set]).ok();
            assert_eq!(all.lines().count() as u64, added, "{all}");
        }
    }
}

/// Returns the counter and the set in one of the collections that a `Load` writes to.
fn loaded(collection: u64) -> [String; 2] {
    ["count", "all"].map(|key| format!("app/load{collection}/{key}"))
}

/// Number of collections that a `Load` writes to, round robin.
const SPREAD: u64 = 8;

/// Creates the keyspace with rows in many of its partitions.
fn fill(servers: &Servers, rows: usize, bytes: usize) {
    // A node that has just started refuses this for a moment, and may have created the keyspace all
    // the same.
    while servers.run(0, &["keyspace", "create", "app", "--conflict", "siblings"]).code != Some(0)
        && servers.run(0, &["keyspace", "show", "app"]).code != Some(0)
    {}
    let mut records = String::new();
    for row in 0..rows {
        let value = format!("{row}-{}", "x".repeat(bytes));
        writeln!(records, r#"{{"collection":"c{row}","key":"k","value":{{"json":"{value}"}}}}"#)
            .unwrap();
    }
    servers.run_with(0, &["import", "app"], records.as_bytes()).ok();
}

/// Returns the number of rows from `fill` that one node finds.
fn filled(servers: &Servers, index: usize) -> usize {
    servers
        .run(index, &["export", "app"])
        .ok()
        .lines()
        .filter(|line| line.contains("\"collection\":\"c"))
        .count()
}

#[test]
fn a_cluster_grows_from_one_node_to_five_and_shrinks_to_three_under_load_without_losses() {
    let mut servers = Servers::start_first(1);
    fill(&servers, 100, 10);
    let load = Load::begin(&servers);
    for newcomers in [[1, 2], [3, 4]] {
        for index in newcomers {
            servers.start_again(index);
        }
        servers.until_held_by(&(0..=newcomers[1]).collect::<Vec<_>>());
    }
    servers.run(0, &["cluster", "leave", "node4"]).ok();
    servers.run(1, &["cluster", "leave", "node2"]).ok();
    servers.until_held_by(&[0, 1, 3]);
    servers.stop(4);
    servers.stop(2);
    load.end(&servers, &[0, 1, 3]);
    assert_eq!(filled(&servers, 3), 100);
    servers.run(0, &["cluster", "remove", "node1"]).fails("layout_refused", 5);

    // An operator need not wait until gossip has found out that the node is dead.
    servers.kill(1);
    servers.run(0, &["cluster", "remove", "node1"]).ok();
}

#[test]
fn five_new_nodes_started_together_serve_a_client_at_once() {
    let servers = Servers::start();
    fill(&servers, 100, 10);
    let load = Load::begin(&servers);
    servers.until_held_by(&[0, 1, 2, 3, 4]);
    load.end(&servers, &[0, 1, 2, 3, 4]);
    assert_eq!(filled(&servers, 4), 100);
}

#[test]
fn a_node_with_a_deleted_directory_recovers_its_data_without_a_command() {
    let mut servers = Servers::start_first(3);
    servers.until_held_by(&[0, 1, 2]);
    fill(&servers, 1_000, 1_000);
    let load = Load::begin(&servers);
    servers.kill(1);
    servers.wipe(1);
    servers.start_again(1);
    servers.until_held_by(&[0, 1, 2]);
    load.end(&servers, &[0, 1, 2]);
    assert_eq!(filled(&servers, 1), 1_000);
}

#[test]
fn killing_a_joining_node_and_a_source_during_a_transfer_loses_nothing() {
    let mut servers = Servers::start_first(3);
    servers.until_held_by(&[0, 1, 2]);
    fill(&servers, 3_000, 4_000);
    let load = Load::begin(&servers);
    // At this rate the transfer would take half an hour, so each kill interrupts it.
    let slowly = [("SHOAL_REPAIR_OBJECTS_PER_S", "1".to_owned())];
    let takes = |status: &Value| {
        let count = |metric: &str| status["metrics"][metric].as_u64().unwrap_or_default();
        count("repair_keys_transfer") + count("repair_keys_anti_entropy") > 0
            && count("repair_partitions_never_clean") > 0
    };
    servers.start_again_with(3, &slowly);
    servers.until_says(3, &["status"], takes);
    servers.kill(3);
    servers.start_again_with(3, &slowly);
    servers.until_says(3, &["status"], takes);
    servers.kill(1);
    servers.start_again(1);
    servers.kill(3);
    servers.start_again_with(3, &slowly);
    servers.until_says(0, &["cluster", "status"], |status| {
        status["transfer"]["bytes_left"].as_u64() > Some(0)
    });
    let raise = ["repair", "rate", "64MiB", "--objects", "100000"];
    servers.until_says(0, &raise, |nodes| nodes[3]["rate"]["bytes_per_s"] == 64 << 20);
    servers.until_held_by(&[0, 1, 2, 3]);
    load.end(&servers, &[0, 1, 2, 3]);
    assert_eq!(filled(&servers, 3), 3_000);
}

#[test]
fn consistent_keys_return_after_two_lost_disks_only_when_the_loss_is_confirmed() {
    let mut servers = Servers::start_first(3);
    servers.until_held_by(&[0, 1, 2]);
    servers.run(0, &["keyspace", "create", "core", "--consistent"]).ok();
    servers.run(0, &["cluster", "accept-data-loss", "--yes"]).fails("layout_refused", 5);
    for node in [1, 2] {
        servers.kill(node);
    }
    for node in [1, 2] {
        servers.wipe(node);
        servers.start_again(node);
    }

    servers.until_says(0, &["status"], |status| status["metrics"]["lost_votes_partitions"] == 256);
    let unconfirmed = servers.run(0, &["cluster", "accept-data-loss"]);
    assert!(
        unconfirmed.code == Some(2) && unconfirmed.err.contains("node1, node2 lost data"),
        "{unconfirmed:?}"
    );
    // The outcome is unknown if a retry is in flight at the deadline.
    let refused = servers.run(0, &["put", "core/c/k", "1"]);
    assert!(matches!(refused.code, Some(4 | 6)), "{refused:?}");
    servers.run(0, &["cluster", "accept-data-loss", "--yes"]).ok();
    servers.until_says(0, &["put", "core/c/k", "1"], |_| true);
}

/// The loss of the second node blocks the rebalancing that began with the loss of the first one.
#[test]
fn two_lost_nodes_can_be_removed_only_by_accepting_a_loss_and_the_others_have_all_data() {
    let mut servers = Servers::start();
    servers.until_held_by(&[0, 1, 2, 3, 4]);
    fill(&servers, 1_000, 10);
    servers.until_equal();
    for lost in [3, 4] {
        servers.kill(lost);
        servers.until_all_say(lost, "down");
    }
    let refused = servers.run(0, &["cluster", "remove", "node3"]);
    refused.fails("layout_refused", 5);
    assert!(refused.err.contains("n=3 r=majority w=majority: "), "{refused:?}");
    servers.run(0, &["cluster", "remove", "node3", "--accept-data-loss"]).ok();
    let waits_for = |status: &Value| status["waits"][0]["unsynced"].as_array().map_or(0, Vec::len);
    servers.until_says(0, &["cluster", "status"], |status| {
        status["active"][1].is_string() && waits_for(status) > 0
    });
    servers.run(0, &["cluster", "remove", "node4", "--accept-data-loss"]).ok();
    servers.until_held_by(&[0, 1, 2]);
    // At least one copy of every row was left.
    assert_eq!(filled(&servers, 1), 1_000);
}

#[test]
fn with_manual_joining_the_plan_shows_the_data_that_would_move() {
    let mut servers = Servers::start_with(3, &[("SHOAL_JOIN", "manual")]);
    servers.until_held_by(&[0, 1, 2]);
    fill(&servers, 300, 100);
    servers.start_again(3);
    let node3 = |layouts: &Value| {
        let found =
            layouts["nodes"].as_array()?.iter().find(|node| node["name"] == "node3").cloned();
        found.map(|node| {
            ["role", "staged", "partitions_before", "partitions_after"]
                .map(|field| node[field].clone())
        })
    };
    let plan = servers.until_says(0, &["cluster", "plan"], |plan| {
        node3(plan).is_some_and(|[_, staged, ..]| !staged.is_null())
    });
    let [role, _, before, after] = node3(&plan).unwrap();
    assert!(role.is_null() && before == 0 && after.as_u64() > Some(0), "{plan}");
    assert!(plan["moves"][0]["bytes"].as_u64() > Some(0), "{plan}");
    servers.run(0, &["cluster", "commit", "--wait"]).ok();
    servers.until_held_by(&[0, 1, 2, 3]);
    servers.run(1, &["cluster", "commit"]).fails("layout_refused", 5);

    servers.run(1, &["cluster", "set", "node3", "--weight", "1", "--zone", "b", "--wait"]).ok();
    servers.run(2, &["cluster", "leave", "node3"]).ok();
    servers.run(3, &["cluster", "join", "node3", "--wait"]).ok();
    servers.until_held_by(&[0, 1, 2, 3]);
    let status = servers.until_says(2, &["cluster", "status"], |_| true);
    let [role, ..] = node3(&status).unwrap();
    assert_eq!((&role["zone"], &role["weight"]), (&"b".into(), &1.into()), "{status}");
    assert!(servers.run(2, &["cluster", "status"]).ok().contains("There are two zones."));
    let own = servers.until_says(3, &["status"], |own| {
        own["warnings"].to_string().contains("the setting `zone` is")
    });
    assert_eq!(own["members"][0]["zone"], "b", "{own}");
    assert_eq!(filled(&servers, 3), 300);
}

#[test]
fn a_drained_node_refuses_clients_until_it_is_restarted() {
    let mut servers = Servers::start_first(3);
    servers.until_held_by(&[0, 1, 2]);
    servers.run(0, &["keyspace", "create", "app", "--conflict", "siblings"]).ok();
    servers.run(1, &["counter", "add", "app/a/n", "1", "--sloppy"]).ok();
    assert!(servers.run(0, &["drain", "node1"]).ok().contains("can be stopped"));
    servers.run(1, &["healthcheck"]).fails("not_serving", 4);
    // This client knows no other node.
    servers.run(1, &["counter", "add", "app/a/n", "1"]).fails("not_serving", 4);
    servers.run(0, &["drain", "node2"]).fails("not_serving", 4);
    servers.stop(1);
    assert!(
        servers
            .run(0, &["status"])
            .ok()
            .contains("256 under-replicated partitions (node1: no response")
    );
    servers.run(0, &["counter", "add", "app/a/n", "1"]).ok();
    servers.start_again(1);
    servers.until_held_by(&[0, 1, 2]);
    assert_eq!(servers.run(1, &["counter", "get", "app/a/n"]).ok().trim(), "2");
    assert!(!servers.run(1, &["status"]).ok().contains("is draining"));

    servers.stop(2);
    servers.run(0, &["drain", "node1"]).fails("not_serving", 4);
    servers.run(0, &["drain", "node1", "--force"]).ok();
}
