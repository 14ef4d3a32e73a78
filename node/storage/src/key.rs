//! Row keys: the place of an object as bytes. Rows, WAL and memtables sort by them.
//!
//! Shape: replication class (3 bytes), partition index (2, big-endian), keyspace id (8,
//! big-endian), the collection with 0x00 written as 0x00 0xff and closed by 0x00 0x00, then the key
//! as it is.
//! Invariant: byte order of row keys = (partition, keyspace id, collection, key) order, so a
//! partition, a keyspace in it and a collection in that are each one contiguous range. Source:
//! docs/design/storage.md#rows.

use std::borrow::Cow;
use std::fmt;
use std::ops::Bound;

use bytes::Bytes;
use shoal_protocol::access::{SEPARATORS, is_separator};
use shoal_protocol::address::Place;
use shoal_protocol::id::{KeyspaceId, Partition, ReplicationClass};
use shoal_protocol::peer::PeerScan;
use smallvec::SmallVec;

/// The place of an object in a store, as bytes that sort in row order. Short keys, which are most,
/// are stored inline, so that searching a large map reads no other memory for each comparison.
#[derive(PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RowKey(SmallVec<u8, INLINE_BYTES>);

impl RowKey {
    /// Creates the key of `place`, which belongs to `partition`.
    #[must_use]
    pub fn new(partition: Partition, place: &Place) -> Self {
        let mut bytes =
            SmallVec::with_capacity(HEAD_BYTES + place.collection.len() + 2 + place.key.len());
        push_head(&mut bytes, partition, place.keyspace);
        push_escaped(&mut bytes, &place.collection);
        bytes.extend_from_slice_copy(&place.key);
        Self(bytes)
    }

    /// Decodes a stored key; `None` if the bytes are not a valid key.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        split(bytes)?;
        Some(Self(bytes.into()))
    }

    /// Returns the key at a position of a partition; `None` if no row can have that position.
    #[must_use]
    pub fn at(partition: Partition, position: &[u8]) -> Option<Self> {
        Self::decode(&[&encode_partition(partition), position].concat())
    }

    /// Returns bytes as a bound among keys. They may be no valid key, and are only compared.
    pub(crate) fn bound(parts: &[&[u8]]) -> Self {
        let mut bytes = SmallVec::new();
        for part in parts {
            bytes.extend_from_slice_copy(part);
        }
        Self(bytes)
    }

    /// Returns the key without its partition.
    #[must_use]
    pub fn position(&self) -> &[u8] {
        &self.0[PARTITION_BYTES..]
    }

    #[must_use]
    pub fn partition(&self) -> Partition {
        let mut bytes = [0; PARTITION_BYTES];
        bytes.copy_from_slice(&self.0[..PARTITION_BYTES]);
        decode_partition(bytes)
    }

    #[must_use]
    pub fn keyspace(&self) -> KeyspaceId {
        let mut id = [0; 8];
        id.copy_from_slice(&self.0[PARTITION_BYTES..HEAD_BYTES]);
        KeyspaceId(u64::from_be_bytes(id))
    }

    #[must_use]
    pub fn place(&self) -> Place {
        let (collection, key) = self.names();
        let collection = collection.into_owned().into();
        Place { keyspace: self.keyspace(), collection, key: Bytes::copy_from_slice(key) }
    }

    /// Returns collection and key.
    #[must_use]
    pub fn names(&self) -> (Cow<'_, [u8]>, &[u8]) {
        split(&self.0).expect("both constructors make only well-formed keys")
    }

    /// Returns the prefixes that name the key's keyspace and its collection, and the whole key.
    pub(crate) fn scopes(&self) -> [&[u8]; 3] {
        let key_bytes = split(&self.0).map_or(0, |(_, key)| key.len());
        [&self.0[..HEAD_BYTES], &self.0[..self.0.len() - key_bytes], &self.0]
    }

    /// Returns `scopes`, and the `subtree_scope` of the key's collection and of each one above it.
    pub(crate) fn all_scopes(&self) -> impl Iterator<Item = &[u8]> {
        let scopes = self.scopes();
        let end = scopes[1].len() - CLOSING.len();
        let ends = (HEAD_BYTES + 1..=end).filter(move |at| *at == end || is_separator(self.0[*at]));
        scopes.into_iter().chain(ends.map(move |at| &self.0[..at]))
    }

    /// Returns whether `scope` is one of `all_scopes`.
    pub(crate) fn is_in(&self, scope: &[u8]) -> bool {
        self.0.starts_with(scope) && self.all_scopes().any(|own| own.len() == scope.len())
    }

    /// Returns the memory of a copy, in addition to its own size.
    pub(crate) fn heap_bytes(&self) -> usize {
        if self.0.len() > INLINE_BYTES { self.0.len() } else { 0 }
    }

    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

