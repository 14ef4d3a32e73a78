//! The part of the cluster metadata that says what may be purged: the day, the horizon, and the progress of each
//! member.
//!
//! Shape: every field is merged by taking the greater value. The module `gc` decides what to write.
//! Source: docs/design/tombstone-gc.md.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use shoal_protocol::id::{Actor, NodeId, ReplicationClass};
use shoal_protocol::time::{Calendar, Day, WallTime};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stability {
    /// The latest day that has begun.
    pub today: Day,
    pub horizon: Horizon,
    pub members: BTreeMap<NodeId, MemberProgress>,
    /// The names of the members. After a restart, gossip knows only those that have run since.
    pub names: BTreeMap<NodeId, String>,
    /// The date on which the cluster was formed.
    pub formed_on: Day,
    /// A recent trusted time, from which a process goes on at its start.
    pub noted: Option<NotedTime>,
}

/// A trusted time. The later note wins, also if it has an earlier time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct NotedTime {
    pub number: u64,
    pub wall: WallTime,
}

/// The latest day that all stores of a round have settled.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Horizon {
    pub day: Day,
    /// The stores of the round. All others are behind.
    pub stores: BTreeSet<Actor>,
    /// The replication classes of the round. Other classes have no writes from before it.
    pub classes: BTreeSet<ReplicationClass>,
    /// For each member, its last round among those that have led to this horizon. Stores that run from old copies know
    /// nothing of the rounds after the copy.
    pub last_rounds: BTreeMap<NodeId, (Day, RoundId)>,
}

/// How far one member has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberProgress {
    /// The latest day on which the member was running.
    pub seen: Day,
    /// The latest day for which the member is ready, because the day before has lasted for the length of a day.
    pub ready: Day,
    /// The latest day that the member has closed, with the store that has closed it.
    pub closed: Option<(Day, Actor)>,
    /// The latest day that the member has settled, with the round in which it has.
    pub settled: Option<(Day, RoundId)>,
}

/// Names the conditions of a round: the horizon before it, the layout, the stores and the replication classes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RoundId(pub u64);

impl Stability {
    #[must_use]
    pub const fn calendar(&self) -> Calendar {
        Calendar { today: self.today, horizon: self.horizon.day, trusted: None }
    }

    /// Joins another state into this one. Returns whether anything changed.
    pub fn join(&mut self, other: &Self) -> bool {
        let before = self.clone();
        self.today = self.today.max(other.today);
        self.formed_on = self.formed_on.max(other.formed_on);
        self.noted = self.noted.max(other.noted);
        if other.horizon > self.horizon {
            self.horizon = other.horizon.clone();
        }
        for (node, theirs) in &other.members {
            let mine = self.members.entry(*node).or_default();
            mine.seen = mine.seen.max(theirs.seen);
            mine.ready = mine.ready.max(theirs.ready);
            mine.closed = mine.closed.max(theirs.closed);
            mine.settled = mine.settled.max(theirs.settled);
        }
        for (node, theirs) in &other.names {
            if self.names.get(node) < Some(theirs) {
                self.names.insert(*node, theirs.clone());
            }
        }
        *self != before
    }

    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}
