//! Lists a collection or a whole keyspace page by page.
//!
//! Shape: a page is `{"rows": [records], "cursor"?, "complete"}`. A client that prefers `text/event-stream` gets `changes` instead.

use axum::body::Bytes;
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, Uri};
use axum::response::{IntoResponse, Response};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use shoal_protocol::address::{KeyspaceName, decode_part};
use shoal_protocol::client::{ClientRequest, ClientResponse, DataRequest, KeyspaceInfo, Page, Row, Scan, ScanScope};
use shoal_protocol::id::PARTITIONS_COUNT;
use shoal_protocol::object::{Conflict, Object, View};
use shoal_protocol::time::{Day, WallTime};

use super::accept::prefers_events;
use super::parameters::{self, ListParameters, WatchParameters};
use super::{CONTEXT, HttpCaller, JSON, Problem, changes, keyspaces, path};
use crate::json::record::Whole;
use crate::json::reports::{Versioning, is_weak};
use crate::limits::time_shares::step;

/// Responds to a request whose path ends with `/`: the path names a collection or a keyspace.
pub(super) async fn show(caller: HttpCaller, uri: &Uri, headers: &HeaderMap) -> Result<Response, Problem> {
    let watch: Option<WatchParameters> = prefers_events(headers).then(|| parameters::read(uri)).transpose()?;
    let listing = if watch.is_some() { ListParameters::default() } else { parameters::read(uri)? };
    if headers.contains_key(CONTEXT) {
        return Err(Problem::request(format!("{CONTEXT}: only a single key can be read as of a context")));
    }

    let path = path(uri);
    let mut parts = path.trim_end_matches('/').split('/');
    let (Some(keyspace), collection, None) = (parts.next(), parts.next(), parts.next()) else {
        return Err(Problem::request("KEYSPACE/COLLECTION/ and KEYSPACE/ can be listed"));
    };
    let info = keyspaces::find(&caller, KeyspaceName::new(keyspace).map_err(Problem::request)?).await?;
    let collection = collection.map(|collection| Bytes::from(decode_part(collection)));
    if collection.is_some() {
        keyspaces::check_layout(&info, true)?;
    }
    match (watch, collection) {
        (Some(watch), collection) => changes::watch(caller, info, collection, changes::start(watch, headers)?).await,
        (None, Some(collection)) => list(&caller, &info, collection, &listing).await,
        (None, None) => list_all(&caller, &info, &listing).await,
    }
}

async fn list(
    caller: &HttpCaller,
    info: &KeyspaceInfo,
    collection: Bytes,
    listing: &ListParameters,
) -> Result<Response, Problem> {
    let scope = ScanScope::Collection(collection);
    let page = scan(caller, info, listing, scope, cursor(listing)?.map(Bytes::from)).await?;
    respond(caller, info.spec.conflict, page).await
}

/// Lists the rows of all partitions, one partition after the other. A cursor consists of the partition in which
/// to continue, and the position in it.
async fn list_all(caller: &HttpCaller, info: &KeyspaceInfo, listing: &ListParameters) -> Result<Response, Problem> {
    let begin = cursor(listing)?.unwrap_or_default();
    let (mut partition, mut inner) = match begin.split_first_chunk() {
        Some((index, rest)) => {
            (u16::from_be_bytes(*index), Some(Bytes::copy_from_slice(rest)).filter(|rest| !rest.is_empty()))
        }
        None if begin.is_empty() => (0, None),
        None => return Err(Problem::request("cursor: too short")),
    };

    let limit = listing.limit.unwrap_or(ROWS_COUNT);
    let mut all = Page { rows: Vec::new(), complete: true, horizon: Day::NONE, ..Page::default() };
    let (mut bytes_count, mut has_passed_many) = (0, false);
    while partition < PARTITIONS_COUNT {
        let left = limit.saturating_sub(u32::try_from(all.rows.len()).unwrap_or(limit));
        // A limit of 0 is left to the scan, which treats it as it does for a collection.
        if ((left == 0 || caller.held.is_full()) && !all.rows.is_empty())
            || bytes_count >= PAGE_BYTES_MAX
            || has_passed_many
        {
            all.cursor = Some([&partition.to_be_bytes(), inner.as_deref().unwrap_or_default()].concat().into());
            break;
        }

        let listing = ListParameters { limit: Some(left), ..listing.clone() };
        let page = scan(caller, info, &listing, ScanScope::Partition(partition), inner.take()).await?;
        all.complete &= page.complete;
        // A writer can leave any number of deleted rows.
        has_passed_many = page.rows.is_empty() && page.cursor.is_some();
        bytes_count += page.rows.iter().map(row_bytes).sum::<usize>();
        all.rows.extend(page.rows);
        match page.cursor {
            Some(cursor) => inner = Some(cursor),
            None => partition += 1,
        }
    }

    respond(caller, info.spec.conflict, all).await
}

