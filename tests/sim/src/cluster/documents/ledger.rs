//! The ledger of one document: its writes, and all that a quorum read can show of them.
//!
//! Shape: a write is *settled* when a strict quorum has acknowledged it. A read includes the writes
//! that were settled before it began, and any subset of the others, each one whole. `readings`
//! computes the content for each such subset, without the merge of `protocol`. So half a patch, a
//! stale field and a deleted document are all missing from its result.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

use shoal_protocol::address::Place;
use shoal_protocol::causality::Context;
use shoal_protocol::client::KeyspaceSpec;
use shoal_protocol::id::Actor;
use shoal_protocol::object::{Conflict, Element, View};
use shoal_protocol::time::{Hlc, Instant, WallTime};

use crate::cluster::world::client_clock;

#[derive(Debug)]
pub(super) struct Document {
    pub(super) place: Place,
    pub(super) spec: KeyspaceSpec,
    pub(super) form: Form,
    /// Its last write is a delete, so that tombstone GC has work.
    pub(super) writes_max: usize,
    pub(super) writes: Vec<Edit>,
}

/// What a key holds: one JSON value, or a document whose field `a` has this type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    Plain,
    Register,
    Counter,
    Set,
}

/// A set of a document's writes, with one bit for each.
pub(super) type Edits = u64;

/// One write, as its client knows it.
#[derive(Debug, Default)]
pub(super) struct Edit {
    /// Whether it first removes all that it has seen, as whole writes and deletes do.
    pub(super) clears: bool,
    /// Fields are JSON pointers.
    pub(super) parts: Vec<(&'static str, FieldEdit)>,
    pub(super) expires_at: Option<WallTime>,
    pub(super) seen: Edits,
    /// The insertions that its own one replaces: those of the same element that it was shown,
    /// except the first.
    pub(super) reinserts: Edits,
    /// `None` for a write without a session, until its ack arrives.
    pub(super) binding: Option<Binding>,
    pub(super) begun_at: Instant,
    pub(super) settled_at: Option<Instant>,
    pub(super) is_refused: bool,
}

#[derive(Debug)]
pub(super) struct Binding {
    pub(super) date: Hlc,
    pub(super) session: Option<Actor>,
    pub(super) context: Context,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum FieldEdit {
    /// Writes this JSON.
    Put(String),
    Remove,
    Add(i64),
    Insert(i64),
    Discard(i64),
}

/// Pairs of a field and the JSON of one of its siblings, of one of its elements, or of its sum.
pub(super) type Content = BTreeSet<(String, String)>;
/// Content, with the writes that have brought each pair.
pub(super) type Reading = BTreeMap<(String, String), Edits>;

/// The time from a request to its response.
#[derive(Clone, Debug)]
pub(super) struct Window {
    pub(super) time: RangeInclusive<Instant>,
}

impl Document {
    pub(super) fn push(&mut self, mut edit: Edit) {
        if let Some((field, part)) =
            edit.parts.iter().find(|(_, part)| matches!(part, FieldEdit::Insert(_)))
        {
            let same = self.each(edit.seen).filter(|(_, write)| write.part(field) == Some(part));
            let mut shown: Vec<_> =
                same.filter(|(bit, _)| !self.is_removed(edit.seen, *bit, field, part)).collect();
            shown.sort_by_key(|(_, write)| {
                write.binding.as_ref().map(|bound| (bound.date, bound.session))
            });
            edit.reinserts = shown.iter().skip(1).map(|(bit, _)| *bit).sum();
        }
        self.writes.push(edit);
    }

    pub(super) fn select(&self, is_wanted: impl Fn(&Edit) -> bool) -> Edits {
        let wanted = self
            .writes
            .iter()
            .enumerate()
            .filter(|(_, write)| !write.is_refused && is_wanted(write));
        wanted.map(|(index, _)| 1 << index).sum()
    }

    pub(super) fn settled_by(&self, time: Instant) -> Edits {
        self.select(|write| write.settled_at.is_some_and(|at| at <= time))
    }

    /// Returns all that a quorum read can show in `window`, with `None` for an absent document.
    /// Returns nothing if the clients know too little.
    pub(super) fn readings(&self, window: &Window) -> BTreeSet<Option<Reading>> {
        let settled = self.settled_by(*window.time.start());
        let open = self.select(|write| write.begun_at <= *window.time.end()) & !settled;
        let unclear = self.select(|write| write.binding.is_none());
        if open & unclear != 0 || open.count_ones() > OPEN_WRITES_MAX {
            return BTreeSet::new();
        }

        let mut readings = BTreeSet::new();
        for wall in self.walls(window) {
            let subsets = std::iter::successors(Some(open), |subset| {
                subset.checked_sub(1).map(|less| less & open)
            });
            readings.extend(subsets.flat_map(|subset| self.merged(settled | subset, wall)));
        }
        readings
    }

