//! QUIC: byte streams to nodes over UDP, with a pinned cluster CA.
//!
//! Shape: one endpoint for each address family, created at first use. Each connection attempt
//! resolves the name again, tries all its addresses, each a little after the one before (RFC 8305
//! §5), and keeps the first that responds. One bidirectional stream per connection carries all
//! messages (docs/design/wire.md#frames). Source of the transport settings:
//! docs/design/wire.md#quic-settings.

mod path;
mod pin;

use std::io::ErrorKind;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use quinn::congestion::CubicConfig;
use quinn::crypto::rustls::QuicClientConfig;
use quinn::{
    ClientConfig, ConnectError, Connection, Endpoint, IdleTimeout, MtuDiscoveryConfig,
    TransportConfig, VarInt,
};
use rustls::CipherSuite;
use rustls::crypto::CryptoProvider;
use tokio::net::UdpSocket;
use tokio::time::sleep;

use crate::error::Error;
use crate::transport::{Dial, DialError, Dialing, Stream, locked};
use crate::url::CaPin;
use path::MonitoredPath;
use pin::{NODE_SERVER_NAME, PinnedCa};

pub(crate) struct QuicDial {
    config: ClientConfig,
    endpoints: Arc<Mutex<Endpoints>>,
}

#[derive(Default)]
struct Endpoints {
    v4: Option<Endpoint>,
    v6: Option<Endpoint>,
}

impl Endpoints {
    fn close(&self) {
        for endpoint in self.v4.iter().chain(&self.v6) {
            endpoint.close(VarInt::from_u32(0), b"");
        }
    }
}

impl QuicDial {
    /// Creates a dialer that trusts only the cluster with this CA hash.
    pub(crate) fn new(ca: CaPin) -> Result<Self, Error> {
        let wrong = |error: &dyn std::fmt::Display| Error::Config {
            reason: format!("cannot set up TLS: {error}"),
        };
        let provider = provider();
        let mut tls = rustls::ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(|error| wrong(&error))?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(PinnedCa::new(ca, provider)))
            .with_no_client_auth();
        tls.alpn_protocols = vec![ALPN.to_vec()];
        let quic = QuicClientConfig::try_from(tls).map_err(|error| wrong(&error))?;
        let mut config = ClientConfig::new(Arc::new(quic));
        config.transport_config(Arc::new(transport()));

        let endpoints = Arc::new(Mutex::new(Endpoints::default()));
        let mut all = locked(&ALL_ENDPOINTS);
        all.retain(|other| other.strong_count() > 0);
        all.push(Arc::downgrade(&endpoints));
        Ok(Self { config, endpoints })
    }

    fn endpoint(&self, to: SocketAddr) -> std::io::Result<Endpoint> {
        let mut endpoints = locked(&self.endpoints);
        let (slot, any): (_, SocketAddr) = match to {
            SocketAddr::V4(_) => (&mut endpoints.v4, (Ipv4Addr::UNSPECIFIED, 0).into()),
            SocketAddr::V6(_) => (&mut endpoints.v6, (Ipv6Addr::UNSPECIFIED, 0).into()),
        };
        if let Some(endpoint) = slot {
            return Ok(endpoint.clone());
        }
        let endpoint = Endpoint::client(any)?;
        *slot = Some(endpoint.clone());
        Ok(endpoint)
    }

    async fn dial_at(&self, address: &str) -> Result<Stream, DialError> {
        let unreachable =
            |reason: String| DialError::Unreachable { address: address.into(), reason };
        let resolved = tokio::net::lookup_host(address)
            .await
            .map_err(|error| unreachable(error.to_string()))?;
        let mut addresses = resolved.collect::<Vec<_>>().into_iter();

        let mut last = unreachable("the name does not resolve to an address".into());
        let mut attempts: FuturesUnordered<_> =
            addresses.next().map(|to| self.connect(to)).into_iter().collect();
        loop {
            tokio::select! {
                Some(end) = attempts.next() => match end {
                    Ok(connection) => return self.stream(connection).await.map_err(unreachable),
                    Err(error) if is_untrusted(&error) => {
                        last = DialError::Untrusted { address: address.into(), reason: error };
                    }
                    Err(error) => last = unreachable(error),
                },
                () = sleep(NEXT_ADDRESS_AFTER), if !attempts.is_empty() && addresses.len() > 0 => {}
                else => {}
            }

            // An attempt has failed or is slow, so the next address joins the race.
            match addresses.next() {
                Some(to) => attempts.push(self.connect(to)),
                None if attempts.is_empty() => return Err(last),
                None => {}
            }
        }
    }

    async fn stream(&self, connection: Connection) -> Result<Stream, String> {
        let (writer, reader) = connection.open_bi().await.map_err(|error| error.to_string())?;
        let endpoint =
            self.endpoint(connection.remote_address()).map_err(|error| error.to_string())?;
        let path = MonitoredPath::start(connection, endpoint, self.config.clone());
        Ok(Stream { reader: Box::new(reader), writer: Box::new(writer), path: Box::new(path) })
    }

    async fn connect(&self, to: SocketAddr) -> Result<Connection, String> {
        let start = || -> Result<_, String> {
            let endpoint = self.endpoint(to).map_err(|error| error.to_string())?;
            Ok(endpoint.connect_with(self.config.clone(), to, NODE_SERVER_NAME))
        };
        let mut connecting = start()?;
        // An endpoint ends with the runtime in which it was created.
        if matches!(connecting, Err(ConnectError::EndpointStopping)) {
            *locked(&self.endpoints) = Endpoints::default();
            connecting = start()?;
        }
        let connecting = connecting.map_err(|error| error.to_string())?;
        tokio::select! {
            end = connecting => end.map_err(|error| error.to_string()),
            () = refusal(to) => Err("connection refused".into()),
        }
    }
}

