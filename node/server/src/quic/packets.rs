//! Checks each packet of a client after it was decrypted, and before QUIC handles its frames.
//!
//! Why: a client needs no token to complete a handshake, and crafted packets can make quinn use far
//! more memory and time than they cost their sender (`waste`, `unacked`).
//! Shape: quinn has no hook for that, so these types wrap its TLS, and add the check to each key.
//! Sent packets are only counted. Connections of nodes are checked only until their certificate is
//! known.
//! For all connections, `runtime` limits how many packets reach QUIC at a time.
//! Source: docs/design/security.md#pieces-from-the-network.
//! Invariants: a packet that fails the check is emptied. QUIC then closes the connection, as for
//! any packet without frames. A client stays within its receive window even if it has misled QUIC's
//! own count.
//! Only a packet that QUIC handles can lower a count. So the check drops the packets that QUIC
//! would drop after it.

mod fair_queue;
mod numbers;
mod runtime;
mod task;
mod unacked;
mod waste;

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::BytesMut;
use quinn::crypto::rustls::HandshakeData;
use quinn_proto::crypto::{
    CryptoError, ExportKeyingMaterialError, HeaderKey, KeyPair, Keys, PacketKey, ServerConfig,
    Session, UnsupportedVersion,
};
use quinn_proto::transport_parameters::TransportParameters;
use quinn_proto::{ConnectionId, Side, TransportError, TransportErrorCode};

use self::numbers::PacketNumbers;
pub(crate) use self::runtime::FairRuntime;
pub(crate) use self::task::{Accepted, ConnectionTask, Contained, contain};
use self::waste::{Waste, replace_reset_tokens};
use super::endpoint::MTU_BYTES_MAX;
use super::windows::NARROW_BYTES;
use crate::tls::PeerIdentity;

/// The TLS of incoming connections, with the check.
pub(crate) struct CheckingTls(pub(crate) Arc<dyn ServerConfig>);

struct CheckingSession {
    tls: Box<dyn Session>,
    check: PacketCheck,
}

struct CheckingKey {
    key: Box<dyn PacketKey>,
    check: PacketCheck,
}

/// The counts of one connection, which its keys share; `None` for a node. It is public for
/// tests/fuzz.
#[derive(Clone)]
pub struct PacketCheck(Arc<Mutex<Option<ClientPackets>>>);

/// The result of an incoming connection's handshake.
pub(crate) struct Handshake {
    /// The protocol that the ends have agreed on; empty if there is none.
    pub(crate) alpn: Vec<u8>,
    pub(crate) check: PacketCheck,
}

struct ClientPackets {
    /// The numbers of the packets after the handshake; `None` until it has ended.
    numbers: Option<PacketNumbers>,
    waste: Waste,
    /// The receive window.
    window_bytes: u32,
}

impl Handshake {
    pub(crate) fn of(connection: &quinn::Connection) -> Option<Self> {
        connection.handshake_data()?.downcast().ok().map(|handshake| *handshake)
    }
}

impl PacketCheck {
    #[doc(hidden)]
    pub fn new() -> Self {
        let client =
            ClientPackets { numbers: None, waste: Waste::default(), window_bytes: NARROW_BYTES };
        Self(Arc::new(Mutex::new(Some(client))))
    }

    fn client(&self) -> MutexGuard<'_, Option<ClientPackets>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes that the node has read from the client's stream.
    pub fn count_read(&self, bytes: usize) {
        if let Some(client) = &mut *self.client() {
            client.waste.read(bytes as u64);
        }
    }

    /// Notes that the client has got a wider receive window.
    pub(crate) fn widen(&self, window_bytes: u32) {
        if let Some(client) = &mut *self.client() {
            client.window_bytes = window_bytes;
        }
    }

    pub fn end_handshake(&self, is_node: bool) {
        let mut client = self.client();
        if is_node {
            *client = None;
        } else if let Some(client) = &mut *client {
            client.numbers.get_or_insert_default();
        }
    }

