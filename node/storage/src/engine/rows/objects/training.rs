//! Training: when a keyspace gets a dictionary, and from which samples.
//!
//! Shape: a keyspace is due if it has no dictionary, or if the ratio of its new rows has worsened
//! by a quarter. The samples are the rows just written, and then others of the keyspace. One half
//! trains the dictionary, and the other half shows whether it is better. After each failed attempt,
//! the next one waits for twice as many written bytes.
//! Units: plain bytes. Source: docs/design/storage.md#compression.
//! Invariant: samples are read from the file, so a keyspace that waits for a dictionary holds none
//! in memory.

use std::collections::BTreeMap;

use redb::ReadableTable;
use shoal_protocol::id::KeyspaceId;
use xxhash_rust::xxh3::xxh3_64;

use crate::effect::{DiskSpace, StoreFailure};
use crate::engine::failed;
use crate::engine::rows::snapshot::Snapshot;
use crate::engine::rows::sorted::KeyValue;
use crate::engine::rows::{RowRules, RowsWriter, with_range};
use crate::hint::is_hint_partition;
use crate::key::{Extent, RowKey};
use crate::row::Row;

use super::DICTIONARIES;
use super::codec::{COMPRESSED_BYTES_MIN, DICTIONARY_OBJECT_BYTES_MAX, Trend, encoder, frame};
use super::dictionaries::{Dictionary, DictionaryName};

/// Returns the bytes of samples that a keyspace needs. They take no more memory than the file's
/// page cache.
pub(in crate::engine::rows) fn training_bytes(cache_bytes: usize) -> usize {
    cache_bytes.clamp(TRAINING_BYTES_MIN, TRAINING_BYTES_MAX)
}

impl RowsWriter {
    /// Tries to train a dictionary for one keyspace that is due. `written` are the latest committed
    /// rows.
    pub(in crate::engine::rows) fn train(
        &self,
        written: &[impl KeyValue],
        rules: RowRules<'_>,
    ) -> Result<(), StoreFailure> {
        if rules.free_space >= DiskSpace::Scarce {
            return Ok(());
        }
        let due = self.codec.writing().trends.iter_mut().find_map(|(keyspace, trend)| {
            (trend.take_due(self.training_bytes) && !rules.no_dictionary.contains(keyspace))
                .then_some(*keyspace)
        });
        let Some(keyspace) = due else { return Ok(()) };

        let snapshot = self.reader().snapshot();
        let older = Dictionary::all(&snapshot.objects.dictionaries, keyspace)?;
        let mut samples = Samples::new(self.training_bytes);
        if older.len() < DICTIONARIES_COUNT_MAX
            && samples.collect(&snapshot, keyspace, written)?
            && let Some(new) = samples.train(keyspace, older.last())
            && older.iter().all(|old| old.name != new.name)
        {
            self.commit(|transaction| {
                new.put(&mut transaction.open_table(DICTIONARIES).map_err(failed)?)
            })?;
            self.codec.forget(keyspace);
            tracing::debug!(
                keyspace = keyspace.0,
                ratio = new.ratio,
                "trained a compression dictionary"
            );
        }
        Ok(())
    }
}

impl Trend {
    /// Returns whether to train now. That counts as a failure, because a new dictionary begins a
    /// new trend.
    fn take_due(&mut self, training_bytes: usize) -> bool {
        let period_bytes = match self.failures_count {
            // The file may have had enough samples before it was opened.
            0 if self.current.is_none() => training_bytes / 16,
            count => training_bytes << count.saturating_sub(1).min(BACKOFFS_COUNT_MAX),
        };
        if self.plain_bytes < period_bytes {
            return false;
        }
        let now =
            ratio(std::mem::take(&mut self.packed_bytes), std::mem::take(&mut self.plain_bytes));
        let is_due = self.current.is_none_or(|(_, trained)| now > trained + trained / 4);
        self.failures_count = if is_due { self.failures_count + 1 } else { 0 };
        is_due
    }
}

/// Objects of one keyspace, by the hash of their key.
struct Samples {
    objects: BTreeMap<u64, Vec<u8>>,
    bytes: usize,
    wanted_bytes: usize,
    /// Bytes of all keys and values that were looked at.
    examined_bytes: usize,
}

impl Samples {
    const fn new(wanted_bytes: usize) -> Self {
        Self { objects: BTreeMap::new(), bytes: 0, wanted_bytes, examined_bytes: 0 }
    }

