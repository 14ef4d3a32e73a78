//! The `keys=` of a template, such as `{user}:` or `{time}*:{user}`.
//!
//! Shape: as an `access::KeyPattern`, with `{user}` in its prefix or in its suffix.
//! Source: docs/design/login.md#owned-keys.
//! Invariant: an id has a fixed length and a fixed distance from one end of the key. So a key fits
//! the template of at most one user.

use super::UserId;
use super::template::{LITERALS, is_literal, strip_user};
use crate::access::{ANY_TEXT, KeyPattern, TIME_DIGITS, TIME_PLACEHOLDER, time_of_key};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct KeysTemplate {
    pub(super) has_time: bool,
    prefix: Affix,
    suffix: Affix,
}

/// A prefix or a suffix.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Affix {
    /// The text before `{user}`, or all of it.
    head: String,
    /// The text after `{user}`; `None` without that placeholder.
    after_user: Option<String>,
}

impl KeysTemplate {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let invalid = || {
            format!(
                "`keys=` is like `{{user}}:`, `*:{{user}}` or `{{time}}*:{{user}}`: it has `{{user}}` \
                 once or begins with `{{time}}`, has at most one `*`, and otherwise only : {LITERALS}"
            )
        };
        let (start, end) = text.split_once(ANY_TEXT).unwrap_or((text, ""));
        let has_time = start == TIME_PLACEHOLDER;
        let prefix =
            if has_time { Affix::default() } else { Affix::parse(start).ok_or_else(invalid)? };
        let suffix = Affix::parse(end).ok_or_else(invalid)?;

        let is_valid = match (&prefix.after_user, &suffix.after_user) {
            (Some(_), None) | (None, Some(_)) => true,
            (None, None) => has_time,
            (Some(_), Some(_)) => false,
        };
        if is_valid { Ok(Self { has_time, prefix, suffix }) } else { Err(invalid()) }
    }

    /// Returns whether this demands no more than a prefix with `{user}`.
    pub(super) fn is_prefix(&self) -> bool {
        !self.has_time && self.suffix == Affix::default()
    }

    pub(super) fn pattern(&self, user: UserId) -> KeyPattern {
        KeyPattern {
            has_time: self.has_time,
            prefix: self.prefix.text(user).into(),
            suffix: self.suffix.text(user).into(),
        }
    }

    /// Returns whether a key matches the user's `pattern`. It allocates nothing.
    pub(super) fn matches(&self, key: &[u8], user: UserId) -> bool {
        let rest = if self.has_time {
            time_of_key(key).map(|_| &key[TIME_DIGITS..])
        } else {
            self.prefix.strip_from(key, user)
        };
        let end = rest.and_then(|rest| rest.get(rest.len().checked_sub(self.suffix.len())?..));
        end.is_some_and(|end| self.suffix.strip_from(end, user).is_some())
    }

    /// Returns whether a user could write keys by one template that break the rule of the other.
    pub(super) fn conflicts_with(&self, other: &Self) -> bool {
        let mine = &self.prefix.head;
        let theirs = &other.prefix.head;
        if self.is_prefix() && other.is_prefix() {
            return is_confusable(mine, theirs) || is_confusable(theirs, mine);
        }

        // A key could begin with the id of one user and end with that of another, or evade the
        // limit on its time. So different forms need different beginnings.
        let are_apart = mine.bytes().zip(theirs.bytes()).any(|(one, two)| one != two)
            || (self.has_time && begins_without_digit(theirs))
            || (other.has_time && begins_without_digit(mine));
        self != other && !are_apart
    }
}

impl Affix {
    fn parse(text: &str) -> Option<Self> {
        let (head, after_user) = match text.split_once("{user}") {
            Some((head, after)) => (head, Some(after)),
            None => (text, None),
        };
        let mut characters = head.chars().chain(after_user.unwrap_or_default().chars());
        let is_valid = characters.all(|c| c == ':' || is_literal(c));
        is_valid.then(|| Self { head: head.into(), after_user: after_user.map(String::from) })
    }

    fn text(&self, user: UserId) -> String {
        match &self.after_user {
            Some(after) => format!("{}{user}{after}", self.head),
            None => self.head.clone(),
        }
    }

    fn len(&self) -> usize {
        self.head.len() + self.after_user.as_ref().map_or(0, |after| ID_DIGITS + after.len())
    }

    /// Returns the rest of a text that begins with this affix.
    fn strip_from<'a>(&self, text: &'a [u8], user: UserId) -> Option<&'a [u8]> {
        let rest = text.strip_prefix(self.head.as_bytes())?;
        match &self.after_user {
            Some(after) => strip_user(rest, Some(user))?.strip_prefix(after.as_bytes()),
            None => Some(rest),
        }
    }
}

/// Returns whether the rest of a longer text before an id can pass for the beginning of an id.
fn is_confusable(long: &str, short: &str) -> bool {
    let rest = long.strip_prefix(short).unwrap_or_default();
    !rest.is_empty() && rest.bytes().take(ID_DIGITS).all(|byte| byte.is_ascii_hexdigit())
}

fn begins_without_digit(text: &str) -> bool {
    text.starts_with(|c: char| !c.is_ascii_digit())
}

/// The length of a user's id as text.
const ID_DIGITS: usize = 32;
