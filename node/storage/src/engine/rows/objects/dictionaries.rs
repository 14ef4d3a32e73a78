//! The stored dictionaries of a file.
//!
//! Shape: copy (1), keyspace id (8), id (4) -> sealed: generation (4), ratio (4), zstd dictionary.
//! The id is a hash of the dictionary, and each frame names it. So a lost dictionary is never
//! mistaken for a later one.
//! Invariants: a dictionary is committed before its first row, and never changed. It is stored
//! twice, because its loss damages all its rows. It leaves a file only after the last row of a
//! dropped keyspace, or when it is lost.

use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Unbounded};

use redb::ReadableTable;
use shoal_protocol::id::KeyspaceId;
use zstd::zstd_safe::get_dict_id_from_frame;

use crate::effect::StoreFailure;
use crate::engine::failed;
use crate::engine::rows::transaction::Bytes;
use crate::engine::rows::{RowsWriter, with_range};
use crate::maintenance::dropped_keyspaces::DroppedKeyspaces;
use crate::row::{SealedKind, seal, unseal};

use super::{DICTIONARIES, ReadPairs};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct DictionaryName {
    pub(super) keyspace: KeyspaceId,
    pub(super) id: u32,
}

pub(super) struct Dictionary {
    pub(super) name: DictionaryName,
    /// New rows use the dictionary of their keyspace with the highest generation.
    pub(super) generation: u32,
    /// Compressed bytes for 1,000 plain bytes, when it was trained.
    pub(super) ratio: u32,
    pub(super) bytes: Vec<u8>,
}

impl DictionaryName {
    /// Returns the dictionary that a zstd frame needs, if any.
    pub(super) fn in_frame(keyspace: KeyspaceId, frame: &[u8]) -> Option<Self> {
        get_dict_id_from_frame(frame).map(|id| Self { keyspace, id: id.get() })
    }

    pub(super) fn keys(self) -> [Vec<u8>; 2] {
        COPIES.map(|copy| self.key(copy))
    }

    /// Reads the dictionary; `None` if no copy is sound.
    pub(super) fn read(self, table: &impl ReadPairs) -> Result<Option<Dictionary>, StoreFailure> {
        COPIES.into_iter().find_map(|copy| self.read_copy(table, copy).transpose()).transpose()
    }

    fn read_copy(
        self,
        table: &impl ReadPairs,
        copy: u8,
    ) -> Result<Option<Dictionary>, StoreFailure> {
        let key = self.key(copy);
        Ok(table
            .get(key.as_slice())
            .map_err(failed)?
            .and_then(|sealed| Dictionary::decode(&key, sealed.value())))
    }

    fn key(self, copy: u8) -> Vec<u8> {
        [&prefix(copy, self.keyspace)[..], &self.id.to_be_bytes()].concat()
    }

    fn decode(key: &[u8]) -> Option<Self> {
        let (keyspace, id) = key.get(1..)?.split_first_chunk()?;
        Some(Self {
            keyspace: KeyspaceId(u64::from_be_bytes(*keyspace)),
            id: u32::from_be_bytes(id.try_into().ok()?),
        })
    }
}

impl Dictionary {
    /// Reads the sound dictionaries of a keyspace, the newest last.
    pub(super) fn all(
        table: &impl ReadPairs,
        keyspace: KeyspaceId,
    ) -> Result<Vec<Self>, StoreFailure> {
        let mut all = Vec::new();
        for copy in COPIES {
            for pair in
                with_range(&prefix(copy, keyspace), |range| table.range(range)).map_err(failed)?
            {
                let (key, sealed) = pair.map_err(failed)?;
                all.extend(Self::decode(key.value(), sealed.value()));
            }
        }
        all.sort_by_key(|dictionary| (dictionary.generation, dictionary.name));
        all.dedup_by_key(|dictionary| dictionary.name);
        Ok(all)
    }

