//! The trial of a restricted write: what its delta brings, and what it does to a copy of its key.
//!
//! A restricted grant allows only some changes, such as writes to certain fields (the *listed*
//! ones). A delta removes content by naming dots, so only a merge shows which fields it affects.
//!
//! Shape: *content* is checked in the delta, whether it would show or not, because a later removal
//! can reveal it. *Removals* are checked by comparing the unlisted fields before and after the
//! merge.
//! Source: docs/design/login.md#restricted-writes.
//! Invariant: the copy has all events of other actors that the delta names, so no replica loses
//! more than the copy does.

use std::collections::BTreeMap;

use crate::access::{WriteRefusal, is_default_expiry};
use crate::causality::Context;
use crate::consistent::patch_rules::{FieldLimit, measure};
use crate::document::Document;
use crate::json;
use crate::object::birth::Birth;
use crate::object::body::Body;
use crate::object::element_json;
use crate::object::join::DotStore;
use crate::object::keyed::Keyed;
use crate::object::projection::shown_entries;
use crate::object::register::Entry;
use crate::object::{Conflict, MARKER_FIELD, Object, Path, TypeTag, Value, View, merge};
use crate::placement::keyspace::KeyspaceSpec;
use crate::policy::{FieldEntry, FieldRule, FieldSet, FileRule, check_compact, check_summable};
use crate::time::{CLOCK_AHEAD_MS_MAX, WallTime};

/// A delta that was merged into a copy of its key, for `Restriction::check`.
#[derive(Debug)]
pub struct TrialWrite<'a> {
    before: &'a Object,
    /// The body of the delta, without the resets of known additions.
    content: Body,
    after: Object,
    spec: &'a KeyspaceSpec,
    wall: WallTime,
}

impl<'a> TrialWrite<'a> {
    /// Tries `delta` on `before`, the whole key as a quorum shows it at `wall`.
    #[must_use]
    pub fn new(before: &'a Object, delta: &Object, spec: &'a KeyspaceSpec, wall: WallTime) -> Self {
        Self {
            before,
            content: content_of(&delta.body, &before.body),
            after: merge(before, delta),
            spec,
            wall,
        }
    }

    /// Returns what the copy knows of the delta's dots: their stored values, or their removal.
    /// `None` if all are new.
    ///
    /// Merge it into the delta before a replica gets that. The trial ignores what a removed dot
    /// carries, but a memtable joins deltas without their row. There, such a value would win by its
    /// date, and the real one would be pruned.
    #[must_use]
    pub fn correction(&self) -> Option<Object> {
        let stored = stored_values(&self.content, &self.before.body);
        let removed = self.content.dots().filter(|dot| !self.after.body.contains(*dot));
        let known: Context = removed.chain(stored.dots()).collect();
        (!known.is_empty()).then(|| Object::new(known, stored))
    }

    pub(crate) fn check_delete(&self) -> Result<(), WriteRefusal> {
        // A repeated delete changes nothing, also if the owner has written the key again.
        let is_whole =
            self.is_absent(&self.after) || self.view(&self.after) == self.view(self.before);
        if is_whole { Ok(()) } else { Err(WriteRefusal::LeavesPart) }
    }

    pub(crate) fn check_create(&self) -> Result<(), WriteRefusal> {
        let marker = self.content.map.get(&MARKER_FIELD.to_owned());
        let is_document = marker.is_some_and(is_marker) && own_part(&self.content).is_empty();
        if self.is_repetition() {
            Ok(())
        } else if !self.is_absent(self.before) {
            Err(WriteRefusal::Exists)
        } else if is_document || self.content.live_types().eq([TypeTag::Register]) {
            Ok(())
        } else {
            Err(WriteRefusal::NoCreation)
        }
    }

    /// Checks that the key holds nothing at all, for a caller that may not read it. The result of a
    /// write can repeat what it replaces, such as the totals of a deleted counter.
    pub(crate) fn check_unused(&self) -> Result<(), WriteRefusal> {
        if self.before.body.is_empty() || self.is_repetition() {
            Ok(())
        } else {
            Err(WriteRefusal::Exists)
        }
    }

