//! The outbox of a connection: data that waits to be written, and a list of the requests that have
//! no response yet.
//!
//! Shape: frames are appended to a buffer. A writing task takes the whole buffer each time it wakes
//! up, so everything that the event loop queues in one batch leaves in one write. A link between
//! nodes has an outbox for each stream. There, frames that find a full buffer wait in a
//! `LinkQueue`.
//! Source: docs/design/wire.md#frames.
//! Invariants: `LinkLimits` limits the waiting data and the open requests, and so does the share of
//! a client's tenant (`shoal_core::admission`). A client that reads too slowly, or not at all,
//! loses its connection. Requests beyond a limit are refused before any work is done for them. A
//! refusal takes memory, too, so a client without capacity must read its responses before more of
//! its requests are read. Nodes request no more from each other than they can read, so more data
//! can wait for a node (`PEER_BYTES_FACTOR`). An outbox is used by one thread only, so it needs no
//! lock.
//!
//! A *tenant* is the party that a client's work is charged to. Its *share* is the part of the
//! node's memory that it may use.

use std::cell::{OnceCell, RefCell};
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use prometheus_client::metrics::counter::Counter;
use serde::Serialize;
use shoal_core::admission::{Account, LinkQueue, Reservation};
use shoal_protocol::codec;
use shoal_protocol::error::RequestError;
use shoal_protocol::frame::{FrameKind, PEER_FRAME_BYTES_MAX, write_frame};
use shoal_protocol::id::{RequestId, Tenant};
use shoal_protocol::peer::LinkStream;
use shoal_storage::table::Table;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::load::{Load, RemoteKind};
use super::receipts::{QueuedFrame, UndeliveredFrames};
use crate::config::limits::LinkLimits;
use crate::limits::time_shares::unless_stalled;

/// The writing side of one connection.
pub(crate) struct Outbox {
    limits: LinkLimits,
    load: Arc<Load>,
    side: RemoteKind,
    inner: RefCell<Inner>,
    /// Notified when there is something to write.
    queued: Notify,
    /// Notified when data was written.
    written: Notify,
    /// Notified when the connection must end at once.
    dead: Notify,
    /// The outboxes of a link for bulk and for watches. They list no requests.
    streams: OnceCell<Box<[Self; 2]>>,
}

#[derive(Default)]
struct Inner {
    /// Full buffers, which are written before `buffer`. A new buffer is begun when one is large,
    /// because growing it would copy it.
    full: VecDeque<BytesMut>,
    /// The buffer to which frames are appended.
    buffer: BytesMut,
    /// Frames for a node, which are written after `buffer`.
    backlog: LinkQueue<(BytesMut, Option<QueuedFrame>)>,
    /// The requests or responses for a node that have left the backlog, and have no receipt yet.
    undelivered: UndeliveredFrames,
    /// Whether the other end is a client that wants reports of progress.
    wants_progress: bool,
    /// Bytes in all buffers, including the one that is being written.
    waiting_bytes: usize,
    /// What this connection takes of its tenant's share; `None` before the hello, and for nodes.
    share: Option<ChargedMemory>,
    /// The bytes of each open request and, if a node has sent it, the tenant that it is for.
    in_flight: Table<RequestId, (usize, Option<Tenant>)>,
    in_flight_bytes: usize,
    /// The open request that was accepted although the share had no capacity.
    beyond_share: Option<RequestId>,
    /// The tenant of each open request for changes. These requests take no place in `in_flight`.
    watchers: Table<RequestId, Option<Tenant>>,
    state: OutboxState,
    /// Why the connection must end, until `until_dead` has returned it.
    end: Option<LinkEnd>,
    /// Counts the queued bytes, if the other end is in another region.
    traffic: Option<Counter>,
}

/// The memory of one connection that counts in its tenant's share.
struct ChargedMemory {
    requests: Reservation,
    waiting: Reservation,
}

impl Inner {
    /// Moves frames from the backlog into the buffer, until that has `bytes`.
    fn refill(&mut self, bytes: usize) {
        while self.buffer.len() < bytes && !self.backlog.is_empty() {
            let (frame, queued) = self.backlog.pop().unwrap_or_default();
            self.buffer.unsplit(frame);
            if let Some(queued) = queued {
                self.undelivered.push(queued);
            }
        }
    }

