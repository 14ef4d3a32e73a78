//! An operator limits a credential while it is in use, and sees what it uses and where it is
//! refused.

use serde_json::{Value, json};
use shoal_client::Client;

use super::attacks::{Response, say, send_request};
use super::program::Place;
use super::servers::Servers;

fn exceeded(response: &Response) -> Value {
    let problem: Value = serde_json::from_str(&response.body).unwrap();
    assert_eq!(
        (response.status, &problem["code"]),
        (429, &json!("quota_exceeded")),
        "{response:?}"
    );
    json!([problem["quota"], problem["scope"], problem["limit"]])
}

fn watch_keyspace(servers: &Servers, token: &str) -> Response {
    let head = "GET /v1/data/app/ HTTP/1.1\r\nHost: localhost\r\nAccept: text/event-stream";
    say(servers, format!("{head}\r\nAuthorization: Bearer {}\r\n\r\n", token.trim()).as_bytes())
        .unwrap()
}

#[test]
fn an_operator_limits_a_credential_while_it_is_in_use_and_sees_the_effect() {
    let mut servers = Servers::start_first(1);
    while servers.run(0, &["keyspace", "create", "app", "--conflict", "lww"]).code != Some(0) {}
    let operator = |command: &str| servers.run(0, &command.split(' ').collect::<Vec<_>>());
    let shop = operator("token create shop --grant admin:app --weight 300 --watches 10").ok();
    let monitor = operator("token create monitor --grant read:*").ok();
    let get = |token: &str, path| send_request(&servers, "GET", path, Some(token.trim()));
    let place = Place::new().with("SHOAL_TOKEN", shop.trim()).with("SHOAL_URL", servers.url(0));

    place.run(&["token", "set", "shop", "--weight", "1000"]).fails("forbidden", 7);
    operator("token set shpo --rate 1").fails("bad_request", 2);
    assert_eq!(exceeded(&watch_keyspace(&servers, &shop)), json!(["watches", "shop", 10]));

    // Connections of all kinds count together, and those that exist are kept.
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let client = runtime
        .block_on(Client::builder().access_token(shop.trim()).connect(servers.url(0)))
        .unwrap();
    assert_eq!(
        operator("token set shop --connections 1").ok(),
        "shop: weight=300 watches=10 connections=1\n"
    );
    assert_eq!(exceeded(&get(&shop, "/v1/status")), json!(["connections", "shop", 1]));
    runtime.block_on(client.status()).unwrap();

    // A client that is above its rate is told when to retry, and does so.
    operator("token set shop --connections unlimited --rate 5").ok();
    let refused = std::iter::repeat_with(|| get(&shop, "/v1/keyspaces"))
        .find(|response| response.status != 200)
        .unwrap();
    assert_eq!(exceeded(&refused), json!(["rate", "shop", 5]));
    assert!(
        refused.head.contains("\r\nretry-after: 1") && refused.body.contains("retry_after_ms"),
        "{refused:?}"
    );
    place.run(&["counter", "add", "app/c/n", "1"]).ok();

    let report: Value = serde_json::from_str(&get(&monitor, "/v1/tenants").body).unwrap();
    let used = report["tenants"]
        .as_array()
        .unwrap()
        .iter()
        .find(|one| one["credential"] == "shop")
        .unwrap();
    let refusals = ["rate", "watches", "connections"].map(|quota| &used["quota_exceeded"][quota]);
    let uses =
        ["operations", "connections", "cpu_seconds", "written_bytes"].map(|name| &used[name]);
    assert!(refusals.iter().chain(&uses).all(|count| count.as_f64().unwrap() > 0.0), "{used}");
    let metrics = get(&monitor, "/metrics").body;
    assert!(
        metrics.contains(
            "\nshoal_tenant_quota_exceeded_total{credential=\"shop\",quota=\"watches\"} 1\n"
        ),
        "{metrics}"
    );

    servers.kill(0);
    servers.start_again(0);
    while servers.run(0, &["get", "app/c/n"]).code != Some(0) {}
    assert!(servers.run(0, &["token", "list"]).ok().contains("weight=300 rate=5 watches=10\n"));
    assert_eq!(exceeded(&watch_keyspace(&servers, &shop))[0], "watches");
}

#[test]
fn commands_that_have_exited_do_not_count_as_connections() {
    let servers = Servers::start_first(1);
    while servers.run(0, &["keyspace", "create", "app", "--conflict", "lww"]).code != Some(0) {}
    let token = servers
        .run(0, &["token", "create", "shop", "--grant", "read:*", "--connections", "8"])
        .ok();
    let place = Place::new().with("SHOAL_TOKEN", token.trim()).with("SHOAL_URL", servers.url(0));
    for _ in 0..12 {
        place.run(&["keyspace", "list"]).ok();
    }
}
