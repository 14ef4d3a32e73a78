//! The keyspaces whose rows a store treats differently. Their settings never change.

use std::collections::{BTreeMap, BTreeSet};

use shoal_protocol::id::KeyspaceId;

/// The keyspaces that keep only the last writer's value, each with its `ttl_max_s` if it is an
/// expiring one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LwwKeyspaces(pub BTreeMap<KeyspaceId, Option<u32>>);

impl LwwKeyspaces {
    pub(crate) fn contains(&self, keyspace: KeyspaceId) -> bool {
        self.0.contains_key(&keyspace)
    }

    /// Returns the keyspaces that only one of the two has, or that have different settings.
    pub(crate) fn differing(&self, other: &Self) -> BTreeSet<KeyspaceId> {
        self.0
            .keys()
            .chain(other.0.keys())
            .filter(|id| self.0.get(id) != other.0.get(id))
            .copied()
            .collect()
    }

    pub(crate) fn ttl_max_s(&self, keyspace: KeyspaceId) -> Option<u32> {
        *self.0.get(&keyspace)?
    }
}
