//! Writes the body and the removals of an object in their canonical form (docs/formats/object.md).

use super::MARKS_TAG;
use crate::causality::{ActorTable, Dot};
use crate::msgpack::{
    write_array, write_bin, write_int, write_map, write_nil, write_str, write_uint,
};
use crate::object::body::Body;
use crate::object::counter::Counter;
use crate::object::dot_map::{DotMap, DotSet};
use crate::object::element::Element;
use crate::object::gone::{Gone, Part, Spot};
use crate::object::join::DotStore;
use crate::object::keyed::Keyed;
use crate::object::register::Entry;
use crate::object::value::{ContentType, TypeTag};
use crate::time::WallTime;

pub(super) fn write_body(out: &mut Vec<u8>, body: &Body, actors: &ActorTable) {
    let present = |tag: &TypeTag| match tag {
        TypeTag::Register => !body.register.is_empty(),
        TypeTag::Flag => !body.flag.is_empty(),
        TypeTag::Set => !body.set.is_empty(),
        TypeTag::Counter => !body.counter.is_empty(),
        TypeTag::Map => !body.map.is_empty(),
    };

    write_map(
        out,
        TypeTag::ALL.iter().filter(|tag| present(tag)).count()
            + usize::from(!body.marks.is_empty()),
    );
    for tag in TypeTag::ALL.iter().filter(|tag| present(tag)) {
        out.push(tag.number());
        match tag {
            TypeTag::Register => write_register(out, &body.register, actors),
            TypeTag::Flag => write_dots(out, &body.flag, actors),
            TypeTag::Set => write_set(out, &body.set, actors),
            TypeTag::Counter => write_counter(out, &body.counter, actors),
            TypeTag::Map => {
                write_map(out, body.map.len());
                for (field, body) in body.map.iter() {
                    write_str(out, field);
                    write_body(out, body, actors);
                }
            }
        }
    }
    if !body.marks.is_empty() {
        out.push(MARKS_TAG);
        write_set(out, &body.marks, actors);
    }
}

fn write_register(out: &mut Vec<u8>, register: &DotMap<Entry>, actors: &ActorTable) {
    write_array(out, register.len());
    for (dot, Entry { hlc, value, included }) in register.iter() {
        write_array(out, 6 + usize::from(included.floors().is_some()));
        write_dot(out, dot, actors);
        write_uint(out, hlc.0);
        match &value.content_type {
            ContentType::Json => write_uint(out, 0),
            ContentType::Bytes => write_uint(out, 1),
            ContentType::MessagePack => write_uint(out, 2),
            other @ ContentType::Other(_) => write_str(out, other.name()),
        }
        match value.expires_at {
            Some(WallTime(end)) => write_uint(out, end),
            None => write_nil(out),
        }
        write_bin(out, &value.bytes);
        if let Some(floors) = included.floors() {
            write_counter(out, floors, actors);
        }
    }
}

fn write_set(out: &mut Vec<u8>, set: &Keyed<Element, DotSet>, actors: &ActorTable) {
    write_map(out, set.len());
    for (element, dots) in set.iter() {
        write_element(out, element);
        write_dots(out, dots, actors);
    }
}

fn write_element(out: &mut Vec<u8>, element: &Element) {
    match element {
        Element::Text(text) => write_str(out, text),
        Element::Int(int) => write_int(out, *int),
        Element::Bytes(bytes) => write_bin(out, bytes),
    }
}

pub(super) fn write_gone(out: &mut Vec<u8>, gone: &Gone) {
    write_array(out, 3 * gone.len());
    for (Spot { path, part }, context) in gone.iter() {
        write_array(out, path.len());
        for field in path.iter() {
            write_str(out, field);
        }
        match part {
            Part::All => write_nil(out),
            Part::Type(tag) => {
                write_array(out, 1);
                out.push(tag.number());
            }
            Part::Element(element) => write_element(out, element),
        }
        context.write_with_actors(out);
    }
}

fn write_counter(out: &mut Vec<u8>, counter: &Counter, actors: &ActorTable) {
    write_array(out, 6 * counter.len());
    for (actor, cell) in counter.iter() {
        actors.write_index(out, actor);
        for total in [cell.p, cell.n, cell.pr, cell.nr, cell.date.0] {
            write_uint(out, total);
        }
    }
}

fn write_dots(out: &mut Vec<u8>, dots: &DotSet, actors: &ActorTable) {
    write_array(out, 3 * dots.len());
    for (dot, date) in dots.iter() {
        write_dot(out, dot, actors);
        write_uint(out, date.0);
    }
}

fn write_dot(out: &mut Vec<u8>, dot: Dot, actors: &ActorTable) {
    actors.write_index(out, dot.actor);
    write_uint(out, dot.n);
}
