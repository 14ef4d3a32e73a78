//! Canonical encoding of objects.
//!
//! Shape: a version byte, then MessagePack `[actors, context, floor, body, gone, traces]`; the
//! floor, `gone` and the traces only if there are any. The floor is that of the context: a day that
//! stands for the actors that have ended by it. A dot names its actor by the actor's index in the
//! table `actors`. `docs/formats/object.md` describes every byte.
//! Invariant: an object has exactly one encoding, and `decode` accepts no other:
//! `decode(bytes)?.encode() == bytes`. Replicas compare hashes of these bytes, so a second encoding
//! would make equal objects look different.

mod overwriting;
pub(super) mod skim;
mod writer;

use std::collections::BinaryHeap;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use self::writer::{write_body, write_gone};
use crate::causality::{ActorTable, Context, Dot};
use crate::id::Actor;
use crate::msgpack::{DecodeError, Kind, Reader, write_array};
use crate::object::body::{Body, KEYED_WEIGHT};
use crate::object::counter::{CELL_WEIGHT, Cell, Counter};
use crate::object::dot_map::{DotMap, DotSet};
use crate::object::element::Element;
use crate::object::gone::{Gone, Part, Spot};
use crate::object::included::Included;
use crate::object::join::DotStore;
use crate::object::keyed::{FIELD_WEIGHT, Key, Keyed};
use crate::object::register::Entry;
use crate::object::traces::Traces;
use crate::object::value::{ContentType, TypeTag, Value};
use crate::object::{Object, PATCH_PARTS_MAX, Path};
use crate::sorted::SortedMap;
use crate::time::{Hlc, WallTime};

/// Greatest depth of nested maps that can be encoded and decoded. `validate` allows far less.
pub const DEPTH_MAX: usize = 16;
/// Most weight of the fields and counter cells in a client's delta, in bytes. A write repeats the
/// floors of all cells that it replaces, so this is twice the default limit of an object.
const DELTA_WEIGHT_MAX: usize = 8 << 20;
/// Most live dots in a client's delta. `authored_by` allows fewer, with a clearer error.
const DELTA_DOTS_MAX: usize = 4 * PATCH_PARTS_MAX;
/// Most places from which a client's delta says that something is gone. A part of a patch names
/// one, or two if it writes an array or changes the type of its field. An offline write names one
/// more, and so does a note (`kept.rs`).
const DELTA_PLACES_MAX: usize = 2 * PATCH_PARTS_MAX + 2;
/// Most fields in the path of such a place. `validate` allows far fewer, with a clearer error.
const DELTA_LEVELS_MAX: usize = 4 * DEPTH_MAX;
/// Most actors and range bounds in the contexts of a client's delta. It is more than a delta needs
/// that empties an object of the greatest size.
const DELTA_BOUNDS_MAX: usize = 256 << 10;

/// Bytes of an unused part of a buffer that are not worth a copy.
const SPARE_BYTES_MAX: usize = 512;

