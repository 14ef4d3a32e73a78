//! Registers: each written value under its dot. Values that were written concurrently are siblings.
//!
//! `lww` does not change how registers are merged, only how they are read: the value with the
//! greatest (hlc, dot) wins.

use std::cmp::Ordering;

use crate::causality::Dot;
use crate::object::Object;
use crate::object::body::Body;
use crate::object::dot_map::{DotMap, Payload};
use crate::object::included::Included;
use crate::object::value::Value;
use crate::time::{Hlc, WallTime};

/// One written value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) hlc: Hlc,
    pub(crate) value: Value,
    /// For a number in a field, the additions that its writer has seen.
    pub(crate) included: Included,
}

impl Entry {
    /// Creates an entry that includes no additions.
    pub(crate) fn new(hlc: Hlc, value: Value) -> Self {
        Self { hlc, value, included: Included::default() }
    }

    /// Returns when the value ends or has ended. One that was emptied without noting that time
    /// counts as lasting, so that no other form comes back in its place.
    fn end(&self) -> WallTime {
        let never = WallTime(u64::MAX);
        self.value.expired_at(never).filter(|end| end.0 > 0).unwrap_or(never)
    }
}

/// The order decides between two forms of one entry (`dot_map.rs`). The one that ends later wins,
/// even if a replica that has missed its prolongation has emptied the other one.
impl Ord for Entry {
    fn cmp(&self, other: &Self) -> Ordering {
        let by_times = (self.hlc, self.end()).cmp(&(other.hlc, other.end()));
        by_times.then_with(|| (&self.value, &self.included).cmp(&(&other.value, &other.included)))
    }
}

impl PartialOrd for Entry {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Payload for Entry {
    fn weight(&self) -> usize {
        let value_bytes = self.value.bytes.len() + self.value.content_type.name().len();
        ENTRY_WEIGHT + value_bytes + self.included.weight()
    }
}

/// Returns the written value with the greatest (hlc, dot).
pub(crate) fn winner(register: &DotMap<Entry>) -> Option<(Dot, &Entry)> {
    register
        .iter()
        .filter(|(_, entry)| !entry.is_expiry_mark())
        .max_by_key(|(dot, entry)| (entry.hlc, *dot))
}

impl Object {
    /// Returns the latest date of a value that would hide a value of `delta` under `lww`, although
    /// it may be older: its date is implausible at `wall`, or the delta `must_win`. A repetition
    /// need not win, nor a write that a later one of its actor has overtaken.
    #[must_use]
    pub fn superseding(&self, delta: &Self, must_win: bool, wall: WallTime) -> Option<Hlc> {
        let mut removed = None;
        let mut latest = None;
        each_written_register(&self.body, &delta.body, &mut |held, dot, hlc| {
            let later = held
                .iter()
                .map(|(other, entry)| (entry.hlc, other))
                .filter(|other| *other > (hlc, dot));
            let kept = later.filter(|(_, other)| {
                !removed.get_or_insert_with(|| self.removed_by(delta)).covers(*other)
            });
            let Some((hlc, other)) = kept.max() else { return };
            let is_late = self.context.covers(dot) || other.actor == dot.actor && other.n > dot.n;
            if must_win && !is_late || hlc.is_implausible(wall) {
                latest = latest.max(Some(hlc));
            }
        });
        latest
    }
}

/// Calls `visit` with each register of `body` that `delta` writes to, and with the dot and the date
/// of that write.
fn each_written_register(
    body: &Body,
    delta: &Body,
    visit: &mut dyn FnMut(&DotMap<Entry>, Dot, Hlc),
) {
    if let Some((dot, entry)) = winner(&delta.register) {
        visit(&body.register, dot, entry.hlc);
    }
    for (field, inner) in delta.map.iter() {
        if let Some(here) = body.map.get(field) {
            each_written_register(here, inner, visit);
        }
    }
}

/// Estimated size of an entry in bytes, without its value: an hlc, an expiry and two headers.
const ENTRY_WEIGHT: usize = 24;
