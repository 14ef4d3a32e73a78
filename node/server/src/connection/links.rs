//! The protocol on an open connection: a handshake, and then the frames of many requests.
//!
//! A *frame* is one message, with its length, its kind and a request id. Responses carry the id of
//! their request, so they can come in any order.
//!
//! ```text
//! dialing end                      accepting end
//!   Hello        ---------------->
//!                <----------------   Welcome, or Goodbye with the reason
//!   Request 1, 2 ---------------->
//!                <----------------   Response 2, 1
//! ```
//!
//! There is one function for each role:
//! - `serve_client` reads a client's requests. Begin there. It is generic over the stream, so QUIC,
//!   WebTransport and WebSockets share it.
//! - `serve_peer` reads the requests of a node that has dialed this one.
//! - `call_peer` reads the responses of a node that this one has dialed.
//!
//! A connection between two nodes is called a *link*. Requests cross it in one direction, so each
//! pair of nodes has two. Links use further `streams`.
//!
//! These functions only read. They pass what they have decoded to the event loop, as an `Event`.
//! The event loop's responses are encoded into the connection's `Outbox`, which `run` writes out.
//!
//! Source: docs/design/wire.md#frames.
//! Invariants:
//! - A frame is read only if its announced length is allowed, so the other end cannot make this
//!   node allocate without bound.
//! - A malformed frame ends the connection, with a goodbye that contains the reason. A malformed
//!   body in a complete request only fails that request, because the next frame can still be found.

use std::cell::Cell;
use std::convert::Infallible;
use std::time::Duration;

use quinn::{Connection, RecvStream, SendStream};
use serde::Serialize;
use serde::de::DeserializeOwned;
use shoal_core::node::{Caller, ConnectionId, Input, LinkId};
use shoal_protocol::client::{
    ClientCall, ClientHello, ClientRequest, ClientResponse, ClusterRequest,
};
use shoal_protocol::codec;
use shoal_protocol::error::{RequestError, Resource};
use shoal_protocol::feature::Features;
use shoal_protocol::frame::{CLIENT_FRAME_BYTES_MAX, Frame, FrameKind, PEER_FRAME_BYTES_MAX};
use shoal_protocol::id::{NodeId, RequestId, Tenant};
use shoal_protocol::peer::{PeerCall, PeerHello, PeerResponse, Refusal};
use shoal_protocol::trace::TraceParent;
use shoal_protocol::watch::WatchRequest;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;

use super::decoding::{decode_call, list_bytes};
use super::event::{AdmittedClient, Event, EventSender, OpenOutbox};
use super::frames::{Frames, frame_limit, protocol_error};
use super::load::RemoteKind;
use super::outbox::{Admission, FrameTooLarge, LinkEnd, Outbox};
use super::outboxes::watch_request;
use super::streams::run_streams;
use crate::auth::PresentedCredentials;
use crate::limits::connection_limit::ConnectionPermit;
use crate::limits::time_shares::{Stepped, step};
use crate::quic::packets::{Contained, contain};
use crate::tls::PeerIdentity;

/// Serves a client until its stream ends. `is_private`: the connection is encrypted, or the data
/// does not leave this machine.
pub(crate) async fn serve_client<R, W>(
    reader: R,
    writer: W,
    is_private: bool,
    permit: &ConnectionPermit,
    sender: &EventSender,
) -> LinkEnd
where
    R: AsyncRead + Unpin,
    W: AsyncWrite + Unpin,
{
    let outbox = sender.open_outbox(RemoteKind::Client);
    let connection = ConnectionId(outbox.id.0);
    // This future can be dropped at any `await`, as when the connection loses its permit to another
    // client. The guard tells the event loop of the end in every case.
    let _end = ClientEnd { connection, outbox: &outbox, sender };

    let conversation = async {
        let mut frames = Frames::new(Stepped(reader), CLIENT_HELLO_BYTES_MAX);
        let caller = accept_client(&mut frames, is_private, permit, &outbox, sender).await?;
        let client = ConnectedClient { connection, caller };

        loop {
            // Backpressure: a client that has used up its share of the memory must read its
            // responses before more of its requests are read.
            outbox.until_responses_fit().await;
            // One read can bring thousands of requests. Let other connections run between them.
            step().await;
            let mut frame = frames.next_from_client(&outbox).await?;

            // A request that belongs to a trace follows a frame with its `traceparent`.
            let mut parent = None;
            if frame.kind == FrameKind::Trace {
                parent = Some(decode_trace_parent(&frame)?);
                frame = frames.next_from_client(&outbox).await?;
            }

            expect(&frame, FrameKind::Request)?;
            receive_client_call(frame, parent, &client, &outbox, sender).await?;
        }
    };

    run(&outbox, writer, conversation).await
}