impl Clone for RowKey {
    /// Copies the bytes at once. The derived function would copy them one by one.
    fn clone(&self) -> Self {
        Self(SmallVec::from(&self.0[..]))
    }
}

impl fmt::Debug for RowKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RowKey({:?}, {:?})", self.partition(), self.place())
    }
}

/// The rows of a scan: bounds in row-key bytes, and a filter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowRange {
    pub keyspace: KeyspaceId,
    pub from: Bound<Bytes>,
    pub to: Bound<Bytes>,
    /// Only keys with this prefix. If the scan is within one collection, the bounds already ensure
    /// that.
    pub key_prefix: Bytes,
    /// Only the rows of this `subtree_scope`. Other collections lie between its `parts`.
    pub subtree: Option<Bytes>,
}

impl RowRange {
    /// Returns the rows that `scan` asks for. Empty if its `after` is beyond the end.
    #[must_use]
    pub fn of(scan: &PeerScan) -> Self {
        let mut prefix = SmallVec::<u8, INLINE_BYTES>::with_capacity(HEAD_BYTES);
        push_head(&mut prefix, scan.partition, scan.keyspace);
        let subtree = scan.subtree.as_ref().map(|root| Bytes::from(subtree_scope(&prefix, root)));
        if let Some(collection) = &scan.collection {
            push_escaped(&mut prefix, collection);
            prefix.extend_from_slice_copy(&scan.prefix);
        } else if let Some(scope) = &subtree {
            prefix = SmallVec::from(&scope[..]);
        }
        let row = |collection: &Bytes, key: &Bytes| {
            let place =
                Place { keyspace: scan.keyspace, collection: collection.clone(), key: key.clone() };
            RowKey::new(scan.partition, &place).0.into_vec()
        };
        let bound = |key: &Option<Bytes>| Some(row(scan.collection.as_ref()?, key.as_ref()?));

        // The bounds come from a client, so each can only narrow the range.
        let after = scan.after.as_ref().map(|(collection, key)| row(collection, key));
        let (after, before) = if scan.reverse { (None, after) } else { (after, None) };
        let first = prefix.to_vec().max(bound(&scan.from).unwrap_or_default());
        let end =
            [successor(prefix.into_vec()), bound(&scan.to), before].into_iter().flatten().min();
        Self {
            keyspace: scan.keyspace,
            from: after
                .filter(|after| *after >= first)
                .map_or(Bound::Included(first), Bound::Excluded)
                .map(Bytes::from),
            to: end.map_or(Bound::Unbounded, |end| Bound::Excluded(end.into())),
            key_prefix: scan.prefix.clone(),
            subtree,
        }
    }

    /// Returns the contiguous parts of the range in ascending order. None of them `is_empty`.
    pub(crate) fn parts(&self) -> Vec<Self> {
        let mut parts = match &self.subtree {
            Some(scope) => subtree_prefixes(scope).map(|prefix| self.with_prefix(prefix)).to_vec(),
            None => vec![self.clone()],
        };
        parts.retain(|part| !part.is_empty());
        parts
    }

