//! Repair: makes replicas equal again after a node was down, a message was lost, or a disk was
//! damaged.
//!
//! There are four mechanisms, from the quickest to the most thorough:
//!
//! - Read repair fixes a key while it is being read (`crate::quorum::read::read_repair`).
//! - Hinted handoff delivers the writes that a replica did not acknowledge (`hinted_handoff`).
//! - Anti-entropy finds any difference between two replicas (`anti_entropy`).
//! - The scrub finds rows that can no longer be read (`scrub`).
//!
//! `Handoff` does hinted handoff. `Repair` does the last two: it begins anti-entropy *exchanges*,
//! on a schedule or when another part of the node asks for one, and restores damaged rows from
//! other replicas (`heal`, `range_heal`). `RowServer` responds to the exchanges of all nodes.
//! `regions` orders the exchanges between regions, and `monitor` observes them for operators. See
//! docs/design/repair.md.
//!
//! # Invariants
//!
//! - Every step can be repeated safely, because objects are merged and never overwritten.
//! - This node's own replica is asked with the same messages as a peer, so that one piece of code
//!   reads both sides of a comparison.
//! - Transfers of partitions use the walk of anti-entropy. Tombstone GC and rebalancing both delete
//!   data on its word, so there is only one proof to get right.
//! - Everything has a rate limit, because repair must not slow down clients. There is at most one
//!   exchange with each peer, and at most `EXCHANGES_MAX` are at work, and as many with other
//!   regions.

mod anti_entropy;
mod calls;
mod damage;
mod heal;
mod hinted_handoff;
mod input;
mod monitor;
mod progress;
mod range_heal;
mod rate_limit;
mod regions;
mod scrub;
mod stalls;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};
use shoal_protocol::id::{NodeId, Partition, RequestId};
use shoal_protocol::object::Object;
use shoal_protocol::peer::{PeerRequest, PeerResponse};
use shoal_protocol::sorted::SortedMap;
use shoal_protocol::time::Instant;

use self::anti_entropy::exchange::{Exchange, PartitionStates};
use self::anti_entropy::schedule::Schedule;
use self::anti_entropy::yielding::Yielding;
use self::calls::{CallPurpose, RepairCall, RepairCalls};
use self::heal::Heals;
use self::monitor::Monitor;
use self::rate_limit::RateLimit;
use self::regions::RegionRepair;
use self::scrub::Scrub;
use crate::rules::Rule;

pub use self::anti_entropy::schedule::Clean;
pub use self::anti_entropy::serve::{RowServer, ServeEffect, Shown};
pub use self::heal::Holding;
pub use self::hinted_handoff::Handoff;
pub use self::hinted_handoff::effect::{
    DeliveryId, DeliveryOutcome, HandoffEffect, HandoffLimits, HandoffMetrics, HandoffRow,
    HintsPage, JobId,
};
pub(crate) use self::hinted_handoff::notices::{HandoffNotice, Notices};
pub use self::input::{HeldData, RepairConfig, RepairEffect, RepairInput, RepairMetrics};
pub use self::rate_limit::Moved;
pub use self::regions::RegionMap;

/// Plans and performs anti-entropy exchanges, the scrub, and the restoring of damaged rows.
#[derive(Debug)]
pub struct Repair {
    me: NodeId,
    /// The partitions that this node holds, each with its other holders.
    held: BTreeMap<Partition, Holding>,
    states: PartitionStates,
    schedule: Schedule,
    /// The running exchange with each peer.
    exchanges: SortedMap<NodeId, Exchange>,
    /// The number of the last exchange that began. It tells which exchanges began after some event.
    exchanges_count: u64,
    calls: RepairCalls,
    /// The peers that can be reached.
    alive: BTreeSet<NodeId>,
    budget: RateLimit,
    yielding: Yielding,
    /// When requests may be sent again, if the budget is exceeded or clients come first.
    blocked_until: Option<Instant>,
    scrub: Scrub,
    heals: Heals,
    rng: ChaCha8Rng,
    metrics: RepairMetrics,
    monitor: Monitor,
    regions: RegionRepair,
    now: Instant,
}

impl Repair {
    /// Creates the repair of node `me`.
    #[must_use]
    pub fn new(me: NodeId, config: RepairConfig, seed: [u8; 32]) -> Self {
        let mut rng = ChaCha8Rng::from_seed(seed);
        let mut schedule_seed = [0; 32];
        rng.fill_bytes(&mut schedule_seed);

        Self {
            me,
            held: BTreeMap::new(),
            states: PartitionStates {
                cut_ranges_max: config.cut_ranges_max,
                page_bytes_max: config.page_bytes_max,
                ..PartitionStates::default()
            },
            schedule: Schedule::new(
                Duration::from_millis(config.anti_entropy_period_ms as u64),
                schedule_seed,
            ),
            exchanges: SortedMap::new(),
            exchanges_count: 0,
            calls: RepairCalls::default(),
            alive: BTreeSet::new(),
            budget: RateLimit::new(config.bytes_per_s as u64, config.objects_per_s as u64),
            yielding: Yielding::new(config.bytes_per_s),
            blocked_until: None,
            scrub: Scrub::new(Duration::from_secs(config.scrub_period_s as u64)),
            heals: Heals::default(),
            rng,
            metrics: RepairMetrics::default(),
            monitor: Monitor::new(me),
            regions: RegionRepair::default(),
            now: Instant(0),
        }
    }

