//! Accepts HTTPS and plain HTTP on one port.
//!
//! Shape: a TLS connection begins with the byte of a handshake record, and no HTTP method begins
//! with that byte.

use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use rustls::ServerConfig as TlsConfig;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::TlsAcceptor;

use super::listener::CountedStream;
use super::routes::HttpConnection;
use crate::config::ServerConfig;
use crate::limits::time_shares::Stepped;
use crate::tls::current::CurrentCertificates;
use crate::tls::https_certificate::{HttpsAuthority, self_issued};
use crate::tls::{NODE_SERVER_NAME, TlsError, provider};

/// Recognizes TLS connections, and performs their handshakes.
#[derive(Clone)]
pub(crate) struct Secure(TlsAcceptor);

/// A connection that carries HTTP, encrypted or not.
pub(super) trait HttpStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> HttpStream for S {}

/// A TLS stream that takes a write only when the earlier ones have left. rustls responds to a key
/// update at each attempt to write, even if its queue is full. So a client that reads nothing could
/// make that queue grow without end.
struct FlushedFirst<S>(S);

impl Secure {
    /// Creates the TLS settings of a node that listens on this address.
    ///
    /// # Errors
    /// `TlsError::File` if the configured files do not contain a certificate with its key.
    pub(crate) fn new(
        config: &ServerConfig,
        listen: SocketAddr,
        current: Arc<CurrentCertificates>,
    ) -> Result<Self, TlsError> {
        let builder =
            TlsConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
        let shown =
            Arc::new(ByServerName { https: certificates(config, listen, &current)?, current });
        let mut tls =
            builder.map_err(TlsError::new)?.with_no_client_auth().with_cert_resolver(shown);
        tls.alpn_protocols = vec![b"http/1.1".to_vec()];
        Ok(Self(TlsAcceptor::from(Arc::new(tls))))
    }

    /// Finishes the TLS handshake of a connection that begins with one, and notes that the
    /// connection is encrypted. The caller limits the time.
    pub(super) async fn open(
        &self,
        stream: CountedStream,
        link: HttpConnection,
    ) -> io::Result<(Box<dyn HttpStream>, HttpConnection)> {
        let mut first = [0];
        // If the client has closed the connection without sending a byte, the code for HTTP
        // handles that.
        stream.socket.peek(&mut first).await?;
        // Share the thread's time at the lowest layer. A flood of empty TLS records or
        // WebSocket frames then counts, too.
        let stream = Stepped(stream);
        if first != [HANDSHAKE_RECORD] {
            return Ok((Box::new(stream) as Box<dyn HttpStream>, link));
        }
        let stream = FlushedFirst(self.0.accept(stream).await?);
        Ok((
            Box::new(stream) as Box<dyn HttpStream>,
            HttpConnection { is_private: true, is_tls: true, ..link },
        ))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for FlushedFirst<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for FlushedFirst<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(Pin::new(&mut self.0).poll_flush(cx))?;
        Pin::new(&mut self.0).poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

/// Shows the certificate of QUIC to a client that asks for its name, so that the pin of a
/// `shoal://` URL also verifies HTTPS.
#[derive(Debug)]
struct ByServerName {
    https: Arc<dyn ResolvesServerCert>,
    current: Arc<CurrentCertificates>,
}

impl ResolvesServerCert for ByServerName {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        if hello.server_name() == Some(NODE_SERVER_NAME) {
            self.current.node()
        } else {
            self.https.resolve(hello)
        }
    }
}

/// Returns the source of certificates for a node with this configuration. Must be called on the
/// main thread, where a task then watches the files.
///
/// # Errors
/// `TlsError::File` if the configured files do not contain a certificate with its key.
fn certificates(
    config: &ServerConfig,
    listen: SocketAddr,
    current: &CurrentCertificates,
) -> Result<Arc<dyn ResolvesServerCert>, TlsError> {
    if let Some(files) = &config.web.certificate {
        let followed = files.follow()?;
        current.follow_https(&followed);
        return Ok(followed);
    }
    let authority = HttpsAuthority::derive(config.secrets_or_public().first())?;
    let advertised =
        config.advertise_client.iter().chain(&config.advertise_peer).map(String::as_str);
    let listed = config.web.origins.iter().filter_map(|origin| Some(origin.split_once("://")?.1));
    Ok(self_issued(authority, advertised.chain(listed), listen.ip()))
}

/// The first byte of a TLS connection (`ContentType`, RFC 8446 §5.1).
const HANDSHAKE_RECORD: u8 = 0x16;

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::FutureExt;
    use rustls::{ClientConfig, RootCertStore};
    use rustls_pki_types::pem::PemObject;
    use rustls_pki_types::{CertificateDer, ServerName};
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
    use tokio::net::{TcpListener, TcpStream};
    use tokio::sync::Semaphore;
    use tokio_rustls::TlsConnector;
    use tokio_rustls::server::TlsStream;

