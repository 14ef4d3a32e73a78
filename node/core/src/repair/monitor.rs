//! Observes the exchanges for operators, and feeds `progress` and `stalls`.
//!
//! Shape: while there is work, a *check* runs every `CHECK_PERIOD`. It asks for the sizes of
//! partitions, and looks for overdue steps. So an exchange that ends sooner costs no message.
//! Invariant: nothing here changes what is repaired, or when.

use std::collections::BTreeSet;
use std::time::Duration;

use shoal_protocol::healing::{FailingRepair, RepairProgress};
use shoal_protocol::id::{NodeId, Partition};
use shoal_protocol::peer::{PeerRequest, PeerResponse, Refusal};
use shoal_protocol::repair::{RepairRequest, RepairResponse};
use shoal_protocol::time::Instant;

use super::anti_entropy::step::{PartitionVerdict, Tag, WalkFailure};
use super::calls::{CallPurpose, RepairCall};
use super::progress::{OpenSource, ProgressMeter, SourceNeed, within_limit};
use super::stalls::{FailedStep, FailedStepKind, ReplicaPair, SILENT, Stalls};
use super::{CALL_MAX, Repair, RepairEffect};

#[derive(Debug)]
pub(super) struct Monitor {
    pub(super) meter: ProgressMeter,
    pub(super) stalls: Stalls,
    pub(super) check_at: Option<Instant>,
    /// Pairs that were not equal at their last verdict (the result of an exchange for one
    /// partition), although the peer had nothing more to give.
    exhausted: BTreeSet<ReplicaPair>,
}

impl Monitor {
    pub(super) fn new(me: NodeId) -> Self {
        Self {
            meter: ProgressMeter::new(me, Instant(0)),
            stalls: Stalls::default(),
            check_at: None,
            exhausted: BTreeSet::new(),
        }
    }

    /// Takes a node's partition sizes. If they have changed, its flushes are making progress.
    pub(super) fn on_sizes(&mut self, from: NodeId, response: PeerResponse) {
        if let PeerResponse::Repair(RepairResponse::Sizes(sizes)) = response {
            let before = self.meter.sizes.insert(
                from,
                sizes.into_iter().map(|(partition, size)| (partition, size.bytes)).collect(),
            );
            if before.is_some_and(|before| before != self.meter.sizes[&from]) {
                self.stalls.flushing(from);
            }
        }
    }
}

impl Repair {
    /// Returns the progress of the partitions that this node receives or repairs.
    #[must_use]
    pub fn progress(&self) -> RepairProgress {
        within_limit(self.monitor.meter.progress(&self.open_sources()), self.budget.rate().bytes)
    }

    /// Returns the exchanges with reachable peers whose last attempt has failed.
    pub fn failing(&self, now: Instant, name_of: impl Fn(NodeId) -> String) -> Vec<FailingRepair> {
        self.monitor.stalls.report(now, name_of)
    }

    /// Notes the verdicts that a step has led to, before they are reported.
    pub(super) fn observe_verdicts(&mut self, peer: NodeId, tag: Tag, began: Instant) {
        let Some(exchange) = self.exchanges.get(&peer) else { return };
        let Monitor { stalls, exhausted, .. } = &mut self.monitor;
        if tag == Tag::Roots && exchange.has_cut() {
            stalls.cut(peer);
        }

        for (partition, verdict) in &exchange.verdicts {
            if matches!(verdict, PartitionVerdict::BackedOff | PartitionVerdict::AwaitsGateway) {
                continue;
            }
            let pair = (*partition, peer);
            if matches!(verdict, PartitionVerdict::Clean | PartitionVerdict::Failed(_)) {
                exhausted.remove(&pair);
            } else {
                exhausted.insert(pair);
            }

            let step = |node, fault, kind| FailedStep { began, at: self.now, node, fault, kind };
            if let PartitionVerdict::Failed(failure) | PartitionVerdict::OnlyPulled(failure) =
                verdict
            {
                if let Some((node, fault)) = blame(failure, [self.me, peer]) {
                    stalls.failed(pair, &step(node, fault, kind_of(tag)));
                }
            } else if *verdict == PartitionVerdict::CleanButTooLarge {
                stalls.failed(
                    pair,
                    &step(
                        peer,
                        "differs in an object that is too large to send".into(),
                        FailedStepKind::Omission,
                    ),
                );
            } else {
                stalls.succeeded(pair);
            }
        }
    }

    /// Plans the first check when an exchange has begun, and runs a check that is due.
    pub(super) fn check_progress(&mut self, out: &mut Vec<RepairEffect>) {
        let now = self.now;
        if self.monitor.check_at.take_if(|at| *at <= now).is_none() {
            if self.monitor.check_at.is_none() && !self.exchanges.is_empty() {
                self.monitor.meter = ProgressMeter::new(self.me, now);
                self.monitor.check_at = Some(now + CHECK_PERIOD);
            }
            return;
        }

        self.check_stalls();
        let sources = self.open_sources();
        if sources.is_empty() {
            self.monitor.meter = ProgressMeter::new(self.me, now);
        } else {
            self.monitor.meter.sample(now, &sources);
            self.request_sizes(&sources, out);
        }
        let has_work = !sources.is_empty()
            || !self.exchanges.is_empty()
            || self.monitor.stalls.pairs().next().is_some();
        self.monitor.check_at = has_work.then_some(now + CHECK_PERIOD);
    }

