//! Lists the live content of an object piece by piece, with the write that each piece comes from.
//! `shoal explain` shows this.

use crate::causality::Dot;
use crate::id::Actor;
use crate::object::ballots::is_ledger;
use crate::object::body::Body;
use crate::object::join::DotStore;
use crate::object::{Element, MARKER_FIELD, Object, Value};
use crate::time::Hlc;

/// One piece of live content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Live<'a> {
    /// The map fields that lead to the piece; empty at the top level.
    pub path: Vec<&'a str>,
    /// The write or the actor that it comes from.
    pub by: Writer,
    /// The content itself.
    pub content: Content<'a>,
}

/// Where a piece comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Writer {
    /// One write.
    Write(Dot),
    /// All writes of one actor: a counter keeps only their sum.
    All(Actor),
}

/// The content of one piece.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Content<'a> {
    /// A register's value, with its date.
    Value(&'a Value, Hlc),
    /// An enabled flag.
    On,
    /// An element of a set.
    Element(&'a Element),
    /// A removal mark, which hides this element in the written arrays of its field.
    Removed(&'a Element),
    /// The additions and subtractions of one actor on a counter.
    Part(i64),
}

impl Object {
    /// Returns every live piece except the marker, in the order of types, fields and dots.
    #[must_use]
    pub fn live(&self) -> Vec<Live<'_>> {
        let mut found = Vec::new();
        collect(&self.body, &mut Vec::new(), &mut found);
        found.retain(|live| live.path.first() != Some(&MARKER_FIELD));
        found
    }
}

fn collect<'a>(body: &'a Body, path: &mut Vec<&'a str>, found: &mut Vec<Live<'a>>) {
    let Body { register, flag, set, marks, counter, map } = body;
    let piece = |by, content| Live { path: path.clone(), by, content };
    let values = register.iter().filter(|(dot, entry)| !is_ledger(*dot) && !entry.is_expiry_mark());
    found
        .extend(values.map(|(dot, entry)| {
            piece(Writer::Write(dot), Content::Value(&entry.value, entry.hlc))
        }));
    found.extend(flag.dots().map(|dot| piece(Writer::Write(dot), Content::On)));
    for (element, dots) in set.iter() {
        found.extend(dots.dots().map(|dot| piece(Writer::Write(dot), Content::Element(element))));
    }
    for (element, dots) in marks.iter() {
        found.extend(dots.dots().map(|dot| piece(Writer::Write(dot), Content::Removed(element))));
    }
    let parts = counter.iter().filter(|(_, cell)| cell.is_live());
    found.extend(parts.map(|(actor, cell)| piece(Writer::All(actor), Content::Part(cell.value()))));
    for (field, body) in map.iter() {
        path.push(field);
        collect(body, path, found);
        path.pop();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::causality::Context;
    use crate::object::body::Body;
    use crate::object::counter::{Cell, Counter};
    use crate::object::dot_map::DotMap;
    use crate::object::keyed::Keyed;
    use crate::object::register::Entry;

    #[test]
    fn every_live_piece_names_its_writer_and_its_place() {
        let a = Dot { actor: Actor(1), n: 4 };
        let b = Dot { actor: Actor(2), n: 9 };
        let entry = Entry::new(Hlc(7), Value::json("1"));
        let field = Body {
            set: Keyed::one(Element::Int(5), DotMap::one(b, Hlc(0))),
            counter: Counter::from_cells(std::iter::once((
                Actor(3),
                Cell { p: 9, n: 1, pr: 2, ..Cell::default() },
            ))),
            ..Body::default()
        };
        let map = Keyed::one("f".to_owned(), field);
        let body = Body { register: DotMap::one(a, entry.clone()), map, ..Body::default() };
        let object = Object::new(Context::default(), body);
        let live = object.live();
        let expected = [
            Live {
                path: vec![],
                by: Writer::Write(a),
                content: Content::Value(&entry.value, Hlc(7)),
            },
            Live {
                path: vec!["f"],
                by: Writer::Write(b),
                content: Content::Element(&Element::Int(5)),
            },
            Live { path: vec!["f"], by: Writer::All(Actor(3)), content: Content::Part(6) },
        ];
        assert_eq!(live, expected);
    }
}
