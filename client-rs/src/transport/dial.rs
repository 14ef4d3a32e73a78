//! The interface below a connection: it turns an address into a byte stream.

use std::pin::Pin;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite};

/// A bidirectional byte stream to a node. It is closed when both halves are dropped.
pub(crate) struct Stream {
    pub(crate) reader: Box<dyn AsyncRead + Send + Unpin>,
    pub(crate) writer: Box<dyn AsyncWrite + Send + Unpin>,
    pub(crate) path: Box<dyn NetworkPath>,
}

/// The network between the client and a node.
pub(crate) trait NetworkPath: std::fmt::Debug + Send + Sync {
    /// Returns the shortest round trip that was measured so far.
    fn shortest_trip(&self) -> Duration;
}

#[cfg(test)]
impl NetworkPath for Duration {
    fn shortest_trip(&self) -> Duration {
        *self
    }
}

/// Why there is no stream. Nothing was sent.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum DialError {
    /// No node responds at the address.
    #[error("{address}: {reason}")]
    Unreachable { address: String, reason: String },
    /// A server responds, but it does not belong to the cluster.
    #[error("{address}: {reason}")]
    Untrusted { address: String, reason: String },
}

/// A pending connection attempt.
pub(crate) type Dialing<'a> = Pin<Box<dyn Future<Output = Result<Stream, DialError>> + Send + 'a>>;

/// Creates byte streams.
pub(crate) trait Dial: Send + Sync + 'static {
    /// Connects to the node at `address` (`host:port`). Resolves the name again each time.
    fn dial<'a>(&'a self, address: &'a str) -> Dialing<'a>;

    /// Closes all streams, and tells their nodes.
    fn close(&self) -> BoxFuture<'_, ()> {
        Box::pin(std::future::ready(()))
    }
}
