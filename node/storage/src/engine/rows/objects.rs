//! The objects of rows: how canonical bytes are stored, and read again.
//!
//! Shape: an object is compressed (`codec`), with a dictionary of its keyspace if there is one
//! (`dictionaries`, `training`). What then does not fit into a page goes into `pieces`. Code
//! outside this module sees only the header of a row and canonical bytes.
//! Source: docs/design/storage.md#compression.
//! Invariants: digests cover canonical bytes, so replicas need not agree on compression. A row
//! whose piece or dictionary is damaged, or whose digest is not that of its object, is unreadable,
//! like one with a wrong checksum.

mod codec;
mod dictionaries;
mod pieces;
mod training;

use std::borrow::Cow;

use redb::{ReadTransaction, ReadableTable, ReadableTableMetadata, TableDefinition};
use shoal_protocol::id::Lsn;
use shoal_protocol::object::{Digest, DigestKey};
use shoal_protocol::time::WallTime;
use xxhash_rust::xxh3::xxh3_64;

use crate::effect::StoreFailure;
use crate::engine::failed;
use crate::engine::inspect::Inspection;
use crate::key::RowKey;
use crate::row::{HEAD_BYTES_MAX, LONG_HEAD_BYTES, Packed, Row, RowSize};

use super::snapshot::{ReadBytes, Snapshot};
use super::transaction::{Bytes, Transaction};
use super::{Pairs, RowsWriter, STATE, put_state, row_counts, state_number};
pub(super) use codec::Codec;
use dictionaries::DictionaryName;
pub(super) use training::training_bytes;

/// A table of bytes, in a snapshot or in a write transaction.
pub(super) trait ReadPairs: ReadableTable<&'static [u8], &'static [u8]> {}

impl<T: ReadableTable<&'static [u8], &'static [u8]>> ReadPairs for T {}

/// The tables that turn the rows of one file into objects.
pub(super) struct Objects<T> {
    pub(super) pieces: T,
    pub(super) dictionaries: T,
    codec: Codec,
    /// Key of the rows' digests; zeros until the file gets its first row.
    pub(super) digest_key: DigestKey,
}

/// A row to be stored. See `Row` for its fields.
pub(super) struct NewRow<'a> {
    pub(super) lsn: Lsn,
    pub(super) digest: Digest,
    /// Canonical bytes.
    pub(super) object: &'a [u8],
    pub(super) partial: bool,
    pub(super) is_deleted: bool,
    pub(super) is_lasting: bool,
    pub(super) removed: u32,
    pub(super) ends_at: Option<WallTime>,
}

/// A row with the canonical bytes of its object.
pub(super) type WholeRow<'a> = (Row<'a>, Cow<'a, [u8]>);

impl<T: ReadPairs> Objects<T> {
    /// Decodes a stored value and returns its object; `None` if either is damaged.
    pub(super) fn read<'a>(
        &self,
        key: &RowKey,
        value: &'a [u8],
    ) -> Result<Option<WholeRow<'a>>, StoreFailure> {
        let Some(row) = Row::decode(key.as_bytes(), value) else { return Ok(None) };
        Ok(self.object(key, &row)?.map(|object| (row, object)))
    }

    /// Returns the canonical bytes of a row's object; `None` if they cannot be unpacked, or do not
    /// have the stored digest. The checksum cannot notice bytes that were wrong before the row was
    /// sealed, and replicas that compare such a digest would never see that their objects differ.
    pub(super) fn object<'a>(
        &self,
        key: &RowKey,
        row: &Row<'a>,
    ) -> Result<Option<Cow<'a, [u8]>>, StoreFailure> {
        let object = self.unpack(key, row)?;
        Ok(object.filter(|object| {
            Digest::of_encoded(&self.digest_key, &key.place(), object) == row.digest
        }))
    }

    /// Returns the canonical bytes without computing their digest; `None` if a piece or the
    /// dictionary is damaged.
    pub(super) fn unpack<'a>(
        &self,
        key: &RowKey,
        row: &Row<'a>,
    ) -> Result<Option<Cow<'a, [u8]>>, StoreFailure> {
        let Some(packed) = pieces::join(&self.pieces, key.as_bytes(), &row.packed)? else {
            return Ok(None);
        };
        if !row.packed.is_compressed {
            return Ok(Some(packed));
        }
        Ok(self.codec.decompress(&self.dictionaries, key, &packed, row.size.plain)?.map(Cow::Owned))
    }

    /// Brings the pieces of a row into the page cache.
    pub(super) fn fetch(&self, key: &[u8], row: &Row<'_>) -> Result<(), StoreFailure> {
        if row.packed.pieces_bytes == 0 {
            Ok(())
        } else {
            pieces::fetch(&self.pieces, key, row.packed.pieces_bytes)
        }
    }

    /// Returns the keys of the entries in the table `dictionaries` that a stored value needs.
    pub(super) fn dictionary_keys(
        &self,
        key: &[u8],
        value: &[u8],
    ) -> Result<Vec<Vec<u8>>, StoreFailure> {
        let row = Row::decode(key, value).filter(|row| {
            row.packed.is_compressed && row.size.plain <= codec::DICTIONARY_OBJECT_BYTES_MAX
        });
        let frame = row.map_or(Ok(None), |row| pieces::join(&self.pieces, key, &row.packed))?;
        let name = frame
            .and_then(|frame| DictionaryName::in_frame(RowKey::decode(key)?.keyspace(), &frame));
        Ok(name.into_iter().flat_map(DictionaryName::keys).collect())
    }
}

