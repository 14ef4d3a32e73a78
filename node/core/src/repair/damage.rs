//! The reaction to damage. A row that cannot be read is restored from other replicas. If rows have disappeared,
//! and their keys with them, the whole partition is compared again.

use shoal_protocol::peer::{PeerRequest, ReplicaRequest};
use std::collections::BTreeSet;

use shoal_protocol::id::{KeyspaceId, Partition};
use shoal_storage::{RowKey, VerifyReport};

use super::calls::{CallPurpose, RepairCall};
use super::heal::HealStep;
use super::{CALL_MAX, HeldData, Repair, RepairEffect};

impl Repair {
    /// Handles the report on a partition that the scrub has read.
    pub(super) fn verified(&mut self, partition: Partition, report: VerifyReport, out: &mut Vec<RepairEffect>) {
        if report.has_lost_rows() {
            self.restart_anti_entropy(partition, out);
        }
        self.scrub.verified(partition, report.census);
        // The partition can have been given away during its verification.
        if self.held.contains_key(&partition) {
            self.damaged(report.damaged_rows, out);
        }
    }

    /// Begins to restore rows that cannot be read. Their loss is counted first.
    pub(super) fn damaged(&mut self, keys: Vec<RowKey>, out: &mut Vec<RepairEffect>) {
        let partitions = self.heals.found(keys);
        if !partitions.is_empty() {
            out.push(RepairEffect::Refill(partitions));
        }
    }

    /// Drops damaged rows that this node no longer has to hold.
    pub(super) fn let_damage_go(&mut self, held: &HeldData) {
        self.heals.keep(|key| {
            let is_there = |keyspaces: &BTreeSet<KeyspaceId>| keyspaces.contains(&key.place().keyspace);
            let keyspaces = held.keyspaces.get(&key.partition().class);
            held.partitions.contains_key(&key.partition()) && keyspaces.is_none_or(is_there)
        });
    }

    /// Runs anti-entropy on a whole partition with every other holder, because acknowledged writes may be among the
    /// rows that have disappeared. The roots of earlier exchanges are dropped: with them, only recent changes would be
    /// compared.
    fn restart_anti_entropy(&mut self, partition: Partition, out: &mut Vec<RepairEffect>) {
        let Some(holding) = self.held.get(&partition) else { return };
        out.push(RepairEffect::Refill([partition].into()));
        for node in &holding.others {
            let open = self.exchanges.get_mut(node).map(|exchange| &mut exchange.equal);
            for equal in self.equal.get_mut(node).into_iter().chain(open) {
                equal.remove(&partition);
            }
            self.schedule.hurry(self.now, *node, [partition]);
        }
    }

    /// Performs the next step of restoring a row.
    pub(super) fn heal(&mut self, step: HealStep, out: &mut Vec<RepairEffect>) {
        match step {
            HealStep::Request { to, key } => {
                let request =
                    PeerRequest::Replica(ReplicaRequest::Get { place: key.place(), have: None, bytes_max: None });
                self.send_request(to, CallPurpose::Fetch(key), request, out);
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
