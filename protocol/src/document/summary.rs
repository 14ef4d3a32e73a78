//! What a replica sends in place of its rows: a digest of each row, or of each range of rows with
//! the matches in it.
//!
//! `peer::Summarizer` makes these summaries.
//! Source: docs/design/queries.md#digests-of-ranges.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::object::{Conflict, Digest};
use crate::query::Subtotals;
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
    /// The partitions, in ascending order, whose matches another replica finds. Their rows get only
    /// digests.
    pub confirmed: Vec<u16>,
}

/// Asks for the rows of some keys: a `NamedRow` for each, as far as these limits allow.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExamineNamed {
    /// With `Detail::Ranges`, the rows have only their digests.
    pub summarize: Summarize,
    /// Approximate limit for the objects that the replica reads. It reads at least one.
    pub bytes_max: u32,
}

/// What a replica has at a key that an index or a request has named.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamedRow {
    /// Equal for equal objects.
    pub digest: Digest,
    /// The row as a run of its own; `None` unless its match was requested.
    pub run: Option<RowRun>,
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
        /// Whether a run may have several matches, as `FoundRow::Counted`. A page cannot end among
        /// these.
        counts: bool,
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

/// Consecutive rows of which only the last one can match, unless matches are only counted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowRun {
    /// Rows that are deleted or have expired, except for the ranges of such rows that the replica
    /// has skipped.
    pub deleted_count: u32,
    /// Other rows that do not match.
    pub filtered_count: u32,
    /// The size of all rows, with their names.
    pub bytes: u32,
    /// The part of `bytes` that the deleted rows have.
    pub deleted_bytes: u32,
    /// The rows that are not counted above.
    pub found: Option<FoundRow>,
}

/// A row that may belong to the result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FoundRow {
    /// It matches.
    Match(RowMatch),
    /// It must be read, because it is large, or because its proposer decides.
    Read,
    /// So many rows of the run match, and have these aggregates.
    Counted(u32, Subtotals),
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
        let found_count = match &self.found {
            None => 0,
            Some(FoundRow::Match(_) | FoundRow::Read) => 1,
            Some(FoundRow::Counted(count, _)) => *count as usize,
        };
        self.deleted_count as usize + self.filtered_count as usize + found_count
    }

    /// Returns the size of the matches.
    #[must_use]
    pub fn shown_bytes(&self) -> usize {
        match &self.found {
            None | Some(FoundRow::Read) => 0,
            Some(FoundRow::Match(found)) => found.bytes_count(),
            Some(FoundRow::Counted(_, totals)) => totals.bytes_count(),
        }
    }
}

impl NamedRow {
    /// Returns the size of the match, if there is one.
    #[must_use]
    pub fn shown_bytes(&self) -> usize {
        self.run.as_ref().map_or(0, RowRun::shown_bytes)
    }
}

impl Summarize {
    /// Returns the bytes of the encoded query.
    #[must_use]
    pub const fn query_bytes(&self) -> usize {
        if let Detail::Matches { query, .. } = &self.detail { query.len() } else { 0 }
    }
}

impl RowMatch {
    /// Returns the bytes of the term, the object and the totals.
    #[must_use]
    pub fn bytes_count(&self) -> usize {
        self.term.len() + self.object.len() + self.totals.bytes_count()
    }
}
