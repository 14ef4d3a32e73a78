//! Makes the summaries of a page of rows, in two steps.
//!
//! First each row is *examined* by itself, on the thread that has it at hand. That often needs only
//! its *outline*, which a store keeps beside the compressed object. Then the examined rows of a
//! page are put together into the response.
//!
//! Shape: about one key in 64 ends a range, by its hash. So replicas that differ in a row agree on
//! the ranges around it.
//! Source: docs/design/queries.md#digests-of-ranges.
//! Invariant: the digest of a range covers both of its bounds, and every row between them, also a
//! deleted one.

use std::borrow::Cow;
use std::mem::take;

use bytes::Bytes;

use super::summary::voted_state;
use super::{
    Detail, FoundRow, Mismatch, PeerResponse, PeerScan, RangeSummary, Refusal, RowFilter, RowMatch,
    RowRun, RowSummary, Summarize,
};
use crate::address::Place;
use crate::arena::RowNames;
use crate::codec;
use crate::object::{Digest, DigestKey, Object};
use crate::query::Query;

/// A request for summaries, with its query decoded.
#[derive(Debug)]
pub struct Summarizer {
    summarize: Summarize,
    query: Query,
    digest_key: DigestKey,
}

/// What a store knows of a row without its object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RowOutline {
    /// Covers the row's place and its object.
    pub digest: Digest,
    /// The length of the canonical bytes.
    pub bytes: usize,
    /// Whether reads show the object.
    pub presence: RowPresence,
}

/// Whether reads show an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RowPresence {
    /// They show nothing of it, at any time.
    Deleted,
    /// They show some of it, at any time.
    Lasting,
    /// Only the object can tell, for example because it expires.
    Unknown,
}

/// The result of examining a row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExaminedRow {
    /// As it was given.
    pub outline: RowOutline,
    /// `None` if no matches were requested, or if the row's proposer must decide.
    checked: Option<Result<RowMatch, Mismatch>>,
}

/// An examined row in a page.
#[derive(Debug)]
pub struct PageRow<'a> {
    /// The row's collection.
    pub collection: Cow<'a, [u8]>,
    /// The row's key.
    pub key: &'a [u8],
    /// Canonical bytes. They may be empty unless `Summarizer::needs_object` has asked for them.
    pub object: &'a Bytes,
    /// The result of `Summarizer::examine`.
    pub examined: &'a ExaminedRow,
}

impl Summarizer {
    /// Prepares a request.
    ///
    /// # Errors
    /// `Malformed` if its query is invalid.
    pub fn new(summarize: &Summarize, digest_key: &DigestKey) -> Result<Self, Refusal> {
        let query = match &summarize.detail {
            Detail::Matches { query, .. } if !query.is_empty() => codec::decode::<Query>(query)
                .ok()
                .filter(|query| query.check().is_ok())
                .ok_or(Refusal::Malformed)?,
            Detail::Matches { .. } | Detail::Rows | Detail::Ranges => Query::default(),
        };
        Ok(Self { summarize: summarize.clone(), query, digest_key: digest_key.clone() })
    }

    /// Returns the key with which outlines must have been made.
    #[must_use]
    pub const fn digest_key(&self) -> &DigestKey {
        &self.digest_key
    }

    /// Returns whether the outline of a row is not enough for this request.
    #[must_use]
    pub fn needs_object(&self, presence: RowPresence) -> bool {
        // A row of a consistent keyspace is only a vote, and its object says what that is worth.
        let is_undecided = presence == RowPresence::Unknown || self.summarize.has_votes;
        match self.summarize.detail {
            Detail::Ranges => false,
            Detail::Rows => is_undecided || self.summarize.above_bytes > 0,
            Detail::Matches { values, .. } => {
                let reads_content = values || self.query.reads_fields();
                is_undecided || (reads_content && presence == RowPresence::Lasting)
            }
        }
    }

    /// Examines a row, and adds the work of the query to `weight`, in bytes. `object` is read only
    /// if `needs_object` says so.
    pub fn examine(&self, outline: RowOutline, object: &Bytes, weight: &mut usize) -> ExaminedRow {
        let Summarize { detail: Detail::Matches { values, .. }, conflict, wall, has_votes, .. } =
            self.summarize
        else {
            return ExaminedRow { outline, checked: None };
        };

        let filter = RowFilter { query: &self.query, values, conflict, wall };
        let checked = if has_votes {
            filter.check_vote(object, weight)
        } else if self.needs_object(outline.presence) {
            Some(filter.check(object, weight))
        } else if outline.presence == RowPresence::Lasting {
            Some(Ok(RowMatch::default()))
        } else {
            Some(Err(Mismatch::Deleted))
        };
        ExaminedRow { outline, checked }
    }

    /// Returns the response to `scan`. `finished` says whether its range ends with these rows.
    #[must_use]
    pub fn response(&self, scan: &PeerScan, rows: &[PageRow<'_>], finished: bool) -> PeerResponse {
        // The store has limited only the objects, which can be far shorter than their names.
        let mut names_bytes = 0;
        let fitting = rows.iter().take_while(|row| {
            let fits = names_bytes <= scan.bytes_max as usize;
            names_bytes += row.collection.len() + row.key.len();
            fits
        });
        let count = fitting.count();

        let page = RowsPage {
            scan,
            summarizer: self,
            rows: &rows[..count],
            finished: finished && count == rows.len(),
            names: RowNames::default(),
        };
        match self.summarize.detail {
            Detail::Rows => page.by_row(),
            Detail::Ranges => page.by_range(false),
            Detail::Matches { .. } => page.by_range(true),
        }
    }

    /// Returns whether a read can show content if a quorum has this row.
    fn may_be_live(&self, row: &PageRow<'_>) -> bool {
        let Summarize { conflict, wall, has_votes, .. } = self.summarize;
        let is_live = match row.examined.outline.presence {
            RowPresence::Deleted => false,
            RowPresence::Lasting => true,
            RowPresence::Unknown => Object::is_absent_in(row.object, conflict, wall) == Ok(false),
        };
        // A read of a consistent key can show another state, although a majority has this one.
        is_live || (has_votes && voted_state(row.object, wall).is_none())
    }
}

/// The rows that a store has read for a request.
struct RowsPage<'a> {
    scan: &'a PeerScan,
    summarizer: &'a Summarizer,
    rows: &'a [PageRow<'a>],
    finished: bool,
    names: RowNames,
}

