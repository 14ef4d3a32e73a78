//! Rebalancing: takes this node from one layout to the next, and lets it catch up after the loss of
//! its data.
//!
//! Suppose that n4 joins n1, n2 and n3. Both layouts are now active, and requests need a quorum in
//! each. No node directs the move. Each one takes its own steps, and *attests* them: it records
//! them in the cluster metadata.
//!
//! 1. Each node stores the new layout, and attests that it is *fenced*: it now refuses requests
//!    that do not know that layout.
//! 2. n4 *pulls* each of its partitions from P fenced old holders, and attests that it is *synced*.
//!    P = N - W + 1 holders have every acknowledged write among them.
//! 3. Any node that sees enough of these attestations *retires* the old layout
//!    (`ring::rebalancing`).
//! 4. The old holders hand over and delete the partitions that they no longer own (`dropped`).
//!
//! A node that has lost its data *recovers* in nearly the same way. It pulls its partitions from P
//! other holders that know of the loss, and then publishes a layout that names its new store.
//! `catching_up` decides which requests it serves meanwhile. If its region has too few complete
//! holders, it also pulls from the other regions (a *refill*). If too few are left anywhere,
//! `lost_votes` applies.
//!
//! `steps` takes every step that is possible. This *check* runs when the metadata or the reachable
//! nodes have changed, and when the last pull of a step is done. The pulls themselves are done by
//! anti-entropy.
//!
//! # Invariants
//!
//! - A node attests only progress that is durable, because other nodes delete their copies on its
//!   word.
//! - A node that may have lost a key never says that the key is absent, because a client would
//!   believe it.
//! - A layout stays until every new holder has pulled, and a partition until every owner has its
//!   content. So a planned change never lowers the number of copies.
//! - No layout names a store whose Paxos votes cannot be recovered, because it could grant a lock
//!   that is held. Only an operator can accept that.
//! - Incoming pulls count for one target only, because more may be written before the next.
//!
//! Source: Dynamo §4.9; docs/design/layouts.md#rebalancing. `ring::numbers` has the quorums.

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

    /// Returns the partitions that have moved to other nodes, and that this node must still compare
    /// with their owners (its *leftovers*).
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
