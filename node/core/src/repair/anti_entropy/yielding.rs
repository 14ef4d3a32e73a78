//! Slows anti-entropy down, so that it does not delay clients or overrun a slow link. The
//! configured rates cannot do that alone, since they do not limit processor time. There are three
//! mechanisms:
//!
//! - **Pauses.** While this node serves clients, an exchange has few and small pages in flight (its
//!   *stride*). After each step it pauses for as long as the step has worked: the duration of the
//!   request, less the round trip. So the pauses grow when the processor or disk of either side is
//!   busy.
//! - **A window** for each peer limits the bytes of all pages in flight. It shrinks when pages are
//!   slow, as on a narrow link or a cold disk.
//! - **Timeouts** of requests that wait for a flush grow with the memtables, and with the time that
//!   the last such request took.
//!
//! Source: docs/design/repair.md#giving-way-to-clients.
//! Invariant: without clients, and on a quick link, only the configured rates limit an exchange.

use std::time::Duration;

use shoal_protocol::id::NodeId;
use shoal_protocol::sorted::SortedMap;
use shoal_protocol::time::Instant;

use super::step::{ExchangeSide, Tag};
use crate::repair::CALL_MAX;
use crate::repair::calls::{CallPurpose, RepairCall};

/// How much an exchange may do at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stride {
    /// Pages in flight.
    pub(crate) pages_max: usize,
    /// Rows in a page. It is written in one transaction.
    pub(crate) rows_max: u32,
    /// Bytes after which a page ends.
    pub(crate) bytes_max: u32,
}

#[derive(Debug)]
pub(crate) struct Yielding {
    /// When the current interval of counting began, and the number of clients' requests until then.
    span: (Instant, u64),
    has_clients: bool,
    /// The shortest duration of a request to each node.
    trips: SortedMap<NodeId, Duration>,
    paused_until: Instant,
    window_bytes_max: u32,
    /// The window of each peer that has sent pages lately, and when it was set.
    windows: SortedMap<NodeId, (u32, Instant)>,
    /// How long the last request to each node has waited for a flush.
    flush_waits: SortedMap<NodeId, Duration>,
    /// The size of this node's memtables. Its peers take the same writes, so theirs are similar.
    pub(crate) memtables_bytes: usize,
}

impl Yielding {
    /// Takes the configured rate. A window holds at most the bytes of one second, so that no burst
    /// exceeds them by much.
    pub(crate) fn new(bytes_per_s: usize) -> Self {
        let mut yielding = Self {
            span: (Instant::default(), 0),
            has_clients: false,
            trips: SortedMap::new(),
            paused_until: Instant::default(),
            window_bytes_max: 0,
            windows: SortedMap::new(),
            flush_waits: SortedMap::new(),
            memtables_bytes: 0,
        };
        yielding.set_rate(bytes_per_s);
        yielding
    }

    pub(crate) fn set_rate(&mut self, bytes_per_s: usize) {
        self.window_bytes_max = u32::try_from(bytes_per_s)
            .unwrap_or(u32::MAX)
            .clamp(WINDOW_BYTES_MIN, WINDOW_BYTES_MAX);
    }

    /// Notes that a call was served or given up.
    pub(crate) fn ended(&mut self, now: Instant, call: &RepairCall) {
        if let CallPurpose::Exchange { with, side, tag: Tag::Page(_) } = call.purpose {
            // A quick disk here says nothing about the peer.
            if side == ExchangeSide::There || now.since(call.began) > PAGE_WITHIN {
                self.paged(now, with.peer, now.since(call.began));
            }
        } else if call.purpose.waits_for_flush() {
            self.flush_waits.insert(call.to, now.since(call.began));
        }
    }

    /// Gives the next cut of `node` more time, because it may have taken writes that this node has
    /// not.
    pub(crate) fn expect_slow_flush(&mut self, node: NodeId) {
        self.flush_waits.insert(node, CALL_MAX);
    }

    /// Returns how long to wait for a response of `node`. A client can make flushes slow, and each
    /// new request waits for a new one.
    pub(crate) fn timeout(&self, node: NodeId, purpose: &CallPurpose) -> Duration {
        if !purpose.waits_for_flush() {
            return CALL_MAX;
        }
        let expected =
            CALL_MAX + Duration::from_secs((self.memtables_bytes / SLOW_FLUSH_BYTES_PER_S) as u64);
        let waited = self.flush_waits.get(&node).copied().unwrap_or_default();
        (waited * FLUSH_TIMEOUT_FACTOR).max(expected).min(FLUSH_TIMEOUT_MAX)
    }

    /// Adapts the window of `node` to the time that a page has taken.
    fn paged(&mut self, now: Instant, node: NodeId, took: Duration) {
        let bytes = self.window_bytes(now, node);
        let work = took.saturating_sub(self.trips.get(&node).copied().unwrap_or_default());
        let bytes = if work > PAGE_WITHIN {
            bytes / 2
        } else if work < PAGE_WITHIN / 2 {
            bytes + bytes / 8
        } else {
            bytes
        };
        self.windows.insert(node, (bytes.clamp(WINDOW_BYTES_MIN, self.window_bytes_max), now));
    }

