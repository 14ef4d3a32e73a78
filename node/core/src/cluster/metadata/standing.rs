//! Dropping a keyspace so that it can be brought back.
//!
//! A drop only *hides* the keyspace: its name is free again, and clients are told that it is gone.
//! Repair, rebalancing and tombstone GC go on as for any other keyspace. Later it is *purged*: its
//! id joins the dropped ones for ever, and the stores remove its rows.
//!
//! A timer must not purge. Suppose that n3 is cut off after the drop, and the others bring the
//! keyspace back. n3 would purge it a day later, and destroy it everywhere when the split ends. So
//! only the node that moves the horizon of tombstone GC purges, because it has just heard from
//! every member. An undrop in turn succeeds only if a majority has stored it before any of them has
//! settled the day that allows the purge.
//!
//! Source: docs/design/layouts.md#dropping-a-keyspace.

use std::collections::BTreeSet;

use shoal_protocol::address::KeyspaceName;
use shoal_protocol::client::DroppedKeyspace;
use shoal_protocol::id::KeyspaceId;
use shoal_protocol::time::{Day, WallTime};

use super::keyspaces::{KeyspaceRecord, KeyspaceTable, Marker};
use super::state::MetadataState;

/// What the last drop or undrop has made of a keyspace. The greater marker wins a merge.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Standing {
    pub(super) marker: Marker,
    /// An undrop can give the keyspace another name than that of its creation.
    pub(super) name: KeyspaceName,
    /// The day and the time of the drop; `None` after an undrop.
    pub(super) dropped: Option<(Day, WallTime)>,
}

impl KeyspaceRecord {
    pub(super) fn name(&self) -> &KeyspaceName {
        self.standing.as_ref().map_or(&self.created_name, |standing| &standing.name)
    }

    /// Returns the day and the time of the drop, if the keyspace is hidden.
    pub(super) fn dropped(&self) -> Option<(Day, WallTime)> {
        self.standing.as_ref()?.dropped
    }
}

impl KeyspaceTable {
    pub(super) fn ids_where(
        &self,
        is_wanted: impl Fn(&KeyspaceRecord) -> bool,
    ) -> BTreeSet<KeyspaceId> {
        self.records.iter().filter(|(_, record)| is_wanted(record)).map(|(id, _)| *id).collect()
    }

    /// Hides a keyspace, or shows it again.
    pub(super) fn set_standing(&mut self, id: KeyspaceId, standing: Standing) {
        if let Some(record) = self.records_mut().get_mut(&id) {
            record.standing = Some(standing);
        }
    }

    /// Purges the keyspaces that were dropped before the day `horizon`. That day has passed
    /// completely since, so each was kept for at least a day.
    pub(super) fn purge_dropped_before(&mut self, horizon: Day) {
        let is_due =
            |record: &KeyspaceRecord| record.dropped().is_some_and(|(day, _)| day < horizon);
        for id in self.ids_where(is_due) {
            self.purge(id);
        }
    }
}

impl MetadataState {
    /// Returns the hidden keyspaces, the latest drop first.
    #[must_use]
    pub fn dropped_keyspaces(&self) -> Vec<DroppedKeyspace> {
        let intent = self.intent();
        let mut hidden: Vec<_> = self
            .keyspaces
            .records
            .iter()
            .filter(|(_, record)| record.dropped().is_some())
            .collect();
        hidden.sort_by(|(_, one), (_, other)| other.standing.cmp(&one.standing));

        let listed = |(id, record): (&KeyspaceId, &KeyspaceRecord)| {
            Some(DroppedKeyspace {
                info: record.info(*id, &intent),
                dropped_at: record.dropped()?.1,
            })
        };
        hidden.into_iter().filter_map(listed).collect()
    }

    /// Returns whether some node may purge the keyspaces that were dropped on `day` without having
    /// heard of an undrop that is made now.
    pub(super) fn may_purge_drops_of(&self, day: Day) -> bool {
        self.stability.latest_settled() > day
    }
}
