//! Inputs of `DirectoryCheck`, and the parts of the node that it reads.

use std::collections::{BTreeMap, BTreeSet};

use shoal_protocol::id::{Actor, NodeId};
use shoal_protocol::layout::Layout;
use shoal_protocol::peer::{EarlierProcess, PeerResponse, Refusal};
use shoal_storage::Store;

use super::{CheckPurpose, Effect};
use crate::cluster::metadata::ClusterMetadata;

#[derive(Debug)]
pub(crate) enum Input<'a, T> {
    /// The process has started.
    Started,
    /// The time of `DirectoryCheck::next_deadline` may have come.
    Tick,
    /// There is a new durable incarnation, a new layout, or a further reachable node.
    Changed,
    /// Another node asks for a confirmation of its data directory.
    Claimed(Claim<T>),
    Response(CheckPurpose, CheckResponse<'a>),
    /// A node cannot be reached any more.
    PeerDown(NodeId),
    /// The last `Effect::Persist` is durable.
    Persisted,
    /// The store serves again after a failure.
    StoreReopened,
    /// The store has a new incarnation, which no other node has confirmed.
    StoreRenewed,
    /// The durable cluster metadata has changed.
    MetadataChanged,
    /// Another node refuses this process, because it is connected to another process of this node.
    RefusedAsDuplicate,
    /// Gossip has shown another process of this node.
    DuplicateSeen,
}

/// The request of a process to continue a store.
#[derive(Debug)]
pub(crate) struct Claim<T> {
    pub(crate) tag: T,
    pub(crate) from: NodeId,
    /// `None` only asks whether this process still runs.
    pub(crate) store: Option<Actor>,
    pub(crate) boot_nonce: u64,
    /// The processes that used its data directory before.
    pub(crate) earlier: Vec<EarlierProcess>,
}

impl<T: Copy> Claim<T> {
    pub(super) const fn refuse(&self, why: Refusal) -> Effect<T> {
        Effect::Respond { to: self.tag, response: PeerResponse::Refused(why) }
    }
}

/// Another node's response to an `Effect::Request`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CheckResponse<'a> {
    pub(crate) from: NodeId,
    pub(crate) number: u64,
    pub(crate) response: &'a PeerResponse,
}

/// The parts of the node that `DirectoryCheck` reads.
pub(crate) struct DirectoryView<'a> {
    pub(crate) me: NodeId,
    /// This node's name, for the log.
    pub(crate) name: &'a str,
    pub(crate) metadata: &'a ClusterMetadata,
    /// The target layout; `None` until the node serves under one.
    pub(crate) layout: Option<&'a Layout>,
    /// Connected nodes, each with the random number of its process.
    pub(crate) linked: &'a BTreeMap<NodeId, u64>,
    /// Nodes that can be reached.
    pub(crate) alive: &'a BTreeSet<NodeId>,
    pub(crate) store: &'a Store,
    /// Whether the store waits for a new incarnation to become durable.
    pub(crate) is_renewing: bool,
}
