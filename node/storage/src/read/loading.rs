//! Joining rows that were read with the memtables, and caching the visible objects.
//!
//! Invariant: a row that was read before a flush of its key is read again.

use shoal_protocol::causality::Context;
use shoal_protocol::id::Lsn;
use shoal_protocol::object::Object;

use super::cache::{Cached, CachedForms, VisibleObject};
use super::scan::JOINED_BYTES_MAX;
use crate::Store;
use crate::effect::{StoreEffect, StoreEvent, push_load};
use crate::joining::WalPayload;
use crate::key::RowKey;
use crate::progress::RowsAt;
use crate::rowset::{LoadedRow, RowRead, StoredRow};

impl Store {
    /// Handles rows that the engine has read: merges each with the memtables, caches it, and
    /// reports its key as ready.
    pub(crate) fn loaded(
        &mut self,
        rows: Vec<LoadedRow>,
        at: RowsAt,
        out: &mut Vec<StoreEffect>,
        events: &mut Vec<StoreEvent>,
    ) {
        let mut keys = Vec::new();
        let mut damaged = Vec::new();
        let cached_before = self.cache.bytes();
        let mut joined_bytes = 0;
        for LoadedRow { key, row } in rows {
            let Some(freshness) = self.loads.reading(&key) else { continue };
            if freshness.must_repeat(at.is_behind(&self.progress.rows)) {
                push_load(key, out);
                continue;
            }

            self.loads.done(&key);

            // Bound the work for one completion. A key that is left out is reported all the same,
            // and the next `visible` reads it again.
            let used_bytes = self.cache.bytes().saturating_sub(cached_before).max(joined_bytes);
            let Some(row) = row.filter(|_| used_bytes < JOINED_BYTES_MAX) else {
                keys.push(key);
                continue;
            };
            let is_unknown = matches!(row, RowRead::Unknown);
            let (cached, lost) = self.with_memtables(&key, row, &mut joined_bytes);

            // Have the range checked. Only a row that is known to be unreadable is reported for
            // healing.
            if matches!(cached, Cached::Damaged) {
                if is_unknown {
                    self.refused(key.as_bytes(), out);
                } else {
                    self.check_ranges(key.partition(), vec![key.position().to_vec().into()], out);
                    damaged.push(key.clone());
                }
            }
            self.cache.insert(key.clone(), cached);

            // Log the removal of the values that lost, so that they cannot show again after a
            // crash.
            if !lost.is_empty() {
                let removal = Object::of_context(lost);
                self.join(
                    &key,
                    &removal,
                    WalPayload { bytes: removal.encode(), heals: false },
                    out,
                );
            }
            keys.push(key);
        }
        self.loads.advance(out);
        self.whole_rows_loaded(&keys, out);

        if !damaged.is_empty() {
            events.push(StoreEvent::Damaged { keys: damaged });
        }
        if !keys.is_empty() {
            events.push(StoreEvent::Ready { keys });
        }
    }

    /// Joins a row with both memtables. In an `lww` keyspace this may drop losing values, which are
    /// returned. They are dropped after each join, as flushes do: otherwise a loser could reappear
    /// until the next flush if the value that beat it is deleted by a later delta. Adds the memory
    /// of both sides of each join to `joined_bytes`.
    fn with_memtables(
        &self,
        key: &RowKey,
        row: RowRead,
        joined_bytes: &mut usize,
    ) -> (Cached, Context) {
        let entries = self.memtables.entries(key);
        let mut lost = Context::default();
        let stored = match row {
            RowRead::Absent => None,
            RowRead::Found(stored) => Some(stored),
            RowRead::Damaged { rest } if entries.iter().flatten().any(|entry| entry.heals) => rest,
            RowRead::Damaged { .. } | RowRead::Unknown => return (Cached::Damaged, lost),
        };

        let mut visible = match stored {
            Some(StoredRow { object, lsn, digest }) => {
                VisibleObject { held: CachedForms::encoded(object), lsn, digest: Some(digest) }
            }
            None => VisibleObject {
                held: CachedForms::encoded(Object::default().encode()),
                lsn: Lsn::default(),
                digest: None,
            },
        };

        let is_lww = self.rules.lww.contains(key.keyspace());
        for entry in entries.into_iter().flatten() {
            let delta = entry.object();
            visible.held.change_and_detach(|object| {
                *joined_bytes += object.weight() + delta.weight();
                object.merge_into(&delta);
                if is_lww {
                    lost.join(&object.lww_losers());
                    object.prune_lww();
                }
            });
            visible.lsn = visible.lsn.max(entry.lsn);
            visible.digest = None;
        }
        (Cached::Object(visible), lost)
    }
}
