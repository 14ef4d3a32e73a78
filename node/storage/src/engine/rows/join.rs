//! Joining a new delta or object with the stored row.
//!
//! Invariants: an unreadable row is never treated as missing. A delta flushed over it stays marked
//! as incomplete until a whole state repairs the row. In an `lww` keyspace only the winning value
//! is written.

use std::borrow::Cow;

use shoal_protocol::client::row_end;
use shoal_protocol::id::{KeyspaceId, Lsn};
use shoal_protocol::object::{Conflict, Digest, Object};
use shoal_protocol::quota;
use shoal_protocol::time::WallTime;

use crate::effect::StoreFailure;
use crate::key::RowKey;
use crate::memtable::MemtableEntry;
use crate::row::{Row, RowSize, SealedKind};
use crate::rowset::IngestRow;

use super::RowRules;
use super::index::{EntryChanges, KeptIndexes};
use super::objects::{NewRow, Objects};
use super::ranges::Totals;
use super::row_counts::RowFacts;
use super::sorted::KeyValue;
use super::transaction::Bytes;

/// Something to be joined into a row.
pub(super) trait JoinSource: KeyValue {
    /// Whether a long write may end early, and leave the rest to its caller.
    const MAY_PAUSE: bool;

    /// Returns the key, and about the plain bytes of a new row.
    fn sized_key(&self) -> (RowKey, usize);

    /// Returns the new row, given the stored one, and stores its pieces; `None` if nothing changes.
    fn join(
        &self,
        rules: &RowRules<'_>,
        objects: &mut Objects<Bytes<'_>>,
        indexes: &KeptIndexes,
        existing: Option<&[u8]>,
    ) -> Result<Option<JoinedRow<'_>>, StoreFailure>;
}

/// The row to be written, and how it changes its range and the counts.
#[derive(Debug)]
pub(super) struct JoinedRow<'a> {
    pub(super) value: Vec<u8>,
    pub(super) size: RowSize,
    /// The weight of the merged object, which tells the work of the join.
    pub(super) weight: usize,
    /// What the row adds to its range, before and after.
    pub(super) totals: [Totals; 2],
    pub(super) change: RowChange<'a>,
    pub(super) entries: EntryChanges,
}

#[derive(Clone, Debug)]
pub(super) struct RowChange<'a> {
    pub(super) key: &'a RowKey,
    pub(super) lsn: Lsn,
    /// `None` if there was no row.
    pub(super) facts_before: Option<RowFacts>,
    pub(super) facts: RowFacts,
}

impl RowChange<'_> {
    /// Returns the growth of key and value in bytes.
    pub(super) fn growth(&self) -> i64 {
        self.facts.row_counts.bytes.cast_signed()
            - self.facts_before.map_or(0, |facts| facts.row_counts.bytes).cast_signed()
    }
}

/// An entry of a memtable.
pub(super) struct FrozenEntry<'a> {
    pub(super) key: &'a RowKey,
    pub(super) entry: &'a MemtableEntry,
}

impl KeyValue for FrozenEntry<'_> {
    const CHECKED: Option<SealedKind> = Some(SealedKind::Row);

    fn key(&self) -> &[u8] {
        self.key.as_bytes()
    }
}

impl JoinSource for FrozenEntry<'_> {
    const MAY_PAUSE: bool = true;

    fn sized_key(&self) -> (RowKey, usize) {
        (self.key.clone(), self.key().len() + self.entry.bytes())
    }

    fn join(
        &self,
        rules: &RowRules<'_>,
        objects: &mut Objects<Bytes<'_>>,
        indexes: &KeptIndexes,
        existing: Option<&[u8]>,
    ) -> Result<Option<JoinedRow<'_>>, StoreFailure> {
        let mut row = ExistingRow::read(objects, indexes, self.key, existing)?;

        // Only a whole object from other replicas makes a partial row complete again.
        row.partial &= !self.entry.heals;
        let bytes =
            row.merge(self.entry.object(), rules).map_or_else(|| self.entry.encoded(), Cow::Owned);
        row.replaced_by(&bytes, self.entry.lsn, rules, objects).map(Some)
    }
}

impl KeyValue for IngestRow {
    const CHECKED: Option<SealedKind> = Some(SealedKind::Row);

    fn key(&self) -> &[u8] {
        self.key.as_bytes()
    }
}

impl JoinSource for IngestRow {
    const MAY_PAUSE: bool = false;

    fn sized_key(&self) -> (RowKey, usize) {
        (self.key.clone(), self.key().len() + self.object.len())
    }

    fn join(
        &self,
        rules: &RowRules<'_>,
        objects: &mut Objects<Bytes<'_>>,
        indexes: &KeptIndexes,
        existing: Option<&[u8]>,
    ) -> Result<Option<JoinedRow<'_>>, StoreFailure> {
        let incoming = Object::decode_shared(&self.object).map_err(|_| StoreFailure::Damaged {
            reason: format!("the data loaded for {:?} is not a valid object", self.key),
        })?;
        let mut row = ExistingRow::read(objects, indexes, &self.key, existing)?;
        let merged = row.merge(Cow::Owned(incoming), rules);
        let bytes = merged.as_deref().unwrap_or(&self.object);
        // A resumed transfer sends many objects that are already stored.
        (row.stored.as_deref() != Some(bytes))
            .then(|| row.replaced_by(bytes, self.lsn, rules, objects))
            .transpose()
    }
}

