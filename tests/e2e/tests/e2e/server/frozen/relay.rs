//! A relay in front of a node that reads along. It has the cluster secret, so each side accepts it
//! as the other one.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use quinn::crypto::rustls::{HandshakeData, QuicServerConfig};
use quinn::{
    Connection, Endpoint, EndpointConfig, Incoming, RecvStream, SendStream, ServerConfig,
    TokioRuntime,
};
use shoal_protocol::codec;
use shoal_protocol::frame::{Frame, FrameKind, FrameReader, PEER_FRAME_BYTES_MAX};
use shoal_protocol::id::{NodeId, RequestId};
use shoal_server::tls::{ALPN_CLIENT, ALPN_GOSSIP, ALPN_PEER, ClusterCa, Issued, Role};
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::{self, version};

use super::super::caller::{Caller, secret};

/// The frames of all connections, in the order in which they were read.
pub(super) type Tape = Arc<Mutex<Vec<Heard>>>;

/// A frame that was sent over a relay.
#[derive(Clone, Debug)]
pub(super) struct Heard {
    /// Number of the connection, for this relay.
    pub(super) connection: usize,
    pub(super) is_client: bool,
    pub(super) frame: Frame,
}

/// Where a relay stands: the node behind it, and the only other node, which dials it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Post {
    pub(super) node: NodeId,
    pub(super) address: SocketAddr,
    pub(super) other: NodeId,
}

/// Accepts connections on `socket` until the test ends.
pub(super) async fn relay(socket: std::net::UdpSocket, post: Post, tape: Tape) {
    let Issued { chain, key } =
        ClusterCa::derive(&secret(1)).unwrap().issue(Role::Node(post.node)).unwrap();
    #[expect(
        deprecated,
        reason = "the other provider would bring a second library of cryptography"
    )]
    let builder = rustls::ServerConfig::builder_with_provider(Arc::new(ring::default_provider()));
    let builder = builder.with_protocol_versions(&[&version::TLS13]).unwrap();
    let mut tls = builder.with_no_client_auth().with_single_cert(chain, key).unwrap();
    tls.alpn_protocols = [ALPN_PEER, ALPN_GOSSIP, ALPN_CLIENT].map(<[u8]>::to_vec).into();
    let config = ServerConfig::with_crypto(Arc::new(QuicServerConfig::try_from(tls).unwrap()));
    let runtime = Arc::new(TokioRuntime);
    let endpoint = Endpoint::new(EndpointConfig::default(), Some(config), socket, runtime).unwrap();
    let mut connection = 0;
    while let Some(incoming) = endpoint.accept().await {
        tokio::spawn(carry(incoming, post, connection, Arc::clone(&tape)));
        connection += 1;
    }
}

/// Carries everything between both ends until one of them closes the connection.
async fn carry(incoming: Incoming, post: Post, connection: usize, tape: Tape) -> Option<()> {
    let outer = incoming.await.ok()?;
    let alpn = outer.handshake_data()?.downcast::<HandshakeData>().ok()?.protocol?;
    let is_client = alpn == ALPN_CLIENT;
    let (to_dialer, from_dialer) = outer.accept_bi().await.ok()?;
    let role = (!is_client).then(|| (secret(1), Role::Node(post.other)));
    let caller = Caller::dial(post.address, &alpn, &secret(1), role).await.ok()?;
    let (_endpoint, inner, to_node, from_node) = caller.into_parts();
    let note = |frame| tape.lock().unwrap().push(Heard { connection, is_client, frame });
    let ended = tokio::try_join!(
        pass(from_dialer, to_node, note),
        pass(from_node, to_dialer, note),
        pass_one_way(&outer, &inner, note),
        pass_one_way(&inner, &outer, note),
        pass_datagrams(&outer, &inner, note),
        pass_datagrams(&inner, &outer, note),
    );
    ended.err()
}

async fn pass(mut from: RecvStream, mut to: SendStream, note: impl Fn(Frame)) -> Result<(), ()> {
    let mut frames = FrameReader::new(PEER_FRAME_BYTES_MAX);
    while let Ok(Some(chunk)) = from.read_chunk(64 << 10, true).await {
        frames.buffer().extend_from_slice(&chunk.bytes);
        while let Some(mut frame) = frames.next_frame().unwrap() {
            if frame.kind == FrameKind::Gossip {
                frame.body = codec::decode(&frame.body).unwrap();
            }
            note(frame);
        }
        to.write_all(&chunk.bytes).await.map_err(drop)?;
    }
    // What was written has to arrive before the connection is dropped.
    let _ = to.finish();
    let _ = to.stopped().await;
    Err(())
}

/// Carries the streams of a link for bulk and for watches.
async fn pass_one_way(
    from: &Connection,
    to: &Connection,
    note: impl Fn(Frame) + Copy,
) -> Result<(), ()> {
    let one = || async move {
        pass(from.accept_uni().await.map_err(drop)?, to.open_uni().await.map_err(drop)?, note).await
    };
    let _ = tokio::join!(one(), one());
    Ok(())
}

async fn pass_datagrams(
    from: &Connection,
    to: &Connection,
    note: impl Fn(Frame),
) -> Result<(), ()> {
    loop {
        let body = from.read_datagram().await.map_err(drop)?;
        note(Frame { kind: FrameKind::Gossip, request: RequestId(0), body: body.clone() });
        // Like the network, the relay may lose a datagram.
        let _ = to.send_datagram(body);
    }
}
