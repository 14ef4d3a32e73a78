//! Counts the memory and the time that QUIC wastes on the packets of one connection.
//!
//! quinn counts a whole packet for each frame of a stream in it. When that is much more than the
//! stream's data, it copies all pieces into a new buffer, and keeps that buffer as long as one of
//! them is unread. So a client with many small or repeated frames can make it copy without end, and
//! keep hundreds of such buffers.
//! Shape: each stream has a count. A frame adds the length of its packet, and each new byte
//! subtracts `NEW_BYTE_WORTH`. quinn also copies the unread data after each thousand pieces,
//! however small they are. A second count of each stream adds that cost. Frames about connection
//! ids are counted, too, because quinn sends each through a channel without a limit. Their reset
//! tokens are replaced. Acknowledgements go to `unacked`.
//! A frame can be one byte, and takes as long as hundreds of bytes of data. So each packet pays for
//! `PACKET_FRAMES_COUNT` frames, and a connection with more loses packets.
//! Source: RFC 9000 §19 for the frames; `connection/assembler.rs` of quinn-proto 0.11.19. Units:
//! bytes.
//! Invariant: the count of a sender that fills its packets stays near 0, also if many of them are
//! lost.

use std::collections::BTreeMap;

use bytes::Buf;
use quinn_proto::VarInt;
use quinn_proto::coding::Codec;

use super::unacked::Unacked;

/// The counts of one connection.
#[derive(Debug, Default)]
pub(super) struct Waste {
    /// By the id of the stream. The data of TLS has `None`.
    streams: BTreeMap<Option<u64>, StreamWaste>,
    /// The bytes of all streams that the node has read.
    read: u64,
    id_frames_count: usize,
    /// The frames that no packet has paid for. Each range of an acknowledgement counts as one.
    unpaid_frames_count: u64,
    unacked: Unacked,
}

#[derive(Debug, Default)]
struct StreamWaste {
    /// The end of the data so far.
    end: u64,
    /// The bytes before `end` that have not arrived.
    missing: u64,
    wasted: u64,
    /// The unread data that quinn can have copied because of the number of pieces.
    copied: u64,
}

enum QuicFrame {
    Piece(StreamPiece),
    Reset { stream: u64 },
    NewConnectionId,
    RetireConnectionId,
    Ack { largest: u64, ranges_count: u64 },
    Padding,
    Other,
}

/// A frame with data of a stream.
struct StreamPiece {
    stream: Option<u64>,
    offset: u64,
    len: u64,
    /// Whether the stream ends with this piece.
    is_last: bool,
}

impl Waste {
    /// Lets a packet pay for earlier frames. Returns whether its own frames may be handled.
    pub(super) const fn has_time_for_packet(&mut self) -> bool {
        self.unpaid_frames_count = self.unpaid_frames_count.saturating_sub(PACKET_FRAMES_COUNT);
        self.unpaid_frames_count <= UNPAID_FRAMES_COUNT_MAX
    }

    fn count_frame(&mut self, frames: &mut &[u8]) -> Option<QuicFrame> {
        let frame = read_frame(frames)?;
        self.unpaid_frames_count +=
            if let QuicFrame::Ack { ranges_count, .. } = frame { 1 + ranges_count } else { 1 };
        Some(frame)
    }

    /// Counts a decrypted packet. Returns whether the connection may go on.
    pub(super) fn admits(&mut self, packet: &[u8]) -> bool {
        let mut frames = packet;
        while !frames.is_empty() {
            match self.count_frame(&mut frames) {
                Some(QuicFrame::Piece(piece)) => {
                    let unread = self.unread();
                    let stream = self.streams.entry(piece.stream).or_default();
                    // quinn accepts an end before the data so far, and its count for the receive
                    // window then overflows.
                    if piece.is_last && piece.offset + piece.len < stream.end {
                        return false;
                    }
                    stream.add(&piece, packet.len() as u64, unread);
                }
                Some(QuicFrame::Reset { stream }) => {
                    _ = self.streams.entry(Some(stream)).or_default()
                }
                Some(QuicFrame::NewConnectionId | QuicFrame::RetireConnectionId) => {
                    self.id_frames_count += 1
                }
                Some(QuicFrame::Ack { largest, .. }) => self.unacked.acknowledged(largest),
                Some(QuicFrame::Padding | QuicFrame::Other) => {}
                None => return false,
            }
        }
        self.is_within_limits()
    }