    use super::*;
    use crate::auth::secret::ClusterSecrets;
    use crate::config::Settings;
    use crate::http::listener::CountingListener;
    use crate::limits::connection_limit::ConnectionLimit;
    use crate::tls::https_certificate::HttpsAuthority;

    /// Returns both ends of TLS for a node at `address`.
    fn tls_ends(address: SocketAddr) -> (Secure, TlsConnector) {
        let config =
            Settings { data_dir: Some("d".into()), name: Some("a".into()), ..Settings::default() };
        let mut roots = RootCertStore::empty();
        let authority = HttpsAuthority::derive(ClusterSecrets::public().first()).unwrap();
        roots.add(CertificateDer::from_pem_slice(authority.pem().as_bytes()).unwrap()).unwrap();
        let tls = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .unwrap();
        let tls =
            TlsConnector::from(Arc::new(tls.with_root_certificates(roots).with_no_client_auth()));
        (Secure::new(&config.resolve().unwrap(), address, Arc::default()).unwrap(), tls)
    }

    #[tokio::test]
    async fn key_updates_of_a_client_that_reads_nothing_queue_no_responses() {
        let (secure, tls) = tls_ends(([127, 0, 0, 1], 7400).into());
        let (near, far) = duplex(16 << 10);
        let (server, client) = tokio::join!(
            secure.0.accept(near),
            tls.connect(ServerName::try_from("127.0.0.1").unwrap(), far)
        );
        let mut server = FlushedFirst(server.unwrap());
        let mut client = client.unwrap();
        while server.write(&[0; 1_000]).now_or_never().is_some() {}
        let queued_bytes = |server: &mut FlushedFirst<TlsStream<_>>| {
            server.0.get_mut().1.process_new_packets().unwrap().tls_bytes_to_write()
        };
        let before = queued_bytes(&mut server);

        for _ in 0..100 {
            client.get_mut().1.refresh_traffic_keys().unwrap();
            client.write_u8(7).await.unwrap();
            client.flush().await.unwrap();
            assert_eq!(server.read_u8().await.unwrap(), 7);
            assert!(server.write(&[0]).now_or_never().is_none());
        }

        assert_eq!(queued_bytes(&mut server), before);
    }

    #[tokio::test]
    async fn a_connection_over_tls_counts_as_private_and_plain_http_does_not() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (secure, tls) = tls_ends(address);
        let listener = CountingListener {
            listener,
            files: Arc::new(Semaphore::new(2)),
            stall_max: Duration::MAX,
        };
        let open = async || {
            let (stream, _) = listener.accept().await.unwrap();
            let permit = Arc::new(ConnectionLimit::new(1).enter(None).unwrap());
            secure
                .open(
                    stream,
                    HttpConnection { is_private: false, is_tls: false, proxies: None, permit },
                )
                .await
                .unwrap()
        };

        let dial = async || {
            let stream = TcpStream::connect(address).await.unwrap();
            tls.connect(ServerName::try_from("127.0.0.1").unwrap(), stream).await.unwrap()
        };
        let ((_, link), _client) = tokio::join!(open(), dial());
        assert!(link.is_private && link.is_tls);

        let mut client = TcpStream::connect(address).await.unwrap();
        client.write_all(b"GET").await.unwrap();
        let (mut stream, link) = open().await;
        assert!(!link.is_private && !link.is_tls);
        let mut read = [0; 3];
        stream.read_exact(&mut read).await.unwrap();
        assert_eq!(&read, b"GET");
    }
}
