//! Connects `crate::gc` with the cluster metadata, repair, handoff and this node's store.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_protocol::healing::{Amount, GcReport};
use shoal_protocol::id::{NodeId, Partition};
use shoal_protocol::time::{Instant, Now};
use shoal_storage::{PersistId, Store};

use crate::cluster::metadata::MetadataInput;
use crate::cluster::rebalancing;
use crate::gc::{self, GcView, StoreReadiness};
use crate::node::cluster::ClusterState;
use crate::node::step::StepContext;
use crate::node::wiring::rebalancing::ListedFor;
use crate::node::{Effect, Node};
use crate::repair::RepairInput;

impl Node {
    /// Passes an input to tombstone GC, and delivers everything that follows from it.
    pub(crate) fn run_gc(&mut self, now: Now, input: gc::Input, out: &mut Vec<Effect>) {
        let mut cx = self.begin_step(now, out);
        self.notify_gc(&mut cx, input);
        self.end_step(cx);
    }

    /// Passes an input to tombstone GC, and performs the effects.
    pub(crate) fn notify_gc(&mut self, cx: &mut StepContext<'_>, input: gc::Input) {
        let mut effects = Vec::new();
        let view = view_of(self.config.node, &self.cluster, cx.now.instant, self.store_readiness());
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
                self.routing.record_write = Some(self.write_blob(GC_BLOB, record, cx.out));
            }
            // What was read before the new horizon may contain values whose tombstones are purged
            // now. So the store flushes, and handoff and repair read again.
            gc::Effect::Horizon(horizon) => {
                self.run_store(cx.out, Store::set_barrier);
                self.repairs.handoff.restart(cx.now.instant);
                self.notify_repair(cx, RepairInput::Horizon(horizon));
            }
            gc::Effect::SearchLeftovers => self.list_partitions(cx, ListedFor::Gc),
            gc::Effect::RestartAntiEntropy => self.notify_repair(cx, RepairInput::Restart),
            gc::Effect::AntiEntropy(wanted) => {
                self.notify_repair(cx, RepairInput::AntiEntropy(wanted))
            }
            gc::Effect::Purge(horizon, partitions) => {
                self.run_store(cx.out, |store, effects| {
                    store.purge(horizon, Arc::new(partitions), effects)
                });
            }
            gc::Effect::Flush => self.run_store(cx.out, Store::set_barrier),
            gc::Effect::SetAside => _ = self.set_aside.get_or_insert_default(),
        }
    }

    /// Handles the sizes of the store's partitions, which tombstone GC has asked for.
    pub(crate) fn listed_for_gc(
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
    pub(crate) fn record_persisted(&mut self, cx: &mut StepContext<'_>, persist_id: PersistId) {
        if self.routing.record_write.take_if(|open| *open == persist_id).is_some() {
            self.notify_gc(cx, gc::Input::Persisted);
        }
    }

    pub(crate) fn gc_report(&self, now: Instant) -> GcReport {
        view_of(self.config.node, &self.cluster, now, self.store_readiness()).report()
    }

    pub(crate) fn missing_sources(&self, now: Instant) -> BTreeSet<(NodeId, NodeId)> {
        view_of(self.config.node, &self.cluster, now, self.store_readiness()).missing_sources()
    }

    /// Returns what tombstone GC must know of this node's store before it takes a step.
    fn store_readiness(&self) -> StoreReadiness {
        let store = self.replica.store();
        let knows_hints = !self.repairs.handoff_calls.is_searching();
        // While the cluster waits for lost disks, the horizon must not pass the writes that only
        // they have.
        let has_all = self.is_synced() && self.rebalancing.lost_votes().nodes.is_empty();
        StoreReadiness {
            incarnation: self.incarnation(),
            is_complete: self.directory_check.is_confirmed()
                && has_all
                && store.is_serving()
                && knows_hints,
            is_flushed: store.is_past_barrier(),
            flushed: store.flushed_through(),
            purged: store.purged(),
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
pub(crate) const GC_BLOB: &str = "gc";
