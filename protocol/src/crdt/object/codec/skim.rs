//! Reads what an object shows from its canonical bytes, without decoding all of it.
//!
//! Shape: a place is *plain* if it has only one value of a known content type, or only a map. Plain
//! places stay slices of the input. Any other place is decoded by itself, so the rules for
//! siblings, edits and marks are not repeated here.
//! Source: docs/design/queries.md#reading-encoded-rows.
//! Invariants: for bytes that `decode` accepts, the result is that of `Object::view`. Other bytes
//! give an error or any content, but no panic. No place is decoded twice, except the fields up to
//! an unusual marker.

mod plain_field;

use bytes::Bytes;

use super::{Allowed, BodyReader, DEPTH_MAX, VERSION_WITH_FLOOR, read_version};
use crate::msgpack::{DecodeError, Kind, Reader};
use crate::object::join::DotStore;
use crate::object::keyed::FIELD_WEIGHT;
use crate::object::projection::views;
use crate::object::{
    Conflict, ContentType, DocumentLifetime, MARKER_FIELD, Object, TypeTag, Value, View,
};
use crate::time::WallTime;
pub(crate) use plain_field::PlainField;

/// An encoded object as a reader sees it. `Document::of_skim` converts it to JSON.
#[derive(Debug)]
pub struct Skim<'a> {
    /// The bytes of which the plain values are slices.
    pub input: &'a Bytes,
    /// `None` if the object is absent.
    pub content: Option<Skimmed<'a>>,
    /// The weight of what was read, in bytes.
    pub(crate) weight: usize,
    /// See `Object::document_lifetime`.
    pub lifetime: Option<DocumentLifetime>,
    /// Whether all places that were read are plain, including those that show nothing.
    pub is_plain: bool,
}

/// What shows at one place.
#[derive(Debug)]
pub enum Skimmed<'a> {
    /// A register with one value.
    Value(PlainValue<'a>),
    /// The fields that show something, in the order of their names.
    Map(Vec<(&'a str, Self)>),
    /// At least one view; exactly one at the top level.
    Decoded(Vec<View>),
}

/// A `Value` whose bytes are a slice of the input.
#[derive(Debug)]
pub struct PlainValue<'a> {
    pub(crate) content_type: ContentType,
    pub(crate) bytes: &'a [u8],
    expires_at: Option<WallTime>,
}

impl<'a> Skim<'a> {
    /// Reads canonical bytes, for a reader at the time `wall`.
    ///
    /// # Errors
    /// The bytes are not an object. Unlike `Object::decode`, this does not find every fault.
    pub fn of(input: &'a Bytes, conflict: Conflict, wall: WallTime) -> Result<Self, DecodeError> {
        Skimmer::new(input, conflict, wall)?.object(None)
    }

    /// Does the same, but may leave out the top-level fields that are not among `names`.
    pub(crate) fn of_fields(
        input: &'a Bytes,
        mut names: Vec<&str>,
        conflict: Conflict,
        wall: WallTime,
    ) -> Result<Self, DecodeError> {
        names.sort_unstable();
        Skimmer::new(input, conflict, wall)?.object(Some(&names))
    }

    /// Takes content that is decoded already.
    #[must_use]
    pub fn of_view(view: View, lifetime: Option<DocumentLifetime>) -> Self {
        static NO_INPUT: Bytes = Bytes::new();
        let content = (view != View::Absent).then(|| Skimmed::Decoded(vec![view]));
        Self { input: &NO_INPUT, content, weight: 0, lifetime, is_plain: false }
    }

    /// Returns the value, if the content is a register without siblings.
    #[must_use]
    pub fn only_value(&self) -> Option<Value> {
        self.content.as_ref()?.only_value(self.input)
    }

    /// Returns whether the reader sees no content.
    #[must_use]
    pub const fn is_absent(&self) -> bool {
        self.content.is_none()
    }

    /// Returns whether the document or any shown value has an expiry.
    #[must_use]
    pub fn has_expiry(&self) -> bool {
        self.lifetime.is_some_and(|lifetime| lifetime.expires_at.is_some())
            || self.content.as_ref().is_some_and(Skimmed::has_expiry)
    }

    /// Returns the content. Its values keep the input in memory.
    #[must_use]
    pub fn into_view(self) -> View {
        self.content.map_or(View::Absent, |content| content.into_view(self.input))
    }
}

impl Skimmed<'_> {
    /// Returns the value of a place that shows nothing else.
    pub(crate) fn only_value(&self, input: &Bytes) -> Option<Value> {
        match self {
            Self::Value(value) => Some(value.to_value(input)),
            Self::Map(_) => None,
            Self::Decoded(views) => {
                let [View::Register { values }] = views.as_slice() else { return None };
                let [value] = values.as_slice() else { return None };
                Some(value.clone())
            }
        }
    }

    /// Returns the view of a place that has only one.
    fn into_view(self, input: &Bytes) -> View {
        match self {
            Self::Value(value) => View::Register { values: vec![value.to_value(input)] },
            Self::Map(fields) => {
                let fields = fields
                    .into_iter()
                    .map(|(name, field)| (name.to_owned(), field.into_views(input)));
                View::Map(fields.collect())
            }
            Self::Decoded(mut views) => views.pop().unwrap_or(View::Absent),
        }
    }

    fn into_views(self, input: &Bytes) -> Vec<View> {
        match self {
            Self::Value(_) | Self::Map(_) => vec![self.into_view(input)],
            Self::Decoded(views) => views,
        }
    }

    fn has_expiry(&self) -> bool {
        match self {
            Self::Value(value) => value.expires_at.is_some(),
            Self::Map(fields) => fields.iter().any(|(_, field)| field.has_expiry()),
            Self::Decoded(views) => views.iter().any(has_expiry),
        }
    }
}