    /// Notes how many bytes wait to be written, also in the tenant's share. An increase counts as
    /// traffic to another region.
    fn set_waiting_bytes(&mut self, bytes: usize) {
        if let Some(traffic) = &self.traffic {
            traffic.inc_by(bytes.saturating_sub(self.waiting_bytes) as u64);
        }
        self.waiting_bytes = bytes;
        if let Some(share) = &mut self.share {
            share.waiting.set(bytes);
        }
    }
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum OutboxState {
    #[default]
    Open,
    /// A goodbye is queued, and no frame can follow it.
    Ending,
    Dead,
}

/// Why a connection ended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LinkEnd {
    /// The other end has closed the connection.
    #[error("closed by the peer")]
    Closed,
    /// The transport failed.
    #[error("{0}")]
    Failed(#[from] io::Error),
    /// This node has refused to continue, and has sent a goodbye with the reason.
    #[error("refused: {0}")]
    Refused(RequestError),
    /// The other end has refused to continue.
    #[error("refused by the peer: {0}")]
    RefusedByPeer(RequestError),
    /// This node's goodbye, the last frame, was written.
    #[error("goodbye said")]
    GoodbyeSent,
    /// This node has ended the connection.
    #[error("dropped by this node")]
    Dropped,
    /// More data waits for the other end than the limit allows.
    #[error("the reader is too slow: {waiting_bytes} bytes wait for it, the limit is {bytes_max}")]
    SlowReader { waiting_bytes: usize, bytes_max: usize },
    /// Data waits for the other end, which has stopped reading.
    #[error("the peer has read nothing for {ms} ms")]
    StalledReader {
        /// For how long, in ms.
        ms: usize,
    },
    /// One end does not accept the other's certificate.
    #[error("{0}")]
    Untrusted(&'static str),
    #[error("the node is stopping")]
    Stopping,
}

/// Whether a request is accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    /// The request is accepted. `close_request` must be called with its id later.
    Admitted,
    /// Another open request has this id.
    Duplicate,
    /// This connection has too many open requests, or too many bytes of them.
    Overloaded,
    /// The share of the client is used up, or the limit for the requests of all nodes.
    NodeOverloaded,
}

/// The frame is larger than any reader accepts. It was not queued.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FrameTooLarge {
    /// The frame's length.
    pub(crate) bytes: u64,
}

impl Outbox {
    pub(crate) fn new(limits: LinkLimits, load: Arc<Load>, side: RemoteKind) -> Self {
        Self {
            limits,
            load,
            side,
            inner: RefCell::default(),
            queued: Notify::new(),
            written: Notify::new(),
            dead: Notify::new(),
            streams: OnceCell::new(),
        }
    }

    /// Counts the memory of this connection in a tenant's share from now on.
    pub(crate) fn charge_to(&self, account: &Account) {
        let share =
            ChargedMemory { requests: account.reservation(), waiting: account.reservation() };
        self.inner.borrow_mut().share = Some(share);
    }

    /// Returns the account of the client's tenant; `None` before the hello, and for nodes.
    pub(crate) fn account(&self) -> Option<Account> {
        self.inner.borrow().share.as_ref().map(|share| share.requests.account().clone())
    }

    /// Returns how long the other end can stall before its connection ends.
    pub(crate) const fn stall_max(&self) -> Duration {
        self.limits.stall_max()
    }

    /// Returns the outbox for one stream of this link.
    pub(crate) fn stream(&self, stream: LinkStream) -> &Self {
        let create = || {
            Box::new([(); 2].map(|()| Self::new(self.limits, Arc::clone(&self.load), self.side)))
        };
        match stream {
            LinkStream::Short => self,
            LinkStream::Bulk => &self.streams.get_or_init(create)[0],
            LinkStream::Watches => &self.streams.get_or_init(create)[1],
        }
    }

    /// Counts all bytes that are queued on this link from now on.
    pub(crate) fn count_in(&self, traffic: &Counter) {
        for stream in [LinkStream::Short, LinkStream::Bulk, LinkStream::Watches] {
            self.stream(stream).inner.borrow_mut().traffic = Some(traffic.clone());
        }
    }

