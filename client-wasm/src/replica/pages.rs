//! The rows of all held collections, encoded, in pages of neighbouring keys.
//!
//! Shape: the leaves of a B+ tree. A page is named by its *start*, and has the rows of its
//! collection from there up to the next page, in key order. A row is three lengths (32 bits each,
//! little-endian), and then its key, its object and its proofs. A page is one record of the store,
//! and `npm/src/values/pages.js` reads the same bytes.
//! Invariant: the bytes of a page never change. A change makes a copy, so pages can be shared.
//! Source: docs/design/browser.md#rows-and-queries.

use std::borrow::Cow;
use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use shoal_protocol::address::Place;
use shoal_protocol::sorted::SortedMap;

use super::{Collection, KeyRange};

/// Immutable bytes in the memory of the host. In a browser, the engine and the page's queries share
/// one copy.
#[cfg(target_arch = "wasm32")]
pub type Blob = js_sys::Uint8Array;
/// Immutable bytes in the memory of the host.
#[cfg(not(target_arch = "wasm32"))]
pub type Blob = Bytes;

/// The key, the object and the proofs of a row.
pub(super) type EncodedRow<'a> = [&'a [u8]; 3];

#[derive(Debug, Default)]
pub(super) struct Pages {
    /// Up to date after `take_changed`.
    pub(super) by_start: SortedMap<Place, Blob>,
    draft: Option<Draft>,
    changed: Vec<Place>,
}

/// The copy of a page that is being changed.
#[derive(Debug)]
struct Draft {
    start: Place,
    bytes: Vec<u8>,
    /// Offset of the row that was changed last. Keys mostly arrive in order, so a search can begin
    /// there.
    hint: usize,
}

impl Pages {
    /// Returns the object and the proofs of a row.
    pub(super) fn get(&self, place: &Place) -> Option<(Bytes, Bytes)> {
        let start = self.start_of(place);
        let (page, hint) = match &self.draft {
            Some(draft) if draft.start == start => (Cow::Borrowed(&draft.bytes[..]), draft.hint),
            Some(_) | None => (Cow::Owned(self.by_start.get(&start)?.to_vec()), 0),
        };
        let ([_, object, proofs], _) = row_at(&page[find(&page, &place.key, hint)], 0)?;
        Some((Bytes::copy_from_slice(object), Bytes::copy_from_slice(proofs)))
    }

    /// Sets or removes the row of `place`.
    pub(super) fn set(&mut self, place: &Place, row: Option<EncodedRow<'_>>) {
        let start = self.start_of(place);
        if self.draft.as_ref().is_some_and(|draft| draft.start != start) {
            self.publish_draft();
        }
        let Draft { bytes, hint, .. } = self.draft.get_or_insert_with(|| {
            let bytes = self.by_start.get(&start).map(|page| page.to_vec()).unwrap_or_default();
            Draft { start, bytes, hint: 0 }
        });

        // Cut out the old row, if there is one, and put the new one in its place.
        let old = find(bytes, &place.key, *hint);
        let later = bytes[old.end..].to_vec();
        bytes.truncate(old.start);
        if let Some(parts) = &row {
            for part in parts.iter() {
                bytes.extend_from_slice(&(part.len() as u32).to_le_bytes());
            }
            for part in parts.iter() {
                bytes.extend_from_slice(part);
            }
        }
        bytes.extend_from_slice(&later);
        *hint = old.start;
        if bytes.len() > PAGE_BYTES_MAX {
            self.split_draft();
        }
    }

    /// Returns the pages of a collection with their starts, in order.
    pub(super) fn of<'a>(
        &'a self,
        collection: &'a Collection,
    ) -> impl Iterator<Item = (&'a Place, &'a Blob)> {
        self.by_start
            .starting_at(&collection.start())
            .take_while(|(start, _)| collection.has(start))
    }

    /// Calls `visit` with each row in a range, from the greatest key down, until it breaks. It does
    /// not see the draft, so `publish_draft` must follow the last change.
    pub(super) fn each_row_descending(
        &self,
        collection: &Collection,
        range: &KeyRange,
        mut visit: impl FnMut(EncodedRow<'_>) -> ControlFlow<()>,
    ) {
        let pages: Vec<_> =
            self.of(collection).take_while(|(start, _)| start.key < range.to).collect();
        for (start, page) in pages.into_iter().rev() {
            let page = page.to_vec();
            let mut rows = Vec::new();
            let mut at = 0;
            while let Some((row, end)) = row_at(&page, at) {
                rows.push(row);
                at = end;
            }

            let mut in_range = rows.into_iter().rev().filter(|[key, ..]| range.contains(key));
            if in_range.try_for_each(&mut visit).is_break() || start.key <= range.from {
                return;
            }
        }
    }

    /// Removes the rows of a collection outside of `range`.
    pub(super) fn trim(&mut self, collection: &Collection, range: &KeyRange) {
        self.publish_draft();
        let mut starts = Vec::new();
        for (start, _) in self.of(collection) {
            starts.push(start.clone());
        }
        for start in starts {
            // The pages between the two ends stay as they are.
            let is_last = range.to == KeyRange::all().to;
            if is_last && range.from <= start.key {
                break;
            }
            let page = self.by_start.get(&start).map(|page| page.to_vec()).unwrap_or_default();
            let kept = &page[find(&page, &range.from, 0).start..];
            let kept = &kept[..find(kept, &range.to, 0).start];
            if kept.len() < page.len() {
                self.publish(start, kept);
            }
        }
    }

    /// Returns the starts of the pages that were written or removed since the last call.
    pub(super) fn take_changed(&mut self) -> Vec<Place> {
        self.publish_draft();
        std::mem::take(&mut self.changed)
    }

    fn start_of(&self, place: &Place) -> Place {
        match self.by_start.last_up_to(place) {
            Some((start, _))
                if start.keyspace == place.keyspace && start.collection == place.collection =>
            {
                start.clone()
            }
            Some(_) | None => Collection::of(place).start(),
        }
    }

    /// Divides the draft near its middle, unless it has only one row.
    fn split_draft(&mut self) {
        let Some(Draft { start, bytes, .. }) = self.draft.take() else { return };
        let mut at = 0;
        let mut cut = 0;
        let mut first_key = &[][..];
        while cut < bytes.len() / 2
            && let Some(([key, ..], end)) = row_at(&bytes, at)
        {
            cut = at;
            first_key = key;
            at = end;
        }
        if cut == 0 {
            return self.publish(start, &bytes);
        }
        self.publish(
            Place { key: Bytes::copy_from_slice(first_key), ..start.clone() },
            &bytes[cut..],
        );
        self.publish(start, &bytes[..cut]);
    }

    pub(super) fn publish_draft(&mut self) {
        if let Some(Draft { start, bytes, .. }) = self.draft.take() {
            self.publish(start, &bytes);
        }
    }

    fn publish(&mut self, start: Place, bytes: &[u8]) {
        if bytes.is_empty() {
            self.by_start.remove(&start);
        } else {
            self.by_start.insert(start.clone(), blob(bytes));
        }
        self.changed.push(start);
    }
}

