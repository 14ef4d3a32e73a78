//! One connection: many requests over one long-lived stream.
//!
//! Shape: callers append frames to one buffer and wake the writer, which sends the whole buffer in
//! one write. The reader passes each response to the caller with its request id. Limits: callers
//! wait while there are `IN_FLIGHT_KIB_MAX` of in-flight requests; a frame that is too large for
//! every node is refused before it is sent. One connection of a client also keeps its clock right.
//! Invariant: if a request was put into the buffer and has no response when the connection ends, it
//! is reported as `Lost`, never as `NotSent`, because the node may have performed it.

use std::collections::BTreeMap;
use std::ops::RangeBounds;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::BytesMut;
use shoal_protocol::client::{
    ClientCall, ClientHello, ClientRequest, ClientResponse, ClusterRequest, Welcome,
};
use shoal_protocol::codec;
use shoal_protocol::distance::Distance;
use shoal_protocol::error::{RequestError, decode_response};
use shoal_protocol::frame::{
    CLIENT_FRAME_BYTES_MAX, Frame, FrameKind, FrameReader, PEER_FRAME_BYTES_MAX, RECEIPT_EVERY,
    write_frame,
};
use shoal_protocol::id::RequestId;
use shoal_protocol::trace::TraceParent;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::{Notify, Semaphore, oneshot};
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, timeout};

use super::dial::{NetworkPath, Stream};
use super::tokens::Token;
use super::{AttemptState, Clock, locked};
use crate::retry::End;

/// An open connection. Dropping it closes it.
#[derive(Debug)]
pub(crate) struct Connection {
    welcome: Welcome,
    /// The access token used to open it.
    token: Token,
    retired: AtomicBool,
    path: Box<dyn NetworkPath>,
    shared: Arc<Shared>,
    tasks: Vec<AbortHandle>,
}

/// Why a connection could not be opened. No request was sent.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum OpenError {
    /// The node refused with this error.
    #[error(transparent)]
    Refused(RequestError),
    /// The stream ended, or the first frame was not a welcome.
    #[error("{0}")]
    Broken(String),
}

#[derive(Debug)]
struct Shared {
    state: Mutex<State>,
    wake_writer: Notify,
    capacity: Semaphore,
}

#[derive(Debug, Default)]
struct State {
    out: BytesMut,
    waiting: BTreeMap<RequestId, (oneshot::Sender<Response>, Arc<AttemptState>)>,
    last_request: u64,
    closed: bool,
}

/// A task's share of the connection, which it closes when it ends. That includes the end of its
/// runtime, after which a client in a `static` must connect again.
struct Closing(Arc<Shared>);

impl Drop for Closing {
    fn drop(&mut self) {
        self.0.close();
    }
}

type Response = Result<ClientResponse, RequestError>;

