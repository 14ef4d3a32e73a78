//! A memtable: by row key, the join of all deltas since the last freeze. An entry may also include
//! the row's content.
//!
//! Shape: an entry holds canonical bytes. They go into a row or a feed unchanged, and take a third
//! of the memory of the decoded object (docs/design/storage.md#memtables). A reader that needs the
//! object decodes it. An entry with many joins is kept decoded.
//! Units: `bytes` is the approximate memory of the entries, including allocations and slots of the
//! map.
//! Invariants: bytes enter only together with the object that they decode to; the `lsn` of an entry
//! is that of the last delta joined into it; `last` is the highest lsn seen.

pub(crate) mod flush_debt;
pub(crate) mod flushing;
mod order;
pub(crate) mod pair;
pub(crate) mod row_map;

use std::borrow::Cow;
use std::ops::Bound;
use std::sync::OnceLock;

use shoal_protocol::causality::Context;
use shoal_protocol::id::{Lsn, Partition};
use shoal_protocol::object::{Digest, Object, merge};

use self::order::Orders;
use self::row_map::{KeyBounds, RowMap};
use crate::invariants::{Violation, ensure, ensure_count};
use crate::key::RowKey;

/// Joined deltas by object.
#[derive(Clone, Debug, Default)]
pub struct Memtable {
    entries: RowMap<MemtableEntry>,
    orders: Orders,
    bytes: usize,
    last: Lsn,
    /// Whether any entry has exceeded the object limit. The memtable must then be flushed.
    has_oversized_entry: bool,
}

/// A delta to be joined.
#[derive(Clone, Copy, Debug)]
pub struct Delta<'a> {
    /// The decoded delta.
    pub object: &'a Object,
    /// The delta's canonical bytes.
    pub bytes: &'a [u8],
    pub lsn: Lsn,
    /// Whether the delta is a whole object that repairs a damaged row (see `Store::heal`).
    pub heals: bool,
}

/// The joined deltas of one object.
#[derive(Clone, Debug)]
pub struct MemtableEntry {
    held: EntryForm,
    /// The digest of an encoded form without siblings, once a scan has needed it. As a `Digest`,
    /// its alignment would make each entry a third larger.
    digest: OnceLock<[u8; 16]>,
    /// Number of deltas joined, up to 255.
    joined_count: u8,
    /// Whether the entry includes the row's content.
    is_whole: bool,
    /// Lsn of the newest delta.
    pub lsn: Lsn,
    /// Whether one of the deltas repairs a damaged row.
    pub heals: bool,
}

#[derive(Clone, Debug)]
enum EntryForm {
    /// A copy, because a slice would keep the whole received buffer in memory.
    Encoded(Box<[u8]>),
    Decoded(Box<Object>),
}

impl Memtable {
    pub fn join(&mut self, key: &RowKey, delta: Delta<'_>) {
        self.join_and_drop(key, delta, None);
    }

    /// Joins `delta` of an `lww` keyspace and drops the values that lose. `lost` names values of
    /// the object that lost elsewhere, which are dropped here, too; the values that lose here are
    /// added to it.
    pub(crate) fn join_lww(&mut self, key: &RowKey, delta: Delta<'_>, lost: &mut Context) {
        self.join_and_drop(key, delta, Some(lost));
    }

    /// Replaces an entry by the canonical bytes of a whole object that already contains it. Takes
    /// the lsn of the newest delta, and whether it repairs a damaged row. This avoids decoding the
    /// entry. Returns whether the entry was a whole object before.
    pub(crate) fn replace_with_whole(
        &mut self,
        key: &RowKey,
        whole: &[u8],
        lsn: Lsn,
        heals: bool,
    ) -> bool {
        self.last = self.last.max(lsn);
        let mut entry = MemtableEntry {
            held: EntryForm::Encoded(whole.into()),
            digest: OnceLock::new(),
            joined_count: 1,
            is_whole: true,
            lsn,
            heals,
        };
        self.bytes += entry.bytes();
        if let Some(held) = self.entries.get_mut(key) {
            entry.heals |= held.heals;
            let before = std::mem::replace(held, entry);
            self.bytes -= before.bytes();
            self.orders.note(key, Some(before.lsn), lsn);
            before.is_whole
        } else {
            self.bytes += key_bytes(key);
            self.insert(key, entry);
            false
        }
    }

