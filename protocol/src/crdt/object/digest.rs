//! Digests: hashes of objects, which replicas compare instead of the objects.
//!
//! Shape: the first 128 bits of keyed blake3 over the object's place (every part with its length)
//! and its canonical bytes.
//! Invariant: replicas with equal objects have equal digests. A key range of a Merkle tree adds its
//! digests modulo 2^128, so one row can be replaced without reading the others.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::address::Place;
use crate::object::Object;

/// The digest of one object at one place.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Digest(pub u128);

impl Digest {
    /// Computes the digest of an object from its canonical bytes.
    #[must_use]
    pub fn of_encoded(key: &DigestKey, place: &Place, canonical: &[u8]) -> Self {
        let mut hasher = blake3::Hasher::new_keyed(&key.0);
        let mut parts =
            Vec::with_capacity(3 * size_of::<u64>() + place.collection.len() + place.key.len());
        place.write(&mut parts);
        hasher.update(&parts).update(canonical);
        let mut bytes = [0; 16];
        hasher.finalize_xof().fill(&mut bytes);
        Self(u128::from_be_bytes(bytes))
    }
}

impl fmt::Debug for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Digest({:032x})", self.0)
    }
}

/// The cluster's secret key for digests. Without it, a client cannot construct two objects with the
/// same digest.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct DigestKey(pub [u8; 32]);

impl fmt::Debug for DigestKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("DigestKey(..)")
    }
}

impl Object {
    /// Computes the digest of this object at `place`.
    #[must_use]
    pub fn digest(&self, key: &DigestKey, place: &Place) -> Digest {
        Digest::of_encoded(key, place, &self.encode())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::KeyspaceId;

    #[test]
    fn a_digest_depends_on_the_place_and_on_the_key() {
        let place = |collection: &'static str, key: &'static str| Place {
            keyspace: KeyspaceId(1),
            collection: collection.into(),
            key: key.into(),
        };
        let key = DigestKey([1; 32]);
        let object = Object::default();
        assert_eq!(
            object.digest(&key, &place("ab", "c")),
            Digest::of_encoded(&key, &place("ab", "c"), &object.encode())
        );
        assert_ne!(object.digest(&key, &place("ab", "c")), object.digest(&key, &place("a", "bc")));
        assert_ne!(
            object.digest(&key, &place("ab", "c")),
            object.digest(&DigestKey([2; 32]), &place("ab", "c"))
        );
    }
}
