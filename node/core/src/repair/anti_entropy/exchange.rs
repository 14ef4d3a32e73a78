//! An anti-entropy exchange: compares several partitions with one peer.
//!
//! Both sides make a *cut*: each flushes its memtables, keeps a snapshot of its rows, and returns
//! the Merkle roots of the partitions. A partition with equal roots is done. Each other one gets a
//! `Walk`.
//!
//! The node that begins an exchange drives all of it, and only that node has an `Exchange`.
//! `driving` sends its requests and brings the responses. The peer only responds: its half is
//! `serve`, which also serves this node's own side.
//!
//! The two snapshots are not of exactly the same moment. Both requests for a cut are issued in one
//! step, and each side cuts when its request arrives. So they are about one trip over the network
//! apart, plus any time in queues. A write that reaches only one side before its cut looks like a
//! difference. That costs work, but does no harm.
//!
//! ```text
//!         request the roots            both sides have
//!         from both sides              responded
//!  Idle -------------------> Cutting -----------------> Walking
//!   ^                                                      |
//!   +---- no page is in flight: release the snapshots -----+
//! ```
//!
//! One cut serves up to `ROOTS_MAX` partitions and a limited number of differing ranges, because a
//! snapshot keeps the store from reusing space. If work is left, the cycle repeats, and the walks
//! go on under the next cut. The exchange is over when it is idle and has no partition left.
//!
//! Invariants: every partition gets exactly one verdict, unless it is abandoned or deferred. A
//! partition is walked with one peer at a time, and as a rule under a cut from after its last walk.
//! Otherwise a node would fetch the same missing rows from each of its peers.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use shoal_protocol::id::{KeyspaceId, Partition, ReplicationClass};
use shoal_protocol::peer::PeerResponse;
use shoal_protocol::repair::{CutId, CutRoots, ROOTS_MAX, RepairRequest, RepairResponse, Root};
use shoal_protocol::sorted::SortedMap;
use shoal_protocol::time::Day;

use super::objects::Merging;
use super::step::{
    ExchangeAction, ExchangeSide, ObjectTraffic, PageId, PartitionVerdict, StepEnd, Tag,
    WalkFailure,
};
use super::walk::{SharedCut, Walk};
use super::yielding::Stride;

/// The state of the exchange with one peer.
#[derive(Debug, Default)]
pub(crate) struct Exchange {
    /// Later exchanges have greater numbers.
    pub(crate) number: u64,
    plan: Plan,
    stage: ExchangeStage,
    /// The partitions that another exchange has walked since the present cut was requested.
    outdated: BTreeSet<Partition>,
    /// Those that have waited for a new cut for that reason. They do so once, because the other
    /// walks may never stop.
    recut: BTreeSet<Partition>,
    walks: SortedMap<Partition, Walk>,
    pages_count: u64,
    /// The partitions for which the peer has said, at some cut, that its region is catching up.
    pub(super) behind_there: BTreeSet<Partition>,
    /// The verdicts that `Repair` has yet to take.
    pub(crate) verdicts: Vec<(Partition, PartitionVerdict)>,
    /// Cuts that are no longer needed.
    pub(super) released: Vec<(ExchangeSide, CutId)>,
}

/// The partitions to compare. Only `todo` matters in the plain case; the other fields say when a
/// walk may be put off, or goes in one direction.
#[derive(Debug, Default)]
pub(crate) struct Plan {
    /// Partitions without a walk that wait for the next cut.
    pub(crate) todo: Vec<Partition>,
    /// Partitions that the peer compares, too. If the peer lacks much of such a partition, it
    /// fetches the rows itself, and this node does not send them one by one.
    pub(crate) mutual: BTreeSet<Partition>,
    /// Partitions that this node has given away, and only hands over.
    pub(crate) leftovers: BTreeSet<Partition>,
    /// Partitions that can wait for the next period.
    pub(crate) optional: BTreeSet<Partition>,
    /// Partitions that have backed off too often to do so again.
    pub(crate) overdue: BTreeSet<Partition>,
    /// Whether the peer is in another region.
    pub(crate) is_far: bool,
    /// Partitions of which that region has missed writes. It may not know that, and would then not
    /// fetch them.
    pub(crate) backlogs: BTreeSet<Partition>,
}

