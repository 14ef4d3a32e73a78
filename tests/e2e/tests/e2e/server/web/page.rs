//! Acts like a page in a browser: sends HTTP requests, and frames over WebSocket or WebTransport.

use std::any::Any;
use std::net::{Ipv4Addr, SocketAddr};

use bytes::{Bytes, BytesMut};
use futures_util::{SinkExt, StreamExt};
use quinn::{ClientConfig, Connection, Endpoint, RecvStream, SendStream};
use serde::Serialize;
use serde::de::DeserializeOwned;
use shoal_protocol::address::{KeyspaceName, Place};
use shoal_protocol::client::{
    ClientCall, ClientRequest, ClientResponse, ClusterRequest, KeyspaceKind, KeyspaceRequest,
    KeyspaceSpec, PROTOCOL_VERSIONS, Status, Welcome,
};
use shoal_protocol::codec;
use shoal_protocol::error::RequestError;
use shoal_protocol::frame::{Frame, FrameKind, FrameReader, PEER_FRAME_BYTES_MAX, write_frame};
use shoal_protocol::id::{ReplicationClass, RequestId};
use shoal_protocol::object::Conflict;
use shoal_server::tls::{ALPN_WEB, ClusterCa, client_config};
use shoal_sim::cluster::stage::USUAL;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;
use tokio_tungstenite::tungstenite::{Error, Message};
use tokio_tungstenite::{WebSocketStream, client_async};
use web_transport_proto::{ConnectRequest, ConnectResponse, Frame as HttpFrame, Settings, VarInt};

use super::super::caller::{client_hello, secret};

/// A stream of frames over any transport.
pub(in crate::server) trait Stream: AsyncRead + AsyncWrite + Unpin {}

impl<S: AsyncRead + AsyncWrite + Unpin> Stream for S {}

/// An open stream, and the values that must live as long as it.
pub(in crate::server) struct Open(Box<dyn Stream>, Box<dyn Any>);

/// One connection of a page.
pub(in crate::server) struct Page {
    pub(super) stream: Box<dyn Stream>,
    pub(super) beside: Box<dyn Any>,
    frames: FrameReader,
    requests_count: u64,
}

impl Page {
    /// Completes the handshake.
    pub(in crate::server) async fn welcomed(open: Open) -> Self {
        let Open(stream, beside) = open;
        let frames = FrameReader::new(PEER_FRAME_BYTES_MAX);
        let mut page = Self { stream, beside, frames, requests_count: 0 };
        page.stream
            .write_all(&frame(FrameKind::Hello, 0, &client_hello(PROTOCOL_VERSIONS)))
            .await
            .unwrap();
        let _: Welcome = page.hear(FrameKind::Welcome).await;
        page
    }

    /// Returns the next frame; `None` if the stream ended properly.
    pub(in crate::server) async fn frame(&mut self) -> Option<Frame> {
        loop {
            if let Some(frame) = self.frames.next_frame().unwrap() {
                return Some(frame);
            }
            if self.stream.read_buf(self.frames.buffer()).await.unwrap() == 0 {
                return None;
            }
        }
    }

    pub(super) async fn hear<T: DeserializeOwned>(&mut self, kind: FrameKind) -> T {
        let frame = self.frame().await.expect("the stream ended before a frame");
        assert_eq!(frame.kind, kind);
        codec::decode(&frame.body).unwrap()
    }

    pub(super) async fn send_request(
        &mut self,
        request: ClientRequest,
    ) -> Result<ClientResponse, RequestError> {
        self.requests_count += 1;
        let call = ClientCall::new(5_000, request);
        self.stream
            .write_all(&frame(FrameKind::Request, self.requests_count, &call))
            .await
            .unwrap();
        self.hear(FrameKind::Response).await
    }

    /// Begins a request of about this size, and does not finish it.
    pub(in crate::server) async fn send_all_but_the_last_byte(&mut self, bytes: usize) {
        let request = frame(FrameKind::Request, 1, &"x".repeat(bytes));
        self.stream.write_all(&request[..request.len() - 1]).await.unwrap();
    }

    pub(in crate::server) async fn status(&mut self) -> Status {
        match self.send_request(ClientRequest::Cluster(ClusterRequest::Status)).await {
            Ok(ClientResponse::Status(status)) => *status,
            other => panic!("expected a status, found {other:?}"),
        }
    }
}