impl Objects<ReadBytes> {
    pub(super) fn for_reading(
        transaction: &ReadTransaction,
        codec: &Codec,
    ) -> Result<Self, StoreFailure> {
        Ok(Self {
            pieces: transaction.open_table(ROW_PIECES).map_err(failed)?,
            dictionaries: transaction.open_table(DICTIONARIES).map_err(failed)?,
            codec: codec.clone(),
            digest_key: read_digest_key(&transaction.open_table(STATE).map_err(failed)?)?,
        })
    }
}

impl<'txn> Objects<Bytes<'txn>> {
    pub(super) fn for_writing(
        transaction: &'txn Transaction,
        codec: &Codec,
    ) -> Result<Self, StoreFailure> {
        Ok(Self {
            pieces: transaction.open_table(ROW_PIECES).map_err(failed)?,
            dictionaries: transaction.open_table(DICTIONARIES).map_err(failed)?,
            codec: codec.clone(),
            digest_key: read_digest_key(&transaction.raw.open_table(STATE).map_err(failed)?)?,
        })
    }

    /// Stores the pieces of a row that replaces the value `old`. Returns the value for the table
    /// `rows`.
    pub(super) fn put(
        &mut self,
        key: &RowKey,
        new: &NewRow<'_>,
        old: Option<&[u8]>,
    ) -> Result<(Vec<u8>, RowSize), StoreFailure> {
        let NewRow { lsn, digest, object, partial, is_deleted, is_lasting, removed, ends_at } =
            *new;
        let compressed = self.codec.compress(&self.dictionaries, key, object)?;
        let key = key.as_bytes();
        let bytes = compressed.as_deref().unwrap_or(object);
        old.map_or(Ok(()), |old| self.remove(key, old))?;

        // A row never exceeds a page. It is *long* if its plain object would. It then moves
        // what is still too large after compression into pieces.
        let head_bytes = HEAD_BYTES_MAX + usize::from(removed > 0) * size_of::<u32>();
        let fits = |len: usize| key.len() + head_bytes + len <= pieces::LEAF_BYTES;
        let is_long = !fits(object.len());
        let has_pieces = is_long && !fits(LONG_HEAD_BYTES + bytes.len());
        let pieces_bytes = if has_pieces { pieces::put(&mut self.pieces, key, bytes)? } else { 0 };
        let (pieces, tail) = bytes.split_at(pieces_bytes);

        let packed = Packed {
            is_compressed: compressed.is_some(),
            is_long,
            pieces_bytes,
            pieces_sum: xxh3_64(pieces),
            tail,
        };
        let size = RowSize { stored: 0, plain: object.len(), is_deleted, removed };
        let value = Row { lsn, partial, ends_at, size, digest, is_lasting, packed }.encode(key);
        let stored = value.len() + pieces_bytes;
        Ok((value, RowSize { stored, ..size }))
    }

