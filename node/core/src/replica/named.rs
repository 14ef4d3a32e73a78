//! Serves the reads of many keys, as one piece of work for the store's reader.
//!
//! Unlike single reads, they bypass the object cache, and decode no row that has no newer deltas.
//! Source: docs/design/requests.md#reads-of-many-keys.

use std::sync::Arc;

use shoal_protocol::id::Tenant;
use shoal_protocol::object::{Conflict, Digest};
use shoal_protocol::peer::{
    Detail, NAMED_KEYS_MAX, NamedKeys, NamedObject, NamedObjects, PeerResponse, Refusal, Summarize,
    Summarizer,
};
use shoal_protocol::watch::Mark;
use shoal_storage::{RowKey, ScanPage, ScanRow};

use super::serving::{RequestContext, Unserved};
use super::{Replica, ReplicaEffect};

/// A request whose rows the store is reading.
#[derive(Debug)]
pub(super) struct RunningNamedRead<T> {
    pub(super) from: T,
    pub(super) tenant: Option<Tenant>,
    bytes_max: usize,
    /// How far the store was when the request arrived.
    at: Mark,
    summarizer: Arc<Summarizer>,
}

impl<T: Clone> Replica<T> {
    /// Asks the store for the rows of some keys.
    pub(super) fn read_named(
        &mut self,
        cx: RequestContext<'_, T>,
        request: &NamedKeys,
    ) -> Result<(), Unserved> {
        if request.keys.len() > NAMED_KEYS_MAX {
            return Err(Refusal::Malformed.into());
        }
        // No query is checked, so the keyspace's settings do not matter.
        let summarize = Summarize {
            detail: if request.bytes_max > 0 { Detail::Rows } else { Detail::Ranges },
            above_bytes: request.bytes_max,
            conflict: Conflict::Siblings,
            has_votes: false,
            wall: cx.now.wall,
            confirmed: Vec::new(),
        };
        let digest_key = self.store.digest_key().ok_or(Refusal::NotSynced)?;
        let summarizer = Arc::new(Summarizer::new(&summarize, digest_key)?);

        let class = cx.partition.class;
        let keys = request.places().map(|place| RowKey::new(place.partition(class), &place));
        let bytes_max = request.bytes_max as usize;
        let read_bytes_max = if bytes_max > 0 { bytes_max } else { usize::MAX };
        let at = self.mark(self.store.feed_limit());
        let id = self.store.examine_named(
            keys.collect(),
            read_bytes_max,
            Arc::clone(&summarizer),
            &mut self.store_effects,
        );

        let running =
            RunningNamedRead { from: cx.from, tenant: cx.tenant, bytes_max, at, summarizer };
        self.named_reads.insert(id, running);
        if let Some(tenant) = cx.tenant {
            self.scheduler.scan_began(tenant);
        }
        Ok(())
    }

    /// Returns the response to a request whose rows were read.
    pub(super) fn named_objects_read(
        &mut self,
        running: RunningNamedRead<T>,
        mut page: ScanPage,
    ) -> ReplicaEffect<T> {
        let RunningNamedRead { from, tenant, bytes_max, at, summarizer } = running;
        let read_bytes: usize =
            page.rows.iter().map(|row| NAMED_ROW_BYTES + row.object.len()).sum();
        self.charge(tenant, read_bytes);
        if let Some(tenant) = tenant {
            self.scheduler.scan_ended(tenant);
        }

        // After damage, each key takes a read of its own, which can ask another replica.
        if !page.damaged.is_empty() || page.may_lack_rows {
            page.rows.clear();
        }
        let mut bytes_left = bytes_max;
        let mut objects = Vec::with_capacity(page.rows.len());
        for ScanRow { key, object, examined, .. } in page.rows {
            let outline = examined.expect("each named row is examined").outline;
            let object = (outline.bytes <= bytes_left).then_some(object);
            // As in any read, an object must have its stored digest. Its own read reports the row.
            let digest_of =
                |object| Digest::of_encoded(summarizer.digest_key(), &key.place(), object);
            if object.as_deref().is_some_and(|object| digest_of(object) != outline.digest) {
                break;
            }
            bytes_left = bytes_left.saturating_sub(outline.bytes);
            let bytes = u32::try_from(outline.bytes).unwrap_or(u32::MAX);
            objects.push(NamedObject { digest: outline.digest, bytes, object });
        }
        ReplicaEffect::Respond {
            to: from,
            response: PeerResponse::Named(NamedObjects { objects, at }),
        }
    }
}

/// Bytes that are charged for finding a row by its key. Guess: those of a small row.
pub(super) const NAMED_ROW_BYTES: usize = 256;
