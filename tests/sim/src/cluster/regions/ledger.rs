//! The promises of the levels, for one key to which each write adds an item of its own.
//!
//! Shape: item `i` is the element `i` of a set, or adds 4^i to a counter. So a read shows how often each write has counted.
//! Rules: a read shows each earlier write whose regions must overlap with its own. No write counts twice. In the end,
//! every acknowledged write is there, and no refused one.

use shoal_protocol::causality::EncodedContext;
use shoal_protocol::object::{Element, Operation, View};
use shoal_protocol::region::Level;

#[derive(Debug, Default)]
pub(super) struct Ledger {
    pub(super) is_counter: bool,
    /// For each item, the number of its attempts that were not refused.
    pub(super) attempts: Vec<u32>,
    pub(super) acks: Vec<Ack>,
}

#[derive(Debug)]
pub(super) struct Ack {
    pub(super) item: usize,
    /// `None` if fallbacks counted, so that any read may miss the write.
    pub(super) quorum: Option<Quorum>,
    pub(super) context: EncodedContext,
}

/// Where a request has its quorum.
#[derive(Clone, Debug)]
pub(super) struct Quorum {
    pub(super) region: String,
    pub(super) level: Level,
}

impl Quorum {
    fn overlaps(&self, other: &Self, regions_count: usize) -> bool {
        self.region == other.region
            || self.level.regions_needed(regions_count) + other.level.regions_needed(regions_count) > regions_count
    }
}

impl Ledger {
    /// Returns a new item and its operation; `None` if the key is full.
    pub(super) fn add(&mut self) -> Option<(usize, Operation)> {
        let item = Some(self.attempts.len()).filter(|item| *item < ITEMS_COUNT_MAX)?;
        self.attempts.push(0);
        let operation = if self.is_counter {
            Operation::CounterAdd { by: 1 << (2 * item) }
        } else {
            Operation::SetAdd { element: Element::Int(item as i64) }
        };
        Some((item, operation))
    }

    /// Returns the items that a read must show if it begins now.
    pub(super) fn floor(&self, read: &Quorum, regions_count: usize) -> Vec<usize> {
        let is_promised = |ack: &&Ack| ack.quorum.as_ref().is_some_and(|write| write.overlaps(read, regions_count));
        self.acks.iter().filter(is_promised).map(|ack| ack.item).collect()
    }

    /// Describes the first item that a read shows too rarely or too often.
    pub(super) fn fault(&self, view: &View, floor: &[usize]) -> Option<String> {
        (0..ITEMS_COUNT_MAX).find_map(|item| {
            let times = match view {
                View::Absent => 0,
                View::Counter(sum) => (sum >> (2 * item)) & 3,
                View::Set(elements) => i64::from(elements.contains(&Element::Int(item as i64))),
                other => return Some(format!("the key is {other:?}")),
            };
            let may_count = self.attempts.get(item).is_some_and(|count| *count > 0);
            let allowed = i64::from(floor.contains(&item))..=i64::from(may_count);
            (!allowed.contains(&times)).then(|| {
                let acks: Vec<_> = self.acks.iter().filter(|ack| ack.item == item).map(|ack| &ack.quorum).collect();
                format!("item {item} counts {times} times, not {allowed:?}; acknowledged with {acks:?}")
            })
        })
    }
}

/// Each item takes two bits of a counter.
const ITEMS_COUNT_MAX: usize = 31;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_a_doubled_and_a_refused_addition_are_faults() {
        let ledger = Ledger { is_counter: true, attempts: vec![1, 2, 0], acks: Vec::new() };
        let right: Vec<i64> = (0..64).filter(|sum| ledger.fault(&View::Counter(*sum), &[0]).is_none()).collect();
        assert_eq!(right, [1, 5]);
    }
}
