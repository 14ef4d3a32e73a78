//! What a replica sends in place of its rows: a digest of each row, or of each range of rows with
//! the matches in it.
//!
//! `summarizer` makes these summaries.
//! Source: docs/design/queries.md#digests-of-ranges.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::conditional::Standing;
use crate::object::{Conflict, Digest, Object, Versioned};
use crate::query::{Query, Subtotals};
use crate::time::WallTime;

/// Asks for summaries of rows instead of their objects.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summarize {
    /// What the summaries tell.
    pub detail: Detail,
    /// Rows or matches that have at most this many bytes together are sent whole.
    pub above_bytes: u32,
    /// The keyspace's setting.
    pub conflict: Conflict,
    /// See `KeyspaceKind::has_votes`.
    pub has_votes: bool,
    /// The sender's time. It decides what has expired, so that a replica with a fast clock hides
    /// nothing.
    pub wall: WallTime,
}

/// The kinds of summaries.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Detail {
    /// One for each row. Response: `Summaries`, or `Rows` if these are small.
    Rows,
    /// One for each range. Response: `Ranges`.
    Ranges,
    /// The same with the `runs` of each range.
    Matches {
        /// An encoded `Query`; empty if it reads no fields.
        query: Bytes,
        /// As in `RowFilter`.
        values: bool,
    },
}

/// What a listing of keys needs of an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowSummary {
    /// Equal for equal objects.
    pub digest: Digest,
    /// The length of the canonical bytes.
    pub bytes: u32,
    /// Whether a read can show content if a quorum has this object.
    pub may_be_live: bool,
}

/// The rows after the previous range, or after the beginning of the request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangeSummary {
    /// Collection and key of the last row; `None` if the range reaches the end of the list.
    pub last: Option<(Bytes, Bytes)>,
    /// Equal for equal bounds and rows.
    pub digest: Digest,
    /// All rows, each run with the collection and key of its last one; `None` unless matches were
    /// requested.
    pub runs: Option<Vec<(Bytes, Bytes, RowRun)>>,
}

/// Consecutive rows of which only the last one can match.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowRun {
    /// Rows that are deleted or have expired.
    pub deleted_count: u32,
    /// Other rows that do not match.
    pub filtered_count: u32,
    /// The size of all rows, with their names.
    pub bytes: u32,
    /// The part of `bytes` that the deleted rows have.
    pub deleted_bytes: u32,
    /// The last row, unless it is counted above.
    pub found: Option<FoundRow>,
}

/// A row that may belong to the result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FoundRow {
    /// It matches.
    Match(RowMatch),
    /// It must be read, because it is large, or because its proposer decides.
    Read,
}

/// What a query needs of a matching row.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowMatch {
    /// See `Query::position`.
    pub term: Bytes,
    /// As in `client::Row`.
    pub object: Bytes,
    /// Its part of the aggregates.
    pub totals: Subtotals,
}

/// A query as replicas and coordinators apply it to one row.
#[derive(Clone, Copy, Debug)]
pub struct RowFilter<'a> {
    /// Without conditions on the key.
    pub query: &'a Query,
    /// Whether a match has the object, or its selected fields.
    pub values: bool,
    /// The keyspace's setting.
    pub conflict: Conflict,
    /// Decides what has expired.
    pub wall: WallTime,
}

/// Why a row is not in a result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mismatch {
    /// It is deleted, has expired, or cannot be decoded.
    Deleted,
    /// It fails a condition, or lacks the order field.
    Filtered,
}

impl RowFilter<'_> {
    /// Checks canonical bytes, and adds the work to `weight`, in bytes.
    ///
    /// # Errors
    /// The row is not in the result.
    pub fn check(self, object: &Bytes, weight: &mut usize) -> Result<RowMatch, Mismatch> {
        let Self { query, values, conflict, wall } = self;
        if Object::is_absent_in(object, conflict, wall).unwrap_or(true) {
            return Err(Mismatch::Deleted);
        }
        let mut found = RowMatch::default();
        if query.reads_fields() {
            found.term =
                query.position_in(object, conflict, wall, weight).ok_or(Mismatch::Filtered)?.0;
            found.totals = query.totals(object, conflict, wall);
            *weight += found.bytes_count();
        }
        if values && query.select.is_empty() {
            found.object = object.clone();
        } else if values {
            found.object = query.project(object, conflict, wall).ok_or(Mismatch::Deleted)?.into();
            *weight += found.object.len();
        }
        Ok(found)
    }

    /// Does the same for a row of a consistent keyspace; `None` if its proposer must decide. The
    /// result counts only if a majority has these bytes.
    #[must_use]
    pub fn check_vote(
        self,
        object: &Bytes,
        weight: &mut usize,
    ) -> Option<Result<RowMatch, Mismatch>> {
        *weight += object.len();
        let state = voted_state(object, self.wall)?;
        let is_whole = self.values && self.query.select.is_empty();
        let shown = |found| {
            if is_whole { RowMatch { object: state.shown().encode(), ..found } } else { found }
        };
        Some(self.check(object, weight).map(shown))
    }
}

/// Returns the state in a row, if its replica stands for it, and a read would show it as it is.
pub(super) fn voted_state(object: &Bytes, wall: WallTime) -> Option<Versioned> {
    let object = Object::decode_shared(object)
        .ok()
        .filter(|object| Standing::of(object.context()).is_vote())?;
    Versioned::of(&object).filter(|Versioned { ledger, .. }| {
        ledger.intent.is_none()
            && ledger.lease.is_none()
            && ledger.expires_at.is_none_or(|end| wall < end)
    })
}

impl RangeSummary {
    /// Returns about the bytes that the summary takes in a message.
    #[must_use]
    pub fn bytes_count(&self) -> usize {
        let runs = self
            .runs
            .iter()
            .flatten()
            .map(|(collection, key, run)| collection.len() + key.len() + run.shown_bytes());
        let last = self.last.iter().map(|(collection, key)| collection.len() + key.len());
        size_of::<Digest>() + runs.chain(last).sum::<usize>()
    }
}

impl RowRun {
    /// Returns the number of all rows.
    #[must_use]
    pub fn rows_count(&self) -> usize {
        self.deleted_count as usize
            + self.filtered_count as usize
            + usize::from(self.found.is_some())
    }

    /// Returns the size of the match, if there is one.
    #[must_use]
    pub fn shown_bytes(&self) -> usize {
        if let Some(FoundRow::Match(found)) = &self.found { found.bytes_count() } else { 0 }
    }
}

impl RowMatch {
    /// Returns the bytes of the term, the object and the totals.
    #[must_use]
    pub fn bytes_count(&self) -> usize {
        self.term.len() + self.object.len() + self.totals.bytes_count()
    }
}
