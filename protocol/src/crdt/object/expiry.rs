//! Expiry: takes the bytes of register values that no reader can see any more.
//!
//! Shape: under `siblings` an expired value is removed like a deleted one. Under `lww` it must
//! still hide older values that arrive late. So it is *emptied*: it keeps its dot and its hlc, and
//! loses its content. A value in a map field is emptied in every keyspace. It also keeps the
//! time of its expiry, at which its `edits` end. Sweeps drop surplus removal `marks` in the same
//! pass.
//! Source: docs/design/data-model.md#values.
//! Invariants: merging an object with its expired form gives the expired form. A reader whose time
//! has reached the expiry sees no difference.

use bytes::Bytes;

use crate::object::body::Body;
use crate::object::dot_map::Payload;
use crate::object::join::{DotStore, Join};
use crate::object::register::Entry;
use crate::object::{Conflict, ContentType, Object, Value};
use crate::time::WallTime;

/// A value that will lose its bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Expiring {
    /// When the value expires.
    pub at: WallTime,
    /// The value's part of `Object::weight`, in bytes.
    pub weight: usize,
}

impl Value {
    /// Returns the value without bytes. It has expired on every clock, also on one that is far
    /// behind.
    pub(crate) fn emptied() -> Self {
        let content_type = ContentType::new(EMPTIED).expect("the name has one byte");
        Self { content_type, bytes: Bytes::new(), expires_at: Some(WallTime(0)) }
    }

    /// Returns whether a sweep has taken the content of this value.
    pub(crate) fn is_emptied(&self) -> bool {
        self.expires_at == Some(WallTime(0))
            && self.content_type.name() == EMPTIED
            && matches!(self.bytes.len(), 0 | 8)
    }

    /// Returns when this value has expired; `None` if it shows at `wall`.
    pub(crate) fn expired_at(&self, wall: WallTime) -> Option<WallTime> {
        let noted = self
            .bytes
            .first_chunk()
            .filter(|_| self.is_emptied())
            .map(|time| WallTime(u64::from_be_bytes(*time)));
        noted.or(self.expires_at.filter(|end| *end <= wall))
    }

    /// Returns whether reads will hide this value, but `Object::expire` cannot take its bytes.
    /// Nodes refuse such values, because no listing would show them.
    pub(crate) fn outlasts_its_expiry(&self) -> bool {
        self.expires_at.is_some() && self.content_type.name() >= EMPTIED && *self != Self::emptied()
    }
}

impl Object {
    /// Returns the register value, expired or not, if the object has exactly one and no other
    /// content.
    pub(crate) fn only_value(&self) -> Option<&Value> {
        let Body { register, flag, set, marks: _, counter, map } = &self.body;
        let mut values = register.iter().map(|(_, entry)| &entry.value);
        let is_register = flag.is_empty() && set.is_empty() && counter.is_empty() && map.is_empty();
        values.next().filter(|_| is_register && values.next().is_none())
    }

    /// Returns the values and marks that `expire` can still take, nested ones too, in no particular
    /// order.
    #[must_use]
    pub fn expiring(&self) -> Vec<Expiring> {
        let mut found = Vec::new();
        collect_expiring(&self.body, &mut found);
        found.extend(
            self.surplus_marks()
                .iter()
                .map(|mark| Expiring { at: mark.date.wall(), weight: mark.weight }),
        );
        found
    }

    /// Returns whether a value of this object, nested or not, outlasts its expiry.
    pub(crate) fn outlasts_an_expiry(&self) -> bool {
        outlasts_an_expiry(&self.body)
    }

    /// Takes the bytes of all values that have expired at `wall`, and drops surplus marks.
    pub fn expire(&mut self, conflict: Conflict, wall: WallTime) {
        let mut join = Join::new(&self.context);
        expire(&mut self.body, &mut join, conflict, wall, false);
        self.weight = join.finish(self.weight);

        let surplus: Vec<_> = self.surplus_marks().iter().map(|mark| mark.dot).collect();
        self.remove(&surplus, &Body::default());
    }

    /// Returns whether the object has content, and all of it is values that `expire` has emptied.
    #[must_use]
    pub fn is_emptied(&self) -> bool {
        !self.is_vacant()
            && self.is_absent(Conflict::Siblings, WallTime(0))
            && !has_unswept_mark(&self.body)
    }
}

fn collect_expiring(body: &Body, found: &mut Vec<Expiring>) {
    let expiring = |entry: &Entry| Some(Expiring { at: expiry(entry)?, weight: entry.weight() });
    found.extend(body.register.iter().filter_map(|(_, entry)| expiring(entry)));
    for (_, field) in body.map.iter() {
        collect_expiring(field, found);
    }
}

fn has_unswept_mark(body: &Body) -> bool {
    body.register.iter().any(|(_, entry)| entry.is_expiry_mark() && expiry(entry).is_some())
        || body.map.iter().any(|(_, field)| has_unswept_mark(field))
}

fn outlasts_an_expiry(body: &Body) -> bool {
    body.register.iter().any(|(_, entry)| entry.value.outlasts_its_expiry())
        || body.map.iter().any(|(_, field)| outlasts_an_expiry(field))
}

