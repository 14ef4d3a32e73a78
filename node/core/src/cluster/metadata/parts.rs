//! The cluster metadata as a set of encoded parts, and the differences between two such sets.
//!
//! A *part* is a small piece of the state, such as one keyspace. It is named by its hash, so a
//! changed part is one removal and one addition. The parts form two sections, each with a
//! fingerprint. The *schema* (keyspaces, credentials, the policy) is large and changes rarely. The
//! *progress* (layouts, evidence, tombstone GC) is small and changes often.
//!
//! A node keeps hundreds of versions. They are cheap, because a section is divided into buckets,
//! and versions share the buckets in which they agree. Nothing here knows what a part means;
//! `encoding` does.
//!
//! Source: docs/formats/metadata.md.
//!
//! Invariant: a difference gives exactly the state of its author, or is not applied.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use shoal_protocol::codec;
use shoal_protocol::id::{MetadataId, PARTITIONS_COUNT};

use super::encoding::{STATE_BYTES_MAX, StateError, VERSION, malformed};

/// One version of the cluster metadata. It is cheap to clone.
#[derive(Clone, Debug, Default)]
pub(super) struct EncodedState {
    pub(super) schema: PartSet,
    pub(super) progress: PartSet,
}

impl EncodedState {
    pub(super) const fn fingerprint(&self) -> MetadataId {
        MetadataId(self.schema.fingerprint.wrapping_add(self.progress.fingerprint))
    }

    /// Returns what turns `base` into this state.
    pub(super) fn since(&self, base: &Self) -> StateDiff {
        StateDiff {
            partitions_count: PARTITIONS_COUNT,
            schema: self.schema.since(&base.schema),
            progress: self.progress.since(&base.progress),
        }
    }

    /// Returns the bytes of the whole state: its difference from the empty set.
    pub(super) fn whole(&self) -> Bytes {
        self.since(&Self::default()).encode()
    }

    /// Reads the bytes of `whole`.
    pub(super) fn from_whole(bytes: &[u8]) -> Result<Self, StateError> {
        StateDiff::decode(bytes)?
            .apply(std::iter::empty())?
            .ok_or_else(|| malformed("not a whole state"))
    }
}

/// The difference between two versions, as it is sent and stored.
#[derive(Serialize, Deserialize)]
pub(super) struct StateDiff {
    partitions_count: u16,
    schema: SectionDiff,
    progress: SectionDiff,
}

impl StateDiff {
    pub(super) fn encode(&self) -> Bytes {
        let mut bytes = vec![VERSION];
        bytes.extend_from_slice(&codec::encode(self));
        bytes.into()
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, StateError> {
        if bytes.len() > STATE_BYTES_MAX {
            return Err(StateError::TooLarge { bytes: bytes.len() });
        }
        let (&version, body) = bytes.split_first().ok_or_else(|| malformed("empty"))?;
        if version != VERSION {
            return Err(StateError::Version { version });
        }
        let diff: Self = codec::decode(body).map_err(|error| malformed(&error.to_string()))?;
        if diff.partitions_count != PARTITIONS_COUNT {
            return Err(StateError::Partitions { count: diff.partitions_count });
        }
        if codec::encode(&diff)[..] == *body { Ok(diff) } else { Err(malformed("not canonical")) }
    }

    /// Returns the state of the author, or `None` if no state in `known` has the base of a section.
    pub(super) fn apply<'a>(
        &self,
        known: impl Iterator<Item = &'a EncodedState> + Clone,
    ) -> Result<Option<EncodedState>, StateError> {
        let schema = self.schema.apply(known.clone().map(|state| &state.schema))?;
        let progress = self.progress.apply(known.map(|state| &state.progress))?;
        Ok(schema.zip(progress).map(|(schema, progress)| EncodedState { schema, progress }))
    }

    pub(super) const fn has_base(&self, base: &EncodedState) -> bool {
        self.schema.from == base.schema.fingerprint
            && self.progress.from == base.progress.fingerprint
    }

    /// Returns about how many of its bytes concern the schema.
    pub(super) fn schema_bytes(&self) -> usize {
        size_of_val(&self.schema.removed[..])
            + self.schema.added.iter().map(Bytes::len).sum::<usize>()
    }
}

/// The parts of one section.
#[derive(Clone, Default)]
pub(super) struct PartSet {
    /// The wrapping sum of the second halves of all hashes.
    pub(super) fingerprint: u64,
    buckets: Arc<[Arc<BTreeMap<PartHash, Bytes>>; BUCKETS_COUNT]>,
}

impl PartSet {
    /// Returns the set of these parts. It shares memory with this one.
    pub(super) fn replaced_by(&self, parts: impl Iterator<Item = Bytes>) -> Self {
        let mut next = Self::default();
        for part in parts {
            next.insert(part);
        }

        // Applying the difference to this set, instead of returning `next`, keeps equal buckets
        // shared.
        self.patched(&next.since(self))
    }

