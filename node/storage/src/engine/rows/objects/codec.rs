//! Compression with zstd, and what a file keeps in memory for it.
//!
//! Shape: each object is one frame. Each thread has its own contexts, and prepared dictionaries are
//! cached.
//! Memory: the caches are limited by number. Each keyspace that was written or dropped adds a
//! `Trend`.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use shoal_protocol::id::KeyspaceId;
use zstd::zstd_safe::{CCtx, CDict, DCtx, DDict, compress_bound};

use crate::effect::StoreFailure;
use crate::hint::is_hint_partition;
use crate::key::RowKey;

use super::ReadPairs;
use super::dictionaries::{Dictionary, DictionaryName};

/// The compression state of one file. Clones share it.
#[derive(Clone, Default)]
pub(in crate::engine::rows) struct Codec(Arc<CodecState>);

#[derive(Default)]
struct CodecState {
    decoders: Prepared<DDict<'static>, DECODERS_COUNT_MAX>,
    encoders: Prepared<CDict<'static>, ENCODERS_COUNT_MAX>,
    writing: Mutex<WriterState>,
    #[cfg(test)]
    decompressed_count: Mutex<usize>,
}

/// The part that only the writer uses.
#[derive(Default)]
pub(super) struct WriterState {
    pub(super) trends: BTreeMap<KeyspaceId, Trend>,
    /// The key of the dictionary that was checked last.
    pub(super) checked: Vec<u8>,
}

/// How well the recent objects of a keyspace have compressed. Objects too large for a dictionary do
/// not count.
#[derive(Clone, Copy, Default)]
pub(super) struct Trend {
    /// The dictionary for new rows, with its ratio when it was trained.
    pub(super) current: Option<(DictionaryName, u32)>,
    /// Bytes since training was last considered.
    pub(super) plain_bytes: usize,
    pub(super) packed_bytes: usize,
    /// Attempts in a row that gave no dictionary.
    pub(super) failures_count: u32,
    /// Objects in a row that were stored plain.
    misses_count: usize,
}

impl Codec {
    /// Returns the frame of an object; `None` if the object is better stored plain.
    pub(super) fn compress(
        &self,
        table: &impl ReadPairs,
        key: &RowKey,
        object: &[u8],
    ) -> Result<Option<Vec<u8>>, StoreFailure> {
        if object.len() < COMPRESSED_BYTES_MIN {
            return Ok(None);
        }
        // Hints are short-lived, and those of all keyspaces lie together.
        if object.len() > DICTIONARY_OBJECT_BYTES_MAX || is_hint_partition(key.partition()) {
            return Ok(frame(object, None));
        }

        let mut writing = self.writing();
        let trend = writing.trend(table, key.keyspace())?;

        // After many objects that did not shrink, such as encrypted ones, try only a sample.
        let is_tried = trend.misses_count < MISSES_COUNT_MAX
            || trend.misses_count.is_multiple_of(MISSES_COUNT_MAX)
            || object.len() > SKIPPED_BYTES_MAX;
        let encoder = match trend.current {
            Some((name, _)) if is_tried => self.0.encoders.get(table, name, encoder)?,
            Some(_) | None => None,
        };
        let frame = is_tried.then(|| frame(object, encoder.as_deref())).flatten();

        trend.misses_count = if frame.is_some() { 0 } else { trend.misses_count + 1 };
        trend.plain_bytes += object.len();
        trend.packed_bytes += frame.as_ref().map_or(object.len(), Vec::len);
        Ok(frame)
    }

    /// Returns the object of `plain_bytes` in a frame; `None` if the frame or its dictionary is
    /// damaged.
    pub(super) fn decompress(
        &self,
        table: &impl ReadPairs,
        key: &RowKey,
        frame: &[u8],
        plain_bytes: usize,
    ) -> Result<Option<Vec<u8>>, StoreFailure> {
        #[cfg(test)]
        {
            *locked(&self.0.decompressed_count) += 1;
        }

        let mut object = Vec::with_capacity(plain_bytes);
        let len = if let Some(name) = DictionaryName::in_frame(key.keyspace(), frame) {
            let Some(decoder) = self.0.decoders.get(table, name, DDict::try_create)? else {
                return Ok(None);
            };
            DECOMPRESSOR.with_borrow_mut(|context| {
                context.decompress_using_ddict(&mut object, frame, &decoder)
            })
        } else {
            DECOMPRESSOR.with_borrow_mut(|context| context.decompress(&mut object, frame))
        };
        Ok((len == Ok(plain_bytes)).then_some(object))
    }

    /// Returns the number of decompressions since the last call.
    #[cfg(test)]
    pub(in crate::engine::rows) fn take_decompressed_count(&self) -> usize {
        std::mem::take(&mut locked(&self.0.decompressed_count))
    }

    /// Drops all that is known of a keyspace, after a change of its stored dictionaries.
    pub(super) fn forget(&self, keyspace: KeyspaceId) {
        self.writing().trends.remove(&keyspace);
        locked(&self.0.decoders.0).retain(|(name, _)| name.keyspace != keyspace);
        locked(&self.0.encoders.0).retain(|(name, _)| name.keyspace != keyspace);
    }

    pub(super) fn writing(&self) -> MutexGuard<'_, WriterState> {
        locked(&self.0.writing)
    }
}

impl std::fmt::Debug for Codec {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Codec").finish_non_exhaustive()
    }
}

