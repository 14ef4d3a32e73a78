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

use redb::AccessGuard;

use crate::effect::StoreFailure;
use crate::engine::failed;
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
        let mut suspect =
            (is_corrupt_ahead || !self.is_intact(behind.as_ref(), false)?).then(|| self.key());

        // Skip corrupt keys, and check that the intact ones are in order.
        let mut last: Option<AccessGuard<'_, &'static [u8]>> = None;
        while let Some((key, value)) =
            if self.reverse { cursor.prev() } else { cursor.next() }.map_err(failed)?
        {
            let start = last.as_ref().map_or(self.start, |key| Excluded(key.value()));
            let rest = Search { kind: self.kind, start, reverse: self.reverse };
            if is_corrupt(self.kind, key.value(), value.value()) {
                suspect.get_or_insert_with(|| rest.key());
            } else if rest.includes(key.value()) {
                if !each(key.value(), value.value())? {
                    break;
                }
                last = Some(key);
            } else if suspect.is_none() {
                return Err(out_of_order());
            }
        }
        Ok(suspect)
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
