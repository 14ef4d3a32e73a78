//! Wakes operations at their time, and ends them at their deadline.

use std::time::Duration;

use shoal_protocol::time::Instant;

use super::{ClusterView, Coordinator, Effect, OP_BYTES, RunningOp, overloaded};
use crate::admission::QUANTUM_BYTES;
use crate::quorum::op::Op;

impl<T: Copy> Coordinator<T> {
    /// Returns when `tick` must be called next.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        let timer = self.timers.first().map(|(at, _)| *at);
        let queues =
            [self.flow.next_deadline(), self.waiting.next_deadline(), self.queued.next_deadline()];
        queues
            .into_iter()
            .chain([
                timer,
                self.task_timers.first().map(|(at, _)| *at),
                self.shared_polls.next_deadline(),
                self.abandoned.next_deadline(),
                self.gate.next_deadline(),
                self.held_reads.since,
            ])
            .flatten()
            .min()
    }

    /// Handles the timers that are due, the earliest first.
    pub(super) fn fire_timers(&mut self, cluster: ClusterView<'_>, out: &mut Vec<Effect<T>>) {
        // A read that has merged large objects takes milliseconds to end. Further timers then wait
        // for the next loop iteration.
        let mut work_bytes = 0;
        while work_bytes < QUANTUM_BYTES
            && let Some(&(at, id)) =
                self.timers.first().filter(|(at, _)| *at <= cluster.now.instant)
        {
            self.timers.remove(&(at, id));
            let Some(entry) = self.ops.get_mut(&id) else { continue };

            let acks_until = entry.progress_at.unwrap_or(entry.began) + ACKS_WITHIN;
            if entry.deadline <= cluster.now.instant
                && acks_until > cluster.now.instant
                && matches!(entry.op, Op::Write(_))
            {
                // The client gets its response now. The write goes on, because each missing ack is
                // noted for handoff, which would send a copy that is still on its way again.
                let is_first_extension = !std::mem::replace(&mut entry.is_extended, true);
                entry.deadline = acks_until;
                self.timers.insert((acks_until, id));
                self.step(cluster, id, out, Op::out_of_time);
                // The write may now linger beyond `LINGERING_MAX`, so its client pays for it.
                if let Some(RunningOp { reservation, .. }) = self.ops.get_mut(&id)
                    && is_first_extension
                {
                    reservation.set(reservation.bytes() + OP_BYTES);
                }
            } else if entry.deadline <= cluster.now.instant {
                let joined_bytes =
                    if let Op::Read(read) = &entry.op { read.joined_bytes() } else { 0 };
                self.quantum.spend(entry.reservation.account().tenant(), joined_bytes);
                work_bytes += joined_bytes;

                // A scan without memory has waited for it until now, and has asked no replica.
                let waits = matches!(entry.op, Op::Scan(_)) && entry.reservation.bytes() == 0;
                self.step(
                    cluster,
                    id,
                    out,
                    |op, cx| if waits { overloaded() } else { op.expired(cx) },
                );
                self.remove(cluster.now.instant, id);
            } else if let Op::Scan(scan) = &entry.op {
                // This is not the deadline, but a time that the operation has asked for. Scans,
                // reads and watches may then do costly work, and wait for their tenant's turn.
                let bytes = if scan.is_yielding() { QUANTUM_BYTES } else { scan.unmerged_bytes() };
                entry.wake = None;
                self.wake_fairly(cluster, id, bytes, out);
            } else if entry.op.is_watch() || matches!(entry.op, Op::Read(_)) {
                entry.wake = None;
                self.wake_fairly(cluster, id, 0, out);
            } else {
                entry.wake = None;
                self.step(cluster, id, out, Op::woken);
            }
        }
    }
}

impl<T> RunningOp<T> {
    /// Returns the deadline of the operation's replica requests. A replica drops a late request in
    /// silence, and a write without any ack costs its partition an anti-entropy exchange. So a
    /// client cannot shorten a write's deadline at will.
    pub(super) fn deadline_at_replicas(&self) -> Instant {
        if matches!(self.op, Op::Write(_)) {
            self.deadline.max(self.began + ACKS_WITHIN)
        } else {
            self.deadline
        }
    }
}

/// The least time that a write waits for missing acks, however short the client's deadline is.
/// Guess: much longer than a sync of the WAL takes. With a shorter time, slow acks would cause
/// needless handoffs; with a longer one, writes to a hung replica would stay in memory for longer.
pub(crate) const ACKS_WITHIN: Duration = Duration::from_secs(1);
