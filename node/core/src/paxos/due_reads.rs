//! Reads the rows in which the store's background sweeps have found an expired value or an open
//! transaction. Such a read deletes the value, or starts the recovery of the transaction, although
//! no client asks for the key.
//!
//! Shape: all replicas of a row find it, and the first reachable proposer reads it. A read begins
//! whenever another has ended, so values are deleted about as fast as one client can write them.
//! Source: docs/design/conditional-writes.md#expiry.
//! Invariant: a key that is dropped here, or whose read fails, is found again by a later sweep.

use std::collections::VecDeque;

use shoal_protocol::id::NodeId;
use shoal_storage::{DueRows, RowKey};

use super::lease_timers::rank;
use super::{OWN_READS, Proposer, REQUEST_BYTES};
use crate::quorum::{ClusterView, majorities};

/// The keys that wait for their reads.
#[derive(Debug, Default)]
pub(super) struct DueReads {
    keys: VecDeque<RowKey>,
    bytes: usize,
}

impl<T: Clone> Proposer<T> {
    /// Queues the rows that a sweep has found. Transactions go first, because they block their
    /// keys.
    pub(super) fn found(&mut self, cluster: ClusterView<'_>, rows: DueRows) {
        for (key, lease) in rows.locks {
            self.caches.timers.found(cluster, key, lease);
        }

        let due = &mut self.due;
        due.bytes += rows.transactions.iter().chain(&rows.expired).map(key_bytes).sum::<usize>();
        for key in rows.transactions {
            due.keys.push_front(key);
        }
        due.keys.extend(rows.expired);
        while due.bytes > BYTES_MAX
            && let Some(last) = due.keys.pop_back()
        {
            due.bytes -= key_bytes(&last);
        }
    }

    /// Begins as many reads as may be in flight.
    pub(super) fn read_due(&mut self, cluster: ClusterView<'_>) {
        while !self.due.keys.is_empty()
            && self.shares.bytes_of(OWN_READS) < READS_COUNT_MAX * REQUEST_BYTES
            && let Some(key) = self.due.keys.pop_front()
        {
            self.due.bytes -= key_bytes(&key);
            if rank(cluster, &key) == Some(0) && has_majority(cluster, &key) {
                self.read_unasked(cluster.now.instant, &key);
            }
        }
    }
}

/// Returns whether a read can get its votes. A read that cannot is not begun: it would fail without
/// any response, and further reads begin only after an input.
fn has_majority(cluster: ClusterView<'_>, key: &RowKey) -> bool {
    let can_vote =
        |node: &NodeId| cluster.alive.contains(node) && !cluster.replaced.contains_key(node);
    let (count, needed) = majorities(cluster, key.partition()).reach(can_vote);
    count >= needed
}

fn key_bytes(key: &RowKey) -> usize {
    size_of::<RowKey>() + key.as_bytes().len()
}

/// Most reads in flight: half of a proposer's rounds.
const READS_COUNT_MAX: usize = 128;
/// Memory for the keys of several sweeps.
const BYTES_MAX: usize = 4 << 20;