/// Performs the handshake with a client: reads its hello, has it authenticated, and queues the
/// welcome. Returns who the client is.
async fn accept_client<R: AsyncRead + Unpin>(
    frames: &mut Frames<R>,
    is_private: bool,
    permit: &ConnectionPermit,
    outbox: &OpenOutbox,
    sender: &EventSender,
) -> Result<Caller, LinkEnd> {
    let hello: ClientHello = frames.first(FrameKind::Hello).await?;
    frames.allow(CLIENT_FRAME_BYTES_MAX);
    let features = hello.features;

    // The event loop decides whether the token is valid. Its signature is checked here, because
    // that is slow, and the event loop serves all clients.
    let credentials =
        PresentedCredentials::new(hello.access_token.clone(), is_private, permit.address());
    sender.signatures.check(&credentials);
    let connection = ConnectionId(outbox.id.0);
    let verdict = sender
        .request(|verdict| Event::ClientHello { connection, hello, credentials, verdict })
        .await?;
    let AdmittedClient { welcome, principal, account } = verdict.map_err(LinkEnd::Refused)?;

    // From now on, the connection and its memory count against the limits of the client's tenant.
    // The tenant may have too many connections already.
    outbox.charge_to(&account);
    if let Err(error) = permit.belongs_to(&account) {
        sender.send(Event::ClientThrottled(principal, error.clone())).await?;
        return Err(LinkEnd::Refused(error));
    }

    send_frame(outbox, FrameKind::Welcome, &welcome)?;
    if features.contains(Features::PROGRESS) {
        outbox.enable_signals();
    }
    Ok(Caller { session: welcome.session.actor, principal, features })
}

/// Serves a node that has dialed this one, until its stream ends.
pub(crate) async fn serve_peer(
    connection: &Connection,
    reader: Contained<RecvStream>,
    writer: Contained<SendStream>,
    sender: &EventSender,
) -> LinkEnd {
    let outbox = sender.open_outbox(RemoteKind::Peer);
    let link = LinkId(outbox.id.0);

    let conversation = async {
        let mut frames = Frames::new(reader, PEER_HELLO_BYTES_MAX);
        let hello: PeerHello = frames.first(FrameKind::Hello).await?;
        frames.allow(PEER_FRAME_BYTES_MAX);

        // The hello only claims a node id. The TLS certificate proves it.
        let from = hello.member.node;
        PeerIdentity::of(connection).check_node(from).map_err(LinkEnd::Refused)?;

        // The event loop accepts or refuses the node. It returns this node's hello, as the welcome.
        let source = connection.remote_address().ip();
        let verdict =
            sender.request(|verdict| Event::PeerHello { link, source, hello, verdict }).await?;
        let own_hello = verdict.map_err(LinkEnd::Refused)?;
        send_frame(&outbox, FrameKind::Welcome, &own_hello)?;

        let take = async |frame: Frame| {
            if frame.kind == FrameKind::Trace {
                let parent = decode_trace_parent(&frame)?;
                return sender.send(Event::Trace { link, request: frame.request, parent }).await;
            }
            // Only the other node can act on the progress of responses.
            if frame.kind == FrameKind::Receipt {
                for request in outbox.on_receipt(frame.request, connection.rtt()) {
                    outbox.signal(FrameKind::Progress, request);
                }
                return Ok(());
            }
            expect(&frame, FrameKind::Request)?;
            receive_peer_call(frame, link, from, &outbox, sender).await
        };
        run_streams(connection, frames, &outbox, take).await
    };

    let end = run(&outbox, writer, conversation).await;

    // The send fails only if the node is stopping, which needs no handling.
    let _ = sender.send(Event::LinkGone { link }).await;
    end
}

/// The purpose of dialing a node.
pub(crate) enum DialPurpose {
    /// To learn which node responds at a seed's address.
    Find { seed: String },
    /// To send requests to this node.
    Link { node: NodeId },
}