#[derive(Debug, Default)]
enum ExchangeStage {
    /// The exchange has no cut.
    #[default]
    Idle,
    /// Both sides were asked for their roots.
    Cutting {
        /// In the order of the request. A partition that has been taken out since is `None`.
        partitions: Vec<Option<Partition>>,
        /// The response that has arrived first.
        first: Option<(ExchangeSide, CutRoots)>,
    },
    /// The walks are reading the snapshots.
    Walking {
        cut: SharedCut,
        /// The partitions whose roots differ, and whose walk has not begun.
        differing: VecDeque<(Partition, RootPair)>,
    },
}

/// The roots of one partition on both sides.
#[derive(Clone, Copy, Debug)]
struct RootPair {
    here: Root,
    there: Root,
}

/// What follows from the roots of a partition.
#[derive(Debug)]
enum RootComparison {
    /// The exchange is done with the partition.
    Verdict(PartitionVerdict),
    NeedsWalk(RootPair),
}

/// What exchanges need to know of this node.
#[derive(Debug, Default)]
pub(crate) struct PartitionStates {
    /// The keyspaces of each replication class.
    pub(crate) keyspaces: BTreeMap<ReplicationClass, BTreeSet<KeyspaceId>>,
    /// Partitions that are being walked with another peer.
    pub(crate) busy: BTreeSet<Partition>,
    /// Partitions that this node is fetching as the gateway of its region.
    pub(crate) fetching: BTreeSet<Partition>,
    pub(crate) stride: Stride,
    /// See `RepairConfig`.
    pub(crate) cut_ranges_max: usize,
    pub(crate) page_bytes_max: u32,
    pub(crate) horizon: Day,
}

impl Exchange {
    pub(super) fn new(number: u64, plan: Plan) -> Self {
        Self { number, plan, ..Self::default() }
    }

    /// Returns the requests that can be sent now.
    pub(super) fn advance(&mut self, states: &PartitionStates) -> Vec<ExchangeAction> {
        let mut steps = Vec::new();
        while let Some(step) = self.next_of_walks(states) {
            steps.push(step);
        }

        // If no walk could begin a page, this cut has served all that it can.
        if self.has_cut() && self.pages_in_flight() == 0 {
            self.end_cut();
        }
        if matches!(self.stage, ExchangeStage::Idle) {
            self.request_cut(states, &mut steps);
        }
        steps
    }

    /// Asks both sides for a cut, if partitions are left. Walks that have begun come first.
    fn request_cut(&mut self, states: &PartitionStates, steps: &mut Vec<ExchangeAction>) {
        let free = self.plan.todo.extract_if(.., |partition| !states.busy.contains(partition));
        let partitions: Vec<Partition> =
            self.walks.keys().copied().chain(free).take(ROOTS_MAX).collect();
        if partitions.is_empty() {
            return;
        }

        for side in ExchangeSide::BOTH {
            let request = RepairRequest::Roots { partitions: partitions.clone() };
            steps.push(ExchangeAction::ask(side, Tag::Roots, request));
        }
        let partitions = partitions.into_iter().map(Some).collect();
        self.stage = ExchangeStage::Cutting { partitions, first: None };
        self.outdated.clear();
    }

    /// Handles the response to a request, or its timeout. Returns what it has moved.
    pub(super) fn on_end(&mut self, end: StepEnd, states: &PartitionStates) -> ObjectTraffic {
        let mut traffic = ObjectTraffic::default();
        let Some(page) = end.tag.page() else {
            // Without both sides' roots, no partition can be compared.
            if let Err(failure) = self.on_roots(end, states) {
                self.give_up(&failure);
            }
            return traffic;
        };

        if let ExchangeStage::Walking { cut, .. } = &mut self.stage
            && let Some(walk) = self.walks.get_mut(&page.partition)
            && let Some(verdict) = walk.on_end(end, cut, states, &mut traffic)
        {
            self.verdicts.push((page.partition, verdict));
            self.walks.remove(&page.partition);
        }
        traffic
    }

