//! Shares of a link between nodes for the requests of watches and for the reports of changes.
//!
//! Shape: a request for changes can wait for minutes, so flow control cannot count it until its response. Instead, each
//! of these messages counts for its tenant until it has left the link's outbox. A message beyond the share is not
//! sent. Cancellations need not count, because there is at most one for each request that was sent.
//! Source: docs/design/requests.md#watches. Units: bytes.
//! Invariant: a link's outbox holds a bounded amount of these messages, however short the deadlines of watches are.

use std::collections::{BTreeMap, VecDeque};

use shoal_core::admission::admits;
use shoal_protocol::id::Tenant;

/// The messages of watches that wait in one outbox.
#[derive(Debug, Default)]
pub(crate) struct WatchShares {
    waiting: VecDeque<WatchMessage>,
    /// The waiting bytes of each tenant that has any.
    shares: BTreeMap<Option<Tenant>, usize>,
    waiting_bytes: usize,
    /// All bytes that have left the outbox, also those of other messages.
    written_bytes: u64,
}

#[derive(Debug)]
struct WatchMessage {
    tenant: Option<Tenant>,
    bytes: usize,
    /// The value of `written_bytes` at which the message has left.
    end: u64,
}

impl WatchShares {
    /// Returns whether a tenant may queue another message.
    pub(crate) fn has_capacity(&self, tenant: Option<Tenant>) -> bool {
        let own = self.shares.get(&tenant).copied().unwrap_or(0);
        own < SHARE_BYTES && admits(WINDOW_BYTES, self.waiting_bytes, own, 1)
    }

    /// Counts a message of `bytes`, with which the outbox now holds `outbox_bytes`.
    pub(crate) fn queued(&mut self, tenant: Option<Tenant>, bytes: usize, outbox_bytes: usize) {
        self.waiting.push_back(WatchMessage { tenant, bytes, end: self.written_bytes + outbox_bytes as u64 });
        *self.shares.entry(tenant).or_default() += bytes;
        self.waiting_bytes += bytes;
    }

    /// Frees the messages that have left with the next `bytes` of the outbox.
    pub(crate) fn written(&mut self, bytes: usize) {
        self.written_bytes += bytes as u64;
        while let Some(left) = self.waiting.pop_front_if(|message| message.end <= self.written_bytes) {
            self.waiting_bytes -= left.bytes;
            if let Some(share) = self.shares.remove(&left.tenant).filter(|share| *share > left.bytes) {
                self.shares.insert(left.tenant, share - left.bytes);
            }
        }
    }
}

/// Waiting bytes of one tenant. The usual requests of all watches of an event loop fit several times.
const SHARE_BYTES: usize = 1 << 20;
/// Waiting bytes of all tenants: a window of flow control. Tenants with few bytes have a reserve beyond that.
const WINDOW_BYTES: usize = 16 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    const REPORT_BYTES: usize = 16 << 10;

    /// Queues reports of a tenant while it has capacity, behind `other_bytes` of other messages. Returns their
    /// bytes.
    fn fill(shares: &mut WatchShares, tenant: u64, other_bytes: usize) -> usize {
        let (tenant, before) = (Some(Tenant::of(tenant)), shares.waiting_bytes);
        while shares.has_capacity(tenant) {
            shares.queued(tenant, REPORT_BYTES, other_bytes + shares.waiting_bytes + REPORT_BYTES);
        }
        shares.waiting_bytes - before
    }

    #[test]
    fn a_message_counts_until_it_has_left_behind_the_earlier_ones() {
        let mut shares = WatchShares::default();
        assert_eq!(fill(&mut shares, 1, 100), SHARE_BYTES);
        shares.written(100 + REPORT_BYTES - 1);
        assert!(!shares.has_capacity(Some(Tenant::of(1))));
        shares.written(1);
        assert_eq!(fill(&mut shares, 1, 0), REPORT_BYTES);
        shares.written(SHARE_BYTES);
        assert!(shares.waiting.is_empty() && shares.shares.is_empty());
    }

    #[test]
    fn many_principals_together_fill_a_window_and_its_reserve() {
        let mut shares = WatchShares::default();
        let bytes: Vec<_> = (0..1_000).map(|tenant| fill(&mut shares, tenant, 0)).collect();
        assert!((1..SHARE_BYTES).contains(&bytes[20]), "{}", bytes[20]);
        assert!((WINDOW_BYTES..2 * WINDOW_BYTES).contains(&shares.waiting_bytes));
    }
}
