//! Counts by how much each principal has grown the memtables, and refuses the principals that have filled them. Short
//! writes count only while the memtables are full.
//!
//! A coordinator checks a write when it arrives, by its length. But the write may be applied much later, and can take
//! sixty times its length in memory. A conditional write stores its key's whole state, even if it is refused.
//! Source: docs/design/storage.md#memtables. Units: bytes of memory.

use std::collections::BTreeMap;

use shoal_protocol::conditional::VoteAsk;
use shoal_protocol::error::RequestError;
use shoal_protocol::id::{Lsn, PrincipalId};
use shoal_protocol::peer::{ApplyCause, Refusal, ReplicaRequest};

/// The growth since the last memtable was flushed.
#[derive(Debug, Default)]
pub(super) struct Growth {
    flushed_through: Lsn,
    /// `None` stands for repair and handoff.
    bytes: BTreeMap<Option<PrincipalId>, usize>,
}

impl Growth {
    pub(super) fn add(&mut self, flushed_through: Lsn, principal: Option<PrincipalId>, bytes: usize) {
        if std::mem::replace(&mut self.flushed_through, flushed_through) != flushed_through {
            self.bytes.clear();
        }
        *self.bytes.entry(principal).or_default() += bytes;
    }

    /// Checks that a request may be served while the memtables have this pressure.
    pub(super) fn check(
        &self,
        pressure: f32,
        principal: Option<PrincipalId>,
        request: &ReplicaRequest,
    ) -> Result<(), Refusal> {
        let pressure_max = match request {
            ReplicaRequest::Admit { .. }
            | ReplicaRequest::Mint { .. }
            | ReplicaRequest::Bind { .. }
            | ReplicaRequest::Vote { ask: VoteAsk::Prepare { .. }, .. } => FULL_FOR_LARGE,
            ReplicaRequest::Apply { cause: ApplyCause::Unused, .. }
            | ReplicaRequest::Get { .. }
            | ReplicaRequest::Scan(_)
            | ReplicaRequest::Held { .. }
            | ReplicaRequest::Watch(_)
            | ReplicaRequest::Propose(_)
            | ReplicaRequest::Vote { ask: VoteAsk::Read { .. }, .. } => return Ok(()),
            ReplicaRequest::Apply { .. }
            | ReplicaRequest::Hold { .. }
            | ReplicaRequest::Vote { ask: VoteAsk::Accept { .. }, .. } => FULL_FOR_ADMITTED,
        };
        if pressure >= pressure_max && self.bytes.get(&principal).is_some_and(|bytes| *bytes >= LARGE_BYTES) {
            return Err(Refusal::Request(RequestError::Overloaded { retry_after_ms: RETRY_AFTER_MS }));
        }
        Ok(())
    }
}

/// Pressure above the one at which coordinators refuse large writers, and well below the one that stops all writers.
const FULL_FOR_LARGE: f32 = 1.25;
/// The same for deltas that another replica has admitted. It is higher, because a refused one must be repaired.
const FULL_FOR_ADMITTED: f32 = 1.6;
/// Growth from which a principal is a large writer: one object of the largest size.
const LARGE_BYTES: usize = 4 << 20;
/// Guess: a piece of a memtable is flushed in this time.
const RETRY_AFTER_MS: u32 = 200;