    /// Asks this node and each reachable source for its sizes, unless such a request is in flight.
    fn request_sizes(&mut self, sources: &[OpenSource], out: &mut Vec<RepairEffect>) {
        let peers =
            sources.iter().map(|source| source.peer).filter(|peer| self.alive.contains(peer));
        let mut nodes: BTreeSet<NodeId> = peers.chain([self.me]).collect();
        for call in self.calls.iter().filter(|call| matches!(call.purpose, CallPurpose::Sizes)) {
            nodes.remove(&call.to);
        }
        for node in nodes {
            self.send_request(
                node,
                CallPurpose::Sizes,
                PeerRequest::Repair(RepairRequest::Sizes { flushes: false }),
                out,
            );
        }
    }

    /// Reports overdue requests to `stalls`, and forgets pairs whose peer is down or no longer a
    /// holder.
    fn check_stalls(&mut self) {
        let now = self.now;
        let Monitor { stalls, exhausted, .. } = &mut self.monitor;
        // Requests for roots can wait for an hour, and ingestions for ever.
        for RepairCall { to, began, purpose, .. } in
            self.calls.iter().filter(|call| now.since(call.began) > CALL_MAX)
        {
            let (CallPurpose::Exchange { with, tag, .. } | CallPurpose::Ingest { with, tag }) =
                purpose
            else {
                continue;
            };
            let Some(exchange) =
                self.exchanges.get(&with.peer).filter(|open| open.number == with.number)
            else {
                continue;
            };
            let step = FailedStep {
                began: *began,
                at: now,
                node: *to,
                fault: SILENT.into(),
                kind: kind_of(*tag),
            };
            for partition in
                tag.page().map_or_else(|| exchange.unfinished(), |page| vec![page.partition])
            {
                stalls.overdue((partition, with.peer), &step);
            }
        }

        let is_shared = |pair: ReplicaPair| {
            self.alive.contains(&pair.1)
                && self.held.get(&pair.0).is_some_and(|held| held.others.contains(&pair.1))
        };
        stalls.retain(is_shared);
        exhausted.retain(|pair| is_shared(*pair));
    }

    /// Returns each pair of a partition and a peer from which rows may still have to come.
    fn open_sources(&self) -> Vec<OpenSource> {
        let source = |pair: ReplicaPair, need| OpenSource { partition: pair.0, peer: pair.1, need };
        let may_give = |pair: &ReplicaPair| {
            self.alive.contains(&pair.1) && !self.monitor.exhausted.contains(pair)
        };
        let need = |pair: ReplicaPair| {
            if self.schedule.clean_at(pair.0, pair.1).is_some() {
                SourceNeed::Confirmation
            } else {
                SourceNeed::Transfer
            }
        };
        // The pulls that rebalancing waits for.
        let mut sources: Vec<_> =
            self.schedule.open_pulls().map(|pair| source(pair, need(pair))).collect();

        // The pairs that this process has never found equal.
        let mut checked: Option<BTreeSet<Partition>> = None;
        for (partition, peer, _) in
            self.clean().filter(|(of, peer, clean)| clean.at.is_none() && may_give(&(*of, *peer)))
        {
            let checked = checked.get_or_insert_with(|| {
                self.clean().filter(|(_, _, clean)| clean.at.is_some()).map(|(of, ..)| of).collect()
            });
            let need = if checked.contains(&partition) {
                SourceNeed::Unchecked
            } else {
                SourceNeed::Transfer
            };
            sources.push(source((partition, peer), need));
        }

        // The pairs that are being walked, or whose last walk has failed.
        for (peer, exchange) in self.exchanges.iter().filter(|(_, exchange)| exchange.has_walked())
        {
            sources.extend(
                exchange.unfinished().into_iter().map(|of| source((of, *peer), SourceNeed::Repair)),
            );
        }
        sources.extend(
            self.monitor
                .stalls
                .pairs()
                .filter(may_give)
                .map(|pair| source(pair, SourceNeed::Repair)),
        );
        // A partition that was given away gets no more writes, so it always seems to lack some.
        sources
            .retain(|source| self.held.get(&source.partition).is_none_or(|held| !held.is_leftover));
        sources
    }
}

/// Returns which of the two sides is at fault, and how; `None` if neither is.
fn blame(failure: &WalkFailure, sides: [NodeId; 2]) -> Option<(NodeId, String)> {
    Some(match failure {
        WalkFailure::Interrupted | WalkFailure::LeftToPeer => return None,
        WalkFailure::NoResponse(side) => (sides[*side as usize], SILENT.into()),
        // The text of such an error can name data.
        WalkFailure::Refused(side, Refusal::Request(error)) => {
            (sides[*side as usize], format!("refuses: {}", error.code()))
        }
        WalkFailure::Refused(side, refusal) => {
            (sides[*side as usize], format!("refuses: {refusal}"))
        }
        WalkFailure::Damaged(side) => (sides[*side as usize], "has damaged rows".into()),
        WalkFailure::Unmergeable => (sides[1], "sends data that cannot be merged".into()),
    })
}

const fn kind_of(tag: Tag) -> FailedStepKind {
    if tag.page().is_some() { FailedStepKind::Walk } else { FailedStepKind::Cut }
}

/// Time between two checks. Guess: about as often as an operator looks. A shorter one sends more
/// requests for sizes; a longer one shows older progress.
const CHECK_PERIOD: Duration = Duration::from_secs(2);
