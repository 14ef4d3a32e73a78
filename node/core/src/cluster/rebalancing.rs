//! Rebalancing: takes this node from one layout to the next, and lets it catch up after a loss.
//!
//! Shape: a *check* (`steps`) runs when views or connections have changed, and when the last pull
//! that a step needs is done. It takes every step that the durable cluster metadata allows:
//!
//! - attest that this store knows the active layouts (it is *fenced*);
//! - choose the partitions to pull, and the nodes to pull them from;
//! - attest that this store has pulled enough (it is *synced*);
//! - ask for a layout that names this store, once it has caught up;
//! - retire an older layout when nothing depends on it any more.
//!
//! There are two reasons to pull a partition. It is *incoming* if it moves here from an older
//! layout: then it is pulled from P fenced holders of that layout. It is *recovered* if an active
//! layout names an earlier store of this node: then it is pulled from P other holders that have met
//! this store.
//! P is N - W + 1: so many holders have every acknowledged write among them. To *attest* a step is
//! to record it in the cluster metadata. Two stores have *met* when they have exchanged that state
//! durably (`ClusterMetadata::has_met`).
//!
//! Holders are counted in this node's replica set. If that is short of complete ones, it is
//! *refilled*: both kinds of pull then also need P holders of every other set.
//!
//! `catching_up` decides which requests are served meanwhile, and `dropped` deletes the partitions
//! that moved away. `lost_votes` holds the steps back that would let a store vote after most
//! holders have lost their data.
//! Source: docs/design/layouts.md#rebalancing; the numbers are in `ring::numbers`.
//! Invariants: pulls for one target do not count for another; a node attests only what is durable.

mod catching_up;
mod dropped;
mod effect;
mod input;
mod lost_votes;
mod pulls;
mod steps;
mod view;

use std::collections::BTreeSet;

use shoal_protocol::id::{LayoutId, Partition};
use shoal_protocol::layout::StoreMark;
use shoal_protocol::time::Instant;

use self::dropped::DroppedPartitions;
pub(crate) use self::effect::Effect;
pub(crate) use self::input::Input;
pub(crate) use self::lost_votes::LostVotes;
use self::pulls::Pulls;
pub(crate) use self::steps::evidence;
pub(crate) use self::view::RebalancingView;

/// The progress of the partitions that move to this node and away from it.
#[derive(Debug, Default)]
pub(crate) struct Rebalancing {
    /// The store that pulls, and the target layout.
    goal: Option<(StoreMark, LayoutId)>,
    pulls: Pulls,
    /// Whether a check must run after the current input.
    is_due: bool,
    /// The number of peers that this store had met at the last check.
    met_count: usize,
    /// Layouts that do not name this store, although it has all the data that they assign to this
    /// node.
    caught_up: BTreeSet<LayoutId>,
    lost_votes: LostVotes,
    dropped: DroppedPartitions,
}

impl Rebalancing {
    /// Handles one input, and appends the effects to `out` in order.
    pub(crate) fn handle(
        &mut self,
        now: Instant,
        view: &RebalancingView<'_>,
        input: Input,
        out: &mut Vec<Effect>,
    ) {
        match input {
            Input::Tick => {
                if std::mem::take(&mut self.is_due) {
                    self.check(now, view, out);
                }
            }
            Input::Changed | Input::PullsWithdrawn => self.check(now, view, out),
            Input::Met { peers_count } => {
                self.is_due |= std::mem::replace(&mut self.met_count, peers_count) != peers_count
            }
            Input::Leased | Input::MemberDown => self.is_due = true,
            Input::Pulled { partition, from } => self.is_due |= self.pulls.done((partition, from)),
            Input::NotPulled { partition, from } => {
                self.is_due |= self.pulls.failed(now, (partition, from))
            }
            Input::LayoutsChanged => self.dropped.layouts_changed(view, out),
            Input::StoreReopened => dropped::search(view, out),
            Input::Listed(partitions) => self.dropped.listed(view, partitions, out),
            Input::Equal { partition, with } => {
                self.dropped.handed_over(view, partition, with, out)
            }
            Input::LossNoted => self.dropped.drop_rows(view, out),
            Input::Dropping { id, partition } => self.dropped.began(id, partition),
            Input::Dropped { id } => self.is_due |= self.dropped.finished(id),
            Input::StoreFailed => self.dropped.failed(),
        }
    }

    /// Returns a time in the past if a check is due. The module has no timers: it only defers a
    /// check until the node has handled its current input.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.is_due.then_some(Instant(0))
    }

    /// Returns the number of pending pulls, and the number of all pulls for the present target.
    pub(crate) fn counts(&self) -> (u64, u64) {
        self.pulls.counts()
    }

    pub(crate) const fn lost_votes(&self) -> &LostVotes {
        &self.lost_votes
    }

    /// Returns the partitions that this node gave away, and must still compare with their owners.
    pub(crate) const fn unsynced_leftovers(&self) -> &BTreeSet<Partition> {
        &self.dropped.unsynced_leftovers
    }

    /// Returns whether all leftovers that were found are handed over and deleted.
    pub(crate) fn has_dropped_leftovers(&self) -> bool {
        self.dropped.is_empty()
    }

    /// Returns whether this store has all data that a layout assigns to this node, although the
    /// layout does not name it.
    fn has_caught_up(&self, layout: LayoutId) -> bool {
        self.caught_up.contains(&layout)
    }
}
