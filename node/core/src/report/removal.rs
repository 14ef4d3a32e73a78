//! Decides whether an operator may remove a node.
//!
//! Shape: this file checks what the cluster metadata cannot know: that the node is really down, and
//! that enough replicas of its partitions are left.
//! Source: docs/design/layouts.md#publishing-a-layout. Invariant: a node that can be reached is
//! never removed.

use shoal_protocol::error::RequestError;
use shoal_protocol::id::{NodeId, Partition};
use shoal_protocol::member::Liveness;

use super::OperatorView;
use crate::cluster::metadata::IntentCommand;
use crate::cluster::ring::{Ring, partitions};

impl OperatorView<'_> {
    /// Returns the command that removes a node. Unless the operator accepts the loss of data,
    /// enough nodes must be left.
    pub(crate) fn removal(
        &self,
        node: NodeId,
        accept_data_loss: bool,
    ) -> Result<IntentCommand, RequestError> {
        let refused = |reason: String| Err(RequestError::LayoutRefused { reason });
        if self.is_running(node) {
            return refused(format!(
                "node {node} is reachable; decommission it with `shoal cluster leave` instead"
            ));
        }
        if accept_data_loss {
            return Ok(IntentCommand::GiveUp { nodes: vec![node] });
        }

        let remedy =
            "start the nodes that are down, or accept the loss of data that only lost disks have";
        let short = self.short_of_replicas(node);
        if !short.is_empty() {
            let count = short.len();
            let names = names(&short);
            return refused(format!(
                "{count} partitions have fewer complete replicas than a read or a write needs; {remedy} ({names})"
            ));
        }
        if !self.has_majority() {
            return refused(format!("most members are down or catching up; {remedy}"));
        }
        Ok(IntentCommand::Remove(node))
    }

    /// Returns the command that removes a region. Its members must all run, or all be down if the
    /// loss is accepted.
    pub(crate) fn region_removal(
        &self,
        region: String,
        accept_data_loss: bool,
    ) -> Result<IntentCommand, RequestError> {
        let members: Vec<NodeId> =
            self.metadata.layouts().iter().flat_map(|layout| layout.members_in(&region)).collect();

        // Look for a member that contradicts the command: one that runs although its loss is
        // accepted, or one that is down although it is not.
        let Some(node) =
            members.into_iter().find(|node| self.is_running(*node) == accept_data_loss)
        else {
            return Ok(if accept_data_loss {
                IntentCommand::GiveUpRegion(region)
            } else {
                IntentCommand::RemoveRegion(region)
            });
        };
        let name = self.name_of(node);
        let reason = if accept_data_loss {
            format!("{name} is reachable; stop it, or remove the region without accepting a loss")
        } else {
            format!(
                "{name} is down; start or remove it first, or accept the loss of what only `{region}` has"
            )
        };
        Err(RequestError::LayoutRefused { reason })
    }

    /// Returns whether a node runs and has all its data.
    fn is_complete(&self, node: NodeId) -> bool {
        self.is_running(node) && !self.replaced.contains_key(&node)
    }

    /// Returns whether each active layout has enough complete members to store a change.
    fn has_majority(&self) -> bool {
        let state = self.metadata.state();
        self.metadata.layouts().iter().all(|layout| {
            let left = || layout.members().iter().filter(|node| !state.is_given_up(**node));
            left().filter(|node| self.is_complete(**node)).count()
                >= layout.majority().min(left().count())
        })
    }

    /// Returns whether this node or gossip has any sign that a node runs.
    fn is_running(&self, node: NodeId) -> bool {
        node == self.own.node
            || self.alive.contains(&node)
            || matches!(self.gossip.liveness(node), Liveness::Alive | Liveness::Suspect)
                && self.gossip.member(node).is_some()
    }

    /// Returns the partitions that have too few complete replicas to finish the rebalancing after
    /// the removal of `node`.
    fn short_of_replicas(&self, node: NodeId) -> Vec<Partition> {
        let is_left = |holder: &&NodeId| self.is_complete(**holder);
        let is_short = |ring: &Ring, partition: Partition| {
            ring.sets(partition).any(|set| {
                // The sets of other regions do not move.
                let is_concerned = set.primaries.contains(&node) || set.fallbacks.contains(&node);
                (is_concerned || !ring.layout().lists(node))
                    && set.primaries.iter().filter(is_left).count() < set.numbers.fences()
            })
        };
        let rings = || self.rings.iter().flat_map(|rings| rings.iter());
        let classes = self.metadata.state().classes();
        let all = classes.into_iter().flat_map(partitions);
        all.filter(|partition| rings().any(|ring| is_short(ring, *partition))).collect()
    }
}

/// Lists partitions by replication class, with ranges for neighbours:
/// `n=3 r=majority w=majority: 0-7, 12`.
fn names(partitions: &[Partition]) -> String {
    let of_class = |partitions: &[Partition]| {
        let runs = partitions.chunk_by(|one, next| one.index + 1 == next.index);
        let named = runs.map(|run| match run {
            [first, .., last] => format!("{}-{}", first.index, last.index),
            run => run.iter().map(|partition| partition.index.to_string()).collect(),
        });
        let class =
            partitions.first().map(|partition| partition.class.to_string()).unwrap_or_default();
        format!("{class}: {}", named.collect::<Vec<_>>().join(", "))
    };
    let classes = partitions.chunk_by(|one, next| one.class == next.class);
    classes.map(of_class).collect::<Vec<_>>().join("; ")
}

#[cfg(test)]
mod tests {
    use shoal_protocol::id::ReplicationClass;

    use super::*;

    #[test]
    fn partitions_are_named_by_class_and_as_ranges() {
        let one = ReplicationClass::new(1, 0, 1);
        let two = ReplicationClass::new(2, 0, 1);
        let all = [(one, 0), (one, 1), (one, 2), (one, 7), (two, 8), (two, 255)];
        let all = all.map(|(class, index)| Partition { class, index });
        assert_eq!(names(&all), "n=1 r=majority w=1: 0-2, 7; n=2 r=majority w=1: 8, 255");
    }
}