    /// Takes the roots of one side. With those of both, compares them and moves on to `Walking`.
    fn on_roots(
        &mut self,
        StepEnd { side, result, .. }: StepEnd,
        states: &PartitionStates,
    ) -> Result<(), WalkFailure> {
        let ExchangeStage::Cutting { partitions, first } = &mut self.stage else { return Ok(()) };
        let PeerResponse::Repair(RepairResponse::Roots(roots)) = result? else {
            return Err(WalkFailure::Unmergeable);
        };
        if roots.roots.len() != partitions.len() {
            return Err(WalkFailure::Unmergeable);
        }
        let (here, there) = match first.take() {
            Some((ExchangeSide::Here, here)) => (here, roots),
            Some((ExchangeSide::There, there)) => (roots, there),
            None => {
                *first = Some((side, roots));
                return Ok(());
            }
        };

        let is_purging = here.is_purging || there.is_purging;
        let mut differing = VecDeque::new();
        let roots = here.roots.into_iter().zip(there.roots);
        for (partition, (ours, theirs)) in std::mem::take(partitions).into_iter().zip(roots) {
            let Some(partition) = partition else { continue };
            if theirs.is_some_and(|root| root.is_behind) {
                self.behind_there.insert(partition);
            }
            match self.compare(partition, [ours, theirs], is_purging, states) {
                RootComparison::Verdict(verdict) => {
                    self.walks.remove(&partition);
                    self.verdicts.push((partition, verdict));
                }
                RootComparison::NeedsWalk(roots) => match self.walks.get_mut(&partition) {
                    Some(walk) => walk.resume(),
                    None => differing.push_back((partition, roots)),
                },
            }
        }

        let cut =
            SharedCut { ids: [here.cut, there.cut], ranges_left: states.cut_ranges_max.max(1) };
        self.stage = ExchangeStage::Walking { cut, differing };
        Ok(())
    }

    /// Compares the roots of a partition. A side that cannot serve the partition has no root.
    fn compare(
        &self,
        partition: Partition,
        [here, there]: [Option<Root>; 2],
        is_purging: bool,
        states: &PartitionStates,
    ) -> RootComparison {
        let Some(here) = here else {
            return RootComparison::Verdict(PartitionVerdict::Failed(WalkFailure::Interrupted));
        };
        let Some(there) = there else { return RootComparison::Verdict(PartitionVerdict::Absent) };

        // A tree with a damaged range has no hash, and equals nothing.
        if here.hash.is_some() && here.hash == there.hash {
            return RootComparison::Verdict(PartitionVerdict::Clean);
        }

        // A walk that has begun under an earlier cut is always continued.
        let roots = RootPair { here, there };
        if !self.walks.contains_key(&partition)
            && let Some(verdict) = self.reason_to_skip_walk(partition, roots, is_purging, states)
        {
            return RootComparison::Verdict(verdict);
        }
        RootComparison::NeedsWalk(roots)
    }

    /// Returns the next request of the walks: of a page in flight, of a new page, or of a new walk,
    /// in this order of preference.
    fn next_of_walks(&mut self, states: &PartitionStates) -> Option<ExchangeAction> {
        let has_room = self.pages_in_flight() < states.stride.pages_max;
        let ExchangeStage::Walking { cut, differing } = &mut self.stage else { return None };
        let step = self.walks.values_mut().find_map(|walk| walk.next(cut));
        if step.is_some() || !has_room {
            return step;
        }

        self.pages_count += 1;
        loop {
            let step = self
                .walks
                .values_mut()
                .find_map(|walk| walk.begin_page(self.pages_count, cut, states.stride));
            if step.is_some() || cut.ranges_left == 0 {
                return step;
            }

            // The running walks have no open span to spare. Begin another walk.
            let (partition, roots) = differing.pop_front()?;
            let is_fetch = self.plan.is_far && roots.here.is_behind;
            let must_wait = states.busy.contains(&partition)
                // Another node of this region may have become the gateway since the cut.
                || is_fetch && !states.fetching.contains(&partition)
                // This node's snapshot lacks what another walk has fetched since.
                || self.outdated.contains(&partition) && (is_fetch || self.recut.insert(partition));
            if must_wait {
                self.plan.todo.push(partition);
            } else {
                let merging = self.plan.merging(partition, roots, states.horizon);
                self.walks.insert(partition, Walk::new(partition, cut, roots.there, merging));
            }
        }
    }
}

