//! The report on what this node still has to deliver to each other node: pending handoffs and
//! hints, also those being delivered.

use shoal_protocol::healing::{Amount, HandoffBacklog};
use shoal_protocol::id::NodeId;
use shoal_protocol::sorted::SortedMap;
use shoal_protocol::time::Instant;

use super::effect::HandoffMetrics;
use super::{Handoff, JobSource};

impl Handoff {
    /// Whether hints use more than half of their space.
    #[must_use]
    pub fn is_half_full(&self) -> bool {
        self.hints.bytes() > self.limits.hint_bytes_max as u64 / 2
    }

    #[must_use]
    pub fn metrics(&self, now: Instant) -> HandoffMetrics {
        let (count, oldest) = self.pending_hints();
        HandoffMetrics {
            hints_pending: count,
            hints_bytes: self.hints.bytes(),
            hints_oldest_s: oldest.map_or(0, |oldest| now.since(oldest).as_secs()),
            pending_handoffs: self.pending_handoffs.len() as u64,
            ..self.metrics
        }
    }

    /// Returns the number of hints that are not delivered yet, and when the oldest one was stored.
    pub(crate) fn pending_hints(&self) -> (u64, Option<Instant>) {
        let held = self.jobs.values().filter_map(|job| match &job.source {
            JobSource::Hints { held, .. } => Some((held.count(), held.oldest())),
            JobSource::Feed(_) => None,
        });
        held.fold(self.hints.pending(), |(count, oldest), (more, at)| {
            (count + more, Some(oldest.map_or(at, |oldest| oldest.min(at))))
        })
    }

    /// Returns what each target may not have yet, ordered by node.
    #[must_use]
    pub fn undelivered(&self, now: Instant) -> Vec<HandoffBacklog> {
        let mut report: SortedMap<NodeId, HandoffBacklog> = SortedMap::new();
        let nothing = |target| HandoffBacklog {
            target,
            hints: Amount::default(),
            hints_oldest_s: 0,
            partitions: Vec::new(),
        };
        let being_delivered = self.jobs.values().filter_map(|job| match &job.source {
            JobSource::Hints { held, .. } => Some((job.target, held)),
            JobSource::Feed { .. } => None,
        });
        for (target, held) in self.hints.waiting().chain(being_delivered) {
            let report = report.or_insert_with(target, || nothing(target));
            report.hints.keys += held.count();
            report.hints.bytes += held.bytes();
            report.hints_oldest_s = report.hints_oldest_s.max(now.since(held.oldest()).as_secs());
        }
        for (target, partition) in self.pending_handoffs.iter() {
            report.or_insert_with(target, || nothing(target)).partitions.push(partition);
        }
        report.into_values().collect()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::time::Duration;

    use shoal_protocol::id::{Lsn, Partition, ReplicationClass};

    use super::*;
    use crate::repair::HandoffLimits;

    #[test]
    fn hints_and_pending_handoffs_are_reported_until_they_are_delivered() {
        let mut handoff = Handoff::new(HandoffLimits::default());
        let now = Instant(0);
        let a = NodeId(1);
        let b = NodeId(2);
        let partition = |n| Partition { class: ReplicationClass::new(n, 0, 0), index: 7 };
        handoff.admit(now, (a, partition(0x83)), None, 100);
        handoff.admit(now, (a, partition(0x84)), None, 50);
        handoff.note_pending_handoff(now, b, partition(3), Lsn(4));
        let later = now + Duration::from_secs(9);
        let hints = Amount { keys: 2, bytes: 150 };
        let to_a = HandoffBacklog { target: a, hints, hints_oldest_s: 9, partitions: Vec::new() };
        let to_b = HandoffBacklog {
            target: b,
            hints: Amount::default(),
            hints_oldest_s: 0,
            partitions: vec![partition(3)],
        };
        assert_eq!(handoff.undelivered(later), [to_a.clone(), to_b.clone()]);
        handoff.reach(later, BTreeSet::from([a]));
        handoff.tick(later, &mut Vec::new());
        assert_eq!(
            handoff.undelivered(later),
            [to_a, to_b],
            "a hint that is being delivered is still reported"
        );
        handoff.retain_pending_handoffs(|_, _| false);
        assert_eq!(handoff.undelivered(later).len(), 1);
    }
}