impl WriterState {
    fn trend(
        &mut self,
        table: &impl ReadPairs,
        keyspace: KeyspaceId,
    ) -> Result<&mut Trend, StoreFailure> {
        Ok(match self.trends.entry(keyspace) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(unknown) => {
                let current = Dictionary::all(table, keyspace)?
                    .pop()
                    .map(|newest| (newest.name, newest.ratio));
                unknown.insert(Trend { current, ..Trend::default() })
            }
        })
    }
}

/// A cache of prepared dictionaries, with the least recently used one first. A full cache replaces
/// a random one: flushes and scans pass through all keyspaces in each partition, so the oldest is
/// needed next.
struct Prepared<T, const COUNT_MAX: usize>(Mutex<Vec<(DictionaryName, Arc<T>)>>);

impl<T, const COUNT_MAX: usize> Default for Prepared<T, COUNT_MAX> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T, const COUNT_MAX: usize> Prepared<T, COUNT_MAX> {
    /// Returns a prepared dictionary; `None` if it is lost. No other thread waits while it is read.
    fn get(
        &self,
        table: &impl ReadPairs,
        name: DictionaryName,
        prepare: fn(&[u8]) -> Option<T>,
    ) -> Result<Option<Arc<T>>, StoreFailure> {
        let mut cache = locked(&self.0);
        if let Some(index) = cache.iter().rposition(|(cached, _)| *cached == name) {
            cache[index..].rotate_left(1);
            return Ok(cache.last().map(|(_, prepared)| Arc::clone(prepared)));
        }
        drop(cache);

        let prepared =
            name.read(table)?.and_then(|dictionary| prepare(&dictionary.bytes)).map(Arc::new);
        let mut cache = locked(&self.0);
        cache.extend(prepared.clone().map(|prepared| (name, prepared)));
        if cache.len() > COUNT_MAX {
            // The id is a hash, so this picks a pseudo-random entry without a generator.
            cache.remove(name.id as usize % COUNT_MAX);
        }
        Ok(prepared)
    }
}

pub(super) fn encoder(dictionary: &[u8]) -> Option<CDict<'static>> {
    CDict::try_create(dictionary, DICTIONARY_LEVEL)
}

/// Compresses an object; `None` unless that saves a sixteenth, which pays for decompressing it at
/// each read.
pub(super) fn frame(object: &[u8], encoder: Option<&CDict<'_>>) -> Option<Vec<u8>> {
    let mut frame = Vec::with_capacity(compress_bound(object.len()));
    let len = COMPRESSOR.with_borrow_mut(|context| match encoder {
        Some(encoder) => context.compress_using_cdict(&mut frame, object, encoder),
        None => context.compress(&mut frame, object, LEVEL),
    });
    (len.ok()? < object.len() - object.len() / 16).then_some(frame)
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

thread_local! {
    static COMPRESSOR: RefCell<CCtx<'static>> = RefCell::new(CCtx::create());
    static DECOMPRESSOR: RefCell<DCtx<'static>> = RefCell::new(DCtx::create());
}

/// zstd's fastest regular level, because each flush of a large object compresses all of it.
const LEVEL: i32 = 1;
/// zstd's default level, for which it trains dictionaries.
const DICTIONARY_LEVEL: i32 = 3;
/// A smaller object saves little more than the header of its frame.
pub(super) const COMPRESSED_BYTES_MIN: usize = 64;
/// Largest object that is compressed with a dictionary. Guess: a larger one repeats enough of
/// itself. A higher limit would let a few large objects fill the samples for training; with a lower
/// one, medium objects compress worse.
pub(super) const DICTIONARY_OBJECT_BYTES_MAX: usize = 16 << 10;
/// After this many objects that did not shrink, only one in this many is tried.
const MISSES_COUNT_MAX: usize = 32;
/// A larger object is always tried. Otherwise a small delta could make its row take many more
/// pages.
const SKIPPED_BYTES_MAX: usize = 4 << 10;
/// Dictionaries that a file keeps prepared for reading and for writing. Guess: a few megabytes of
/// each. More cost memory; with fewer, a node with many keyspaces must read and prepare them again
/// and again.
const DECODERS_COUNT_MAX: usize = 64;
const ENCODERS_COUNT_MAX: usize = 16;

#[cfg(test)]
mod tests {
    use redb::Database;
    use redb::backends::InMemoryBackend;

    use super::*;

    #[test]
    fn a_cycle_of_more_dictionaries_than_stay_in_memory_still_finds_many() {
        let database = Database::builder().create_with_backend(InMemoryBackend::new()).unwrap();
        let transaction = crate::engine::rows::Transaction::begin(&database).unwrap();
        let mut table = transaction.open_table(super::super::DICTIONARIES).unwrap();
        let cache = Prepared::<u8, 16>::default();
        let mut hits_count = 0;
        for number in (1..=18).cycle().take(180) {
            let name =
                DictionaryName { keyspace: KeyspaceId(number.into()), id: (7 * number).into() };
            Dictionary { name, generation: 0, ratio: 0, bytes: vec![number] }
                .put(&mut table)
                .unwrap();
            hits_count += locked(&cache.0).iter().filter(|(cached, _)| *cached == name).count();
            assert_eq!(
                cache.get(&table, name, |bytes| Some(bytes[0])).unwrap().as_deref(),
                Some(&number)
            );
        }
        assert_eq!(locked(&cache.0).len(), 16);
        assert!(hits_count > 90, "{hits_count}");
    }
}
