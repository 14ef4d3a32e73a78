//! Serves one HTTP connection, and lets the client know when it will end.
//!
//! Shape: each response says how long the connection may be idle. After `OPEN_WITHIN`, a response
//! says that it is the last one. Otherwise a client could send a request while the connection is
//! being closed, and would not know whether the request was handled.

use std::convert::Infallible;
use std::error::Error;
use std::pin::pin;
use std::time::Duration;

use axum::body::Bytes;
use axum::http::header::CONNECTION;
use axum::http::{HeaderName, HeaderValue};
use axum::response::Response;
use futures_util::FutureExt as _;
use futures_util::future::{Either, select};
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::secure::HttpStream;

/// The HTTP connections of one thread. Clones refer to the same ones.
#[derive(Clone, Default)]
pub(crate) struct OpenConnections {
    /// Each connection has a receiver.
    is_closing: watch::Sender<bool>,
}

impl OpenConnections {
    /// Closes idle connections at once, and the others after their present responses. Returns when
    /// all have ended.
    pub(crate) async fn close(&self) {
        self.is_closing.send_replace(true);
        self.is_closing.closed().await;
    }
}

/// How long a connection may be idle, and how long it may last.
#[derive(Clone, Copy)]
pub(super) struct ConnectionTimeouts {
    /// Longest time for the handshake, for the headers of a request, and from one request to the
    /// next.
    pub(super) idle: Duration,
    lifetime: Duration,
}

impl ConnectionTimeouts {
    pub(super) const OF_CLIENTS: Self =
        Self { idle: IDLE_WITHIN, lifetime: OPEN_WITHIN.saturating_add(FINISH_WITHIN) };
    /// The last request of a proxy can begin a whole idle time after `OPEN_WITHIN`.
    pub(super) const OF_PROXIES: Self = Self {
        idle: PROXY_IDLE_WITHIN,
        lifetime: Self::OF_CLIENTS.lifetime.saturating_add(PROXY_IDLE_WITHIN),
    };

    /// Returns what the other end is told: a second less than the idle time, because a request
    /// takes some time to arrive.
    fn keep_alive(self) -> HeaderValue {
        let text = format!("timeout={}", self.idle.as_secs() - 1);
        HeaderValue::from_maybe_shared(Bytes::from(text)).expect("the text is ASCII")
    }
}

/// Responds to requests until the connection ends or becomes a WebSocket.
pub(super) async fn serve<F: Future<Output = Response>>(
    stream: Box<dyn HttpStream>,
    timeouts: ConnectionTimeouts,
    open: &OpenConnections,
    respond: impl Fn(Request<Incoming>) -> F,
) -> Result<(), Box<dyn Error>> {
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(timeouts.idle).max_buf_size(BUFFER_BYTES_MAX);
    let begun = Instant::now();
    let keep_alive = &timeouts.keep_alive();
    let routes = service_fn(|request| {
        respond(request).map(move |response| {
            Ok::<_, Infallible>(announce(response, begun.elapsed(), keep_alive))
        })
    });
    let mut is_closing = open.is_closing.subscribe();
    let served = async {
        let mut connection =
            pin!(http.serve_connection(TokioIo::new(stream), routes).with_upgrades());
        let closing = pin!(is_closing.wait_for(|is_closing| *is_closing).map(drop));
        if let Either::Left((result, _)) = select(connection.as_mut(), closing).await {
            return result;
        }
        connection.as_mut().graceful_shutdown();
        connection.await
    };
    Ok(timeout(timeouts.lifetime, served).await.unwrap_or(Ok(()))?)
}

/// Adds the header that says how long the connection stays open after this response.
fn announce(mut response: Response, age: Duration, keep_alive: &HeaderValue) -> Response {
    // In a response that changes the protocol, `Connection` names the new protocol. A stopping node
    // has set it, too.
    if !response.headers().contains_key(CONNECTION) {
        let (name, value) = if age < OPEN_WITHIN {
            (KEEP_ALIVE, keep_alive.clone())
        } else {
            (CONNECTION, HeaderValue::from_static("close"))
        };
        response.headers_mut().insert(name, value);
    }
    response
}