// Walks that are put off, and exchanges that end early.
impl Exchange {
    /// Returns the verdict for a partition whose roots differ, if a walk now would mostly waste
    /// work.
    fn reason_to_skip_walk(
        &self,
        partition: Partition,
        RootPair { here, there }: RootPair,
        is_purging: bool,
        states: &PartitionStates,
    ) -> Option<PartitionVerdict> {
        // Each tombstone that only one side has purged so far would look like a difference.
        if is_purging && self.plan.optional.contains(&partition) {
            return Some(PartitionVerdict::Postponed);
        }

        // When this region catches up, only its gateway fetches the rows from other regions.
        if self.plan.is_far && here.is_behind {
            let is_gateway = states.fetching.contains(&partition);
            return (!is_gateway).then_some(PartitionVerdict::AwaitsGateway);
        }

        // The remaining cases leave the work to the peer, so it must compare the partition, too.
        if !self.plan.mutual.contains(&partition) {
            return None;
        }
        let is_filling = fills_itself(&there, &here) && !self.plan.backlogs.contains(&partition);
        if is_filling || self.plan.is_far && there.is_behind {
            return Some(PartitionVerdict::Fills);
        }
        if backs_off(&here, &there) && !self.plan.overdue.contains(&partition) {
            return Some(PartitionVerdict::BackedOff);
        }
        None
    }

    /// Ends an exchange that `advance` has left idle. Returns its partitions, which other exchanges
    /// are walking.
    pub(super) fn take_deferred(&mut self) -> Vec<Partition> {
        if matches!(self.stage, ExchangeStage::Idle) {
            std::mem::take(&mut self.plan.todo)
        } else {
            Vec::new()
        }
    }

    /// Ends the exchange: all partitions without a verdict have failed.
    pub(super) fn give_up(&mut self, failure: &WalkFailure) {
        self.fail(|_| true, failure);
        self.end_cut();
        let failed = |partition| (partition, PartitionVerdict::Failed(failure.clone()));
        self.verdicts.extend(self.plan.todo.drain(..).map(failed));
    }

    /// Fails the selected partitions if their comparison has begun. Those that still wait for a cut
    /// have read nothing that could be outdated.
    pub(super) fn fail(&mut self, which: impl Fn(Partition) -> bool, failure: &WalkFailure) {
        for partition in self.take_out(which) {
            self.verdicts.push((partition, PartitionVerdict::Failed(failure.clone())));
        }
    }

    /// Stops comparing the partitions for which `is_needed` is false.
    pub(super) fn abandon_unless(&mut self, is_needed: impl Fn(Partition) -> bool) {
        self.plan.todo.retain(|partition| is_needed(*partition));
        self.take_out(|partition| !is_needed(partition));
    }

    /// Notes that another exchange is walking these partitions.
    pub(super) fn outdate(&mut self, partitions: &[Partition]) {
        self.outdated.extend(partitions);
    }

    pub(super) fn walks(&self) -> impl Iterator<Item = Partition> {
        self.walks.keys().copied()
    }

    pub(super) fn rows_position(&self, page: PageId) -> Option<&Bytes> {
        self.walks.get(&page.partition)?.rows_position(page.number)
    }

