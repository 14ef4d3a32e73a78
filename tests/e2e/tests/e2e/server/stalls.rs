//! HTTP clients that stop in the middle of a request or of a response.

use std::net::SocketAddr;
use std::time::Duration;

use serde_json::json;
use shoal_protocol::frame::FrameKind;
use shoal_server::RunningServer;
use shoal_server::auth::AccessConfig;
use shoal_server::config::ServerConfig;
use shoal_server::config::limits::{LinkLimits, ServerLimits};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::api::send_to;
use super::caller::{config, serving};
use super::https::{dial, own_authority};
use super::web::page::{Page, websocket};

/// Starts a node that trusts these proxies, with a large value at `app/c/k`.
async fn start(proxies: &[&str], stalled_ms_max: usize) -> (RunningServer, TempDir) {
    let data = tempfile::tempdir().unwrap();
    let link = LinkLimits { stalled_ms_max, ..LinkLimits::default() };
    let limits = ServerLimits { link, ..ServerLimits::default() };
    let trusted_proxies = proxies.iter().map(|network| network.parse().unwrap()).collect();
    let access = AccessConfig { trusted_proxies, ..AccessConfig::open() };
    let server = serving(ServerConfig { access, limits, ..config(data.path(), "a") }).await;

    let address = server.facts().local_address;
    let created = send_to(address, "PUT /v1/keyspaces/app", &[], r#"{"conflict": "lww"}"#).await;
    assert_eq!(created.status, 201);
    let value = json!("x".repeat(1_000_000)).to_string();
    assert_eq!(send_to(address, "PUT /v1/data/app/c/k", &[], value).await.status, 200);
    (server, data)
}

/// Sends a request over a connection whose buffer takes only a small part of the response.
async fn send(address: SocketAddr, request: &str) -> TcpStream {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(4_096).unwrap();
    let mut stream = socket.connect(address).await.unwrap();
    stream.write_all(request.as_bytes()).await.unwrap();
    stream
}

async fn until_reset(stream: &TcpStream) {
    timeout(WITHIN, stream.ready(Interest::ERROR)).await.unwrap().unwrap();
}

fn batch(accept: &str) -> String {
    let body = json!(vec![json!({"at": "app/c/k", "get": true}); 2]).to_string();
    let headers = format!("host: localhost\r\naccept: {accept}\r\ncontent-length: {}", body.len());
    format!("POST /v1/batch HTTP/1.1\r\n{headers}\r\n\r\n{body}")
}

#[tokio::test]
async fn a_client_or_proxy_that_reads_nothing_loses_its_connection() {
    let get = "GET /v1/data/app/c/k HTTP/1.1\r\nhost: localhost\r\n\r\n";
    let watch =
        "GET /v1/data/app/c/ HTTP/1.1\r\nhost: localhost\r\naccept: text/event-stream\r\n\r\n";
    let file = "GET /shoal/shoal-client.tgz HTTP/1.1\r\nhost: localhost\r\n\r\n";
    let requests = [get, watch, file, &batch("application/json"), &batch("application/x-ndjson")];

    for proxies in [&[][..], &["127.0.0.1/32"]] {
        let (server, _data) = start(proxies, 500).await;
        let address = server.facts().local_address;
        let mut unread = Vec::new();
        for request in requests {
            unread.push(send(address, request).await);
        }
        let mut secure = dial(address, "localhost", &own_authority()).await.unwrap();
        secure.write_all(get.repeat(10).as_bytes()).await.unwrap();
        unread.push(secure.into_inner().0);

        for stream in &unread {
            until_reset(stream).await;
        }
    }
}

#[tokio::test]
async fn a_client_that_stops_in_the_middle_of_a_body_loses_its_connection() {
    let (server, _data) = start(&[], 500).await;
    let address = server.facts().local_address;
    let put = "PUT /v1/data/app/c/other HTTP/1.1\r\nhost: localhost\r\n";
    let most = "1".repeat(90_000);
    let cases = [
        (format!("{put}content-length: 9\r\n\r\n1"), "stalled for 500 ms"),
        (format!("{put}content-length: 2000000\r\n\r\n1"), "stalled for 500 ms"),
        (format!("{put}content-length: 100000\r\n\r\n{most}"), "stalled for 500 ms"),
        (format!("{put}transfer-encoding: chunked\r\n\r\n1\r\n1\r\n"), "stalled for 500 ms"),
        // The rest of a refused body is read, too.
        (format!("{put}content-length: 20000000\r\n\r\n1"), "413"),
    ];

    let mut stopped = Vec::new();
    for (request, reason) in cases {
        stopped.push((send(address, &request).await, reason));
    }
    for (mut stream, reason) in stopped {
        let mut response = String::new();
        timeout(WITHIN, stream.read_to_string(&mut response)).await.unwrap().unwrap();
        assert!(response.contains(reason), "{response}");
    }
    assert_eq!(send_to(address, "GET /v1/data/app/c/other", &[], "").await.status, 404);
}

#[tokio::test]
async fn a_slow_client_keeps_its_connection_beyond_the_limit() {
    // Each direction has 100 pieces or more, and so takes at least twice the limit.
    const PIECE_BYTES: usize = 10_000;
    let (server, _data) = start(&[], 2_000).await;
    let address = server.facts().local_address;
    let new_pace = || {
        let mut pace = interval(Duration::from_millis(40));
        pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
        pace
    };
    let value = json!("x".repeat(1_000_000)).to_string();
    let headers = "host: localhost\r\nconnection: close\r\ncontent-type: application/json";

    let upload = async {
        let length = format!("content-length: {}", value.len());
        let put = format!("PUT /v1/data/app/c/other HTTP/1.1\r\n{headers}\r\n{length}\r\n\r\n");
        let mut stream = send(address, &put).await;
        let mut pace = new_pace();
        for piece in value.as_bytes().chunks(PIECE_BYTES) {
            pace.tick().await;
            stream.write_all(piece).await.unwrap();
        }
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        assert!(response.starts_with("HTTP/1.1 200"), "{response}");
    };
    let download = async {
        let get = format!("GET /v1/data/app/c/k HTTP/1.1\r\n{headers}\r\n\r\n");
        let mut stream = send(address, &get).await;
        let mut pace = new_pace();
        let mut response = String::new();
        while (&mut stream).take(PIECE_BYTES as u64).read_to_string(&mut response).await.unwrap()
            > 0
        {
            pace.tick().await;
        }
        assert!(response.contains(&value));
    };
    tokio::join!(upload, download);
}

#[tokio::test]
async fn a_page_that_stops_in_the_middle_of_a_large_request_loses_its_websocket() {
    let (server, _data) = start(&[], 500).await;
    let open = websocket(server.facts().local_address, None).await.unwrap();
    let mut page = Page::welcomed(open).await;
    page.send_all_but_the_last_byte(100_000).await;

    let goodbye = timeout(WITHIN, page.frame()).await.unwrap().unwrap();
    assert_eq!(goodbye.kind, FrameKind::Goodbye);
}

/// Much longer than the limit of these tests, but shorter than the life of a connection.
const WITHIN: Duration = Duration::from_secs(100);
