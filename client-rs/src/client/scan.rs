//! Scans: pages and streams of rows.
//!
//! Consistent per key, not a snapshot (docs/design/requests.md#scans). A page says whether it is `complete`;
//! a stream says so at its end.
//! Shape of a cursor: MessagePack of (scope number, the node's own cursor), as hex text.

use std::collections::VecDeque;
use std::fmt;
use std::pin::Pin;
use std::str::FromStr;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_core::Stream;
use futures_util::future::try_join_all;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use shoal_protocol::backup::BackupRequest;
use shoal_protocol::causality::EncodedContext;
use shoal_protocol::client::{
    self, ClientRequest, ClientResponse, DataRequest, KeyspaceInfo, SCAN_LIMIT_MAX, ScanScope,
};
use shoal_protocol::codec;
use shoal_protocol::conditional::{Condition, Version};
use shoal_protocol::error::RequestError;
use shoal_protocol::id::{NodeId, Partition};
use shoal_protocol::object::{Element, LeaseTerms, Operation, View};

use super::engine::Call;
use super::operate::{decode, not_a, version_in};
use super::{Client, Key, Keyspace};
use crate::error::Error;
use crate::retry::Repeat;
use crate::value;

/// A scan with its settings.
#[derive(Clone, Debug)]
pub struct Scan {
    client: Client,
    info: Arc<KeyspaceInfo>,
    scopes: Vec<ScanScope>,
    prefix: Bytes,
    cursor: Option<Cursor>,
    reverse: bool,
    limit: Option<u64>,
    page_rows: u32,
    values: bool,
    r: Option<u8>,
    deadline: Option<Duration>,
    /// The replicas that the scan of a backup must read.
    pinned: Option<Vec<NodeId>>,
}

/// A position where a scan can continue, also later or in another process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cursor {
    scope: u16,
    at: Option<Bytes>,
}

impl Cursor {
    /// Returns whether the next page is the first of a partition. A scan of a keyspace reads one partition after the other.
    #[must_use]
    pub const fn begins_partition(&self) -> bool {
        self.at.is_none()
    }
}

/// One row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    /// The collection; empty in a keyspace with layout `key`.
    pub collection: Bytes,
    /// The key.
    pub key: Bytes,
    /// The content; `None` in a scan of keys only.
    pub view: Option<View>,
    /// The causal context; `None` in a scan of keys only.
    pub context: Option<EncodedContext>,
    /// The version of the value, in a consistent keyspace.
    pub version: Option<Version>,
    /// The lease, if the key is a lock that is held.
    pub lease: Option<LeaseTerms>,
}

impl Row {
    /// Returns the value of a register; `None` for any other type and in a scan of keys only.
    ///
    /// # Errors
    /// `siblings` if there are several values, `value` if the value cannot be read as `T`.
    pub fn value<T: DeserializeOwned>(&self) -> Result<Option<T>, Error> {
        match &self.view {
            Some(View::Register { values }) => match &values[..] {
                [one] => value::decode(one).map(Some),
                several => Err(Error::Siblings { count: several.len() }),
            },
            _ => Ok(None),
        }
    }

    /// Returns the value of a counter; `None` for any other type and in a scan of keys only.
    #[must_use]
    pub const fn counter(&self) -> Option<i64> {
        if let Some(View::Counter(value)) = self.view { Some(value) } else { None }
    }

    /// Returns whether a flag is enabled; `None` for any other type and in a scan of keys only.
    #[must_use]
    pub const fn flag(&self) -> Option<bool> {
        if let Some(View::Flag(on)) = self.view { Some(on) } else { None }
    }

    /// Returns the elements of a set; `None` for any other type and in a scan of keys only.
    #[must_use]
    pub fn set(&self) -> Option<&[Element]> {
        if let Some(View::Set(elements)) = &self.view { Some(elements) } else { None }
    }
}

/// Some rows of a scan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    /// The rows in scan order.
    pub rows: Vec<Row>,
    /// Position for the next page; `None` at the end.
    pub cursor: Option<Cursor>,
    /// False if fewer than `r` replicas responded: rows may be missing. Also false if a row is too large for a page.
    pub complete: bool,
    /// Collection and key of a row that is too large for a page, if no other row is missing.
    pub left_out: Option<(Bytes, Bytes)>,
}

