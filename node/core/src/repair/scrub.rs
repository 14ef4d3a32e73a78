//! Scrub: verifies every partition of this node once per period, one after the other.
//!
//! Shape: the partitions are spread evenly over the period, and each is read in steps. The position
//! is stored now and then. Without a stored one the scrub begins at a random partition, so that
//! even short-lived processes reach all of them.
//! Source: docs/design/repair.md#scrub.
//! Invariant: at most one step is running.

use std::time::Duration;

use bytes::Bytes;
use shoal_protocol::codec;
use shoal_protocol::id::Partition;
use shoal_protocol::time::Instant;
use shoal_storage::{ScrubRequest, VerifyReport};

use super::Repair;

#[derive(Debug)]
pub(super) struct Scrub {
    period: Duration,
    /// The part of the period that one partition has. Up to half of it goes to the pauses between
    /// steps.
    share: Duration,
    /// The partition verified last.
    last: Option<Partition>,
    /// When the next partition is due.
    next_at: Option<Instant>,
    /// The next step in the partition `last`, and when it is due.
    rest: Option<(ScrubRequest, Instant)>,
    /// When the position was stored last.
    stored_at: Option<Instant>,
    /// The partition that is being verified, and when to stop waiting for the result.
    open: Option<(Partition, Instant)>,
    /// The running step, unless it is the repetition of a lost one.
    repeatable: Option<ScrubRequest>,
    verified_count: u64,
}

impl Scrub {
    pub(super) fn new(period: Duration) -> Self {
        Self {
            period,
            share: period,
            last: None,
            next_at: None,
            rest: None,
            stored_at: None,
            open: None,
            repeatable: None,
            verified_count: 0,
        }
    }

    /// Starts the scrub at its stored position, or else after the partition `behind`, unless it has
    /// started already.
    pub(super) fn begin(&mut self, now: Instant, behind: Option<Partition>) {
        if self.next_at.is_none() && behind.is_some() {
            self.last = self.last.or(behind);
            self.next_at = Some(now);
        }
    }

    pub(super) fn next_at(&self) -> Option<Instant> {
        let next_at = self.rest.as_ref().map_or(self.next_at?, |(_, at)| *at);
        Some(self.open.map_or(next_at, |(_, until)| until))
    }

    /// Returns the step to take now, if one is due. `held` must be in order.
    pub(super) fn next(
        &mut self,
        now: Instant,
        mut held: impl Iterator<Item = Partition> + Clone,
    ) -> Option<ScrubRequest> {
        // If no result came in time, the store has failed. Repeat the step once. If that fails too,
        // skip the partition, so that it does not hold up the others.
        let is_lost = self.open.take_if(|(_, until)| *until <= now).is_some();
        if let Some(step) = self.repeatable.take_if(|_| is_lost) {
            self.open = Some((step.partition, now + VERIFY_MAX));
            return Some(step);
        } else if is_lost {
            tracing::warn!(
                partition = ?self.last,
                "the scrub timed out, and skips the rest of a partition; check the disk"
            );
        }
        if self.open.is_some() || self.next_at().is_none_or(|at| now < at) {
            return None;
        }

        // Continue the current partition if this node still holds it. Otherwise begin the next one.
        self.share = self.period / u32::try_from(held.clone().count().max(1)).unwrap_or(u32::MAX);
        let rest = self
            .rest
            .take()
            .map(|(step, _)| step)
            .filter(|step| held.clone().any(|held| held == step.partition));
        let step = rest.or_else(|| {
            let first = held.clone().next();
            self.last = held.find(|partition| self.last < Some(*partition)).or(first);
            self.next_at = Some(now + self.share);
            self.last.map(ScrubRequest::first)
        })?;
        self.repeatable = Some(step.clone());
        self.open = Some((step.partition, now + VERIFY_MAX));
        Some(step)
    }

    /// Handles the result of a step.
    pub(super) fn verified(&mut self, now: Instant, partition: Partition, report: VerifyReport) {
        if self.open.take_if(|(open, _)| *open == partition).is_none() {
            return;
        }
        let VerifyReport { next, steps_count, .. } = report;
        if let Some(from) = next {
            let pause = (self.share / 2 / steps_count.max(1)).min(PAUSE_MAX);
            self.rest = Some((ScrubRequest { partition, from }, now + pause));
        } else {
            self.verified_count += 1;
        }
    }

