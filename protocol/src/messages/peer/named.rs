//! The request for several keys at once: their digests, and from one replica their objects.
//!
//! Source: docs/design/requests.md#reads-of-many-keys.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::address::Place;
use crate::id::KeyspaceId;
use crate::object::Digest;
use crate::watch::Mark;

/// A request for some keys of a keyspace, in any of the receiver's partitions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamedKeys {
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// Up to `NAMED_KEYS_MAX` collections and keys.
    pub keys: Vec<(Bytes, Bytes)>,
    /// The limit for the bytes of the objects in the response; 0 asks only for digests.
    pub bytes_max: u32,
}

/// The response to `NamedKeys`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamedObjects {
    /// One for each of the first keys. The others must be read by themselves.
    pub objects: Vec<NamedObject>,
    /// The objects have all their changes up to this position.
    pub at: Mark,
}

/// What a replica has at a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamedObject {
    /// The digest of the canonical bytes.
    pub digest: Digest,
    /// Their number.
    pub bytes: u32,
    /// These bytes, which are vacant if there is no row; `None` beyond `NamedKeys::bytes_max`.
    pub object: Option<Bytes>,
}

impl NamedKeys {
    /// Creates a request for places of one keyspace.
    pub fn of<'a>(
        keyspace: KeyspaceId,
        places: impl Iterator<Item = &'a Place>,
        bytes_max: u32,
    ) -> Self {
        let keys = places.map(|place| (place.collection.clone(), place.key.clone()));
        Self { keyspace, keys: keys.collect(), bytes_max }
    }

    /// Returns the keys with their keyspace.
    pub fn places(&self) -> impl Iterator<Item = Place> {
        let keys = self.keys.iter().cloned();
        keys.map(|(collection, key)| Place { keyspace: self.keyspace, collection, key })
    }

    /// Returns about the most bytes of the request and its response.
    #[must_use]
    pub fn message_bytes_max(&self) -> usize {
        let names = self.keys.iter().map(|(collection, key)| collection.len() + key.len());
        names.sum::<usize>() + self.keys.len() * size_of::<NamedObject>() + self.bytes_max as usize
    }
}

/// Most keys of a request. Guess: reading them takes less than a millisecond in the cache. With
/// more, other reads would wait longer behind one on a cold disk; with fewer, a batch would take
/// more requests.
pub const NAMED_KEYS_MAX: usize = 256;
