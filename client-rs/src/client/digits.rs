//! Keeps the digits of numbers that were read as `f64`, and are written back unchanged.
//!
//! An application that reads a document, changes one field and writes it back would otherwise round
//! the long numbers in all other fields. A number is unchanged if the read had the same `f64` under
//! the same names. Positions in arrays do not matter, so elements can move. Numbers that share an
//! `f64` are matched in their order.
//! Source: docs/guides/documents.md#values-that-are-not-json.
//! Invariant: a number of any other type is written as it is, because its caller can see all its
//! digits.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::ops::Range;

use serde::Serialize;
use serde_json::ser::{CompactFormatter, Formatter, Serializer};
use shoal_protocol::object::{ContentType, Value};

use crate::error::Error;
use crate::value::{json_text, wrong};

/// Encodes `value` as JSON, with the digits that its unchanged numbers have in the values that were
/// `read`.
pub(super) fn json_after<T: Serialize + ?Sized>(
    read: &[Value],
    value: &T,
) -> Result<String, Error> {
    let plain = json_text(value)?;
    // Collect the text of each number that was read.
    let mut stored = BTreeMap::<NumberId, VecDeque<&str>>::new();
    for one in read.iter().rev().filter(|one| one.content_type == ContentType::Json) {
        let text = str::from_utf8(&one.bytes).unwrap_or_default();
        for (id, range) in numbers(text) {
            stored.entry(id).or_default().push_back(&text[range]);
        }
    }
    if stored.is_empty() {
        return Ok(plain);
    }

    // Encode the value again with a mark before each `f64`, and put the stored text in its place.
    let mut serializer = Serializer::with_formatter(Vec::new(), FloatMarker);
    value.serialize(&mut serializer).map_err(wrong)?;
    let marked = String::from_utf8(serializer.into_inner()).map_err(wrong)?;
    let mut json = String::new();
    let mut copied = 0;
    for (id, range) in numbers(&marked) {
        if let Some(digits) = stored.get_mut(&id).and_then(VecDeque::pop_front)
            && marked[..range.start].ends_with(MARK)
        {
            json.extend([&marked[copied..range.start], digits]);
            copied = range.end;
        }
    }
    json.push_str(&marked[copied..]);
    Ok(json.replace(MARK, ""))
}

/// A hash of the names that lead to a number, and the bits of its `f64`.
type NumberId = (u64, u64);

/// Returns the numbers of a JSON text, in order.
fn numbers(text: &str) -> Vec<(NumberId, Range<usize>)> {
    let mut found = Vec::new();
    let mut outer = Vec::new();
    let mut names = 0_u64;
    let mut string = "";
    let mut bytes = text.bytes().enumerate().peekable();
    while let Some((start, byte)) = bytes.next() {
        match byte {
            b'{' => outer.push(names),
            b'}' => names = outer.pop().unwrap_or_default(),
            b'"' => {
                // Find the end of the string, and skip each escaped character.
                while let Some((_, b'\\')) = bytes.find(|(_, byte)| matches!(byte, b'"' | b'\\')) {
                    bytes.next();
                }
                string = &text[start..bytes.peek().map_or(text.len(), |(end, _)| *end)];
            }
            b':' => {
                let mut hasher = DefaultHasher::new();
                (outer.last(), serde_json::from_str::<String>(string).ok()).hash(&mut hasher);
                names = hasher.finish();
            }
            b'-' | b'0'..=b'9' => {
                while bytes.next_if(|(_, byte)| b"0123456789.eE+-".contains(byte)).is_some() {}
                let range = start..bytes.peek().map_or(text.len(), |(end, _)| *end);
                if let Ok(number) = serde_json::from_str::<f64>(&text[range.clone()]) {
                    found.push(((names, number.to_bits()), range));
                }
            }
            _ => {}
        }
    }
    found
}

/// Writes `MARK` before each `f64`.
struct FloatMarker;

impl Formatter for FloatMarker {
    fn write_f64<W: io::Write + ?Sized>(&mut self, writer: &mut W, value: f64) -> io::Result<()> {
        writer.write_all(MARK.as_bytes())?;
        CompactFormatter.write_f64(writer, value)
    }
}

/// No JSON text contains this.
const MARK: &str = "\0";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unchanged_floats_keep_their_digits() {
        let long = |text: &str| text.replace('~', "000000000000000000000");
        for (read, written, wanted) in [
            ("0.1~1", "0.1", "0.1~1"),
            ("0.1~1", "0.2", "0.2"),
            ("[1~1, 1e-400]", "[0.0,1e22]", "[1e-400,1~1]"),
            ("[7,0.1~1,{\"a\":1},0.1~2]", "[0.1,0.1,0.1]", "[0.1~1,0.1~2,0.1]"),
            (r#"{"\u0062":0.1~1}"#, r#"{"a":{"b":0.1},"b":0.1}"#, r#"{"a":{"b":0.1},"b":0.1~1}"#),
            ("[0.1~1]", r#"["\"0.1{",0.1]"#, r#"["\"0.1{",0.1~1]"#),
            ("9007199254740993", "9007199254740992", "9007199254740992"),
        ] {
            let written: serde_json::Value = serde_json::from_str(written).unwrap();
            assert_eq!(json_after(&[Value::json(long(read))], &written).unwrap(), long(wanted));
        }
    }
}
