//! Finds the terms of a field, in an object or in a JSON text.
//!
//! Shape: a path leads through maps, and on into each JSON value on its way. There an array stands
//! for each of its elements, unless it lies directly in another array. Of two members with one name
//! the last counts, as in browsers.
//! Invariant: the number of passes through a JSON value does not depend on the path. No tree is
//! built.

use std::fmt;

use serde::de::{
    Deserialize as _, DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor,
};
use serde_json::value::RawValue;
use smallvec::SmallVec;

use super::encoded::EncodedFields;
use super::term::{AsTermRef, TermRef};
use super::{FieldPath, Term, TermKey};
use crate::json;
use crate::object::{ContentType, Element, FieldContent, Object, View};

/// The terms under which an index lists a row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IndexTerms {
    /// Up to `INDEX_TERMS_MAX` keys, ascending and distinct. `TermKey::SUMMED` precedes those of a
    /// field with additions.
    Terms(Vec<TermKey>),
    /// The field has too many terms. Every query must read the row.
    Wild,
}

impl IndexTerms {
    /// Returns the terms of a field of an object or delta. They include values that have expired,
    /// have lost or are hidden, so they depend on neither the clock nor the keyspace.
    #[must_use]
    pub fn of(object: &Object, path: &FieldPath) -> Self {
        let mut keys = Vec::new();
        let mut is_wild = false;
        object.each_content_at(path.fields(), &mut |content| {
            if is_wild {
                return;
            }
            each_term(content, &mut |term| {
                if !is_wild {
                    let key = term.key();
                    if let Err(at) = keys.binary_search(&key) {
                        keys.insert(at, key);
                    }
                    is_wild = keys.len() > INDEX_TERMS_MAX;
                }
            });
        });
        if object.has_additions(path.fields()) {
            keys.insert(0, TermKey::SUMMED);
        }
        if is_wild { Self::Wild } else { Self::Terms(keys) }
    }

    /// Does the same for the fields of an index. With several, each combination of their terms
    /// gives one key: theirs in a row. The keys end before the first field that has no term, so
    /// that a lookup by the fields before it finds the row, too.
    #[must_use]
    pub fn of_fields(object: &Object, paths: &[FieldPath]) -> Self {
        if let [path] = paths {
            return Self::of(object, path);
        }
        let mut combined = vec![TermKey::NONE];
        for path in paths {
            let Self::Terms(mut keys) = Self::of(object, path) else { return Self::Wild };
            keys.retain(|key| *key != TermKey::SUMMED);
            if keys.is_empty() {
                break;
            }
            if combined.len() * keys.len() > INDEX_TERMS_MAX {
                return Self::Wild;
            }
            let pairs = combined
                .iter()
                .flat_map(|head| keys.iter().map(move |key| [&head.0[..], &key.0[..]]));
            combined = pairs.map(|pair| TermKey(pair.concat().into())).collect();
        }
        // A row without the first field has no entry.
        combined.retain(|key| *key != TermKey::NONE);
        Self::Terms(combined)
    }

    /// Returns the keys of the row's entries; `TermKey::WILD` alone for a wild row.
    #[must_use]
    pub fn into_keys(self) -> Vec<TermKey> {
        match self {
            Self::Terms(keys) => keys,
            Self::Wild => vec![TermKey::WILD],
        }
    }
}

/// What a query is checked against.
#[derive(Clone, Copy)]
pub(super) enum TermSource<'a> {
    Shown(&'a View),
    Json(&'a [u8]),
    Encoded(&'a EncodedFields<'a>),
}

/// The texts of the values at a path. Only arrays on the way give more than one.
type JsonValues<'a> = SmallVec<&'a str, 4>;

impl TermSource<'_> {
    /// Calls `visit` with each term of a field. Returns whether the field exists.
    pub(super) fn each_term(self, path: &FieldPath, visit: &mut dyn FnMut(TermRef<'_>)) -> bool {
        match self {
            Self::Json(json) => each_json_term(json, path.fields(), visit),
            Self::Encoded(fields) => fields.each_term(path, visit),
            Self::Shown(view) => {
                let mut exists = false;
                view.each_content_at(path.fields(), &mut |content| {
                    exists |= each_term(content, visit)
                });
                exists
            }
        }
    }
}

/// Calls `visit` with each term of one piece of content. Returns whether the piece has the field.
fn each_term(content: FieldContent<'_>, visit: &mut dyn FnMut(TermRef<'_>)) -> bool {
    match content {
        FieldContent::Value { value, rest } => {
            return each_value_term(&value.content_type, &value.bytes, rest, visit);
        }
        FieldContent::Flag => visit(TermRef::Bool(true)),
        FieldContent::Counter(number) | FieldContent::Element(&Element::Int(number)) => {
            visit(Term::from(number).as_term_ref())
        }
        FieldContent::Element(Element::Text(text)) => visit(TermRef::Text(text)),
        FieldContent::Element(Element::Bytes(_)) | FieldContent::Map => {}
    }
    true
}

