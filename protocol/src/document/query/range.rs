//! The parts of an index that a query must read.
//!
//! Invariant: the ranges of a path hold the key of each term that meets its comparisons. They hold
//! other terms only where long terms share a key. Under `all`, they hold one term that each
//! matching row has.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::term::{AsTermRef, NULL, TEXT, open_text_key};
use super::{FieldPath, Query, Term, TermKey, Test};

/// A range of the keys of terms. A key with further bytes behind it lies in the same ranges as the
/// key alone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TermRange {
    /// The lower bound, inclusive.
    pub from: Bytes,
    /// The upper bound, exclusive.
    pub to: Bytes,
}

impl TermRange {
    /// All terms, without `TermKey::WILD`.
    pub const ALL: Self =
        Self { from: Bytes::from_static(&[NULL]), to: Bytes::from_static(&[TEXT + 1]) };

    /// Returns the range of one key.
    #[must_use]
    pub fn of(key: &TermKey) -> Self {
        Self::beginning_with(key.0.clone())
    }

    /// Returns whether the key with which `bytes` begin lies in the range.
    #[must_use]
    pub fn contains(&self, bytes: &[u8]) -> bool {
        (&self.from[..]..&self.to[..]).contains(&bytes)
    }

    fn beginning_with(from: Bytes) -> Self {
        let last = from.iter().rposition(|byte| *byte < u8::MAX);
        let to =
            last.map_or(Self::ALL.to, |last| [&from[..last], &[from[last] + 1]].concat().into());
        Self { from, to }
    }

    /// Returns the range of a range condition; `ALL` for other tests.
    fn of_test(test: &Test) -> Self {
        let own = |term: &Term| Self::of(&term.key());
        let of_type = |term: &Term| Self::beginning_with(vec![term.tag()].into());
        match test {
            Test::Lt(term) if !term.shares_key() => Self { to: own(term).from, ..of_type(term) },
            Test::Gt(term) if !term.shares_key() => Self { from: own(term).to, ..of_type(term) },
            Test::Lt(term) | Test::Le(term) => Self { to: own(term).to, ..of_type(term) },
            Test::Gt(term) | Test::Ge(term) => Self { from: own(term).from, ..of_type(term) },
            Test::Prefix(prefix) => Self::beginning_with(open_text_key(prefix).collect()),
            Test::Eq(_)
            | Test::In(_)
            | Test::Ne(_)
            | Test::Exists(_)
            | Test::All(_)
            | Test::Contains(_) => Self::ALL,
        }
    }
}

impl Query {
    /// Returns the ranges in which the matching terms of a field lie: up to `CHOICES_MAX`,
    /// ascending and disjoint. Comparisons that contradict each other leave none.
    #[must_use]
    pub fn ranges(&self, path: &FieldPath) -> Vec<TermRange> {
        // Each row that meets `all` is listed under each of its terms, so one of them suffices. The
        // longest is likely to be the rarest. This does not serve the order field, because a row
        // sorts by another of its terms.
        let required = self.tests(path).flat_map(Test::required_terms);
        if let Some(longest) = required.max_by_key(|term| term.bytes_count())
            && self.order_path() != Some(path)
        {
            return vec![TermRange::of(&longest.key())];
        }

        let mut range = TermRange::ALL;
        for test in self.tests(path) {
            if let Test::Eq(term) = test {
                return self.points(path, [term]);
            } else if let Test::In(choices) = test {
                return self.points(path, choices);
            }
            let TermRange { from, to } = TermRange::of_test(test);
            range = TermRange { from: range.from.max(from), to: range.to.min(to) };
        }
        if range.from < range.to { vec![range] } else { Vec::new() }
    }

    fn points<'a>(
        &self,
        path: &FieldPath,
        ascending: impl IntoIterator<Item = &'a Term>,
    ) -> Vec<TermRange> {
        let admitted = ascending
            .into_iter()
            .filter(|term| self.tests(path).all(|test| test.admits(term.as_term_ref())));
        let mut ranges: Vec<_> = admitted.map(|term| TermRange::of(&term.key())).collect();
        ranges.dedup();
        ranges
    }
}
