//! Losses of data: notes which partitions nodes have lost and got back, and replaces damaged rows.
//!
//! Source: docs/design/repair.md#damaged-rows. Invariant: acks name a refill count only once it is
//! durable here.

use shoal_protocol::id::{NodeId, Partition};
use shoal_protocol::object::Object;
use shoal_protocol::peer::{PeerResponse, Refusal, StoreGeneration};
use shoal_storage::{RowKey, ScanPage};

use super::refills::{DurableRefills, REFILLS_BLOB};
use super::{Repaired, Replica, ReplicaEffect, refuse};

/// Returns the response to a scan for keys alone. The damaged ones come last, with `!` in place of
/// their empty object.
pub(super) fn keys(page: &ScanPage) -> PeerResponse {
    if page.may_lack_rows {
        return PeerResponse::Refused(Refusal::NotSynced);
    }
    let keys = page
        .rows
        .iter()
        .map(|row| (row.key.place(), ""))
        .chain(page.damaged.iter().map(|key| (key.place(), "!")));
    let rows = keys.map(|(place, mark)| (place.collection, place.key, mark.into())).collect();
    PeerResponse::Rows { rows, finished: page.finished }
}

impl<T: Clone> Replica<T> {
    /// Returns the refill counts that are durable here.
    pub(crate) const fn refills(&self) -> &DurableRefills {
        &self.refills.durable
    }

    /// Notes the store generation under which a node holds a partition, if it is later than the
    /// known one. Must be called when this node loses rows of a partition, and when another node
    /// reports that it did.
    pub fn note_store_generation(
        &mut self,
        node: NodeId,
        partition: Partition,
        store: StoreGeneration,
    ) {
        if self.refills.note(node, partition, store) {
            self.write_refills();
        }
    }

    /// Notes that this store lost rows of a partition. New actors write to it from now on, because
    /// the old ones would continue from rows that lack some of their writes.
    pub fn note_loss(&mut self, partition: Partition) {
        self.minter.note_loss(partition);
        self.authors.replace();
    }

    /// Writes a whole object over a row that cannot be read. Responds with an `Ack` once the object
    /// is synced.
    pub fn heal(
        &mut self,
        from: T,
        key: &RowKey,
        object: &Object,
        out: &mut Vec<ReplicaEffect<T>>,
    ) {
        if !self.store.is_serving() {
            out.push(refuse(from, Refusal::Storage));
            return;
        }
        let lsn = self.store.heal(key, object, object.encode(), &mut self.store_effects);
        self.respond_when_synced(
            lsn,
            ReplicaEffect::Ack { to: from, partition: key.partition(), lsn, minted: None },
            out,
        );
    }

    /// Returns how much was merged here for repair.
    #[must_use]
    pub fn repaired(&self) -> &Repaired {
        &self.repaired
    }

    pub(super) fn write_refills(&mut self) {
        let persist_id =
            self.store.persist(REFILLS_BLOB, self.refills.bytes(), &mut self.store_effects);
        self.refills.writing(persist_id);
    }
}
