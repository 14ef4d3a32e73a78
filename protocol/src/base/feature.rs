//! Features: what a node or client supports beyond its protocol version.
//!
//! Shape: a set with one bit for each feature. Clients and nodes exchange their sets when they
//! connect, and nodes also spread theirs by gossip. A newer version uses a new request, or a new
//! field in bytes that all replicas must agree on, only if the other side has the feature
//! (docs/formats/evolution.md).
//! Invariant: the bit of a feature is never reused. Bits that this version does not know are
//! ignored.

use serde::{Deserialize, Serialize};

/// A set of features.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Features(pub u64);

impl Features {
    /// The features that all nodes and clients of this version have: none yet.
    pub const OWN: Self = Self(0);
    /// A client reads the frames `Progress` and `Receipt`.
    pub const PROGRESS: Self = Self(1);

    /// Returns whether this set has all of `wanted`.
    #[must_use]
    pub const fn contains(self, wanted: Self) -> bool {
        self.0 & wanted.0 == wanted.0
    }
}