impl Object {
    /// Returns the canonical bytes.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(self.weight());
        self.encode_to(&mut out);
        // Sets and maps weigh much more than their bytes. A buffer that is nearly full needs no
        // copy.
        if out.capacity() > 2 * out.len() + SPARE_BYTES_MAX {
            out.shrink_to_fit();
        }
        out.into()
    }

    /// Appends the canonical bytes to `out`.
    pub fn encode_to(&self, out: &mut Vec<u8>) {
        let mut actors: Vec<Actor> = self.context.actors().collect();
        self.body.each_cell(&mut |actor, _| actors.push(actor));
        let has_floor = !self.context.floor().is_none();
        if has_floor {
            self.body.each_dot(|dot| actors.push(dot.actor));
        }
        let actors = ActorTable::new(actors.into_iter());
        let gone = self.settled_gone();
        let has_traces = !self.traces.0.is_empty();
        let version = match (has_floor, gone.is_empty()) {
            (true, _) => VERSION_WITH_FLOOR,
            (false, false) => VERSION_WITH_GONE,
            (false, true) => VERSION,
        };
        out.push(if has_traces { version | WITH_TRACES } else { version });
        let optional_count = usize::from(has_floor) + usize::from(!gone.is_empty());
        write_array(out, 3 + optional_count + usize::from(has_traces));
        actors.write(out);
        self.context.write(out, &actors);
        write_body(out, &self.body, &actors);
        if !gone.is_empty() {
            write_gone(out, &gone);
        }
        if has_traces {
            self.traces.write(out);
        }
    }

    /// Returns whether the context in these canonical bytes has a floor, without reading them.
    #[must_use]
    pub(crate) fn has_floor_in(input: &[u8]) -> bool {
        input.first().is_some_and(|version| version & !WITH_TRACES == VERSION_WITH_FLOOR)
    }

    /// Reads an object from its canonical bytes, and copies the values.
    ///
    /// # Errors
    /// The input is not exactly one object in canonical form.
    pub fn decode(input: &[u8]) -> Result<Self, DecodeError> {
        Self::read(Reader::new(input), Allowed::ALL)
    }

    /// Reads an object from its canonical bytes. Its values are slices of `input` and keep that in
    /// memory.
    ///
    /// # Errors
    /// The input is not exactly one object in canonical form.
    pub fn decode_shared(input: &Bytes) -> Result<Self, DecodeError> {
        Self::read(Reader::shared(input), Allowed::ALL)
    }

    /// Reads a client's delta, as `decode_shared` does, but limits its number of parts. So no
    /// client can send bytes that take long to read.
    ///
    /// # Errors
    /// The input is not exactly one object in canonical form, has more cells than an object or more
    /// dots than a patch, or says of more places than a patch can that something is gone there.
    pub fn decode_delta(input: &Bytes) -> Result<Self, DecodeError> {
        Self::read(
            Reader::shared(input),
            Allowed {
                bounds: DELTA_BOUNDS_MAX,
                weight: DELTA_WEIGHT_MAX,
                dots: DELTA_DOTS_MAX,
                places: DELTA_PLACES_MAX,
                levels: DELTA_LEVELS_MAX,
            },
        )
    }

    /// Reads only the context of an object. `input` must be bytes that `decode` accepts.
    ///
    /// # Errors
    /// The input does not begin like an object.
    pub fn context_in(input: &[u8]) -> Result<Context, DecodeError> {
        Self::read_head(&mut Reader::new(input)).map(|(_, context)| context)
    }

    /// Returns the bytes of the actors, the ranges and the floor, if these are also the parts of
    /// the encoded context: if every actor has dots there. `input` must be bytes that `decode`
    /// accepts.
    pub(crate) fn context_bytes_in(input: &[u8]) -> Result<Option<&[u8]>, DecodeError> {
        let mut reader = Reader::new(input);
        let _version = reader.byte()?;
        let _parts = reader.array()?;
        let start = reader.at();
        (0..reader.array()?).try_for_each(|_| reader.uint().map(drop))?;
        for _ in 0..reader.array()? {
            if !Context::skip_entry(&mut reader)? {
                return Ok(None);
            }
        }
        if Self::has_floor_in(input) {
            reader.uint()?;
        }
        Ok(input.get(start..reader.at()))
    }

    /// Reads everything before the body. Skips the checks that `decode` has made when the bytes
    /// were accepted.
    fn read_head(reader: &mut Reader<'_>) -> Result<(ActorTable, Context), DecodeError> {
        let (version, _has_traces) = read_version(reader)?;
        let _parts = reader.array()?;
        let actors = ActorTable::read(reader)?;
        let context = Context::read(reader, &actors, version == VERSION_WITH_FLOOR)?;
        Ok((actors, context))
    }

    fn read(mut reader: Reader<'_>, allowed: Allowed) -> Result<Self, DecodeError> {
        reader.allow(allowed.bounds);
        let (found, has_traces) = read_version(&mut reader)?;
        let has_gone = match (found, reader.array()?.saturating_sub(usize::from(has_traces))) {
            (VERSION, 3) | (VERSION_WITH_FLOOR, 4) => false,
            (VERSION_WITH_GONE, 4) | (VERSION_WITH_FLOOR, 5) => true,
            _ => return Err(DecodeError::expected("[actors, context, body]")),
        };

        let actors = ActorTable::read(&mut reader)?;
        let context = Context::read(&mut reader, &actors, found == VERSION_WITH_FLOOR)?;

        reader.allow(allowed.weight);
        let mut input = BodyReader { reader, actors, context, live: Vec::new(), left: allowed };
        let body = input.body(0)?;
        input.reader.allow(allowed.bounds);
        let gone = if has_gone { input.gone(allowed)? } else { Gone::default() };
        let BodyReader { mut reader, actors, context, live, left: _ } = input;
        let traces = if has_traces { Traces::read(&mut reader)? } else { Traces::default() };
        reader.finish()?;

        check_distinct(live)?;

        // Every actor of the table must be used by the context, by a counter, or by a dot below the
        // floor.
        let mut uncovered = actors.iter().filter(|actor| context.max(*actor) == 0).peekable();
        if uncovered.peek().is_some() {
            let mut used = Vec::new();
            body.each_cell(&mut |actor, _| used.push(actor));
            body.each_dot(|dot| used.push(dot.actor));
            let used = ActorTable::new(used.into_iter());
            if !uncovered.all(|actor| used.contains(actor)) {
                return Err(DecodeError::not_canonical("the actor table has no unused actors"));
            }
        }
        Ok(Self { gone, traces, ..Self::new(context, body) })
    }
}

