//! What a request replaces: rules 1, 3 and 4.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::request::child;
use super::{Change, Event, EventId, History, Json, MARKER, Mode, Path, Request};

/// The circumstances of one request.
#[derive(Clone, Copy, Debug)]
pub struct Writer<'a> {
    /// The owner of a running total: a session, or a replica. Of two equal dates, that of the
    /// greater actor is later.
    pub actor: u64,
    /// Later than that of the actor's previous request.
    pub date: u64,
    /// When the writer made the request, and looked at `seen`.
    pub made_at: u64,
    pub expires_at: Option<u64>,
    /// What the writer had seen. `None` is a blind writer, or a device that does not hold the key.
    pub seen: Option<&'a History>,
    /// For an offline write, the read at its delivery.
    pub found: Option<&'a History>,
}

impl Writer<'_> {
    /// Returns the delta of an accepted request. `earlier` has at least the previous deltas of this
    /// actor, because an addition delivers the actor's earlier ones, too.
    pub fn bind(&self, request: &Request, earlier: &History) -> History {
        let mut delta = History::new(earlier.mode);
        let mut parts = request.parts();
        let is_whole = !matches!(request, Request::Patch(_));
        if matches!(request, Request::Put(_)) {
            parts.push((vec![MARKER.to_owned()], Change::Write(Json::Null)));
        }

        // A number includes the additions that it has seen, and an array keeps the edits that agree
        // with it. All else that was seen is replaced.
        let mut included = BTreeMap::<Path, BTreeSet<EventId>>::new();
        for seen in self.seen.into_iter().chain(&self.overtaken(request)) {
            for event in seen.known.values() {
                let replaces =
                    |(path, change): &(Path, Change)| seen.replaces(path, change, event, self.date);
                if !is_whole && !parts.iter().any(replaces) {
                    continue;
                }
                let is_live = !seen.replaced.contains(&event.id);
                let written =
                    parts.iter().find(|(path, _)| *path == event.path).map(|part| &part.1);
                let mut additions = BTreeSet::from_iter(event.is_addition().then_some(event.id));
                additions.extend(event.includes.iter().filter(|_| is_live));
                if matches!(written, Some(Change::Write(Json::Number(_)))) {
                    included.entry(event.path.clone()).or_default().extend(additions);
                    if event.is_addition() {
                        continue;
                    }
                } else {
                    delta.replaced.extend(additions);
                }

                if !(is_live && written.is_some_and(|written| self.keeps(written, event))) {
                    delta.replaced.insert(event.id);
                    if is_whole || event.is_addition() {
                        delta.known.insert(event.id, event.clone());
                    }
                }
            }
        }

        for read in self.seen.into_iter().chain(self.found) {
            delta.merge(&read.expired_totals(request, self.actor, self.date));
        }

        for (part, (path, change)) in
            parts.into_iter().enumerate().filter(|(_, (_, change))| *change != Change::Unset)
        {
            let id = EventId { date: self.date, actor: self.actor, part };
            let includes = included.remove(&path).unwrap_or_default();
            let expires_at = self.expires_at.unwrap_or(u64::MAX);
            let event = Event { id, path, change, expires_at, includes };
            let total = earlier.known.iter().filter(|(_, other)| is_same_total(&event, other));
            delta.known.extend(total.map(|(id, other)| (*id, other.clone())));
            delta.known.insert(id, Arc::new(event));
        }
        delta
    }

    /// Does the same as `bind` for an online request whose additions have its lifetime, too (rule
    /// 5).
    pub fn bind_with_expiry_marks(&self, request: &Request, earlier: &History) -> History {
        let mut delta = self.bind(request, earlier);
        let parts = request.parts();
        for (part, (path, change)) in (parts.len() + 1..).zip(parts) {
            let (Change::Add(_) | Change::Append(_), Some(expires_at)) = (change, self.expires_at)
            else {
                continue;
            };
            if let Some(field) = self.seen.map(|seen| seen.field(&path)) {
                let ends =
                    |event: &&&Event| event.is_expiry_mark() || field.has_ended(event, self.date);
                delta.replaced.extend(field.events.iter().filter(ends).map(|event| event.id));
            }
            let id = EventId { date: self.date, actor: self.actor, part };
            let mark =
                Event { id, path, change: Change::Unset, expires_at, includes: BTreeSet::new() };
            delta.known.insert(id, Arc::new(mark));
        }
        delta
    }

    /// Checks that `written` is an array which `edit` does not change, and does not outlast.
    fn keeps(&self, written: &Change, edit: &Event) -> bool {
        let Change::Write(Json::Array(array)) = written else { return false };
        let agrees = match &edit.change {
            Change::Append(element) => array.contains(element),
            Change::Remove(element) => !array.contains(element),
            Change::Write(_) | Change::Unset | Change::Add(_) => false,
        };
        agrees && self.expires_at.is_none_or(|end| edit.id.date < end)
    }

    /// Returns what an offline write treats as seen, because it is older (rule 3).
    fn overtaken(&self, request: &Request) -> Option<History> {
        let found = self.found?;
        let changed = match self.seen {
            None => vec![Path::new()],
            Some(_) if found.mode == Mode::Siblings => Vec::new(),
            Some(seen) => seen.changed(request, self.made_at),
        };
        let mut older = found.clone();
        older.known.retain(|id, event| {
            changed.iter().any(|path| overlap(path, &event.path))
                && (found.replaced.contains(id)
                    || found.field(&event.path).is_older(event, self.date))
        });
        Some(older)
    }
}

