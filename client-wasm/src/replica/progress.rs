//! Which keys of a collection the replica holds, and which of them have arrived.
//!
//! ```text
//!  least key                                                  greatest key
//!       |------------------------- range --------------------------|   to be held
//!                  |-------------- listed -------------------------|   arrived at some time
//!       |------------ gap -------------|--------- followed --------|   arrived since the cursor
//! ```
//!
//! `followed` grows page by page until it is the whole range. It is less than `listed` only after
//! the nodes have lost the changes since a cursor. The listed rows then still show, as a cache.
//! Source: docs/design/browser.md#subscriptions.

use std::cmp::{max, min};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use shoal_protocol::time::Instant;

/// The keys from `from` on, and before `to`. The default is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRange {
    pub from: Bytes,
    pub to: Bytes,
}

/// The keys that the pages want to hold.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Keep {
    /// With `last_count`, it reaches to the end of the collection, and can be empty.
    pub range: KeyRange,
    /// If the range has fewer rows than this, as many keys below it are held as well.
    pub last_count: u32,
}

/// Keys that are held, and must still be listed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gap {
    pub range: KeyRange,
    /// Whether they lie below the keys that have arrived, or none has yet.
    pub descends: bool,
    /// How many of its rows are wanted.
    pub rows_max: u32,
}

/// How complete a collection is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Progress {
    pub(super) keep: Keep,
    /// The keys that are held. Under `last_count`, it begins at the oldest row that is wanted, or
    /// at the least key until that row has arrived.
    pub(super) range: KeyRange,
    /// The part of `range` that a subscription has sent whole, at least once.
    pub(super) listed: KeyRange,
    /// The part of `range` whose later changes all come after `cursor`.
    pub(super) followed: KeyRange,
    /// Where the subscription continues.
    pub(super) cursor: Option<Bytes>,
    /// The greatest `last_count` whose rows have all arrived. It stays while a deleted one is
    /// replaced, so that the collection does not count as loading again.
    pub(super) arrived_count: u32,
    /// Whether the node has forbidden the subscription on this connection.
    #[serde(skip)]
    pub(super) is_forbidden: bool,
    /// When to subscribe again, after the subscription ended.
    #[serde(skip)]
    pub(super) again_at: Option<Instant>,
}

impl KeyRange {
    /// Returns the range of all keys that a page can name. No text has the byte 255.
    #[must_use]
    pub const fn all() -> Self {
        Self { from: Bytes::new(), to: Bytes::from_static(&[255]) }
    }

    /// Returns whether `key` lies in the range.
    #[must_use]
    pub fn contains(&self, key: &[u8]) -> bool {
        *self.from <= *key && *key < *self.to
    }

    /// Returns whether no key lies in the range.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.to <= self.from
    }

    pub(super) fn overlap(&self, other: &Self) -> Self {
        Self { from: max(&self.from, &other.from).clone(), to: min(&self.to, &other.to).clone() }
    }

    /// Adds the keys of another range, unless some keys lie between the two.
    fn extend(&mut self, other: &Self) {
        if self.is_empty() {
            self.clone_from(other);
        } else if !other.is_empty() && other.from <= self.to && self.from <= other.to {
            self.from = min(&self.from, &other.from).clone();
            self.to = max(&self.to, &other.to).clone();
        }
    }
}

impl From<KeyRange> for Keep {
    fn from(range: KeyRange) -> Self {
        Self { range, last_count: 0 }
    }
}

impl Keep {
    /// Returns whether this holds no key.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.range.is_empty() && self.last_count == 0
    }
}

impl Progress {
    pub(super) fn set_range(&mut self, range: KeyRange) {
        self.listed = self.listed.overlap(&range);
        self.followed = self.followed.overlap(&range);
        // The listed keys that `followed` had not reached may be gone now.
        self.listed.extend(&self.followed);
        self.range = range;
    }

    /// Notes that a page has covered these keys. The range may have shrunk since its request.
    pub(super) fn note_listed(&mut self, covered: &KeyRange) {
        self.followed.extend(&covered.overlap(&self.range));
        self.listed.extend(&self.followed);
    }

    /// Returns the keys to list next, and whether from the greatest down.
    pub(super) fn gap(&self) -> Option<(KeyRange, bool)> {
        if self.followed.is_empty() {
            return Some((self.range.clone(), true));
        }
        let above = KeyRange { from: self.followed.to.clone(), to: self.range.to.clone() };
        let below = KeyRange { from: self.range.from.clone(), to: self.followed.from.clone() };
        [(above, false), (below, true)].into_iter().find(|(range, _)| !range.is_empty())
    }
}
