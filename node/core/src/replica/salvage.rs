//! Salvage: saves content before tombstone GC drops it, if it may be an acknowledged write that no other holder has had.
//!
//! Shape: a merge with a floor or a sum drops content that the delta has never seen. In a partition that has missed a
//! horizon, such a merge first reads its row. The content of ended actors in a late hint is compared with the row, too.
//! So is a *late write*: one that repair brings after the store has begun to settle its day.
//! Source: docs/design/tombstone-gc.md#salvage.
//! Invariant: the lines go to the engine before the WAL record that drops their content. Without space for them, the
//! delta is refused.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use shoal_protocol::address::Place;
use shoal_protocol::client::KeyspaceInfo;
use shoal_protocol::id::{KeyspaceId, Lsn, Partition};
use shoal_protocol::object::{Conflict, Object, View, merge};
use shoal_protocol::peer::Refusal;
use shoal_protocol::time::{Day, WallTime};
use shoal_storage::rules::Rule;
use shoal_storage::{DiskSpace, HintKey, IngestId, RowKey, StoreEffect, WalEffect, is_hint_partition};
use xxhash_rust::xxh3::{xxh3_64, xxh3_128_with_seed};

use super::Replica;
use super::serving::{RequestContext, Unserved};

/// Returns the content of a key as lines that `shoal import` reads, each with its line end; `None` if that fails. The number
/// identifies the writes behind the content, so that two equal additions do not look like one that was saved twice.
pub type RecordLines = fn(&Place, &View, u64) -> Option<String>;

/// The part of a store that the other holders may never have had.
#[derive(Clone, Debug, Default)]
pub(crate) struct Unshared {
    /// The partitions that have missed the horizon, each with whether `settled` holds for it.
    pub(crate) partitions: Arc<BTreeMap<Partition, bool>>,
    /// The others have had the actors that ended by this day, and the rows that have not changed after this lsn.
    pub(crate) settled: (Day, Lsn),
    /// Whether hints may be from before the horizon.
    pub(crate) has_late_hints: bool,
    /// The changes that were made while the node last had no majority.
    pub(crate) isolated: Range<Lsn>,
    /// The day that the store is settling, if any.
    pub(crate) settling: Day,
    /// The partitions that the store has settled beyond the horizon, and through which day. The other holders may purge
    /// that day at any time.
    pub(crate) attested: (BTreeSet<Partition>, Day),
}

#[derive(Debug, Default)]
pub(crate) struct Salvage {
    pub(crate) unshared: Unshared,
    pub(crate) keyspaces: Arc<BTreeMap<KeyspaceId, KeyspaceInfo>>,
    pub(crate) record_lines: Option<RecordLines>,
    /// The rows that were saved since the process began.
    pub(crate) rows_count: u64,
    /// Hashes of the latest ones. A hint is delivered again until all its receivers have taken it.
    pub(super) recent: BTreeSet<u128>,
    /// The late writes that were merged since the process began.
    pub(crate) late_count: u64,
}

/// Content that is about to be dropped.
struct DroppedContent {
    place: Place,
    content: Object,
    /// Whether it was written without a majority. Otherwise a client may have removed it.
    is_lost: bool,
}

impl Salvage {
    /// Returns whether a merge into this partition can drop content that must be saved.
    fn guards(&self, partition: Partition) -> bool {
        self.unshared.partitions.contains_key(&partition)
            || self.unshared.has_late_hints && is_hint_partition(partition)
    }

    fn attested_day(&self, partition: Partition) -> Day {
        let (partitions, day) = &self.unshared.attested;
        if partitions.contains(&partition) { *day } else { Day::NONE }
    }

    /// Returns the last day whose writes are late if they reach this partition now.
    fn late_through(&self, partition: Partition) -> Day {
        if is_hint_partition(partition) { Day::NONE } else { self.unshared.settling.max(self.attested_day(partition)) }
    }
}

impl<T: Clone> Replica<T> {
    /// Merges ascending rows of a partition without the WAL, as `Store::ingest` does.
    ///
    /// # Errors
    /// A row could drop or bring content that must be saved, the disk is full, or the store does not serve. Nothing was
    /// merged. The caller may send each row as an `Apply`, which reads the stored one first.
    pub fn ingest(&mut self, partition: Partition, rows: Vec<(RowKey, Bytes)>) -> Result<IngestId, Refusal> {
        let (is_guarded, late) = (self.salvage.guards(partition), self.salvage.late_through(partition));
        let is_safe = |row: Object| (!is_guarded || row.purged_through().is_none()) && !row.has_ended_content(late);
        let are_safe = || rows.iter().all(|(_, bytes)| Object::decode_shared(bytes).is_ok_and(is_safe));
        if (is_guarded || !late.is_none()) && !are_safe() {
            return Err(Refusal::NotSynced);
        }
        if self.store.free_space() == DiskSpace::None {
            return Err(Refusal::Full);
        }
        self.store.ingest(rows, &mut self.store_effects).ok_or(Refusal::Storage)
    }

