//! Searches that notice damaged keys.
//!
//! Shape: redb searches pages that it does not verify. A *stray* is an entry whose key is not the
//! one that it was written under. It hides that key, and can misdirect the search for others. But
//! each such search ends right beside the stray, and one that a damaged branch page misdirects ends
//! between keys that do not enclose it.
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

/// The intact keys on both sides of a removed stray; `None` at the ends of the table.
pub(super) struct StrayGap {
    pub(super) before: Option<Vec<u8>>,
    pub(super) after: Option<Vec<u8>>,
}

impl<'a> Search<'a> {
    pub(super) const fn ascending(kind: SealedKind, from: &'a [u8]) -> Self {
        Self { kind, start: Included(from), reverse: false }
    }

    /// Calls `each` with the intact entries until it returns false. If entries may be missing among
    /// them, returns a key beside the first stray.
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
        // A stray that has become equal to the start ends the search anywhere, so the order says
        // nothing then.
        let is_stray_ahead =
            ahead.is_some_and(|(key, value)| is_stray(self.kind, key.value(), value.value()));
        let mut suspect =
            (is_stray_ahead || !self.is_intact(behind.as_ref(), false)?).then(|| self.key());

        let mut last: Option<AccessGuard<'_, &'static [u8]>> = None;
        while let Some((key, value)) =
            if self.reverse { cursor.prev() } else { cursor.next() }.map_err(failed)?
        {
            let start = last.as_ref().map_or(self.start, |key| Excluded(key.value()));
            let rest = Search { kind: self.kind, start, reverse: self.reverse };
            if is_stray(self.kind, key.value(), value.value()) {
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
            Some((key, value)) if is_stray(self.kind, key.value(), value.value()) => Ok(false),
            Some((key, _)) if self.includes(key.value()) != is_ahead => Err(out_of_order()),
            Some(_) | None => Ok(true),
        }
    }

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

/// Returns whether an entry is a stray. An unreadable range counts as one, because its key alone is
/// of no use.
pub(super) fn is_stray(kind: SealedKind, key: &[u8], value: &[u8]) -> bool {
    if kind == SealedKind::Row {
        !has_key(kind, key, value) && !StorageRule::KeysAreVerified.is_broken()
    } else {
        unseal(kind, key, value).is_none()
    }
}

/// Removes one stray that lies beside the place of `key`, if there is any.
pub(super) fn remove_beside(
    table: &mut Bytes<'_>,
    kind: SealedKind,
    key: &[u8],
) -> Result<Option<StrayGap>, StoreFailure> {
    // Gives the key of an intact entry, and `None` for a stray.
    let intact = |(key, value): StoredEntry<'_>| {
        (!is_stray(kind, key.value(), value.value())).then(|| key.value().to_vec())
    };
    for start in [Included(key), Excluded(key)] {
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
            let stray = cursor
                .remove_prev()
                .map_err(failed)?
                .map(|(key, _)| key.value().escape_ascii().to_string());
            tracing::error!(
                ?kind,
                key = stray,
                "a damaged entry was removed from the rows file (docs/runbooks/damaged-disk.md)"
            );
            cursor.close().map_err(failed)?;
            return Ok(Some(StrayGap { before, after }));
        }
    }
    Ok(None)
}

/// Reports damage in the structure of a table. Only redb's check of its pages can judge that.
pub(super) fn out_of_order() -> StoreFailure {
    StoreFailure::Damaged { reason: "the keys of a table are out of order".into() }
}
