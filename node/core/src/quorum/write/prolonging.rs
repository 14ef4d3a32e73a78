//! Lets a put that prolongs its document prolong the fields that it has not seen, too.
//!
//! The read before the put finds them. Their client cannot send them, because they are under the
//! dots of other writers. So the coordinator does, in a second write that follows the put's success
//! (`task::read_then_write`). Like a repair, that write has the whole object, and no new dot.
//!
//! Source: docs/design/data-model.md#values.
//! Invariant: a put that is refused prolongs nothing.

use shoal_protocol::causality::Context;
use shoal_protocol::client::{ClientResponse, OfflineTerms, QuorumMode};
use shoal_protocol::error::RequestError;
use shoal_protocol::object::{Conflict, DocumentLifetime, Object, Operation};
use shoal_protocol::peer::ApplyCause;
use shoal_protocol::time::{Hlc, WallTime};

use super::Write;
use super::payload::Payload;
use crate::quorum::{ClusterView, validate};
use crate::rules::Rule;

/// A put of a document that is based on an earlier read.
#[derive(Debug)]
pub(super) struct DocumentPut {
    lifetime: DocumentLifetime,
    seen: Context,
}

/// The write that follows such a put.
#[derive(Debug)]
pub(crate) struct Prolongation {
    pub(crate) write: Box<Write>,
    /// The timestamp of the document that was read. An older put does not decide its lifetime.
    pub(crate) date: Hlc,
}

impl DocumentPut {
    /// Returns the put of a bound `delta`, if it outlasts the document that its writer has seen.
    pub(super) fn of_delta(delta: &Object, seen_end: WallTime) -> Option<Box<Self>> {
        let lifetime = delta.document_lifetime(Conflict::Lww, WallTime(0))?;
        lifetime.outlasts(seen_end).then(|| Box::new(Self { lifetime, seen: delta.reach() }))
    }

    /// Returns the put of an operation that a replica will bind. Without a context or the terms of
    /// an offline write, a put leaves no field behind.
    pub(super) fn of_operation(
        operation: &Operation,
        observed: Option<&Context>,
        offline: Option<&OfflineTerms>,
    ) -> Option<Box<Self>> {
        let lifetime = operation.document_lifetime()?;
        let seen = match offline {
            Some(terms) => Object::decode_shared(&terms.removal).ok()?.reach(),
            None => observed?.clone(),
        };
        Some(Box::new(Self { lifetime, seen }))
    }
}

impl Write {
    /// Returns the write that must follow this one, after this result of its `read_before`.
    pub(crate) fn prolongation(
        &mut self,
        cluster: ClusterView<'_>,
        read: &Result<ClientResponse, RequestError>,
    ) -> Option<Prolongation> {
        let put = self.document_put.take().filter(|_| !Rule::PutsProlongFields.is_broken())?;
        let Ok(ClientResponse::Got(got)) = read else { return None };
        let info = validate::keyspace(cluster, self.place.keyspace).ok()?;
        let found = Object::decode_shared(&got.object).ok()?;
        let conflict = info.spec.conflict();
        let prolonged =
            found.with_fields_prolonged(put.lifetime, &put.seen, conflict, cluster.now.wall)?;

        let payload = Payload::Bound {
            delta: prolonged.encode(),
            optional_session: None,
            must_win: None,
            has_read: true,
            copy_check: None,
        };
        let wanted = validate::Wanted {
            w: self.quorum.w,
            quorum: Some(QuorumMode::Strict),
            scope: self.quorum.scope,
        };
        let mut write = Self::new(cluster, info, self.place.clone(), wanted, payload).ok()?;
        // Replicas have accepted all of its content before, so none validates it again. As the
        // write of a client, it would be refused for the content of actors that have ended.
        write.content.cause = ApplyCause::Handoff;
        Some(Prolongation { write: Box::new(write), date: found.marker_date() })
    }
}
