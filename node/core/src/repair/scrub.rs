//! Scrub: verifies every partition of this node once per period, one after the other.
//!
//! Shape: the partitions are spread evenly over the period. The scrub begins at a random one, so that it reaches
//! all of them in the long run, even if the process is always restarted before a period is over.
//! Invariant: at most one partition is being verified.

use std::collections::BTreeMap;
use std::time::Duration;

use shoal_protocol::id::Partition;
use shoal_protocol::time::Instant;
use shoal_storage::Census;

use super::Repair;

#[derive(Debug)]
pub(super) struct Scrub {
    period: Duration,
    /// The partition verified last.
    last: Option<Partition>,
    next_at: Option<Instant>,
    /// The partition that is being verified, and when to stop waiting for the result.
    open: Option<(Partition, Instant)>,
    verified_count: u64,
    /// The contents of each partition when it was last verified.
    censuses: BTreeMap<Partition, Census>,
}

impl Scrub {
    pub(super) fn new(period: Duration) -> Self {
        Self { period, last: None, next_at: None, open: None, verified_count: 0, censuses: BTreeMap::new() }
    }

    /// Starts the scrub after the partition `behind`, unless it has started already.
    pub(super) fn begin(&mut self, now: Instant, behind: Option<Partition>) {
        if self.next_at.is_none() && behind.is_some() {
            self.last = behind;
            self.next_at = Some(now);
        }
    }

    pub(super) fn next_at(&self) -> Option<Instant> {
        self.open.map(|(_, until)| until).or(self.next_at)
    }

    /// Returns the partition to verify now, if one is due. `held` must be in order.
    pub(super) fn next(
        &mut self,
        now: Instant,
        mut held: impl Iterator<Item = Partition> + Clone,
    ) -> Option<Partition> {
        // If no result came in time, the store has failed, or cannot verify yet.
        self.open.take_if(|(_, until)| *until <= now);
        if self.open.is_some() || self.next_at.is_none_or(|at| now < at) {
            return None;
        }
        let count = held.clone().count();
        let first = held.clone().next();
        let next = held.find(|partition| self.last < Some(*partition)).or(first);
        self.next_at = Some(now + self.period / u32::try_from(count.max(1)).unwrap_or(u32::MAX));
        self.last = next;
        self.open = next.map(|partition| (partition, now + VERIFY_MAX));
        next
    }

    /// Handles the result for a partition.
    pub(super) fn verified(&mut self, partition: Partition, census: Census) {
        self.censuses.insert(partition, census);
        if self.open.take_if(|(open, _)| *open == partition).is_some() {
            self.verified_count += 1;
        }
    }

    pub(super) fn verified_count(&self) -> u64 {
        self.verified_count
    }
}

impl Repair {
    /// Returns the contents of the partitions held here. Those that were not verified since the process started
    /// are missing.
    pub fn censuses(&self) -> impl Iterator<Item = &Census> {
        let held = self.scrub.censuses.iter().filter(|(partition, _)| self.held.contains_key(partition));
        held.map(|(_, census)| census)
    }

    /// Returns the number of partitions held here that `censuses` lacks.
    pub fn unverified_count(&self) -> usize {
        self.held.len() - self.censuses().count()
    }
}

/// Longest wait for a result. Guess: the largest partition takes seconds.
const VERIFY_MAX: Duration = Duration::from_secs(300);

#[cfg(test)]
mod tests {
    use shoal_protocol::id::ReplicationClass;

    use super::*;

    #[test]
    fn a_pass_takes_a_period_and_leaves_nothing_out() {
        let held: Vec<Partition> =
            (0..10).map(|index| Partition { class: ReplicationClass { n: 3, r: 0, w: 0 }, index }).collect();
        let mut scrub = Scrub::new(Duration::from_secs(100));
        assert_eq!(scrub.next(Instant(0), held.iter().copied()), None);
        scrub.begin(Instant(0), Some(held[6]));
        let mut now = Instant(0);
        let mut seen = Vec::new();
        for _ in 0..10 {
            let partition = scrub.next(now, held.iter().copied()).unwrap();
            assert_eq!(scrub.next(now, held.iter().copied()), None);
            scrub.verified(partition, Census::default());
            seen.push(partition.index);
            now = scrub.next_at().unwrap();
        }
        assert_eq!(seen, [7, 8, 9, 0, 1, 2, 3, 4, 5, 6]);
        assert_eq!((now, scrub.verified_count()), (Instant(100_000_000), 10));
        // Without a result, the scrub continues after a while.
        scrub.next(now, held.iter().copied()).unwrap();
        assert_eq!(scrub.next(scrub.next_at().unwrap(), held.iter().copied()), Some(held[8]));
    }
}
