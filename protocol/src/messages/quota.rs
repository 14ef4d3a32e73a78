//! Storage quotas: soft limits on the live bytes of a keyspace, or of a collection with those below
//! it.
//!
//! Units: uncompressed bytes of the keys and objects of one replica.
//! Source: docs/design/quotas.md.

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::address::{AddressError, COLLECTION_BYTES_MAX, KeyspaceName, decode_part, encode_part};
use crate::id::{KeyspaceId, Partition};
use crate::object::{Conflict, Object};
use crate::time::WallTime;

/// What a quota applies to. Written as `app`, `app/user:ada` or `app/user:*`, percent-encoded like
/// a grant.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct QuotaScope {
    /// The keyspace.
    pub keyspace: KeyspaceName,
    /// The part of it.
    pub target: QuotaTarget,
}

/// A part of a keyspace.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum QuotaTarget {
    /// This collection with those below it; the whole keyspace if the name is empty.
    One(Bytes),
    /// A *pattern*: each collection whose name is this prefix and one more segment gets a limit of
    /// its own. The prefix is empty, or ends with a separator.
    Each(Bytes),
}

/// A request about storage quotas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum QuotaRequest {
    /// List all quotas.
    List,
    /// Set or remove a quota. The response follows once a majority has stored that.
    Set {
        /// What the quota applies to.
        scope: QuotaScope,
        /// The limit; `None` removes the quota.
        bytes: Option<u64>,
    },
}

/// A quota with its last measured use.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuotaInfo {
    /// What the quota applies to.
    pub scope: QuotaScope,
    /// The limit.
    pub limit_bytes: u64,
    /// The use, for a pattern that of its fullest collection; `None` before the first measurement.
    pub used_bytes: Option<u64>,
    /// The fullest collection of a pattern, among those that were measured.
    pub fullest: Option<QuotaScope>,
    /// How many keyspaces or collections are known to have reached the limit; at most 1, except for
    /// a pattern.
    pub exceeded: u64,
    /// The bytes of deleted keys and removed parts, which are not part of the use; for a pattern,
    /// the most in one measured collection.
    pub deleted_bytes: u64,
}

/// The rows that count against one limit.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Subtree {
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// A collection with those below it; empty for the whole keyspace.
    pub collection: Bytes,
}

/// One node's part in a round of measurements.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageRequest {
    /// The subtrees to measure.
    pub subtrees: Vec<Subtree>,
    /// The partitions in which the receiver measures them.
    pub partitions: Vec<Partition>,
    /// The totals of the sender's last round.
    pub totals: Vec<(Subtree, SubtreeBytes)>,
}

/// The bytes of the rows of a subtree, or of some of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubtreeBytes {
    /// The bytes that count against a quota.
    pub live: u64,
    /// The rows for which [`is_deleted`] holds, and the [`Object::removed_bytes`] of the others.
    pub deleted: u64,
}

impl SubtreeBytes {
    /// Returns the sum, which saturates.
    #[must_use]
    pub const fn plus(self, other: Self) -> Self {
        Self {
            live: self.live.saturating_add(other.live),
            deleted: self.deleted.saturating_add(other.deleted),
        }
    }
}

/// Returns whether reads show nothing of an object, at any time. That is true of a tombstone, a
/// fragment, a reset counter, emptied values, and a consistent key without a value.
#[must_use]
pub fn is_deleted(object: &Object, keyspace: KeyspaceId) -> bool {
    object.is_absent(
        if keyspace.is_delete_wins() { Conflict::DeleteWins } else { Conflict::Siblings },
        WallTime(0),
    )
}

impl FromStr for QuotaScope {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Self, AddressError> {
        let expected = "KEYSPACE, KEYSPACE/COLLECTION, or a pattern whose last segment is `*`, such as app/user:*";
        let (keyspace, collection) = text.split_once('/').unwrap_or((text, ""));
        let prefix = collection.strip_suffix('*');
        let encoded = prefix.unwrap_or(collection);
        let name = Bytes::from(decode_part(encoded));
        if name.len() > COLLECTION_BYTES_MAX {
            return Err(AddressError::Collection { bytes: name.len() });
        }
        let splits_segment =
            prefix.is_some() && name.last().is_some_and(|last| !SEPARATORS.contains(last));
        if encoded.contains('*') || splits_segment || collection.is_empty() && text.ends_with('/') {
            return Err(AddressError::Shape { text: text.into(), expected });
        }
        let target =
            if prefix.is_some() { QuotaTarget::Each(name) } else { QuotaTarget::One(name) };
        Ok(Self { keyspace: KeyspaceName::new(keyspace)?, target })
    }
}

impl fmt::Display for QuotaScope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, star) = match &self.target {
            QuotaTarget::One(name) if name.is_empty() => return self.keyspace.fmt(f),
            QuotaTarget::One(name) => (name, ""),
            QuotaTarget::Each(prefix) => (prefix, "*"),
        };
        write!(f, "{}/{}{star}", self.keyspace, encode_part(name).replace("%2F", "/"))
    }
}

impl TryFrom<String> for QuotaScope {
    type Error = AddressError;

    fn try_from(text: String) -> Result<Self, AddressError> {
        text.parse()
    }
}

impl From<QuotaScope> for String {
    fn from(scope: QuotaScope) -> Self {
        scope.to_string()
    }
}

/// The bytes that divide the name of a collection into segments, as for grants.
pub const SEPARATORS: [u8; 2] = *b"/:";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_star_stands_only_for_the_whole_last_segment() {
        for text in ["app", "app/*", "app/user:ada", "app/user:*", "app/a/b/*", "app/user:%2A"] {
            assert_eq!(text.parse::<QuotaScope>().unwrap().to_string(), text);
        }
        for text in ["", "*", "app/", "app/user*", "app/*:lists", "app/*:*"] {
            assert!(text.parse::<QuotaScope>().is_err(), "{text}");
        }
    }
}