    /// Notes that all deltas up to `lsn` were joined, or need not be because they were dropped
    /// since.
    pub(crate) fn pass(&mut self, lsn: Lsn) {
        self.last = self.last.max(lsn);
    }

    fn join_and_drop(&mut self, key: &RowKey, delta: Delta<'_>, lost: Option<&mut Context>) {
        self.last = self.last.max(delta.lsn);
        match self.entries.get_mut(key) {
            // The first delta of a key is stored as it came, unless values of an `lww` keyspace
            // must be dropped from it.
            None => {
                let removal = lost.and_then(|lost| removal(delta.object.lww_losers(), lost));
                let bytes = removal.map_or_else(
                    || delta.bytes.into(),
                    |removal| merge(delta.object, &removal).encode()[..].into(),
                );
                let entry = MemtableEntry {
                    held: EntryForm::Encoded(bytes),
                    digest: OnceLock::new(),
                    joined_count: 1,
                    is_whole: false,
                    lsn: delta.lsn,
                    heals: delta.heals,
                };
                self.bytes += key_bytes(key) + entry.bytes();
                self.insert(key, entry);
            }
            Some(entry) => {
                self.bytes -= entry.bytes();
                entry.join(delta.object, lost);
                let lsn = entry.lsn.max(delta.lsn);
                self.orders.note(key, Some(entry.lsn), lsn);
                entry.lsn = lsn;
                entry.heals |= delta.heals;
                self.bytes += entry.bytes();
                self.has_oversized_entry |= entry.exceeds_object_limit();
            }
        }
    }

    /// Removes entries from the end and returns them: at least one, at most `rows_max`, until they
    /// have `bytes_max` bytes.
    pub(crate) fn split_end(&mut self, rows_max: usize, bytes_max: usize) -> Self {
        let (entries, bytes) = self.entries.split_end(rows_max, bytes_max, row_bytes);
        self.bytes -= bytes;
        if !self.orders.is_empty() {
            self.orders.forget(entries.range((Bound::Unbounded, Bound::Unbounded)));
        }
        Self { entries, bytes, last: self.last, ..Self::default() }
    }

    /// Removes the entries between two bounds whose newest delta is at or below `through`.
    pub(crate) fn drop_range(&mut self, bounds: &KeyBounds, through: Lsn) {
        if !self.orders.is_empty() {
            self.orders.forget(
                self.entries.range(bounds.clone()).filter(|(_, entry)| entry.lsn <= through),
            );
        }
        self.bytes -= self.entries.remove_range(bounds, |entry| entry.lsn <= through, row_bytes);
    }

    /// Makes `range` quick for these bounds.
    pub(crate) fn prepare_range(&mut self, bounds: &KeyBounds) {
        self.entries.put_in_order(bounds);
    }

    /// Does the same for all keys of a partition.
    pub(crate) fn prepare_partition(&mut self, partition: Partition) {
        self.entries.put_partition_in_order(partition);
    }

    /// Returns whether there is any entry of `partition`.
    pub(crate) fn has(&self, partition: Partition) -> bool {
        self.entries.has(partition)
    }

    #[must_use]
    pub fn get(&self, key: &RowKey) -> Option<&MemtableEntry> {
        self.entries.get(key)
    }

