//! Adapts a read to a change of the cluster while it is in flight.
//!
//! - A new *layout* moves partitions to other nodes. The read then needs R replies under that
//!   layout, too. Earlier replies still count, because they were given after the read began.
//! - A new *horizon* lets replicas purge the tombstones of further days. Earlier replies are then
//!   dropped. If a deleted value from before the purge were merged with a copy that has lost its
//!   tombstone, the value would come back.
//!
//! Source: docs/design/layouts.md#rebalancing; docs/design/tombstone-gc.md.

use super::creating::asking_order;
use super::merged::ReadReplies;
use super::{Read, ReadQuorum};
use crate::quorum::{OpContext, VIEW_RETRY};

impl Read {
    /// Adds the quorums of newly active layouts, and asks the replicas that they need.
    pub(crate) fn view_changed(&mut self, cx: &mut OpContext<'_>) {
        // This matters even after the response, because read repair would spread the merge.
        if self.replies.horizon != cx.cluster.calendar.horizon {
            self.replies.horizon = cx.cluster.calendar.horizon;
            self.discard_replies(cx);
        }
        if self.has_responded() {
            return;
        }

        let ReadQuorum { scope, r, .. } = self.quorum;
        if let Ok((tally, _)) = scope.quorum(cx.cluster, self.partition, r, |numbers| numbers.r) {
            self.tally.add_quorums(tally);
        }

        let owners = cx.cluster.rings.owners(self.partition);
        self.replicas.primaries_count = self.replicas.primaries_count.max(owners.len());
        for node in asking_order(cx.cluster, &self.place, owners) {
            if !self.is_asked(node) && !self.replicas.candidates.contains(&node) {
                self.replicas.candidates.push(node);
            }
        }
        self.send_to_enough(cx);
    }

    /// Drops all replies, and has their replicas asked again.
    pub(super) fn discard_replies(&mut self, cx: &mut OpContext<'_>) {
        let horizon = self.replies.horizon;
        let discarded = std::mem::replace(&mut self.replies, ReadReplies::new(horizon));
        for (node, _) in discarded.digests {
            self.tally.revoke(node);
            self.tally.await_again(node);
            self.replicas.to_retry.insert(node);
        }
        cx.wake_at(cx.cluster.now.instant + VIEW_RETRY);
    }
}
