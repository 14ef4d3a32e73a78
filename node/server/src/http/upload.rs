//! The body of a request. It is read to its end even if the request was refused: some clients write the whole
//! body before they read anything. They then find the response instead of a broken connection.
//!
//! Bounds: `REST_BYTES_MAX`, and the time limit of the connection.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::task::{Context, Poll};

use axum::body::{Body, Bytes, HttpBody};
use axum::http::Request;
use axum::http::header::EXPECT;
use futures_util::StreamExt;
use hyper::body::{Frame, Incoming, SizeHint};
use tokio::runtime::Handle;

use crate::limits::time_shares::step;

/// A body of which the rest is read in the background when it is dropped.
pub(super) struct Upload {
    /// `None` only while the value is being dropped.
    body: Option<Incoming>,
    /// Whether the client waits for permission before it sends the body (`Expect: 100-continue`).
    is_held_back: bool,
}

/// Replaces the body of a request by an `Upload`.
pub(super) fn receive(request: Request<Incoming>) -> Request<Upload> {
    let is_held_back = request.headers().contains_key(EXPECT);
    request.map(|body| Upload { body: Some(body), is_held_back })
}

/// Reads a whole body. Returns `None` if it is larger than `bytes_max`, or if the connection fails.
///
/// Each piece is copied and dropped at once. It is a slice of a read buffer, so a piece of one byte keeps kilobytes.
pub(super) async fn collect(body: Body, bytes_max: usize, received_bytes: &AtomicUsize) -> Option<Bytes> {
    let mut pieces = body.into_data_stream();
    let mut whole = Vec::new();
    while let Some(piece) = pieces.next().await {
        whole.extend_from_slice(&piece.ok().filter(|piece| whole.len() + piece.len() <= bytes_max)?);
        received_bytes.fetch_max(whole.len(), Relaxed);
        step().await;
    }
    // The share of the client is charged for the length, not for the capacity.
    Some(whole.into_boxed_slice().into())
}

impl HttpBody for Upload {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        self.is_held_back = false;
        self.body.as_mut().map_or(Poll::Ready(None), |body| Pin::new(body).poll_frame(cx))
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(HttpBody::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map_or_else(|| SizeHint::with_exact(0), HttpBody::size_hint)
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        let Some(rest) = self.body.take().filter(|rest| !self.is_held_back && !rest.is_end_stream()) else { return };
        // There is no runtime if the node has ended. Then nothing more is read.
        if let Ok(runtime) = Handle::try_current() {
            runtime.spawn(discard(rest));
        }
    }
}

async fn discard(mut rest: Incoming) {
    let mut bytes_count = 0;
    while bytes_count < REST_BYTES_MAX
        && let Some(Ok(frame)) = poll_fn(|cx| Pin::new(&mut rest).poll_frame(cx)).await
    {
        bytes_count += frame.data_ref().map_or(0, Bytes::len);
    }
}

/// Most bytes read of a refused body. After that, the connection breaks. Guess: a large picture, or a short film.
const REST_BYTES_MAX: usize = 64 << 20;
