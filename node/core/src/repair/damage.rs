//! The reaction to damage. Rows that cannot be read, and ranges that have lost rows, are restored
//! from other replicas.

use shoal_protocol::id::{NodeId, Partition};
use shoal_protocol::peer::{PeerRequest, ReplicaRequest};
use shoal_storage::{Quarantine, RowKey, VerifyReport, is_hint_partition};

use super::calls::{CallPurpose, RepairCall};
use super::heal::HealStep;
use super::{CALL_MAX, HeldData, Repair, RepairEffect};

impl Repair {
    /// Takes the nodes that have lost their stores, and are catching up. Call it before `handle`.
    pub fn note_replaced(&mut self, nodes: impl Iterator<Item = NodeId>) {
        self.heals.replaced = nodes.collect();
    }

    /// Handles the report on a step of the scrub. The store follows up the damage in it.
    pub(super) fn verified(
        &mut self,
        partition: Partition,
        report: VerifyReport,
        out: &mut Vec<RepairEffect>,
    ) {
        self.scrub.verified(self.now, partition, report);
        out.extend(self.scrub.position_to_store(self.now).map(RepairEffect::StoreScrubPosition));
    }

    /// Begins to restore rows that cannot be read. The first step raises the partition's refill
    /// count; `heal` says why.
    pub(super) fn damaged(&mut self, mut keys: Vec<RowKey>, out: &mut Vec<RepairEffect>) {
        // A partition can have been given away since it was read.
        keys.retain(|key| self.held.contains_key(&key.partition()));
        let partitions = self.heals.found(keys);
        if !partitions.is_empty() {
            out.push(RepairEffect::Refill(partitions));
        }
    }

    /// Drops damaged rows that this node no longer has to hold.
    pub(super) fn forget_unheld_damage(&mut self, held: &HeldData) {
        self.heals.hold(held);
    }

    /// Begins to restore ranges in which rows may be missing. The first step raises the partition's
    /// refill count.
    pub(super) fn quarantined(
        &mut self,
        partition: Partition,
        quarantine: Quarantine,
        out: &mut Vec<RepairEffect>,
    ) {
        if is_hint_partition(partition) {
            // No other node has these hints. Anti-entropy gives their targets what other replicas
            // have.
            return out.push(RepairEffect::Release {
                partition,
                rest: Quarantine { spans: Vec::new(), ..quarantine },
            });
        }
        // A list from before this loss could lack the lost key.
        self.calls.take(
            |call| matches!(&call.purpose, CallPurpose::List(scan) if scan.partition == partition),
        );
        self.heals.quarantined(partition, quarantine);
        out.push(RepairEffect::Refill([partition].into()));
    }

    /// Performs the next step of restoring a row or a range.
    pub(super) fn heal(&mut self, step: HealStep, out: &mut Vec<RepairEffect>) {
        match step {
            HealStep::Request { to, key } => {
                let request = PeerRequest::Replica(ReplicaRequest::Get {
                    place: key.place(),
                    have: None,
                    bytes_max: None,
                    footprint: None,
                });
                self.send_request(to, CallPurpose::Fetch(key), request, out);
            }
            HealStep::List { to, scan } => {
                let request = PeerRequest::Replica(ReplicaRequest::Scan(scan.clone()));
                self.send_request(to, CallPurpose::List(scan), request, out);
            }
            HealStep::Release { partition, rest } => {
                out.push(RepairEffect::Release { partition, rest })
            }
            HealStep::Write { key, object } => {
                let deadline = self.now + CALL_MAX;
                let request_id = self.calls.begin(RepairCall {
                    to: self.me,
                    began: self.now,
                    deadline,
                    purpose: CallPurpose::Heal(key.clone()),
                });
                out.push(RepairEffect::Heal { request_id, key, object });
            }
        }
    }
}
