//! The keys of a page that wait for an ordinary read, in the order of the walk.
//!
//! Shape: the reads are admitted like those of the client itself, and count in its share of the
//! memory. If that is used up, the page goes on with one read at a time.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use shoal_protocol::client::{ClientResponse, Got};
use shoal_protocol::error::RequestError;
use shoal_protocol::frame::PAGE_OBJECT_BYTES_MAX;

use super::selection::Position;
use crate::quorum::CONFIRMED_ROWS_MAX;
use crate::quorum::backup::check_not_older;

/// The reads of one page.
#[derive(Debug, Default)]
pub(super) struct Reads {
    /// The reads that have not ended, by number.
    open: BTreeMap<usize, Candidate>,
    /// The numbers of those that have not begun.
    queued: BTreeSet<usize>,
    next_number: usize,
    /// The collections and keys that an index has named.
    named: BTreeSet<(Bytes, Bytes)>,
    wild_count: usize,
    /// The largest object so far.
    object_bytes_max: usize,
    /// The numbers of the reads that were refused for overload once.
    refused: BTreeSet<usize>,
}

/// A row that may belong to the result.
#[derive(Debug)]
pub(super) struct Candidate {
    /// Where the walk has found the row.
    pub(super) position: Position,
    /// The frontier while this is the oldest read.
    pub(super) before: Option<Position>,
    /// What the walk has counted for the row.
    pub(super) stored_bytes: usize,
    /// Whether an index has named the row without a position; see the header of `scan`.
    pub(super) is_wild: bool,
    /// For a backup, the object that the replicas have sent. The read must not show an older state.
    pub(super) shown: Option<Bytes>,
}

/// What the read of a candidate has found.
#[derive(Debug)]
pub(super) enum ReadRow {
    Got(Got),
    /// The row is too large for any page.
    TooLarge,
    /// The value of a consistent key is past its expiry, but cannot be deleted yet.
    Lapsed,
}

impl Reads {
    /// Notes that an index has named a key. Returns whether this is the first time.
    pub(super) fn is_new(&mut self, position: &Position) -> bool {
        self.named.insert((position.entry.collection.clone(), position.entry.key.clone()))
    }

    pub(super) fn push(&mut self, candidate: Candidate) {
        self.wild_count += usize::from(candidate.is_wild);
        self.open.insert(self.next_number, candidate);
        self.queued.insert(self.next_number);
        self.next_number += 1;
    }

    /// Returns the next read, unless `count_max` are in flight.
    pub(super) fn begin(&mut self, count_max: usize) -> Option<(usize, &Candidate)> {
        if self.open.len() - self.queued.len() >= count_max {
            return None;
        }
        let number = self.queued.pop_first()?;
        Some((number, self.open.get(&number)?))
    }

    /// Takes the result of a read. Returns `None` if the read is repeated, or belongs to an earlier
    /// plan. A read that has failed stays open, so that the frontier does not pass it.
    pub(super) fn end(
        &mut self,
        number: usize,
        result: Result<ClientResponse, RequestError>,
    ) -> Result<Option<(Candidate, ReadRow)>, RequestError> {
        let Some(candidate) = self.open.get(&number) else { return Ok(None) };
        // The client's memory may be full of this page's other reads. Try once more, alone.
        if matches!(result, Err(RequestError::Overloaded { .. })) && self.refused.insert(number) {
            self.queued.insert(number);
            return Ok(None);
        }
        let is_too_large = matches!(&result, Ok(ClientResponse::Got(got)) if got.object.len() > PAGE_OBJECT_BYTES_MAX as usize);
        if is_too_large || matches!(result, Err(RequestError::Limit { .. })) {
            return Ok(self.open.remove(&number).map(|candidate| (candidate, ReadRow::TooLarge)));
        }
        if matches!(result, Err(RequestError::Lapsed { .. })) {
            return Ok(self.open.remove(&number).map(|candidate| (candidate, ReadRow::Lapsed)));
        }
        let ClientResponse::Got(got) = result? else { return Err(RequestError::Unsupported) };
        if let Some(shown) = &candidate.shown {
            check_not_older(&got.object, shown)?;
        }
        self.object_bytes_max = self.object_bytes_max.max(got.object.len());
        Ok(self.open.remove(&number).map(|candidate| (candidate, ReadRow::Got(got))))
    }

    /// Returns how many reads may be in flight, so that their objects have about `bytes_max`.
    pub(super) fn window(&self, bytes_max: usize) -> usize {
        let fitting = bytes_max.checked_div(self.object_bytes_max).unwrap_or(FIRST_READS_COUNT);
        if self.refused.is_empty() { fitting.clamp(1, CONFIRMED_ROWS_MAX) } else { 1 }
    }

    pub(super) fn oldest(&self) -> Option<&Candidate> {
        self.open.values().next()
    }

    pub(super) fn len(&self) -> usize {
        self.open.len()
    }

    pub(super) const fn wild_count(&self) -> usize {
        self.wild_count
    }

    /// Forgets all reads. The results of those in flight are ignored.
    pub(super) fn clear(&mut self) {
        *self = Self { next_number: self.next_number, ..Self::default() };
    }
}

/// Reads in flight before the size of any object is known. Guess. With fewer, a usual page would
/// take several round trips; with more, large objects could fill the client's memory at once.
const FIRST_READS_COUNT: usize = 32;
