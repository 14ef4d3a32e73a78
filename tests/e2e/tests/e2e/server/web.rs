//! Access for browsers: the files that a page loads, and the same service as for native clients.

mod anonymous;
pub(super) mod page;

use futures_util::FutureExt;
use quinn::ConnectionError;
use rustls_pki_types::CertificateDer;
use sha2::{Digest, Sha256};
use shoal_protocol::client::{ClientRequest, ClientResponse, DataRequest, Get, Operate};
use shoal_protocol::error::RequestError;
use shoal_protocol::frame::{CLIENT_FRAME_BYTES_MAX, FrameKind};
use shoal_protocol::object::{Object, Operation, Value};
use shoal_server::config::{ConfigError, ServerConfig, WebConfig};
use shoal_server::{Server, StartError};
use tokio::io::AsyncWriteExt;

use super::caller::{Lone, config, serving};
use super::meeting::free_address;
use page::{Page, Session, fetch, http3, place, websocket, webtransport};

/// Creates a keyspace, writes a register and reads it back.
async fn puts_and_gets(page: &mut Page) {
    let place = place(page).await;
    let operation = Operation::Put { value: Value::json("\"Ada\"") };
    let put = Operate {
        place: place.clone(),
        operation,
        context: None,
        w: None,
        quorum: None,
        level: None,
        is_lifetime_new: false,
    };
    assert!(matches!(
        page.send_request(ClientRequest::Data(DataRequest::Operate(put))).await,
        Ok(ClientResponse::Written(_))
    ));
    let get = Get { place, r: None, min_ctx: None, level: None };
    let Ok(ClientResponse::Got(got)) =
        page.send_request(ClientRequest::Data(DataRequest::Get(get))).await
    else {
        panic!("not read")
    };
    assert_ne!(Object::decode(&got.object).unwrap(), Object::default());
}

#[tokio::test]
async fn a_page_puts_and_gets_over_a_websocket() {
    let node = Lone::start().await;
    let mut page = Page::welcomed(websocket(node.address(), None).await.unwrap()).await;
    puts_and_gets(&mut page).await;
}

#[tokio::test]
async fn a_page_puts_and_gets_over_webtransport() {
    let node = Lone::start().await;
    let origin = format!("http://{}", node.address());
    let mut page =
        Page::welcomed(webtransport(node.address(), "/shoal/wt", &origin).await.unwrap()).await;
    puts_and_gets(&mut page).await;
}

#[tokio::test]
async fn a_closed_webtransport_session_ends_the_connection() {
    let node = Lone::start().await;
    let origin = format!("http://{}", node.address());
    let page =
        Page::welcomed(webtransport(node.address(), "/shoal/wt", &origin).await.unwrap()).await;
    let (_endpoint, connection, _settings, (mut request, _response)) =
        *page.beside.downcast::<Session>().unwrap();
    request.finish().unwrap();
    assert!(matches!(connection.closed().await, ConnectionError::ApplicationClosed(_)));
}

/// Browsers close a connection on which these streams are offered only later.
#[tokio::test]
async fn streams_for_http3_are_available_after_the_handshake() {
    let node = Lone::start().await;
    let (_endpoint, connection) = http3(node.address()).await;
    for stream in 1..=3 {
        assert!(connection.open_uni().now_or_never().is_some(), "stream {stream}");
    }
}

#[tokio::test]
async fn webtransport_is_refused_at_other_paths_and_to_other_origins() {
    let node = Lone::start().await;
    let own = format!("http://{}", node.address());
    assert_eq!(webtransport(node.address(), "/", &own).await.err(), Some(404));
    assert_eq!(
        webtransport(node.address(), "/shoal/wt", "https://evil.example").await.err(),
        Some(403)
    );
    node.goes_on().await;
}

#[tokio::test]
async fn the_hash_of_the_certificate_is_published_and_survives_a_restart() {
    let data = tempfile::tempdir().unwrap();
    let published = async |address| {
        let document: serde_json::Value =
            serde_json::from_slice(&fetch(address, "/shoal.json", &[]).await.body).unwrap();
        document["certificate_hashes"].as_array().unwrap().clone()
    };
    let mut before = None;
    for _ in 0..2 {
        let server = serving(config(data.path(), "a")).await;
        let address = server.facts().local_address;
        let (endpoint, connection) = http3(address).await;
        let shown =
            connection.peer_identity().unwrap().downcast::<Vec<CertificateDer<'static>>>().unwrap();
        let hash =
            Sha256::digest(&shown[0]).iter().map(|byte| format!("{byte:02x}")).collect::<String>();
        let hashes = before.get_or_insert(published(address).await);
        assert!(hashes.contains(&hash.into()), "{hashes:?}");
        endpoint.close(0_u32.into(), b"");
        server.shutdown().await.unwrap();
    }
}

