//! The connections of an event loop, except those for gossip, and the delivery of responses and
//! requests to them.
//!
//! Shape: there is an outbox for each client connection, each incoming link of a node and each
//! dialed peer. A message to a connection that has ended is dropped; the node learns of the end by
//! `ClientsGone` or `PeerDown`.
//! Invariant: a request no longer counts as open once its response is queued, even if the response
//! cannot be sent.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use shoal_core::admission::Reservation;
use shoal_core::node::{ConnectionId, LinkId, WorkerId};
use shoal_protocol::client::ClientResponse;
use shoal_protocol::error::{RequestError, Resource};
use shoal_protocol::frame::{FrameKind, PEER_FRAME_BYTES_MAX};
use shoal_protocol::id::{NodeId, RequestId};
use shoal_protocol::peer::{
    LinkStream, PeerCall, PeerRequest, PeerResponse, Refusal, ReplicaRequest,
};
use shoal_protocol::trace::TraceParent;
use shoal_protocol::watch::WatchRequest;
use tokio::sync::oneshot;
use tracing::warn;

use super::event::HttpResult;
use super::links::frame_limit;
use super::outbox::{FrameTooLarge, Outbox};

/// The connections on which both ends have sent their hello.
pub(crate) struct Connections {
    worker: WorkerId,
    clients: BTreeMap<ConnectionId, Rc<Outbox>>,
    /// Clients that have disconnected. Their open requests count in their shares until the node has
    /// ended them.
    ended: BTreeMap<ConnectionId, Rc<Outbox>>,
    links: BTreeMap<LinkId, IncomingLink>,
    peers: BTreeMap<NodeId, OutgoingLink>,
    /// HTTP requests that wait for a response. Each has a connection id of its own.
    http_requests: BTreeMap<ConnectionId, oneshot::Sender<HttpResult>>,
    http_requests_count: u64,
    /// The requests for changes that `call` has refused lately. Their watches may have ended before
    /// they learn this, and the cancellations must not fill the link instead.
    unsent_watches: BTreeSet<u64>,
}

struct IncomingLink {
    from: NodeId,
    boot_nonce: u64,
    outbox: Rc<Outbox>,
}

struct OutgoingLink {
    boot_nonce: u64,
    outbox: Rc<Outbox>,
}

impl Connections {
    pub(crate) fn new(worker: WorkerId) -> Self {
        let (clients, ended, links, peers, http_requests, unsent_watches) = Default::default();
        Self {
            worker,
            clients,
            ended,
            links,
            peers,
            http_requests,
            http_requests_count: 0,
            unsent_watches,
        }
    }

    pub(crate) fn add_client(&mut self, connection: ConnectionId, outbox: Rc<Outbox>) {
        self.clients.insert(connection, outbox);
    }

    /// Removes a client. The next `take_abandoned` returns it.
    pub(crate) fn remove_client(&mut self, connection: ConnectionId) {
        if let Some(outbox) = self.clients.remove(&connection) {
            outbox.kill();
            self.ended.insert(connection, outbox);
        }
    }

    /// Closes all connections to earlier processes of a node. They are dead even if no error has
    /// shown it yet.
    pub(crate) fn supersede(&self, from: NodeId, boot_nonce: u64) {
        let earlier = self
            .links
            .values()
            .filter(|requester| requester.from == from && requester.boot_nonce != boot_nonce);
        for requester in earlier {
            requester.outbox.kill();
        }
        if let Some(peer) = self.peers.get(&from)
            && peer.boot_nonce != boot_nonce
        {
            peer.outbox.kill();
        }
    }

    /// Adds a link on which a node sends requests.
    pub(crate) fn add_link(
        &mut self,
        link: LinkId,
        from: NodeId,
        boot_nonce: u64,
        outbox: Rc<Outbox>,
    ) {
        self.links.insert(link, IncomingLink { from, boot_nonce, outbox });
    }

    pub(crate) fn remove_link(&mut self, link: LinkId) {
        self.links.remove(&link);
    }

    pub(crate) fn add_peer(&mut self, node: NodeId, boot_nonce: u64, outbox: Rc<Outbox>) {
        self.peers.insert(node, OutgoingLink { boot_nonce, outbox });
    }

    /// Removes a peer. Returns whether it was connected.
    pub(crate) fn remove_peer(&mut self, node: NodeId) -> bool {
        self.peers.remove(&node).is_some()
    }

