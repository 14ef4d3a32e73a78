//! Reports the changes of a collection, a subtree or a keyspace as server-sent events.
//!
//! Shape: `changed` has a record or a document, and `deleted` the names of a key; `caught_up`
//! follows the existing rows; after `restarted` all rows follow again. `error` has a problem, and
//! ends the stream. Each event has a position: a whole one as its id, or an edit of the previous
//! one in a line `position`.
//! Source: docs/reference/http.md.
//! Invariants: an id follows all events that its position has passed. A stream is never silent for
//! longer than `HEARTBEAT`.

use std::convert::Infallible;
use std::future::poll_fn;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::body::Body;
use axum::http::HeaderMap;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::unfold;
use futures_util::{Stream, StreamExt};
use serde_json::json;
use shoal_client::watching::part::PartPosition;
use shoal_client::watching::steps::{PositionEdit, PositionEditor};
use shoal_client::watching::watcher::{PROGRESS_EVERY, PartRequest, WatchSender, Watcher};
use shoal_client::{WatchEvent, WatchFrom, WatchPosition};
use shoal_core::admission::{Account, Reservation, WatchCounts, WatchDemand};
use shoal_protocol::address::Place;
use shoal_protocol::client::{
    ClientRequest, ClientResponse, DataRequest, KeyspaceInfo, KeyspaceSpec, ScanScope,
};
use shoal_protocol::codec;
use shoal_protocol::error::RequestError;
use shoal_protocol::id::PARTITIONS_COUNT;
use shoal_protocol::id::Tenant;
use shoal_protocol::watch::Watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::listing::{pieces, row_bytes};
use super::parameters::{Representation, WatchParameters};
use super::shown::RowForm;
use super::{HttpCaller, Problem};
use crate::json::record;
use crate::limits::time_shares::step;

/// The events for one client.
struct ChangeStream {
    caller: Arc<HttpCaller>,
    spec: KeyspaceSpec,
    representation: Representation,
    watcher: Watcher<LocalSender>,
    /// The event that has the first id, if any.
    opening: &'static str,
    /// `None` before the first id.
    last_id: Option<SentId>,
    _counted: Option<StreamPermit>,
    /// The memory of the position and of the requests in flight.
    _memory: Reservation,
}

/// The entry of a stream in `RouteState::keyspace_streams`.
struct StreamPermit {
    counts: Arc<Mutex<WatchCounts>>,
    tenant: Tenant,
}

/// The last whole position that the client has got.
struct SentId {
    position: WatchPosition,
    /// Writes the positions that follow it.
    editor: PositionEditor,
    /// When a newer position is sent, even if no event has it as its id.
    progress_at: Instant,
}

/// Sends the requests of a stream to this node.
struct LocalSender(Arc<HttpCaller>);

/// Returns where a watch begins. A browser that reconnects sends its first URL again, so the header
/// overrides the parameter.
pub(super) fn start(
    parameters: &WatchParameters,
    headers: &HeaderMap,
) -> Result<WatchFrom, Problem> {
    let id = headers.get("last-event-id").map(|id| String::from_utf8_lossy(id.as_bytes()));
    match id.as_deref().unwrap_or(&parameters.position) {
        "" if parameters.initial == Some(false) => Ok(WatchFrom::Now),
        "" => Ok(WatchFrom::Current),
        text => text.parse().map(WatchFrom::Position).map_err(Problem::request),
    }
}

pub(super) async fn watch(
    caller: HttpCaller,
    info: KeyspaceInfo,
    scope: ScanScope,
    from: WatchFrom,
    representation: Representation,
) -> Result<Response, Problem> {
    let is_whole = scope.spans_partitions();
    let is_new = !matches!(from, WatchFrom::Position(_));
    let opening = if from == WatchFrom::Now { "event: caught_up\ndata: {}\n" } else { "" };
    let collection = if let ScanScope::Collection(name) | ScanScope::Subtree(name) = scope {
        name
    } else {
        Bytes::new()
    };
    let place = Place { keyspace: info.id, collection, key: Bytes::new() };
    check(
        &caller,
        Watch { partition: is_whole.then_some(0), ..Watch::new(place.clone(), None) },
        is_new,
    )
    .await?;
    let account = caller.authorize(None).await?;
    let caller = Arc::new(caller);
    let watcher = Watcher::new(LocalSender(Arc::clone(&caller)), info.name, place, is_whole, from)
        .map_err(Problem::request)?;

    // The node counts the partitions of a keyspace only when they are listed, which can take long.

    let count = if is_whole { PARTITIONS_COUNT.into() } else { 1 };
    let counted = if is_whole {
        Some(StreamPermit::new(&caller.site.keyspace_streams, &account, is_new)?)
    } else {
        None
    };
    // This memory is counted but never refused, because the limit on watches bounds it. A client's
    // share may be full only for a moment, while its other streams list their initial content.
    let mut memory = account.reservation();
    memory.set(
        count * REQUEST_BYTES + POSITION_COPIES_COUNT * codec::encode(watcher.position()).len(),
    );

    let stream = ChangeStream {
        _counted: counted,
        caller,
        spec: info.spec,
        representation,
        watcher,
        opening,
        last_id: None,
        _memory: memory,
    };
    let texts = unfold(Some(stream), async |stream| {
        let mut stream = stream?;
        let text = stream.next_text().await;
        let counted = text.and_then(|text| Ok(stream.caller.held.keep(text.into())?));
        match counted {
            Ok(text) => Some((text, Some(stream))),
            // An error is the last event of the stream.
            Err(problem) => {
                let text = format!("event: error\ndata: {}\n\n", json!(problem.document()));
                Some((text.into(), None))
            }
        }
    });
    Ok((HEADERS, Body::from_stream(with_heartbeats(texts).map(Ok::<_, Infallible>)))
        .into_response())
}

