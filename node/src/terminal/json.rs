//! Lays out JSON for a terminal: indented, coloured, and without control characters.
//!
//! The text is cut into tokens, and never parsed into values. So numbers keep their digits, and
//! members their order.
//! Invariant: without its colours, the result is JSON with the same value.

use std::fmt::Write as _;

use clap::builder::styling::{AnsiColor, Style};
use serde::de::IgnoredAny;
use shoal_protocol::access::is_formatting;

/// How JSON is shown.
#[derive(Clone, Copy, Debug)]
pub(super) struct JsonLayout {
    /// Whether each member and element has a line of its own.
    pub(super) is_indented: bool,
    pub(super) is_coloured: bool,
}

impl JsonLayout {
    /// Returns the text to show; `None` if `json` is not JSON.
    pub(super) fn apply(self, json: &str) -> Option<String> {
        serde_json::from_str::<IgnoredAny>(json).ok()?;

        let mut shown = String::with_capacity(2 * json.len());
        let mut depth = 0;
        let mut tokens = tokens(json).peekable();
        while let Some(token) = tokens.next() {
            match token {
                "{" | "[" => {
                    shown.push_str(token);
                    // An empty object or array stays on its line.
                    if let Some(end) = tokens.next_if(|next| matches!(*next, "}" | "]")) {
                        shown.push_str(end);
                    } else {
                        depth += 1;
                        self.break_line(depth, &mut shown);
                    }
                }
                "}" | "]" => {
                    depth -= 1;
                    self.break_line(depth, &mut shown);
                    shown.push_str(token);
                }
                "," => {
                    shown.push(',');
                    self.break_line(depth, &mut shown);
                }
                ":" => shown.push_str(if self.is_indented { ": " } else { ":" }),
                name if tokens.peek() == Some(&":") => self.push(name, NAME, &mut shown),
                scalar => self.push(scalar, style_of(scalar), &mut shown),
            }
        }
        Some(shown)
    }

    fn break_line(self, depth: usize, shown: &mut String) {
        if self.is_indented {
            shown.push('\n');
            shown.push_str(&"  ".repeat(depth.min(INDENTED_LEVELS_MAX)));
        }
    }

    /// Appends a name or a scalar. JSON allows some control characters in its strings, such as
    /// U+009B, which begins an escape sequence. They become JSON's own escapes.
    fn push(self, token: &str, style: Style, shown: &mut String) {
        let style = if self.is_coloured { style } else { Style::new() };
        // Writing to a string cannot fail.
        let _ = write!(shown, "{style}");
        for character in token.chars() {
            if is_formatting(character) {
                let _ = write!(shown, "\\u{:04x}", u32::from(character));
            } else {
                shown.push(character);
            }
        }
        let _ = write!(shown, "{style:#}");
    }
}

/// Returns the tokens of valid JSON, without the white space between them.
fn tokens(json: &str) -> impl Iterator<Item = &str> {
    let mut rest = json;
    std::iter::from_fn(move || {
        rest = rest.trim_ascii_start();
        let length = match rest.chars().next()? {
            '"' => string_length(rest),
            '{' | '}' | '[' | ']' | ',' | ':' => 1,
            _ => rest.find([',', '}', ']', ' ', '\t', '\r', '\n']).unwrap_or(rest.len()),
        };
        let (token, after) = rest.split_at(length);
        rest = after;
        Some(token)
    })
}

/// Returns the length in bytes of the string at the beginning of `json`, with both quotes.
fn string_length(json: &str) -> usize {
    let mut is_escaped = false;
    for (index, byte) in json.bytes().enumerate().skip(1) {
        if byte == b'"' && !is_escaped {
            return index + 1;
        }
        is_escaped = byte == b'\\' && !is_escaped;
    }
    json.len()
}

fn style_of(scalar: &str) -> Style {
    match scalar {
        "null" => Style::new().dimmed(),
        "true" | "false" => AnsiColor::Magenta.on_default(),
        text if text.starts_with('"') => AnsiColor::Green.on_default(),
        _ => AnsiColor::Cyan.on_default(),
    }
}

/// The names of members look as in jq.
const NAME: Style = AnsiColor::Blue.on_default().bold();
/// Deeper levels are not indented further. Otherwise a stored megabyte of brackets would print
/// gigabytes of spaces.
const INDENTED_LEVELS_MAX: usize = 32;

#[cfg(test)]
mod tests {
    use super::*;

    const INDENTED: JsonLayout = JsonLayout { is_indented: true, is_coloured: false };
    const COLOURED: JsonLayout = JsonLayout { is_indented: false, is_coloured: true };

    #[test]
    fn indented_json_keeps_its_digits_its_order_and_its_strings() {
        let json = r#"{"z":1.10e3 , "a":[{},[ ],null],"{\"\\":"ö, [x]: \\"}"#;
        let expected = r#"{
  "z": 1.10e3,
  "a": [
    {},
    [],
    null
  ],
  "{\"\\": "ö, [x]: \\"
}"#;
        assert_eq!(INDENTED.apply(json).unwrap(), expected);
    }

    #[test]
    fn a_name_has_another_colour_than_a_text() {
        assert_eq!(
            COLOURED.apply(r#"{"a":"a"}"#).unwrap(),
            "{\u{1b}[1m\u{1b}[34m\"a\"\u{1b}[0m:\u{1b}[32m\"a\"\u{1b}[0m}"
        );
    }

    #[test]
    fn json_for_a_terminal_has_no_control_characters_and_the_same_value() {
        let text = "ö\u{1b}[2J\u{9b}2J\u{202e}\u{7f}\n";
        let json = format!("\r{}\r", serde_json::to_string(text).unwrap());
        let shown = INDENTED.apply(&json).unwrap();
        assert!(!shown.contains(is_formatting), "{shown:?}");
        assert_eq!(serde_json::from_str::<String>(&shown).unwrap(), text);
    }

    #[test]
    fn other_text_is_not_laid_out() {
        for text in ["", "milk", "]", "{\"a\":", "1\t2", "\"\u{1b}[2J\""] {
            assert_eq!(INDENTED.apply(text), None, "{text:?}");
        }
    }

    #[test]
    fn deep_nesting_does_not_square_the_output() {
        let json = "[".repeat(10_000) + &"]".repeat(10_000);
        assert!(INDENTED.apply(&json).unwrap().len() < 100 * json.len());
    }
}