    /// Returns the earliest time that a clock can show in `window`, and the later ones at which a
    /// value expires.
    pub(super) fn walls(&self, window: &Window) -> impl Iterator<Item = WallTime> {
        let earliest = client_clock(*window.time.start(), -SKEW_MS_MAX).wall;
        let latest = client_clock(*window.time.end(), SKEW_MS_MAX).wall;
        let expiries = self.writes.iter().filter_map(|write| write.expires_at);
        expiries.filter(move |at| (earliest..=latest).contains(at)).chain([earliest])
    }

    /// Returns the expiries that a node may give to a patch that is sent `now`. There are several
    /// if its document may end meanwhile, or pruning decides which marker is left.
    pub(super) fn inherited_ends(&self, now: Instant) -> Vec<Option<WallTime>> {
        if self.spec.conflict() == Conflict::DeleteWins {
            return Vec::new();
        }
        let window = Window { time: now..=now + PATCH_TIME_MAX };
        let mut ends = BTreeSet::new();
        for wall in self.walls(&window) {
            for marker in self.shown(self.settled_by(now), MARKER, wall) {
                let puts = self.each(marker.values().sum());
                let last =
                    puts.map(|(_, put)| put.expires_at).max_by_key(|end| (end.is_none(), *end));
                ends.insert(last.flatten());
            }
        }
        Vec::from_iter(ends)
    }

    /// Returns what a reader of exactly these writes can see.
    fn merged(&self, writes: Edits, wall: WallTime) -> Vec<Option<Reading>> {
        let fields: BTreeSet<&str> =
            self.each(writes).flat_map(|(_, write)| &write.parts).map(|part| part.0).collect();
        let mut readings = vec![Reading::new()];
        for field in fields {
            let choices = self.shown(writes, field, wall);
            let pairs = readings
                .iter()
                .flat_map(|reading| choices.iter().map(move |choice| (reading, choice)));
            readings = pairs
                .map(|(reading, choice)| {
                    reading.clone().into_iter().chain(choice.clone()).collect()
                })
                .collect();
        }

        let needs_marker = self.spec.conflict() == Conflict::DeleteWins && self.form != Form::Plain;
        let if_present = |mut reading: Reading| {
            let is_marked = reading.remove(&(MARKER.into(), String::new())).is_some();
            (is_marked || !needs_marker && !reading.is_empty()).then_some(reading)
        };
        readings.into_iter().map(if_present).collect()
    }

    /// Returns the alternatives for the content of one field.
    fn shown(&self, writes: Edits, field: &str, wall: WallTime) -> Vec<Reading> {
        let mut live = Reading::new();
        let mut candidates = Vec::new();
        let mut sum = 0;
        let mut additions = 0;
        for (bit, write) in self.each(writes | self.carried(writes, field)) {
            let Some(part) = write.part(field) else { continue };
            let is_live = !self.is_removed(writes, bit, field, part);
            let is_expired = write.expires_at.is_some_and(|at| at <= wall);
            match part {
                FieldEdit::Put(json) if self.spec.conflict() != Conflict::Siblings => {
                    let value = Reading::from_iter(
                        (!is_expired).then(|| ((field.into(), json.clone()), bit)),
                    );
                    candidates.push((
                        write.binding.as_ref().map(|bound| (bound.date, bound.session)),
                        is_live.then_some(value),
                    ));
                }
                _ if !is_live => {}
                FieldEdit::Put(json) if !is_expired => {
                    *live.entry((field.into(), json.clone())).or_default() |= bit
                }
                FieldEdit::Insert(element) => {
                    *live.entry((field.into(), element.to_string())).or_default() |= bit
                }
                FieldEdit::Add(amount) => (sum, additions) = (sum + amount, additions | bit),
                FieldEdit::Put(_) | FieldEdit::Remove | FieldEdit::Discard(_) => {}
            }
        }
        live.extend((additions != 0).then(|| ((field.into(), sum.to_string()), additions)));

        // If the winner was removed, replicas may or may not have dropped each loser before
        // (docs/design/data-model.md#types).
        candidates.sort_by_key(|(rank, _)| *rank);
        match candidates.pop() {
            Some((_, Some(winner))) => vec![winner],
            _ => candidates.into_iter().filter_map(|(_, loser)| loser).chain([live]).collect(),
        }
    }

