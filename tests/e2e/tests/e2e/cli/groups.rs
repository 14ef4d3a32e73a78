//! Groups, as users manage them over HTTP and operators on the command line.

use std::io::{BufRead, BufReader, Write, read_to_string};
use std::net::TcpStream;

use serde_json::{Value, json};
use shoal_testkit::ports::Ports;

use super::program::{Dev, Place};

struct HttpUser<'a> {
    address: &'a str,
    token: String,
}

impl HttpUser<'_> {
    fn send(&self, request: &str, accept: &str, body: &str) -> BufReader<TcpStream> {
        let Self { address, token } = self;
        let headers = format!(
            "Host: {address}\r\nAuthorization: Bearer {}\r\nAccept: {accept}",
            token.trim()
        );
        let content = format!(
            "Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        let mut stream = TcpStream::connect(address).unwrap();
        stream
            .write_all(format!("{request} HTTP/1.0\r\n{headers}\r\n{content}").as_bytes())
            .unwrap();
        BufReader::new(stream)
    }

    /// Repeats a request while the node cannot serve it, checks the status, and returns the body.
    #[track_caller]
    fn call(&self, request: &str, body: Option<Value>, status: &str) -> Value {
        let body = body.map(|body| body.to_string()).unwrap_or_default();
        let mut responses =
            std::iter::repeat_with(|| read_to_string(self.send(request, "*/*", &body)).unwrap());
        let response =
            responses.find(|response| !matches!(&response[9..12], "503" | "504")).unwrap();
        assert_eq!(&response[9..12], status, "{response}");
        serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).unwrap_or_default()
    }
}

pub(super) fn start_with_groups() -> Dev {
    let place = Place::new();
    let policy = place.write("policy.toml", POLICY);
    Dev::start_with(&["--nodes", "1", "--policy", &policy], place, Ports::reserve())
}

#[tokio::test]
async fn a_service_in_rust_lists_users_and_groups_and_deletes_a_profile() {
    use shoal_client::{Client, TryStreamExt};

    let dev = start_with_groups();
    let ada = HttpUser { address: dev.address(0), token: dev.run(&["dev", "token", "ada"]).ok() };
    let created = ada.call("POST /v1/groups", Some(json!({ "kind": "project" })), "200");
    let token = dev.run(&["token", "create", "service", "--grant", "admin:*"]).ok();
    let client = Client::builder().access_token(token.trim()).connect(dev.url()).await.unwrap();
    let users = async || client.users().await.unwrap().try_collect::<Vec<_>>().await.unwrap();

    // A node stores the profile in the background.
    while users().await.is_empty() {
        ada.call("GET /v1/me", None, "200");
    }
    let profile = users().await.remove(0);
    let id = client.user_id(&profile.issuer.unwrap(), &profile.subject.unwrap()).await.unwrap();
    assert_eq!(id.to_string(), profile.user);

    let groups: Vec<_> = client.groups().await.unwrap().try_collect().await.unwrap();
    let memberships = client.groups_of(id).await.unwrap();
    assert_eq!((groups.len(), memberships.len()), (1, 1));
    for group in [groups[0].0, memberships[0].id] {
        assert_eq!(created["id"], group.to_string());
    }

    client.delete_user(id).await.unwrap();
    assert_eq!(users().await, []);
}

#[test]
fn a_group_lives_from_its_creation_over_http_to_its_purge_by_an_operator() {
    let dev = start_with_groups();
    let run = |command: &str| dev.run(&command.split(' ').collect::<Vec<_>>());
    let log_in = |name: &str| HttpUser {
        address: dev.address(0),
        token: dev.run(&["dev", "token", name]).ok(),
    };
    let ada = log_in("ada");
    let bob = log_in("bob");
    let text = |value: &Value| value.as_str().unwrap().to_owned();

    let id = text(
        &ada.call(
            "POST /v1/groups",
            Some(json!({ "kind": "project", "nonce": "1".repeat(32) })),
            "200",
        )["id"],
    );
    let group = format!("/v1/groups/{id}");
    let issues = format!("app/project:{id}:issues");
    let put = |status| {
        bob.call(
            &format!("PUT /v1/data/{issues}/1?as=document"),
            Some(json!({ "title": "a" })),
            status,
        )
    };
    let invite =
        || ada.call(&format!("POST {group}/invitations"), Some(json!({ "role": "viewer" })), "200");
    let accept = |link: Value, status| {
        bob.call(
            &format!("POST {group}/members"),
            Some(json!({ "secret": link["secret"] })),
            status,
        )
    };

    let withdrawn = invite();
    ada.call(&format!("DELETE {group}/invitations/{}", text(&withdrawn["id"])), None, "204");
    assert_eq!(accept(withdrawn, "403")["code"], "invitation_invalid");
    let joined = accept(invite(), "200");
    assert_eq!(joined, json!({ "id": id, "kind": "project", "role": "viewer", "public": false }));
    while bob.call("GET /v1/groups", None, "200")
        != json!({ "groups": [joined], "unavailable": [] })
    {}
    assert_eq!(
        bob.call(&format!("GET {group}"), None, "200")["members"].as_array().unwrap().len(),
        2
    );
    assert_eq!(ada.call(&format!("DELETE {group}/members/me"), None, "409")["code"], "last_admin");
    bob.call(&format!("PATCH {group}"), Some(json!({ "public": true })), "403");

    put("403");
    let user = text(&bob.call("GET /v1/me", None, "200")["user"]);
    ada.call(&format!("PUT {group}/members/{user}"), Some(json!({ "role": "admin" })), "204");
    put("200");
    bob.call(
        &format!("PUT /v1/data/app/project:{id}:hidden/1?as=document"),
        Some(json!({ "title": "a" })),
        "403",
    );
    assert!(run(&format!("group list --user {user}")).ok().contains(&id));
    assert!(
        run(&format!("policy check {} {issues}/1", bob.token.trim()))
            .ok()
            .contains("has the role admin")
    );
    run("backup init saved").ok();
    run("backup create saved --keyspace access").ok();

    // A busy machine can end a stream early, as `unavailable`.
    let mut streams = std::iter::repeat_with(|| {
        bob.send(&format!("GET /v1/data/{issues}/"), "text/event-stream", "").lines()
    });
    let stream = streams
        .find_map(|mut lines| {
            lines.any(|line| line.unwrap().contains("caught_up")).then_some(lines)
        })
        .unwrap();
    run(&format!("group remove {id} {user}")).ok();
    let end: String = stream.map(Result::unwrap).collect();
    assert!(end.contains("forbidden") || end.contains("unavailable"), "{end}");

    run(&format!("group purge {id} --yes")).fails("usage", 2);
    ada.call(&format!("DELETE {group}"), None, "204");
    run(&format!("put app/project:{id}0/other 1")).ok();
    assert_eq!(run(&format!("group purge {id} --yes")).ok(), "deleted 1 key\n");
    put("403");

    let restored = run("restore saved --keyspace access --into access --as-new");
    assert!(restored.err.contains("removed members return"), "{restored:?}");
    assert!(run(&format!("group show {id}")).ok().contains(&user), "{restored:?}");
}

const POLICY: &str = r#"
revoke_within = "1s"
issuer.main = { url = "https://id.example.com", audience = "test", create = { project = 1 } }
group.project = { viewer = ["read:app/project:{group}"], admin = ["write:app/project:{group}", "write:app/project:{group}:issues"] }
"#;