/// Reads the first byte. Returns the version, and whether the object has traces.
fn read_version(reader: &mut Reader<'_>) -> Result<(u8, bool), DecodeError> {
    let found = reader.byte()?;
    let version = found & !WITH_TRACES;
    if !(VERSION..=VERSION_WITH_FLOOR).contains(&version) {
        return Err(DecodeError::Version { found });
    }
    Ok((version, found != version))
}

impl Serialize for Object {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.encode())
    }
}

impl<'de> Deserialize<'de> for Object {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes = Bytes::deserialize(deserializer)?;
        Self::decode_shared(&bytes).map_err(serde::de::Error::custom)
    }
}

/// Limits on the size of an object that is decoded.
#[derive(Clone, Copy)]
struct Allowed {
    /// Actors and range bounds in the object's contexts.
    bounds: usize,
    /// Weight of the fields and cells, in bytes.
    weight: usize,
    /// Live dots.
    dots: usize,
    /// Places from which something is gone.
    places: usize,
    /// Fields in the path of such a place.
    levels: usize,
}

impl Allowed {
    const ALL: Self = Self {
        bounds: usize::MAX,
        weight: usize::MAX,
        dots: usize::MAX,
        places: usize::MAX,
        levels: usize::MAX,
    };
}

/// Reads the body and the removals of an object, after its actors and its context.
struct BodyReader<'a> {
    reader: Reader<'a>,
    actors: ActorTable,
    context: Context,
    /// Every dot read so far.
    live: Vec<Dot>,
    /// What the rest of the body may have.
    left: Allowed,
}