    /// Iterates over all entries in row order. They are sorted now, by the thread that flushes
    /// them.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&RowKey, &MemtableEntry)> {
        self.entries.range((Bound::Unbounded, Bound::Unbounded)).collect::<Vec<_>>().into_iter()
    }

    /// Iterates over the entries between two bounds, which must be in order.
    pub fn range(
        &self,
        bounds: (Bound<RowKey>, Bound<RowKey>),
    ) -> impl DoubleEndedIterator<Item = (&RowKey, &MemtableEntry)> {
        self.entries.range(bounds)
    }

    /// Returns the approximate memory of the entries, and of their order where it is kept.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes + self.orders.bytes()
    }

    /// Returns the part of `bytes` that has grown with the writes. The rest can appear at once,
    /// when a feed is read.
    pub(crate) fn written_bytes(&self) -> usize {
        self.bytes + self.orders.noted_bytes()
    }

    /// Returns whether any entry has exceeded the object limit.
    pub(crate) const fn has_oversized_entry(&self) -> bool {
        self.has_oversized_entry
    }

    /// Returns the highest lsn joined or passed.
    #[must_use]
    pub fn last(&self) -> Lsn {
        self.last
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.entries.len() == 0
    }

    pub(crate) fn check_invariants(&self) -> Result<(), Violation> {
        self.entries.check_invariants()?;
        for (_, entry) in self.iter() {
            let is_garbage =
                matches!(&entry.held, EntryForm::Encoded(bytes) if Object::decode(bytes).is_err());
            ensure("entries of a memtable decode", !is_garbage)?;
            ensure("a memtable knows its last lsn", entry.lsn <= self.last)?;
        }
        ensure_count("bytes of a memtable", self.bytes, self.entries.sum(row_bytes))?;
        self.check_orders()
    }
}

impl MemtableEntry {
    /// Returns the joined deltas as an object.
    ///
    /// # Panics
    /// Never: see the invariants.
    #[must_use]
    pub fn object(&self) -> Cow<'_, Object> {
        match &self.held {
            EntryForm::Encoded(bytes) => Cow::Owned(decoded(bytes)),
            EntryForm::Decoded(object) => Cow::Borrowed(object),
        }
    }

    /// Returns the canonical bytes of the joined deltas.
    #[must_use]
    pub fn encoded(&self) -> Cow<'_, [u8]> {
        match &self.held {
            EntryForm::Encoded(bytes) => Cow::Borrowed(bytes),
            EntryForm::Decoded(object) => Cow::Owned(object.encode().into()),
        }
    }

    /// Returns the canonical bytes and their digest, which `compute` finds, if the entry is encoded
    /// and has no siblings. Under any rule for conflicts, it is then the object of a key that lies
    /// nowhere else. The digest is kept, so that further scans need not read the bytes.
    pub(crate) fn as_plain_object(
        &self,
        compute: impl FnOnce(&[u8]) -> Digest,
    ) -> Option<(&[u8], Digest)> {
        let EntryForm::Encoded(bytes) = &self.held else { return None };
        if self.digest.get().is_none() && Object::has_siblings_in(bytes) != Ok(false) {
            return None;
        }
        let digest = self.digest.get_or_init(|| compute(bytes).0.to_be_bytes());
        Some((bytes, Digest(u128::from_be_bytes(*digest))))
    }

    /// Returns whether the unflushed deltas are larger than an object may be. Validation does not
    /// prevent that: a delta that the row has seen already changes nothing, so it passes every
    /// limit, but it still grows the entry. Each read would merge all that with the row again, and
    /// it would become the object if the row were removed.
    pub(crate) fn exceeds_object_limit(&self) -> bool {
        !self.is_whole && self.bytes() > JOINED_BYTES_MAX
    }

    /// Returns whether the entry is too large to be encoded without its row.
    pub(crate) fn has_oversized_encoding(&self) -> bool {
        matches!(&self.held, EntryForm::Decoded(object) if object.has_oversized_encoding())
    }

    fn join(&mut self, delta: &Object, lost: Option<&mut Context>) {
        self.digest.take();
        self.joined_count = self.joined_count.saturating_add(1);
        let merge_into = |object: &mut Object| {
            object.merge_into(delta);
            if let Some(removal) = lost.and_then(|lost| removal(object.lww_losers_by(delta), lost))
            {
                object.merge_into(&removal);
            }
        };
        match &mut self.held {
            EntryForm::Decoded(object) => merge_into(object),
            EntryForm::Encoded(bytes) => {
                let mut object = decoded(bytes);
                merge_into(&mut object);
                self.held =
                    if self.joined_count <= ENCODED_JOINS_MAX && !object.has_oversized_encoding() {
                        EntryForm::Encoded(object.encode()[..].into())
                    } else {
                        EntryForm::Decoded(Box::new(object))
                    };
            }
        }

        // The delta's values may be slices of a large network buffer, which must not stay in
        // memory.
        if let EntryForm::Decoded(object) = &mut self.held {
            object.detach_from(delta);
        }
    }

    /// Returns the approximate memory of this entry without its key.
    pub(crate) fn bytes(&self) -> usize {
        ENTRY_BYTES
            + match &self.held {
                EntryForm::Encoded(bytes) => bytes.len(),
                EntryForm::Decoded(object) => object.weight() + DECODED_BYTES,
            }
    }
}

