//! The part of the server's state that the writer of an operation had read, with the proofs that
//! nodes require.
//!
//! An entry keeps no more of the object than its operation can remove. A node accepts a removal
//! only with a *proof* that the client has read these events: a context that a node has sealed. A
//! client cannot open it, so each proof is stored with the events that it proves.

use serde::{Deserialize, Serialize};
use shoal_protocol::causality::{Context, Dot, EncodedContext};
use shoal_protocol::client::CONTEXTS_COUNT_MAX;
use shoal_protocol::id::Actor;
use shoal_protocol::object::{BindError, Object, Operation, TypeTag};
use shoal_protocol::time::Hlc;

use super::outbox::{PREVIEW, preview};

/// A part of an object, and the proofs that it was read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Seen {
    pub(super) object: Object,
    pub(super) proofs: Proofs,
}

impl Seen {
    /// Returns the part of `base` that `operation` can remove or depends on. With this part, the
    /// operation has the same effect as with all of `base`.
    pub(super) fn by(
        operation: &Operation,
        hlc: Hlc,
        base: &Object,
        proofs: &Proofs,
    ) -> Result<Self, BindError> {
        // Try the operation out, to see what it removes. If that is nothing, nothing is kept.
        let delta = preview(operation, hlc, base)?;
        let mut removed = base.removed_by(&delta);
        removed.join(&base.lifetime_dots(operation));
        // It also depends on the edits that it keeps, and on which document it is for.
        let mut needed = base.kept_by(operation);
        let keeps_edits = !needed.is_empty() || base.resets_more_than(operation, 0);
        if operation.type_tag() == Some(TypeTag::Map) {
            needed.join(&base.marker_dots());
        }
        if removed.is_empty()
            && needed.is_empty()
            && !operation.resets_counters()
            && !base.resets_more_than(operation, 0)
        {
            return Ok(Self::default());
        }
        // Choose the events that the entry counts as seen. An operation that may reset counters
        // keeps the whole context: at a crowded key, only that tells the node which additions the
        // writer had seen.
        let (known, is_whole) = if let Operation::Patch(patch) = operation {
            (base.context().clone(), patch.is_whole())
        } else {
            let own = Context::from_iter([Dot { actor: PREVIEW, n: 1 }]);
            let known = if base.resets_more_than(operation, 0) || !needed.is_empty() {
                base.context().clone()
            } else {
                delta.reach().minus(&own)
            };
            (known, matches!(operation, Operation::Replace { .. } | Operation::Delete))
        };
        // An operation that replaces everything needs only the context, unless it keeps edits.
        if keeps_edits || !is_whole {
            needed.join(&removed);
        }
        Ok(Self { object: base.part(&needed, &known), proofs: proofs.clone() })
    }

    pub(super) fn merge(&mut self, other: &Self) {
        self.object.merge_into(&other.object);
        self.proofs.join(&other.proofs);
    }

    /// Removes the events of other sessions that no proof covers. Nodes refuse an operation that
    /// removes unproven events.
    pub(super) fn drop_unproven(&mut self, own: Actor) {
        let context = self.object.context();
        let own = context.of_actors(std::iter::once(own)).after(context.floor());
        let unproven = context.minus(&self.proofs.proven()).minus(&own);
        if !unproven.is_empty() {
            self.object = self.object.as_seen_by(&context.minus(&unproven));
        }
    }
}

/// Sealed contexts of one place, the oldest first. A proof is kept only while it covers something
/// that the others do not. So their number does not grow with the number of writes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Proofs(Vec<(Context, EncodedContext)>);

impl Proofs {
    /// Adds the proof `sealed` for `context`, and drops those that the others make redundant.
    ///
    /// In an expiring keyspace, a row vanishes with its context, so later proofs do not cover
    /// earlier ones. Therefore the oldest proof also goes when there are more than a request may
    /// have.
    pub(super) fn add(&mut self, context: &Context, sealed: &EncodedContext) {
        if self.0.iter().any(|(known, _)| known.covers_all(context)) {
            return;
        }
        self.0.push((context.without_gaps(), sealed.clone()));
        // Rotate through the list once, and put back only the proofs that are still needed.
        for _ in 0..self.0.len() {
            let proof = self.0.remove(0);
            if self.0.len() < CONTEXTS_COUNT_MAX && !self.proven().covers_all(&proof.0) {
                self.0.push(proof);
            }
        }
    }

    pub(super) fn join(&mut self, other: &Self) {
        for (context, sealed) in other.0.iter() {
            self.add(context, sealed);
        }
    }

    /// Returns the events that the proofs cover.
    pub(super) fn proven(&self) -> Context {
        let mut proven = Context::default();
        for (context, _) in self.0.iter() {
            proven.join(context);
        }
        proven
    }

    pub(super) fn sealed(&self) -> Vec<EncodedContext> {
        self.0.iter().map(|(_, sealed)| sealed.clone()).collect()
    }
}