    fn add_to(&self, keys: Keys) -> Keys {
        Keys { packet: self.add_to_pair(keys.packet), ..keys }
    }

    fn add_to_pair(&self, pair: KeyPair<Box<dyn PacketKey>>) -> KeyPair<Box<dyn PacketKey>> {
        let checking = |key| Box::new(CheckingKey { key, check: self.clone() });
        KeyPair { local: checking(pair.local), remote: checking(pair.remote) }
    }

    pub fn count_sent(&self, number: u64, header: &[u8], frames: &[u8]) {
        match &mut *self.client() {
            Some(client) if is_of_handshake(header) => client.waste.sent_in_handshake(),
            Some(client) => client.waste.sent(number, frames),
            None => {}
        }
    }

    /// Checks a decrypted packet. An error makes QUIC drop it.
    pub fn apply(
        &self,
        number: u64,
        header: &[u8],
        packet: &mut BytesMut,
    ) -> Result<(), CryptoError> {
        let Some(ClientPackets { numbers, waste, window_bytes }) = &mut *self.client() else {
            return Ok(());
        };
        if !waste.has_time_for_packet() || number > NUMBER_MAX {
            return Err(CryptoError);
        }

        // Drop a repeated packet, as QUIC would, so that it cannot lower a count twice.
        let is_handshake = is_of_handshake(header);
        if !is_handshake && !numbers.as_mut().is_some_and(|numbers| numbers.insert(number)) {
            return Err(CryptoError);
        }

        let is_admitted = packet.len() <= MTU_BYTES_MAX.into()
            && if is_handshake { waste.admits_in_handshake(packet) } else { waste.admits(packet) }
            && waste.unread() <= u64::from(*window_bytes) + UNCOUNTED_READS_BYTES;

        // An admitted packet is copied, because it is a slice of all that arrived with it, and
        // would keep that in memory. Any other is emptied, which makes QUIC close the connection.
        *packet = if is_admitted { BytesMut::from(&packet[..]) } else { BytesMut::new() };
        if replace_reset_tokens(packet).is_none() {
            packet.clear();
        }
        Ok(())
    }
}

/// Returns whether a packet has the long header of a handshake (RFC 9000 §17.2). Such packets have
/// their own numbers.
fn is_of_handshake(header: &[u8]) -> bool {
    header.first().is_some_and(|first| first & 0x80 != 0)
}

/// Turns a panic of a parser into an error. quinn handles a first packet under the lock of its
/// endpoint, and aborts the process if that lock is poisoned.
fn without_panic<T>(parse: impl FnOnce() -> T) -> Result<T, TransportError> {
    catch_unwind(AssertUnwindSafe(parse)).map_err(|_| TransportErrorCode::INTERNAL_ERROR.into())
}

impl ServerConfig for CheckingTls {
    fn initial_keys(
        &self,
        version: u32,
        dst_cid: &ConnectionId,
    ) -> Result<Keys, UnsupportedVersion> {
        Ok(PacketCheck::new().add_to(self.0.initial_keys(version, dst_cid)?))
    }

    fn retry_tag(&self, version: u32, orig_dst_cid: &ConnectionId, packet: &[u8]) -> [u8; 16] {
        self.0.retry_tag(version, orig_dst_cid, packet)
    }

    fn start_session(
        self: Arc<Self>,
        version: u32,
        params: &TransportParameters,
    ) -> Box<dyn Session> {
        Box::new(CheckingSession {
            tls: Arc::clone(&self.0).start_session(version, params),
            check: PacketCheck::new(),
        })
    }
}

impl Session for CheckingSession {
    fn initial_keys(&self, dst_cid: &ConnectionId, side: Side) -> Keys {
        self.check.add_to(self.tls.initial_keys(dst_cid, side))
    }

    fn read_handshake(&mut self, buf: &[u8]) -> Result<bool, TransportError> {
        let has_data = without_panic(|| self.tls.read_handshake(buf))??;
        if !self.tls.is_handshaking() {
            self.check.end_handshake(
                PeerIdentity::of_chain(self.tls.peer_identity()).belongs_to_a_node(),
            );
        }
        Ok(has_data)
    }

