//! Datagrams that have left the kernel and wait for QUIC. Each sender gets the same share of the
//! time and of the capacity.
//!
//! Shape: datagrams leave in the order in which they would end if all senders were served at the
//! same speed. A sender may hold as much as is still free; its further datagrams are dropped.
//! Source: self-clocked fair queueing (Golestani, 1994); dynamic thresholds (Choudhury and Hahne,
//! 1998).
//! Units: bytes, of which a small packet counts `DATAGRAM_BYTES_MIN`.
//! Invariant: the datagrams of one sender stay in order.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use bytes::BytesMut;
use quinn::udp::RecvMeta;
use quinn_proto::{DEFAULT_SUPPORTED_VERSIONS, FixedLengthConnectionIdParser, PartialDecode};

#[derive(Debug, Default)]
pub(super) struct FairQueue {
    /// By the value of `clock` at which they end.
    batches: BTreeMap<(u64, SocketAddr), DatagramBatch>,
    senders: BTreeMap<SocketAddr, QueuedSender>,
    /// The virtual time: when the last batch that has left ended.
    clock: u64,
    weight: usize,
}

/// Datagrams of one sender that the kernel has joined.
#[derive(Debug)]
pub(super) struct DatagramBatch {
    pub(super) meta: RecvMeta,
    pub(super) bytes: Box<[u8]>,
}

#[derive(Clone, Copy, Debug)]
struct QueuedSender {
    /// When its last batch ends.
    ends_at: u64,
    weight: usize,
}

impl FairQueue {
    pub(super) fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    /// Adds the batch at the start of `buffer`, or drops it if its sender has no capacity.
    pub(super) fn push(&mut self, meta: RecvMeta, buffer: &[u8]) {
        let held = self.senders.get(&meta.addr).map_or(0, |sender| sender.weight);
        // Counting the batch twice leaves capacity for smaller ones, however many senders there
        // are.
        if self.weight + held + 2 * weight(&meta) > WEIGHT_MAX {
            return;
        }
        if has_handshake(&meta, buffer) {
            for (datagram, packets_count) in
                buffer[..meta.len].chunks(meta.stride.max(1)).map(first_packets)
            {
                // Each packet of the datagram must count. `weight` goes by the stride, and a stride
                // beyond the length has no other effect.
                self.insert(
                    RecvMeta {
                        stride: meta.stride.max(packets_count * DATAGRAM_BYTES_MIN),
                        ..meta
                    },
                    datagram,
                );
            }
        } else {
            self.insert(meta, &buffer[..meta.len]);
        }
    }

    fn insert(&mut self, mut meta: RecvMeta, bytes: &[u8]) {
        meta.len = bytes.len();
        let sender = self
            .senders
            .entry(meta.addr)
            .or_insert(QueuedSender { ends_at: self.clock, weight: 0 });
        sender.ends_at += weight(&meta) as u64;
        sender.weight += weight(&meta);
        self.weight += weight(&meta);
        self.batches
            .insert((sender.ends_at, meta.addr), DatagramBatch { meta, bytes: bytes.into() });
    }

    pub(super) fn pop(&mut self) -> Option<DatagramBatch> {
        let ((ends_at, address), batch) = self.batches.pop_first()?;
        self.clock = ends_at;
        self.weight -= weight(&batch.meta);
        if let Some(sender) =
            self.senders.remove(&address).filter(|sender| sender.ends_at > ends_at)
        {
            self.senders.insert(
                address,
                QueuedSender { weight: sender.weight - weight(&batch.meta), ..sender },
            );
        }
        Some(batch)
    }
}

/// Returns the bytes with which a batch counts.
pub(super) fn weight(meta: &RecvMeta) -> usize {
    meta.len.div_ceil(meta.stride.max(1)).max(1) * meta.stride.max(DATAGRAM_BYTES_MIN)
}

/// Returns whether a datagram of a batch belongs to a handshake. Such a batch must be split,
/// because QUIC can keep the datagram for long.
pub(super) fn has_handshake(meta: &RecvMeta, buffer: &[u8]) -> bool {
    buffer[..meta.len].iter().step_by(meta.stride.max(1)).any(|first| first & LONG_HEADER != 0)
}

