//! The part of the cluster metadata that says which tombstones may be purged.
//!
//! Tombstone GC counts in *days*. Each member first *closes* a day: it has no writes of that day
//! left to deliver. It then *settles* the day: it has compared its partitions with all other
//! holders. The latest day that all members have settled is the *horizon*, up to which tombstones
//! may be purged.
//!
//! The module `gc` decides what to record here. Every field is merged by taking the greater value.
//!
//! Source: docs/design/tombstone-gc.md.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use shoal_protocol::id::{Actor, LayoutId, NodeId};
use shoal_protocol::layout::Layout;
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
    /// The revision of each node's role in the layout of the round.
    pub revisions: BTreeMap<NodeId, u32>,
}

/// How far one member has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberProgress {
    /// The latest day for which the member is ready, because the day before has lasted for the
    /// length of a day.
    pub ready: Day,
    /// The latest day that the member has closed, with its store and the layout at that time.
    pub closed: Option<(Day, Actor, LayoutId)>,
    /// The latest day that the member has settled, with the round in which it has.
    pub settled: Option<(Day, RoundId)>,
    /// The revision of a role without partitions, under which the node has handed everything over
    /// or was removed.
    pub released: Option<u32>,
}

/// Names the conditions of a round: the horizon before it, the layout, the stores and the
/// replication classes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RoundId(pub u64);

impl Stability {
    #[must_use]
    pub const fn calendar(&self) -> Calendar {
        Calendar { today: self.today, horizon: self.horizon.day, trusted: None }
    }

    /// Returns the latest day that any member has settled.
    pub(super) fn latest_settled(&self) -> Day {
        self.members
            .values()
            .filter_map(|member| Some(member.settled?.0))
            .fold(self.horizon.day, Day::max)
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
            mine.released = mine.released.max(theirs.released);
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

    /// Returns the nodes that are no members of `target`, but may still have rows or hints that the
    /// members lack.
    pub fn past_owners(&self, target: &Layout) -> impl Iterator<Item = NodeId> {
        target.intent().nodes.iter().filter_map(move |(node, role)| {
            let released = self.members.get(node).and_then(|member| member.released);
            (!target.lists(*node) && released < Some(role.revision)).then_some(*node)
        })
    }

    /// Lets the horizon go on without a node while its role has this revision.
    pub fn release(&mut self, node: NodeId, revision: u32) {
        let member = self.members.entry(node).or_default();
        member.released = member.released.max(Some(revision));
    }
}
