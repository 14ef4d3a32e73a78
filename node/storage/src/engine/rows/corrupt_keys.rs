//! Searches that notice corrupt keys.
//!
//! redb does not verify the pages that it searches. If the disk flips a bit in a stored key, say
//! from `m` to `e`, a lookup of `m` finds nothing, and the row looks absent. The entry is also out
//! of order now, so it can misdirect the binary search for other keys.
//!
//! Each value's checksum covers its key, so such an entry can be recognized. And every search that
//! it misdirects ends right beside it. So it is enough to verify the two neighbors of the place
//! where a search ends. A search that a damaged branch page misdirects ends between intact keys
//! that do not enclose the wanted one.
//!
//! Source: docs/design/storage.md#checksums.
//! Invariant: a key counts as absent only between two intact neighbors that enclose it.

use std::ops::Bound::{self, Excluded, Included, Unbounded};

use redb::{AccessGuard, Cursor};

use crate::effect::StoreFailure;
use crate::engine::failed;
use crate::key::RowKey;
use crate::row::{SealedKind, has_key, unseal};
use crate::rules::StorageRule;

use super::objects::ReadPairs;
use super::transaction::Bytes;

type StoredEntry<'a> = (AccessGuard<'a, &'static [u8]>, AccessGuard<'a, &'static [u8]>);
type Visitor<'a> = dyn FnMut(&[u8], &[u8]) -> Result<bool, StoreFailure> + 'a;

/// A pass over the entries of a table, from a bound on.
#[derive(Clone, Copy)]
pub(super) struct Search<'a> {
    pub(super) kind: SealedKind,
    pub(super) start: Bound<&'a [u8]>,
    pub(super) reverse: bool,
}

/// A `Search` that its caller moves from entry to entry.
pub(super) struct SearchPass<'t> {
    kind: SealedKind,
    reverse: bool,
    cursor: Cursor<'t, &'static [u8], &'static [u8]>,
    start: Bound<RowKey>,
    /// The intact entry that the pass has reached.
    entry: Option<StoredEntry<'t>>,
    /// If entries may be missing so far: a key beside the first corrupt key.
    pub(super) suspect: Option<Vec<u8>>,
}

/// The intact keys on both sides of a removed corrupt key; `None` at the ends of the table.
pub(super) struct IntactNeighbors {
    pub(super) before: Option<Vec<u8>>,
    pub(super) after: Option<Vec<u8>>,
}

impl<'a> Search<'a> {
    pub(super) const fn ascending(kind: SealedKind, from: &'a [u8]) -> Self {
        Self { kind, start: Included(from), reverse: false }
    }

    /// Calls `each` with the intact entries until it returns false. If entries may be missing among
    /// them, returns a key beside the first corrupt key.
    ///
    /// # Errors
    /// `Damaged` if intact keys are out of order.
    pub(super) fn run(
        self,
        table: &impl ReadPairs,
        mut each: impl FnMut(&[u8], &[u8]) -> Result<bool, StoreFailure>,
    ) -> Result<Option<Vec<u8>>, StoreFailure> {
        self.run_dyn(table, &mut each)
    }

    /// Not generic over `each`, so that it is not compiled again for each caller.
    fn run_dyn(
        self,
        table: &impl ReadPairs,
        each: &mut Visitor<'_>,
    ) -> Result<Option<Vec<u8>>, StoreFailure> {
        let mut pass = self.begin(table)?;
        while pass.advance()?
            && let Some((key, value)) = pass.entry()
            && each(key, value)?
        {}
        Ok(pass.suspect)
    }

    /// Returns a pass that stands before the first entry.
    pub(super) fn begin(self, table: &impl ReadPairs) -> Result<SearchPass<'_>, StoreFailure> {
        #[cfg(test)]
        WORK.with(|work| work.update(|(searches, steps)| (searches + 1, steps)));

        let cursor = if self.reverse {
            table.upper_bound(self.start)
        } else {
            table.lower_bound(self.start)
        };
        let mut cursor = cursor.map_err(failed)?;
        let prev = cursor.peek_prev().map_err(failed)?;
        let next = cursor.peek_next().map_err(failed)?;
        let (behind, ahead) = if self.reverse { (next, prev) } else { (prev, next) };
        // Check both neighbors of the start. A corrupt key that has become equal to the start can
        // end the search anywhere, so the order of the other neighbor says nothing then.
        let is_corrupt_ahead =
            ahead.is_some_and(|(key, value)| is_corrupt(self.kind, key.value(), value.value()));
        let suspect =
            (is_corrupt_ahead || !self.is_intact(behind.as_ref(), false)?).then(|| self.key());

