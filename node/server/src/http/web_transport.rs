//! WebTransport: browsers on the UDP port.
//!
//! Shape: this file implements as much of HTTP/3 as one session needs. Both ends send their
//! settings, and the browser sends one CONNECT request. If its path and origin are allowed, the
//! session's first stream carries the same frames as a native client's.
//! Source: RFC 9114, RFC 9220, draft-ietf-webtrans-http3.
//! Invariants: a connection has one session with one stream. Other streams are not read. The page
//! is told that the session ends, with the same codes as a native client, before the connection is
//! closed.

use std::convert::Infallible;
use std::io;
use std::time::Duration;

use axum::http::StatusCode;
use axum::http::header::ORIGIN;
use bytes::BytesMut;
use quinn::{Connection, RecvStream, SendStream, VarInt};
use shoal_protocol::frame::CLOSE_SLOW_READER;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::time::{sleep, timeout};
use tracing::debug;
use web_transport_proto::{
    Capsule, ConnectRequest, ConnectResponse, Frame, Settings, SettingsError,
};

use super::WEBTRANSPORT_PATH;
use crate::auth::origins::Origins;
use crate::connection::event::EventSender;
use crate::connection::links::{GOODBYE_WITHIN, HELLO_WITHIN, serve_client};
use crate::connection::outbox::LinkEnd;
use crate::limits::time_shares::Stepped;
use crate::quic::packets::{Contained, contain};
use crate::quic::windows::Windows;

/// Serves a browser until its session ends, then closes the connection.
pub(crate) async fn serve(
    connection: &Connection,
    origins: &Origins,
    windows: &Windows<'_>,
    sender: &EventSender,
) {
    let from = connection.remote_address();
    connection.set_max_concurrent_bi_streams(VarInt::from_u32(STREAMS_COUNT_MAX));
    match timeout(HELLO_WITHIN, Session::accept(connection, origins)).await {
        Ok(Ok(session)) => {
            let end = session.serve(connection, windows, sender).await;
            debug!(%from, %end, "WebTransport ended");
        }
        Ok(Err(error)) => debug!(%from, %error, "WebTransport handshake failed"),
        Err(_) => debug!(%from, "WebTransport handshake timed out"),
    }
    connection.close(H3_NO_ERROR, b"");
}

/// An accepted session. Its streams must stay open as long as it lasts.
struct Session {
    _settings: (Contained<SendStream>, Vec<Contained<RecvStream>>),
    request: Contained<RecvStream>,
    response: Contained<SendStream>,
    stream: (Contained<SendStream>, Contained<RecvStream>),
}

impl Session {
    async fn accept(connection: &Connection, origins: &Origins) -> io::Result<Self> {
        let settings = exchange_settings(connection).await?;
        let (mut response, mut request) = accept_stream(connection).await?;
        let connect =
            ConnectRequest::read(&mut Stepped(&mut request)).await.map_err(io::Error::other)?;
        let status = status_for(&connect, origins);
        ConnectResponse::new(status).write(&mut response).await.map_err(io::Error::other)?;
        if !status.is_success() {
            end_session(connection, &mut response).await;
            return Err(io::Error::other(format!("{} responded with {status}", connect.url)));
        }
        let (send, mut receive) = accept_stream(connection).await?;
        // The stream begins with its kind and the session's id, which are skipped because there is
        // only one session.
        for _ in 0..2 {
            web_transport_proto::VarInt::read(&mut receive).await.map_err(io::Error::other)?;
        }
        Ok(Self { _settings: settings, request, response, stream: (send, receive) })
    }

    async fn serve(
        mut self,
        connection: &Connection,
        windows: &Windows<'_>,
        sender: &EventSender,
    ) -> LinkEnd {
        let send = windows.meter(self.stream.0);
        let receive = windows.meter(self.stream.1);
        let client = async {
            Err::<Infallible, _>(serve_client(receive, send, true, windows.permit(), sender).await)
        };
        let page = async {
            let Err(_) = tokio::try_join!(
                keep_alive(&mut self.response),
                until_ended(windows.meter(&mut self.request))
            );
            // This also ends the client's conversation, in the normal way.
            end_session(connection, &mut self.response).await;
            std::future::pending::<Result<Infallible, LinkEnd>>().await
        };
        let Err(end) = tokio::try_join!(client, page);

        match end {
            LinkEnd::SlowReader { .. } | LinkEnd::StalledReader { .. } => {
                let capsule = Capsule::CloseWebTransportSession {
                    code: CLOSE_SLOW_READER,
                    reason: end.to_string(),
                };
                // If the browser does not read, there may be no capacity for this message.
                let _ = timeout(GOODBYE_WITHIN, send_capsule(&mut self.response, &capsule)).await;
            }
            LinkEnd::GoodbyeSent => {
                // The other end closes the connection after it has read the goodbye. Ending the
                // session now could overtake the goodbye.
                let _ = timeout(GOODBYE_WITHIN, connection.closed()).await;
            }
            LinkEnd::Closed
            | LinkEnd::Failed(_)
            | LinkEnd::Refused(_)
            | LinkEnd::RefusedByPeer(_)
            | LinkEnd::Dropped
            | LinkEnd::Untrusted(_)
            | LinkEnd::Stopping => {}
        }

        end_session(connection, &mut self.response).await;
        end
    }
}

