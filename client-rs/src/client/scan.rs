//! Scans and queries: pages and streams of rows.
//!
//! Consistent per key, not a snapshot (docs/design/requests.md#scans). A page says whether it is
//! `complete`; a stream says so at its end.

mod aggregate;
mod bulk;
mod select;

use std::collections::VecDeque;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_core::Stream;
use futures_util::future::try_join_all;
use serde::Serialize;
use serde::de::DeserializeOwned;
use shoal_protocol::address::{Address, Place};
use shoal_protocol::backup::BackupRequest;
use shoal_protocol::causality::EncodedContext;
use shoal_protocol::client::{
    self, BulkAction, ClientRequest, ClientResponse, Cursor, DataRequest, Find, SCAN_LIMIT_MAX,
    ScanScope,
};
use shoal_protocol::conditional::{Condition, Version};
use shoal_protocol::error::RequestError;
use shoal_protocol::id::{NodeId, Partition};
use shoal_protocol::object::{
    DocumentLifetime, Element, LeaseTerms, Object, Operation, Skim, Value, Versioned, View,
};
use shoal_protocol::query::{Aggregate, FieldPath, GroupField, Query, Term};
use shoal_protocol::region::Level;
use shoal_protocol::time::{Hlc, WallTime};

pub use self::aggregate::{AggregateGroup, Aggregates, Grouped};
pub use self::bulk::BulkChange;
pub use self::select::{Select, SelectedRow};
use super::engine::Call;
use super::filter::{FieldTest, Filter, conditions};
use super::known_keyspace::KnownKeyspace;
use super::operate::{Options, decode, not_a};
use super::{Client, Key, spans};
use crate::ToKey;
use crate::error::Error;
use crate::retry::Repeat;
use crate::value;

/// A scan with its settings. Conditions on fields or an `order` make it a query; [`Filter`]
/// describes their paths.
///
/// Rows come in the order of the field of `order`, else of the only field with a range condition,
/// else of the bytes of collection and key.
///
/// ```
/// # use shoal_client::TryStreamExt;
/// # shoal_server::testing::example(async |client| {
/// let todos = client.keyspace("docs").await?.collection("todos")?;
/// # for (key, due) in [("a", 30), ("b", 10), ("c", 20)] {
/// #     todos.document(key)?.put(&serde_json::json!({ "due": due })).await?;
/// # }
/// let mut rows = todos.find().lt("due", 25).order("due").rows();
/// assert_eq!(rows.try_next().await?.unwrap().key, "b");
/// # Ok(()) });
/// ```
#[derive(Clone, Debug)]
pub struct Scan {
    client: Client,
    info: Arc<KnownKeyspace>,
    /// The request for the next page, whose `limit` is that of a page.
    request: client::Scan,
    filter: Filter,
    /// The order fields, each with whether it descends.
    order: Vec<(String, bool)>,
    /// The row after which the scan begins if it has no cursor.
    after: Option<Box<RowPosition>>,
    /// Set only within a `Select`, whose rows are no objects.
    select: Option<Vec<String>>,
    aggregates: Vec<Aggregate>,
    groups: Vec<GroupField>,
    /// Rows that are left of the caller's limit.
    limit: Option<u64>,
    deadline: Option<Duration>,
    /// The replicas that the scan of a backup must read.
    pinned: Option<Vec<NodeId>>,
    /// Whether rows get their `written_at`.
    is_dated: bool,
    /// Whether this call has read a page. Its other pages must come from the same keyspace, also
    /// after a drop. A cursor is only a place in the order of the rows, and begins a new call.
    has_begun: bool,
}

/// The names of a row, and its values in the order fields.
#[derive(Clone, Debug)]
struct RowPosition {
    collection: Bytes,
    key: Bytes,
    terms: Vec<Term>,
}

