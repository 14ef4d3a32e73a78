//! The body of a request. It is read to its end even if the request was refused: some clients write
//! the whole body before they read anything. They then find the response instead of a broken
//! connection.
//!
//! Bounds: `REST_BYTES_MAX`, the limit for a stall, and the time limit of the connection.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::BoxError;
use axum::body::{Body, Bytes, HttpBody};
use axum::http::Request;
use axum::http::header::EXPECT;
use futures_util::{StreamExt, stream};
use hyper::body::{Frame, Incoming, SizeHint};
use shoal_core::admission::{Account, Reservation};
use shoal_protocol::error::{RequestError, Resource};
use tokio::runtime::Handle;
use tokio::time::timeout;

use super::stall::StallTimer;
use crate::connection::load::{WHOLE_WITHIN, is_large, reserve_and_read, too_slow};
use crate::limits::time_shares::step;

/// A body of which the rest is read in the background when it is dropped.
pub(super) struct Upload {
    /// `None` once the client has stalled. Without a reader for the body, the connection ends.
    body: Option<Incoming>,
    unsent: StallTimer,
    stall_max: Duration,
    /// Whether the client waits for permission before it sends the body (`Expect: 100-continue`).
    is_held_back: bool,
}

/// Replaces the body of a request by an `Upload`.
pub(super) fn receive(request: Request<Incoming>, stall_max: Duration) -> Request<Upload> {
    let is_held_back = request.headers().contains_key(EXPECT);
    let unsent = StallTimer::new(stall_max);
    request.map(|body| Upload { body: Some(body), unsent, stall_max, is_held_back })
}

/// Reads a whole body. Returns `None` if it is larger than `bytes_max`, or if `admits` refuses its
/// length so far.
///
/// Each piece is copied and dropped at once. It is a slice of a read buffer, so a piece of one byte
/// keeps kilobytes.
///
/// # Errors
/// `BadRequest` if the client stalls, or its connection fails.
pub(super) async fn collect(
    body: Body,
    bytes_max: usize,
    mut admits: impl FnMut(usize) -> bool,
) -> Result<Option<Bytes>, RequestError> {
    let mut pieces = body.into_data_stream();
    let mut whole = Vec::new();
    while let Some(piece) = pieces.next().await {
        let piece = piece.map_err(incomplete)?;
        let bytes = whole.len() + piece.len();
        if bytes > bytes_max || !admits(bytes) {
            return Ok(None);
        }
        whole.extend_from_slice(&piece);
        drop(piece);
        step().await;
    }
    // The share of the client is charged for the length, not for the capacity.
    Ok(Some(whole.into_boxed_slice().into()))
}

/// Like `collect`, and counts the body for `account`. One of an unknown length counts as far as it
/// has arrived.
///
/// # Errors
/// As for `collect` and `reserve_and_read`. `Overloaded` if a body of an unknown length outgrows
/// the share: half-read ones must not wait for each other.
pub(super) async fn collect_large(
    body: Body,
    bytes_max: usize,
    account: &Account,
) -> Result<(Option<Bytes>, Reservation), RequestError> {
    if let Some(bytes) = body.size_hint().upper() {
        let body = until_large(body).await?;
        let received = AtomicUsize::new(0);
        let whole = collect(body, bytes_max, |bytes| {
            received.store(bytes, Relaxed);
            true
        });
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        let (whole, reservation) = reserve_and_read(account, bytes, &received, whole).await?;
        return Ok((whole?, reservation));
    }

    let mut reservation = account.reservation();
    let mut has_capacity = true;
    let whole = collect(body, bytes_max, |bytes| {
        // The buffer grows by doubling.
        has_capacity = reservation.grow_to(2 * bytes);
        has_capacity
    });
    let whole = timeout(WHOLE_WITHIN, whole).await.map_err(|_| too_slow())??;
    reservation.set(whole.as_ref().map_or(0, Bytes::len));
    if has_capacity {
        Ok((whole, reservation))
    } else {
        Err(account.refuse(RequestError::overloaded(Resource::Memory)))
    }
}

/// Returns the same body, when more of it has arrived than a small request has. Clients that only
/// announce large bodies would otherwise take the memory in turns, each until it counts as stalled.
async fn until_large(body: Body) -> Result<Body, RequestError> {
    let mut pieces = body.into_data_stream();
    let mut first = Vec::new();
    while !is_large(first.len() as u32)
        && let Some(piece) = pieces.next().await
    {
        first.extend_from_slice(&piece.map_err(incomplete)?);
        step().await;
    }
    Ok(Body::from_stream(stream::iter([Ok(Bytes::from(first))]).chain(pieces)))
}

fn incomplete(error: axum::Error) -> RequestError {
    RequestError::BadRequest { reason: format!("the body is incomplete: {}", error.into_inner()) }
}

impl HttpBody for Upload {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        self.is_held_back = false;
        let Some(body) = &mut self.body else { return Poll::Ready(None) };
        let polled = Pin::new(body).poll_frame(cx);
        Poll::Ready(match ready!(self.unsent.check(cx, polled)) {
            Ok(frame) => frame.map(|frame| frame.map_err(BoxError::from)),
            Err(stalled) => {
                self.body = None;
                Some(Err(stalled.into()))
            }
        })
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
            runtime.spawn(discard(rest, self.stall_max));
        }
    }
}

async fn discard(mut rest: Incoming, stall_max: Duration) {
    let mut bytes_count = 0;
    while bytes_count < REST_BYTES_MAX
        && let Ok(Some(Ok(frame))) =
            timeout(stall_max, poll_fn(|cx| Pin::new(&mut rest).poll_frame(cx))).await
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

    #[tokio::test(start_paused = true)]
    async fn a_large_body_that_is_only_announced_holds_no_memory() {
        struct Announced;

        impl HttpBody for Announced {
            type Data = Bytes;
            type Error = BoxError;

            fn poll_frame(
                self: Pin<&mut Self>,
                _: &mut Context<'_>,
            ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
                Poll::Pending
            }

            fn size_hint(&self) -> SizeHint {
                SizeHint::with_exact(1 << 20)
            }
        }

        let account = Budget::new(10 << 20).account("ada");
        let mut whole = std::pin::pin!(collect_large(Body::new(Announced), 1 << 20, &account));
        assert!(timeout(Duration::from_secs(1), &mut whole).await.is_err());
        assert_eq!(account.held(), 0);
    }
}
