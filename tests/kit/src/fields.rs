//! The specification of documents, as an executable model on causal histories.
//!
//! Shape: a [`History`] is a set of events, and which of them were replaced. It stands for a
//! replica, a read or a delta. [`Writer::bind`] turns a [`Request`] into a delta,
//! [`History::merge`] is the union, and [`History::read`] replays the edits on the written values.
//! There are no dots, contexts or running totals.
//! Units: dates and expiries are on one scale, which the caller chooses.
//! Source: docs/design/fields.md#rules.
//! Invariant: the model shares no code with the implementation, so that it cannot repeat its
//! mistakes.

mod read;
mod request;
#[cfg(test)]
mod tests;
mod write;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub use read::{Document, Refusal};
pub use request::{Change, Json, Path, Request, path};
pub use write::Writer;

/// What a replica, a read or a delta knows of one document.
#[derive(Clone, Debug)]
pub struct History {
    mode: Mode,
    known: Events,
    /// A replacement can arrive before its event, so these need not be known.
    replaced: BTreeSet<EventId>,
    /// The actors that have ended. Replicas may have summed their additions.
    ended: BTreeSet<u64>,
    /// For each actor whose additions were summed, the first actor of that sum.
    sums: BTreeMap<u64, u64>,
}

/// The setting `conflict` of a keyspace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    Lww,
    DeleteWins,
    Siblings,
}

impl Mode {
    pub const ALL: [Self; 3] = [Self::Lww, Self::DeleteWins, Self::Siblings];
}

impl History {
    pub fn new(mode: Mode) -> Self {
        Self {
            mode,
            known: Events::new(),
            replaced: BTreeSet::new(),
            ended: BTreeSet::new(),
            sums: BTreeMap::new(),
        }
    }

    pub fn merge(&mut self, other: &Self) {
        for (id, event) in &other.known {
            self.known.entry(*id).or_insert_with(|| event.clone());
        }
        self.replaced.extend(&other.replaced);
        self.ended.extend(&other.ended);
        self.sums.extend(&other.sums);
    }

    /// Returns the date that a writer must exceed after it has read this history.
    pub fn latest_date(&self) -> u64 {
        self.live().last().map_or(0, |event| event.id.date)
    }

    /// Drops the values that lose to a later one, as a replica may
    /// (docs/design/data-model.md#types).
    pub fn prune(&mut self) {
        let loses = |event: &&Event| {
            event.value().is_some() && !self.field(&event.path).values.contains(event)
        };
        let losers = Vec::from_iter(self.live().filter(loses).map(|event| event.id));
        self.replaced.extend(losers);
    }

    /// Notes that the horizon of tombstone GC has passed these actors.
    pub fn end(&mut self, actors: impl IntoIterator<Item = u64>) {
        self.ended.extend(actors);
    }

    /// Drops what had expired at `time`, as tombstone GC does, and makes one sum of the additions
    /// of these `ended` actors. All actors from before `time` must have ended.
    pub fn purge(&mut self, ended: impl IntoIterator<Item = u64>, time: u64) {
        let ended = Vec::from_iter(ended);
        self.ended.extend(&ended);
        let has_expired = |event: &&Event| match event.change {
            Change::Write(_) => event.expires_at <= time && self.ended.contains(&event.id.actor),
            Change::Add(_) | Change::Append(_) | Change::Remove(_) => {
                self.field(&event.path).has_ended(event, time)
            }
            Change::Unset => false,
        };
        let expired = Vec::from_iter(self.live().filter(has_expired).map(|event| event.id));
        self.replaced.extend(expired);
        self.sums.extend(ended.iter().map(|actor| (*actor, ended[0])));
        self.drop_idle_marks(time);
    }

    /// Drops the removals by ended actors whose element no written array holds at `now`.
    pub fn drop_idle_marks(&mut self, now: u64) {
        let is_idle = |mark: &&Event| {
            let Change::Remove(element) = &mark.change else { return false };
            let holds = |event: &&Event| {
                event.expires_at > now
                    && matches!(event.value(), Some(Json::Array(array)) if array.contains(element))
            };
            self.ended.contains(&mark.id.actor) && !self.field(&mark.path).events.iter().any(holds)
        };
        let idle = Vec::from_iter(self.live().filter(is_idle).map(|event| event.id));
        self.replaced.extend(idle);
    }

