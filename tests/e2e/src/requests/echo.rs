//! A server that returns all bytes over plain QUIC, with one connection and one stream. Messages
//! are as long as the values of the measured requests.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::thread;

use quinn::rustls::RootCertStore;
use quinn::{ClientConfig, Endpoint, RecvStream, SendStream, ServerConfig};
use shoal_protocol::id::NodeId;
use shoal_server::auth::secret::ClusterSecret;
use shoal_server::tls::{ClusterCa, Issued, NODE_SERVER_NAME, Role};
use tokio::runtime::Builder;
use tokio::sync::oneshot;

use super::{Outcome, VALUE_BYTES};

/// The client, with its connection.
pub(super) struct Echo {
    send: SendStream,
    receive: RecvStream,
    _endpoint: Endpoint,
}

impl Echo {
    /// Starts the server in a thread of its own, as a node has one. The thread ends when this value
    /// is dropped.
    pub(super) async fn start() -> Outcome<Self> {
        let ca = ClusterCa::derive(&ClusterSecret::new([7; 32]))?;
        let own = ca.issue(Role::Node(NodeId(1)))?;
        let (tell, address) = oneshot::channel();
        thread::spawn(move || {
            Builder::new_current_thread().enable_all().build()?.block_on(serve(own, tell))
        });
        let mut trusted = RootCertStore::empty();
        trusted.add(ca.certificate().clone())?;
        let mut endpoint = Endpoint::client(ANY_PORT)?;
        endpoint
            .set_default_client_config(ClientConfig::with_root_certificates(Arc::new(trusted))?);
        let connection = endpoint.connect(address.await?, NODE_SERVER_NAME)?.await?;
        let (send, receive) = connection.open_bi().await?;
        Ok(Self { send, receive, _endpoint: endpoint })
    }

    /// Sends `count` messages, with at most `in_flight` in-flight ones.
    pub(super) async fn run(&mut self, in_flight: u64, count: u64) -> Outcome<()> {
        let message_bytes = VALUE_BYTES as u64;
        let mut sent = 0;
        let mut received_bytes = 0;
        while received_bytes < count * message_bytes {
            let due = count.min(received_bytes / message_bytes + in_flight);
            self.send.write_all(&vec![0; ((due - sent) * message_bytes) as usize]).await?;
            sent = due;
            let chunk =
                self.receive.read_chunk(usize::MAX, true).await?.ok_or("the server has ended")?;
            received_bytes += chunk.bytes.len() as u64;
        }
        Ok(())
    }
}

async fn serve(own: Issued, tell: oneshot::Sender<SocketAddr>) -> Outcome<()> {
    let endpoint = Endpoint::server(ServerConfig::with_single_cert(own.chain, own.key)?, ANY_PORT)?;
    tell.send(endpoint.local_addr()?).map_err(|_| "the client has ended")?;
    let connection = endpoint.accept().await.ok_or("the endpoint is closed")?.await?;
    let (mut send, mut receive) = connection.accept_bi().await?;
    while let Some(chunk) = receive.read_chunk(usize::MAX, true).await? {
        send.write_chunk(chunk.bytes).await?;
    }
    Ok(())
}

const ANY_PORT: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);
