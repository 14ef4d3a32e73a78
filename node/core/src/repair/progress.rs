//! The progress of the partitions that this node receives or repairs: bytes done, bytes left and
//! time left.
//!
//! Shape: a `ProgressMeter` lasts until no partition is unfinished. It knows the sizes of
//! partitions here and at their sources, and keeps samples of the last minute for the speed.
//! Units: uncompressed bytes of keys and objects. Source: docs/design/repair.md#progress.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use shoal_protocol::healing::RepairProgress;
use shoal_protocol::id::{NodeId, Partition};
use shoal_protocol::sorted::SortedMap;
use shoal_protocol::time::Instant;

#[derive(Debug)]
pub(super) struct ProgressMeter {
    me: NodeId,
    /// The last sizes that each node has told, this one included.
    pub(super) sizes: SortedMap<NodeId, BTreeMap<Partition, u64>>,
    /// Bytes of the objects that this node's walks have moved.
    pub(super) moved_bytes: u64,
    /// The most bytes that each partition has lacked. The drop from there measures what has
    /// arrived, also by walks that peers began.
    peaks: BTreeMap<Partition, u64>,
    samples: VecDeque<(Instant, RepairProgress)>,
}

/// A peer from which this node may still have to get rows of a partition.
#[derive(Clone, Copy, Debug)]
pub(super) struct OpenSource {
    pub(super) partition: Partition,
    pub(super) peer: NodeId,
    pub(super) need: SourceNeed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SourceNeed {
    /// The partition is pulled, or was never equal to any other replica.
    Transfer,
    /// The partition is pulled from a peer to which it was equal. Their sizes differ only by what
    /// is not flushed yet.
    Confirmation,
    /// The partition was only equal to another replica, which can be a new one, too. The peer
    /// counts if it has more.
    Unchecked,
    /// Anti-entropy has found a difference, or has failed.
    Repair,
}

impl ProgressMeter {
    pub(super) fn new(me: NodeId, now: Instant) -> Self {
        let samples = [(now, RepairProgress::default())].into();
        Self { me, sizes: SortedMap::new(), moved_bytes: 0, peaks: BTreeMap::new(), samples }
    }

    pub(super) fn sample(&mut self, now: Instant, sources: &[OpenSource]) {
        for (partition, bytes) in self.lacking(sources) {
            let peak = self.peaks.entry(partition).or_default();
            *peak = bytes.max(*peak);
        }
        self.samples.push_back((now, self.progress(sources)));
        self.samples.retain(|(at, _)| now.since(*at) <= SPEED_WINDOW);
    }

    /// Measures the speed again, because the rate limit has changed.
    pub(super) fn forget_speed(&mut self) {
        self.samples.clear();
    }

    pub(super) fn progress(&self, sources: &[OpenSource]) -> RepairProgress {
        let lacking = self.lacking(sources);
        if lacking.is_empty() {
            return RepairProgress::default();
        }
        let arrived = self
            .peaks
            .iter()
            .map(|(of, peak)| peak.saturating_sub(lacking.get(of).copied().unwrap_or(0)));
        let mut progress = RepairProgress {
            left: lacking.len() as u64,
            done: self.peaks.keys().filter(|partition| !lacking.contains_key(partition)).count()
                as u64,
            bytes_done: self.moved_bytes.max(arrived.sum()),
            bytes_left: lacking.values().sum(),
            is_transfer: sources
                .iter()
                .any(|source| source.need != SourceNeed::Repair && self.lack(source).is_some()),
            ..RepairProgress::default()
        };

        if let (Some((from, first)), Some((to, last))) = (self.samples.front(), self.samples.back())
        {
            let seconds = to.since(*from).as_secs();
            let bytes = last.bytes_done.saturating_sub(first.bytes_done);
            // Sizes do not show rows that are merely outdated. If no bytes seem to be left,
            // estimate by the number of partitions.
            let (left, done) = match progress.bytes_left {
                0 => (progress.left, last.done.saturating_sub(first.done)),
                bytes_left => (bytes_left, bytes),
            };
            progress.bytes_per_s = bytes.checked_div(seconds).unwrap_or(0);
            progress.seconds_left = (done > 0).then(|| left.saturating_mul(seconds).div_ceil(done));
        }
        progress
    }

    /// Returns the unfinished partitions, each with the bytes that it lacks of its largest source.
    fn lacking(&self, sources: &[OpenSource]) -> BTreeMap<Partition, u64> {
        let mut lacking = BTreeMap::new();
        for (partition, bytes) in
            sources.iter().filter_map(|source| Some((source.partition, self.lack(source)?)))
        {
            let most = lacking.entry(partition).or_default();
            *most = bytes.max(*most);
        }
        lacking
    }

