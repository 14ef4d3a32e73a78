//! Storage quotas on the command line.

use super::program::Dev;

#[test]
fn a_quota_counts_existing_data_and_refuses_writes_but_no_deletes() {
    let dev = Dev::start_one();
    let run = |command: &str| dev.run(&command.split(' ').collect::<Vec<_>>());
    run(&format!("put app/user:ada:notes/a \"{}\"", "x".repeat(2_000))).ok();
    run("quota set app/user:ada --bytes 1KB").ok();
    assert_eq!(run("quota set app/user* --bytes 1KB").code, Some(2));
    while !run("quota list --json").ok().contains(r#""exceeded":1"#) {
        std::thread::yield_now();
    }

    let refused = run("put app/user:ada/b 1");
    assert!(
        refused.err.contains("quota_exceeded") && refused.err.contains("app/user:ada"),
        "{refused:?}"
    );
    run("put app/user:adam/b 1").ok();
    run("del app/user:ada:notes/a").ok();
    run("quota remove app/user:ada").ok();
    run("put app/user:ada/b 1").ok();
    assert_eq!(run("quota list --json").ok(), "");
}

#[test]
fn a_scope_that_looks_like_a_key_or_a_wildcard_gets_a_note() {
    let dev = Dev::start_one();
    let quota = dev.run(&["quota", "set", "app/c/key", "--bytes", "1KB", "--json"]);
    assert!(
        quota.err.contains("`c/key`") && quota.out.contains(r#""used_bytes":null"#),
        "{quota:?}"
    );
    let index = dev.run(&["index", "create", "docs/clinic:*", "age"]);
    assert!(index.err.contains("not a wildcard"), "{index:?}");
}

#[test]
fn a_restore_sets_the_saved_quotas_of_its_keyspace_and_keeps_existing_ones() {
    let dev = Dev::start_one();
    let run = |command: &str| dev.run(&command.split(' ').collect::<Vec<_>>()).ok();
    for scope in ["app", "app/user:*", "docs/other"] {
        run(&format!("quota set {scope} --bytes 1KB"));
    }
    run("backup init backup");
    run("backup create backup --keyspace app");
    let restored = || {
        run("restore backup --into copy");
        let listed = run("quota list --json");
        let all = listed
            .lines()
            .map(|line| serde_json::from_str::<shoal_client::QuotaInfo>(line).unwrap());
        let own = all.filter(|info| info.scope.keyspace.as_str() == "copy");
        let mut lines: Vec<_> =
            own.map(|info| format!("{} {}", info.scope, info.limit_bytes)).collect();
        lines.sort();
        lines
    };

    assert_eq!(restored(), ["copy 1000", "copy/user:* 1000"]);
    run("quota set copy --bytes 2KB");
    assert_eq!(restored(), ["copy 2000", "copy/user:* 1000"]);
}
