//! Tombstone GC: closes days, and releases a node that has left.
//!
//! Shape: replicas refuse the actors of a day as soon as the next day has begun. Their writes can then be in two places
//! besides their holders: in hints, and in the *leftovers* of past owners. A node that has neither *closes* the day if it is a
//! member, and otherwise *releases* itself, so that the horizon no longer waits for it.
//! Source: docs/design/tombstone-gc.md#rounds.
//! Invariants: a day is closed for one layout, because the next one makes new leftovers. No member closes a day before all
//! nodes that have left are released.

use shoal_protocol::id::{LayoutId, NodeId};
use shoal_protocol::time::Day;
use shoal_storage::rules::Rule;

use super::record::Record;
use super::{Effect, GcView};
use crate::cluster::metadata::{ClusterMetadata, Stability};

#[derive(Debug, Default)]
pub(super) struct Closing {
    /// The day and layout of the last `Effect::SearchLeftovers`.
    searched: Option<(Day, LayoutId)>,
}

impl Closing {
    /// Closes the last day in `news`, or notes in `record` that this node has handed everything over.
    pub(super) fn advance(
        &mut self,
        view: &GcView<'_>,
        record: &mut Record,
        news: &mut Stability,
        out: &mut Vec<Effect>,
    ) {
        let Some(layout) = view.only_layout() else { return };
        let (day, is_member) = (view.metadata.calendar().closed(), layout.lists(view.me));
        let has_leftovers = view.own.has_leftovers || is_member && view.past_owners().next().is_some();
        if is_member && day <= view.closed_by(view.me) || has_leftovers && !Rule::LeftoversFirst.is_broken() {
            return;
        }

        // A repair that was in flight can have brought rows back into a dropped partition.
        if self.searched.replace((day, layout.id())) != self.searched {
            return out.push(Effect::SearchLeftovers);
        }
        if view.own.has_hints && !Rule::HintsFirst.is_broken() {
            tracing::debug!(day = day.0, "tombstone GC: waiting for hinted handoff");
            return;
        }

        if is_member {
            tracing::debug!(day = day.0, "tombstone GC: closing a day");
            // After a change of the store or the layout, the earlier entry can win. The next day then replaces it.
            let own = news.members.entry(view.me).or_default();
            own.closed = own.closed.max(Some((day, view.own.incarnation, layout.id())));
        } else {
            record.emptied = view.revision();
        }
    }
}

/// Returns whether this node must exchange no rows with `peer`, because a round without the peer has begun. A write that a
/// removed node brought now would not reach all holders before they purge.
pub(crate) fn is_closed_to(metadata: &ClusterMetadata, me: NodeId, peer: NodeId) -> bool {
    let stability = metadata.state().stability();
    metadata.target().filter(|target| !target.lists(peer)).is_some_and(|target| {
        let closed = stability.members.get(&me).and_then(|own| own.closed);
        closed.is_some_and(|(day, _, layout)| day > stability.horizon.day && layout == target.id())
    })
}
