//! Connections and requests that a node refuses, with their errors; the node continues to serve
//! others.

use bytes::Bytes;
use quinn::ConnectionError;
use shoal_client::Client;
use shoal_protocol::client::{ClientRequest, ClientResponse, ClusterRequest, PROTOCOL_VERSIONS};
use shoal_protocol::codec;
use shoal_protocol::error::RequestError;
use shoal_protocol::frame::{CLIENT_FRAME_BYTES_MAX, FrameKind};
use shoal_protocol::id::{ClusterId, NodeId};
use shoal_protocol::peer::{PeerHello, PeerResponse, Refusal};
use shoal_server::auth::{AccessConfig, Auth};
use shoal_server::config::ServerConfig;
use shoal_server::config::limits::LinkLimits;
use shoal_server::tls::{ALPN_CLIENT, ALPN_GOSSIP, ALPN_PEER, Role};

use super::caller::{Caller, Lone, client_hello, config, peer_hello, secret, serving};

const UNKNOWN_NODE: NodeId = NodeId(7);

#[tokio::test]
async fn a_certificate_of_another_secret_is_refused_by_every_protocol() {
    let node = Lone::start().await;
    for alpn in [ALPN_PEER, ALPN_GOSSIP, ALPN_CLIENT] {
        let foreign = Some((secret(2), Role::Node(UNKNOWN_NODE)));
        // With TLS 1.3 the client finishes the handshake first, so the refusal may come during the
        // handshake or just after it.
        if let Ok(mut caller) = Caller::dial(node.address(), alpn, &secret(1), foreign).await {
            assert!(caller.is_cut_off().await);
        }
    }
    node.goes_on().await;
}

#[tokio::test]
async fn a_node_of_another_secret_is_not_trusted() {
    let node = Lone::start().await;
    assert!(Caller::dial(node.address(), ALPN_CLIENT, &secret(2), None).await.is_err());
    node.goes_on().await;
}

#[tokio::test]
async fn the_protocol_for_nodes_needs_the_senders_own_node_certificate() {
    let node = Lone::start().await;
    let hello = peer_hello(node.cluster(), UNKNOWN_NODE);
    for role in [None, Some(Role::Client), Some(Role::Node(NodeId(8)))] {
        let mut caller = Caller::peer(node.address(), role).await;
        caller.say(FrameKind::Hello, 0, &hello).await;
        assert!(matches!(caller.goodbye().await, RequestError::Incompatible { .. }), "{role:?}");
    }
    let mut caller = Caller::peer(node.address(), Some(Role::Node(UNKNOWN_NODE))).await;
    caller.say(FrameKind::Hello, 0, &hello).await;
    let welcome: PeerHello = caller.hear(FrameKind::Welcome).await;
    assert_eq!(welcome.member.node, node.server.facts().node);
}

#[tokio::test]
async fn the_gossip_protocol_needs_the_senders_own_node_certificate() {
    let node = Lone::start().await;
    let hello = peer_hello(node.cluster(), UNKNOWN_NODE);
    for role in [None, Some(Role::Client), Some(Role::Node(NodeId(8)))] {
        let mut caller = Caller::gossip(node.address(), role).await;
        caller.datagram(b"before any hello");
        caller.say(FrameKind::Hello, 0, &hello).await;
        assert!(matches!(caller.goodbye().await, RequestError::Incompatible { .. }), "{role:?}");
    }
    node.goes_on().await;
}

/// Sends garbage from a node that has the secret.
#[tokio::test]
async fn invalid_gossip_messages_have_no_effect() {
    let node = Lone::start().await;
    let mut caller = Caller::gossip(node.address(), Some(Role::Node(UNKNOWN_NODE))).await;
    caller.say(FrameKind::Hello, 0, &peer_hello(node.cluster(), UNKNOWN_NODE)).await;
    let welcome: PeerHello = caller.hear(FrameKind::Welcome).await;
    assert_eq!(welcome.member.node, node.server.facts().node);
    for n in 0..1_000_usize {
        let garbage = Bytes::from(vec![u8::try_from(n % 256).unwrap(); n % 900]);
        caller.datagram(&garbage);
        caller.say(FrameKind::Gossip, 0, &garbage).await;
    }
    // The node handles frames in order, so this response means that it has read all others.
    caller.send_request(1, ClientRequest::Cluster(ClusterRequest::Status)).await;
    assert!(matches!(caller.goodbye().await, RequestError::BadRequest { .. }));
    let status = node.server.status().await.unwrap();
    assert_eq!(status.members.len(), 1, "{status:?}");
    node.goes_on().await;
}

#[tokio::test]
async fn a_node_of_another_cluster_name_is_refused() {
    let node = Lone::start().await;
    let mut caller = Caller::peer(node.address(), Some(Role::Node(UNKNOWN_NODE))).await;
    caller.say(FrameKind::Hello, 0, &peer_hello(ClusterId(1), UNKNOWN_NODE)).await;
    assert!(matches!(caller.goodbye().await, RequestError::Incompatible { .. }));
}

