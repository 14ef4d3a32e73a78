//! The conversations on long-lived streams: a hello from each end, then frames of many requests
//! mixed.
//!
//! Shape: there is one function for each role: serving a client, serving a peer, and calling a
//! peer. The first is generic over the stream, so QUIC, WebTransport and WebSockets share it. Peers
//! use further `streams`.
//! Source: docs/design/wire.md#frames.
//! Invariants: a frame is read only if its announced length is allowed. Malformed frames end the
//! connection with a goodbye that contains the reason. A malformed body in a complete frame only
//! fails its own request.

use std::cell::Cell;
use std::convert::Infallible;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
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
use shoal_protocol::frame::{
    CLIENT_FRAME_BYTES_MAX, Frame, FrameError, FrameKind, FrameReader, PEER_FRAME_BYTES_MAX,
};
use shoal_protocol::id::{NodeId, RequestId, Tenant};
use shoal_protocol::peer::{
    PeerCall, PeerHello, PeerRequest, PeerResponse, Refusal, ReplicaRequest,
};
use shoal_protocol::trace::TraceParent;
use shoal_protocol::watch::WatchRequest;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::time::timeout;

use super::decoding::{decode_call, list_bytes};
use super::event::{AdmittedClient, Event, EventSender};
use super::load::{RemoteKind, is_large, take_large};
use super::outbox::{Admission, FrameTooLarge, LinkEnd, Outbox};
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
    // This future is dropped when the connection loses its permit.
    let _end = ClientEnd { connection, outbox: &outbox, sender };

    let conversation = async {
        let mut frames = Frames::new(Stepped(reader), CLIENT_HELLO_BYTES_MAX);
        let hello: ClientHello = frames.first(FrameKind::Hello).await?;
        frames.allow(CLIENT_FRAME_BYTES_MAX);

        let features = hello.features;
        let credentials =
            PresentedCredentials::new(hello.access_token.clone(), is_private, permit.address());
        sender.signatures.check(&credentials);
        let verdict = sender
            .request(|verdict| Event::ClientHello { connection, hello, credentials, verdict })
            .await?;
        let AdmittedClient { welcome, principal, account } = verdict.map_err(LinkEnd::Refused)?;
        outbox.bill(&account);
        if let Err(error) = permit.belongs_to(&account) {
            sender.send(Event::ClientThrottled(principal, error.clone())).await?;
            return Err(LinkEnd::Refused(error));
        }
        let caller = Caller { session: welcome.session.actor, principal, features };
        let client = ConnectedClient { connection, caller };
        send_frame(&outbox, FrameKind::Welcome, &welcome)?;

        loop {
            outbox.until_responses_fit().await;
            // One read can bring thousands of requests.
            step().await;
            let mut frame = frames.next_within(&outbox).await?;
            // A request that belongs to a trace follows a frame with its `traceparent`.
            let mut parent = None;
            if frame.kind == FrameKind::Trace {
                parent = Some(decode::<String>(&frame)?.parse().map_err(bad)?);
                frame = frames.next_within(&outbox).await?;
            }
            expect(&frame, FrameKind::Request)?;
            take_client_call(frame, parent, &client, &outbox, sender).await?;
        }
    };

    run(&outbox, writer, conversation).await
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
        let from = hello.member.node;
        PeerIdentity::of(connection).check_node(from).map_err(LinkEnd::Refused)?;

        let source = connection.remote_address().ip();
        let verdict =
            sender.request(|verdict| Event::PeerHello { link, source, hello, verdict }).await?;
        send_frame(&outbox, FrameKind::Welcome, &verdict.map_err(LinkEnd::Refused)?)?;

        let take = async |frame: Frame| {
            if frame.kind == FrameKind::Trace {
                let text: String = decode(&frame)?;
                let parent = text.parse().map_err(bad)?;
                return sender.send(Event::Trace { link, request: frame.request, parent }).await;
            }
            expect(&frame, FrameKind::Request)?;
            take_peer_call(frame, link, from, &outbox, sender).await
        };
        run_streams(connection, frames, &outbox, take).await
    };

    let end = run(&outbox, writer, conversation).await;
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
    let announced = Cell::new(None);

    let conversation = async {
        let own = sender.request(|reply_to| Event::OwnHello { reply_to }).await?;
        send_frame(&outbox, FrameKind::Hello, &own)?;
        let mut frames = Frames::new(contain(reader), PEER_HELLO_BYTES_MAX);
        let hello: PeerHello = frames.first(FrameKind::Welcome).await?;
        frames.allow(PEER_FRAME_BYTES_MAX);
        PeerIdentity::of(connection).check_node(hello.member.node).map_err(LinkEnd::Refused)?;

        match purpose {
            DialPurpose::Find { seed } => {
                sender
                    .request(|verdict| Event::Found { hello, seed, verdict })
                    .await?
                    .map_err(LinkEnd::Refused)?;
                Err(LinkEnd::Closed)
            }
            DialPurpose::Link { node } if hello.member.node == node => {
                announced.set(Some(node));
                let verdict = sender
                    .request(|verdict| Event::PeerUp { link: outbox.id, hello, verdict })
                    .await?;
                verdict.map_err(LinkEnd::Refused)?;
                run_streams(connection, frames, &outbox, async |frame| {
                    take_response(frame, node, sender).await
                })
                .await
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

/// Runs a conversation and its writer until one of them ends or the outbox is killed.
pub(crate) async fn run<W>(
    outbox: &Outbox,
    mut writer: W,
    conversation: impl Future<Output = Result<Infallible, LinkEnd>>,
) -> LinkEnd
where
    W: AsyncWrite + Unpin,
{
    let talk = async {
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
    let dead = async { Err::<Infallible, _>(outbox.until_dead().await) };
    let Err(end) = tokio::try_join!(talk, write, dead);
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

async fn take_client_call(
    frame: Frame,
    parent: Option<TraceParent>,
    ConnectedClient { connection, caller }: &ConnectedClient,
    outbox: &Outbox,
    sender: &EventSender,
) -> Result<(), LinkEnd> {
    let request = frame.request;
    let refuse = |error: RequestError| {
        sender.request_times().refused(&error);
        send_response(outbox, request, &Err::<ClientResponse, _>(error))
    };

    let overloaded = |resource| match outbox.account() {
        Some(account) => account.refuse(RequestError::overloaded(resource)),
        None => RequestError::overloaded(resource),
    };

    let is_in_doubt = match admit(&frame, None, outbox)? {
        Capacity::Yes => false,
        Capacity::No => return refuse(overloaded(Resource::Requests)),
        Capacity::OnlyForStatus => true,
    };

    let has_capacity = |call: &ClientCall| {
        if is_in_doubt {
            call.request == ClientRequest::Cluster(ClusterRequest::Status)
                && outbox.admit_beyond_share(request)
        } else {
            outbox.enlarge(request, list_bytes(&call.request))
        }
    };
    let error = match decode_call(frame.body, caller.principal.tenant, &sender.decoder).await {
        Ok(call) if has_capacity(&call) => {
            let place = sender.reserve().await?;
            let input = Input::ClientCall {
                connection: *connection,
                request,
                caller: caller.clone(),
                call,
            };
            place.send(match parent {
                Some(parent) => Event::TracedCall { input: Box::new(input), parent },
                None => Event::Input(input),
            });
            return Ok(());
        }
        Ok(_) => overloaded(Resource::Memory),
        Err(error) => error,
    };
    outbox.settle(request);
    refuse(error)
}

async fn take_peer_call(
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
        Err(error) if error.is_unknown_variant() => return refuse(Refusal::Unsupported),
        Err(_) => return refuse(Refusal::Malformed),
    };

    // Watches wait for long and have a limit of their own, so they leave the places of the link to
    // reads and writes.
    let watch = if let PeerRequest::Replica(ReplicaRequest::Watch(request)) = &call.request {
        Some(request)
    } else {
        None
    };
    if watch.is_some_and(WatchRequest::waits_for_changes) {
        outbox.add_watcher(request, call.tenant);
    } else if !matches!(watch, Some(WatchRequest::Cancel { .. }))
        && admit(&frame, call.tenant, outbox)? != Capacity::Yes
    {
        return refuse(Refusal::overloaded(Resource::Links));
    }
    sender.reserve().await?.send(Event::Input(Input::PeerCall { link, from, request, call }));
    Ok(())
}

async fn take_response(frame: Frame, from: NodeId, sender: &EventSender) -> Result<(), LinkEnd> {
    expect(&frame, FrameKind::Response)?;
    let place = sender.reserve().await?;
    let request = frame.request;
    match codec::decode(&frame.body) {
        Ok(response) => place.send(Event::Input(Input::PeerResponse { from, request, response })),
        // The request counts as having no response, because it may have taken effect.
        Err(error) if error.is_unknown_variant() => {
            tracing::warn!(node = %from, "ignored a response of a newer protocol version; upgrade this node");
        }
        Err(error) => return Err(bad(error)),
    }
    Ok(())
}

/// Whether a request can be accepted.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Capacity {
    Yes,
    No,
    /// The node is at a limit. Only requests for its status are served, which takes no work.
    OnlyForStatus,
}

fn admit(frame: &Frame, tenant: Option<Tenant>, outbox: &Outbox) -> Result<Capacity, LinkEnd> {
    match outbox.admit(tenant, frame.request, frame.body.len()) {
        Admission::Admitted => Ok(Capacity::Yes),
        Admission::NodeOverloaded if frame.body.len() <= STATUS_BYTES_MAX => {
            Ok(Capacity::OnlyForStatus)
        }
        Admission::NodeOverloaded | Admission::Overloaded => Ok(Capacity::No),
        Admission::Duplicate => {
            Err(bad(format!("request id {} is in flight already", frame.request.0)))
        }
    }
}

/// Splits a stream into frames.
pub(crate) struct Frames<R> {
    reader: R,
    frames: FrameReader,
}

impl<R: AsyncRead + Unpin> Frames<R> {
    /// Creates a reader for frames of up to `bytes_max`. Before the hello this limit is small.
    pub(crate) fn new(reader: R, bytes_max: u32) -> Self {
        Self { reader, frames: FrameReader::new(bytes_max) }
    }

    /// Changes the largest length of frames.
    pub(crate) fn allow(&mut self, bytes_max: u32) {
        let rest = self.frames.buffer().split();
        self.frames = FrameReader::new(bytes_max);
        self.frames.buffer().unsplit(rest);
    }

    pub(crate) async fn next(&mut self) -> Result<Frame, LinkEnd> {
        loop {
            if let Some(frame) = self.frames.next_frame().map_err(malformed)? {
                return Ok(frame);
            }
            self.read().await?;
        }
    }

    /// Returns the next frame. A large one waits until its client's share has enough memory, and
    /// must then arrive in time.
    async fn next_within(&mut self, outbox: &Outbox) -> Result<Frame, LinkEnd> {
        loop {
            if let Some(frame) = self.frames.next_frame().map_err(malformed)? {
                return Ok(frame);
            }
            if let Some(bytes) = self.frames.announced()
                && is_large(bytes)
                && let Some(account) = outbox.account()
            {
                let received = AtomicUsize::new(0);
                let read = async {
                    loop {
                        received.store(self.frames.buffer().len(), Relaxed);
                        self.read().await?;
                        if let Some(frame) = self.frames.next_frame().map_err(malformed)? {
                            return Ok(frame);
                        }
                    }
                };
                // The request is counted again when it is admitted.
                let (frame, _reservation) =
                    take_large(&account, bytes, &received, read).await.map_err(LinkEnd::Refused)?;
                // The next frames would keep the memory of this one, for as long as the connection
                // is not read.
                if bytes as usize > READ_BYTES {
                    *self.frames.buffer() = self.frames.buffer()[..].into();
                }
                return frame;
            }
            self.read().await?;
        }
    }

    async fn read(&mut self) -> Result<(), LinkEnd> {
        self.frames.buffer().reserve(READ_BYTES);
        if self.reader.read_buf(self.frames.buffer()).await? == 0 {
            Err(LinkEnd::Closed)
        } else {
            Ok(())
        }
    }

    /// Reads the frame that begins the conversation.
    pub(crate) async fn first<T: DeserializeOwned>(
        &mut self,
        kind: FrameKind,
    ) -> Result<T, LinkEnd> {
        let frame = timeout(HELLO_WITHIN, self.next())
            .await
            .map_err(|_| bad("timed out waiting for the hello frame"))??;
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
        // A client can send one of any size, and this thread must not spend time on it.
        Err(codec::decode_if_simple(&frame.body)
            .map_or_else(|| bad("invalid goodbye frame"), LinkEnd::Dismissed))
    } else {
        Err(bad(format!("unexpected {:?} frame; expected {kind:?}", frame.kind)))
    }
}

pub(crate) fn decode<T: DeserializeOwned>(frame: &Frame) -> Result<T, LinkEnd> {
    codec::decode(&frame.body).map_err(bad)
}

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

fn malformed(error: FrameError) -> LinkEnd {
    if let FrameError::TooLarge { bytes, bytes_max } = error {
        LinkEnd::Refused(frame_limit(bytes.into(), bytes_max))
    } else {
        bad(error)
    }
}

fn too_large(error: FrameTooLarge) -> LinkEnd {
    LinkEnd::Refused(frame_limit(error.bytes, PEER_FRAME_BYTES_MAX))
}

/// Returns the error for a frame that is too large.
pub(crate) fn frame_limit(actual: u64, max: u32) -> RequestError {
    RequestError::Limit { limit: "frame".to_owned(), actual, max: max.into() }
}

fn bad(reason: impl ToString) -> LinkEnd {
    LinkEnd::Refused(RequestError::BadRequest { reason: reason.to_string() })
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
/// Buffer space reserved before each read, in bytes. Guess: a few full packets.
const READ_BYTES: usize = 64 << 10;
/// Largest request for the status, in bytes. While the node is at a limit, larger requests are not
/// decoded.
const STATUS_BYTES_MAX: usize = 64;

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use shoal_core::admission::Budget;
    use shoal_protocol::frame::write_frame;

    use super::*;
    use crate::config::limits::{LinkLimits, LoadLimits};
    use crate::connection::load::Load;

    #[tokio::test]
    async fn a_connection_that_is_not_read_does_not_keep_the_memory_of_its_last_large_frame() {
        let outbox = Outbox::new(
            LinkLimits::default(),
            Load::new(LoadLimits::default()).into(),
            RemoteKind::Client,
        );
        outbox.bill(&Budget::new(16 << 20).account("ada"));
        let mut sent = bytes::BytesMut::new();
        write_frame(&mut sent, FrameKind::Request, RequestId(1), |body| body.resize(1 << 20, 0));
        write_frame(&mut sent, FrameKind::Request, RequestId(2), |_| ());

        let mut frames = Frames::new(&sent[..], CLIENT_FRAME_BYTES_MAX);
        assert!(frames.next_within(&outbox).await.unwrap().body.is_unique());
        assert_eq!(frames.next_within(&outbox).await.unwrap().request, RequestId(2));
    }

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
            matches!(expect(&frame, FrameKind::Request), Err(LinkEnd::Dismissed(_)))
        };
        assert_eq!([end(1), end(100_000)], [true, false]);
    }
}
