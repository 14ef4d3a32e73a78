//! What a replica sends in place of its rows: a digest of each row, or of each range of rows with
//! the matches in it.
//!
//! Shape: about one key in 64 ends a range, by its hash. So replicas that differ in a row agree on
//! the ranges around it.
//! Source: docs/design/queries.md#digests-of-ranges.
//! Invariant: the digest of a range covers both of its bounds, and every row between them, also a
//! deleted one.

use std::mem::take;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{PeerResponse, PeerScan, Refusal};
use crate::address::Place;
use crate::codec;
use crate::conditional::Standing;
use crate::object::{Conflict, Digest, DigestKey, Object, Versioned};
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

/// Collection, key and canonical bytes.
type NamedRow = (Bytes, Bytes, Bytes);

impl PeerScan {
    /// Returns the response for a page of rows, and adds the work of its query to `weight`, in
    /// bytes.
    #[must_use]
    pub fn response(
        &self,
        mut rows: Vec<NamedRow>,
        finished: bool,
        key: &DigestKey,
        weight: &mut usize,
    ) -> PeerResponse {
        let Some(summarize) = &self.summarize else { return PeerResponse::Rows { rows, finished } };

        // The store has limited only the objects, which can be far shorter than their names.
        let read_count = rows.len();
        let mut names_bytes = 0;
        rows.retain(|row| {
            let fits = names_bytes <= self.bytes_max as usize;
            names_bytes += row.0.len() + row.1.len();
            fits
        });
        let page = RowsPage {
            scan: self,
            summarize,
            key,
            finished: finished && rows.len() == read_count,
            rows,
        };
        match &summarize.detail {
            Detail::Rows => page.by_row(),
            Detail::Ranges => page.by_range(None, weight),
            Detail::Matches { query, values } => {
                let query = if query.is_empty() {
                    Some(Query::default())
                } else {
                    codec::decode::<Query>(query).ok()
                };
                let Some(query) = query.filter(|query| query.check().is_ok()) else {
                    return PeerResponse::Refused(Refusal::Malformed);
                };
                let filter = RowFilter {
                    query: &query,
                    values: *values,
                    conflict: summarize.conflict,
                    wall: summarize.wall,
                };
                page.by_range(Some(filter), weight)
            }
        }
    }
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
fn voted_state(object: &Bytes, wall: WallTime) -> Option<Versioned> {
    let object = Object::decode_shared(object)
        .ok()
        .filter(|object| Standing::of(object.context()).is_vote())?;
    Versioned::of(&object).filter(|Versioned { ledger, .. }| {
        ledger.intent.is_none()
            && ledger.lease.is_none()
            && ledger.expires_at.is_none_or(|end| wall < end)
    })
}

/// The rows that a store has read for a request.
struct RowsPage<'a> {
    scan: &'a PeerScan,
    summarize: &'a Summarize,
    key: &'a DigestKey,
    rows: Vec<NamedRow>,
    finished: bool,
}