    /// Returns whether a tenant may add a message to one stream of this link.
    pub(crate) fn has_capacity(&self, stream: LinkStream, tenant: Option<Tenant>) -> bool {
        // Senders limit their reads and writes in flight, but not the messages of watches. Those
        // can fill any link, so they get a smaller part of the limit.
        let parts = if stream == LinkStream::Watches { PEER_BYTES_FACTOR } else { 1 };
        self.stream(stream)
            .inner
            .borrow()
            .backlog
            .admits(self.limits.outbox_bytes_max / parts, tenant)
    }

    /// Adds a request of `bytes` to the open ones, if the limits allow it.
    /// `tenant` is the client for which another node sends it.
    pub(crate) fn admit(
        &self,
        tenant: Option<Tenant>,
        request: RequestId,
        bytes: usize,
    ) -> Admission {
        let mut inner = self.inner.borrow_mut();
        if inner.in_flight.get(&request).is_some() || inner.beyond_share == Some(request) {
            return Admission::Duplicate;
        }

        // Check the limits of this connection.
        let bytes_after = inner.in_flight_bytes + bytes;
        let count = inner.in_flight.len();
        let count_max = self.limits.in_flight_count_max;
        let is_within_limits = match self.side {
            RemoteKind::Client => {
                count < count_max && (bytes_after <= self.limits.in_flight_bytes_max || count == 0)
            }
            // A node sends the requests of many tenants. A request stays open here even if its
            // client has left.
            RemoteKind::Peer => {
                let peer_count_max = count_max.saturating_mul(PEER_REQUESTS_FACTOR);
                count < peer_count_max || self.load.count(tenant).admits(peer_count_max, count, 1)
            }
        };
        if !is_within_limits {
            return Admission::Overloaded;
        }

        // Check the limits that it shares with other connections.
        let has_capacity = match &mut inner.share {
            Some(share) => share.requests.grow_to(bytes_after),
            None => self.load.admit(tenant, bytes),
        };
        if !has_capacity {
            return Admission::NodeOverloaded;
        }

        inner.in_flight.insert(request, (bytes, tenant));
        inner.in_flight_bytes = bytes_after;
        Admission::Admitted
    }

    /// Accepts a request for which the share has no capacity, unless another such request is open.
    /// `close_request` must be called with its id later.
    pub(crate) fn admit_beyond_share(&self, request: RequestId) -> bool {
        *self.inner.borrow_mut().beyond_share.get_or_insert(request) == request
    }

    /// Notes for which tenant a node asks for changes. `close_request` must be called with the
    /// request's id later.
    pub(crate) fn add_watcher(&self, request: RequestId, tenant: Option<Tenant>) {
        self.inner.borrow_mut().watchers.insert(request, tenant);
    }

    /// Waits while the client has unread responses and no capacity in its share for more.
    pub(crate) async fn until_responses_fit(&self) {
        let is_blocked = |inner: &Inner| {
            inner.waiting_bytes > 0
                && inner
                    .share
                    .as_ref()
                    .is_some_and(|share| !share.waiting.account().has_capacity(1))
        };
        while is_blocked(&self.inner.borrow()) {
            self.written.notified().await;
        }
    }

    /// Counts `more` bytes for an open request of a client. Returns whether its share has capacity
    /// for them.
    pub(crate) fn enlarge(&self, request: RequestId, more: usize) -> bool {
        if more == 0 {
            return true;
        }
        let inner = &mut *self.inner.borrow_mut();
        let (Some(share), Some((bytes, _))) = (&mut inner.share, inner.in_flight.get_mut(&request))
        else {
            return true;
        };
        let has_capacity = share.requests.grow_to(inner.in_flight_bytes + more);
        if has_capacity {
            *bytes += more;
            inner.in_flight_bytes += more;
        }
        has_capacity
    }

    /// Removes a served request from the open ones. Returns the tenant for which a node has sent
    /// it.
    pub(crate) fn close_request(&self, request: RequestId) -> Option<Tenant> {
        let mut inner = self.inner.borrow_mut();
        inner.beyond_share.take_if(|open| *open == request);
        let Some((bytes, tenant)) = inner.in_flight.remove(&request) else {
            return inner.watchers.remove(&request).flatten();
        };
        inner.in_flight_bytes -= bytes;
        let left = inner.in_flight_bytes;
        match &mut inner.share {
            Some(share) => share.requests.set(left),
            None => self.load.release(tenant, bytes),
        }
        tenant
    }

