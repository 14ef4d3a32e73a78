//! The promises of the levels, for one key to which each write adds an item of its own.
//!
//! Shape: item `i` is the element `i` of a set, or adds 4^i to a counter. So a read shows how often
//! each write has counted. In a document, a field that is only overwritten must never be absent.
//! Rules: a read shows each earlier write whose regions must overlap with its own. No write counts
//! twice. In the end, every acknowledged write is there, and no refused one. A region that is wiped
//! or lost takes only its own `local` writes.

use shoal_protocol::causality::EncodedContext;
use shoal_protocol::document::{merge_patch, whole_write};
use shoal_protocol::object::{Element, Operation, View};
use shoal_protocol::region::Level;

use super::RegionStep;

/// What the items of a key are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum ItemKind {
    #[default]
    Element,
    Addition,
    /// A write of a document. Two of three overwrite its field `price`, and none removes that.
    DocumentWrite,
}

#[derive(Debug, Default)]
pub(super) struct Ledger {
    pub(super) kind: ItemKind,
    /// For each item, the number of its attempts that were not refused.
    pub(super) attempts: Vec<u32>,
    pub(super) acks: Vec<Ack>,
}

#[derive(Debug)]
pub(super) struct Ack {
    pub(super) item: usize,
    pub(super) quorum: Quorum,
    /// Whether fallbacks counted, so that any read may miss the write.
    pub(super) is_sloppy: bool,
    /// The region whose loss, after the write was sent, may take it.
    pub(super) lost_with: Option<&'static str>,
    pub(super) context: EncodedContext,
}

/// The level of a request, and the region of its coordinator.
#[derive(Clone, Copy, Debug)]
pub(super) struct Quorum {
    pub(super) region: &'static str,
    pub(super) level: Level,
}

/// What may have happened to the keyspace's regions so far.
#[derive(Debug)]
pub(super) struct Past<'a> {
    /// Each list of regions that the area may have had.
    areas: Vec<Vec<&'a str>>,
    /// The region that was wiped or lost.
    pub(super) victim: Option<&'static str>,
}

impl<'a> Past<'a> {
    pub(super) fn new(first: Vec<&'a str>, steps: &[RegionStep]) -> Self {
        let mut areas = vec![first];
        let mut removed = None;
        for step in steps {
            match step {
                RegionStep::Move(regions) => areas.push(regions.clone()),
                RegionStep::Remove(region) | RegionStep::Lose(region) => removed = Some(*region),
                RegionStep::Wipe(_) | RegionStep::GiveUp(_) => {}
            }
        }
        for mut area in areas.clone() {
            area.retain(|region| Some(*region) != removed);
            areas.push(area);
        }
        Self { areas, victim: steps.iter().find_map(RegionStep::victim) }
    }

    /// Returns whether a write may have had its whole quorum in `region`.
    pub(super) fn relies_on(&self, write: Quorum, region: &str) -> bool {
        write.level.is_local() && self.areas.iter().any(|area| write.own_region(area) == region)
    }

    /// Returns whether a region was always in the area.
    pub(super) fn always_lists(&self, region: &'a str) -> bool {
        self.areas.iter().all(|area| area.contains(&region))
    }

    pub(super) fn keeps(&self, ack: &Ack) -> bool {
        self.victim.is_none() || ack.lost_with != self.victim
    }

    /// Returns whether two quorums overlap in any layout that they share. If they share none, the
    /// data was pulled in between.
    fn overlap(&self, one: Quorum, other: Quorum) -> bool {
        self.areas.iter().all(|area| {
            one.own_region(area) == other.own_region(area)
                || one.level.regions_needed(area.len()) + other.level.regions_needed(area.len())
                    > area.len()
        })
    }

    /// Returns the items that a read must show if it has begun after `acks`.
    pub(super) fn floor(&self, acks: &[Ack], read: Quorum) -> Vec<usize> {
        let is_promised =
            |ack: &&Ack| !ack.is_sloppy && self.keeps(ack) && self.overlap(ack.quorum, read);
        acks.iter().filter(is_promised).map(|ack| ack.item).collect()
    }
}

impl Quorum {
    fn own_region<'a>(self, area: &[&'a str]) -> &'a str {
        area.iter().copied().find(|region| *region == self.region).unwrap_or(area[0])
    }
}

impl Ledger {
    /// Returns a new item and its operation; `None` if the key is full.
    pub(super) fn add(&mut self) -> Option<(usize, Operation)> {
        let item = Some(self.attempts.len()).filter(|item| *item < ITEMS_COUNT_MAX)?;
        self.attempts.push(0);
        let operation = match self.kind {
            ItemKind::Element => Operation::SetAdd { element: Element::Int(item as i64) },
            ItemKind::Addition => Operation::CounterAdd { by: 1 << (2 * item) },
            ItemKind::DocumentWrite => document_write(item),
        };
        Some((item, operation))
    }

    /// Describes the first item that a read shows too rarely or too often.
    pub(super) fn fault(&self, view: &View, floor: &[usize]) -> Option<String> {
        if self.kind == ItemKind::DocumentWrite {
            return price_fault(view, floor);
        }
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
                let acks: Vec<_> = self
                    .acks
                    .iter()
                    .filter(|ack| ack.item == item)
                    .map(|ack| &ack.quorum)
                    .collect();
                format!(
                    "item {item} counts {times} times, not {allowed:?}; acknowledged with {acks:?}"
                )
            })
        })
    }
}

fn document_write(item: usize) -> Operation {
    let price = format!(r#"{{"price":{item}}}"#);
    let operation = match item % 3 {
        0 => whole_write(&price),
        1 => merge_patch(&price),
        _ => merge_patch(&format!(r#"{{"note":{item}}}"#)),
    };
    operation.expect("the JSON is an object")
}

/// A field that is only overwritten is never absent for a read that must show one of its writes.
fn price_fault(view: &View, floor: &[usize]) -> Option<String> {
    let written = floor.iter().find(|item| *item % 3 < 2)?;
    let has_price = matches!(view, View::Map(fields) if fields.contains_key("price"));
    (!has_price).then(|| format!("item {written} has written a price, but the key is {view:?}"))
}

/// Each item takes two bits of a counter.
const ITEMS_COUNT_MAX: usize = 31;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_outside_counts_as_in_the_first_region_of_each_area_so_far() {
        let local_in = |region| Quorum { region, level: Level::Local };
        let eu = local_in("eu");
        let us = local_in("us");
        let ap = local_in("ap");
        let fixed = Past::new(vec!["eu", "us"], &[]);
        assert!(fixed.overlap(eu, ap) && !fixed.overlap(eu, us) && !fixed.relies_on(ap, "us"));
        assert!(fixed.overlap(eu, Quorum { level: Level::Global, ..us }));

        let moved = Past::new(vec!["eu", "us"], &[RegionStep::Move(vec!["us", "eu"])]);
        assert!(!moved.overlap(eu, ap) && moved.relies_on(ap, "us") && !moved.relies_on(eu, "us"));
    }

    #[test]
    fn a_missing_a_doubled_and_a_refused_addition_are_faults() {
        let ledger = Ledger { kind: ItemKind::Addition, attempts: vec![1, 2, 0], acks: Vec::new() };
        let right: Vec<i64> =
            (0..64).filter(|sum| ledger.fault(&View::Counter(*sum), &[0]).is_none()).collect();
        assert_eq!(right, [1, 5]);
    }
}
