//! Push-pull: the comparison of whole member lists, and requests for missing descriptions.
//!
//! Gossip reaches every member only with high probability, and not at all across a network
//! partition. So each node now and then compares its list with that of a random member. This is not
//! in SWIM; it comes from memberlist, which always sends the whole list. Here equal lists cost one
//! small message:
//!
//! ```text
//!    n1 ---- PushPull: a hash of n1's list ---------------> n2
//!    n1 <--- Claims: all of n2's, if its hash differs ----- n2
//!    n1 ---- NewerClaims: those that n2 lacks ------------> n2
//! ```
//!
//! Claims name descriptions only by their digests. `Want` asks for missing ones, and `Described`
//! brings them.
//!
//! Invariants: a description is requested at most once per probe timeout; a message is never larger
//! than its limit.

use std::collections::BTreeMap;
use std::time::Duration;

use shoal_protocol::id::NodeId;
use shoal_protocol::time::Instant;

use super::Gossip;
use crate::claim::{Claim, Version};
use crate::member::{Liveness, Member};
use crate::message::{BYTES_MAX, Body, Description, Draft, WANT_COUNT_MAX};
use crate::output::Output;
use crate::random;

/// Members with a missing description.
#[derive(Debug, Default)]
pub(super) struct Wanted {
    /// Time of the last request for each.
    requested: BTreeMap<NodeId, Instant>,
    /// To be requested from the sender of the message that is being handled.
    to_request: Vec<NodeId>,
}

impl Wanted {
    /// Notes that the description of `node` is missing. It is requested unless it was requested
    /// within `pause`, or `WANT_COUNT_MAX` requests are open.
    pub(super) fn add(&mut self, now: Instant, node: NodeId, pause: Duration) {
        self.requested.retain(|_, at| now.since(*at) < pause);
        if self.requested.len().max(self.to_request.len()) < WANT_COUNT_MAX
            && !self.requested.contains_key(&node)
        {
            self.requested.insert(node, now);
            self.to_request.push(node);
        }
    }

    pub(super) fn remove(&mut self, node: NodeId) {
        self.requested.remove(&node);
    }
}

impl Gossip {
    /// Adds a member that was met on a connection, which is how a node joins. The incarnation is
    /// unknown at first: only the member itself has it, and a push-pull brings it.
    pub(super) fn met(&mut self, now: Instant, member: Member, out: &mut Vec<Output>) {
        let node = member.node;
        if node == self.own.node() {
            return;
        }

        let description = Description::of(member);
        let version = Version {
            incarnation: 0,
            boot_nonce: description.member.boot_nonce,
            digest: description.bytes.digest(),
        };
        match self.roster.find(node) {
            Some(record) => {
                let is_known = record.describes(version) && record.claim.state == Liveness::Alive;
                if is_known {
                    return;
                }
            }
            None => {
                // A member on an authenticated connection is real. In a full list, it displaces one
                // that is known only from rumours.
                if let Some(evicted) = self.roster.evictable() {
                    self.forget(evicted, out);
                }
                self.add(now, Claim::new(node, Liveness::Alive, version), description, out);
            }
        }

        self.roster.note_contact(node);
        self.push_pull(node, out);
    }

    /// Compares lists with a random alive member and with a random down member when each is due.
    pub(super) fn push_pull_next(&mut self, now: Instant, out: &mut Vec<Output>) {
        let rng = &mut self.rng;
        let mut chosen = Vec::new();
        if self.timers.push_pull <= now {
            self.timers.push_pull =
                now + self.config.push_pull_period * push_pull_scale(self.roster.live_count() + 1);
            chosen.extend(self.roster.choose(rng, 1, |claim| claim.state == Liveness::Alive));
        }

        // Nothing else contacts members that are down. Without this, the two sides of a partition
        // could stay apart.
        if self.timers.down_retry <= now {
            let period = self.config.down_retry_period;
            self.timers.down_retry = now + period / 2 + random::time_below(rng, period);
            chosen.extend(self.roster.choose(rng, 1, |claim| claim.state == Liveness::Down));
        }
        for to in chosen {
            self.push_pull(to, out);
        }
    }

    fn push_pull(&self, to: NodeId, out: &mut Vec<Output>) {
        let summary = self.roster.summary(&self.own.claim());
        send_message(to, self.draft(to, &Body::PushPull { summary }, BYTES_MAX), out);
    }

    /// Sends all claims if the other side's list has a different summary.
    pub(super) fn on_push_pull(&self, from: NodeId, summary: u64, out: &mut Vec<Output>) {
        if summary != self.roster.summary(&self.own.claim()) {
            self.send_claims(from, &Body::Claims, |_| true, out);
        }
    }

