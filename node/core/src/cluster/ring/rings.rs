//! The rings of all active layouts.
//!
//! Usually one layout is active. After a node has joined or left, the new layout (the *target*) and
//! the older ones are active together until the data has moved. Meanwhile a request needs its
//! quorum in each of them: the new holders do not have all old writes yet, and the old ones may
//! miss new writes.
//!
//! Source: docs/design/layouts.md#rebalancing. Invariant: there is at least one ring.

use shoal_protocol::id::{LayoutId, NodeId, Partition};
use shoal_protocol::layout::Layout;

use super::Ring;

#[derive(Clone, Debug)]
pub struct Rings {
    /// The target's ring first.
    rings: Vec<Ring>,
}

impl Rings {
    /// Creates the rings of these layouts, the target first; `None` without a layout. Placement
    /// tables that `known` has already computed are reused.
    #[must_use]
    pub fn new(layouts: &[Layout], known: Option<&Self>) -> Option<Self> {
        let mut rings = Vec::new();
        for layout in layouts {
            let reused =
                known.and_then(|known| known.iter().find(|ring| ring.layout().id() == layout.id()));
            rings.push(reused.cloned().unwrap_or_else(|| Ring::new(layout.clone())));
        }
        let (target, older) = rings.split_first_mut()?;
        for ring in older {
            ring.adopt_new_areas(target);
        }
        Some(Self { rings })
    }

    /// Returns whether these are the rings of `layouts`.
    #[must_use]
    pub fn are_of(&self, layouts: &[Layout]) -> bool {
        self.ids().eq(layouts.iter().map(Layout::id))
    }

    /// Returns the ring of the target layout.
    #[must_use]
    pub fn target(&self) -> &Ring {
        self.rings.first().expect("there is at least one ring")
    }

    /// Returns the rings of the older layouts.
    #[must_use]
    pub fn older(&self) -> &[Ring] {
        self.rings.split_first().map_or(&[], |(_, older)| older)
    }

    /// Iterates over all rings, the target's first.
    pub fn iter(&self) -> impl Iterator<Item = &Ring> {
        self.rings.iter()
    }

    /// Returns the layouts' ids, the target's first.
    pub fn ids(&self) -> impl Iterator<Item = LayoutId> + '_ {
        self.rings.iter().map(|ring| ring.layout().id())
    }

    /// Returns the owners of a partition under any of the layouts, those under the target first.
    #[must_use]
    pub fn owners(&self, partition: Partition) -> Vec<NodeId> {
        if let [ring] = &self.rings[..] {
            ring.preference(partition).primaries.to_vec()
        } else {
            self.each_owner(partition).collect()
        }
    }

    /// Like `owners`, without allocating.
    pub fn each_owner(&self, partition: Partition) -> impl Iterator<Item = NodeId> {
        self.rings.iter().enumerate().flat_map(move |(at, ring)| {
            // A node that owns the partition under several layouts is listed only for the first.
            let is_new = move |node: &&NodeId| {
                !self.rings[..at]
                    .iter()
                    .any(|earlier| earlier.preference(partition).is_primary(**node))
            };
            ring.preference(partition).primaries.iter().filter(is_new).copied()
        })
    }

    /// Returns whether a node owns a partition under any of the layouts.
    #[must_use]
    pub fn is_owner(&self, node: NodeId, partition: Partition) -> bool {
        self.rings.iter().any(|ring| ring.preference(partition).is_primary(node))
    }

    /// Returns the region of a node; empty if it names none, or has no role yet.
    #[must_use]
    pub fn region_of(&self, node: NodeId) -> &str {
        self.target().layout().region_of(node).unwrap_or_default()
    }

    /// Returns whether a node is a member of any of the layouts.
    #[must_use]
    pub fn lists(&self, node: NodeId) -> bool {
        self.rings.iter().any(|ring| ring.layout().lists(node))
    }
}