/// Does the same for a value, within which the `rest` of the path lies.
pub(super) fn each_value_term(
    content_type: &ContentType,
    bytes: &[u8],
    rest: &[String],
    visit: &mut dyn FnMut(TermRef<'_>),
) -> bool {
    let is_found = *content_type == ContentType::Json && each_json_term(bytes, rest, visit);
    is_found || rest.is_empty()
}

/// Does the same for a JSON text. An invalid text has no fields.
pub(super) fn each_json_term(
    json: &[u8],
    path: &[String],
    visit: &mut dyn FnMut(TermRef<'_>),
) -> bool {
    let Ok(json) = str::from_utf8(json).map(json::well_formed) else { return false };
    let Some(found) = values_at(&json, path).or_else(|| values_past_huge_numbers(&json, path))
    else {
        return false;
    };

    let mut scalar = |json: &str| TermRef::visit_valid_json(json, visit);
    for value in &found {
        if value.starts_with('[') {
            // The search has found the array to be valid.
            _ = json::each_element(value, &mut scalar);
        } else {
            scalar(value);
        }
    }
    !found.is_empty()
}

/// Returns the values at a path; `None` if the text is invalid, or a number on the way is beyond
/// the range of doubles.
fn values_at<'a>(json: &'a str, path: &[String]) -> Option<JsonValues<'a>> {
    let mut reader = serde_json::Deserializer::from_str(json);
    let mut found = JsonValues::new();
    let search = FieldSearch { path, is_element: false, found: &mut found };
    search.deserialize(&mut reader).and_then(|()| reader.end()).ok()?;
    Some(found)
}

/// Searches a copy in which each number is a 0 and spaces, and returns the values at the same
/// offsets in `json`.
fn values_past_huge_numbers<'a>(json: &'a str, path: &[String]) -> Option<JsonValues<'a>> {
    serde_json::from_str::<IgnoredAny>(json).ok()?;
    let mut copy = String::new();
    let mut in_text = false;
    let mut is_escaped = false;
    let mut in_number = false;
    for c in json.chars() {
        let blank = if in_number { ' ' } else { '0' };
        in_number = !in_text && matches!(c, '-' | '0'..='9')
            || in_number && matches!(c, '.' | 'e' | 'E' | '+');
        in_text ^= c == '"' && !is_escaped;
        is_escaped = c == '\\' && !is_escaped;
        copy.push(if in_number { blank } else { c });
    }
    let original = |value: &str| {
        let rest = json.get(value.as_ptr().addr() - copy.as_ptr().addr()..)?;
        <&RawValue>::deserialize(&mut serde_json::Deserializer::from_str(rest))
            .ok()
            .map(RawValue::get)
    };
    values_at(&copy, path)?.into_iter().map(original).collect()
}

/// Collects the values at a path below one JSON value.
struct FieldSearch<'a, 'json> {
    path: &'a [String],
    /// Whether the value is an element of an array.
    is_element: bool,
    found: &'a mut JsonValues<'json>,
}

impl<'json> DeserializeSeed<'json> for FieldSearch<'_, 'json> {
    type Value = ();

    fn deserialize<D: Deserializer<'json>>(self, value: D) -> Result<(), D::Error> {
        if self.path.is_empty() {
            <&RawValue>::deserialize(value).map(|value| self.found.push(value.get()))
        } else {
            value.deserialize_any(self)
        }
    }
}

macro_rules! without_fields {
    ($($visit:ident($($scalar:ty)?)),+) => {$(
        fn $visit<E>(self $(, _: $scalar)?) -> Result<(), E> {
            Ok(())
        }
    )+};
}

impl<'json> Visitor<'json> for FieldSearch<'_, 'json> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    fn visit_map<A: MapAccess<'json>>(self, mut members: A) -> Result<(), A::Error> {
        let count_before = self.found.len();
        while let Some(is_wanted) = members.next_key_seed(IsNamed(&self.path[0]))? {
            if is_wanted {
                self.found.truncate(count_before);
                members.next_value_seed(FieldSearch {
                    path: &self.path[1..],
                    is_element: false,
                    found: self.found,
                })?;
            } else {
                members.next_value::<IgnoredAny>()?;
            }
        }
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'json>>(self, mut elements: A) -> Result<(), A::Error> {
        let Self { path, is_element, found } = self;
        if is_element {
            return IgnoredAny.visit_seq(elements).map(|_| ());
        }
        while elements.next_element_seed(FieldSearch { path, is_element: true, found })?.is_some() {
        }
        Ok(())
    }

    without_fields!(
        visit_unit(),
        visit_bool(bool),
        visit_i64(i64),
        visit_u64(u64),
        visit_f64(f64),
        visit_str(&str)
    );
}

/// Compares the name of a member without copying it.
struct IsNamed<'a>(&'a str);

impl<'json> DeserializeSeed<'json> for IsNamed<'_> {
    type Value = bool;

    fn deserialize<D: Deserializer<'json>>(self, name: D) -> Result<bool, D::Error> {
        name.deserialize_bytes(self)
    }
}

impl Visitor<'_> for IsNamed<'_> {
    type Value = bool;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a name")
    }

    fn visit_bytes<E>(self, name: &[u8]) -> Result<bool, E> {
        Ok(name == self.0.as_bytes())
    }
}

/// Most entries of one row in one index. It bounds what a single write adds to a flush.
pub const INDEX_TERMS_MAX: usize = 256;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_beyond_the_range_of_doubles_hides_no_other_element() {
        let terms = |number: &str| {
            let json = format!(
                r#"["é\"\\",true,{number},{{"a1":{number}}},{{"a1":[{{"b":-12.5}},{{"b":["3",4]}}]}}]"#
            );
            let mut terms = Vec::new();
            each_json_term(json.as_bytes(), &["a1".into(), "b".into()], &mut |term| {
                terms.push(term.to_term())
            });
            terms
        };
        assert_eq!([terms("1").len(), terms("1e+").len()], [3, 0]);
        for huge in ["1e999", "-1.5E+99999999999", &"9".repeat(400)] {
            assert_eq!(terms(huge), terms("1"), "{huge}");
        }
    }
}
