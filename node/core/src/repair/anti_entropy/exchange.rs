//! An anti-entropy exchange: compares several partitions with one peer.
//!
//! Shape: both sides make a *cut*, a snapshot of the same moment, and tell the roots of up to
//! `ROOTS_MAX` partitions. Where the roots differ, a `Walk` begins. When the walks have repaired a
//! limited number of ranges, the cut is released, and they go on under the next one.
//! Invariants: every partition gets exactly one verdict, unless it is abandoned or deferred. A
//! partition is walked with one peer at a time, and as a rule under a cut from after its last walk,
//! so that no row is fetched twice.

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
    /// The partitions in which the peer was behind at some cut.
    pub(super) behind_there: BTreeSet<Partition>,
    /// New verdicts.
    pub(crate) verdicts: Vec<(Partition, PartitionVerdict)>,
    /// Cuts that are no longer needed.
    pub(super) released: Vec<(ExchangeSide, CutId)>,
}

/// The partitions to compare, with what is known about them.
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
    #[default]
    Idle,
    /// The roots are requested. A partition that has been taken out since is `None`.
    Cutting { partitions: Vec<Option<Partition>>, first: Option<(ExchangeSide, CutRoots)> },
    /// `differing`: the partitions whose walk has not begun.
    Walking { cut: SharedCut, differing: VecDeque<(Partition, [Root; 2])> },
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

    /// Returns the steps that are possible now.
    pub(super) fn advance(&mut self, states: &PartitionStates) -> Vec<ExchangeAction> {
        let mut steps: Vec<_> = std::iter::from_fn(|| self.next_of_walks(states)).collect();
        if matches!(self.stage, ExchangeStage::Walking { .. }) && self.pages_in_flight() == 0 {
            self.end_cut();
        }
        if !matches!(self.stage, ExchangeStage::Idle) {
            return steps;
        }

        let free = self.plan.todo.extract_if(.., |partition| !states.busy.contains(partition));
        let partitions: Vec<Partition> =
            self.walks.keys().copied().chain(free).take(ROOTS_MAX).collect();
        if !partitions.is_empty() {
            let request = RepairRequest::Roots { partitions: partitions.clone() };
            steps.extend(
                ExchangeSide::BOTH
                    .map(|side| ExchangeAction::ask(side, Tag::Roots, request.clone())),
            );
            self.stage = ExchangeStage::Cutting {
                partitions: partitions.into_iter().map(Some).collect(),
                first: None,
            };
            self.outdated.clear();
        }
        steps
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
            let (partition, roots) = differing.pop_front()?;
            let is_fetch = self.plan.is_far && roots[0].is_behind;
            // A neighbor may have become the gateway since the cut.
            if states.busy.contains(&partition)
                || is_fetch && !states.fetching.contains(&partition)
                || self.outdated.contains(&partition) && (is_fetch || self.recut.insert(partition))
            {
                self.plan.todo.push(partition);
                continue;
            }
            let only_gives = self.plan.leftovers.contains(&partition);
            let only_takes =
                !only_gives && self.plan.is_far && roots.iter().any(|root| root.is_behind);
            let merging = Merging {
                horizon: states.horizon,
                only_gives,
                only_takes,
                is_transfer: roots[0].rows == 0,
            };
            self.walks.insert(partition, Walk::new(partition, cut, roots[1], merging));
        }
    }

    /// Handles the end of a step.
    pub(super) fn on_end(&mut self, end: StepEnd, states: &PartitionStates) -> ObjectTraffic {
        let mut traffic = ObjectTraffic::default();
        let Some(page) = end.tag.page() else {
            self.on_roots(end, states).unwrap_or_else(|failure| self.give_up(&failure));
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

    /// Ends the exchange: all partitions without a verdict have failed.
    pub(super) fn give_up(&mut self, failure: &WalkFailure) {
        self.fail(|_| true, failure);
        self.end_cut();
        let failed = |partition| (partition, PartitionVerdict::Failed(failure.clone()));
        self.verdicts.extend(self.plan.todo.drain(..).map(failed));
    }

    /// Lets those of some partitions fail whose first cut was already requested.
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
                taken.extend(
                    partitions
                        .iter_mut()
                        .filter_map(|slot| slot.take_if(|partition| which(*partition))),
                );
            }
            ExchangeStage::Walking { differing, .. } => {
                taken.extend(
                    differing
                        .iter()
                        .map(|(partition, _)| *partition)
                        .filter(|partition| which(*partition)),
                );
                differing.retain(|(partition, _)| !taken.contains(partition));
            }
        }
        taken
    }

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
        let [here, there] = match first.take() {
            Some((ExchangeSide::Here, here)) => [here, roots],
            Some((ExchangeSide::There, there)) => [roots, there],
            None => {
                *first = Some((side, roots));
                return Ok(());
            }
        };

        let mut differing = VecDeque::new();
        let is_purging = here.is_purging || there.is_purging;
        for (partition, (ours, theirs)) in
            std::mem::take(partitions).into_iter().zip(here.roots.into_iter().zip(there.roots))
        {
            let Some(partition) = partition else { continue };
            self.behind_there.extend(theirs.filter(|root| root.is_behind).map(|_| partition));
            match (
                self.compare(partition, [ours, theirs], is_purging, states),
                self.walks.get_mut(&partition),
            ) {
                (Ok(_), Some(walk)) => walk.resume(),
                (Ok(roots), None) => differing.push_back((partition, roots)),
                (Err(verdict), _) => {
                    self.walks.remove(&partition);
                    self.verdicts.push((partition, verdict));
                }
            }
        }
        let cut =
            SharedCut { ids: [here.cut, there.cut], ranges_left: states.cut_ranges_max.max(1) };
        self.stage = ExchangeStage::Walking { cut, differing };
        Ok(())
    }

    /// Returns the roots if the partition needs a walk, and otherwise its verdict.
    fn compare(
        &self,
        partition: Partition,
        [here, there]: [Option<Root>; 2],
        is_purging: bool,
        states: &PartitionStates,
    ) -> Result<[Root; 2], PartitionVerdict> {
        let here = here.ok_or(PartitionVerdict::Failed(WalkFailure::Interrupted))?;
        let there = there.ok_or(PartitionVerdict::Absent)?;

        let may_wait = !self.walks.contains_key(&partition);
        let may_leave_to_peer = may_wait && self.plan.mutual.contains(&partition);
        let is_filling = fills_itself(&there, &here) && !self.plan.backlogs.contains(&partition);
        if here.hash.is_some() && here.hash == there.hash {
            Err(PartitionVerdict::Clean)
        } else if may_wait && is_purging && self.plan.optional.contains(&partition) {
            Err(PartitionVerdict::Postponed)
        } else if may_wait && self.plan.is_far && here.is_behind {
            if states.fetching.contains(&partition) {
                Ok([here, there])
            } else {
                Err(PartitionVerdict::AwaitsGateway)
            }
        } else if may_leave_to_peer && (is_filling || self.plan.is_far && there.is_behind) {
            Err(PartitionVerdict::Fills)
        } else if may_leave_to_peer
            && !self.plan.overdue.contains(&partition)
            && backs_off(&here, &there)
        {
            Err(PartitionVerdict::BackedOff)
        } else {
            Ok([here, there])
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

/// Guess: with fewer rows, a second walk costs less than another cut.
const BACKOFF_ROWS_MIN: u64 = 10_000;
/// Fewer rows are sent object by object.
const FILLED_MIN: u64 = 64;