impl BodyReader<'_> {
    fn body(&mut self, depth: usize) -> Result<Body, DecodeError> {
        let mut body = Body::default();
        let mut below = 0;
        for _ in 0..self.reader.map()? {
            let number = self.reader.byte()?;
            ascending(below < number)?;
            below = number;

            let is_marks = number == MARKS_TAG && depth > 0;
            let is_empty = match if is_marks { TypeTag::Set } else { type_tag(number)? } {
                TypeTag::Register => {
                    body.register = self.register(depth)?;
                    body.register.is_empty()
                }
                TypeTag::Flag => {
                    body.flag = self.dots()?;
                    body.flag.is_empty()
                }
                TypeTag::Set => {
                    let elements = if is_marks { &mut body.marks } else { &mut body.set };
                    *elements = self.keyed(Self::element, Self::dots)?;
                    elements.is_empty()
                }
                TypeTag::Counter => {
                    body.counter = self.counter()?;
                    body.counter.is_empty()
                }
                TypeTag::Map if depth == DEPTH_MAX => return Err(DecodeError::TooDeep),
                TypeTag::Map => {
                    body.map = self.keyed(
                        |input| Ok(input.reader.str()?.to_owned()),
                        |input| input.body(depth + 1),
                    )?;
                    body.map.is_empty()
                }
            };
            if is_empty {
                return Err(NO_EMPTY);
            }
        }
        Ok(body)
    }

    fn keyed<K: Key, V: DotStore>(
        &mut self,
        read_key: impl Fn(&mut Self) -> Result<K, DecodeError>,
        read_store: impl Fn(&mut Self) -> Result<V, DecodeError>,
    ) -> Result<Keyed<K, V>, DecodeError> {
        let count = self.reader.map()?;
        spend(
            &mut self.left.weight,
            count.saturating_mul(FIELD_WEIGHT).saturating_add(KEYED_WEIGHT),
        )?;
        let mut stores: SortedMap<Arc<K>, V> = SortedMap::for_count(count);
        for _ in 0..count {
            let key = read_key(self)?;
            ascending(stores.last().is_none_or(|(last, _)| **last < key))?;
            let store = read_store(self)?;
            if store.is_empty() {
                return Err(NO_EMPTY);
            }
            stores.insert(Arc::new(key), store);
        }
        Ok(Keyed::from_stores(stores))
    }

    fn element(&mut self) -> Result<Element, DecodeError> {
        match self.reader.kind()? {
            Kind::Str => Ok(Element::Text(self.reader.str()?.to_owned())),
            Kind::Unsigned | Kind::Negative => Ok(Element::Int(self.reader.int()?)),
            // A copy, like a text: merged objects share their elements, which must not keep the
            // input in memory.
            Kind::Bin => Ok(Element::Bytes(Bytes::copy_from_slice(self.reader.bin_slice()?))),
            Kind::Array | Kind::Map | Kind::Nil | Kind::Other => {
                Err(DecodeError::expected("a set element"))
            }
        }
    }

    fn part(&mut self) -> Result<Part, DecodeError> {
        match self.reader.kind()? {
            Kind::Nil => self.reader.nil().map(|()| Part::All),
            Kind::Array if self.reader.array()? == 1 => {
                type_tag(self.reader.byte()?).map(Part::Type)
            }
            Kind::Array => Err(DecodeError::expected("one type")),
            Kind::Str | Kind::Unsigned | Kind::Negative | Kind::Bin | Kind::Map | Kind::Other => {
                self.element().map(Part::Element)
            }
        }
    }

    fn gone(&mut self, allowed: Allowed) -> Result<Gone, DecodeError> {
        let mut gone = Gone::default();
        let count = self.reader.array()?;
        if count == 0 || count % 3 != 0 {
            return Err(DecodeError::expected("[path, part, context] for each place"));
        }
        for _ in 0..count / 3 {
            let mut path = Path::new();
            let levels = self.reader.array()?;
            if levels > allowed.levels || count / 3 > allowed.places {
                return Err(DecodeError::TooMany);
            }
            for _ in 0..levels {
                path.push(self.reader.str()?.to_owned());
            }
            let spot = Spot { path, part: self.part()? };
            ascending(gone.last().is_none_or(|last| *last < spot))?;
            let context = Context::read_with_actors(&mut self.reader)?;
            if context.is_empty() || context.minus(&self.context) != context {
                return Err(DecodeError::not_canonical(
                    "removals that the context covers are left out",
                ));
            }
            gone.add(&spot, &context);
        }
        Ok(gone)
    }

    fn register(&mut self, depth: usize) -> Result<DotMap<Entry>, DecodeError> {
        let count = self.reader.array()?;
        let mut entries = DotMap::for_count(count);
        for _ in 0..count {
            // Only a value in a field can include additions.
            let parts_count = self.reader.array()?;
            let has_included = parts_count == 7 && depth > 0;
            if parts_count != 6 && !has_included {
                return Err(DecodeError::expected("[actor, n, hlc, content type, expiry, bytes]"));
            }
            let dot = self.dot()?;
            let hlc = Hlc(self.reader.uint()?);
            let content_type = self.content_type()?;
            let expires_at = if self.reader.kind()? == Kind::Nil {
                self.reader.nil()?;
                None
            } else {
                Some(WallTime(self.reader.uint()?))
            };
            let value = Value { content_type, bytes: self.reader.bin()?, expires_at };
            let included = if has_included { self.included()? } else { Included::default() };
            ascending(entries.push(dot, Entry { hlc, value, included }))?;
        }
        Ok(entries)
    }

    fn included(&mut self) -> Result<Included, DecodeError> {
        let floors = self.counter()?;
        if floors.is_empty() {
            return Err(NO_EMPTY);
        }
        if floors.iter().any(|(_, cell)| *cell != cell.floor()) {
            return Err(DecodeError::not_canonical("included additions are floors"));
        }
        Ok(Included::new(floors))
    }

    fn content_type(&mut self) -> Result<ContentType, DecodeError> {
        if self.reader.kind()? == Kind::Str {
            let content_type = ContentType::new(self.reader.str()?);
            let other = content_type
                .ok()
                .filter(|content_type| matches!(content_type, ContentType::Other(_)));
            return other.ok_or(DecodeError::not_canonical("a known content type is a number"));
        }
        known_content_type(self.reader.uint()?)
    }

    fn counter(&mut self) -> Result<Counter, DecodeError> {
        let count = self.reader.array()?;
        if count % 6 != 0 {
            return Err(DecodeError::expected("cells of six numbers"));
        }
        spend(&mut self.left.weight, (count / 6).saturating_mul(CELL_WEIGHT))?;
        let mut cells: Vec<(Actor, Cell)> = Vec::new();
        for _ in 0..count / 6 {
            let actor = self.actors.read_index(&mut self.reader)?;
            ascending(cells.last().is_none_or(|(last, _)| *last < actor))?;
            let mut total = || self.reader.uint();
            let cell =
                Cell { p: total()?, n: total()?, pr: total()?, nr: total()?, date: Hlc(total()?) };
            if cell.is_zero() {
                return Err(NO_EMPTY);
            }
            cells.push((actor, cell));
        }
        Ok(Counter::from_cells(cells.into_iter()))
    }

    fn dots(&mut self) -> Result<DotSet, DecodeError> {
        let count = self.reader.array()?;
        if count % 3 != 0 {
            return Err(DecodeError::expected("dots of two numbers, with dates"));
        }
        let mut dots = DotMap::for_count(count / 3);
        for _ in 0..count / 3 {
            ascending(dots.push(self.dot()?, Hlc(self.reader.uint()?)))?;
        }
        Ok(dots)
    }

    fn dot(&mut self) -> Result<Dot, DecodeError> {
        let dot = Dot { actor: self.actors.read_index(&mut self.reader)?, n: self.reader.uint()? };
        if dot.n == 0 || !self.context.covers(dot) {
            return Err(DecodeError::Uncovered);
        }
        spend(&mut self.left.dots, 1)?;
        self.live.push(dot);
        Ok(dot)
    }
}

