//! The scan of a whole partition, for an export or a backup. An export also reads a collection or
//! a query in this way.
//!
//! Saving a row takes longer than writing it. So a writer that keeps adding keys ahead of the
//! cursor could keep the scan from ever ending. Keys that are newer than the scan need not be
//! saved, and a long scan finds them in two ways:
//! - It lists the remaining keys, which is faster than writing them, and then leaves out all others
//!   (`Listing`).
//! - It looks up the last key of its collection and of its partition, and ends each there. This
//!   needs no memory, and works however fast the writer is.
//!
//! Invariant: a row is left out only if a complete page found its key absent after the scan had
//! begun.

use std::hash::{BuildHasher, RandomState};

use bytes::Bytes;
use shoal_client::{Cursor, Error, Page, Row, Scan, View};
use shoal_protocol::address::{COLLECTION_BYTES_MAX, encode_part};
use shoal_protocol::client::{self, Row as EncodedRow, SCAN_LIMIT_MAX};
use shoal_protocol::codec;

/// A scan of one partition of a keyspace.
pub(crate) struct WholeScan {
    scan: Scan,
    /// False in a consistent keyspace, where a listing reads each key and is no faster than the
    /// scan.
    pub(crate) can_list: bool,
    /// True for the scan of a collection, whose cursor cannot name another one.
    pub(crate) is_one_collection: bool,
    /// Pages read since the last listing.
    pages_count: usize,
    listing: Option<Listing>,
    /// A collection, and a key after which it had no row.
    collection_end: Option<(Bytes, Bytes)>,
    /// A collection and a key after which the partition had no row.
    partition_end: Option<(Bytes, Bytes)>,
    /// Finds the last key.
    backward: Scan,
}

/// The keys that a partition had ahead of the cursor.
#[derive(Default)]
struct Listing {
    hasher: RandomState,
    /// Sorted hashes of collection and key. A collision only keeps a newer row.
    hashes: Vec<u64>,
    /// The last collection and key that the listing covers; `None` for the end of the partition.
    end: Option<(Bytes, Bytes)>,
}

impl WholeScan {
    /// Continues a scan at `cursor`, or starts it. It lists no keys until `can_list` is set.
    pub(crate) fn new(scan: Scan, cursor: Option<Cursor>) -> Self {
        Self {
            backward: scan.clone().reverse().keys_only().page_rows(1),
            scan: cursor.into_iter().fold(scan, Scan::cursor),
            can_list: false,
            is_one_collection: false,
            pages_count: 0,
            listing: None,
            collection_end: None,
            partition_end: None,
        }
    }

    /// Returns the next rows, for `saved`. The last page has no cursor.
    pub(crate) async fn page(&mut self) -> Result<Page<EncodedRow>, Error> {
        // A listing that the scan has passed is of no more use. Another one may follow.
        if self.can_list && self.listing.is_none() && self.pages_count >= UNLISTED_PAGES_MAX {
            self.listing = Some(Listing::read(self.scan.clone()).await?);
            self.pages_count = 0;
        }

        let mut page = self.scan.encoded_page().await?;
        self.pages_count += 1;
        self.end_partition(&mut page).await?;
        if !self.is_one_collection {
            self.end_collection(&mut page).await?;
        }
        if let Some(listing) = &self.listing {
            page.rows.retain(|row| !listing.is_newer(row));
        }
        self.listing
            .take_if(|listing| page.rows.last().is_some_and(|row| listing.ends_before(row)));

        if let Some(cursor) = &page.cursor {
            self.scan = self.scan.clone().cursor(cursor.clone());
        }
        Ok(page)
    }

    /// Decodes the rows to save, one at a time.
    pub(crate) fn saved(&self, rows: Vec<EncodedRow>) -> impl Iterator<Item = Result<Row, Error>> {
        saved_rows(&self.scan, rows)
    }

    /// Returns what `saved_rows` needs to decode the rows on another thread.
    pub(crate) fn decoder(&self) -> Scan {
        self.scan.clone()
    }

    /// Makes a page the last one, if the rest of the partition is newer than the scan.
    async fn end_partition(&mut self, page: &mut Page<EncodedRow>) -> Result<(), Error> {
        if let Some(end) = &self.partition_end {
            page.cursor.take_if(|cursor| bound_of(cursor).is_some_and(|bound| *end < bound));
        } else if self.pages_count.is_multiple_of(UNLISTED_PAGES_MAX) {
            self.partition_end = last_key(&self.backward).await?;
        }
        Ok(())
    }

    /// Moves the cursor of a page to the next collection, if the rest of its own is newer than the
    /// scan.
    async fn end_collection(&mut self, page: &mut Page<EncodedRow>) -> Result<(), Error> {
        // A cursor cannot name the successor of the longest name. Under layout `key` the name is
        // empty, and there is no other collection.
        let bound = page
            .cursor
            .as_ref()
            .and_then(bound_of)
            .filter(|(name, _)| (1..COLLECTION_BYTES_MAX).contains(&name.len()));
        let Some((collection, key)) = bound else { return Ok(()) };
        let next_collection =
            Cursor(client::Scan::cursor_before(&[&collection[..], &[0]].concat().into()));
        self.collection_end.take_if(|(of, _)| *of != collection);

        if self.collection_end.is_none() && self.pages_count.is_multiple_of(UNLISTED_PAGES_MAX) {
            self.collection_end = last_key(&self.backward.clone().cursor(next_collection)).await?;
        } else if self.collection_end.take_if(|(_, end)| *end < key).is_some() {
            page.cursor = Some(next_collection);
        }
        Ok(())
    }
}

