//! The replica's side of a watch: reports which keys have changed after a given *mark*, a position
//! in the store's change feed.
//!
//! A request waits in the store until there is a change, or until its time is over. After the
//! response, nothing about it is kept. The waiting requests take at most `WAITING_BYTES_MAX`, and
//! those of tenants that have few some more. Against any credential, the users of all others count
//! for at most half of that.
//!
//! Invariant: a mark counts only in the store that made it. A request with another store's mark is
//! served at once with the current mark and a *gap*, which says that changes may be missing. The
//! coordinator decides whether the client must start again.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_protocol::address::Place;
use shoal_protocol::error::Resource;
use shoal_protocol::id::{Lsn, Tenant};
use shoal_protocol::peer::{PeerResponse, Refusal};
use shoal_protocol::time::Instant;
use shoal_protocol::watch::{Mark, ShownRow, WatchRequest, WatchResponse};
use shoal_storage::{Changed, NewWatch, RowKey, WatchId};

use super::serving::{RequestContext, Unserved};
use super::{Replica, ReplicaEffect, refuse};
use crate::admission::Shares;

/// Requests that wait for a change.
#[derive(Debug)]
pub(super) struct Watchers<T> {
    /// Each request with the end of its wait, its tenant and its memory.
    watchers: BTreeMap<WatchId, (T, WatchEnd, Option<Tenant>, usize)>,
    /// Their memory in bytes.
    shares: Shares,
    ends: BTreeSet<(Instant, WatchId)>,
    by_number: BTreeMap<u64, WatchId>,
}

/// What ends the wait of a request if nothing changes: a time, or a cancellation with its watch
/// number.
#[derive(Clone, Copy, Debug)]
pub(super) struct WatchEnd {
    pub(super) until: Instant,
    pub(super) watch_number: u64,
}

impl<T> Default for Watchers<T> {
    fn default() -> Self {
        Self {
            watchers: BTreeMap::new(),
            shares: Shares::default(),
            ends: BTreeSet::new(),
            by_number: BTreeMap::new(),
        }
    }
}

impl<T> Watchers<T> {
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.ends.first().map(|(at, _)| *at)
    }

    fn take(&mut self, id: WatchId) -> Option<T> {
        let (requester, wait, tenant, bytes) = self.watchers.remove(&id)?;
        self.shares.remove(tenant, bytes);
        self.ends.remove(&(wait.until, id));
        self.by_number.remove(&wait.watch_number);
        Some(requester)
    }

    /// Removes and returns all requests, after the store has failed.
    pub(super) fn take_all(&mut self) -> Vec<T> {
        std::mem::take(self).watchers.into_values().map(|(requester, ..)| requester).collect()
    }
}

impl<T: Clone> Replica<T> {
    /// Serves one of the requests that a watch makes.
    pub(super) fn serve_watch(
        &mut self,
        cx: RequestContext<'_, T>,
        request: &WatchRequest,
    ) -> Result<(), Unserved> {
        match *request {
            WatchRequest::Show { ref place, bytes_max } => {
                let key = RowKey::new(cx.partition, place);
                return self.show(cx, &key, bytes_max);
            }
            WatchRequest::Changes { after, wait_ms, watch_number, .. }
            | WatchRequest::PartitionChanges { after, wait_ms, watch_number, .. } => {
                let until = cx.now.instant + Duration::from_millis(wait_ms.into());
                self.watch(cx, request, after, WatchEnd { until, watch_number });
            }
            WatchRequest::Cancel { watch_number, .. } => self.cancel_watch(cx, watch_number),
        }
        Ok(())
    }

    /// Responds to a watch with the object and its position in the change feed.
    fn show(
        &mut self,
        cx: RequestContext<'_, T>,
        key: &RowKey,
        bytes_max: Option<u32>,
    ) -> Result<(), Unserved> {
        // A row that was removed has no lsn any more. Its watch still needs a response that is
        // newer than its last change.
        let place = key.place();
        let limit = self.store.watch_limit(key.partition(), &place, false);
        let mut visible = cx.load(&mut self.store, key, &mut self.store_effects)?;
        let lsn = visible.lsn();
        let object = visible.bytes();
        let digest = visible.digest().ok_or(Refusal::NotSynced)?;
        let bytes = u32::try_from(object.len()).unwrap_or(u32::MAX);
        let object = bytes_max.is_none_or(|max| bytes <= max).then_some(object);
        let Place { collection, key, .. } = place;
        let row =
            ShownRow { collection, key, object, digest, bytes, at: self.mark(lsn.max(limit)) };
        let response = PeerResponse::Watch(WatchResponse::Shown(Box::new(row)));
        self.respond_when_synced(lsn, ReplicaEffect::Respond { to: cx.from, response }, cx.out);
        Ok(())
    }