/// One row.
///
/// ```
/// # shoal_server::testing::example(async |client| {
/// let users = client.keyspace("app").await?.collection("users")?;
/// users.counter("visits")?.add(3).await?;
/// let row = users.scan().page().await?.rows.remove(0);
/// assert_eq!((&row.key[..], row.counter()), (&b"visits"[..], Some(3)));
/// # Ok(()) });
/// ```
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
    /// The lifetime, if the content was written as a document.
    pub lifetime: Option<DocumentLifetime>,
    /// When the newest part of the content was written, by the clock of its writer. A removal
    /// leaves no time, so this is `None` for an absent key, and can go back when a field is
    /// removed. A scan sets it only if it is [`dated`](Scan::dated).
    pub written_at: Option<WallTime>,
}

impl Row {
    /// Returns whether all content has expired since the node has read the row.
    const fn has_expired(&self) -> bool {
        matches!(self.view, Some(View::Absent))
    }

    /// Returns the value of a register; `None` for any other type and in a scan of keys only.
    ///
    /// # Errors
    /// `siblings` if there are several values, `value` if the value cannot be read as `T`.
    pub fn value<T: DeserializeOwned>(&self) -> Result<Option<T>, Error> {
        match &self.view {
            Some(View::Register { values }) => match &values[..] {
                [one] => value::decode(one).map(Some).map_err(|error| self.named_in(error)),
                several => Err(Error::Siblings { count: several.len() }),
            },
            _ => Ok(None),
        }
    }

    /// Returns the content as a document; see [`Snapshot::document`](super::Snapshot::document).
    ///
    /// # Errors
    /// `value` if it cannot be read as `T`. A row without content reads as `null`.
    pub fn document<T: DeserializeOwned>(&self) -> Result<T, Error> {
        let document = value::decode_document(self.view.as_ref().unwrap_or(&View::Absent));
        let document = document.transpose().unwrap_or_else(|| value::decode(&Value::json("null")));
        document.map_err(|error| self.named_in(error))
    }

    fn named_in(&self, error: Error) -> Error {
        error.in_key(&self.collection, &self.key)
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
///
/// ```
/// # shoal_server::testing::example(async |client| {
/// let todos = client.keyspace("docs").await?.collection("todos")?;
/// # for (key, due) in [("a", 30), ("b", 10), ("c", 20)] {
/// #     todos.document(key)?.put(&serde_json::json!({ "due": due })).await?;
/// # }
/// let mut count = 0;
/// let mut cursor = None;
/// loop {
///     let page = todos.scan().page_rows(2).cursor(cursor).page().await?;
///     count += page.rows.len();
///     cursor = page.cursor;
///     if cursor.is_none() {
///         break;
///     }
/// }
/// assert_eq!(count, 3);
/// # Ok(()) });
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page<R = Row> {
    /// The rows in scan order.
    pub rows: Vec<R>,
    /// Position for the next page; `None` at the end.
    pub cursor: Option<Cursor>,
    /// False if a row was left out because it is too large for a page.
    pub complete: bool,
    /// Collection and key of a row that is too large for a page, if no other row is missing.
    pub left_out: Option<(Bytes, Bytes)>,
    /// Name of the index that found the rows.
    pub index: Option<String>,
    /// Number of rows that were read for this page, whether they matched or not.
    pub examined: u32,
}

impl<R> Page<R> {
    /// Converts the rows, and leaves out those for which `convert` returns `None`.
    pub(super) fn with_rows<T>(self, convert: impl FnMut(R) -> Option<T>) -> Page<T> {
        let Self { rows, cursor, complete, left_out, index, examined } = self;
        let rows = rows.into_iter().filter_map(convert).collect();
        Page { rows, cursor, complete, left_out, index, examined }
    }
}

/// Result of counting rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Count {
    /// Number of rows with content.
    pub rows: u64,
    /// False if a row was left out because it is too large for a page.
    pub complete: bool,
}

impl Scan {
    pub(super) fn new(client: Client, info: Arc<KnownKeyspace>, scope: ScanScope) -> Self {
        let page_rows =
            if scope.spans_partitions() { KEYSPACE_PAGE_ROWS } else { PAGE_ROWS_DEFAULT };
        let level = client.engine.settings.level_in(&info);
        let request = client::Scan { level, ..client::Scan::new(info.id, scope, page_rows) };
        Self {
            client,
            info,
            request,
            filter: Filter::new(),
            order: Vec::new(),
            after: None,
            select: None,
            aggregates: Vec::new(),
            groups: Vec::new(),
            limit: None,
            deadline: None,
            pinned: None,
            is_dated: false,
            has_begun: false,
        }
    }

