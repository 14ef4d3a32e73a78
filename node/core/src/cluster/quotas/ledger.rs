//! The known use of each subtree, and which subtrees must be measured next.
//!
//! A pattern can cover millions of subtrees, and a round measures only a few. So they are ranked. A
//! subtree is *active* for a while after a write, a refusal or a change of its size. An active one
//! is *urgent* if its recent writes are large compared with the room that is left, or if it has a
//! quota of its own.
//!
//! Invariant: the ledger is a bounded cache. A subtree that is not in it admits writes, and these
//! get it measured.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use shoal_protocol::id::KeyspaceId;
use shoal_protocol::quota::{QuotaTarget, Subtree, SubtreeBytes};
use shoal_protocol::time::Instant;

use super::SubtreeLimit;
use super::throttle::DeletedKeys;

#[derive(Debug, Default)]
pub(super) struct UsageLedger {
    entries: BTreeMap<Subtree, SubtreeUse>,
    /// The sum of all writes since the last sample, each as a fraction of its limit.
    unsampled: f64,
    exceeded_count: u64,
    fullest_percent: u64,
    /// The new and active subtrees that had no place in the last round.
    pub(super) backlog_count: usize,
}

#[derive(Debug)]
struct SubtreeUse {
    target: QuotaTarget,
    limit: u64,
    /// The live bytes.
    measured: Option<u64>,
    deleted: DeletedKeys,
    measured_at: Instant,
    active_until: Instant,
    /// The bytes of recent writes at this node. Each measurement halves them.
    written: u64,
    estimate: Estimate,
}

/// The use of a subtree including writes that no measurement has seen yet, because they are still
/// in memtables.
#[derive(Debug, Default)]
struct Estimate {
    /// An earlier measurement, plus the rows that this node has admitted since.
    bytes: u64,
    /// After this time, measurements include those rows.
    valid_until: Instant,
}

impl UsageLedger {
    /// Notes a write of `bytes`, and returns the use before it.
    pub(super) fn attempt(&mut self, now: Instant, limit: &SubtreeLimit, bytes: u64) -> u64 {
        // A subtree that grows slowly may leave the ledger before it is ever measured. So now and
        // then a write is picked, in proportion to its size, and its subtree is made urgent.
        self.unsampled += bytes as f64 / limit.bytes.max(1) as f64;
        let is_sampled = self.unsampled * URGENT_PART as f64 >= 1.0;
        if is_sampled {
            self.unsampled = 0.0;
        }

        let Some(entry) = self.entry(limit, now) else { return 0 };
        entry.active_until = now + ACTIVE_FOR;
        entry.written =
            (entry.written + bytes).max(if is_sampled { limit.bytes / URGENT_PART } else { 0 });

        let estimated = if now < entry.estimate.valid_until { entry.estimate.bytes } else { 0 };
        entry.measured.unwrap_or(0).max(estimated)
    }

    /// Adds the growth by an admitted write to the estimates.
    pub(super) fn grow(&mut self, now: Instant, limits: &[SubtreeLimit], bytes: i64) {
        for limit in limits {
            let Some(entry) = self.entries.get_mut(&limit.subtree) else { continue };
            if entry.estimate.valid_until <= now {
                entry.estimate =
                    Estimate { bytes: entry.measured.unwrap_or(0), valid_until: now + ACTIVE_FOR };
            }
            entry.estimate.bytes = entry.estimate.bytes.saturating_add_signed(bytes);
        }
    }

    /// Adds subtrees to the ledger, so that they are measured.
    pub(super) fn track(&mut self, now: Instant, limits: &[SubtreeLimit]) {
        for limit in limits {
            let is_single = matches!(limit.target, QuotaTarget::One(_));
            self.entry(limit, if is_single { now + ACTIVE_FOR } else { now });
        }
    }

