//! The keys that a grant with `keys=` may write.
//!
//! Shape: `PREFIX`, `PREFIX*SUFFIX`, `{time}` or `{time}*SUFFIX`, where `*` stands for any text.
//! Prefix and suffix are percent-encoded as in addresses. `{time}` stands for 13 decimal digits,
//! which are milliseconds since 1970. Keys that begin with them sort by time.
//! Source: docs/guides/write-rules.md#authors.

use std::fmt;

use bytes::Bytes;

use crate::address::{KEY_BYTES_MAX, decode_part, encode_part};
use crate::time::WallTime;

/// How a key must begin and end.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct KeyPattern {
    /// Whether the key begins with a time. The prefix is empty then.
    pub(crate) has_time: bool,
    pub(crate) prefix: Bytes,
    pub(crate) suffix: Bytes,
}

impl KeyPattern {
    /// Reads the text after `keys=`; `None` if it is invalid, limits nothing, or fits no key.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (start, end) = text.split_once(ANY_TEXT).unwrap_or((text, ""));
        let has_time = start == TIME_PLACEHOLDER;
        let prefix = if has_time { "" } else { start };
        if [prefix, end].iter().any(|part| part.contains([ANY_TEXT, '{', '}'])) {
            return None;
        }

        let pattern =
            Self { has_time, prefix: decode_part(prefix).into(), suffix: decode_part(end).into() };
        (1..=KEY_BYTES_MAX).contains(&pattern.bytes_min()).then_some(pattern)
    }

    /// Returns whether a key has this form. It does not compare the time with a clock.
    pub(crate) fn matches(&self, key: &[u8]) -> bool {
        key.len() >= self.bytes_min()
            && (!self.has_time || time_of_key(key).is_some())
            && key.starts_with(&self.prefix)
            && key.ends_with(&self.suffix)
    }

    /// Returns whether this pattern allows all keys that `other` allows.
    pub(crate) fn covers(&self, other: &Self) -> bool {
        (other.has_time || !self.has_time)
            && other.prefix.starts_with(&self.prefix)
            && other.suffix.ends_with(&self.suffix)
    }

    /// Returns the length of the shortest key that matches.
    pub(crate) fn bytes_min(&self) -> usize {
        let time_bytes = if self.has_time { TIME_DIGITS } else { 0 };
        time_bytes + self.prefix.len() + self.suffix.len()
    }

    /// Returns a key that matches.
    pub(crate) fn example(&self) -> Vec<u8> {
        let start = if self.has_time { &[b'0'; TIME_DIGITS][..] } else { &self.prefix };
        [start, &self.suffix].concat()
    }
}

impl fmt::Display for KeyPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.has_time {
            f.write_str(TIME_PLACEHOLDER)?;
        }
        f.write_str(&encode_part(&self.prefix))?;
        if !self.suffix.is_empty() {
            write!(f, "{ANY_TEXT}{}", encode_part(&self.suffix))?;
        }
        Ok(())
    }
}

/// Returns the time with which a key begins, if it has one.
pub(crate) fn time_of_key(key: &[u8]) -> Option<WallTime> {
    let mut ms = 0;
    for digit in key.get(..TIME_DIGITS)? {
        ms = 10 * ms + u64::from(char::from(*digit).to_digit(10)?);
    }
    Some(WallTime(ms))
}

pub(crate) const ANY_TEXT: char = '*';
pub(crate) const TIME_PLACEHOLDER: &str = "{time}";
/// Digits of a time in a key. They last until the year 2286.
pub(crate) const TIME_DIGITS: usize = 13;

#[cfg(test)]
mod tests {
    use super::*;

    fn pattern(text: &str) -> KeyPattern {
        KeyPattern::parse(text).unwrap()
    }

    #[test]
    fn a_pattern_fixes_the_beginning_and_the_end_of_a_key() {
        for (text, key, matches) in [
            ("ada:", "ada:1", true),
            ("ada:", "1:ada:", false),
            ("*:ada", "1:ada", true),
            ("*:ada", "1:ada:bob", false),
            ("a:*:a", "a:a", false),
            ("{time}*:ada", "1800000000000-x:ada", true),
            ("{time}*:ada", "180000000000:ada", false),
            ("{time}", "+800000000000", false),
            ("a%2A", "a*b", true),
            ("a%2A", "ab", false),
        ] {
            assert_eq!(pattern(text).matches(key.as_bytes()), matches, "{text} {key}");
            assert_eq!(pattern(text).to_string(), text);
        }
        for text in ["", "*", "a*b*c", "a{time}", "{time}a", "*{time}", "{user}:"] {
            assert_eq!(KeyPattern::parse(text), None, "{text}");
        }
    }

    #[test]
    fn a_pattern_covers_only_narrower_ones() {
        assert!(pattern("*:ada").covers(&pattern("{time}*1:ada")));
        for (wide, other) in [("{time}*:ada", "*:ada"), ("*:ada", "1:ada"), ("1", "{time}")] {
            assert!(!pattern(wide).covers(&pattern(other)), "{wide} {other}");
        }
    }
}