/// Talks to a dialed node until its stream ends. To find a node, the hellos are enough.
pub(crate) async fn call_peer(
    connection: &Connection,
    reader: RecvStream,
    writer: SendStream,
    purpose: DialPurpose,
    sender: &EventSender,
) -> LinkEnd {
    let outbox = sender.open_outbox(RemoteKind::Peer);

    // Set once `Event::PeerUp` is about to be sent, so that `Event::PeerDown` follows it.
    let announced = Cell::new(None);

    let conversation = async {
        let own = sender.request(|reply_to| Event::OwnHello { reply_to }).await?;
        send_frame(&outbox, FrameKind::Hello, &own)?;
        let mut frames = Frames::new(contain(reader), PEER_HELLO_BYTES_MAX);
        let hello: PeerHello = frames.first(FrameKind::Welcome).await?;
        frames.allow(PEER_FRAME_BYTES_MAX);
        PeerIdentity::of(connection).check_node(hello.member.node).map_err(LinkEnd::Refused)?;

        match purpose {
            // The event loop notes who is at the seed's address, and a link is dialed separately.
            DialPurpose::Find { seed } => {
                let verdict =
                    sender.request(|verdict| Event::Found { hello, seed, verdict }).await?;
                verdict.map_err(LinkEnd::Refused)?;
                Err(LinkEnd::Closed)
            }
            DialPurpose::Link { node } if hello.member.node == node => {
                announced.set(Some(node));
                let verdict = sender
                    .request(|verdict| Event::PeerUp { link: outbox.id, hello, verdict })
                    .await?;
                verdict.map_err(LinkEnd::Refused)?;

                // The event loop now queues requests in the outbox. No requests arrive here.
                let take = async |frame: Frame| {
                    let requests = if frame.kind == FrameKind::Receipt {
                        outbox.on_receipt(frame.request, connection.rtt())
                    } else if frame.kind == FrameKind::Progress {
                        vec![frame.request]
                    } else {
                        return receive_response(frame, node, sender).await;
                    };
                    if requests.is_empty() {
                        return Ok(());
                    }
                    sender.send(Event::Input(Input::InProgress { at: node, requests })).await
                };
                run_streams(connection, frames, &outbox, take).await
            }
            // The address belongs to another node now.
            DialPurpose::Link { .. } => Err(LinkEnd::Closed),
        }
    };

    let end = run(&outbox, writer, conversation).await;
    if let Some(node) = announced.get() {
        let _ = sender.send(Event::PeerDown { node }).await;
    }
    end
}

/// Runs both directions of a connection: `conversation` reads, while the outbox is written to
/// `writer`. Returns when either has ended, or the outbox is killed.
pub(crate) async fn run<W>(
    outbox: &Outbox,
    mut writer: W,
    conversation: impl Future<Output = Result<Infallible, LinkEnd>>,
) -> LinkEnd
where
    W: AsyncWrite + Unpin,
{
    let read = async {
        let Err(end) = conversation.await;
        if let LinkEnd::Refused(error) = &end {
            outbox.end_with(error);
            // The writer normally ends this earlier. The sleep matters only if the other end does
            // not read.
            tokio::time::sleep(GOODBYE_WITHIN).await;
        }
        Err::<Infallible, _>(end)
    };
    let write = async { Err::<Infallible, _>(outbox.drain_into(&mut writer).await) };
    let killed = async { Err::<Infallible, _>(outbox.until_dead().await) };

    // All three can only fail, so this returns the first reason for the end.
    let Err(end) = tokio::try_join!(read, write, killed);
    end
}

/// Tells the event loop of the end of a client when it is dropped, also if the task was ended from
/// outside.
struct ClientEnd<'a> {
    connection: ConnectionId,
    outbox: &'a Outbox,
    sender: &'a EventSender,
}

impl Drop for ClientEnd<'_> {
    fn drop(&mut self) {
        let held = self.outbox.take_requests_share();
        self.sender.send_soon(Event::ClientGone { connection: self.connection, held });
    }
}

/// A client whose hello was accepted.
struct ConnectedClient {
    connection: ConnectionId,
    caller: Caller,
}

