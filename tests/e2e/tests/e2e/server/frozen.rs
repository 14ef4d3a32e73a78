//! Clients and nodes of other releases with this protocol version: this build understands what they
//! send, and they understand its responses (docs/formats/evolution.md).
//!
//! Shape: `tests/wire` has two files for each such release. `VERSION.txt` has frames from real
//! connections to a node: all frames of a client's session, and some of those between two nodes. A
//! test sends the requests to a node of this build. Like a real client, it takes ids and contexts
//! from the responses that it gets. `VERSION.samples` has every struct and variant of every
//! message, with arbitrary content. In both files, a line is `client` or `node`, the kind of the
//! frame, its request id, and its body in hex.
//!
//! To record this version, for example before a release:
//! `ACCEPT_WIRE=1 cargo test --workspace --test e2e the_session_of_this_version_is_recorded`

mod relay;
mod samples;
mod script;
mod shape;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::fs;
use std::path::PathBuf;

use bytes::Bytes;
use shoal_gossip::{Gossip, GossipConfig, Input};
use shoal_protocol::client::{ClientCall, ClientHello, ClientRequest, ClientResponse, Welcome};
use shoal_protocol::codec::{self, CodecError};
use shoal_protocol::error::RequestError;
use shoal_protocol::frame::{Frame, FrameKind};
use shoal_protocol::id::{NodeId, RequestId};
use shoal_protocol::peer::{PeerCall, PeerHello, PeerResponse, Refusal};
use shoal_protocol::time::Instant;
use shoal_server::tls::Role;

use self::samples::{Sample, samples_of};
use self::shape::{Learned, has_only_grown, shortened_arrays, variant};
use super::caller::{Caller, Lone, peer_hello};

/// One line of a recording.
#[derive(Clone, Debug)]
struct Line {
    is_client: bool,
    frame: Frame,
}

fn folder() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../wire")
}

/// Returns the recorded sessions of all versions, by the names of their files.
fn recordings() -> BTreeMap<String, Vec<Line>> {
    files_with(SESSION)
}

fn files_with(extension: &str) -> BTreeMap<String, Vec<Line>> {
    let files = fs::read_dir(folder()).unwrap().map(|file| file.unwrap().path());
    let files = files.filter(|path| path.extension().is_some_and(|found| found == extension));
    let read = |path: PathBuf| {
        let text = fs::read_to_string(&path).unwrap();
        (path.display().to_string(), text.lines().map(Line::parse).collect())
    };
    let all: BTreeMap<_, _> = files.map(read).collect();
    assert!(!all.is_empty());
    all
}

impl Line {
    fn parse(line: &str) -> Self {
        let [who, kind, request, body] = line.split(' ').collect::<Vec<_>>()[..] else {
            panic!("{line}")
        };
        let byte = |at| u8::from_str_radix(&body[at..at + 2], 16).unwrap();
        let body: Vec<u8> = (0..body.len()).step_by(2).map(byte).collect();
        let kind = KINDS.into_iter().find(|known| format!("{known:?}") == kind).unwrap();
        let frame = Frame { kind, request: RequestId(request.parse().unwrap()), body: body.into() };
        Self { is_client: who == "client", frame }
    }

    fn write(&self, out: &mut String) {
        let Frame { kind, request, body } = &self.frame;
        let who = if self.is_client { "client" } else { "node" };
        write!(out, "{who} {kind:?} {} ", request.0).unwrap();
        for byte in body.iter() {
            write!(out, "{byte:02x}").unwrap();
        }
        out.push('\n');
    }

    fn with_body(&self, body: Bytes) -> Self {
        Self { frame: Frame { body, ..self.frame }, ..*self }
    }

