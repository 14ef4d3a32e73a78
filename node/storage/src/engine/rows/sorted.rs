//! Writing sorted pairs into a table that may already have some of the keys.
//!
//! Shape: an existing key is read and replaced. For a new key a cursor is opened, and all following
//! pairs that fall between the same two stored keys (a *gap*) are written through it. redb buffers
//! them into full pages, which makes a load into an empty range fast.

use std::borrow::Cow;
use std::ops::Bound;

use redb::ReadableTable;

use crate::effect::StoreFailure;
use crate::engine::failed;
use crate::row::SealedKind;

use super::corrupt_keys::{Search, is_corrupt, out_of_order};

use super::transaction::Bytes;

/// A value to be written under its key.
pub(super) trait KeyValue {
    /// The kind of the values, if writing must stop before a key that a corrupt key may hide.
    const CHECKED: Option<SealedKind> = None;

    fn key(&self) -> &[u8];
}

/// Writes `pairs` with ascending keys until `is_full` says that the chunk must end, and returns how
/// many were handled. `value` computes the new value from the stored one; with `None` the stored
/// one stays.
pub(super) fn write_sorted<'p, T: KeyValue>(
    table: &mut Bytes<'_>,
    pairs: &'p [T],
    is_full: impl Fn() -> bool,
    mut value: impl FnMut(&'p T, Option<&[u8]>) -> Result<Option<Cow<'p, [u8]>>, StoreFailure>,
) -> Result<usize, StoreFailure> {
    let mut done = 0;
    while done < pairs.len() && !is_full() {
        // If the key exists, replace its value.
        let first = &pairs[done];
        let existing = table.get(first.key()).map_err(failed)?;
        if T::CHECKED
            .zip(existing.as_ref())
            .is_some_and(|(kind, value)| is_corrupt(kind, first.key(), value.value()))
        {
            break;
        }
        let replaced = existing.map(|existing| value(first, Some(existing.value()))).transpose()?;
        if let Some(new) = replaced {
            if let Some(new) = new {
                table.insert(first.key(), &new).map_err(failed)?;
            }
            done += 1;
            continue;
        }

        // The key is new. Insert it, and the following keys that fit before the next stored one.
        let (mut gap, changes) = table.gap(Bound::Included(first.key())).map_err(failed)?;
        if let Some(search) = T::CHECKED.map(|kind| Search::ascending(kind, first.key()))
            && !(search.is_intact(gap.peek_prev().map_err(failed)?.as_ref(), false)?
                && search.is_intact(gap.peek_next().map_err(failed)?.as_ref(), true)?)
        {
            break;
        }
        let end = gap.peek_next().map_err(failed)?.map(|(key, _)| key.value().to_vec());
        if end.as_deref().is_some_and(|end| end <= first.key()) {
            return Err(out_of_order());
        }
        while let Some(pair) = pairs.get(done)
            && !is_full()
            && end.as_deref().is_none_or(|end| pair.key() < end)
        {
            if let Some(new) = value(pair, None)? {
                changes.note(pair.key(), None, Some(&new));
                gap.insert_before(pair.key(), &*new).map_err(failed)?;
            }
            done += 1;
        }
        gap.close().map_err(failed)?;
    }
    Ok(done)
}
