//! Traces, as a collector receives them.

use std::collections::BTreeSet;

use serde_json::Value as Json;
use shoal_client::{Client, KeyspaceLayout, KeyspaceSpec};
use shoal_server::Server;
use shoal_server::config::ServerConfig;
use shoal_server::config::traces::TraceConfig;
use shoal_sim::cluster::stage::USUAL;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufStream};
use tokio::net::TcpListener;

use super::caller::config;
use super::web::page::fetch;

/// A collector for OTLP over HTTP in JSON.
struct Collector {
    listener: TcpListener,
    spans: Vec<Json>,
}

impl Collector {
    async fn start() -> Self {
        Self { listener: TcpListener::bind("127.0.0.1:0").await.unwrap(), spans: Vec::new() }
    }

    fn config(&self) -> TraceConfig {
        let url = format!("http://{}", self.listener.local_addr().unwrap());
        TraceConfig { collector: Some(url.parse().unwrap()), one_in: 1 }
    }

    /// Receives one message and stores its spans together with the node's name.
    async fn receive(&mut self) {
        let mut stream = BufStream::new(self.listener.accept().await.unwrap().0);
        let mut head = String::new();
        let mut length = 0;
        while stream.read_line(&mut head).await.unwrap() > 2 {
            let line = head.lines().last().unwrap().to_lowercase();
            length = line
                .strip_prefix("content-length: ")
                .map_or(length, |length| length.parse().unwrap());
        }
        assert!(
            head.starts_with("POST /v1/traces HTTP/1.1\r\n") && head.contains("application/json"),
            "{head}"
        );
        let mut body = vec![0; length];
        stream.read_exact(&mut body).await.unwrap();
        stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n{}").await.unwrap();
        stream.flush().await.unwrap();

        let message: Json = serde_json::from_slice(&body).unwrap();
        let resource = &message["resourceSpans"][0];
        let node = attribute(&resource["resource"], "service.instance.id");
        for span in resource["scopeSpans"][0]["spans"].as_array().unwrap() {
            let mut span = span.clone();
            span["node"] = node.clone().into();
            self.spans.push(span);
        }
    }

    /// Returns the spans of one trace.
    fn of(&self, trace: &str) -> Vec<&Json> {
        self.spans.iter().filter(|span| span["traceId"] == trace).collect()
    }
}

fn attribute(of: &Json, key: &str) -> String {
    let found =
        of["attributes"].as_array().unwrap().iter().find(|attribute| attribute["key"] == key);
    found.unwrap()["value"]["stringValue"].as_str().unwrap().to_owned()
}

/// Whether `trace` contains a request with this name and the responses of at least `replicas_count`
/// nodes. The coordinator may have asked an additional replica because one was slow.
fn is_whole(trace: &[&Json], name: &str, replicas_count: usize) -> bool {
    let Some(request) = trace.iter().find(|span| span["name"] == name) else { return false };
    let requests: Vec<_> =
        trace.iter().filter(|span| span["parentSpanId"] == request["spanId"]).collect();
    let nodes: BTreeSet<_> = requests.iter().map(|span| attribute(span, "shoal.node")).collect();
    let responded = requests.iter().filter(|request| {
        let is_response = |span: &&&Json| {
            span["parentSpanId"] == request["spanId"] && span["node"] != request["node"]
        };
        // The coordinator asks its own replica without a message.
        request["kind"] == 1 || trace.iter().any(|span| is_response(&span))
    });
    nodes.len() >= replicas_count && responded.count() >= replicas_count
}

#[tokio::test]
async fn a_request_and_all_its_replica_requests_share_one_trace() {
    let mut collector = Collector::start().await;
    let data: Vec<_> = (0..3).map(|_| tempfile::tempdir().unwrap()).collect();
    let mut servers = Vec::new();
    for (index, data) in data.iter().enumerate() {
        let seeds = servers
            .first()
            .map(|first: &shoal_server::RunningServer| first.facts().local_address.to_string());
        servers.push(
            Server::start(ServerConfig {
                expect: 3,
                found_alone: false,
                from_snapshot: false,
                seeds: seeds.into_iter().collect(),
                traces: collector.config(),
                ..config(data.path(), &format!("node{index}"))
            })
            .await
            .unwrap(),
        );
    }
    for server in &servers {
        assert!(server.serves().await);
    }
    let facts = servers[0].facts();
    let client = Client::connect(&format!("shoal://{}/?ca={}", facts.local_address, facts.ca_pin))
        .await
        .unwrap();
    let spec = KeyspaceSpec { layout: KeyspaceLayout::Collection, ..USUAL };
    client.create_keyspace("app", spec).await.unwrap();
    let people = client.keyspace("app").await.unwrap().collection("people").unwrap();
    people.counter("visits").unwrap().add(1).await.unwrap();

    let send = async |trace: &str, flags: &str| {
        let parent = format!("00-{trace}-00f067aa0ba902b7-{flags}");
        fetch(facts.local_address, "/v1/data/app/people/visits", &[("traceparent", &parent)]).await
    };
    let unrecorded = "1".repeat(32);
    let recorded = "2".repeat(32);
    assert_eq!(send(&unrecorded, "00").await.status, 200);
    assert_eq!(send(&recorded, "01").await.status, 200);

    // A read asks as many replicas as it needs, a write asks all.
    while !is_whole(&collector.of(&recorded), "get", 2) {
        collector.receive().await;
    }
    let request = collector.of(&recorded).into_iter().find(|span| span["name"] == "get").unwrap();
    assert_eq!(request["parentSpanId"], "00f067aa0ba902b7");
    assert!(collector.of(&unrecorded).is_empty());
    // A native client sends the same text in a frame.
    let native = "3".repeat(32);
    let parent = format!("00-{native}-00f067aa0ba902b7-01");
    let url = format!("shoal://{}/?ca={}", facts.local_address, facts.ca_pin);
    let traced = Client::builder().traceparent(move || Some(parent.clone())).connect(&url).await;
    let app = traced.unwrap().keyspace("app").await.unwrap();
    app.collection("people").unwrap().counter("visits").unwrap().read().await.unwrap();
    let continues = |span: &serde_json::Value| {
        span["name"] == "get" && span["parentSpanId"] == "00f067aa0ba902b7"
    };
    while !collector.of(&native).iter().any(|span| continues(span)) {
        collector.receive().await;
    }

    let written = |collector: &Collector| {
        let writes = collector.spans.iter().filter(|span| span["name"] == "write");
        writes
            .filter_map(|span| span["traceId"].as_str())
            .any(|trace| is_whole(&collector.of(trace), "write", 3))
    };
    while !written(&collector) {
        collector.receive().await;
    }
}
