//! Drives the exchanges of `Repair`: begins them, sends their requests within the budget, and
//! reports their verdicts.

use std::collections::BTreeSet;

use shoal_protocol::codec;
use shoal_protocol::id::{NodeId, Partition};
use shoal_protocol::peer::{PeerRequest, PeerResponse};
use shoal_protocol::repair::{CutId, PageContent, RepairRequest, RepairResponse};
use shoal_protocol::time::Instant;

use super::exchange::Exchange;
use super::step::{ExchangeAction, ExchangeSide, PartitionVerdict, StepEnd, Tag, WalkFailure};
use crate::repair::calls::{CallPurpose, ExchangeId, RepairCall};
use crate::repair::{CALL_MAX, Moved, NEVER, Repair, RepairEffect};

/// Whether another exchange may begin with a peer in this region, and with one in another region.
#[derive(Clone, Copy, Debug)]
struct ExchangeCapacity {
    near: bool,
    far: bool,
}

impl ExchangeCapacity {
    const fn allows(self, is_far: bool) -> bool {
        if is_far { self.far } else { self.near }
    }
}

impl Repair {
    /// Returns the running walks, each with its peer.
    pub fn walks(&self) -> impl Iterator<Item = (Partition, NodeId)> {
        let exchanges = self.exchanges.iter();
        exchanges.flat_map(|(peer, exchange)| exchange.walks().map(|partition| (partition, *peer)))
    }

    /// Returns the partitions that this node is walking with any peer, or is about to walk with
    /// `requester`.
    #[must_use]
    pub fn walking(&self, requester: NodeId) -> BTreeSet<Partition> {
        let planned = self.exchanges.get(&requester).into_iter().flat_map(Exchange::unfinished);
        self.walks().map(|(partition, _)| partition).chain(planned).collect()
    }

    /// Returns with which peers another exchange may begin; `None` if with none.
    fn capacity(&self) -> Option<ExchangeCapacity> {
        let near = self.has_capacity(false);
        let far = !self.regions.map.far.is_empty() && self.has_capacity(true);
        (near || far).then_some(ExchangeCapacity { near, far })
    }

    /// Returns whether another exchange may begin with a peer in this region, or in another one.
    /// The two kinds count apart, so that a slow link between regions does not hold up local
    /// repair.
    fn has_capacity(&self, is_far: bool) -> bool {
        let is_meant = |node: NodeId| self.regions.map.is_far(node) == is_far;
        let count = self.exchanges.keys().filter(|node| is_meant(**node)).count();
        // An exchange that only waits for a slow peer's roots does not count. Such peers must not
        // keep out the others.
        count < EXCHANGES_MAX
            || count < EXCHANGES_MAX + self.calls.long_waits_count(self.now, is_meant)
    }

    pub(in crate::repair) fn next_exchange_at(&self) -> Option<Instant> {
        let capacity = self.capacity()?;
        self.schedule.next_at(|node| {
            self.exchanges.contains_key(&node) || !capacity.allows(self.regions.map.is_far(node))
        })
    }

    /// Begins the exchanges that are due, and continues those that have begun.
    pub(in crate::repair) fn advance_exchanges(&mut self, out: &mut Vec<RepairEffect>) {
        let now = self.now;
        let is_walked =
            |partition| self.exchanges.values().flat_map(Exchange::walks).any(|of| of == partition);
        self.schedule.resume(now, is_walked);

        // Begin exchanges, at most one with each peer.
        while let Some(capacity) = self.capacity()
            && let Some((node, partitions)) = self.schedule.take(now, |node| {
                self.exchanges.contains_key(&node)
                    || !capacity.allows(self.regions.map.is_far(node))
            })
        {
            self.exchanges_count += 1;
            tracing::debug!(peer = %node, exchange = self.exchanges_count, "anti-entropy exchange started");
            let plan = self.plan(node, partitions);
            self.exchanges.insert(node, Exchange::new(self.exchanges_count, plan));
        }

        // Send requests only while the rate limit and the pauses for clients allow it. Verdicts are
        // reported in any case.
        let peers: Vec<NodeId> = self.exchanges.keys().copied().collect();
        let ready_at = self.budget.ready_at(now).max(self.yielding.ready_at());
        self.blocked_until = Some(ready_at).filter(|at| *at > now && !peers.is_empty());
        for peer in peers {
            if self.blocked_until.is_none() {
                self.advance_exchange(peer, out);
            }
            self.report_verdicts(peer, out);
        }
    }

