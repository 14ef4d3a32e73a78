//! Reads with a minimum context, by which a client reads its own writes at any node and any R.
//!
//! The client sends a context that it has seen, `min_ctx`, and the response must contain all of its
//! events. If the first R replicas lack some, the read asks the other replicas, and then those in
//! other regions. If it still lacks them, it fails with the object that it has found: as
//! `ContextLost` if all replicas have replied, and otherwise as `Stale`. Dynamo has no such read.
//!
//! Source: docs/design/data-model.md#contexts; docs/design/regions.md#levels-and-relays.

use shoal_protocol::error::RequestError;
use shoal_protocol::id::NodeId;

use super::Read;
use crate::quorum::scope::local_quorum;
use crate::quorum::{ClusterView, OpContext, Step};
use crate::rules::Rule;

impl Read {
    /// Returns whether the merged object has all that the client has seen, except for old events
    /// that tombstone GC may have purged. True for a read without `min_ctx`.
    pub(super) fn covers_min_ctx(&self) -> bool {
        let replies = &self.replies;
        self.min_ctx.as_ref().is_none_or(|seen| replies.merged.covers(seen, replies.horizon))
    }

    /// Continues a read that has its quorum, but lacks a part of `min_ctx`.
    pub(super) fn look_for_min_ctx(&mut self, cx: &mut OpContext<'_>) -> Step {
        // Any of the other replicas may have it, so ask them all. Other regions are asked when this
        // one has replied, or takes too long.
        while self.send_to_next(cx) {}
        if self.replicas.waiting.is_empty() {
            self.send_to_other_regions(cx);
        } else if !self.replicas.candidates.is_empty() {
            self.start_hedge_timer(cx);
        }
        if !self.replicas.waiting.is_empty() || !self.replicas.to_retry.is_empty() {
            return Step::Pending;
        }

        // No replica is left to ask. If one has not replied, a later read may find the events
        // there.
        self.repair(cx);
        let object = self.replies.merged.encode();
        let error = if self.replies.digests.len() == self.replicas.primaries_count {
            RequestError::ContextLost { object }
        } else {
            RequestError::Stale { object }
        };
        self.respond(Err(error))
    }

    /// Asks all remaining replicas, because the client may have seen a write in another region that
    /// has not arrived in this one yet.
    pub(super) fn send_to_other_regions(&mut self, cx: &mut OpContext<'_>) {
        if !Rule::ContextsCrossRegions.is_broken() {
            for node in std::mem::take(&mut self.replicas.candidates) {
                self.send_if_alive(cx, node);
            }
        }
    }

    /// Returns whether the response must wait until W replicas of this region have `min_ctx`.
    ///
    /// A client that has moved here from another region may have written there. Its next scan
    /// carries no context and asks only this region, so it relies on this read to have brought that
    /// write to a write quorum here.
    pub(super) fn must_spread_min_ctx(&self, cluster: ClusterView<'_>) -> bool {
        let Some(seen) = &self.min_ctx else { return false };
        if self.quorum.is_weak || self.excerpts.footprint.is_some() {
            return false;
        }
        let has_one_region = cluster.rings.iter().all(|ring| ring.sets(self.partition).len() < 2);
        if has_one_region || Rule::FetchedWritesAreSynced.is_broken() {
            return false;
        }

        let replies = &self.replies;
        let has_seen = |node: &NodeId| {
            let digest = replies.digests.get(node);
            digest.is_some_and(|digest| !replies.merged.is_behind(*digest, seen, replies.horizon))
        };
        let write_quorum = local_quorum(cluster, self.partition, |numbers| numbers.w);
        if write_quorum.is_met_by(has_seen) {
            return false;
        }

        // With R < W, replicas that all have the context must still serve reads while fewer than W
        // are up.
        write_quorum.is_met_by(|node| cluster.is_readable(*node))
            || !replies.digests.keys().all(has_seen)
    }
}