impl Connection {
    /// Sends the hello on `stream` and waits for the welcome.
    pub(crate) async fn open(mut stream: Stream, hello: &ClientHello) -> Result<Self, OpenError> {
        let broken = |error: std::io::Error| OpenError::Broken(error.to_string());
        let mut out = BytesMut::new();
        write_frame(&mut out, FrameKind::Hello, RequestId(0), |body| codec::encode_to(hello, body));
        stream.writer.write_all(&out).await.map_err(broken)?;

        // The first frame of the node accepts or refuses the connection.
        let mut frames = FrameReader::new(PEER_FRAME_BYTES_MAX);
        let first = match next_frame(&mut stream.reader, &mut frames, || ()).await {
            Ok(Some(frame)) => frame,
            Ok(None) => {
                return Err(OpenError::Broken("the connection was closed by the node".into()));
            }
            Err(reason) => return Err(OpenError::Broken(reason)),
        };
        let malformed = |error: codec::CodecError| OpenError::Broken(error.to_string());
        let welcome = match first.kind {
            FrameKind::Welcome => codec::decode::<Welcome>(&first.body).map_err(malformed)?,
            FrameKind::Goodbye => {
                return Err(OpenError::Refused(codec::decode(&first.body).map_err(malformed)?));
            }
            FrameKind::Hello
            | FrameKind::Request
            | FrameKind::Response
            | FrameKind::Gossip
            | FrameKind::Trace
            | FrameKind::Progress
            | FrameKind::Receipt => {
                return Err(OpenError::Broken(format!(
                    "expected a welcome, got a {:?} frame",
                    first.kind
                )));
            }
        };

        let capacity = Semaphore::new(IN_FLIGHT_KIB_MAX);
        let shared =
            Arc::new(Shared { state: Mutex::default(), wake_writer: Notify::new(), capacity });
        let writer = tokio::spawn(write_all(Closing(Arc::clone(&shared)), stream.writer));
        let reader = tokio::spawn(read_all(Closing(Arc::clone(&shared)), stream.reader, frames));
        Ok(Self {
            welcome,
            token: Token::default(),
            retired: AtomicBool::new(false),
            path: stream.path,
            shared,
            tasks: vec![writer.abort_handle(), reader.abort_handle()],
        })
    }

    /// Stores the access token that was used.
    pub(crate) fn with_token(mut self, token: Token) -> Self {
        self.token = token;
        self
    }

    /// Lets the connection correct `clock` for as long as it is open.
    pub(crate) fn with_clock(mut self, clock: Clock) -> Self {
        let following = tokio::spawn(follow_time(Arc::clone(&self.shared), clock));
        self.tasks.push(following.abort_handle());
        self
    }

    pub(crate) const fn token(&self) -> &Token {
        &self.token
    }

    /// Returns the node's welcome.
    pub(crate) const fn welcome(&self) -> &Welcome {
        &self.welcome
    }

    /// Ends all requests in flight.
    pub(crate) fn close(&self) {
        self.shared.close();
    }

    pub(crate) fn is_closed(&self) -> bool {
        locked(&self.shared.state).closed
    }

    /// Stops new requests, because the access token is no longer valid. Running requests can
    /// finish.
    pub(crate) fn retire(&self) {
        self.retired.store(true, Ordering::Relaxed);
    }

    /// Returns whether new requests need another connection.
    pub(crate) fn is_retired(&self) -> bool {
        self.retired.load(Ordering::Relaxed) || self.token.is_due()
    }

    pub(crate) fn distance(&self) -> Distance {
        Distance::of(self.path.shortest_trip())
    }

    /// Returns the number of in-flight requests.
    pub(crate) fn in_flight_count(&self) -> usize {
        locked(&self.shared.state).waiting.len()
    }

    /// Sends `call` and waits for the response. Notes in `attempt_state` when the request may
    /// reach the node.
    pub(crate) async fn call(
        &self,
        call: &ClientCall,
        parent: Option<TraceParent>,
        attempt_state: &Arc<AttemptState>,
    ) -> Result<ClientResponse, End> {
        let mut body = BytesMut::with_capacity(USUAL_REQUEST_BYTES);
        codec::encode_to(call, &mut body);
        let bytes_max = CLIENT_FRAME_BYTES_MAX as usize - FRAME_HEADER_BYTES;
        if body.len() > bytes_max {
            let actual = body.len() as u64;
            let max = bytes_max as u64;
            return Err(End::Responded(RequestError::Limit { limit: "frame".into(), actual, max }));
        }
        // The length is at most 16 MiB, so the conversion works.
        let kib = u32::try_from(body.len().div_ceil(1024)).unwrap_or(u32::MAX).max(REQUEST_KIB_MIN);
        let _permit = self.shared.capacity.acquire_many(kib).await.map_err(|_| End::NotSent)?;
        let mut pending = self.shared.enqueue(&body, parent, attempt_state).ok_or(End::NotSent)?;
        attempt_state.note_sent();
        match (&mut pending.response).await {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(error)) => Err(End::Responded(error)),
            Err(_closed) => Err(End::Lost),
        }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        for task in self.tasks.iter() {
            task.abort();
        }
        self.shared.close();
    }
}