    /// Returns the bytes for `Repair::resume_scrub`, if it is time to store them.
    pub(super) fn position_to_store(&mut self, now: Instant) -> Option<Bytes> {
        if now.since(*self.stored_at.get_or_insert(now)) < STORE_PERIOD {
            return None;
        }
        self.stored_at = Some(now);
        Some(
            codec::encode(&(self.last?, self.rest.as_ref().map(|(step, _)| step.from.clone())))
                .freeze(),
        )
    }

    fn resume(&mut self, stored: &[u8]) {
        if let Ok((partition, from)) = codec::decode::<(Partition, Option<Bytes>)>(stored) {
            self.last = Some(partition);
            self.rest = from
                .map(|from| (ScrubRequest { from, ..ScrubRequest::first(partition) }, Instant(0)));
        }
    }

    pub(super) fn verified_count(&self) -> u64 {
        self.verified_count
    }
}

impl Repair {
    /// Lets the scrub continue at the last `RepairEffect::StoreScrubPosition`. Call it before the
    /// first input. Unreadable bytes are ignored.
    pub fn resume_scrub(&mut self, stored: &[u8]) {
        self.scrub.resume(stored);
    }
}

/// Longest wait for a result. Guess: a step takes seconds on the slowest disk. A shorter wait could
/// skip partitions on a busy disk; a longer one halts the scrub for longer after a failure.
const VERIFY_MAX: Duration = Duration::from_secs(300);
/// Longest pause between two steps. Guess: clients do not notice 4 MiB of reads a second. A shorter
/// pause takes more of the disk from them; a longer one only draws out each partition.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Least time between two writes of the position. A restart repeats the steps of this time.
const STORE_PERIOD: Duration = Duration::from_mins(10);

#[cfg(test)]
mod tests {
    use shoal_protocol::id::ReplicationClass;

    use super::*;

    #[test]
    fn a_pass_takes_a_period_and_leaves_nothing_out() {
        let held: Vec<Partition> = (0..10)
            .map(|index| Partition { class: ReplicationClass::new(3, 0, 0), index })
            .collect();
        let mut scrub = Scrub::new(Duration::from_secs(100));
        assert_eq!(scrub.next(Instant(0), held.iter().copied()), None);
        scrub.begin(Instant(0), Some(held[6]));
        let mut now = Instant(0);
        let mut seen = Vec::new();
        for _ in 0..10 {
            let partition = scrub.next(now, held.iter().copied()).unwrap().partition;
            assert_eq!(scrub.next(now, held.iter().copied()), None);
            scrub.verified(now, partition, VerifyReport::default());
            seen.push(partition.index);
            now = scrub.next_at().unwrap();
        }
        assert_eq!(seen, [7, 8, 9, 0, 1, 2, 3, 4, 5, 6]);
        assert_eq!((now, scrub.verified_count()), (Instant(100_000_000), 10));
        // Without a result, the scrub repeats its step, and then continues.
        let step = scrub.next(now, held.iter().copied());
        assert_eq!(scrub.next(scrub.next_at().unwrap(), held.iter().copied()), step);
        assert_eq!(
            scrub.next(scrub.next_at().unwrap(), held.iter().copied()),
            Some(ScrubRequest::first(held[8]))
        );
    }

    #[test]
    fn after_a_restart_the_scrub_continues_within_its_partition() {
        let held =
            [0, 1, 2].map(|index| Partition { class: ReplicationClass::new(3, 0, 0), index });
        let mut scrub = Scrub::new(Duration::from_secs(100));
        let mut restarted = Scrub::new(Duration::from_secs(100));
        scrub.begin(Instant(0), Some(held[0]));
        scrub.next(Instant(0), held.into_iter());
        scrub.verified(
            Instant(0),
            held[1],
            VerifyReport { next: Some("k".into()), ..VerifyReport::default() },
        );
        assert_eq!(
            (scrub.position_to_store(Instant(0)), scrub.next_at()),
            (None, Some(Instant(0) + PAUSE_MAX))
        );

        restarted.resume(&scrub.position_to_store(Instant(0) + STORE_PERIOD).unwrap());
        restarted.begin(Instant(0), Some(held[2]));
        let step = ScrubRequest { from: "k".into(), ..ScrubRequest::first(held[1]) };
        assert_eq!(restarted.next(Instant(0), held.into_iter()), Some(step));
    }
}