    /// Responds when a watched key has changed after the mark `after`, or when the wait is over.
    fn watch(
        &mut self,
        cx: RequestContext<'_, T>,
        request: &WatchRequest,
        after: Option<Mark>,
        mut wait: WatchEnd,
    ) {
        let RequestContext { now, from, deadline, partition, tenant, out, .. } = cx;
        let place = request.place();
        let below = matches!(request, WatchRequest::PartitionChanges { .. });
        if !self.store.is_serving() {
            return out.push(refuse(from, Refusal::Storage));
        }
        // A watch with a forged mark beyond the feed would wake for each change, and never end.
        let is_own = |mark: &Mark| {
            mark.store == self.store.leases().incarnation && mark.lsn <= self.store.feed_end()
        };
        let Some(after) = after.filter(is_own) else {
            let through = self.store.watch_limit(partition, place, below);
            return out.push(self.empty_report(from, through, true));
        };
        let bytes = REQUEST_BYTES + 2 * (place.collection.len() + place.key.len());
        let shares = &self.watches.shares;
        let uncounted = shares.excess_of_other_users(WAITING_BYTES_MAX, tenant);
        if !shares.admits(WAITING_BYTES_MAX + uncounted, tenant, bytes) {
            return out.push(refuse(from, Refusal::overloaded(Resource::Watches)));
        }

        // A request that waits for no change may still take until its deadline to read the feed.
        let waits = now.instant < wait.until;
        if !waits {
            wait.until = deadline;
        }
        let id = self.store.watch(
            NewWatch { partition, place, below, after: after.lsn, tenant, waits },
            &mut self.store_effects,
        );
        self.watches.watchers.insert(id, (from, wait, tenant, bytes));
        self.watches.shares.add(tenant, bytes);
        self.watches.ends.insert((wait.until, id));
        self.watches.by_number.insert(wait.watch_number, id);
    }

    /// Drops the request with this watch number, if it still waits.
    fn cancel_watch(&mut self, cx: RequestContext<'_, T>, watch_number: u64) {
        if let Some(&id) = self.watches.by_number.get(&watch_number) {
            self.store.unwatch(id);
            cx.out.extend(self.watches.take(id).map(|to| ReplicaEffect::Dropped { to }));
        }
        cx.out.push(ReplicaEffect::Dropped { to: cx.from });
    }

    /// Responds to a request for which the store has found changes.
    pub(super) fn watch_found(&mut self, found: Changed, out: &mut Vec<ReplicaEffect<T>>) {
        let Changed { id, mut keys, through, is_gap, has_more } = found;
        if let Some(from) = self.watches.take(id) {
            let shortened = shorten(&mut keys);
            let through = self.mark(shortened.unwrap_or(through));
            let has_more = has_more || shortened.is_some();
            let places = keys.into_iter().map(|(key, lsn)| (key.place(), lsn));
            let (collections, keys) =
                places.map(|(place, lsn)| (place.collection, (place.key, lsn))).unzip();
            let response = WatchResponse::Changed { keys, through, is_gap, collections, has_more };
            out.push(ReplicaEffect::Respond { to: from, response: PeerResponse::Watch(response) });
        }
    }

    /// Responds to the requests whose time is over and for which nothing has changed.
    pub(super) fn end_watches(&mut self, now: Instant, out: &mut Vec<ReplicaEffect<T>>) {
        while let Some((_, id)) = self.watches.ends.first().copied().filter(|(at, _)| *at <= now) {
            let through = self.store.unwatch(id);
            let Some(from) = self.watches.take(id) else { return };
            let response = match through {
                Some(through) => self.empty_report(from, through, false),
                None => refuse(from, Refusal::Storage),
            };
            out.push(response);
        }
    }

    /// Returns the mark of a position in this store's change feed.
    pub(super) fn mark(&self, lsn: Lsn) -> Mark {
        Mark { store: self.store.leases().incarnation, lsn }
    }

    fn empty_report(&self, to: T, through: Lsn, is_gap: bool) -> ReplicaEffect<T> {
        let keys = Vec::new();
        let collections = Vec::new();
        let through = self.mark(through);
        let response =
            WatchResponse::Changed { keys, through, is_gap, collections, has_more: true };
        ReplicaEffect::Respond { to, response: PeerResponse::Watch(response) }
    }
}

/// Drops the latest changes if the names of all are too long for one report. Returns the lsn up to
/// which the rest is complete.
fn shorten(keys: &mut Vec<(RowKey, Lsn)>) -> Option<Lsn> {
    keys.sort_by_key(|(_, lsn)| *lsn);
    let mut bytes = 0;
    let (_, through) = *keys.iter().find(|(key, _)| {
        bytes += key.as_bytes().len();
        bytes > REPORT_BYTES_MAX
    })?;
    keys.retain(|(_, lsn)| *lsn <= through);
    Some(through)
}

/// Bytes of names after which a report ends. Dozens of reports must fit into a tenant's share of a
/// link (`watch_shares` in the server).
const REPORT_BYTES_MAX: usize = 16 << 10;
/// Memory of a waiting request without its names, here and in the store.
const REQUEST_BYTES: usize = 1 << 10;
/// Memory of all waiting requests: enough for the watches of three nodes with default settings.
const WAITING_BYTES_MAX: usize = if cfg!(test) { 1 << 20 } else { 192 << 20 };

#[cfg(test)]
mod tests {
    use shoal_protocol::id::{KeyspaceId, Partition, ReplicationClass};

    use super::*;

    #[test]
    fn a_report_of_long_names_ends_early_and_its_mark_stays_before_the_rest() {
        let change = |lsn: u64| {
            let place = Place {
                keyspace: KeyspaceId(1),
                collection: "c".into(),
                key: format!("{lsn:0500}").into(),
            };
            (
                RowKey::new(Partition { class: ReplicationClass::new(3, 0, 0), index: 0 }, &place),
                Lsn(lsn),
            )
        };
        let mut keys: Vec<_> = (1..=256).rev().map(change).collect();
        let through = shorten(&mut keys).unwrap();
        assert!(keys.len() <= REPORT_BYTES_MAX / 500 + 1);
        assert_eq!(keys, (1..=through.0).map(change).collect::<Vec<_>>());
        assert_eq!(shorten(&mut keys[..10].to_vec()), None);
    }
}