fn check_distinct(live: Vec<Dot>) -> Result<(), DecodeError> {
    // Sorting with a heap needs a tenth of the code of `sort`, and browsers have to load this code.
    let is_distinct = BinaryHeap::from(live).into_sorted_vec().is_sorted_by(|a, b| a < b);
    if is_distinct {
        Ok(())
    } else {
        Err(DecodeError::not_canonical("each live dot is at one place only"))
    }
}

fn known_content_type(number: u64) -> Result<ContentType, DecodeError> {
    match number {
        0 => Ok(ContentType::Json),
        1 => Ok(ContentType::Bytes),
        2 => Ok(ContentType::MessagePack),
        _ => Err(DecodeError::expected("a content type")),
    }
}

fn type_tag(number: u8) -> Result<TypeTag, DecodeError> {
    TypeTag::ALL
        .into_iter()
        .find(|tag| tag.number() == number)
        .ok_or(DecodeError::expected("a type tag"))
}

fn spend(left: &mut usize, amount: usize) -> Result<(), DecodeError> {
    *left = left.checked_sub(amount).ok_or(DecodeError::TooMany)?;
    Ok(())
}

fn ascending(holds: bool) -> Result<(), DecodeError> {
    if holds { Ok(()) } else { Err(ASCENDING) }
}

