//! Joining a new delta or object with the stored row.
//!
//! Invariants: an unreadable row is never treated as missing. A delta flushed over it stays marked as
//! incomplete until a whole state repairs the row. In an `lww` keyspace only the winning value is written.

use std::borrow::Cow;

use bytes::Bytes;
use shoal_protocol::id::Lsn;
use shoal_protocol::object::{Digest, Object};

use crate::storage::effect::StoreFailure;
use crate::storage::key::RowKey;
use crate::storage::memtable::MemtableEntry;
use crate::storage::row::Row;
use crate::storage::rowset::IngestRow;

use super::RowRules;
use super::sorted::KeyValue;

/// Something to be joined into a row.
pub(super) trait JoinSource: KeyValue {
    /// Returns the new row, given the stored one; `None` if nothing changes.
    fn join(&self, rules: &RowRules<'_>, beneath: Option<&[u8]>) -> Result<Option<JoinedRow<'_>>, StoreFailure>;
}

/// The row to be written, and how it changes digests and counts.
#[derive(Debug)]
pub(super) struct JoinedRow<'a> {
    pub(super) value: Vec<u8>,
    pub(super) change: RowChange<'a>,
}

#[derive(Clone, Debug)]
pub(super) struct RowChange<'a> {
    pub(super) key: &'a RowKey,
    /// The row's bucket in its partition.
    pub(super) bucket: u16,
    pub(super) before: Before,
    pub(super) digest: Digest,
    pub(super) lsn: Lsn,
    /// Growth of key and value in bytes.
    pub(super) grown: i64,
}

/// The row before the change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Before {
    Absent,
    Row(Digest),
    /// The row was unreadable, so its digest is unknown.
    Unreadable,
}

/// An entry of a memtable.
pub(super) struct FrozenEntry<'a> {
    pub(super) key: &'a RowKey,
    pub(super) entry: &'a MemtableEntry,
}

impl KeyValue for FrozenEntry<'_> {
    fn key(&self) -> &[u8] {
        self.key.as_bytes()
    }
}

impl JoinSource for FrozenEntry<'_> {
    fn join(&self, rules: &RowRules<'_>, beneath: Option<&[u8]>) -> Result<Option<JoinedRow<'_>>, StoreFailure> {
        let lww = rules.lww.contains(&self.key.keyspace());
        let mut row = Beneath::read(self.key, beneath);
        row.partial &= !self.entry.heals;
        let object = if row.before == Before::Absent && !lww {
            self.entry.encoded()
        } else {
            let mut object = std::mem::take(&mut row.object);
            object.merge_into(&self.entry.object());
            Cow::Owned(encode(object, lww).into())
        };
        Ok(Some(row.replaced_by(self.key, &object, self.entry.lsn, rules)))
    }
}

impl KeyValue for IngestRow {
    fn key(&self) -> &[u8] {
        self.key.as_bytes()
    }
}

impl JoinSource for IngestRow {
    fn join(&self, rules: &RowRules<'_>, beneath: Option<&[u8]>) -> Result<Option<JoinedRow<'_>>, StoreFailure> {
        let lww = rules.lww.contains(&self.key.keyspace());
        let mut row = Beneath::read(&self.key, beneath);
        if row.before == Before::Absent && !lww {
            return Ok(Some(row.replaced_by(&self.key, &self.object, self.lsn, rules)));
        }
        let incoming = Object::decode(&self.object).map_err(|_| StoreFailure::Damaged {
            reason: format!("the data loaded for {:?} is not a valid object", self.key),
        })?;
        let mut object = std::mem::take(&mut row.object);
        object.merge_into(&incoming);
        let object = encode(object, lww);
        // A resumed transfer sends many objects that are already stored.
        Ok((row.stored != Some(&object[..])).then(|| row.replaced_by(&self.key, &object, self.lsn, rules)))
    }
}

/// The stored row.
struct Beneath<'a> {
    before: Before,
    /// Bytes of key and value.
    bytes: usize,
    /// Canonical bytes, if they are readable.
    stored: Option<&'a [u8]>,
    object: Object,
    lsn: Lsn,
    partial: bool,
}

impl<'a> Beneath<'a> {
    fn read(key: &RowKey, value: Option<&'a [u8]>) -> Self {
        let object = Object::default();
        let lsn = Lsn::default();
        let absent = Self { before: Before::Absent, bytes: 0, stored: None, object, lsn, partial: false };
        let Some(value) = value else { return absent };
        let bytes = key.as_bytes().len() + value.len();
        let row = Row::decode(key.as_bytes(), value);
        match row.and_then(|row| Some((Object::decode(row.object).ok()?, row))) {
            Some((object, row)) => Self {
                before: Before::Row(row.digest),
                bytes,
                stored: Some(row.object),
                object,
                lsn: row.lsn,
                partial: row.partial,
            },
            None => Self { before: Before::Unreadable, bytes, partial: true, ..absent },
        }
    }

    fn replaced_by<'k>(&self, key: &'k RowKey, object: &[u8], lsn: Lsn, rules: &RowRules<'_>) -> JoinedRow<'k> {
        let place = key.place();
        let lsn = self.lsn.max(lsn);
        let digest = Digest::of_encoded(rules.digest_key, &place, object);
        let value = Row { lsn, digest, object, partial: self.partial }.encode(key.as_bytes());
        let bucket = super::digests::bucket_of(&place);
        let grown = (key.as_bytes().len() + value.len()) as i64 - self.bytes as i64;
        JoinedRow { value, change: RowChange { key, bucket, before: self.before, digest, lsn, grown } }
    }
}

fn encode(mut object: Object, lww: bool) -> Bytes {
    if lww {
        object.prune_lww();
    }
    object.encode()
}