/// Decodes a client's request, and passes it to the event loop. A request that is malformed or
/// above a limit gets its error from here, so it costs the event loop nothing.
async fn receive_client_call(
    frame: Frame,
    parent: Option<TraceParent>,
    ConnectedClient { connection, caller }: &ConnectedClient,
    outbox: &Outbox,
    sender: &EventSender,
) -> Result<(), LinkEnd> {
    let request = frame.request;

    // Admission control comes before decoding, and goes by the length of the frame.
    let capacity = admit(&frame, None, outbox)?;
    if capacity == Capacity::No {
        return refuse_client_call(request, overloaded(outbox, Resource::Requests), outbox, sender);
    }

    let error = match decode_call(frame.body, caller.principal.tenant, &sender.decoder).await {
        Ok(call) if admit_decoded(request, &call, capacity, outbox) => {
            // This waits while the event loop's channel is full, so the connection is not read
            // meanwhile.
            let slot = sender.reserve().await?;
            let input = Input::ClientCall {
                connection: *connection,
                request,
                caller: caller.clone(),
                call,
            };
            slot.send(match parent {
                Some(parent) => Event::TracedCall { input: Box::new(input), parent },
                None => Event::Input(input),
            });
            return Ok(());
        }
        Ok(_) => overloaded(outbox, Resource::Memory),
        Err(error) => error,
    };

    // The event loop will not respond, so the request must stop counting as open here.
    outbox.close_request(request);
    refuse_client_call(request, error, outbox, sender)
}

/// Makes the second check of admission control, for which the content of the request is needed.
fn admit_decoded(
    request: RequestId,
    call: &ClientCall,
    capacity: Capacity,
    outbox: &Outbox,
) -> bool {
    // An operator must still be able to ask an overloaded node for its status.
    if capacity == Capacity::OnlyForStatus {
        return call.request == ClientRequest::Cluster(ClusterRequest::Status)
            && outbox.admit_beyond_share(request);
    }
    // Decoded lists take more memory than their bytes in the frame.
    outbox.enlarge(request, list_bytes(&call.request))
}

fn refuse_client_call(
    request: RequestId,
    error: RequestError,
    outbox: &Outbox,
    sender: &EventSender,
) -> Result<(), LinkEnd> {
    sender.request_times().refused(&error);
    send_response(outbox, request, &Err::<ClientResponse, _>(error))
}

/// Returns the error for a client that lacks a resource, and counts it in its tenant's metrics.
fn overloaded(outbox: &Outbox, resource: Resource) -> RequestError {
    let error = RequestError::overloaded(resource);
    match outbox.account() {
        Some(account) => account.refuse(error),
        None => error,
    }
}

/// Decodes another node's request, and passes it to the event loop, unless it must be refused.
async fn receive_peer_call(
    frame: Frame,
    link: LinkId,
    from: NodeId,
    outbox: &Outbox,
    sender: &EventSender,
) -> Result<(), LinkEnd> {
    let request = frame.request;
    let refuse = |why| send_response(outbox, request, &PeerResponse::Refused(why));
    let call = match codec::decode::<PeerCall>(&frame.body) {
        Ok(call) => call,
        // During a rolling upgrade, a newer node can send a request that this one does not know.
        Err(error) if error.is_unknown_variant() => return refuse(Refusal::Unsupported),
        Err(_) => return refuse(Refusal::Malformed),
    };

    match watch_request(&call) {
        // A watch stays open until something changes. Watches have a limit of their own, so that
        // they cannot use up the link's limit for reads and writes.
        Some(watch) if watch.waits_for_changes() => outbox.add_watcher(request, call.tenant),
        // A cancellation only frees resources.
        Some(WatchRequest::Cancel { .. }) => {}
        Some(_) | None => {
            if admit(&frame, call.tenant, outbox)? != Capacity::Yes {
                return refuse(Refusal::overloaded(Resource::Links));
            }
        }
    }

    sender.reserve().await?.send(Event::Input(Input::PeerCall { link, from, request, call }));
    Ok(())
}

/// Decodes another node's response, and passes it to the event loop.
async fn receive_response(frame: Frame, from: NodeId, sender: &EventSender) -> Result<(), LinkEnd> {
    expect(&frame, FrameKind::Response)?;
    let slot = sender.reserve().await?;
    let request = frame.request;
    match codec::decode(&frame.body) {
        Ok(response) => slot.send(Event::Input(Input::PeerResponse { from, request, response })),
        // The request may have taken effect, so it must not count as refused. It will time out.
        Err(error) if error.is_unknown_variant() => {
            tracing::warn!(node = %from, "ignored a response of a newer protocol version; upgrade this node");
        }
        Err(error) => return Err(protocol_error(error)),
    }
    Ok(())
}

/// Whether a request can be accepted.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Capacity {
    Yes,
    No,
    /// The client's share of the memory is used up, but the request is small enough to be one for
    /// the node's status. It is decoded, and served only if it is.
    OnlyForStatus,
}