    /// Narrows the bounds to the row keys that begin with `prefix`.
    fn with_prefix(&self, prefix: Vec<u8>) -> Self {
        let mut part = Self { subtree: None, ..self.clone() };
        if let Some(end) = successor(prefix.clone())
            && !matches!(&self.to, Bound::Included(to) | Bound::Excluded(to) if to[..] < end[..])
        {
            part.to = Bound::Excluded(end.into());
        }
        if !matches!(&self.from, Bound::Included(from) | Bound::Excluded(from) if from[..] >= prefix[..])
        {
            part.from = Bound::Included(prefix.into());
        }
        part
    }

    /// Returns whether no key can be between the bounds. Ordered maps panic on such bounds.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        match (&self.from, &self.to) {
            (Bound::Included(from), Bound::Included(to)) => from > to,
            (Bound::Included(from) | Bound::Excluded(from), Bound::Excluded(to))
            | (Bound::Excluded(from), Bound::Included(to)) => from >= to,
            (Bound::Unbounded, _) | (_, Bound::Unbounded) => false,
        }
    }

    /// Returns whether a key within the bounds passes the filter.
    #[must_use]
    pub fn accepts(&self, key: &RowKey) -> bool {
        self.key_prefix.is_empty() || key.names().1.starts_with(&self.key_prefix)
    }

    /// Returns the bounds for a map ordered by `RowKey`.
    #[must_use]
    pub fn bounds(&self) -> (Bound<RowKey>, Bound<RowKey>) {
        // These bounds may be invalid keys; they are only compared.
        let bound = |bound: &Bound<Bytes>| bound.as_ref().map(|bytes| RowKey(bytes[..].into()));
        (bound(&self.from), bound(&self.to))
    }
}

/// A partition, or one keyspace of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Extent {
    pub partition: Partition,
    /// `None` means all keyspaces of the partition.
    pub keyspace: Option<KeyspaceId>,
}

impl Extent {
    /// Returns the keyspace and partition with which the bytes of a row key begin.
    pub(crate) fn of(key: &[u8]) -> Option<Self> {
        let (partition, rest) = split_partition(key)?;
        Some(Self {
            partition,
            keyspace: Some(KeyspaceId(u64::from_be_bytes(*rest.first_chunk()?))),
        })
    }

    /// Returns the common prefix of all keys.
    pub(crate) fn prefix(&self) -> Vec<u8> {
        let mut prefix = encode_partition(self.partition).to_vec();
        prefix.extend(self.keyspace.iter().flat_map(|keyspace| keyspace.0.to_be_bytes()));
        prefix
    }

    /// Returns the bounds for a map ordered by `RowKey`.
    pub(crate) fn bounds(&self) -> (Bound<RowKey>, Bound<RowKey>) {
        let prefix = self.prefix();
        let from = Bound::Included(RowKey(prefix[..].into()));
        (
            from,
            successor(prefix).map_or(Bound::Unbounded, |end| Bound::Excluded(RowKey(end.into()))),
        )
    }
}

/// Returns the bounds of a partition for a map ordered by `RowKey`.
pub(crate) fn partition_bounds(partition: Partition) -> (Bound<RowKey>, Bound<RowKey>) {
    Extent { partition, keyspace: None }.bounds()
}

/// Returns the common prefix of all keys of `partition` in the rows file.
pub(crate) fn encode_partition(partition: Partition) -> [u8; PARTITION_BYTES] {
    let [high, low] = partition.index.to_be_bytes();
    let [first, second, third] = partition.class.to_bytes();
    [first, second, third, high, low]
}

/// Returns the partition with this prefix.
pub(crate) fn decode_partition(bytes: [u8; PARTITION_BYTES]) -> Partition {
    let [class @ .., high, low] = bytes;
    Partition { class: ReplicationClass::from_bytes(class), index: u16::from_be_bytes([high, low]) }
}

/// Splits a key of the rows file into its partition and the rest.
pub(crate) fn split_partition(key: &[u8]) -> Option<(Partition, &[u8])> {
    key.split_first_chunk().map(|(partition, rest)| (decode_partition(*partition), rest))
}

fn push_head(bytes: &mut SmallVec<u8, INLINE_BYTES>, partition: Partition, keyspace: KeyspaceId) {
    bytes.extend_from_slice_copy(&encode_partition(partition));
    bytes.extend_from_slice_copy(&keyspace.0.to_be_bytes());
}

