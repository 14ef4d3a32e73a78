//! Frames, and the messages of clients and nodes in them.
//!
//! Input: a frame without its length. The same bytes are also read as a stream of frames.

use std::fmt::Debug;

use bytes::BytesMut;
use serde::Serialize;
use serde::de::DeserializeOwned;
use shoal_core::cluster::metadata::MetadataState;
use shoal_protocol::client::{
    ClientCall, ClientHello, ClientRequest, ClientResponse, Welcome, check_batch,
};
use shoal_protocol::codec;
use shoal_protocol::error::{RequestError, decode_response};
use shoal_protocol::frame::{CLIENT_FRAME_BYTES_MAX, Frame, FrameKind, FrameReader, write_frame};
use shoal_protocol::id::RequestId;
use shoal_protocol::peer::{NodeRequest, PeerCall, PeerHello, PeerRequest, PeerResponse};
use shoal_protocol::trace::TraceParent;

pub fn check(input: &[u8]) -> bool {
    assert_eq!(
        frames(input, 61),
        frames(input, usize::MAX),
        "frames depend on how their bytes arrive"
    );

    let stream = [&(input.len() as u32).to_be_bytes(), input].concat();
    let Some(Frame { kind, request, body }) = frames(&stream, usize::MAX).pop() else {
        return false;
    };
    assert_eq!(written(kind, request, &body), stream);

    match kind {
        FrameKind::Hello => {
            message::<ClientHello>(&body).is_some() | message::<PeerHello>(&body).is_some()
        }
        FrameKind::Welcome => {
            message::<Welcome>(&body).is_some() | message::<PeerHello>(&body).is_some()
        }
        FrameKind::Request => {
            message(&body).inspect(client_call).is_some()
                | message(&body).inspect(peer_call).is_some()
        }
        FrameKind::Response => {
            message::<Result<ClientResponse, RequestError>>(&body);
            decode_response::<ClientResponse>(&body).is_ok()
                | message::<PeerResponse>(&body).is_some()
        }
        FrameKind::Goodbye => {
            message::<RequestError>(&body).map(|error| error.to_string()).is_some()
        }
        FrameKind::Trace => String::from_utf8_lossy(&body).parse::<TraceParent>().is_ok(),
        // The target `packets` reads these.
        FrameKind::Gossip => false,
        FrameKind::Progress | FrameKind::Receipt => body.is_empty(),
    }
}

pub fn seeds() -> Vec<Vec<u8>> {
    let mut frames = vec![
        (FrameKind::Goodbye, codec::encode(&RequestError::token_needed()).to_vec()),
        (
            FrameKind::Trace,
            TraceParent { trace: 1, span: 2, is_sampled: true }.to_string().into_bytes(),
        ),
    ];
    for kind in [FrameKind::Hello, FrameKind::Welcome, FrameKind::Request, FrameKind::Response] {
        frames.extend(recorded(kind).map(|body| (kind, body)));
    }
    frames.iter().map(|(kind, body)| written(*kind, RequestId(1), body)[4..].to_vec()).collect()
}

/// Returns the bodies of one kind in the recorded session of the first release with this protocol
/// version.
pub(crate) fn recorded(kind: FrameKind) -> impl Iterator<Item = Vec<u8>> {
    include_str!("../../wire/0.4.0.txt").lines().filter_map(move |line| {
        let (_, hex) =
            line.rsplit_once(' ').filter(|(head, _)| head.contains(&format!(" {kind:?} ")))?;
        (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).ok()).collect()
    })
}

/// Decodes a message, and checks that it can be passed on unchanged.
pub(crate) fn message<T: Serialize + DeserializeOwned + PartialEq + Debug>(
    body: &[u8],
) -> Option<T> {
    let message = codec::decode_untrusted(body).ok()?;
    assert_eq!(codec::decode::<T>(&codec::encode(&message)).as_ref(), Ok(&message));
    Some(message)
}

fn client_call(call: &ClientCall) {
    _ = call.request.written_bytes();
    if let ClientRequest::Data(request) = &call.request {
        _ = (request.subject(), request.context_bytes());
    } else if let ClientRequest::Batch(items) = &call.request {
        _ = check_batch(items);
    } else if let ClientRequest::Transaction(transaction) = &call.request {
        _ = (transaction.check(), transaction.digest(), transaction.anchor(|_| 3));
    }
}

fn peer_call(call: &PeerCall) {
    if let PeerRequest::Node(NodeRequest::JoinMetadata { state }) = &call.request {
        _ = MetadataState::decode(state);
    }
}

/// Returns the frames before the first error of a stream that arrives in pieces.
fn frames(stream: &[u8], piece_bytes: usize) -> Vec<Frame> {
    let mut reader = FrameReader::new(CLIENT_FRAME_BYTES_MAX);
    let mut frames = Vec::new();
    for piece in stream.chunks(piece_bytes) {
        reader.buffer().extend_from_slice(piece);
        while let Some(frame) = reader.next_frame().transpose() {
            let Ok(frame) = frame else { return frames };
            frames.push(frame);
        }
        assert!(
            reader.buffer().capacity() <= 8 * stream.len(),
            "memory is reserved for bytes that are only announced"
        );
    }
    frames
}

fn written(kind: FrameKind, request: RequestId, body: &[u8]) -> BytesMut {
    let mut frame = BytesMut::new();
    write_frame(&mut frame, kind, request, |out| out.extend_from_slice(body));
    frame
}