    /// Returns the partitions without a verdict. Some can be listed twice.
    pub(crate) fn unfinished(&self) -> Vec<Partition> {
        let mut all: Vec<_> = self.walks().chain(self.plan.todo.iter().copied()).collect();
        match &self.stage {
            ExchangeStage::Idle => {}
            ExchangeStage::Cutting { partitions, .. } => all.extend(partitions.iter().flatten()),
            ExchangeStage::Walking { differing, .. } => {
                all.extend(differing.iter().map(|(partition, _)| partition))
            }
        }
        all
    }

    pub(crate) const fn has_cut(&self) -> bool {
        matches!(self.stage, ExchangeStage::Walking { .. })
    }

    /// Returns whether the exchange has got beyond its first roots.
    pub(crate) const fn has_walked(&self) -> bool {
        self.pages_count > 0
    }

    pub(super) fn is_over(&self) -> bool {
        self.plan.todo.is_empty()
            && self.walks.is_empty()
            && matches!(self.stage, ExchangeStage::Idle)
    }

    fn pages_in_flight(&self) -> usize {
        self.walks.values().map(Walk::pages_count).sum()
    }

    /// Removes partitions from the walks and the present cut, and returns them.
    fn take_out(&mut self, which: impl Fn(Partition) -> bool) -> BTreeSet<Partition> {
        let mut taken: BTreeSet<_> =
            self.walks.take_if(|of, _| which(*of)).into_iter().map(|(of, _)| of).collect();
        match &mut self.stage {
            ExchangeStage::Idle => {}
            ExchangeStage::Cutting { partitions, .. } => {
                // The slots stay, so that the roots of the response still line up.
                for slot in partitions {
                    taken.extend(slot.take_if(|partition| which(*partition)));
                }
            }
            ExchangeStage::Walking { differing, .. } => {
                for (partition, _) in differing.iter() {
                    if which(*partition) {
                        taken.insert(*partition);
                    }
                }
                differing.retain(|(partition, _)| !taken.contains(partition));
            }
        }
        taken
    }

    /// Releases the snapshots. Partitions whose walk has not begun are the first in the next cut.
    fn end_cut(&mut self) {
        match std::mem::take(&mut self.stage) {
            ExchangeStage::Idle => {}
            ExchangeStage::Cutting { first, .. } => {
                self.released.extend(first.map(|(side, roots)| (side, roots.cut)))
            }
            ExchangeStage::Walking { cut, differing } => {
                self.released.extend(ExchangeSide::BOTH.into_iter().zip(cut.ids));
                self.plan.todo.splice(..0, differing.into_iter().map(|(partition, _)| partition));
            }
        }
    }
}

impl Plan {
    /// Decides how the walk of a partition merges rows. Usually they go in both directions.
    fn merging(&self, partition: Partition, roots: RootPair, horizon: Day) -> Merging {
        let only_gives = self.leftovers.contains(&partition);
        let is_region_behind = self.is_far && (roots.here.is_behind || roots.there.is_behind);
        Merging {
            horizon,
            only_gives,
            only_takes: !only_gives && is_region_behind,
            is_transfer: roots.here.rows == 0,
        }
    }
}

/// Whether `one` lacks most rows of `other`, or lacks many and is already fetching them. Sending it
/// objects one by one would cost many times as much, and it would get them twice.
const fn fills_itself(one: &Root, other: &Root) -> bool {
    other.rows.saturating_sub(one.rows) >= FILLED_MIN
        && (one.rows < other.rows / 2 || one.is_walking)
}

/// Whether to wait for the peer's walk. If the requests for roots have crossed, both sides back
/// off, for random times.
const fn backs_off(here: &Root, there: &Root) -> bool {
    there.is_walking && here.rows >= BACKOFF_ROWS_MIN && !fills_itself(here, there)
}

/// The fewest rows of a partition for which a node waits for the peer's walk. Guess: with a smaller
/// value, nodes would pay for another cut to save a cheap walk; with a larger one, both sides would
/// more often find and send the same differences.
const BACKOFF_ROWS_MIN: u64 = 10_000;
/// The fewest missing rows that a peer is left to fetch itself. Fewer are sent one by one.
const FILLED_MIN: u64 = 64;