impl RowsPage<'_> {
    fn by_row(self) -> PeerResponse {
        let Summarize { above_bytes, conflict, wall, .. } = *self.summarize;
        if self.rows.iter().map(bytes_of).sum::<usize>() <= above_bytes as usize {
            return PeerResponse::Rows { rows: self.rows, finished: self.finished };
        }
        let summary = |(collection, key, object): &NamedRow| {
            let place = Place {
                keyspace: self.scan.keyspace,
                collection: collection.clone(),
                key: key.clone(),
            };
            let summary = RowSummary {
                digest: Digest::of_encoded(self.key, &place, object),
                bytes: u32::try_from(object.len()).unwrap_or(u32::MAX),
                may_be_live: Object::is_absent_in(object, conflict, wall) == Ok(false)
                    || self.needs_proposer(object),
            };
            (place.collection, place.key, summary)
        };
        PeerResponse::Summaries {
            rows: self.rows.iter().map(summary).collect(),
            finished: self.finished,
        }
    }

    fn by_range(&self, filter: Option<RowFilter<'_>>, weight: &mut usize) -> PeerResponse {
        let mut ranges = Vec::new();
        let mut runs = Vec::new();
        let mut run = RowRun::default();
        let mut first = 0;
        let mut bytes_left = self.summarize.above_bytes as usize;
        for (at, row) in self.rows.iter().enumerate() {
            if let Some(filter) = filter {
                let checked = if self.summarize.has_votes {
                    filter.check_vote(&row.2, weight)
                } else {
                    Some(filter.check(&row.2, weight))
                };
                Self::extend(&mut run, row, checked, &mut bytes_left);
            }

            // Ranges end where the keys say, so that replicas agree on them. Runs only divide a
            // range: each ends at a match, or after its share of the page.
            let is_last = at + 1 == self.rows.len() || *weight >= WEIGHT_MAX;
            let ends_range = is_last || is_boundary(&row.0, &row.1);
            let ends_run = ends_range
                || run.found.is_some()
                || RUNS_COUNT_MIN * run.rows_count() >= self.rows.len();
            if filter.is_some() && ends_run {
                runs.push((row.0.clone(), row.1.clone(), take(&mut run)));
            }
            if ends_range {
                ranges.push(self.range(first, at + 1, filter.map(|_| take(&mut runs))));
                first = at + 1;
            }
            if is_last {
                break;
            }
        }

        // An empty list has a digest, too, to compare with a replica that has rows here.
        if self.rows.is_empty() && self.finished {
            ranges.push(self.range(0, 0, filter.map(|_| Vec::new())));
        }
        PeerResponse::Ranges(ranges)
    }

    /// Adds a row to a run. A match takes its size from `bytes_left`.
    fn extend(
        run: &mut RowRun,
        row: &NamedRow,
        checked: Option<Result<RowMatch, Mismatch>>,
        bytes_left: &mut usize,
    ) {
        let bytes = u32::try_from(bytes_of(row)).unwrap_or(u32::MAX);
        run.bytes = run.bytes.saturating_add(bytes);
        match checked {
            Some(Ok(found)) if found.bytes_count() <= *bytes_left => {
                *bytes_left -= found.bytes_count();
                run.found = Some(FoundRow::Match(found));
            }
            Some(Ok(_)) | None => run.found = Some(FoundRow::Read),
            Some(Err(Mismatch::Filtered)) => run.filtered_count += 1,
            Some(Err(Mismatch::Deleted)) => {
                run.deleted_count += 1;
                run.deleted_bytes = run.deleted_bytes.saturating_add(bytes);
            }
        }
    }

    /// Returns the summary of the rows `first..end`.
    fn range(
        &self,
        first: usize,
        end: usize,
        runs: Option<Vec<(Bytes, Bytes, RowRun)>>,
    ) -> RangeSummary {
        let before = |at: usize| self.rows[..at].last().map(|row| (row.0.clone(), row.1.clone()));
        let last = before(end).filter(|_| !self.finished || end < self.rows.len());
        let (collection, key) =
            before(first).or_else(|| self.scan.after.clone()).unwrap_or_default();

        // One long input is hashed several times faster than its parts.
        let rows = &self.rows[first..end];
        let mut content = Vec::with_capacity(
            1 + rows.iter().map(|row| 3 * size_of::<u64>() + bytes_of(row)).sum::<usize>(),
        );
        content.push(u8::from(last.is_none()));
        for part in rows.iter().flat_map(|row| [&row.0, &row.1, &row.2]) {
            content.extend_from_slice(&(part.len() as u64).to_be_bytes());
            content.extend_from_slice(part);
        }
        let after = Place { keyspace: self.scan.keyspace, collection, key };
        RangeSummary {
            last,
            digest: Digest::of_encoded(self.key, &after, blake3::hash(&content).as_bytes()),
            runs,
        }
    }

    /// Returns whether a read of a consistent key can show another state, although a majority has
    /// this one.
    fn needs_proposer(&self, object: &Bytes) -> bool {
        self.summarize.has_votes && voted_state(object, self.summarize.wall).is_none()
    }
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

fn bytes_of(row: &NamedRow) -> usize {
    let (collection, key, object) = row;
    collection.len() + key.len() + object.len()
}

/// Returns whether a row ends a range, by a multiplicative hash. Chosen names can only make ranges
/// longer or shorter.
fn is_boundary(collection: &[u8], key: &[u8]) -> bool {
    let mix = |hash: u64, byte: &u8| {
        (hash.rotate_left(26) ^ u64::from(*byte)).wrapping_mul(0x9e37_79b9_7f4a_7c15)
    };
    collection.iter().chain(key).fold(0, mix) < u64::MAX / RANGE_ROWS_COUNT
}

/// Rows in an average range. Guess: its digest costs little beside them, and so does sending them
/// when one differs. Larger ranges need fewer digests, but more rows are read again for each
/// difference.
const RANGE_ROWS_COUNT: u64 = 64;
/// Runs of a response without matches. By them the coordinator sees when to ask for more, and where
/// a page can end.
const RUNS_COUNT_MIN: usize = 4;
/// Work of a query after which a response ends, so that other clients get the event loop.
const WEIGHT_MAX: usize = 4 << 20;
