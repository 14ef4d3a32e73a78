//! Marks: notes about changes that bypassed the WAL, while the WAL may still hold older records of
//! the same rows.
//!
//! Shape: numbers in the table `state`, each with a name made of its kind and a key prefix in hex.
//! `dropped/EXTENT` is the lsn up to which rows were dropped: a replay skips their records.
//! `ingested/PARTITION` is the lsn of the last bulk load: a logged whole state that is older no
//! longer repairs a damaged row, because the row had newer data that is not in the WAL.
//! Invariant: a mark stays until the WAL no longer reaches back that far.

use std::collections::BTreeMap;

use redb::{ReadableDatabase, ReadableTable};
use shoal_protocol::id::{Lsn, Partition};

use crate::effect::StoreFailure;
use crate::engine::failed;
use crate::key::{Extent, RowKey, encode_partition};

use super::transaction::Transaction;
use super::{RowsWriter, STATE, put_state, state_number};

/// All marks of a store.
#[derive(Debug, Default)]
pub(in crate::engine) struct Marks(BTreeMap<String, Lsn>);

impl Marks {
    /// Returns whether the record's row was dropped since.
    pub(in crate::engine) fn is_dropped(&self, key: &RowKey, lsn: Lsn) -> bool {
        let partition = key.partition();
        let keyspace = key.keyspace();
        let extents = [None, Some(keyspace)].map(|keyspace| Extent { partition, keyspace });
        extents.iter().any(|extent| self.covers(|| dropped(extent), lsn))
    }

    /// Returns whether a record that contained the whole state of its row still does.
    pub(in crate::engine) fn is_whole(&self, key: &RowKey, lsn: Lsn) -> bool {
        !self.covers(|| ingested(key.partition()), lsn)
    }

    /// Adds the marks of another file.
    pub(super) fn joined(mut self, other: Self) -> Self {
        for (name, lsn) in other.0 {
            self.0.entry(name).and_modify(|known| *known = lsn.max(*known)).or_insert(lsn);
        }
        self
    }

    fn covers(&self, name: impl FnOnce() -> String, lsn: Lsn) -> bool {
        !self.0.is_empty() && self.0.get(&name()).is_some_and(|end| lsn <= *end)
    }
}

impl RowsWriter {
    /// Reads the marks for a replay of the WAL.
    pub(in crate::engine) fn marks(&self) -> Result<Marks, StoreFailure> {
        let transaction = self.database.begin_read().map_err(failed)?;
        let state = transaction.open_table(STATE).map_err(failed)?;
        Ok(Marks(marks(&state)?.into_iter().collect()))
    }
}

/// Adds a mark that an extent was dropped through an lsn.
pub(super) fn mark_dropped(
    transaction: &Transaction,
    extent: &Extent,
    through: Lsn,
) -> Result<(), StoreFailure> {
    let name = dropped(extent);
    let before = {
        let state = transaction.raw.open_table(STATE).map_err(failed)?;
        let sealed = state.get(name.as_str()).map_err(failed)?;
        sealed.map(|sealed| state_number(&name, Some(sealed.value()))).transpose()?
    };
    put_state(transaction, &name, before.unwrap_or(0).max(through.0))
}

/// Removes the marks that are not needed for a WAL that begins after `replay_from`.
pub(super) fn forget_marks(
    transaction: &Transaction,
    replay_from: Lsn,
) -> Result<(), StoreFailure> {
    let mut state = transaction.raw.open_table(STATE).map_err(failed)?;
    for (name, _) in marks(&state)?.into_iter().filter(|(_, through)| *through <= replay_from) {
        state.remove(name.as_str()).map_err(failed)?;
    }
    Ok(())
}

fn marks(
    state: &impl ReadableTable<&'static str, &'static [u8]>,
) -> Result<Vec<(String, Lsn)>, StoreFailure> {
    let mut found = Vec::new();
    for kind in [DROPPED, INGESTED] {
        for item in state.range(kind..).map_err(failed)? {
            let (name, sealed) = item.map_err(failed)?;
            let name = name.value();
            if !name.starts_with(kind) {
                break;
            }
            found.push((name.to_owned(), Lsn(state_number(name, Some(sealed.value()))?)));
        }
    }
    Ok(found)
}

fn dropped(extent: &Extent) -> String {
    format!("{DROPPED}{}", hex(&extent.prefix()))
}

/// Returns the name of the mark for a bulk load into a partition.
pub(super) fn ingested(partition: Partition) -> String {
    format!("{INGESTED}{}", hex(&encode_partition(partition)))
}

fn hex(prefix: &[u8]) -> String {
    prefix.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Common prefixes of the marks' names.
const DROPPED: &str = "dropped/";
const INGESTED: &str = "ingested/";