    /// Checks that a create results in a visible document. Otherwise its fields would appear in the
    /// key's next document, whoever writes it.
    pub(crate) fn check_shown(&self) -> Result<(), WriteRefusal> {
        if self.is_absent(&self.after) && !self.is_repetition() {
            Err(WriteRefusal::NoCreation)
        } else {
            Ok(())
        }
    }

    pub(crate) fn check_file(&self, rule: &FileRule, key: &[u8]) -> Result<(), WriteRefusal> {
        if !has_only_values(&self.content, |_| true) {
            return Err(WriteRefusal::NoFile);
        }
        self.content.register.iter().try_for_each(|(_, entry)| rule.check(key, &entry.value))
    }

    pub(crate) fn check_fields(&self, fields: &FieldSet) -> Result<(), WriteRefusal> {
        check_content(&self.content, fields, &mut Path::new())?;
        match self.check_unlisted(fields) {
            // The remedy for a delete is another one.
            Err(WriteRefusal::ChangesUnlisted { field }) if self.is_absent(&self.after) => {
                return Err(WriteRefusal::DeletesUnlisted { field });
            }
            verdict => verdict?,
        }
        fields.required_paths().iter().try_for_each(|path| self.check_required(path))
    }

    /// Checks that the write grows no field beyond its `max_bytes`, as a read would show it.
    pub(crate) fn check_growth(&self, fields: &FieldSet) -> Result<(), WriteRefusal> {
        let limits = fields.limits();
        if limits.is_empty() {
            return Ok(());
        }
        let json_of = |object| {
            Document::of(&self.view(object)).map(|document| document.json).unwrap_or_default()
        };
        let before = json_of(self.before);
        let after = json_of(&self.after);
        FieldLimit::first_exceeded(&limits, &before, &after).map_or(Ok(()), |limit| {
            let field = WriteRefusal::name(&limit.path);
            Err(WriteRefusal::Grows { field, max_bytes: limit.max_bytes })
        })
    }

    /// Checks that a new document brings a required field, and that a patch leaves it.
    fn check_required(&self, path: &[String]) -> Result<(), WriteRefusal> {
        if self.is_absent(&self.after) {
            return Ok(());
        }
        let absent = Body::default();
        let content = field_at(&self.content, path).unwrap_or(&absent);
        let before = field_at(&self.before.body, path).unwrap_or(&absent);
        let after = field_at(&self.after.body, path).unwrap_or(&absent);

        let is_met = if self.is_new_document() {
            // Edits are not enough. Concurrent patches could each remove one of them, and each
            // would see the others remain.
            content.written().next().is_some() && after.written().next().is_some()
        } else {
            // It is not enough that some value remains. Of two concurrent values, two concurrent
            // patches could each remove one.
            let removes_value = before.written().any(|(dot, _)| !after.register.contains(dot));
            let adds_value = after.written().any(|(dot, _)| !before.register.contains(dot));
            (adds_value || !removes_value) && (after.is_live() || !before.is_live())
        };
        let ends_early = !content.register.is_empty() && self.ends_before_document(after);
        if is_met && !ends_early { Ok(()) } else { Err(WriteRefusal::required(path)) }
    }

    /// Returns whether the value of a field expires before its document, by more than clocks can
    /// differ. A backdated patch would otherwise remove the field.
    fn ends_before_document(&self, field: &Body) -> bool {
        let conflict = self.spec.conflict();
        // In other keyspaces, all fields expire one by one.
        if conflict != Conflict::DeleteWins {
            return false;
        }
        let Some(document) = self.after.document_lifetime(conflict, self.wall) else {
            return false;
        };

        let end_ms = |end: Option<WallTime>| end.map_or(u64::MAX, |end| end.0);
        let earliest_ms = end_ms(document.expires_at).saturating_sub(2 * CLOCK_AHEAD_MS_MAX);
        shown_entries(field, conflict, self.wall)
            .all(|entry| end_ms(entry.value.expires_at) < earliest_ms)
    }