    /// Takes the result of a measurement.
    pub(super) fn measured(&mut self, now: Instant, limit: &SubtreeLimit, total: SubtreeBytes) {
        let Some(entry) = self.entry(limit, now) else { return };
        let bytes = total.live;
        entry.deleted.bytes = total.deleted;
        if entry.measured.is_some_and(|before| bytes < before) {
            // Data was deleted, so the estimate may be too high.
            entry.estimate.valid_until = now;
        }
        if entry.measured.is_some_and(|before| bytes != before) {
            entry.active_until = now + ACTIVE_FOR;
        }
        entry.measured = Some(bytes);
        entry.measured_at = now;
        entry.written /= 2;
    }

    pub(super) fn last_measured(&self, subtree: &Subtree) -> Option<SubtreeBytes> {
        let entry = self.entries.get(subtree)?;
        Some(SubtreeBytes { live: entry.measured?, deleted: entry.deleted.bytes })
    }

    /// Returns the deleted keys of a subtree, if they are so many that it is throttled.
    pub(super) fn throttled(&mut self, subtree: &Subtree) -> Option<&mut DeletedKeys> {
        self.entries
            .get_mut(subtree)
            .filter(|entry| entry.is_throttled())
            .map(|entry| &mut entry.deleted)
    }

    /// Gives each entry its new limit, and drops those that have none.
    pub(super) fn follow(&mut self, limit_of: impl Fn(&Subtree) -> Option<SubtreeLimit>) {
        self.entries.retain(|subtree, entry| {
            let Some(limit) = limit_of(subtree) else { return false };
            entry.target = limit.target;
            entry.limit = limit.bytes;
            true
        });
        self.backlog_count = 0;
        self.count();
    }

    /// Returns up to `count_max` subtrees for the next round: urgent ones first, and the oldest
    /// measurements among equals.
    pub(super) fn due(&mut self, now: Instant, count_max: usize) -> Vec<Subtree> {
        self.evict(now);
        self.count();
        let due = self.entries.iter().filter(|(_, entry)| entry.is_due(now));
        let outdated_count =
            due.clone().filter(|(_, entry)| entry.measured_at < entry.active_until).count();
        let mut due: Vec<_> = due
            .map(|(subtree, entry)| (!entry.is_urgent(now), entry.measured_at, subtree))
            .collect();

        // Subtrees that can wait get at most a quarter of a round.
        let urgent_count = due.iter().filter(|(can_wait, ..)| !can_wait).count();
        let count = (urgent_count + count_max.div_ceil(4)).min(count_max).min(due.len());
        self.backlog_count = outdated_count.saturating_sub(count);
        if count < due.len() {
            due.select_nth_unstable(count);
        }
        due[..count].iter().map(|(.., subtree)| (*subtree).clone()).collect()
    }

    /// Returns the bytes and the name of a quota's fullest subtree, the number of those at the
    /// limit, and the most deleted bytes in one.
    pub(super) fn summary(
        &self,
        keyspace: KeyspaceId,
        target: &QuotaTarget,
    ) -> (Option<(u64, Bytes)>, u64, u64) {
        let (name, count_max) = match target {
            QuotaTarget::One(name) => (name, 1),
            QuotaTarget::Each(prefix) => (prefix, usize::MAX),
        };
        let own =
            self.entries.range(Subtree { keyspace, collection: name.clone() }..).take(count_max);
        let own = own.take_while(|(subtree, _)| {
            subtree.keyspace == keyspace && subtree.collection.starts_with(name)
        });
        let own = own.filter(|(_, entry)| entry.target == *target);
        let fullest = own
            .clone()
            .filter_map(|(subtree, entry)| Some((entry.measured?, &subtree.collection)))
            .max();
        (
            fullest.map(|(bytes, name)| (bytes, name.clone())),
            own.clone().filter(|(_, entry)| entry.percent() >= 100).count() as u64,
            own.map(|(_, entry)| entry.deleted.bytes).max().unwrap_or(0),
        )
    }