/// Refuses a watch that cannot succeed. Temporary errors are left to the stream: a browser's
/// `EventSource` reconnects after a stream has ended, but not after an error status.
async fn check(caller: &HttpCaller, watch: Watch, is_new: bool) -> Result<(), Problem> {
    let error = caller
        .request_raw(Some(CHECK_MS), ClientRequest::Data(DataRequest::Watch(watch)))
        .await?
        .err();
    let problem = error.filter(|error| is_new || !error.is_watch_limit()).map(Problem::from);
    problem.filter(Problem::is_final).map_or(Ok(()), Err)
}

/// Fills each silence with comments. They keep proxies from closing the stream, and let a client
/// notice a node that hangs.
fn with_heartbeats(
    texts: impl Stream<Item = Bytes> + Send + 'static,
) -> impl Stream<Item = Bytes> + Send {
    unfold(texts.boxed(), |mut texts| async move {
        let text =
            timeout(HEARTBEAT, texts.next()).await.unwrap_or(Some(Bytes::from_static(b":\n\n")))?;
        Some((text, texts))
    })
}

impl StreamPermit {
    fn new(
        counts: &Arc<Mutex<WatchCounts>>,
        account: &Account,
        is_new: bool,
    ) -> Result<Self, Problem> {
        let count = PARTITIONS_COUNT.into();
        let mut locked = counts.lock().unwrap_or_else(PoisonError::into_inner);
        locked.check(account, WatchDemand { count, is_new })?;
        locked.add(account.tenant(), count);
        Ok(Self { counts: Arc::clone(counts), tenant: account.tenant() })
    }
}

impl Drop for StreamPermit {
    fn drop(&mut self) {
        let mut locked = self.counts.lock().unwrap_or_else(PoisonError::into_inner);
        locked.remove(self.tenant, PARTITIONS_COUNT.into());
    }
}

impl ChangeStream {
    /// Waits for events, and returns their text.
    async fn next_text(&mut self) -> Result<String, Problem> {
        loop {
            let Some(last_id) = &mut self.last_id else {
                self.watcher.begin().await?;
                let id = self.id_line(None).await?;
                return Ok(format!("{}{id}\n", self.opening));
            };

            // A browser's `EventSource` knows only ids, so this also follows events without one.
            if last_id.progress_at <= Instant::now() {
                if last_id.position != *self.watcher.position() {
                    return self.write_page(vec![(WatchEvent::Progress, None)]).await;
                }
                last_id.progress_at = Instant::now() + PROGRESS_EVERY;
            }

            // Releases the memory of the responses without events.
            self.caller.held.keep(Bytes::new())?;
            let next_page = poll_fn(|cx| self.watcher.poll_events(cx));
            if let Ok(page) = timeout_at(last_id.progress_at, next_page).await {
                let events = page?.events;
                if !events.is_empty() {
                    return self.write_page(events).await;
                }
            }
        }
    }

    /// Writes the events of one response, each with its position.
    async fn write_page(
        &mut self,
        page: Vec<(WatchEvent, Option<PartPosition>)>,
    ) -> Result<String, Problem> {
        let (events, positions): (Vec<_>, Vec<_>) = page.into_iter().unzip();
        let count = events.len();
        let plain = self.write_events(events).await?;
        // A large text ends with a whole id. If the stream then ends for lack of memory, a browser
        // continues from that id, and does not get the text again.
        let needs_id = plain.len() >= LARGE_TEXT_BYTES;

        let mut text = String::with_capacity(plain.len() + count * EDIT_BYTES);
        for (index, (event, after)) in plain.split_terminator("\n\n").zip(positions).enumerate() {
            let is_last = index + 1 == count;
            let edit = match (&mut self.last_id, &after) {
                (Some(last_id), Some(after)) if !(is_last && needs_id) => {
                    last_id.editor.edit(after, is_last)
                }
                _ => None,
            };
            let line = match edit {
                Some(PositionEdit { kept, added }) => format!("position: {kept} {added}\n"),
                None => self.id_line(after).await?,
            };
            text.extend([event, "\n", &line, "\n"]);
        }
        Ok(text)
    }