    /// Checks that the write changes no field outside of the set.
    fn check_unlisted(&self, fields: &FieldSet) -> Result<(), WriteRefusal> {
        let both = [self.before, &self.after];
        let views = both.map(|object| self.view(object));
        let shown = views.each_ref().map(|view| shown_unlisted(view, fields, &[]));
        check_equal(&shown)?;
        // A new document may replace what a deleted or expired one has left.
        if !self.is_absent(self.before) {
            check_equal(&both.map(|object| stored_unlisted(&object.body, fields, &[])))?;
        }

        // Under `delete_wins`, all fields end with the marker. A concurrent write of the same
        // session could remove a new one.
        let changes_marker = self.before.marker() != self.after.marker();
        shown[0].keys().next().filter(|_| changes_marker).map_or(Ok(()), |path| Err(changes(path)))
    }

    /// Checks that each value has the expiry of its keyspace, or one that its document or its field
    /// has now.
    pub(crate) fn check_expiries(&self) -> Result<(), WriteRefusal> {
        let conflict = self.spec.conflict();
        let date = self.ttl_start();
        let of_document =
            self.before.document_lifetime(conflict, self.wall).map(|lifetime| lifetime.expires_at);

        // Edits have no expiry. Only under `delete_wins` do they end with their document.
        let edits_outlast = self.spec.ttl_s().is_some()
            && conflict != Conflict::DeleteWins
            && of_document != Some(None);
        if edits_outlast && has_edits(&self.content) && !self.is_repetition() {
            return Err(WriteRefusal::LastingEdit);
        }

        let mut places =
            vec![(&self.content, (!self.is_absent(self.before)).then_some(&self.before.body))];
        while let Some((new, old)) = places.pop() {
            let is_allowed = |end: Option<WallTime>| {
                let has_it = |old: &Body| {
                    let mark = old.expiry_mark().map(|(_, mark)| mark);
                    shown_entries(old, conflict, self.wall)
                        .chain(mark)
                        .any(|entry| entry.value.expires_at == end)
                };
                is_default_expiry(self.spec, end, date)
                    || of_document == Some(end)
                    || old.is_some_and(has_it)
            };
            if !new.register.iter().all(|(_, entry)| is_allowed(entry.value.expires_at)) {
                return if self.is_repetition() { Ok(()) } else { Err(WriteRefusal::Expiry) };
            }
            places.extend(
                new.map.iter().map(|(name, field)| (field, old.and_then(|old| old.map.get(name)))),
            );
        }
        Ok(())
    }

    /// Returns the time from which the `ttl` must count. An offline write looks like a backdated
    /// one. So a new document or value must have half of its lifetime left, or its author could let
    /// it expire at will, and create it again.
    fn ttl_start(&self) -> WallTime {
        let date = self.content.hlc_max().wall().min(self.wall);
        let ttl_s = self.spec.ttl_s().or(self.spec.ttl_max_s()).filter(|_| self.is_new_document());
        ttl_s.map_or(date, |ttl_s| {
            date.max(WallTime(self.wall.0.saturating_sub(1_000 * u64::from(ttl_s) / 2)))
        })
    }

    /// Returns whether the write creates its key, or replaces the whole document.
    fn is_new_document(&self) -> bool {
        self.is_absent(self.before) || self.content.map.get(&MARKER_FIELD.to_owned()).is_some()
    }

    /// Known dots do not prove a repetition, because a reused dot can carry a greater value.
    fn is_repetition(&self) -> bool {
        self.after == *self.before
    }

    fn is_absent(&self, object: &Object) -> bool {
        object.is_absent(self.spec.conflict(), self.wall)
    }

    fn view(&self, object: &Object) -> View {
        object.view(self.spec.conflict(), self.wall)
    }
}

fn content_of(delta: &Body, before: &Body) -> Body {
    let absent = Body::default();
    // What a number includes is stored like a reset.
    let cells = delta.included_in(|_, _| true).joined(&delta.counter);
    let counter = cells.only(|actor, cell| {
        let named = cell.totals();
        let known = before.counter.cell(actor).totals();
        cell.is_live() || named.p > known.p || named.n > known.n
    });
    let map =
        delta.map.parts(&|name, field| content_of(field, before.map.get(name).unwrap_or(&absent)));
    Body { counter, map, ..own_part(delta) }
}

