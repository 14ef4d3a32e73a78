//! News queue: which members have news that other members must still hear, and how often it was
//! sent.
//!
//! Shape: one entry per member. The claim is read from the roster at the moment it is sent, so
//! outdated news is never sent. Entries sent least often go first, then the oldest. News is
//! *urgent* (worth packets of its own) until it was sent `limit` times, the number from the papers.
//! After that it is sent as often again, but only in packets that leave anyway.
//! Reason for the second half: with 8 copies to random members of 50, one member in 3,000 gets none
//! of the copies, and would have to wait until the next push-pull. Source: SWIM §4.1; memberlist
//! `queue.go`.
//! Invariants: an entry is sent at most `2 * limit` times, unless newer news of the same member
//! arrives; there are never more entries than members.

use std::collections::{BTreeMap, BTreeSet};

use shoal_protocol::id::NodeId;

/// The queue. `queue` has the entries in the order in which they are sent, `by_node` finds the
/// entry of a member.
#[derive(Debug, Default)]
pub(crate) struct Broadcasts {
    queue: BTreeSet<QueueEntry>,
    by_node: BTreeMap<NodeId, QueueEntry>,
    /// Number of the entry, in the order in which entries were added.
    next_sequence: u64,
}

/// An entry. The fields are in the order by which entries are sorted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct QueueEntry {
    sent_count: u32,
    sequence: u64,
    news: News,
}

/// One entry, as `offer` presents it for sending.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct News {
    pub(crate) node: NodeId,
    /// Whether the member's description should be sent with the claim: it is new, and was sent
    /// fewer than `DESCRIBED_COUNT` times.
    pub(crate) is_described: bool,
}

/// What the caller of `offer` did with an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fit {
    /// The entry is in the packet.
    Sent,
    /// The entry does not fit, or is of no use to this receiver.
    Skipped,
    /// The packet has no space for any further entry.
    Full,
}

impl Broadcasts {
    /// Returns whether there is news worth a packet of its own.
    pub(crate) fn is_urgent(&self, limit: u32) -> bool {
        self.queue.first().is_some_and(|entry| entry.sent_count < limit)
    }

    /// Queues news of `node`; `is_described` says that its description is new too.
    pub(crate) fn add(&mut self, node: NodeId, is_described: bool) {
        let old = self.by_node.get(&node).copied();
        self.remove(node);
        // If an older entry still had a description to deliver, the new entry delivers it.
        let is_described = is_described || old.is_some_and(|entry| entry.news.is_described);
        self.insert(QueueEntry {
            sent_count: 0,
            sequence: self.next_sequence,
            news: News { node, is_described },
        });
        self.next_sequence += 1;
    }

    /// Drops the news of `node`.
    pub(crate) fn remove(&mut self, node: NodeId) {
        if let Some(entry) = self.by_node.remove(&node) {
            self.queue.remove(&entry);
        }
    }

    /// Offers the entries in order until `put` reports a full packet. An entry sent `2 * limit`
    /// times is dropped.
    pub(crate) fn offer(&mut self, limit: u32, mut put: impl FnMut(News) -> Fit) {
        let mut sent = Vec::new();
        for entry in &self.queue {
            match put(entry.news) {
                Fit::Sent => sent.push(*entry),
                Fit::Skipped => {}
                Fit::Full => break,
            }
        }
        for mut entry in sent {
            self.remove(entry.news.node);
            entry.sent_count += 1;
            entry.news.is_described &= entry.sent_count < DESCRIBED_COUNT;
            if entry.sent_count < 2 * limit {
                self.insert(entry);
            }
        }
    }

    fn insert(&mut self, entry: QueueEntry) {
        self.queue.insert(entry);
        self.by_node.insert(entry.news.node, entry);
    }
}

/// A description is sent with the first two copies only; a member that missed both asks for it.
/// Otherwise each member would get eight copies of 200 bytes where one is enough.
const DESCRIBED_COUNT: u32 = 2;

#[cfg(test)]
mod tests {
    use super::*;

    fn take(queue: &mut Broadcasts, limit: u32, capacity: usize) -> Vec<u64> {
        let mut taken = Vec::new();
        queue.offer(limit, |news| {
            if taken.len() == capacity {
                return Fit::Full;
            }
            taken.push(news.node.0);
            Fit::Sent
        });
        taken
    }

    #[test]
    fn news_sent_least_often_goes_first_and_ends_at_its_limit() {
        let mut queue = Broadcasts::default();
        for node in 1..=3 {
            queue.add(NodeId(node), false);
        }
        assert_eq!(take(&mut queue, 1, 2), [1, 2]);
        assert_eq!(take(&mut queue, 1, 2), [3, 1]);
        assert!(!queue.is_urgent(1));
        assert_eq!(take(&mut queue, 1, 9), [2, 3]);
        assert_eq!(take(&mut queue, 1, 9), [0; 0]);
    }

    #[test]
    fn newer_news_of_a_member_replaces_the_older_and_restarts_its_count() {
        let mut queue = Broadcasts::default();
        queue.add(NodeId(1), false);
        assert_eq!(take(&mut queue, 1, 9), [1]);
        queue.add(NodeId(1), false);
        assert!(queue.is_urgent(1));
        assert_eq!(take(&mut queue, 1, 9), [1]);
        assert_eq!(take(&mut queue, 1, 9), [1]);
        assert_eq!(take(&mut queue, 1, 9), [0; 0]);
    }

    #[test]
    fn a_description_is_sent_twice() {
        let mut queue = Broadcasts::default();
        queue.add(NodeId(1), true);
        queue.add(NodeId(1), false);
        let mut described = Vec::new();
        for _ in 0..4 {
            queue.offer(4, |news| {
                described.push(news.is_described);
                Fit::Sent
            });
        }
        assert_eq!(described, [true, true, false, false]);
    }

    #[test]
    fn a_skipped_entry_keeps_its_position() {
        let mut queue = Broadcasts::default();
        queue.add(NodeId(1), false);
        queue.add(NodeId(2), false);
        queue.offer(1, |news| if news.node == NodeId(1) { Fit::Skipped } else { Fit::Sent });
        assert_eq!(take(&mut queue, 1, 9), [1, 2]);
        assert_eq!(take(&mut queue, 1, 9), [1]);
    }
}
