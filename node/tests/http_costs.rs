//! Counts the allocations of three nodes for requests over HTTP.
//!
//! Shape: the nodes also work in the background, more so on a slow machine. So the cheapest of
//! several rounds counts.
//! Invariant: this program has one test, because it counts the allocations of the whole process.
//! Its client makes none.
#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    clippy::unwrap_used,
    reason = "a test with real sockets"
)]

use std::alloc::System;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};

use serde_json::{Value, json};
use shoal_server::testing::Cluster;
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

struct Connection {
    stream: BufReader<TcpStream>,
    /// The line or body that was read last.
    text: String,
}

impl Connection {
    fn open(node: SocketAddr) -> Self {
        Self {
            stream: BufReader::new(TcpStream::connect(node).unwrap()),
            text: String::with_capacity(4 << 10),
        }
    }

    fn send(&mut self, request: &str) {
        self.stream.get_mut().write_all(request.as_bytes()).unwrap();
    }

    fn line(&mut self) -> &str {
        self.text.clear();
        self.stream.read_line(&mut self.text).unwrap();
        self.text.trim()
    }

    fn receive(&mut self) {
        let is_success = self.line().starts_with("HTTP/1.1 2");
        let mut length = 0;
        while let Some((name, value)) = self.line().split_once(": ") {
            length = if name == "content-length" { value.parse().unwrap() } else { length };
        }
        self.stream.by_ref().take(length).read_to_string(&mut self.text).unwrap();
        assert!(is_success, "{}", self.text);
    }
}

fn request(line: &str, headers: &str, body: &Value) -> String {
    let body = body.to_string();
    format!(
        "{line} HTTP/1.1\r\nhost: localhost\r\n{headers}content-length: {}\r\n\r\n{body}",
        body.len()
    )
}

fn call(node: SocketAddr, line: &str, body: &Value) -> Value {
    let mut connection = Connection::open(node);
    connection.send(&request(line, "", body));
    connection.receive();
    serde_json::from_str(&connection.text).unwrap()
}

/// Sends a request on all connections at once. Returns the allocations for each.
fn allocations(connections: &mut [Connection], request: &str) -> usize {
    let region = Region::new(ALLOCATOR);
    for connection in connections.iter_mut() {
        connection.send(request);
    }
    for connection in connections.iter_mut() {
        connection.receive();
    }
    let used = region.change();
    (used.allocations + used.reallocations) / connections.len()
}

#[tokio::test]
async fn a_get_takes_80_allocations_at_most_and_a_small_write_does_not_pay_for_a_large_set() {
    tracing_subscriber::fmt().with_writer(std::io::sink).init();
    let cluster = Cluster::start_empty(3).await.unwrap();
    let node = cluster.address(0);
    call(node, "PUT /v1/keyspaces/app", &json!({ "conflict": "lww" }));
    call(node, "PUT /v1/data/app/users/ada", &json!("x".repeat(254)));

    let get = "GET /v1/data/app/users/ada HTTP/1.1\r\nhost: localhost\r\naccept: */*\r\nauthorization: Bearer a\r\n\r\n";
    let mut connections = [node; 16].map(Connection::open);
    let mut counts = (0..200)
        .map(|_| allocations(&mut connections, get))
        .inspect(|count| println!("get: {count}"));
    assert!(counts.any(|count| count <= 80));

    let granted = call(node, "POST /v1/sessions", &json!({}));
    let allocations_of_an_add = |size: i32| {
        let elements = (0..size).map(|n| json!({ "at": format!("app/sets/{size}"), "set_add": n }));
        call(node, "POST /v1/batch", &elements.collect());
        let line = format!("POST /v1/data/app/sets/{size}");
        let add = |number| {
            let session =
                format!("shoal-session: {}:{number}\r\n", granted["session"].as_str().unwrap());
            allocations(
                &mut [Connection::open(node)],
                &request(&line, &session, &json!({ "set_add": size + number % 10 })),
            )
        };
        (1..=200).map(add).min().unwrap()
    };
    let small = allocations_of_an_add(100);
    let large = allocations_of_an_add(600);
    println!("numbered add: {small} and {large}");
    assert!(large <= 2 * small);
}
