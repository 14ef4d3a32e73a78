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