impl Shared {
    /// Adds a request to the buffer; `None` if the connection is closed.
    fn enqueue(
        &self,
        body: &[u8],
        parent: Option<TraceParent>,
        attempt_state: &Arc<AttemptState>,
    ) -> Option<PendingRequest<'_>> {
        let (sender, response) = oneshot::channel();
        let mut state = locked(&self.state);
        if state.closed {
            return None;
        }
        state.last_request += 1;
        let request = RequestId(state.last_request);
        state.waiting.insert(request, (sender, Arc::clone(attempt_state)));
        if let Some(parent) = parent {
            let text = parent.to_string();
            write_frame(&mut state.out, FrameKind::Trace, request, |out| {
                codec::encode_to(&text, out)
            });
        }
        write_frame(&mut state.out, FrameKind::Request, request, |out| out.extend_from_slice(body));
        drop(state);
        self.wake_writer.notify_one();
        Some(PendingRequest { shared: self, request, response })
    }

    /// Passes a response to the caller that waits for it.
    fn deliver(&self, frame: &Frame) -> Result<(), String> {
        let response: Response = decode_response(&frame.body).map_err(|error| error.to_string())?;
        // If the caller has given up, there is no receiver any more.
        if let Some((waiting, _)) = locked(&self.state).waiting.remove(&frame.request) {
            let _gone = waiting.send(response);
        }
        Ok(())
    }

    /// Notes that the open ones of these requests are in progress.
    fn note_progress(&self, requests: impl RangeBounds<RequestId>) {
        let now = Instant::now();
        for (_, (_, attempt_state)) in locked(&self.state).waiting.range(requests) {
            attempt_state.note_progress(now);
        }
    }

    /// Closes the connection. All waiting callers get `Lost`.
    fn close(&self) {
        let mut state = locked(&self.state);
        state.closed = true;
        state.waiting.clear();
        state.out.clear();
        drop(state);
        self.capacity.close();
        self.wake_writer.notify_one();
    }
}

/// A waiting request. Dropping it removes the request from the connection.
struct PendingRequest<'a> {
    shared: &'a Shared,
    request: RequestId,
    response: oneshot::Receiver<Response>,
}

impl Drop for PendingRequest<'_> {
    fn drop(&mut self) {
        if !self.response.is_terminated() {
            locked(&self.shared.state).waiting.remove(&self.request);
        }
    }
}

/// Asks the node for its time again and again, unless another connection does so. Clocks drift, the
/// nodes' clocks get corrected, and the welcome may have been late.
async fn follow_time(shared: Arc<Shared>, clock: Clock) {
    let deadline_ms = ASK_TIME_EVERY.as_millis() as u32;
    let mut body = BytesMut::new();
    let call = ClientCall::new(deadline_ms, ClientRequest::Cluster(ClusterRequest::Time));
    codec::encode_to(&call, &mut body);

    while !locked(&shared.state).closed {
        let _source = clock.become_source().await;
        while !locked(&shared.state).closed {
            sleep(ASK_TIME_EVERY).await;
            let asked_at = clock.instant();
            let Some(mut pending) = shared.enqueue(&body, None, &Arc::default()) else { return };
            match timeout(ASK_TIME_EVERY, &mut pending.response).await {
                Ok(Ok(Ok(ClientResponse::Time(wall)))) => clock.correct(wall, asked_at),
                // The access token of this connection has ended.
                Ok(Ok(Err(RequestError::Unauthenticated { .. }))) => return,
                // Another connection gets its turn.
                Ok(_) | Err(_) => break,
            }
        }
    }
}

