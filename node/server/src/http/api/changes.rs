//! Reports the changes of a whole keyspace as server-sent events.
//!
//! Shape: the events are those of a collection (`listing`). The position has marks for every partition, so it is
//! compressed, and sent as an event with only an id: after `caught_up` and after large events, at most once in
//! `CHECKPOINT_AFTER` while keys change, and otherwise every `WAIT_MS`, which also shows that the stream is alive.
//! Invariant: an id follows all events that its position has passed.

use std::future::poll_fn;
use std::io::Read;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use flate2::Compression;
use flate2::read::{ZlibDecoder, ZlibEncoder};
use futures_util::stream::unfold;
use shoal_client::watching::WatchEvent;
use shoal_client::watching::keyspace::{KeyspacePosition, KeyspaceWatching, PartitionRequest, PartitionResult};
use shoal_core::admission::Reservation;
use shoal_protocol::address::Place;
use shoal_protocol::client::{ClientRequest, DataRequest, KeyspaceInfo};
use shoal_protocol::codec;
use shoal_protocol::object::Conflict;
use shoal_protocol::watch::Watch;
use tokio::time::{Instant, sleep, timeout_at};

use super::listing::{EVENTS, WAIT_MS, write_events};
use super::{HttpCaller, Problem};
use crate::http::memory::NO_CAPACITY;

/// The events for one client.
struct ChangeStream {
    caller: Arc<HttpCaller>,
    conflict: Conflict,
    watching: KeyspaceWatching<Problem>,
    /// When the client gets the next id.
    checkpoint_at: Instant,
    /// The stream's place among all streams, and the memory of its position and its open requests.
    _reservations: [Reservation; 2],
}

pub(super) async fn watch(
    caller: HttpCaller,
    info: KeyspaceInfo,
    last_event_id: Option<&[u8]>,
) -> Result<Response, Problem> {
    // This first request is served at once. If it can never succeed, the client gets an error instead of a stream.
    let place = Place { keyspace: info.id, collection: Bytes::new(), key: Bytes::new() };
    let request = DataRequest::Watch(Watch { place, cursor: None, partition: Some(0) });
    let caller = Arc::new(caller);
    send_request(Arc::clone(&caller), PartitionRequest { index: 0, request, pause: None }).await?;

    let position = match last_event_id {
        Some(id) => position_of(id).filter(|position| position.is_of(info.id)),
        None => Some(KeyspacePosition::new(info.id, true)),
    };
    let position = position.ok_or_else(|| Problem::request("last-event-id: it is damaged, or of another watch"))?;
    let account = caller.authorize(None).await?;
    let place = caller.site.keyspace_streams.account(account.name()).reserve(1).ok_or(NO_CAPACITY)?;
    // The places limit this memory. A refusal would hit a client whose other streams just list their content.
    let mut memory = account.reservation();
    memory.set(STREAM_BYTES + POSITION_COPIES_COUNT * codec::encode(&position).len());

    let sender = Arc::clone(&caller);
    let watching = KeyspaceWatching::new(position, move |request| Box::pin(send_request(Arc::clone(&sender), request)));

    let checkpoint_at = Instant::now() + CHECKPOINT_AFTER;
    let stream =
        ChangeStream { caller, conflict: info.spec.conflict, watching, checkpoint_at, _reservations: [place, memory] };
    let events = unfold(stream, async |mut stream| {
        // After an error the stream ends, and the client continues from its last id.
        let text = stream.next_text().await.ok()?;
        Some((stream.caller.held.keep(text.into()), stream))
    });
    Ok(([(CONTENT_TYPE, EVENTS), (CACHE_CONTROL, "no-store")], Body::from_stream(events)).into_response())
}

impl ChangeStream {
    /// Waits for events or for the time of the next id, and returns the text for them.
    async fn next_text(&mut self) -> Result<String, Problem> {
        while Instant::now() < self.checkpoint_at {
            let response = timeout_at(self.checkpoint_at, poll_fn(|cx| self.watching.poll_events(cx))).await;
            let events = response.unwrap_or(Ok(Vec::new()))?;
            if let Some(last) = events.last() {
                let is_caught_up = *last == WatchEvent::CaughtUp;
                let text = write_events(&self.caller, self.conflict, None, events).await?;
                let within =
                    if is_caught_up || text.len() >= LARGE_TEXT_BYTES { Duration::ZERO } else { CHECKPOINT_AFTER };
                self.checkpoint_at = self.checkpoint_at.min(Instant::now() + within);
                return Ok(text);
            }
        }

        self.checkpoint_at = Instant::now() + Duration::from_millis(WAIT_MS.into());
        let position = codec::encode(self.watching.position());
        let id = self.caller.beside(position.len(), move || id_of(&position)).await?;
        Ok(format!("id: {}\n\n", id.map_err(Problem::damaged)?))
    }
}

async fn send_request(caller: Arc<HttpCaller>, request: PartitionRequest) -> PartitionResult<Problem> {
    if let Some(pause) = request.pause {
        sleep(pause).await;
    }
    match caller.request(Some(WAIT_MS), ClientRequest::Data(request.request)).await {
        Err(problem) if !problem.is_final() => Ok(None),
        response => response.map(Some),
    }
}

fn id_of(position: &[u8]) -> std::io::Result<String> {
    let mut compressed = Vec::new();
    ZlibEncoder::new(position, Compression::default()).read_to_end(&mut compressed)?;
    Ok(URL_SAFE_NO_PAD.encode(compressed))
}

fn position_of(id: &[u8]) -> Option<KeyspacePosition> {
    let mut position = Vec::new();
    let compressed = URL_SAFE_NO_PAD.decode(id).ok()?;
    ZlibDecoder::new(&compressed[..]).take(POSITION_BYTES_MAX).read_to_end(&mut position).ok()?;
    codec::decode(&position).ok()
}

/// Longest time from an event to an id. A client that continues gets the events of this time again.
const CHECKPOINT_AFTER: Duration = Duration::from_secs(1);
/// An id follows events of this length at once. The next ones may find no capacity and end the stream, which must not
/// repeat these.
const LARGE_TEXT_BYTES: usize = 1 << 20;
/// Memory of the open requests of a stream, one for each partition. Guess.
const STREAM_BYTES: usize = 384 << 10;
/// A position is in the stream, in its requests, and in its next id.
const POSITION_COPIES_COUNT: usize = 3;
/// Space for the marks of 16 replicas in each partition.
const POSITION_BYTES_MAX: u64 = 128 << 10;

#[cfg(test)]
mod tests {
    use shoal_protocol::id::KeyspaceId;

    use super::*;

    #[test]
    fn an_id_holds_its_position_and_one_that_is_cut_or_swells_is_refused() {
        let position = KeyspacePosition::new(KeyspaceId(7), true);
        let id = id_of(&codec::encode(&position)).unwrap();
        assert_eq!(position_of(id.as_bytes()), Some(position));
        assert_eq!(position_of(&id.as_bytes()[..id.len() / 8 * 4]), None);
        assert_eq!(position_of(id_of(&vec![0xdc; 8 << 20]).unwrap().as_bytes()), None);
    }
}
