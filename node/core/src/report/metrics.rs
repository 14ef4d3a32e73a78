//! The metrics of this node: requests, storage, repair and transfers of partitions.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use shoal_protocol::address::KeyspaceName;
use shoal_protocol::client::Status;
use shoal_protocol::healing::{Amount, Compared, ForgettingReport, Pulls, RepairCause, RepairReport};
use shoal_protocol::id::KeyspaceId;
use shoal_protocol::time::Instant;
use shoal_storage::{Census, DiskSpace, RowTally, SizedCollection};

use super::{ReportView, StoreFigures};
use crate::coordinator::{Coordinator, CoordinatorFigures, HotCollection};
use crate::repair::Moved;
use crate::replica::RepairCount;

/// The metrics of a node, for operators.
#[derive(Clone, Debug)]
pub struct Measures {
    /// The node's state, with the metrics that every client may see.
    pub status: Status,
    /// How long the requests took that this node coordinated, and how replicas responded.
    pub requests: CoordinatorFigures,
    /// The collections that clients asked for most in the recent past, with the names of their keyspaces.
    pub hottest: Vec<(KeyspaceName, HotCollection)>,
    /// The largest collections on this node, as far as the scrub has found them since the start.
    pub largest: Vec<(KeyspaceName, SizedCollection)>,
    /// The partitions on this node whose collections `largest` cannot have yet.
    pub unverified_partitions_count: usize,
    /// The rows on this node of each keyspace that has any, in the order of the names.
    pub keyspaces: BTreeMap<KeyspaceName, RowTally>,
}