/// Appends a part of a key, such that keys sort by this part before the following ones.
pub(crate) fn push_escaped(bytes: &mut impl Extend<u8>, part: &[u8]) {
    for run in part.split_inclusive(|byte| *byte == 0) {
        bytes.extend(run.iter().copied());
        if run.ends_with(&[0]) {
            bytes.extend([0xff]);
        }
    }
    bytes.extend(CLOSING);
}

/// Returns the bytes that name a collection and those below it: `head`, and the name without
/// `CLOSING`.
pub(crate) fn subtree_scope(head: &[u8], root: &[u8]) -> Vec<u8> {
    let mut scope = head.to_vec();
    push_escaped(&mut scope, root);
    scope.truncate(scope.len() - CLOSING.len());
    scope
}

/// Returns the prefixes of all keys in a `subtree_scope`, in ascending order.
pub(crate) fn subtree_prefixes(scope: &[u8]) -> [Vec<u8>; 3] {
    [&CLOSING[..], &SEPARATORS[..1], &SEPARATORS[1..]].map(|tail| [scope, tail].concat())
}

/// Splits a key into collection and key.
fn split(bytes: &[u8]) -> Option<(Cow<'_, [u8]>, &[u8])> {
    split_escaped(bytes.get(HEAD_BYTES..)?)
}

/// Returns the part that `push_escaped` has written, and the rest.
pub(crate) fn split_escaped(bytes: &[u8]) -> Option<(Cow<'_, [u8]>, &[u8])> {
    let mut at = 0;
    let mut escaped = Vec::new();
    let mut copied_to = at;
    loop {
        at += bytes.get(at..)?.iter().position(|&byte| byte == 0)?;
        match bytes.get(at + 1)? {
            0 => break,
            0xff => {
                escaped.extend_from_slice(&bytes[copied_to..=at]);
                at += 2;
                copied_to = at;
            }
            _ => return None,
        }
    }

    let key = &bytes[at + 2..];
    if escaped.is_empty() {
        return Some((Cow::Borrowed(&bytes[..at]), key));
    }
    escaped.extend_from_slice(&bytes[copied_to..at]);
    Some((Cow::Owned(escaped), key))
}

/// Returns the smallest bytes above everything with this prefix; `None` if there are none.
pub(crate) fn successor(mut prefix: Vec<u8>) -> Option<Vec<u8>> {
    while let Some(last) = prefix.pop() {
        if last < 0xff {
            prefix.push(last + 1);
            return Some(prefix);
        }
    }
    None
}