    /// Returns the memory that the open requests of a client take of its share. They no longer
    /// count here.
    pub(crate) fn take_requests_share(&self) -> Option<Reservation> {
        let mut inner = self.inner.borrow_mut();
        let requests = &mut inner.share.as_mut()?.requests;
        let nothing = requests.account().reservation();
        Some(std::mem::replace(requests, nothing))
    }

    /// Reserves space for a frame of about this size. Without it, a large frame would be copied
    /// several times while the buffer grows.
    pub(crate) fn reserve(&self, bytes: usize) {
        let mut inner = self.inner.borrow_mut();
        if inner.state == OutboxState::Open && inner.waiting_bytes <= self.limits.outbox_bytes_max {
            inner.buffer.reserve(bytes);
        }
    }

    /// Queues a frame. Drops it if the connection is ending, because the other end would not read
    /// it.
    ///
    /// # Errors
    /// `FrameTooLarge`. Nothing was queued.
    pub(crate) fn queue<T: Serialize>(
        &self,
        kind: FrameKind,
        request: RequestId,
        body: &T,
    ) -> Result<(), FrameTooLarge> {
        self.queue_for(None, kind, request, body)
    }

    /// Like `queue`. On a link between nodes, the frame counts for this tenant, and can pass those
    /// of others.
    pub(crate) fn queue_for<T: Serialize>(
        &self,
        tenant: Option<Tenant>,
        kind: FrameKind,
        request: RequestId,
        body: &T,
    ) -> Result<(), FrameTooLarge> {
        self.queue_encoded(tenant, kind, request, |out| codec::encode_to(body, out))
    }

    fn queue_encoded(
        &self,
        tenant: Option<Tenant>,
        kind: FrameKind,
        request: RequestId,
        encode: impl FnOnce(&mut BytesMut),
    ) -> Result<(), FrameTooLarge> {
        let mut inner = self.inner.borrow_mut();
        if inner.state != OutboxState::Open {
            return Ok(());
        }

        // Disconnect a reader that is too far behind. Its data would otherwise fill the memory.
        let bytes_max = match self.side {
            RemoteKind::Client => self.limits.outbox_bytes_max,
            RemoteKind::Peer => self.limits.outbox_bytes_max.saturating_mul(PEER_BYTES_FACTOR),
        };
        let start = inner.buffer.len();
        let waiting_bytes = inner.waiting_bytes;
        let is_far_above =
            inner.share.as_ref().is_some_and(|share| share.waiting.account().is_far_above_limit());
        if waiting_bytes > bytes_max || is_far_above {
            drop(inner);
            self.end_at_once(LinkEnd::SlowReader { waiting_bytes, bytes_max });
            return Ok(());
        }

        // The length is known only after encoding, so a frame that is too large is taken back.
        write_frame(&mut inner.buffer, kind, request, encode);
        let bytes = (inner.buffer.len() - start) as u64;
        if bytes > u64::from(PEER_FRAME_BYTES_MAX) {
            inner.buffer.truncate(start);
            return Err(FrameTooLarge { bytes });
        }

        let waiting_bytes = waiting_bytes + inner.buffer.len() - start;
        inner.set_waiting_bytes(waiting_bytes);

        // On a congested link the frame moves to the backlog, where tenants take turns. Then one
        // tenant's large writes do not delay the small requests of the others.
        let must_wait =
            start >= LINK_BUFFER_BYTES || !inner.full.is_empty() || !inner.backlog.is_empty();
        if self.side == RemoteKind::Peer {
            let queued = matches!(kind, FrameKind::Request | FrameKind::Response)
                .then(|| QueuedFrame { request, queued_at: Instant::now() });
            if must_wait {
                let frame = BytesMut::from(&inner.buffer[start..]);
                inner.buffer.truncate(start);
                inner.backlog.push(tenant, (frame, queued), bytes as usize);
            } else if let Some(queued) = queued {
                inner.undelivered.push(queued);
            }
        }
        // Only the data counts in the client's share. So capacity that was reserved in vain must
        // not wait with it.
        if self.side == RemoteKind::Client
            && inner.buffer.capacity() > 2 * inner.buffer.len() + CLIENT_SPARE_BYTES_MAX
        {
            inner.buffer = BytesMut::from(&inner.buffer[..]);
        }

        // Begin a new buffer, because growing a large one would copy it.
        if inner.buffer.len() >= SPARE_BYTES_MAX {
            let full = std::mem::take(&mut inner.buffer);
            inner.full.push_back(full);
        }
        self.queued.notify_one();
        Ok(())
    }

