//! Last write wins: dropping the register values that have lost.
//!
//! An `lww` keyspace merges like any other, and keeps concurrent values as siblings. A read shows
//! only the one with the greatest (hlc, dot). The others, the *losers*, only take space, so a store
//! drops them after each merge. Their dots stay in the context, which makes this an ordinary
//! removal that spreads to the other replicas.
//!
//! Source: docs/design/data-model.md#types. Dynamo §6 calls this "timestamp based reconciliation".

use crate::causality::Context;
use crate::object::Object;
use crate::object::body::Body;
use crate::object::join::Join;

impl Object {
    /// Keeps only the winning value of each register, nested ones too: the one with the greatest
    /// (hlc, dot). For `lww` keyspaces. The context still covers the dropped values, so merging
    /// removes them from other replicas, too.
    pub fn prune_lww(&mut self) {
        let mut join = Join::new(&self.context);
        self.body.prune_lww(&mut join);
        self.weight = join.finish(self.weight);
    }

    /// Returns the dots of the register values that `prune_lww` would drop (for `lww` keyspaces).
    /// Merging an object with this context drops them as well.
    #[must_use]
    pub fn lww_losers(&self) -> Context {
        let mut losers = Context::default();
        self.body.each_lww_loser(&mut |dot| losers.insert(dot));
        losers
    }

    /// Does the same as `lww_losers` if `delta` was the last change and no register had a losing
    /// value before it. Looks only at the registers that `delta` writes to.
    #[must_use]
    pub fn lww_losers_by(&self, delta: &Self) -> Context {
        let mut losers = Context::default();
        self.body.each_lww_loser_by(&delta.body, &mut |dot| losers.insert(dot));
        losers
    }

    /// Drops the values of `lww_losers_by`, and returns their dots.
    pub fn prune_lww_by(&mut self, delta: &Self) -> Context {
        let mut losers = Vec::new();
        self.body.each_lww_loser_by(&delta.body, &mut |dot| losers.push(dot));
        if !losers.is_empty() {
            self.remove(&losers, &Body::default());
        }
        losers.into_iter().collect()
    }
}
