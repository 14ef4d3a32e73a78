//! The node's UDP socket, and the QUIC settings on it.
//!
//! One port serves all protocols, which ALPN tells apart.
//! Source: docs/design/wire.md#quic-settings, with the measurements behind all numbers that are not
//! marked as a guess.
//! Invariant: the key for stateless resets depends only on the secret, the node's id and the number
//! of the socket. So a peer or client of a killed process learns from the restarted one with its
//! next packet that the connection is over, instead of waiting for a timeout. No two sockets share
//! the key, or one would give an unauthenticated client the token that ends a live connection of
//! the other (RFC 9000 §21.11).

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use quinn::congestion::CubicConfig;
use quinn::{AckFrequencyConfig, EndpointConfig, MtuDiscoveryConfig, TransportConfig, VarInt};
use quinn_proto::RandomConnectionIdGenerator;
use quinn_proto::crypto::{CryptoError, HmacKey};
use shoal_protocol::id::NodeId;
use shoal_protocol::peer::LinkStream;
use socket2::{Domain, Protocol, SockRef, Socket, Type};

use super::handshakes::WAITING_COUNT_MAX;
use super::packets::{CheckingTls, FairRuntime};
use super::windows::NARROW_BYTES;
use crate::auth::secret::ClusterSecret;
use crate::tls::NodeTls;

/// Binds the socket and requests the buffers that full speed needs. If the kernel grants less, the
/// receive window is smaller. `is_shared`: another socket of this node has the port.
pub(crate) fn bind(listen: SocketAddr, is_shared: bool) -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::for_address(listen), Type::DGRAM, Some(Protocol::UDP))?;
    if is_shared {
        share_port(&socket)?;
    }
    // Errors are ignored, because a small buffer only makes the node slower.
    let _ = socket.set_recv_buffer_size(SOCKET_BUFFER_BYTES);
    let _ = socket.set_send_buffer_size(SOCKET_BUFFER_BYTES);
    socket.set_nonblocking(true)?;
    socket.bind(&listen.into())?;
    Ok(socket.into())
}

/// Lets further sockets use the port of this one. The kernel then gives all packets from one
/// address and port to the same socket.
#[cfg(target_os = "linux")]
pub(crate) fn share_port(socket: &Socket) -> io::Result<()> {
    socket.set_reuse_port(true)
}

/// Fails, because other systems do not spread the packets over the sockets.
#[cfg(not(target_os = "linux"))]
pub(crate) fn share_port(_: &Socket) -> io::Result<()> {
    Err(io::Error::new(io::ErrorKind::Unsupported, "several `io_threads` need Linux"))
}

/// The QUIC settings that contain this node's certificate. When they change, existing connections
/// keep the old ones.
pub(crate) struct QuicConfigs {
    /// For incoming connections.
    server: quinn::ServerConfig,
    /// For connections to other nodes.
    pub(crate) dialer: DialerConfigs,
}

/// Settings for connections to other nodes.
#[derive(Clone)]
pub(crate) struct DialerConfigs {
    pub(crate) peer: quinn::ClientConfig,
    pub(crate) gossip: quinn::ClientConfig,
}

/// Starts QUIC on a bound socket. With `configs` it accepts connections, which the `acceptor`
/// takes.
/// `number` tells the sockets of a node apart.
pub(crate) fn open(
    socket: UdpSocket,
    configs: Option<&QuicConfigs>,
    secret: &ClusterSecret,
    node: NodeId,
    number: u8,
) -> io::Result<quinn::Endpoint> {
    let mut config = EndpointConfig::new(Arc::new(reset_key(secret, node, number)));

    // quinn's default has only 2^24 ids. A new handshake would then often get the id of an open
    // connection, and hang.
    config.cid_generator(|| Box::new(RandomConnectionIdGenerator::default()));
    config.max_udp_payload_size(MTU_BYTES_MAX).expect("6,500 is above QUIC's least of 1,200");

    quinn::Endpoint::new(
        config,
        configs.map(|configs| configs.server.clone()),
        socket,
        Arc::new(FairRuntime),
    )
}