    /// Removes the pieces of a value that has left the table `rows`, even if that value is damaged.
    pub(super) fn remove(&mut self, key: &[u8], value: &[u8]) -> Result<(), StoreFailure> {
        let has_none = Row::decode(key, value).is_some_and(|row| row.packed.pieces_bytes == 0);
        if has_none { Ok(()) } else { pieces::remove(&mut self.pieces, key) }
    }

    /// Copies the pieces and the dictionary of a value from another file. An unreadable row stays
    /// unreadable.
    pub(super) fn copy(
        &mut self,
        from: &Objects<ReadBytes>,
        key: &[u8],
        value: &[u8],
    ) -> Result<(), StoreFailure> {
        let Some(Row { packed, .. }) = Row::decode(key, value) else { return Ok(()) };
        let Some(bytes) = pieces::join(&from.pieces, key, &packed)? else { return Ok(()) };
        if packed.pieces_bytes > 0 {
            pieces::put(&mut self.pieces, key, &bytes)?;
        }

        for key in from.dictionary_keys(key, value)? {
            if self.dictionaries.get(key.as_slice()).map_err(failed)?.is_none()
                && let Some(sealed) = from.dictionaries.get(key.as_slice()).map_err(failed)?
            {
                self.dictionaries.insert(key.as_slice(), sealed.value()).map_err(failed)?;
            }
        }
        Ok(())
    }
}

impl Snapshot {
    /// Adds the sizes of this file's rows, and its pieces and dictionaries.
    pub(in crate::engine) fn inspect_objects(
        &self,
        inspection: &mut Inspection,
    ) -> Result<(), StoreFailure> {
        inspection.pieces_count += self.objects.pieces.len().map_err(failed)?;
        inspection.dictionaries_count +=
            self.objects.dictionaries.len().map_err(failed)?.div_ceil(2);
        row_counts::read(&self.row_counts, &[], |_, _, counts| {
            inspection.stored_bytes += counts.bytes;
            inspection.plain_bytes += counts.plain_bytes;
        })
    }
}

impl RowsWriter {
    /// Stores the key of the digests before the first row. Readers need it to verify them.
    pub(super) fn keep_digest_key(&self, key: &DigestKey) -> Result<(), StoreFailure> {
        if self.reader().snapshot().objects.digest_key == *key {
            return Ok(());
        }
        self.commit(|transaction| put_digest_key(transaction, key))
    }
}

/// Returns a canonical object as a row without a dictionary stores it, so that it can be found in a
/// file.
#[must_use]
pub fn packed(object: &[u8]) -> Vec<u8> {
    codec::frame(object, None)
        .filter(|_| object.len() >= codec::COMPRESSED_BYTES_MIN)
        .unwrap_or_else(|| object.to_vec())
}

pub(super) fn put_digest_key(
    transaction: &Transaction,
    key: &DigestKey,
) -> Result<(), StoreFailure> {
    let mut parts = DIGEST_KEY_PARTS.into_iter().zip(key.0.as_chunks().0);
    parts.try_for_each(|(name, part)| put_state(transaction, name, u64::from_be_bytes(*part)))
}

fn read_digest_key(
    state: &impl ReadableTable<&'static str, &'static [u8]>,
) -> Result<DigestKey, StoreFailure> {
    let parts = DIGEST_KEY_PARTS.into_iter().map(|name| state.get(name).map_err(failed));
    let parts = parts.collect::<Result<Vec<_>, _>>()?;
    let mut key = [0; 32];
    if parts.iter().any(Option::is_some) {
        for ((name, sealed), part) in
            DIGEST_KEY_PARTS.into_iter().zip(&parts).zip(key.as_chunks_mut().0)
        {
            *part = state_number(name, sealed.as_ref().map(|sealed| sealed.value()))?.to_be_bytes();
        }
    }
    Ok(DigestKey(key))
}

/// Partition, hash of the row key, number -> piece.
pub(super) const ROW_PIECES: Pairs = TableDefinition::new("pieces");
/// Copy, keyspace, id -> dictionary.
pub(super) const DICTIONARIES: Pairs = TableDefinition::new("dictionaries");
const DIGEST_KEY_PARTS: [&str; 4] =
    ["digest_key/0", "digest_key/1", "digest_key/2", "digest_key/3"];
