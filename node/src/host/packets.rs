//! Checks each packet of a client after it was decrypted, and before QUIC handles its frames.
//!
//! Shape: quinn has no hook for that, so these types wrap its TLS, and add the check to each key. Sent packets are only counted.
//! Connections of nodes are checked only until their certificate is known.
//! For all connections, `runtime` limits how many packets reach QUIC at a time.
//! Source: docs/design/security.md#pieces-from-the-network.
//! Invariant: a packet that fails the check is emptied. QUIC then closes the connection, as for any packet without frames.

mod fair_queue;
mod runtime;
mod unacked;
mod waste;

use std::any::Any;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::BytesMut;
use quinn_proto::crypto::{
    CryptoError, ExportKeyingMaterialError, HeaderKey, KeyPair, Keys, PacketKey, ServerConfig, Session,
    UnsupportedVersion,
};
use quinn_proto::transport_parameters::TransportParameters;
use quinn_proto::{ConnectionId, Side, TransportError};

pub(super) use self::runtime::{ConnectionTask, FairRuntime};
use self::waste::{Waste, replace_reset_tokens};
use super::endpoint::MTU_BYTES_MAX;
use super::tls::PeerIdentity;

/// The TLS of incoming connections, with the check.
pub(super) struct CheckingTls(pub(super) Arc<dyn ServerConfig>);

struct CheckingSession {
    tls: Box<dyn Session>,
    check: PacketCheck,
}

struct CheckingKey {
    key: Box<dyn PacketKey>,
    check: PacketCheck,
}

/// The count of one connection, which its keys share; `None` for a node.
#[derive(Clone)]
struct PacketCheck(Arc<Mutex<Option<Waste>>>);

impl PacketCheck {
    fn new() -> Self {
        Self(Arc::new(Mutex::new(Some(Waste::default()))))
    }

    fn add_to(&self, keys: Keys) -> Keys {
        Keys { packet: self.add_to_pair(keys.packet), ..keys }
    }

    fn add_to_pair(&self, pair: KeyPair<Box<dyn PacketKey>>) -> KeyPair<Box<dyn PacketKey>> {
        let checking = |key| Box::new(CheckingKey { key, check: self.clone() });
        KeyPair { local: checking(pair.local), remote: checking(pair.remote) }
    }

    fn count_sent(&self, number: u64, frames: &[u8]) {
        if let Some(waste) = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner) {
            waste.sent(number, frames);
        }
    }

    fn apply(&self, packet: &mut BytesMut) {
        if let Some(waste) = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner) {
            let is_admitted = packet.len() <= MTU_BYTES_MAX.into() && waste.admits(packet);
            // A packet is a slice of all that arrived with it, and would keep that in memory.
            *packet = if is_admitted { BytesMut::from(&packet[..]) } else { BytesMut::new() };
            if replace_reset_tokens(packet).is_none() {
                packet.clear();
            }
        }
    }
}

impl ServerConfig for CheckingTls {
    fn initial_keys(&self, version: u32, dst_cid: &ConnectionId) -> Result<Keys, UnsupportedVersion> {
        Ok(PacketCheck::new().add_to(self.0.initial_keys(version, dst_cid)?))
    }

    fn retry_tag(&self, version: u32, orig_dst_cid: &ConnectionId, packet: &[u8]) -> [u8; 16] {
        self.0.retry_tag(version, orig_dst_cid, packet)
    }

    fn start_session(self: Arc<Self>, version: u32, params: &TransportParameters) -> Box<dyn Session> {
        Box::new(CheckingSession { tls: Arc::clone(&self.0).start_session(version, params), check: PacketCheck::new() })
    }
}

impl Session for CheckingSession {
    fn initial_keys(&self, dst_cid: &ConnectionId, side: Side) -> Keys {
        self.check.add_to(self.tls.initial_keys(dst_cid, side))
    }

    fn read_handshake(&mut self, buf: &[u8]) -> Result<bool, TransportError> {
        let has_data = self.tls.read_handshake(buf)?;
        if !self.tls.is_handshaking() && PeerIdentity::of_chain(self.tls.peer_identity()).is_nodes() {
            *self.check.0.lock().unwrap_or_else(PoisonError::into_inner) = None;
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
        self.tls.handshake_data()
    }

    fn peer_identity(&self) -> Option<Box<dyn Any>> {
        self.tls.peer_identity()
    }

    fn is_handshaking(&self) -> bool {
        self.tls.is_handshaking()
    }

    fn transport_parameters(&self) -> Result<Option<TransportParameters>, TransportError> {
        self.tls.transport_parameters()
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
    fn decrypt(&self, packet: u64, header: &[u8], payload: &mut BytesMut) -> Result<(), CryptoError> {
        self.key.decrypt(packet, header, payload)?;
        self.check.apply(payload);
        Ok(())
    }

    fn encrypt(&self, packet: u64, buf: &mut [u8], header_len: usize) {
        self.check.count_sent(packet, &buf[header_len..buf.len() - self.tag_len()]);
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