    /// Adds an HTTP request that waits for a response. Returns the ids under which the node will
    /// respond to it.
    pub(crate) fn expect(
        &mut self,
        waiting: oneshot::Sender<HttpResult>,
    ) -> (ConnectionId, RequestId) {
        self.http_requests_count += 1;
        let connection =
            ConnectionId(HTTP_CONNECTION_BIT | self.worker.connection_id(self.http_requests_count));
        self.http_requests.insert(connection, waiting);
        (connection, RequestId(0))
    }

    /// Whether `take_abandoned` can find anything.
    pub(crate) fn may_have_abandoned(&self) -> bool {
        !self.http_requests.is_empty() || !self.ended.is_empty()
    }

    /// Removes and returns the connections and HTTP requests of clients that have disconnected.
    pub(crate) fn take_abandoned(&mut self) -> BTreeSet<ConnectionId> {
        let closed = self.http_requests.extract_if(.., |_, waiting| waiting.is_closed());
        closed
            .map(|(connection, _)| connection)
            .chain(std::mem::take(&mut self.ended).into_keys())
            .collect()
    }

    /// Sends a client the response to its request.
    pub(crate) fn respond_to_client(
        &mut self,
        connection: ConnectionId,
        request: RequestId,
        result: &Result<ClientResponse, RequestError>,
        reservation: Option<Reservation>,
    ) {
        if let Some(waiting) = self.http_requests.remove(&connection) {
            // The client may have disconnected.
            let _ = waiting.send((result.clone(), reservation));
            return;
        }
        let Some(outbox) = self.clients.get(&connection) else { return };
        outbox.settle(request);
        outbox.reserve(reservation.as_ref().map_or(0, Reservation::bytes));
        if let Err(FrameTooLarge { bytes }) = outbox.queue(FrameKind::Response, request, result) {
            let error = Err::<ClientResponse, _>(frame_limit(bytes, PEER_FRAME_BYTES_MAX));
            let _ = outbox.queue(FrameKind::Response, request, &error);
        }
    }

    /// Sends another node the response to its request.
    pub(crate) fn respond_to_peer(
        &self,
        link: LinkId,
        request: RequestId,
        response: &PeerResponse,
    ) {
        let Some(requester) = self.links.get(&link) else { return };
        let outbox = &requester.outbox;
        let stream = response.stream();
        // `Applied` finds its request settled, and must not pass `Validated`.
        let tenant =
            outbox.settle(request).filter(|_| !matches!(response, PeerResponse::Validated));
        let may_refuse = stream == LinkStream::Watches
            || stream == LinkStream::Bulk && response.shown_bytes() > 0;
        let refusal = if may_refuse && !outbox.has_capacity(stream, tenant) {
            Refusal::overloaded(Resource::Links)
        } else if let Err(frame) =
            outbox.stream(stream).queue_for(tenant, FrameKind::Response, request, response)
        {
            Refusal::Request(frame_limit(frame.bytes, PEER_FRAME_BYTES_MAX))
        } else {
            return;
        };
        let _ =
            outbox.queue_for(tenant, FrameKind::Response, request, &PeerResponse::Refused(refusal));
    }

    /// Frees the place of another node's request that gets no response.
    pub(crate) fn drop_peer_call(&self, link: LinkId, request: RequestId) {
        if let Some(requester) = self.links.get(&link) {
            requester.outbox.settle(request);
        }
    }

    /// Sends a request to another node. `parent` is the trace span that the request belongs to.
    ///
    /// # Errors
    /// `Overloaded` if too many bytes of its tenant wait for the link. Nothing was sent.
    pub(crate) fn call(
        &mut self,
        to: NodeId,
        request: RequestId,
        call: &PeerCall,
        parent: Option<TraceParent>,
    ) -> Result<(), Refusal> {
        let Some(peer) = self.peers.get(&to) else { return Ok(()) };
        let stream = call.stream();
        let tenant = call.tenant;
        let watch = if let PeerRequest::Replica(ReplicaRequest::Watch(request)) = &call.request {
            Some(request)
        } else {
            None
        };
        if let Some(WatchRequest::Cancel { watch_number, .. }) = watch {
            // There is at most one cancellation for each request that was sent, so these need no
            // limit.
            if self.unsent_watches.contains(watch_number) {
                return Ok(());
            }
        } else if (tenant.is_some() || watch.is_some()) && !peer.outbox.has_capacity(stream, tenant)
        {
            if let Some(
                WatchRequest::Changes { watch_number, .. }
                | WatchRequest::PartitionChanges { watch_number, .. },
            ) = watch
            {
                self.unsent_watches.insert(*watch_number);
            }
            return Err(Refusal::overloaded(Resource::Links));
        }

        let outbox = peer.outbox.stream(stream);
        if let Some(parent) = parent {
            // A short line always fits into a frame.
            let _ = outbox.queue_for(tenant, FrameKind::Trace, request, &parent.to_string());
        }
        if let Err(FrameTooLarge { bytes }) =
            outbox.queue_for(tenant, FrameKind::Request, request, call)
        {
            warn!(node = %to, bytes, "a request does not fit into a frame; it was not sent and will time out");
        }
        Ok(())
    }