/// Creates a keyspace and returns a key in it.
pub(super) async fn place(page: &mut Page) -> Place {
    let spec = KeyspaceSpec {
        class: ReplicationClass::new(1, 0, 0),
        kind: KeyspaceKind::merging(Conflict::Lww),
        ..USUAL
    };
    let creation = ClientRequest::Keyspace(KeyspaceRequest::Create {
        name: KeyspaceName::new("k").unwrap(),
        spec,
        area: None,
    });
    let Ok(ClientResponse::Keyspace(keyspace)) = page.send_request(creation).await else {
        panic!("no keyspace")
    };
    Place { keyspace: keyspace.id, collection: "".into(), key: "ada".into() }
}

pub(super) fn status_frame(request: u64) -> BytesMut {
    frame(
        FrameKind::Request,
        request,
        &ClientCall::new(5_000, ClientRequest::Cluster(ClusterRequest::Status)),
    )
}

fn frame<T: Serialize>(kind: FrameKind, request: u64, body: &T) -> BytesMut {
    let mut out = BytesMut::new();
    write_frame(&mut out, kind, RequestId(request), |out| codec::encode_to(body, out));
    out
}

/// Opens a WebSocket from a page of `origin`.
async fn socket(
    address: SocketAddr,
    origin: Option<&str>,
) -> Result<WebSocketStream<TcpStream>, Error> {
    socket_over(
        TcpStream::connect(address).await.unwrap(),
        &format!("ws://{address}/shoal/ws"),
        origin,
    )
    .await
}

async fn socket_over<S: Stream>(
    stream: S,
    url: &str,
    origin: Option<&str>,
) -> Result<WebSocketStream<S>, Error> {
    let mut request = url.into_client_request().unwrap();
    if let Some(origin) = origin {
        request.headers_mut().insert("origin", origin.parse().unwrap());
    }
    Ok(client_async(request, stream).await?.0)
}

/// Sends a hello and requests in one message of at least `bytes_count` and returns the node's
/// response; `None` if there is none.
pub(super) async fn say_in_one_message(address: SocketAddr, bytes_count: usize) -> Option<Message> {
    let mut bytes = frame(FrameKind::Hello, 0, &client_hello(PROTOCOL_VERSIONS));
    while bytes.len() < bytes_count {
        bytes.unsplit(status_frame(1));
    }
    let mut socket = socket(address, None).await.unwrap();
    socket.send(Message::Binary(bytes.freeze())).await.unwrap();
    socket.next().await?.ok()
}

/// Opens a WebSocket and returns it as a stream. Data written at once is sent in one message if it
/// fits.
pub(in crate::server) async fn websocket(
    address: SocketAddr,
    origin: Option<&str>,
) -> Result<Open, Error> {
    Ok(piped(socket(address, origin).await?))
}

/// Opens a WebSocket over an existing connection.
pub(in crate::server) async fn websocket_over<S: Stream + Send + 'static>(
    stream: S,
    url: &str,
    origin: Option<&str>,
) -> Result<Open, Error> {
    Ok(piped(socket_over(stream, url, origin).await?))
}

fn piped<S: Stream + Send + 'static>(socket: WebSocketStream<S>) -> Open {
    let (mut to_node, mut from_node) = socket.split();
    let (ours, pumps) = tokio::io::duplex(1 << 20);
    let (mut written, mut read) = tokio::io::split(pumps);

    tokio::spawn(async move {
        let mut bytes = vec![0; MESSAGE_BYTES_MAX];
        loop {
            let count = written.read(&mut bytes).await.unwrap();
            let message = Message::Binary(Bytes::copy_from_slice(&bytes[..count]));
            if count == 0 || to_node.send(message).await.is_err() {
                return;
            }
        }
    });

    tokio::spawn(async move {
        while let Some(Ok(message)) = from_node.next().await {
            // The test may have dropped its end.
            let _ = read.write_all(&message.into_data()).await;
        }
        let _ = read.shutdown().await;
    });
    Open(Box::new(ours), Box::new(()))
}

/// The parts of a WebTransport session besides its stream: the connection, the settings of HTTP/3,
/// and the request with its response.
pub(super) type Session = (Endpoint, Connection, SendStream, (SendStream, RecvStream));