/// Ends an escaped part of a key.
const CLOSING: [u8; 2] = [0, 0];
/// Length of a partition at the beginning of a key.
pub(crate) const PARTITION_BYTES: usize = 5;
/// Length of the partition and the keyspace at the beginning of a key.
pub(crate) const HEAD_BYTES: usize = PARTITION_BYTES + 8;
/// With its length this makes a slot of 48 bytes, and leaves 25 bytes for the names of collection
/// and key.
const INLINE_BYTES: usize = 40;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use shoal_protocol::access::is_within;

    use super::*;

    fn partition(index: u16) -> Partition {
        Partition { class: ReplicationClass::new(3, 0, 0), index }
    }

    fn keys() -> impl Strategy<Value = (Partition, Place)> {
        let byte = prop_oneof![Just(0u8), Just(1), Just(0xff), any::<u8>()];
        let bytes = |min| proptest::collection::vec(byte.clone(), min..4);
        (0u16..2, 0u64..2, bytes(0), bytes(1)).prop_map(|(index, keyspace, collection, key)| {
            let place = Place {
                keyspace: KeyspaceId(keyspace),
                collection: collection.into(),
                key: Bytes::from(key),
            };
            (partition(index), place)
        })
    }

    #[test]
    fn scans_and_watches_of_a_subtree_have_what_a_grant_covers() {
        let names = [
            "b", "c", "c\0", "c\0:a", "c-", "c/", "c/a", "c2", "c2:a", "c:", "c:a", "c:a:b",
            "c:ab", "c;", "d",
        ];
        let partition = partition(0);
        let keyspace = KeyspaceId(1);
        let pairs = names.into_iter().flat_map(|root| names.map(|after| (root, after)));
        for ((root, after), reverse) in pairs.flat_map(|pair| [(pair, false), (pair, true)]) {
            let range = RowRange::of(&PeerScan {
                partition,
                keyspace,
                collection: None,
                prefix: Bytes::new(),
                after: Some((after.into(), ":k".into())),
                reverse,
                keys_only: false,
                rows_max: 1,
                bytes_max: 1,
                from: None,
                to: None,
                summarize: None,
                subtree: Some(root.into()),
                further: Vec::new(),
            });
            for name in names {
                let key = RowKey::new(
                    partition,
                    &Place { keyspace, collection: name.into(), key: ":k".into() },
                );
                let is_covered = is_within(root.as_bytes(), name.as_bytes());
                assert_eq!(
                    key.is_in(range.subtree.as_ref().unwrap()),
                    is_covered,
                    "{name:?} in {root:?}"
                );
                let is_read = range
                    .parts()
                    .iter()
                    .any(|part| std::ops::RangeBounds::contains(&part.bounds(), &key));
                assert_eq!(
                    is_read,
                    is_covered && if reverse { name < after } else { name > after }
                );
            }
        }
    }

    proptest! {
        #[test]
        fn row_keys_sort_like_addresses(a in keys(), b in keys()) {
            prop_assert_eq!(RowKey::new(a.0, &a.1).cmp(&RowKey::new(b.0, &b.1)), a.cmp(&b));
        }

        #[test]
        fn a_row_key_gives_its_address_back((partition, place) in keys()) {
            let key = RowKey::decode(RowKey::new(partition, &place).as_bytes()).expect("a key");
            prop_assert_eq!((key.partition(), key.place()), (partition, place));
        }

        #[test]
        fn any_bytes_decode_to_a_key_or_none(bytes in proptest::collection::vec(prop_oneof![Just(0u8), Just(0xff), any::<u8>()], 0..40)) {
            if let Some(key) = RowKey::decode(&bytes) {
                prop_assert_eq!(RowKey::new(key.partition(), &key.place()), key);
            }
        }

        #[test]
        fn a_range_has_exactly_the_rows_that_the_scan_requests(
            rows in proptest::collection::vec(keys(), 0..20), named in keys(), all in any::<bool>(),
            prefix in proptest::collection::vec(any::<u8>(), 0..2), after in proptest::option::of(keys()), reverse in any::<bool>(),
            from in proptest::option::of(keys()), to in proptest::option::of(keys()),
        ) {
            let (partition, place) = named;
            let after = after.map(|(_, place)| (place.collection, place.key));
            let from = from.filter(|_| !all).map(|(_, place)| place.key);
            let to = to.filter(|_| !all).map(|(_, place)| place.key);
            let scan = PeerScan {
                partition, keyspace: place.keyspace, collection: (!all).then_some(place.collection.clone()),
                prefix: prefix.clone().into(), after: after.clone(), reverse, keys_only: false, rows_max: 1, bytes_max: 1,
                from: from.clone(), to: to.clone(), summarize: None, subtree: None, further: Vec::new(),
            };
            let range = RowRange::of(&scan);
            for (at, row) in rows {
                let position = (row.collection.clone(), row.key.clone());
                let is_behind = after.as_ref().is_none_or(|after| if reverse { position < *after } else { position > *after });
                let wanted = at == partition && row.keyspace == place.keyspace && is_behind
                    && (all || row.collection == place.collection) && row.key.starts_with(&prefix)
                    && from.as_ref().is_none_or(|from| row.key >= *from) && to.as_ref().is_none_or(|to| row.key < *to);
                let key = RowKey::new(at, &row);
                let inside = std::ops::RangeBounds::contains(&range.bounds(), &key) && range.accepts(&key);
                prop_assert_eq!(inside, wanted);
            }
        }
    }
}
