//! Bases: a JSON value in a map field from which the counter or the set in that field starts.
//!
//! Why: plain JSON has no counters and sets. A document is written with `"stock": 10`, and patched
//! with an addition of -1. If that converted the value into a counter, two concurrent patches would
//! each add the 10.
//! Shape: an integer is the base of a counter, and an array of texts and integers that of a set.
//! Both types stay in the field, and a view joins them (`edits`). The few lines that read them keep
//! a JSON library out of browsers.
//! Source: docs/design/fields.md.

use crate::object::{ContentType, Element, TypeTag, Value};

/// Most bytes of the arrays whose elements are checked for one operation. Guess: reading them takes
/// half a millisecond. A larger value lets one operation occupy the node for longer. With a smaller
/// one, more arrays are judged by their first elements alone.
pub(super) const BASES_BYTES_MAX: usize = 64 << 10;

impl Value {
    /// Returns `Counter` for any JSON number, and `Set` for any JSON array.
    pub(super) fn resembled_type(&self) -> Option<TypeTag> {
        let first =
            self.bytes.iter().take(INDENT_BYTES_MAX).find(|byte| !byte.is_ascii_whitespace());
        match first.filter(|_| self.content_type == ContentType::Json)? {
            b'-' | b'0'..=b'9' => Some(TypeTag::Counter),
            b'[' => Some(TypeTag::Set),
            _ => None,
        }
    }

    /// Returns whether the value is `null` or `{}`.
    pub(crate) fn is_placeholder(&self) -> bool {
        self.content_type == ContentType::Json
            && matches!(self.bytes.first(), Some(b'n' | b'{'))
            && !self.has_members()
    }

    /// Returns whether the value is a JSON object with members.
    pub(super) fn has_members(&self) -> bool {
        let mut start =
            self.bytes.iter().take(INDENT_BYTES_MAX).filter(|byte| !byte.is_ascii_whitespace());
        self.content_type == ContentType::Json
            && start.next() == Some(&b'{')
            && start.next() != Some(&b'}')
    }

    /// Returns whether the value can be the base of this type. A long array is judged by its first
    /// `bytes_left`, which it uses up.
    pub(super) fn is_base_of(&self, tag: TypeTag, bytes_left: &mut usize) -> bool {
        self.resembled_type() == Some(tag)
            && (self.integer().is_some() || self.first_elements(bytes_left).is_some())
    }

    /// Returns the number, if this is the base of a counter: a JSON integer of 64 bits.
    #[must_use]
    pub fn integer(&self) -> Option<i64> {
        self.base_text(TypeTag::Counter)?.parse().ok()
    }

    /// Returns the elements, if this is the base of a set: a JSON array of texts and integers.
    #[must_use]
    pub fn elements(&self) -> Option<Vec<Element>> {
        self.first_elements(&mut { usize::MAX })
    }

    /// Reads elements until their text has used up `bytes_left`, and at least one.
    fn first_elements(&self, bytes_left: &mut usize) -> Option<Vec<Element>> {
        let mut rest =
            self.base_text(TypeTag::Set)?.strip_prefix('[')?.strip_suffix(']')?.trim_ascii();
        let mut elements = Vec::new();
        while !rest.is_empty() {
            let (element, after) = read_element(rest)?;
            elements.push(element);
            *bytes_left = bytes_left.saturating_sub(rest.len() - after.len() + 1);
            if after.is_empty() || *bytes_left == 0 {
                break;
            }
            rest = Some(after.trim_ascii().strip_prefix(',')?.trim_ascii())
                .filter(|rest| !rest.is_empty())?;
        }
        Some(elements)
    }

    fn base_text(&self, tag: TypeTag) -> Option<&str> {
        self.resembled_type().filter(|found| *found == tag)?;
        std::str::from_utf8(self.bytes.trim_ascii()).ok()
    }
}

/// Reads a JSON string or integer, and returns the text after it.
fn read_element(json: &str) -> Option<(Element, &str)> {
    let Some(mut chars) = json.strip_prefix('"').map(str::chars) else {
        let length = json.bytes().take_while(|byte| matches!(byte, b'-' | b'0'..=b'9')).count();
        let (digits, rest) = json.split_at_checked(length)?;
        return Some((Element::Int(digits.parse().ok()?), rest));
    };

    // Escapes name UTF-16 units, two of which can make one character.
    let mut units = Vec::new();
    loop {
        match chars.next()? {
            '"' => return Some((Element::Text(String::from_utf16(&units).ok()?), chars.as_str())),
            '\\' => units.push(match chars.next()? {
                'u' => (0..4).try_fold(0, |unit, _| {
                    Some(unit << 4 | u16::try_from(chars.next()?.to_digit(16)?).ok()?)
                })?,
                escaped => b"\"\\/\x08\x0c\n\r\t"["\"\\/bfnrt".find(escaped)?].into(),
            }),
            plain => units.extend_from_slice(plain.encode_utf16(&mut [0; 2])),
        }
    }
}

/// Most bytes that are searched for the first character of a value.
const INDENT_BYTES_MAX: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;

    fn elements(json: &'static str) -> Option<Vec<Element>> {
        Value::json(json).elements()
    }

    #[test]
    fn only_an_array_of_texts_and_integers_is_the_base_of_a_set() {
        let expected = vec![Element::Text("é\",]\n😀".into()), Element::Int(-7)];
        assert_eq!(elements(r#" [ "é\",]\n\ud83d\ude00" , -7 ] "#), Some(expected));
        assert_eq!(elements("[ ]"), Some(Vec::new()));
        for other in [
            "1",
            "[1.5]",
            "[1,]",
            "[1 2]",
            "[[]]",
            "[null]",
            r#"["a]"#,
            r#"["\ud83d"]"#,
            r#"["\é"]"#,
        ] {
            assert_eq!(elements(other), None, "{other}");
        }
    }
}
