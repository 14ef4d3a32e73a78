//! Tests of the HTTP server on real sockets. Clients and server share one thread with a paused
//! clock, so the order of their work does not depend on the machine.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};

use socket2::{Domain, Socket, Type};
use tokio::task::{LocalSet, yield_now};
use tokio::time::advance;

use super::*;
use crate::auth::secret::ClusterSecrets;
use crate::config::Settings;
use crate::connection::event::LinkResources;
use crate::tls::provider;

const HEALTH: &str = "GET /healthz HTTP/1.1\r\n\r\n";
const UPGRADE: &str = "GET /shoal/ws HTTP/1.1\r\nHost: localhost\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
    Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n";
const CROWD_COUNT: usize = 100;

/// Starts a server without an event loop, and returns its address.
fn start(access: AccessConfig, connections_max: usize) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let address = listener.local_addr().unwrap();
    let config =
        Settings { data_dir: Some("d".into()), name: Some("a".into()), ..Settings::default() };
    let config = config.resolve().unwrap();
    let setup = HttpSetup {
        secure: Secure::new(&config, address, Arc::default()).unwrap(),
        access,
        files: Files::built_in(),
        measured: Registry::default(),
        connections_max,
        stall_max: config.limits.link.stall_max(),
        data_dir: config.data_dir.clone(),
    };
    let web = Web::new(
        &config,
        Arc::new(WebCertificates::new(ClusterSecrets::public(), provider())),
        Arc::default(),
    );
    let (resources, _) = LinkResources::new(&config.limits, web.signatures.clone());
    let (sender, _) = EventSender::new(0, resources);
    HttpServer::new(setup, web).serve(
        tokio::net::TcpListener::from_std(listener).unwrap(),
        sender,
        true,
    );
    address
}

/// Connects from the address 127.0.0.`last`, and waits for the response to `request`.
async fn connect(server: SocketAddr, last: u8, request: &str) -> Socket {
    let socket = connect_silently(server, last);
    send_request(&socket, request).await;
    socket
}

fn connect_silently(server: SocketAddr, last: u8) -> Socket {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    socket.bind(&SocketAddr::from((Ipv4Addr::new(127, 0, 0, last), 0)).into()).unwrap();
    socket.connect(&server.into()).unwrap();
    socket.set_nonblocking(true).unwrap();
    socket
}

/// Starts a server. Returns a client, and a crowd from another address that has sent `first`.
async fn client_and_crowd(first: &str) -> (Socket, Vec<Socket>) {
    let server = start(AccessConfig::open(), 2 * CROWD_COUNT);
    let mut crowd = Vec::new();
    for _ in 0..CROWD_COUNT {
        crowd.push(connect(server, 2, first).await);
    }
    (connect(server, 1, HEALTH).await, crowd)
}

async fn send_request(mut socket: &Socket, request: &str) {
    socket.write_all(request.as_bytes()).unwrap();
    while arrived(socket).is_empty() {
        yield_now().await;
    }
}

fn is_closed(mut socket: &Socket) -> bool {
    socket.read_to_end(&mut Vec::new()).is_ok()
}

fn arrived(mut socket: &Socket) -> Vec<u8> {
    let mut bytes = Vec::new();
    // The read ends with an error when nothing more has arrived.
    let _ = socket.read_to_end(&mut bytes);
    bytes
}

#[tokio::test(start_paused = true)]
async fn a_client_does_not_wait_for_each_connection_of_a_crowd_with_pipelined_requests() {
    let test = async {
        let (client, crowd) = client_and_crowd(HEALTH).await;
        for mut socket in crowd.iter() {
            socket.write_all(HEALTH.repeat(200).as_bytes()).unwrap();
        }
        send_request(&client, HEALTH).await;
        let responses = crowd
            .iter()
            .map(|socket| String::from_utf8(arrived(socket)).unwrap().matches("200 OK").count());
        let count: usize = responses.sum();
        assert!(count < 8 * CROWD_COUNT, "the crowd got {count} responses first");
    };
    LocalSet::new().run_until(test).await;
}

#[tokio::test(start_paused = true)]
async fn a_client_does_not_wait_for_the_empty_fragments_of_a_crowd_of_websockets() {
    let test = async {
        let (client, crowd) = client_and_crowd(UPGRADE).await;
        let first = [0x02, 0x80, 0, 0, 0, 0];
        let next = [0x00, 0x80, 0, 0, 0, 0];
        let ping = [0x89, 0x80, 0, 0, 0, 0];
        let frames = [&first[..], &next.repeat(8_000), &ping].concat();
        for mut socket in crowd.iter() {
            _ = socket.write(&frames).unwrap();
        }
        send_request(&client, HEALTH).await;
        let count = crowd.iter().filter(|socket| !arrived(socket).is_empty()).count();
        assert!(count < CROWD_COUNT / 2, "{count} sockets were read up to their ping first");
    };
    LocalSet::new().run_until(test).await;
}

#[tokio::test(start_paused = true)]
async fn a_crowd_with_one_forwarded_address_closes_only_its_own_connections_if_its_proxy_is_trusted()
 {
    let test = async |request: &str, proxy: u8| {
        let access = AccessConfig {
            trusted_proxies: vec!["127.0.0.2/32".parse().unwrap()],
            ..AccessConfig::open()
        };
        let server = start(access, 8);
        let from = |client: &str| {
            request.replacen("\r\n", &format!("\r\nX-Forwarded-For: {client}\r\n"), 1)
        };
        let oldest = connect(server, proxy, &from("192.0.2.1")).await;
        let mut crowd = Vec::new();
        for _ in 0..16 {
            crowd.push(connect(server, proxy, &from("192.0.2.2")).await);
        }
        while !is_closed(&crowd[4]) {
            yield_now().await;
        }
        is_closed(&oldest)
    };
    for request in [HEALTH, UPGRADE] {
        assert!(!LocalSet::new().run_until(test(request, 2)).await, "{request}");
        assert!(
            LocalSet::new().run_until(test(request, 3)).await,
            "the header of another sender counts: {request}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_trusted_proxy_keeps_an_idle_connection_for_a_minute() {
    let test = async {
        let access = AccessConfig {
            trusted_proxies: vec!["127.0.0.2/32".parse().unwrap()],
            ..AccessConfig::open()
        };
        let server = start(access, 8);
        let unused = connect_silently(server, 2);
        let proxy = connect(server, 2, HEALTH).await;
        let client = connect(server, 3, HEALTH).await;

        advance(Duration::from_secs(61)).await;
        while !is_closed(&client) {
            yield_now().await;
        }
        for socket in [&unused, &proxy] {
            assert!(!is_closed(socket));
            send_request(socket, HEALTH).await;
        }
    };
    LocalSet::new().run_until(test).await;
}

#[cfg(target_os = "linux")]
#[test]
fn the_kernel_keeps_little_for_a_client_that_does_not_read() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let client = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    client.set_recv_buffer_size(4 << 10).unwrap();
    client.connect(&listener.local_addr().unwrap().into()).unwrap();
    let (mut server, _) = listener.accept().unwrap();
    server.set_nonblocking(true).unwrap();
    set_options(&SockRef::from(&server));

    let bytes: usize = std::iter::from_fn(|| server.write(&[0; 4 << 10]).ok()).sum();
    assert!(bytes <= 4 * UNSENT_BYTES_MAX as usize, "{bytes} bytes");
}
