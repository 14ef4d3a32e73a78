//! Terms: the values that conditions compare, and their bytes in indexes and cursors.
//!
//! Shape of a key: a tag, then nothing for null, one byte for a boolean, ten for a number, and for a text its first 128
//! bytes, each plus one, and a zero. UTF-8 has no byte 255, so nothing needs an escape.
//! Invariants: keys sort like their terms, except that texts with the same first 128 bytes have the same key. No key is
//! the beginning of another one.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::json;

/// A scalar of JSON. Types sort in the order of the variants. `Display` writes JSON.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Term {
    /// An explicit `null`. A missing field has no term.
    Null,
    /// `false` sorts before `true`.
    Bool(bool),
    /// A number.
    Number(Number),
    /// Texts sort by their bytes in UTF-8.
    Text(String),
}

/// A double or an integer of 64 bits. The two kinds compare exactly, by their values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Number {
    /// The bits of the nearest double, changed so that they sort like its value.
    nearest: u64,
    /// `EXACT` plus the difference to that double, which is at most 1,024.
    rest: u16,
}

/// The bytes by which a term sorts: at most `TERM_KEY_BYTES_MAX`. Other bytes can follow them without a separator.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct TermKey(pub Bytes);

impl Term {
    /// Reads a JSON text; `None` if it is an array, an object or invalid.
    #[must_use]
    pub fn from_json(json: &str) -> Option<Self> {
        Self::from_valid_json(serde_json::from_str::<&serde_json::value::RawValue>(json).ok()?.get())
    }

    /// Does the same for a text that is known to be JSON, and has no white space around it.
    pub(super) fn from_valid_json(json: &str) -> Option<Self> {
        match json.as_bytes().first()? {
            b'[' | b'{' => None,
            b'n' => Some(Self::Null),
            b't' | b'f' => Some(Self::Bool(json == "true")),
            b'"' => serde_json::from_str(json).ok().map(Self::Text),
            // The standard library finds the nearest double, as browsers do. serde_json can miss it by one bit.
            _ => (json.parse::<i64>().map(Self::from))
                .or_else(|_| json.parse::<u64>().map(Self::from))
                .or_else(|_| json.parse::<f64>().map(Self::from))
                .ok(),
        }
    }

    /// Returns the bytes by which the term sorts.
    #[must_use]
    pub fn key(&self) -> TermKey {
        let bytes = match self {
            Self::Null => vec![NULL],
            Self::Bool(value) => vec![BOOL, u8::from(*value)],
            Self::Number(Number { nearest, rest }) => {
                [&[NUMBER][..], &nearest.to_be_bytes(), &rest.to_be_bytes()].concat()
            }
            Self::Text(text) => open_text_key(text).chain([0]).collect(),
        };
        TermKey(bytes.into())
    }

    /// Returns the first byte of the keys of this type.
    pub(super) const fn tag(&self) -> u8 {
        match self {
            Self::Null => NULL,
            Self::Bool(_) => BOOL,
            Self::Number(_) => NUMBER,
            Self::Text(_) => TEXT,
        }
    }

    /// Returns whether other terms have the same key.
    pub(super) const fn shares_key(&self) -> bool {
        self.text_bytes() >= SORTED_BYTES_MAX
    }

    /// Returns the length of a text; 0 for other types.
    pub(super) const fn text_bytes(&self) -> usize {
        if let Self::Text(text) = self { text.len() } else { 0 }
    }
}

/// Returns the bytes with which the keys of all texts begin that begin with `text`.
pub(super) fn open_text_key(text: &str) -> impl Iterator<Item = u8> {
    [TEXT].into_iter().chain(text.bytes().take(SORTED_BYTES_MAX).map(|byte| byte + 1))
}

impl Number {
    fn of_double(double: f64) -> Self {
        // The addition turns -0 into 0.
        let bits = (double + 0.0).to_bits();
        Self { nearest: if bits & SIGN == 0 { bits | SIGN } else { !bits }, rest: EXACT }
    }

    fn of_integer(integer: i128) -> Self {
        let double = integer as f64;
        Self { rest: (i128::from(EXACT) + integer - double as i128) as u16, ..Self::of_double(double) }
    }

    /// Returns whether a JSON text can have this number. A message can bring any bits.
    pub(super) fn is_valid(self) -> bool {
        let (double, integer) = (self.double(), self.integer());
        let has_64_bits = (i128::from(i64::MIN)..=i128::from(u64::MAX)).contains(&integer);
        !double.is_nan() && self == Self::of_double(double) || has_64_bits && self == Self::of_integer(integer)
    }

    fn double(self) -> f64 {
        f64::from_bits(if self.nearest & SIGN == 0 { !self.nearest } else { self.nearest ^ SIGN })
    }

    fn integer(self) -> i128 {
        (self.double() as i128).saturating_add(i128::from(self.rest) - i128::from(EXACT))
    }
}

impl TermKey {
    /// The position of every object in the order of the keys.
    pub const NONE: Self = Self(Bytes::new());
    /// The index entry of a wild row. It sorts before all terms.
    pub const WILD: Self = Self(Bytes::from_static(&[WILD]));

    /// Splits bytes into the key with which they begin, which may be `WILD`, and the rest; `None` if there is no key.
    #[must_use]
    pub fn split(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
        bytes.split_at_checked(match *bytes.first()? {
            WILD | NULL => 1,
            BOOL => 2,
            NUMBER => 11,
            TEXT => 1 + bytes.iter().take(TERM_KEY_BYTES_MAX).position(|byte| *byte == 0)?,
            _ => return None,
        })
    }
}

impl AsRef<[u8]> for TermKey {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Display for Term {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Null => f.write_str("null"),
            Self::Bool(value) => value.fmt(f),
            Self::Number(number) => number.fmt(f),
            Self::Text(text) => f.write_str(&json::quoted(text)),
        }
    }
}

impl fmt::Display for Number {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let double = self.double();
        if double.is_infinite() {
            write!(f, "{}e999", double.signum())
        } else if double.fract() == 0.0 && double.abs() <= u64::MAX as f64 {
            self.integer().fmt(f)
        } else {
            write!(f, "{double:?}")
        }
    }
}

macro_rules! terms_from {
    ($($($source:ty),+ => $convert:expr;)+) => {$($(
        impl From<$source> for Term {
            fn from(value: $source) -> Self {
                let convert: fn($source) -> Self = $convert;
                convert(value)
            }
        }
    )+)+};
}

terms_from! {
    bool => Self::Bool;
    i32, i64, u32, u64 => |integer| Self::Number(Number::of_integer(i128::from(integer)));
    // JSON has no NaN, and its writers put `null` in its place.
    f64 => |double| if double.is_nan() { Self::Null } else { Self::Number(Number::of_double(double)) };
    &str => |text| Self::Text(text.to_owned());
    String => Self::Text;
}

/// Longest key of a term, in bytes.
pub const TERM_KEY_BYTES_MAX: usize = SORTED_BYTES_MAX + 2;
/// Bytes of a text that decide its position. Guess: enough for names and addresses, and small for an index entry.
const SORTED_BYTES_MAX: usize = 128;

const WILD: u8 = 0;
pub(super) const NULL: u8 = 1;
const BOOL: u8 = 2;
const NUMBER: u8 = 3;
pub(super) const TEXT: u8 = 4;

const SIGN: u64 = 1 << 63;
/// The rest of a number that is a double.
const EXACT: u16 = 1 << 15;
