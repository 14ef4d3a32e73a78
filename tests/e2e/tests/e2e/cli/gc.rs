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
fn a_node_is_awaited_until_it_is_removed_and_then_sets_its_files_aside_for_an_export() {
    let mut servers = Servers::start_with(3, &[("SHOAL_DAY_MS", "2000")]);
    servers.until_held_by(&[0, 1, 2]);
    servers.run(2, &["keyspace", "create", "app", "--conflict", "siblings"]).ok();
    servers.run(2, &["put", "app/c/deleted", "111", "--w", "3"]).ok();
    let warns = |status: &Value, of: &str| status["warnings"].to_string().contains(of);

    // Only node 2 has these writes.
    servers.stop(0);
    servers.stop(1);
    for collection in 0..6 {
        servers
            .run(2, &["put", &format!("app/c{collection}/weak"), "222", "--blind", "--w", "1"])
            .ok();
    }
    servers.kill(2);
    servers.start_again(0);
    servers.start_again(1);
    let is_awaited =
        |status: &Value| status["serving"] == true && warns(status, "`shoal cluster remove node2`");
    for node in [0, 1] {
        let status = servers.until_says(node, &["status"], is_awaited);
        assert!(status["tombstone_gc"]["waiting_since"].is_string(), "{status}");
    }

    servers.run(0, &["del", "app/c/deleted"]).ok();
    servers.run(0, &["cluster", "remove", "node2"]).ok();
    servers.until_says(0, &["status"], |status| status["metrics"]["gc_purged_rows"] != 0);

    servers.start_again(2);
    let status = servers
        .until_says(2, &["status"], |status| status["metrics"]["set_aside_directories"] == 1);
    let warnings = status["warnings"].to_string();
    let directory = warnings.split([' ', ':']).find(|word| word.ends_with("set-aside-1")).unwrap();
    servers.run(0, &["store", "export", directory, "other"]).fails("not_found", 3);
    let records = servers.run(0, &["store", "export", directory, "app"]).ok();
    let weak: String = records.split_inclusive('\n').filter(|line| line.contains("weak")).collect();
    servers.run_with(0, &["import", "app", "--as-siblings"], weak.as_bytes()).ok();
    let values = servers.run(0, &["export", "app"]).ok();
    assert_eq!(["deleted", "weak"].map(|key| values.matches(key).count()), [0, 6], "{values}");

    std::fs::remove_dir_all(directory).unwrap();
    servers.until_says(2, &["status"], |status| status["metrics"]["set_aside_directories"] == 0);
}
