//! The outboxes of the connections of one thread: encodes the commands of the event loop into them.
//!
//! Invariant: a request no longer counts as open once its response is queued, even if the response
//! cannot be sent.

use std::collections::BTreeSet;
use std::rc::Rc;

use shoal_core::admission::Reservation;
use shoal_core::node::Input;
use shoal_protocol::client::ClientResponse;
use shoal_protocol::error::{RequestError, Resource};
use shoal_protocol::frame::{FrameKind, PEER_FRAME_BYTES_MAX};
use shoal_protocol::id::RequestId;
use shoal_protocol::peer::{
    LinkStream, PeerCall, PeerRequest, PeerResponse, Refusal, ReplicaRequest,
};
use shoal_protocol::trace::TraceParent;
use shoal_protocol::watch::WatchRequest;
use shoal_storage::table::Table;
use tracing::warn;

use super::command::{Command, OutboxId};
use super::datagrams::GossipSender;
use super::event::Event;
use super::frames::frame_limit;
use super::outbox::{FrameTooLarge, Outbox};

/// The connections of one thread, from their first byte to their end.
#[derive(Default)]
pub(crate) struct Outboxes {
    outboxes: Table<OutboxId, Rc<Outbox>>,
    /// The connections for gossip also send datagrams.
    gossip: Table<OutboxId, GossipSender>,
    /// The numbers of the watches whose requests a full link has refused lately. The node may
    /// cancel such a watch before it learns of the refusal. That cancellation is dropped, because
    /// cancellations have no limit, and would fill the link further.
    unsent_watches: BTreeSet<u64>,
}

impl Outboxes {
    pub(super) fn add(&mut self, id: OutboxId, outbox: Rc<Outbox>) {
        self.outboxes.insert(id, outbox);
    }

    pub(super) fn add_gossip(&mut self, id: OutboxId, sender: GossipSender) {
        self.gossip.insert(id, sender);
    }

    pub(super) fn remove(&mut self, id: OutboxId) {
        self.outboxes.remove(&id);
        self.gossip.remove(&id);
    }

    /// Performs a command. Returns what the event loop must know of its outcome.
    pub(super) fn perform(&mut self, id: OutboxId, command: Command) -> Option<Event> {
        let outbox = self.outboxes.get(&id);
        match command {
            Command::RespondToClient { request, result, reservation } => {
                respond_to_client(outbox?, request, &result, reservation.as_ref())
            }
            // The client may have disconnected.
            Command::RespondOverHttp { reply_to, result } => _ = reply_to.send(result),
            Command::RespondToPeer { request, response } => {
                respond_to_peer(outbox?, request, &response)
            }
            Command::Progress { request } => outbox?.signal(FrameKind::Progress, request),
            Command::DropPeerCall { request } => _ = outbox?.close_request(request),
            Command::Call { to, request, call, parent } => {
                match check_call(outbox?, &call, &mut self.unsent_watches) {
                    CallVerdict::Send => {
                        let link = outbox?;
                        let stream = call.stream();
                        send_call(link, request, &call, parent);
                        if link.is_backed_up(stream) {
                            let requests = vec![request];
                            return Some(Event::Input(Input::InProgress { at: to, requests }));
                        }
                    }
                    CallVerdict::Refuse => {
                        let watch_number = watch_number(&call);
                        return Some(Event::NotSent { link: id, to, request, watch_number });
                    }
                    CallVerdict::Drop => {}
                }
            }
            Command::ForgetUnsent { watch_number } => _ = self.unsent_watches.remove(&watch_number),
            Command::CountTraffic(counter) => outbox?.count_in(&counter),
            Command::AcceptGossip { welcome } => {
                return self.gossip.get_mut(&id)?.accept(outbox?, welcome.as_deref());
            }
            Command::Gossip(parcel) => return self.gossip.get_mut(&id)?.send(outbox?, parcel),
            Command::Goodbye(error) => outbox?.end_with(&error),
            Command::Close => outbox?.kill(),
        }
        None
    }
}

fn respond_to_client(
    outbox: &Outbox,
    request: RequestId,
    result: &Result<ClientResponse, RequestError>,
    reservation: Option<&Reservation>,
) {
    outbox.close_request(request);
    outbox.reserve(reservation.map_or(0, Reservation::bytes));
    if let Err(FrameTooLarge { bytes }) = outbox.queue(FrameKind::Response, request, result) {
        // The response is too large for a frame. The client gets an error in its place.
        let error = Err::<ClientResponse, _>(frame_limit(bytes, PEER_FRAME_BYTES_MAX));
        let _ = outbox.queue(FrameKind::Response, request, &error);
    }
}

