//! What an operator does after a mistake or a complaint: undo a drop, read the audit log, find the
//! costly query, and change the log level.

use serde_json::{Value, json};
use shoal_client::Client;

use super::access::{http, run_as};
use super::program::Done;
use super::servers::Servers;

/// Starts nodes that log JSON, with the keyspace `app`.
fn start(nodes_count: usize) -> Servers {
    let servers = Servers::start_with(nodes_count, &[("SHOAL_LOG_FORMAT", "json")]);
    while run(&servers, "keyspace create app --conflict lww").code != Some(0) {}
    servers
}

fn run(servers: &Servers, line: &str) -> Done {
    servers.run(0, &line.split(' ').collect::<Vec<_>>())
}

fn json_of(servers: &Servers, line: &str) -> Value {
    serde_json::from_str(&run(servers, &format!("--json {line}")).ok()).unwrap()
}

/// Stops the node, and returns the lines of its log that have this target.
fn log_of(servers: &mut Servers, index: usize, target: &str) -> Vec<Value> {
    servers.stop(index);
    let log = std::fs::read_to_string(servers.log_path(index)).unwrap();
    let lines = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    lines.filter(|line| line["target"] == target).collect()
}

#[test]
fn a_dropped_keyspace_comes_back_with_its_indexes_and_quotas_and_the_audit_log_tells() {
    let mut servers = start(1);
    let ok = |line: &str| run(&servers, line).ok();
    ok(r#"put app/todos/1 {"done":true} --document"#);
    ok("index create app/todos done");
    ok("quota set app --bytes 1GB");

    ok("keyspace drop app --yes");
    run(&servers, "get app/todos/1").fails("unknown_keyspace", 3);
    assert!(!ok("keyspace list").contains("app"));
    assert!(!ok("quota list").contains("app"));
    while !ok("status").contains("1 keyspace can be brought back") {}

    // The name is taken again, and its grants stay with it.
    ok("keyspace create app --conflict lww");
    let token = ok("token create service --grant admin:app");
    run(&servers, "keyspace undrop app").fails("keyspace_exists", 5);
    run(&servers, "keyspace drop app --now --yes").fails("usage", 2);
    run_as(&servers, token.trim(), &["keyspace", "undrop", "app", "--as", "old"])
        .fails("forbidden", 7);
    ok("keyspace undrop app --as old");
    assert_eq!(ok("count old/todos --where done=true"), "1\n");
    assert!(ok("index list old").contains("done"));
    assert!(ok("quota list").contains("old"));
    run(&servers, "get app/todos/1").fails("not_found", 3);
    run_as(&servers, token.trim(), &["get", "old/todos/1"]).fails("forbidden", 7);

    let reader = ok("token create reader --grant read:*");
    assert_eq!(http(&servers, "POST /v1/keyspaces/old/clears", Some(reader.trim()), "{}").0, 403);
    ok("clear old/todos --dry-run");
    ok("clear old/todos --yes");
    ok("keyspace drop old --yes");
    let id = json_of(&servers, "keyspace list --dropped")["id"].as_str().unwrap().to_owned();
    ok("keyspace drop old --now --yes");
    run(&servers, "keyspace undrop old").fails("unknown_keyspace", 3);

    let lines = log_of(&mut servers, 0, "audit");
    let messages = lines.iter().filter_map(|line| line["message"].as_str());
    let about_old: Vec<&str> = messages.filter(|message| message.contains(" old")).collect();
    let freed = format!("drop keyspace old ({id}) for good");
    let expected = ["undrop keyspace app as old", "clear old/todos", "drop keyspace old", &freed];
    assert_eq!(about_old[..4], expected);
}

#[tokio::test]
async fn a_client_that_has_missed_the_drop_follows_its_name_and_not_the_renamed_keyspace() {
    let servers = start(1);
    let ok = |line: &str| run(&servers, line).ok();
    let token = ok("token create service --grant write:*");
    let client =
        Client::builder().access_token(token.trim()).connect(servers.url(0)).await.unwrap();
    let notes = client.documents::<Value>("app/notes").await.unwrap();

    ok("keyspace drop app --yes");
    ok("keyspace create app --conflict lww");
    ok("keyspace undrop app --as old");
    notes.put("1", &json!({ "text": "new" })).await.unwrap();
    assert_eq!([ok("count app/notes"), ok("count old/notes")], ["1\n", "0\n"]);

    // The new name works as any other.
    ok("backup init backups");
    ok("backup create backups");
    let old_notes = client.documents::<Value>("old/notes").await.unwrap();
    old_notes.put("1", &json!({ "text": "old" })).await.unwrap();
    assert_eq!(ok("count old/notes"), "1\n");
}

#[test]
fn top_and_the_slow_log_name_a_query_without_its_values_and_the_advice_cures_it() {
    let mut servers = start(3);
    let row = |n: u32| json!({ "key": n.to_string(), "to": format!("secret-{n}") }).to_string();
    let rows: Vec<String> = (0..900).map(row).collect();
    let import = ["import", "app", "--collection", "mail", "--key", "key", "--documents"];
    servers.run_with(0, &import, rows.join("\n").as_bytes()).ok();
    let token = run(&servers, "token create inbox --grant read:*").ok();

    // Each node coordinates one of the queries.
    let find = |index: usize| {
        let address = servers.address(index);
        let condition = format!("to=secret-{index}");
        let find = ["--via", &address, "find", "app/mail", "--where", &condition];
        assert_eq!(run_as(&servers, token.trim(), &find).ok().lines().count(), 1);
    };
    while run_as(&servers, token.trim(), &["--via", &servers.address(1), "ls"]).code != Some(0) {}
    while run_as(&servers, token.trim(), &["--via", &servers.address(2), "ls"]).code != Some(0) {}
    for index in 0..3 {
        find(index);
    }

    let shapes_of_finds = || {
        let mut shapes = json_of(&servers, "top --limit 100")["shapes"].as_array().unwrap().clone();
        shapes.retain(|shape| shape["operation"] == "find");
        shapes
    };
    let [shape] = &shapes_of_finds()[..] else { panic!("{:?}", shapes_of_finds()) };
    assert_eq!(
        json!([shape["collection"], shape["query"], shape["examined"], shape["returned"]]),
        json!(["mail", "where to = ?", 2_700, 3])
    );
    assert_eq!(shape["by"], "token inbox");
    run_as(&servers, token.trim(), &["top"]).fails("forbidden", 7);
    assert_eq!(http(&servers, "GET /v1/top", Some(token.trim()), "").0, 403);

    let advice = shape["advice"].as_str().unwrap();
    assert!(run(&servers, "top").ok().contains(advice));
    run(&servers, advice.strip_prefix("shoal ").unwrap()).ok();
    while !run(&servers, "index list app").ok().contains("ready") {}
    find(0);
    let shapes = shapes_of_finds();
    assert!(shapes.iter().all(|shape| shape["advice"].is_null()), "{shapes:?}");
    let indexed = shapes.iter().find(|shape| shape["index"] == "mail-to").unwrap();
    assert_eq!(indexed["examined"], 1);

    let lines = log_of(&mut servers, 1, "slow");
    assert!(lines.iter().any(|line| line["query"] == "where to = ?" && line["examined"] == 900));
    assert!(!json!(lines).to_string().contains("secret"), "{lines:?}");
}

#[test]
fn the_log_level_changes_while_the_node_runs_and_the_audit_log_stays_on() {
    let mut servers = start(1);
    let ok = |line: &str| run(&servers, line).ok();
    assert_eq!(run(&servers, "log-level dbug").code, Some(2));
    assert_eq!(run(&servers, "log-level info,audit[{by}]=off").code, Some(2));
    run(&servers, "log-level debug --node nobody").fails("usage", 2);

    ok("put app/c/before 1");
    assert_eq!(
        json_of(&servers, "log-level error,requests=debug")[0]["filter"],
        "error,requests=debug"
    );
    ok("counter add app/c/during 1");
    ok("log-level --reset");
    assert!(json_of(&servers, "log-level")[0]["filter"].is_null());
    ok("put app/c/after 1");

    let requests = log_of(&mut servers, 0, "requests");
    let writes: Vec<&Value> = requests.iter().filter(|line| line["operation"] == "write").collect();
    assert_eq!(writes.len(), 1, "{requests:?}");
    let log = std::fs::read_to_string(servers.log_path(0)).unwrap();
    assert!(log.contains("set log filter to error,requests=debug"), "{log}");
}
