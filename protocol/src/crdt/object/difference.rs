//! Differences between objects: what one lacks of another, and what a delta would change.
//!
//! An object can have megabytes, of which a write changes a few bytes. These functions let repair
//! send, and validation examine, only the part that changes.

use crate::object::join::DotStore;
use crate::object::{Object, merge};

impl Object {
    /// Returns the smallest delta that changes `old` as merging all of this object would: it has
    /// the content that `old` lacks, and the removals that `old` has not seen. Merging the delta
    /// into a third object is safe, but may not be enough there. A higher floor of the context or a
    /// sum of counter cells can only be sent with the whole object.
    #[must_use]
    pub fn delta_for(&self, old: &Self) -> Self {
        let delta = self.unseen_by(old);

        // Usually the difference is known to be enough.
        if self.context.floor().is_none() && !self.has_sums() {
            return delta;
        }

        // Tombstone GC has compacted this object. Try the difference, and compare the results.
        let is_enough =
            self.context.floor() <= old.context.floor() && merge(old, &delta) == merge(old, self);
        if is_enough { delta } else { self.clone() }
    }

    /// Returns the writes and removals of this object that `old` has not seen.
    fn unseen_by(&self, old: &Self) -> Self {
        let body = self.body.unseen_by(&old.body, &old.context);
        let mut context = self.context.minus(&old.context);

        // A dot that is live in `old` and removed here goes into the context without its content,
        // which removes it there.
        old.body.each_gone(&self.body, &mut |dot| {
            if self.context.covers(dot) {
                context.insert(dot);
            }
        });

        // A context must cover its own body. That can have a dot which `old` has seen, if the value
        // under it has changed (see `dot_map.rs`).
        body.each_dot(|dot| context.insert(dot));

        let gone = self.settled_gone().unknown_to(&old.gone);
        Self { gone, traces: self.traces.unknown_to(&old.traces), ..Self::new(context, body) }
    }

    /// Previews the merge of `delta` without copying the whole object. The result has the body
    /// weight of the merged object, but little more content than the merge changes. Its context has
    /// only the actors that `delta` names.
    pub(super) fn outline_with(&self, delta: &Self) -> Self {
        // Copy the part that the delta can change.
        let removed = self.removals(delta);
        let context = self.context.of_actors(delta.reach().actors());
        let mut part = Self::new(context, self.body.touched(&delta.body, &removed));
        part.gone = self.gone.touched(&delta.gone);

        // The rest would keep its weight.
        let untouched_weight = self.weight - part.weight;
        part.merge_into(delta);
        part.weight += untouched_weight;
        part
    }

    /// Returns the context and the pending removals of `outline_with`, without a look at the
    /// content.
    pub(super) fn history_with(&self, delta: &Self) -> Self {
        let mut context = self.context.of_actors(delta.reach().actors());
        context.join(&delta.context);
        let mut gone = self.gone.touched(&delta.gone);
        gone.merge(&delta.gone, &context);
        Self { context, gone, ..Self::default() }
    }
}