    /// Returns only keys with this prefix.
    #[must_use]
    pub fn prefix(self, prefix: impl ToKey) -> Self {
        self.with(|request| request.prefix = prefix.to_key())
    }

    /// Returns only this key and greater ones, by their bytes, also with `reverse`.
    #[must_use]
    pub fn from(self, key: impl ToKey) -> Self {
        self.with(|request| request.from = Some(key.to_key()))
    }

    /// Returns only keys that are less than this one, by their bytes, also with `reverse`.
    #[must_use]
    pub fn to(self, key: impl ToKey) -> Self {
        self.with(|request| request.to = Some(key.to_key()))
    }

    conditions!();

    /// Adds the conditions of a filter.
    #[must_use]
    pub fn filter(self, filter: Filter) -> Self {
        Self { filter: self.filter.and(filter), ..self }
    }

    /// Requires that at least one branch holds; see [`Filter::any_of`].
    #[must_use]
    pub fn any_of(self, branches: impl IntoIterator<Item = Filter>) -> Self {
        Self { filter: self.filter.any_of(branches), ..self }
    }

    /// Orders the rows by a field, and leaves out those without it.
    #[must_use]
    pub fn order(self, path: impl Into<String>) -> Self {
        Self { order: vec![(path.into(), false)], ..self }
    }

    /// Does the same in descending order.
    #[must_use]
    pub fn order_desc(self, path: impl Into<String>) -> Self {
        Self { order: vec![(path.into(), true)], ..self }
    }

    /// Orders the rows that are equal so far by a further field, and leaves out those without it.
    /// A query has up to three order fields.
    #[must_use]
    pub fn then_by(mut self, path: impl Into<String>) -> Self {
        self.order.push((path.into(), false));
        self
    }

    /// Does the same in descending order.
    #[must_use]
    pub fn then_by_desc(mut self, path: impl Into<String>) -> Self {
        self.order.push((path.into(), true));
        self
    }

    /// Returns rows in the opposite order.
    #[must_use]
    pub fn reverse(self) -> Self {
        self.with(|request| request.reverse = true)
    }

    /// Limits the number of rows.
    #[must_use]
    pub fn limit(self, rows: u64) -> Self {
        Self { limit: Some(rows), ..self }
    }

    /// Sets the number of rows in one request: 1 to 10,000, by default 500, or 2,000 for a whole
    /// keyspace.
    #[must_use]
    pub fn page_rows(self, rows: u32) -> Self {
        self.with(|request| request.limit = rows.clamp(1, SCAN_LIMIT_MAX))
    }

    /// Continues where another scan with the same settings stopped, in any client. A cursor can be
    /// stored as text. `None` begins at the start.
    #[must_use]
    pub fn cursor(self, cursor: impl Into<Option<Cursor>>) -> Self {
        self.with(|request| request.cursor = cursor.into().map(|cursor| cursor.0))
    }

    /// Begins after a row, which need not exist. `collection` is empty under layout `key`. `values`
    /// are the row's values in the fields that order the scan, and none in the order of keys. A
    /// [`cursor`](Self::cursor) takes precedence.
    ///
    /// ```
    /// # shoal_server::testing::example(async |client| {
    /// let todos = client.keyspace("docs").await?.collection("todos")?;
    /// # for (key, due) in [("a", 30), ("b", 10), ("c", 20)] {
    /// #     todos.document(key)?.put(&serde_json::json!({ "due": due })).await?;
    /// # }
    /// let page = todos.find().order("due").after("todos", "b", [10.into()]).page().await?;
    /// assert_eq!(page.rows[0].key, "c");
    /// # Ok(()) });
    /// ```
    #[must_use]
    pub fn after(
        self,
        collection: impl ToKey,
        key: impl ToKey,
        values: impl IntoIterator<Item = Term>,
    ) -> Self {
        let terms = values.into_iter().collect();
        let row = RowPosition { collection: collection.to_key(), key: key.to_key(), terms };
        Self { after: Some(Box::new(row)), ..self }
    }