    fn window_bytes(&self, now: Instant, node: NodeId) -> u32 {
        let known = self.windows.get(&node).filter(|(_, at)| now.since(*at) < WINDOW_MEMORY);
        known.map_or(WINDOW_BYTES_FIRST, |(bytes, _)| *bytes).min(self.window_bytes_max)
    }

    /// Takes the number of requests that this node has served for clients since it started.
    pub(crate) fn count_requests(&mut self, now: Instant, count: u64) {
        let (began, count_before) = self.span;
        let lasted = now.since(began);
        if lasted >= SPAN {
            self.has_clients =
                (count - count_before) as f64 >= REQUESTS_PER_S_MIN * lasted.as_secs_f64();
            self.span = (now, count);
        }
    }

    /// Notes that `node` has done a step of an exchange, which was requested `took` ago.
    pub(crate) fn stepped(&mut self, now: Instant, node: NodeId, took: Duration) {
        let trip = self.trips.or_insert_with(node, || took);
        *trip = took.min(*trip);
        if self.has_clients {
            self.paused_until = self.paused_until.max(now + (took - *trip).min(PAUSE_MAX));
        }
    }

    /// Drops the durations of requests to a node, which may come back at another place.
    pub(crate) fn lose(&mut self, node: NodeId) {
        self.trips.remove(&node);
        self.flush_waits.remove(&node);
    }

    /// Returns when the next step may begin.
    pub(crate) const fn ready_at(&self) -> Instant {
        self.paused_until
    }

    /// Returns the stride of an exchange with `peer`. A far peer gets more pages, because they
    /// mostly wait for the network.
    pub(crate) fn stride(&self, now: Instant, peer: NodeId) -> Stride {
        let window_bytes = self.window_bytes(now, peer);
        let pages_max = ((window_bytes / PAGE_BYTES_MIN) as usize).clamp(1, Stride::FULL.pages_max);
        let bytes_max = window_bytes / pages_max as u32;
        let stride = Stride { pages_max, bytes_max, ..Stride::FULL };
        if !self.has_clients {
            return stride;
        }
        let trips_count =
            self.trips.get(&peer).map_or(0, |trip| trip.div_duration_f32(TRIP_PER_PAGE) as usize);
        Stride {
            pages_max: (BUSY_PAGES_MIN + trips_count).min(stride.pages_max),
            rows_max: SMALL_PAGE_ROWS_MAX,
            bytes_max,
        }
    }
}

impl Stride {
    /// The stride without clients, on a quick link. Guess: with fewer or smaller pages, a transfer
    /// mostly waits for round trips; more or larger ones take more memory. A page must fit into a
    /// frame.
    pub(crate) const FULL: Self = Self { pages_max: 8, rows_max: 4_096, bytes_max: 1 << 20 };
}

impl Default for Stride {
    fn default() -> Self {
        Self::FULL
    }
}

/// The shortest time over which requests are counted.
const SPAN: Duration = Duration::from_millis(250);
/// With fewer requests a node counts as idle. Guess: with a lower value, a trickle of requests
/// slows transfers down; with a higher one, more requests wait behind full pages.
const REQUESTS_PER_S_MIN: f64 = 200.0;
/// Rows in a page while there are clients. Guess: both sides handle them within a millisecond.
/// Larger pages keep clients waiting for longer; smaller ones need more round trips and commits.
const SMALL_PAGE_ROWS_MAX: u32 = 512;
/// Pages in flight while there are clients: one is read while another one is written.
const BUSY_PAGES_MIN: usize = 2;
/// For each round trip of this length, one more page is in flight.
const TRIP_PER_PAGE: Duration = Duration::from_millis(10);
/// The longest throttle. A step can also be slow because it has waited for a flush.
const PAUSE_MAX: Duration = Duration::from_millis(100);
const WINDOW_BYTES_MAX: u32 = Stride::FULL.pages_max as u32 * Stride::FULL.bytes_max;
/// The window of an unknown link. Those of two peers pass 1 Mbit/s before their calls time out.
const WINDOW_BYTES_FIRST: u32 = Stride::FULL.pages_max as u32 * PAGE_BYTES_MIN;
/// A smaller window has fewer pages, and not smaller ones, until only one is left.
const PAGE_BYTES_MIN: u32 = 64 << 10;
/// The smallest window. It passes a link of 128 kbit/s in a second.
const WINDOW_BYTES_MIN: u32 = 16 << 10;
/// A slower page halves the window, because the responses for clients wait behind it.
const PAGE_WITHIN: Duration = Duration::from_secs(1);
/// How long a window lasts without a page. Guess: it must outlast the pause before a failed
/// exchange is repeated, or the retry would overrun a narrow link again. A longer time keeps a
/// window small after the link has recovered.
const WINDOW_MEMORY: Duration = Duration::from_secs(300);
/// The timeout of a request for roots, as a multiple of the last wait. Guess: it waits for up to
/// two full memtables, and a flush can take twice as long as the one before. A smaller factor gives
/// up flushes that would have ended; a larger one notices a hung peer later.
const FLUSH_TIMEOUT_FACTOR: u32 = 4;
/// The speed of a flush that timeouts allow for. Guess: a slow disk merges a thousand cold rows of
/// 1 KB a second. A higher value lets exchanges time out on such disks; a lower one notices a hung
/// peer later.
const SLOW_FLUSH_BYTES_PER_S: usize = 1 << 20;
/// Longest wait for a flush.
const FLUSH_TIMEOUT_MAX: Duration = Duration::from_hours(1);

