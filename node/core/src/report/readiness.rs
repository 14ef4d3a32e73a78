//! Readiness: whether this node does its part, so that an orchestrator may send it requests and
//! stop the next node.
//!
//! Source: docs/design/membership.md#readiness.
//! Invariant: neither the loss of a peer nor a rebalancing makes a member unready. Both concern all
//! nodes at once, and would leave a load balancer without any.

use shoal_protocol::member::Presence;

use super::ReportView;
use crate::decommission::has_left_all_layouts;

impl<T: Copy> ReportView<'_, T> {
    /// Checks that a node whose store works is ready.
    pub(super) fn check_ready(&self) -> Result<(), String> {
        if let Some(warning) = self.left_warning() {
            return Err(warning);
        }
        if !self.health.serves_relaxed {
            self.check_confirmed()?;
        }

        // A node that has lost data is ready only when the layouts name its new store, because it
        // cannot vote before. The exception is a store that has pulled all that was left: it may
        // wait for an operator for a long time.
        let partial = &self.view.metadata.state().losses().partial;
        let replaced = self.view.replaced.get(&self.view.own.node);
        if !self.view.state.is_synced
            || replaced.is_some_and(|store| !partial.contains(&store.incarnation))
        {
            return Err(
                "this node has lost data and is catching up; `shoal status` shows the progress"
                    .into(),
            );
        }

        let names: Vec<String> =
            self.health.awaited_links.iter().map(|node| self.view.name_of(*node)).collect();
        if names.is_empty() {
            return Ok(());
        }
        Err(format!(
            "this node is not linked with {} yet; if this lasts, check `advertise_peer` and `shoal members --all`",
            names.join(", ")
        ))
    }

    /// Returns a warning if this node runs although it has left the cluster.
    pub(super) fn left_warning(&self) -> Option<String> {
        let name = self.view.own.name;
        let when = if self.view.state.presence == Presence::Parted {
            ""
        } else {
            " when `shoal members` says so"
        };
        has_left_all_layouts(self.view.rings?, self.view.own.node).then(|| {
            format!(
                "{name} has left the cluster and owns no partition, but still runs: stop it{when}, or run \
                 `shoal cluster join {name}` to use it again"
            )
        })
    }
}