/// Returns the values that `before` has under the dots of `delta`, at the same places.
fn stored_values(delta: &Body, before: &Body) -> Body {
    let absent = Body::default();
    let register = before.register.filter(&|dot, _| delta.register.contains(dot));
    let map = delta
        .map
        .parts(&|name, field| stored_values(field, before.map.get(name).unwrap_or(&absent)));
    Body { register, map, ..Body::default() }
}

/// Returns a place without its fields.
fn own_part(body: &Body) -> Body {
    let Body { register, flag, set, marks, counter, map: _ } = body;
    Body {
        register: register.clone(),
        flag: flag.clone(),
        set: set.clone(),
        marks: marks.clone(),
        counter: counter.clone(),
        map: Keyed::default(),
    }
}

/// Returns whether a place has no other content than values that pass `test`.
fn has_only_values(body: &Body, test: impl Fn(&Value) -> bool) -> bool {
    let Body { register, flag, set, marks, counter, map } = body;
    let is_register = flag.is_empty()
        && set.is_empty()
        && marks.is_empty()
        && counter.is_empty()
        && map.is_empty();
    is_register && register.iter().all(|(_, entry)| test(&entry.value))
}

/// Returns whether a place or one of its fields has other content than values.
fn has_edits(body: &Body) -> bool {
    !has_only_values(&own_part(body), |_| true)
        || body.map.iter().any(|(_, field)| has_edits(field))
}

fn field_at<'a>(body: &'a Body, path: &[String]) -> Option<&'a Body> {
    path.iter().try_fold(body, |parent, name| parent.map.get(name))
}

/// Returns whether a place has only what a whole write puts into the marker.
fn is_marker(body: &Body) -> bool {
    let is_valid = |(dot, entry): (_, &Entry)| {
        entry.value.json_text() == Some("{}") || Birth::decode(dot, entry).is_some()
    };
    has_only_values(body, |_| true) && body.register.iter().all(is_valid)
}

/// Checks the content at the top level, or in a parent of listed fields.
fn check_content(body: &Body, fields: &FieldSet, path: &mut Path) -> Result<(), WriteRefusal> {
    let is_top = path.is_empty();
    // Even `{}` would hide the fields that a concurrent write with an earlier date puts here. An
    // atomic value would also make later patches of the unlisted fields fail.
    if !own_part(body).is_empty() {
        return Err(WriteRefusal::no_object(path));
    }
    for (name, field) in body.map.iter() {
        path.push(name.clone());
        match fields.get(name) {
            None if is_top && name == MARKER_FIELD && is_marker(field) => {}
            None => return Err(WriteRefusal::Unlisted { field: WriteRefusal::name(path) }),
            Some(FieldEntry::Parent(inner)) => check_content(field, inner, path)?,
            Some(FieldEntry::Listed(rule)) => {
                for text in field.written().filter_map(|(_, entry)| entry.value.json_text()) {
                    check_compact(text)?;
                    rule.check_members(text, path)?;
                }
                rule.check(is_admitted(field, rule), json_bytes(field, measure), path)?;
                check_numbers(field, path)?;
            }
        }
        path.pop();
    }
    Ok(())
}

/// Checks the numbers in a listed field, and in the fields inside it.
fn check_numbers(field: &Body, path: &[String]) -> Result<(), WriteRefusal> {
    for text in field.register.iter().filter_map(|(_, entry)| entry.value.json_text()) {
        check_summable(text, path)?;
    }
    field.map.iter().try_for_each(|(_, inner)| check_numbers(inner, path))
}

fn is_admitted(field: &Body, rule: &FieldRule) -> bool {
    let Body { register: _, flag, set: _, marks: _, counter, map } = field;
    field.written().all(|(_, entry)| {
        entry.value.json_text().map_or(rule.admits_bytes(), |text| rule.admits(text))
    }) && (flag.is_empty() || rule.admits("true"))
        && edited_elements(field).is_none_or(|array| rule.admits(&array))
        && (counter.is_empty() || rule.admits_additions())
        && (map.is_empty() || rule.admits_fields())
}

