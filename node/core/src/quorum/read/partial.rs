//! Partial reads: before a write, replicas send only the part of their object that the write
//! touches.
//!
//! A patch of one field of a large document must not cost as much as a read of the document. So the
//! read names the write's *footprint*: the fields and set elements that it touches. Each replica
//! replies with an *excerpt*: its whole context, and its content within the footprint.
//!
//! Excerpts cannot be used for read repair. So they are enough only if one replica of this region
//! has all that the others have sent, and can bind the write without a repair. Otherwise the read
//! starts again with whole objects.
//!
//! Invariant: no excerpt is used for read repair, or taken for an object.
//! Source: docs/design/requests.md#partial-reads.

use shoal_protocol::client::Get;
use shoal_protocol::error::RequestError;
use shoal_protocol::id::NodeId;
use shoal_protocol::object::Footprint;
use shoal_protocol::sorted::SortedSet;

use super::Read;
use super::merged::Merged;
use crate::quorum::{ClusterView, OpContext, Step, validate};

/// The state of a partial read.
#[derive(Debug, Default)]
pub(super) struct ExcerptRequests {
    /// Set while replicas are asked for excerpts.
    pub(super) footprint: Option<Footprint>,
    /// Replicas whose excerpt was still in flight when the read turned to whole objects.
    pub(super) late: SortedSet<NodeId>,
}

impl Read {
    /// Creates the read before a write with this footprint. It responds with an excerpt, or with
    /// the whole object.
    pub(crate) fn partial(
        cluster: ClusterView<'_>,
        get: Get,
        footprint: Option<Footprint>,
    ) -> Result<Self, RequestError> {
        validate::merges(validate::keyspace(cluster, get.place.keyspace)?)?;
        let mut read = Self::new(cluster, get)?;
        read.excerpts.footprint = footprint;
        Ok(read)
    }

    /// Returns whether this is a partial read whose excerpts cannot be the response.
    pub(super) fn needs_whole_objects(&self, cluster: ClusterView<'_>) -> bool {
        self.excerpts.footprint.is_some() && !self.excerpts_suffice(cluster)
    }

    /// Returns whether the excerpts of a quorum can be the response.
    fn excerpts_suffice(&self, cluster: ClusterView<'_>) -> bool {
        let agree = match &self.replies.merged {
            Merged::Same(_) => true,
            Merged::Joined { copies, .. } => {
                // Only a replica of this region can be asked to bind the write.
                let binders = self.quorum.scope.own_owners(cluster, self.partition);
                let mut own = copies.iter().filter(|(digest, _)| {
                    binders.iter().any(|node| self.replies.digests.get(node) == Some(digest))
                });
                own.any(|(_, one)| copies.iter().all(|(_, other)| one.subsumes(other)))
            }
        };
        agree && self.covers_min_ctx()
    }

    /// Asks the same replicas for their whole objects.
    pub(super) fn read_whole(&mut self, cx: &mut OpContext<'_>) -> Step {
        self.excerpts.footprint = None;
        self.excerpts.late = self.replicas.waiting.keys().copied().collect();
        self.discard_replies(cx);
        for node in std::mem::take(&mut self.replicas.to_retry) {
            self.send_if_alive(cx, node);
        }
        self.send_to_enough(cx);
        self.start_hedge_timer(cx);
        self.decide(cx)
    }

    /// Ignores a late excerpt, which looks like a whole object, and asks its replica again.
    pub(super) fn on_late_excerpt(&mut self, cx: &mut OpContext<'_>, from: NodeId) -> Step {
        self.excerpts.late.remove(&from);
        if !self.has_responded() {
            self.send_request(cx, from);
        }
        Step::Pending
    }
}