/// Decodes those rows of a scan that are to be saved, one at a time.
pub(crate) fn saved_rows(
    scan: &Scan,
    rows: Vec<EncodedRow>,
) -> impl Iterator<Item = Result<Row, Error>> {
    rows.into_iter()
        .filter_map(|row| scan.decode(row))
        .filter(|row| row.as_ref().map_or(true, is_saved))
}

/// Returns a collection and a key above which a reverse scan has found no row.
async fn last_key(backward: &Scan) -> Result<Option<(Bytes, Bytes)>, Error> {
    let last = backward.encoded_page().await?;
    let row = last.rows.into_iter().next().map(|row| (row.collection, row.key));
    Ok(row.or_else(|| bound_of(&last.cursor?)).filter(|_| last.complete))
}

/// Returns the collection and the key at which an ascending scan continues; `None` for a query in
/// the order of a field, which no key can end.
fn bound_of(cursor: &Cursor) -> Option<(Bytes, Bytes)> {
    codec::decode(&cursor.0).ok()
}

/// Returns whether a row has a record. A lock that came back without its lease would stay taken for
/// ever, and a value can expire on its way from the node.
pub(crate) const fn is_saved(row: &Row) -> bool {
    row.lease.is_none() && !matches!(row.view, None | Some(View::Absent))
}

/// Returns the address of a key within its keyspace.
pub(crate) fn name_of(collection: &[u8], key: &[u8]) -> String {
    if collection.is_empty() {
        encode_part(key)
    } else {
        format!("{}/{}", encode_part(collection), encode_part(key))
    }
}

impl Listing {
    /// Lists the keys from the cursor of `scan` to the end of its partition, or as far as pages are
    /// complete and memory allows.
    async fn read(scan: Scan) -> Result<Self, Error> {
        let mut scan = scan.keys_only().page_rows(SCAN_LIMIT_MAX);
        let mut listing = Self { end: Some(Default::default()), ..Self::default() };
        while listing.hashes.len() < LISTED_KEYS_MAX {
            let page = scan.encoded_page().await?;
            if !page.complete {
                break;
            }
            listing.add(&page.rows);
            let Some(cursor) = page.cursor else {
                listing.end = None;
                break;
            };
            scan = scan.cursor(cursor);
        }
        listing.hashes.sort_unstable();
        Ok(listing)
    }

    fn add(&mut self, rows: &[EncodedRow]) {
        for row in rows {
            self.hashes.push(self.hash(row));
        }
        if let Some(last) = rows.last() {
            self.end = Some((last.collection.clone(), last.key.clone()));
        }
    }

    /// Returns whether the key of `row` was absent when it was listed.
    fn is_newer(&self, row: &EncodedRow) -> bool {
        !self.ends_before(row) && self.hashes.binary_search(&self.hash(row)).is_err()
    }

    fn ends_before(&self, row: &EncodedRow) -> bool {
        self.end
            .as_ref()
            .is_some_and(|(collection, key)| (collection, key) < (&row.collection, &row.key))
    }

    fn hash(&self, row: &EncodedRow) -> u64 {
        self.hasher.hash_one((&row.collection, &row.key))
    }
}

/// Pages after which a partition is listed. A listing makes the replicas read its rows twice, which
/// small partitions are spared.
const UNLISTED_PAGES_MAX: usize = 32;
/// Keys after which a listing stops. Their hashes take about 32 MB.
const LISTED_KEYS_MAX: usize = 4_000_000;

#[cfg(test)]
mod tests {
    use super::*;

    fn row(collection: &'static str, key: &'static str) -> EncodedRow {
        EncodedRow {
            collection: collection.into(),
            key: key.into(),
            object: Bytes::new(),
            context: None,
        }
    }

    #[test]
    fn the_cursor_of_a_query_that_is_sorted_by_a_field_is_no_bound_of_keys() {
        let cursor = |parts: &[&'static str]| {
            let parts: Vec<Bytes> = parts.iter().copied().map(Bytes::from).collect();
            Cursor(codec::encode(&parts).freeze())
        };
        assert_eq!(bound_of(&cursor(&["a", "1"])), Some(("a".into(), "1".into())));
        assert_eq!(bound_of(&cursor(&["a", "1", "term", "due"])), None);
    }

    #[test]
    fn a_listing_that_stopped_early_leaves_out_no_row_after_its_last_key() {
        let mut listing = Listing::default();
        listing.add(&[row("a", "2"), row("b", "2")]);
        listing.add(&[]);
        listing.hashes.sort_unstable();

        let rows = [
            row("a", "2"),
            row("a", "3"),
            row("b", "1"),
            row("b", "2"),
            row("b", "3"),
            row("c", "1"),
        ];
        assert_eq!(
            rows.map(|row| listing.is_newer(&row)),
            [false, true, true, false, false, false]
        );
    }
}