fn has_expiry(view: &View) -> bool {
    match view {
        View::Register { values } => values.iter().any(|value| value.expires_at.is_some()),
        View::Map(fields) => fields.values().flatten().any(has_expiry),
        View::Conflict(views) => views.iter().any(has_expiry),
        View::Absent | View::Flag(_) | View::Set(_) | View::Counter(_) => false,
    }
}

impl PlainValue<'_> {
    /// Returns the value. It shares the memory of `input`, which must be that of its `Skim`.
    #[must_use]
    pub fn to_value(&self, input: &Bytes) -> Value {
        let content_type = self.content_type.clone();
        let expires_at = self.expires_at;
        Value { content_type, bytes: input.slice_ref(self.bytes), expires_at }
    }
}

/// One pass through the body of an object.
struct Skimmer<'a> {
    input: &'a Bytes,
    reader: Reader<'a>,
    conflict: Conflict,
    wall: WallTime,
    /// Has the actors and the context, once a field has needed them.
    decoder: Option<Box<BodyReader<'a>>>,
    weight: usize,
}

impl<'a> Skimmer<'a> {
    fn new(input: &'a Bytes, conflict: Conflict, wall: WallTime) -> Result<Self, DecodeError> {
        let mut reader = Reader::shared(input);
        Object::skip_head(&mut reader)?;
        Ok(Self { input, reader, conflict, wall, decoder: None, weight: input.len() })
    }

    /// Reads the top level. `names` must ascend.
    fn object(mut self, names: Option<&[&str]>) -> Result<Skim<'a>, DecodeError> {
        if let Some(value) = self.plain_value() {
            return Ok(self.finish(self.shown(value).map(Skimmed::Value), None));
        }
        if !self.reader.skip_prefix(ONLY_A_MAP) {
            return self.decoded_object();
        }