#[tokio::test]
async fn clients_nodes_and_gossip_of_another_protocol_version_are_refused_with_both_versions() {
    let node = Lone::start().await;
    let role = || Some(Role::Node(UNKNOWN_NODE));
    for other in [PROTOCOL_VERSIONS.0 - 1, PROTOCOL_VERSIONS.1 + 1] {
        let versions = (other, other);
        let hello = PeerHello { versions, ..peer_hello(node.cluster(), UNKNOWN_NODE) };
        let mut client = Caller::unauthenticated(node.address()).await;
        client.say(FrameKind::Hello, 0, &client_hello(versions)).await;
        let mut peer = Caller::peer(node.address(), role()).await;
        peer.say(FrameKind::Hello, 0, &hello).await;
        let mut gossip = Caller::gossip(node.address(), role()).await;
        gossip.say(FrameKind::Hello, 0, &hello).await;

        for mut caller in [client, peer, gossip] {
            let error = caller.goodbye().await;
            let RequestError::Incompatible { reason } = error else { panic!("{error:?}") };
            for named in [PROTOCOL_VERSIONS, versions] {
                assert!(reason.contains(&format!("{named:?}")), "{reason}");
            }
        }
    }
    let status = node.server.status().await.unwrap();
    assert_eq!(status.members.len(), 1, "{status:?}");
}

#[tokio::test]
async fn a_malformed_frame_closes_only_its_own_connection_with_a_reason() {
    let node = Lone::start().await;
    let mut bystander = Caller::client(node.address()).await;

    let mut caller = Caller::client(node.address()).await;
    caller.say_bytes(&(CLIENT_FRAME_BYTES_MAX + 1).to_be_bytes()).await;
    let limit = RequestError::Limit {
        limit: "frame".to_owned(),
        actual: u64::from(CLIENT_FRAME_BYTES_MAX) + 1,
        max: u64::from(CLIENT_FRAME_BYTES_MAX),
    };
    assert_eq!(caller.goodbye().await, limit);

    let too_short = [0, 0, 0, 8];
    let unknown_kind = [0, 0, 0, 9, 200, 0, 0, 0, 0, 0, 0, 0, 0];
    for bytes in [&too_short[..], &unknown_kind[..]] {
        let mut caller = Caller::client(node.address()).await;
        caller.say_bytes(bytes).await;
        assert!(matches!(caller.goodbye().await, RequestError::BadRequest { .. }), "{bytes:?}");
    }
    bystander.status().await;
    node.goes_on().await;
}

#[tokio::test]
async fn before_its_hello_a_client_can_send_only_a_small_hello() {
    let node = Lone::start().await;
    let mut caller = Caller::unauthenticated(node.address()).await;
    caller.say_bytes(&(1_u32 << 20).to_be_bytes()).await;
    assert!(matches!(caller.goodbye().await, RequestError::Limit { .. }));

    let mut caller = Caller::unauthenticated(node.address()).await;
    caller.send_request(1, ClientRequest::Cluster(ClusterRequest::Status)).await;
    assert!(matches!(caller.goodbye().await, RequestError::BadRequest { .. }));

    let mut caller = Caller::unauthenticated(node.address()).await;
    caller.say_body(FrameKind::Hello, 0, b"\x93\x01").await;
    assert!(matches!(caller.goodbye().await, RequestError::BadRequest { .. }));
}

#[tokio::test]
async fn a_malformed_body_fails_only_its_own_request() {
    let node = Lone::start().await;
    let mut caller = Caller::client(node.address()).await;
    caller.say_body(FrameKind::Request, 5, &[0xff; 32]).await;
    let (request, result) = caller.response().await;
    assert_eq!(request, 5);
    assert!(matches!(result, Err(RequestError::BadRequest { .. })));
    caller.status().await;

    let mut peer = Caller::peer(node.address(), Some(Role::Node(UNKNOWN_NODE))).await;
    peer.say(FrameKind::Hello, 0, &peer_hello(node.cluster(), UNKNOWN_NODE)).await;
    let _: PeerHello = peer.hear(FrameKind::Welcome).await;
    peer.say_body(FrameKind::Request, 6, &[0xff; 32]).await;
    assert_eq!(
        peer.hear::<PeerResponse>(FrameKind::Response).await,
        PeerResponse::Refused(Refusal::Malformed)
    );
}