impl RowsPage<'_> {
    fn by_row(self) -> PeerResponse {
        let Self { summarizer, rows, finished, mut names, .. } = self;
        let bytes: usize = rows.iter().map(PageRow::bytes_count).sum();
        if bytes <= summarizer.summarize.above_bytes as usize {
            let whole = rows.iter().map(|row| {
                let (collection, key) = row.names(&mut names);
                (collection, key, row.object.clone())
            });
            return PeerResponse::Rows { rows: whole.collect(), finished };
        }

        let summaries = rows.iter().map(|row| {
            let (collection, key) = row.names(&mut names);
            let summary = RowSummary {
                digest: row.examined.outline.digest,
                bytes: u32::try_from(row.examined.outline.bytes).unwrap_or(u32::MAX),
                may_be_live: summarizer.may_be_live(row),
            };
            (collection, key, summary)
        });
        PeerResponse::Summaries { rows: summaries.collect(), finished }
    }

    fn by_range(mut self, with_runs: bool) -> PeerResponse {
        let rows = self.rows;
        let mut ranges = Vec::new();
        let mut first = 0;
        let mut bytes_left = self.summarizer.summarize.above_bytes as usize;
        // Ranges end where the keys say, so that replicas agree on them.
        for range in rows.split_inclusive(|row| is_boundary(&row.collection, row.key)) {
            let runs = with_runs.then(|| self.runs(range, &mut bytes_left));
            ranges.push(self.range(first, first + range.len(), runs));
            first += range.len();
        }

        // An empty list has a digest, too, to compare with a replica that has rows here.
        if rows.is_empty() && self.finished {
            ranges.push(self.range(0, 0, with_runs.then(Vec::new)));
        }
        PeerResponse::Ranges(ranges)
    }

    /// Divides a range into runs. Each ends at a match, or after its share of the page.
    fn runs(
        &mut self,
        range: &[PageRow<'_>],
        bytes_left: &mut usize,
    ) -> Vec<(Bytes, Bytes, RowRun)> {
        let found = range.iter().filter(|row| !matches!(row.examined.checked, Some(Err(_))));
        let mut runs = Vec::with_capacity(found.count() + 1);
        let mut run = RowRun::default();
        for (at, row) in range.iter().enumerate() {
            Self::extend(&mut run, row, bytes_left);
            let has_share = RUNS_COUNT_MIN * run.rows_count() >= self.rows.len();
            if at + 1 == range.len() || run.found.is_some() || has_share {
                let (collection, key) = row.names(&mut self.names);
                runs.push((collection, key, take(&mut run)));
            }
        }
        runs
    }

    /// Adds a row to a run. A match takes its size from `bytes_left`.
    fn extend(run: &mut RowRun, row: &PageRow<'_>, bytes_left: &mut usize) {
        let bytes = u32::try_from(row.bytes_count()).unwrap_or(u32::MAX);
        run.bytes = run.bytes.saturating_add(bytes);
        match &row.examined.checked {
            Some(Ok(found)) if found.bytes_count() <= *bytes_left => {
                *bytes_left -= found.bytes_count();
                run.found = Some(FoundRow::Match(found.clone()));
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
        &mut self,
        first: usize,
        end: usize,
        runs: Option<Vec<(Bytes, Bytes, RowRun)>>,
    ) -> RangeSummary {
        let rows = self.rows;
        let ends_list = self.finished && end == rows.len();
        let last = rows[..end].last().filter(|_| !ends_list).map(|row| row.names(&mut self.names));
        let before = rows[..first].last().map(|row| row.names(&mut self.names));
        let (collection, key) = before.or_else(|| self.scan.after.clone()).unwrap_or_default();
        let after = Place { keyspace: self.scan.keyspace, collection, key };

        // The digest of a row covers its name, so that of the last one covers the upper bound.
        let mut content = Vec::with_capacity(1 + (end - first) * size_of::<Digest>());
        content.push(u8::from(last.is_none()));
        for row in &rows[first..end] {
            content.extend_from_slice(&row.examined.outline.digest.0.to_be_bytes());
        }
        let digest = Digest::of_encoded(&self.summarizer.digest_key, &after, &content);
        RangeSummary { last, digest, runs }
    }
}

impl PageRow<'_> {
    /// Copies the collection and the key into a response.
    fn names(&self, names: &mut RowNames) -> (Bytes, Bytes) {
        names.alloc(&self.collection, self.key)
    }

    /// Returns the size of the names and the object.
    fn bytes_count(&self) -> usize {
        self.collection.len() + self.key.len() + self.examined.outline.bytes
    }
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
/// Work of a query, in bytes, after which a thread ends its page, so that other clients get their
/// turn.
pub const SUMMARY_WEIGHT_MAX: usize = 4 << 20;
