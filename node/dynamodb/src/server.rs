//! The gateway's HTTP server.
//!
//! Shape: one task for each connection. A request passes `guard`, gets its body within the bounds
//! of `memory`, and is performed for its caller (`front`). With a certificate, the port takes both
//! HTTPS and plain HTTP, so that health checks need no TLS.
//! Invariant: without a secret, the gateway listens only on a loopback address.

mod front;
mod guard;
mod metrics;

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use ipnet::IpNet;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;

use self::front::Front;
use crate::access_key::GatewaySecret;
use crate::caller::ClusterSettings;

/// A gateway that listens, and does not serve yet.
pub struct Gateway {
    listener: TcpListener,
    front: Arc<Front>,
    tls: Option<TlsAcceptor>,
}

/// The settings of a gateway.
#[derive(Debug)]
pub struct GatewaySettings {
    /// The cluster to serve.
    pub cluster: ClusterSettings,
    /// With a secret, requests must be signed with an access key. Without, all are accepted.
    pub secret: Option<GatewaySecret>,
    /// The certificate for HTTPS.
    pub tls: Option<ServerConfig>,
    /// The networks from which signed requests are accepted without TLS, besides loopback.
    pub trusted_proxies: Vec<IpNet>,
}

/// Why a gateway does not listen.
#[derive(Debug, thiserror::Error)]
pub enum ListenError {
    /// Anybody who reaches the address could use the gateway. Give it a secret.
    #[error("without a secret, the gateway listens only on a loopback address, not on {0}")]
    NeedsSecret(SocketAddr),
    /// The system has refused the address.
    #[error("the gateway cannot listen on {0}: {1}")]
    System(SocketAddr, io::Error),
}

impl Gateway {
    /// Begins to listen. The gateway connects to the cluster at its first request.
    pub async fn listen(
        address: SocketAddr,
        settings: GatewaySettings,
    ) -> Result<Self, ListenError> {
        let GatewaySettings { cluster, secret, tls, trusted_proxies } = settings;
        if secret.is_none() && !address.ip().to_canonical().is_loopback() {
            return Err(ListenError::NeedsSecret(address));
        }
        let listener = TcpListener::bind(address).await;
        Ok(Self {
            listener: listener.map_err(|error| ListenError::System(address, error))?,
            front: Arc::new(Front::new(cluster, guard::Guard { secret, trusted_proxies })),
            tls: tls.map(|tls| TlsAcceptor::from(Arc::new(tls))),
        })
    }

    /// Returns the address, with the port that the system has chosen.
    pub fn address(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// Serves until `stop` completes. Then it takes no more requests, and finishes those that have
    /// begun.
    pub async fn serve(self, stop: impl Future<Output = ()>) {
        let Self { listener, front, tls } = self;
        let (stopper, stopping) = watch::channel(false);
        let mut connections = JoinSet::new();
        let mut stop = pin!(stop);
        loop {
            tokio::select! {
                () = &mut stop => break,
                Some(_) = connections.join_next() => {}
                accepted = listener.accept(), if connections.len() < CONNECTIONS_COUNT_MAX => {
                    match accepted {
                        Ok((socket, peer)) => {
                            let front = Arc::clone(&front);
                            let connection = Connection { front, peer, stopping: stopping.clone() };
                            connections.spawn(connection.open(socket, tls.clone()));
                        }
                        Err(error) => {
                            tracing::warn!(%error, "cannot accept a connection");
                            sleep(ACCEPT_AGAIN_AFTER).await;
                        }
                    }
                }
            }
        }

        drop(listener);
        stopper.send_replace(true);
        let all_ended = async { while connections.join_next().await.is_some() {} };
        if timeout(front::REQUEST_TIME_MAX, all_ended).await.is_err() {
            tracing::warn!("closing connections whose requests have not ended");
        }
    }
}

/// One client's connection.
struct Connection {
    front: Arc<Front>,
    peer: SocketAddr,
    stopping: watch::Receiver<bool>,
}

impl Connection {
    async fn open(mut self, socket: TcpStream, tls: Option<TlsAcceptor>) {
        // Both options only affect speed and memory, so a failure is no reason to refuse a client.
        _ = socket.set_nodelay(true);
        #[cfg(target_os = "linux")]
        {
            // A client that does not read its response would keep that in memory for ever.
            _ = socket2::SockRef::from(&socket).set_tcp_user_timeout(Some(IDLE_TIME_MAX));
        }

        let mut first = [0];
        tokio::select! {
            _ = self.stopping.wait_for(|is_stopping| *is_stopping) => return,
            peeked = timeout(IDLE_TIME_MAX, socket.peek(&mut first)) => {
                if !matches!(peeked, Ok(Ok(1))) {
                    return;
                }
            }
        }
        match tls.filter(|_| first == [HANDSHAKE_RECORD]) {
            None => self.serve(socket, false).await,
            Some(tls) => {
                if let Ok(Ok(stream)) = timeout(HANDSHAKE_TIME_MAX, tls.accept(socket)).await {
                    self.serve(stream, true).await;
                }
            }
        }
    }

    async fn serve(self, stream: impl AsyncRead + AsyncWrite + Unpin, is_tls: bool) {
        let Self { front, peer, mut stopping } = self;
        let link = guard::Link::new(peer.ip().to_canonical(), is_tls);
        let service = service_fn(|request| front.respond(&link, request).map(Ok::<_, Infallible>));
        let mut builder = http1::Builder::new();
        builder.timer(TokioTimer::new()).header_read_timeout(IDLE_TIME_MAX);
        builder.max_buf_size(HEADERS_BYTES_MAX);
        let mut connection = pin!(builder.serve_connection(TokioIo::new(stream), service));

        // An error of the connection concerns only its client, which has noticed it.
        tokio::select! {
            _ = &mut connection => return,
            _ = stopping.wait_for(|is_stopping| *is_stopping) => {}
        }
        connection.as_mut().graceful_shutdown();
        _ = connection.await;
    }
}

/// As many as a node takes. Further clients wait in the system's queue.
const CONNECTIONS_COUNT_MAX: usize = 10_000;
/// SDKs send about 1 KiB of headers.
const HEADERS_BYTES_MAX: usize = 32 << 10;
/// Longer than the minute for which SDKs and load balancers keep an idle connection, so that they
/// close it first.
const IDLE_TIME_MAX: Duration = Duration::from_secs(75);
const HANDSHAKE_TIME_MAX: Duration = Duration::from_secs(10);
/// Accepting fails when the process has too many open files, which takes a while to pass.
const ACCEPT_AGAIN_AFTER: Duration = Duration::from_millis(100);
/// The first byte of a TLS connection (RFC 8446 §5.1). No HTTP method begins with it.
const HANDSHAKE_RECORD: u8 = 0x16;
