//! Holds the response to a write until a quorum has the merged row, so that indexes list it. Each
//! replica indexes its own copy. If two replicas each have one of two additions to a counter,
//! neither lists the true sum. The same holds for an index on several fields. So a read merges the
//! copies and repairs them before the client gets its response.
//!
//! Source: docs/design/queries.md#compound-indexes-and-sums.
//! Invariant: the write is stored, so the response is success or `unknown`. A weak or sloppy
//! (*relaxed*) write always succeeds.

use shoal_protocol::address::Place;
use shoal_protocol::client::{ClientResponse, Written};
use shoal_protocol::error::RequestError;

use super::{RequestResult, TaskContext};
use crate::quorum::op::Op;
use crate::quorum::read::Read;
use crate::quorum::{OP_BYTES, Scope, size};

#[derive(Debug)]
pub(crate) struct ReadAfterWrite {
    place: Place,
    scope: Scope,
    written: Written,
    is_relaxed: bool,
    retries_left: u32,
}

impl ReadAfterWrite {
    pub(crate) const fn new(
        place: Place,
        scope: Scope,
        written: Written,
        is_relaxed: bool,
    ) -> Self {
        Self { place, scope, written, is_relaxed, retries_left: RETRIES_MAX }
    }

    pub(super) fn read(&self, cx: &mut TaskContext<'_>) {
        let read = Read::blocking(cx.cluster, self.place.clone(), self.scope);
        // The response to a relaxed write must still reach its client if the read times out.
        let deadline = if self.is_relaxed { cx.half_time() } else { cx.client.deadline };
        cx.run(read.map(|read| Op::Read(Box::new(read))), deadline);
    }

    pub(super) fn on_result(&mut self, cx: &mut TaskContext<'_>, result: RequestResult) {
        let result = match result {
            Ok(_) => Ok(ClientResponse::Written(self.written.clone())),
            Err(_) if self.is_relaxed => {
                Ok(ClientResponse::Written(Written { weak: true, ..self.written.clone() }))
            }
            Err(_) if self.retries_left > 0 && cx.cluster.now.instant < cx.client.deadline => {
                self.retries_left -= 1;
                return self.read(cx);
            }
            Err(RequestError::Unavailable { replied, needed, .. }) => {
                Err(RequestError::Unknown { acked: replied, needed })
            }
            Err(_) => Err(RequestError::Unknown { acked: 0, needed: self.written.acks }),
        };
        cx.reservation.set(OP_BYTES.max(size::result_bytes(&result)));
        cx.respond(result);
    }
}

/// Further reads after a failed one. A change of the view fails a read, and a new layout brings a
/// few of them.
const RETRIES_MAX: u32 = 3;