    pub(super) const fn metrics(&self) -> [(&'static str, u64); 3] {
        [
            ("quotas_exceeded", self.exceeded_count),
            ("quota_fullest_percent", self.fullest_percent),
            ("quota_measurements_waiting", self.backlog_count as u64),
        ]
    }

    /// Updates the numbers for the metrics.
    fn count(&mut self) {
        self.exceeded_count = 0;
        self.fullest_percent = 0;
        for percent in self.entries.values().map(SubtreeUse::percent) {
            self.exceeded_count += u64::from(percent >= 100);
            self.fullest_percent = self.fullest_percent.max(percent);
        }
    }

    /// Returns the entry of a subtree; `None` if it has none, and the ledger is full until the next
    /// round.
    fn entry(&mut self, limit: &SubtreeLimit, active_until: Instant) -> Option<&mut SubtreeUse> {
        let SubtreeLimit { subtree, target, bytes } = limit;
        if !self.entries.contains_key(subtree)
            && (self.entries.len() < ENTRIES_MAX || matches!(target, QuotaTarget::One(_)))
        {
            let entry = SubtreeUse {
                target: target.clone(),
                limit: *bytes,
                measured: None,
                deleted: DeletedKeys::default(),
                measured_at: Instant::default(),
                active_until,
                written: 0,
                estimate: Estimate::default(),
            };
            // A slice would keep a whole frame in memory.
            self.entries.insert(
                Subtree { collection: subtree.collection.to_vec().into(), ..*subtree },
                entry,
            );
        }
        self.entries.get_mut(subtree)
    }

    /// Makes room for the new subtrees of the next second. The urgent, the throttled and the
    /// fullest ones stay.
    fn evict(&mut self, now: Instant) {
        let Some(mut excess) = self.entries.len().checked_sub(ENTRIES_MAX / 2) else { return };
        let worth = |entry: &SubtreeUse| {
            (
                entry.is_single(),
                entry.is_urgent(now) || entry.is_throttled(),
                entry.percent(),
                entry.active_until,
            )
        };

        // Drop the `excess` entries that are worth least.
        let mut all: Vec<_> = self.entries.values().map(worth).collect();
        let least = *all.select_nth_unstable(excess).1;
        self.entries.retain(|_, entry| {
            let goes = excess > 0 && worth(entry) <= least;
            excess -= usize::from(goes);
            !goes
        });
    }
}

impl SubtreeUse {
    /// Returns whether the subtree has a quota of its own, not that of a pattern.
    const fn is_single(&self) -> bool {
        matches!(self.target, QuotaTarget::One(_))
    }

    fn is_throttled(&self) -> bool {
        self.deleted.exceed_allowance(self.limit)
    }

    fn percent(&self) -> u64 {
        self.measured
            .map_or(0, |bytes| bytes.saturating_mul(100).checked_div(self.limit).unwrap_or(100))
    }

    fn is_urgent(&self, now: Instant) -> bool {
        let room = self.limit.saturating_sub(self.measured.unwrap_or(0));
        let is_active = self.measured_at < self.active_until.min(now);
        is_active && (self.is_single() || self.written >= room / URGENT_PART)
    }

    fn is_due(&self, now: Instant) -> bool {
        let age = now.since(self.measured_at);
        // Expiry, repair and tombstone GC change the use without a write.
        let is_watched = self.is_single() || self.percent() >= 50 || self.is_throttled();
        self.measured.is_none()
            || self.is_urgent(now) && age >= ACTIVE_FOR / 10
            || self.measured_at < self.active_until && age >= ACTIVE_FOR / 2
            || is_watched && age >= ACTIVE_FOR * 2
    }
}

/// Time in which a write usually reaches the rows and a measurement: three times the delay of
/// `Store::flush_soon`.
const ACTIVE_FOR: Duration = Duration::from_secs(15);
/// Recent writes are large if they reach the room that is left divided by this. A subtree is thus
/// measured about this many times while it fills.
const URGENT_PART: u64 = 16;
/// Most subtrees of patterns: 6 MB with short names, 24 MB with the longest.
pub(super) const ENTRIES_MAX: usize = 1 << 15;