impl<T: Copy> ReportView<'_, T> {
    /// Returns this node's metrics.
    pub(crate) fn measures(&self, now: Instant) -> Measures {
        let name = |keyspace: KeyspaceId| self.view.system.keyspace_by_id(keyspace).map(|info| info.name.clone());
        let hottest =
            Coordinator::hottest(&self.coordinators).into_iter().filter_map(|hot| Some((name(hot.keyspace)?, hot)));
        // Each collection is in one partition, so none is listed twice.
        let mut largest: Vec<_> = self.repair.censuses().filter_map(Census::largest).collect();
        largest.sort_by_key(|one| Reverse(one.bytes));
        let largest = largest.into_iter().filter_map(|one| Some((name(one.keyspace)?, one.clone())));
        Measures {
            status: self.status(now),
            requests: self.coordinators.iter().map(|one| one.figures()).sum(),
            hottest: hottest.collect(),
            largest: largest.take(LARGEST_COUNT).collect(),
            unverified_partitions_count: self.repair.unverified_count(),
            keyspaces: self.stores.keyspaces.iter().filter_map(|(id, tally)| Some((name(*id)?, *tally))).collect(),
        }
    }

    /// Returns this node's report on repair.
    pub(crate) fn repair_report(&self, now: Instant) -> RepairReport {
        let room = self.repair;
        let compared = room.clean().map(|(partition, peer, clean)| Compared {
            partition,
            peer,
            clean_s: clean.at.map(|at| now.since(at).as_secs()),
            held_s: now.since(clean.since).as_secs(),
        });
        let figures = room.figures();
        let joined = self.stores.repaired;
        let (left, all) = self.view.transition.counts();
        let lingering_count: usize = self.coordinators.iter().map(|one| one.lingering_count()).sum();
        let pulls = room.pulls();

        RepairReport {
            compared: compared.collect(),
            owed: self.handoff.undelivered(now),
            unsettled_count: (lingering_count + self.unconfirmed_notices_count) as u64,
            repaired: vec![
                (RepairCause::ReadRepair, amount(joined.read_repair)),
                (RepairCause::Handoff, amount(joined.handoff)),
                (RepairCause::Exchange, amount(joined.exchange)),
                (RepairCause::Transfer, moved(figures.streamed)),
                (RepairCause::Heal, moved(figures.healed)),
            ],
            pulls: Pulls {
                left,
                done: all - left,
                moved: moved(pulls.moved),
                running_ms: pulls
                    .since
                    .map_or(0, |since| u64::try_from(now.since(since).as_millis()).unwrap_or(u64::MAX)),
            },
            damaged_rows: figures.damaged_count - figures.healed_count,
        }
    }

    pub(super) fn figures(&self, now: Instant) -> Vec<(String, u64)> {
        let allocations = self.allocations.map(|read| ("allocations".to_owned(), read()));
        let mut figures = vec![
            ("requests_in_flight".into(), self.coordinators.iter().map(|one| one.in_flight() as u64).sum()),
            ("client_held_bytes".into(), self.budget.held() as u64),
            ("replica_requests_waiting".into(), self.stores.waiting_count as u64),
            ("keyspaces".into(), self.view.system.keyspaces().len() as u64),
            ("stores".into(), u64::from(self.stores.count)),
            ("layouts".into(), self.view.system.layouts().len() as u64),
            ("gossip_health".into(), u64::from(self.view.gossip.health())),
            (
                "gossip_malformed".into(),
                self.view.gossip.dropped().malformed + self.view.gossip.dropped().foreign_version,
            ),
            ("gossip_over_limits".into(), self.view.gossip.dropped().members + self.view.gossip.dropped().relays),
            ("storage_pressure_percent".into(), (self.stores.pressure.min(1.0) * 100.0) as u64),
            ("writes_near_limits".into(), self.stores.writes_near_limits),
            ("conditional_rounds".into(), self.proposer.rounds),
            ("conditional_prepares".into(), self.proposer.prepares),
            ("conditional_retries".into(), self.proposer.retries),
            ("conditional_unknown".into(), self.proposer.unknown),
            ("disk_low".into(), u64::from(self.stores.disk_space >= DiskSpace::Low)),
        ];

        let StoreFigures { written, log_bytes, memory, .. } = &self.stores;
        let storage = [
            ("storage_wal_bytes_written", *log_bytes),
            ("storage_rows_bytes_written", written.rows_bytes),
            ("storage_digests_bytes_written", written.digests_bytes),
            ("storage_feed_bytes_written", written.feed_bytes),
            ("storage_memtable_bytes", memory.memtables_bytes),
            ("storage_cache_bytes", memory.cache_bytes),
            ("storage_objects_loaded", memory.loads_count),
        ];
        figures.extend(storage.map(|(name, figure)| (name.to_owned(), figure)));

        figures.extend(self.row_figures().map(|(name, figure)| (name.to_owned(), figure)));
        figures.extend(self.forgetting_figures().map(|(name, figure)| (name.to_owned(), figure)));
        figures.extend(self.repair_figures());
        figures.extend(allocations);
        figures.extend(self.handoff_figures(now).map(|(name, figure)| (name.to_owned(), figure)));
        figures
    }

    fn forgetting_figures(&self) -> [(&'static str, u64); 5] {
        let ForgettingReport { today, horizon, awaited, behind_partitions, .. } = &self.forgetting;
        let late_days = if horizon.is_none() { 0 } else { today.previous().0.saturating_sub(horizon.0) };
        [
            ("horizon_late_days", late_days.into()),
            ("horizon_awaited_nodes", awaited.len() as u64),
            ("behind_partitions", *behind_partitions),
            ("gc_purged_rows", self.stores.forgotten.keys),
            ("gc_purged_bytes", self.stores.forgotten.bytes),
        ]
    }

    fn row_figures(&self) -> [(&'static str, u64); 6] {
        let (mut kept, mut dropped) = (RowTally::default(), RowTally::default());
        for (keyspace, tally) in &self.stores.keyspaces {
            let sum = if self.view.system.state().is_dropped(*keyspace) { &mut dropped } else { &mut kept };
            sum.add(tally);
        }
        [
            ("live_rows", kept.live),
            ("tombstones", kept.tombstones),
            ("expired_rows", kept.expired),
            ("dropped_rows", dropped.rows()),
            ("rows_bytes", kept.bytes + dropped.bytes),
            ("reclaimable_bytes", self.stores.reclaimable_bytes),
        ]
    }

    fn repair_figures(&self) -> Vec<(String, u64)> {
        let figures = self.repair.figures();
        let repaired = self.stores.repaired;
        let pulls = self.repair.pulls();
        let named = [
            ("anti_entropy_exchanges", figures.exchanges_count),
            ("repair_partitions_clean_age_max_s", self.repair.clean_age_max().as_secs()),
            ("repair_partitions_never_clean", self.repair.never_clean_count() as u64),
            ("anti_entropy_bytes", figures.exchanged.bytes),
            ("repair_bytes_anti_entropy", repaired.exchange.bytes),
            ("repair_keys_anti_entropy", repaired.exchange.keys),
            ("repair_bytes_transfer", figures.streamed.bytes),
            ("repair_keys_transfer", figures.streamed.objects),
            ("repair_bytes_read_repair", repaired.read_repair.bytes),
            ("repair_keys_read_repair", repaired.read_repair.keys),
            ("repair_bytes_hinted_handoff", repaired.handoff.bytes),
            ("repair_keys_hinted_handoff", repaired.handoff.keys),
            ("repair_bytes_scrub", figures.healed.bytes),
            ("repair_keys_scrub", figures.healed.objects),
            ("repair_pulls_wanted", pulls.wanted_count as u64),
            ("repair_pulls_done", pulls.done_count as u64),
            ("scrub_partitions", figures.scrubbed_count),
            ("damaged_rows", figures.damaged_count - figures.healed_count),
        ];
        named.map(|(name, value)| (name.to_owned(), value)).into()
    }

    fn handoff_figures(&self, now: Instant) -> [(&'static str, u64); 8] {
        let figures = self.handoff.figures(now);
        [
            ("hints_pending", figures.hints_pending),
            ("hints_bytes", figures.hints_bytes),
            ("hints_oldest_s", figures.hints_oldest_s),
            ("hints_refused", figures.hints_refused),
            ("pending_handoffs", figures.missed_writes),
            ("pending_handoffs_lost", figures.missed_writes_lost),
            ("hinted_handoff_keys", figures.keys),
            ("hinted_handoff_bytes", figures.bytes),
        ]
    }
}

const fn amount(RepairCount { keys, bytes }: RepairCount) -> Amount {
    Amount { keys, bytes }
}

const fn moved(Moved { objects, bytes }: Moved) -> Amount {
    Amount { keys: objects, bytes }
}

/// Largest collections in `Measures`: as many as hot ones.
const LARGEST_COUNT: usize = 5;
