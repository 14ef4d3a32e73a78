//! Reports on layouts: each node's share, the partitions that move, and the nodes that rebalancing
//! waits for.

use std::collections::{BTreeMap, BTreeSet};

use shoal_protocol::cluster::{ClassMoves, LayoutNode, LayoutWait, Layouts};
use shoal_protocol::id::{NodeId, Partition, ReplicationClass};
use shoal_protocol::layout::{Intent, Layout};
use shoal_protocol::sorted::SortedMap;

use super::OperatorView;
use crate::cluster::rebalancing;
use crate::cluster::ring::{RebalancingStep, Ring, partitions};
use crate::decommission;

impl OperatorView<'_> {
    /// Returns this node's report on the layouts. If `sizes` is given, it includes the bytes that
    /// each node holds and that move.
    pub(crate) fn layouts(&self, sizes: Option<&Sizes>) -> Layouts {
        let Some(rings) = self.rings else {
            return Layouts {
                active: Vec::new(),
                nodes: Vec::new(),
                moves: Vec::new(),
                waits: Vec::new(),
                pulls: (0, 0),
                parting: Vec::new(),
                areas: Vec::new(),
            };
        };

        // Compare an older active layout, or else the target, with the one that a commit of the
        // staged changes would give.
        let target = rings.target();
        let staged = self.metadata.state().staged();
        let planned = target.layout().intent().join(&Intent::of(staged.clone()));
        let after = Ring::new(Layout::new(planned, target.layout().stores().clone()));
        let before = rings.older().last().unwrap_or(target);

        let classes = self.metadata.state().classes();
        let shares = |ring: &Ring| {
            let mut shares: SortedMap<NodeId, DataShare> = SortedMap::new();
            for partition in classes.iter().flat_map(|class| partitions(*class)) {
                for node in &ring.preference(partition).primaries {
                    let share = shares.or_default(node);
                    share.partitions += 1;
                    share.bytes += size(sizes, partition);
                }
            }
            shares
        };
        let now = shares(before);
        let then = shares(&after);

        let intent = target.layout().intent();
        let nodes: BTreeSet<NodeId> = intent.nodes.keys().chain(staged.keys()).copied().collect();
        let unusable = |node: NodeId| -> u32 {
            classes
                .iter()
                .map(|class| after.placement(*class).unusable().get(&node).copied().unwrap_or(0))
                .sum()
        };
        let parting = decommission::parting(rings, self.gossip, self.state.presence);
        let node = |node: NodeId| {
            let share = |shares: &SortedMap<NodeId, DataShare>| {
                shares.get(&node).copied().unwrap_or_default()
            };
            let now = share(&now);
            let then = share(&then);
            LayoutNode {
                node,
                name: self.name_of(node),
                role: intent.nodes.get(&node).cloned(),
                has_left: decommission::has_left_all_layouts(rings, node)
                    && !parting.contains(&node),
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
            waits: rings
                .older()
                .iter()
                .map(|from| self.wait(RebalancingStep { from, to: target }))
                .collect(),
            pulls: self.rebalancing.counts(),
            parting,
            areas: self.metadata.state().areas().into_values().map(|record| record.area).collect(),
        }
    }

    /// Returns the nodes that still prevent the end of an older layout.
    fn wait(&self, step: RebalancingStep<'_>) -> LayoutWait {
        let evidence = rebalancing::evidence(self.metadata.state(), step);
        let has_all = |node: &NodeId| {
            self.metadata
                .state()
                .classes()
                .into_iter()
                .all(|class| evidence.synced.contains(&(*node, class)))
        };
        let lacking = |nodes: &[NodeId], has: &dyn Fn(&NodeId) -> bool| {
            nodes
                .iter()
                .copied()
                .filter(|node| !has(node) && !evidence.gone.contains(node))
                .collect()
        };
        LayoutWait {
            layout: step.from.layout().id(),
            unfenced: lacking(step.from.layout().members(), &|node| evidence.fenced.contains(node)),
            unsynced: lacking(step.to.layout().members(), &has_all),
        }
    }
}

/// A node's share of the data under a layout.
#[derive(Clone, Copy, Debug, Default)]
struct DataShare {
    partitions: u32,
    bytes: u64,
}

/// The size of each partition in bytes.
type Sizes = BTreeMap<Partition, u64>;

fn size(sizes: Option<&Sizes>, partition: Partition) -> u64 {
    sizes.and_then(|sizes| sizes.get(&partition)).copied().unwrap_or(0)
}

fn moves(
    class: ReplicationClass,
    before: &Ring,
    after: &Ring,
    sizes: Option<&Sizes>,
) -> ClassMoves {
    let mut moves = ClassMoves { class, partitions: 0, bytes: sizes.map(|_| 0) };
    for partition in partitions(class) {
        let old = before.preference(partition);
        let new = after.preference(partition);
        let gained = new.primaries.iter().filter(|node| !old.is_primary(**node)).count();
        moves.partitions += u32::try_from(gained).unwrap_or(u32::MAX);
        moves.bytes = moves.bytes.map(|bytes| bytes + gained as u64 * size(sizes, partition));
    }
    moves
}
