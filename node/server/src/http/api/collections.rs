//! Lists the collections of a keyspace or a subtree, page by page.
//!
//! Shape: a page is `{"collections": [{"collection", "keys", "bytes"}], "cursor"?, "complete"}`.
//! The cursor is a `CollectionListing`, so a collection is counted across as many requests as it
//! needs, and appears once. A `sorted` page has only names. It comes from a scan of keys that skips
//! the rest of each collection, and has the cursor of that scan.
//! Bound: a request begins no further scan after `READ_BYTES_MAX` or `WORK_WITHIN`, or when its
//! client's share is full.

use std::time::Duration;

use axum::Json;
use axum::extract::Path;
use axum::http::Uri;
use axum::response::{IntoResponse, Response};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use serde::Serialize;
use shoal_client::listing::{CollectionListing, CollectionSize, LISTING_PAGE_ROWS};
use shoal_protocol::address::KeyspaceName;
use shoal_protocol::client::{Cursor, DataRequest, KeyspaceInfo, SCAN_LIMIT_MAX, Scan, ScanScope};
use shoal_protocol::codec;
use tokio::time::Instant;

use super::listing::page;
use super::parameters::{self, CollectionsParameters};
use super::{HttpCaller, Problem, keyspaces};
use crate::json::record::{CollectionDocument, Name};

#[derive(Serialize)]
struct CollectionsPage<T> {
    collections: Vec<T>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cursor: Option<String>,
    complete: bool,
}

#[derive(Serialize)]
struct NamedCollection {
    collection: Name,
}

impl From<&CollectionSize> for CollectionDocument {
    fn from(size: &CollectionSize) -> Self {
        Self { collection: Name::of(&size.name), keys: size.keys, bytes: size.bytes }
    }
}

pub(super) async fn list(
    caller: HttpCaller,
    Path(name): Path<String>,
    uri: Uri,
) -> Result<Response, Problem> {
    let parameters: CollectionsParameters = parameters::read(&uri)?;
    let limit = parameters.limit.unwrap_or(COLLECTIONS_COUNT);
    if !(1..=SCAN_LIMIT_MAX).contains(&limit) {
        return Err(Problem::request(format!("limit: 1 to {SCAN_LIMIT_MAX} are allowed")));
    }
    let info = keyspaces::find(&caller, KeyspaceName::new(name).map_err(Problem::request)?).await?;
    keyspaces::check_layout(&info, true)?;
    if parameters.sorted {
        return list_sorted(&caller, &info, parameters, limit as usize).await;
    }
    if parameters.from.is_some() {
        return Err(Problem::request("`from` needs `sorted=true`"));
    }

    let root = parameters.below.clone().map(Bytes::from);
    let level = parameters.level;
    let mut listing = listing_of(parameters)?;
    let mut all = CollectionsPage::<CollectionDocument> {
        collections: Vec::new(),
        cursor: None,
        complete: true,
    };
    let until = Instant::now() + WORK_WITHIN;
    let mut read_bytes = 0;
    let mut names_bytes = 0;
    while let Some((partition, cursor)) = listing.next_scan() {
        let left = limit as usize - all.collections.len();
        let is_full = read_bytes >= READ_BYTES_MAX || (read_bytes > 0 && caller.held.is_full());
        if left == 0 || is_full || Instant::now() >= until {
            all.cursor = Some(URL_SAFE_NO_PAD.encode(codec::encode(&listing)));
            break;
        }

        let scope = ScanScope::in_partition(root.clone(), partition);
        let scan =
            Scan { cursor: Some(cursor), level, ..Scan::new(info.id, scope, LISTING_PAGE_ROWS) };
        let page = page(&caller, &info, None, None, DataRequest::Scan(scan)).await?;
        all.complete &= page.complete;
        read_bytes += page
            .rows
            .iter()
            .map(|row| row.collection.len() + row.key.len() + row.object.len())
            .sum::<usize>();
        let counted = listing.on_response(page, left);
        names_bytes += counted.iter().map(|size| size.name.len()).sum::<usize>();
        all.collections.extend(counted.iter().map(CollectionDocument::from));
    }
    caller.compute(names_bytes, move || Json(all).into_response()).await
}