    /// Counts a decrypted packet of the handshake. QUIC can still drop it, so nothing in it lowers
    /// a count.
    pub(super) fn admits_in_handshake(&mut self, packet: &[u8]) -> bool {
        let mut frames = packet;
        while !frames.is_empty() {
            let Some(frame) = self.count_frame(&mut frames) else { return false };
            if matches!(frame, QuicFrame::Piece(_)) {
                self.streams.entry(None).or_default().wasted += packet.len() as u64;
            }
        }
        self.is_within_limits()
    }

    /// Notes that the node has read from a stream.
    pub(super) const fn read(&mut self, bytes: u64) {
        self.read += bytes;
    }

    /// Returns the most data that quinn can hold for all streams, with their gaps.
    pub(super) fn unread(&self) -> u64 {
        self.streams
            .values()
            .map(|stream| stream.end)
            .fold(0, u64::saturating_add)
            .saturating_sub(self.read)
    }

    fn is_within_limits(&self) -> bool {
        self.streams.len() <= STREAMS_COUNT_MAX
            && self.id_frames_count <= ID_FRAMES_COUNT_MAX
            && self.unacked.is_within_limit()
            && self.streams.values().map(|stream| stream.wasted).sum::<u64>() <= WASTED_BYTES_MAX
            && self.streams.values().map(|stream| stream.copied).fold(0, u64::saturating_add)
                <= COPIED_BYTES_MAX
    }

    /// Counts a packet for the client, before it is encrypted.
    pub(super) fn sent(&mut self, number: u64, mut frames: &[u8]) {
        let is_ack = std::iter::from_fn(|| read_frame(&mut frames))
            .all(|frame| matches!(frame, QuicFrame::Ack { .. } | QuicFrame::Padding));
        self.unacked.sent(number, is_ack);
    }

    pub(super) const fn sent_in_handshake(&mut self) {
        self.unacked.sent_in_handshake();
    }
}

impl StreamWaste {
    fn add(&mut self, piece: &StreamPiece, packet_bytes: u64, unread: u64) {
        let end = piece.offset + piece.len;
        self.missing += end.saturating_sub(self.end);
        self.end = self.end.max(end);
        // A repeated byte can pass for a missing one, but then that one counts as repeated.
        let new = piece.len.min(self.missing);
        self.missing -= new;
        self.wasted = (self.wasted + packet_bytes).saturating_sub(NEW_BYTE_WORTH * new);
        self.copied = self
            .copied
            .saturating_add(unread / PIECES_PER_COPY)
            .saturating_sub(NEW_BYTE_WORTH * new);
    }
}

/// Overwrites the tokens with which a client could reset its connection. Returns `None` if that
/// fails.
///
/// quinn goes on with the packets of a connection that was reset, and can then free it twice. That
/// ends the process.
pub(super) fn replace_reset_tokens(packet: &mut [u8]) -> Option<()> {
    let mut end = 0;
    while end < packet.len() {
        let mut frames = &packet[end..];
        let frame = read_frame(&mut frames)?;
        end = packet.len() - frames.len();
        if matches!(frame, QuicFrame::NewConnectionId) {
            getrandom::fill(&mut packet[end - RESET_TOKEN_BYTES..end]).ok()?;
        }
    }
    Some(())
}

/// Reads a frame. Returns `None` for a frame that quinn refuses, too.
fn read_frame(frames: &mut &[u8]) -> Option<QuicFrame> {
    let kind = number(frames)?;
    match kind {
        // CRYPTO
        0x06 => {
            let offset = number(frames)?;
            let len = skip_data(frames, true)?;
            return Some(QuicFrame::Piece(StreamPiece {
                stream: None,
                offset,
                len,
                is_last: false,
            }));
        }
        // STREAM
        0x08..=0x0f => {
            let stream = Some(number(frames)?);
            let offset = if kind & 0x04 == 0 { 0 } else { number(frames)? };
            let len = skip_data(frames, kind & 0x02 != 0)?;
            return Some(QuicFrame::Piece(StreamPiece {
                stream,
                offset,
                len,
                is_last: kind & 0x01 != 0,
            }));
        }
        // PADDING is one byte, and comes in long runs.
        0x00 => return skip(frames, padding_bytes(frames)).map(|()| QuicFrame::Padding),
        // PING, HANDSHAKE_DONE, IMMEDIATE_ACK
        0x01 | 0x1e | 0x1f => {}
        // ACK, without and with the counts of ECN
        0x02 | 0x03 => {
            let largest = number(frames)?;
            skip_numbers(frames, 1)?;
            let ranges_count = number(frames)?;
            skip_numbers(frames, 1 + 2 * ranges_count + if kind == 0x03 { 3 } else { 0 })?;
            return Some(QuicFrame::Ack { largest, ranges_count });
        }
        // Limits of flow control, the ends of streams and ACK_FREQUENCY have only numbers.
        0x10 | 0x12..=0x14 | 0x16 | 0x17 => skip_numbers(frames, 1)?,
        0x05 | 0x11 | 0x15 => skip_numbers(frames, 2)?,
        0xaf => skip_numbers(frames, 4)?,
        // RESET_STREAM also opens its stream.
        0x04 => {
            let stream = number(frames)?;
            return skip_numbers(frames, 2).map(|()| QuicFrame::Reset { stream });
        }
        // NEW_CONNECTION_ID
        0x18 => {
            skip_numbers(frames, 2)?;
            let id_bytes = frames.try_get_u8().ok()?;
            skip(frames, u64::from(id_bytes) + RESET_TOKEN_BYTES as u64)?;
            return Some(QuicFrame::NewConnectionId);
        }
        // RETIRE_CONNECTION_ID
        0x19 => return skip_numbers(frames, 1).map(|()| QuicFrame::RetireConnectionId),
        // PATH_CHALLENGE, PATH_RESPONSE
        0x1a | 0x1b => skip(frames, 8)?,
        // CONNECTION_CLOSE of QUIC, and of the application
        0x1c | 0x1d => {
            skip_numbers(frames, if kind == 0x1c { 2 } else { 1 })?;
            skip_data(frames, true)?;
        }
        // NEW_TOKEN, DATAGRAM without and with a length
        0x07 | 0x30 | 0x31 => _ = skip_data(frames, kind != 0x30)?,
        _ => return None,
    }
    Some(QuicFrame::Other)
}