    /// Returns keys without their content.
    #[must_use]
    pub fn keys_only(self) -> Self {
        self.with(|request| request.values = false)
    }

    /// Gives each row its [`written_at`](Row::written_at). This takes longer, because the client
    /// must then decode the metadata of each field.
    #[must_use]
    pub fn dated(self) -> Self {
        Self { is_dated: true, ..self }
    }

    /// Sets the regions in which each page needs its quorum, instead of the keyspace's level.
    #[must_use]
    pub fn level(self, level: Level) -> Self {
        self.with(|request| request.level = Some(level))
    }

    /// Waits for `r` replies to each page.
    #[must_use]
    pub fn r(self, r: u8) -> Self {
        self.with(|request| request.r = Some(r))
    }

    /// Sets the deadline of each page.
    #[must_use]
    pub fn deadline(self, deadline: Duration) -> Self {
        Self { deadline: Some(deadline), ..self }
    }

    /// Takes over the options of a handle that concern reads.
    pub(super) fn with_options(mut self, options: &Options) -> Self {
        self.request.r = options.r;
        self.request.level = options.level;
        self.deadline = options.deadline;
        self
    }

    pub(super) fn pinned(self, replicas: Vec<NodeId>) -> Self {
        Self { pinned: Some(replicas), has_begun: true, ..self }
    }

    /// Returns the next rows, from one request. A page may be empty although the scan is not
    /// finished. Continue with `cursor`.
    ///
    /// # Errors
    /// `bad_query`; `unavailable` without `r` replicas; `needs_index` if there are too many rows to
    /// sort. For others see [`Error`].
    pub async fn page(&self) -> Result<Page, Error> {
        let mut scan = self.clone();
        let Page { rows, cursor, complete, left_out, index, examined } = scan.next_page().await?;
        let now = self.client.time();
        let mut decoded = Vec::with_capacity(rows.len());
        for row in rows {
            let row = scan.row_at(row, now)?;
            if !row.has_expired() {
                decoded.push(row);
            }
        }
        Ok(Page { rows: decoded, cursor, complete, left_out, index, examined })
    }

    /// Like [`page`](Self::page), but leaves it to the caller to `decode` one row at a time.
    /// Decoded maps take many times their bytes.
    ///
    /// # Errors
    /// As for [`page`](Self::page).
    #[doc(hidden)]
    pub async fn encoded_page(&self) -> Result<Page<client::Row>, Error> {
        self.clone().next_page().await
    }

    /// Requests pages until they have the rows of the `limit`, and returns them as one.
    pub(super) async fn filled_page(&mut self) -> Result<Page<client::Row>, Error> {
        let mut filled = self.next_page().await?;
        let mut last_count = filled.rows.len();
        while self.limit.is_some() && self.advance(last_count, filled.cursor.clone()) {
            let page = self.next_page().await?;
            last_count = page.rows.len();
            filled.rows.extend(page.rows);
            filled.cursor = page.cursor;
            filled.left_out = if filled.complete { page.left_out } else { None };
            filled.complete &= page.complete;
            filled.examined = filled.examined.saturating_add(page.examined);
        }
        Ok(filled)
    }

    async fn next_page(&mut self) -> Result<Page<client::Row>, Error> {
        let client::Page { rows, cursor, complete, left_out, index, examined, .. } =
            self.fetch_page(false).await?;
        Ok(Page { rows, cursor: cursor.map(Cursor), complete, left_out, index, examined })
    }