    /// Lets `signal` reach the client at the other end.
    pub(crate) fn enable_signals(&self) {
        self.inner.borrow_mut().wants_progress = true;
    }

    /// Queues a `Progress` or a `Receipt`, if the other end reads such frames. On a link they take
    /// the stream of the watches, so that they pass the frames that they are about.
    pub(crate) fn signal(&self, kind: FrameKind, request: RequestId) {
        let outbox = match self.side {
            RemoteKind::Peer => self.stream(LinkStream::Watches),
            RemoteKind::Client if self.inner.borrow().wants_progress => self,
            RemoteKind::Client => return,
        };
        // A frame without a body is not too large.
        let _ = outbox.queue_encoded(None, kind, request, |_| ());
    }

    /// Takes a receipt of the node at the other end. Returns the ids of the frames that must be
    /// reported as in progress now.
    pub(crate) fn on_receipt(&self, named: RequestId, round_trip: Duration) -> Vec<RequestId> {
        let mut requests = Vec::new();
        for stream in [LinkStream::Short, LinkStream::Bulk, LinkStream::Watches] {
            let inner = &mut *self.stream(stream).inner.borrow_mut();
            // No timer repeats the polls of watches.
            if inner.undelivered.on_receipt(named, round_trip) && stream != LinkStream::Watches {
                requests.extend(inner.undelivered.requests());
                let backlog = inner.backlog.iter().filter_map(|(_, queued)| *queued);
                requests.extend(backlog.map(|queued| queued.request));
            }
        }
        requests
    }

    /// Returns whether a frame for this stream of a link is in progress as soon as it is queued.
    pub(crate) fn is_backed_up(&self, stream: LinkStream) -> bool {
        stream != LinkStream::Watches
            && self.stream(stream).inner.borrow().undelivered.is_backed_up()
    }

    /// Queues a goodbye as the last frame.
    pub(crate) fn end_with(&self, error: &RequestError) {
        // Empty the backlog first, so that the goodbye cannot overtake its frames.
        self.inner.borrow_mut().refill(usize::MAX);
        // An error is far below the limit of a frame.
        let _ = self.queue(FrameKind::Goodbye, RequestId(0), error);
        let mut inner = self.inner.borrow_mut();
        if inner.state == OutboxState::Open {
            inner.state = OutboxState::Ending;
            self.queued.notify_one();
        }
    }

    /// Ends the connection at once. Queued data is lost.
    pub(crate) fn kill(&self) {
        self.end_at_once(LinkEnd::Dropped);
    }

    fn end_at_once(&self, end: LinkEnd) {
        let mut inner = self.inner.borrow_mut();
        inner.state = OutboxState::Dead;
        inner.end.get_or_insert(end);
        (inner.full, inner.buffer, inner.backlog) = Default::default();
        inner.set_waiting_bytes(0);
        self.dead.notify_one();
    }

    /// Waits until the connection must end at once, and returns the reason.
    pub(crate) async fn until_dead(&self) -> LinkEnd {
        self.dead.notified().await;
        self.inner.borrow_mut().end.take().unwrap_or(LinkEnd::Dropped)
    }

    /// Writes queued data until the connection ends.
    pub(crate) async fn drain_into<W: AsyncWrite + Unpin>(&self, writer: &mut W) -> LinkEnd {
        let spare_bytes_max = match self.side {
            RemoteKind::Client => CLIENT_SPARE_BYTES_MAX,
            RemoteKind::Peer => SPARE_BYTES_MAX,
        };
        let mut chunk = BytesMut::new();
        loop {
            let ending = self.swap(&mut chunk);
            if !chunk.is_empty() {
                if let Err(end) = self.write(writer, &chunk).await {
                    return end;
                }
                let mut inner = self.inner.borrow_mut();
                let left = inner.waiting_bytes.saturating_sub(chunk.len());
                inner.set_waiting_bytes(left);
                drop(inner);
                self.written.notify_one();
                chunk.clear();
                if chunk.capacity() > spare_bytes_max {
                    chunk = BytesMut::new();
                }
            } else if ending {
                return writer
                    .shutdown()
                    .await
                    .map_or_else(LinkEnd::Failed, |()| LinkEnd::GoodbyeSent);
            } else {
                self.queued.notified().await;
            }
        }
    }