fn cursor(listing: &ListParameters) -> Result<Option<Vec<u8>>, Problem> {
    let cursor = listing.cursor.as_ref().map(|cursor| URL_SAFE_NO_PAD.decode(cursor)).transpose();
    cursor.map_err(|error| Problem::request(format!("cursor: {error}")))
}

async fn scan(
    caller: &HttpCaller,
    info: &KeyspaceInfo,
    listing: &ListParameters,
    scope: ScanScope,
    cursor: Option<Bytes>,
) -> Result<Page, Problem> {
    let scan = Scan {
        keyspace: info.id,
        scope,
        prefix: listing.prefix.clone().unwrap_or_default().into(),
        cursor,
        reverse: listing.reverse,
        limit: listing.limit.unwrap_or(ROWS_COUNT),
        values: !listing.keys,
        r: listing.r,
        from: None,
        to: None,
    };
    let response = caller.request(listing.timeout_ms, ClientRequest::Data(DataRequest::Scan(scan))).await?;
    let ClientResponse::Page(page) = response else { return Err(Problem::senseless()) };
    Ok(Page { complete: page.complete && !is_weak(listing.r, info.spec.class), ..page })
}

async fn respond(caller: &HttpCaller, conflict: Conflict, page: Page) -> Result<Response, Problem> {
    let mut text = r#"{"rows":["#.to_owned();
    let mut separator = "";
    for rows in pieces(page.rows, row_bytes) {
        let bytes = rows.iter().map(row_bytes).sum();
        let now = caller.now();
        let write = move || {
            rows.iter().map(|row| record_of(conflict, row, &view(conflict, now, row)?)).collect::<Result<Vec<_>, _>>()
        };
        let records = caller.beside(bytes, write).await??;
        caller.held.count_text(text.len() + records.iter().map(String::len).sum::<usize>())?;
        // Copying a large record takes more than a client's quantum.
        step().await;
        for record in records {
            text.extend([std::mem::replace(&mut separator, ","), &record]);
        }
    }
    let cursor = page.cursor.map(|cursor| format!(r#""cursor":"{}","#, URL_SAFE_NO_PAD.encode(cursor)));
    text += &format!(r#"],{}"complete":{}}}"#, cursor.unwrap_or_default(), page.complete);
    Ok(([(CONTENT_TYPE, JSON)], text).into_response())
}

/// Returns the bytes of a row. Names count, because a listing of keys has no objects.
pub(super) fn row_bytes(row: &Row) -> usize {
    row.collection.len() + row.key.len() + row.object.len()
}

/// Splits items into pieces that end with the item that fills `PIECE_BYTES`. Other clients get their quantum between
/// two pieces; a whole page of nested maps takes seconds.
pub(super) fn pieces<T>(items: Vec<T>, bytes_of: impl Fn(&T) -> usize) -> Vec<Vec<T>> {
    let mut pieces: Vec<Vec<T>> = Vec::new();
    let mut bytes = 0;
    for item in items {
        let more = bytes_of(&item);
        match pieces.last_mut().filter(|_| bytes < PIECE_BYTES) {
            Some(piece) => piece.push(item),
            None => {
                bytes = 0;
                pieces.push(vec![item]);
            }
        }
        bytes += more;
    }
    pieces
}

pub(super) fn record_of(conflict: Conflict, row: &Row, view: &View) -> Result<String, Problem> {
    let object = (conflict == Conflict::Refuse).then(|| Object::decode_shared(&row.object).ok()).flatten();
    let whole = Whole::new(&row.collection, &row.key, view, row.context.as_ref().map(ToString::to_string));
    serde_json::to_string(&whole.versioned(object.as_ref().map(Versioning::of).unwrap_or_default()))
        .map_err(Problem::damaged)
}

/// Returns the visible content of a row; `Absent` for a row that came without its object.
pub(super) fn view(conflict: Conflict, now: WallTime, row: &Row) -> Result<View, Problem> {
    if row.object.is_empty() {
        return Ok(View::Absent);
    }
    let object = Object::decode_shared(&row.object).map_err(Problem::damaged)?;
    Ok(object.view(conflict, now))
}

/// Rows of a page, if the request sets no limit.
const ROWS_COUNT: u32 = 100;
/// Bytes of rows after which a page of a whole keyspace ends. Pages of a collection have the same limit.
const PAGE_BYTES_MAX: usize = 4 << 20;
/// Bytes of rows after which a piece of a page ends. Nested maps of this size take about 20 ms.
const PIECE_BYTES: usize = 32 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_is_written_in_pieces_that_keep_its_order() {
        let sizes = vec![1, PIECE_BYTES, 3 * PIECE_BYTES, 2, 3];
        assert_eq!(pieces(sizes, |size| *size), [vec![1, PIECE_BYTES], vec![3 * PIECE_BYTES], vec![2, 3]]);
    }
}