/// Returns the key of a socket for stateless resets.
fn reset_key(secret: &ClusterSecret, node: NodeId, number: u8) -> ResetKey {
    let of: Vec<u8> = node.0.to_be_bytes().into_iter().chain([number]).collect();
    ResetKey(secret.derive("stateless reset", &of))
}

/// Uses another certificate for new incoming connections.
pub(crate) fn renew(endpoint: &quinn::Endpoint, configs: &QuicConfigs) {
    endpoint.set_server_config(Some(configs.server.clone()));
}

/// Creates the settings of all connections, for a socket with this receive window.
pub(crate) fn configs(tls: &NodeTls, window_bytes: u32) -> QuicConfigs {
    let mut server = quinn::ServerConfig::with_crypto(Arc::new(CheckingTls(tls.server.clone())));
    let mut to_all = transport(window_bytes, IDLE_SERVER);
    // The kind of the other end is known only after the handshake. Only gossip uses the datagrams.
    to_all.datagram_receive_buffer_size(Some(DATAGRAMS_BYTES_MAX));
    to_all.max_concurrent_uni_streams(VarInt::from_u32(HTTP3_STREAMS_COUNT));
    to_all.receive_window(VarInt::from_u32(NARROW_BYTES)).send_window(NARROW_BYTES.into());
    server.transport_config(Arc::new(to_all));
    // Peers and clients that change their address dial again. A connection that can move would only
    // help attackers.
    server.migration(false);
    server.max_incoming(INCOMING_COUNT_MAX);
    server.incoming_buffer_size(ATTEMPT_BYTES_MAX).incoming_buffer_size_total(INCOMING_BYTES_MAX);

    let mut peer = quinn::ClientConfig::new(tls.peer_client.clone());
    let mut to_peers = transport(window_bytes, IDLE_PEER);
    to_peers.keep_alive_interval(Some(KEEP_ALIVE_PEER));
    to_peers.max_concurrent_uni_streams(VarInt::from_u32(LinkStream::COUNT - 1));
    // A full stream must leave the others their windows.
    to_peers.receive_window(VarInt::from_u32(LinkStream::COUNT * window_bytes));
    to_peers.send_window((LinkStream::COUNT * WINDOW_BYTES_MAX).into());
    peer.transport_config(Arc::new(to_peers));

    let mut gossip = quinn::ClientConfig::new(tls.gossip_client.clone());
    let mut to_members = transport(window_bytes, IDLE_GOSSIP);
    to_members.datagram_receive_buffer_size(Some(DATAGRAMS_BYTES_MAX));
    to_members.datagram_send_buffer_size(DATAGRAMS_BYTES_MAX);
    gossip.transport_config(Arc::new(to_members));
    QuicConfigs { server, dialer: DialerConfigs { peer, gossip } }
}

/// Returns the connection attempt, unless its sender must first prove its address. `is_busy`: many
/// attempts wait.
pub(crate) fn screen(
    endpoint: &quinn::Endpoint,
    incoming: quinn::Incoming,
    is_busy: bool,
) -> Option<quinn::Incoming> {
    if (is_busy || endpoint.open_connections() >= RETRY_ABOVE_COUNT) && incoming.may_retry() {
        // With many connections or attempts, the sender must prove its address before this node
        // spends CPU on a handshake. The sender tries again at once.
        let _ = incoming.retry();
        None
    } else {
        Some(incoming)
    }
}

fn transport(window_bytes: u32, idle: Duration) -> TransportConfig {
    let mut mtu = MtuDiscoveryConfig::default();
    mtu.upper_bound(MTU_BYTES_MAX);
    let mut congestion = CubicConfig::default();
    congestion.initial_window(INITIAL_WINDOW_BYTES);
    let mut acks = AckFrequencyConfig::default();
    acks.ack_eliciting_threshold(VarInt::from_u32(ACK_EVERY_PACKETS));

    let mut transport = TransportConfig::default();
    transport.enable_segmentation_offload(true);
    transport.mtu_discovery_config(Some(mtu));
    transport.ack_frequency_config(Some(acks));
    transport.congestion_controller_factory(Arc::new(congestion));
    transport.initial_rtt(INITIAL_RTT);

    transport.stream_receive_window(VarInt::from_u32(window_bytes));
    transport.receive_window(VarInt::from_u32(window_bytes));
    transport.send_window(u64::from(WINDOW_BYTES_MAX));

    transport.max_concurrent_bidi_streams(VarInt::from_u32(STREAMS_COUNT_MAX));
    transport.max_concurrent_uni_streams(VarInt::from_u32(0));
    transport.datagram_receive_buffer_size(None);
    transport.max_idle_timeout(Some(idle.try_into().expect("seconds fit QUIC's milliseconds")));
    transport
}