    /// Exchanges the empty `chunk` for the oldest data. Returns whether the connection ends after
    /// it.
    fn swap(&self, chunk: &mut BytesMut) -> bool {
        let mut inner = self.inner.borrow_mut();
        if let Some(full) = inner.full.pop_front() {
            *chunk = full;
            return false;
        }
        inner.refill(LINK_BUFFER_BYTES);
        std::mem::swap(&mut inner.buffer, chunk);
        inner.state == OutboxState::Ending
    }

    /// Writes all of `chunk`. Fails if the other end accepts nothing for too long.
    async fn write<W: AsyncWrite + Unpin>(
        &self,
        writer: &mut W,
        mut chunk: &[u8],
    ) -> Result<(), LinkEnd> {
        let ms = self.limits.stalled_ms_max;
        let stall_max = self.stall_max();
        while !chunk.is_empty() {
            let written = unless_stalled(stall_max, writer.write(chunk))
                .await
                .ok_or(LinkEnd::StalledReader { ms })??;
            if written == 0 {
                return Err(LinkEnd::Failed(io::ErrorKind::WriteZero.into()));
            }
            chunk = &chunk[written..];
        }
        unless_stalled(stall_max, writer.flush()).await.ok_or(LinkEnd::StalledReader { ms })??;
        Ok(())
    }
}

impl Drop for Outbox {
    fn drop(&mut self) {
        let inner = self.inner.get_mut();

        // A client's reservations release themselves. The open requests of a node are counted in
        // `load`, and must be released here.
        if inner.share.is_none() {
            for (_, (bytes, tenant)) in inner.in_flight.extract(|_, _| true) {
                self.load.release(tenant, bytes);
            }
        }
    }
}