    /// Stores both copies.
    pub(super) fn put(&self, table: &mut Bytes<'_>) -> Result<(), StoreFailure> {
        let head = [self.generation, self.ratio].map(u32::to_be_bytes);
        for key in self.name.keys() {
            let sealed = seal(SealedKind::Dictionary, &key, &[head.as_flattened(), &self.bytes]);
            table.insert(key.as_slice(), sealed.as_slice()).map_err(failed)?;
        }
        Ok(())
    }

    fn decode(key: &[u8], sealed: &[u8]) -> Option<Self> {
        let (generation, rest) =
            unseal(SealedKind::Dictionary, key, sealed)?.split_first_chunk()?;
        let (ratio, bytes) = rest.split_first_chunk()?;
        let generation = u32::from_be_bytes(*generation);
        let ratio = u32::from_be_bytes(*ratio);
        Some(Self { name: DictionaryName::decode(key)?, generation, ratio, bytes: bytes.to_vec() })
    }
}

impl RowsWriter {
    /// Removes the dictionaries of keyspaces that were dropped, and have no rows any more.
    pub(in crate::engine::rows) fn drop_dictionaries(
        &self,
        dropped: &DroppedKeyspaces,
    ) -> Result<(), StoreFailure> {
        let mut found = BTreeSet::new();
        let snapshot = self.reader().snapshot();
        for (first, last) in dropped.ranges() {
            for copy in COPIES {
                let start = prefix(copy, first);
                let mut end = prefix(copy, last);
                end.extend(u32::MAX.to_be_bytes());
                for pair in
                    snapshot.objects.dictionaries.range(&start[..]..=&end[..]).map_err(failed)?
                {
                    let name = DictionaryName::decode(pair.map_err(failed)?.0.value());
                    found.extend(name.map(|name| name.keyspace).filter(|id| dropped.contains(id)));
                }
            }
        }
        drop(snapshot);

        for keyspace in found {
            self.commit(|transaction| {
                let mut table = transaction.open_table(DICTIONARIES).map_err(failed)?;
                COPIES.into_iter().try_for_each(|copy| {
                    with_range(&prefix(copy, keyspace), |range| {
                        table.retain_in(range, |_, _| false)
                    })
                    .map_err(failed)
                })
            })?;
            self.codec.forget(keyspace);
        }
        Ok(())
    }

    /// Checks one dictionary after the other, and restores a damaged copy. Reads use only the first
    /// sound copy, so nothing else would notice the damage before both are lost.
    pub(in crate::engine::rows) fn check_next_dictionary(&self) -> Result<(), StoreFailure> {
        let snapshot = self.reader().snapshot();
        let table = &snapshot.objects.dictionaries;
        let last = std::mem::take(&mut self.codec.writing().checked);
        let Some(pair) = table.range((Excluded(&last[..]), Unbounded)).map_err(failed)?.next()
        else {
            return Ok(());
        };
        let key = pair.map_err(failed)?.0.value().to_vec();
        self.codec.writing().checked.clone_from(&key);

        let Some(name) = DictionaryName::decode(&key) else { return Ok(()) };
        let first = name.read_copy(table, 0)?;
        let second = name.read_copy(table, 1)?;
        if first.is_some() && second.is_some() {
            return Ok(());
        }
        let sound = first.or(second);
        tracing::warn!(
            keyspace = name.keyspace.0,
            restored = sound.is_some(),
            "a compression dictionary is damaged (docs/runbooks/damaged-disk.md)"
        );
        self.commit(|transaction| {
            let mut table = transaction.open_table(DICTIONARIES).map_err(failed)?;
            table.remove(key.as_slice()).map_err(failed)?;
            sound.map_or(Ok(()), |dictionary| dictionary.put(&mut table))
        })?;
        // The caches would hide a loss from the scrub, and let new rows depend on the lost
        // dictionary.
        self.codec.forget(name.keyspace);
        Ok(())
    }
}

fn prefix(copy: u8, keyspace: KeyspaceId) -> Vec<u8> {
    [&[copy][..], &keyspace.0.to_be_bytes()].concat()
}

const COPIES: [u8; 2] = [0, 1];
