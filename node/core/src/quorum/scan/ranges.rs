//! Compares the digests that the replicas of a list have sent for ranges of its rows.
//!
//! Sending all rows from R replicas would be costly. Letting one replica filter them would be
//! wrong: if n1 has `a = 1` and n2 has `b = 1`, only their merge matches both conditions. So each
//! replica sends a digest for each range of rows, and one of them also sends its matches, as
//! *runs*: a match with the counts of the rows that were skipped before it.
//!
//! Where all digests are equal, there is nothing to merge, and these matches are *decided*. Any
//! other range is a *gap*, which the feeds read row by row. A list that is never compared is one
//! gap without an end.
//!
//! Invariant: the decided rows come first, then what the feeds read, and then the other ranges.
//! Source: docs/design/queries.md#digests-of-ranges.

use std::collections::VecDeque;

use bytes::Bytes;
use shoal_protocol::peer::{RangeSummary, RowRun};

use super::selection::{Position, Selection};
use crate::rules::Rule;

/// What the digests have shown of a list.
#[derive(Debug, Default)]
pub(super) struct Comparison {
    pub(super) decided: VecDeque<(Position, RowRun)>,
    /// How many runs were decided when the feeds last moved on.
    pub(super) received_count: usize,
    /// Where the feeds begin; `None` at the beginning of the page.
    pub(super) after: Option<Position>,
    /// The ranges from there on. The first one is a gap. Without any, the feeds read digests.
    ranges: VecDeque<ComparedRange>,
    /// Whether nothing follows the decided rows.
    pub(super) has_ended: bool,
}

#[derive(Debug)]
pub(super) struct ComparedRange {
    /// `None` at the end of the list.
    pub(super) last: Option<Position>,
    /// How many rows are worth a request.
    pub(super) rows_max: usize,
    /// `None` for a gap.
    runs: Option<Vec<(Position, RowRun)>>,
}

impl ComparedRange {
    /// A gap up to the end of the list.
    const REST: Self = Self { last: None, rows_max: usize::MAX, runs: None };
}

impl Comparison {
    /// Lets the feeds read all further rows, unless they are in a gap anyway.
    pub(super) fn give_up(&mut self) {
        if self.ranges.is_empty() {
            self.ranges.push_back(ComparedRange::REST);
        }
    }

    /// Returns the gap that the feeds read.
    pub(super) fn gap(&self) -> Option<&ComparedRange> {
        self.ranges.front()
    }

    /// Returns whether the next row of the list, or its end, is known without the feeds.
    pub(super) fn has_head(&self) -> bool {
        self.has_ended || !self.decided.is_empty()
    }

    /// Takes the responses of a quorum to requests that have begun at `after`. `is_alone` says that
    /// the list has all partitions.
    pub(super) fn compare(
        &mut self,
        selection: &Selection,
        responses: Vec<Vec<RangeSummary>>,
        is_alone: bool,
    ) {
        self.add_ranges(selection, responses);
        // Feeds cannot ask for digests while they read a gap. At the end of a last gap, all other
        // lists would wait for them.
        if !is_alone && self.ranges.pop_back_if(|range| range.runs.is_none()).is_some() {
            self.ranges.push_back(ComparedRange::REST);
        }
        if self.ranges.front().is_some_and(|range| range.runs.is_some()) {
            self.move_on();
        }
    }

    /// Appends each range of the replica with the matches, as decided or as a gap.
    fn add_ranges(&mut self, selection: &Selection, mut responses: Vec<Vec<RangeSummary>>) {
        let position =
            |(collection, key): (Bytes, Bytes)| selection.position(Bytes::new(), collection, key);
        let shortest_end =
            responses.iter().filter_map(|ranges| ranges.last()?.last.clone()).map(position).min();
        let Some(at) = responses
            .iter()
            .position(|ranges| ranges.first().is_some_and(|range| range.runs.is_some()))
        else {
            // The replica that was to find the matches is slow, or has failed.
            self.ranges.push_back(ComparedRange {
                last: shortest_end,
                rows_max: usize::MAX,
                runs: None,
            });
            return;
        };

        for RangeSummary { last, digest, runs } in responses.swap_remove(at) {
            let is_equal =
                responses.iter().all(|ranges| ranges.iter().any(|range| range.digest == digest));
            let last = last.map(position);
            let rows_max = runs.iter().flatten().map(|(_, _, run)| run.rows_count()).sum::<usize>()
                + SPARE_ROWS_COUNT;
            let is_cut = || {
                shortest_end
                    .as_ref()
                    .is_some_and(|end| last.as_ref().is_none_or(|last| last >= end))
            };
            if let Some(runs) = runs.filter(|_| is_equal || Rule::RangesAreCompared.is_broken()) {
                let runs = runs
                    .into_iter()
                    .map(|(collection, key, run)| (position((collection, key)), run));
                self.ranges.push_back(ComparedRange { last, rows_max, runs: Some(runs.collect()) });
            } else if !self.ranges.is_empty() && is_cut() {
                // A response has ended within this range, so its rows may well be equal.
                break;
            } else if let Some(gap) = self.ranges.back_mut().filter(|range| range.runs.is_none()) {
                // Adjacent gaps are read as one.
                gap.last = last;
                gap.rows_max += rows_max;
            } else {
                self.ranges.push_back(ComparedRange { last, rows_max, runs: None });
            }
        }
    }

    /// Notes that a row of the gap was taken, and returns whether it was the last. The gap's limit
    /// of rows grows meanwhile, because other replicas can have many more there than expected.
    pub(super) fn pass_row(&mut self, position: &Position) -> bool {
        self.ranges.front_mut().is_some_and(|gap| {
            gap.rows_max = gap.rows_max.saturating_add(2);
            gap.last.as_ref() == Some(position)
        })
    }

    /// Passes the first range, and all further ones before the next gap.
    pub(super) fn move_on(&mut self) {
        let mut next = self.ranges.pop_front();
        while let Some(ComparedRange { last, runs, .. }) = next {
            self.decided.extend(runs.unwrap_or_default());
            self.has_ended = last.is_none();
            self.after = last;
            next = self.ranges.pop_front_if(|range| range.runs.is_some());
        }
        self.received_count = self.decided.len();
    }
}

/// Rows that are requested for a gap beyond those that the replica with the matches has there.
/// Guess: the writes in flight. With fewer, a gap would more often take a second round trip; more
/// are read in vain.
const SPARE_ROWS_COUNT: usize = 8;