    /// Handles the end of a call of an exchange. `None`: no response has come in time.
    pub(in crate::repair) fn step_ended(
        &mut self,
        call: &RepairCall,
        response: Option<PeerResponse>,
        out: &mut Vec<RepairEffect>,
    ) {
        let (with, side, tag) = match call.purpose {
            CallPurpose::Exchange { with, side, tag } => (with, side, tag),
            CallPurpose::Ingest { with, tag } => (with, ExchangeSide::Here, tag),
            CallPurpose::Fetch(_)
            | CallPurpose::List(_)
            | CallPurpose::Heal(_)
            | CallPurpose::Sizes => return,
        };

        // Measure the step, for the pauses that protect clients. Merges of single objects are left
        // out: many run at once, so their durations say little.
        if response.is_some()
            && (matches!(tag, Tag::Page(_)) || matches!(call.purpose, CallPurpose::Ingest { .. }))
        {
            self.yielding.stepped(self.now, call.to, self.now.since(call.began));
        }
        self.yielding.ended(self.now, call);
        if let (ExchangeSide::There, Some(PeerResponse::Repair(response))) = (side, &response) {
            self.count_overhead(overhead_bytes(response));
        }

        let Some(exchange) =
            self.exchanges.get_mut(&with.peer).filter(|open| open.number == with.number)
        else {
            // The exchange has ended meanwhile. Release the snapshot that this request has made.
            if let Some(PeerResponse::Repair(RepairResponse::Roots(roots))) = response {
                self.release(call.to, roots.cut, out);
            }
            return;
        };
        let result = match response {
            Some(PeerResponse::Refused(refusal)) => Err(WalkFailure::Refused(side, refusal)),
            other => other.ok_or(WalkFailure::NoResponse(side)),
        };
        if let (Tag::Page(page), ExchangeSide::There, Ok(_)) = (tag, side, &result)
            && let Some(position) = exchange.rows_position(page)
        {
            self.monitor.stalls.reached(self.now, (page.partition, with.peer), position);
        }
        let applied_count = u64::from(matches!(result, Ok(PeerResponse::Applied(_))));
        let traffic = exchange.on_end(StepEnd { side, tag, result }, &self.states);

        // The size of a response is not known in advance, so the rate limit is charged afterwards.
        self.budget.spend(traffic.moved);
        self.metrics.ingested.add(traffic.ingested);
        self.metrics.redundant.add(traffic.redundant);
        self.monitor.meter.moved_bytes += traffic.moved.bytes;
        if let (Some(page), count @ 1..) = (tag.page(), applied_count + traffic.ingested.objects) {
            self.monitor.stalls.merged(self.now, (page.partition, with.peer), count);
        }
        self.observe_verdicts(with.peer, tag, call.began);
        self.report_verdicts(with.peer, out);
    }

    /// Ends the exchanges with some peers.
    pub(in crate::repair) fn give_up_exchanges(
        &mut self,
        with: impl Fn(NodeId) -> bool,
        out: &mut Vec<RepairEffect>,
    ) {
        for peer in self.exchanges.keys().copied().filter(|peer| with(*peer)).collect::<Vec<_>>() {
            if let Some(exchange) = self.exchanges.get_mut(&peer) {
                exchange.give_up(&WalkFailure::Interrupted);
            }
            self.report_verdicts(peer, out);
        }
    }

    /// Voids what has been compared of some partitions. They are walked again from the start.
    pub(in crate::repair) fn interrupt_walks(&mut self, which: impl Fn(Partition) -> bool) {
        for exchange in self.exchanges.values_mut() {
            exchange.fail(&which, &WalkFailure::Interrupted);
        }
    }

    /// Sends the requests that the exchange with `peer` can make now.
    fn advance_exchange(&mut self, peer: NodeId, out: &mut Vec<RepairEffect>) {
        self.states.busy = self
            .walks()
            .filter(|(_, with)| *with != peer)
            .map(|(partition, ..)| partition)
            .collect();
        self.states.stride = self.yielding.stride(self.now, peer);
        self.states.stride.bytes_max = self.states.stride.bytes_max.min(self.states.page_bytes_max);

        let Some(exchange) = self.exchanges.get_mut(&peer) else { return };
        let with = ExchangeId { peer, number: exchange.number };
        let steps = exchange.advance(&self.states);
        self.schedule.defer(peer, exchange.take_deferred());

        // These walks change rows, which outdates this node's snapshots in the other exchanges.
        let walked: Vec<Partition> = exchange.walks().collect();
        for (_, other) in self.exchanges.iter_mut().filter(|(other, _)| **other != peer) {
            other.outdate(&walked);
        }
        for step in steps {
            self.perform(with, step, out);
        }
    }

