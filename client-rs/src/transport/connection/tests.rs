//! Tests of one connection; the test plays the node.

use std::pin::Pin;
use std::sync::LazyLock;
use std::sync::atomic::AtomicUsize;
use std::task::{Context, Poll};

use futures_util::FutureExt;
use futures_util::future::join_all;
use shoal_protocol::client::{ClientRequest, ClusterRequest, PROTOCOL_VERSIONS, SessionGrant};
use shoal_protocol::feature::Features;
use shoal_protocol::id::{Actor, ClusterId, NodeId};
use shoal_protocol::time::WallTime;
use tokio::io::{DuplexStream, ReadHalf, WriteHalf};

use super::*;

/// The node's end of the stream.
struct Node {
    stream: DuplexStream,
    frames: FrameReader,
}

impl Node {
    async fn next(&mut self) -> Frame {
        next_frame(&mut self.stream, &mut self.frames, || ()).await.unwrap().unwrap()
    }

    async fn send<T: serde::Serialize>(&mut self, kind: FrameKind, request: u64, message: &T) {
        let mut out = BytesMut::new();
        write_frame(&mut out, kind, RequestId(request), |body| codec::encode_to(message, body));
        self.stream.write_all(&out).await.unwrap();
    }

    async fn respond(&mut self, request: u64, version: &str) {
        let error = RequestError::BadRequest { reason: version.into() };
        self.send(FrameKind::Response, request, &Response::Err(error)).await;
    }
}

/// Counts the writes that reach the stream.
struct Counting(WriteHalf<DuplexStream>, Arc<AtomicUsize>);