    /// Returns the settled additions to `field` that `writes` bring along, in the running totals of
    /// their sessions. A read that spans both patches can lack the other parts of the earlier one
    /// (docs/reference/guarantees.md).
    fn carried(&self, writes: Edits, field: &str) -> Edits {
        let adder = |write: &Edit| {
            write
                .binding
                .as_ref()?
                .session
                .filter(|_| matches!(write.part(field), Some(FieldEdit::Add(_))))
        };
        let additions = self.each(writes).filter(|(_, write)| adder(write).is_some());
        additions.fold(0, |carried, (_, later)| {
            carried
                | self.settled_by(later.begun_at)
                    & self.select(|write| adder(write) == adder(later))
        })
    }

    /// Returns whether one of `writes` removes the `part` that the write `bit` has at `field`.
    fn is_removed(&self, writes: Edits, bit: Edits, field: &str, part: &FieldEdit) -> bool {
        // A write can have seen only earlier ones.
        self.each(writes & !(bit - 1)).any(|(_, other)| {
            let replaces = match other.part(field) {
                Some(FieldEdit::Remove) => true,
                Some(FieldEdit::Put(_)) => self.spec.conflict() == Conflict::Siblings,
                Some(FieldEdit::Insert(_)) => other.reinserts & bit != 0,
                Some(FieldEdit::Discard(element)) => *part == FieldEdit::Insert(*element),
                Some(FieldEdit::Add(_)) | None => false,
            };
            // A reset repeats the resets that it has seen.
            let repeats = || {
                matches!(part, FieldEdit::Add(_)) && self.is_removed(other.seen, bit, field, part)
            };
            (other.clears || replaces) && (other.seen & bit != 0 || repeats())
        })
    }

    fn each(&self, writes: Edits) -> impl Iterator<Item = (Edits, &Edit)> {
        self.writes
            .iter()
            .enumerate()
            .map(|(index, write)| (1 << index, write))
            .filter(move |(bit, _)| writes & bit != 0)
    }

    /// Describes the writes that began by the end of `window`, one in each line.
    pub(super) fn describe(&self, window: &Window) -> String {
        let writes = self.each(self.select(|write| write.begun_at <= *window.time.end()));
        let lines: String = writes.map(|(bit, write)| format!("\n    {bit}: {write:?}")).collect();
        format!("{:?} in {window:?} can be {:?}{lines}", self.place, self.readings(window))
    }
}

impl Edit {
    fn part(&self, field: &str) -> Option<&FieldEdit> {
        self.parts.iter().find(|(own, _)| *own == field).map(|(_, part)| part)
    }
}

/// Returns the content of a view that lies at `field`.
pub(super) fn content(field: &str, view: &View) -> Content {
    let texts: Vec<String> = match view {
        View::Absent => Vec::new(),
        View::Flag(is_on) => vec![is_on.to_string()],
        View::Counter(sum) => vec![sum.to_string()],
        View::Register { values } => {
            values.iter().map(|value| String::from_utf8_lossy(&value.bytes).into()).collect()
        }
        View::Set(elements) => {
            let text = |element: &Element| {
                if let Element::Int(n) = element { n.to_string() } else { format!("{element:?}") }
            };
            elements.iter().map(text).collect()
        }
        View::Conflict(views) => {
            return views.iter().flat_map(|view| content(field, view)).collect();
        }
        View::Map(fields) => {
            let views =
                fields.iter().flat_map(|(name, views)| views.iter().map(move |view| (name, view)));
            return views
                .flat_map(|(name, view)| content(&format!("{field}/{name}"), view))
                .collect();
        }
    };
    texts.into_iter().map(|text| (field.into(), text)).collect()
}

/// The field that only a whole write has. Its value is empty.
pub(super) const MARKER: &str = "marker";
/// Greatest error of a node's clock. For twice as long, a value may or may not have expired.
pub(super) const SKEW_MS_MAX: i64 = 500;
/// The time within which a node binds most patches. One that takes longer can only be mistaken if
/// its document ends in between, and documents live for longer than this.
const PATCH_TIME_MAX: Duration = Duration::from_secs(1);
/// Most writes whose subsets are tried.
const OPEN_WRITES_MAX: u32 = 7;
