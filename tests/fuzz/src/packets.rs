//! The server's inspection of decrypted QUIC packets, and the datagrams of gossip.
//!
//! Input: `q` or `g`, and packets. A QUIC packet begins with the first byte of its header and its
//! number (8 bytes). A datagram begins with its sender and the time until the next one (1 byte
//! each).

use std::sync::LazyLock;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use shoal_gossip::{Gossip, GossipConfig, Input, Member, Output};
use shoal_protocol::frame::FrameKind;
use shoal_protocol::id::NodeId;
use shoal_protocol::peer::PeerHello;
use shoal_protocol::time::Instant;
use shoal_server::PacketCheck;

use crate::frames::{message, recorded};
use crate::{joined, parts};

pub fn check(input: &[u8]) -> bool {
    match input {
        [b'q', packets @ ..] => quic(&parts(packets)).is_some(),
        [b'g', datagrams @ ..] => gossip(&parts(datagrams)),
        _ => false,
    }
}

pub fn seeds() -> Vec<Vec<u8>> {
    let packet = |header: u8, number: u64, frames: &[u8]| {
        [&[header][..], &number.to_be_bytes(), frames].concat()
    };
    let packets = [
        packet(LONG_HEADER, 0, b"\x06\x00\x02hi\x00\x00"), // CRYPTO, PADDING
        packet(0, 1, b"\x02\x09\x00\x01\x00\x00\x00\x0e\x00\x05\x02hi"), // ACK, STREAM
        packet(0, 2, b"\x18\x01\x00\x02id0123456789abcdef\x04\x02\x00\x00"), // NEW_CONNECTION_ID, RESET_STREAM
    ];
    let mut seeds = vec![[&b"q"[..], &joined(&packets)].concat()];

    // Two nodes meet, and only the second one knows a third.
    let mut nodes = [node(1, 2), node(2, 3)];
    let mut now = Instant(0);
    let mut inputs = vec![(1, Input::Met(member(1)))];
    for _ in 0..40 {
        while let Some((at, input)) = inputs.pop() {
            let from = nodes[at].own().node;
            for bytes in sent(&mut nodes[at], now, input) {
                seeds.push([&[b'g', 2, 10][..], &bytes].concat());
                inputs.push((1 - at, Input::Packet { from, bytes }));
            }
        }
        now = now + 10 * STEP;
        inputs = vec![(0, Input::Tick), (1, Input::Tick)];
    }
    seeds
}

/// Returns `None` when a packet is dropped, or ends the connection.
fn quic(packets: &[&[u8]]) -> Option<()> {
    let check = PacketCheck::new();
    for (sent_count, mut frames) in (0..).zip(packets.iter().copied()) {
        let header = frames.try_get_u8().ok()?;
        let number = frames.try_get_u64().ok()?;
        let is_late = header & LONG_HEADER == 0;
        if is_late {
            check.end_handshake(false);
        }

        let mut packet = BytesMut::from(frames);
        check.apply(number, &[header], &mut packet).ok().filter(|()| !packet.is_empty())?;
        assert_eq!(packet.len(), frames.len());
        assert!(
            !is_late || check.apply(number, &[header], &mut packet).is_err(),
            "a packet counts twice"
        );
        check.count_read(header.into());
        check.count_sent(sent_count, &[header], frames);
    }
    Some(())
}

fn gossip(datagrams: &[&[u8]]) -> bool {
    let mut receiver = node(1, 2);
    let mut neighbor = node(2, 1);
    let mut now = Instant(0);
    for datagram in datagrams {
        let [from, steps, bytes @ ..] = datagram else { return false };
        let packet = Input::Packet { from: NodeId((*from).into()), bytes: with_digest(bytes) };
        let responses = sent(&mut receiver, now, packet);
        sent(&mut receiver, now, Input::Describe(Member { weight: (*steps).into(), ..member(1) }));
        now = now + u32::from(*steps) * STEP;
        for bytes in [responses, sent(&mut receiver, now, Input::Tick)].concat() {
            sent(&mut neighbor, now, Input::Packet { from: NodeId(1), bytes });
        }
    }
    assert_eq!(
        neighbor.dropped().malformed,
        0,
        "a datagram makes its receiver send malformed ones"
    );
    receiver.dropped().malformed + receiver.dropped().foreign_version == 0
}

/// Corrects the digest of a description that ends the datagram, so that it is parsed
/// (docs/formats/gossip.md).
fn with_digest(datagram: &[u8]) -> Bytes {
    let mut bytes = datagram.to_vec();
    let follows_length =
        |at: &usize| usize::from((&datagram[at - 2..]).get_u16()) == datagram.len() - at;
    if let Some(at) = (10..datagram.len()).find(follows_length) {
        bytes[at - 10..at - 2].copy_from_slice(&blake3::hash(&datagram[at..]).as_bytes()[..8]);
    }
    bytes.into()
}

/// Returns what a node sends after an input.
fn sent(node: &mut Gossip, now: Instant, input: Input) -> Vec<Bytes> {
    let mut outputs = Vec::new();
    node.handle(now, input, &mut outputs);
    let bytes = |output| {
        let (Output::Packet { bytes, .. } | Output::Message { bytes, .. }) = output else {
            return None;
        };
        Some(bytes)
    };
    outputs.into_iter().filter_map(bytes).collect()
}

fn node(own: u64, known: u64) -> Gossip {
    let mut node = Gossip::new(GossipConfig::default(), member(own), [1; 32], Instant(0));
    sent(&mut node, Instant(0), Input::Met(member(known)));
    node
}

fn member(node: u64) -> Member {
    static HELLO: LazyLock<PeerHello> = LazyLock::new(|| {
        recorded(FrameKind::Hello).find_map(|body| message(&body)).expect("a node was recorded")
    });
    Member { node: NodeId(node), ..HELLO.member.clone() }
}

/// The bit that marks a packet of the handshake (RFC 9000 §17.2).
const LONG_HEADER: u8 = 0x80;
const STEP: Duration = Duration::from_millis(100);
