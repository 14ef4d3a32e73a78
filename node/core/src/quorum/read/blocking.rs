//! Blocking read repair: a read that responds only when W replicas have the merged object on disk.
//!
//! Every later read quorum then includes a replica that has the whole merge in its own copy.
//! Indexes of sums and of several fields need that (`write::read_after`), and so do clients that
//! have changed their region (`min_context`).
//!
//! The read asks max(R, W) replicas, and waits for the acks of its repairs. A replica whose repair
//! is slow or fails is replaced like one that does not reply.
//!
//! Invariant: the read succeeds only under the view in which it began to block. Under another
//! layout, the same W replicas might not be a quorum.
//! Source: docs/design/queries.md#compound-indexes-and-sums.

use shoal_protocol::address::Place;
use shoal_protocol::client::{ClientResponse, Get};
use shoal_protocol::error::RequestError;
use shoal_protocol::id::{NodeId, ViewId};
use shoal_protocol::peer::{PeerResponse, Refusal};

use super::Read;
use crate::quorum::tally::QuorumVerdict;
use crate::quorum::{ClusterView, OpContext, Scope, Step};

/// The repairs that a blocking read waits for.
#[derive(Debug)]
pub(super) struct BlockingRepairs {
    /// The view under which the read began to block.
    view: ViewId,
    /// The replica of each repair that has no response yet.
    pub(super) in_flight: Vec<NodeId>,
    /// The replicas whose repair was refused or lost.
    failed: Vec<NodeId>,
}

impl Read {
    /// Creates a read that blocks from its start.
    pub(crate) fn blocking(
        cluster: ClusterView<'_>,
        place: Place,
        scope: Scope,
    ) -> Result<Self, RequestError> {
        let info = scope.keyspace(cluster, place.keyspace)?;
        let mut read =
            Self::within(cluster, info, scope, Get { place, r: None, min_ctx: None, level: None })?;
        read.block(cluster)?;
        Ok(read)
    }

    /// Makes the response wait for the repairs.
    fn block(&mut self, cluster: ClusterView<'_>) -> Result<(), RequestError> {
        let (write_quorum, _) =
            self.quorum.scope.quorum(cluster, self.partition, None, |numbers| numbers.w)?;
        self.tally.add_quorums(write_quorum);
        self.blocking = Some(Box::new(BlockingRepairs {
            view: cluster.view,
            in_flight: Vec::new(),
            failed: Vec::new(),
        }));
        Ok(())
    }

    /// Turns a running read into a blocking one.
    pub(super) fn start_blocking(&mut self, cx: &mut OpContext<'_>) -> Step {
        match self.block(cx.cluster) {
            Ok(()) => self.decide_blocking(cx),
            Err(error) => self.respond(Err(error)),
        }
    }

    pub(crate) const fn is_blocking(&self) -> bool {
        self.blocking.is_some()
    }

    /// Returns whether the next response of `node` is taken as that to a repair.
    pub(super) fn awaits_repair(&self, node: NodeId) -> bool {
        self.blocking.as_ref().is_some_and(|repairs| repairs.in_flight.contains(&node))
    }

    /// Handles the response to a repair. Anything but an ack means that the repair has failed.
    pub(super) fn on_repair_response(
        &mut self,
        cx: &mut OpContext<'_>,
        from: NodeId,
        response: &PeerResponse,
    ) -> Step {
        if matches!(response, PeerResponse::Refused(Refusal::UnknownView)) {
            cx.exchange_metadata(from);
        }
        if !matches!(response, PeerResponse::Applied(_)) {
            self.give_up_repairs(cx, from);
        } else if let Some(repairs) = &mut self.blocking
            && let Some(at) = repairs.in_flight.iter().position(|node| *node == from)
        {
            repairs.in_flight.swap_remove(at);
        }
        if self.has_responded() { Step::Pending } else { self.decide(cx) }
    }

    /// Asks another replica in the place of `node`, if that was to be repaired.
    pub(super) fn give_up_repairs(&mut self, cx: &mut OpContext<'_>, node: NodeId) {
        if !self.has_responded()
            && let Some(repairs) = &mut self.blocking
            && repairs.in_flight.contains(&node)
        {
            repairs.in_flight.retain(|other| *other != node);
            repairs.failed.push(node);
            self.send_to_next(cx);
        }
    }

    /// Sends the repairs once the read has its quorum, and responds once enough of them are done.
    pub(super) fn decide_blocking(&mut self, cx: &mut OpContext<'_>) -> Step {
        if self.tally.verdict() == QuorumVerdict::Reached {
            self.repair(cx);
        }
        let Some(BlockingRepairs { view, in_flight, failed }) = self.blocking.as_deref() else {
            return Step::Pending;
        };

        // A replica has the merged object if it has replied, and any repair of it has succeeded.
        let has_all = |node: &NodeId| {
            self.replies.digests.contains_key(node)
                && !in_flight.contains(node)
                && !failed.contains(node)
        };
        let (replied, needed) = self.tally.reach(has_all);
        let is_idle = in_flight.is_empty()
            && self.replicas.waiting.is_empty()
            && self.replicas.to_retry.is_empty();

        if *view == cx.cluster.view {
            if replied >= needed {
                let got = self.got(cx);
                return self.respond(Ok(ClientResponse::Got(got)));
            }
            // Wait for the open requests. If there are none, try one more replica.
            if !is_idle || self.send_to_next(cx) {
                return Step::Pending;
            }
        }
        self.respond(Err(RequestError::Unavailable { replied, needed, region: None }))
    }
}