fn padding_bytes(frames: &[u8]) -> u64 {
    let whole_bytes =
        16 * frames.as_chunks::<16>().0.iter().take_while(|chunk| **chunk == [0; 16]).count();
    (whole_bytes + frames[whole_bytes..].iter().take_while(|byte| **byte == 0).count()) as u64
}

fn number(frames: &mut &[u8]) -> Option<u64> {
    VarInt::decode(frames).ok().map(VarInt::into_inner)
}

fn skip_numbers(frames: &mut &[u8], count: u64) -> Option<()> {
    (0..count).try_for_each(|_| number(frames).map(drop))
}

/// Skips data that has a length, or that fills the packet. Returns its length.
fn skip_data(frames: &mut &[u8], has_length: bool) -> Option<u64> {
    let len = if has_length { number(frames)? } else { frames.len() as u64 };
    skip(frames, len).map(|()| len)
}

fn skip(frames: &mut &[u8], len: u64) -> Option<()> {
    *frames = frames.get(usize::try_from(len).ok()?..)?;
    Some(())
}

/// A packet with a small request has about as many bytes of acknowledgements and headers.
const NEW_BYTE_WORTH: u64 = 3;
/// The buffers that quinn keeps for this much waste take about a third of it.
const WASTED_BYTES_MAX: u64 = 1 << 20;
/// quinn copies the unread data after this many further pieces, at the earliest.
const PIECES_PER_COPY: u64 = 1_024;
/// Enough for a thousand small requests behind the widest window of unread data.
const COPIED_BYTES_MAX: u64 = 4 << 20;
/// quinn acknowledges up to 64 ranges, and a packet has a few other frames.
const PACKET_FRAMES_COUNT: u64 = 80;
/// Enough for the larger acknowledgements of a browser after a burst of losses.
const UNPAID_FRAMES_COUNT_MAX: u64 = 2_048;
/// Most streams in the life of a connection. A browser opens five or six.
const STREAMS_COUNT_MAX: usize = 32;
/// The end of a frame that announces a connection id.
const RESET_TOKEN_BYTES: usize = 16;
/// Most frames about connection ids in the life of a connection. It cannot move, so a client
/// announces a few ids and keeps them.
const ID_FRAMES_COUNT_MAX: usize = 128;

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(stream: u64, offset: u64, len: usize) -> Vec<u8> {
        let mut frame = vec![0x0e];
        for number in [stream, offset, len as u64] {
            VarInt::from_u64(number).unwrap().encode(&mut frame);
        }
        frame.resize(frame.len() + len, b'x');
        frame
    }

    #[test]
    fn small_requests_and_transfers_with_losses_go_on() {
        let mut waste = Waste::default();
        let ack = [0x02, 9, 0, 1, 0, 0, 0];
        for n in 0..100_000 {
            assert!(waste.admits(&[&ack[..], &frame(0, 20 * n, 20)].concat()));
            waste.read(20);
        }

        // Every second packet of a window is lost, and sent again afterwards.
        let mut offsets =
            (0..2_500).step_by(2).chain((1..2_500).step_by(2)).map(|n| 2_000_000 + 1_200 * n);
        assert!(offsets.all(|offset| waste.admits(&frame(0, offset, 1_200))));
        assert_eq!((waste.streams[&Some(0)].wasted, waste.streams[&Some(0)].copied), (0, 0));
    }

    #[test]
    fn thousands_of_small_pieces_behind_much_unread_data_end_the_connection() {
        let admitted_count = |gap: u64, read: u64| {
            let mut waste = Waste::default();
            assert!((0..2_000).all(|n| waste.admits(&frame(0, gap + 1_000 * n, 1_000))));
            waste.read(read);
            (0..100_000)
                .take_while(|n| waste.admits(&frame(0, gap + 2_000_000 + 10 * n, 10)))
                .count()
        };
        for gap in [0, 1] {
            assert!((1_000..3_000).contains(&admitted_count(gap, 0)));
        }
        assert!(admitted_count(0, 2_000_000) > 10_000);
    }

    #[test]
    fn many_frames_in_a_packet_end_the_connection() {
        for repeated in [frame(0, 9, 1), vec![0x06, 1, 1, 0]] {
            let packet = [frame(0, 0, 3_000), repeated.repeat(430)].concat();
            assert!(
                !Waste::default().admits(&packet) && !Waste::default().admits_in_handshake(&packet)
            );
        }
    }

    #[test]
    fn many_frames_about_connection_ids_end_the_connection() {
        for frame in [vec![0x19, 1], [&[0x18, 1, 0, 8][..], &[0; 24]].concat()] {
            let mut waste = Waste::default();
            assert!(waste.admits(&frame.repeat(16)));
            assert!(!(0..ID_FRAMES_COUNT_MAX).all(|_| waste.admits(&frame)));
        }
    }

    #[test]
    fn quic_never_learns_the_reset_tokens_of_a_client() {
        let head = [0x18, 1, 0, 2, 7, 7];
        let token = [9; RESET_TOKEN_BYTES];
        let parts = [&head[..], &token, &frame(0, 0, 30), &head, &token];
        let mut packet = parts.concat();
        replace_reset_tokens(&mut packet).unwrap();
        let mut rest = &packet[..];
        let is_kept = parts.map(|part| rest.split_off(..part.len()) == Some(part));
        assert_eq!(is_kept, [true, false, true, true, false]);
    }

    #[test]
    fn responses_that_are_never_acknowledged_end_the_connection() {
        let ack = [0x02, 0, 0, 0, 0, 0];
        let ping = [0x01];
        let mut waste = Waste::default();
        for number in 1..20_000 {
            waste.sent(number, &ack);
        }
        assert!(waste.admits(&ping));
        for number in 20_000..30_000 {
            waste.sent(number, &[&ack[..], &frame(0, 0, 9)].concat());
        }
        assert!(!waste.admits(&ack));
        assert!(waste.admits(&[0x02, 0x80, 0, 0x75, 0x2f, 0, 0, 0]), "acknowledges packet 29,999");
    }

    #[test]
    fn the_data_of_another_stream_does_not_pay_for_repeated_frames() {
        let mut waste = Waste::default();
        let mut is_admitted =
            |n: u64| waste.admits(&frame(2, 6_000 * n, 6_000)) && waste.admits(&frame(0, 0, 6_000));
        assert!(!(0..200).all(&mut is_admitted));
        assert!(!(0..100).all({
            let mut waste = Waste::default();
            move |stream| waste.admits(&frame(stream, 0, 1))
        }));
    }

    #[test]
    fn a_stream_cannot_end_before_its_data() {
        let last = |len| [&[0x0f][..], &frame(0, 0, len)[1..]].concat();
        for (len, is_admitted) in [(1, false), (2, true)] {
            assert_eq!(Waste::default().admits(&[frame(0, 0, 2), last(len)].concat()), is_admitted);
        }
    }

    #[test]
    fn streams_that_are_only_reset_count_towards_the_limit() {
        let mut waste = Waste::default();
        assert_eq!(
            (0..60).take_while(|stream| waste.admits(&[0x04, *stream, 0, 0])).count(),
            STREAMS_COUNT_MAX
        );
    }

    #[test]
    fn padding_and_a_frame_that_cannot_be_read_hide_nothing() {
        for padding in (0..40).map(|len| vec![0; len]) {
            let packet = [&padding[..], &frame(0, 0, 9), &padding].concat();
            let mut waste = Waste::default();
            assert!(waste.admits(&packet) && waste.streams[&Some(0)].end == 9);
        }
        assert!(
            !Waste::default().admits(&[0x40, 0x77])
                && !Waste::default().admits(&frame(0, 0, 9)[..8])
        );
    }
}
