//! The replica's side of a query with an index: names the keys in it, and examines their rows.
//!
//! Shape: the store first reads a page of entries, and then their rows. Both steps together count
//! as one scan in their tenant's share.
//! Source: docs/design/queries.md#rows-with-their-entries.

use std::sync::Arc;

use shoal_protocol::address::Place;
use shoal_protocol::id::{KeyspaceId, ReplicationClass, Tenant};
use shoal_protocol::index::{IndexEntry, IndexPage, PeerLookup};
use shoal_protocol::peer::{PeerResponse, Refusal, Summarizer};
use shoal_storage::{LookupId, RowKey, ScanPage};

use super::named::NAMED_ROW_BYTES;
use super::serving::{RequestContext, Unserved};
use super::{Replica, ReplicaEffect};

/// A lookup whose entries the store is reading.
#[derive(Debug)]
pub(super) struct RunningLookup<T> {
    pub(super) from: T,
    pub(super) tenant: Option<Tenant>,
    rows: Option<WantedRows>,
}

/// How the rows of a lookup are read.
#[derive(Debug)]
struct WantedRows {
    class: ReplicationClass,
    keyspace: KeyspaceId,
    bytes_max: usize,
    summarizer: Arc<Summarizer>,
}

/// A page of entries whose rows the store is reading.
#[derive(Debug)]
pub(super) struct NamedPage<T> {
    pub(super) from: T,
    pub(super) tenant: Option<Tenant>,
    page: IndexPage,
    summarizer: Arc<Summarizer>,
}

impl<T: Clone> Replica<T> {
    /// Asks the store for a page of an index.
    pub(super) fn look_up(
        &mut self,
        cx: RequestContext<'_, T>,
        lookup: &PeerLookup,
    ) -> Result<(), Unserved> {
        // Without the key of the digests, the coordinator gets only the entries.
        let mut rows = None;
        if let Some((wanted, digest_key)) = lookup.rows.as_ref().zip(self.store.digest_key()) {
            rows = Some(WantedRows {
                class: lookup.class,
                keyspace: lookup.keyspace,
                bytes_max: wanted.bytes_max as usize,
                summarizer: Arc::new(Summarizer::new(&wanted.summarize, digest_key)?),
            });
        }

        let id = self.store.look_up(lookup, &mut self.store_effects)?;
        self.lookups.insert(id, RunningLookup { from: cx.from, tenant: cx.tenant, rows });
        if let Some(tenant) = cx.tenant {
            self.scheduler.scan_began(tenant);
        }
        Ok(())
    }

    /// Takes a page of entries. Asks the store for their rows, or else returns the response.
    pub(super) fn looked_up(
        &mut self,
        id: LookupId,
        page: Result<IndexPage, Refusal>,
    ) -> Option<ReplicaEffect<T>> {
        let RunningLookup { from, tenant, rows } = self.lookups.remove(&id)?;
        let page = match page {
            Ok(page) => page,
            Err(refusal) => {
                return Some(self.end_lookup(from, tenant, PeerResponse::Refused(refusal)));
            }
        };
        let searched_bytes = page.searched_count as usize * SEARCHED_ENTRY_BYTES;
        self.charge(tenant, page.bytes_count().max(searched_bytes));

        // A page without its wild rows is of no use.
        let Some(wanted) = rows.filter(|_| !page.entries.is_empty() && page.wild.is_some()) else {
            return Some(self.end_lookup(from, tenant, PeerResponse::Entries(page)));
        };
        let WantedRows { class, keyspace, bytes_max, summarizer } = wanted;
        let row_key = |IndexEntry { collection, key, .. }: &IndexEntry| {
            let place = Place { keyspace, collection: collection.clone(), key: key.clone() };
            RowKey::new(place.partition(class), &place)
        };
        let keys = page.entries.iter().map(row_key).collect();
        let id = self.store.examine_named(
            keys,
            bytes_max,
            Arc::clone(&summarizer),
            &mut self.store_effects,
        );
        self.named_pages.insert(id, NamedPage { from, tenant, page, summarizer });
        None
    }

    /// Returns the response to a lookup whose rows were read.
    pub(super) fn named_rows_read(
        &mut self,
        named: NamedPage<T>,
        read: ScanPage,
    ) -> ReplicaEffect<T> {
        let NamedPage { from, tenant, mut page, summarizer } = named;
        self.charge(tenant, read.weight + read.rows.len() * NAMED_ROW_BYTES);

        // After damage, each key takes a read of its own, which can ask another replica.
        if read.damaged.is_empty() && !read.may_lack_rows {
            page.rows = summarizer.named_rows(read.rows.into_iter().filter_map(|row| row.examined));
            page.entries.truncate(page.rows.len());
            page.finished &= read.finished;
        }
        self.end_lookup(from, tenant, PeerResponse::Entries(page))
    }

    fn end_lookup(
        &mut self,
        to: T,
        tenant: Option<Tenant>,
        response: PeerResponse,
    ) -> ReplicaEffect<T> {
        if let Some(tenant) = tenant {
            self.scheduler.scan_ended(tenant);
        }
        ReplicaEffect::Respond { to, response }
    }
}

/// Bytes that are charged for each entry that a page by key has searched: those of a short entry.
const SEARCHED_ENTRY_BYTES: usize = 32;