/// Counts a request as open, if the limits allow it. `tenant` is the client for which another node
/// sends it. A request id that is in use ends the connection.
fn admit(frame: &Frame, tenant: Option<Tenant>, outbox: &Outbox) -> Result<Capacity, LinkEnd> {
    match outbox.admit(tenant, frame.request, frame.body.len()) {
        Admission::Admitted => Ok(Capacity::Yes),
        Admission::NodeOverloaded if frame.body.len() <= STATUS_BYTES_MAX => {
            Ok(Capacity::OnlyForStatus)
        }
        Admission::NodeOverloaded | Admission::Overloaded => Ok(Capacity::No),
        Admission::Duplicate => {
            Err(protocol_error(format!("request id {} is in flight already", frame.request.0)))
        }
    }
}

impl<R: AsyncRead + Unpin> Frames<R> {
    /// Reads the frame that begins the conversation.
    pub(crate) async fn first<T: DeserializeOwned>(
        &mut self,
        kind: FrameKind,
    ) -> Result<T, LinkEnd> {
        let frame = timeout(HELLO_WITHIN, self.next())
            .await
            .map_err(|_| protocol_error("timed out waiting for the hello frame"))??;
        expect(&frame, kind)?;
        decode(&frame)
    }
}

/// Checks the kind of a frame. A goodbye ends the conversation, and so does any other unexpected
/// frame, for which this node sends a goodbye.
pub(crate) fn expect(frame: &Frame, kind: FrameKind) -> Result<(), LinkEnd> {
    if frame.kind == kind {
        Ok(())
    } else if frame.kind == FrameKind::Goodbye {
        // A client can send a goodbye of any size. It is decoded only if that is cheap.
        Err(codec::decode_if_simple(&frame.body)
            .map_or_else(|| protocol_error("invalid goodbye frame"), LinkEnd::RefusedByPeer))
    } else {
        Err(protocol_error(format!("unexpected {:?} frame; expected {kind:?}", frame.kind)))
    }
}

pub(crate) fn decode<T: DeserializeOwned>(frame: &Frame) -> Result<T, LinkEnd> {
    codec::decode(&frame.body).map_err(protocol_error)
}

fn decode_trace_parent(frame: &Frame) -> Result<TraceParent, LinkEnd> {
    let text: String = decode(frame)?;
    text.parse().map_err(protocol_error)
}

/// Queues a frame of the handshake, which belongs to no request.
pub(crate) fn send_frame<T: Serialize>(
    outbox: &Outbox,
    kind: FrameKind,
    body: &T,
) -> Result<(), LinkEnd> {
    outbox.queue(kind, RequestId(0), body).map_err(too_large)
}

fn send_response<T: Serialize>(
    outbox: &Outbox,
    request: RequestId,
    body: &T,
) -> Result<(), LinkEnd> {
    outbox.queue(FrameKind::Response, request, body).map_err(too_large)
}

fn too_large(error: FrameTooLarge) -> LinkEnd {
    LinkEnd::Refused(frame_limit(error.bytes, PEER_FRAME_BYTES_MAX))
}

/// Longest time from the opening of a stream to the complete hello.
pub(crate) const HELLO_WITHIN: Duration = Duration::from_secs(5);
/// How long a goodbye can take to reach the other end.
pub(crate) const GOODBYE_WITHIN: Duration = Duration::from_secs(1);
/// Largest hello of a client, in bytes. It contains a name and one access token.
const CLIENT_HELLO_BYTES_MAX: u32 = 64 << 10;
/// Largest hello of a node, in bytes. With two lists of 16 addresses of up to 261 bytes it has
/// fewer than 10,000.
pub(crate) const PEER_HELLO_BYTES_MAX: u32 = 64 << 10;
/// Largest request for the status, in bytes. While the node is at a limit, larger requests are not
/// decoded.
const STATUS_BYTES_MAX: usize = 64;

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn a_goodbye_with_very_many_values_is_not_decoded() {
        let end = |padding_count: usize| {
            // Later versions may add fields, which this one skips.
            let error = BTreeMap::from([("Overloaded", ("Cpu", 1, vec![0; padding_count]))]);
            let frame = Frame {
                kind: FrameKind::Goodbye,
                request: RequestId(0),
                body: codec::encode(&error).freeze(),
            };
            matches!(expect(&frame, FrameKind::Request), Err(LinkEnd::RefusedByPeer(_)))
        };
        assert_eq!([end(1), end(100_000)], [true, false]);
    }
}