    /// Returns the line with the whole position. `within` is set for an event in the middle of a
    /// response: it says how far that part of the watch has come.
    async fn id_line(&mut self, within: Option<PartPosition>) -> Result<String, Problem> {
        let mut position = self.watcher.position().clone();
        if let Some(within) = within {
            position.set(within);
        }
        let bytes = codec::encode(&position).len();
        let write = move || (position.to_string(), position);
        let (id, position) = if bytes <= SHORT_POSITION_BYTES {
            write()
        } else {
            self.caller.compute(bytes, write).await?
        };

        let editor = PositionEditor::new(position.clone(), id.len());
        self.last_id =
            Some(SentId { position, editor, progress_at: Instant::now() + PROGRESS_EVERY });
        Ok(format!("id: {id}\n"))
    }

    /// Writes events as text, piece by piece.
    async fn write_events(&mut self, events: Vec<WatchEvent>) -> Result<String, Problem> {
        let bytes_of = |event: &WatchEvent| {
            if let WatchEvent::Changed(row) = event { row_bytes(row) } else { 0 }
        };
        let mut text = String::new();
        for events in pieces(events, bytes_of) {
            let bytes = events.iter().map(bytes_of).sum();
            let representation = self.representation;
            let now = self.caller.now();
            let texts = Arc::clone(&self.caller.site.event_texts);
            let piece = if let Some(piece) = texts.find(representation, now, &events) {
                piece
            } else {
                let form = RowForm { spec: self.spec, representation, now };
                let write = move |event: &WatchEvent| text_of(form, event);
                let write_all = move || texts.find_or_write(representation, now, &events, write);
                self.caller.compute(bytes, write_all).await??
            };
            self.caller.held.count_text(text.len() + piece.len())?;
            step().await;
            text += &piece;
        }
        Ok(text)
    }
}

fn text_of(form: RowForm, event: &WatchEvent) -> Result<String, Problem> {
    let (name, data) = match event {
        WatchEvent::CaughtUp => ("caught_up", "{}".to_owned()),
        WatchEvent::Restarted => ("restarted", "{}".to_owned()),
        WatchEvent::Progress => ("progress", "{}".to_owned()),
        WatchEvent::Changed(row) => {
            let shown = form.read(row)?;
            if !shown.row.content.is_absent() {
                return Ok(shown.between("event: changed\ndata: ", "\n\n"));
            }
            ("deleted", record::deleted(&row.collection, &row.key))
        }
    };
    Ok(format!("event: {name}\ndata: {data}\n\n"))
}

impl WatchSender for LocalSender {
    type Error = Problem;

    fn send(&self, part: PartRequest) -> BoxFuture<'static, Result<ClientResponse, Problem>> {
        let caller = Arc::clone(&self.0);
        Box::pin(async move {
            if part.failures_count > 0 {
                sleep(AGAIN_AFTER).await;
            }
            // Only a response lets the stream notice that its token was revoked.
            let deadline_ms =
                part.wait.and_then(|wait| wait.min(PROGRESS_EVERY).as_millis().try_into().ok());
            caller.request(deadline_ms, ClientRequest::Data(part.request)).await
        })
    }

    fn patience(&self, problem: &Problem) -> Duration {
        match (problem.is_final(), problem.asks_to_wait()) {
            (true, _) => Duration::ZERO,
            (false, true) => LOAD_PATIENCE,
            (false, false) => AGAIN_AFTER,
        }
    }

    fn error_of(error: RequestError) -> Problem {
        error.into()
    }
}

/// The last header turns off the buffering of nginx.
const HEADERS: [(&str, &str); 3] = [
    ("content-type", "text/event-stream"),
    ("cache-control", "no-store"),
    ("x-accel-buffering", "no"),
];
/// Longest silence. Clients give a node up after three of these, as on QUIC connections.
const HEARTBEAT: Duration = Duration::from_secs(3);
/// Deadline of the request that precedes the stream, in ms. The client hears nothing meanwhile.
const CHECK_MS: u32 = 1_000;
/// Pause before a request is repeated. If it fails again, the stream ends, so that the client turns
/// to another node.
const AGAIN_AFTER: Duration = Duration::from_secs(1);
/// How long requests may be refused for their load. A new stream would only add to it.
const LOAD_PATIENCE: Duration = Duration::from_secs(15);
/// The usual length of the line with a position.
const EDIT_BYTES: usize = 80;
/// Events of this length end with an id.
const LARGE_TEXT_BYTES: usize = 1 << 20;
/// Writing a position of this length takes less time than waiting for a turn.
const SHORT_POSITION_BYTES: usize = 512;
/// Memory of a stream's request in flight, beside what the coordinator counts for it. Guess. If it
/// is too low, streams use memory that no limit sees; if too high, they take it from the client's
/// other requests.
const REQUEST_BYTES: usize = 1 << 10;
/// A position is in the stream, in its requests, in its last id, and in the editor.
const POSITION_COPIES_COUNT: usize = 4;