/// Result of counting rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Count {
    /// Number of rows with content.
    pub rows: u64,
    /// False if fewer than `r` replicas responded: rows may be missing.
    pub complete: bool,
}

impl Scan {
    pub(super) const fn new(client: Client, info: Arc<KeyspaceInfo>, scopes: Vec<ScanScope>) -> Self {
        Self {
            client,
            info,
            scopes,
            prefix: Bytes::new(),
            cursor: None,
            reverse: false,
            limit: None,
            page_rows: PAGE_ROWS_DEFAULT,
            values: true,
            r: None,
            deadline: None,
            pinned: None,
        }
    }

    /// Returns only keys with this prefix.
    #[must_use]
    pub fn prefix(self, prefix: impl Into<Bytes>) -> Self {
        Self { prefix: prefix.into(), ..self }
    }

    /// Returns rows in descending order.
    #[must_use]
    pub fn reverse(self) -> Self {
        Self { reverse: true, ..self }
    }

    /// Limits the number of rows.
    #[must_use]
    pub fn limit(self, rows: u64) -> Self {
        Self { limit: Some(rows), ..self }
    }

    /// Sets the number of rows in one request: 1 to 10,000, by default 500.
    #[must_use]
    pub fn page_rows(self, rows: u32) -> Self {
        Self { page_rows: rows.clamp(1, SCAN_LIMIT_MAX), ..self }
    }

    /// Continues where another scan of the same kind stopped.
    #[must_use]
    pub fn from_cursor(self, cursor: Cursor) -> Self {
        Self { cursor: Some(cursor), ..self }
    }

    /// Returns keys without their content.
    #[must_use]
    pub fn keys_only(self) -> Self {
        Self { values: false, ..self }
    }

    /// Waits for `r` replies to each page.
    #[must_use]
    pub fn r(self, r: u8) -> Self {
        Self { r: Some(r), ..self }
    }

    /// Sets the deadline of each page.
    #[must_use]
    pub fn deadline(self, deadline: Duration) -> Self {
        Self { deadline: Some(deadline), ..self }
    }

    pub(super) fn pinned(self, replicas: Vec<NodeId>) -> Self {
        Self { pinned: Some(replicas), ..self }
    }

    /// Returns the next rows, from one request. A page may be empty although the scan is not finished.
    /// Continue with `from_cursor`.
    ///
    /// # Errors
    /// See docs/errors.md.
    pub async fn page(&self) -> Result<Page, Error> {
        let rows_max =
            self.limit.map_or(self.page_rows, |limit| u32::try_from(limit).unwrap_or(u32::MAX).min(self.page_rows));
        let start = self.cursor.clone().unwrap_or(Cursor { scope: 0, at: None });
        let Some(scope) = self.scopes.get(usize::from(start.scope)).filter(|_| rows_max > 0) else {
            return Ok(Page { rows: Vec::new(), cursor: None, complete: true, left_out: None });
        };
        let page = self.fetch_page(scope.clone(), start.at, rows_max).await?;
        let mut rows = Vec::with_capacity(page.rows.len());
        for row in page.rows {
            rows.push(self.row(row)?);
        }
        let next_scope = start.scope + 1;
        let cursor = match page.cursor {
            Some(at) => Some(Cursor { scope: start.scope, at: Some(at) }),
            None if usize::from(next_scope) < self.scopes.len() => Some(Cursor { scope: next_scope, at: None }),
            None => None,
        };
        Ok(Page { rows, cursor, complete: page.complete, left_out: page.left_out })
    }

    /// Returns a stream of all rows.
    #[must_use]
    pub fn rows(self) -> Rows {
        Rows { scan: self, in_flight: None, ready: VecDeque::new(), ended: false, complete: true }
    }

