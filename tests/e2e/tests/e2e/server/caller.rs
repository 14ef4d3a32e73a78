//! A test client that sends valid and invalid frames to a node.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;

use bytes::{BufMut, BytesMut};
use futures_util::future::{Either, select};
use futures_util::stream::{BoxStream, StreamExt, select_all, unfold};
use quinn::{
    ApplicationClose, ClientConfig, Connection, ConnectionError, Endpoint, ReadError, RecvStream,
    SendStream, TransportConfig, WriteError,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use shoal_core::cluster::metadata::JoinMode;
use shoal_protocol::client::{
    ClientCall, ClientHello, ClientRequest, ClientResponse, ClusterRequest, PROTOCOL_VERSIONS,
    Status, Welcome,
};
use shoal_protocol::codec;
use shoal_protocol::error::RequestError;
use shoal_protocol::feature::Features;
use shoal_protocol::frame::{Frame, FrameKind, FrameReader, PEER_FRAME_BYTES_MAX, write_frame};
use shoal_protocol::id::{Actor, ClusterId, NodeId, RequestId, ViewId};
use shoal_protocol::member::{Member, MemberCondition, Presence};
use shoal_protocol::peer::PeerHello;
use shoal_protocol::time::WallTime;
use shoal_server::auth::AccessConfig;
use shoal_server::auth::secret::{ClusterSecret, ClusterSecrets};
use shoal_server::config::limits::{LinkLimits, ServerLimits};
use shoal_server::config::traces::TraceConfig;
use shoal_server::config::{ServerConfig, WebConfig};
use shoal_server::tls::{
    ALPN_CLIENT, ALPN_GOSSIP, ALPN_PEER, ClusterCa, NODE_SERVER_NAME, Role, client_config,
};
use shoal_server::{RunningServer, Server};

pub(super) fn secret(byte: u8) -> ClusterSecret {
    ClusterSecret::new([byte; 32])
}

/// Configures a node that forms its own cluster on a free port.
pub(super) fn config(data_dir: &Path, name: &str) -> ServerConfig {
    ServerConfig {
        data_dir: data_dir.to_owned(),
        listen: SocketAddr::from((Ipv4Addr::LOCALHOST, 0)),
        name: name.to_owned(),
        zone: "zone".to_owned(),
        weight: 100,
        cluster: "test".to_owned(),
        cluster_id: None,
        secrets: Some(ClusterSecrets::one(secret(1))),
        certificate: None,
        seeds: Vec::new(),
        expect: 1,
        join: JoinMode::Auto,
        found_alone: true,
        from_snapshot: false,
        advertise_peer: Vec::new(),
        advertise_client: Vec::new(),
        // The tests that start the program have one event loop, which is the default.
        io_threads: 2,
        shutdown_delay_ms: 0,
        web: WebConfig::default(),
        access: AccessConfig::open(),
        limits: ServerLimits::default(),
        traces: TraceConfig::default(),
        region: String::new(),
    }
}

/// Starts a node and waits until it serves.
pub(super) async fn serving(config: ServerConfig) -> RunningServer {
    let server = Server::start(config).await.unwrap();
    assert!(server.serves().await);
    server
}

/// A cluster of one node, with its data directory.
pub(super) struct Lone {
    pub(super) server: RunningServer,
    _data: tempfile::TempDir,
}

impl Lone {
    pub(super) async fn start() -> Self {
        Self::start_with(LinkLimits::default()).await
    }

    pub(super) async fn start_with(link: LinkLimits) -> Self {
        let data = tempfile::tempdir().unwrap();
        let limits = ServerLimits { link, ..ServerLimits::default() };
        let server = serving(ServerConfig { limits, ..config(data.path(), "a") }).await;
        Self { server, _data: data }
    }

    pub(super) fn address(&self) -> SocketAddr {
        self.server.facts().local_address
    }

    pub(super) fn cluster(&self) -> ClusterId {
        self.server.facts().cluster
    }

    /// Checks that the node still serves another client.
    pub(super) async fn goes_on(&self) {
        let mut caller = Caller::client(self.address()).await;
        assert_eq!(caller.status().await.node, self.server.facts().node);
    }
}

/// A connection that sends on one stream.
pub(super) struct Caller {
    _endpoint: Endpoint,
    connection: Connection,
    send: SendStream,
    receive: RecvStream,
    frames: FrameReader,
    /// The frames on the node's one-way streams.
    one_way: BoxStream<'static, Frame>,
    /// The number of requests sent with `try_send`.
    requests_count: u64,
}

impl Caller {
    /// Connects with no certificate, with one for the given role, or with one of another cluster.
    pub(super) async fn dial(
        address: SocketAddr,
        alpn: &[u8],
        trusted: &ClusterSecret,
        role: Option<(ClusterSecret, Role)>,
    ) -> Result<Self, ConnectionError> {
        let own =
            role.map(|(secret, role)| ClusterCa::derive(&secret).unwrap().issue(role).unwrap());
        let tls = client_config(&[ClusterCa::derive(trusted).unwrap()], own, alpn).unwrap();
        let mut endpoint = Endpoint::client(SocketAddr::from((Ipv4Addr::LOCALHOST, 0))).unwrap();
        let mut transport = TransportConfig::default();
        // Unread data must not fill the socket's buffer, because a close frame could then be lost.
        transport.stream_receive_window(WINDOW_BYTES.into());
        let mut config = ClientConfig::new(tls);
        config.transport_config(Arc::new(transport));
        endpoint.set_default_client_config(config);
        let connection = endpoint.connect(address, NODE_SERVER_NAME).unwrap().await?;
        let (send, receive) = connection.open_bi().await?;
        let frames = FrameReader::new(PEER_FRAME_BYTES_MAX);
        let one_way = select_all([(); 2].map(|()| one_way_frames(connection.clone()))).boxed();
        Ok(Self {
            _endpoint: endpoint,
            connection,
            send,
            receive,
            frames,
            one_way,
            requests_count: 0,
        })
    }

    /// Returns the connection with both directions of its stream, for a caller that only passes
    /// bytes on.
    pub(super) fn into_parts(self) -> (Endpoint, Connection, SendStream, RecvStream) {
        (self._endpoint, self.connection, self.send, self.receive)
    }

    /// Connects as a client, but sends no hello.
    pub(super) async fn unauthenticated(address: SocketAddr) -> Self {
        Self::dial(address, ALPN_CLIENT, &secret(1), None).await.unwrap()
    }

    /// Connects as a client and completes the handshake.
    pub(super) async fn client(address: SocketAddr) -> Self {
        let mut caller = Self::unauthenticated(address).await;
        caller.say(FrameKind::Hello, 0, &client_hello(PROTOCOL_VERSIONS)).await;
        let _: Welcome = caller.hear(FrameKind::Welcome).await;
        caller
    }

    /// Connects as a client with an access token, and completes the handshake.
    pub(super) async fn with_token(address: SocketAddr, token: String) -> Self {
        let mut caller = Self::unauthenticated(address).await;
        let hello = ClientHello { access_token: Some(token), ..client_hello(PROTOCOL_VERSIONS) };
        caller.say(FrameKind::Hello, 0, &hello).await;
        let _: Welcome = caller.hear(FrameKind::Welcome).await;
        caller
    }

    /// Connects to the protocol for nodes, without a hello.
    pub(super) async fn peer(address: SocketAddr, role: Option<Role>) -> Self {
        Self::dial(address, ALPN_PEER, &secret(1), role.map(|role| (secret(1), role)))
            .await
            .unwrap()
    }

    /// Connects to the gossip protocol, without a hello.
    pub(super) async fn gossip(address: SocketAddr, role: Option<Role>) -> Self {
        Self::dial(address, ALPN_GOSSIP, &secret(1), role.map(|role| (secret(1), role)))
            .await
            .unwrap()
    }

    pub(super) fn datagram(&self, bytes: &[u8]) {
        self.connection.send_datagram(bytes.to_vec().into()).unwrap();
    }

    pub(super) async fn say<T: Serialize>(&mut self, kind: FrameKind, request: u64, body: &T) {
        let mut out = BytesMut::new();
        write_frame(&mut out, kind, RequestId(request), |out| codec::encode_to(body, out));
        self.say_bytes(&out).await;
    }

    pub(super) async fn say_bytes(&mut self, bytes: &[u8]) {
        self.send.write_all(bytes).await.unwrap();
    }

    /// Sends a complete frame with any body.
    pub(super) async fn say_body(&mut self, kind: FrameKind, request: u64, body: &[u8]) {
        let mut out = BytesMut::new();
        write_frame(&mut out, kind, RequestId(request), |out| out.put_slice(body));
        self.say_bytes(&out).await;
    }

    /// Sends a request. If the node has closed the connection, the error is its reason, or `None`
    /// if the reason was lost behind unread data.
    pub(super) async fn try_send(
        &mut self,
        request: ClientRequest,
    ) -> Result<(), Option<ApplicationClose>> {
        self.requests_count += 1;
        let mut out = BytesMut::new();
        let call = ClientCall::new(5_000, request);
        write_frame(&mut out, FrameKind::Request, RequestId(self.requests_count), |out| {
            codec::encode_to(&call, out)
        });
        match self.send.write_all(&out).await {
            Ok(()) => Ok(()),
            Err(WriteError::ConnectionLost(ConnectionError::ApplicationClosed(close))) => {
                Err(Some(close))
            }
            Err(WriteError::ConnectionLost(ConnectionError::Reset)) => Err(None),
            Err(other) => panic!("the connection was not closed by the node: {other:?}"),
        }
    }

    pub(super) async fn send_request(&mut self, request: u64, body: ClientRequest) {
        self.say(FrameKind::Request, request, &ClientCall::new(5_000, body)).await;
    }

    /// Sends several requests for the status in one write, so that the node reads all of them at
    /// once.
    pub(super) async fn send_at_once(&mut self, requests: &[u64]) {
        let mut out = BytesMut::new();
        let call = ClientCall::new(5_000, ClientRequest::Cluster(ClusterRequest::Status));
        for request in requests {
            write_frame(&mut out, FrameKind::Request, RequestId(*request), |out| {
                codec::encode_to(&call, out)
            });
        }
        self.say_bytes(&out).await;
    }

    /// Returns the next frame of the two-way stream, and reads no other.
    pub(super) async fn short_frame(&mut self) -> Frame {
        next_frame(&mut self.receive, &mut self.frames).await.unwrap().expect("a frame")
    }

    /// Returns the next frame of any stream. Skips receipts and reports of progress, which depend
    /// on the speed of the machine.
    pub(super) async fn frame(&mut self) -> Frame {
        loop {
            let short = pin!(next_frame(&mut self.receive, &mut self.frames));
            let frame = match select(short, self.one_way.next()).await {
                Either::Left((frame, _)) => {
                    frame.unwrap().expect("the stream ended before a frame")
                }
                Either::Right((frame, _)) => frame.expect("the connection ended before a frame"),
            };
            if !matches!(frame.kind, FrameKind::Receipt | FrameKind::Progress) {
                return frame;
            }
        }
    }

    pub(super) async fn hear<T: DeserializeOwned>(&mut self, kind: FrameKind) -> T {
        let frame = self.frame().await;
        assert_eq!(frame.kind, kind);
        codec::decode(&frame.body).unwrap()
    }

    pub(super) async fn goodbye(&mut self) -> RequestError {
        let goodbye = self.hear(FrameKind::Goodbye).await;
        assert!(self.receive.read_chunk(1, true).await.unwrap().is_none(), "data after a goodbye");
        goodbye
    }

    /// Whether the node closed the connection without a goodbye.
    pub(super) async fn is_cut_off(&mut self) -> bool {
        self.receive.read_chunk(1, true).await.is_err()
    }

    pub(super) async fn response(&mut self) -> (u64, Result<ClientResponse, RequestError>) {
        let frame = self.frame().await;
        assert_eq!(frame.kind, FrameKind::Response);
        (frame.request.0, codec::decode(&frame.body).unwrap())
    }

    pub(super) async fn status(&mut self) -> Status {
        self.send_request(99, ClientRequest::Cluster(ClusterRequest::Status)).await;
        match self.response().await {
            (99, Ok(ClientResponse::Status(status))) => *status,
            other => panic!("expected a status, found {other:?}"),
        }
    }
}

/// Returns the next frame; `None` if the stream has ended.
async fn next_frame(
    stream: &mut RecvStream,
    frames: &mut FrameReader,
) -> Result<Option<Frame>, ReadError> {
    loop {
        if let Some(frame) = frames.next_frame().unwrap() {
            return Ok(Some(frame));
        }
        let Some(chunk) = stream.read_chunk(64 << 10, true).await? else { return Ok(None) };
        frames.buffer().extend_from_slice(&chunk.bytes);
    }
}

/// Accepts a one-way stream, and returns its frames.
fn one_way_frames(connection: Connection) -> BoxStream<'static, Frame> {
    let state = (connection, None::<RecvStream>, FrameReader::new(PEER_FRAME_BYTES_MAX));
    let frames = unfold(state, |(connection, stream, mut frames)| async move {
        let mut stream =
            if let Some(stream) = stream { stream } else { connection.accept_uni().await.ok()? };
        let frame = next_frame(&mut stream, &mut frames).await.ok()??;
        Some((frame, (connection, Some(stream), frames)))
    });
    frames.boxed()
}

pub(super) fn client_hello(versions: (u16, u16)) -> ClientHello {
    ClientHello {
        versions,
        session: None,
        access_token: None,
        software: "test".to_owned(),
        features: Features::OWN,
        claim: shoal_protocol::client::SessionClaim::InUse,
    }
}

pub(super) fn peer_hello(cluster: ClusterId, node: NodeId) -> PeerHello {
    PeerHello {
        versions: PROTOCOL_VERSIONS,
        cluster,
        member: Member {
            node,
            name: "b".to_owned(),
            zone: "zone".to_owned(),
            weight: 100,
            advertise_peer: Vec::new(),
            advertise_client: Vec::new(),
            version: "test".to_owned(),
            incarnation: Actor::incarnation(1),
            boot_nonce: 1,
            layouts: Vec::new(),
            presence: Presence::Stays,
            condition: MemberCondition::Working,
            features: Features::OWN,
            region: String::new(),
        },
        view: ViewId(0),
        founded: None,
        wall: WallTime(0),
        agreed_wall: None,
    }
}

const WINDOW_BYTES: u32 = 32 << 10;
