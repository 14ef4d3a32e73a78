//! Read repair: updates the replicas that a read has found to be stale (Dynamo §5).
//!
//! Shape: each stale replica gets a delta with what it lacks. Only a `blocking` read waits for
//! that.
//! Source: docs/design/requests.md#reads.

use shoal_protocol::peer::{ApplyCause, ReplicaRequest};

use super::{Merged, Read};
use crate::quorum::OpContext;

impl Read {
    /// Returns the size of the differing objects that `expired` would work on.
    pub(crate) fn joined_bytes(&self) -> usize {
        if matches!(self.merged, Merged::Joined(..)) { self.held_bytes() } else { 0 }
    }

    /// Sends each replica that showed less than the merged object what it lacks.
    pub(super) fn repair(&mut self, cx: &mut OpContext<'_>) {
        let first = self.replies.values().next().copied();
        // The context of an excerpt would remove all content that the excerpt leaves out.
        if self.footprint.is_some() || self.replies.values().all(|digest| Some(*digest) == first) {
            return;
        }

        // If digests differ, `merge` has decoded and kept the objects.
        let Merged::Joined(merged, known) = &mut self.merged else { return };
        let merged = &mut **merged;
        if self.conflict.is_lww() {
            merged.prune_lww();
        }
        let digest = merged.digest(cx.cluster.digest_key, &self.place);

        for (node, shown) in self.replies.iter_mut() {
            if *shown != digest {
                let held = known.iter().find(|(known, _)| known == shown);
                if held.is_some_and(|(_, held)| {
                    merged.is_purged_by(held, self.place.keyspace, self.horizon)
                }) {
                    continue;
                }
                let delta = held
                    .map_or_else(|| merged.clone(), |(_, held)| merged.delta_for(held))
                    .encode();
                // If a later response changes the merged object, the replica gets only the
                // difference.
                *shown = digest;
                let place = self.place.clone();
                tracing::debug!(%node, partition = ?self.partition, bytes = delta.len(), "sending a read repair");
                let request = ReplicaRequest::Apply { place, delta, cause: ApplyCause::ReadRepair };
                if let Some(repairs) = self.blocking.as_mut().filter(|_| !self.responded) {
                    repairs.in_flight.push(*node);
                    cx.send_request(*node, request);
                } else {
                    cx.notify(*node, request);
                }
            }
        }
        if known.iter().all(|(known, _)| *known != digest) {
            known.push((digest, merged.clone()));
        }
    }
}