const KEEP_ALIVE: HeaderName = HeaderName::from_static("keep-alive");
/// The idle time of a client's connection. Guess: enough for a handshake or for headers on a slow
/// link. With more, clients that send nothing hold their permits for longer.
const IDLE_WITHIN: Duration = Duration::from_secs(10);
/// The idle time of a trusted proxy's connection. Load balancers ignore `Keep-Alive`, and commonly
/// use a connection again for 60 s. If the node closes it at that moment, they respond with 502.
const PROXY_IDLE_WITHIN: Duration = Duration::from_secs(75);
/// Most bytes that hyper reads for a request line and headers. It refuses longer ones itself, with
/// an empty response. So this is above their limit, which the middleware checks.
const BUFFER_BYTES_MAX: usize = 32 << 10;
/// How long a connection accepts new requests. Clients open another one by themselves.
const OPEN_WITHIN: Duration = Duration::from_secs(60);
/// How long the last request and its response may take after that. A slow reader needs this time
/// for the files of the browser client.
const FINISH_WITHIN: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
    use tokio::time::advance;

    use super::*;

    /// Returns a client, and the task that serves its connection. Time passes only while both wait.
    fn connected(
        timeouts: ConnectionTimeouts,
    ) -> (DuplexStream, impl Future<Output = Result<(), Box<dyn Error>>>) {
        let (client, server) = duplex(BUFFER_BYTES_MAX);
        let respond = |_| async { Response::new("responded".into()) };
        (client, async move {
            serve(Box::new(server), timeouts, &OpenConnections::default(), respond).await
        })
    }

    async fn send_request(client: &mut DuplexStream) -> String {
        client.write_all(b"GET / HTTP/1.1\r\nhost: a\r\n\r\n").await.unwrap();
        let mut response = Vec::new();
        while !response.ends_with(b"responded") {
            assert_ne!(client.read_buf(&mut response).await.unwrap(), 0, "the connection broke");
        }
        String::from_utf8(response).unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn a_busy_connection_ends_after_a_response_that_says_so() {
        let (mut client, served) = connected(ConnectionTimeouts::OF_CLIENTS);
        let command = async {
            let begun = Instant::now();
            while !send_request(&mut client).await.contains("\r\nconnection: close\r\n") {
                advance(Duration::from_millis(700)).await;
            }
            assert!(begun.elapsed() >= OPEN_WITHIN);
            assert_eq!(client.read(&mut [0]).await.unwrap(), 0);
        };
        assert!(tokio::join!(served, command).0.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn an_idle_connection_lasts_for_longer_than_its_client_was_told() {
        let (mut client, served) = connected(ConnectionTimeouts::OF_CLIENTS);
        let command = async {
            let response = send_request(&mut client).await;
            let (_, told) = response.split_once("keep-alive: timeout=").unwrap();
            let told = Duration::from_secs(told.split("\r\n").next().unwrap().parse().unwrap());
            let begun = Instant::now();
            assert_eq!(client.read(&mut [0]).await.unwrap(), 0);
            assert!(told < begun.elapsed() && begun.elapsed() < OPEN_WITHIN);
        };
        let _ = tokio::join!(served, command);
    }

    #[tokio::test(start_paused = true)]
    async fn the_connection_of_a_proxy_can_be_idle_for_over_a_minute_at_any_age() {
        for age_s in [0, 30, 59] {
            let (mut proxy, served) = connected(ConnectionTimeouts::OF_PROXIES);
            let command = async {
                advance(Duration::from_secs(age_s)).await;
                assert!(send_request(&mut proxy).await.contains("keep-alive: timeout=74\r\n"));
                advance(Duration::from_secs(74)).await;
                assert!(send_request(&mut proxy).await.contains("connection: close\r\n"));
            };
            assert!(tokio::join!(served, command).0.is_ok());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_stop_waits_until_a_slow_client_has_its_whole_response() {
        let (mut client, server) = duplex(1_024);
        let open = OpenConnections::default();
        let body = "a".repeat(100_000);
        let served = serve(Box::new(server), ConnectionTimeouts::OF_CLIENTS, &open, |_| async {
            Response::new(body.clone().into())
        });
        let stop = async {
            client.write_all(b"GET / HTTP/1.1\r\nhost: a\r\n\r\n").await.unwrap();
            client.read_exact(&mut [0]).await.unwrap();
            assert!(timeout(Duration::from_secs(1), open.close()).await.is_err());
            let mut rest = String::new();
            client.read_to_string(&mut rest).await.unwrap();
            assert!(rest.ends_with(&body));
            open.close().await;
        };
        assert!(tokio::join!(served, stop).0.is_ok());
    }
}