/// Returns three quarters of the socket's receive buffer. With a larger window, bursts would lose
/// packets, and each loss costs a round trip.
pub(crate) fn receive_window_bytes(socket: &UdpSocket) -> u32 {
    // Linux reports twice the granted size, because it includes its own overhead.
    let granted = SockRef::from(socket).recv_buffer_size().unwrap_or(0) / 2;
    u32::try_from(granted / 4 * 3).unwrap_or(u32::MAX).clamp(WINDOW_BYTES_MIN, WINDOW_BYTES_MAX)
}

/// Keyed BLAKE3, which authenticates the tokens of stateless resets.
struct ResetKey([u8; 32]);

impl HmacKey for ResetKey {
    fn sign(&self, data: &[u8], signature_out: &mut [u8]) {
        signature_out.copy_from_slice(blake3::keyed_hash(&self.0, data).as_bytes());
    }

    fn signature_len(&self) -> usize {
        blake3::OUT_LEN
    }

    fn verify(&self, data: &[u8], signature: &[u8]) -> Result<(), CryptoError> {
        // `Hash` compares in constant time.
        let found = blake3::Hash::from_slice(signature).map_err(|_| CryptoError)?;
        if blake3::keyed_hash(&self.0, data) == found { Ok(()) } else { Err(CryptoError) }
    }
}