fn respond_to_peer(outbox: &Outbox, request: RequestId, response: &PeerResponse) {
    let stream = response.stream();
    // A write can get two responses: `Validated`, and then `Applied`. The second finds the request
    // closed, and so is queued without a tenant. The first must use the same queue, or the second
    // could overtake it.
    let tenant =
        outbox.close_request(request).filter(|_| !matches!(response, PeerResponse::Validated));

    // If the link is full, only a response that carries data or belongs to a watch is replaced by a
    // refusal. Acknowledgements are always sent.
    let may_refuse =
        stream == LinkStream::Watches || stream == LinkStream::Bulk && response.shown_bytes() > 0;
    let refusal = if may_refuse && !outbox.has_capacity(stream, tenant) {
        Refusal::overloaded(Resource::Links)
    } else if let Err(frame) =
        outbox.stream(stream).queue_for(tenant, FrameKind::Response, request, response)
    {
        Refusal::Request(frame_limit(frame.bytes, PEER_FRAME_BYTES_MAX))
    } else {
        if outbox.is_backed_up(stream) {
            outbox.signal(FrameKind::Progress, request);
        }
        return;
    };
    let _ = outbox.queue_for(tenant, FrameKind::Response, request, &PeerResponse::Refused(refusal));
}

/// What happens to a request for another node.
enum CallVerdict {
    Send,
    /// Too many bytes of its tenant wait for the link.
    Refuse,
    /// It cancels a request that was never sent.
    Drop,
}

fn check_call(link: &Outbox, call: &PeerCall, unsent_watches: &mut BTreeSet<u64>) -> CallVerdict {
    let watch = watch_request(call);
    if let Some(WatchRequest::Cancel { watch_number, .. }) = watch {
        // There is at most one cancellation for each request that was sent, so these need no limit.
        let was_sent = !unsent_watches.contains(watch_number);
        return if was_sent { CallVerdict::Send } else { CallVerdict::Drop };
    }

    // Repair and the cluster metadata limit their own requests.
    let is_limited = call.tenant.is_some() || watch.is_some();
    if is_limited && !link.has_capacity(call.stream(), call.tenant) {
        unsent_watches.extend(watch_number(call));
        return CallVerdict::Refuse;
    }
    if let Some(number) = watch_number(call) {
        unsent_watches.remove(&number);
    }
    CallVerdict::Send
}

fn send_call(link: &Outbox, request: RequestId, call: &PeerCall, parent: Option<TraceParent>) {
    let outbox = link.stream(call.stream());
    if let Some(parent) = parent {
        // A short line always fits into a frame.
        let _ = outbox.queue_for(call.tenant, FrameKind::Trace, request, &parent.to_string());
    }
    if let Err(FrameTooLarge { bytes }) =
        outbox.queue_for(call.tenant, FrameKind::Request, request, call)
    {
        warn!(bytes, "a request does not fit into a frame; it was not sent and will time out");
    }
}

pub(super) const fn watch_request(call: &PeerCall) -> Option<&WatchRequest> {
    if let PeerRequest::Replica(ReplicaRequest::Watch(request)) = &call.request {
        Some(request)
    } else {
        None
    }
}

/// Returns the number of the watch, if a request waits for changes.
fn watch_number(call: &PeerCall) -> Option<u64> {
    if let WatchRequest::Changes { watch_number, .. }
    | WatchRequest::PartitionChanges { watch_number, .. } = watch_request(call)?
    {
        Some(*watch_number)
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use bytes::Bytes;
    use futures_util::FutureExt;
    use shoal_protocol::address::Place;
    use shoal_protocol::codec;
    use shoal_protocol::frame::{Frame, FrameReader};
    use shoal_protocol::id::{Actor, KeyspaceId, Lsn, NodeId, Tenant};
    use shoal_protocol::peer::ApplyCause;
    use shoal_protocol::watch::{Mark, WatchResponse};

    use super::*;
    use crate::config::limits::{LinkLimits, LoadLimits};
    use crate::connection::load::{Load, RemoteKind};

    const LINK: OutboxId = OutboxId(1);
    const HOG: Option<Tenant> = Some(Tenant::of(1));
    const OTHER: Option<Tenant> = Some(Tenant::of(2));

    /// Returns one link. Nothing leaves its outbox until `drain` is called.
    fn connected() -> (Outboxes, Rc<Outbox>) {
        let load = Arc::new(Load::new(LoadLimits::default()));
        let limits = LinkLimits { outbox_bytes_max: 4 << 20, ..LinkLimits::default() };
        let outbox = Rc::new(Outbox::new(limits, load, RemoteKind::Peer));
        let mut outboxes = Outboxes::default();
        outboxes.add(LINK, Rc::clone(&outbox));
        (outboxes, outbox)
    }

    /// Returns whether the link takes a request.
    fn is_taken(outboxes: &mut Outboxes, number: u64, call: PeerCall) -> bool {
        let command =
            Command::Call { to: NodeId(2), request: RequestId(number), call, parent: None };
        outboxes.perform(LINK, command).is_none()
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
        let (_, outbox) = connected();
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
            respond_to_peer(&outbox, RequestId(request), &report);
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
        let (mut outboxes, outbox) = connected();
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
            is_taken(&mut outboxes, number, call)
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
        let (mut outboxes, outbox) = connected();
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
                is_taken(&mut outboxes, watch_number, PeerCall { tenant, ..call })
            };
            let is_sent = send(changes);
            _ = send(cancel);
            is_sent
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
}
