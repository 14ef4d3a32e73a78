//! What a round does when a disk is nearly full, or a quota is used up.
//!
//! The requests of several tenants share a round, and one state. A lack of space must fail only
//! those that cause it. Reads must go on, and so must the steps that end a transaction, since its
//! keys stay blocked until then.

use shoal_protocol::error::RequestError;

use crate::paxos::queue::{KeyQueue, Waiter};
use crate::paxos::{Proposer, ProposerContext};

impl<T: Clone> Proposer<T> {
    /// Ends the writes to a new key that may not create a row. This must happen before `Prepare`,
    /// because even a promise creates the row.
    pub(super) fn refuse_writes_without_space_for_row(
        &mut self,
        cx: &mut ProposerContext<'_, T>,
        queue: &mut KeyQueue<T>,
    ) {
        let now = cx.cluster.now.instant;
        for waiter in std::mem::take(&mut queue.batch) {
            let mut refusal = waiter.lack_of_space(cx.cluster, &queue.place);
            if refusal.is_none() && waiter.write.is_some() {
                refusal = cx.cluster.quotas.throttle_new_row(now, &queue.place, 0).err();
            }
            match refusal {
                Some(error) => self.give_up(cx, waiter, error),
                None => queue.batch.push(waiter),
            }
        }
    }

    /// Ends a round that replicas have refused for lack of space. Fails the requests that are to
    /// blame; the others get another round.
    pub(super) fn fail_for_space(
        &mut self,
        cx: &mut ProposerContext<'_, T>,
        queue: &mut KeyQueue<T>,
    ) {
        let writer = queue.writer();
        let is_mixed = queue.batch.iter().any(Waiter::ends_transaction)
            && queue.batch.iter().any(is_ordinary_write);

        let is_to_blame = |waiter: &mut Waiter<T>| match writer {
            // Replicas accept the end of a transaction, unless other writes come with it.
            _ if is_mixed => is_ordinary_write(waiter),
            // The round was charged to this tenant, and replicas may refuse only that one.
            Some(writer) => waiter.tenant == writer && waiter.write.is_some(),
            // A read had to write the state again, and could not.
            None => true,
        };
        for waiter in queue.batch.extract_if(.., is_to_blame) {
            self.give_up(cx, waiter, RequestError::DiskFull);
        }
        queue.retries.failed_sponsor = writer;
        queue.release_permit(&mut self.shares);
    }
}

/// Returns whether a request is a write other than a step that ends a transaction.
fn is_ordinary_write<T>(waiter: &Waiter<T>) -> bool {
    waiter.write.is_some() && !waiter.ends_transaction()
}