#[cfg(test)]
mod tests {
    use shoal_protocol::id::{Partition, ReplicationClass};

    use super::*;
    use crate::repair::anti_entropy::step::PageId;
    use crate::repair::calls::ExchangeId;

    const PEER: NodeId = NodeId(2);
    const PARTITION: Partition = Partition { class: ReplicationClass::new(3, 0, 0), index: 1 };

    fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    /// Lets two steps end after one second with `requests_count` requests. Returns the throttle and
    /// the stride.
    fn after(requests_count: u64, steps_ms: [u64; 2]) -> (Duration, Stride) {
        let mut yielding = Yielding::new(usize::MAX);
        let now = Instant::default() + ms(1_000);
        for _ in 0..30 {
            yielding.paged(now, PEER, Duration::ZERO);
        }
        yielding.count_requests(now, requests_count);
        for took in steps_ms {
            yielding.stepped(now, PEER, ms(took));
        }
        (yielding.ready_at().since(now), yielding.stride(now, PEER))
    }

    #[test]
    fn a_request_for_roots_gets_the_time_that_flushes_take() {
        let with = ExchangeId { peer: PEER, number: 0 };
        let side = ExchangeSide::There;
        let purpose = |tag| CallPurpose::Exchange { with, side, tag };
        let mut yielding = Yielding::new(usize::MAX);
        let began = Instant::default();
        let send = |flush_s| {
            let timeout = yielding.timeout(PEER, &purpose(Tag::Roots));
            let call = RepairCall {
                to: PEER,
                began,
                deadline: began + timeout,
                purpose: purpose(Tag::Roots),
            };
            yielding.ended(began + timeout.min(Duration::from_secs(flush_s)), &call);
            assert_eq!(
                yielding
                    .timeout(PEER, &purpose(Tag::Page(PageId { partition: PARTITION, number: 0 }))),
                CALL_MAX
            );
            timeout.as_secs()
        };
        assert_eq!([100, 100, 100, 1, 1].map(send), [15, 60, 240, 400, 15]);
        yielding.expect_slow_flush(PEER);
        assert_eq!(yielding.timeout(PEER, &purpose(Tag::Roots)).as_secs(), 60);
        yielding.memtables_bytes = 100 << 20;
        assert_eq!(yielding.timeout(PEER, &purpose(Tag::Roots)).as_secs(), 115);
    }

    #[test]
    fn an_exchange_is_throttled_for_its_work_only_while_there_are_clients() {
        assert_eq!(after(10, [1, 31]), (Duration::ZERO, Stride::FULL));
        assert_eq!(
            after(1_000, [1, 31]),
            (ms(30), Stride { pages_max: 2, rows_max: SMALL_PAGE_ROWS_MAX, ..Stride::FULL })
        );
        assert_eq!(after(1_000, [1, 5_000]).0, PAUSE_MAX);
    }

    #[test]
    fn the_way_to_a_far_peer_is_no_work() {
        assert_eq!(
            after(1_000, [80, 85]),
            (ms(5), Stride { rows_max: SMALL_PAGE_ROWS_MAX, ..Stride::FULL })
        );
    }

    #[test]
    fn the_pages_in_flight_fit_a_narrow_link_and_the_configured_rate() {
        let mut yielding = Yielding::new(usize::MAX);
        let now = Instant(0);
        let mut page_on = |bytes_per_s: f64| {
            let Stride { pages_max, bytes_max, .. } = yielding.stride(now, PEER);
            let took =
                Duration::from_secs_f64(pages_max as f64 * f64::from(bytes_max) / bytes_per_s);
            yielding.paged(now, PEER, took);
            took
        };
        let times: Vec<Duration> = (0..10).map(|_| page_on(125e3)).collect();
        assert!(
            times[0] < 5 * PAGE_WITHIN && (PAGE_WITHIN / 2..=PAGE_WITHIN).contains(&times[9]),
            "{times:?}"
        );
        for _ in 0..100 {
            _ = page_on(1e9);
        }
        assert_eq!(yielding.stride(now, PEER), Stride::FULL);

        let mut limited = Yielding::new(100_000);
        limited.paged(now, PEER, Duration::ZERO);
        assert_eq!(
            limited.stride(now, PEER),
            Stride { pages_max: 1, bytes_max: 100_000, ..Stride::FULL }
        );
    }
}
