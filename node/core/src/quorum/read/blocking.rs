//! Blocking read repair: a read that responds only when W replicas have synced the merged object.
//!
//! Shape: it asks max(R, W) replicas. One whose repair is slow or fails is replaced like one that
//! does not respond.
//! Source: docs/design/queries.md#compound-indexes-and-sums. Invariant: it succeeds only under the
//! view in which it began.

use shoal_protocol::address::Place;
use shoal_protocol::client::{ClientResponse, Get};
use shoal_protocol::error::RequestError;
use shoal_protocol::id::{NodeId, ViewId};
use shoal_protocol::peer::{PeerResponse, Refusal};

use super::Read;
use crate::quorum::scope::local_quorum;
use crate::quorum::tally::QuorumVerdict;
use crate::quorum::{ClusterView, OpContext, Scope, Step};
use crate::rules::Rule;

#[derive(Debug)]
pub(super) struct BlockingRepairs {
    view: ViewId,
    /// The replica of each repair that has no response yet.
    pub(super) in_flight: Vec<NodeId>,
    failed: Vec<NodeId>,
}

impl Read {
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
        self.tally
            .add_quorums(self.scope.quorum(cluster, self.partition, None, |numbers| numbers.w)?.0);
        self.blocking = Some(Box::new(BlockingRepairs {
            view: cluster.view,
            in_flight: Vec::new(),
            failed: Vec::new(),
        }));
        Ok(())
    }

    /// Returns whether `min_ctx` may come from another region, and fewer than W replicas of this
    /// one have shown it. A quorum read then blocks, because the client's next scan relies on the
    /// repair.
    pub(super) fn is_spreading(&self, cluster: ClusterView<'_>) -> bool {
        let Some(seen) = self.min_ctx.as_ref().filter(|_| !self.weak && self.footprint.is_none())
        else {
            return false;
        };
        if cluster.rings.iter().all(|ring| ring.sets(self.partition).len() < 2)
            || Rule::FetchedWritesAreSynced.is_broken()
        {
            return false;
        }
        let has_it = |node: &NodeId| {
            self.replies
                .get(node)
                .is_some_and(|digest| !self.merged.is_behind(*digest, seen, self.horizon))
        };
        let quorum = local_quorum(cluster, self.partition, |numbers| numbers.w);
        let is_enough = |(count, needed): (u8, u8)| count >= needed;
        // With R < W, replicas that agree must still serve reads while no write quorum is up.
        !is_enough(quorum.reach(has_it))
            && (is_enough(quorum.reach(|node| cluster.is_readable(*node)))
                || !self.replies.keys().all(has_it))
    }

    /// Goes on as a blocking read.
    pub(super) fn await_repairs(&mut self, cx: &mut OpContext<'_>) -> Step {
        match self.block(cx.cluster) {
            Ok(()) => self.decide_blocking(cx),
            Err(error) => self.respond(Err(error)),
        }
    }

    pub(crate) const fn is_blocking(&self) -> bool {
        self.blocking.is_some()
    }

    pub(super) fn awaits_repair(&self, node: NodeId) -> bool {
        self.blocking.as_ref().is_some_and(|repairs| repairs.in_flight.contains(&node))
    }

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
        if self.responded { Step::Pending } else { self.decide(cx) }
    }

    /// Asks another replica in the place of `node`, if that was to be repaired.
    pub(super) fn give_up_repairs(&mut self, cx: &mut OpContext<'_>, node: NodeId) {
        if let Some(repairs) =
            self.blocking.as_mut().filter(|repairs| repairs.in_flight.contains(&node))
            && !self.responded
        {
            repairs.in_flight.retain(|other| *other != node);
            repairs.failed.push(node);
            self.send_to_next(cx);
        }
    }

    pub(super) fn decide_blocking(&mut self, cx: &mut OpContext<'_>) -> Step {
        if self.tally.verdict() == QuorumVerdict::Reached {
            self.repair(cx);
        }
        let Some(BlockingRepairs { view, in_flight, failed }) = self.blocking.as_deref() else {
            return Step::Pending;
        };
        let has_all = |node: &NodeId| {
            self.replies.contains_key(node) && !in_flight.contains(node) && !failed.contains(node)
        };
        let (replied, needed) = self.tally.reach(has_all);
        let is_idle = in_flight.is_empty() && self.waiting.is_empty() && self.behind.is_empty();

        if *view == cx.cluster.view {
            if replied >= needed {
                let got = self.got(cx);
                return self.respond(Ok(ClientResponse::Got(got)));
            }
            if !is_idle || self.send_to_next(cx) {
                return Step::Pending;
            }
        }
        self.respond(Err(RequestError::Unavailable { replied, needed, region: None }))
    }
}
