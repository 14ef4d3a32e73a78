//! Connects the store with the modules other than the replica: passes their work to it, and its
//! events to them.

use bytes::Bytes;
use shoal_protocol::id::Actor;
use shoal_storage::{PersistId, RepairEvent, Store, StoreEffect, is_hint_partition};

use crate::cluster::{directory_check, rebalancing};
use crate::node::step::StepContext;
use crate::node::{Effect, Node, Requester};
use crate::repair::RepairInput;
use crate::replica::ReplicaEffect;
use crate::{decommission, gc};

impl Node {
    /// Returns the durable incarnation of the store.
    #[must_use]
    pub fn incarnation(&self) -> Actor {
        self.replica.store().leases().incarnation
    }

    /// Returns how much backpressure the writers get; 1 is the most. The higher it is, the shorter
    /// are the pauses between flushes.
    #[must_use]
    pub fn storage_pressure(&self) -> f32 {
        self.replica.store().pressure()
    }

    /// Calls the store, and passes its work for the storage engine to the host.
    pub(crate) fn run_store<R>(
        &mut self,
        out: &mut Vec<Effect>,
        run: impl FnOnce(&mut Store, &mut Vec<StoreEffect>) -> R,
    ) -> R {
        let mut effects = Vec::new();
        let result = run(self.replica.store_mut(), &mut effects);
        out.extend(effects.into_iter().map(Effect::Store));
        result
    }

    /// Writes a blob to the store. `ReplicaEffect::Persisted` follows with the id.
    pub(crate) fn write_blob(
        &mut self,
        name: &str,
        bytes: Bytes,
        out: &mut Vec<Effect>,
    ) -> PersistId {
        self.run_store(out, |store, effects| store.persist(name, bytes, effects))
    }

    /// Passes an effect of the replica that is not a response to the modules that it concerns.
    pub(crate) fn on_store_event(
        &mut self,
        cx: &mut StepContext<'_>,
        event: ReplicaEffect<Requester>,
    ) {
        match event {
            ReplicaEffect::Respond { .. }
            | ReplicaEffect::Ack { .. }
            | ReplicaEffect::Voted { .. }
            | ReplicaEffect::InProgress { .. }
            | ReplicaEffect::ChangedKeys { .. }
            | ReplicaEffect::Dropped { .. } => unreachable!("`route_replica` delivers responses"),
            ReplicaEffect::HintStored(key) => self.hint_stored(cx.now.instant, &key),
            ReplicaEffect::Leased => self.leased(cx.now, cx.out),
            ReplicaEffect::Persisted(persist_id) => {
                // Each module checks whether the blob is the one that it waits for.
                self.metadata_persisted(cx.now, persist_id, cx.out);
                self.notes_persisted(cx.now, persist_id, cx.out);
                self.record_persisted(cx, persist_id);
            }
            ReplicaEffect::Failed(failure) => {
                self.note_failure(cx.now.instant, &failure, cx.out);

                // Treat the own replica like a node that is down, so that requests go on with the
                // others.
                let me = self.config.node;
                self.cluster.peers.alive.remove(&me);

                self.coordinate(cx.now, cx.out, |coordinator, view, effects| {
                    coordinator.peer_down(view, me, effects);
                });
                self.repair_failed(cx);
            }
            ReplicaEffect::Reopened { damaged_records } => {
                // The failure has ended all work in the store, and may have lost its last writes.
                // Each module repeats what it needs.
                self.cluster.peers.alive.insert(self.config.node);
                self.restart_handoff(cx.now, cx.out);
                self.note_resumed_drop(cx);
                self.notify_rebalancing(cx, rebalancing::Input::StoreReopened);
                self.persist_again(cx.out);
                self.notify_directory(cx.now, directory_check::Input::StoreReopened, cx.out);
                if damaged_records > 0 {
                    self.found_damaged(damaged_records, cx.out);
                } else {
                    self.renew_again(cx.out);
                }
                self.notify_gc(cx, gc::Input::StoreReopened);
            }
            ReplicaEffect::Damaged(keys) => {
                tracing::error!(
                    rows = keys.len(), first = ?keys.first(),
                    "rows cannot be read; repairing them from other replicas (docs/runbooks/damaged-disk.md)"
                );
                // No other node has the damaged hints. What they contained is found when their
                // targets are compared with other holders.
                let keys =
                    keys.into_iter().filter(|key| !is_hint_partition(key.partition())).collect();
                self.notify_repair(cx, RepairInput::Damaged { keys });
            }
            ReplicaEffect::Refilled => {
                self.notify_repair(cx, RepairInput::Refilled);
                self.notify_rebalancing(cx, rebalancing::Input::LossNoted);
            }
            ReplicaEffect::Repair(
                event @ (RepairEvent::Feed { .. }
                | RepairEvent::Scanned { .. }
                | RepairEvent::Dropped { .. }),
            ) => self.handoff_stored(cx, event),
            ReplicaEffect::Repair(event) => {
                let is_listed = matches!(event, RepairEvent::Partitions { .. });
                self.repair_stored(cx, event);
                if is_listed {
                    self.notify_decommission(cx, decommission::Input::Changed);
                }
            }
        }
    }
}