const VERSION: u8 = 1;
/// Version of objects with `gone`. Objects without it keep version 1.
const VERSION_WITH_GONE: u8 = 2;
/// Version of objects whose context has a floor.
const VERSION_WITH_FLOOR: u8 = 3;
/// Added to the version of objects with traces.
const WITH_TRACES: u8 = 4;
/// The number of the removal marks in a field. It follows those of the types.
const MARKS_TAG: u8 = 6;
const ASCENDING: DecodeError =
    DecodeError::not_canonical("keys, dots and tags are ascending and unique");
const NO_EMPTY: DecodeError = DecodeError::not_canonical("empty stores and cells are left out");

#[cfg(test)]
mod tests {
    use super::*;
    use crate::msgpack::{write_map, write_uint};
    use crate::object::{Mint, Operation, Totals, bind};

    /// Returns an object with one piece of each type: the example of `docs/formats/object.md`.
    fn example() -> Object {
        let field =
            |operation| Operation::MapUpdate { field: "f".into(), operation: Box::new(operation) };
        let text = Value {
            content_type: ContentType::new("text/plain").unwrap(),
            bytes: Bytes::from_static(b"hi"),
            expires_at: Some(WallTime(300)),
        };
        let operations = [
            (Actor(5), 1, Operation::AddSibling { value: Value::json("1") }),
            (Actor(9), 7, Operation::AddSibling { value: text }),
            (Actor(5), 2, Operation::Enable),
            (Actor(5), 3, Operation::SetAdd { element: Element::Int(-1) }),
            (Actor(5), 4, Operation::SetAdd { element: Element::Text("x".into()) }),
            (Actor(5), 5, field(Operation::CounterAdd { by: 6 })),
        ];

        let mut object = Object::default();
        for (actor, n, operation) in operations {
            let total = Some(Totals { p: 6, n: 0 });
            let mint = Mint { dot: Dot { actor, n }, prev: n - 1, hlc: Hlc(n), total };
            object.merge_into(&bind(&operation, &mint, &Object::default()).unwrap());
        }
        object
    }

    #[test]
    fn the_bytes_are_as_documented() {
        #[rustfmt::skip]
        let bytes = [
            1, 0x93,
            0x92, 5, 9,
            0x92, 5, 0x92, 6, 7,
            0x84,
            1, 0x92,
                0x96, 0, 1, 1, 0, 0xc0, 0xc4, 1, b'1',
                0x96, 1, 7, 7, 0xaa, b't', b'e', b'x', b't', b'/', b'p', b'l', b'a', b'i', b'n',
                    0xcd, 1, 44, 0xc4, 2, b'h', b'i',
            2, 0x93, 0, 2, 0,
            3, 0x82, 0xa1, b'x', 0x93, 0, 4, 0, 0xff, 0x93, 0, 3, 0,
            5, 0x81, 0xa1, b'f', 0x81, 4, 0x96, 0, 6, 0, 0, 0, 5,
        ];
        assert_eq!(example().encode(), bytes[..]);
        assert_eq!(Object::decode(&bytes), Ok(example()));
        assert_eq!(Object::default().encode(), [1, 0x93, 0x90, 0x90, 0x80][..]);
    }

