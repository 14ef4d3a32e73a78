//! Recognizes the stored JSON that can be copied into a response as it is.
//!
//! Nodes do not check what native clients call JSON, so a value such as `1,"admin":true` can be
//! stored. Nearly all values are valid and have no white space, and one pass proves that. The
//! others are left to a parser.
//! Shape: each function takes the text from the start of its token, and returns what follows the
//! token; `None` if it is not there.
//! Source: the grammar of RFC 8259, without `ws`.

use crate::object::{ContentType, JSON_DEPTH_MAX, Value};

impl Value {
    /// Returns the text of a JSON value if it is valid, has no white space between its tokens, and
    /// is nested at most `JSON_DEPTH_MAX` deep.
    #[must_use]
    pub fn verbatim_json(&self) -> Option<&str> {
        verbatim_json(&self.content_type, &self.bytes)
    }
}

/// Does the same for the parts of a value.
pub(super) fn verbatim_json<'a>(content_type: &ContentType, bytes: &'a [u8]) -> Option<&'a str> {
    if *content_type != ContentType::Json || !value(bytes, 0)?.is_empty() {
        return None;
    }
    str::from_utf8(bytes).ok()
}

/// Passes over a value inside of `depth` arrays and objects.
fn value(text: &[u8], depth: usize) -> Option<&[u8]> {
    match text.split_first()? {
        (b'"', rest) => string(rest),
        (b'[' | b'{', _) if depth == JSON_DEPTH_MAX => None,
        (b'[', rest) => array(rest, depth + 1),
        (b'{', rest) => object(rest, depth + 1),
        (b't', rest) => rest.strip_prefix(b"rue"),
        (b'f', rest) => rest.strip_prefix(b"alse"),
        (b'n', rest) => rest.strip_prefix(b"ull"),
        (b'-', rest) => number(rest),
        _ => number(text),
    }
}

/// Passes over an array, after its opening bracket.
fn array(mut text: &[u8], depth: usize) -> Option<&[u8]> {
    if let [b']', rest @ ..] = text {
        return Some(rest);
    }
    loop {
        match value(text, depth)? {
            [b',', rest @ ..] => text = rest,
            [b']', rest @ ..] => return Some(rest),
            _ => return None,
        }
    }
}

/// Passes over an object, after its opening brace.
fn object(mut text: &[u8], depth: usize) -> Option<&[u8]> {
    if let [b'}', rest @ ..] = text {
        return Some(rest);
    }
    loop {
        let [b'"', name @ ..] = text else { return None };
        let [b':', member @ ..] = string(name)? else { return None };
        match value(member, depth)? {
            [b',', rest @ ..] => text = rest,
            [b'}', rest @ ..] => return Some(rest),
            _ => return None,
        }
    }
}

/// Passes over a string, after its opening quote.
fn string(mut text: &[u8]) -> Option<&[u8]> {
    loop {
        text = match text {
            [b'"', rest @ ..] => return Some(rest),
            [b'\\', rest @ ..] => escape(rest)?,
            [b' '..=u8::MAX, rest @ ..] => rest,
            // The text has ended, or has a control character.
            _ => return None,
        };
    }
}

/// Passes over an escape, after its backslash.
fn escape(text: &[u8]) -> Option<&[u8]> {
    match text.split_first()? {
        (b'"' | b'\\' | b'/' | b'b' | b'f' | b'n' | b'r' | b't', rest) => Some(rest),
        (b'u', rest) => {
            let (code, rest) = rest.split_at_checked(4)?;
            code.iter().all(u8::is_ascii_hexdigit).then_some(rest)
        }
        _ => None,
    }
}

/// Passes over a number, after its sign.
fn number(text: &[u8]) -> Option<&[u8]> {
    // No digit may follow a leading zero.
    let mut text = if let [b'0', rest @ ..] = text { rest } else { digits(text)? };
    if let [b'.', fraction @ ..] = text {
        text = digits(fraction)?;
    }
    match text {
        [b'e' | b'E', b'+' | b'-', exponent @ ..] | [b'e' | b'E', exponent @ ..] => {
            digits(exponent)
        }
        _ => Some(text),
    }
}

/// Passes over one digit or more.
fn digits(text: &[u8]) -> Option<&[u8]> {
    let mut after = text;
    while let [b'0'..=b'9', rest @ ..] = after {
        after = rest;
    }
    (after.len() < text.len()).then_some(after)
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::{Index, select};

    use super::*;
    use crate::json;

    /// Asserts that a text is verbatim exactly if the parser accepts it and leaves it unchanged.
    fn compare(bytes: &[u8]) {
        let value = Value::json(bytes.to_vec());
        let is_unchanged = |text: &&str| json::compact(text).is_ok_and(|compact| compact == **text);
        let expected =
            value.json_text().filter(is_unchanged).filter(|_| value.excess_depth().is_none());
        assert_eq!(value.verbatim_json(), expected, "{}", bytes.escape_ascii());
    }

    fn valid() -> impl Strategy<Value = String> {
        let string = r#""([a é]|\\["\\/bfnrt]|\\u[0-9a-fA-F]{4}){0,3}""#;
        let number = r"-?(0|[1-9][0-9]?)(\.[0-9]{1,2})?([eE][+-]?[0-9]{1,3})?";
        prop_oneof![string, number, "true|false|null"].prop_recursive(3, 12, 3, move |inner| {
            let member = (string, inner.clone()).prop_map(|(name, json)| format!("{name}:{json}"));
            prop_oneof![
                vec(inner, 0..3).prop_map(json::array),
                vec(member, 0..3).prop_map(|members| format!("{{{}}}", members.join(","))),
            ]
        })
    }

    #[test]
    fn each_short_text_is_verbatim_exactly_if_the_parser_leaves_it_unchanged() {
        let alphabet = br#"[]{}",:01-.e\ "#;
        let mut texts = vec![Vec::new()];
        for _ in 0..=4 {
            let mut longer = Vec::new();
            for text in &texts {
                compare(text);
                longer.extend(alphabet.map(|byte| [text.as_slice(), &[byte]].concat()));
            }
            texts = longer;
        }
    }

    #[test]
    fn no_deeper_nesting_than_the_limit_is_verbatim() {
        for depth in [JSON_DEPTH_MAX, JSON_DEPTH_MAX + 1, 100_000] {
            compare(["[".repeat(depth), "]".repeat(depth)].concat().as_bytes());
            compare([r#"{"a":"#.repeat(depth), "1".into(), "}".repeat(depth)].concat().as_bytes());
        }
    }

    proptest! {
        #[test]
        fn a_text_with_one_wrong_byte_is_judged_as_the_parser_judges_it(
            text in valid(),
            at: Index,
            other in select(b"[]{}\",:0-+.eug\\ \t\n\x00\x1f\x7f\xff".as_slice()),
        ) {
            let bytes = text.as_bytes();
            prop_assert!(verbatim_json(&ContentType::Json, bytes).is_some());

            let (before, after) = bytes.split_at(at.index(bytes.len()));
            compare(before);
            compare(&[before, &after[1..]].concat());
            compare(&[before, &[other], after].concat());
            compare(&[before, &[other], &after[1..]].concat());
        }
    }
}