    /// Handles one input, and appends the work that follows from it to `out`.
    pub fn handle(&mut self, now: Instant, input: RepairInput, out: &mut Vec<RepairEffect>) {
        self.now = now;
        match input {
            RepairInput::Tick => {}
            RepairInput::Held(held) => self.hold(held),
            RepairInput::PeerUp(node) => {
                self.alive.insert(node);
                self.schedule.peer_reachable(now, node);
                self.fetch_after_return(node);
                self.review_regions();
            }
            RepairInput::PeerDown(node) => self.on_peer_down(node, out),
            RepairInput::ReceivingHandoff(nodes) => self.schedule.wait_for(nodes),
            RepairInput::Wanted { pulls } => self.schedule.want(now, self.exchanges_count, &pulls),
            RepairInput::Rate(rate) => self.set_rate(rate),
            RepairInput::Lost { peer, partitions } => {
                for partition in partitions {
                    self.note_missed(peer, partition);
                }
            }
            RepairInput::SyncRegions(id) => self.sync_regions(id),
            RepairInput::AntiEntropy(wanted) => {
                for (peer, partitions) in wanted {
                    self.schedule.hurry(now, peer, partitions);
                }
            }
            RepairInput::FullAntiEntropy => self.schedule.hurry_all(now),
            RepairInput::LostRows(lost) => self
                .interrupt_walks(|of| lost.contains(&of) && !Rule::LossesHereEndWalks.is_broken()),
            RepairInput::Restart => self.restart(Rule::SettlesByLaterWalks, out),
            RepairInput::Horizon(horizon) => {
                self.states.horizon = horizon;
                self.restart(Rule::HorizonsEndWalks, out);
            }
            RepairInput::Response { request_id, response } => {
                self.on_response(request_id, response, out)
            }
            RepairInput::InProgress(request_id) => self.calls.postpone(request_id, now + CALL_MAX),
            RepairInput::Ingested { request_id } => {
                self.on_response(request_id, PeerResponse::Same, out)
            }
            RepairInput::Damaged { keys } => self.damaged(keys, out),
            RepairInput::Quarantined { partition, quarantine } => {
                self.quarantined(partition, quarantine, out)
            }
            RepairInput::Verified { partition, report } => {
                self.verified(partition, *report, out);
            }
            RepairInput::Refilled => self.heals.counted(),
            RepairInput::Failed => self.store_failed(out),
        }

        self.expire(out);
        self.advance(out);
    }

    /// Takes the number of requests that this node has served for clients since it started, and the
    /// size of its memtables. Call it before `handle`.
    pub fn note_load(&mut self, now: Instant, requests_count: u64, memtables_bytes: usize) {
        self.yielding.memtables_bytes = memtables_bytes;
        self.yielding.count_requests(now, requests_count);
    }