async fn accept_stream(
    connection: &Connection,
) -> io::Result<(Contained<SendStream>, Contained<RecvStream>)> {
    let (send, receive) = connection.accept_bi().await?;
    Ok((contain(send), contain(receive)))
}

async fn exchange_settings(
    connection: &Connection,
) -> io::Result<(Contained<SendStream>, Vec<Contained<RecvStream>>)> {
    let mut ours = contain(connection.open_uni().await?);
    let mut settings = Settings::default();
    settings.enable_webtransport(1);
    settings.write(&mut ours).await.map_err(io::Error::other)?;
    let mut theirs = Vec::new();
    loop {
        let mut stream = contain(connection.accept_uni().await?);
        let read = Settings::read(&mut Stepped(&mut stream)).await;
        theirs.push(stream);
        match read {
            Ok(_) => return Ok((ours, theirs)),
            // Streams for compressed headers can come before the settings.
            Err(SettingsError::UnexpectedStreamType(_)) => {}
            Err(error) => return Err(io::Error::other(error)),
        }
    }
}

/// Returns the status for a session request: success if its path and origin are allowed.
fn status_for(connect: &ConnectRequest, origins: &Origins) -> StatusCode {
    let origin = connect.headers.get(ORIGIN).map(|origin| origin.to_str().unwrap_or_default());
    let port = connect.url.port().map_or_else(String::new, |port| format!(":{port}"));
    let authority = format!("{}{port}", connect.url.host_str().unwrap_or_default());
    if connect.url.path() != WEBTRANSPORT_PATH {
        StatusCode::NOT_FOUND
    } else if origin.is_some_and(|origin| !origins.allow(origin, &authority)) {
        StatusCode::FORBIDDEN
    } else {
        StatusCode::OK
    }
}

/// Sends a message at intervals, because browsers have no keep-alives of their own and a page that
/// only watches is silent for long.
async fn keep_alive(response: &mut SendStream) -> Result<Infallible, LinkEnd> {
    loop {
        sleep(KEEP_ALIVE_INTERVAL).await;
        // Receivers must ignore messages of this kind.
        send_capsule(response, &Capsule::Grease { num: 0 }).await?;
    }
}

async fn send_capsule(response: &mut SendStream, capsule: &Capsule) -> io::Result<()> {
    let mut body = BytesMut::new();
    let mut out = BytesMut::new();
    capsule.encode(&mut body);
    Frame::DATA.encode(&mut out);
    web_transport_proto::VarInt::from_u32(body.len() as u32).encode(&mut out);
    out.unsplit(body);
    response.write_all(&out).await.map_err(io::Error::from)
}

/// Waits until the page has ended its session.
async fn until_ended(request: impl AsyncRead + Unpin) -> Result<Infallible, LinkEnd> {
    // The code and reason of the page are ignored.
    let mut request = Stepped(request);
    let mut ignored = [0; 256];
    while request.read(&mut ignored).await? > 0 {}
    Err(LinkEnd::Closed)
}

/// Ends the session and the connection. Without a message before it, the end of the session means
/// code 0. Waits for the other end to close the connection first, because it then has received
/// everything.
async fn end_session(connection: &Connection, response: &mut SendStream) {
    if response.finish().is_ok() {
        let _ = timeout(GOODBYE_WITHIN, connection.closed()).await;
    }
    connection.close(H3_NO_ERROR, b"");
}

/// Two-way streams that a browser can open: one for the CONNECT request, one for the frames.
const STREAMS_COUNT_MAX: u32 = 2;
/// Interval of messages to a silent browser: half of the silence after which the connection is
/// closed.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(15);
/// Closes a connection without an error (RFC 9114 §8.1).
const H3_NO_ERROR: VarInt = VarInt::from_u32(0x100);
