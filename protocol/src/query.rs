//! Queries: conditions on the fields of documents and JSON values, and the order of the results.
//!
//! Shape: a field has *terms*: its value, each sibling, each element of a set or array, or a counter's sum. One term
//! must meet all comparisons on a path. The *position* of an object is the first such term of the order field.
//! Source: docs/documents.md#queries. `tests/queries.json` has the cases that the browser client must pass, too.
//! Invariants: each term of `merge(a, b)` is among the `IndexTerms` of `a` or of `b`, unless one of them is wild. The
//! work is linear in the size of the object, for each path.

mod field;
mod form;
mod number;
mod path;
mod range;
mod term;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

pub use field::{INDEX_TERMS_MAX, IndexTerms};
pub use form::{QUERY_BYTES_MAX, QueryForm};
pub use number::Number;
pub use path::{FIELD_PATH_BYTES_MAX, FieldPath};
pub use range::TermRange;
pub use term::{TERM_KEY_BYTES_MAX, Term, TermKey};

use crate::error::RequestError;
use crate::object::{Conflict, Object};
use crate::time::WallTime;
use field::TermSource;

/// Which objects are wanted, and in which order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Query {
    /// Up to `CONDITIONS_MAX` conditions, which must all hold.
    pub conditions: Vec<Predicate>,
    /// The field to sort by; see `order_path` for the default.
    pub order: Option<FieldPath>,
    /// Whether terms, collections and keys descend.
    pub reverse: bool,
}

/// One condition of a query.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Predicate {
    /// The field.
    pub path: FieldPath,
    /// What must be true of it.
    pub test: Test,
}

/// An operator with its operand. All except `Ne` and `Exists` are *comparisons*, which a single term must meet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Test {
    /// The term equals this one.
    Eq(Term),
    /// No term equals this one. That is also true of a missing field.
    Ne(Term),
    /// The term has the same type, and is less.
    Lt(Term),
    /// The term has the same type, and is not greater.
    Le(Term),
    /// The term has the same type, and is greater.
    Gt(Term),
    /// The term has the same type, and is not less.
    Ge(Term),
    /// The term is a text that begins with this one.
    Prefix(String),
    /// The term is one of these, which are at most `CHOICES_MAX`.
    In(BTreeSet<Term>),
    /// Whether the field is there, with or without terms.
    Exists(bool),
}

/// Why a query is invalid. Nothing was read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("bad query at `{place}`: {reason}")]
pub struct QueryError {
    /// The member of the JSON form, such as `where.due.lt`.
    pub place: String,
    /// The mistake and its remedy.
    pub reason: String,
}

impl Query {
    /// Checks the limits.
    ///
    /// # Errors
    /// There are too many conditions or choices, a text is too long, or a number is invalid.
    pub fn check(&self) -> Result<(), QueryError> {
        if self.conditions.len() > CONDITIONS_MAX {
            return Err(QueryError::new("where", format!("too many conditions; use at most {CONDITIONS_MAX}")));
        }
        self.conditions.iter().try_for_each(|Predicate { path, test }| {
            test.check().map_err(|reason| QueryError::new(format!("where.{path}.{}", test.operator()), reason))
        })
    }

    /// Returns the field that sorts the results: `order`, or else the only field with range conditions. `None` stands
    /// for the order of the keys.
    #[must_use]
    pub fn order_path(&self) -> Option<&FieldPath> {
        let mut ranged = self.conditions.iter().filter(|each| each.test.is_range()).map(|each| &each.path);
        let order = self.order.as_ref().or_else(|| ranged.next().filter(|first| ranged.all(|path| path == *first)));
        order.filter(|path| !path.is_key())
    }

    /// Removes the conditions on the key, which no object can decide, and returns them.
    pub fn take_key_tests(&mut self) -> Vec<Test> {
        self.conditions.extract_if(.., |each| each.path.is_key()).map(|each| each.test).collect()
    }

    /// Returns where an object stands in the results, for a reader at the time `wall`; `TermKey::NONE` in the order of
    /// the keys. Returns `None` if the object is absent, does not match, or has no term in the order field.
    #[must_use]
    pub fn position(&self, object: &Object, conflict: Conflict, wall: WallTime) -> Option<TermKey> {
        if object.is_absent(conflict, wall) {
            None
        } else if self.paths().next().is_none() {
            Some(TermKey::NONE)
        } else {
            self.locate(TermSource::Shown(&object.view(conflict, wall)))
        }
    }

    /// Returns whether a key with this JSON value would be among the results.
    #[must_use]
    pub fn matches_json(&self, json: &[u8]) -> bool {
        self.locate(TermSource::Json(json)).is_some()
    }

    /// Returns how often `position` goes through an object at most: once for each path, and at least once.
    #[must_use]
    pub fn passes_count(&self) -> usize {
        self.paths().count().max(1)
    }

