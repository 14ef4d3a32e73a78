//! Projection: the content of an object as a reader sees it.
//!
//! Invariant: expired values are hidden at once. Under `lww`, a winner that has expired still hides the values that
//! it replaced. Equal objects give equal views at equal times.

use std::mem::discriminant;

use serde::{Deserialize, Serialize};

use crate::causality::Dot;
use crate::object::body::Body;
use crate::object::join::DotStore;
use crate::object::register::winner;
use crate::object::{Element, MARKER_FIELD, Object, TypeTag, Value};
use crate::sorted::SortedMap;
use crate::time::WallTime;

/// How a keyspace treats concurrent register values. Fixed when the keyspace is created.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Conflict {
    /// Every concurrent value is shown.
    Siblings,
    /// The value with the greatest (hlc, dot) is shown.
    Lww,
    /// There are no concurrent values, because a majority decides on each write. This makes a *consistent keyspace*; see
    /// `conditional`.
    Refuse,
    /// Like `Lww`, but a map shows only after a whole write. So a patch cannot bring a deleted document back.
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
        /// The siblings in the order of their dots, without duplicates; exactly one under `lww`.
        values: Vec<Value>,
    },
    /// A flag that is on. A flag that is off is `Absent`.
    Flag(bool),
    /// A set's elements, in order.
    Set(Vec<Element>),
    /// A counter, limited to the range of `i64`.
    Counter(i64),
    /// A map: the live content of each field. A field has several views if concurrent writes used several types.
    /// Only a document at the top level can have no field.
    Map(SortedMap<String, Vec<Self>>),
    /// Several types are live after concurrent writes: one view for each, in the order of the types. Deleting all
    /// but one resolves the conflict.
    Conflict(Vec<Self>),
}

impl Object {
    /// Returns the content that a reader sees at the time `wall`.
    #[must_use]
    pub fn view(&self, conflict: Conflict, wall: WallTime) -> View {
        let mut views = views(&self.body, conflict, wall);
        if let Some(View::Map(fields)) = views.last_mut() {
            fields.remove(&MARKER_FIELD.to_owned());
            if self.hides_fields(conflict, wall) {
                views.pop();
            }
        }
        match views.len() {
            0 => View::Absent,
            1 => views.remove(0),
            _ => View::Conflict(views),
        }
    }

    /// Returns whether `view` would be `Absent`, without building the view.
    #[must_use]
    pub fn is_absent(&self, conflict: Conflict, wall: WallTime) -> bool {
        if self.hides_fields(conflict, wall) {
            has_only_fields(&self.body, conflict, wall)
        } else {
            is_absent(&self.body, conflict, wall)
        }
    }

    /// Returns the register values at the top level with their dots, including expired ones.
    pub fn siblings(&self) -> impl Iterator<Item = (Dot, &Value)> {
        self.body.register.iter().map(|(dot, entry)| (dot, &entry.value))
    }
}

fn views(body: &Body, conflict: Conflict, wall: WallTime) -> Vec<View> {
    let view = |tag| match tag {
        TypeTag::Register => {
            let values = values(body, conflict, wall);
            (!values.is_empty()).then_some(View::Register { values })
        }
        TypeTag::Flag => (!body.flag.is_empty()).then_some(View::Flag(true)),
        TypeTag::Set if body.set.is_empty() => None,
        TypeTag::Set => Some(View::Set(body.set.iter().map(|(element, _)| element.clone()).collect())),
        TypeTag::Counter => body.counter.is_live().then(|| View::Counter(body.counter.value())),
        TypeTag::Map => {
            let fields = body.map.iter().map(|(field, body)| (field.clone(), field_views(body, conflict, wall)));
            let live: SortedMap<_, _> = fields.filter(|(_, views)| !views.is_empty()).collect();
            (!live.is_empty()).then_some(View::Map(live))
        }
    };
    TypeTag::ALL.into_iter().filter_map(view).collect()
}

/// Returns the views of a map field. A base shows as a part of its counter or set.
fn field_views(body: &Body, conflict: Conflict, wall: WallTime) -> Vec<View> {
    let mut views = views(body, conflict, wall);
    let counter = body.counter_with_base(conflict, wall).map(View::Counter);
    if let Some(whole) = counter.or_else(|| body.set_with_base(conflict, wall).map(View::Set))
        && let Some(part) = views.iter_mut().find(|view| discriminant(*view) == discriminant(&whole))
    {
        *part = whole;
        views.remove(0);
    }
    views
}

pub(super) fn is_absent(body: &Body, conflict: Conflict, wall: WallTime) -> bool {
    has_only_fields(body, conflict, wall) && body.map.iter().all(|(_, body)| is_absent(body, conflict, wall))
}

/// Returns whether nothing shows at this place, apart from its map.
fn has_only_fields(body: &Body, conflict: Conflict, wall: WallTime) -> bool {
    let Body { register, flag, set, counter, map: _ } = body;
    let has_value = match conflict {
        Conflict::Siblings | Conflict::Refuse => register.iter().any(|(_, entry)| !entry.value.is_expired(wall)),
        Conflict::Lww | Conflict::DeleteWins => {
            winner(register).is_some_and(|(_, entry)| !entry.value.is_expired(wall))
        }
    };
    !has_value && flag.is_empty() && set.is_empty() && !counter.is_live()
}

pub(super) fn values(body: &Body, conflict: Conflict, wall: WallTime) -> Vec<Value> {
    let shown: Vec<&Value> = match conflict {
        Conflict::Siblings | Conflict::Refuse => body.register.iter().map(|(_, entry)| &entry.value).collect(),
        Conflict::Lww | Conflict::DeleteWins => {
            winner(&body.register).map(|(_, entry)| &entry.value).into_iter().collect()
        }
    };
    let mut values: Vec<Value> = Vec::with_capacity(shown.len());
    for value in shown {
        if !value.is_expired(wall) && !values.contains(value) {
            values.push(value.clone());
        }
    }
    values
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
        let mint = Mint { dot: Dot { actor: Actor(actor), n: 1 }, prev: 0, hlc: Hlc(hlc), total: None };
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
        let View::Register { values } = object.view(conflict, WallTime(wall)) else { return Vec::new() };
        values.into_iter().map(|value| value.bytes).collect()
    }

    #[test]
    fn equal_siblings_are_shown_once_and_the_greatest_hlc_wins() {
        let object = joined(&[write(1, 9, "a", None), write(2, 9, "b", None), write(3, 1, "a", None)]);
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