    /// Drops the refused requests. Call it once the node knows of these refusals, and all its
    /// effects are performed.
    pub(crate) fn forget_unsent(&mut self) {
        self.unsent_watches.clear();
    }

    /// Closes all connections to these nodes at once.
    pub(crate) fn cut(&self, nodes: &BTreeSet<NodeId>) {
        let links = self
            .links
            .values()
            .filter(|requester| nodes.contains(&requester.from))
            .map(|requester| &requester.outbox);
        let peers = self
            .peers
            .iter()
            .filter(|(node, _)| nodes.contains(node))
            .map(|(_, peer)| &peer.outbox);
        for outbox in links.chain(peers) {
            outbox.kill();
        }
    }

    /// Says goodbye to all clients.
    pub(crate) fn dismiss_clients(&self, error: &RequestError) {
        for outbox in self.clients.values() {
            outbox.end_with(error);
        }
    }

    /// Says goodbye on all connections. Each is removed when it has ended.
    pub(crate) fn dismiss_all(&self, error: &RequestError) {
        let links = self.links.values().map(|requester| &requester.outbox);
        let peers = self.peers.values().map(|peer| &peer.outbox);
        for outbox in self.clients.values().chain(links).chain(peers) {
            outbox.end_with(error);
        }
    }

    /// Returns how many client requests wait for a response.
    pub(crate) fn client_requests_count(&self) -> usize {
        self.clients.values().map(|outbox| outbox.in_flight_count()).sum::<usize>()
            + self.http_requests.len()
    }

    /// Whether there are no connections.
    pub(crate) fn is_empty(&self) -> bool {
        self.clients.is_empty() && self.links.is_empty() && self.peers.is_empty()
    }
}

