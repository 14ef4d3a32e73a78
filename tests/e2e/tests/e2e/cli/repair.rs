//! The output about repair and transfers: a node misses writes while it is down and receives them
//! later, then a node leaves.

use serde_json::{Value, json};

use super::access::http;
use super::servers::Servers;

const KEY: &str = "app/users/ada";

/// Returns the pending handoffs that the responding nodes report: (by, to, partitions, hints).
fn pending_handoffs(status: &Value) -> Vec<(String, String, usize, u64)> {
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    let of = |view: &Value| {
        let pending = view["report"]["pending_handoffs"].as_array().cloned().unwrap_or_default();
        let one = |one: &Value| {
            let partitions = one["partitions"].as_array().unwrap().len();
            (
                text(&view["name"]),
                text(&one["to"]),
                partitions,
                one["hints"]["keys"].as_u64().unwrap(),
            )
        };
        pending.iter().map(one).collect::<Vec<_>>()
    };
    status.as_array().unwrap().iter().flat_map(of).collect()
}

/// Returns how many nodes have responded. A report does not wait long for a slow one.
fn responded_count(status: &Value) -> usize {
    status.as_array().unwrap().iter().filter(|view| view["responded"] == true).count()
}

/// Returns the primary replicas of the key and its first fallback.
fn preference(servers: &Servers) -> (Vec<usize>, usize) {
    let explained = servers.until_says(0, &["explain", KEY], |_| true);
    let named = |role: &str| {
        let replicas = explained["replicas"]
            .as_array()
            .unwrap()
            .iter()
            .filter(|replica| replica["role"] == role);
        let index =
            |replica: &Value| Servers::names().position(|name| replica["name"] == *name).unwrap();
        replicas.map(index).collect::<Vec<_>>()
    };
    (named("primary"), named("fallback")[0])
}

#[test]
fn pending_handoffs_and_moving_data_are_visible_in_the_command_line() {
    let mut servers = Servers::start_first(4);
    servers.until_held_by(&[0, 1, 2, 3]);
    servers.run(0, &["keyspace", "create", "app", "--conflict", "siblings"]).ok();
    let (primaries, fallback) = preference(&servers);
    assert!(servers.run(0, &["explain", KEY]).ok().contains("The key was never written"));
    let away = primaries[2];
    let via = primaries[0];
    let name = |index: usize| Servers::names().nth(index).unwrap();

    // The first write reaches all replicas. The next two are concurrent, and one primary is down.
    servers.run(via, &["put", KEY, "1", "--w", "3"]).ok();
    servers.stop(away);
    let is_stopped = |member: &Value| member["name"] == name(away) && member["state"] == "stopped";
    servers.until_says(via, &["members"], |members| {
        members.as_array().unwrap().iter().any(is_stopped)
    });
    servers.run(via, &["put", KEY, "2"]).ok();
    servers.run(via, &["put", KEY, "3", "--blind", "--sloppy", "--w", "3"]).ok();
    let is_pending = |status: &Value| {
        let pending = pending_handoffs(status);
        pending.iter().any(|(_, to, partitions, _)| *to == name(away) && *partitions > 0)
            && pending
                .iter()
                .any(|(by, to, _, hints)| *by == name(fallback) && *to == name(away) && *hints == 1)
    };
    let status = servers.until_says(via, &["repair", "status"], |status| {
        responded_count(status) >= 3 && is_pending(status)
    });
    let silent: Vec<&Value> =
        status.as_array().unwrap().iter().filter(|view| view["responded"] == false).collect();
    assert_eq!(silent.len(), 1, "{status}");
    assert!(servers.run(via, &["repair", "status"]).ok().contains("no response"));

    let states = |explained: &Value| {
        explained["replicas"].as_array().unwrap()[..3]
            .iter()
            .map(|one| one["state"].clone())
            .collect::<Vec<_>>()
    };
    let silent_count = |explained: &Value| {
        states(explained).iter().filter(|state| **state == "no response").count()
    };
    let explained = servers
        .until_says(via, &["explain", KEY], |it| silent_count(it) <= 1 && it["hints"] != json!([]));
    assert_eq!(states(&explained), ["complete", "complete", "no response"]);
    let hint = &explained["hints"][0];
    assert_eq!((&hint["holder"], &hint["target"]), (&json!(name(fallback)), &json!(name(away))));
    assert_eq!(
        (&hint["live"][0]["content"], &explained["pending_handoffs"][0]["to"]),
        (&json!("3"), &json!(name(away)))
    );
    // The first value is gone. Each sibling may have observed it, but neither has observed the
    // other.
    let live = explained["live"].as_array().unwrap();
    let [first, second] = &live[..] else { panic!("{explained}") };
    assert_eq!([&first["content"], &second["content"]], ["2", "3"]);
    assert_eq!(
        (&first["had_seen_at_most"], &second["had_seen_at_most"]),
        (&explained["gone"], &explained["gone"])
    );
    assert_eq!(
        explained["gone"],
        json!([[first["writer"], 1, first["number"].as_u64().unwrap() - 1]])
    );

    servers.start_again(away);
    let is_compared = |view: &Value| {
        let count = |name: &str| view["report"]["anti_entropy"][name].as_u64().unwrap();
        view["report"]["failing"] == json!([]) && count("clean") == count("pairs")
    };
    let has_all = |status: &Value| {
        responded_count(status) == 4
            && pending_handoffs(status).is_empty()
            && status.as_array().unwrap().iter().all(is_compared)
    };
    servers.until_says(via, &["repair", "status"], has_all);
    assert!(servers.run(away, &["repair", "status"]).ok().contains("No pending handoffs"));
    let explained = servers.until_says(away, &["explain", KEY], |it| silent_count(it) == 0);
    assert_eq!(states(&explained), ["complete"; 3], "{explained}");
    assert_eq!((&explained["hints"], &explained["pending_handoffs"]), (&json!([]), &json!([])));

    // The plan shows the data that a leaving node will move, before it moves.
    assert!(servers.run(via, &["cluster", "plan"]).ok().contains("no change is staged"));
    servers.run(via, &["cluster", "leave", &name(away), "--stage"]).ok();
    let plan = servers.until_says(via, &["cluster", "plan"], |_| true);
    let leaving =
        plan["nodes"].as_array().unwrap().iter().find(|node| node["name"] == name(away)).unwrap();
    let number = |value: &Value| value.as_u64().unwrap();
    assert!(
        number(&leaving["partitions_before"]) > 0 && number(&leaving["bytes_before"]) > 0,
        "{plan}"
    );
    assert_eq!((number(&leaving["partitions_after"]), number(&leaving["bytes_after"])), (0, 0));
    // With one key on three of four nodes, one copy moves.
    assert_eq!(plan["moves"][0]["bytes"], leaving["bytes_before"], "{plan}");
    assert_eq!(plan["moves"][0]["partitions"], leaving["partitions_before"], "{plan}");
    servers.run(via, &["cluster", "commit", "--wait"]).ok();
    let status = servers.until_says(via, &["cluster", "status"], |_| true);
    assert_eq!(status["transfer"]["left"], 0, "{status}");
}

