//! The response to a scan: rows with their objects, or their summaries.
//!
//! Invariant: a page with damaged rows is refused, because without these rows it would look
//! complete.

use std::borrow::Cow;

use bytes::Bytes;
use shoal_protocol::address::Place;
use shoal_protocol::arena::Arena;
use shoal_protocol::frame::PAGE_OBJECT_BYTES_MAX;
use shoal_protocol::id::Tenant;
use shoal_protocol::object::DigestKey;
use shoal_protocol::peer::{PeerResponse, PeerScan, Refusal};
use shoal_storage::{ScanPage, ScanRow};

use super::serving::RequestContext;
use super::{Replica, losses};

/// A scan whose page the store is reading.
#[derive(Debug)]
pub(super) struct RunningScan<T> {
    pub(super) from: T,
    pub(super) tenant: Option<Tenant>,
    pub(super) request: PeerScan,
}

impl<T: Clone> Replica<T> {
    /// Asks the store for a page. The response is made when the page arrives.
    pub(super) fn scan(&mut self, cx: RequestContext<'_, T>, scan: &PeerScan) {
        let id = self.store.scan(scan, &mut self.store_effects);
        self.scans
            .insert(id, RunningScan { from: cx.from, tenant: cx.tenant, request: scan.clone() });
        if let Some(tenant) = cx.tenant {
            self.scheduler.scan_began(tenant);
        }
    }
}

/// Returns the page in the form that `request` asks for, and adds the work of its query to
/// `weight`.
pub(super) fn response(
    request: &PeerScan,
    page: ScanPage,
    key: Option<&DigestKey>,
    weight: &mut usize,
) -> PeerResponse {
    if request.keys_only {
        return losses::keys(&page);
    }
    match (rows(page), key) {
        (PeerResponse::Rows { rows, finished }, Some(key)) => {
            request.response(rows, finished, key, weight)
        }
        (response, _) => response,
    }
}

/// Returns the rows with their objects. A page ends before a row that is too large for it, and such
/// a row is only named.
pub(super) fn rows(mut page: ScanPage) -> PeerResponse {
    if !page.damaged.is_empty() || page.may_lack_rows {
        return PeerResponse::Refused(Refusal::NotSynced);
    }
    match page.rows.iter().position(|row| row.object.len() > PAGE_OBJECT_BYTES_MAX as usize) {
        Some(0) => {
            let Place { collection, key, .. } = page.rows[0].key.place();
            let bytes = u32::try_from(page.rows[0].object.len()).unwrap_or(u32::MAX);
            return PeerResponse::TooLarge { key, bytes, collection };
        }
        Some(count) => {
            page.rows.truncate(count);
            page.finished = false;
        }
        None => {}
    }

    let mut arena = Arena::default();
    let mut shared = Bytes::new();
    let row = |row: ScanRow| {
        let (collection, key) = row.key.names();
        // Comparing empty slices is slow.
        if collection.is_empty() || shared[..] != collection[..] {
            shared = arena.alloc(collection);
        }
        (shared.clone(), arena.alloc(Cow::Borrowed(key)), row.object)
    };
    PeerResponse::Rows { rows: page.rows.into_iter().map(row).collect(), finished: page.finished }
}