    /// Saves the content that a merge of `delta` would drop from its row.
    pub(super) fn salvage_row(
        &mut self,
        cx: &RequestContext<'_, T>,
        key: &RowKey,
        delta: &Object,
    ) -> Result<(), Unserved> {
        if !self.salvage.guards(cx.partition) || delta.purged_through().is_none() {
            return Ok(());
        }
        let place =
            is_hint_partition(cx.partition).then(|| HintKey::place_of(key)).flatten().unwrap_or_else(|| key.place());
        let Some(info) = self.salvage.keyspaces.get(&place.keyspace) else { return Ok(()) };
        let mut visible = match cx.load(&mut self.store, key, &mut self.store_effects) {
            // A damaged row has nothing to save.
            Err(Unserved::Refused(Refusal::NotSynced)) => return Ok(()),
            loaded => loaded?,
        };
        let Unshared { partitions, settled, isolated, .. } = &self.salvage.unshared;
        let (day, lsn) = if partitions.get(&cx.partition) == Some(&true) { *settled } else { Default::default() };
        if visible.lsn() <= lsn {
            return Ok(());
        }

        let kept = merge(visible.object(), delta);
        let content = visible.object().missing_in(&kept, &(day.plus(1)..=delta.purged_through()), info.spec.conflict());
        let is_lost = isolated.contains(&visible.lsn()) && !content.may_be_summed_in(&kept);
        self.save(cx.now.wall, &DroppedContent { place, content, is_lost })
    }

    /// Counts a repair that brings a late write, so that the store repeats the exchanges of its round. Saves the write if
    /// they are over: the floor of a holder that lacks it would drop it.
    pub(super) fn note_late_write(
        &mut self,
        cx: &RequestContext<'_, T>,
        key: &RowKey,
        delta: &Object,
    ) -> Result<(), Unserved> {
        let late = self.salvage.late_through(cx.partition);
        if late.is_none() || !delta.has_ended_content(late) {
            return Ok(());
        }
        let info = self.salvage.keyspaces.get(&key.keyspace());
        let Some(info) = info.filter(|info| !info.spec.kind.has_votes()) else { return Ok(()) };
        let mut visible = match cx.load(&mut self.store, key, &mut self.store_effects) {
            // A partition with a damaged row is not settled.
            Err(Unserved::Refused(Refusal::NotSynced)) => return Ok(()),
            loaded => loaded?,
        };

        let row = visible.object();
        let merged = merge(row, delta);
        let new_through = |day| merged.missing_in(row, &(self.calendar.horizon.plus(1)..=day), info.spec.conflict());
        self.salvage.late_count += u64::from(new_through(late).has_ended_content(late));
        let content = new_through(self.salvage.attested_day(cx.partition));
        self.save(cx.now.wall, &DroppedContent { place: key.place(), content, is_lost: false })
    }

    /// Returns a hint without the content of the actors that have ended by the horizon, because its removal may be purged;
    /// `None` if it has no such content. Saves the part of it that the row lacks.
    pub(super) fn sift_hint(
        &mut self,
        cx: &RequestContext<'_, T>,
        key: &RowKey,
        hint: &Object,
    ) -> Result<Option<Object>, Unserved> {
        let horizon = self.calendar.horizon;
        if !hint.has_ended_content(horizon) || Rule::HintsAreSifted.is_broken() {
            return Ok(None);
        }
        if let Some(info) = self.salvage.keyspaces.get(&key.keyspace()) {
            let mut visible = cx.load(&mut self.store, key, &mut self.store_effects)?;
            let content = hint.missing_in(visible.object(), &(Day::NONE..=horizon), info.spec.conflict());
            self.save(cx.now.wall, &DroppedContent { place: key.place(), content, is_lost: false })?;
        }
        Ok(Some(hint.sifted(horizon)))
    }

    fn save(&mut self, wall: WallTime, dropped: &DroppedContent) -> Result<(), Unserved> {
        let DroppedContent { place, content, is_lost } = dropped;
        let Salvage { keyspaces, record_lines, rows_count, recent, .. } = &mut self.salvage;
        let Some(info) = keyspaces.get(&place.keyspace) else { return Ok(()) };
        // A clock that is wrong must not make a value look expired.
        let passed = self.calendar.trusted.map_or(wall, |day| wall.min(WallTime(u64::from(day.0) * WallTime::DAY_MS)));
        // The fields of a patch are saved, too, although they come without the marker of their document.
        let conflict = if info.spec.conflict().is_lww() { Conflict::Lww } else { info.spec.conflict() };
        let view = content.view(conflict, passed);
        if view == View::Absent || Rule::Salvages.is_broken() {
            return Ok(());
        }
        if self.store.free_space() >= DiskSpace::Low {
            return Err(Refusal::Full.into());
        }

        let bytes = content.encode();
        let lines = record_lines.and_then(|lines| lines(place, &view, xxh3_64(&bytes))).ok_or(Refusal::Storage)?;
        if recent.len() >= RECENT_COUNT_MAX {
            recent.clear();
        }
        if recent.insert(xxh3_128_with_seed(&[lines.as_bytes(), &bytes].concat(), place.keyspace.0)) {
            *rows_count += 1;
            let name = format!("{}.{}", info.name, if *is_lost { "lost" } else { "unsure" });
            self.store_effects.push(StoreEffect::Wal(WalEffect::Salvage { name, lines: lines.into() }));
        }
        Ok(())
    }
}

/// Most hashes of saved rows. Guess: more than the hints for one node in one partition.
const RECENT_COUNT_MAX: usize = 1 << 14;
