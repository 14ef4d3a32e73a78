//! Conditions on fields, for queries and conditional patches.
//!
//! Source: docs/guides/documents.md.

use shoal_protocol::error::RequestError;
use shoal_protocol::query::{FieldPath, Predicate, Query, QueryError, Term, Test};

use crate::error::Error;

/// Up to 16 conditions that must all hold: the `where` of a query.
///
/// In a path, a dot separates fields, and a backslash escapes a dot, a comma or a backslash. An
/// array or set meets a comparison if one of its elements does. The request that uses an invalid
/// filter fails with `bad_query`.
#[derive(Clone, Debug, Default)]
pub struct Filter {
    conditions: Vec<(String, Test)>,
    /// The branches of each `any_of`. More than one is an error.
    alternatives: Vec<Vec<Self>>,
}

/// The methods that add a condition, for a type with the method `test`.
macro_rules! conditions {
    () => {
        conditions! {
            /// Requires that the field equals `value`.
            eq Eq,
            /// Requires that the field does not equal `value`, or is missing.
            ne Ne,
            /// Requires that the field has the type of `value`, and is less.
            lt Lt,
            /// Requires that the field has the type of `value`, and is less or equal.
            le Le,
            /// Requires that the field has the type of `value`, and is greater.
            gt Gt,
            /// Requires that the field has the type of `value`, and is greater or equal.
            ge Ge
        }

        /// Requires that the field is a text with this prefix: the operator `prefix`.
        #[must_use]
        pub fn starts_with(self, path: &str, prefix: impl Into<String>) -> Self {
            self.test(path, Test::Prefix(prefix.into()))
        }

        /// Requires that the field equals one of up to 100 values: the operator `in`.
        #[must_use]
        pub fn one_of(self, path: &str, values: impl IntoIterator<Item = impl Into<Term>>) -> Self {
            self.test(path, Test::In(values.into_iter().map(Into::into).collect()))
        }

        /// Requires that the field is present, even as `null`; or with `false`, that it is missing.
        #[must_use]
        pub fn exists(self, path: &str, exists: bool) -> Self {
            self.test(path, Test::Exists(exists))
        }
    };
    ($($(#[$doc:meta])* $method:ident $test:ident),+) => { $(
        $(#[$doc])*
        #[must_use]
        pub fn $method(self, path: &str, value: impl Into<Term>) -> Self {
            self.test(path, Test::$test(value.into()))
        }
    )+ };
}
pub(super) use conditions;

impl Filter {
    /// Creates a filter without conditions.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Reads conditions as the other clients write them: `{"done": false, "due": {"lt": 20}}`.
    ///
    /// # Errors
    /// `bad_query`, with the place and the remedy.
    pub fn from_json(json: &str) -> Result<Self, Error> {
        let Query { conditions, or, .. } = Query::parse_where(json).map_err(RequestError::from)?;
        let of = |all: Vec<Predicate>| {
            all.into_iter()
                .fold(Self::new(), |filter, each| filter.test(&each.path.to_string(), each.test))
        };
        Ok(if or.is_empty() {
            of(conditions)
        } else {
            of(conditions).any_of(or.into_iter().map(of))
        })
    }

    conditions!();

    /// Requires that at least one branch holds: the operator `or`. A query can have it once, with
    /// up to 32 conditions and 100 values, and none on `__key__`.
    #[must_use]
    pub fn any_of(mut self, branches: impl IntoIterator<Item = Self>) -> Self {
        self.alternatives.push(branches.into_iter().collect());
        self
    }

    /// Adds the conditions of another filter.
    #[must_use]
    pub fn and(mut self, other: Self) -> Self {
        self.conditions.extend(other.conditions);
        self.alternatives.extend(other.alternatives);
        self
    }

    pub(super) fn test(mut self, path: &str, test: Test) -> Self {
        self.conditions.push((path.to_owned(), test));
        self
    }

    /// Returns the checked conditions as JSON; `None` if there are none.
    pub(super) fn where_json(&self) -> Result<Option<String>, RequestError> {
        let query = self.query(None, false)?;
        Ok(query.has_conditions().then(|| query.where_json()))
    }

    /// Returns the checked query with these conditions.
    pub(super) fn query(&self, order: Option<&str>, reverse: bool) -> Result<Query, RequestError> {
        let or = match &self.alternatives[..] {
            [] => Vec::new(),
            [branches] if branches.is_empty() => {
                return Err(RequestError::BadQuery {
                    place: "where.or".into(),
                    reason: "no branch; list some".into(),
                });
            }
            [branches] if branches.iter().all(|branch| branch.alternatives.is_empty()) => {
                branches.iter().map(Self::predicates).collect::<Result<_, _>>()?
            }
            _ => return Err(QueryError::second_or("where.or").into()),
        };
        let order = order.map(FieldPath::parse).transpose()?;
        let query =
            Query { conditions: self.predicates()?, or, order, reverse, ..Query::default() };
        query.check()?;
        Ok(query)
    }

    fn predicates(&self) -> Result<Vec<Predicate>, QueryError> {
        let all = self.conditions.iter();
        all.map(|(path, test)| {
            FieldPath::parse(path).map(|path| Predicate { path, test: test.clone() })
        })
        .collect()
    }
}