    #[test]
    fn each_deviation_from_the_canonical_form_has_its_error() {
        let refused = |bytes: &[u8]| Object::decode(bytes).unwrap_err();
        assert_eq!(refused(&[4, 0x93, 0x90, 0x90, 0x80]), DecodeError::Version { found: 4 });
        assert_eq!(refused(&[1, 0x93, 0x90, 0x90, 0x80, 0]), DecodeError::Trailing);
        assert_eq!(refused(&[1, 0x93, 0x90, 0x90]), DecodeError::Truncated);
        assert_eq!(refused(&[1, 0x93, 0x91, 5, 0x91, 1, 0x81, 2, 0x90]), NO_EMPTY);
        assert_eq!(
            refused(&[1, 0x93, 0x91, 5, 0x91, 1, 0x81, 2, 0x93, 0, 2, 0]),
            DecodeError::Uncovered
        );
        assert_eq!(
            refused(&[1, 0x93, 0x91, 5, 0x91, 2, 0x81, 2, 0x96, 0, 2, 0, 0, 1, 0]),
            ASCENDING
        );
        let twice = [1, 0x93, 0x91, 5, 0x91, 1, 0x82, 2, 0x93, 0, 1, 0, 3, 0x81, 7, 0x93, 0, 1, 0];
        assert_eq!(
            refused(&twice),
            DecodeError::not_canonical("each live dot is at one place only")
        );
        let top_level_mark = [1, 0x93, 0x91, 5, 0x91, 1, 0x81, 6, 0x81, 7, 0x93, 0, 1, 0];
        assert_eq!(refused(&top_level_mark), DecodeError::expected("a type tag"));

        let with_gone = |gone: &[u8]| [&[2, 0x94, 0x91, 5, 0x91, 1, 0x80], gone].concat();
        for part in [&[0xc0][..], &[0x91, 3], &[7]] {
            let unseen =
                with_gone(&[&[0x93, 0x90], part, &[0x92, 0x91, 5, 0x91, 0x92, 1, 2]].concat());
            assert_eq!(Object::decode(&unseen).unwrap().encode(), unseen);
        }
        assert_eq!(
            refused(&with_gone(&[0x90])),
            DecodeError::expected("[path, part, context] for each place")
        );
        let seen = with_gone(&[0x93, 0x90, 0xc0, 0x92, 0x91, 5, 0x91, 2]);
        assert_eq!(
            refused(&seen),
            DecodeError::not_canonical("removals that the context covers are left out")
        );

        let mut deep = vec![1, 0x93, 0x90, 0x90];
        for _ in 0..=DEPTH_MAX {
            deep.extend([0x81, 5, 0x81, 0xa0]);
        }
        deep.push(0x80);
        assert_eq!(refused(&deep), DecodeError::TooDeep);
    }

    #[test]
    fn only_a_clients_delta_has_a_limit_on_its_parts() {
        let set = |count: usize| {
            let mut bytes = vec![1, 0x93, 0x91, 5, 0x91];
            write_uint(&mut bytes, count as u64);
            bytes.extend([0x81, 3]);
            write_map(&mut bytes, count);
            for n in 0..count as u64 {
                write_uint(&mut bytes, n);
                bytes.extend([0x93, 0]);
                write_uint(&mut bytes, n + 1);
                bytes.push(0);
            }
            Bytes::from(bytes)
        };
        let few = set(DELTA_DOTS_MAX);
        let many = set(DELTA_DOTS_MAX + 1);
        assert_eq!(Object::decode_delta(&few), Object::decode_shared(&few));
        assert_eq!(Object::decode_delta(&many), Err(DecodeError::TooMany));
        assert!(Object::decode_shared(&many).is_ok());
    }

    #[test]
    fn a_delta_cannot_name_a_place_with_thousands_of_levels() {
        let mut deep = Object::default();
        let mut context = Context::default();
        context.insert_range(Actor(1), 0, 1);
        deep.gone.add(&Spot { path: vec![String::new(); 1_000], part: Part::All }, &context);
        assert_eq!(Object::decode_delta(&deep.encode()), Err(DecodeError::TooMany));
        assert_eq!(Object::decode_shared(&deep.encode()), Ok(deep));
    }

    #[test]
    fn a_value_decoded_from_a_frame_is_a_slice_of_it() {
        let frame = example().encode();
        let object = Object::decode_shared(&frame).unwrap();
        let (_, entry) = object.body.register.iter().next().unwrap();
        assert!(frame.as_ptr_range().contains(&entry.value.bytes.as_ptr()));
    }
}