/// The bit that distinguishes HTTP requests from connections.
const HTTP_CONNECTION_BIT: u64 = 1 << 63;

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use bytes::Bytes;
    use futures_util::FutureExt;
    use shoal_protocol::address::Place;
    use shoal_protocol::codec;
    use shoal_protocol::frame::{Frame, FrameReader};
    use shoal_protocol::id::{Actor, KeyspaceId, Lsn, Tenant};
    use shoal_protocol::peer::ApplyCause;
    use shoal_protocol::watch::{Mark, WatchResponse};

    use super::*;
    use crate::config::limits::{LinkLimits, LoadLimits};
    use crate::connection::load::{Load, RemoteKind};

    const NODE: NodeId = NodeId(2);
    const LINK: LinkId = LinkId(1);
    const HOG: Option<Tenant> = Some(Tenant::of(1));
    const OTHER: Option<Tenant> = Some(Tenant::of(2));

    /// Returns connections with one outbox in both directions. Nothing leaves that outbox until
    /// `drain` is called.
    fn connected() -> (Connections, Rc<Outbox>) {
        let load = Arc::new(Load::new(LoadLimits::default()));
        let limits = LinkLimits { outbox_bytes_max: 4 << 20, ..LinkLimits::default() };
        let outbox = Rc::new(Outbox::new(limits, load, RemoteKind::Peer));
        let mut connections = Connections::new(WorkerId::FIRST);
        connections.add_link(LINK, NODE, 0, Rc::clone(&outbox));
        connections.add_peer(NODE, 0, Rc::clone(&outbox));
        (connections, outbox)
    }

    /// Returns the waiting frames.
    fn drain(outbox: &Outbox) -> Vec<Frame> {
        let mut written = Vec::new();
        assert!(
            tokio::task::unconstrained(outbox.drain_into(&mut written)).now_or_never().is_none()
        );
        let mut frames = FrameReader::new(PEER_FRAME_BYTES_MAX);
        frames.buffer().extend_from_slice(&written);
        std::iter::from_fn(|| frames.next_frame().unwrap()).collect()
    }

    #[tokio::test]
    async fn the_reports_for_one_principal_cannot_fill_a_link() {
        let (connections, outbox) = connected();
        let keys = vec![(vec![0; 512].into(), Lsn(1)); 32];
        let through = Mark { store: Actor(1), lsn: Lsn(1) };
        let report = PeerResponse::Watch(WatchResponse::Changed {
            keys,
            through,
            is_gap: false,
            collections: Vec::new(),
            has_more: false,
        });
        let response = |request, tenant| {
            outbox.add_watcher(RequestId(request), tenant);
            connections.respond_to_peer(LINK, RequestId(request), &report);
        };
        let sent = |stream| drain(outbox.stream(stream));

        for request in 0..2_000 {
            response(request, HOG);
        }
        response(2_000, OTHER);
        let reports = sent(LinkStream::Watches);
        let refusals = sent(LinkStream::Short);
        assert!((50..80).contains(&reports.len()) && reports.len() + refusals.len() == 2_001);
        assert!(reports[..10].iter().any(|frame| frame.request == RequestId(2_000)));
        assert!(matches!(
            codec::decode(&refusals[0].body),
            Ok(PeerResponse::Refused(Refusal::Overloaded { .. }))
        ));

        response(2_001, HOG);
        assert_eq!(sent(LinkStream::Watches).len(), 1);
    }

    #[tokio::test]
    async fn tenants_share_a_full_stream_by_weight_and_each_keeps_its_order() {
        let (mut connections, outbox) = connected();
        let mut write = |tenant, number, bytes| {
            let place =
                Place { keyspace: KeyspaceId(1), collection: Bytes::new(), key: Bytes::new() };
            let apply = ReplicaRequest::Apply {
                place,
                delta: vec![0; bytes].into(),
                cause: ApplyCause::Write,
            };
            let call = PeerCall {
                tenant,
                ..PeerCall::new(Duration::ZERO, None, PeerRequest::Replica(apply))
            };
            connections.call(NODE, RequestId(number), &call, None).is_ok()
        };
        let heavy = OTHER.map(|tenant| Tenant { weight: 3 * Tenant::WEIGHT, ..tenant });
        assert!((0..200).all(|number| write(
            if number < 100 { HOG } else { heavy },
            number,
            16_000
        )));
        assert!(
            !(200..300).all(|number| write(HOG, number, 16_000)),
            "a slow link does not fill up"
        );
        assert!(write(HOG, 300, 9));

        let numbers: Vec<u64> =
            drain(outbox.stream(LinkStream::Bulk)).iter().map(|frame| frame.request.0).collect();
        let (of_hog, of_heavy): (Vec<u64>, Vec<u64>) =
            numbers[..100].iter().partition(|number| **number < 100);
        assert!(
            of_hog.is_sorted() && of_heavy.is_sorted() && (70..76).contains(&of_heavy.len()),
            "{numbers:?}"
        );
        assert_eq!(drain(&outbox).len(), 1);
    }

    #[tokio::test]
    async fn requests_for_changes_and_cancellations_cannot_fill_a_link() {
        let (mut connections, outbox) = connected();
        let place = Place {
            keyspace: KeyspaceId(1),
            collection: vec![0; 512].into(),
            key: vec![0; 512].into(),
        };
        // Asks and cancels in one loop iteration.
        let mut watch = |tenant, watch_number| {
            let changes = WatchRequest::Changes {
                place: place.clone(),
                after: None,
                wait_ms: 1,
                watch_number,
            };
            let cancel =
                WatchRequest::Cancel { place: place.clone(), watch_number, partition: None };
            let mut send = |request| {
                let call = PeerCall::new(
                    Duration::ZERO,
                    None,
                    PeerRequest::Replica(ReplicaRequest::Watch(request)),
                );
                connections.call(NODE, RequestId(watch_number), &PeerCall { tenant, ..call }, None)
            };
            let request = send(changes);
            _ = send(cancel);
            request.is_ok()
        };

        let sent_count = (0..10_000).filter(|watch_number| watch(HOG, *watch_number)).count();
        assert!((400..1_000).contains(&sent_count), "{sent_count}");
        assert!(watch(OTHER, 10_000));
        assert_eq!(
            drain(outbox.stream(LinkStream::Watches)).len(),
            2 * (sent_count + 1),
            "each request that was sent is cancelled"
        );
        assert!(watch(HOG, 10_001));
    }

    #[test]
    fn ended_connections_are_reported_together_and_their_requests_count_until_then() {
        let mut connections = Connections::new(WorkerId::FIRST);
        let budget = shoal_core::admission::Budget::new(1 << 20);
        for connection in (0..100).map(ConnectionId) {
            let outbox = Outbox::new(
                LinkLimits::default(),
                Load::new(LoadLimits::default()).into(),
                RemoteKind::Client,
            );
            outbox.bill(&budget.account("ada"));
            outbox.admit(None, RequestId(1), 10);
            connections.add_client(connection, Rc::new(outbox));
            connections.remove_client(connection);
        }
        assert!(connections.may_have_abandoned() && budget.held() == 1_000);
        assert_eq!((connections.take_abandoned().len(), budget.held()), (100, 0));
    }
}
