//! Counters of the nodes' work.

use super::World;
use crate::cluster::disk::{DiskUsage, SimDisk};

/// Sums over all nodes, without gossip.
#[derive(Clone, Copy, Debug)]
pub struct Work {
    /// Number of messages between nodes.
    pub messages: u64,
    /// Bytes of these messages, without frames.
    pub message_bytes: u64,
    /// Number of allocations while nodes handled inputs.
    pub allocations: u64,
    /// Returns the number of allocations of this process so far; always 0 if the caller does not
    /// count them.
    pub allocations_count: fn() -> u64,
}

impl Default for Work {
    fn default() -> Self {
        Self { messages: 0, message_bytes: 0, allocations: 0, allocations_count: || 0 }
    }
}

impl Work {
    /// Counts a message.
    pub(super) fn message(&mut self, bytes: &[u8]) {
        self.messages += 1;
        self.message_bytes += bytes.len() as u64;
    }

    /// Counts the allocations of `handle`.
    pub(super) fn handled(&mut self, handle: impl FnOnce()) {
        let before = (self.allocations_count)();
        handle();
        self.allocations += (self.allocations_count)() - before;
    }
}

impl World {
    #[must_use]
    pub fn disk(&self, node: usize) -> SimDisk {
        self.hosts[node].disk.clone()
    }

    /// Returns the work that a node's disk has done.
    #[must_use]
    pub fn disk_usage(&self, node: usize) -> DiskUsage {
        self.hosts[node].disk.usage()
    }
}
