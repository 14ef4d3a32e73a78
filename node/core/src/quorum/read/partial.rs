//! Partial reads: before a write, replicas show only their excerpts for its footprint.
//!
//! Shape: one excerpt from the own set must subsume all others. Its replica can then bind the
//! write, and none would refuse it for stale content. Otherwise the read starts again with whole
//! objects, and repairs them.
//! Source: docs/design/requests.md#partial-reads. Invariant: no excerpt is used for read repair, or
//! taken for an object.

use shoal_protocol::client::Get;
use shoal_protocol::error::RequestError;
use shoal_protocol::object::Footprint;

use super::{Merged, Read};
use crate::quorum::{ClusterView, OpContext, Step, validate};

impl Read {
    /// Creates the read before a write with this footprint. It responds with an excerpt, or with
    /// the whole object.
    pub(crate) fn partial(
        cluster: ClusterView<'_>,
        get: Get,
        footprint: Option<Footprint>,
    ) -> Result<Self, RequestError> {
        validate::merges(validate::keyspace(cluster, get.place.keyspace)?)?;
        Ok(Self { footprint, ..Self::new(cluster, get)? })
    }

    /// Returns whether the excerpts of a quorum can be the response.
    pub(super) fn excerpts_suffice(&self, cluster: ClusterView<'_>) -> bool {
        let agree = match &self.merged {
            Merged::Same(_) => true,
            Merged::Joined(_, known) => {
                let binders = self.scope.own_owners(cluster, self.partition);
                let mut own = known.iter().filter(|(digest, _)| {
                    binders.iter().any(|node| self.replies.get(node) == Some(digest))
                });
                own.any(|(_, one)| known.iter().all(|(_, other)| one.subsumes(other)))
            }
        };
        agree && self.covers_min_ctx()
    }

    /// Asks the same replicas for their whole objects.
    pub(super) fn read_whole(&mut self, cx: &mut OpContext<'_>) -> Step {
        self.footprint = None;
        self.late_excerpts = self.waiting.keys().copied().collect();
        self.discard_replies(cx);
        for node in std::mem::take(&mut self.behind) {
            self.send_if_alive(cx, node);
        }
        self.send_to_enough(cx);
        self.await_hedge(cx);
        self.decide(cx)
    }
}
