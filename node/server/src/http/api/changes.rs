//! Reports the changes of a collection, a subtree or a keyspace as server-sent events.
//!
//! Shape: `changed` and `deleted` have a record; `caught_up` follows the existing rows; after
//! `restarted` all rows follow again. `error` has a problem, and ends the stream. An id is the
//! position of the watch. That of a keyspace is long, so it is sent at most once in
//! `POSITION_EVERY` while small keys change. Source: docs/reference/http.md.
//! Invariants: an id follows all events that its position has passed. A stream is never silent for
//! longer than `HEARTBEAT`.

use std::convert::Infallible;
use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::HeaderMap;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::unfold;
use futures_util::{Stream, StreamExt};
use serde_json::json;
use shoal_client::watching::watcher::{PartRequest, WatchSender, Watcher};
use shoal_client::{WatchEvent, WatchFrom};
use shoal_core::admission::{Reservation, WatchDemand};
use shoal_protocol::address::Place;
use shoal_protocol::client::{
    ClientRequest, ClientResponse, DataRequest, KeyspaceInfo, KeyspaceSpec, ScanScope,
};
use shoal_protocol::codec;
use shoal_protocol::error::RequestError;
use shoal_protocol::id::PARTITIONS_COUNT;
use shoal_protocol::time::WallTime;
use shoal_protocol::watch::Watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::listing::{pieces, record_of, row_bytes};
use super::parameters::{Representation, WatchParameters};
use super::{HttpCaller, Problem};
use crate::json::record;
use crate::limits::time_shares::step;

/// The events for one client.
struct ChangeStream {
    caller: Arc<HttpCaller>,
    spec: KeyspaceSpec,
    watcher: Watcher<LocalSender>,
    /// The event that has the first id, if any.
    opening: &'static str,
    /// The least time between two ids.
    position_every: Duration,
    /// When the client got the last id; `None` before the first one.
    position_sent_at: Option<Instant>,
    /// Whether events have followed that id.
    is_ahead: bool,
    /// See `Site::keyspace_streams`.
    _counted: Option<Arc<()>>,
    /// The memory of the position and of the requests in flight.
    _memory: Reservation,
}

/// Sends the requests of a stream to this node.
struct LocalSender(Arc<HttpCaller>);

/// Returns where a watch begins. A browser that reconnects sends its first URL again, so the header
/// overrides the parameter.
pub(super) fn start(
    parameters: WatchParameters,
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
    let streams = &*caller.site.keyspace_streams;
    let count = if is_whole { PARTITIONS_COUNT.into() } else { 1 };
    if is_whole {
        WatchDemand { count, is_new }.check(&account, (Arc::strong_count(streams) - 1) * count)?;
    }
    // The limit of watches bounds this memory. A refusal would hit a client whose other streams
    // just list their content.
    let mut memory = account.reservation();
    memory.set(
        count * REQUEST_BYTES + POSITION_COPIES_COUNT * codec::encode(watcher.position()).len(),
    );

    let stream = ChangeStream {
        _counted: is_whole.then(|| Arc::clone(streams)),
        caller,
        spec: info.spec,
        watcher,
        opening,
        position_every: if is_whole { POSITION_EVERY } else { Duration::ZERO },
        position_sent_at: None,
        is_ahead: false,
        _memory: memory,
    };
    let texts = unfold(Some(stream), async |stream| {
        let mut stream = stream?;
        Some(
            match stream
                .next_text()
                .await
                .and_then(|text| Ok(stream.caller.held.keep(text.into())?))
            {
                Ok(text) => (text, Some(stream)),
                Err(problem) => {
                    (format!("event: error\ndata: {}\n\n", json!(problem.document())).into(), None)
                }
            },
        )
    });
    Ok((HEADERS, Body::from_stream(with_heartbeats(texts).map(Ok::<_, Infallible>)))
        .into_response())
}

/// Refuses a watch that cannot succeed. Errors that may pass are left to the stream, because a
/// browser reconnects only after that.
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