    fn write_handshake(&mut self, buf: &mut Vec<u8>) -> Option<Keys> {
        self.tls.write_handshake(buf).map(|keys| self.check.add_to(keys))
    }

    fn next_1rtt_keys(&mut self) -> Option<KeyPair<Box<dyn PacketKey>>> {
        self.tls.next_1rtt_keys().map(|pair| self.check.add_to_pair(pair))
    }

    /// Sessions are not resumed, so there is no early data.
    fn early_crypto(&self) -> Option<(Box<dyn HeaderKey>, Box<dyn PacketKey>)> {
        None
    }

    fn early_data_accepted(&self) -> Option<bool> {
        self.tls.early_data_accepted()
    }

    fn handshake_data(&self) -> Option<Box<dyn Any>> {
        let data = self.tls.handshake_data()?.downcast::<HandshakeData>().ok()?;
        Some(Box::new(Handshake {
            alpn: data.protocol.unwrap_or_default(),
            check: self.check.clone(),
        }))
    }

    fn peer_identity(&self) -> Option<Box<dyn Any>> {
        self.tls.peer_identity()
    }

    fn is_handshaking(&self) -> bool {
        self.tls.is_handshaking()
    }

    fn transport_parameters(&self) -> Result<Option<TransportParameters>, TransportError> {
        without_panic(|| self.tls.transport_parameters())?
    }

    fn is_valid_retry(&self, orig_dst_cid: &ConnectionId, header: &[u8], payload: &[u8]) -> bool {
        self.tls.is_valid_retry(orig_dst_cid, header, payload)
    }

    fn export_keying_material(
        &self,
        output: &mut [u8],
        label: &[u8],
        context: &[u8],
    ) -> Result<(), ExportKeyingMaterialError> {
        self.tls.export_keying_material(output, label, context)
    }
}

impl PacketKey for CheckingKey {
    fn decrypt(
        &self,
        packet: u64,
        header: &[u8],
        payload: &mut BytesMut,
    ) -> Result<(), CryptoError> {
        self.key.decrypt(packet, header, payload)?;
        without_panic(|| self.check.apply(packet, header, payload)).unwrap_or(Err(CryptoError))
    }

    fn encrypt(&self, packet: u64, buf: &mut [u8], header_len: usize) {
        self.check.count_sent(
            packet,
            &buf[..header_len],
            &buf[header_len..buf.len() - self.tag_len()],
        );
        self.key.encrypt(packet, buf, header_len);
    }

    fn tag_len(&self) -> usize {
        self.key.tag_len()
    }

    fn confidentiality_limit(&self) -> u64 {
        self.key.confidentiality_limit()
    }

    fn integrity_limit(&self) -> u64 {
        self.key.integrity_limit()
    }
}

