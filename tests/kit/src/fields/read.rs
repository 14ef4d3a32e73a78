//! What a history shows: rules 2, 5 and 6, and docs/design/fields.md#types.

use std::collections::{BTreeMap, BTreeSet};

use super::request::child;
use super::{Change, Event, EventId, Field, History, Json, MARKER, Mode, Path, Request};

/// The result of a read.
#[derive(Clone, Debug, PartialEq)]
pub struct Document {
    /// An object.
    pub value: Json,
    /// All values of each field that has several, the shown one first.
    pub conflicts: BTreeMap<Path, Vec<Json>>,
}

/// Why a patch is refused. It then changes nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    NotFound,
    WrongType,
}

impl History {
    /// Returns the document, unless it is absent.
    pub fn read(&self, now: u64) -> Option<Document> {
        let mut reader = Reader { history: self, now, conflicts: BTreeMap::new() };
        let (_, mut fields) = reader.object(&[], &Vec::from_iter(self.live()));
        let exists = fields.remove(MARKER).is_some()
            || (self.mode != Mode::DeleteWins && !fields.is_empty());
        exists.then_some(Document { value: Json::Object(fields), conflicts: reader.conflicts })
    }

    /// Returns all values of one field, the shown one first.
    pub fn show(&self, path: &[String], now: u64) -> Vec<Json> {
        let events = Vec::from_iter(self.live().filter(|event| event.path.starts_with(path)));
        Reader { history: self, now, conflicts: BTreeMap::new() }.values(path, events).1
    }

    /// Returns why a replica with this history refuses `request`, if it does.
    pub fn refusal(&self, request: &Request, now: u64) -> Option<Refusal> {
        let Request::Patch(parts) = request else { return None };
        if self.mode == Mode::DeleteWins && self.show(&[MARKER.to_owned()], now).is_empty() {
            return Some(Refusal::NotFound);
        }

        let lacks = |path: &[String], fits: fn(&Json) -> bool| {
            let shown = self.show(path, now);
            !shown.iter().any(fits) && !shown.iter().all(Json::is_placeholder)
        };
        // A write of the same patch makes objects of the fields above it.
        let writes =
            parts.iter().filter(|(_, change)| matches!(change, Change::Write(_) | Change::Unset));
        let is_blocked = |above: &[String]| {
            !writes.clone().any(|(path, _)| path.starts_with(above))
                && lacks(above, |value| value.fields().is_some())
        };
        let is_wrong = |(path, change): &(Path, Change)| {
            let fits: fn(&Json) -> bool = match change {
                Change::Write(_) | Change::Unset | Change::Remove(_) => return false,
                Change::Add(_) => is_number,
                Change::Append(_) => is_array,
            };
            lacks(path, fits) || (1..path.len()).any(|depth| is_blocked(&path[..depth]))
        };
        parts.iter().any(is_wrong).then_some(Refusal::WrongType)
    }
}

struct Reader<'a> {
    history: &'a History,
    now: u64,
    conflicts: BTreeMap<Path, Vec<Json>>,
}

/// The latest write that a value shows. Edits alone have none.
type Written = Option<EventId>;

impl Reader<'_> {
    /// Returns the object at `path`, given the events below it.
    fn object(&mut self, path: &[String], events: &[&Event]) -> (Written, BTreeMap<String, Json>) {
        let mut latest = None;
        let mut fields = BTreeMap::new();
        for name in BTreeSet::from_iter(events.iter().map(|event| &event.path[path.len()])) {
            let inside =
                events.iter().copied().filter(|event| event.path[path.len()] == *name).collect();
            let (written, values) = self.values(&child(path, name), inside);
            latest = latest.max(written);
            fields.extend(values.into_iter().next().map(|value| (name.clone(), value)));
        }
        (latest, fields)
    }

    /// Returns the different values at `path`, latest first, given the events at and below it.
    fn values(&mut self, path: &[String], events: Vec<&Event>) -> (Written, Vec<Json>) {
        let (here, below): (Vec<_>, Vec<_>) =
            events.into_iter().partition(|event| event.path.len() == path.len());
        let mut dated = self.history.field_of(here).show(self.now);
        let (written, fields) = self.object(path, &below);
        if !fields.is_empty() {
            dated.insert(
                dated.partition_point(|(other, _)| *other > written),
                (written, Json::Object(fields)),
            );
        }

        let latest = dated.first().and_then(|(written, _)| *written);
        let mut values = Vec::new();
        for (_, value) in dated {
            if !values.contains(&value) {
                values.push(value);
            }
        }
        if values.len() > 1 {
            self.conflicts.insert(path.to_vec(), values.clone());
        }
        (latest, values)
    }
}

impl Field<'_> {
    fn show(&self, now: u64) -> Vec<(Written, Json)> {
        let edits = self
            .events
            .iter()
            .filter(|event| event.value().is_none() && !self.has_ended(event, now));
        let mut edits = Vec::from_iter(edits);
        // A removal has replaced the additions that it had seen, so the others win over it.
        edits.sort_by_key(|edit| !matches!(edit.change, Change::Remove(_)));
        let replay = |value: Json, included: &BTreeSet<EventId>| {
            let later = edits.iter().filter(|edit| !included.contains(&edit.id));
            later.map(|edit| &edit.change).fold(value, apply)
        };

        let alive = self.values.iter().filter(|event| event.expires_at > now);
        let mut shown = Vec::from_iter(alive.filter_map(|event| {
            Some((Some(event.id), replay(event.value()?.clone(), &event.includes)))
        }));
        if !shown.iter().any(|(_, value)| is_number(value))
            && edits.iter().any(|edit| edit.is_addition())
        {
            shown.push((None, replay(Json::Number(0), &BTreeSet::new())));
        }
        if !shown.iter().any(|(_, value)| is_array(value))
            && let Json::Array(mut elements) = replay(Json::Array(Vec::new()), &BTreeSet::new())
            && !elements.is_empty()
        {
            elements.sort();
            shown.push((None, Json::Array(elements)));
        }
        shown
    }
}

/// Applies `edit`, if `value` has its type.
fn apply(mut value: Json, edit: &Change) -> Json {
    match (&mut value, edit) {
        (Json::Number(number), Change::Add(by)) => *number += by,
        (Json::Array(array), Change::Append(element)) if !array.contains(element) => {
            array.push(element.clone())
        }
        (Json::Array(array), Change::Remove(element)) => array.retain(|other| other != element),
        (_, _) => {}
    }
    value
}

fn is_number(value: &Json) -> bool {
    matches!(value, Json::Number(_))
}

fn is_array(value: &Json) -> bool {
    matches!(value, Json::Array(_))
}
