//! Lists the collections of a keyspace. `listing` decides what to ask; this module sends the scans.

use bytes::Bytes;
use shoal_protocol::client::{KeyspaceLayout, ScanScope};

use super::Keyspace;
use crate::error::Error;
use crate::listing::{CollectionListing, CollectionSize, LISTING_PAGE_ROWS};

/// The collections of a keyspace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CollectionList {
    /// The collections that have content, ordered by name.
    pub collections: Vec<CollectionSize>,
    /// False if fewer than `r` replicas responded: keys and collections may be missing.
    pub complete: bool,
}

impl Keyspace {
    /// Lists the collections whose names begin with `prefix`, with their sizes. This reads all of their content.
    ///
    /// # Errors
    /// `config`: the layout is `key`. `forbidden`: the token may not read the whole keyspace. For others see
    /// docs/errors.md.
    pub async fn collections(&self, prefix: impl Into<Bytes>) -> Result<CollectionList, Error> {
        self.expect_layout(KeyspaceLayout::Collection)?;
        let scan = self.scan();
        let mut listing = CollectionListing::new(prefix.into());
        let mut list = CollectionList { collections: Vec::new(), complete: true };
        while let Some((partition, cursor)) = listing.next_scan() {
            let page = scan.fetch_page(ScanScope::Partition(partition), Some(cursor), LISTING_PAGE_ROWS).await?;
            list.complete &= page.complete;
            list.collections.extend(listing.on_response(page, usize::MAX));
        }
        list.collections.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(list)
    }
}
