//! Reads the parts of a JSON text without building a tree, which can take a hundred times the
//! memory of the text.
//!
//! Invariant: parts are slices of the text, so numbers keep their digits.

use std::borrow::Cow;
use std::fmt;
use std::marker::PhantomData;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde::de::{Deserializer as _, Error as _, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::Deserializer;
use serde_json::value::RawValue;

/// Checks a JSON text, and removes the white space between its tokens.
///
/// # Errors
/// The text is not JSON.
pub fn compact(text: &str) -> serde_json::Result<String> {
    // Some programs on Windows begin a text with a byte order mark.
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    serde_json::from_str::<IgnoredAny>(text)?;

    // The text between white space is copied in runs.
    let mut compact = String::with_capacity(text.len());
    let mut run_start = 0;
    let mut bytes = text.bytes().enumerate();
    while let Some((at, byte)) = bytes.next() {
        if byte == b'"' {
            // Skip to the end of the string. A backslash escapes the byte after it.
            while let Some((_, b'\\')) = bytes.find(|(_, byte)| matches!(byte, b'"' | b'\\')) {
                bytes.next();
            }
        } else if byte.is_ascii_whitespace() {
            compact.push_str(text.get(run_start..at).unwrap_or_default());
            run_start = at + 1;
        }
    }
    compact.push_str(text.get(run_start..).unwrap_or_default());
    compact.shrink_to_fit();
    Ok(compact)
}

/// Replaces each lone surrogate of a JSON text by U+FFFD, as browsers do when they encode a string
/// in UTF-8.
pub(crate) fn well_formed(text: &str) -> Cow<'_, str> {
    let unit = |at: usize| u16::from_str_radix(text.get(at..at + 6)?.strip_prefix(r"\u")?, 16).ok();
    let mut formed = Cow::Borrowed(text);
    let mut at = 0;
    while let Some(offset) = text.get(at..).and_then(|rest| rest.find('\\')) {
        at += offset;
        match unit(at) {
            Some(0xd800..=0xdbff) if matches!(unit(at + 6), Some(0xdc00..=0xdfff)) => at += 6,
            Some(0xd800..=0xdfff) => formed.to_mut().replace_range(at..at + 6, r"\ufffd"),
            _ => {}
        }
        at += 2;
    }
    formed
}

/// Returns the members of an object in the order of the text, with duplicates. Fails beyond
/// `count_max` of them, and if a name has a lone surrogate, which a `String` cannot hold.
pub(crate) fn members(text: &str, count_max: usize) -> serde_json::Result<Vec<(String, &str)>> {
    read_members(text, count_max)
}

/// Returns all members of an object, with each name as the JSON string that the text has.
pub(crate) fn raw_members(text: &str) -> serde_json::Result<Vec<(&RawValue, &str)>> {
    read_members(text, usize::MAX)
}

fn read_members<'a, Name: Deserialize<'a>>(
    text: &'a str,
    count_max: usize,
) -> serde_json::Result<Vec<(Name, &'a str)>> {
    let mut reader = Deserializer::from_str(text);
    let members = reader.deserialize_map(MemberList { count_max, name: PhantomData })?;
    reader.end().map(|()| members)
}

/// Calls `visit` with each element of an array.
pub(crate) fn each_element<'a>(
    text: &'a str,
    visit: &mut dyn FnMut(&'a str),
) -> serde_json::Result<()> {
    let mut reader = Deserializer::from_str(text);
    reader.deserialize_seq(EachElement(visit))?;
    reader.end()
}

/// Returns the numbers in a valid JSON text, at any depth.
pub(crate) fn numbers(text: &str) -> impl Iterator<Item = &str> {
    let mut is_in_string = false;
    let mut is_escaped = false;
    let is_separator = move |c: char| {
        let was_in_string = is_in_string;
        is_in_string ^= c == '"' && !is_escaped;
        is_escaped = c == '\\' && !is_escaped;
        was_in_string || !(c.is_ascii_digit() || "+-.eE".contains(c))
    };
    // `true` and `false` leave an `e`.
    text.split(is_separator)
        .filter(|token| token.starts_with(|c: char| c == '-' || c.is_ascii_digit()))
}

/// Returns a text as a JSON string.
pub(crate) fn quoted(text: &str) -> String {
    serde_json::to_string(text).expect("any text can be written as JSON")
}

/// Appends a text as a JSON string.
pub fn write_quoted(text: &str, out: &mut String) {
    // Without an early exit, the loop compiles to vector instructions.
    let needs_escapes = text
        .bytes()
        .fold(false, |found, byte| found | (byte < b' ') | (byte == b'"') | (byte == b'\\'));
    if needs_escapes {
        out.push_str(&quoted(text));
    } else {
        out.push('"');
        out.push_str(text);
        out.push('"');
    }
}

/// Returns the array of these JSON texts.
pub(crate) fn array(elements: impl IntoIterator<Item = String>) -> String {
    format!("[{}]", elements.into_iter().collect::<Vec<_>>().join(","))
}

/// Returns the object of these names and JSON texts.
pub(crate) fn object(
    members: impl IntoIterator<Item = (impl AsRef<str>, impl AsRef<str>)>,
) -> String {
    let mut text = String::from("{");
    for (name, json) in members {
        let separator = if text.len() > 1 { "," } else { "" };
        text.extend([separator, &quoted(name.as_ref()), ":", json.as_ref()]);
    }
    text + "}"
}

struct MemberList<Name> {
    count_max: usize,
    name: PhantomData<Name>,
}

impl<'a, Name: Deserialize<'a>> Visitor<'a> for MemberList<Name> {
    type Value = Vec<(Name, &'a str)>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'a>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut members = Vec::new();
        while let Some((name, value)) = map.next_entry::<Name, &RawValue>()? {
            if members.len() == self.count_max {
                return Err(A::Error::custom(format_args!(
                    "an object has more than {} members",
                    self.count_max
                )));
            }
            members.push((name, value.get()));
        }
        Ok(members)
    }
}

struct EachElement<'a, 'v>(&'v mut dyn FnMut(&'a str));

impl<'a> Visitor<'a> for EachElement<'a, '_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array")
    }

    fn visit_seq<A: SeqAccess<'a>>(self, mut elements: A) -> Result<(), A::Error> {
        while let Some(element) = elements.next_element::<&RawValue>()? {
            self.0(element.get());
        }
        Ok(())
    }
}

/// Returns the member with which a JSON object holds bytes.
pub(crate) fn base64(bytes: &[u8]) -> (&'static str, String) {
    ("base64", quoted(&STANDARD.encode(bytes)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_loses_white_space_and_nothing_else() {
        let text = "\u{feff} { \"b\" : [ 1.50 , 2e3 ],\r\n \"a\": \"x \\\" y\\\\\" , \"n\" : 123456789012345678901 } \n";
        assert_eq!(
            compact(text).unwrap(),
            r#"{"b":[1.50,2e3],"a":"x \" y\\","n":123456789012345678901}"#
        );
        for wrong in ["", "1 2", "milk"] {
            assert!(compact(wrong).is_err(), "{wrong}");
        }
    }
}
