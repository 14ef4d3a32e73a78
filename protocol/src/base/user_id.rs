//! The ids of users and of their groups.
//!
//! Source: docs/design/login.md#names.
//! Invariant: an id has exactly one text, so it names exactly one collection.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The text is not the id of a user or a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("an id must have 32 hexadecimal digits in lower case")]
pub struct InvalidId;

macro_rules! hex_id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub struct $name(#[serde(with = "serde_bytes")] pub [u8; 16]);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:032x}", u128::from_be_bytes(self.0))
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(self, f)
            }
        }

        impl FromStr for $name {
            type Err = InvalidId;

            fn from_str(text: &str) -> Result<Self, InvalidId> {
                let Some((id, [])) = split_id(text.as_bytes()) else { return Err(InvalidId) };
                Ok(Self(id))
            }
        }
    };
}

hex_id! {
    /// A hash of a provider's URL and a token's `sub`. Its text has 32 hexadecimal digits in lower
    /// case.
    UserId
}
hex_id! {
    /// The id of a group. Its text has 32 hexadecimal digits in lower case.
    GroupId
}

impl UserId {
    /// Returns the id of a provider's subject. Names of collections contain it, so the function can
    /// never change.
    #[must_use]
    pub fn of(issuer_url: &str, subject: &str) -> Self {
        let length = (issuer_url.len() as u64).to_be_bytes();
        let hash = blake3::derive_key(
            "shoal user id",
            &[&length, issuer_url.as_bytes(), subject.as_bytes()].concat(),
        );
        Self(*hash.first_chunk().expect("a hash has 32 bytes"))
    }
}

/// Reads the id with which a text begins, and returns it with the rest.
pub(crate) fn split_id(text: &[u8]) -> Option<([u8; 16], &[u8])> {
    let (digits, rest) = text.split_at_checked(32)?;
    let value =
        |digit: &u8| char::from(*digit).to_digit(16).filter(|_| !digit.is_ascii_uppercase());
    let id =
        digits.iter().try_fold(0_u128, |id, digit| Some((id << 4) | u128::from(value(digit)?)))?;
    Some((id.to_be_bytes(), rest))
}
