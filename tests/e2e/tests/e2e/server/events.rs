//! Watches over HTTP: a stream delivers, or says why it cannot.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use serde_json::{Value, json};
use shoal_server::config::limits::ServerLimits;
use shoal_server::testing::Cluster;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::net::TcpStream;

use super::api::send_to;

/// The lines of a response, from its status on.
struct EventLines(Lines<BufReader<TcpStream>>);

impl EventLines {
    /// Requests events as nginx does, with HTTP/1.0.
    async fn open(address: SocketAddr, path: &str) -> Self {
        let mut stream = TcpStream::connect(address).await.unwrap();
        let request = format!(
            "GET /v1/data/{path} HTTP/1.0\r\nHost: localhost\r\nAccept: text/event-stream\r\n\r\n"
        );
        stream.write_all(request.as_bytes()).await.unwrap();
        Self(BufReader::new(stream).lines())
    }

    /// Returns the rest of the next line that has this prefix.
    async fn after(&mut self, prefix: &str) -> String {
        loop {
            let line = self
                .0
                .next_line()
                .await
                .unwrap()
                .unwrap_or_else(|| panic!("no line begins with `{prefix}`"));
            if let Some(rest) = line.strip_prefix(prefix) {
                return rest.to_owned();
            }
        }
    }

    /// Returns the name and the data of the next event, and updates `position` as a client does.
    /// Also returns how many bytes that has taken.
    async fn next_event(&mut self, position: &mut String) -> (String, Value, usize) {
        let mut name = String::new();
        let mut data = Value::Null;
        let mut position_bytes = 0;
        loop {
            let line = self.0.next_line().await.unwrap().unwrap();
            match line.split_once(": ") {
                Some(("event", text)) => name = text.to_owned(),
                Some(("data", text)) => data = serde_json::from_str(text).unwrap(),
                Some(("id", text)) => {
                    *position = text.to_owned();
                    position_bytes = line.len();
                }
                Some(("position", edit)) => {
                    let (kept, added) = edit.split_once(' ').unwrap();
                    position.truncate(kept.parse().unwrap());
                    position.push_str(added);
                    position_bytes = line.len();
                }
                _ if line.is_empty() && !name.is_empty() => return (name, data, position_bytes),
                _ => {}
            }
        }
    }

    async fn ends_with_error(&mut self, code: &str) {
        self.after("event: error").await;
        assert_eq!(
            serde_json::from_str::<Value>(&self.after("data: ").await).unwrap()["code"],
            code
        );
        while let Some(line) = self.0.next_line().await.unwrap() {
            assert_eq!(line, "");
        }
    }
}