    /// Returns each path of the query once.
    fn paths(&self) -> impl Iterator<Item = &FieldPath> {
        let all = || self.conditions.iter().map(|each| &each.path).chain(&self.order);
        all().enumerate().filter(move |(at, path)| !all().take(*at).any(|other| other == *path)).map(|(_, path)| path)
    }

    fn tests<'a>(&'a self, path: &'a FieldPath) -> impl Iterator<Item = &'a Test> {
        self.conditions.iter().filter(move |each| each.path == *path).map(|each| &each.test)
    }

    fn locate(&self, source: TermSource<'_>) -> Option<TermKey> {
        let order = self.order_path();
        let mut position = TermKey::NONE;
        for path in self.paths() {
            let tests: Vec<&Test> = self.tests(path).collect();
            let (mut first, mut is_excluded) = (None::<Term>, false);
            let exists = source.each_term(path, &mut |term| {
                is_excluded |= tests.iter().any(|test| matches!(test, Test::Ne(other) if *other == term));
                let is_earlier = first.as_ref().is_none_or(|first| (term < *first) != self.reverse);
                if is_earlier && tests.iter().all(|test| test.admits(&term)) {
                    first = Some(term);
                }
            });

            let lacks_term = first.is_none() && tests.iter().any(|test| test.is_comparison());
            if is_excluded || lacks_term || tests.contains(&&Test::Exists(!exists)) {
                return None;
            }
            if order == Some(path) {
                position = first?.key();
            }
        }
        Some(position)
    }
}

impl Test {
    /// Returns whether a key meets this test, as a text.
    #[must_use]
    pub fn admits_key(&self, key: &[u8]) -> bool {
        let term = Term::Text(String::from_utf8_lossy(key).into_owned());
        self.admits(&term) && *self != Self::Exists(false) && *self != Self::Ne(term)
    }

    /// Returns whether a term meets this test, if it is a comparison. The others admit every term.
    fn admits(&self, term: &Term) -> bool {
        match self {
            Self::Eq(other) => term == other,
            Self::Lt(bound) => term.tag() == bound.tag() && term < bound,
            Self::Le(bound) => term.tag() == bound.tag() && term <= bound,
            Self::Gt(bound) => term.tag() == bound.tag() && term > bound,
            Self::Ge(bound) => term.tag() == bound.tag() && term >= bound,
            Self::Prefix(prefix) => matches!(term, Term::Text(text) if text.starts_with(prefix)),
            Self::In(choices) => choices.contains(term),
            Self::Ne(_) | Self::Exists(_) => true,
        }
    }

    const fn is_comparison(&self) -> bool {
        !matches!(self, Self::Ne(_) | Self::Exists(_))
    }

    const fn is_range(&self) -> bool {
        matches!(self, Self::Lt(_) | Self::Le(_) | Self::Gt(_) | Self::Ge(_) | Self::Prefix(_))
    }

    fn check(&self) -> Result<(), String> {
        let checked_bytes = |term: &Term| {
            if matches!(term, Term::Number(number) if number.0.len() <= OPERAND_BYTES_MAX && !number.is_valid()) {
                return Err("invalid number; use one that JSON can have");
            }
            Ok(term.bytes_count())
        };
        let bytes = match self {
            Self::Eq(term) | Self::Ne(term) | Self::Lt(term) | Self::Le(term) | Self::Gt(term) | Self::Ge(term) => {
                checked_bytes(term)?
            }
            Self::Prefix(prefix) => prefix.len(),
            Self::In(choices) if choices.len() > CHOICES_MAX => {
                return Err(format!("too many values; ask for at most {CHOICES_MAX} in one query"));
            }
            Self::In(choices) => {
                choices.iter().try_fold(0, |most, term| checked_bytes(term).map(|bytes| bytes.max(most)))?
            }
            Self::Exists(_) => 0,
        };
        if bytes > OPERAND_BYTES_MAX {
            return Err(format!("the text has {bytes} bytes; use `prefix` with at most {OPERAND_BYTES_MAX}"));
        }
        Ok(())
    }
}

impl QueryError {
    fn new(place: impl Into<String>, reason: impl Into<String>) -> Self {
        let mut place = place.into();
        place.truncate(place.floor_char_boundary(PLACE_BYTES_MAX));
        Self { place, reason: reason.into() }
    }
}

impl From<QueryError> for RequestError {
    fn from(QueryError { place, reason }: QueryError) -> Self {
        Self::BadQuery { place, reason }
    }
}

/// Most conditions of a query. Each operator counts as one.
pub const CONDITIONS_MAX: usize = 16;
/// Most values of an `in`. Each is a range of its own in an index.
pub const CHOICES_MAX: usize = 100;
/// Longest text in a condition, in bytes. Guess: longer than the names and URLs that people look up.
pub const OPERAND_BYTES_MAX: usize = 4 << 10;
/// Most bytes that an error quotes as its place: a path, and what surrounds it.
const PLACE_BYTES_MAX: usize = FIELD_PATH_BYTES_MAX + 32;
