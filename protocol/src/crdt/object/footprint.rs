//! Footprints: the fields and set elements that an operation touches. A read before the operation
//! needs only these.
//!
//! Shape: the *excerpt* of an object is its whole context, its marker, and its content in a
//! footprint. A place on the way that has another type than expected stays whole, and so does an
//! array with its edits.
//! Source: docs/design/requests.md#partial-reads.
//! Invariants: a new operation binds to the same delta on its excerpt as on the object. No excerpt
//! is merged into a stored object, because its context would remove all that it leaves out.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::object::body::Body;
use crate::object::join::DotStore;
use crate::object::keyed::Keyed;
use crate::object::{DEPTH_MAX, Element, MARKER_FIELD, Object, Operation, Path, TypeTag};
use crate::sorted::SortedMap;

/// The parts of an object that one operation touches, in the order of their paths. It takes at most
/// 16 KiB.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Footprint(Vec<TouchedPart>);

/// All content at a path, or one element of the set there.
type TouchedPart = (Path, Option<Element>);

impl Footprint {
    /// Returns a footprint for a read that needs only the context. It has one element of a set,
    /// because a footprint without parts would leave a set whole.
    #[must_use]
    pub fn of_context() -> Self {
        Self(vec![(Path::new(), Some(Element::Int(0)))])
    }

    /// Returns a footprint for a read that needs only the lifetime of a document.
    #[must_use]
    pub fn of_marker() -> Self {
        Self(vec![(vec![MARKER_FIELD.into()], None)])
    }

    /// Returns the footprint of an operation; `None` if it touches the whole object, is invalid, or
    /// has very long names.
    #[must_use]
    pub fn of(operation: &Operation) -> Option<Self> {
        let mut bytes_left = BYTES_MAX;
        let mut part = |path: Vec<&String>, target: &Operation| {
            let element =
                if let Operation::SetAdd { element } | Operation::SetRemove { element } = target {
                    Some(element)
                } else {
                    None
                };
            let names =
                path.iter().map(|field| field.len()).chain(element.map(Element::bytes_count));
            let bytes: usize = names.map(|bytes| size_of::<String>() + bytes).sum();
            bytes_left =
                bytes_left.checked_sub(bytes).filter(|_| bytes > 0 && path.len() <= DEPTH_MAX)?;
            Some((path.into_iter().cloned().collect(), element.cloned()))
        };

        if let Operation::Patch(patch) = operation {
            patch.check().ok().filter(|()| !patch.is_whole())?;
            let parts = patch.parts().map(|(path, target)| part(path.iter().collect(), target));
            return parts.collect::<Option<_>>().map(Self);
        }
        let (mut path, target) = operation.target();
        if let Operation::MapRemove { field } = target {
            path.push(field);
        }
        Some(Self(vec![part(path, target)?]))
    }
}

impl Object {
    /// Returns the context, the traces, and the content in `footprint`. The work does not depend on
    /// the other content.
    #[must_use]
    pub fn excerpt(&self, footprint: &Footprint) -> Self {
        let body = self.body.excerpt(&footprint.0, 0);
        Self { traces: self.traces.clone(), ..Self::new(self.context.clone(), body) }
    }

    /// Returns whether this excerpt has the same content as `other`, and has seen all that `other`
    /// has.
    #[must_use]
    pub fn subsumes(&self, other: &Self) -> bool {
        self.body == other.body
            && self.context.covers_all(&other.context)
            && other.traces.unknown_to(&self.traces).0.is_empty()
    }
}

impl Body {
    /// Returns the content of `parts`, whose first `depth` fields lead to this place.
    fn excerpt(&self, parts: &[TouchedPart], depth: usize) -> Self {
        let Self { register, flag, set, marks: _, counter, map } = self;
        let with = |set, map| Self {
            register: register.clone(),
            flag: flag.clone(),
            set,
            marks: Keyed::default(),
            counter: counter.clone(),
            map,
        };

        if parts.iter().all(|(path, _)| path.len() > depth)
            && self.marks.is_empty()
            && self.live_types().all(|tag| tag == TypeTag::Map)
        {
            let fields = parts.chunk_by(|a, b| a.0[depth] == b.0[depth]).filter_map(|parts| {
                let name = &parts[0].0[depth];
                Some((Arc::new(name.clone()), map.get(name)?.excerpt(parts, depth + 1)))
            });
            let mut fields: SortedMap<_, _> = fields.collect();
            if let Some((name, marker)) =
                map.iter().take(2).find(|(name, _)| depth == 0 && *name == MARKER_FIELD)
            {
                fields.insert(Arc::new(name.clone()), marker.clone());
            }
            with(Keyed::default(), Keyed::from_stores(fields))
        } else if !parts.is_empty()
            && register.is_empty()
            && parts.iter().all(|(path, element)| path.len() == depth && element.is_some())
        {
            let elements = parts.iter().filter_map(|(_, element)| element.as_ref());
            let found = elements
                .filter_map(|element| Some((Arc::new(element.clone()), set.get(element)?.clone())));
            with(Keyed::from_stores(found.collect()), map.clone())
        } else {
            self.clone()
        }
    }
}

/// Most bytes of the names in a footprint. Flow control between nodes reserves as much for every
/// read.
const BYTES_MAX: usize = 16 << 10;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::Actor;
    use crate::object::{Numbered, Patch, Value};
    use crate::time::WallTime;

    #[test]
    fn an_excerpt_does_not_grow_with_its_set_or_map() {
        fn add(n: u32) -> Operation {
            Operation::SetAdd { element: Element::Int(n.into()) }
        }
        let operations: [fn(u32) -> Operation; 3] = [
            add,
            |n| Operation::MapUpdate { field: "tags".into(), operation: Box::new(add(n)) },
            |n| {
                let put = Operation::Put { value: Value::json("1") };
                Operation::Patch(Patch::new(vec![(vec!["a".into(), n.to_string()], put)]).unwrap())
            },
        ];
        for operation in operations {
            let mut object = Object::default();
            let footprint = Footprint::of(&operation(1)).unwrap();
            let weights = (1..50).map(|number| {
                let write = Numbered {
                    session: Actor::session(9, 1),
                    number,
                    operation: &operation(number),
                    seen: None,
                    seen_totals: None,
                };
                object.merge_into(&write.bind(&object, WallTime(0)).unwrap());
                (object.weight(), object.excerpt(&footprint).weight())
            });
            let weights: Vec<_> = weights.collect();
            assert!(weights.iter().all(|(_, excerpt)| *excerpt == weights[0].0), "{weights:?}");
        }
    }

    #[test]
    fn an_operation_with_long_or_repeated_names_has_no_footprint() {
        assert_eq!(Footprint::of(&Operation::MapRemove { field: "f".repeat(BYTES_MAX) }), None);
        let parts = ["a", "b", "a"].map(|name| (vec![name.to_owned()], Operation::Delete)).into();
        assert_eq!(Footprint::of(&Operation::Patch(Patch { parts })), None);
    }
}