#[tokio::test]
async fn a_request_that_only_a_newer_version_knows_is_unsupported_and_the_connection_continues() {
    let node = Lone::start().await;
    // A deadline, and a request `New` without content.
    let call = codec::encode(&(5_000_u32, "New"));
    let mut caller = Caller::client(node.address()).await;
    caller.say_body(FrameKind::Request, 5, &call).await;
    assert_eq!(caller.response().await, (5, Err(RequestError::Unsupported)));
    caller.status().await;

    // The same with the view and the compaction epoch of a node.
    let call = codec::encode(&(5_000_u32, (), 0_u32, "New"));
    let mut peer = Caller::peer(node.address(), Some(Role::Node(UNKNOWN_NODE))).await;
    peer.say(FrameKind::Hello, 0, &peer_hello(node.cluster(), UNKNOWN_NODE)).await;
    let _: PeerHello = peer.hear(FrameKind::Welcome).await;
    for _ in 0..2 {
        peer.say_body(FrameKind::Request, 6, &call).await;
        assert_eq!(
            peer.hear::<PeerResponse>(FrameKind::Response).await,
            PeerResponse::Refused(Refusal::Unsupported)
        );
    }
}

#[tokio::test]
async fn each_of_many_concurrent_requests_gets_a_response_with_its_own_id() {
    let node = Lone::start().await;
    let mut caller = Caller::client(node.address()).await;
    // The CPU queue holds 256 reports.
    for request in 0..250 {
        caller.send_request(request, ClientRequest::Cluster(ClusterRequest::Status)).await;
    }
    let mut responded = std::collections::BTreeSet::new();
    for _ in 0..250 {
        let (request, result) = caller.response().await;
        assert!(matches!(result, Ok(ClientResponse::Status(_))));
        assert!(responded.insert(request));
    }
}

#[tokio::test]
async fn above_its_request_limit_a_connection_gets_overloaded_and_can_continue() {
    let node =
        Lone::start_with(LinkLimits { in_flight_count_max: 2, ..LinkLimits::default() }).await;
    let mut caller = Caller::client(node.address()).await;
    for _ in 0..AT_ONCE_ATTEMPTS {
        caller.send_at_once(&[1, 2, 3]).await;
        let mut responses =
            [caller.response().await, caller.response().await, caller.response().await];
        responses.sort_by_key(|(request, _)| *request);
        match responses {
            [(1, Ok(_)), (2, Ok(_)), (3, Err(RequestError::Overloaded { .. }))] => {
                return drop(caller.status().await);
            }
            [(1, Ok(_)), (2, Ok(_)), (3, Ok(_))] => {}
            _ => panic!("{responses:?}"),
        }
    }
    panic!("no request was refused");
}

#[tokio::test]
async fn the_id_of_a_request_in_flight_cannot_be_reused() {
    let node = Lone::start().await;
    let mut caller = Caller::client(node.address()).await;
    for _ in 0..AT_ONCE_ATTEMPTS {
        caller.send_at_once(&[1, 1]).await;
        for _ in 0..2 {
            let frame = caller.frame().await;
            if frame.kind == FrameKind::Goodbye {
                return assert!(matches!(
                    codec::decode(&frame.body),
                    Ok(RequestError::BadRequest { .. })
                ));
            }
        }
    }
    panic!("the id was accepted twice");
}

#[tokio::test]
async fn a_stopping_node_sends_a_goodbye() {
    let node = Lone::start().await;
    let mut caller = Caller::client(node.address()).await;
    let Lone { server, .. } = node;
    let (goodbye, stopped) = tokio::join!(caller.goodbye(), server.shutdown());
    assert!(matches!(goodbye, RequestError::NotServing { .. }));
    stopped.unwrap();
}

#[tokio::test]
async fn the_idle_connection_of_a_revoked_token_is_closed() {
    let data = tempfile::tempdir().unwrap();
    let access = AccessConfig { auth: Auth::On, ..AccessConfig::open() };
    let server = serving(ServerConfig { access, ..config(data.path(), "a") }).await;
    let url = format!("shoal://{}/?ca={}", server.facts().local_address, server.facts().ca_pin);
    let operator =
        Client::builder().access_token(secret(1).operator_token()).connect(&url).await.unwrap();
    let connect = async |name| {
        let token =
            operator.create_token(name, vec!["read:*".parse().unwrap()], None).await.unwrap();
        Caller::with_token(server.facts().local_address, token).await
    };
    let mut revoked = connect("ada").await;
    let mut valid = connect("bob").await;

    let credentials = operator.credentials().await.unwrap();
    operator
        .revoke(credentials.iter().find(|credential| credential.name == "ada").unwrap().id())
        .await
        .unwrap();

    assert!(matches!(revoked.goodbye().await, RequestError::Unauthenticated { .. }));
    assert_eq!(valid.status().await.node, server.facts().node);
}

#[tokio::test]
async fn a_one_way_stream_ends_the_connection_of_a_native_client() {
    let node = Lone::start().await;
    let (_endpoint, connection, _send, _receive) =
        Caller::client(node.address()).await.into_parts();
    connection.open_uni().await.unwrap().reset(0_u32.into()).unwrap();
    assert!(matches!(connection.closed().await, ConnectionError::ApplicationClosed(_)));
    node.goes_on().await;
}

/// On a busy machine a client's quantum can end between two requests of one write. The first one is
/// then served before the second.
const AT_ONCE_ATTEMPTS: usize = 100;
