//! A query that is prepared for many rows: its tests are grouped by their fields once.
//!
//! Source: docs/design/queries.md#reading-encoded-rows.
//! Invariant: checking a row takes one pass through each field. Only the position of a match, and
//! the terms that meet an `all`, take memory.

use std::collections::BTreeSet;

use super::field::TermSource;
use super::term::AsTermRef;
use super::{Conjunction, FieldPath, Query, Term, TermKey, Test};

/// A query in the form that checks rows.
#[derive(Clone, Debug, Default)]
pub struct CompiledQuery {
    query: Query,
    /// The conditions outside of `or`, and the order field.
    outer: Vec<FieldTests>,
    branches: Vec<Vec<FieldTests>>,
    /// See `Query::passes_count`.
    pub(super) passes_count: usize,
}

/// All that one field must meet.
#[derive(Clone, Debug)]
struct FieldTests {
    path: FieldPath,
    tests: Vec<Test>,
    /// The terms of every `all`.
    required: BTreeSet<Term>,
    /// Whether the field needs a term that meets all comparisons.
    needs_term: bool,
    /// Whether the field sorts the results.
    is_order: bool,
}

impl Query {
    /// Prepares the query for checking rows.
    #[must_use]
    pub fn compile(&self) -> CompiledQuery {
        CompiledQuery {
            query: self.clone(),
            outer: self.outer().compile(),
            branches: self.or.iter().map(|branch| Conjunction::of(branch).compile()).collect(),
            passes_count: self.passes_count(),
        }
    }
}

impl Conjunction<'_> {
    fn compile(self) -> Vec<FieldTests> {
        let compile_field = |path: &FieldPath| {
            let tests: Vec<Test> = self.tests(path).cloned().collect();
            let is_order = self.order == Some(path);
            FieldTests {
                path: path.clone(),
                required: tests.iter().flat_map(Test::required_terms).cloned().collect(),
                needs_term: is_order || tests.iter().any(Test::is_comparison),
                is_order,
                tests,
            }
        };
        self.paths().map(compile_field).collect()
    }
}

impl CompiledQuery {
    /// Returns the query as it was given.
    #[must_use]
    pub const fn query(&self) -> &Query {
        &self.query
    }

    /// Returns the position of present content; see `Query::position`.
    pub(super) fn locate(&self, source: TermSource<'_>) -> Option<TermKey> {
        let reverse = self.query.reverse;
        let mut position = TermKey::NONE;
        for field in &self.outer {
            if let Some(first) = field.check(source, reverse).ok()? {
                position = first.key();
            }
        }

        let holds = |branch: &Vec<FieldTests>| {
            branch.iter().all(|field| field.check(source, reverse).is_ok())
        };
        (self.branches.is_empty() || self.branches.iter().any(holds)).then_some(position)
    }

    /// Returns the paths that `locate` reads.
    pub(super) fn tested_paths(&self) -> impl Iterator<Item = &FieldPath> {
        self.outer.iter().chain(self.branches.iter().flatten()).map(|field| &field.path)
    }
}

/// A field fails one of its tests.
struct FailedTest;

impl FieldTests {
    /// Checks the field. For the order field, returns the first term, in the order of the results,
    /// that meets all comparisons.
    fn check(&self, source: TermSource<'_>, reverse: bool) -> Result<Option<Term>, FailedTest> {
        let mut first = None::<Term>;
        let mut has_term = false;
        let mut is_excluded = false;
        let mut found = BTreeSet::<&Term>::new();

        // A field can have several terms. One of them must meet all comparisons, and the other
        // tests concern the field as a whole.
        let exists = source.each_term(&self.path, &mut |term| {
            found.extend(self.required.get::<dyn AsTermRef>(&term));
            is_excluded |= self.tests.iter().any(|test| test.excludes(term));
            if !self.tests.iter().all(|test| test.admits(term)) {
                return;
            }
            has_term = true;
            let is_earlier = |first: &Term| (term < first.as_term_ref()) != reverse;
            if self.is_order && first.as_ref().is_none_or(is_earlier) {
                first = Some(term.to_term());
            }
        });

        let is_unmet = is_excluded
            || (self.needs_term && !has_term)
            || found.len() < self.required.len()
            || self.tests.contains(&Test::Exists(!exists));
        if is_unmet { Err(FailedTest) } else { Ok(first) }
    }
}