/// How many times as much data can wait for a node as for a client. This limit is reached only if
/// the other node has stopped reading.
const PEER_BYTES_FACTOR: usize = 4;
/// How many times as many requests a node can have open as a client. Tenants with few requests have
/// a reserve beyond that.
const PEER_REQUESTS_FACTOR: usize = 4;
/// Bytes that a stream of a link takes in the order of their arrival: one batch of packets.
const LINK_BUFFER_BYTES: usize = 64 << 10;
/// A buffer with more bytes than this is released after use. Otherwise many connections would each
/// keep a buffer for their largest response.
const SPARE_BYTES_MAX: usize = 1 << 20;
/// The same for a client, of which a node has thousands.
const CLIENT_SPARE_BYTES_MAX: usize = 16 << 10;

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use shoal_core::admission::Budget;

    use super::*;
    use crate::config::limits::LoadLimits;

    const LIMITS: LinkLimits = LinkLimits {
        in_flight_count_max: 2,
        in_flight_bytes_max: 100,
        outbox_bytes_max: 1_000,
        stalled_ms_max: 10,
    };

    fn outbox() -> Outbox {
        Outbox::new(LIMITS, Arc::new(Load::new(LoadLimits::default())), RemoteKind::Client)
    }

    #[test]
    fn requests_beyond_the_limits_are_refused_until_another_one_completes() {
        let outbox = outbox();
        assert_eq!(outbox.admit(None, RequestId(1), 60), Admission::Admitted);
        assert_eq!(outbox.admit(None, RequestId(1), 1), Admission::Duplicate);
        assert_eq!(outbox.admit(None, RequestId(2), 41), Admission::Overloaded);
        assert_eq!(outbox.admit(None, RequestId(2), 40), Admission::Admitted);
        assert_eq!(outbox.admit(None, RequestId(3), 0), Admission::Overloaded);
        outbox.close_request(RequestId(1));
        assert_eq!(outbox.admit(None, RequestId(3), 60), Admission::Admitted);
    }

    #[test]
    fn the_memory_of_a_decoded_request_counts_until_its_response() {
        let budget = Budget::new(1_000);
        let outbox = outbox();
        outbox.charge_to(&budget.account("ada"));
        assert_eq!(outbox.admit(None, RequestId(1), 10), Admission::Admitted);
        assert!(outbox.enlarge(RequestId(1), 600) && !outbox.enlarge(RequestId(1), 600));
        assert_eq!(budget.held(), 610);
        outbox.close_request(RequestId(1));
        assert_eq!(budget.held(), 0);
    }

    #[test]
    fn one_principal_cannot_take_all_places_of_a_link_between_nodes() {
        let limits = LinkLimits { in_flight_count_max: 64, ..LIMITS };
        let node =
            Outbox::new(limits, Arc::new(Load::new(LoadLimits::default())), RemoteKind::Peer);
        let hog = Some(Tenant::of(1));
        let other = Some(Tenant::of(2));
        let admitted = (0..1_000)
            .filter(|request| node.admit(hog, RequestId(*request), 1) == Admission::Admitted);
        assert_eq!(admitted.count(), 64 * PEER_REQUESTS_FACTOR);
        assert_eq!(node.admit(other, RequestId(1_000), 1), Admission::Admitted);
    }

    #[test]
    fn a_small_response_does_not_keep_the_capacity_that_was_reserved_for_a_large_one() {
        let outbox = outbox();
        outbox.reserve(7 << 20);
        outbox.queue(FrameKind::Response, RequestId(1), &"short").unwrap();
        assert!(outbox.inner.borrow().buffer.capacity() <= CLIENT_SPARE_BYTES_MAX);
    }

    #[test]
    fn a_single_request_over_the_byte_limit_is_still_taken() {
        assert_eq!(outbox().admit(None, RequestId(1), 101), Admission::Admitted);
    }

    #[tokio::test(flavor = "current_thread")]
    async fn frames_queued_together_leave_in_one_write_and_nothing_follows_a_goodbye() {
        let outbox = outbox();
        outbox.queue(FrameKind::Response, RequestId(1), &"one").unwrap();
        outbox.queue(FrameKind::Response, RequestId(2), &"two").unwrap();
        outbox.end_with(&RequestError::DiskFull);
        outbox.queue(FrameKind::Response, RequestId(3), &"three").unwrap();
        let mut writes = Writes(Vec::new());
        assert!(matches!(outbox.drain_into(&mut writes).await, LinkEnd::GoodbyeSent));
        assert_eq!(writes.0.len(), 1);
        let mut frames = shoal_protocol::frame::FrameReader::new(1_000);
        frames.buffer().extend_from_slice(&writes.0[0]);
        let kinds: Vec<_> =
            std::iter::from_fn(|| frames.next_frame().unwrap()).map(|frame| frame.kind).collect();
        assert_eq!(kinds, [FrameKind::Response, FrameKind::Response, FrameKind::Goodbye]);
    }

    #[tokio::test(flavor = "current_thread")]
    async fn a_reader_that_never_reads_is_dropped_at_the_bound() {
        let outbox = outbox();
        for request in 0..200 {
            outbox.queue(FrameKind::Response, RequestId(request), &"0123456789").unwrap();
        }
        let LinkEnd::SlowReader { waiting_bytes, bytes_max: 1_000 } = outbox.until_dead().await
        else {
            panic!()
        };
        assert!((1_001..1_100).contains(&waiting_bytes), "{waiting_bytes}");
    }

    #[tokio::test(flavor = "current_thread")]
    async fn a_client_that_is_far_above_its_share_gets_no_further_response() {
        let account = Budget::new(1_000).account("ada");
        let outbox = outbox();
        outbox.charge_to(&account);
        let mut other_connections = account.reservation();
        other_connections.set(64 << 20);
        outbox.queue(FrameKind::Response, RequestId(1), &"one").unwrap();
        assert!(matches!(outbox.until_dead().now_or_never(), Some(LinkEnd::SlowReader { .. })));
    }

    #[tokio::test(flavor = "current_thread")]
    async fn a_reader_that_has_stopped_is_dropped_though_it_is_below_the_bound() {
        let outbox = outbox();
        outbox.queue(FrameKind::Response, RequestId(1), &"one").unwrap();
        // The other end reads nothing.
        let (mut writer, _reader) = tokio::io::duplex(1);
        assert!(matches!(outbox.drain_into(&mut writer).await, LinkEnd::StalledReader { ms: 10 }));
    }

    #[tokio::test(flavor = "current_thread")]
    async fn connections_of_one_principal_share_its_capacity_and_give_it_back_when_they_end() {
        let load = Arc::new(Load::new(LoadLimits::default()));
        let budget = Budget::new(100);
        let client = || {
            let outbox = Outbox::new(LIMITS, Arc::clone(&load), RemoteKind::Client);
            outbox.charge_to(&budget.account("ada"));
            outbox
        };
        let one = client();
        let other = client();
        let third = client();
        assert_eq!(one.admit(None, RequestId(1), 60), Admission::Admitted);
        assert_eq!(other.admit(None, RequestId(1), 41), Admission::NodeOverloaded);
        let node = Outbox::new(LIMITS, Arc::clone(&load), RemoteKind::Peer);
        assert_eq!(node.admit(None, RequestId(1), 41), Admission::Admitted);
        drop(one);
        assert_eq!(other.admit(None, RequestId(1), 41), Admission::Admitted);
        other.close_request(RequestId(1));

        third.queue(FrameKind::Response, RequestId(1), &"x".repeat(100)).unwrap();
        assert_eq!(other.admit(None, RequestId(2), 1), Admission::NodeOverloaded);
        third.end_with(&RequestError::DiskFull);
        assert!(matches!(third.drain_into(&mut Writes(Vec::new())).await, LinkEnd::GoodbyeSent));
        assert_eq!(
            other.admit(None, RequestId(2), 1),
            Admission::Admitted,
            "the response was read"
        );
    }

    #[tokio::test(flavor = "current_thread")]
    async fn a_client_without_capacity_has_one_status_open_and_must_read_before_its_next_request() {
        let budget = Budget::new(100);
        let outbox = outbox();
        outbox.charge_to(&budget.account("ada"));
        outbox.queue(FrameKind::Response, RequestId(1), &"fits").unwrap();
        assert!(outbox.until_responses_fit().now_or_never().is_some());

        let _all = budget.account("ada").reserve(100 - budget.held()).unwrap();
        assert!(
            outbox.admit_beyond_share(RequestId(2)) && !outbox.admit_beyond_share(RequestId(3))
        );
        outbox.close_request(RequestId(2));
        assert!(outbox.admit_beyond_share(RequestId(3)));

        let mut next = std::pin::pin!(outbox.until_responses_fit());
        assert!((&mut next).now_or_never().is_none());
        assert!(outbox.drain_into(&mut Writes(Vec::new())).now_or_never().is_none());
        assert!(next.now_or_never().is_some());
    }

    #[test]
    fn a_node_keeps_its_connection_with_more_unread_data_than_a_client() {
        let load = Arc::new(Load::new(LoadLimits::default()));
        let node = Outbox::new(LIMITS, load, RemoteKind::Peer);
        for request in 0..2 {
            node.queue(FrameKind::Response, RequestId(request), &"x".repeat(600)).unwrap();
        }
        node.queue(FrameKind::Response, RequestId(2), &"x").unwrap();
        assert!(node.inner.borrow().state == OutboxState::Open);
    }

    /// Records each write.
    struct Writes(Vec<Vec<u8>>);

    impl AsyncWrite for Writes {
        fn poll_write(
            mut self: std::pin::Pin<&mut Self>,
            _: &mut std::task::Context<'_>,
            bytes: &[u8],
        ) -> std::task::Poll<io::Result<usize>> {
            self.0.push(bytes.to_vec());
            std::task::Poll::Ready(Ok(bytes.len()))
        }

        fn poll_flush(
            self: std::pin::Pin<&mut Self>,
            _: &mut std::task::Context<'_>,
        ) -> std::task::Poll<io::Result<()>> {
            std::task::Poll::Ready(Ok(()))
        }

        fn poll_shutdown(
            self: std::pin::Pin<&mut Self>,
            _: &mut std::task::Context<'_>,
        ) -> std::task::Poll<io::Result<()>> {
            std::task::Poll::Ready(Ok(()))
        }
    }
}