/// Returns the added and the removed elements as one JSON array.
fn edited_elements(field: &Body) -> Option<String> {
    let elements =
        field.set.iter().chain(field.marks.iter()).map(|(element, _)| element_json(element));
    field.has_element_edits().then(|| json::array(elements))
}

/// Returns the length of a field's content as JSON. `value_bytes` measures the values of the field
/// itself.
fn json_bytes(field: &Body, value_bytes: fn(&str) -> usize) -> usize {
    let Body { register, flag, set: _, marks: _, counter, map } = field;
    let values = register
        .iter()
        .map(|(_, entry)| entry.value.json_text().map_or(entry.value.bytes.len(), value_bytes));
    let additions = counter.iter().map(|(_, cell)| cell.value().to_string().len());
    let members = map
        .iter()
        .map(|(name, inner)| json::quoted(name).len() + ":,".len() + json_bytes(inner, str::len));
    values.chain(additions).chain(members).sum::<usize>()
        + usize::from(!map.is_empty())
        + flag.len() * "true".len()
        + edited_elements(field).map_or(0, |array| array.len())
}

/// Returns what is stored outside of the listed fields, by path.
fn stored_unlisted(body: &Body, fields: &FieldSet, path: &[String]) -> BTreeMap<Path, Body> {
    let mut found = BTreeMap::new();
    for (name, field) in
        body.map.iter().filter(|(name, _)| !path.is_empty() || *name != MARKER_FIELD)
    {
        match fields.get(name) {
            None => _ = found.insert(child(path, name), field.clone()),
            Some(FieldEntry::Parent(inner)) => {
                found.extend(stored_unlisted(field, inner, &child(path, name)))
            }
            Some(FieldEntry::Listed(_)) => {}
        }
    }

    // Beside unlisted fields even `{}` counts, because it could come to hide them.
    let own = own_part(body);
    let is_alone = !found.values().any(Body::is_live);
    if !has_only_values(&own, |value| is_alone && (value.is_placeholder() || value.is_emptied())) {
        found.insert(path.to_vec(), own);
    }
    found
}

/// Returns what a document shows outside of the listed fields, by path. Of several types it shows
/// the last.
fn shown_unlisted<'a>(
    view: &'a View,
    fields: &FieldSet,
    path: &[String],
) -> BTreeMap<Path, &'a View> {
    let mut found = BTreeMap::new();
    match view {
        View::Absent => {}
        View::Register { values } if values.iter().all(Value::is_placeholder) => {}
        View::Register { .. } | View::Flag(_) | View::Set(_) | View::Counter(_) => {
            _ = found.insert(path.to_vec(), view)
        }
        View::Conflict(views) => {
            found = views.last().map(|last| shown_unlisted(last, fields, path)).unwrap_or_default()
        }
        View::Map(members) => {
            for (name, last) in
                members.iter().filter_map(|(name, views)| Some((name, views.last()?)))
            {
                match fields.get(name) {
                    None => _ = found.insert(child(path, name), last),
                    Some(FieldEntry::Parent(inner)) => {
                        found.extend(shown_unlisted(last, inner, &child(path, name)))
                    }
                    Some(FieldEntry::Listed(_)) => {}
                }
            }
        }
    }
    found
}

fn child(path: &[String], name: &str) -> Path {
    path.iter().cloned().chain([name.to_owned()]).collect()
}

fn check_equal<T: PartialEq>([before, after]: &[BTreeMap<Path, T>; 2]) -> Result<(), WriteRefusal> {
    let changed =
        before.keys().chain(after.keys()).find(|path| before.get(*path) != after.get(*path));
    changed.map_or(Ok(()), |path| Err(changes(path)))
}

fn changes(path: &[String]) -> WriteRefusal {
    if path.is_empty() {
        WriteRefusal::NoDocument
    } else {
        WriteRefusal::ChangesUnlisted { field: WriteRefusal::name(path) }
    }
}