    /// Counts the rows.
    ///
    /// # Errors
    /// See docs/errors.md.
    pub async fn count(self) -> Result<Count, Error> {
        let mut scan = Self { values: false, page_rows: SCAN_LIMIT_MAX, ..self };
        let mut count = Count { rows: 0, complete: true };
        loop {
            let page = scan.page().await?;
            count.rows += page.rows.len() as u64;
            count.complete &= page.complete;
            if !scan.advance(&page) {
                return Ok(count);
            }
        }
    }

    /// Deletes the rows, page by page, and returns their number; `count` tells it beforehand. Each key is read first, so
    /// content that is written after that read stays.
    ///
    /// # Errors
    /// See docs/errors.md. Some rows may be deleted then; call it again to delete the rest. If a key is refused for its size or its
    /// cost, the keys after it are still deleted.
    pub async fn delete(self) -> Result<Count, Error> {
        let keyspace = Keyspace::new(self.client.clone(), Arc::clone(&self.info));
        let mut scan = self.keys_only();
        let mut count = Count { rows: 0, complete: true };
        let mut refused = None;
        loop {
            let page = scan.page().await?;
            let key = |row: &Row| match row.collection.clone() {
                collection if collection.is_empty() => keyspace.key(row.key.clone()),
                collection => keyspace.collection(collection)?.key(row.key.clone()),
            };
            let keys = page.rows.iter().map(key).collect::<Result<Vec<_>, _>>()?;

            if scan.info.spec.is_consistent() {
                let keys: Vec<_> = keys.iter().map(Key::versioned).collect();
                let deletes: Vec<_> = keys.iter().map(|key| key.delete(Condition::Always)).collect();
                try_join_all(deletes).await?;
            } else {
                let mut batch = scan.client.batch();
                keys.iter().for_each(|key| batch.operate(key, Operation::Delete));
                for error in batch.send().await?.into_iter().filter_map(Result::err) {
                    if !concerns_one_key(&error) {
                        return Err(error);
                    }
                    refused.get_or_insert(error);
                }
            }

            count.rows += page.rows.len() as u64;
            count.complete &= page.complete;
            if !scan.advance(&page) {
                return refused.map_or(Ok(count), Err);
            }
        }
    }

    /// Moves to the end of `page`. Returns false if the scan is finished.
    fn advance(&mut self, page: &Page) -> bool {
        self.limit = self.limit.map(|limit| limit - page.rows.len() as u64);
        self.cursor = page.cursor.clone();
        self.cursor.is_some() && self.limit != Some(0)
    }

    pub(super) async fn fetch_page(
        &self,
        scope: ScanScope,
        cursor: Option<Bytes>,
        limit: u32,
    ) -> Result<client::Page, Error> {
        let class = self.info.spec.class;
        let partition = match &scope {
            ScanScope::Collection(collection) => {
                let place = shoal_protocol::address::Place {
                    keyspace: self.info.id,
                    collection: collection.clone(),
                    key: Bytes::new(),
                };
                place.partition(class)
            }
            ScanScope::Partition(index) => Partition { class, index: *index },
            ScanScope::Keyspace => Partition { class, index: 0 },
        };
        let scan = client::Scan {
            keyspace: self.info.id,
            scope,
            prefix: self.prefix.clone(),
            cursor,
            reverse: self.reverse,
            limit,
            values: self.values,
            r: self.r,
            from: None,
            to: None,
        };
        let request = match self.pinned.clone() {
            Some(pinned) => DataRequest::Backup(Box::new(BackupRequest::Scan { scan, pinned })),
            None => DataRequest::Scan(scan),
        };
        let response = self.send(partition, request).await?;
        let ClientResponse::Page(page) = response else { return Err(not_a("page")) };

        // Check the limit, because `limit - rows` below would underflow.
        if page.rows.len() > limit as usize {
            return Err(Error::Protocol { reason: "the page has more rows than requested".into() });
        }
        Ok(page)
    }

    /// Sends a request that only reads.
    pub(super) async fn send(&self, partition: Partition, request: DataRequest) -> Result<ClientResponse, Error> {
        let engine = &self.client.engine;
        engine.refresh_routes(partition.class);
        let (request, deadline) = (ClientRequest::Data(request), engine.deadline(self.deadline));
        let session = engine.session(deadline).await?;
        let call = Call { request, repeat: Repeat::Reads, partition: Some(partition), deadline, again: false };
        let response = engine.send_request(session.grant(), call).await;
        response.map_err(|failure| engine.noticed(&self.info, &session, failure.into_error(None)))
    }

