//! The wait until a majority of each active layout has completed one step of a metadata change.
//!
//! Shape: a member counts under its newest incarnation. A store that replaced another one counts
//! only after it has rejoined (see `layouts`), because it may have forgotten a competing change.

use std::collections::BTreeMap;

use shoal_protocol::error::{RequestError, saturating_u8};
use shoal_protocol::id::{Actor, NodeId};
use shoal_protocol::time::Instant;

use super::state::MetadataState;

#[derive(Clone, Debug, Default)]
pub(super) struct MajorityWait {
    pub(super) deadline: Instant,
    /// Until this time, which is not after `deadline`, the step waits for all reachable nodes.
    pub(super) for_all_until: Option<Instant>,
    /// Nodes that have completed the step, with the incarnation of their store.
    pub(super) stores: BTreeMap<NodeId, Actor>,
}

impl MajorityWait {
    /// Returns whether the step still waits for one of these nodes, even if it has a majority.
    pub(super) fn awaits_any(
        &mut self,
        now: Instant,
        mut reachable: impl Iterator<Item = NodeId>,
    ) -> bool {
        self.for_all_until.take_if(|until| *until <= now);
        self.for_all_until.is_some() && reachable.any(|node| !self.stores.contains_key(&node))
    }

    /// Returns `Ok` once a majority has completed the step, or `Unknown` at the deadline.
    pub(super) fn verdict(
        &self,
        now: Instant,
        state: &MetadataState,
    ) -> Option<Result<(), RequestError>> {
        let (acked, needed) = state.majority(&self.stores);
        let unknown =
            RequestError::Unknown { acked: saturating_u8(acked), needed: saturating_u8(needed) };
        if acked >= needed { Some(Ok(())) } else { (now >= self.deadline).then_some(Err(unknown)) }
    }

    /// Returns the error for a request that has had no effect.
    pub(super) fn unavailable(&self, state: &MetadataState) -> RequestError {
        let (replied, needed) = state.majority(&self.stores);
        RequestError::Unavailable {
            replied: saturating_u8(replied),
            needed: saturating_u8(needed),
            region: None,
        }
    }
}
