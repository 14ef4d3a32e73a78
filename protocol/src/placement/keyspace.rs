//! The kinds of keyspaces, and their settings.
//!
//! Source: docs/design/data-model.md#keyspaces.
//! Invariant: code matches on a kind or asks for one of its properties, so the compiler lists what
//! a new kind must decide.

use serde::{Deserialize, Serialize};

use crate::id::ReplicationClass;
use crate::object::Conflict;
use crate::region::Level;

/// The settings of a keyspace. Only `level`, `quorum` and `ttl_s` can be changed later.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyspaceSpec {
    /// Replicas and quorums. A consistent keyspace needs majorities.
    pub class: ReplicationClass,
    /// Placement of keys.
    pub layout: KeyspaceLayout,
    /// How replicas agree.
    pub kind: KeyspaceKind,
    /// Whether nodes compress the values without trained dictionaries, which keep fragments of
    /// deleted values on their disks. Small values then take more space.
    pub no_dictionary: bool,
    /// Default lifetime of register values in seconds.
    pub ttl_s: Option<u32>,
    /// The level of requests that name none. A consistent keyspace has no levels, and leaves this
    /// `Local`.
    #[serde(default, skip_serializing_if = "Level::is_local")]
    pub level: Level,
}

/// How the replicas of a keyspace agree, with the settings that this allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyspaceKind {
    /// Replicas accept writes independently, and merge them.
    Merging {
        /// Treatment of concurrent register writes.
        conflict: Conflict,
        /// Which acknowledgements count.
        quorum: QuorumMode,
        /// Makes this an *expiring keyspace*, whose keys leave no tombstones: the longest lifetime
        /// of a value in seconds. Such a keyspace has only registers, under `lww`, and its `ttl_s`
        /// is at most this.
        ttl_max_s: Option<u32>,
    },
    /// A majority decides each write, so reads and writes are linearizable; see `conditional`.
    Consistent,
}

/// Placement of a keyspace's keys. Fixed at creation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum KeyspaceLayout {
    /// The keys of a collection are stored together, in order. Needed for scans, watches and
    /// browser sync.
    #[default]
    Collection,
    /// Each key is placed on its own, as in a plain key-value store.
    Key,
}

/// Which nodes' acknowledgements count for a write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum QuorumMode {
    /// Only primaries. Reads from r > n - w replicas include the write.
    #[default]
    Strict,
    /// Also fallbacks, if a primary does not respond in time; the response has their number. Reads
    /// may miss such a write until the fallbacks have handed it over.
    Sloppy,
}

impl KeyspaceSpec {
    /// Returns the settings for three replicas and majority quorums.
    #[must_use]
    pub const fn new(layout: KeyspaceLayout, kind: KeyspaceKind) -> Self {
        Self {
            class: ReplicationClass::new(3, 0, 0),
            layout,
            kind,
            no_dictionary: false,
            ttl_s: None,
            level: Level::Local,
        }
    }

    /// Returns the settings with this quorum mode and default lifetime; `None` if the kind does not
    /// allow the mode.
    #[must_use]
    pub const fn changed(self, quorum: QuorumMode, ttl_s: Option<u32>) -> Option<Self> {
        match self.kind {
            KeyspaceKind::Merging { conflict, ttl_max_s, .. } => Some(Self {
                kind: KeyspaceKind::Merging { conflict, quorum, ttl_max_s },
                ttl_s,
                ..self
            }),
            KeyspaceKind::Consistent if matches!(quorum, QuorumMode::Strict) => {
                Some(self.with_ttl(ttl_s))
            }
            KeyspaceKind::Consistent => None,
        }
    }

    /// Sets the quorum mode.
    ///
    /// # Panics
    /// If a consistent keyspace is made sloppy. Use `changed` for input.
    #[must_use]
    pub const fn with_quorum(self, quorum: QuorumMode) -> Self {
        self.changed(quorum, self.ttl_s()).expect("a consistent keyspace has strict quorums")
    }

    /// Sets the default lifetime of register values in seconds; `None` for no default.
    #[must_use]
    pub const fn with_ttl(self, ttl_s: Option<u32>) -> Self {
        Self { ttl_s, ..self }
    }

    /// Returns the rule by which objects are viewed. The value of a consistent key is a sibling of
    /// its hidden `Ledger`. To learn whether users see siblings, match on `kind`.
    #[must_use]
    pub const fn conflict(&self) -> Conflict {
        match self.kind {
            KeyspaceKind::Merging { conflict, .. } => conflict,
            KeyspaceKind::Consistent => Conflict::Siblings,
        }
    }

    /// Returns whether a write with these options is weak or sloppy, or needs one ack. It then
    /// needs no quorum for its read.
    #[must_use]
    pub fn is_relaxed_write(&self, w: Option<u8>, quorum: Option<QuorumMode>) -> bool {
        quorum.unwrap_or(self.quorum()) == QuorumMode::Sloppy
            || w.unwrap_or(self.class.w) == 1
            || w.is_some_and(|w| self.class.is_weak_write(w))
    }

    /// Returns which acknowledgements count.
    #[must_use]
    pub const fn quorum(&self) -> QuorumMode {
        match self.kind {
            KeyspaceKind::Merging { quorum, .. } => quorum,
            KeyspaceKind::Consistent => QuorumMode::Strict,
        }
    }

    /// Returns the default lifetime of values.
    #[must_use]
    pub const fn ttl_s(&self) -> Option<u32> {
        self.ttl_s
    }

    /// Returns the longest lifetime of values, if this is an expiring keyspace.
    #[must_use]
    pub const fn ttl_max_s(&self) -> Option<u32> {
        match self.kind {
            KeyspaceKind::Merging { ttl_max_s, .. } => ttl_max_s,
            KeyspaceKind::Consistent => None,
        }
    }
}

impl KeyspaceKind {
    /// Returns the merging kind with strict quorums and no expiry.
    #[must_use]
    pub const fn merging(conflict: Conflict) -> Self {
        Self::Merging { conflict, quorum: QuorumMode::Strict, ttl_max_s: None }
    }

    /// Returns whether keys have versions, conditions and locks instead of contexts.
    #[must_use]
    pub const fn has_versions(self) -> bool {
        match self {
            Self::Merging { .. } => false,
            Self::Consistent => true,
        }
    }

    /// Returns whether rows are Paxos votes: a replica must not forget one, and a proposer confirms
    /// what is read.
    #[must_use]
    pub const fn has_votes(self) -> bool {
        match self {
            Self::Merging { .. } => false,
            Self::Consistent => true,
        }
    }
}