#[tokio::test]
async fn frames_can_be_split_and_joined_across_websocket_messages() {
    let node = Lone::start().await;
    let mut page = Page::welcomed(websocket(node.address(), None).await.unwrap()).await;
    let frames: Vec<u8> =
        (1..=50).flat_map(|request| page::status_frame(request).to_vec()).collect();
    page.stream.write_all(&frames).await.unwrap();
    for request in 51..=52 {
        for byte in page::status_frame(request).iter() {
            page.stream.write_all(&[*byte]).await.unwrap();
            page.stream.flush().await.unwrap();
        }
    }
    let mut responded: Vec<u64> = Vec::new();
    for _ in 1..=52 {
        responded.push(page.frame().await.unwrap().request.0);
    }
    responded.sort_unstable();
    assert!(responded.into_iter().eq(1..=52));
}

#[tokio::test]
async fn a_websocket_message_of_more_than_64_kib_is_not_read() {
    let node = Lone::start().await;
    let has_response = async |bytes_count| {
        let response = page::say_in_one_message(node.address(), bytes_count).await;
        response.is_some_and(|message| message.is_binary())
    };
    assert!(has_response(page::MESSAGE_BYTES_MAX / 2).await);
    assert!(!has_response(page::MESSAGE_BYTES_MAX + 1).await);
}

#[tokio::test]
async fn only_pages_of_the_node_and_of_listed_origins_are_allowed() {
    let data = tempfile::tempdir().unwrap();
    let web = WebConfig { origins: vec!["https://app.example".to_owned()], ..WebConfig::default() };
    let server = serving(ServerConfig { web, ..config(data.path(), "a") }).await;
    let address = server.facts().local_address;

    for (origin, status) in [
        ("https://app.example", 200),
        (&*format!("http://{address}"), 200),
        ("https://evil.example", 403),
    ] {
        let is_allowed = status == 200;
        assert_eq!(websocket(address, Some(origin)).await.is_ok(), is_allowed, "{origin}");
        let response = fetch(address, "/shoal.json", &[("origin", origin)]).await;
        assert_eq!(response.status, status, "{origin}");
        assert_eq!(response.header("access-control-allow-origin"), Some(origin));
        for (path, is_readable) in [
            ("/v1/keyspaces", is_allowed),
            ("/shoal/app.js", is_allowed),
            ("/shoal/index.js", true),
        ] {
            let response = fetch(address, path, &[("origin", origin)]).await;
            assert_eq!(
                response.header("access-control-allow-origin"),
                is_readable.then_some(origin),
                "{path}"
            );
        }
    }

    // A page that was loaded from this node under a foreign name sends no origin.
    let telling = ["/v1/keyspaces", "/v1/openapi.json", "/metrics", "/shoal.json", "/console/"];
    for (host, is_known) in [
        ("app.example", true),
        (&*address.to_string(), true),
        ("evil.example:7400", false),
        ("é.example", false),
    ] {
        for path in telling {
            let status = if is_known { 200 } else { 403 };
            assert_eq!(
                fetch(address, path, &[("host", host)]).await.status,
                status,
                "{path} at {host}"
            );
        }
        for path in ["/healthz", "/readyz"] {
            assert_eq!(
                fetch(address, path, &[("host", host)]).await.status,
                200,
                "{path} at {host}"
            );
        }
    }
}

#[tokio::test]
async fn malformed_and_oversized_frames_close_only_their_own_connection() {
    let node = Lone::start().await;
    let mut bystander = Page::welcomed(websocket(node.address(), None).await.unwrap()).await;
    for bytes in [
        (CLIENT_FRAME_BYTES_MAX + 1).to_be_bytes().to_vec(),
        vec![0, 0, 0, 9, 200, 0, 0, 0, 0, 0, 0, 0, 0],
    ] {
        let mut page = Page::welcomed(websocket(node.address(), None).await.unwrap()).await;
        page.stream.write_all(&bytes).await.unwrap();
        let goodbye: RequestError = page.hear(FrameKind::Goodbye).await;
        assert!(
            matches!(goodbye, RequestError::Limit { .. } | RequestError::BadRequest { .. }),
            "{goodbye:?}"
        );
        assert!(page.frame().await.is_none(), "data after a goodbye");
    }
    bystander.status().await;
}

