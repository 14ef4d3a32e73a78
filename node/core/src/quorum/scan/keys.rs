//! The conditions of a query on `__key__`.
//!
//! Shape: they narrow the range of the scan, or name the only keys to read.
//! Source: docs/guides/queries.md#conditions.

use bytes::Bytes;
use shoal_protocol::client::Scan;
use shoal_protocol::query::{Term, Test};

/// What must be true of the key of each row.
#[derive(Debug, Default)]
pub(super) struct KeyFilter {
    tests: Vec<Test>,
    /// The distinct keys of an `eq` or `in` condition.
    pub(super) named: Option<Vec<Bytes>>,
}

impl KeyFilter {
    /// Takes the tests, and narrows `scan` to a range that holds all keys that meet them.
    pub(super) fn new(tests: Vec<Test>, scan: &mut Scan) -> Self {
        let mut named = None;
        for test in &tests {
            match test {
                Test::Eq(term) => named = Some(Vec::from_iter(key_of(term))),
                Test::In(terms) => named = Some(terms.iter().filter_map(key_of).collect()),
                Test::Gt(term) | Test::Ge(term) => scan.from = scan.from.take().max(key_of(term)),
                Test::Lt(term) | Test::Le(term) => {
                    scan.to = scan
                        .to
                        .take()
                        .into_iter()
                        .chain(key_of(term).map(|key| successor(&key)))
                        .min();
                }
                Test::Prefix(prefix) if prefix.as_bytes().starts_with(&scan.prefix) => {
                    scan.prefix = prefix.clone().into()
                }
                Test::Prefix(_)
                | Test::Contains(_)
                | Test::All(_)
                | Test::Ne(_)
                | Test::Exists(_) => {}
            }
        }
        Self { tests, named }
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.tests.is_empty()
    }

    pub(super) fn admits(&self, key: &[u8]) -> bool {
        self.tests.iter().all(|test| test.admits_key(key))
    }
}

/// Returns the least key above `key`.
pub(super) fn successor(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

fn key_of(term: &Term) -> Option<Bytes> {
    if let Term::Text(text) = term { Some(text.clone().into()) } else { None }
}
