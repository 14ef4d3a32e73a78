//! Prepares JSON for storage: removes the white space between its tokens, so that a value is one line and fits
//! into a record. Also counts the items of a list before they are decoded.
//!
//! Invariant: numbers, strings and the order of members stay as they were written.

use serde::de::IgnoredAny;

/// Checks a JSON text, and removes the white space between its tokens.
///
/// # Errors
/// The text is not JSON.
pub fn compact(text: &str) -> serde_json::Result<String> {
    // Some programs on Windows begin a text with a byte order mark.
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    serde_json::from_str::<IgnoredAny>(text)?;
    let mut in_string = false;
    let mut escaped = false;
    let keep = |c: &char| {
        let ends = in_string && *c == '"' && !escaped;
        let begins = !in_string && *c == '"';
        escaped = in_string && *c == '\\' && !escaped;
        if ends || begins {
            in_string = begins;
        }
        in_string || !c.is_ascii_whitespace()
    };
    Ok(text.chars().filter(keep).collect())
}

/// Counts the items of a JSON list without keeping them. A decoded item can take many times the memory of its text.
///
/// # Errors
/// The text is not a JSON list.
pub fn items_count(text: &[u8]) -> serde_json::Result<usize> {
    serde_json::from_slice::<Vec<IgnoredAny>>(text).map(|items| items.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_loses_white_space_and_nothing_else() {
        let text =
            "\u{feff} { \"b\" : [ 1.50 , 2e3 ],\r\n \"a\": \"x \\\" y\\\\\" , \"n\" : 123456789012345678901 } \n";
        assert_eq!(compact(text).unwrap(), r#"{"b":[1.50,2e3],"a":"x \" y\\","n":123456789012345678901}"#);
        for wrong in ["", "1 2", "milk"] {
            assert!(compact(wrong).is_err(), "{wrong}");
        }
    }
}
