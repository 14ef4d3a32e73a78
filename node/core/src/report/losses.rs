//! Tells operators of lost data: whether the cluster recovers by itself, or what it needs.
//!
//! Source: docs/runbooks/lost-node.md.
//! Invariant: the warnings follow from the cluster metadata, so every node gives them, also after a
//! restart.

use std::collections::BTreeMap;

use shoal_protocol::id::{Actor, NodeId};

use super::OperatorView;

impl OperatorView<'_> {
    /// Returns the members that may lack acknowledged writes for good, with their stores, unless
    /// that was accepted.
    pub(crate) fn unaccepted_losses(&self) -> BTreeMap<NodeId, Actor> {
        let losses = self.metadata.state().losses();
        let members = self.metadata.layouts().iter().flat_map(|layout| layout.members());
        let stores = members
            .filter_map(|&node| Some((node, self.metadata.store_generation_of(node)?.incarnation)));
        let is_unaccepted = |(node, store): &(NodeId, Actor)| {
            let is_partial = losses.partial.contains(store) && !losses.accepted.contains(store);
            is_partial || self.rebalancing.lost_votes().nodes.contains(node)
        };
        stores.filter(is_unaccepted).collect()
    }

    pub(super) fn loss_warnings(&self) -> Vec<String> {
        let lost = self.rebalancing.lost_votes();
        let mut warnings = Vec::new();
        if !lost.nodes.is_empty() {
            let count = lost.partitions.len();
            let nodes = self.listed(lost.nodes.iter());
            warnings.push(format!(
                "consistent keys of {count} partitions are unavailable, because {nodes} lost data and too few other replicas \
                 have the votes: start each with its original data directory, or run `shoal cluster accept-data-loss`"
            ));
        }

        let partial = self.listed(self.unaccepted_losses().keys());
        if !partial.is_empty() {
            warnings.push(format!(
                "{partial} lost data when too few other replicas were complete: if only lost disks had acknowledged some \
                 writes of keyspaces that merge, these are gone; `shoal cluster accept-data-loss` ends this warning"
            ));
        }

        let recovering =
            self.listed(self.replaced.keys().filter(|node| !lost.nodes.contains(node)));
        if !recovering.is_empty()
            && self.metadata.keyspaces().values().any(|info| info.spec.kind.has_votes())
        {
            warnings.push(format!(
                "{recovering} lost data, and cannot vote on consistent keys before the votes are recovered from other \
                 replicas, which needs no command"
            ));
        }
        warnings
    }

    /// Returns the names of nodes in alphabetical order.
    fn listed<'a>(&self, nodes: impl Iterator<Item = &'a NodeId>) -> String {
        let name = |&node: &NodeId| Some(self.name_of(node)).filter(|name| !name.is_empty());
        let mut names: Vec<String> =
            nodes.map(|node| name(node).unwrap_or_else(|| node.to_string())).collect();
        names.sort();
        names.join(", ")
    }
}