/// Returns the approximate memory of an entry with its key.
fn row_bytes(key: &RowKey, entry: &MemtableEntry) -> usize {
    key_bytes(key) + entry.bytes()
}

/// Returns the memory of an entry's key. A long key counts twice, because a reader of the feed
/// copies it (see `order`).
fn key_bytes(key: &RowKey) -> usize {
    key.as_bytes().len() + key.heap_bytes()
}

/// Adds `losers` to `lost`. Returns an object that removes all of `lost`, or `None` if there are
/// none.
fn removal(losers: Context, lost: &mut Context) -> Option<Object> {
    lost.join(&losers);
    (!lost.is_empty()).then(|| Object::of_context(lost.clone()))
}

fn decoded(bytes: &[u8]) -> Object {
    Object::decode(bytes).expect("the bytes were decoded before, or were encoded here")
}

/// An object that took more deltas than this is kept decoded, because it will probably take others.
/// Guess. With a larger value, busy keys are decoded and encoded for more of their writes; with a
/// smaller one, more entries take three times the memory.
const ENCODED_JOINS_MAX: u8 = 4;
/// Most memory that the deltas of one key should take: an object and its removals at their default
/// limits.
const JOINED_BYTES_MAX: usize = 6 << 20;
/// Flat cost of an entry in bytes: a slot of 104 in a map that is two thirds full, and the
/// allocator's overhead, less the length of short keys, which is counted separately although they
/// are in the slot.
const ENTRY_BYTES: usize = 152;
/// Memory of a decoded object beyond its weight, in bytes: the struct, a tree for its context, and
/// space for four register values.
pub(crate) const DECODED_BYTES: usize = size_of::<Object>() + 208 + 400;

#[cfg(test)]
mod tests {
    use shoal_protocol::address::Place;
    use shoal_protocol::causality::Dot;
    use shoal_protocol::id::{Actor, KeyspaceId, Partition, ReplicationClass};
    use shoal_protocol::object::{Element, Mint, Operation, Value, bind};
    use shoal_protocol::time::Hlc;

    use super::*;
    use crate::invariants::tests::{busy_store, row_key};

    pub(super) fn key(number: u64) -> RowKey {
        let place = Place {
            keyspace: KeyspaceId(1),
            collection: "c".into(),
            key: number.to_string().into(),
        };
        RowKey::new(Partition { class: ReplicationClass::new(3, 2, 2), index: 1 }, &place)
    }

    fn delta(n: u64) -> Object {
        let operation = Operation::SetAdd { element: Element::Int(i64::try_from(n).unwrap()) };
        let mint = Mint { dot: Dot { actor: Actor(5), n }, prev: 0, hlc: Hlc(n), total: None };
        bind(&operation, &mint, &Object::default()).unwrap()
    }

    pub(super) fn join(memtable: &mut Memtable, number: u64, lsn: u64) {
        let object = delta(lsn);
        memtable.join(
            &key(number),
            Delta { object: &object, bytes: &object.encode(), lsn: Lsn(lsn), heals: false },
        );
    }

    fn counted(memtable: &Memtable) -> usize {
        memtable.iter().map(|(key, entry)| key_bytes(key) + entry.bytes()).sum()
    }

    #[test]
    fn an_entry_is_the_join_of_its_deltas_in_both_forms() {
        let mut memtable = Memtable::default();
        let mut joined = Object::default();
        for lsn in 1..=2 * u64::from(ENCODED_JOINS_MAX) {
            join(&mut memtable, 7, lsn);
            joined.merge_into(&delta(lsn));
            let entry = memtable.get(&key(7)).unwrap();
            assert_eq!((&*entry.object(), &entry.encoded()[..]), (&joined, &joined.encode()[..]));
            assert_eq!(entry.lsn, Lsn(lsn));
            assert_eq!(memtable.bytes(), counted(&memtable));
        }
    }

