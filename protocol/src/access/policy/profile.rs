//! The name and the address of a user, by which operators find the user's id.
//!
//! Shape: JSON under the key `profile:ID` of the keyspace `access`. Source:
//! docs/design/login.md#profiles.
//! Invariant: no request is allowed or refused because of a profile.

use serde::{Deserialize, Serialize};

use super::{User, UserId};
use crate::object::Value;

/// What a user's token said at a recent login. All but `user` is `None` for a user that no node has
/// seen.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Profile {
    /// The text of the user's id.
    pub user: String,
    /// The provider's name in the policy.
    pub issuer: Option<String>,
    /// The claim `sub`.
    pub subject: Option<String>,
    /// A name that the user may have chosen freely.
    pub name: Option<String>,
    /// The verified e-mail address.
    pub email: Option<String>,
}

impl Profile {
    /// The key of a profile is this text and the user's id.
    pub const PREFIX: &'static str = "profile:";

    /// Returns the key of a user's profile.
    #[must_use]
    pub fn key(id: UserId) -> String {
        format!("{}{id}", Self::PREFIX)
    }

    /// Reads the value of that key. An absent or malformed one gives a profile with only the id.
    #[must_use]
    pub fn decode(id: UserId, value: Option<&Value>) -> Self {
        let stored: Option<Self> =
            value.and_then(|value| serde_json::from_slice(&value.bytes).ok());
        Self { user: id.to_string(), ..stored.unwrap_or_default() }
    }

    /// Returns the value to store.
    #[must_use]
    pub fn encode(&self) -> Value {
        Value::json(serde_json::to_vec(self).expect("texts can be written as JSON"))
    }

    /// Returns whether a text in lower case is the id, or a part of the name, the address or the
    /// subject in any case.
    #[must_use]
    pub fn matches(&self, text: &str) -> bool {
        let mut fields = [&self.name, &self.email, &self.subject].into_iter().flatten();
        self.user == text || fields.any(|field| field.to_lowercase().contains(text))
    }
}

impl From<User> for Profile {
    fn from(User { id, issuer, email, subject, name }: User) -> Self {
        Self { user: id.to_string(), issuer: Some(issuer), subject: Some(subject), name, email }
    }
}
