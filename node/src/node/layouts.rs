//! Changes the layout at an operator's command, and reports on layouts.
//!
//! Shape: a command becomes a change of the system state, and is answered when the state has accepted or
//! refused it. Before a node is removed, this file checks what the state cannot know: that the node is really
//! down, and that enough replicas of its partitions are left.
//! Source: docs/design/layouts.md#publishing-a-layout. Invariant: a node that can be reached is never
//! removed.

use std::collections::{BTreeMap, BTreeSet};

use shoal_protocol::client::ClientResponse;
use shoal_protocol::cluster::{ClassMoves, LayoutChange, LayoutNode, LayoutWait, Layouts, RoleChange};
use shoal_protocol::error::RequestError;
use shoal_protocol::id::{Class, NodeId, PARTITIONS_COUNT, Partition};
use shoal_protocol::layout::{Intent, Layout};
use shoal_protocol::member::Liveness;
use shoal_protocol::time::Now;

use super::calls::Owner;
use super::clients::{self, WaitingClient};
use super::{Effect, Node};
use crate::departure;
use crate::ring::{Ring, TransitionStep};
use crate::system::{IntentCall, IntentCommand, SystemInput};
use crate::transition;

impl Node {
    /// Handles an operator's command to change the layout.
    pub(super) fn change_layout(
        &mut self,
        now: Now,
        client: WaitingClient,
        change: LayoutChange,
        out: &mut Vec<Effect>,
    ) {
        let command = match change {
            LayoutChange::Set { node, role, staged } => Ok(IntentCommand::Set { node, change: role, staged }),
            LayoutChange::Commit => Ok(IntentCommand::Commit),
            LayoutChange::Remove { node, accept_data_loss } => self.removal(node, accept_data_loss),
        };
        match command {
            Err(error) => clients::answer(client.tag, Err(error), out),
            Ok(command) => self.intend(now, client, command, out),
        }
    }

    /// Passes a command to the system state. The client is answered when the state has accepted or refused
    /// it.
    pub(super) fn intend(&mut self, now: Now, client: WaitingClient, command: IntentCommand, out: &mut Vec<Effect>) {
        let WaitingClient { tag, deadline } = client;
        let request = self.routing.calls.fresh(Owner::System);
        let is_about_access = matches!(command, IntentCommand::Register(_) | IntentCommand::Revoke(_));
        let report = if is_about_access {
            Self::credentials_report
        } else {
            |node: &Self| ClientResponse::Layouts(node.layouts_report())
        };
        self.routing.system_calls.intents.insert(request, (tag, report));
        self.notify_system(now, SystemInput::Intend(IntentCall { request, deadline, command }), out);
    }

    /// Returns the command that removes a node. If enough replicas are left, the node is treated like one
    /// that leaves.
    fn removal(&self, node: NodeId, accept_data_loss: bool) -> Result<IntentCommand, RequestError> {
        let refused = |reason: String| Err(RequestError::LayoutRefused { reason });
        if self.is_there(node) {
            return refused(format!("node {node} can be reached: let it leave instead"));
        }
        let short = self.short_without(node);
        if short.is_empty() {
            let change = RoleChange { leaving: Some(true), ..RoleChange::default() };
            return Ok(IntentCommand::Set { node, change, staged: false });
        }
        if accept_data_loss {
            return Ok(IntentCommand::GiveUp { nodes: vec![node] });
        }
        refused(format!(
            "{} partitions would have fewer reachable replicas than a read or a write needs; start the nodes that hold them, \
             or accept the loss of data that only lost nodes have ({})",
            short.len(),
            names(&short),
        ))
    }

    fn is_there(&self, node: NodeId) -> bool {
        node == self.config.node
            || self.cluster.peers.alive.contains(&node)
            || matches!(self.cluster.peers.gossip.liveness(node), Liveness::Alive | Liveness::Suspect)
                && self.cluster.peers.gossip.member(node).is_some()
    }

    /// Returns the partitions that would have too few reachable replicas without `node`.
    fn short_without(&self, node: NodeId) -> Vec<Partition> {
        let is_left = |holder: &&NodeId| **holder != node && self.is_there(**holder);
        let is_short = |ring: &Ring, partition: Partition| {
            let numbers = ring.numbers(partition.class);
            let left = ring.preference(partition).primaries.iter().filter(is_left).count();
            left < numbers.fences()
        };
        let rings = || self.cluster.rings.iter().flat_map(|rings| rings.iter());
        let classes = self.cluster.system.state().classes();
        let all = classes.into_iter().flat_map(partitions);
        all.filter(|partition| rings().any(|ring| is_short(ring, *partition))).collect()
    }

    /// Returns this node's report on the layouts, without sizes.
    #[must_use]
    pub fn layouts_report(&self) -> Layouts {
        self.layouts_weighed(None)
    }