/// A million packets a second reach this number after eight years. A client can skip numbers, and
/// quinn panics at 2^62.
const NUMBER_MAX: u64 = 1 << 48;
/// Bytes that the node may have read without counting them: the settings and the request of a
/// browser.
const UNCOUNTED_READS_BYTES: u64 = 32 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    const SHORT: [u8; 1] = [0x40];
    const LONG: [u8; 1] = [0xc0];
    const PING: [u8; 1] = [0x01];
    /// Acknowledges packet 2^29.
    const ACK: [u8; 8] = [0x02, 0xa0, 0, 0, 0, 0, 0, 0];
    /// An empty frame that puts the end of stream 0 at 2^29.
    const FAR_END: [u8; 7] = [0x0e, 0, 0xa0, 0, 0, 0, 0];

    /// Returns whether the packet reaches QUIC with its frames.
    fn passes(check: &PacketCheck, number: u64, header: [u8; 1], frames: &[u8]) -> bool {
        let mut packet = BytesMut::from(frames);
        check.apply(number, &header, &mut packet).is_ok() && !packet.is_empty()
    }

    /// Returns the checks of connections to which `frames` came in a packet that QUIC drops: before
    /// the end of the handshake, with a long header, with a repeated number, and very late.
    /// `prepare` runs before that packet.
    fn after_dropped_packets(prepare: impl Fn(&PacketCheck), frames: &[u8]) -> [PacketCheck; 4] {
        [(false, 1, SHORT), (true, 1, LONG), (true, 1_000, SHORT), (true, 1, SHORT)].map(
            |(is_open, number, header)| {
                let check = PacketCheck::new();
                if is_open {
                    check.end_handshake(false);
                    assert!(passes(&check, 1_000, SHORT, &PING));
                }
                prepare(&check);
                passes(&check, number, header, frames);
                check.end_handshake(false);
                check
            },
        )
    }

    #[test]
    fn an_acknowledgement_that_quic_drops_does_not_count() {
        let response = |check: &PacketCheck| {
            for number in 0..10_000 {
                check.count_sent(number, &SHORT, &PING);
            }
        };
        for check in after_dropped_packets(response, &ACK) {
            assert!(!passes(&check, 1_001, SHORT, &PING));
            assert!(passes(&check, 1_002, SHORT, &ACK));
        }
    }

    #[test]
    fn data_that_quic_drops_does_not_pay_for_repeated_frames() {
        let repeated = [&[0x0c, 0, 1][..], &[0; 1_000]].concat();
        for check in after_dropped_packets(|_| {}, &FAR_END) {
            assert!(passes(&check, 1_001, SHORT, &repeated));
            assert!(!(1_002..3_000).all(|number| passes(&check, number, SHORT, &repeated)));
        }
    }

    #[test]
    fn most_packets_are_lost_if_all_of_them_are_full_of_small_frames_or_ranges() {
        let ack_with_ranges = |count: u16| {
            [&[0x02, 0, 0][..], &(0x4000 | count).to_be_bytes(), &[0], &[0, 0].repeat(count.into())]
                .concat()
        };
        for header in [SHORT, LONG] {
            let passed_count = |frames: &[u8]| {
                let check = PacketCheck::new();
                check.end_handshake(false);
                (0..1_000).filter(|number| passes(&check, *number, header, frames)).count()
            };
            assert_eq!(
                passed_count(&[&ack_with_ranges(64)[..], &PING, &[0; 1_000]].concat()),
                1_000
            );
            assert!((10..20).contains(&passed_count(&PING.repeat(6_000))));
            assert!((20..40).contains(&passed_count(&ack_with_ranges(3_000))));
        }
    }

    #[test]
    fn the_streams_of_a_client_together_stay_within_its_window() {
        let reaches = |check: &PacketCheck, stream: u8, end: u32| {
            passes(
                check,
                stream.into(),
                SHORT,
                &[&[0x0c, stream][..], &(0x8000_0000 | end).to_be_bytes()].concat(),
            )
        };
        for (read_count, windows_count, is_passed) in [(0, 1, false), (1, 1, true), (0, 2, true)] {
            let check = PacketCheck::new();
            check.end_handshake(false);
            assert!(reaches(&check, 0, NARROW_BYTES));
            check.count_read(read_count * NARROW_BYTES as usize);
            check.widen(windows_count * NARROW_BYTES);
            assert_eq!(reaches(&check, 2, NARROW_BYTES), is_passed);
        }
    }

    #[test]
    fn a_client_cannot_raise_its_packet_numbers_to_their_end() {
        let check = PacketCheck::new();
        check.end_handshake(false);
        for header in [SHORT, LONG] {
            assert!(!passes(&check, 1 << 62, header, &PING) && passes(&check, 1, header, &PING));
        }
    }

    #[test]
    fn the_packets_of_a_node_are_not_checked() {
        let check = PacketCheck::new();
        check.end_handshake(true);
        assert!((0..2).all(|_| passes(&check, 1, SHORT, &[0x40, 0x77])));
    }
}
