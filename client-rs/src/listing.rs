//! Listing the collections of a keyspace with their sizes, without I/O: which scan to send next,
//! and what its page means.
//!
//! Shape: the partitions are scanned one after the other. A partition is ordered by collection, so
//! a collection has ended when the next one begins. Until then its sums are part of the position.
//! Invariant: each collection is returned once, with all its keys, however often the listing is
//! stored and continued.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use shoal_protocol::client::{Page, Scan};
use shoal_protocol::id::PARTITIONS_COUNT;

/// A collection with its size.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CollectionSize {
    /// The name.
    pub name: Bytes,
    /// Number of keys with content.
    pub keys: u64,
    /// Bytes of these keys and their objects on one replica, causal metadata included.
    pub bytes: u64,
}

/// Position of a listing. It can be stored, and any client can continue it at any node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CollectionListing {
    prefix: Bytes,
    partition: u16,
    /// The cursor in the partition; `None` at its beginning.
    cursor: Option<Bytes>,
    /// The collection in which the last page has ended.
    unfinished: Option<CollectionSize>,
}

impl CollectionListing {
    /// Lists the collections whose names begin with `prefix`.
    #[must_use]
    pub const fn new(prefix: Bytes) -> Self {
        Self::from_partition(0, prefix)
    }

    /// Does the same, but leaves out the partitions before this one.
    #[must_use]
    pub const fn from_partition(partition: u16, prefix: Bytes) -> Self {
        Self { prefix, partition, cursor: None, unfinished: None }
    }

    /// Returns the prefix.
    #[must_use]
    pub const fn prefix(&self) -> &Bytes {
        &self.prefix
    }

    /// Returns the partition and the cursor of the next scan, which needs values; `None` at the
    /// end.
    #[must_use]
    pub fn next_scan(&self) -> Option<(u16, Bytes)> {
        let cursor = self.cursor.clone().unwrap_or_else(|| Scan::cursor_before(&self.prefix));
        (self.partition < PARTITIONS_COUNT).then_some((self.partition, cursor))
    }

    /// Handles the page of that scan. Returns the collections that have ended, at most `count_max`
    /// (1 or more).
    pub fn on_response(&mut self, page: Page, count_max: usize) -> Vec<CollectionSize> {
        let mut ended = Vec::new();
        self.cursor = page.cursor;
        for row in page.rows {
            ended.extend(self.unfinished.take_if(|size| size.name != row.collection));
            if !row.collection.starts_with(&self.prefix) {
                self.cursor = None;
                break;
            }
            if ended.len() >= count_max {
                self.cursor = Some(Scan::cursor_before(&row.collection));
                break;
            }
            // The copy keeps the name from holding the whole page in memory.
            let first = || CollectionSize {
                name: Bytes::copy_from_slice(&row.collection),
                keys: 0,
                bytes: 0,
            };
            let size = self.unfinished.get_or_insert_with(first);
            // A stored position comes from the client, and may have any sums. So these must not
            // overflow.
            size.keys = size.keys.saturating_add(1);
            size.bytes = size.bytes.saturating_add((row.key.len() + row.object.len()) as u64);
        }

        if self.cursor.is_none() {
            ended.extend(self.unfinished.take());
            self.partition += 1;
        }
        ended
    }
}

/// Rows to request in one scan.
pub const LISTING_PAGE_ROWS: u32 = 2_000;

#[cfg(test)]
mod tests {
    use shoal_protocol::client::Row;
    use shoal_protocol::time::Day;

    use super::*;

    fn page(collections: &[&'static str], cursor: Option<&'static str>) -> Page {
        let row = |name: &&'static str| Row {
            collection: (*name).into(),
            key: "k".into(),
            object: "12".into(),
            context: None,
        };
        let rows = collections.iter().map(row).collect();
        Page {
            rows,
            cursor: cursor.map(Into::into),
            complete: true,
            horizon: Day::NONE,
            ..Page::default()
        }
    }

    fn size(name: &'static str, keys: u64) -> CollectionSize {
        CollectionSize { name: name.into(), keys, bytes: 3 * keys }
    }

    #[test]
    fn a_collection_that_spans_pages_is_returned_once_with_all_its_keys() {
        let mut listing = CollectionListing::new(Bytes::new());
        assert_eq!(listing.on_response(page(&["a", "b", "b"], Some("more")), 9), [size("a", 1)]);
        assert_eq!(listing.next_scan(), Some((0, "more".into())));
        assert_eq!(listing.on_response(page(&["b", "c"], None), 9), [size("b", 3), size("c", 1)]);
        assert_eq!(listing.next_scan().unwrap().0, 1);
    }

    #[test]
    fn a_listing_stops_before_the_collection_beyond_its_limit_and_leaves_a_partition_beyond_its_prefix()
     {
        let mut listing = CollectionListing::new("a".into());
        assert_eq!(listing.on_response(page(&["a1", "a2"], None), 1), [size("a1", 1)]);
        assert_eq!(listing.next_scan(), Some((0, Scan::cursor_before(&"a2".into()))));
        assert_eq!(listing.on_response(page(&["a2", "b"], Some("more")), 1), [size("a2", 1)]);
        assert_eq!(listing.next_scan(), Some((1, Scan::cursor_before(&"a".into()))));
    }
}