/// Opens a connection for HTTP/3 as browsers do, except for the check of the certificate.
pub(super) async fn http3(address: SocketAddr) -> (Endpoint, Connection) {
    let tls = client_config(&[ClusterCa::derive(&secret(1)).unwrap()], None, ALPN_WEB).unwrap();
    let mut endpoint = Endpoint::client(SocketAddr::from((Ipv4Addr::LOCALHOST, 0))).unwrap();
    endpoint.set_default_client_config(ClientConfig::new(tls));
    let connection = endpoint.connect(address, "web.shoal.internal").unwrap().await.unwrap();
    (endpoint, connection)
}

/// Opens a WebTransport session at a path, from a page of `origin`, with its stream. The error is
/// the HTTP status of a refusal.
pub(super) async fn webtransport(
    address: SocketAddr,
    path: &str,
    origin: &str,
) -> Result<Open, u16> {
    let (endpoint, connection) = http3(address).await;
    let mut settings = Settings::default();
    settings.enable_webtransport(1);
    let mut control = connection.open_uni().await.unwrap();
    settings.write(&mut control).await.unwrap();

    let (mut send_stream, mut recv_stream) = connection.open_bi().await.unwrap();
    let request =
        ConnectRequest::new(format!("https://{address}{path}").parse::<url::Url>().unwrap());
    let request = request.with_header("origin".parse().unwrap(), origin.parse().unwrap());
    request.write(&mut send_stream).await.unwrap();
    let status = ConnectResponse::read(&mut recv_stream).await.unwrap().status;
    if !status.is_success() {
        return Err(status.as_u16());
    }

    let (mut send, receive) = connection.open_bi().await.unwrap();
    let mut head = Vec::new();
    HttpFrame::WEBTRANSPORT.encode(&mut head);
    VarInt::from_u32(0).encode(&mut head);
    send.write_all(&head).await.unwrap();
    Ok(Open(
        Box::new(tokio::io::join(receive, send)),
        Box::<Session>::new((endpoint, connection, control, (send_stream, recv_stream))),
    ))
}

/// An HTTP response.
pub(in crate::server) struct Response {
    pub(in crate::server) status: u16,
    headers: Vec<(String, String)>,
    pub(in crate::server) body: Vec<u8>,
}

impl Response {
    pub(in crate::server) fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(found, _)| found == name).map(|(_, value)| &**value)
    }
}

/// Requests a path exactly as given.
pub(in crate::server) async fn fetch(
    address: SocketAddr,
    path: &str,
    headers: &[(&str, &str)],
) -> Response {
    let host = address.to_string();
    let is_named = headers.iter().any(|(name, _)| *name == "host");
    let headers = headers.iter().copied().chain((!is_named).then_some(("host", &*host)));
    fetch_over(TcpStream::connect(address).await.unwrap(), path, &headers.collect::<Vec<_>>()).await
}

/// Requests a path over an existing connection.
pub(in crate::server) async fn fetch_over(
    stream: impl Stream,
    path: &str,
    headers: &[(&str, &str)],
) -> Response {
    send_over(stream, &format!("GET {path}"), headers, b"").await
}

/// Sends a request with a body; `line` is its method and path.
pub(in crate::server) async fn send_over(
    mut stream: impl Stream,
    line: &str,
    headers: &[(&str, &str)],
    body: &[u8],
) -> Response {
    let mut request =
        format!("{line} HTTP/1.1\r\nconnection: close\r\ncontent-length: {}\r\n", body.len());
    for (name, value) in headers {
        request += &format!("{name}: {value}\r\n");
    }
    // The node may close the connection before it has read a request that is too large.
    let _ = stream.write_all(&[format!("{request}\r\n").as_bytes(), body].concat()).await;
    let mut response = Vec::new();
    let _ = stream.read_to_end(&mut response).await;
    let end = response
        .windows(4)
        .position(|bytes| bytes == b"\r\n\r\n")
        .expect("the response has no headers");
    let head = String::from_utf8(response[..end].to_vec()).unwrap();
    let mut lines = head.split("\r\n");
    let status = lines.next().unwrap().split(' ').nth(1).unwrap().parse().unwrap();
    let headers = lines
        .filter_map(|line| line.split_once(": "))
        .map(|(name, value)| (name.to_lowercase(), value.into()));
    Response { status, headers: headers.collect(), body: response[end + 4..].to_vec() }
}

/// Largest message that a node accepts (docs/formats/web.md), in bytes.
pub(super) const MESSAGE_BYTES_MAX: usize = 64 << 10;