/// Closes the connections of all clients of this process, which must not be used afterwards. Call
/// it before the process exits, or nodes count the connections for ten more seconds. It waits for
/// no response.
pub async fn close_all_connections() {
    let all = std::mem::take(&mut *locked(&ALL_ENDPOINTS));
    if all.is_empty() {
        return;
    }
    for endpoints in all.iter().filter_map(Weak::upgrade) {
        locked(&endpoints).close();
    }
    until_last_packets_are_sent().await;
}

/// Gives quinn's tasks a moment to send the closing packets, also those of dropped clients.
/// `Endpoint::wait_idle` would take about 100 ms.
async fn until_last_packets_are_sent() {
    sleep(CLOSE_PAUSE).await;
    tokio::task::yield_now().await;
}

/// Completes when the machine at `to` reports that no process listens on the port. QUIC's own
/// socket does not get that report, because it is not connected.
async fn refusal(to: SocketAddr) {
    let any: SocketAddr = if to.is_ipv4() {
        (Ipv4Addr::UNSPECIFIED, 0).into()
    } else {
        (Ipv6Addr::UNSPECIFIED, 0).into()
    };
    let is_refused = async {
        let socket = UdpSocket::bind(any).await?;
        socket.connect(to).await?;
        // This datagram is too small for a QUIC packet, so a node drops it.
        socket.send(&[0]).await?;
        socket.recv(&mut [0]).await
    };
    if !is_refused.await.is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused) {
        std::future::pending().await
    }
}

impl Dial for QuicDial {
    fn dial<'a>(&'a self, address: &'a str) -> Dialing<'a> {
        Box::pin(self.dial_at(address))
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        locked(&self.endpoints).close();
        Box::pin(until_last_packets_are_sent())
    }
}

/// Returns whether the handshake failed because of the certificate. The verifier's message is part
/// of the connection's error.
fn is_untrusted(reason: &str) -> bool {
    reason.contains(pin::UNTRUSTED) || reason.contains("invalid peer certificate")
}

/// Returns the TLS provider: ring with TLS 1.3, AES-128 first, as nodes prefer it.
fn provider() -> Arc<CryptoProvider> {
    #[expect(
        deprecated,
        reason = "the other provider would bring a second library of cryptography"
    )]
    let mut provider = rustls::crypto::ring::default_provider();
    provider
        .cipher_suites
        .sort_by_key(|suite| suite.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256);
    Arc::new(provider)
}

fn transport() -> TransportConfig {
    let mut mtu = MtuDiscoveryConfig::default();
    mtu.upper_bound(MTU_MAX);
    let mut congestion = CubicConfig::default();
    congestion.initial_window(INITIAL_WINDOW_BYTES);
    let mut transport = TransportConfig::default();
    transport
        .mtu_discovery_config(Some(mtu))
        .congestion_controller_factory(Arc::new(congestion))
        .initial_rtt(INITIAL_RTT)
        .keep_alive_interval(Some(KEEP_ALIVE))
        .max_idle_timeout(Some(IdleTimeout::from(VarInt::from_u32(IDLE_MS_MAX))))
        .stream_receive_window(VarInt::from_u32(WINDOW_BYTES))
        .receive_window(VarInt::from_u32(WINDOW_BYTES))
        .max_concurrent_bidi_streams(VarInt::from_u32(0))
        .max_concurrent_uni_streams(VarInt::from_u32(0));
    transport
}

/// The endpoints of each client. Its background tasks can keep them open after it was dropped.
static ALL_ENDPOINTS: Mutex<Vec<Weak<Mutex<Endpoints>>>> = Mutex::new(Vec::new());

/// Time for sending the last packets: the shortest that a timer waits.
const CLOSE_PAUSE: Duration = Duration::from_millis(1);
/// Delay before the next address of a name is tried in parallel (RFC 8305 §8).
const NEXT_ADDRESS_AFTER: Duration = Duration::from_millis(250);
/// What native clients speak (docs/design/wire.md#one-port).
const ALPN: &[u8] = b"shoal/1";
/// Initial congestion window. One packet that probes for `MTU_MAX` takes much of quinn's default of
/// 12 kB, and a close frame queued after it was seen to be lost.
const INITIAL_WINDOW_BYTES: u64 = 65_000;
/// Assumed round trip. A lost handshake packet is repeated after three times this.
const INITIAL_RTT: Duration = Duration::from_millis(100);
/// Largest datagram. With larger ones, whole batches of datagrams (UDP segmentation offload) were
/// lost without an error.
const MTU_MAX: u16 = 6_500;
/// Keeps address translations open, and detects broken paths.
const KEEP_ALIVE: Duration = Duration::from_secs(3);
/// Time after which a silent connection is closed, in ms. A restarted node closes it at once.
const IDLE_MS_MAX: u32 = 10_000;
/// Bytes in flight from a node to this client: enough for a page of values over a long round trip.
const WINDOW_BYTES: u32 = 8 << 20;

#[cfg(test)]
mod tests;