    /// Returns when `handle` needs the next `Tick`.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        let calls = self.calls.next_deadline().filter(|at| *at < NEVER);
        let exchange = self.next_exchange_at();
        let others = [calls, exchange, self.scrub.next_at(), self.heals.next_at(self.now)];
        others.into_iter().chain([self.blocked_until, self.monitor.check_at]).flatten().min()
    }

    /// Returns statistics since the process started.
    #[must_use]
    pub fn metrics(&self) -> RepairMetrics {
        let (damaged_count, healed_count) = self.heals.counts(&self.held);
        RepairMetrics {
            damaged_count,
            healed_count,
            scrubbed_count: self.scrub.verified_count(),
            ..self.metrics
        }
    }

    /// Returns how much anti-entropy and transfers may move in a second.
    #[must_use]
    pub const fn rate(&self) -> Moved {
        self.budget.rate()
    }

    /// Returns the partitions that this node holds.
    pub fn partitions(&self) -> impl Iterator<Item = Partition> {
        self.held.keys().copied()
    }

    /// Returns, for each partition and each peer that shares it, when both sides were last equal.
    pub fn clean(&self) -> impl Iterator<Item = (Partition, NodeId, Clean)> {
        self.schedule.clean()
    }

    /// Returns how many pairs of a partition and a peer were never found equal.
    #[must_use]
    pub fn never_clean_count(&self) -> usize {
        self.clean().filter(|(_, _, clean)| clean.at.is_none()).count()
    }

    /// Returns the longest time that has passed since a partition was last found equal to another
    /// holder's.
    #[must_use]
    pub fn clean_age_max(&self) -> Duration {
        let age = |clean: Clean| self.now.since(clean.at.unwrap_or(clean.since));
        self.clean().map(|(_, _, clean)| age(clean)).max().unwrap_or_default()
    }

    fn set_rate(&mut self, rate: Moved) {
        self.budget.set_rate(self.now, rate);
        self.yielding.set_rate(usize::try_from(rate.bytes).unwrap_or(usize::MAX));
        self.monitor.meter.forget_speed();
    }

    fn on_peer_down(&mut self, node: NodeId, out: &mut Vec<RepairEffect>) {
        self.alive.remove(&node);
        self.yielding.lose(node);
        self.monitor.stalls.retain(|(_, peer)| peer != node);
        self.schedule.peer_unreachable(node);
        self.give_up_exchanges(|peer| peer == node, out);
        self.review_regions();
        for call in self.calls.take(|call| call.to == node).iter() {
            self.on_no_response(call);
        }
    }

    fn store_failed(&mut self, out: &mut Vec<RepairEffect>) {
        let me = self.me;
        self.give_up_exchanges(|_| true, out);
        for call in self.calls.take(|call| call.to == me).iter() {
            self.on_no_response(call);
        }
    }

    /// Drops all that exchanges and restorations have read so far. `rule` is the safety rule that
    /// needs this.
    fn restart(&mut self, rule: Rule, out: &mut Vec<RepairEffect>) {
        self.calls
            .take(|call| matches!(call.purpose, CallPurpose::Fetch(_) | CallPurpose::List(_)));
        self.heals.restart();
        self.give_up_exchanges(|_| !rule.is_broken(), out);
    }

    fn on_response(
        &mut self,
        request_id: RequestId,
        response: PeerResponse,
        out: &mut Vec<RepairEffect>,
    ) {
        let Some(call) = self.calls.finish(request_id) else { return };
        match call.purpose {
            CallPurpose::Exchange { .. } | CallPurpose::Ingest { .. } => {
                self.step_ended(&call, Some(response), out)
            }
            CallPurpose::Sizes => self.monitor.on_sizes(call.to, response),
            CallPurpose::Fetch(key) => {
                let mut found = None;
                if let PeerResponse::State { object, .. } = response {
                    self.metrics.healed.bytes += object.len() as u64;
                    found = Object::decode_shared(&object).ok();
                }
                self.heals.on_response(call.to, &key, found);
            }
            CallPurpose::List(scan) => self.heals.listed(call.to, &scan, Some(response)),
            CallPurpose::Heal(key) => {
                let is_healed = matches!(response, PeerResponse::Applied(_));
                self.metrics.healed.objects += u64::from(is_healed);
                self.heals.written(&key, is_healed);
            }
        }
    }

    /// Gives up requests whose deadline has passed.
    fn expire(&mut self, out: &mut Vec<RepairEffect>) {
        let now = self.now;
        while let Some(call) = self.calls.expired(now) {
            self.step_ended(&call, None, out);
            self.on_no_response(&call);
        }
    }

    /// Tells the restoration that has sent a request, if any, that no response will come.
    fn on_no_response(&mut self, call: &RepairCall) {
        match &call.purpose {
            CallPurpose::Fetch(key) => self.heals.on_response(call.to, key, None),
            CallPurpose::List(scan) => self.heals.listed(call.to, scan, None),
            CallPurpose::Heal(key) => self.heals.written(key, false),
            CallPurpose::Exchange { .. } | CallPurpose::Ingest { .. } | CallPurpose::Sizes => {}
        }
    }

    /// Begins the exchanges, restorations and verifications that are due, and continues those that
    /// have begun.
    fn advance(&mut self, out: &mut Vec<RepairEffect>) {
        let now = self.now;
        self.advance_exchanges(out);
        self.check_progress(out);
        while let Some(step) = self.heals.next(now, &self.held, |node| self.alive.contains(&node)) {
            self.heal(step, out);
        }
        out.extend(self.scrub.next(now, self.held.keys().copied()).map(RepairEffect::Verify));
    }

    fn send_request(
        &mut self,
        to: NodeId,
        purpose: CallPurpose,
        request: PeerRequest,
        out: &mut Vec<RepairEffect>,
    ) {
        let deadline = self.now + self.yielding.timeout(to, &purpose);
        let request_id = self.calls.begin(RepairCall { to, began: self.now, deadline, purpose });
        out.push(RepairEffect::Request { to, request_id, deadline, request });
    }
}

/// Longest wait for a response. The other side may have to write its memtables to a slow disk
/// first.
const CALL_MAX: Duration = Duration::from_secs(15);
/// The deadline of a call that never times out.
const NEVER: Instant = Instant(u64::MAX);
