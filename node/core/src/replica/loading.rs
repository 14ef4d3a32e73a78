//! Stores the pages of bulk loads in the way of a transfer: straight into the rows.
//!
//! An ordinary write is stored twice: in the WAL, and later in the rows. That makes a single write
//! quick. A page has many keys in order, so one commit of the rows is cheaper for it.
//!
//! The replica responds twice, as a validating one does: `Validated` when it has accepted the page,
//! so that the other replicas can begin, and `Applied` after the commit.
//!
//! Invariant: a page is handed to the store in the call that checks it. So it comes before the
//! snapshot of any later transfer, and before the purge for any later horizon.
//! Source: docs/design/backups.md#bulk-loads.

use std::collections::BTreeMap;

use bytes::Bytes;
use shoal_protocol::client::LoadPage;
use shoal_protocol::error::Resource;
use shoal_protocol::id::{Lsn, Partition};
use shoal_protocol::object::Object;
use shoal_protocol::peer::{PeerResponse, Refusal};
use shoal_storage::{DiskSpace, IngestId, RepairEvent, RowKey};

use super::serving::{RequestContext, Unserved};
use super::validating::check_actor;
use super::{Replica, ReplicaEffect};
use crate::rules::Rule;

/// The pages that the store has not committed yet.
pub(super) type OpenPages<T> = BTreeMap<IngestId, OpenPage<T>>;

#[derive(Debug)]
pub(super) struct OpenPage<T> {
    pub(super) from: T,
    partition: Partition,
    /// The position of its first row in the change feed.
    lsn: Lsn,
    bytes_count: usize,
}

impl<T: Clone> Replica<T> {
    /// Accepts an encoded page, and hands it to the store.
    pub(super) fn load(&mut self, cx: RequestContext<'_, T>, page: &Bytes) -> Result<(), Unserved> {
        let RequestContext { from, partition, out, .. } = cx;
        if self.store.free_space() >= DiskSpace::Low {
            return Err(Refusal::Full.into());
        }
        // Pages take no room in the memtables, so the write queue does not hold them back.
        let open_bytes: usize = self.pages.values().map(|open| open.bytes_count).sum();
        if open_bytes >= OPEN_BYTES_MAX {
            return Err(Refusal::overloaded(Resource::Writes).into());
        }

        let rows = self.checked_rows(partition, page)?;
        let lsn = Lsn(self.store.last().0 + 1);
        let id = self.ingest(rows)?;
        out.push(ReplicaEffect::Respond { to: from.clone(), response: PeerResponse::Validated });

        if Rule::PagesAreCommitted.is_broken() {
            let lsn = self.store.synced();
            out.push(ReplicaEffect::Ack { to: from, partition, lsn, minted: None });
        } else {
            self.pages.insert(id, OpenPage { from, partition, lsn, bytes_count: page.len() });
        }
        Ok(())
    }

    /// Returns the rows of a page in the order of the store, which fails on an invalid object.
    fn checked_rows(
        &self,
        partition: Partition,
        page: &Bytes,
    ) -> Result<Vec<(RowKey, Bytes)>, Refusal> {
        let page = LoadPage::decode(page).map_err(|_| Refusal::Malformed)?;
        page.check().map_err(|_| Refusal::Malformed)?;

        let mut rows = Vec::with_capacity(page.rows.len());
        for row in page.rows {
            let object = Object::decode_shared(&row.object).map_err(|_| Refusal::Malformed)?;
            if !Rule::PagesEnd.is_broken() {
                check_actor(&object, self.calendar)?;
            }
            rows.push((RowKey::new(partition, &row.place(page.keyspace)), row.object));
        }
        rows.sort_by(|(a, _), (b, _)| a.cmp(b));
        Ok(rows)
    }

    /// Acknowledges the page that the store has committed. Other rows belong to a transfer.
    pub(super) fn on_ingested(&mut self, id: IngestId, out: &mut Vec<ReplicaEffect<T>>) {
        let Some(OpenPage { from, partition, lsn, .. }) = self.pages.remove(&id) else {
            return out.push(ReplicaEffect::Repair(RepairEvent::Ingested { id }));
        };
        // The rows are durable. But an ack also says that all before its lsn is synced.
        let ack = ReplicaEffect::Ack { to: from, partition, lsn, minted: None };
        self.respond_when_synced(lsn, ack, out);
    }
}

/// Bytes of pages that may wait for the store: several of its largest commits. With fewer, a load
/// with many jobs would be refused often; more is memory that no client's share counts.
const OPEN_BYTES_MAX: usize = 64 << 20;
