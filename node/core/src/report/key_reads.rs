//! Limits the keys that are explained for one tenant at a time.
//!
//! The requests of `explain` do not pass the coordinator's flow control, and each response can be a
//! large object.
//! Invariant: a key counts until all nodes have responded, even if its client has left or has a
//! short deadline.

use std::collections::BTreeSet;

use shoal_protocol::id::Tenant;
use shoal_protocol::time::Instant;

use crate::admission::{Account, RESPONSE_WITHIN};

/// The explained keys for which responses of nodes are missing.
#[derive(Debug)]
pub(super) struct KeyReads(Vec<OpenKeyRead>);

#[derive(Debug)]
struct OpenKeyRead {
    account: Account,
    /// When the missing responses count as lost.
    until: Instant,
    /// The numbers of the open requests.
    requests: BTreeSet<u64>,
}

impl KeyReads {
    pub(super) const fn new() -> Self {
        Self(Vec::new())
    }

    pub(super) fn admits(&self, now: Instant, tenant: Tenant) -> bool {
        let open =
            || self.0.iter().filter(|read| read.until > now).map(|read| read.account.tenant());
        open().filter(|other| *other == tenant).count() < KEYS_MAX
            && open().filter(|other| other.credential == tenant.credential).count() < 2 * KEYS_MAX
    }

    pub(super) fn began(
        &mut self,
        now: Instant,
        deadline: Instant,
        account: &Account,
        requests: BTreeSet<u64>,
    ) {
        self.0.retain(|read| read.until > now);
        self.0.push(OpenKeyRead {
            account: account.clone(),
            until: deadline.max(now + RESPONSE_WITHIN),
            requests,
        });
    }

    pub(super) fn on_response(&mut self, number: u64) {
        self.0.retain_mut(|read| {
            read.requests.remove(&number);
            !read.requests.is_empty()
        });
    }
}

/// Keys of one tenant at a time; its credential has twice as many. Objects of the largest default
/// size then fill an eighth of a connection's buffer.
const KEYS_MAX: usize = 2;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admission::Budget;

    #[test]
    fn explained_keys_count_for_their_principal_until_all_nodes_have_responded_whatever_the_deadline()
     {
        let mut reads = KeyReads::new();
        let ada = Budget::new(1).account("ada");
        reads.began(Instant(0), Instant(1), &ada, [1, 2].into());
        reads.began(Instant(0), Instant(1), &ada, [3, 4].into());

        reads.on_response(1);
        assert!(!reads.admits(Instant(2), "ada".into()) && reads.admits(Instant(2), "bob".into()));
        assert!(reads.admits(Instant(0) + RESPONSE_WITHIN, "ada".into()), "responses can get lost");
        reads.on_response(2);
        assert!(reads.admits(Instant(2), "ada".into()));
    }
}
