//! The two copies of a node's cluster metadata: the working one has everything joined so far; only the durable
//! one is shown to others.
//!
//! Invariants: the durable copy only grows; the cached values belong to the durable copy.

use std::collections::BTreeMap;

use bytes::Bytes;
use shoal_protocol::client::KeyspaceInfo;
use shoal_protocol::id::{KeyspaceId, MetadataId, NodeId, ViewId};
use shoal_protocol::index::Index;
use shoal_protocol::layout::Layout;
use shoal_protocol::peer::StoreGeneration;

use super::founding::Proposal;
use super::state::MetadataState;

/// The two copies, and values computed from the durable one whenever it changes.
#[derive(Debug)]
pub(super) struct Copies {
    pub(super) working: MetadataState,
    /// Number of changes of the working copy.
    pub(super) version: u64,
    /// The copy that is being written to disk, with its version.
    pub(super) persisting: Option<(u64, MetadataState)>,
    pub(super) durable: MetadataState,
    pub(super) durable_version: u64,
    pub(super) bytes: Bytes,
    pub(super) view: ViewId,
    pub(super) fingerprint: MetadataId,
    pub(super) keyspaces: BTreeMap<KeyspaceId, KeyspaceInfo>,
    pub(super) indexes: BTreeMap<KeyspaceId, Vec<Index>>,
    pub(super) founded: Option<Proposal>,
    pub(super) active: Vec<Layout>,
    /// The newest known store of each node.
    pub(super) store_generations: BTreeMap<NodeId, StoreGeneration>,
}

impl Copies {
    pub(super) fn new(durable: MetadataState) -> Self {
        let mut copies = Self {
            working: durable.clone(),
            version: 0,
            persisting: None,
            durable: MetadataState::default(),
            durable_version: 0,
            bytes: Bytes::new(),
            view: ViewId(0),
            fingerprint: MetadataId(0),
            keyspaces: BTreeMap::new(),
            indexes: BTreeMap::new(),
            founded: None,
            active: Vec::new(),
            store_generations: BTreeMap::new(),
        };
        copies.show(0, durable);
        copies
    }

    /// Replaces the durable copy and computes the cached values.
    pub(super) fn show(&mut self, version: u64, durable: MetadataState) {
        self.bytes = durable.encode().into();
        self.view = durable.view();
        self.fingerprint = MetadataState::fingerprint_of(&self.bytes);
        self.keyspaces = durable.keyspaces();
        self.indexes = durable.keyspaces.records.iter().map(|(id, record)| (*id, record.indexes.indexes())).collect();
        self.founded = durable.founding.formed().cloned();
        self.active = durable.active();
        self.store_generations = durable.store_generations();
        (self.durable, self.durable_version) = (durable, version);
    }

    pub(super) const fn is_settled(&self) -> bool {
        self.version == self.durable_version
    }
}