fn expire(
    body: &mut Body,
    join: &mut Join<'_>,
    conflict: Conflict,
    wall: WallTime,
    is_field: bool,
) {
    let due = |entry: &Entry| expiry(entry).filter(|at| *at <= wall);
    if body.register.len() > EMPTIED_SIBLINGS_MAX {
        let last = body.expiry_mark().map(|(dot, _)| dot);
        body.register.retain(join, |dot, entry| !entry.is_expiry_mark() || Some(dot) == last);
    }
    if conflict.is_lww() || is_field && body.register.len() <= EMPTIED_SIBLINGS_MAX {
        body.register.replace(join, |entry| {
            let time = due(entry)?.0.to_be_bytes();
            let bytes = Bytes::copy_from_slice(if is_field { &time } else { &[] });
            Some(Entry { value: Value { bytes, ..Value::emptied() }, ..entry.clone() })
        });
    } else {
        body.register.retain(join, |_, entry| due(entry).is_none());
    }
    body.map.shrink(join, |field, join| expire(field, join, conflict, wall, true));
}

/// Returns when an entry loses its bytes; `None` if it has no expiry, or if a merge would prefer it
/// to its emptied form. The latter is true of an entry that is emptied already.
fn expiry(entry: &Entry) -> Option<WallTime> {
    entry.value.expires_at.filter(|_| entry.value.content_type.name() < EMPTIED)
}

/// Most emptied siblings in one field. More would come to count against the limit of siblings.
const EMPTIED_SIBLINGS_MAX: usize = 64;
/// The content type of an emptied value. It sorts after all registered media types, so a merge
/// prefers an emptied value to its original. A form that ends later still wins (`Entry::cmp`).
const EMPTIED: &str = "~";

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::causality::Dot;
    use crate::id::Actor;
    use crate::object::{Mint, Operation, bind, merge};
    use crate::time::Hlc;

    /// Returns a write that has seen nothing, at the top level or in a field.
    fn write(actor: u64, hlc: u64, value: Value, field: Option<&str>) -> Object {
        let mut operation = Operation::AddSibling { value };
        if let Some(field) = field {
            operation =
                Operation::MapUpdate { field: field.into(), operation: Box::new(operation) };
        }
        let mint =
            Mint { dot: Dot { actor: Actor(actor), n: 1 }, prev: 0, hlc: Hlc(hlc), total: None };
        bind(&operation, &mint, &Object::default()).unwrap()
    }

    fn until(end: u64) -> Value {
        Value { expires_at: Some(WallTime(end)), ..Value::json("\"a secret\"") }
    }

    fn expired(object: &Object, conflict: Conflict, wall: u64) -> Object {
        let mut object = object.clone();
        object.expire(conflict, WallTime(wall));
        object
    }

    fn has_secret(object: &Object) -> bool {
        object.encode().windows(6).any(|part| part == b"secret")
    }

    #[test]
    fn a_value_loses_its_bytes_when_it_expires_and_not_before() {
        for field in [None, Some("nested")] {
            let object = write(1, 5, until(100), field);
            for conflict in [Conflict::Siblings, Conflict::Lww] {
                assert_eq!(expired(&object, conflict, 99), object);
                let after = expired(&object, conflict, 100);
                assert!(has_secret(&object) && !has_secret(&after));
                let stays = conflict.is_lww() || field.is_some();
                assert_eq!((after.is_vacant(), after.is_emptied()), (!stays, stays));
                assert_eq!(
                    after.outlasts_an_expiry(),
                    field.is_some(),
                    "no client may choose the cutoff of a field"
                );
                assert!(
                    after.is_absent(conflict, WallTime(1)),
                    "a clock that is behind must show no empty value"
                );
            }
        }
    }

    #[test]
    fn an_emptied_value_hides_an_older_one_that_arrives_late() {
        let late = write(2, 4, Value::json("1"), None);
        let joined = merge(&expired(&write(1, 5, until(100), None), Conflict::Lww, 100), &late);
        assert!(joined.is_absent(Conflict::Lww, WallTime(100)));
    }

    fn objects() -> impl Strategy<Value = Object> {
        let types = prop::sample::select(vec!["application/json", "text/plain", "~", "~~"]);
        let fields = prop::option::of(prop::sample::select(vec!["a", "b"]));
        let writes =
            prop::collection::vec((1..5u64, prop::option::of(0..6u64), types, fields), 0..6);
        writes.prop_map(|writes| {
            let mut object = Object::default();
            for (actor, (hlc, end, name, field)) in (1..).zip(writes) {
                let content_type = ContentType::new(name).unwrap();
                let value =
                    Value { content_type, bytes: "1".into(), expires_at: end.map(WallTime) };
                object.merge_into(&write(actor, hlc, value, field));
            }
            object
        })
    }

    proptest! {
        #[test]
        fn expiry_wins_every_merge_and_changes_no_view(object in objects(), is_lww: bool, wall in 0..6u64) {
            let conflict = if is_lww { Conflict::Lww } else { Conflict::Siblings };
            let after = expired(&object, conflict, wall);

            prop_assert_eq!(&merge(&object, &after), &after);
            prop_assert_eq!(&merge(&after, &object), &after);
            prop_assert_eq!(&merge(&object, &after.delta_for(&object)), &after);
            prop_assert_eq!(after.view(conflict, WallTime(wall)), object.view(conflict, WallTime(wall)));
            prop_assert!(after.expiring().iter().all(|value| value.at > WallTime(wall)));
            prop_assert_eq!(Object::decode(&after.encode()).unwrap().weight(), after.weight());
        }
    }
}
