//! Decides when another node counts as linked: while every event loop has a link to the same
//! process of it.
//!
//! Then each coordinator can ask that node, and all acks come from the process that the directory
//! check knows.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use shoal_core::node::WorkerId;
use shoal_protocol::id::NodeId;

/// The links that the loops have dialed.
pub(crate) struct LinkCounts {
    loops_count: usize,
    /// The boot nonce of the process at the other end of each link.
    links: Mutex<BTreeMap<NodeId, BTreeMap<WorkerId, u64>>>,
}

impl LinkCounts {
    pub(super) fn new(loops_count: usize) -> Self {
        Self { loops_count, links: Mutex::default() }
    }

    /// Notes the link of a loop. Returns whether the node is linked from now on.
    pub(crate) fn add(&self, node: NodeId, by: WorkerId, boot_nonce: u64) -> bool {
        let mut links = self.links.lock().unwrap_or_else(PoisonError::into_inner);
        let of_node = links.entry(node).or_default();
        of_node.insert(by, boot_nonce);
        self.are_complete(of_node)
    }

    /// Notes that the link of a loop has ended. Returns whether the node was linked until now.
    pub(crate) fn remove(&self, node: NodeId, by: WorkerId) -> bool {
        let mut links = self.links.lock().unwrap_or_else(PoisonError::into_inner);
        let of_node = links.entry(node).or_default();
        let was_linked = self.are_complete(of_node);
        of_node.remove(&by);
        was_linked
    }

    fn are_complete(&self, links: &BTreeMap<WorkerId, u64>) -> bool {
        links.len() == self.loops_count && links.values().min() == links.values().max()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_linked_while_all_loops_have_links_to_one_process() {
        let counts = LinkCounts::new(2);
        let node = NodeId(7);
        let first = WorkerId(0);
        let second = WorkerId(1);
        assert_eq!([counts.add(node, first, 1), counts.add(node, second, 1)], [false, true]);

        // The node restarts, and the first loop notices that later.
        assert_eq!([counts.remove(node, second), counts.add(node, second, 2)], [true, false]);
        assert_eq!([counts.remove(node, first), counts.add(node, first, 2)], [false, true]);
    }
}