    /// Decodes a row of `encoded_page`. Returns `None` if it has expired since, and the error
    /// `protocol` if it is damaged.
    #[doc(hidden)]
    #[must_use]
    pub fn decode(&self, row: client::Row) -> Option<Result<Row, Error>> {
        let row = self.row(row);
        if row.as_ref().is_ok_and(Row::has_expired) { None } else { Some(row) }
    }

    /// Returns a stream of all rows. It ends after an error of `page`.
    #[must_use]
    pub fn rows(self) -> Rows {
        Rows::new(self, Self::decode)
    }

    /// Deletes the rows, page by page, and returns their number; `count` tells it beforehand. Each
    /// key is read first, so content that is written after that read stays. A node's audit log gets
    /// a line.
    ///
    /// # Errors
    /// `config` for a query; use [`delete_many`](Self::delete_many) for that.
    /// For others see [`Error`]. Some rows may be deleted then; call it again to
    /// delete the rest. If a key is refused for its size or its cost, the keys after it are still
    /// deleted.
    pub async fn delete(self) -> Result<Count, Error> {
        if self.query()?.reads_fields() {
            return Err(Error::Config {
                reason:
                    "`delete` takes a range of keys, and no conditions or order; use `delete_many`"
                        .into(),
            });
        }

        let collection = match &self.request.scope {
            ScanScope::Collection(collection) => Some(collection),
            scope @ (ScanScope::Partition(_)
            | ScanScope::Keyspace
            | ScanScope::Subtree(_)
            | ScanScope::SubtreeInPartition(..)) => scope.root(),
        };
        self.client
            .announce(self.info.name.clone(), collection.cloned(), BulkAction::Clear)
            .await?;

        let mut scan = self.keys_only();
        let mut count = Count { rows: 0, complete: true };
        let mut refused = None;
        loop {
            let page = scan.next_page().await?;
            let keys =
                page.rows.iter().map(|row| scan.key_of(row)).collect::<Result<Vec<_>, _>>()?;

            if scan.info.spec.kind.has_versions() {
                let keys: Vec<_> = keys.iter().map(Key::versioned).collect();
                for some in keys.chunks(PAGE_ROWS_DEFAULT as usize) {
                    let deletes: Vec<_> =
                        some.iter().map(|key| key.delete(Condition::Always)).collect();
                    try_join_all(deletes).await?;
                }
            } else {
                let mut batch = scan.client.batch();
                for key in keys.iter() {
                    batch.operate(key, Operation::Delete);
                }
                for error in batch.send().await?.into_iter().filter_map(Result::err) {
                    if !concerns_one_key(&error) {
                        return Err(error);
                    }
                    refused.get_or_insert(error);
                }
            }

            count.rows += page.rows.len() as u64;
            count.complete &= page.complete;
            if !scan.advance(page.rows.len(), page.cursor) {
                return refused.map_or(Ok(count), Err);
            }
        }
    }

    /// Returns the key of a row, in the keyspace that has listed it.
    fn key_of(&self, row: &client::Row) -> Result<Key, Error> {
        let name = self.info.name.clone();
        let address = if row.collection.is_empty() {
            Address::in_keyspace(name, row.key.clone())?
        } else {
            Address::in_collection(name, row.collection.clone(), row.key.clone())?
        };
        Ok(Key::new(self.client.clone(), Arc::clone(&self.info), address).pinned())
    }

    fn with(mut self, change: impl FnOnce(&mut client::Scan)) -> Self {
        change(&mut self.request);
        self
    }

    fn test(self, path: &str, test: FieldTest) -> Self {
        Self { filter: self.filter.test(path, test), ..self }
    }

