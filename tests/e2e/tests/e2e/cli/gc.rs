//! Real processes whose days last two seconds.

use serde_json::Value;

use super::servers::Servers;

#[test]
fn one_node_with_short_days_does_not_hurry_the_calendar() {
    let mut servers = Servers::start_first(3);
    servers.until_held_by(&[0, 1, 2]);
    servers.kill(2);
    servers.start_again_with(2, &[("SHOAL_DAY_MS", "1".to_owned())]);
    servers.until_held_by(&[0, 1, 2]);
    servers.run(0, &["keyspace", "create", "app", "--conflict", "lww"]).ok();
    servers.until_equal();
    assert_eq!(servers.until_says(2, &["status"], |_| true)["tombstone_gc"]["today"], Value::Null);
}

#[test]
fn a_deleted_key_is_purged_without_a_node_that_is_away_and_does_not_return_with_it() {
    let mut servers = Servers::start_with(3, &[("SHOAL_DAY_MS", "2000")]);
    servers.until_held_by(&[0, 1, 2]);
    servers.run(0, &["keyspace", "create", "app", "--conflict", "siblings"]).ok();
    for key in ["app/c/kept", "app/c/deleted"] {
        servers.run(0, &["put", key, "1"]).ok();
    }
    let metric = |status: &Value, name: &str| status["metrics"][name].as_u64().unwrap();
    servers.until_says(2, &["status"], |status| metric(status, "live_rows") == 2);

    servers.kill(2);
    servers.run(0, &["del", "app/c/deleted"]).ok();
    servers
        .until_says(0, &["status"], |status| status["tombstone_gc"]["summary"].to_string().contains("without node2"));
    for node in [0, 1] {
        servers.until_says(node, &["status"], |status| metric(status, "gc_purged_rows") > 0);
    }
    let status = servers.run(0, &["status"]).ok();
    assert!(status.contains("of all writers that ended by 20"), "{status}");

    servers.start_again(2);
    servers.until_says(2, &["status"], |status| (metric(status, "live_rows"), metric(status, "tombstones")) == (1, 0));
    assert_eq!(servers.run(2, &["get", "app/c/kept"]).ok().trim(), "1");
}

#[test]
fn weak_writes_that_a_take_over_drops_are_reported_by_every_node_and_can_be_imported() {
    let mut servers = Servers::start_with(3, &[("SHOAL_DAY_MS", "1000")]);
    servers.until_held_by(&[0, 1, 2]);
    servers.run(2, &["keyspace", "create", "app", "--conflict", "siblings"]).ok();
    servers.until_says(2, &["status"], |status| !status["tombstone_gc"]["horizon"].is_null());
    let warns = |status: &Value, of: &str| status["warnings"].to_string().contains(of);

    [0, 1].into_iter().for_each(|node| servers.stop(node));
    servers.until_says(2, &["status"], |status| warns(status, "no majority for more than a day"));
    servers.run(2, &["put", "app/c/key", "111", "--blind", "--w", "1"]).ok();
    servers.kill(2);

    // The session of this delete does not end before that of the weak write.
    [0, 1].into_iter().for_each(|node| servers.start_again(node));
    servers.until_says(0, &["status"], |status| status["tombstone_gc"]["left_out"][0] == "node2");
    servers.run(0, &["put", "app/c/key", "222"]).ok();
    servers.run(0, &["put", "app/c/deleted", "1"]).ok();
    servers.run(0, &["del", "app/c/deleted"]).ok();
    servers.until_says(0, &["status"], |status| status["metrics"]["gc_purged_rows"] != 0);

    servers.start_again(2);
    let status = servers.until_says(0, &["status"], |status| warns(status, "node2 has saved them"));
    let warnings = status["warnings"].to_string();
    let pattern = warnings.split([' ', ':']).find(|word| word.ends_with("salvage-*.ndjson")).unwrap();
    let moved = pattern.replace("salvage-*", "../moved");
    let is_moved = |kind: &&str| std::fs::rename(pattern.replace('*', kind), &moved).is_ok();
    assert!(["app.lost", "app.unsure"].iter().any(is_moved));
    for _ in 0..2 {
        servers.run(0, &["import", "app", &moved, "--as-siblings"]).ok();
    }
    let values = servers.run(0, &["export", "app"]).ok();
    assert_eq!(["111", "222"].map(|value| values.matches(value).count()), [1, 1], "{values}");
    servers.until_says(2, &["status"], |status| !warns(status, "saved") && status["metrics"]["gc_salvaged_rows"] == 1);
}
