//! Finds the bytes of any span of keys from the totals in the Merkle tree, so that collections need
//! no counts of their own.
//!
//! Shape: the bytes before a position are those of the earlier siblings on its path from the root,
//! and those of the earlier rows in its range. Damage can make a result wrong until the scrub has
//! found it.
//! Units: uncompressed bytes of keys and objects. `work` counts the entries that were read.

use bytes::Bytes;
use shoal_protocol::id::{KeyspaceId, Partition};
use shoal_protocol::object::Digest;
use shoal_protocol::quota::{SEPARATORS, Subtree, SubtreeBytes};

use super::ranges::{Level, Totals, rows_within};
use super::snapshot::Snapshot;
use super::{FilesReader, row_counts};
use crate::effect::StoreFailure;
use crate::key::{push_escaped, successor};
use crate::maintenance::usage::{UsageSearch, UsageSum, UsageTask};
use crate::row::{Row, RowSize};
use crate::tree::KeySpan;

impl FilesReader {
    /// Makes one step of a task.
    pub(in crate::engine) fn measure(&self, task: &mut UsageTask) -> Result<(), StoreFailure> {
        let mut work = 0;
        while work < STEP_WORK {
            match task {
                UsageTask::Sum(UsageSum { sums, left, .. }) => {
                    let Some((partition, index)) = left.pop() else { break };
                    let (subtree, sum) = &mut sums[index];
                    let bytes = self.read(partition, |file| {
                        file.subtree_bytes(partition, subtree, &mut work)
                    })?;
                    *sum = sum.plus(bytes);
                }
                UsageTask::Search(search) => {
                    let Some(&(partition, ..)) = search.left.last() else { break };
                    self.read(partition, |file| file.search_next(search, &mut work))?;
                }
            }
        }
        Ok(())
    }
}

impl Snapshot {
    pub(super) fn subtree_bytes(
        &self,
        partition: Partition,
        subtree: &Subtree,
        work: &mut usize,
    ) -> Result<SubtreeBytes, StoreFailure> {
        let Subtree { keyspace, collection } = subtree;
        let mut has_rows = false;
        *work += 1;
        let key = row_counts::row_counts_key(partition, *keyspace);
        row_counts::read(&self.row_counts, &key, |_, _, _| has_rows = true)?;
        if !has_rows {
            return Ok(SubtreeBytes::default());
        }
        if collection.is_empty() {
            return self.span_bytes(partition, &span_of(&keyspace.0.to_be_bytes()), work);
        }

        let own = collection_prefix(*keyspace, collection);
        let name = &own[..own.len() - 2];
        // Most partitions have nothing of a subtree.
        if self.row_bytes(partition, &span_of(name), 0, work)?.is_some() {
            return Ok(SubtreeBytes::default());
        }
        let mut bytes = self.span_bytes(partition, &span_of(&own), work)?;
        for separator in SEPARATORS {
            bytes = bytes.plus(self.span_bytes(
                partition,
                &span_of(&[name, &[separator]].concat()),
                work,
            )?);
        }
        Ok(bytes)
    }

    /// Measures the next collection of a search.
    pub(super) fn search_next(
        &self,
        search: &mut UsageSearch,
        work: &mut usize,
    ) -> Result<(), StoreFailure> {
        let Some(&(partition, keyspace, bytes_min)) = search.left.last() else { return Ok(()) };
        let whole = span_of(&keyspace.0.to_be_bytes());
        let mut next = None;
        let rest = KeySpan { from: whole.from.max(std::mem::take(&mut search.from)), to: whole.to };
        *work += SEEK_WORK;
        rows_within(&self.rows, partition, &rest, |key, _| {
            next = Some(key.place().collection);
            Ok(false)
        })?;
        let Some(collection) = next else {
            search.left.pop();
            return Ok(());
        };

        let span = span_of(&collection_prefix(keyspace, &collection));
        if self.span_bytes(partition, &span, work)?.live >= bytes_min {
            search.found.push(Subtree { keyspace, collection });
        }
        search.from = span.to.unwrap_or_default();
        Ok(())
    }

    fn span_bytes(
        &self,
        partition: Partition,
        span: &KeySpan,
        work: &mut usize,
    ) -> Result<SubtreeBytes, StoreFailure> {
        if let Some(bytes) = self.row_bytes(partition, span, FEW_ROWS, work)? {
            return Ok(bytes);
        }
        let before = self.bytes_before(partition, Some(span.from.clone()), work)?;
        let SubtreeBytes { live, deleted } = self.bytes_before(partition, span.to.clone(), work)?;
        Ok(SubtreeBytes {
            live: live.saturating_sub(before.live),
            deleted: deleted.saturating_sub(before.deleted),
        })
    }

    fn bytes_before(
        &self,
        partition: Partition,
        to: Option<Bytes>,
        work: &mut usize,
    ) -> Result<SubtreeBytes, StoreFailure> {
        let mut rest = KeySpan { from: Bytes::new(), to };
        let mut bytes = SubtreeBytes::default();
        for number in (1..self.root(partition)?.level).rev() {
            let (mut ranges, _) = Level { partition, number }.within(&self.ranges, &rest)?;
            *work += SEEK_WORK + ranges.len();
            let Some((from, _)) = ranges.pop() else { break };
            rest.from = from;
            bytes = ranges.iter().fold(bytes, |sum, (_, range)| sum.plus(bytes_of(range.totals)));
        }
        // Only a damaged range has so many rows.
        Ok(bytes.plus(self.row_bytes(partition, &rest, STEP_WORK, work)?.unwrap_or_default()))
    }

    /// Adds up the sizes in the headers of a span's rows; `None` if there are more than `rows_max`.
    fn row_bytes(
        &self,
        partition: Partition,
        span: &KeySpan,
        rows_max: usize,
        work: &mut usize,
    ) -> Result<Option<SubtreeBytes>, StoreFailure> {
        let mut count = 0;
        let mut bytes = SubtreeBytes::default();
        rows_within(&self.rows, partition, span, |key, value| {
            count += 1;
            let size = RowSize::of(Row::decode(key.as_bytes(), value).as_ref(), value);
            bytes = bytes.plus(bytes_of(Totals::of_row(&key, Digest(0), size, false)));
            Ok(count <= rows_max)
        })?;
        *work += SEEK_WORK + count;
        Ok((count <= rows_max).then_some(bytes))
    }
}

const fn bytes_of(totals: Totals) -> SubtreeBytes {
    SubtreeBytes {
        live: totals.bytes.saturating_sub(totals.deleted_bytes),
        deleted: totals.deleted_bytes,
    }
}

/// Returns the prefix of the positions in a collection. Its last two bytes close the name.
fn collection_prefix(keyspace: KeyspaceId, collection: &[u8]) -> Vec<u8> {
    let mut prefix = keyspace.0.to_be_bytes().to_vec();
    push_escaped(&mut prefix, collection);
    prefix
}

fn span_of(prefix: &[u8]) -> KeySpan {
    KeySpan {
        from: Bytes::copy_from_slice(prefix),
        to: successor(prefix.to_vec()).map(Bytes::from),
    }
}

/// The work of a search in a table: about the entries of the page that it reads.
const SEEK_WORK: usize = 16;
/// The work of one step: a few milliseconds if the pages are cached.
const STEP_WORK: usize = 512 * SEEK_WORK;
/// Up to this many rows cost less than the tree.
const FEW_ROWS: usize = 4 * SEEK_WORK;