impl History {
    /// Returns the delta that resets the expired totals of `actor` to which `request` adds. They
    /// must not count again under the new `date`.
    pub fn expired_totals(&self, request: &Request, actor: u64, date: u64) -> Self {
        let mut delta = Self::new(self.mode);
        for (path, _) in
            request.parts().iter().filter(|(_, change)| matches!(change, Change::Add(_)))
        {
            let field = self.field(path);
            let total =
                field.events.iter().filter(|event| event.is_addition() && event.id.actor == actor);
            delta
                .replaced
                .extend(total.filter(|event| field.has_expired(event, date)).map(|event| event.id));
        }
        delta
    }

    /// Returns the fields that `request` changes for a device with this history (rule 4).
    fn changed(&self, request: &Request, now: u64) -> Vec<Path> {
        match request {
            Request::Delete => vec![Path::new()],
            Request::Put(fields) => {
                let mut fields = fields.clone();
                fields.insert(MARKER.to_owned(), Json::Null);
                self.changed_inside(&[], &fields, now)
            }
            Request::Patch(parts) => {
                let changed = parts.iter().filter(|(path, change)| match change {
                    Change::Write(value) => !self.is_unchanged(path, Some(value), now),
                    Change::Unset => !self.is_unchanged(path, None, now),
                    Change::Remove(_) => true,
                    Change::Add(_) | Change::Append(_) => false,
                });
                changed.map(|(path, _)| path.clone()).collect()
            }
        }
    }

    fn changed_inside(
        &self,
        parent: &[String],
        written: &BTreeMap<String, Json>,
        now: u64,
    ) -> Vec<Path> {
        let held = self.live().filter_map(|event| event.path.strip_prefix(parent)?.first());
        let changed =
            BTreeSet::from_iter(held.chain(written.keys())).into_iter().flat_map(|name| {
                let path = child(parent, name);
                let value = written.get(name);
                match value.and_then(Json::fields) {
                    Some(fields)
                        if self.show(&path, now).iter().all(|shown| shown.fields().is_some()) =>
                    {
                        self.changed_inside(&path, fields, now)
                    }
                    None if self.is_unchanged(&path, value, now) => Vec::new(),
                    Some(_) | None => vec![path],
                }
            });
        changed.collect()
    }

    fn is_unchanged(&self, path: &[String], written: Option<&Json>, now: u64) -> bool {
        match &self.show(path, now)[..] {
            [] => written
                .is_none_or(|value| [Json::Number(0), Json::Array(Vec::new())].contains(value)),
            [shown] => written == Some(shown),
            [..] => false,
        }
    }

    /// Checks that a part of a patch replaces `event`, if its writer has seen this history (rule
    /// 1).
    fn replaces(&self, path: &[String], change: &Change, event: &Event, date: u64) -> bool {
        let here = || self.field(&event.path).events.into_iter();
        match change {
            Change::Write(_) | Change::Unset => overlap(path, &event.path),
            // The first addition of an element stays, for its position.
            Change::Append(_) if event.path == path && event.change == *change => {
                here().filter(|other| other.change == *change).skip(1).any(|other| other == event)
            }
            Change::Add(_) | Change::Append(_) => {
                let values =
                    || here().filter(|other| other.expires_at > date).filter_map(Event::value);
                event.value().is_some()
                    && path.starts_with(&event.path)
                    && values().next().is_some()
                    && values().all(Json::is_placeholder)
            }
            Change::Remove(element) => {
                event.path == path
                    && matches!(&event.change, Change::Append(other) | Change::Remove(other) if other == element)
            }
        }
    }
}

fn is_same_total(one: &Event, other: &Event) -> bool {
    one.is_addition()
        && other.is_addition()
        && one.id.actor == other.id.actor
        && one.path == other.path
}

fn overlap(one: &[String], other: &[String]) -> bool {
    one.starts_with(other) || other.starts_with(one)
}