    #[test]
    fn an_entry_of_an_lww_keyspace_keeps_the_winner_and_reports_the_losers() {
        let mut memtable = Memtable::default();
        let mut lost_before = Context::default();
        for lsn in 1..=2 * u64::from(ENCODED_JOINS_MAX) {
            let dot = |number| Dot { actor: Actor(100 + number), n: 1 };
            let mint = Mint { dot: dot(lsn), prev: 0, hlc: Hlc(lsn), total: None };
            let object =
                bind(&Operation::Put { value: Value::json("1") }, &mint, &Object::default())
                    .unwrap();
            // The caller knows of another losing value, which is in the row.
            let elsewhere = Dot { actor: Actor(4), n: lsn };
            let mut lost = Context::default();
            lost.insert(elsewhere);
            let delta =
                Delta { object: &object, bytes: &object.encode(), lsn: Lsn(lsn), heals: false };
            memtable.join_lww(&key(7), delta, &mut lost);
            lost_before.insert(elsewhere);
            let entry = memtable.get(&key(7)).unwrap();
            assert!(lost.covers(elsewhere) && (lsn == 1 || lost.covers(dot(lsn - 1))));
            assert!(entry.object().context().covers_all(&lost_before));
            assert_eq!(entry.object().live().len(), 1);
            assert_eq!(entry.object().hlc_max(), Hlc(lsn));
            assert_eq!(memtable.bytes(), counted(&memtable));
        }
    }

    #[test]
    fn bytes_are_counted_right_after_entries_are_split_off() {
        let mut memtable = Memtable::default();
        for number in 0..40 {
            join(&mut memtable, 100 + number % 20, number + 1);
        }
        let whole: Vec<_> = memtable.iter().map(|(key, _)| key.clone()).collect();
        let mut parts = Vec::new();
        while !memtable.is_empty() {
            let (rows_max, bytes_max) =
                if parts.len() % 2 == 0 { (3, usize::MAX) } else { (100, 1) };
            let part = memtable.split_end(rows_max, bytes_max);
            assert_eq!(part.iter().len(), if parts.len() % 2 == 0 { 3 } else { 1 });
            assert_eq!((part.bytes(), memtable.bytes()), (counted(&part), counted(&memtable)));
            parts.push(part);
        }
        let again: Vec<_> =
            parts.iter().rev().flat_map(Memtable::iter).map(|(key, _)| key.clone()).collect();
        assert_eq!((again, memtable.last(), memtable.bytes()), (whole, Lsn(40), 0));
    }

    #[test]
    fn a_decoded_entry_keeps_no_part_of_a_frame() {
        let mint = Mint { dot: Dot { actor: Actor(1), n: 1 }, prev: 0, hlc: Hlc(1), total: None };
        let frame = bind(&Operation::Put { value: Value::json("1") }, &mint, &Object::default())
            .unwrap()
            .encode();
        let mut entry = MemtableEntry {
            held: EntryForm::Decoded(Box::default()),
            digest: OnceLock::new(),
            joined_count: 9,
            is_whole: false,
            lsn: Lsn(1),
            heals: false,
        };
        entry.join(&Object::decode_shared(&frame).unwrap(), None);
        assert!(frame.is_unique());
    }

    #[test]
    fn a_corrupt_memtable_is_reported() {
        let broken = |corrupt: fn(&mut Memtable)| {
            let mut memtable = busy_store().memtables.tables()[0].unwrap().clone();
            memtable.put_in_order(row_key("a").partition());
            assert_eq!(memtable.check_invariants(), Ok(()));
            corrupt(&mut memtable);
            memtable.check_invariants().unwrap_err().invariant
        };
        assert_eq!(broken(|memtable| memtable.bytes += 1), "bytes of a memtable");
        assert_eq!(broken(|memtable| memtable.last = Lsn(0)), "a memtable knows its last lsn");
        assert_eq!(
            broken(|memtable| _ = memtable.replace_with_whole(&row_key("a"), b"?", Lsn(2), false)),
            "entries of a memtable decode"
        );
        assert_eq!(
            broken(|memtable| memtable.orders.note(&row_key("a"), Some(Lsn(1)), Lsn(2))),
            "the feed order has each entry once"
        );
        assert_eq!(
            broken(|memtable| memtable.orders.note(&row_key("a"), None, Lsn(1))),
            "pairs of the feed order"
        );
    }
}