impl AsyncWrite for Counting {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<std::io::Result<usize>> {
        self.1.fetch_add(1, Ordering::Relaxed);
        Pin::new(&mut self.0).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

fn streams() -> (ReadHalf<DuplexStream>, Counting, Node, Arc<AtomicUsize>) {
    let (ours, theirs) = tokio::io::duplex(1 << 20);
    let (reader, writer) = tokio::io::split(ours);
    let writes = Arc::new(AtomicUsize::new(0));
    let node = Node { stream: theirs, frames: FrameReader::new(CLIENT_FRAME_BYTES_MAX) };
    (reader, Counting(writer, Arc::clone(&writes)), node, writes)
}

fn hello() -> ClientHello {
    ClientHello {
        versions: PROTOCOL_VERSIONS,
        session: None,
        access_token: Some("secret".into()),
        software: "test".into(),
        features: Features::OWN,
        claim: shoal_protocol::client::SessionClaim::InUse,
    }
}

static LEFT: LazyLock<Arc<AttemptState>> = LazyLock::new(Arc::default);
static CALL: ClientCall = ClientCall::new(1_000, ClientRequest::Cluster(ClusterRequest::Status));

async fn connected() -> (Connection, Node, Arc<AtomicUsize>) {
    let (reader, writer, mut node, writes) = streams();
    let session = SessionGrant { actor: Actor::session(1, 1), mac: [0; 16], lag_days: 0 };
    let welcome = Welcome {
        version: 1,
        cluster: ClusterId(1),
        node: NodeId(1),
        session,
        wall: WallTime(0),
        features: Features::OWN,
        region: String::new(),
        ticket: Default::default(),
    };

    let stream = Stream {
        reader: Box::new(reader),
        writer: Box::new(writer),
        path: Box::new(Duration::ZERO),
    };
    let said = hello();
    let (connection, ()) = tokio::join!(Connection::open(stream, &said), async {
        let first = node.next().await;
        assert_eq!(first.kind, FrameKind::Hello);
        assert_eq!(codec::decode::<ClientHello>(&first.body).unwrap(), hello());
        node.send(FrameKind::Welcome, 0, &welcome).await;
    });

    let connection = connection.unwrap();
    assert_eq!(connection.welcome(), &welcome);
    (connection, node, writes)
}

#[tokio::test]
async fn responses_may_come_in_any_order_and_requests_are_sent_together() {
    let (connection, mut node, writes) = connected().await;
    let before = writes.load(Ordering::Relaxed);
    let calls = join_all((0..100).map(|_| async { connection.call(&CALL, None, &LEFT).await }));
    let (responses, ()) = tokio::join!(calls, async {
        let mut requests = Vec::new();
        for _ in 0..100 {
            requests.push(node.next().await.request.0);
        }
        for request in requests.into_iter().rev() {
            node.respond(request, &request.to_string()).await;
        }
    });
    for (at, response) in responses.into_iter().enumerate() {
        let reason = (at + 1).to_string();
        assert_eq!(response, Err(End::Responded(RequestError::BadRequest { reason })));
    }
    assert_eq!(writes.load(Ordering::Relaxed) - before, 1);
    assert_eq!(connection.in_flight_count(), 0);
}

#[tokio::test]
async fn open_requests_are_lost_when_the_connection_ends_and_later_ones_are_not_sent() {
    let (connection, mut node, _) = connected().await;
    let (lost, ()) = tokio::join!(connection.call(&CALL, None, &LEFT), async {
        node.next().await;
        drop(node);
    });
    assert_eq!(lost, Err(End::Lost));
    assert_eq!(connection.call(&CALL, None, &LEFT).await, Err(End::NotSent));
    assert!(connection.is_closed());
}

#[tokio::test]
async fn a_goodbye_or_an_invalid_frame_ends_the_connection_and_its_open_requests() {
    for kind in [FrameKind::Goodbye, FrameKind::Response, FrameKind::Hello] {
        let (connection, mut node, _) = connected().await;
        let (lost, ()) = tokio::join!(connection.call(&CALL, None, &LEFT), async {
            node.next().await;
            node.send(kind, 1, &7_u8).await;
        });
        assert_eq!(lost, Err(End::Lost), "{kind:?}");
    }
}

#[tokio::test]
async fn a_late_response_to_a_caller_that_gave_up_is_ignored() {
    let (connection, mut node, _) = connected().await;
    {
        let mut given_up = std::pin::pin!(connection.call(&CALL, None, &LEFT));
        assert!((&mut given_up).now_or_never().is_none());
        assert_eq!(connection.in_flight_count(), 1);
    }
    assert_eq!(connection.in_flight_count(), 0);
    let (response, ()) = tokio::join!(connection.call(&CALL, None, &LEFT), async {
        let first = node.next().await.request.0;
        let second = node.next().await.request.0;
        node.respond(first, "late").await;
        node.respond(second, "mine").await;
    });
    assert_eq!(response, Err(End::Responded(RequestError::BadRequest { reason: "mine".into() })));
}

#[tokio::test]
async fn requests_above_the_limit_wait_until_others_complete() {
    let (connection, mut node, _) = connected().await;
    let count = IN_FLIGHT_KIB_MAX / REQUEST_KIB_MIN as usize;
    let mut calls = Box::pin(join_all(
        (0..=count).map(|_| async { connection.call(&CALL, None, &LEFT).await }),
    ));
    // The runtime limits how much a task can do before it must yield.
    for _ in 0..count {
        assert!((&mut calls).now_or_never().is_none());
        tokio::task::yield_now().await;
    }
    assert_eq!(connection.in_flight_count(), count);
    let (responses, ()) = tokio::join!(calls, async {
        for _ in 0..=count {
            let request = node.next().await.request.0;
            node.respond(request, "done").await;
        }
    });
    assert_eq!(responses.len(), count + 1);
}

#[tokio::test]
async fn a_refused_hello_returns_the_error_and_an_invalid_one_fails() {
    for (kind, refused) in [(FrameKind::Goodbye, true), (FrameKind::Response, false)] {
        let (reader, writer, mut node, _) = streams();
        let stream = Stream {
            reader: Box::new(reader),
            writer: Box::new(writer),
            path: Box::new(Duration::ZERO),
        };
        let said = hello();
        let (connection, ()) = tokio::join!(Connection::open(stream, &said), async {
            node.next().await;
            node.send(kind, 0, &RequestError::SessionExpired).await;
        });
        let error = connection.unwrap_err();
        assert_eq!(error == OpenError::Refused(RequestError::SessionExpired), refused, "{error}");
    }
    let (reader, writer, node, _) = streams();
    drop(node);
    let stream = Stream {
        reader: Box::new(reader),
        writer: Box::new(writer),
        path: Box::new(Duration::ZERO),
    };
    assert!(matches!(Connection::open(stream, &hello()).await, Err(OpenError::Broken(_))));
}

/// Lets virtual time pass, which happens only once the connection has read all that was sent.
async fn pass(time: Duration) {
    assert!(timeout(time, std::future::pending::<()>()).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn requests_are_in_progress_from_the_one_on_that_takes_two_receipts() {
    let (connection, mut node, _) = connected().await;
    let states: [Arc<AttemptState>; 3] = Default::default();
    let in_progress = || states.each_ref().map(|state| state.in_progress_until().is_some());
    let calls = join_all(states.iter().map(|state| connection.call(&CALL, None, state)));
    let node_part = async {
        for _ in 0..3 {
            node.next().await;
        }
        for (named, expected) in [(1, [false; 3]), (2, [false; 3]), (2, [false, true, true])] {
            node.send(FrameKind::Receipt, named, &()).await;
            pass(RECEIPT_EVERY).await;
            assert_eq!(in_progress(), expected);
        }
        drop(node);
    };
    tokio::join!(calls, node_part);
}

#[tokio::test(start_paused = true)]
async fn a_request_is_in_progress_while_a_response_arrives_slowly() {
    let (connection, mut node, _) = connected().await;
    let state = Arc::new(AttemptState::default());
    let node_part = async {
        let request = node.next().await.request;
        let mut frame = BytesMut::new();
        write_frame(&mut frame, FrameKind::Response, request, |body| body.resize(1_000, 0));
        for (part, is_in_progress) in frame.chunks(100).zip([false, true]) {
            node.stream.write_all(part).await.unwrap();
            pass(2 * RECEIPT_EVERY).await;
            assert_eq!(state.in_progress_until().is_some(), is_in_progress);
        }
        drop(node);
    };
    let (response, ()) = tokio::join!(connection.call(&CALL, None, &state), node_part);
    assert_eq!(response, Err(End::Lost));
}
