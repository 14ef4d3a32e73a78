//! HTTPS and WSS on the same port as HTTP, with the node's own certificate and with one from files.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use rcgen::{CertificateParams, KeyPair};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, ServerName};
use shoal_server::auth::{AccessConfig, Auth};
use shoal_server::config::{ServerConfig, WebConfig};
use shoal_server::tls::TlsError;
use shoal_server::tls::https_certificate::{HttpsAuthority, HttpsFiles};
use shoal_server::{Server, StartError};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

use super::caller::{Lone, config, secret, serving};
use super::web::page::{Page, fetch, fetch_over, websocket_over};

/// Connects as a client that trusts this authority (PEM) and expects a node with this name.
pub(super) async fn dial(
    address: SocketAddr,
    name: &str,
    authority: &str,
) -> io::Result<TlsStream<TcpStream>> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(authority.as_bytes()).unwrap()).unwrap();
    #[expect(
        deprecated,
        reason = "the other provider would bring a second library of cryptography"
    )]
    let config = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()));
    let config = config.with_safe_default_protocol_versions().unwrap();
    let connector =
        TlsConnector::from(Arc::new(config.with_root_certificates(roots).with_no_client_auth()));
    let name = ServerName::try_from(name.to_owned()).unwrap();
    let stream = TcpStream::connect(address).await?;
    // Some tests connect thousands of times; without this, every port would stay in use for a
    // minute.
    stream.set_zero_linger()?;
    connector.connect(name, stream).await
}

pub(super) fn own_authority() -> String {
    HttpsAuthority::derive(&secret(1)).unwrap().pem().to_owned()
}

#[tokio::test]
async fn a_client_that_trusts_the_clusters_ca_accepts_every_name_of_a_node() {
    let data = tempfile::tempdir().unwrap();
    let access = AccessConfig { auth: Auth::On, ..AccessConfig::open() };
    let advertise_client = vec!["db.example:7400".to_owned(), "192.0.2.1:7400".to_owned()];
    let server =
        serving(ServerConfig { access, advertise_client, ..config(data.path(), "a") }).await;
    let address = server.facts().local_address;
    let token = format!("Bearer {}", secret(1).operator_token());
    for name in ["127.0.0.1", "::1", "localhost", "db.example", "192.0.2.1"] {
        let host = if name == "::1" { "[::1]" } else { name };
        let stream = dial(address, name, &own_authority()).await.unwrap();
        let response =
            fetch_over(stream, "/v1/keyspaces", &[("host", host), ("authorization", &token)]).await;
        assert_eq!(response.status, 200, "{name}");
    }
    assert!(dial(address, "evil.example", &own_authority()).await.is_err());
    let foreign = HttpsAuthority::derive(&secret(2)).unwrap();
    assert!(dial(address, "localhost", foreign.pem()).await.is_err());
}

#[tokio::test]
async fn a_page_loaded_over_https_gets_wss_addresses_and_can_connect() {
    let node = Lone::start().await;
    let address = node.address();
    let host = node.address().to_string();
    let stream = dial(address, "127.0.0.1", &own_authority()).await.unwrap();
    let found = fetch_over(stream, "/shoal.json", &[("host", &host)]).await;
    let found: serde_json::Value = serde_json::from_slice(&found.body).unwrap();
    let url = format!("wss://{address}/shoal/ws");
    assert_eq!(found["nodes"][0]["websocket"], serde_json::json!([url]));
    assert_eq!(found["nodes"][0]["webtransport"][0], format!("https://{address}/shoal/wt"));

    let open = async |origin: &str| {
        let stream = dial(address, "127.0.0.1", &own_authority()).await.unwrap();
        websocket_over(stream, &url, Some(origin)).await
    };
    let mut page = Page::welcomed(open(&format!("https://{address}")).await.unwrap()).await;
    assert_eq!(page.status().await.node, node.server.facts().node);
    assert!(open("https://evil.example").await.is_err());
}

#[tokio::test]
async fn stalled_handshakes_do_not_delay_other_clients_and_time_out() {
    let node = Lone::start().await;
    let mut stalled = Vec::new();
    for _ in 0..50 {
        let mut stream = TcpStream::connect(node.address()).await.unwrap();
        stream.write_all(&[0x16, 3, 1]).await.unwrap();
        stalled.push(stream);
    }
    let stream = dial(node.address(), "localhost", &own_authority()).await.unwrap();
    assert_eq!(fetch_over(stream, "/healthz", &[("host", "localhost")]).await.status, 200);
    assert_eq!(fetch(node.address(), "/healthz", &[]).await.status, 200);
    for mut stream in stalled {
        // The node may close or reset the connection.
        let _ = stream.read_to_end(&mut Vec::new()).await;
    }
}

/// Writes a certificate for `db.example` and its key into a new directory, and returns the
/// certificate.
fn issue(directory: &Path) -> String {
    let key = KeyPair::generate().unwrap();
    let certificate =
        CertificateParams::new(["db.example".to_owned()]).unwrap().self_signed(&key).unwrap().pem();
    std::fs::create_dir(directory).unwrap();
    std::fs::write(directory.join("tls.crt"), &certificate).unwrap();
    std::fs::write(directory.join("tls.key"), key.serialize_pem()).unwrap();
    certificate
}

fn with_files(data: &Path, files: &Path) -> ServerConfig {
    let files = HttpsFiles { certificate: files.join("tls.crt"), key: files.join("tls.key") };
    ServerConfig {
        web: WebConfig { certificate: Some(files), ..WebConfig::default() },
        ..config(data, "a")
    }
}

/// Replaces the files like a secret mounted by Kubernetes: a link is exchanged for one to another
/// directory.
#[cfg(unix)]
#[tokio::test]
async fn a_certificate_from_files_is_replaced_while_the_node_runs() {
    let data = tempfile::tempdir().unwrap();
    let files = tempfile::tempdir().unwrap();
    let first = files.path().join("1");
    let second = files.path().join("2");
    let mounted = files.path().join("mounted");
    let next = files.path().join("next");
    let old = issue(&first);
    std::os::unix::fs::symlink(&first, &mounted).unwrap();
    let server = serving(with_files(data.path(), &mounted)).await;
    let address = server.facts().local_address;
    dial(address, "db.example", &old).await.unwrap();

    let new = issue(&second);
    std::os::unix::fs::symlink(&second, &next).unwrap();
    std::fs::rename(&next, &mounted).unwrap();
    while dial(address, "db.example", &new).await.is_err() {}
    assert!(dial(address, "db.example", &old).await.is_err());
}

#[tokio::test]
async fn a_node_does_not_start_with_a_certificate_that_does_not_fit_its_key() {
    let data = tempfile::tempdir().unwrap();
    let files = tempfile::tempdir().unwrap();
    let first = files.path().join("1");
    let second = files.path().join("2");
    issue(&first);
    issue(&second);
    std::fs::copy(second.join("tls.key"), first.join("tls.key")).unwrap();
    let refused = Server::start(with_files(data.path(), &first)).await.unwrap_err();
    assert!(
        matches!(&refused, StartError::Tls(TlsError::File { path, .. }) if path.ends_with("tls.key")),
        "{refused}"
    );
}
