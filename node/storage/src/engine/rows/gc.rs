//! Tombstone garbage collection: one chunk of the pass that purges ended actors.
//!
//! Source: docs/design/tombstone-gc.md#the-pass.
//! Invariants: a row that is not completely readable stays as it is. The change feed is cut off at each removed row, so a
//! reader that has not seen the removal notices a gap.

use std::ops::Bound;

use shoal_protocol::healing::Amount;
use shoal_protocol::id::Lsn;
use shoal_protocol::object::{Object, Purged};

use crate::effect::StoreFailure;
use crate::engine::failed;
use crate::key::{RowKey, encode_partition, successor};
use crate::maintenance::gc::{Pass, Passed};
use crate::maintenance::sweeping::Swept;
use crate::rules::Rule;

use super::dropping::remove_ended;
use super::flush::put_counts;
use super::objects::WholeRow;
use super::{DROPS, RowsWriter, feed, partition_counts, put_state};

/// The findings in one chunk of rows.
#[derive(Default)]
struct Findings {
    /// The rows to remove, each with its lsn.
    gone: Vec<(RowKey, Lsn)>,
    freed: Amount,
    examined: Amount,
}

impl RowsWriter {
    /// Continues a pass: removes the rows of which nothing is left, and adds those that become smaller to `swept`.
    pub(super) fn purge(&mut self, pass: &Pass, swept: &mut Swept) -> Result<(), StoreFailure> {
        let mut found = Findings::default();
        let next = self.examine(pass, &mut found, swept)?;
        swept.passed = Some(Passed { pass: pass.clone(), next, freed: found.freed });
        if found.gone.is_empty() {
            return Ok(());
        }

        let drops = self.reader().at().drops + 1;
        swept.written.chunks += 1;
        self.change_rows(|transaction, tables| {
            for rows in found.gone.chunk_by(|a, b| a.0.partition() == b.0.partition()) {
                let (keys, lsns): (Vec<RowKey>, Vec<Lsn>) = rows.iter().cloned().unzip();
                let partition = keys[0].partition();
                remove_ended(tables, &keys, &mut swept.written)?;
                let mut counts = partition_counts::load(tables, partition)?;
                feed::cut(&mut tables.feed, &mut counts, partition, lsns.into_iter().max().unwrap_or_default())?;
                swept.written.feed_bytes += put_counts(&mut tables.counts, partition, counts)?;
                swept.purged.insert(partition);
                swept.ended.extend(keys);
            }
            put_state(transaction, DROPS, drops)
        })
    }

    /// Reads one chunk of rows. Returns the key at which the next one begins.
    fn examine(&self, pass: &Pass, found: &mut Findings, swept: &mut Swept) -> Result<Option<Vec<u8>>, StoreFailure> {
        let snapshot = self.reader().snapshot();
        for partition in pass.partitions.iter() {
            let start = encode_partition(*partition).to_vec();
            let Some(end) = successor(start.clone()).filter(|end| *end > pass.from) else { continue };
            let range = (Bound::Included(&start.max(pass.from.clone())[..]), Bound::Excluded(&end[..]));
            for row in snapshot.rows.range::<&[u8]>(range).map_err(failed)? {
                let (key, value) = row.map_err(failed)?;
                let Amount { keys, bytes } = found.examined;
                if keys >= self.bounds.rows_max as u64 || bytes >= self.bounds.bytes_max as u64 {
                    return Ok(Some(key.value().to_vec()));
                }
                found.examined.keys += 1;
                if let Some(key) = RowKey::decode(key.value())
                    && let Some(row) = snapshot.objects.read(&key, value.value())?
                {
                    found.examine(pass, key, row, swept);
                }
            }
        }
        Ok(None)
    }
}

impl Findings {
    fn examine(&mut self, pass: &Pass, key: RowKey, read: WholeRow<'_>, swept: &mut Swept) {
        let (row, bytes) = read;
        self.examined.bytes += bytes.len() as u64;
        // The rows of an expiring keyspace end by a rule of their own.
        if row.partial || row.ends_at.is_some() {
            return;
        }
        let Ok(object) = Object::decode(&bytes) else { return };

        let is_hasty = Rule::RemoversEnd.is_broken() && object.is_vacant();
        match if is_hasty { Purged::Gone } else { object.purged(pass.horizon) } {
            Purged::Unchanged => {}
            Purged::Smaller(object) => {
                let bytes = object.encode();
                self.freed.bytes += row.size.plain.saturating_sub(bytes.len()) as u64;
                swept.expired.push((key, bytes));
            }
            Purged::Gone => {
                self.freed.keys += 1;
                self.freed.bytes += (key.as_bytes().len() + row.size.plain) as u64;
                self.gone.push((key, row.lsn));
            }
        }
    }
}
