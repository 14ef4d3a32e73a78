//! The JSON API: requests that are accepted, and errors that name the unsupported feature.

use std::net::SocketAddr;

use serde_json::{Value, json};
use shoal_server::testing::Cluster;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::caller::{Lone, config, serving};
use super::web::page::{Response, send_over};

/// A node with two keyspaces: in `kv` the last write wins, `app` keeps siblings.
struct Api(Lone);

impl Api {
    async fn start() -> Self {
        let api = Self(Lone::start().await);
        for (name, settings) in [
            ("kv", r#"{"conflict": "lww", "layout": "key"}"#),
            ("app", r#"{"conflict": "siblings", "layout": "key"}"#),
        ] {
            assert_eq!(
                api.send(&format!("PUT /v1/keyspaces/{name}"), &[], settings).await.status,
                201
            );
        }
        api
    }

    /// Sends a request; `line` is its method and path.
    async fn send(&self, line: &str, headers: &[(&str, &str)], body: impl AsRef<[u8]>) -> Response {
        send_to(self.0.address(), line, headers, body).await
    }

    /// Reads a key.
    async fn read(&self, place: &str) -> Value {
        document(&self.send(&format!("GET /v1/data/{place}"), &[], "").await)
    }
}

pub(super) async fn send_to(
    address: SocketAddr,
    line: &str,
    headers: &[(&str, &str)],
    body: impl AsRef<[u8]>,
) -> Response {
    let host = address.to_string();
    let headers = [&[("host", &*host)], headers].concat();
    send_over(TcpStream::connect(address).await.unwrap(), line, &headers, body.as_ref()).await
}

fn document(response: &Response) -> Value {
    serde_json::from_slice(&response.body).unwrap()
}

/// Returns the status of a response, and whether its error text contains `name`.
fn refusal(response: &Response, name: &str) -> (u16, bool) {
    (
        response.status,
        document(response)["detail"].as_str().is_some_and(|detail| detail.contains(name)),
    )
}

#[tokio::test]
async fn a_conditional_write_is_refused_and_changes_nothing() {
    let api = Api::start().await;
    assert_eq!(api.send("PUT /v1/data/kv/lock", &[], "1").await.status, 200);
    for (header, value) in [
        ("if-none-match", "*"),
        ("if-match", "\"another\""),
        ("if-modified-since", "Wed, 21 Oct 2026 07:28:00 GMT"),
        ("if-unmodified-since", "Wed, 21 Oct 2026 07:28:00 GMT"),
        ("if-range", "\"another\""),
        ("content-range", "bytes 0-0/7"),
    ] {
        let batch = r#"[{"at": "kv/lock", "delete": true}]"#;
        for (line, body) in [
            ("PUT /v1/data/kv/lock", "2"),
            ("POST /v1/data/kv/lock", r#"{"delete": true}"#),
            ("DELETE /v1/data/kv/lock", ""),
            ("POST /v1/batch", batch),
            ("DELETE /v1/keyspaces/kv", ""),
        ] {
            let refused = api.send(line, &[(header, value)], body).await;
            assert_eq!(refusal(&refused, header), (501, true), "{line} with {header}");
        }
    }
    assert_eq!(api.read("kv/lock").await["values"][0]["json"], 1);

    // Reads can ignore conditions that only save the transfer of an unchanged value.
    let read = async |header| api.send("GET /v1/data/kv/lock", &[(header, "*")], "").await.status;
    assert_eq!((read("if-none-match").await, read("if-match").await), (200, 501));
}

#[tokio::test]
async fn a_compressed_body_is_refused() {
    let api = Api::start().await;
    let zipped = api.send("PUT /v1/data/kv/a", &[("content-encoding", "gzip")], "1").await;
    assert_eq!(refusal(&zipped, "content-encoding"), (415, true));
    assert_eq!(
        api.send("PUT /v1/data/kv/a", &[("content-encoding", "identity")], "1").await.status,
        200
    );

    let mut stream = TcpStream::connect(api.0.address()).await.unwrap();
    let chunked =
        "PUT /v1/data/kv/a HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\ntransfer-encoding: ";
    stream
        .write_all(format!("{chunked}gzip, chunked\r\n\r\n1\r\n2\r\n0\r\n\r\n").as_bytes())
        .await
        .unwrap();
    assert!(heard(stream).await.starts_with("HTTP/1.1 501 "));
    let mut stream = TcpStream::connect(api.0.address()).await.unwrap();
    stream
        .write_all(format!("{chunked}chunked\r\n\r\n1\r\n2\r\n0\r\n\r\n").as_bytes())
        .await
        .unwrap();
    assert!(heard(stream).await.starts_with("HTTP/1.1 200 "));
    assert_eq!(api.read("kv/a").await["values"][0]["json"], 2);
}

async fn heard(mut stream: TcpStream) -> String {
    let mut response = Vec::new();
    stream.read_to_end(&mut response).await.unwrap();
    String::from_utf8(response).unwrap()
}

#[tokio::test]
async fn a_client_that_sends_its_whole_refused_upload_first_still_receives_the_response() {
    let api = Api::start().await;
    // The body exceeds the buffers of the operating system.
    let film = vec![b'x'; 24 << 20];
    for (line, status) in [
        ("PUT /v1/data/kv/film", 413),
        ("POST /v1/batch?nonsense=1", 413),
        ("PUT /v1/nowhere", 404),
        ("PUT /v1/data/kv/", 405),
        ("PUT /healthz", 405),
    ] {
        assert_eq!(api.send(line, &[], &film).await.status, status, "{line}");
    }
}

#[tokio::test]
async fn a_client_that_announces_a_body_above_the_limit_is_refused_before_it_sends_it() {
    let api = Api::start().await;
    let send = async |bytes: usize| {
        let mut stream = TcpStream::connect(api.0.address()).await.unwrap();
        let head = "PUT /v1/data/kv/film HTTP/1.1\r\nhost: localhost\r\nexpect: 100-continue\r\ncontent-length:";
        stream.write_all(format!("{head} {bytes}\r\n\r\n").as_bytes()).await.unwrap();
        let mut response = vec![0; 12];
        stream.read_exact(&mut response).await.unwrap();
        String::from_utf8(response).unwrap()
    };
    assert_eq!(
        (send(20_000).await, send(20 << 20).await),
        ("HTTP/1.1 100".to_owned(), "HTTP/1.1 413".to_owned())
    );
}

#[tokio::test]
async fn json_is_returned_as_json_with_any_spelling_of_its_media_type() {
    let api = Api::start().await;
    let pretty = "\u{feff}{\r\n  \"a\": 1\r\n}\r\n";
    for content_type in ["application/json", "application/json; charset=utf-8", "Application/JSON"]
    {
        let written =
            api.send("PUT /v1/data/kv/a", &[("content-type", content_type)], pretty).await;
        assert_eq!(written.status, 200, "{content_type}");
        assert_eq!(api.read("kv/a").await["values"], json!([{"json": {"a": 1}}]), "{content_type}");
    }
    assert_eq!(api.send("POST /v1/data/kv/b", &[], "{\"put\": {\n\"b\": 2\n}}").await.status, 200);
    assert_eq!(api.read("kv/b").await["values"], json!([{"json": {"b": 2}}]));

    let latin = [("content-type", "application/json; charset=iso-8859-1")];
    assert_eq!(
        refusal(&api.send("PUT /v1/data/kv/a", &latin, b"\"\xe9\"").await, "content-type"),
        (415, true)
    );
    assert_eq!(
        refusal(&api.send("PUT /v1/data/kv/a", &[], b"\"\xe9\"").await, "UTF-8"),
        (400, true)
    );
    assert_eq!(
        api.send("PUT /v1/data/kv/a", &[("content-type", "application/ld+json")], "{ }")
            .await
            .status,
        200
    );
    let kept = json!([{"base64": "eyB9", "content_type": "application/ld+json"}]);
    assert_eq!(api.read("kv/a").await["values"], kept);
}

#[tokio::test]
async fn only_a_single_value_that_is_not_json_is_read_as_bytes_and_never_with_its_own_type() {
    let api = Api::start().await;
    let read = async |key: &str, accept: &str| {
        api.send(&format!("GET /v1/data/app/{key}"), &[("accept", accept)], "").await
    };
    let bytes = "application/octet-stream";
    let page = [("content-type", "text/html"), ("shoal-context", "none")];
    api.send("PUT /v1/data/app/page", &page, b"<p>\xff").await;

    let raw = read("page", bytes).await;
    assert_eq!(raw.body, b"<p>\xff");
    assert_eq!(raw.header("content-type"), Some(bytes));
    assert_eq!(raw.header("x-content-type-options"), Some("nosniff"));
    assert!(raw.header("shoal-context").is_some());
    assert_eq!(document(&read("page", "text/html, */*;q=0.8").await)["type"], "register");

    api.send("PUT /v1/data/app/page", &page, "a sibling").await;
    assert_eq!(document(&read("page", bytes).await)["values"].as_array().unwrap().len(), 2);
    api.send("PUT /v1/data/app/json", &[("shoal-context", "none")], "1").await;
    assert_eq!(document(&read("json", bytes).await)["values"][0]["json"], 1);
    assert_eq!(read("absent", bytes).await.status, 404);
}

#[tokio::test]
async fn an_expiry_is_refused_if_no_register_is_written() {
    let api = Api::start().await;
    for (line, body) in [
        ("PUT /v1/data/kv/a?expires_in=0", "1"),
        ("POST /v1/data/kv/a?expires_in=60", r#"{"counter_add": 1}"#),
        ("POST /v1/data/kv/a?expires_in=60", r#"{"delete": true}"#),
        ("DELETE /v1/data/kv/a?expires_in=60", ""),
        ("POST /v1/batch?expires_in=0", "[]"),
    ] {
        assert_eq!(refusal(&api.send(line, &[], body).await, "expires_in"), (400, true), "{line}");
    }
    let settings = r#"{"conflict": "lww", "ttl": 0}"#;
    assert_eq!(
        refusal(&api.send("PUT /v1/keyspaces/short", &[], settings).await, "ttl"),
        (400, true)
    );

    let batch = r#"[{"at": "kv/a", "put": 1}, {"at": "kv/b", "path": ["f"], "put": 1}, {"at": "kv/c", "flag": true}]"#;
    let responses = document(&api.send("POST /v1/batch?expires_in=60", &[], batch).await);
    assert_eq!([0, 1, 2].map(|n| responses[n]["status"].as_u64().unwrap()), [200, 200, 400]);
    assert!(api.read("kv/a").await["values"][0]["expires_at"].is_u64());
}

#[tokio::test]
async fn writes_and_deletes_replace_only_values_in_the_clients_context() {
    let api = Api::start().await;
    let unsaid = async |key: &str| {
        let batch =
            format!(r#"[{{"at": "app/{key}", "put": 3}}, {{"at": "app/{key}", "delete": true}}]"#);
        let batch = document(&api.send("POST /v1/batch", &[], batch).await);
        let mut statuses =
            vec![batch[0]["status"].as_u64().unwrap(), batch[1]["status"].as_u64().unwrap()];
        for (method, body) in [
            ("PUT", "3"),
            ("DELETE", ""),
            ("POST", r#"{"put": 3}"#),
            ("POST", r#"{"delete": true}"#),
            ("POST", r#"{"put": 3, "path": ["field"]}"#),
            ("POST", r#"{"delete": true, "path": ["field"]}"#),
        ] {
            statuses.push(
                api.send(&format!("{method} /v1/data/app/{key}"), &[], body).await.status.into(),
            );
        }
        statuses
    };
    let none = [("shoal-context", "none")];
    assert_eq!(api.send("PUT /v1/data/app/a", &none, "1").await.status, 200);
    assert_eq!(api.send("PUT /v1/data/app/b", &none, "1").await.status, 200);
    // A write without a context replaces nothing; a register has no fields.
    assert_eq!(unsaid("b").await, [200, 428, 428, 428, 200, 428, 409, 428]);
    assert_eq!(api.send("POST /v1/data/app/a", &none, r#"{"put": 2}"#).await.status, 200);
    let batch = r#"[{"at": "app/a", "put": 3, "context": "none"}]"#;
    assert_eq!(document(&api.send("POST /v1/batch", &[], batch).await)[0]["status"], 200);
    let found = api.read("app/a").await;
    assert_eq!(found["values"].as_array().unwrap().len(), 3, "{found}");

    // A context that is too large for a header is sent in the body.
    let settled = json!({"put": 4, "context": found["context"]}).to_string();
    assert_eq!(api.send("POST /v1/data/app/a", &none, &settled).await.status, 400);
    assert_eq!(api.send("POST /v1/data/app/a", &[], &settled).await.status, 200);
    let found = api.read("app/a").await;
    assert_eq!(found["values"], json!([{"json": 4}]));
    let removed = json!({"delete": true, "context": found["context"]}).to_string();
    assert_eq!(api.send("POST /v1/data/app/a", &[], removed).await.status, 200);
    assert_eq!(api.read("app/a").await["code"], "not_found");
}

#[tokio::test]
async fn unsupported_parameters_and_headers_are_refused_by_name() {
    let api = Api::start().await;
    let settings = r#"{"conflict": "lww"}"#;
    assert_eq!(api.send("PUT /v1/keyspaces/lists", &[], settings).await.status, 201);

    for (line, name) in [
        ("DELETE /v1/keyspaces/kv?dry_run=true", "dry_run"),
        ("PUT /v1/keyspaces/new?ttl=60", "ttl"),
        ("GET /v1/status?pretty=true", "pretty"),
        ("GET /v1/explain/kv/a?r=1", "`r`"),
        ("POST /v1/sessions?ttl=60", "ttl"),
    ] {
        assert_eq!(refusal(&api.send(line, &[], settings).await, name), (400, true), "{line}");
    }
    for (line, header) in [
        ("GET /v1/data/kv/a", "shoal-session"),
        ("POST /v1/batch", "shoal-context"),
        ("DELETE /v1/keyspaces/kv", "shoal-context"),
        ("PUT /v1/data/kv/a", "shoal-contxt"),
    ] {
        assert_eq!(
            refusal(&api.send(line, &[(header, "none")], "1").await, header),
            (400, true),
            "{line}"
        );
    }

    let events = [("accept", "text/event-stream")];
    for parameter in ["prefix=a", "limit=1", "keys=true", "reverse=true", "cursor=", "r=1"] {
        let name = parameter.split('=').next().unwrap();
        let refused = api.send(&format!("GET /v1/data/lists/a/?{parameter}"), &events, "").await;
        assert_eq!(refusal(&refused, name), (400, true), "{parameter}");
    }
    assert_eq!(
        refusal(&api.send("GET /v1/data/lists/a/b", &events, "").await, "accept"),
        (406, true)
    );
}

#[tokio::test]
async fn the_items_of_a_batch_count_in_the_memory_for_clients_however_small_its_body_is() {
    let data = tempfile::tempdir().unwrap();
    let mut config = config(data.path(), "a");
    config.limits.node.client_bytes_max = 512 << 10;
    let server = serving(config).await;
    let address = server.facts().local_address;
    assert_eq!(
        send_to(address, "PUT /v1/keyspaces/kv", &[], r#"{"conflict": "lww", "layout": "key"}"#)
            .await
            .status,
        201
    );

    let batch = |count| json!(vec![json!({"at": "kv/a", "get": true}); count]).to_string();
    let few = send_to(address, "POST /v1/batch", &[], batch(3)).await;
    assert_eq!(document(&few)[2]["status"], 404);
    assert_eq!(
        document(&send_to(address, "POST /v1/batch", &[], batch(500)).await)["code"],
        "overloaded"
    );
}

#[tokio::test]
async fn a_listing_of_a_whole_keyspace_has_small_pages_if_its_client_has_little_capacity() {
    let data = tempfile::tempdir().unwrap();
    let mut config = config(data.path(), "a");
    config.limits.node.client_bytes_max = 512 << 10;
    let server = serving(config).await;
    let address = server.facts().local_address;
    assert_eq!(
        send_to(address, "PUT /v1/keyspaces/app", &[], r#"{"conflict": "lww"}"#).await.status,
        201
    );
    for collection in 0..40 {
        let line = format!("PUT /v1/data/app/{collection}/a");
        assert_eq!(
            send_to(address, &line, &[("content-type", "text/plain")], [b'x'; 40_000]).await.status,
            200
        );
    }

    for (path, member) in [("data/app/", "rows"), ("keyspaces/app/collections", "collections")] {
        let mut query = Some(String::new());
        let mut count = 0;
        while let Some(requested) = query {
            let page =
                document(&send_to(address, &format!("GET /v1/{path}{requested}"), &[], "").await);
            count += page[member].as_array().unwrap_or_else(|| panic!("{page}")).len();
            query = page["cursor"].as_str().map(|cursor| format!("?cursor={cursor}"));
        }
        assert_eq!(count, 40, "{path}");
    }
}

#[tokio::test]
async fn weak_and_sloppy_writes_need_no_quorum_for_their_read_with_or_without_a_number() {
    let mut cluster = Cluster::start_empty(3).await.unwrap();
    let address = cluster.address(0);
    let settings = r#"{"conflict": "lww", "layout": "key", "r": 3, "w": 2}"#;
    assert_eq!(send_to(address, "PUT /v1/keyspaces/app", &[], settings).await.status, 201);
    let granted = document(&send_to(address, "POST /v1/sessions", &[], "").await);
    let session = format!("{}:1", granted["session"].as_str().unwrap());
    cluster.kill(2).await;
    cluster.settled().await.unwrap();

    let all =
        [("content-type", "application/merge-patch+json"), ("shoal-session", session.as_str())];
    let cases = [
        ("w=1", &all[..1]),
        ("w=1", &all[..]),
        ("quorum=sloppy", &all[..1]),
        ("quorum=sloppy", &all[..]),
    ];
    for (key, (option, headers)) in cases.into_iter().enumerate() {
        let written =
            send_to(address, &format!("PATCH /v1/data/app/{key}?{option}"), headers, r#"{"n": 5}"#)
                .await;
        assert_eq!(written.status, 200, "{key}: {}", document(&written));
        assert_eq!(
            send_to(address, &format!("GET /v1/data/app/{key}?r=2"), &[], "").await.status,
            200
        );
    }
}

#[tokio::test]
async fn a_numbered_write_is_sloppy_if_its_keyspace_is() {
    let mut cluster = Cluster::start_empty(4).await.unwrap();
    let address = cluster.address(0);
    let settings =
        r#"{"conflict": "siblings", "layout": "key", "quorum": "sloppy", "r": 1, "w": 3}"#;
    assert_eq!(send_to(address, "PUT /v1/keyspaces/app", &[], settings).await.status, 201);
    let granted = document(&send_to(address, "POST /v1/sessions", &[], "").await);
    let session = format!("{}:1", granted["session"].as_str().unwrap());
    cluster.kill(3).await;
    cluster.settled().await.unwrap();

    // Find a key of the dead node.
    let add = r#"{"counter_add": 1}"#;
    for key in 0..1_000 {
        let line = format!("POST /v1/data/app/{key}");
        if document(&send_to(address, &line, &[], add).await)["fallbacks"] == 1 {
            let numbered = send_to(address, &line, &[("shoal-session", &session)], add).await;
            return assert_eq!(document(&numbered)["fallbacks"], 1);
        }
    }
    panic!("no write needed a fallback");
}

#[tokio::test]
async fn an_expiring_keyspace_takes_deletes_and_refuses_long_lives_and_numbered_writes() {
    let api = Api::start().await;
    let settings = r#"{"conflict": "lww", "layout": "key", "ttl_max": 60, "no_dictionary": true}"#;
    assert_eq!(api.send("PUT /v1/keyspaces/visits", &[], settings).await.status, 201);
    let json = ("content-type", "application/json");
    assert_eq!(api.send("PUT /v1/data/visits/a?expires_in=60", &[json], "1").await.status, 200);
    assert_eq!(api.send("DELETE /v1/data/visits/a", &[], "").await.status, 200);
    assert_eq!(api.send("GET /v1/data/visits/a", &[], "").await.status, 404);

    assert!(
        refusal(&api.send("PUT /v1/data/visits/a?expires_in=600", &[json], "1").await, "ttl_max").1
    );
    let granted = document(&api.send("POST /v1/sessions", &[], "").await);
    let session = format!("{}:1", granted["session"].as_str().unwrap());
    let numbered =
        api.send("PUT /v1/data/visits/a", &[json, ("shoal-session", &session)], "1").await;
    assert_eq!(refusal(&numbered, "numbered"), (400, true));
}

#[tokio::test]
async fn a_crowded_key_takes_numbered_writes_at_least_once_and_is_deleted_with_its_context_in_a_header()
 {
    let api = Api::start().await;
    let open = async || {
        document(&api.send("POST /v1/sessions", &[], "").await)["session"]
            .as_str()
            .unwrap()
            .to_owned()
    };
    let add = async |session: &str, number: u32| {
        let header = format!("{session}:{number}");
        let response = api
            .send("POST /v1/data/app/likes", &[("shoal-session", &header)], r#"{"counter_add": 1}"#)
            .await;
        assert_eq!(response.status, 200, "{}", document(&response));
        document(&response)["at_least_once"] == true
    };
    let first = open().await;
    assert!(!add(&first, 1).await);
    for _ in 1..200 {
        assert!(!add(&open().await, 1).await);
    }

    let late = open().await;
    assert!(add(&late, 1).await && add(&late, 2).await);
    assert!(!add(&first, 2).await && !add(&first, 2).await);
    let read = api.send("GET /v1/data/app/likes", &[], "").await;
    assert_eq!(document(&read)["value"], 203);

    let third = format!("{late}:3");
    let headers =
        [("shoal-context", read.header("shoal-context").unwrap()), ("shoal-session", &third)];
    assert_eq!(
        document(&api.send("DELETE /v1/data/app/likes", &headers, "").await)["at_least_once"],
        true
    );
    assert_eq!(api.send("GET /v1/data/app/likes", &[], "").await.status, 404);
}

#[tokio::test]
async fn a_repeated_numbered_write_keeps_the_content_outside_its_footprint() {
    let api = Api::start().await;
    let granted = document(&api.send("POST /v1/sessions", &[], "").await);
    for number in [1, 2, 3, 3, 1] {
        let session = format!("{}:{number}", granted["session"].as_str().unwrap());
        let addition = json!({ "set_add": number }).to_string();
        assert_eq!(
            api.send("POST /v1/data/kv/set", &[("shoal-session", &session)], addition).await.status,
            200
        );
    }
    assert_eq!(api.read("kv/set").await["value"]["json"], json!([1, 2, 3]));
}

#[tokio::test]
async fn a_keyspace_that_is_created_again_is_used_with_its_new_settings_at_once() {
    let api = Api::start().await;
    assert_eq!(api.send("PUT /v1/data/kv/a", &[], "1").await.status, 200);
    assert_eq!(api.send("DELETE /v1/keyspaces/kv", &[], "").await.status, 200);
    assert_eq!(api.read("kv/a").await["code"], "unknown_keyspace");
    assert_eq!(api.send("PUT /v1/keyspaces/kv", &[], r#"{"conflict": "lww"}"#).await.status, 201);
    assert_eq!(api.send("PUT /v1/data/kv/users/a", &[], "1").await.status, 200);
}

#[tokio::test]
async fn a_streamed_batch_has_a_line_for_each_item_and_no_limit_for_all() {
    let api = Api::start().await;
    let large = json!("x".repeat(900_000)).to_string();
    assert_eq!(api.send("PUT /v1/data/kv/large", &[], large).await.status, 200);
    let mut items = vec![
        json!({"at": "kv/absent", "get": true}),
        json!({"at": "kv/hits", "counter_add": 1}),
        json!({"at": "unknown/key", "get": true}),
    ];
    // A list ends with errors after 16 MiB.
    items.extend(vec![json!({"at": "kv/large", "get": true}); 20]);

    let accept = [("accept", "application/x-ndjson")];
    let response = api.send("POST /v1/batch", &accept, json!(items).to_string()).await;
    // The other lines are the lengths of the chunks.
    let text = String::from_utf8(response.body).unwrap();
    let lines = text.lines().filter(|line| line.starts_with('{'));
    let mut results: Vec<Value> = lines.map(|line| serde_json::from_str(line).unwrap()).collect();
    results.sort_by_key(|result| result["index"].as_u64());

    let statuses: Vec<_> =
        results.iter().map(|result| result["status"].as_u64().unwrap()).collect();
    assert_eq!(statuses, [&[404, 200, 404][..], &[200; 20]].concat());
    assert_eq!(results[22]["index"], 22);
    assert!(results[0]["context"].is_string(), "the next write of an absent key needs its context");
}

#[tokio::test]
async fn an_edit_of_a_document_keeps_the_additions_that_were_made_since_its_read() {
    let api = Api::start().await;
    let granted = document(&api.send("POST /v1/sessions", &[], "").await);
    let add_view = async |number: u32| {
        let session = format!("{}:{number}", granted["session"].as_str().unwrap());
        let patch = json!({"patch": [{"path": ["views"], "counter_add": 1}]}).to_string();
        let added = api.send("POST /v1/data/kv/page", &[("shoal-session", &session)], patch).await;
        assert_eq!(added.status, 200);
    };
    api.send("PUT /v1/data/kv/page?as=document", &[], r#"{"title": "Draft", "views": 0}"#).await;
    add_view(1).await;
    let mut seen = api.read("kv/page?as=document").await;
    add_view(2).await;

    seen["value"]["title"] = json!("Final");
    let context = [("shoal-context", seen["context"].as_str().unwrap())];
    let put =
        api.send("PUT /v1/data/kv/page?as=document", &context, seen["value"].to_string()).await;
    assert_eq!(put.status, 200, "{}", document(&put));
    assert_eq!(
        api.read("kv/page?as=document").await["value"],
        json!({"title": "Final", "views": 2})
    );
}

#[tokio::test]
async fn a_patch_with_the_lifetime_of_an_earlier_read_ends_with_the_prolonged_document() {
    let api = Api::start().await;
    let put = async |seconds: u32| {
        let line = format!("PUT /v1/data/kv/session?as=document&expires_in={seconds}");
        assert_eq!(api.send(&line, &[], r#"{"email": "old"}"#).await.status, 200);
        api.read("kv/session?as=document").await
    };
    let earlier = put(3_600).await;
    let prolonged = put(7_200).await;

    let patch = json!({
        "patch": {"email": "new", "theme": "dark"},
        "context": earlier["context"],
        "lifetime": earlier["lifetime"],
    });
    assert_eq!(api.send("POST /v1/data/kv/session", &[], patch.to_string()).await.status, 200);
    let read = api.read("kv/session?as=document").await;
    assert_eq!(read["value"], json!({"email": "new", "theme": "dark"}));
    assert_eq!(read["lifetime"], prolonged["lifetime"]);
    assert_ne!(read["lifetime"], earlier["lifetime"]);
}

#[tokio::test]
async fn the_removal_of_an_element_does_not_reach_the_next_document_of_its_key() {
    let api = Api::start().await;
    api.send("PUT /v1/keyspaces/docs", &[], r#"{"conflict": "delete_wins", "layout": "key"}"#)
        .await;
    let put =
        async || api.send("PUT /v1/data/docs/k?as=document", &[], r#"{"tags":["vip"]}"#).await;
    put().await;
    let ada = api.read("docs/k?as=document").await;
    let removal = json!({"path": ["tags"], "set_remove": "vip", "context": ada["context"]});

    api.send("DELETE /v1/data/docs/k?as=document", &[], "").await;
    assert_eq!(api.send("POST /v1/data/docs/k", &[], removal.to_string()).await.status, 404);
    put().await;
    assert_eq!(api.send("POST /v1/data/docs/k", &[], removal.to_string()).await.status, 404);
    assert_eq!(api.read("docs/k?as=document").await["value"], json!({"tags": ["vip"]}));
}

#[tokio::test]
async fn an_expiry_in_another_unit_is_refused() {
    let api = Api::start().await;
    for expires_at in [4_000_000_000_u64, 4_000_000_000_000_000] {
        let response =
            api.send(&format!("PUT /v1/data/kv/k?expires_at={expires_at}"), &[], "1").await;
        assert_eq!(refusal(&response, "milliseconds"), (400, true));
    }
}

#[tokio::test]
async fn a_streamed_batch_that_is_not_read_holds_up_no_other_client() {
    let api = Api::start().await;
    // Each of these documents takes the node's one slot for short work, and long enough to yield.
    let fields: serde_json::Map<_, _> =
        (0..100).map(|at| (format!("{at:020}"), json!(at))).collect();
    let put = api.send("PUT /v1/data/kv/page?as=document", &[], json!(fields).to_string()).await;
    assert_eq!(put.status, 200);
    let batch = json!(vec![json!({"at": "kv/page", "get": true}); 1_000]).to_string();

    let mut unread = TcpStream::connect(api.0.address()).await.unwrap();
    let head = format!(
        "POST /v1/batch HTTP/1.1\r\nhost: localhost\r\naccept: application/x-ndjson\r\ncontent-length: {}\r\n\r\n",
        batch.len()
    );
    unread.write_all([head, batch].concat().as_bytes()).await.unwrap();
    unread.read_exact(&mut [0]).await.unwrap();
    for _ in 0..100 {
        assert_eq!(api.read("kv/page?as=document").await["value"], json!(fields));
    }
}
