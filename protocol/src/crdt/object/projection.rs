//! Projection: the content of an object as a reader sees it.
//!
//! Invariant: expired values are hidden at once. Under `lww`, a winner that has expired still hides
//! the values that it replaced. Equal objects give equal views at equal times.

use serde::{Deserialize, Serialize};

use crate::causality::Dot;
use crate::object::body::Body;
use crate::object::counter::clamp_to_i64;
use crate::object::join::DotStore;
use crate::object::register::{Entry, winner};
use crate::object::{Element, MARKER_FIELD, Object, Value};
use crate::sorted::SortedMap;
use crate::time::{Hlc, WallTime};

/// How a keyspace treats concurrent register values. Fixed when the keyspace is created.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Conflict {
    /// Every concurrent value is shown.
    Siblings,
    /// The value with the greatest (hlc, dot) is shown.
    Lww,
    /// Like `Lww`, but a map shows only after a whole write. So a patch cannot bring a deleted
    /// document back.
    DeleteWins,
}

impl Conflict {
    /// Returns whether a register shows only its latest value.
    #[must_use]
    pub const fn is_lww(self) -> bool {
        matches!(self, Self::Lww | Self::DeleteWins)
    }
}

/// An object as a reader sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum View {
    /// Nothing is live.
    Absent,
    /// A register.
    Register {
        /// The siblings in the order of their dots, without duplicates; exactly one under `lww`. In
        /// a map field they are in the order of their dates, and a number or an array includes its
        /// edits.
        values: Vec<Value>,
    },
    /// A flag that is on. A flag that is off is `Absent`.
    Flag(bool),
    /// A set's elements, in order.
    Set(Vec<Element>),
    /// A counter, limited to the range of `i64`.
    Counter(i64),
    /// A map: the live content of each field. A field has several views if concurrent writes used
    /// several types, and the one that was written last comes last. Only a document at the top
    /// level can have no field.
    Map(SortedMap<String, Vec<Self>>),
    /// Several types are live after concurrent writes: one view for each, in the order of the
    /// types, or beside a map as in a field. Deleting all but one resolves the conflict.
    Conflict(Vec<Self>),
}

impl Object {
    /// Returns the content that a reader sees at the time `wall`.
    #[must_use]
    pub fn view(&self, conflict: Conflict, wall: WallTime) -> View {
        let mut views = views(&self.body, false, conflict, wall);
        views.retain_mut(|view| {
            let View::Map(fields) = view else { return true };
            fields.remove(&MARKER_FIELD.to_owned());
            !self.hides_fields(conflict, wall)
        });
        match views.len() {
            0 => View::Absent,
            1 => views.remove(0),
            _ => View::Conflict(views),
        }
    }

    /// Returns whether `view` would be `Absent`, without building the view.
    #[must_use]
    pub fn is_absent(&self, conflict: Conflict, wall: WallTime) -> bool {
        has_only_fields(&self.body, false, conflict, wall)
            && (self.hides_fields(conflict, wall)
                || self.body.map.iter().all(|(_, field)| is_absent(field, conflict, wall)))
    }

    /// Returns the register values at the top level with their dots, including expired ones.
    pub fn siblings(&self) -> impl Iterator<Item = (Dot, &Value)> {
        self.body.register.iter().map(|(dot, entry)| (dot, &entry.value))
    }
}

pub(super) fn views(body: &Body, is_field: bool, conflict: Conflict, wall: WallTime) -> Vec<View> {
    let mut entries: Vec<&Entry> = shown_entries(body, conflict, wall).collect();
    let has_base =
        |is_base: fn(&Value) -> bool| is_field && entries.iter().any(|entry| is_base(&entry.value));
    let cutoff = if is_field { body.cutoff(conflict, wall) } else { WallTime(0) };

    // Edits show by themselves if no value takes them.
    let is_plain_set = !body.set.is_empty() && !has_base(|value| value.elements().is_some());
    let mut elements =
        if is_plain_set { body.elements_since(cutoff).cloned().collect() } else { Vec::new() };
    let mut sum = body
        .sum_since(cutoff, conflict)
        .filter(|_| !has_base(|value| value.integer().is_some()))
        .map(clamp_to_i64);

    // Equal siblings show once. In a field, values are ordered by date and have their edits
    // applied.
    let mut values: Vec<Value> = Vec::with_capacity(entries.len());
    if is_field {
        entries.sort_by_key(|entry| entry.hlc);
        if let Some(value) = body.as_expiring_value(sum, &elements, wall) {
            values.push(value);
            sum = None;
            elements = Vec::new();
        }
    }
    for entry in entries {
        if is_field {
            let value = body.edited(entry);
            values.retain(|earlier| *earlier != value);
            values.push(value);
        } else if !values.contains(&entry.value) {
            values.push(entry.value.clone());
        }
    }

    let fields =
        body.map.iter().map(|(name, field)| (name.clone(), views(field, true, conflict, wall)));
    let fields: SortedMap<_, _> = fields.filter(|(_, views)| !views.is_empty()).collect();
    let is_dated = is_field || !fields.is_empty();

    let mut views = Vec::new();
    views.extend((!values.is_empty()).then_some(View::Register { values }));
    views.extend((!body.flag.is_empty()).then_some(View::Flag(true)));
    views.extend((!elements.is_empty()).then_some(View::Set(elements)));
    views.extend(sum.map(View::Counter));
    views.extend((!fields.is_empty()).then_some(View::Map(fields)));

    // Concurrent writes can leave several types at one place. Sets and counters come first, and the
    // others in the order of their latest writes.
    if is_dated && views.len() > 1 {
        let [value, flag, field] = last_writes(body, conflict, wall);
        views.sort_by_key(|view| match view {
            View::Register { .. } => value,
            View::Flag(_) => flag,
            View::Map(_) => field,
            View::Absent | View::Set(_) | View::Counter(_) | View::Conflict(_) => Hlc::default(),
        });
    }
    views
}