impl ChangeStream {
    /// Waits for events or for the time of the next id, and returns the text for them.
    async fn next_text(&mut self) -> Result<String, Problem> {
        let Some(sent_at) = self.position_sent_at else {
            self.watcher.begin().await?;
            return self.with_id(self.opening.to_owned()).await;
        };
        let id_at =
            sent_at + if self.is_ahead { self.position_every } else { QUIET_POSITION_EVERY };
        let mut events = Vec::new();
        while events.is_empty() {
            // Releases the memory of the responses without events.
            self.caller.held.keep(Bytes::new())?;
            match timeout_at(id_at, poll_fn(|cx| self.watcher.poll_events(cx))).await {
                Ok(result) => events = result?,
                Err(_) => return self.with_id(String::new()).await,
            }
        }

        let ends_stage = !matches!(events.last(), Some(WatchEvent::Changed(_)));
        let mut text = self.write_events(events).await?;
        self.is_ahead = true;
        if ends_stage || text.len() >= LARGE_TEXT_BYTES || sent_at.elapsed() >= self.position_every
        {
            // The id joins the last event.
            text.pop();
            return self.with_id(text).await;
        }
        Ok(text)
    }

    /// Appends the position as an id, and ends the event.
    async fn with_id(&mut self, text: String) -> Result<String, Problem> {
        let position = self.watcher.position().clone();
        let bytes = codec::encode(&position).len();
        let write = move || format!("id: {position}\n\n");
        let id = if bytes <= SHORT_POSITION_BYTES {
            write()
        } else {
            self.caller.beside(bytes, write).await?
        };
        self.position_sent_at = Some(Instant::now());
        self.is_ahead = false;
        Ok(text + &id)
    }

    /// Writes events as text, piece by piece.
    async fn write_events(&mut self, events: Vec<WatchEvent>) -> Result<String, Problem> {
        let bytes_of = |event: &WatchEvent| {
            if let WatchEvent::Changed(row) = event { row_bytes(row) } else { 0 }
        };
        let mut text = String::new();
        for events in pieces(events, bytes_of) {
            let bytes = events.iter().map(bytes_of).sum();
            let spec = self.spec;
            let now = self.caller.now();
            let texts = Arc::clone(&self.caller.site.event_texts);
            let piece = if let Some(piece) = texts.find(now, &events) {
                piece
            } else {
                let write = move |event: &WatchEvent| text_of(spec, now, event);
                self.caller
                    .beside(bytes, move || texts.find_or_write(now, &events, write))
                    .await??
            };
            self.caller.held.count_text(text.len() + piece.len())?;
            step().await;
            text += &piece;
        }
        Ok(text)
    }
}

fn text_of(spec: KeyspaceSpec, now: WallTime, event: &WatchEvent) -> Result<String, Problem> {
    let (name, data) = match event {
        WatchEvent::CaughtUp => ("caught_up", "{}".to_owned()),
        WatchEvent::Restarted => ("restarted", "{}".to_owned()),
        WatchEvent::Changed(row) => match record_of(spec, Representation::Record, now, row)? {
            Some(record) if !row.object.is_empty() => ("changed", record),
            Some(_) | None => {
                ("deleted", record::deleted(&row.collection, &row.key).map_err(Problem::damaged)?)
            }
        },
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
            let deadline_ms = part
                .wait
                .and_then(|wait| wait.min(QUIET_POSITION_EVERY).as_millis().try_into().ok());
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
/// Longest time from an event of a keyspace to an id. A client that continues gets the events of
/// this time again.
const POSITION_EVERY: Duration = Duration::from_secs(1);
/// Time between ids while nothing changes. A position grows old through the writes to other keys.
const QUIET_POSITION_EVERY: Duration = Duration::from_secs(15);
/// An id follows events of this length at once. The next ones may find no capacity and end the
/// stream, which must not repeat these.
const LARGE_TEXT_BYTES: usize = 1 << 20;
/// Writing a position of this length takes less time than waiting for a turn.
const SHORT_POSITION_BYTES: usize = 512;
/// Memory of a stream's request in flight, beside what the coordinator counts for it. Guess.
const REQUEST_BYTES: usize = 1 << 10;
/// A position is in the stream, in its requests, and in its next id.
const POSITION_COPIES_COUNT: usize = 3;
