//! Lists a collection, a subtree or a whole keyspace page by page.
//!
//! Shape: a page is `{"rows": [records], "cursor"?, "complete"}`. A client that prefers
//! `text/event-stream` gets `changes` instead.

use axum::body::Bytes;
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, Uri};
use axum::response::{IntoResponse, Response};
use shoal_protocol::address::{KeyspaceName, decode_part};
use shoal_protocol::client::{
    ClientRequest, ClientResponse, Cursor, DataRequest, KeyspaceInfo, KeyspaceSpec, Page, Row,
    Scan, ScanScope,
};

use super::accept::prefers_events;
use super::parameters::{self, ListParameters, Representation, WatchParameters};
use super::shown::{MEMBERS_BYTES, RowForm};
use super::{CONTEXT, HttpCaller, JSON, Problem, changes, keyspaces, path};
use crate::json::reports::is_weak;
use crate::limits::time_shares::step;

/// Responds to a request whose path ends with `/`: the path names a collection or a keyspace.
pub(super) async fn show(
    caller: HttpCaller,
    uri: &Uri,
    headers: &HeaderMap,
) -> Result<Response, Problem> {
    let watch: Option<WatchParameters> =
        prefers_events(headers).then(|| parameters::read(uri)).transpose()?;
    let listing = if watch.is_some() { ListParameters::default() } else { parameters::read(uri)? };
    if headers.contains_key(CONTEXT) {
        return Err(Problem::request(format!(
            "{CONTEXT}: only a single key can be read as of a context"
        )));
    }

    let below = watch.as_ref().map_or(listing.below, |watch| watch.below);
    let (info, scope) = scope(&caller, uri, below).await?;
    if let Some(watch) = watch {
        let from = changes::start(&watch, headers)?;
        return changes::watch(caller, info, scope, from, watch.r#as).await;
    }

    let ListParameters {
        r,
        level,
        timeout_ms,
        prefix,
        from,
        to,
        limit,
        cursor,
        reverse,
        keys,
        r#as,
        ..
    } = listing;
    let scan = Scan {
        keyspace: info.id,
        scope,
        prefix: prefix.unwrap_or_default().into(),
        from: from.map(Bytes::from),
        to: to.map(Bytes::from),
        cursor: cursor
            .filter(|text| !text.is_empty())
            .map(|text| text.parse::<Cursor>())
            .transpose()?
            .map(|cursor| cursor.0),
        reverse,
        limit: limit.unwrap_or(ROWS_COUNT),
        values: !keys,
        r,
        level,
    };
    let page = page(&caller, &info, r, timeout_ms, DataRequest::Scan(scan)).await?;
    let rest = continuation(&page);
    respond(&caller, info.spec, r#as, page.rows, &rest).await
}

/// Returns the keyspace that a path names, and the part of it.
pub(super) async fn scope(
    caller: &HttpCaller,
    uri: &Uri,
    below: bool,
) -> Result<(KeyspaceInfo, ScanScope), Problem> {
    let path = path(uri);
    let mut parts = path.trim_end_matches('/').split('/');
    let (Some(keyspace), collection, None) = (parts.next(), parts.next(), parts.next()) else {
        return Err(Problem::request(
            "KEYSPACE/COLLECTION/ and KEYSPACE/ can be listed and queried",
        ));
    };
    let info =
        keyspaces::find(caller, KeyspaceName::new(keyspace).map_err(Problem::request)?).await?;
    let collection = collection.map(|collection| Bytes::from(decode_part(collection)));
    if collection.is_some() {
        keyspaces::check_layout(&info, true)?;
    }
    match collection {
        Some(root) if below => Ok((info, ScanScope::Subtree(root))),
        Some(collection) => Ok((info, ScanScope::Collection(collection))),
        None if below => Err(Problem::request("below: name a collection")),
        None => Ok((info, ScanScope::Keyspace)),
    }
}

/// Sends a scan or a query that waits for `r` replies.
pub(super) async fn page(
    caller: &HttpCaller,
    info: &KeyspaceInfo,
    r: Option<u8>,
    timeout_ms: Option<u32>,
    request: DataRequest,
) -> Result<Page, Problem> {
    let response = caller.request(timeout_ms, ClientRequest::Data(request)).await?;
    let ClientResponse::Page(page) = response else { return Err(Problem::unexpected_response()) };
    Ok(Page { complete: page.complete && !is_weak(r, info.spec.class), ..page })
}

/// Returns the members `cursor` and `complete`.
pub(super) fn continuation(page: &Page) -> String {
    let cursor = page.cursor.clone().map(|cursor| format!(r#""cursor":"{}","#, Cursor(cursor)));
    format!(r#"{}"complete":{}"#, cursor.unwrap_or_default(), page.complete)
}

/// Responds with the member `rows`, and the members in `rest`.
pub(super) async fn respond(
    caller: &HttpCaller,
    spec: KeyspaceSpec,
    representation: Representation,
    rows: Vec<Row>,
    rest: &str,
) -> Result<Response, Problem> {
    let mut text = r#"{"rows":["#.to_owned();
    for rows in pieces(rows, row_bytes) {
        let bytes = rows.iter().map(row_bytes).sum();
        let form = RowForm { spec, representation, now: caller.now() };
        let room = bytes + rows.len() * MEMBERS_BYTES + rest.len();
        let write = move || {
            text.reserve(room);
            write_rows(form, &rows, &mut text).map(|()| text)
        };
        text = caller.compute(bytes, write).await??;
        caller.held.count_text(text.len())?;
        // The pieces of a page together take more than a client's quantum.
        step().await;
    }
    text.extend(["],", rest, "}"]);
    Ok(([(CONTENT_TYPE, JSON)], text).into_response())
}

/// Appends rows to a list that has begun. Leaves out those whose values have expired since the
/// coordinator has examined them.
fn write_rows(form: RowForm, rows: &[Row], out: &mut String) -> Result<(), Problem> {
    for row in rows {
        let shown = form.read(row)?;
        // In a listing of keys, no row has an object.
        if shown.row.content.is_absent() && !row.object.is_empty() {
            continue;
        }
        if !out.ends_with('[') {
            out.push(',');
        }
        shown.write(out);
    }
    Ok(())
}

/// Returns the bytes of a row. Names count, because a listing of keys has no objects.
pub(super) fn row_bytes(row: &Row) -> usize {
    row.collection.len() + row.key.len() + row.object.len()
}

/// Splits items into pieces that end with the item that fills `PIECE_BYTES`. Other clients get
/// their quantum between two pieces; a whole page of nested maps takes seconds.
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

/// Rows of a page, if the request sets no limit.
pub(super) const ROWS_COUNT: u32 = 100;
/// Bytes of rows after which a piece of a page ends. Nested maps of this size take about 20 ms.
const PIECE_BYTES: usize = 32 << 10;

#[cfg(test)]
mod tests {
    use shoal_protocol::client::{KeyspaceKind, KeyspaceLayout};
    use shoal_protocol::object::{Conflict, Object};
    use shoal_protocol::time::WallTime;

    use super::*;

    #[test]
    fn a_row_without_content_is_left_out_unless_only_keys_were_requested() {
        let row = |key: &'static str, object: Bytes| Row {
            collection: Bytes::new(),
            key: key.into(),
            object,
            context: None,
        };
        let rows = [row("gone", Object::default().encode()), row("listed", Bytes::new())];
        let spec = KeyspaceSpec::new(KeyspaceLayout::Key, KeyspaceKind::merging(Conflict::Lww));
        let form = RowForm { spec, representation: Representation::Document, now: WallTime(0) };
        let mut list = "[".to_owned();
        write_rows(form, &rows, &mut list).unwrap();
        assert_eq!(list, r#"[{"key":"listed"}"#);
    }

    #[test]
    fn a_page_is_written_in_pieces_that_keep_its_order() {
        let sizes = vec![1, PIECE_BYTES, 3 * PIECE_BYTES, 2, 3];
        assert_eq!(
            pieces(sizes, |size| *size),
            [vec![1, PIECE_BYTES], vec![3 * PIECE_BYTES], vec![2, 3]]
        );
    }
}
