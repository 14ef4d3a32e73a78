//! Measures the stored bytes of keyspaces and collections, for storage quotas.
//!
//! Shape: a task is a value that goes to a reader, and comes back after one bounded step.
//! Units: uncompressed bytes of keys and objects. Memtables are not included. Source:
//! docs/design/quotas.md#measuring.

use bytes::Bytes;
use shoal_protocol::id::{KeyspaceId, Partition};
use shoal_protocol::quota::{Subtree, SubtreeBytes};

use crate::Store;
use crate::effect::{ReadEffect, StoreEffect};

#[derive(Clone, Debug)]
pub enum UsageTask {
    Sum(UsageSum),
    Search(UsageSearch),
}

/// Adds up the bytes of subtrees.
#[derive(Clone, Debug)]
pub struct UsageSum {
    /// The caller's name for the task.
    pub id: u64,
    /// Each subtree with its bytes so far.
    pub sums: Vec<(Subtree, SubtreeBytes)>,
    /// The partitions that are left, each with an index into `sums`.
    pub left: Vec<(Partition, usize)>,
}

/// Lists the collections whose live rows have at least a given size.
#[derive(Clone, Debug, Default)]
pub struct UsageSearch {
    /// The caller's name for the task.
    pub id: u64,
    /// The places that are left, each with that size. The last one is searched first.
    pub left: Vec<(Partition, KeyspaceId, u64)>,
    /// The position at which the search continues there.
    pub from: Bytes,
    pub found: Vec<Subtree>,
}

impl Store {
    /// Makes one step of a task. `RepairEvent::Usage` returns it, unless the store fails.
    pub fn measure(&mut self, task: UsageTask, out: &mut Vec<StoreEffect>) {
        if self.progress.serving {
            out.push(StoreEffect::Reads(ReadEffect::Usage(Box::new(task))));
        }
    }

    /// Lets a flush begin within a few seconds, so that later measurements include the present
    /// memtables.
    pub fn flush_soon(&mut self) {
        self.sweeper.want_flush();
    }

    /// Calls `flush_soon` if the memtables are a noticeable part of the data, which `row_stats`
    /// would lack.
    pub fn refresh_row_stats(&mut self) {
        let counted_bytes: u64 =
            self.row_stats().keyspaces.values().map(|counts| counts.bytes).sum();
        if self.memtables_bytes() as u64 > counted_bytes / UNCOUNTED_PART {
            self.flush_soon();
        }
    }
}

/// Statistics may lack this part of a store. So looking at those of a large one causes no small
/// flushes.
const UNCOUNTED_PART: u64 = 100;