/// Returns the first packets of a datagram, and their number. It could have hundreds (RFC 9000
/// §12.2).
fn first_packets(datagram: &[u8]) -> (&[u8], usize) {
    let ids = FixedLengthConnectionIdParser::new(0);
    let mut rest = BytesMut::from(datagram);
    for count in 1..=PACKETS_COUNT_MAX {
        let Ok((_, Some(next))) = PartialDecode::new(rest, &ids, DEFAULT_SUPPORTED_VERSIONS, true)
        else {
            return (datagram, count);
        };
        rest = next;
    }
    (&datagram[..datagram.len() - rest.len()], PACKETS_COUNT_MAX)
}

/// A handshake has four kinds of packets, and a datagram rarely has two of one kind.
const PACKETS_COUNT_MAX: usize = 6;
/// The bit in the first byte of a handshake's packet (RFC 9000 §17.2).
const LONG_HEADER: u8 = 0x80;
/// A smaller datagram takes about as much time and memory.
const DATAGRAM_BYTES_MIN: usize = 1_200;
/// One sender can fill half of this, which is more than the largest receive window.
const WEIGHT_MAX: usize = 8 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    fn push(queue: &mut FairQueue, port: u16, bytes: &[u8], stride: usize) {
        let addr = SocketAddr::from(([127, 0, 0, 1], port));
        queue.push(RecvMeta { addr, len: bytes.len(), stride, ..RecvMeta::default() }, bytes);
    }

    fn drain(queue: &mut FairQueue) -> Vec<DatagramBatch> {
        std::iter::from_fn(|| queue.pop()).collect()
    }

    #[test]
    fn a_datagram_keeps_only_its_first_packets_and_each_of_them_counts() {
        let packet = [0xe0, 0, 0, 0, 1, 0, 0, 1, 7];
        for (count, kept_count) in [(3, 3), (150, PACKETS_COUNT_MAX)] {
            let mut queue = FairQueue::default();
            push(&mut queue, 1, &packet.repeat(count), count * packet.len());
            let batch = queue.pop().unwrap();
            assert_eq!(*batch.bytes, packet.repeat(kept_count));
            assert_eq!(weight(&batch.meta), kept_count * DATAGRAM_BYTES_MIN);
        }
    }

    #[test]
    fn a_flood_from_one_port_or_from_many_leaves_capacity_and_the_first_place_to_another_sender() {
        for ports_count in [1, 10, 5_000] {
            let mut queue = FairQueue::default();
            for number in 0..10_000 {
                push(&mut queue, 1 + number % ports_count, &[0; 6_400], 100);
            }
            for number in 0..20 {
                push(&mut queue, 0, &[number], 1);
            }
            assert!(queue.weight <= WEIGHT_MAX);

            let first: Vec<u8> =
                drain(&mut queue)[..20].iter().flat_map(|batch| batch.bytes.to_vec()).collect();
            assert_eq!(first, Vec::from_iter(0..20));
            assert!(queue.senders.is_empty() && queue.weight == 0);
        }
    }

    #[test]
    fn a_whole_window_of_one_sender_is_kept() {
        let mut queue = FairQueue::default();
        let count = crate::quic::endpoint::WINDOW_BYTES_MAX as usize / 1_100;
        for _ in 0..count {
            push(&mut queue, 1, &[0; 1_200], 1_200);
        }
        assert_eq!(drain(&mut queue).len(), count);
    }

    #[test]
    fn the_datagrams_of_handshakes_leave_one_by_one() {
        let mut queue = FairQueue::default();
        push(&mut queue, 1, &[0, 0xff, 0, 0xff], 2);
        push(&mut queue, 1, &[0, 1, LONG_HEADER, 2, 3], 2);
        push(&mut queue, 1, &[], 0);
        let lengths: Vec<usize> = drain(&mut queue).iter().map(|batch| batch.meta.len).collect();
        assert_eq!(lengths, [4, 2, 2, 1, 0]);
    }
}
