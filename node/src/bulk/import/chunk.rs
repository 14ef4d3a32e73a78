//! The lines that an import applies together, and what becomes of each.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use bytes::Bytes;
use shoal_client::nested::tag;
use shoal_protocol::client::BATCH_COUNT_MAX;
use shoal_protocol::object::View;
use shoal_server::json::record::JsonRecord;

use super::ledger::{CountId, ImportProgress};
use super::merged::{is_map, types_of};

/// Lines that are applied together.
#[derive(Default)]
pub(super) struct LineChunk {
    pub(super) lines: Vec<ValidLine>,
    pub(super) keys: BTreeSet<(Bytes, Bytes)>,
    /// The outcomes of lines without a record.
    pub(super) outcomes: Vec<LineOutcome>,
    /// The position after the last line.
    pub(super) end: ImportProgress,
}

/// A line with a valid record.
#[derive(Clone, Debug)]
pub(super) struct ValidLine {
    /// Several numbers if the input has several types for the key.
    pub(super) numbers: RangeInclusive<u64>,
    pub(super) hash: [u8; 16],
    pub(super) record: JsonRecord,
}

impl ValidLine {
    pub(super) fn count_id(&self, index: u32) -> CountId {
        CountId { line: *self.numbers.start(), hash: self.hash, index }
    }

    /// Returns whether a line follows this one directly, and has another type of the same key.
    pub(super) fn continues_in(&self, number: u64, record: &JsonRecord) -> bool {
        number == self.numbers.end() + 1 && is_further_type(&self.record, record)
    }

    /// Takes in the next line, which has another type of the same key.
    pub(super) fn add_type(&mut self, number: u64, record: JsonRecord) {
        let JsonRecord { view, lifetime, ends_fields, .. } = record;
        self.record.ends_fields |= ends_fields;
        self.record.lifetime = self.record.lifetime.or(lifetime);
        self.numbers = *self.numbers.start()..=number;
        let mut views = types_of(&self.record.view).to_vec();
        views.push(view);
        // Beside a map, the order says which type is shown.
        if !views.iter().any(is_map) {
            views.sort_by_key(tag);
        }
        self.record.view = View::Conflict(views);
    }

    pub(super) fn outcomes(
        &self,
        outcome: Result<LineEffect, String>,
    ) -> impl Iterator<Item = LineOutcome> {
        self.numbers.clone().map(move |number| (number, outcome.clone()))
    }
}

/// Returns whether `next` has the key of `record`, and a type that it lacks.
pub(super) fn is_further_type(record: &JsonRecord, next: &JsonRecord) -> bool {
    (&next.collection, &next.key) == (&record.collection, &record.key)
        && types_of(&record.view).iter().all(|known| tag(known) != tag(&next.view))
}

/// The number of a line, and the reason if it was not imported.
pub(super) type LineOutcome = (u64, Result<LineEffect, String>);

/// What a valid line has led to.
#[derive(Clone, Copy, Debug)]
pub(super) enum LineEffect {
    Imported,
    /// Its key was to be absent, and was not. In a restore in place: its key had not changed.
    Skipped,
    /// All its values have expired.
    Expired,
    /// It is a deleted document or a losing revision.
    Obsolete,
}

/// Divides counter operations, which are in the order of their lines, into those that are sent
/// together.
pub(super) fn rounds<T>(operations: &[T], line_of: impl Fn(&T) -> usize) -> Vec<Vec<&T>> {
    let mut rounds: Vec<Vec<&T>> = Vec::new();
    for of_line in operations.chunk_by(|one, next| line_of(one) == line_of(next)) {
        rounds.resize_with(rounds.len().max(of_line.len().div_ceil(KEY_COUNTS_MAX)), Vec::new);
        for (round, some) in rounds.iter_mut().zip(of_line.chunks(KEY_COUNTS_MAX)) {
            round.extend(some);
        }
    }
    rounds.iter().flat_map(|round| round.chunks(BATCH_COUNT_MAX)).map(<[_]>::to_vec).collect()
}

/// Counter operations of one key in flight. In any order, they leave a quarter of the gaps (runs of
/// missing dots) that a session may have in the key's context.
const KEY_COUNTS_MAX: usize = 32;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_counters_of_a_key_share_rounds_of_a_bounded_size() {
        let sizes =
            |lines: Vec<usize>| Vec::from_iter(rounds(&lines, |line| *line).iter().map(Vec::len));
        assert_eq!(sizes([&[0; 70][..], &[1; 3]].concat()), [35, 32, 6]);
        assert_eq!(sizes((0..1_500).map(|count| count / 3).collect()), [1_000, 500]);
    }
}
