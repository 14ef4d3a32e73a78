//! Connects `crate::gc` with the cluster metadata, repair, handoff and this node's stores.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_protocol::healing::{Amount, GcReport};
use shoal_protocol::id::{NodeId, Partition};
use shoal_protocol::time::{Instant, Now};
use shoal_storage::{PersistId, Store, StoreEffect};

use super::cluster::ClusterState;
use super::rebalancing::ListedFor;
use super::work::StepContext;
use super::{Effect, Node};
use crate::cluster::metadata::MetadataInput;
use crate::cluster::rebalancing;
use crate::gc::{self, GcView, StoreReadiness};
use crate::repair::RepairInput;

impl Node {
    /// Passes an input to tombstone GC, and delivers everything that follows from it.
    pub(super) fn run_gc(&mut self, now: Now, input: gc::Input, out: &mut Vec<Effect>) {
        let mut cx = self.begin_step(now, out);
        self.notify_gc(&mut cx, input);
        self.route(cx);
    }

    /// Passes an input to tombstone GC, and performs the effects.
    pub(super) fn notify_gc(&mut self, cx: &mut StepContext<'_>, input: gc::Input) {
        let mut effects = Vec::new();
        let view = view_of(self.config.node, &self.cluster, cx.now.instant, self.own_stores());
        self.tombstone_gc.handle(&view, input, &mut effects);
        for effect in effects {
            self.perform_gc(cx, effect);
        }
    }

    fn perform_gc(&mut self, cx: &mut StepContext<'_>, effect: gc::Effect) {
        match effect {
            gc::Effect::Attest(news) => {
                self.notify_metadata(cx.now, MetadataInput::Stability(news), cx.out)
            }
            gc::Effect::Persist(record) => {
                self.routing.record_write = Some(self.cells.persist(GC_BLOB, record, cx.out));
            }
            gc::Effect::Horizon(horizon) => {
                self.each_store(cx, Store::set_barrier);
                self.repairs.handoff.restart(cx.now.instant);
                self.notify_repair(cx, RepairInput::Horizon(horizon));
            }
            gc::Effect::SearchLeftovers => self.list_partitions(cx, ListedFor::Gc),
            gc::Effect::RestartAntiEntropy => self.notify_repair(cx, RepairInput::Restart),
            gc::Effect::AntiEntropy(wanted) => {
                self.notify_repair(cx, RepairInput::AntiEntropy(wanted))
            }
            gc::Effect::Purge(horizon, partitions) => {
                let partitions = Arc::new(partitions);
                self.each_store(cx, |store, effects| {
                    store.purge(horizon, Arc::clone(&partitions), effects)
                });
            }
            gc::Effect::Flush => self.each_store(cx, Store::set_barrier),
            gc::Effect::SetAside => _ = self.set_aside.get_or_insert_default(),
        }
    }

    /// Handles the sizes of a store's partitions, which tombstone GC has asked for.
    pub(super) fn listed_for_gc(
        &mut self,
        cx: &mut StepContext<'_>,
        sizes: &BTreeMap<Partition, Amount>,
    ) {
        // A partition that was dropped keeps its counts.
        let filled =
            sizes.iter().filter(|(_, size)| size.keys > 0).map(|(partition, _)| *partition);
        self.notify_rebalancing(cx, rebalancing::Input::Listed(filled.collect()));
        self.notify_gc(cx, gc::Input::Changed);
    }

    /// Handles a blob that has become durable, if it is the record.
    pub(super) fn record_persisted(&mut self, cx: &mut StepContext<'_>, persist_id: PersistId) {
        if self.routing.record_write.take_if(|open| *open == persist_id).is_some() {
            self.notify_gc(cx, gc::Input::Persisted);
        }
    }

    pub(super) fn gc_report(&self, now: Instant) -> GcReport {
        view_of(self.config.node, &self.cluster, now, self.own_stores()).report()
    }

    pub(super) fn missing_sources(&self, now: Instant) -> BTreeSet<(NodeId, NodeId)> {
        view_of(self.config.node, &self.cluster, now, self.own_stores()).missing_sources()
    }

    fn each_store(
        &mut self,
        cx: &mut StepContext<'_>,
        run: impl Fn(&mut Store, &mut Vec<StoreEffect>),
    ) {
        for (cell, replica) in self.cells.iter_mut() {
            let mut effects = Vec::new();
            run(replica.store_mut(), &mut effects);
            cx.store(cell, effects);
        }
    }

    fn own_stores(&self) -> StoreReadiness {
        let stores = || self.cells.iter().map(|(_, replica)| replica.store());
        let knows_hints = !self.repairs.handoff_calls.is_searching();
        // While the cluster waits for lost disks, the horizon must not pass the writes that only
        // they have.
        let has_all = self.is_synced() && self.rebalancing.lost_votes().nodes.is_empty();
        StoreReadiness {
            incarnation: self.cells.incarnation(),
            is_complete: self.directory_check.is_proven()
                && has_all
                && stores().all(Store::is_serving)
                && knows_hints,
            is_flushed: stores().all(Store::is_past_barrier),
            flushed: stores().map(Store::flushed_through).collect(),
            purged: stores().map(Store::purged).min().unwrap_or_default(),
            oldest_hint: self.repairs.handoff.pending_hints().1,
            has_leftovers: !self.routing.lists.is_empty()
                || !self.rebalancing.has_dropped_leftovers(),
        }
    }
}

fn view_of(me: NodeId, cluster: &ClusterState, now: Instant, own: StoreReadiness) -> GcView<'_> {
    let rings = cluster.rings.as_ref();
    let gossip = &cluster.peers.gossip;
    let wall = cluster.peers.clocks.wall(now);
    let is_wall_trusted = cluster.peers.clocks.is_trusted();
    GcView {
        now,
        wall,
        is_wall_trusted,
        me,
        metadata: &cluster.metadata,
        rings,
        gossip,
        alive: &cluster.peers.alive,
        passed: cluster.passed(now),
        own,
    }
}

/// The name of the blob that holds the record of tombstone GC.
pub(super) const GC_BLOB: &str = "gc";