    /// Returns the events that were not replaced, oldest first.
    fn live(&self) -> impl Iterator<Item = &Event> {
        self.known.values().map(Arc::as_ref).filter(|event| !self.replaced.contains(&event.id))
    }

    fn field(&self, path: &[String]) -> Field<'_> {
        self.field_of(self.live().filter(|event| event.path == path).collect())
    }

    fn field_of<'a>(&'a self, events: Vec<&'a Event>) -> Field<'a> {
        let count = if self.mode == Mode::Siblings { usize::MAX } else { 1 };
        let values = events
            .iter()
            .rev()
            .copied()
            .filter(|event| event.value().is_some())
            .take(count)
            .collect();
        Field { events, values, history: self }
    }
}

/// The live events at one path.
struct Field<'a> {
    /// Oldest first.
    events: Vec<&'a Event>,
    /// The written values that show until they expire, latest first.
    values: Vec<&'a Event>,
    history: &'a History,
}

impl Field<'_> {
    /// Returns when the last shown value expired, or without values the last expiry mark, if it has
    /// (rule 5).
    fn cutoff(&self, now: u64) -> Option<u64> {
        let marks =
            self.events.iter().filter(|event| event.is_expiry_mark() && self.values.is_empty());
        self.values
            .iter()
            .chain(marks)
            .map(|value| value.expires_at)
            .max()
            .filter(|end| *end <= now)
    }

    /// Checks that `event` is older than an offline write, for which all ended actors have one
    /// total (rule 3).
    fn is_older(&self, event: &Event, date: u64) -> bool {
        self.is_before(event, date, |actor| {
            Some(actor).filter(|actor| !self.history.ended.contains(actor))
        })
    }

    /// Checks that `edit` has expired, or is included in a number that has (rule 5).
    fn has_ended(&self, edit: &Event, now: u64) -> bool {
        let is_included = self.values.iter().any(|value| value.includes.contains(&edit.id));
        self.has_expired(edit, now) || is_included && self.cutoff(now).is_some()
    }

    fn has_expired(&self, edit: &Event, now: u64) -> bool {
        let total = |actor| self.history.sums.get(&actor).copied().unwrap_or(actor);
        self.cutoff(now).is_some_and(|cutoff| self.is_before(edit, cutoff, total))
    }

    /// Checks that `event` is dated before `date`. The additions of one `total` are so only
    /// together.
    fn is_before<T: Eq>(&self, event: &Event, date: u64, total: impl Fn(u64) -> T) -> bool {
        let holds_back = |other: &&Event| {
            other.id.date >= date
                && other.is_addition()
                && total(other.id.actor) == total(event.id.actor)
        };
        event.id.date < date && !(event.is_addition() && self.events.iter().any(holds_back))
    }
}

type Events = BTreeMap<EventId, Arc<Event>>;

/// What one request did to one field.
#[derive(Debug, PartialEq)]
struct Event {
    id: EventId,
    path: Path,
    change: Change,
    /// Only values and expiry marks expire by themselves.
    expires_at: u64,
    /// For a written number, the additions that its writer had seen. They do not apply to it.
    includes: BTreeSet<EventId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct EventId {
    date: u64,
    actor: u64,
    part: usize,
}

impl Event {
    fn value(&self) -> Option<&Json> {
        if let Change::Write(value) = &self.change { Some(value) } else { None }
    }

    /// The removal of a field leaves no event, so its change stands for a mark.
    fn is_expiry_mark(&self) -> bool {
        self.change == Change::Unset
    }

    fn is_addition(&self) -> bool {
        matches!(self.change, Change::Add(_))
    }
}

/// The hidden field that each put writes. Under `delete_wins`, a document exists only with it.
const MARKER: &str = "\0";