/// Returns the dates of the latest writes that show in the register, the flag and the map at this
/// place.
fn last_writes(body: &Body, conflict: Conflict, wall: WallTime) -> [Hlc; 3] {
    [
        shown_entries(body, conflict, wall).map(|entry| entry.hlc).max(),
        body.flag.iter().map(|(_, date)| *date).max(),
        body.map.iter().flat_map(|(_, field)| last_writes(field, conflict, wall)).max(),
    ]
    .map(Option::unwrap_or_default)
}

/// Returns whether nothing shows in this field.
pub(super) fn is_absent(field: &Body, conflict: Conflict, wall: WallTime) -> bool {
    has_only_fields(field, true, conflict, wall)
        && field.map.iter().all(|(_, inner)| is_absent(inner, conflict, wall))
}

/// Returns whether nothing shows at this place, apart from its map.
pub(super) fn has_only_fields(
    body: &Body,
    is_field: bool,
    conflict: Conflict,
    wall: WallTime,
) -> bool {
    if shown_entries(body, conflict, wall).next().is_some() || !body.flag.is_empty() {
        return false;
    }
    let cutoff = if is_field { body.cutoff(conflict, wall) } else { WallTime(0) };
    let counts =
        body.counter.is_live() && (cutoff.0 == 0 || body.sum_since(cutoff, conflict).is_some());
    !counts && body.elements_since(cutoff).next().is_none()
}

/// Returns the written values that show at this place, in the order of their dots.
pub(crate) fn shown_entries(
    body: &Body,
    conflict: Conflict,
    wall: WallTime,
) -> impl Iterator<Item = &Entry> {
    let only = conflict.is_lww().then(|| winner(&body.register)).flatten().map(|(dot, _)| dot);
    let candidates = body.written().filter(move |(dot, _)| only.is_none_or(|only| only == *dot));
    candidates.map(|(_, entry)| entry).filter(move |entry| !entry.value.is_expired(wall))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::id::Actor;
    use crate::object::{Mint, Operation, bind};
    use crate::time::Hlc;

    fn write(actor: u64, hlc: u64, text: &'static str, end: Option<u64>) -> Object {
        let value = Value { expires_at: end.map(WallTime), ..Value::json(text) };
        let mint =
            Mint { dot: Dot { actor: Actor(actor), n: 1 }, prev: 0, hlc: Hlc(hlc), total: None };
        bind(&Operation::AddSibling { value }, &mint, &Object::default()).unwrap()
    }

    fn joined(objects: &[Object]) -> Object {
        let mut all = Object::default();
        for object in objects {
            all.merge_into(object);
        }
        all
    }

    fn shown(object: &Object, conflict: Conflict, wall: u64) -> Vec<Bytes> {
        let View::Register { values } = object.view(conflict, WallTime(wall)) else {
            return Vec::new();
        };
        values.into_iter().map(|value| value.bytes).collect()
    }

    #[test]
    fn equal_siblings_are_shown_once_and_the_greatest_hlc_wins() {
        let object =
            joined(&[write(1, 9, "a", None), write(2, 9, "b", None), write(3, 1, "a", None)]);
        assert_eq!(shown(&object, Conflict::Siblings, 0), ["a", "b"]);
        assert_eq!(shown(&object, Conflict::Lww, 0), ["b"], "the dot decides between equal hlcs");
        assert_eq!(object.hlc_max(), Hlc(9));
    }

    #[test]
    fn an_expired_value_is_hidden_and_under_lww_hides_what_it_replaced() {
        let object = joined(&[write(1, 1, "old", None), write(2, 2, "new", Some(100))]);
        assert_eq!(shown(&object, Conflict::Lww, 99), ["new"]);
        assert_eq!(shown(&object, Conflict::Lww, 100), [""; 0]);
        assert_eq!(shown(&object, Conflict::Siblings, 100), ["old"]);
        let mut pruned = object.clone();
        pruned.prune_lww();
        assert_eq!(shown(&pruned, Conflict::Siblings, 99), ["new"]);
        assert_eq!(pruned.context(), object.context());
    }
}