    /// Returns how much more a source has, as far as that is known; `None` if it does not count.
    fn lack(&self, source: &OpenSource) -> Option<u64> {
        let size = |node| Some(self.sizes.get(&node)?.get(&source.partition).copied().unwrap_or(0));
        let bytes = size(source.peer)
            .zip(size(self.me))
            .map_or(0, |(there, here)| there.saturating_sub(here));
        match source.need {
            SourceNeed::Transfer | SourceNeed::Repair => Some(bytes),
            SourceNeed::Confirmation => Some(0),
            SourceNeed::Unchecked => (bytes > 0).then_some(bytes),
        }
    }
}

/// Caps the speed at the rate limit. Pages that were requested under a higher limit arrive in a
/// burst.
pub(super) fn within_limit(progress: RepairProgress, bytes_per_s: u64) -> RepairProgress {
    let seconds_left =
        progress.seconds_left.map(|seconds| seconds.max(progress.bytes_left.div_ceil(bytes_per_s)));
    RepairProgress { bytes_per_s: progress.bytes_per_s.min(bytes_per_s), seconds_left, ..progress }
}

/// The time over which the speed is averaged. Guess: with a shorter one, the estimate jumps at each
/// pause for a flush; with a longer one, it follows the load of clients too slowly.
const SPEED_WINDOW: Duration = Duration::from_mins(1);

#[cfg(test)]
mod tests {
    use shoal_protocol::id::ReplicationClass;

    use super::*;

    fn source(index: u16, peer: u64, need: SourceNeed) -> OpenSource {
        let partition = Partition { class: ReplicationClass::new(3, 0, 0), index };
        OpenSource { partition, peer: NodeId(peer), need }
    }

    fn tell(meter: &mut ProgressMeter, node: u64, sizes: [u64; 2]) {
        let partitions = (0..).map(|index| source(index, node, SourceNeed::Repair).partition);
        meter.sizes.insert(NodeId(node), partitions.zip(sizes).collect());
    }

    #[test]
    fn each_partition_counts_once_with_its_size_and_the_time_follows_the_recent_speed() {
        let sources = [(0, 2), (0, 3), (1, 2), (1, 3)]
            .map(|(index, peer)| source(index, peer, SourceNeed::Transfer));
        let mut meter = ProgressMeter::new(NodeId(1), Instant(0));
        tell(&mut meter, 2, [100, 900]);
        tell(&mut meter, 3, [100, 800]);
        let mut at = |second: u64, own, sources| {
            tell(&mut meter, 1, own);
            meter.sample(Instant(second * 1_000_000), sources);
            let progress = meter.progress(sources);
            (progress.bytes_done, progress.bytes_left, progress.seconds_left)
        };
        assert_eq!(at(2, [0, 0], &sources), (0, 1_000, None));
        assert_eq!(at(10, [100, 0], &sources[2..]), (100, 900, Some(90)));
        assert_eq!(at(70, [100, 0], &sources[2..]), (100, 900, None));
        assert_eq!(at(80, [100, 450], &sources[2..]), (550, 450, Some(10)));
    }

    #[test]
    fn the_estimate_is_never_faster_than_the_rate_limit() {
        let burst = RepairProgress {
            bytes_left: 6_000,
            bytes_per_s: 750,
            seconds_left: Some(8),
            ..RepairProgress::default()
        };
        assert_eq!(
            within_limit(burst, 20),
            RepairProgress { bytes_per_s: 20, seconds_left: Some(300), ..burst }
        );
        assert_eq!(within_limit(burst, 1_000), burst);
    }

    #[test]
    fn a_partition_that_was_equal_to_another_empty_one_is_still_a_transfer() {
        let mut meter = ProgressMeter::new(NodeId(1), Instant(0));
        tell(&mut meter, 1, [0, 70]);
        tell(&mut meter, 2, [50, 70]);
        let is_transfer = |index, need| meter.progress(&[source(index, 2, need)]).is_transfer;
        assert_eq!(meter.progress(&[source(0, 2, SourceNeed::Confirmation)]).bytes_left, 0);
        assert!(is_transfer(0, SourceNeed::Unchecked));
        assert!(!is_transfer(1, SourceNeed::Unchecked) && !is_transfer(0, SourceNeed::Repair));
    }
}