    pub(super) fn parts(&self) -> impl Iterator<Item = &Bytes> {
        self.buckets.iter().flat_map(|bucket| bucket.values())
    }

    pub(super) fn count(&self) -> usize {
        self.buckets.iter().map(|bucket| bucket.len()).sum()
    }

    fn since(&self, base: &Self) -> SectionDiff {
        let mut removed = Vec::new();
        let mut added = Vec::new();
        for (new, old) in self.buckets.iter().zip(base.buckets.iter()) {
            if !Arc::ptr_eq(new, old) {
                removed.extend(old.keys().copied().filter(|hash| !new.contains_key(hash)));
                added.extend(
                    new.iter()
                        .filter(|(hash, _)| !old.contains_key(*hash))
                        .map(|(_, part)| part.clone()),
                );
            }
        }
        SectionDiff { from: base.fingerprint, to: self.fingerprint, removed, added }
    }

    fn patched(&self, diff: &SectionDiff) -> Self {
        let mut next = self.clone();
        for hash in &diff.removed {
            if next.bucket(*hash).remove(hash).is_some() {
                next.fingerprint = next.fingerprint.wrapping_sub(hash.1);
            }
        }
        for part in &diff.added {
            next.insert(part.clone());
        }
        next
    }

    fn insert(&mut self, part: Bytes) {
        let bits = u128::from_be_bytes(
            *blake3::hash(&part).as_bytes().first_chunk().expect("a hash has 32 bytes"),
        );
        let hash = ((bits >> 64) as u64, bits as u64);
        if self.bucket(hash).insert(hash, part).is_none() {
            self.fingerprint = self.fingerprint.wrapping_add(hash.1);
        }
    }

    fn bucket(&mut self, hash: PartHash) -> &mut BTreeMap<PartHash, Bytes> {
        let index = (hash.0 >> (u64::BITS - BUCKETS_COUNT.ilog2())) as usize;
        Arc::make_mut(&mut Arc::make_mut(&mut self.buckets)[index])
    }
}

/// Hides the parts, because they contain the cluster's keys.
impl std::fmt::Debug for PartSet {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "PartSet({:016x})", self.fingerprint)
    }
}

#[derive(Serialize, Deserialize)]
struct SectionDiff {
    /// The fingerprint of the base; 0 for the empty set.
    from: u64,
    /// The fingerprint of the result.
    to: u64,
    removed: Vec<PartHash>,
    added: Vec<Bytes>,
}

impl SectionDiff {
    fn apply<'a>(
        &self,
        known: impl Iterator<Item = &'a PartSet> + Clone,
    ) -> Result<Option<PartSet>, StateError> {
        let find =
            |fingerprint: u64| known.clone().find(|set| set.fingerprint == fingerprint).cloned();

        // If the result is known already, the base is not needed.
        if let Some(same) = find(self.to) {
            return Ok(Some(same));
        }
        let base = if self.from == 0 { Some(PartSet::default()) } else { find(self.from) };
        match base.map(|base| base.patched(self)) {
            Some(set) if set.fingerprint != self.to => {
                Err(malformed("the parts do not match their fingerprint"))
            }
            set => Ok(set),
        }
    }
}

/// The first 128 bits of blake3 over a part.
type PartHash = (u64, u64);

/// A power of two. A change copies the index of one bucket: about 30 entries with 1,000 keyspaces.
const BUCKETS_COUNT: usize = 32;

#[cfg(test)]
mod tests {
    use super::*;

    fn state(numbers: std::ops::Range<u32>) -> EncodedState {
        let parts = numbers.map(|number| Bytes::from(number.to_string()));
        EncodedState { schema: PartSet::default().replaced_by(parts), progress: PartSet::default() }
    }

    #[test]
    fn a_difference_has_only_the_changed_parts_and_needs_its_base() {
        let old = state(0..1_000);
        let new = state(1..1_001);
        let bytes = new.since(&old).encode();
        assert!(bytes.len() < 100);

        let diff = StateDiff::decode(&bytes).unwrap();
        assert_eq!(diff.apply(std::iter::once(&old)).unwrap().unwrap().whole(), new.whole());
        assert!(diff.apply(std::iter::once(&state(0..999))).unwrap().is_none());
    }

    #[test]
    fn metadata_with_another_number_of_partitions_is_refused() {
        let diff =
            StateDiff { partitions_count: 1_024, ..state(0..1).since(&EncodedState::default()) };
        assert_eq!(
            StateDiff::decode(&diff.encode()).err(),
            Some(StateError::Partitions { count: 1_024 })
        );
    }
}