    /// Responds to a whole list with the claims that win over the other side's, or have a different
    /// version. It also sends the members that are alive here and down there: the other side then
    /// probes them, and may find that they are alive.
    pub(super) fn send_newer_claims(&self, from: NodeId, theirs: &[Claim], out: &mut Vec<Output>) {
        let theirs: BTreeMap<_, _> = theirs.iter().map(|claim| (claim.node, claim)).collect();
        let is_news = |mine: &Claim| match theirs.get(&mine.node) {
            Some(claim) => {
                let is_other = mine.version != claim.version && !claim.overrides(mine);
                mine.overrides(claim)
                    || is_other
                    || (mine.state.is_live() && claim.state == Liveness::Down)
            }
            None => true,
        };
        self.send_claims(from, &Body::NewerClaims, is_news, out);
    }

    /// Sends the selected claims about other members. All of them fit into one message; the claim
    /// about this node is in its head.
    fn send_claims(
        &self,
        to: NodeId,
        body: &Body,
        is_selected: impl Fn(&Claim) -> bool,
        out: &mut Vec<Output>,
    ) {
        let mut draft = Draft::new(&self.own.claim(), body, BYTES_MAX);
        for record in self.roster.iter().filter(|record| is_selected(&record.claim)) {
            draft.put(&record.claim, None);
        }
        send_message(to, draft, out);
    }

    /// Asks the sender of a message for the descriptions that the message lacked.
    pub(super) fn request_descriptions(&mut self, from: NodeId, out: &mut Vec<Output>) {
        let nodes = std::mem::take(&mut self.wanted.to_request);
        if !nodes.is_empty() {
            send_message(from, self.draft(from, &Body::Want { nodes }, BYTES_MAX), out);
        }
    }

    /// Sends the requested descriptions that are known here, in as many messages as needed.
    pub(super) fn describe_to(&self, to: NodeId, nodes: &[NodeId], out: &mut Vec<Output>) {
        let new = || Draft::new(&self.own.claim(), &Body::Described, BYTES_MAX);
        let mut draft = new();
        let mut is_empty = true;
        for node in nodes {
            let (claim, description) = match self.roster.find(*node) {
                Some(record) if record.is_described() => (record.claim, &record.description),
                None if *node == self.own.node() => (self.own.claim(), self.own.description()),
                Some(_) | None => continue,
            };
            if !draft.put(&claim, Some(description)) {
                send_message(to, std::mem::replace(&mut draft, new()), out);
                draft.put(&claim, Some(description));
            }
            is_empty = false;
        }
        if !is_empty {
            send_message(to, draft, out);
        }
    }
}

fn send_message(to: NodeId, draft: Draft, out: &mut Vec<Output>) {
    out.push(Output::Message { to, bytes: draft.finish() });
}

/// Returns the factor by which push-pulls become rarer in clusters above 32 members: one more for
/// each doubling (memberlist's `pushPullScale`).
fn push_pull_scale(members_count: usize) -> u32 {
    if members_count <= 32 { 1 } else { (members_count as f64 / 32.0).log2().ceil() as u32 + 1 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn push_pulls_are_rarer_in_large_clusters() {
        assert_eq!([1, 32, 33, 64, 65, 128, 1024].map(push_pull_scale), [1, 1, 2, 2, 3, 3, 6]);
    }

    #[test]
    fn a_description_is_requested_once_per_pause_and_requests_are_bounded() {
        let mut wanted = Wanted::default();
        let pause = Duration::from_secs(1);
        wanted.add(Instant(0), NodeId(0), pause);
        wanted.add(Instant(999_999), NodeId(0), pause);
        assert_eq!(wanted.to_request.len(), 1);
        wanted.add(Instant(1_000_000), NodeId(0), pause);
        assert_eq!(wanted.to_request.len(), 2);
        wanted.to_request.clear();
        for node in 0..1000 {
            wanted.add(Instant(1_000_000), NodeId(node), pause);
        }
        assert_eq!(
            (wanted.requested.len(), wanted.to_request.len()),
            (WANT_COUNT_MAX, WANT_COUNT_MAX - 1)
        );
    }

    #[test]
    fn a_message_that_names_members_before_it_describes_them_cannot_overfill_the_request() {
        let mut wanted = Wanted::default();
        for node in (0..1000).map(NodeId) {
            wanted.add(Instant(0), node, Duration::from_secs(1));
            wanted.remove(node);
        }
        assert_eq!(wanted.to_request.len(), WANT_COUNT_MAX);
    }
}
