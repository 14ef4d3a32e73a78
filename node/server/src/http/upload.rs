//! The body of a request. It is read to its end even if the request was refused: some clients write
//! the whole body before they read anything. They then find the response instead of a broken
//! connection.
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
use shoal_core::admission::{Account, Reservation};
use shoal_protocol::error::{RequestError, Resource};
use tokio::runtime::Handle;
use tokio::time::timeout;

use crate::connection::load::{WHOLE_WITHIN, reserve_and_read, too_slow};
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

/// Reads a whole body. Returns `None` if it is larger than `bytes_max`, if `admits` refuses its
/// length so far, or if the connection fails.
///
/// Each piece is copied and dropped at once. It is a slice of a read buffer, so a piece of one byte
/// keeps kilobytes.
pub(super) async fn collect(
    body: Body,
    bytes_max: usize,
    mut admits: impl FnMut(usize) -> bool,
) -> Option<Bytes> {
    let mut pieces = body.into_data_stream();
    let mut whole = Vec::new();
    while let Some(piece) = pieces.next().await {
        let mut fits = |bytes| bytes <= bytes_max && admits(bytes);
        whole.extend_from_slice(&piece.ok().filter(|piece| fits(whole.len() + piece.len()))?);
        step().await;
    }
    // The share of the client is charged for the length, not for the capacity.
    Some(whole.into_boxed_slice().into())
}

/// Like `collect`, and counts the body for `account`. One of an unknown length counts as far as it
/// has arrived.
///
/// # Errors
/// As for `reserve_and_read`. `Overloaded` if a body of an unknown length outgrows the share:
/// half-read ones must not wait for each other.
pub(super) async fn collect_large(
    body: Body,
    bytes_max: usize,
    account: &Account,
) -> Result<(Option<Bytes>, Reservation), RequestError> {
    if let Some(bytes) = body.size_hint().upper() {
        let received = AtomicUsize::new(0);
        let whole = collect(body, bytes_max, |bytes| {
            received.store(bytes, Relaxed);
            true
        });
        return reserve_and_read(
            account,
            u32::try_from(bytes).unwrap_or(u32::MAX),
            &received,
            whole,
        )
        .await;
    }

    let mut reservation = account.reservation();
    let mut has_capacity = true;
    let whole = collect(body, bytes_max, |bytes| {
        // The buffer grows by doubling.
        has_capacity = reservation.grow_to(2 * bytes);
        has_capacity
    });
    let whole = timeout(WHOLE_WITHIN, whole).await.map_err(|_| too_slow())?;
    reservation.set(whole.as_ref().map_or(0, Bytes::len));
    if has_capacity {
        Ok((whole, reservation))
    } else {
        Err(account.refuse(RequestError::overloaded(Resource::Memory)))
    }
}

impl HttpBody for Upload {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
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
        let Some(rest) =
            self.body.take().filter(|rest| !self.is_held_back && !rest.is_end_stream())
        else {
            return;
        };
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

/// Most bytes read of a refused body. After that, the connection breaks. Guess: a large picture, or
/// a short film. With less, more clients see a broken connection in place of the error; with more,
/// refused uploads waste more bandwidth.
const REST_BYTES_MAX: usize = 64 << 20;

#[cfg(test)]
mod tests {
    use futures_util::stream;
    use shoal_core::admission::Budget;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_body_in_chunks_holds_memory_only_for_what_has_arrived() {
        let account = Budget::new(10_000).account("ada");
        let stalling = |count| {
            let pieces = stream::repeat_with(|| Ok::<_, std::io::Error>(vec![0_u8; 1_000]));
            collect_large(
                Body::from_stream(pieces.take(count).chain(stream::pending())),
                1 << 20,
                &account,
            )
        };
        let mut short = std::pin::pin!(stalling(1));
        assert!(timeout(WHOLE_WITHIN / 2, &mut short).await.is_err());
        assert_eq!(account.held(), 2_000);
        assert_eq!(stalling(10).await.unwrap_err().code(), "overloaded");
        assert_eq!((short.await.unwrap_err().code(), account.held()), ("bad_request", 0));
    }
}
