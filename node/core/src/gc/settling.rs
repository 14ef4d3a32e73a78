//! Tombstone GC, step 2: settles days.
//!
//! Shape: when all members have closed a day, the writes of its actors are on holders. A store
//! *settles* the day by running anti-entropy on each of its partitions with each other holder in
//! any region, and flushing what that has brought.
//! Source: docs/design/tombstone-gc.md#rounds.
//! Invariants: only anti-entropy exchanges count that began after all members had closed the day. A
//! store settles each day at most once, so that two rounds cannot end with the same day.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_protocol::id::{NodeId, Partition};
use shoal_protocol::time::Instant;

use super::record::{Record, Settlement};
use super::round::{Round, partitions_of};
use super::{Effect, GcView};
use crate::rules::Rule;

#[derive(Debug, Default)]
pub(super) struct Settling {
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
    is_flushing: bool,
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

        // A new or changed round starts from scratch. Exchanges that are already running do not
        // count.
        if self.running.as_ref().map(|running| &running.round) != round {
            self.running = round.map(|round| RoundExchanges::of(view, round));
            out.extend(round.map(|_| Effect::RestartAntiEntropy));
        }

        let Some(running) = &mut self.running else { return };
        if running.left.is_empty() {
            // All exchanges are done. Flush what they have brought, and record the lsn of the rows
            // files. A lost WAL or an older copy of those files could otherwise lack a tombstone
            // unnoticed.
            if !std::mem::replace(&mut running.is_flushing, true) {
                out.push(Effect::Flush);
            } else if view.own.is_flushed {
                tracing::debug!(day = running.round.day.0, "tombstone GC: settled a day");
                let partitions = std::mem::take(&mut running.partitions);
                let flushed = view.own.flushed;
                record.settled = Some(Settlement {
                    day: running.round.day,
                    round: running.round.id,
                    partitions,
                    flushed,
                });
                self.running = None;
            }
        } else if running.request_at <= view.now {
            tracing::debug!(peers = running.left.len(), "tombstone GC: waiting for anti-entropy");
            running.request_at = view.now + ANTI_ENTROPY_RETRY;
            out.push(Effect::AntiEntropy(running.left.clone()));
        }
    }

    pub(super) const fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Notes that an anti-entropy exchange has made a partition equal to a peer's. Returns whether
    /// it was the last one.
    pub(super) fn exchanged(&mut self, partition: Partition, with: NodeId) -> bool {
        let Some(RoundExchanges { left, .. }) = &mut self.running else { return false };
        if left
            .get_mut(&with)
            .is_some_and(|partitions| partitions.remove(&partition) && partitions.is_empty())
        {
            left.remove(&with);
        }
        left.is_empty()
    }
}

impl RoundExchanges {
    fn of(view: &GcView<'_>, round: &Round) -> Self {
        let mut exchanges = Self {
            round: round.clone(),
            partitions: BTreeSet::new(),
            left: BTreeMap::new(),
            request_at: view.now,
            is_flushing: false,
        };
        let Some(rings) = view.rings else { return exchanges };
        for partition in
            partitions_of(&round.classes).filter(|partition| rings.is_owner(view.me, *partition))
        {
            exchanges.partitions.insert(partition);
            let is_skipped = |node| {
                Rule::SettlesAcrossRegions.is_broken()
                    && rings.region_of(node) != rings.region_of(view.me)
            };
            let is_peer = |node: &NodeId| {
                *node != view.me && round.stores.contains_key(node) && !is_skipped(*node)
            };
            for peer in rings.owners(partition).into_iter().filter(is_peer) {
                exchanges.left.entry(peer).or_default().insert(partition);
            }
        }
        if Rule::SettlesByAntiEntropy.is_broken() || Rule::EveryHolderSettles.is_broken() {
            exchanges.left.clear();
        }
        exchanges
    }
}

/// Time after which anti-entropy exchanges that a step waits for are requested again.
const ANTI_ENTROPY_RETRY: Duration = Duration::from_secs(10);