    fn perform(&mut self, with: ExchangeId, action: ExchangeAction, out: &mut Vec<RepairEffect>) {
        match action {
            ExchangeAction::Request { side, tag, request } => {
                if let (ExchangeSide::There, PeerRequest::Repair(request)) = (side, &*request) {
                    self.count_overhead(codec::encode(request).len());
                }
                let to = [self.me, with.peer][side as usize];
                self.send_request(to, CallPurpose::Exchange { with, side, tag }, *request, out);
            }
            ExchangeAction::Ingest { tag, rows } => {
                // This needs no deadline: the rows become durable or are refused, or the store
                // fails.
                let deadline = NEVER;
                let purpose = CallPurpose::Ingest { with, tag };
                let request_id = self.calls.begin(RepairCall {
                    to: self.me,
                    began: self.now,
                    deadline,
                    purpose,
                });
                out.push(RepairEffect::Ingest { request_id, rows });
            }
        }
    }

    /// Reports the new verdicts of an exchange, and removes the exchange when it is over.
    fn report_verdicts(&mut self, peer: NodeId, out: &mut Vec<RepairEffect>) {
        let Some(exchange) = self.exchanges.get_mut(&peer) else { return };
        let id = ExchangeId { peer, number: exchange.number };
        let verdicts = std::mem::take(&mut exchange.verdicts);
        let released = std::mem::take(&mut exchange.released);
        let behind_there: BTreeSet<Partition> =
            verdicts.iter().filter_map(|(of, _)| exchange.behind_there.take(of)).collect();
        if exchange.is_over() {
            tracing::debug!(%peer, exchange = id.number, "anti-entropy exchange ended");
            self.exchanges.remove(&peer);
            self.metrics.exchanges_count += 1;
        }

        for (partition, verdict) in verdicts {
            if verdict == PartitionVerdict::Clean {
                out.push(RepairEffect::Equal { partition, with: peer });
            } else if verdict == PartitionVerdict::HandedOver {
                out.push(RepairEffect::HandedOver { partition, with: peer });
            } else if let PartitionVerdict::Failed(failure)
            | PartitionVerdict::OnlyPulled(failure) = &verdict
            {
                tracing::debug!(?partition, %peer, ?failure, "anti-entropy of a partition failed");
            }

            // Tell rebalancing, if it waits for this partition from this peer.
            let has_failed = !verdict.is_pulled() && verdict != PartitionVerdict::AwaitsGateway;
            if self.schedule.record_verdict(self.now, id, partition, verdict.clone()) {
                out.push(RepairEffect::Pulled { partition, from: peer });
            } else if has_failed && self.schedule.is_wanted(partition, peer) {
                out.push(RepairEffect::NotPulled { partition, from: peer });
            }
            self.advance_fetch(partition, peer, &verdict, behind_there.contains(&partition));
            self.advance_backlog(id, partition, &verdict, out);
        }
        for (side, cut) in released {
            self.release([self.me, peer][side as usize], cut, out);
        }
    }

    /// Ends a snapshot. The response is not awaited, because an unused snapshot also ends by
    /// itself.
    fn release(&mut self, to: NodeId, cut: CutId, out: &mut Vec<RepairEffect>) {
        if to == self.me || self.alive.contains(&to) {
            let request_id = self.calls.fresh_id();
            let request = PeerRequest::Repair(RepairRequest::Release(cut));
            out.push(RepairEffect::Request {
                to,
                request_id,
                deadline: self.now + CALL_MAX,
                request,
            });
        }
    }

    fn count_overhead(&mut self, bytes: usize) {
        self.metrics.overhead_bytes += bytes as u64;
        self.budget.spend(Moved { bytes: bytes as u64, objects: 0 });
    }
}

/// Returns the bytes of a response besides its rows.
fn overhead_bytes(response: &RepairResponse) -> usize {
    if let RepairResponse::Page(page) = response
        && let PageContent::Rows { matched, .. } = &page.content
    {
        return ROWS_HEADER_BYTES + matched.len() + page.next.as_ref().map_or(0, |next| next.len());
    }
    codec::encode(response).len()
}

/// Most exchanges at a time with near peers, and with far ones. Source:
/// docs/design/repair.md#anti-entropy.
const EXCHANGES_MAX: usize = 2;
/// About the names, lengths and flags in a page of rows.
const ROWS_HEADER_BYTES: usize = 32;