    fn query(&self) -> Result<Query, RequestError> {
        if self.select.as_ref().is_some_and(Vec::is_empty) {
            return Err(RequestError::BadQuery {
                place: "select".into(),
                reason: "name one or more fields".into(),
            });
        }
        let select = self
            .select
            .iter()
            .flatten()
            .map(|path| FieldPath::parse(path))
            .collect::<Result<_, _>>()?;
        let mut order = Vec::new();
        for (path, descends) in &self.order {
            order.push((FieldPath::parse(path)?, *descends));
        }
        let mut query = Query {
            reverse: self.request.reverse,
            select,
            aggregates: self.aggregates.clone(),
            groups: self.groups.clone(),
            ..self.filter.query()?
        };
        query.sort_by(order);
        query.check()?;
        Ok(query)
    }

    /// Moves to the end of a page. Returns false if the scan is finished.
    fn advance(&mut self, rows_count: usize, cursor: Option<Cursor>) -> bool {
        self.limit = self.limit.map(|limit| limit - rows_count as u64);
        self.request.cursor = cursor.map(|cursor| cursor.0);
        self.request.cursor.is_some() && self.limit != Some(0)
    }

    /// Requests the next page, or with `count` only the number of its rows.
    pub(super) async fn fetch_page(&mut self, count: bool) -> Result<client::Page, Error> {
        let name = if count { "count" } else { "find" };
        let span = spans::of_data(name, self.info.name.as_str(), self.top_collection());

        spans::traced(span, async {
            // Only the first page may follow a dropped keyspace to the one that has its name now.
            let is_first = !self.has_begun;
            // Later pages need no place, so a scan that has begun goes before the waiting calls.
            let time_limit = self.deadline.unwrap_or(self.client.engine.settings.deadline);
            let _ticket = if is_first {
                Some(self.info.latest().admission.admit(1, time_limit).await?)
            } else {
                None
            };
            self.has_begun = true;
            loop {
                if is_first {
                    self.follow_name();
                }
                let error = match Box::pin(self.request_page(count)).await {
                    Ok(page) => return Ok(page),
                    Err(error) => error,
                };
                if !is_first || !self.client.engine.can_follow(&self.info, &error).await {
                    return Err(error);
                }
            }
        })
        .await
    }

    /// Turns to the keyspace that has this one's name now.
    fn follow_name(&mut self) {
        self.info = Arc::clone(self.info.latest());
        self.request.keyspace = self.info.id;
    }

    /// Returns the only collection, or the root of the subtree; empty for a whole keyspace.
    fn top_collection(&self) -> &[u8] {
        match &self.request.scope {
            ScanScope::Collection(name)
            | ScanScope::Subtree(name)
            | ScanScope::SubtreeInPartition(name, _) => &name[..],
            ScanScope::Keyspace | ScanScope::Partition(_) => &[],
        }
    }

    async fn request_page(&self, count: bool) -> Result<client::Page, Error> {
        let query = self.query()?;
        let limit = self
            .limit
            .and_then(|left| u32::try_from(left).ok())
            .unwrap_or(u32::MAX)
            .min(self.request.limit);
        if limit == 0 {
            return Ok(client::Page { complete: true, ..client::Page::default() });
        }

        let mut scan = client::Scan { limit, reverse: query.reverse, ..self.request.clone() };
        if let (None, Some(row)) = (&scan.cursor, &self.after) {
            let cursor = query.cursor_after(row.collection.clone(), row.key.clone(), &row.terms);
            scan.cursor = Some(cursor.map_err(RequestError::from)?);
        }
        let is_query = query.reads_fields();
        let request = match self.pinned.clone() {
            Some(_) if is_query => {
                return Err(Error::Config { reason: "the scan of a backup takes no query".into() });
            }
            Some(pinned) => DataRequest::Backup(Box::new(BackupRequest::Scan { scan, pinned })),
            None if is_query || count => DataRequest::Find(Box::new(Find { scan, query, count })),
            None => DataRequest::Scan(scan),
        };
        let ClientResponse::Page(page) = self.send(request).await? else {
            return Err(not_a("page"));
        };

        // Check the limit, because `advance` would underflow.
        if page.rows.len() > limit as usize || page.count > limit {
            return Err(Error::Protocol { reason: "the page has more rows than requested".into() });
        }
        Ok(page)
    }