        let count = self.reader.map()?;
        let mut fields =
            Vec::with_capacity(names.map_or(count, <[_]>::len).min(RESERVED_FIELDS_MAX));
        let mut lifetime = None;
        for _ in 0..count {
            let name = self.reader.str()?;
            // Until something shows that the document exists, each field can decide that.
            let names = names.filter(|_| lifetime.is_some() || !fields.is_empty());
            if name == MARKER_FIELD {
                let Some(marker) = self.plain_value() else { return self.decoded_object() };
                lifetime = self
                    .shown(marker)
                    .map(|marker| DocumentLifetime { expires_at: marker.expires_at });
            } else if let Some(names) = names
                && let Err(next) = names.binary_search(&name)
            {
                if next == names.len() {
                    break;
                }
                self.reader.skip(1)?;
            } else if let Some(field) = self.field(1)? {
                fields.push((name, field));
            }
        }
        let exists =
            lifetime.is_some() || (self.conflict != Conflict::DeleteWins && !fields.is_empty());
        Ok(self.finish(exists.then_some(Skimmed::Map(fields)), lifetime))
    }

    fn decoded_object(mut self) -> Result<Skim<'a>, DecodeError> {
        let object = Object::decode_shared(self.input)?;
        self.weight += object.weight();
        let view = object.view(self.conflict, self.wall);
        let content = (view != View::Absent).then(|| Skimmed::Decoded(vec![view]));
        let lifetime = object.document_lifetime(self.conflict, self.wall);
        Ok(Skim { is_plain: false, ..self.finish(content, lifetime) })
    }

    fn finish(&self, content: Option<Skimmed<'a>>, lifetime: Option<DocumentLifetime>) -> Skim<'a> {
        let is_plain = self.decoder.is_none();
        Skim { input: self.input, content, weight: self.weight, lifetime, is_plain }
    }

    /// Reads a field inside of `depth` maps; `None` if it shows nothing.
    fn field(&mut self, depth: usize) -> Result<Option<Skimmed<'a>>, DecodeError> {
        self.weight += FIELD_WEIGHT;
        if let Some(value) = self.plain_value() {
            return Ok(self.shown(value).map(Skimmed::Value));
        }
        if depth == DEPTH_MAX || !self.reader.skip_prefix(ONLY_A_MAP) {
            return self.decoded_field(depth);
        }

        let count = self.reader.map()?;
        let mut fields = Vec::with_capacity(count.min(RESERVED_FIELDS_MAX));
        for _ in 0..count {
            let name = self.reader.str()?;
            fields.extend(self.field(depth + 1)?.map(|field| (name, field)));
        }
        Ok((!fields.is_empty()).then_some(Skimmed::Map(fields)))
    }

    fn decoded_field(&mut self, depth: usize) -> Result<Option<Skimmed<'a>>, DecodeError> {
        let mut decoder =
            self.decoder.take().map_or_else(|| body_reader(self.input).map(Box::new), Ok)?;
        decoder.reader = self.reader.clone();
        let body = decoder.body(depth)?;
        super::check_distinct(std::mem::take(&mut decoder.live))?;
        self.reader = decoder.reader.clone();
        self.decoder = Some(decoder);

        self.weight += body.weight();
        let views = views(&body, true, self.conflict, self.wall);
        Ok((!views.is_empty()).then_some(Skimmed::Decoded(views)))
    }

    /// Reads a place if it is one plain value, and otherwise nothing.
    fn plain_value(&mut self) -> Option<PlainValue<'a>> {
        let mut reader = self.reader.clone();
        if !reader.skip_prefix(ONLY_ONE_VALUE) {
            return None;
        }
        // The dot and the date matter only beside other content.
        reader.skip(3).ok()?;
        let content_type = super::known_content_type(reader.byte().ok()?.into()).ok()?;
        let expires_at = if reader.kind().ok()? == Kind::Nil {
            reader.nil().ok()?;
            None
        } else {
            Some(WallTime(reader.uint().ok()?))
        };
        let bytes = reader.bin_slice().ok()?;
        self.reader = reader;
        Some(PlainValue { content_type, bytes, expires_at })
    }

    fn shown(&self, value: PlainValue<'a>) -> Option<PlainValue<'a>> {
        value.expires_at.is_none_or(|end| end > self.wall).then_some(value)
    }
}

