//! Refill counts: how often each node's store lost a partition, or part of it, and got it back.
//!
//! An ack names the refill count of its store. If a coordinator learns of a higher one, it knows
//! that the acknowledged write may be gone, and does not count the ack (`quorum::write::acks`).
//!
//! Shape: (node, partition) -> the latest store generation noted. A pair without an entry was never
//! refilled. A count belongs to one incarnation of a store and begins at 0 with the next one.
//! Everything is stored as one blob: a version byte, then the entries in order.
//! Source: docs/design/data-model.md#actors.
//! Invariants: other nodes see only counts that are durable here, so this node cannot go back to a
//! lower one. Counts only grow.

use std::collections::BTreeMap;

use bytes::Bytes;
use shoal_protocol::codec;
use shoal_protocol::id::{Actor, NodeId, Partition, RefillCount};
use shoal_protocol::peer::StoreGeneration;
use shoal_storage::PersistId;

type RefillCounts = BTreeMap<(NodeId, Partition), StoreGeneration>;

#[derive(Debug, Default)]
pub(crate) struct Refills {
    noted: RefillCounts,
    pub(super) durable: DurableRefills,
    writing: Option<PersistId>,
}

/// The refill counts that are durable.
#[derive(Debug, Default)]
pub(crate) struct DurableRefills(RefillCounts);

impl DurableRefills {
    /// Returns how often this incarnation of a node has refilled a partition.
    pub(crate) fn count(
        &self,
        node: NodeId,
        partition: Partition,
        incarnation: Actor,
    ) -> RefillCount {
        let noted = self.0.get(&(node, partition));
        noted
            .filter(|store| store.incarnation == incarnation)
            .map_or_else(RefillCount::default, |c| c.refill)
    }

    /// Returns the latest store generation of a node that is noted for a partition.
    pub(crate) fn latest(&self, node: NodeId, partition: Partition) -> Option<StoreGeneration> {
        self.0.get(&(node, partition)).copied()
    }
}

/// The stored refill counts are damaged, or a newer version wrote them.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot read the refill counts: {reason}")]
pub struct RefillsError {
    reason: String,
}

impl Refills {
    /// Reads the counts that a store has kept. `stored` is `None` if it has kept none.
    pub(crate) fn open(stored: Option<&[u8]>) -> Result<Self, RefillsError> {
        let damaged = |reason: String| RefillsError { reason };
        let Some(stored) = stored else { return Ok(Self::default()) };
        let (&version, body) = stored.split_first().ok_or_else(|| damaged("empty".into()))?;
        let bad = |error: codec::CodecError| damaged(error.to_string());
        let entries: Vec<(NodeId, Partition, StoreGeneration)> = match version {
            VERSION => codec::decode(body).map_err(bad)?,
            other => {
                return Err(damaged(format!(
                    "unsupported version {other}; this build reads {VERSION}"
                )));
            }
        };
        let noted: RefillCounts = entries
            .into_iter()
            .map(|(node, partition, store)| ((node, partition), store))
            .collect();
        let durable = DurableRefills(noted.clone());
        let opened = Self { durable, noted, writing: None };
        if opened.bytes() != stored {
            return Err(damaged("not canonical".into()));
        }
        Ok(opened)
    }

    /// Notes a store generation if it is later than the known one. Returns whether the counts must
    /// be written.
    pub(crate) fn note(
        &mut self,
        node: NodeId,
        partition: Partition,
        store: StoreGeneration,
    ) -> bool {
        let is_later = self.noted.get(&(node, partition)).is_none_or(|known| *known < store);
        if is_later {
            self.noted.insert((node, partition), store);
        }
        is_later
    }

    /// Encodes the counts for storage.
    pub(crate) fn bytes(&self) -> Bytes {
        let counts: Vec<_> = self
            .noted
            .iter()
            .map(|(&(node, partition), &store)| (node, partition, store))
            .collect();
        let mut bytes = vec![VERSION];
        bytes.extend_from_slice(&codec::encode(&counts));
        bytes.into()
    }

    /// Remembers which write stores the current counts.
    pub(crate) fn writing(&mut self, persist_id: PersistId) {
        self.writing = Some(persist_id);
    }

    pub(crate) fn is_writing(&self) -> bool {
        self.writing.is_some()
    }

    /// Handles a finished write. If it stored the counts, they are durable now, and the result is
    /// `true`.
    pub(crate) fn persisted(&mut self, persist_id: PersistId) -> bool {
        let is_ours = self.writing.take_if(|open| *open == persist_id).is_some();
        if is_ours {
            self.durable = DurableRefills(self.noted.clone());
        }
        is_ours
    }
}

/// Name of the blob with the counts.
pub(crate) const REFILLS_BLOB: &str = "refills";
const VERSION: u8 = 2;

#[cfg(test)]
mod tests {
    use shoal_protocol::id::ReplicationClass;

    use super::*;

    const NODE: NodeId = NodeId(1);
    const PARTITION: Partition = Partition { class: ReplicationClass::new(3, 0, 0), index: 7 };

    fn store_generation(generation: u64, store: u64, refill: u32) -> StoreGeneration {
        StoreGeneration { generation, incarnation: Actor(store), refill: RefillCount(refill) }
    }

    #[test]
    fn a_count_is_used_once_it_is_durable_and_survives_a_restart() {
        let mut refills = Refills::default();
        assert!(refills.note(NODE, PARTITION, store_generation(0, 5, 1)));
        refills.writing(PersistId(3));
        assert_eq!(refills.durable.count(NODE, PARTITION, Actor(5)), RefillCount(0));
        assert!(!refills.persisted(PersistId(2)));
        assert!(refills.persisted(PersistId(3)));
        assert_eq!(refills.durable.count(NODE, PARTITION, Actor(5)), RefillCount(1));
        let again = Refills::open(Some(&refills.bytes())).unwrap();
        assert_eq!(again.durable.count(NODE, PARTITION, Actor(5)), RefillCount(1));
        assert_eq!(
            again.durable.count(NODE, Partition { index: 8, ..PARTITION }, Actor(5)),
            RefillCount(0)
        );
        assert_eq!(again.durable.count(NodeId(2), PARTITION, Actor(5)), RefillCount(0));
    }

    #[test]
    fn counts_only_grow_and_restart_with_an_incarnation() {
        let mut refills = Refills::default();
        assert!(refills.note(NODE, PARTITION, store_generation(0, 5, 2)));
        assert!(!refills.note(NODE, PARTITION, store_generation(0, 5, 1)));
        assert!(refills.note(NODE, PARTITION, store_generation(1, 3, 0)));
        assert!(!refills.note(NODE, PARTITION, store_generation(0, 5, 9)));
        let again = Refills::open(Some(&refills.bytes())).unwrap();
        assert_eq!(again.durable.count(NODE, PARTITION, Actor(5)), RefillCount(0));
        assert_eq!(
            again.durable.0.values().copied().collect::<Vec<_>>(),
            [store_generation(1, 3, 0)]
        );
    }

    #[test]
    fn damaged_refill_counts_are_refused() {
        assert_eq!(Refills::open(None).unwrap().noted, RefillCounts::new());
        let mut refills = Refills::default();
        refills.note(NODE, PARTITION, store_generation(0, 5, 2));
        let mut bytes = refills.bytes().to_vec();
        bytes.push(0);
        for wrong in [&[][..], &[9], &bytes, &bytes[..4]] {
            assert!(Refills::open(Some(wrong)).is_err(), "{wrong:?}");
        }
    }
}
