//! Read repair: updates the replicas that a read has found to be stale (Dynamo §5).
//!
//! A read has the copies of several replicas and their merge, so it knows what each one lacks. If
//! n1 has `{a, b}` and n2 has `{a, c}`, both are stale: n1 is sent `c`, and n2 is sent `b`. Dynamo
//! sends the latest version as a whole; Shoal sends a delta. The replica merges it like any write,
//! so a repair cannot undo a write that has arrived since the read.
//!
//! The read does not wait for its repairs, unless it is `blocking`. A repair that is lost is left
//! to the next read, or to anti-entropy.
//!
//! Source: docs/design/repair.md#read-repair.

use shoal_protocol::peer::{ApplyCause, ReplicaRequest};

use super::merged::Merged;
use super::{Read, ReadStage};
use crate::quorum::OpContext;

impl Read {
    /// Sends each replica that has replied with less than the merged object what it lacks. It is
    /// called again for each late reply.
    pub(super) fn repair(&mut self, cx: &mut OpContext<'_>) {
        // An excerpt has the whole context, but only a part of the content. A replica that merged
        // it would take the rest for removed.
        if self.excerpts.footprint.is_some() {
            return;
        }
        // The usual case: no replica is behind.
        if self.replies.all_agree() {
            return;
        }
        let Merged::Joined { object: merged, copies } = &mut self.replies.merged else { return };

        // Under last-write-wins, replicas drop the values that have lost. Do the same here, or even
        // a replica that is up to date would seem to lack something.
        if self.conflict.is_lww() {
            merged.prune_lww();
        }
        let merged = &**merged;
        let merged_digest = merged.digest(cx.cluster.digest_key, &self.place);

        for (node, digest) in self.replies.digests.iter_mut() {
            if *digest == merged_digest {
                continue;
            }
            let copy = copies.iter().find(|(of_copy, _)| of_copy == digest);
            let delta = match copy {
                // The replica is ahead, not behind: it has purged a tombstone that the others still
                // have.
                Some((_, copy))
                    if merged.is_purged_by(copy, self.place.keyspace, self.replies.horizon) =>
                {
                    continue;
                }
                Some((_, copy)) => merged.delta_for(copy).encode(),
                None => merged.encode(),
            };

            // From now on, assume that the replica has the merged object. If a late reply adds to
            // that, the replica is sent only the addition.
            *digest = merged_digest;

            tracing::debug!(%node, partition = ?self.partition, bytes = delta.len(), "sending a read repair");
            let place = self.place.clone();
            let request = ReplicaRequest::Apply { place, delta, cause: ApplyCause::ReadRepair };
            if let Some(repairs) = &mut self.blocking
                && self.stage == ReadStage::Collecting
            {
                repairs.in_flight.push(*node);
                cx.send_request(*node, request);
            } else {
                cx.notify(*node, request);
            }
        }

        // Keep this state of the merged object as the base for such an addition.
        if copies.iter().all(|(digest, _)| *digest != merged_digest) {
            copies.push((merged_digest, merged.clone()));
        }
    }

    /// Returns the size of the objects that a repair would work on; 0 if all copies are equal.
    pub(crate) fn joined_bytes(&self) -> usize {
        if matches!(self.replies.merged, Merged::Joined { .. }) { self.held_bytes() } else { 0 }
    }
}
