//! The replies of a read, and their merge.
//!
//! ```text
//!         a copy with another digest arrives
//!  Same -------------------------------------> Joined
//! ```
//!
//! Replicas nearly always agree. So the object stays encoded, and goes to the client as the bytes
//! that a replica has sent, until two digests differ.

use bytes::Bytes;
use shoal_protocol::causality::{Context, EncodedContext};
use shoal_protocol::id::NodeId;
use shoal_protocol::object::{DecodeError, Digest, Object};
use shoal_protocol::sorted::SortedMap;
use shoal_protocol::time::Day;

/// What the replicas of one read have replied so far.
#[derive(Debug)]
pub(super) struct ReadReplies {
    /// The replicas that have replied, each with the digest of its copy. After a repair, it is the
    /// digest that the copy will have.
    pub(super) digests: SortedMap<NodeId, Digest>,
    /// The digest of this node's own copy. A replica that has the same one need not send its
    /// object.
    pub(super) own_digest: Option<Digest>,
    pub(super) merged: Merged,
    /// The last day whose tombstones the replicas may have purged when they replied.
    pub(super) horizon: Day,
}

/// The merge of the copies that replicas have sent.
#[derive(Debug)]
pub(super) enum Merged {
    /// All copies are equal, and have these bytes. They are empty before the first reply.
    Same(Bytes),
    /// The copies differ. Beside their merge, `object`, each different copy is kept with its
    /// digest, so that read repair can tell what it lacks.
    Joined { object: Box<Object>, copies: Vec<(Digest, Object)> },
}

impl ReadReplies {
    pub(super) fn new(horizon: Day) -> Self {
        let merged = Merged::Same(Bytes::new());
        Self { digests: SortedMap::new(), own_digest: None, merged, horizon }
    }

    /// Merges the copy that a replica has sent. The caller then adds the replica to `digests`.
    pub(super) fn merge(&mut self, copy: Bytes, digest: Digest) -> Result<(), DecodeError> {
        let Some(earlier_digest) = self.digests.values().next().copied() else {
            self.merged = Merged::Same(copy);
            return Ok(());
        };

        // This is the first difference, so the object of the earlier replies must be decoded now.
        if let Merged::Same(bytes) = &self.merged
            && digest != earlier_digest
        {
            let earlier = Object::decode_shared(bytes)?;
            let object = Box::new(earlier.clone());
            self.merged = Merged::Joined { object, copies: vec![(earlier_digest, earlier)] };
        }

        // A copy with a known digest would add nothing.
        if let Merged::Joined { object, copies } = &mut self.merged
            && copies.iter().all(|(known, _)| *known != digest)
        {
            let copy = Object::decode_shared(&copy)?;
            object.merge_into(&copy);
            copies.push((digest, copy));
        }
        Ok(())
    }

    /// Returns whether all replicas that have replied have the same copy.
    pub(super) fn all_agree(&self) -> bool {
        let first = self.digests.values().next().copied();
        self.digests.values().all(|digest| Some(*digest) == first)
    }
}

impl Merged {
    /// Returns whether the object has the events of `seen`, except those of the actors that have
    /// ended by `horizon`.
    pub(super) fn covers(&self, seen: &EncodedContext, horizon: Day) -> bool {
        let covers = |context: &Context| {
            seen.claim().is_ok_and(|seen| context.covers_all_after(&seen, horizon))
        };
        match self {
            Self::Same(bytes) => {
                seen.is_of(bytes) || Object::context_in(bytes).is_ok_and(|context| covers(&context))
            }
            Self::Joined { object, .. } => covers(object.context()),
        }
    }

    /// Returns whether the copy with this digest lacks events of `seen`. The merged object must
    /// cover `seen`.
    pub(super) fn is_behind(&self, digest: Digest, seen: &EncodedContext, horizon: Day) -> bool {
        let Self::Joined { copies, .. } = self else { return false };
        let Ok(seen) = seen.claim() else { return false };
        copies.iter().any(|(known, object)| {
            *known == digest && !object.context().covers_all_after(&seen, horizon)
        })
    }

    /// Returns the memory of the merged object and of the copies.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Same(bytes) => bytes.len(),
            Self::Joined { object, copies } => {
                object.weight() + copies.iter().map(|(_, copy)| copy.weight()).sum::<usize>()
            }
        }
    }

    pub(super) fn encode(&self) -> Bytes {
        match self {
            Self::Same(bytes) => bytes.clone(),
            Self::Joined { object, .. } => object.encode(),
        }
    }
}
