//! Spreads news about members, infection-style (SWIM §4.1).
//!
//! Each datagram that a node sends, such as a ping or an ack, is filled up with recent claims. A
//! receiver for which a claim is new passes it on in the same way, so it reaches all n members in
//! about log(n) steps. `crate::broadcasts` decides which claims go first, and when they are
//! dropped.
//!
//! In the paper, news travels only on probes, one step per period. Here, as in memberlist, fresh
//! news also goes to a few random members at a shorter interval, in packets of its own.

use shoal_protocol::id::NodeId;
use shoal_protocol::time::Instant;

use super::Gossip;
use crate::broadcasts::Fit;
use crate::member::Liveness;
use crate::message::{Body, Draft};
use crate::output::Output;
use crate::roster::Record;

impl Gossip {
    /// Sends one datagram, and fills the rest of it with news.
    pub(super) fn send(&mut self, to: NodeId, body: &Body, out: &mut Vec<Output>) {
        let mut draft = self.draft(to, body, self.roster.packet_bytes(to));
        let limit = self.retransmit_limit();
        let has_claim_about_receiver =
            self.roster.find(to).is_some_and(|record| self.must_tell(record));

        let Self { broadcasts, roster, own, .. } = self;
        broadcasts.offer(limit, |news| {
            if draft.is_full() {
                return Fit::Full;
            }

            // The queue only names the member, so what is sent is always the latest claim.
            let (claim, description) = match roster.find(news.node) {
                Some(record) => {
                    (record.claim, record.is_described().then_some(&record.description))
                }
                None => (own.claim(), Some(own.description())),
            };

            // The receiver need not be told that it is alive, nor be told anything twice.
            if news.node == to && (has_claim_about_receiver || claim.state == Liveness::Alive) {
                return Fit::Skipped;
            }

            // If the description does not fit, the claim goes alone, and the receiver asks for it.
            let description =
                description.filter(|bytes| news.is_described && bytes.len() <= INLINE_BYTES_MAX);
            let fits = draft.put(&claim, description) || draft.put(&claim, None);
            if fits { Fit::Sent } else { Fit::Skipped }
        });

        out.push(Output::Packet { to, bytes: draft.finish() });
    }

    /// Begins a message. If the receiver must hear a claim about itself, that claim goes first.
    pub(super) fn draft(&self, to: NodeId, body: &Body, bytes_max: usize) -> Draft {
        let mut draft = Draft::new(&self.own.claim(), body, bytes_max);
        if let Some(record) = self.roster.find(to).filter(|record| self.must_tell(record)) {
            draft.put(&record.claim, None);
        }
        draft
    }

    /// Returns whether a member must hear what this node believes of it, so that it can refute
    /// that.
    const fn must_tell(&self, record: &Record) -> bool {
        match record.claim.state {
            Liveness::Alive => record.is_outdated,
            // Lifeguard's Buddy System: the suspect need not wait for the rumour to reach it.
            Liveness::Suspect => record.is_outdated || self.config.lifeguard.buddy,
            // The rumour may have died out long ago. Without this, the member could not come back.
            Liveness::Down | Liveness::Left => true,
        }
    }

    /// Schedules a round of news packets, if there is urgent news and a member to send it to.
    pub(super) fn schedule_news(&mut self, now: Instant) {
        if let Some(ticks) = &self.config.ticks
            && self.timers.news.is_none()
            && self.broadcasts.is_urgent(self.retransmit_limit())
            && self.roster.live_count() > 0
        {
            self.timers.news = Some(now + ticks.period);
        }
    }

    /// Sends urgent news to a few random members, if that is due.
    pub(super) fn spread_news(&mut self, now: Instant, out: &mut Vec<Output>) {
        let Some(ticks) = &self.config.ticks else { return };
        if self.timers.news.take_if(|at| *at <= now).is_none() {
            return;
        }
        for to in self.roster.choose(&mut self.rng, ticks.fanout, |claim| claim.state.is_live()) {
            // Each packet counts as one transmission, so the news can stop being urgent midway.
            if self.broadcasts.is_urgent(self.retransmit_limit()) {
                self.send(to, &Body::News, out);
            }
        }
    }

    /// Returns how often a claim is sent while it is urgent: `lambda * ceil(log10(n + 1))`. That is
    /// enough to reach every member with high probability (SWIM §4.1).
    pub(super) fn retransmit_limit(&self) -> u32 {
        self.config.retransmit * ((self.members_count() + 1) as f64).log10().ceil() as u32
    }
}

/// Largest description that travels in a datagram, in bytes. A member that needs a larger one asks
/// for it.
const INLINE_BYTES_MAX: u16 = 512;
