//! Tests of a node as a service: what it reports to its supervisor, and how it stops.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::fd::OwnedFd;
use std::os::unix::net::{UnixDatagram, UnixStream};
use std::process::{Child, Stdio};

use serde_json::Value;

use super::program::{Place, Ports, signal};

/// A single node that reports its state to a supervisor.
struct Supervised {
    address: String,
    supervisor: UnixDatagram,
    /// The node's process. It stops when its standard input is closed.
    node: Child,
    _place: Place,
}

impl Supervised {
    fn start() -> Self {
        Self::start_with_log(Stdio::piped())
    }

    fn start_with_log(log: Stdio) -> Self {
        Self::start_with(log, &[])
    }

    fn start_with(log: Stdio, flags: &[&str]) -> Self {
        let place = Place::new();
        let ports = Ports::reserve();
        let address = format!("127.0.0.1:{}", ports.base);
        let path = place.path("supervisor");
        let supervisor = UnixDatagram::bind(&path).unwrap();
        let mut command =
            place.command(&["server", "--until-stdin-closes", "--found-alone", "--expect", "1"]);
        command
            .args([
                "--log-format",
                "json",
                "--name",
                "n1",
                "--data-dir",
                "n1",
                "--listen",
                &address,
            ])
            .args(flags)
            .env("NOTIFY_SOCKET", &path);
        let node = command.stdin(Stdio::piped()).stderr(log).spawn().unwrap();
        let service = Self { address, supervisor, node, _place: place };
        assert_eq!(service.hears(), "READY=1");
        service
    }

    fn hears(&self) -> String {
        let mut bytes = [0; 64];
        let count = self.supervisor.recv(&mut bytes).unwrap();
        String::from_utf8_lossy(&bytes[..count]).trim_end().to_owned()
    }

    /// Sends a request. The node closes the connection after its response.
    fn request(&self, first_line: &str, headers: &str, body: &str) -> TcpStream {
        let mut stream = TcpStream::connect(&self.address).unwrap();
        let length = body.len();
        let head =
            format!("{first_line} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n{headers}");
        write!(stream, "{head}Content-Length: {length}\r\n\r\n{body}").unwrap();
        stream
    }

    fn is_told(&self, first_line: &str, headers: &str, body: &str) -> String {
        let mut response = String::new();
        self.request(first_line, headers, body).read_to_string(&mut response).unwrap();
        response
    }

    fn create_keyspace(&self) -> String {
        let headers = "Content-Type: application/json\r\nX-Request-Id: release-7\r\n";
        let response = self.is_told("PUT /v1/keyspaces/app", headers, r#"{"conflict":"siblings"}"#);
        assert!(response.starts_with("HTTP/1.1 201"), "{response}");
        response
    }
}

#[test]
fn a_node_reports_to_its_supervisor_and_logs_the_request_ids_of_its_clients() {
    let service = Supervised::start();
    assert!(service.create_keyspace().contains("\r\nx-request-id: release-7\r\n"));
    signal("-TERM", service.node.id());
    assert_eq!(service.hears(), "STOPPING=1");
    let ended = service.node.wait_with_output().unwrap();
    let log = String::from_utf8(ended.stderr).unwrap();
    let lines: Vec<Value> = log.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let told = lines.iter().find(|line| line["target"] == "audit").unwrap();
    assert!(ended.status.success());
    assert_eq!(
        (&told["request"], &told["message"]),
        (&"release-7".into(), &"create keyspace app".into())
    );
}

#[test]
fn a_node_serves_although_its_log_cannot_be_written() {
    let mut service = Supervised::start();
    drop(service.node.stderr.take());
    service.create_keyspace();
    signal("-TERM", service.node.id());
    // `wait` closes the node's input. If that came first, the signal would count as a second order
    // to stop.
    assert_eq!(service.hears(), "STOPPING=1");
    assert!(service.node.wait().unwrap().success());
}

#[test]
fn a_node_starts_serves_and_stops_although_its_log_is_not_read() {
    let (mut log, _reader) = UnixStream::pair().unwrap();
    log.set_nonblocking(true).unwrap();
    while log.write(&[0; 1024]).is_ok() {}
    log.set_nonblocking(false).unwrap();

    let mut service = Supervised::start_with_log(OwnedFd::from(log).into());
    service.create_keyspace();
    assert!(service.is_told("GET /metrics", "", "").contains("shoal_log_dropped_lines_total"));
    assert!(service.node.wait().unwrap().success());
}

#[test]
fn a_stopping_node_is_not_ready_and_ends_at_once_after_a_second_signal() {
    let mut service = Supervised::start();
    service.create_keyspace();
    // A client waits for changes, so the node does not end by itself yet.
    let mut watching =
        service.request("GET /v1/data/app/list/", "Accept: text/event-stream\r\n", "");
    let mut seen = String::new();
    while !seen.contains("caught_up") {
        let mut bytes = [0; 1024];
        let count = watching.read(&mut bytes).unwrap();
        assert!(count > 0, "{seen}");
        seen += std::str::from_utf8(&bytes[..count]).unwrap();
    }
    assert!(service.is_told("GET /readyz", "", "").starts_with("HTTP/1.1 200"));
    signal("-TERM", service.node.id());
    assert_eq!(service.hears(), "STOPPING=1");
    // The supervisor is told before the node's thread is.
    let mut responses = std::iter::repeat_with(|| service.is_told("GET /readyz", "", ""));
    let response = responses.find(|response| !response.starts_with("HTTP/1.1 200")).unwrap();
    assert!(
        response.starts_with("HTTP/1.1 503") && response.ends_with("the node is stopping\n"),
        "{response}"
    );
    signal("-TERM", service.node.id());
    assert_eq!(service.node.wait().unwrap().code(), Some(1));
}

#[test]
fn during_its_shutdown_delay_a_node_is_not_ready_but_serves_and_closes_connections() {
    let mut service = Supervised::start_with(Stdio::null(), &["--shutdown-delay-ms", "3600000"]);
    signal("-TERM", service.node.id());
    while service.is_told("GET /readyz?exclude=peers", "", "").starts_with("HTTP/1.1 200") {}
    service.create_keyspace();

    let mut kept = TcpStream::connect(&service.address).unwrap();
    let mut response = String::new();
    kept.write_all(b"GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
    kept.read_to_string(&mut response).unwrap();
    service.node.kill().unwrap();
    service.node.wait().unwrap();
    assert!(response.contains("\r\nconnection: close\r\n"), "{response}");
}
