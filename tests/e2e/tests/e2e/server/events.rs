//! Watches over HTTP: a stream delivers, or says why it cannot.

use std::net::SocketAddr;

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

    async fn ends_with_error(&mut self, code: &str) {
        self.after("event: error").await;
        assert_eq!(
            serde_json::from_str::<serde_json::Value>(&self.after("data: ").await).unwrap()["code"],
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
async fn a_stream_reports_that_its_keyspace_is_gone_and_its_position_restarts_in_the_next_one() {
    let cluster = Cluster::start(1).await.unwrap();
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
    let mut cluster = Cluster::start(3).await.unwrap();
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