    /// Decodes the body and encodes it again.
    fn renewed(&self) -> Result<Bytes, CodecError> {
        fn again<T: serde::Serialize + serde::de::DeserializeOwned>(
            body: &[u8],
        ) -> Result<Bytes, CodecError> {
            codec::decode::<T>(body).map(|message| codec::encode(&message).freeze())
        }
        let body = &self.frame.body;
        match (self.frame.kind, self.is_client) {
            (FrameKind::Hello, true) => again::<ClientHello>(body),
            (FrameKind::Welcome, true) => again::<Welcome>(body),
            (FrameKind::Request, true) => again::<ClientCall>(body),
            (FrameKind::Response, true) => again::<Result<ClientResponse, RequestError>>(body),
            (FrameKind::Hello | FrameKind::Welcome, false) => again::<PeerHello>(body),
            (FrameKind::Request, false) => again::<PeerCall>(body),
            (FrameKind::Response, false) => again::<PeerResponse>(body),
            (FrameKind::Goodbye, _) => again::<RequestError>(body),
            (
                FrameKind::Gossip | FrameKind::Trace | FrameKind::Progress | FrameKind::Receipt,
                _,
            ) => unreachable!("no MessagePack"),
        }
    }
}

/// Returns the samples of all messages, each with the line of its `whole` bytes.
fn all_samples() -> Vec<(Line, Sample)> {
    let kinds = [
        (true, FrameKind::Hello, samples_of::<ClientHello>()),
        (true, FrameKind::Welcome, samples_of::<Welcome>()),
        (true, FrameKind::Request, samples_of::<ClientCall>()),
        (true, FrameKind::Response, samples_of::<Result<ClientResponse, RequestError>>()),
        (true, FrameKind::Goodbye, samples_of::<RequestError>()),
        (false, FrameKind::Hello, samples_of::<PeerHello>()),
        (false, FrameKind::Request, samples_of::<PeerCall>()),
        (false, FrameKind::Response, samples_of::<PeerResponse>()),
    ];
    let mut all = Vec::new();
    for (is_client, kind, samples) in kinds {
        for sample in samples {
            let frame = Frame { kind, request: RequestId(0), body: sample.whole.clone().into() };
            all.push((Line { is_client, frame }, sample));
        }
    }
    all
}

/// A later release may add a last field to any struct. This version must skip it. And this version
/// must send all of its own fields, or the new field would take the position of an
/// omitted one.
#[test]
fn every_struct_of_every_message_can_get_a_new_last_field() {
    let mut omitting = BTreeSet::new();
    for (line, sample) in all_samples() {
        let what = format!("{:?} {}", line.frame.kind, variant(&sample.whole));
        let sent = line.renewed().unwrap_or_else(|error| panic!("{what}: {error}"));
        assert_eq!(line.with_body(sample.grown.into()).renewed(), Ok(sent.clone()), "{what}");

        let shortened = shortened_arrays(&sample.whole, &sent);
        omitting.extend(shortened.iter().filter_map(|at| sample.structs.get(at)).cloned());
    }
    assert_eq!(omitting, BTreeSet::from(HASHED.map(str::to_owned)));
}

/// If this version writes the same message with the same fields at the same places, the earlier
/// version can read it.
#[test]
fn messages_of_earlier_versions_are_read_and_have_only_grown() {
    for (file, lines) in recordings().into_iter().chain(files_with(SAMPLES)) {
        for line in lines.iter().filter(|line| line.frame.kind != FrameKind::Gossip) {
            let Frame { kind, body, .. } = &line.frame;
            let what = format!("{file}: {kind:?} {}", variant(body));
            let renewed = line.renewed().unwrap_or_else(|error| panic!("{what}: {error}"));
            assert!(has_only_grown(body, &renewed), "{what}: was\n{body:?}, is\n{renewed:?}");
        }
    }
}

#[test]
fn gossip_of_earlier_versions_is_read() {
    let own = peer_hello(shoal_protocol::id::ClusterId(1), NodeId(7)).member;
    for (file, lines) in recordings() {
        let mut gossip = Gossip::new(GossipConfig::default(), own.clone(), [1; 32], Instant(0));
        let frames = lines
            .into_iter()
            .map(|line| line.frame)
            .filter(|frame| frame.kind == FrameKind::Gossip);
        for bytes in frames.map(|frame| frame.body) {
            gossip.handle(Instant(0), Input::Message { from: NodeId(8), bytes }, &mut Vec::new());
        }
        assert_eq!(gossip.dropped(), shoal_gossip::Dropped::default(), "{file}");
        assert!(gossip.members().next().is_some(), "{file} describes no member");
    }
}