    /// Sends a request that can be repeated, if possible to a replica of the rows.
    pub(super) async fn send(&self, request: DataRequest) -> Result<ClientResponse, Error> {
        let engine = &self.client.engine;
        let class = self.info.spec.class;
        let partition = match self.request.scope.clone() {
            ScanScope::Collection(collection) => Some(
                Place { keyspace: self.info.id, collection, key: Bytes::new() }.partition(class),
            ),
            ScanScope::Partition(index) | ScanScope::SubtreeInPartition(_, index) => {
                Some(Partition { class, index })
            }
            ScanScope::Keyspace | ScanScope::Subtree(_) => None,
        };

        if partition.is_some() {
            engine.refresh_routes(class);
        } else {
            engine.learn_members(class).await;
        }
        engine.reconnect_lost();
        // A page of many partitions is too costly to be requested twice for a short delay.
        let is_hedged_early = matches!(self.request.scope, ScanScope::Collection(_))
            && matches!(request, DataRequest::Scan(_) | DataRequest::Find(_));
        let may_write = matches!(&request, DataRequest::Bulk(bulk) if bulk.may_write());
        let repeat = if may_write { Repeat::CountsOnce } else { Repeat::Reads };
        let request = ClientRequest::Data(request);
        let deadline = engine.deadline(self.deadline);
        let session = engine.session(deadline).await?;
        let call = Call { is_hedged_early, ..Call::new(request, repeat, partition, deadline) };
        let response = engine.send_request(session.grant(), call).await;
        response
            .map_err(|failure| engine.drop_outdated(&self.info, &session, failure.into_error(None)))
    }

    pub(super) fn row(&self, row: client::Row) -> Result<Row, Error> {
        self.row_at(row, self.client.time())
    }

    /// Decodes a row as it shows at the time `now`.
    fn row_at(&self, row: client::Row, now: WallTime) -> Result<Row, Error> {
        // `Skim` reads the content without decoding the whole object, and so does not find every
        // fault. A backup decodes it fully, because it must not replace a good copy by a wrong one.
        // A consistent key needs the object for its version, and a dated scan for its time.
        let has_versions = self.info.spec.kind.has_versions();
        let needs_object =
            self.request.values && (self.pinned.is_some() || has_versions || self.is_dated);
        let object = needs_object.then(|| decode(&row.object)).transpose()?;
        let state = object.as_ref().filter(|_| has_versions).and_then(Versioned::of);

        let (lifetime, view) = match state.as_ref().and_then(Versioned::expiring_value) {
            Some(value) => (None, Some(View::Register { values: vec![value] })),
            None if self.request.values => {
                let skim = Skim::of(&row.object, self.info.spec.conflict(), now)
                    .map_err(|error| Error::Protocol { reason: error.to_string() })?;
                (skim.lifetime, Some(skim.into_view()))
            }
            None => (None, None),
        };

        let dated = object.as_ref().zip(view.as_ref()).filter(|_| self.is_dated);
        let written_at = dated.and_then(|(object, view)| written_at(object, view));
        let (version, lease) =
            state.map(|state| (state.version(), state.ledger.lease)).unwrap_or_default();
        Ok(Row {
            collection: row.collection,
            key: row.key,
            view,
            context: row.context,
            version,
            lease,
            lifetime,
            written_at,
        })
    }
}

/// Returns the [`Row::written_at`] of an object that shows as `view`.
pub(super) fn written_at(object: &Object, view: &View) -> Option<WallTime> {
    let newest = object.hlc_max();
    // An expired value still has the time of its write, which is not the time at which it vanished.
    (*view != View::Absent && newest != Hlc::default()).then(|| newest.wall())
}

/// A stream of rows. It requests the next page when all rows of the last one were taken.
///
/// ```
/// # use shoal_client::TryStreamExt;
/// # shoal_server::testing::example(async |client| {
/// let todos = client.keyspace("docs").await?.collection("todos")?;
/// # for (key, due) in [("a", 30), ("b", 10), ("c", 20)] {
/// #     todos.document(key)?.put(&serde_json::json!({ "due": due })).await?;
/// # }
/// let rows: Vec<_> = todos.scan().keys_only().rows().try_collect().await?;
/// assert_eq!(rows.len(), 3);
/// # Ok(()) });
/// ```
pub struct Rows<R = Row> {
    scan: Scan,
    decode: DecodeRow<R>,
    in_flight: Option<PageFuture>,
    ready: VecDeque<client::Row>,
    ended: bool,
    complete: bool,
    index: Option<String>,
    examined: u64,
}

type DecodeRow<R> = fn(&Scan, client::Row) -> Option<Result<R, Error>>;
type PageFuture = Pin<Box<dyn Future<Output = (Scan, Result<Page<client::Row>, Error>)> + Send>>;

impl<R> Rows<R> {
    pub(super) fn new(scan: Scan, decode: DecodeRow<R>) -> Self {
        let ready = VecDeque::new();
        Self {
            scan,
            decode,
            in_flight: None,
            ready,
            ended: false,
            complete: true,
            index: None,
            examined: 0,
        }
    }

