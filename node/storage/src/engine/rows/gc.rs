//! Tombstone garbage collection: one chunk of the pass that purges ended actors.
//!
//! Shape: the pass reads the rows that the expiries list for a day up to the horizon, partition by
//! partition.
//! Source: docs/design/tombstone-gc.md#the-pass.
//! Invariants: an entry only says where to look; the row and the horizon decide. A row that is not
//! completely readable stays as it is. A rewritten row keeps its lsn, because no reader sees a
//! difference, so the pass adds nothing to the feed.

use redb::ReadableTable;
use shoal_protocol::healing::Amount;
use shoal_protocol::object::{Object, Purged};
use shoal_protocol::time::Day;

use crate::effect::StoreFailure;
use crate::engine::failed;
use crate::key::RowKey;
use crate::maintenance::gc::{Pass, Passed, hasty_purge_day};
use crate::maintenance::sweeping::Swept;
use crate::rowset::IngestRow;

use super::RowsWriter;
use super::ahead::named_rows;
use super::expiries::{self, Due, PURGE, day_prefix};
use super::snapshot::Snapshot;

/// The findings in one chunk of rows.
#[derive(Default)]
struct Findings {
    gone: Vec<RowKey>,
    smaller: Vec<IngestRow>,
    /// Entries that do not fit their rows.
    stale: Vec<Vec<u8>>,
    freed: Amount,
    examined: Amount,
}

impl RowsWriter {
    /// Continues a pass: adds the rows of which nothing is left to `swept`, and returns those that
    /// become smaller, in row order.
    pub(super) fn collect_purged(
        &mut self,
        pass: &Pass,
        swept: &mut Swept,
    ) -> Result<Vec<IngestRow>, StoreFailure> {
        let mut found = Findings::default();
        let next = self.examine(pass, &mut found)?;
        let Findings { gone, mut smaller, stale, freed, .. } = found;
        swept.passed = Some(Passed { pass: pass.clone(), next, freed });
        swept.ended.extend(gone);
        self.remove_stale(&stale, swept)?;

        smaller.sort_unstable_by(|a, b| a.key.cmp(&b.key));
        smaller.dedup_by(|a, b| a.key == b.key);
        Ok(smaller)
    }

    /// Reads one chunk of due rows. Returns where the next one begins: its first entry, without the
    /// time.
    fn examine(&self, pass: &Pass, found: &mut Findings) -> Result<Option<Vec<u8>>, StoreFailure> {
        let snapshot = self.reader().snapshot();
        let time = PURGE.0.to_be_bytes();
        for partition in pass.partitions.iter() {
            let start = day_prefix(*partition, Day::NONE).max([&time[..], &pass.from].concat());
            let due = start..day_prefix(*partition, pass.horizon.plus(1));
            let mut was_due = true;
            let mut ahead = snapshot.read_ahead();
            for entry in snapshot.expiries.range(due.start.as_slice()..).map_err(failed)? {
                let entry = entry.map_err(failed)?.0.value().to_vec();

                // A damaged entry can be out of order, and must not hide those behind it. So stop
                // only when two consecutive entries are not due.
                let is_due = due.contains(&entry);
                match (std::mem::replace(&mut was_due, is_due), is_due) {
                    (false, false) => break,
                    (true, false) => continue,
                    (_, true) => {}
                }
                let Amount { keys, bytes } = found.examined;
                if keys >= self.bounds.rows_max as u64 || bytes >= self.bounds.bytes_max as u64 {
                    return Ok(Some(entry[time.len()..].to_vec()));
                }
                let row_of = |entry: &[u8], _: &[u8]| {
                    expiries::decode(entry).1.filter(|_| *entry < *due.end)
                };
                ahead.keys(self.bounds.bytes_max, |count| {
                    named_rows(&snapshot.expiries, &entry, count, row_of)
                });
                if !found.examine(&snapshot, &entry, pass.horizon)? {
                    found.stale.push(entry);
                }
            }
        }
        Ok(None)
    }
}

impl Findings {
    /// Reads the row of an entry. Returns whether the entry fits it.
    fn examine(
        &mut self,
        snapshot: &Snapshot,
        entry: &[u8],
        horizon: Day,
    ) -> Result<bool, StoreFailure> {
        self.examined.keys += 1;
        let Some(key) = expiries::decode(entry).1 else { return Ok(false) };
        let Some(value) = snapshot.rows.get(key.as_bytes()).map_err(failed)? else {
            return Ok(false);
        };
        let Some((row, bytes)) = snapshot.objects.read(&key, value.value())? else {
            return Ok(false);
        };
        let Ok(object) = Object::decode(&bytes) else { return Ok(false) };
        self.examined.bytes += bytes.len().max(object.weight()) as u64;

        // An entry that the row would not get today is stale. A partial row may lack writes, so
        // nothing is purged from it.
        let [_, own] = Due::of(&key, &object, row.size.plain, row.ends_at).entries(&key);
        let fits = own.as_deref() == Some(entry);
        if !fits || row.partial {
            return Ok(fits);
        }

        let is_hasty = hasty_purge_day(&object).is_some_and(|day| day <= horizon);
        let has_ended = object.fragment_end(key.keyspace()).is_some_and(|end| end <= horizon);
        match if is_hasty || has_ended { Purged::Gone } else { object.purged(horizon) } {
            Purged::Unchanged => {}
            Purged::Smaller(object) => {
                let object = object.encode();
                self.freed.bytes += row.size.plain.saturating_sub(object.len()) as u64;
                self.smaller.push(IngestRow { key, object, lsn: row.lsn });
            }
            Purged::Gone => {
                self.freed.keys += 1;
                self.freed.bytes += (key.as_bytes().len() + row.size.plain) as u64;
                self.gone.push(key);
            }
        }
        Ok(true)
    }
}