    /// Reads samples, and returns whether there are enough.
    fn collect(
        &mut self,
        from: &Snapshot,
        keyspace: KeyspaceId,
        written: &[impl KeyValue],
    ) -> Result<bool, StoreFailure> {
        let written = written.iter().rev().filter_map(|row| RowKey::decode(row.key()));
        for key in
            written.filter(|key| key.keyspace() == keyspace && !is_hint_partition(key.partition()))
        {
            let Some(value) = from.rows.get(key.as_bytes()).map_err(failed)? else { continue };
            if !self.add(from, key.as_bytes(), value.value())? {
                return Ok(self.bytes >= self.wanted_bytes);
            }
        }

        for partition in
            from.partitions()?.into_iter().filter(|partition| !is_hint_partition(*partition))
        {
            let prefix = Extent { partition, keyspace: Some(keyspace) }.prefix();
            for pair in with_range(&prefix, |range| from.rows.range(range)).map_err(failed)? {
                let (key, value) = pair.map_err(failed)?;
                if !self.add(from, key.value(), value.value())? {
                    return Ok(self.bytes >= self.wanted_bytes);
                }
            }
        }
        Ok(false)
    }

    /// Adds a row if a dictionary would serve it. Returns whether to go on.
    fn add(&mut self, from: &Snapshot, key: &[u8], value: &[u8]) -> Result<bool, StoreFailure> {
        let hash = xxh3_64(key);
        self.examined_bytes += key.len() + value.len();
        if !self.objects.contains_key(&hash)
            && let Some((key, row)) = RowKey::decode(key).zip(Row::decode(key, value))
            && (COMPRESSED_BYTES_MIN..=DICTIONARY_OBJECT_BYTES_MAX).contains(&row.size.plain)
            && let Some(object) = from.objects.object(&key, &row)?
        {
            self.bytes += object.len();
            self.objects.insert(hash, object.into_owned());
        }
        Ok(self.bytes < self.wanted_bytes
            && self.examined_bytes < EXAMINED_FACTOR * self.wanted_bytes)
    }

    /// Trains a dictionary; `None` unless it saves a tenth, compared with the `current` one or with
    /// none.
    fn train(self, keyspace: KeyspaceId, current: Option<&Dictionary>) -> Option<Dictionary> {
        let samples: Vec<_> = self.objects.into_values().collect();
        let (training, held_out) = samples.split_at(samples.len() / 2);
        let joined = training.concat();
        let sizes: Vec<_> = training.iter().map(Vec::len).collect();
        // This shows much sooner than training that the samples have nothing in common.
        frame(&joined, None)?;

        let bytes_max =
            (self.wanted_bytes / SAMPLES_FACTOR).max(DICTIONARY_BYTES_MIN) - OVERHEAD_BYTES;
        let mut bytes = zstd::dict::from_continuous(&joined, &sizes, bytes_max).ok()?;
        // zstd's own id does not cover the entropy tables. The id 0 means no dictionary.
        let id = u32::try_from(xxh3_64(&bytes) >> 32).ok()?.max(1);
        bytes.get_mut(4..8)?.copy_from_slice(&id.to_le_bytes());

        let ratio_with = |dictionary: Option<&[u8]>| {
            let encoder = dictionary.and_then(encoder);
            let packed = |object: &Vec<u8>| {
                frame(object, encoder.as_ref()).map_or(object.len(), |frame| frame.len())
            };
            ratio(held_out.iter().map(packed).sum(), held_out.iter().map(Vec::len).sum())
        };
        let before = ratio_with(current.map(|current| &current.bytes[..]));
        let after = ratio_with(Some(&bytes[..]));
        let name = DictionaryName { keyspace, id };
        let generation = current.map_or(0, |current| current.generation + 1);
        (after < before - before / 10).then_some(Dictionary {
            name,
            generation,
            ratio: after,
            bytes,
        })
    }
}

/// Returns the packed bytes for 1,000 plain bytes.
fn ratio(packed_bytes: usize, plain_bytes: usize) -> u32 {
    u32::try_from(packed_bytes * 1_000 / plain_bytes.max(1)).unwrap_or(u32::MAX)
}

const TRAINING_BYTES_MIN: usize = 16 << 10;
const TRAINING_BYTES_MAX: usize = 4 << 20;
/// Bytes of samples for each byte of a dictionary, which gives 32 KiB. zstd advises about 100.
const SAMPLES_FACTOR: usize = 128;
const DICTIONARY_BYTES_MIN: usize = 1 << 10;
/// Room for the key and the headers, so that a dictionary does not double its leaf.
const OVERHEAD_BYTES: usize = 64;
/// The search for samples ends after rows of this many times their size.
const EXAMINED_FACTOR: usize = 4;
/// Most doublings of the pause between two attempts, which gives 1 GiB.
const BACKOFFS_COUNT_MAX: u32 = 8;
/// Most dictionaries of a keyspace in one file. A compaction drops the unused ones.
const DICTIONARIES_COUNT_MAX: usize = 16;