#[tokio::test]
async fn a_stopping_node_sends_pages_a_goodbye() {
    let node = Lone::start().await;
    let mut page = Page::welcomed(websocket(node.address(), None).await.unwrap()).await;
    let Lone { server, .. } = node;
    let (goodbye, stopped) =
        tokio::join!(page.hear::<RequestError>(FrameKind::Goodbye), server.shutdown());
    assert!(matches!(goodbye, RequestError::NotServing { .. }));
    stopped.unwrap();
}

#[tokio::test]
async fn a_page_finds_the_nodes_and_the_clients_files() {
    let data = tempfile::tempdir().unwrap();
    let files = tempfile::tempdir().unwrap();
    std::fs::write(files.path().join("index.js"), "export const connect = 1;").unwrap();
    std::fs::write(files.path().join("shoal_bg.wasm"), "\0asm").unwrap();
    let origins = ["http://tunnel.example:1", "https://db.example"].map(str::to_owned).to_vec();
    let web = WebConfig { dir: Some(files.path().to_owned()), origins, ..WebConfig::default() };
    let server = serving(ServerConfig { web, ..config(data.path(), "a") }).await;
    let address = server.facts().local_address;

    // The request used another name than the node's own, so the page can reach the node by that
    // name.
    let found = fetch(address, "/shoal.json", &[("host", "tunnel.example:1")]).await;
    assert_eq!(found.header("content-type"), Some("application/json"));
    let found: serde_json::Value = serde_json::from_slice(&found.body).unwrap();
    let urls = |kind: &str| found["nodes"][0][kind].as_array().unwrap().clone();
    assert_eq!(
        urls("websocket"),
        ["ws://tunnel.example:1/shoal/ws".to_owned(), format!("ws://{address}/shoal/ws")]
    );
    let proxied =
        fetch(address, "/shoal.json", &[("host", "db.example"), ("x-forwarded-proto", "https")])
            .await;
    let proxied: serde_json::Value = serde_json::from_slice(&proxied.body).unwrap();
    assert_eq!(proxied["nodes"][0]["websocket"], serde_json::json!(["wss://db.example/shoal/ws"]));
    assert_eq!(proxied["nodes"][0]["webtransport"], serde_json::json!([]));

    let module = fetch(address, "/shoal/index.js", &[]).await;
    assert_eq!((module.status, &module.body[..]), (200, &b"export const connect = 1;"[..]));
    assert_eq!(module.header("content-type"), Some("text/javascript; charset=utf-8"));
    assert_eq!(
        fetch(address, "/shoal/shoal_bg.wasm", &[]).await.header("content-type"),
        Some("application/wasm")
    );
    assert_eq!(fetch(address, "/shoal/../index.js", &[]).await.status, 404);
    assert_eq!(fetch(address, "/healthz", &[]).await.status, 200);
}

#[tokio::test]
async fn endless_headers_are_refused_without_affecting_other_clients() {
    let node = Lone::start().await;
    let endless = "x".repeat(100_000);
    assert_eq!(fetch(node.address(), "/shoal.json", &[("endless", &endless)]).await.status, 431);
    assert_eq!(fetch(node.address(), "/shoal.json", &[]).await.status, 200);
}

#[tokio::test]
async fn missing_files_invalid_origins_and_a_used_tcp_port_prevent_the_start() {
    let data = tempfile::tempdir().unwrap();
    let with = |web| ServerConfig { web, ..config(&data.path().join("a"), "a") };
    let no_files =
        with(WebConfig { dir: Some(data.path().join("absent")), ..WebConfig::default() });
    assert!(matches!(Server::start(no_files).await, Err(StartError::WebFiles { .. })));
    let no_origin =
        with(WebConfig { origins: vec!["app.example".to_owned()], ..WebConfig::default() });
    assert!(matches!(
        Server::start(no_origin).await,
        Err(StartError::Config(ConfigError::BadOrigin { .. }))
    ));

    let taken = std::net::TcpListener::bind(free_address()).unwrap();
    let address = taken.local_addr().unwrap();
    let error = Server::start(ServerConfig { listen: address, ..with(WebConfig::default()) })
        .await
        .unwrap_err();
    assert_eq!(error.to_string(), format!("TCP port {} is in use on 127.0.0.1", address.port()));
}
