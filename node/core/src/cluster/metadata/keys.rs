//! The cluster's keys. They are created with the cluster and are the same on every node.
//!
//! They are part of the proposal of the first layout, so forming the layout also selects the keys.
//! They do not change with the cluster secret.
//! Source: docs/design/security.md#the-cluster-secret.

use rand_chacha::ChaCha8Rng;
use rand_core::Rng;
use serde::{Deserialize, Serialize};
use shoal_protocol::causality::{ContextKey, ContextKeys};
use shoal_protocol::object::DigestKey;

/// The keys of one cluster. `Debug` hides them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterKeys {
    /// Key of object digests.
    pub digest: DigestKey,
    /// Keys that seal and open the causal contexts given to clients, by id.
    pub contexts: ContextKeys,
    /// Key of the proof that a node of this cluster granted a session.
    pub session: SessionKey,
}

impl ClusterKeys {
    /// Creates random keys, with one context key.
    pub(super) fn draw(rng: &mut ChaCha8Rng) -> Self {
        let mut key = || {
            let mut key = [0; 32];
            rng.fill_bytes(&mut key);
            key
        };
        Self {
            digest: DigestKey(key()),
            contexts: ContextKeys(vec![ContextKey { id: 1, key: key() }]),
            session: SessionKey(key()),
        }
    }
}

/// The secret behind `SessionGrant::mac`.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SessionKey(pub [u8; 32]);

impl std::fmt::Debug for SessionKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SessionKey(..)")
    }
}
