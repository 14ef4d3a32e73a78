//! The size of a client's decoded request: its limits, and the memory that it takes beyond its frame.

use shoal_protocol::client::{BatchItem, ClientRequest, DataRequest, Write, check_batch};
use shoal_protocol::error::RequestError;

use super::links::frame_limit;

/// Checks the size of a request before it is queued for the event loop.
pub(super) fn check_size(request: &ClientRequest, bytes: usize) -> Result<(), RequestError> {
    match request {
        // Decoded items take far more memory than their bytes.
        ClientRequest::Batch(items) => check_batch(items),
        ClientRequest::Data(_) => Ok(()),
        // These requests must be short: they do not wait for their client's turn, and the audit log quotes them.
        ClientRequest::Keyspace(_) | ClientRequest::Cluster(_) | ClientRequest::Access(_) => {
            if bytes <= COMMAND_BYTES_MAX as usize { Ok(()) } else { Err(frame_limit(bytes as u64, COMMAND_BYTES_MAX)) }
        }
    }
}

/// Returns about how much more memory the lists of a request take when they are decoded.
pub(super) fn list_bytes(request: &ClientRequest) -> usize {
    let of_write = |write: &Write| CONTEXT_BYTES * write.contexts.len().saturating_sub(1);
    let of_item = |item: &BatchItem| {
        size_of::<BatchItem>() + if let BatchItem::Write(write) = item { of_write(write) } else { 0 }
    };
    match request {
        ClientRequest::Batch(items) => items.iter().map(of_item).sum(),
        ClientRequest::Data(DataRequest::Write(write)) => of_write(write),
        ClientRequest::Data(_) | ClientRequest::Keyspace(_) | ClientRequest::Cluster(_) | ClientRequest::Access(_) => 0,
    }
}

/// Longest request that is not about data, in bytes. Guess: a credential with many long grants.
const COMMAND_BYTES_MAX: u32 = 128 << 10;
/// Memory of a decoded context beside its bytes: its place in a list, and an allocation.
const CONTEXT_BYTES: usize = 96;
