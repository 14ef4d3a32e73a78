//! The inputs of `TombstoneGc`, and the work that it requests.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use shoal_protocol::id::{NodeId, Partition};
use shoal_protocol::time::Day;

use crate::cluster::metadata::Stability;

#[derive(Debug)]
pub(crate) enum Input {
    /// The cluster metadata may have a new horizon. The rest of the view need not be up to date
    /// yet.
    HorizonKnown,
    /// The cluster metadata has changed, or time has passed.
    Changed,
    /// The store works again after a failure. It has dropped its pending work.
    StoreReopened,
    /// An anti-entropy exchange has made a partition equal here and at a peer.
    Equal { partition: Partition, with: NodeId },
    /// These partitions have lost rows, or are given away.
    Lost(BTreeSet<Partition>),
    /// The last `Persist` is durable.
    Persisted,
}

#[derive(Debug)]
pub(crate) enum Effect {
    /// Join this into the cluster metadata.
    Attest(Box<Stability>),
    /// Store the record in the store. Result: `Persisted`.
    Persist(Bytes),
    /// The horizon has moved: repair and handoff must drop all that they have read, and the store
    /// must flush.
    Horizon(Day),
    /// Look for rows of partitions that this node gave away. Meanwhile `has_leftovers` holds.
    SearchLeftovers,
    /// End the running anti-entropy exchanges, so that every later result is from one that begins
    /// now.
    RestartAntiEntropy,
    /// Run anti-entropy on these partitions with each peer soon. Result: `Equal`.
    AntiEntropy(BTreeMap<NodeId, BTreeSet<Partition>>),
    /// Let the store purge the actors that have ended by the horizon, in these partitions.
    Purge(Day, BTreeSet<Partition>),
    /// Let the store flush. That ends the work of the last `Purge`.
    Flush,
    /// The data directory has missed a round of GC: set its files aside (`cluster::set_aside`).
    SetAside,
}
