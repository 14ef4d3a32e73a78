//! A node at its limits: the clients that exceed them, and the other clients.

use std::time::Duration;

use bytes::Bytes;
use shoal_client::Client;
use shoal_protocol::address::{KeyspaceName, Place};
use shoal_protocol::client::{
    BATCH_COUNT_MAX, BatchItem, ClientCall, ClientRequest, ClusterRequest, Get, KeyspaceKind,
    KeyspaceRequest, KeyspaceSpec,
};
use shoal_protocol::error::RequestError;
use shoal_protocol::frame::{CLOSE_SLOW_READER, FrameKind};
use shoal_protocol::id::{KeyspaceId, NodeId};
use shoal_protocol::object::Conflict;
use shoal_protocol::peer::{PeerCall, PeerHello, PeerRequest, ReplicaRequest};
use shoal_server::config::ServerConfig;
use shoal_server::config::limits::{LinkLimits, ServerLimits};
use shoal_server::tls::Role;
use shoal_server::{RunningServer, Server};
use shoal_sim::cluster::stage::USUAL;

use super::caller::{Caller, Lone, config, peer_hello, serving};
use super::cluster::SIBLINGS;

#[tokio::test]
async fn a_short_response_passes_a_full_window_of_bulk() {
    let node = Lone::start().await;
    let url = format!("shoal://{}/?ca={}", node.address(), node.server.facts().ca_pin);
    let client = Client::builder().connect(&url).await.unwrap();
    client.create_keyspace("app", SIBLINGS).await.unwrap();
    let app = client.keyspace("app").await.unwrap();
    app.collection("c")
        .unwrap()
        .register("k")
        .unwrap()
        .add_sibling(&"x".repeat(100_000))
        .await
        .unwrap();

    let mut peer = Caller::peer(node.address(), Some(Role::Node(NodeId(7)))).await;
    peer.say(FrameKind::Hello, 0, &peer_hello(node.cluster(), NodeId(7))).await;
    let _: PeerHello = peer.hear(FrameKind::Welcome).await;
    for (request, bytes_max) in [(1, None), (2, Some(1))] {
        let place = Place { keyspace: app.info().id, collection: "c".into(), key: "k".into() };
        let get = PeerRequest::Replica(ReplicaRequest::Get {
            place,
            have: None,
            bytes_max,
            footprint: None,
        });
        peer.say(FrameKind::Request, request, &PeerCall::new(Duration::from_secs(60), None, get))
            .await;
    }
    let short = peer.short_frame().await;
    assert_eq!(short.request.0, 2, "{short:?}");
    assert!(peer.frame().await.body.len() > 100_000);
}

#[tokio::test]
async fn a_client_that_stops_reading_loses_its_connection_and_does_not_delay_others() {
    let outbox_bytes_max = 256 << 10;
    let node = Lone::start_with(LinkLimits { outbox_bytes_max, ..LinkLimits::default() }).await;
    let mut bystander = Caller::client(node.address()).await;
    let mut caller = Caller::client(node.address()).await;

    // The client sends requests and reads nothing, until the responses exceed the buffers of the
    // transport and the node.
    let close = loop {
        match caller.try_send(ClientRequest::Cluster(ClusterRequest::Status)).await {
            Ok(()) => assert_eq!(bystander.status().await.node, node.server.facts().node),
            Err(Some(close)) => break close,
            Err(None) => caller = Caller::client(node.address()).await,
        }
    };
    let reason = String::from_utf8(close.reason.to_vec()).unwrap();
    assert_eq!(close.error_code, quinn::VarInt::from_u32(CLOSE_SLOW_READER), "{reason}");
    // The responses waiting at the end: the limit, plus the response that exceeded it.
    let waiting: usize = reason.split(' ').find_map(|word| word.parse().ok()).unwrap();
    assert!((outbox_bytes_max..outbox_bytes_max + (64 << 10)).contains(&waiting), "{reason}");

    bystander.status().await;
    node.goes_on().await;
}

#[tokio::test]
async fn a_client_that_reads_nothing_for_too_long_loses_its_connection_below_the_limit() {
    let node = Lone::start_with(LinkLimits { stalled_ms_max: 50, ..LinkLimits::default() }).await;
    let mut caller = Caller::client(node.address()).await;
    let close = loop {
        match caller.try_send(ClientRequest::Cluster(ClusterRequest::Status)).await {
            Ok(()) => {}
            Err(Some(close)) => break close,
            Err(None) => caller = Caller::client(node.address()).await,
        }
    };
    let reason = String::from_utf8(close.reason.to_vec()).unwrap();
    assert_eq!(close.error_code, quinn::VarInt::from_u32(CLOSE_SLOW_READER), "{reason}");
    assert!(reason.contains("nothing for 50 ms"), "{reason}");
    node.goes_on().await;
}