/// Size requested from the kernel for each direction, in bytes. Larger values of `rmem_max` are
/// rare without tuning.
const SOCKET_BUFFER_BYTES: usize = 4 << 20;
/// Largest UDP payload that is tried on a path. A GSO batch has ten of them and must stay below
/// 65,507 bytes, or it is lost without an error.
pub(crate) const MTU_BYTES_MAX: u16 = 6_500;
/// First congestion window in bytes: ten packets (RFC 9002 §7.2) of the largest size. If they had
/// the smallest size, a single probe for larger packets would nearly fill the window. Everything
/// else would wait for a round trip, and a close could wait for ever.
const INITIAL_WINDOW_BYTES: u64 = 10 * MTU_BYTES_MAX as u64;
/// Round-trip time assumed before the first measurement. A lost first packet is repeated after
/// three times this value. Guess for nodes in one region; with QUIC's default of 333 ms, a node
/// that has just restarted would wait a second. A much lower value would repeat first packets in
/// vain between distant regions.
const INITIAL_RTT: Duration = Duration::from_millis(100);
/// Most packets received before an acknowledgement. Compared with QUIC's default of 2, small
/// messages take 18 % less CPU.
const ACK_EVERY_PACKETS: u32 = 10;
/// Largest receive window in bytes. Larger ones lost packets in measurements.
pub(crate) const WINDOW_BYTES_MAX: u32 = 3 << 20;
/// Smallest receive window in bytes. A kernel without tuning can buffer this much (its socket
/// buffer has 208 KiB).
const WINDOW_BYTES_MIN: u32 = 128 << 10;
/// Two-way streams that a peer or client can open.
const STREAMS_COUNT_MAX: u32 = 1;
/// One-way streams that HTTP/3 needs (RFC 9114 §6.2). Browsers require them in the handshake, when
/// the node does not know yet that a browser connects. Links use two of them. Elsewhere, such a
/// stream ends the connection.
const HTTP3_STREAMS_COUNT: u32 = 3;
/// Silence after which an incoming connection is closed. Clients can be idle for long; they set a
/// shorter time if they want one.
const IDLE_SERVER: Duration = Duration::from_secs(30);
/// Silence after which a connection to a peer is closed. Guess: a few lost keep-alives. A shorter
/// time closes links after a brief pause; with a longer one, requests go to a dead node for longer.
const IDLE_PEER: Duration = Duration::from_secs(4);
/// Silence after which a gossip connection is closed. It is opened again when it is needed. Guess:
/// in a cluster of up to 30 members, any two exchange gossip more often than this. A shorter time
/// needs more handshakes; a longer one keeps more connections in a large cluster.
const IDLE_GOSSIP: Duration = Duration::from_secs(30);
/// Most bytes of datagrams kept for each connection when the reader or the path is slow. The oldest
/// are dropped first. Guess: several packets. With less, bursts lose gossip; more costs memory for
/// each connection.
const DATAGRAMS_BYTES_MAX: usize = 64 << 10;
/// Interval of keep-alives on an idle connection, sent by the node that has dialed.
const KEEP_ALIVE_PEER: Duration = Duration::from_secs(1);
/// Most attempts that QUIC keeps, and the bytes kept for them: those in the queue, and those that
/// have just arrived.
const INCOMING_COUNT_MAX: usize = 2 * WAITING_COUNT_MAX;
const INCOMING_BYTES_MAX: u64 = 2 << 20;
/// Most bytes kept for one attempt beside its first packet. A browser's hello has two packets,
/// which it may repeat.
const ATTEMPT_BYTES_MAX: u64 = 8 << 10;
/// With more open connections than this, a sender must first prove its address. Guess. The proof
/// costs a new connection one round trip. A higher count lets forged packets start more handshakes.
const RETRY_ABOVE_COUNT: usize = 256;
/// Most connections from addresses of cluster nodes, in addition to those of clients. Each node has
/// up to four, and a cluster up to 100 nodes.
pub(crate) const MEMBERS_CONNECTIONS_COUNT: usize = 500;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::secret::ClusterSecrets;
    use crate::quic::packets::ConnectionTask;
    use crate::tls::web_certificate::WebCertificates;
    use crate::tls::{NODE_SERVER_NAME, NodeIdentity, provider};

    #[tokio::test(start_paused = true)]
    async fn a_closed_connection_is_freed_before_its_timeouts_have_passed() {
        let secret = ClusterSecret::new([1; 32]);
        let node = NodeId(1);
        let loopback = "127.0.0.1:0".parse().unwrap();
        let secrets = ClusterSecrets::one(secret.clone());
        let web = Arc::new(WebCertificates::new(secrets.clone(), provider()));
        let configs = configs(
            &NodeTls::new(&NodeIdentity { node, secrets, files: None }, web).unwrap(),
            WINDOW_BYTES_MIN,
        );
        let open_endpoint = |number| {
            open(bind(loopback, false).unwrap(), Some(&configs), &secret, node, number).unwrap()
        };
        let server = open_endpoint(0);
        let client = open_endpoint(1);

        let dialing = client
            .connect_with(configs.dialer.peer, server.local_addr().unwrap(), NODE_SERVER_NAME)
            .unwrap();
        let (connecting, task) = ConnectionTask::accept(server.accept().await.unwrap()).unwrap();
        let began = tokio::time::Instant::now();
        drop(connecting);
        task.end(VarInt::from_u32(0)).await;
        server.wait_idle().await;
        assert!(began.elapsed() < INITIAL_RTT);
        assert!(matches!(dialing.await, Err(quinn::ConnectionError::ConnectionClosed(_))));
    }

    #[tokio::test]
    async fn no_socket_resets_the_connections_of_another_one() {
        let secret = ClusterSecret::new([1; 32]);
        let node = NodeId(1);
        let loopback = "127.0.0.1:0".parse().unwrap();
        let outsider = tokio::net::UdpSocket::bind(loopback).await.unwrap();
        let mut tokens = Vec::new();
        for number in [0, 2, 2] {
            let endpoint =
                open(bind(loopback, false).unwrap(), None, &secret, node, number).unwrap();
            // A short header, any connection id, and a body.
            outsider.send_to(&[0x40; 90], endpoint.local_addr().unwrap()).await.unwrap();
            let mut reset = [0; 100];
            let length = outsider.recv(&mut reset).await.unwrap();
            tokens.push(reset[length - 16..length].to_vec());
        }
        assert_ne!(tokens[0], tokens[1]);
        assert_eq!(tokens[1], tokens[2], "a restarted process knows the tokens of the killed one");
    }
}