async fn list_sorted(
    caller: &HttpCaller,
    info: &KeyspaceInfo,
    parameters: CollectionsParameters,
    limit: usize,
) -> Result<Response, Problem> {
    let scope =
        parameters.below.map_or(ScanScope::Keyspace, |root| ScanScope::Subtree(root.into()));
    let prefix = Bytes::from(parameters.prefix.unwrap_or_default());
    let least = Bytes::from(parameters.from.unwrap_or_default()).max(prefix.clone());
    let cursor = parameters.cursor.map(|text| text.parse::<Cursor>()).transpose()?;
    let mut cursor = Some(cursor.map_or_else(|| Scan::cursor_before(&least), |cursor| cursor.0));

    let until = Instant::now() + WORK_WITHIN;
    let mut names = Vec::<Bytes>::new();
    let mut complete = true;
    loop {
        let rows_count =
            u32::try_from(limit - names.len()).unwrap_or(u32::MAX).min(SKIPPING_ROWS_COUNT);
        let scan = Scan {
            cursor,
            values: false,
            level: parameters.level,
            ..Scan::new(info.id, scope.clone(), rows_count)
        };
        let page = page(caller, info, None, None, DataRequest::Scan(scan)).await?;
        complete &= page.complete;

        // Only names are wanted, so the next scan skips the rest of the last collection. The
        // listing ends at the first name beyond the prefix.
        cursor = match page.rows.last().filter(|_| page.cursor.is_some()) {
            Some(last) => {
                last.collection.starts_with(&prefix).then(|| Scan::cursor_after(&last.collection))
            }
            None => page.cursor.clone(),
        };
        names.extend(
            page.rows
                .into_iter()
                .map(|row| row.collection)
                .filter(|name| name.starts_with(&prefix)),
        );
        names.dedup();
        if cursor.is_none()
            || names.len() >= limit
            || caller.held.is_full()
            || Instant::now() >= until
        {
            break;
        }
    }
    let collections =
        names.iter().map(|name| NamedCollection { collection: Name::of(name) }).collect();
    let all = CollectionsPage {
        collections,
        cursor: cursor.map(|cursor| Cursor(cursor).to_string()),
        complete,
    };
    let names_bytes = names.iter().map(Bytes::len).sum();
    caller.compute(names_bytes, move || Json(all).into_response()).await
}

/// Returns the position at which a request begins.
fn listing_of(parameters: CollectionsParameters) -> Result<CollectionListing, Problem> {
    let prefix = Bytes::from(parameters.prefix.unwrap_or_default());
    let Some(cursor) = parameters.cursor else { return Ok(CollectionListing::new(prefix)) };
    let listing = URL_SAFE_NO_PAD
        .decode(cursor)
        .ok()
        .and_then(|bytes| codec::decode::<CollectionListing>(&bytes).ok());
    let listing = listing.filter(|listing| *listing.prefix() == prefix);
    listing.ok_or_else(|| {
        Problem::request("cursor: it is damaged, or belongs to a listing with another prefix; start again without it")
    })
}

/// Collections of a page, if the request sets no limit.
const COLLECTIONS_COUNT: u32 = 100;
/// Keys of one scan of a sorted listing. Guess: they cost little beside the search of all
/// partitions. With fewer, small collections need more scans; with more, large ones have more keys
/// read in vain.
const SKIPPING_ROWS_COUNT: u32 = 32;
/// The pages that a request has read count in its client's share until it is served.
const READ_BYTES_MAX: usize = 4 << 20;
/// This bounds the work on deleted rows, which no page contains.
const WORK_WITHIN: Duration = Duration::from_secs(1);
