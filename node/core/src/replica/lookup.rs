//! The replica's side of a query: names the keys in an index.
//!
//! Shape: a page counts as a scan in its tenant's share. Source: docs/design/storage.md#indexes.

use shoal_protocol::index::{IndexPage, PeerLookup};
use shoal_protocol::peer::{PeerResponse, Refusal};
use shoal_storage::LookupId;

use super::serving::{RequestContext, Unserved};
use super::{Replica, ReplicaEffect};

impl<T: Clone> Replica<T> {
    /// Asks the store for a page of an index.
    pub(super) fn look_up(
        &mut self,
        cx: RequestContext<'_, T>,
        lookup: &PeerLookup,
    ) -> Result<(), Unserved> {
        let id = self.store.look_up(lookup, &mut self.store_effects)?;
        self.lookups.insert(id, (cx.from, cx.tenant));
        if let Some(tenant) = cx.tenant {
            self.scheduler.scan_began(tenant);
        }
        Ok(())
    }

    /// Returns the response to the request that has waited for this page, if it still does.
    pub(super) fn looked_up(
        &mut self,
        id: LookupId,
        page: Result<IndexPage, Refusal>,
    ) -> Option<ReplicaEffect<T>> {
        let (to, tenant) = self.lookups.remove(&id)?;
        if let Some(tenant) = tenant {
            self.scheduler.scan_ended(tenant);
        }
        if let Ok(page) = &page {
            let searched_bytes = page.searched_count as usize * SEARCHED_ENTRY_BYTES;
            self.charge(tenant, page.bytes_count().max(searched_bytes));
        }
        Some(ReplicaEffect::Respond {
            to,
            response: page.map_or_else(PeerResponse::Refused, PeerResponse::Entries),
        })
    }
}

/// Bytes that are charged for each entry that a page by key has searched: those of a short entry.
const SEARCHED_ENTRY_BYTES: usize = 32;
