//! The record of tombstone GC: what this store has settled and purged. It is a blob of the store. A
//! day is *settled* when anti-entropy has run with all other holders, after all stores had closed
//! that day.
//!
//! Shape: a version byte, then MessagePack. A restored copy of the data directory brings its own
//! record. So a store trusts only the record, and never what the cluster metadata says of it.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use shoal_protocol::codec;
use shoal_protocol::id::{Actor, Lsn, NodeId, Partition};
use shoal_protocol::time::{Day, WallTime};

use crate::cluster::metadata::{Horizon, RoundId, Stability};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    /// The incarnation of the store to which `settled` applies. A store gets a new one when it
    /// loses data.
    store: Option<Actor>,
    /// The latest horizon that the directory has followed; `None` until it knows a layout, and so
    /// can take rows.
    followed: Option<Day>,
    /// The revision of this node's role in the layout at which it held no partitions and no rows.
    /// Rounds up to that revision could not have needed this directory.
    pub(super) emptied: Option<u32>,
    /// The latest horizon at which the rows have been purged.
    pub(super) swept: Day,
    pub(super) settled: Option<Settlement>,
    /// The lsn that the rows files had reached in the round that led to `followed`. Files with a
    /// lower one are an older copy.
    flushed: Lsn,
    /// The present day, and since when this node has known it.
    pub(super) known: Option<(Day, WallTime)>,
}

/// The latest day that this store has settled.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Settlement {
    pub(super) day: Day,
    pub(super) round: RoundId,
    /// The partitions that were checked by anti-entropy, and have lost nothing since.
    pub(super) partitions: BTreeSet<Partition>,
    /// The lsn that the rows files had reached when they had all that these exchanges brought.
    pub(super) flushed: Lsn,
}

/// The record of tombstone GC is damaged, or a newer version wrote it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot read the tombstone GC record: {reason}")]
pub struct RecordError {
    reason: String,
}

impl Record {
    pub(super) fn decode(bytes: &[u8]) -> Result<Self, RecordError> {
        match bytes.split_first() {
            Some((&VERSION, body)) => {
                codec::decode(body).map_err(|error| RecordError { reason: error.to_string() })
            }
            Some((version, _)) => Err(RecordError {
                reason: format!("unsupported version {version}; this build reads {VERSION}"),
            }),
            None => Err(RecordError { reason: "empty".into() }),
        }
    }

    pub(super) fn encode(&self) -> Bytes {
        [&[VERSION], &codec::encode(self)[..]].concat().into()
    }

    /// Notes the store's incarnation. A new one means that writes were lost, so no partition is
    /// complete any more.
    pub(super) fn belongs_to(&mut self, store: Actor) {
        if self.store.replace(store) != Some(store) {
            self.lose(|_| true);
        }
    }

    /// Follows the horizon. Returns false if the directory is outdated: it may have had rows before
    /// the horizon's round, and has not settled that day. `unlisted` is the revision of the node's
    /// role, if no active layout lists the node.
    pub(super) fn follow(&mut self, horizon: &Horizon, me: NodeId, unlisted: Option<u32>) -> bool {
        if self.followed >= Some(horizon.day) {
            return true;
        }
        if self.followed.is_none() {
            // A new directory has no rows yet, so it cannot have missed anything.
            self.emptied = unlisted;
        } else if let Some(settled) =
            self.settled.as_ref().filter(|settled| settled.day >= horizon.day)
        {
            self.flushed = settled.flushed;
        } else if horizon.revisions.get(&me).copied() > self.emptied {
            // A node that has joined since the round has no role in it, or the one under which it
            // was empty.
            return false;
        }
        self.followed = Some(horizon.day);
        true
    }

    /// Takes the lsn that the rows files have reached, after the store was opened. If they are
    /// older than the record says, forgets the rounds whose results they lack.
    pub(super) fn check_rows(&mut self, flushed: Lsn) {
        self.settled.take_if(|settled| flushed < settled.flushed);
        if flushed < self.flushed {
            tracing::warn!(
                "the rows are older than the rest of this data directory; restore a \
                 data directory only as a whole"
            );
            *self = Self { followed: Some(Day::NONE), ..Self::default() };
        }
    }

    /// Notes in `stability` what this node has settled or handed over. The record must be durable.
    pub(super) fn attest(&self, me: NodeId, stability: &mut Stability) {
        if let Some(settled) = &self.settled {
            let own = stability.members.entry(me).or_default();
            own.settled = own.settled.max(Some((settled.day, settled.round)));
        }
        if let Some(revision) = self.emptied {
            stability.release(me, revision);
        }
    }

    /// Notes that the partitions which `is_lost` selects may lack writes.
    pub(super) fn lose(&mut self, is_lost: impl Fn(&Partition) -> bool) {
        if let Some(settled) = &mut self.settled {
            settled.partitions.retain(|partition| !is_lost(partition));
        }
    }

    pub(super) fn settled_day(&self) -> Day {
        self.settled.as_ref().map_or(Day::NONE, |settled| settled.day)
    }
}

const VERSION: u8 = 2;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_does_not_count_for_a_store_that_was_restored_from_an_older_copy() {
        let settled = Some(Settlement {
            day: Day(10),
            round: RoundId(1),
            partitions: BTreeSet::new(),
            flushed: Lsn(9),
        });
        let mut record =
            Record { followed: Some(Day(9)), flushed: Lsn(7), settled, ..Record::default() };
        for (lsn, followed, settled) in
            [(9, Day(9), Day(10)), (7, Day(9), Day::NONE), (6, Day::NONE, Day::NONE)]
        {
            record.check_rows(Lsn(lsn));
            assert_eq!((record.followed, record.settled_day()), (Some(followed), settled));
        }
    }

    #[test]
    fn a_node_that_joins_as_a_round_ends_is_outdated_only_if_it_had_rows_before() {
        let me = NodeId(1);
        for (unlisted, in_round, follows) in [
            (None, None, true),
            (Some(2), Some(2), true),
            (Some(2), Some(3), false),
            (None, Some(1), false),
        ] {
            let mut record = Record::default();
            assert!(record.follow(&Horizon { day: Day(9), ..Horizon::default() }, me, unlisted));
            let revisions = in_round.map(|revision| (me, revision)).into_iter().collect();
            assert_eq!(record.follow(&Horizon { day: Day(10), revisions }, me, None), follows);
        }
    }
}
