//! QUIC with the settings of Shoal (node/server/src/quic/endpoint.rs).

use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use quinn::congestion::CubicConfig;
use quinn::rustls::RootCertStore;
use quinn::rustls::pki_types::PrivatePkcs8KeyDer;
use quinn::{
    AckFrequencyConfig, ClientConfig, Endpoint, EndpointConfig, MtuDiscoveryConfig, ServerConfig,
    TokioRuntime, TransportConfig,
};
use rcgen::{CertificateParams, KeyPair};

use crate::Outcome;

/// The name in the certificate of every node.
pub const SERVER_NAME: &str = "localhost";

/// Opens an endpoint that can both accept and dial.
pub fn endpoint(address: SocketAddr) -> Outcome<Endpoint> {
    // All processes derive the same certificate from the same key, so none has to be passed around.
    let key = PrivatePkcs8KeyDer::from([ED25519_PKCS8_HEADER.as_slice(), &[7; 32]].concat());
    let certificate = CertificateParams::new([SERVER_NAME.into()])?
        .self_signed(&KeyPair::try_from(&key)?)?
        .der()
        .clone();
    let mut roots = RootCertStore::empty();
    roots.add(certificate.clone())?;

    let transport = Arc::new(transport());
    let mut server = ServerConfig::with_single_cert(vec![certificate], key.into())?;
    server.transport_config(Arc::clone(&transport));
    let mut client = ClientConfig::with_root_certificates(Arc::new(roots))?;
    client.transport_config(transport);

    let socket = UdpSocket::bind(address)?;
    socket2::SockRef::from(&socket).set_recv_buffer_size(SOCKET_BUFFER_BYTES)?;
    socket2::SockRef::from(&socket).set_send_buffer_size(SOCKET_BUFFER_BYTES)?;
    let mut config = EndpointConfig::default();
    config.max_udp_payload_size(MTU_BYTES_MAX)?;
    let mut endpoint = Endpoint::new(config, Some(server), socket, Arc::new(TokioRuntime))?;
    endpoint.set_default_client_config(client);
    Ok(endpoint)
}

fn transport() -> TransportConfig {
    let mut mtu = MtuDiscoveryConfig::default();
    mtu.upper_bound(MTU_BYTES_MAX);
    let mut congestion = CubicConfig::default();
    congestion.initial_window(INITIAL_WINDOW_BYTES);
    let mut acks = AckFrequencyConfig::default();
    acks.ack_eliciting_threshold(ACK_EVERY_PACKETS.into());

    let mut transport = TransportConfig::default();
    transport.mtu_discovery_config(Some(mtu));
    transport.congestion_controller_factory(Arc::new(congestion));
    transport.ack_frequency_config(Some(acks));
    // The links between nodes are idle while other systems are measured, and nothing dials again.
    transport.keep_alive_interval(Some(Duration::from_secs(5)));
    transport
}

/// What precedes the 32 bytes of an Ed25519 key in PKCS #8 (RFC 8410, section 10.3).
const ED25519_PKCS8_HEADER: [u8; 16] = [
    0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20,
];
const MTU_BYTES_MAX: u16 = 6_500;
const INITIAL_WINDOW_BYTES: u64 = 65_000;
const ACK_EVERY_PACKETS: u32 = 10;
const SOCKET_BUFFER_BYTES: usize = 4 << 20;
