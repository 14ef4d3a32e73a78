//! The three streams of a link between nodes.
//!
//! Why: a stream delivers in order, so a large message would delay all small ones behind it.
//! Shape: short messages take the two-way stream of the hellos. After the hellos, each end opens a
//! one-way stream for bulk and one for watches. Only the sender chooses a stream; the receiver
//! treats all frames alike.
//! Source: docs/design/wire.md#streams.

use std::convert::Infallible;
use std::future::pending;
use std::io;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use quinn::{Connection, RecvStream};
use shoal_protocol::frame::{Frame, PEER_FRAME_BYTES_MAX};
use shoal_protocol::peer::LinkStream;

use super::frames::Frames;
use super::links::run;
use super::outbox::{LinkEnd, Outbox};
use crate::quic::packets::{Contained, contain};

/// Passes the frames of all streams to `take`, and writes the one-way streams, until the link ends.
/// The caller writes the short stream.
pub(super) async fn run_streams(
    connection: &Connection,
    short: Frames<Contained<RecvStream>>,
    outbox: &Outbox,
    take: impl AsyncFn(Frame) -> Result<(), LinkEnd>,
) -> Result<Infallible, LinkEnd> {
    let read = async |mut frames: Frames<Contained<RecvStream>>| -> Result<Infallible, LinkEnd> {
        loop {
            take(frames.next_from_peer(outbox).await?).await?;
        }
    };
    let accept = async || {
        let stream = connection.accept_uni().await.map_err(io::Error::from)?;
        read(Frames::new(contain(stream), PEER_FRAME_BYTES_MAX)).await
    };
    let write = async |kind| {
        let stream = connection.open_uni().await.map_err(io::Error::from)?;
        Err(run(outbox.stream(kind), contain(stream), pending()).await)
    };

    // Each has a waker of its own, so idle streams cost nothing.
    let mut one_way: FuturesUnordered<_> = [LinkStream::Bulk, LinkStream::Watches]
        .into_iter()
        .flat_map(|kind| [accept().boxed_local(), write(kind).boxed_local()])
        .collect();
    let fault = async {
        while let Some(Err(end)) = one_way.next().await {
            // If the connection itself has ended, let the short stream report that. It may still
            // deliver a goodbye with the reason.
            if !matches!(end, LinkEnd::Closed | LinkEnd::Failed(_)) {
                return Err::<Infallible, _>(end);
            }
        }
        pending().await
    };
    let Err(end) = tokio::try_join!(read(short), fault);
    Err(end)
}