async fn write_all(closing: Closing, mut writer: Box<dyn AsyncWrite + Send + Unpin>) {
    let shared = &closing.0;
    loop {
        let out = {
            let mut state = locked(&shared.state);
            if state.closed {
                return;
            }
            state.out.split()
        };
        if out.is_empty() {
            shared.wake_writer.notified().await;
        } else if writer.write_all(&out).await.is_err() || writer.flush().await.is_err() {
            return;
        }
    }
}

async fn read_all(
    closing: Closing,
    mut reader: Box<dyn AsyncRead + Send + Unpin>,
    mut frames: FrameReader,
) {
    let mut last_receipt = None;
    let reason = loop {
        // Any response can be behind one that arrives slowly.
        let on_slow_frame = || closing.0.note_progress(..);
        let frame = match next_frame(&mut reader, &mut frames, on_slow_frame).await {
            Ok(Some(frame)) => frame,
            Ok(None) => break "closed by the node".into(),
            Err(reason) => break reason,
        };
        match frame.kind {
            FrameKind::Response => {
                if let Err(reason) = closing.0.deliver(&frame) {
                    break reason;
                }
            }
            FrameKind::Progress => closing.0.note_progress(frame.request..=frame.request),
            // A request that takes two receipts is uploaded slowly, and all later ones wait for it.
            FrameKind::Receipt => {
                if last_receipt.replace(frame.request) == Some(frame.request) {
                    closing.0.note_progress(frame.request..);
                }
            }
            FrameKind::Goodbye => {
                let reason =
                    codec::decode::<RequestError>(&frame.body).map(|error| error.to_string());
                break reason.unwrap_or_else(|error| error.to_string());
            }
            FrameKind::Hello
            | FrameKind::Welcome
            | FrameKind::Request
            | FrameKind::Gossip
            | FrameKind::Trace => {
                break format!("unexpected {:?} frame", frame.kind);
            }
        }
    };

    tracing::debug!(%reason, "connection ended");
}

/// Reads the next frame; `None` if the stream ended between two frames. Calls `on_slow_frame` now
/// and then while the frame arrives slowly.
async fn next_frame(
    reader: &mut (dyn AsyncRead + Send + Unpin),
    frames: &mut FrameReader,
    on_slow_frame: impl Fn(),
) -> Result<Option<Frame>, String> {
    let mut incomplete_since = None;
    loop {
        if let Some(frame) = frames.next_frame().map_err(|error| error.to_string())? {
            return Ok(Some(frame));
        }
        if frames.begun().is_some() {
            let now = Instant::now();
            if now - *incomplete_since.get_or_insert(now) >= RECEIPT_EVERY {
                incomplete_since = Some(now);
                on_slow_frame();
            }
        }
        // Making room copies the beginning of the next frame, so it is not done for each read.
        let buffer = frames.buffer();
        if buffer.capacity() - buffer.len() < READ_BYTES / 4 {
            buffer.reserve(READ_BYTES);
        }
        match reader.read_buf(frames.buffer()).await {
            Ok(0) if frames.buffer().is_empty() => return Ok(None),
            Ok(0) => return Err("the connection ended within a frame".into()),
            Ok(_) => {}
            Err(error) => return Err(error.to_string()),
        }
    }
}

/// Most KiB of in-flight requests on a connection. Both the client and the node keep them in
/// memory.
const IN_FLIGHT_KIB_MAX: usize = 64 << 10;
/// KiB counted for the smallest request, so that at most 16,384 are in flight.
const REQUEST_KIB_MIN: u32 = 4;
/// Most requests are smaller, so their buffer need not grow.
const USUAL_REQUEST_BYTES: usize = 512;
/// Length of a frame's header without the length field.
const FRAME_HEADER_BYTES: usize = 9;
/// Buffer space for one read: a few datagrams of full size.
const READ_BYTES: usize = 64 << 10;
/// How long a client's clock can stay wrong after the nodes' clocks were corrected. With less, idle
/// clients would cost a node more than their keep-alives do.
const ASK_TIME_EVERY: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests;