#[tokio::test]
async fn a_client_that_loses_its_place_to_another_one_frees_its_memory() {
    let data = tempfile::tempdir().unwrap();
    let mut limits = ServerLimits::default();
    limits.load.connections_max = 1;
    let server = serving(ServerConfig { limits, ..config(data.path(), "a") }).await;
    let held_bytes = async || {
        let metrics = server.status().await.unwrap().metrics;
        metrics.into_iter().find(|(name, _)| name == "client_held_bytes").unwrap().1
    };

    // The client reads nothing, so its responses pile up.
    let mut caller = Caller::client(server.facts().local_address).await;
    while held_bytes().await < 50_000 {
        caller.try_send(ClientRequest::Cluster(ClusterRequest::Status)).await.unwrap();
    }
    let _next = Caller::client(server.facts().local_address).await;
    while held_bytes().await > 0 {
        tokio::task::yield_now().await;
    }
}

/// Starts a node on which every change of a keyspace stays unfinished, because the other two
/// members are dead.
async fn alone_of_three(limits: ServerLimits) -> (RunningServer, tempfile::TempDir) {
    let data = tempfile::tempdir().unwrap();
    let of = |name: &str, seeds: Vec<String>| ServerConfig {
        expect: 3,
        found_alone: false,
        from_snapshot: false,
        seeds,
        limits,
        ..config(&data.path().join(name), name)
    };
    let node = Server::start(of("a", Vec::new())).await.unwrap();
    let seed = vec![node.facts().local_address.to_string()];
    let others = [
        Server::start(of("b", seed.clone())).await.unwrap(),
        Server::start(of("c", seed)).await.unwrap(),
    ];
    assert!(node.serves().await);
    for other in others {
        assert!(other.serves().await);
        other.kill().await;
    }
    (node, data)
}

fn creation() -> ClientRequest {
    let spec = KeyspaceSpec { kind: KeyspaceKind::merging(Conflict::Lww), ..USUAL };
    ClientRequest::Keyspace(KeyspaceRequest::Create {
        name: KeyspaceName::new("k").unwrap(),
        spec,
        area: None,
    })
}

#[tokio::test]
async fn above_the_memory_limit_requests_are_overloaded_but_the_status_is_available() {
    let mut limits = ServerLimits::default();
    limits.node.client_bytes_max = 100;
    let (node, _data) = alone_of_three(limits).await;
    let address = node.facts().local_address;
    let mut one = Caller::client(address).await;
    let mut other = Caller::client(address).await;

    // With no other request in progress, a request of any size is accepted.
    let place = Place { keyspace: KeyspaceId(1), collection: Bytes::new(), key: "k".into() };
    let items = vec![
        BatchItem::Get(Get { place, r: None, min_ctx: None, level: None });
        BATCH_COUNT_MAX + 1
    ];
    let large = ClientCall::new(60_000, ClientRequest::Batch(items));
    one.say(FrameKind::Request, 1, &large).await;
    assert!(matches!(one.response().await, (1, Err(RequestError::Limit { .. }))));

    // This request stays unfinished and takes memory from all others.
    one.say(FrameKind::Request, 2, &ClientCall::new(60_000, creation())).await;
    one.status().await;
    other.say(FrameKind::Request, 1, &large).await;
    assert!(matches!(
        other.response().await,
        (1, Err(RequestError::Overloaded { retry_after_ms: 1.., .. }))
    ));
    assert_eq!(other.status().await.node, node.facts().node);

    // When its client disconnects, the memory is released.
    drop(one);
    loop {
        other.say(FrameKind::Request, 2, &large).await;
        match other.response().await {
            (2, Err(RequestError::Overloaded { .. })) => {}
            (2, Err(RequestError::Limit { .. })) => break,
            response => panic!("{response:?}"),
        }
    }
}

#[tokio::test]
async fn above_the_request_limit_requests_are_overloaded() {
    let mut limits = ServerLimits::default();
    limits.node.requests_max = 1;
    let (node, _data) = alone_of_three(limits).await;
    let address = node.facts().local_address;
    let mut one = Caller::client(address).await;
    let mut other = Caller::client(address).await;
    one.say(FrameKind::Request, 1, &ClientCall::new(60_000, creation())).await;
    one.status().await;
    other.send_request(1, ClientRequest::Keyspace(KeyspaceRequest::List)).await;
    let response = other.response().await;
    assert!(matches!(response, (1, Err(RequestError::Overloaded { .. }))), "{response:?}");
    assert!(matches!(other.status().await, status if status.serving.is_ok()));
}
