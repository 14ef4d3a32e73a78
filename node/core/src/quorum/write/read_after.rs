//! Decides whether a successful write must be followed by a read of its key, for the sake of an
//! index.
//!
//! Each replica indexes its own copy. Suppose that n1 has added 3 to a number and n2, at the same
//! time, 4. A read shows 7, but no replica has an index entry for 7, so a query would miss the row.
//! The same can happen to the two fields of a compound index. Under such an index, the coordinator
//! therefore holds the response back until a read has brought the merged object to W replicas
//! (`task::read_after_write`).
//!
//! Source: docs/design/queries.md#compound-indexes-and-sums.

use shoal_protocol::peer::ApplyCause;

use super::Write;
use crate::quorum::{ClusterView, Scope};
use crate::rules::Rule;

impl Write {
    /// Sets `read_after` if an index needs it. This waits for the quorum, because an index can be
    /// created while the write is in flight.
    pub(super) fn plan_read_after(&mut self, cluster: ClusterView<'_>) {
        // A bulk load fills keys that no client has written, so there is nothing to merge.
        if self.content.cause == ApplyCause::Load {
            return;
        }

        // A quorum read need not see a write that is weak or counts on fallbacks. Queries promise
        // nothing for such a write until it has reached all replicas.
        let scope = self.quorum.scope;
        let skips_read =
            self.quorum.is_weak || (scope == Scope::Relay && Rule::RelaysEndWithRepair.is_broken());
        if cluster.indexes_merged_values(&self.place) && !skips_read && self.fallbacks_count() == 0
        {
            self.read_after = Some((Box::new(self.place.clone()), scope));
        }
    }
}