/// Plays a client's session, and expects the same kind of response to each request as in the
/// recording.
#[tokio::test]
async fn a_client_of_an_earlier_version_gets_the_responses_that_it_knows() {
    for (file, lines) in recordings() {
        let pair = script::Pair::start(None).await;
        let mut caller = Caller::unauthenticated(pair.a.facts().local_address).await;
        let mut learned = Learned::default();
        let mut responses = BTreeMap::new();
        for Line { frame, .. } in lines.iter().filter(|line| line.is_client) {
            if matches!(frame.kind, FrameKind::Hello | FrameKind::Request) {
                caller
                    .say_body(
                        frame.kind,
                        frame.request.0,
                        &allow_new_stamp(learned.translate(&frame.body)),
                    )
                    .await;
                continue;
            }
            while !responses.contains_key(&frame.request) {
                let response = caller.frame().await;
                responses.insert(response.request, response);
            }
            let response = responses.remove(&frame.request).unwrap();
            let expected = variant(&frame.body);
            let found = variant(&response.body);
            assert_eq!(
                (response.kind, found),
                (frame.kind, expected),
                "{file}, request {}",
                frame.request.0
            );
            learned.learn(&frame.body, &response.body);
        }
    }
}

/// Lets the node replace the idempotency key of a transaction, which has the time of the recording.
fn allow_new_stamp(body: Vec<u8>) -> Vec<u8> {
    let Ok(mut call) = codec::decode::<ClientCall>(&body) else { return body };
    let ClientRequest::Transaction(transaction) = &mut call.request else { return body };
    transaction.is_sent_once = true;
    codec::encode(&call).to_vec()
}

/// Sends each sample of a request, and expects responses that are not the refusal of an unknown
/// request.
#[tokio::test]
async fn a_node_of_an_earlier_version_gets_responses_that_it_knows() {
    for (file, lines) in recordings() {
        let node = Lone::start().await;
        let frames = || lines.iter().filter(|line| !line.is_client).map(|line| &line.frame);
        // Either node of the recording may have connected first, and one has the name of this node.
        let (from, hello) = frames()
            .filter(|frame| matches!(frame.kind, FrameKind::Hello | FrameKind::Welcome))
            .map(|hello| (codec::decode::<PeerHello>(&hello.body).unwrap().member.node, hello))
            .find(|(from, _)| *from != node.server.facts().node)
            .unwrap();
        let mut caller = Caller::peer(node.address(), Some(Role::Node(from))).await;
        caller.say_body(FrameKind::Hello, 0, &hello.body).await;
        let _: PeerHello = caller.hear(FrameKind::Welcome).await;
        for request in frames().filter(|frame| frame.kind == FrameKind::Request) {
            caller.say_body(FrameKind::Request, request.request.0, &request.body).await;
            let response: PeerResponse = caller.hear(FrameKind::Response).await;
            let what = variant(&request.body);
            assert_ne!(response, PeerResponse::Refused(Refusal::Unsupported), "{file}: {what}");
        }
    }
}

#[tokio::test]
async fn the_session_of_this_version_is_recorded() {
    let path = |extension| folder().join(format!("{}.{extension}", env!("CARGO_PKG_VERSION")));
    if std::env::var_os("ACCEPT_WIRE").is_some() {
        let samples = all_samples().into_iter();
        let samples = samples.map(|(line, _)| line.with_body(line.renewed().unwrap())).collect();
        fs::create_dir_all(folder()).unwrap();
        for (extension, lines) in [(SESSION, script::record().await), (SAMPLES, samples)] {
            let mut text = String::new();
            for line in lines {
                line.write(&mut text);
            }
            fs::write(path(extension), text).unwrap();
        }
    }
    for path in [SESSION, SAMPLES].map(path) {
        assert!(path.exists(), "ACCEPT_WIRE=1 records {}", path.display());
    }
}

/// The extensions of the files in `tests/wire`.
const SESSION: &str = "txt";
const SAMPLES: &str = "samples";
/// The structs in messages whose bytes are also hashed. They omit their last field at its default,
/// and grow by other rules (docs/formats/evolution.md#bytes-that-must-be-equal-everywhere).
const HASHED: [&str; 5] = ["Area", "Change::Patch", "KeyspaceSpec", "NodeRole", "ReplicationClass"];
const KINDS: [FrameKind; 6] = [
    FrameKind::Hello,
    FrameKind::Welcome,
    FrameKind::Request,
    FrameKind::Response,
    FrameKind::Goodbye,
    FrameKind::Gossip,
];