    /// Returns whether every page so far was complete.
    #[must_use]
    pub const fn is_complete(&self) -> bool {
        self.complete
    }

    /// Returns the position after the pages received so far, which may include rows that were not
    /// taken yet. `None` has two meanings: the last page has arrived, or a scan from the start has
    /// no page yet. A scan that is given `None` begins at the start.
    #[must_use]
    pub fn cursor(&self) -> Option<Cursor> {
        self.scan.request.cursor.clone().map(Cursor)
    }

    /// Returns the name of the index that the latest page has used; `None` if it used none, or
    /// before the first page.
    #[must_use]
    pub fn index(&self) -> Option<&str> {
        self.index.as_deref()
    }

    /// Returns the number of rows that were read for the pages so far, whether they matched or not.
    #[must_use]
    pub const fn examined(&self) -> u64 {
        self.examined
    }
}

impl<R> fmt::Debug for Rows<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Rows")
            .field("scan", &self.scan)
            .field("complete", &self.complete)
            .finish_non_exhaustive()
    }
}

impl<R> Stream for Rows<R> {
    type Item = Result<R, Error>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        loop {
            if let Some(row) = this.ready.pop_front() {
                let Some(row) = (this.decode)(&this.scan, row) else {
                    // An expired row does not count against the limit.
                    this.scan.limit = this.scan.limit.map(|left| left + 1);
                    this.ended = this.scan.request.cursor.is_none();
                    continue;
                };
                // One row of another type does not hide the rows after it.
                if row.as_ref().is_err_and(|error| !matches!(error, Error::Decode(_))) {
                    this.ended = true;
                    this.ready = VecDeque::new();
                }
                return Poll::Ready(Some(row));
            }
            if this.ended {
                return Poll::Ready(None);
            }

            let in_flight = this.in_flight.get_or_insert_with(|| {
                let mut scan = this.scan.clone();
                Box::pin(async move {
                    let page = scan.next_page().await;
                    (scan, page)
                })
            });
            let (scan, page) = ready!(in_flight.as_mut().poll(cx));
            this.scan = scan;
            this.in_flight = None;

            match page {
                Ok(page) => {
                    this.complete &= page.complete;
                    this.index = page.index;
                    this.examined += u64::from(page.examined);
                    this.ended = !this.scan.advance(page.rows.len(), page.cursor);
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

/// Returns whether the content of a key can have caused the error of its delete.
const fn concerns_one_key(error: &Error) -> bool {
    matches!(error, Error::Request(RequestError::Limit { .. } | RequestError::Overloaded { .. }))
}

/// Large enough to hide the round trip, small enough to show the first rows at once.
const PAGE_ROWS_DEFAULT: u32 = 500;
/// A page of a keyspace costs a request to each partition, however few rows it has.
const KEYSPACE_PAGE_ROWS: u32 = 2_000;
