//! Acceptance of new members: nodes of the cluster that the target layout does not list.
//!
//! Shape: the reachable member with the smallest id accepts new nodes. With `JoinMode::Auto` it
//! collects them for `COLLECT_FOR` and publishes one layout; with `Manual` it stages them, and an
//! operator commits. A node that is leaving or has left is not new. Members that publish at the
//! same time do no harm: layouts join.
//! Source: docs/design/layouts.md#publishing-a-layout.
//! Invariant: whether a node can be reached decides which node publishes and which node is new,
//! never which node stays.

use std::collections::BTreeMap;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use shoal_protocol::id::NodeId;
use shoal_protocol::layout::{Intent, NodeRole};
use shoal_protocol::time::Instant;

use super::peers::MetadataPeers;
use super::state::MetadataState;

/// Treatment of a node that no layout lists.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum JoinMode {
    /// The node becomes a member.
    #[default]
    Auto,
    /// The node waits for an operator.
    Manual,
}

impl FromStr for JoinMode {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "auto" => Ok(Self::Auto),
            "manual" => Ok(Self::Manual),
            _ => Err(format!("invalid join mode `{text}`: expected `auto` or `manual`")),
        }
    }
}

/// This node's part in accepting others.
#[derive(Clone, Debug)]
pub(super) struct Joining {
    node: NodeId,
    pub(super) role: NodeRole,
    mode: JoinMode,
    /// Since when there are new nodes.
    since: Option<Instant>,
}

impl Joining {
    pub(super) const fn new(node: NodeId, role: NodeRole, mode: JoinMode) -> Self {
        Self { node, role, mode, since: None }
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.since.map(|since| since + COLLECT_FOR)
    }

    /// Stages new nodes, or publishes them after `COLLECT_FOR`. Returns whether `state` changed.
    pub(super) fn advance(
        &mut self,
        now: Instant,
        state: &mut MetadataState,
        peers: &MetadataPeers,
    ) -> bool {
        let changes = self.newcomers(state, peers);
        if changes.is_empty() {
            self.since = None;
            return false;
        }
        if self.mode == JoinMode::Manual {
            let mut has_changed = false;
            for (node, role) in changes {
                has_changed |= state.stage(node, role);
            }
            return has_changed;
        }
        if now < *self.since.get_or_insert(now) + COLLECT_FOR {
            return false;
        }
        // If too many layouts are active now, the next attempt follows after another `COLLECT_FOR`.
        self.since = Some(now);
        state.may_publish() && state.publish(&Intent::of(changes), |_| false)
    }

    /// Returns the new nodes, if this node is the one to accept them.
    fn newcomers(
        &self,
        state: &MetadataState,
        peers: &MetadataPeers,
    ) -> BTreeMap<NodeId, NodeRole> {
        let Some(target) = state.target() else { return BTreeMap::new() };
        let up = || {
            peers
                .by_id
                .iter()
                .filter(|(_, peer)| peer.is_up)
                .map(|(&node, peer)| (node, &peer.role))
        };
        let is_up = |node: &NodeId| {
            *node == self.node || peers.by_id.get(node).is_some_and(|peer| peer.is_up)
        };

        // Only the reachable member with the smallest id accepts new nodes.
        if target.members().iter().find(|node| is_up(node)) != Some(&self.node) {
            return BTreeMap::new();
        }
        let change = |(node, role): (NodeId, &NodeRole)| {
            // A layout names the store of each member, so the node must have announced its store.
            state.incarnation(node)?;
            // The role of a listed node is an operator's decision; the node's own configuration
            // does not change it.
            let is_listed = target.intent().nodes.contains_key(&node);
            let is_staged = self.mode == JoinMode::Manual && state.staged().contains_key(&node);
            (!is_listed && !is_staged).then(|| (node, role.clone()))
        };
        up().chain([(self.node, &self.role)]).filter_map(change).collect()
    }
}

/// Time to collect new nodes, so that nodes started together need only one rebalancing.
const COLLECT_FOR: Duration = Duration::from_secs(2);