#[test]
fn weak_and_sloppy_commands_need_no_quorum_for_their_read() {
    let mut servers = Servers::start_first(3);
    servers.until_held_by(&[0, 1, 2]);
    servers
        .run(0, &["keyspace", "create", "app", "--conflict", "siblings", "--r", "3", "--w", "2"])
        .ok();
    servers.run(0, &["put", KEY, "1", "--w", "3"]).ok();
    servers.stop(2);

    servers.run(0, &["put", KEY, "2", "--sloppy"]).ok();
    servers.run(0, &["put", KEY, "3", "--sloppy", "--keep-expiry"]).ok();
    assert_eq!(servers.run(0, &["get", KEY, "--r", "2"]).ok(), "3\n");
    servers.run(0, &["del", KEY, "--w", "1"]).ok();
    assert!(servers.run(0, &["get", KEY, "--r", "2"]).err.contains("not_found"));
}

#[test]
fn a_node_that_restarts_alone_is_ready_for_weak_writes_and_the_others_get_them() {
    let mut servers = Servers::start_with(3, &[("SHOAL_AUTH", "off")]);
    servers.until_held_by(&[0, 1, 2]);
    servers.run(1, &["keyspace", "create", "app", "--conflict", "siblings"]).ok();
    servers.run(0, &["put", KEY, "1", "--w", "3"]).ok();
    for index in 0..3 {
        servers.kill(index);
    }
    servers.start_again(0);
    servers.until_says(0, &["status"], |status| {
        status["not_serving_because"].to_string().contains("only weak")
    });

    while http(&servers, "GET /readyz?exclude=peers", None, "").0 != 200 {}
    assert_eq!(http(&servers, "GET /readyz", None, "").0, 503);
    servers.run(0, &["healthcheck"]).fails("not_serving", 4);
    assert!(servers.run(0, &["healthcheck", "--exclude-peers"]).ok().contains("serves only weak"));
    assert!(servers.run(0, &["status"]).ok().contains("serving   only weak"));
    assert_eq!(
        http(&servers, "POST /v1/data/app/a/hits?w=1", None, r#"{"counter_add": 5}"#).0,
        200
    );
    servers.run(0, &["put", KEY, "2", "--w", "1"]).ok();

    servers.start_again(1);
    servers.start_again(2);
    servers.until_held_by(&[0, 1, 2]);
    servers.until_equal();
    servers.kill(0);
    assert_eq!([KEY, "app/a/hits"].map(|key| servers.run(1, &["get", key]).ok()), ["2\n", "5\n"]);
}