/// The stored row.
struct ExistingRow<'k, 'v> {
    key: &'k RowKey,
    before: Totals,
    facts: Option<RowFacts>,
    indexes: &'v KeptIndexes,
    entries: Vec<Vec<u8>>,
    /// Canonical bytes, if they are readable.
    stored: Option<Cow<'v, [u8]>>,
    value: Option<&'v [u8]>,
    object: Object,
    lsn: Lsn,
    partial: bool,
}

impl<'k, 'v> ExistingRow<'k, 'v> {
    fn read(
        objects: &Objects<Bytes<'_>>,
        indexes: &'v KeptIndexes,
        key: &'k RowKey,
        value: Option<&'v [u8]>,
    ) -> Result<Self, StoreFailure> {
        let object = Object::default();
        let lsn = Lsn::default();
        let absent = Self {
            key,
            before: Totals::default(),
            facts: None,
            indexes,
            entries: Vec::new(),
            stored: None,
            value,
            object,
            lsn,
            partial: false,
        };
        let Some(value) = value else { return Ok(absent) };
        if let Some((row, bytes)) = objects.read(key, value)?
            && let Ok(object) = Object::decode(&bytes)
        {
            return Ok(Self {
                before: Totals::of_row(key, row.digest, row.size, row.partial),
                facts: Some(RowFacts::of(key, row.size, Some(&object), row.ends_at)),
                entries: indexes.entries(key, (!row.partial).then_some(&object)),
                stored: Some(bytes),
                object,
                lsn: row.lsn,
                partial: row.partial,
                ..absent
            });
        }

        // The row is unreadable. Start from an empty object, but mark the result as partial, so
        // that it is not taken for the whole one.
        let size = RowSize::of(Row::decode(key.as_bytes(), value).as_ref(), value);
        Ok(Self {
            before: Totals::UNREADABLE,
            facts: Some(RowFacts::of(key, size, None, None)),
            entries: indexes.entries(key, None),
            partial: true,
            ..absent
        })
    }

    /// Merges `incoming` into the object. Returns the new canonical bytes; `None` if they are those
    /// of `incoming`.
    fn merge(&mut self, incoming: Cow<'_, Object>, rules: &RowRules<'_>) -> Option<Vec<u8>> {
        let is_lww = rules.lww.contains(self.key.keyspace());
        if self.value.is_none() {
            self.object = incoming.into_owned();
        } else {
            self.object.merge_into(&incoming);
        }
        if is_lww {
            self.object.prune_lww();
        }
        (is_lww || self.value.is_some()).then(|| self.object.encode().into())
    }

    /// Returns the row that stores the merged object, whose canonical bytes are `bytes`.
    fn replaced_by(
        &self,
        bytes: &[u8],
        lsn: Lsn,
        rules: &RowRules<'_>,
        objects: &mut Objects<Bytes<'_>>,
    ) -> Result<JoinedRow<'k>, StoreFailure> {
        let Self { key, before, facts: facts_before, partial, .. } = *self;
        let place = key.place();
        let lsn = self.lsn.max(lsn);
        let digest = Digest::of_encoded(rules.digest_key, &place, bytes);
        let ttl_max_s = rules.lww.ttl_max_s(key.keyspace());
        // The unreadable part of a row may have a later value.
        let ends_at =
            ttl_max_s.filter(|_| !partial).map(|ttl_max_s| row_end(&self.object, ttl_max_s));
        let is_deleted = quota::is_deleted(&self.object, key.keyspace());
        let is_lasting = is_lasting(&self.object, key.keyspace());
        let removed = if is_deleted { 0 } else { self.object.removed_bytes(bytes.len()) };
        let removed = u32::try_from(removed).unwrap_or(u32::MAX);
        let new = NewRow {
            lsn,
            digest,
            object: bytes,
            partial,
            is_deleted,
            is_lasting,
            removed,
            ends_at,
        };
        let (value, size) = objects.put(key, &new, self.value)?;
        let totals = [before, Totals::of_row(key, digest, size, partial)];
        let facts = RowFacts::of(key, size, Some(&self.object), ends_at);
        let change = RowChange { key, lsn, facts_before, facts };
        let entries = self.indexes.entries(key, (!partial).then_some(&self.object));
        let entries = EntryChanges::between(&self.entries, entries, self.stored.is_some());
        Ok(JoinedRow { value, size, weight: self.object.weight(), totals, change, entries })
    }
}

/// Returns whether reads show some of an object at any time. Time only hides content, so that is
/// the case if they show some at the last time.
fn is_lasting(object: &Object, keyspace: KeyspaceId) -> bool {
    // An expiring value can hide more under either rule for concurrent values. With both, the
    // result is right whichever the keyspace has.
    let lww = if keyspace.is_delete_wins() { Conflict::DeleteWins } else { Conflict::Lww };
    let last = WallTime(u64::MAX);
    !object.is_absent(lww, last) && !object.is_absent(Conflict::Siblings, last)
}
