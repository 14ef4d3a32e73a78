//! Holds back the reads of a batch, so that a `Gather` can ask for their keys together.
//!
//! Shape: a batch starts its items one after the other, some of them in later turns on the
//! processor. The reads that have come together are gathered at the next tick, which is due at
//! once.

use std::collections::BTreeMap;

use shoal_protocol::id::KeyspaceId;
use shoal_protocol::peer::NAMED_KEYS_MAX;
use shoal_protocol::time::Instant;

use super::{ClusterView, Coordinator, Effect, OpId, Origin, ReplySlot, RunningOp, Step};
use crate::quorum::gather::{AgreedCopy, GATHERED_COUNT_MIN, Gather};
use crate::quorum::op::Op;

/// The reads that have not started.
#[derive(Debug, Default)]
pub(super) struct HeldReads {
    /// By their batch and their keyspace.
    reads: BTreeMap<(OpId, KeyspaceId), Vec<OpId>>,
    /// When the first of them was held back.
    pub(super) since: Option<Instant>,
}

impl<T: Copy> Coordinator<T> {
    /// Starts an operation, or holds it back if it is a read for a batch.
    pub(super) fn start_op(
        &mut self,
        cluster: ClusterView<'_>,
        id: OpId,
        out: &mut Vec<Effect<T>>,
    ) {
        if let Some(RunningOp { op: Op::Read(read), origin: Some(origin), .. }) = self.ops.get(&id)
            && let Some(batch) = self.gathering_batch_of(*origin)
            && let Some(keyspace) = read.gathering_keyspace()
        {
            self.held_reads.reads.entry((batch, keyspace)).or_default().push(id);
            self.held_reads.since.get_or_insert(cluster.now.instant);
            return;
        }
        self.step(cluster, id, out, Op::start);
    }

    /// Returns the batch that a request serves, if the reads of that batch are gathered.
    fn gathering_batch_of(&self, origin: Origin) -> Option<OpId> {
        self.batch_of(origin).filter(|(_, batch)| batch.gathers_reads).map(|(id, _)| id)
    }

    /// Starts gathers for all reads that were held back.
    pub(super) fn gather_reads(&mut self, cluster: ClusterView<'_>, out: &mut Vec<Effect<T>>) {
        for reads in std::mem::take(&mut self.held_reads).reads.into_values() {
            for reads in reads.chunks(NAMED_KEYS_MAX) {
                if let Some(gather) = self.insert_gather(cluster, reads) {
                    self.step(cluster, gather, out, Op::start);
                    continue;
                }
                for id in reads {
                    self.step_read(cluster, *id, None, out);
                }
            }
        }
    }

    /// Creates the gather of some reads, unless they are few or their client lacks the memory.
    fn insert_gather(&mut self, cluster: ClusterView<'_>, reads: &[OpId]) -> Option<OpId> {
        let key_of = |id: &OpId| {
            let Op::Read(read) = &self.ops.get(id)?.op else { return None };
            Some(read.gathered_key(cluster, *id))
        };
        let keys: Vec<_> = reads.iter().filter_map(key_of).collect();
        let first =
            self.ops.get(&keys.first()?.read).filter(|_| keys.len() >= GATHERED_COUNT_MIN)?;
        let deadline =
            keys.iter().filter_map(|key| Some(self.ops.get(&key.read)?.deadline)).min()?;

        let gather = Gather::new(keys);
        let mut reservation = first.reservation.account().reservation();
        if !reservation.grow_to(gather.held_bytes()) {
            return None;
        }
        let reply = ReplySlot { origin: Origin::Detached, caller: first.caller, reservation };
        Some(self.insert(cluster, reply, deadline, Op::Gather(Box::new(gather))))
    }

    /// Starts the reads of a gather that has ended.
    pub(super) fn end_gather(
        &mut self,
        cluster: ClusterView<'_>,
        id: OpId,
        out: &mut Vec<Effect<T>>,
    ) {
        let Some(RunningOp { op: Op::Gather(gather), .. }) = self.ops.get_mut(&id) else { return };
        let keys = gather.take_keys();
        // The reads take over its memory.
        self.retire(cluster.now.instant, id);
        for key in keys {
            self.step_read(cluster, key.read, key.into_agreed(), out);
        }
    }

    fn step_read(
        &mut self,
        cluster: ClusterView<'_>,
        id: OpId,
        copy: Option<AgreedCopy>,
        out: &mut Vec<Effect<T>>,
    ) {
        self.step(cluster, id, out, |op, cx| {
            if let Op::Read(read) = op { read.start_with(cx, copy) } else { Step::Pending }
        });
    }
}
