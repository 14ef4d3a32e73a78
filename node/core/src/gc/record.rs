//! The record of tombstone GC: what this store has settled and purged. It is a blob of the home store.
//!
//! Shape: a version byte, then MessagePack. A restored copy of the data directory brings its own record. So a store trusts
//! only the record, and never what the cluster metadata says of it.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use shoal_protocol::codec;
use shoal_protocol::id::{Actor, Lsn, Partition};
use shoal_protocol::time::{Day, WallTime};

use crate::cluster::metadata::RoundId;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    /// The incarnation that `complete` and `settled` speak of.
    store: Option<Actor>,
    /// The latest horizon at which no partition was behind.
    pub(super) in_step: Day,
    /// The latest horizon at which the rows have been purged.
    pub(super) swept: Day,
    /// The partitions that have every write of the actors that ended by the horizon.
    pub(super) complete: BTreeSet<Partition>,
    pub(super) settled: Option<Settlement>,
    /// How far the rows of each store went when `in_step` or `swept` last changed.
    pub(super) flushed: Vec<Lsn>,
    /// The present day, and since when this node has known it.
    pub(super) known: Option<(Day, WallTime)>,
    /// The last settlement that has led to the horizon. The complete holders have had all that it covers.
    pub(super) counted: Option<Settlement>,
    /// The last lsn of each store when the node last lost its majority, and when it had one again (empty until then).
    pub(super) isolated: (Vec<Lsn>, Vec<Lsn>),
}

/// The latest day that this store has settled.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Settlement {
    pub(super) day: Day,
    pub(super) round: RoundId,
    /// The partitions that were checked by anti-entropy, and have lost nothing since.
    pub(super) partitions: BTreeSet<Partition>,
    /// How far each store was synced when these exchanges began.
    pub(super) synced: Vec<Lsn>,
}

/// The record of tombstone GC is damaged, or a newer version wrote it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("tombstone GC record: {reason}")]
pub struct RecordError {
    reason: String,
}

impl Record {
    pub(super) fn decode(bytes: &[u8]) -> Result<Self, RecordError> {
        match bytes.split_first() {
            Some((&VERSION, body)) => codec::decode(body).map_err(|error| RecordError { reason: error.to_string() }),
            Some((version, _)) => Err(RecordError { reason: format!("version {version}; this build knows {VERSION}") }),
            None => Err(RecordError { reason: "empty".into() }),
        }
    }

    pub(super) fn encode(&self) -> Bytes {
        [&[VERSION], &codec::encode(self)[..]].concat().into()
    }

    /// Notes the store's incarnation. A new one means that writes were lost, so no partition is complete any more.
    pub(super) fn belongs_to(&mut self, store: Actor) {
        if self.store.replace(store) != Some(store) {
            self.lose(|_| true);
        }
    }

    /// Takes how far the rows of each store go after it was opened. If they are older than this record, it says nothing about them.
    /// Returns whether they are.
    pub(super) fn check_rows(&mut self, flushed: &[Lsn]) -> bool {
        let is_older = flushed.iter().zip(&self.flushed).any(|(found, noted)| found < noted);
        if is_older {
            tracing::warn!("the rows of a store are older than the rest of this data directory");
            *self = Self::default();
        }
        is_older
    }

    /// Notes that the partitions which `is_lost` selects may lack writes.
    pub(super) fn lose(&mut self, is_lost: impl Fn(&Partition) -> bool) {
        self.complete.retain(|partition| !is_lost(partition));
        if let Some(settled) = &mut self.settled {
            settled.partitions.retain(|partition| !is_lost(partition));
        }
    }

    /// Notes whether the node reaches a majority while its stores are at these lsns.
    pub(super) fn note_majority(&mut self, has_majority: bool, synced: &[Lsn]) {
        let (from, until) = &mut self.isolated;
        let is_isolated = !from.is_empty() && until.is_empty();
        if is_isolated && has_majority {
            *until = synced.to_vec();
        } else if !is_isolated && !has_majority {
            self.isolated = (synced.to_vec(), Vec::new());
        }
    }

    pub(super) fn settled_day(&self) -> Day {
        self.settled.as_ref().map_or(Day::NONE, |settled| settled.day)
    }
}

const VERSION: u8 = 1;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_does_not_count_for_a_store_that_was_restored_from_an_older_copy() {
        let mut record = Record { in_step: Day(9), swept: Day(9), flushed: vec![Lsn(5), Lsn(7)], ..Record::default() };
        record.check_rows(&[Lsn(6), Lsn(7)]);
        assert_eq!(record.in_step, Day(9));
        record.check_rows(&[Lsn(60), Lsn(6)]);
        assert_eq!((record.in_step, record.swept), (Day::NONE, Day::NONE));
    }
}
