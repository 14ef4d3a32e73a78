//! Tombstone GC, step 1: closes days, and releases a node that has left.
//!
//! Shape: replicas refuse the actors of a day as soon as the next day has begun. Their writes can
//! then be in two places besides their holders: in hints, and in the *leftovers* of past owners:
//! their rows of partitions that they have given away. A node that has delivered both *closes* the
//! day if it is a member, and otherwise *releases* itself, so that the horizon no longer waits for
//! it.
//! Source: docs/design/tombstone-gc.md#rounds.
//! Invariants: a day is closed for one layout, because the next one makes new leftovers. No member
//! closes a day before all nodes that have left are released.

use shoal_protocol::id::{LayoutId, NodeId};
use shoal_protocol::time::{Day, Instant};

use super::record::Record;
use super::{Effect, GcView};
use crate::cluster::metadata::{ClusterMetadata, Stability};
use crate::rules::Rule;

#[derive(Debug, Default)]
pub(super) struct Closing {
    /// The day and layout of the last `Effect::SearchLeftovers`.
    searched: Option<(Day, LayoutId)>,
    /// The hints that arrived until this time must be delivered.
    hints_until: Option<Instant>,
    /// See `are_remaining_hints_harmless`.
    is_second_lap: bool,
}

impl Closing {
    /// Closes the last day in `stability`, or notes in `record` that this node has handed
    /// everything
    /// over.
    pub(super) fn advance(
        &mut self,
        view: &GcView<'_>,
        record: &mut Record,
        stability: &mut Stability,
        out: &mut Vec<Effect>,
    ) {
        let Some(layout) = view.only_layout() else { return };
        let day = view.metadata.calendar().closed();
        let is_member = layout.lists(view.me);
        // A member also waits for the leftovers of the nodes that have left.
        let has_leftovers =
            view.own.has_leftovers || is_member && view.past_owners().next().is_some();
        let is_closed = is_member && day <= view.closed_by(view.me);
        if is_closed || has_leftovers && !Rule::LeftoversFirst.is_broken() {
            return;
        }

        // A repair that was in flight can have brought rows back into a dropped partition.
        let searched = Some((day, layout.id()));
        if self.searched != searched {
            *self = Self { searched, ..Self::default() };
            return out.push(Effect::SearchLeftovers);
        }

        // A node that leaves must deliver all its hints. A member may keep recent ones.
        let is_delivered = view
            .own
            .oldest_hint
            .is_none_or(|oldest| is_member && self.are_remaining_hints_harmless(view.now, oldest));
        if !is_delivered && !Rule::HintsFirst.is_broken() {
            tracing::debug!(day = day.0, "tombstone GC: waiting for hinted handoff");
            return;
        }

        if is_member {
            tracing::debug!(day = day.0, "tombstone GC: closing a day");
            // Entries merge by their maximum. After a change of the store or the layout, an earlier
            // entry for the same day can therefore win. The next day then replaces it.
            let own = stability.members.entry(view.me).or_default();
            own.closed = own.closed.max(Some((day, view.own.incarnation, layout.id())));
        } else {
            record.emptied = view.revision();
        }
    }

    /// Returns whether the remaining hints are harmless. Under steady sloppy writes, some can
    /// remain at all times.
    ///
    /// A *lap* is over when all hints from before its start are delivered. The first lap delivers
    /// the writes of the day. Such a write stays in its hint if a newer one was merged into it
    /// meanwhile. The second lap delivers the newer one, which keeps the holders from removing the
    /// row with its tombstones.
    fn are_remaining_hints_harmless(&mut self, now: Instant, oldest: Instant) -> bool {
        let is_lap_over = oldest > *self.hints_until.get_or_insert(now);
        if is_lap_over && !self.is_second_lap {
            self.hints_until = Some(now);
            self.is_second_lap = true;
            return false;
        }
        is_lap_over
    }
}

/// Returns whether this node must exchange no rows with `peer`, because a round without the peer
/// has begun. A write that a removed node brought now would not reach all holders before they
/// purge.
pub(crate) fn is_closed_to(metadata: &ClusterMetadata, me: NodeId, peer: NodeId) -> bool {
    let stability = metadata.state().stability();
    metadata.target().filter(|target| !target.lists(peer)).is_some_and(|target| {
        let closed = stability.members.get(&me).and_then(|own| own.closed);
        closed.is_some_and(|(day, _, layout)| day > stability.horizon.day && layout == target.id())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hints_that_keep_arriving_hold_a_day_open_for_two_laps() {
        let mut closing = Closing::default();
        let checks = [(10, 5), (20, 10), (30, 11), (40, 30), (50, 31)];
        let lapped = checks.map(|(now, oldest)| {
            closing.are_remaining_hints_harmless(Instant(now), Instant(oldest))
        });
        assert_eq!(lapped, [false, false, false, false, true]);
    }
}