        let start = self.start.map(|start| RowKey::bound(&[start]));
        Ok(SearchPass {
            kind: self.kind,
            reverse: self.reverse,
            cursor,
            start,
            entry: None,
            suspect,
        })
    }

    /// Checks a neighbor of the start: the first entry of the pass if it `is_ahead`, else the one
    /// before.
    pub(super) fn is_intact(
        self,
        entry: Option<&StoredEntry<'_>>,
        is_ahead: bool,
    ) -> Result<bool, StoreFailure> {
        match entry {
            Some((key, value)) if is_corrupt(self.kind, key.value(), value.value()) => Ok(false),
            Some((key, _)) if self.includes(key.value()) != is_ahead => Err(out_of_order()),
            Some(_) | None => Ok(true),
        }
    }

    /// Returns whether `key` lies on the side of the start that the pass visits.
    fn includes(self, key: &[u8]) -> bool {
        match self.start {
            Included(start) => key == start || (key < start) == self.reverse,
            Excluded(start) => key != start && (key < start) == self.reverse,
            Unbounded => true,
        }
    }

    fn key(self) -> Vec<u8> {
        match self.start {
            Included(key) | Excluded(key) => key.to_vec(),
            Unbounded => Vec::new(),
        }
    }
}

impl SearchPass<'_> {
    /// Moves to the next intact entry, and returns whether there is one.
    ///
    /// # Errors
    /// `Damaged` if intact keys are out of order.
    pub(super) fn advance(&mut self) -> Result<bool, StoreFailure> {
        #[cfg(test)]
        WORK.with(|work| work.update(|(searches, steps)| (searches, steps + 1)));

        let Self { kind, reverse, .. } = *self;
        while let Some((key, value)) =
            if reverse { self.cursor.prev() } else { self.cursor.next() }.map_err(failed)?
        {
            let start = match &self.entry {
                Some((last, _)) => Excluded(last.value()),
                None => self.start.as_ref().map(RowKey::as_bytes),
            };
            let rest = Search { kind, start, reverse };
            if is_corrupt(kind, key.value(), value.value()) {
                self.suspect.get_or_insert_with(|| rest.key());
            } else if rest.includes(key.value()) {
                self.entry = Some((key, value));
                return Ok(true);
            } else if self.suspect.is_none() {
                return Err(out_of_order());
            }
        }
        self.entry = None;
        Ok(false)
    }

    /// Returns the key and the value that `advance` has reached.
    pub(super) fn entry(&self) -> Option<(&[u8], &[u8])> {
        self.entry.as_ref().map(|(key, value)| (key.value(), value.value()))
    }
}

/// Returns whether an entry's key is corrupt. For rows, that is told apart from a damaged value. In
/// the other tables any damage counts, because a key is of no use there without its value.
pub(super) fn is_corrupt(kind: SealedKind, key: &[u8], value: &[u8]) -> bool {
    if kind == SealedKind::Row {
        !has_key(kind, key, value) && !StorageRule::KeysAreVerified.is_broken()
    } else {
        unseal(kind, key, value).is_none()
    }
}

/// Removes one corrupt key that lies beside the place of `key`, if there is any.
pub(super) fn remove_beside(
    table: &mut Bytes<'_>,
    kind: SealedKind,
    key: &[u8],
) -> Result<Option<IntactNeighbors>, StoreFailure> {
    // Gives the key of an intact entry, and `None` for a corrupt one.
    let intact = |(key, value): StoredEntry<'_>| {
        (!is_corrupt(kind, key.value(), value.value())).then(|| key.value().to_vec())
    };
    for start in [Included(key), Excluded(key)] {
        // Move back to an intact entry, and then forward over the corrupt ones.
        let (mut cursor, changes) = table.gap(start).map_err(failed)?;
        while cursor.peek_prev().map_err(failed)?.map(intact) == Some(None) {
            cursor.prev().map_err(failed)?;
        }
        let before = cursor.peek_prev().map_err(failed)?.and_then(intact);
        let mut is_found = false;
        while cursor.peek_next().map_err(failed)?.map(intact) == Some(None) {
            cursor.next().map_err(failed)?;
            is_found = true;
        }
        let after = cursor.peek_next().map_err(failed)?.and_then(intact);

        if is_found {
            changes.note_unknown();
            let corrupt_at = cursor
                .remove_prev()
                .map_err(failed)?
                .map(|(key, _)| key.value().escape_ascii().to_string());
            tracing::error!(
                ?kind,
                key = corrupt_at,
                "a damaged entry was removed from the rows file (docs/runbooks/damaged-disk.md)"
            );
            cursor.close().map_err(failed)?;
            return Ok(Some(IntactNeighbors { before, after }));
        }
    }
    Ok(None)
}

/// Reports damage in the structure of a table. Only redb's check of its pages can judge that.
pub(super) fn out_of_order() -> StoreFailure {
    StoreFailure::Damaged { reason: "the keys of a table are out of order".into() }
}

#[cfg(test)]
thread_local! {
    /// The searches that this thread has begun, and the steps that it has made in them.
    pub(super) static WORK: std::cell::Cell<(usize, usize)> = const { std::cell::Cell::new((0, 0)) };
}
