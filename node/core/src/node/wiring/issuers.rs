//! Connects the keys of issuers with the policy, the host and the store.

use shoal_protocol::time::Now;

use crate::cluster::issuers::{FetchedKeys, IssuerKeys};
use crate::node::{Effect, Node};

impl Node {
    /// Returns the keys with which the host verifies the tokens of the policy's issuers.
    #[must_use]
    pub const fn issuer_keys(&self) -> &IssuerKeys {
        &self.cluster.issuers
    }

    pub(crate) fn follow_issuers(&mut self) {
        let policy = &self.cluster.policy;
        self.cluster.issuers.follow(
            policy.file().issuer.values().map(|one| (one.url.as_str(), one.jwks.as_deref())),
        );
    }

    pub(crate) fn fetch_issuer_keys(&mut self, now: Now, out: &mut Vec<Effect>) {
        out.extend(
            self.cluster.issuers.begin_fetches(now).into_iter().map(Effect::FetchIssuerKeys),
        );
    }

    /// Takes the outcome of a fetch. Nothing waits for the write, because the next fetch repeats
    /// it.
    pub(crate) fn take_issuer_keys(&mut self, fetched: FetchedKeys, out: &mut Vec<Effect>) {
        if self.cluster.issuers.take(fetched) {
            self.write_blob(ISSUERS_BLOB, self.cluster.issuers.stored(), out);
        }
    }
}

/// The name of the blob that holds the last key set of each issuer.
pub(crate) const ISSUERS_BLOB: &str = "issuers";