async fn create_keyspace(address: SocketAddr) {
    assert_eq!(
        send_to(address, "PUT /v1/keyspaces/app", &[], r#"{"conflict": "lww"}"#).await.status,
        201
    );
}

#[tokio::test]
async fn streams_of_one_collection_get_a_change_each_in_its_own_representation() {
    let cluster = Cluster::start_empty(1).await.unwrap();
    let address = cluster.address(0);
    create_keyspace(address).await;
    let mut records = EventLines::open(address, "app/c/").await;
    let mut documents = EventLines::open(address, "app/c/?as=document").await;
    for events in [&mut records, &mut documents] {
        events.after("event: caught_up").await;
    }

    send_to(address, "PUT /v1/data/app/c/k?as=document", &[], r#"{"a": 1}"#).await;
    let mut changes = Vec::new();
    for events in [&mut records, &mut documents] {
        events.after("event: changed").await;
        changes.push(serde_json::from_str::<Value>(&events.after("data: ").await).unwrap());
    }
    assert_eq!(changes[0]["type"], "map");
    assert_eq!(changes[1]["value"], json!({"a": 1}));
}

#[tokio::test]
async fn a_stream_reports_that_its_keyspace_is_gone_and_its_position_restarts_in_the_next_one() {
    let cluster = Cluster::start_empty(1).await.unwrap();
    let address = cluster.address(0);
    create_keyspace(address).await;
    for path in ["app/c/", "app/"] {
        let mut events = EventLines::open(address, path).await;
        events.after("event: caught_up").await;
        let position = events.after("id: ").await;
        send_to(address, "DELETE /v1/keyspaces/app", &[], "").await;
        events.ends_with_error("keyspace_gone").await;

        create_keyspace(address).await;
        send_to(address, "PUT /v1/data/app/c/new", &[], "1").await;
        let mut events = EventLines::open(address, &format!("{path}?position={position}")).await;
        assert_eq!(
            [events.after("event: ").await, events.after("event: ").await],
            ["restarted", "changed"]
        );
        EventLines::open(address, &format!("app/other/?position={position}"))
            .await
            .after("HTTP/1.0 400")
            .await;
    }
}

#[tokio::test]
async fn a_node_without_its_peers_ends_its_streams_and_is_not_ready() {
    let mut cluster = Cluster::start_empty(3).await.unwrap();
    let address = cluster.address(0);
    create_keyspace(address).await;
    let mut streams =
        [EventLines::open(address, "app/c/").await, EventLines::open(address, "app/").await];
    // A stream that still lists its content would end with `not_serving`.
    for events in &mut streams {
        events.after("event: caught_up").await;
    }
    for peer in [1, 2] {
        cluster.cut(0, peer).await;
    }
    for events in &mut streams {
        events.ends_with_error("unavailable").await;
    }
    while send_to(address, "GET /readyz", &[], "").await.status != 503 {}
    assert_eq!(send_to(address, "GET /readyz?exclude=peers", &[], "").await.status, 200);
}

#[tokio::test]
async fn a_new_stream_beyond_the_limit_is_refused_and_an_accepted_one_continues_unbuffered_and_never_silent()
 {
    let mut limits = ServerLimits::default();
    // This allows 2,000 watches.
    limits.node.client_bytes_max = 10_000 << 10;
    let cluster = Cluster::start_with(1, limits).await.unwrap();
    let address = cluster.address(0);
    create_keyspace(address).await;
    let mut streams = Vec::new();
    for index in 0..7 {
        let mut events = EventLines::open(address, "app/").await;
        let position = events.after("id: ").await;
        // The memory suffices for two listings at a time. The last stream must count while it still
        // lists.
        if index < 6 {
            events.after("event: caught_up").await;
        }
        streams.push((position, events));
    }
    let mut refused = EventLines::open(address, "app/").await;
    assert_eq!(refused.after("HTTP/1.0 ").await, "429 Too Many Requests");
    assert!(refused.after("{").await.contains("limit `watches`"));

    let mut events = EventLines::open(address, &format!("app/?position={}", streams[0].0)).await;
    for line in ["x-accel-buffering: no", "event: caught_up", ":"] {
        events.after(line).await;
    }
    assert!(send_to(address, "PUT /v1/data/app/c/k", &[], "1").await.status < 300);
    events.after("event: changed").await;
}

#[tokio::test]
async fn a_job_that_takes_a_few_events_in_each_run_gets_each_change_once() {
    const KEYS_COUNT: usize = 120;
    let cluster = Cluster::start_empty(1).await.unwrap();
    let address = cluster.address(0);
    create_keyspace(address).await;
    let write_all = async |value: u32| {
        let put = |key| json!({"at": format!("app/c/{key}"), "put": {"json": value}});
        let batch = json!((0..KEYS_COUNT).map(put).collect::<Vec<_>>()).to_string();
        assert_eq!(send_to(address, "POST /v1/batch", &[], batch).await.status, 200);
    };

    for path in ["app/c/", "app/"] {
        let mut position = String::new();
        // The first round reads the listing, and the second one a backlog of changes.
        for round in 0..2 {
            write_all(round).await;
            let mut keys = BTreeSet::new();
            let mut positions_bytes = 0;
            for _run in 0..KEYS_COUNT / 40 {
                let mut events =
                    EventLines::open(address, &format!("{path}?position={position}")).await;
                let goal = keys.len() + 40;
                while keys.len() < goal {
                    let (name, record, bytes) = events.next_event(&mut position).await;
                    if name == "changed" {
                        assert!(
                            keys.insert(record["key"].to_string()),
                            "{path}: {record} came twice"
                        );
                        positions_bytes += bytes;
                    }
                }
            }
            assert!(positions_bytes / KEYS_COUNT <= 100, "{path}: {positions_bytes} bytes");
        }
    }
}