    /// Returns this node's report on the layouts. If `sizes` is given, it includes the bytes that each node
    /// holds and that move.
    pub(super) fn layouts_weighed(&self, sizes: Option<&Sizes>) -> Layouts {
        let Some(rings) = &self.cluster.rings else {
            let (active, nodes, moves, waits, parting) = Default::default();
            return Layouts { active, nodes, moves, waits, pulls: (0, 0), parting };
        };
        let target = rings.target();
        let staged = self.cluster.system.state().staged();
        let planned = target.layout().intent().join(&Intent { nodes: staged.clone() });
        let after = Ring::new(Layout::new(planned, target.layout().stores().clone()));
        let before = rings.older().last().unwrap_or(target);
        let classes = self.cluster.system.state().classes();
        let shares = |ring: &Ring| {
            let mut shares: BTreeMap<NodeId, DataShare> = BTreeMap::new();
            for partition in classes.iter().flat_map(|class| partitions(*class)) {
                for node in &ring.preference(partition).primaries {
                    let share = shares.entry(*node).or_default();
                    share.partitions += 1;
                    share.bytes += size(sizes, partition);
                }
            }
            shares
        };
        let (now, then) = (shares(before), shares(&after));
        let intent = target.layout().intent();
        let nodes: BTreeSet<NodeId> = intent.nodes.keys().chain(staged.keys()).copied().collect();
        let unusable = |node: NodeId| -> u32 {
            classes.iter().map(|class| after.placement(*class).unusable().get(&node).copied().unwrap_or(0)).sum()
        };
        let node = |node: NodeId| {
            let share = |shares: &BTreeMap<NodeId, DataShare>| shares.get(&node).copied().unwrap_or_default();
            let (now, then) = (share(&now), share(&then));
            LayoutNode {
                node,
                name: self.name_of(node),
                role: intent.nodes.get(&node).cloned(),
                staged: staged.get(&node).cloned(),
                partitions: (now.partitions, then.partitions),
                bytes: sizes.map(|_| (now.bytes, then.bytes)),
                unusable: unusable(node),
            }
        };
        Layouts {
            active: rings.ids().collect(),
            nodes: nodes.into_iter().map(node).collect(),
            moves: classes.iter().map(|&class| moves(class, before, &after, sizes)).collect(),
            waits: rings.older().iter().map(|from| self.wait(TransitionStep { from, to: target })).collect(),
            pulls: self.transition.counts(),
            parting: departure::parting(rings, &self.cluster.peers.gossip, self.presence()),
        }
    }

    /// Returns the nodes that still prevent the end of an older layout.
    fn wait(&self, step: TransitionStep<'_>) -> LayoutWait {
        let evidence = transition::evidence(self.cluster.system.state(), step);
        let has_all = |node: &NodeId| {
            self.cluster.system.state().classes().into_iter().all(|class| evidence.synced.contains(&(*node, class)))
        };
        let lacking = |nodes: &[NodeId], has: &dyn Fn(&NodeId) -> bool| {
            nodes.iter().copied().filter(|node| !has(node) && !evidence.gone.contains(node)).collect()
        };
        LayoutWait {
            layout: step.from.layout().id(),
            unfenced: lacking(step.from.layout().members(), &|node| evidence.fenced.contains(node)),
            unsynced: lacking(step.to.layout().members(), &has_all),
        }
    }

    pub(super) fn name_of(&self, node: NodeId) -> String {
        if node == self.config.node {
            return self.config.name.clone();
        }
        self.cluster.peers.gossip.member(node).map(|member| member.name.clone()).unwrap_or_default()
    }
}

/// A node's share of the data under a layout.
#[derive(Clone, Copy, Debug, Default)]
struct DataShare {
    partitions: u32,
    bytes: u64,
}

/// The size of each partition in bytes.
pub(super) type Sizes = BTreeMap<Partition, u64>;

fn size(sizes: Option<&Sizes>, partition: Partition) -> u64 {
    sizes.and_then(|sizes| sizes.get(&partition)).copied().unwrap_or(0)
}

fn partitions(class: Class) -> impl Iterator<Item = Partition> {
    (0..PARTITIONS_COUNT).map(move |index| Partition { class, index })
}

fn moves(class: Class, before: &Ring, after: &Ring, sizes: Option<&Sizes>) -> ClassMoves {
    let mut moves = ClassMoves { class, partitions: 0, bytes: sizes.map(|_| 0) };
    for partition in partitions(class) {
        let (old, new) = (before.preference(partition), after.preference(partition));
        let gained = new.primaries.iter().filter(|node| !old.is_primary(**node)).count();
        moves.partitions += u32::try_from(gained).unwrap_or(u32::MAX);
        moves.bytes = moves.bytes.map(|bytes| bytes + gained as u64 * size(sizes, partition));
    }
    moves
}

/// Lists partitions by class, with ranges for neighbours: `n=3 r=majority w=majority: 0-7, 12`.
fn names(partitions: &[Partition]) -> String {
    let of_class = |partitions: &[Partition]| {
        let runs = partitions.chunk_by(|one, next| one.index + 1 == next.index);
        let named = runs.map(|run| match run {
            [first, .., last] => format!("{}-{}", first.index, last.index),
            run => run.iter().map(|partition| partition.index.to_string()).collect(),
        });
        let class = partitions.first().map(|partition| partition.class.to_string()).unwrap_or_default();
        format!("{class}: {}", named.collect::<Vec<_>>().join(", "))
    };
    let classes = partitions.chunk_by(|one, next| one.class == next.class);
    classes.map(of_class).collect::<Vec<_>>().join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partitions_are_named_by_class_and_as_ranges() {
        let [one, two] = [1, 2].map(|n| Class { n, r: 0, w: 1 });
        let all = [(one, 0), (one, 1), (one, 2), (one, 7), (two, 8), (two, 255)];
        let all = all.map(|(class, index)| Partition { class, index });
        assert_eq!(names(&all), "n=1 r=majority w=1: 0-2, 7; n=2 r=majority w=1: 8, 255");
    }
}
