//! The result of a read so far. It stays encoded as long as all replicas agree.

use bytes::Bytes;
use shoal_protocol::causality::{Context, EncodedContext};
use shoal_protocol::object::{Digest, Object};
use shoal_protocol::time::Day;

/// The objects that replicas have shown, merged.
#[derive(Debug)]
pub(super) enum Merged {
    /// All replicas have shown the same object: its canonical bytes. They are empty before the
    /// first response.
    Same(Bytes),
    /// Replicas have shown different objects: the merged object, and each shown one with its
    /// digest.
    Joined(Box<Object>, Vec<(Digest, Object)>),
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
            Self::Joined(object, _) => covers(object.context()),
        }
    }

    /// Returns whether the shown object with this digest lacks events of `seen`, which the merged
    /// object `covers`.
    pub(super) fn is_behind(&self, digest: Digest, seen: &EncodedContext, horizon: Day) -> bool {
        let Self::Joined(_, known) = self else { return false };
        let Ok(seen) = seen.claim() else { return false };
        known.iter().any(|(shown, object)| {
            *shown == digest && !object.context().covers_all_after(&seen, horizon)
        })
    }

    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Same(bytes) => bytes.len(),
            Self::Joined(object, known) => {
                object.weight() + known.iter().map(|(_, shown)| shown.weight()).sum::<usize>()
            }
        }
    }

    pub(super) fn encode(&self) -> Bytes {
        match self {
            Self::Same(bytes) => bytes.clone(),
            Self::Joined(object, _) => object.encode(),
        }
    }
}
