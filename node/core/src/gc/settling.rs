//! Tombstone GC: closes and settles days.
//!
//! Shape: replicas refuse the actors of a day as soon as the next day has begun. The store *closes* the day when it has also
//! delivered the hints from before, and the partitions that it gave away. When all stores of a round have closed a day, the
//! writes of its actors are on holders. Only a node outside the round, or a change of the layout, can bring a *late write*.
//! The store *settles* the day by running anti-entropy on each of its partitions with each other holder in the round.
//! Source: docs/design/tombstone-gc.md#rounds.
//! Invariants: only anti-entropy exchanges count that began after all stores of the round had closed the day, and after
//! the last late write. A store settles each day at most once, so that two rounds cannot end with the same day.

use std::collections::{BTreeMap, BTreeSet};

use shoal_protocol::id::{Lsn, NodeId, Partition};
use shoal_protocol::time::{Day, Instant};
use shoal_storage::rules::Rule;

use super::record::{Record, Settlement};
use super::round::{Round, partitions_of};
use super::{ANTI_ENTROPY_RETRY, Effect, GcView};
use crate::cluster::metadata::{RoundId, Stability};

#[derive(Debug, Default)]
pub(super) struct Settling {
    /// The day that is being closed, and since when replicas refuse its actors.
    closing: Option<(Day, Instant)>,
    closed: Day,
    running: Option<RoundExchanges>,
}

/// The anti-entropy exchanges of one round.
#[derive(Debug)]
struct RoundExchanges {
    round: Round,
    partitions: BTreeSet<Partition>,
    /// The partitions that need an anti-entropy exchange with each peer.
    left: BTreeMap<NodeId, BTreeSet<Partition>>,
    request_at: Instant,
    synced: Vec<Lsn>,
    /// `StoreReadiness::late_count` when the exchanges began.
    late_count: u64,
}

impl Settling {
    /// Takes the next steps of this store in `round`.
    pub(super) fn advance(
        &mut self,
        view: &GcView<'_>,
        round: Option<&Round>,
        record: &mut Record,
        out: &mut Vec<Effect>,
    ) {
        let done = record.settled_day().max(view.stability().horizon.day);
        let round = round.filter(|round| round.day > done && round.stores.contains_key(&view.me));
        self.running.take_if(|running| running.must_be_repeated(view));
        if self.running.as_ref().map(|running| &running.round) != round {
            self.running = round.map(|round| RoundExchanges::of(view, round));
            out.extend(round.map(|_| Effect::RestartAntiEntropy));
        }

        // The round's day must stay the same until the slowest store has settled it.
        let Some(running) = &mut self.running else { return self.close(view) };
        if running.left.is_empty() {
            let partitions = std::mem::take(&mut running.partitions);
            let synced = std::mem::take(&mut running.synced);
            record.settled = Some(Settlement { day: running.round.day, round: running.round.id, partitions, synced });
            self.running = None;
        } else if running.request_at <= view.now {
            running.request_at = view.now + ANTI_ENTROPY_RETRY;
            out.push(Effect::AntiEntropy(running.left.clone()));
        }
    }

    /// Returns the day that this store is settling, if any.
    pub(super) fn day(&self) -> Day {
        self.running.as_ref().map_or(Day::NONE, |running| running.round.day)
    }

    /// Notes in `news` the days that this store has closed and, durably, settled.
    pub(super) fn attest(&self, view: &GcView<'_>, settled: Option<(Day, RoundId)>, news: &mut Stability) {
        let Some(own) = news.members.get_mut(&view.me) else { return };
        own.closed = own.closed.max((!self.closed.is_none()).then_some((self.closed, view.own.incarnation)));
        own.settled = own.settled.max(settled);
    }

    /// Notes that an anti-entropy exchange has made a partition equal to a peer's. Returns whether it was the last one.
    pub(super) fn exchanged(&mut self, partition: Partition, with: NodeId) -> bool {
        let Some(RoundExchanges { left, .. }) = &mut self.running else { return false };
        if left.get_mut(&with).is_some_and(|partitions| partitions.remove(&partition) && partitions.is_empty()) {
            left.remove(&with);
        }
        left.is_empty()
    }

    /// Drops all progress, because the store has lost something or cannot take part.
    pub(super) fn give_up(&mut self) {
        *self = Self::default();
    }

    fn close(&mut self, view: &GcView<'_>) {
        let over = view.metadata.calendar().closed();
        if over <= self.closed {
            return;
        }
        let (day, since) = *self.closing.get_or_insert((over, view.now));
        // Rows that cannot be handed over must not stop tombstone GC. They become late writes.
        let is_moving = view.own.has_leftovers || view.rings.is_some_and(|rings| !rings.older().is_empty());
        if is_moving && over < day.plus(HANDOVER_DAYS_MAX) && !Rule::LeftoversFirst.is_broken() {
            return;
        }
        if view.own.oldest_hint.is_none_or(|stored| stored > since) || Rule::HintsFirst.is_broken() {
            (self.closed, self.closing) = (day, None);
        }
    }
}

impl RoundExchanges {
    fn of(view: &GcView<'_>, round: &Round) -> Self {
        let mut exchanges = Self {
            round: round.clone(),
            partitions: BTreeSet::new(),
            left: BTreeMap::new(),
            request_at: view.now,
            synced: view.own.synced.clone(),
            late_count: view.own.late_count,
        };
        let Some(rings) = view.rings else { return exchanges };
        for partition in partitions_of(&round.classes).filter(|partition| rings.is_owner(view.me, *partition)) {
            exchanges.partitions.insert(partition);
            let is_peer = |node: &NodeId| *node != view.me && round.stores.contains_key(node);
            for peer in rings.owners(partition).into_iter().filter(is_peer) {
                exchanges.left.entry(peer).or_default().insert(partition);
            }
        }
        if Rule::SettlesByAntiEntropy.is_broken() {
            exchanges.left.clear();
        }
        exchanges
    }

    /// Returns whether the exchanges are over, and the earlier ones may have missed a write.
    fn must_be_repeated(&self, view: &GcView<'_>) -> bool {
        self.left.is_empty() && self.late_count != view.own.late_count && !Rule::SharesLateWrites.is_broken()
    }
}

/// Days for which a day stays open because partitions move. Guess: as long as the horizon waits for a node that is away.
const HANDOVER_DAYS_MAX: u16 = 3;
