//! Lists the collections of a keyspace. `listing` decides what to ask; this module sends the scans.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use shoal_protocol::client::{Cursor, KeyspaceLayout, ScanScope};
use shoal_protocol::id::PARTITIONS_COUNT;

use super::{Keyspace, Scan, Subtree};
use crate::ToKey;
use crate::error::Error;
use crate::listing::{CollectionListing, CollectionSize, LISTING_PAGE_ROWS};

/// The collections of a keyspace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CollectionList {
    /// The collections that have content, ordered by name.
    pub collections: Vec<CollectionSize>,
    /// False if a row was left out because it is too large for a page.
    pub complete: bool,
}

impl Subtree {
    /// Lists the collections of the subtree whose whole names begin with `prefix`, with their
    /// sizes. This reads all of their content.
    ///
    /// # Errors
    /// `forbidden`: the token may not read the root. For others see [`Error`].
    pub async fn collections(&self, prefix: impl ToKey) -> Result<CollectionList, Error> {
        self.root()
            .keyspace()
            .collections_below(Some(self.root().name().clone()), prefix.to_key())
            .await
    }
}

impl Keyspace {
    /// Lists the collections whose names begin with `prefix`, with their sizes. This reads all of
    /// their content.
    ///
    /// # Errors
    /// `config`: the layout is `key`. `forbidden`: the token may not read the whole keyspace. For
    /// others see [`Error`].
    pub async fn collections(&self, prefix: impl ToKey) -> Result<CollectionList, Error> {
        self.expect_layout(KeyspaceLayout::Collection)?;
        self.collections_below(None, prefix.to_key()).await
    }

    async fn collections_below(
        &self,
        root: Option<Bytes>,
        prefix: Bytes,
    ) -> Result<CollectionList, Error> {
        let lists = stream::iter(0..PARTITIONS_COUNT)
            .map(|index| self.collections_in(index, root.clone(), prefix.clone()));
        let lists: Vec<_> = lists.buffer_unordered(PARTITIONS_IN_FLIGHT).try_collect().await?;

        let complete = lists.iter().all(|list| list.complete);
        let mut collections: Vec<_> = lists.into_iter().flat_map(|list| list.collections).collect();
        collections.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(CollectionList { collections, complete })
    }

    async fn collections_in(
        &self,
        partition: u16,
        root: Option<Bytes>,
        prefix: Bytes,
    ) -> Result<CollectionList, Error> {
        let (client, info) = self.parts();
        let scope = ScanScope::in_partition(root, partition);
        let mut listing = CollectionListing::from_partition(partition, prefix);
        let mut list = CollectionList { collections: Vec::new(), complete: true };
        while let Some((_, cursor)) = listing.next_scan().filter(|(next, _)| *next == partition) {
            let mut scan = Scan::new(client.clone(), Arc::clone(info), scope.clone())
                .page_rows(LISTING_PAGE_ROWS)
                .cursor(Cursor(cursor));
            let page = scan.fetch_page(false).await?;
            list.complete &= page.complete;
            list.collections.extend(listing.on_response(page, usize::MAX));
        }
        Ok(list)
    }
}

/// Partitions that are scanned at a time. Guess: with fewer, the listing waits for more round
/// trips. With more, full pages share the bandwidth and can miss their deadline.
const PARTITIONS_IN_FLIGHT: usize = 16;
