//! The cluster metadata on disk: a checkpoint, and the difference from it to the latest state.
//!
//! Writing thousands of keyspaces for each step of a rebalancing would be costly. So there are two
//! blobs, and a change usually rewrites only the small one with the difference. When the schema has
//! changed by too much, it writes a new checkpoint instead. Either way it writes one blob, so it is
//! atomic. The old difference then names another base than the checkpoint, and is ignored.
//!
//! Source: docs/formats/metadata.md.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::encoding::{self, StateError};
use super::parts::{EncodedState, StateDiff};
use super::state::MetadataState;

/// A named blob of the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MetadataBlob {
    pub name: &'static str,
    pub bytes: Bytes,
}

/// The state that was last written whole; at first the empty set.
#[derive(Debug)]
pub(super) struct MetadataCheckpoint(EncodedState);

impl MetadataCheckpoint {
    /// Reads the checkpoint and the latest state.
    pub(super) fn open(
        blobs: &BTreeMap<String, Bytes>,
    ) -> Result<(Self, MetadataState), StateError> {
        let whole =
            blobs.get(CHECKPOINT_BLOB).map(|bytes| EncodedState::from_whole(bytes)).transpose()?;
        let base = whole.clone().unwrap_or_default();
        let latest =
            match blobs.get(CHANGES_BLOB).map(|bytes| StateDiff::decode(bytes)).transpose()? {
                Some(diff) if diff.has_base(&base) => diff.apply(std::iter::once(&base))?,
                Some(_) if whole.is_none() => {
                    return Err(encoding::malformed("the checkpoint is missing"));
                }
                // There is no difference, or it is from before the checkpoint.
                Some(_) | None => whole,
            };
        let state = latest.map(|latest| encoding::decode(&latest, None)).transpose()?;
        Ok((Self(base), state.unwrap_or_default()))
    }

    /// Returns the blob that stores `state`. It must be durable before the next call.
    pub(super) fn store(&mut self, state: &EncodedState) -> MetadataBlob {
        let diff = state.since(&self.0);
        if diff.schema_bytes() <= SCHEMA_CHANGES_BYTES_MAX {
            return MetadataBlob { name: CHANGES_BLOB, bytes: diff.encode() };
        }
        self.0 = state.clone();
        MetadataBlob { name: CHECKPOINT_BLOB, bytes: state.whole() }
    }
}

impl MetadataState {
    /// Reads the state from the blobs of a store. A new store has the empty state.
    ///
    /// # Errors
    /// The blobs are damaged, of another version, or of a cluster with another number of
    /// partitions.
    pub fn from_blobs(blobs: &BTreeMap<String, Bytes>) -> Result<Self, StateError> {
        MetadataCheckpoint::open(blobs).map(|(_, state)| state)
    }
}

const CHECKPOINT_BLOB: &str = "metadata";
const CHANGES_BLOB: &str = "metadata-changes";
/// Most bytes of the schema that are written again with each change: one page, or about 30
/// keyspaces.
const SCHEMA_CHANGES_BYTES_MAX: usize = 4 << 10;

#[cfg(test)]
mod tests {
    use shoal_protocol::id::{Actor, NodeId};

    use super::*;

    #[test]
    fn each_write_stores_the_whole_state_and_progress_does_not_write_the_schema() {
        let mut state = MetadataState::default();
        let mut blobs = BTreeMap::new();
        let (mut checkpoint, _) = MetadataCheckpoint::open(&blobs).unwrap();
        for step in 1..=9_u64 {
            let is_schema = step.is_multiple_of(3);
            if is_schema {
                state.policy = super::super::register::from_marker((step, "x".repeat(10_000)));
            }
            state.announce(NodeId(1), Actor(step));

            let blob = checkpoint.store(&encoding::encode(&state, None));
            assert_eq!(blob.bytes.len() > 1_000, is_schema);
            blobs.insert(blob.name.to_owned(), blob.bytes);
            assert_eq!(MetadataState::from_blobs(&blobs).unwrap(), state);
        }
    }
}