/// Copies bytes to the host.
pub(super) fn blob(bytes: &[u8]) -> Blob {
    #[cfg(not(target_arch = "wasm32"))]
    let bytes = bytes.to_vec();
    Blob::from(bytes)
}

/// Returns the bytes of a page that the row of `key` takes, or the empty range where it belongs.
fn find(page: &[u8], key: &[u8], hint: usize) -> Range<usize> {
    let mut at =
        if row_at(page, hint).is_some_and(|([found, ..], _)| found <= key) { hint } else { 0 };
    while let Some(([found, ..], end)) = row_at(page, at) {
        if found >= key {
            return at..if found == key { end } else { at };
        }
        at = end;
    }
    at..at
}

/// Returns the row at an offset, and the offset of the next one.
fn row_at(page: &[u8], at: usize) -> Option<(EncodedRow<'_>, usize)> {
    let (&[k0, k1, k2, k3, o0, o1, o2, o3, p0, p1, p2, p3], rest) =
        page.get(at..)?.split_first_chunk()?;
    let (key, rest) = rest.split_at_checked(u32::from_le_bytes([k0, k1, k2, k3]) as usize)?;
    let (object, rest) = rest.split_at_checked(u32::from_le_bytes([o0, o1, o2, o3]) as usize)?;
    let (proofs, rest) = rest.split_at_checked(u32::from_le_bytes([p0, p1, p2, p3]) as usize)?;
    Some(([key, object, proofs], page.len() - rest.len()))
}

/// Size above which a page is split. Chromium moves records of more than 64 KiB to files of their
/// own.
const PAGE_BYTES_MAX: usize = if cfg!(test) { 200 } else { 48 << 10 };

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::collection::vec;
    use proptest::option;
    use proptest::prelude::*;
    use shoal_protocol::id::KeyspaceId;

    use super::*;

    proptest! {
        #[test]
        fn pages_and_their_reported_changes_agree_with_a_map(
            batches in vec(vec((0..2_u8, 0..24_u8, option::weighted(0.6, 0..250_usize)), 0..12), 0..12),
        ) {
            let collection = |name| Collection { keyspace: KeyspaceId(1), name: vec![name].into() };
            let mut pages = Pages::default();
            let mut stored = Pages::default();
            let mut model = BTreeMap::new();
            for batch in batches {
                for (name, key, bytes) in batch {
                    let place = Place { key: vec![key].into(), ..collection(name).start() };
                    let object = bytes.map(|bytes| Bytes::from(vec![key; bytes * bytes / 250]));
                    let before = model.insert(place.clone(), object.clone()).flatten();
                    prop_assert_eq!(pages.get(&place).map(|(object, _)| object), before);
                    pages.set(&place, object.as_ref().map(|object| [&place.key[..], object, b"proof"]));
                }
                for start in pages.take_changed() {
                    stored.publish(start.clone(), pages.by_start.get(&start).map_or(&[], |page| page));
                }
                let mut found = Vec::new();
                for name in (0..2).rev() {
                    stored.each_row_descending(&collection(name), &KeyRange::all(), |[_, object, _]| {
                        found.insert(0, object.to_vec());
                        ControlFlow::Continue(())
                    });
                }
                prop_assert_eq!(found, model.values().flatten().cloned().collect::<Vec<_>>());
            }
        }
    }

    #[test]
    fn a_change_rewrites_one_page_of_bounded_size() {
        let place = |key: u8| Place {
            keyspace: KeyspaceId(1),
            collection: Bytes::new(),
            key: vec![key].into(),
        };
        let mut pages = Pages::default();
        for key in 0..200 {
            pages.set(&place(key), Some([&[key], b"old", b""]));
        }
        pages.take_changed();
        assert!(
            pages
                .by_start
                .values()
                .all(|page| (PAGE_BYTES_MAX / 3..=PAGE_BYTES_MAX).contains(&page.len()))
        );

        pages.set(&place(99), Some([&[99], b"new", b""]));
        assert_eq!(pages.take_changed().len(), 1);
    }
}