fn body_reader(input: &[u8]) -> Result<BodyReader<'_>, DecodeError> {
    let mut reader = Reader::new(input);
    let (actors, context) = Object::read_head(&mut reader)?;
    Ok(BodyReader { reader, actors, context, live: Vec::new(), left: Allowed::ALL })
}

impl Object {
    /// Returns whether a reader of these canonical bytes would see no content at the time `wall`.
    ///
    /// # Errors
    /// The bytes are not an object. Only the part that is read is checked.
    pub fn is_absent_in(
        input: &Bytes,
        conflict: Conflict,
        wall: WallTime,
    ) -> Result<bool, DecodeError> {
        // Without names, the reading ends as soon as a field shows that the object exists.
        let skim = Skim::of_fields(input, Vec::new(), conflict, wall)?;
        Ok(skim.is_absent())
    }

    /// Returns whether any register in these canonical bytes has several entries. If none has,
    /// `prune_lww` changes nothing.
    ///
    /// # Errors
    /// The bytes are not an object. Not every fault is found.
    pub fn has_siblings_in(input: &[u8]) -> Result<bool, DecodeError> {
        let mut reader = Reader::new(input);
        Self::skip_head(&mut reader)?;
        has_siblings(&mut reader, 0)
    }

    /// Returns whether these canonical bytes have a counter, be it live or reset.
    ///
    /// # Errors
    /// The bytes are not an object. Not every fault is found.
    pub fn has_counter_in(input: &[u8]) -> Result<bool, DecodeError> {
        let mut reader = Reader::new(input);
        Self::skip_head(&mut reader)?;
        has_counter(&mut reader, 0)
    }

    /// Passes over everything before the body.
    fn skip_head(reader: &mut Reader<'_>) -> Result<(), DecodeError> {
        let (version, _has_traces) = read_version(reader)?;
        reader.array()?;
        reader.skip(2 + usize::from(version == VERSION_WITH_FLOOR))
    }
}

fn has_siblings(reader: &mut Reader<'_>, depth: usize) -> Result<bool, DecodeError> {
    if depth > DEPTH_MAX {
        return Err(DecodeError::TooDeep);
    }
    for _ in 0..reader.map()? {
        let number = reader.byte()?;
        if number == TypeTag::Map.number() {
            for _ in 0..reader.map()? {
                reader.skip(1)?;
                if has_siblings(reader, depth + 1)? {
                    return Ok(true);
                }
            }
        } else if number == TypeTag::Register.number() && reader.array()? > 1 {
            return Ok(true);
        } else {
            // The only entry of a register, or the content of another type.
            reader.skip(1)?;
        }
    }
    Ok(false)
}

fn has_counter(reader: &mut Reader<'_>, depth: usize) -> Result<bool, DecodeError> {
    if depth > DEPTH_MAX {
        return Err(DecodeError::TooDeep);
    }
    for _ in 0..reader.map()? {
        let number = reader.byte()?;
        if number == TypeTag::Counter.number() {
            return Ok(true);
        }
        if number != TypeTag::Map.number() {
            reader.skip(1)?;
            continue;
        }
        for _ in 0..reader.map()? {
            // The name of the field.
            reader.skip(1)?;
            if has_counter(reader, depth + 1)? {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// The beginning of a place with one type, a register, which has one entry of six parts.
const ONLY_ONE_VALUE: [u8; 4] = [0x81, TypeTag::Register.number(), 0x91, 0x96];
/// The beginning of a place with one type, a map.
const ONLY_A_MAP: [u8; 2] = [0x81, TypeTag::Map.number()];
/// Fields of a map that get their memory in advance, when their count is not checked yet.
const RESERVED_FIELDS_MAX: usize = 64;