    pub(super) fn row(&self, row: client::Row) -> Result<Row, Error> {
        let object = self.values.then(|| decode(&row.object)).transpose()?;
        let view = object.as_ref().map(|object| object.view(self.info.spec.conflict, self.client.time()));
        let (version, lease) = object.map(|object| version_in(&self.info, &object)).unwrap_or_default();
        Ok(Row { collection: row.collection, key: row.key, view, context: row.context, version, lease })
    }
}

/// A stream of rows. It requests the next page when all rows of the last one were taken.
pub struct Rows {
    scan: Scan,
    in_flight: Option<PageFuture>,
    ready: VecDeque<Row>,
    ended: bool,
    complete: bool,
}

type PageFuture = Pin<Box<dyn Future<Output = Result<Page, Error>> + Send>>;

impl Rows {
    /// Returns whether every page so far was complete.
    #[must_use]
    pub const fn is_complete(&self) -> bool {
        self.complete
    }

    /// Returns the position after the pages received so far, which may include rows that were not taken yet.
    #[must_use]
    pub const fn cursor(&self) -> Option<&Cursor> {
        self.scan.cursor.as_ref()
    }
}

impl fmt::Debug for Rows {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Rows").field("scan", &self.scan).field("complete", &self.complete).finish_non_exhaustive()
    }
}

impl Stream for Rows {
    type Item = Result<Row, Error>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        loop {
            if let Some(row) = this.ready.pop_front() {
                return Poll::Ready(Some(Ok(row)));
            }
            if this.ended {
                return Poll::Ready(None);
            }

            let in_flight = this.in_flight.get_or_insert_with(|| {
                let scan = this.scan.clone();
                Box::pin(async move { scan.page().await })
            });
            let page = ready!(in_flight.as_mut().poll(cx));
            this.in_flight = None;

            match page {
                Ok(page) => {
                    this.complete &= page.complete;
                    this.ended = !this.scan.advance(&page);
                    this.ready.extend(page.rows);
                }
                Err(error) => {
                    this.ended = true;
                    return Poll::Ready(Some(Err(error)));
                }
            }
        }
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_hex(&codec::encode(self), f)
    }
}

impl FromStr for Cursor {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        read_hex(text)
    }
}

/// Writes a cursor as text.
pub(super) fn write_hex(bytes: &[u8], f: &mut fmt::Formatter<'_>) -> fmt::Result {
    bytes.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
}

/// Reads a cursor from text.
pub(super) fn read_hex<T: DeserializeOwned>(text: &str) -> Result<T, Error> {
    let wrong = || Error::Config { reason: format!("invalid cursor `{text:.64}`") };
    if !text.len().is_multiple_of(2) || !text.bytes().all(|digit| digit.is_ascii_hexdigit()) {
        return Err(wrong());
    }
    let digits = (0..text.len()).step_by(2).map(|at| u8::from_str_radix(&text[at..at + 2], 16));
    let bytes = digits.collect::<Result<Vec<u8>, _>>().map_err(|_| wrong())?;
    codec::decode(&bytes).map_err(|_| wrong())
}

/// Returns whether the content of a key can have caused the error of its delete.
const fn concerns_one_key(error: &Error) -> bool {
    matches!(error, Error::Request(RequestError::Limit { .. } | RequestError::Overloaded { .. }))
}

/// Large enough to hide the round trip, small enough to show the first rows at once.
const PAGE_ROWS_DEFAULT: u32 = 500;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_can_be_written_and_read_as_text_and_other_text_is_refused() {
        for at in [None, Some(Bytes::from_static(b"\x00\xff"))] {
            let cursor = Cursor { scope: 255, at };
            assert_eq!(cursor.to_string().parse::<Cursor>().unwrap(), cursor);
        }
        for bad in ["", "0", "zz", "+1", "é", "00"] {
            assert!(bad.parse::<Cursor>().is_err(), "{bad}");
        }
    }
}
