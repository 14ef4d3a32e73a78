//! The streams of a link between two nodes, and which message takes which.
//!
//! Source: docs/design/wire.md#streams.
//! Invariant: messages that depend on their order take the same stream: a poll of a watch and its
//! cancellation, the requests of an anti-entropy exchange, and `Validated` and `Applied`.

use super::{PeerCall, PeerRequest, PeerResponse, ReplicaRequest};
use crate::watch::{WatchRequest, WatchResponse};

/// One of the streams in each direction of a link. A message never waits for those of another
/// stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LinkStream {
    /// Small messages, and the cluster metadata.
    Short,
    /// Messages with more than `SHORT_BYTES_MAX` of data, and anti-entropy.
    Bulk,
    /// The polls of watches, their cancellations, and the reports of changes.
    Watches,
}

impl LinkStream {
    /// The number of streams.
    pub const COUNT: u32 = 3;
    /// Most bytes of data in a short message. Guess: a few packets, and more than most objects
    /// have. With a larger value, small messages wait behind longer ones. With a smaller one,
    /// ordinary requests queue behind bulk transfers.
    pub const SHORT_BYTES_MAX: usize = 4 << 10;

    const fn of_size(bytes: usize) -> Self {
        if bytes > Self::SHORT_BYTES_MAX { Self::Bulk } else { Self::Short }
    }
}

impl PeerCall {
    /// Returns the stream of the request.
    #[must_use]
    pub fn stream(&self) -> LinkStream {
        match &self.request {
            _ if self.follows_bulk => LinkStream::Bulk,
            PeerRequest::Replica(ReplicaRequest::Watch(WatchRequest::Show { .. }))
            | PeerRequest::Node(_) => LinkStream::Short,
            PeerRequest::Replica(ReplicaRequest::Watch(_)) => LinkStream::Watches,
            PeerRequest::Replica(request) => LinkStream::of_size(
                request.written_bytes().unwrap_or_else(|| request.query_bytes()),
            ),
            PeerRequest::Repair(_) => LinkStream::Bulk,
        }
    }
}

impl PeerResponse {
    /// Returns the stream of the response, which need not be that of its request.
    #[must_use]
    pub fn stream(&self) -> LinkStream {
        if let Self::Watch(WatchResponse::Changed { .. }) = self {
            LinkStream::Watches
        } else if let Self::Repair(_) = self {
            LinkStream::Bulk
        } else if let Self::Bound { delta, .. } = self {
            LinkStream::of_size(delta.len())
        } else {
            LinkStream::of_size(self.shown_bytes())
        }
    }
}
