//! Devices that are busy for a time, and links of finite bandwidth; see `World::is_timed` and
//! `Act::Narrow`.
//!
//! Shape: the streams from one node to another share a link round robin, a few packets at a time. A
//! message waits for the earlier ones in the window of its stream, and before that in a
//! `LinkQueue`, which has no limit here. When its last byte has left, the network delays or loses
//! it as usual. While a stream is backed up, its messages are reported as in progress.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use shoal_core::admission::LinkQueue;
use shoal_protocol::frame::{PROGRESS_EVERY, RECEIPT_EVERY};
use shoal_protocol::id::{RequestId, Tenant};
use shoal_protocol::peer::LinkStream;
use shoal_protocol::time::Instant;

use super::hardware::{Device, link_time};
use super::progress::ProgressReport;
use super::{Event, Pair, Parcel, World};
use crate::cluster::faults::Bandwidth;

#[derive(Debug, Default)]
pub(super) struct Devices {
    pub(super) bandwidth: Bandwidth,
    /// For each device, when its work ends, and the time of all its work up to then.
    busy: BTreeMap<Device, (Instant, Duration)>,
    /// The streams that have something to send. The first one of each link is sending.
    links: BTreeMap<Pair, VecDeque<Stream>>,
    /// The tenant of each open request, by its connection.
    pub(super) tenants: BTreeMap<(u64, RequestId), Tenant>,
}

#[derive(Debug)]
struct Stream {
    id: (u64, LinkStream),
    /// Never empty.
    parcels: VecDeque<QueuedParcel>,
    /// The bytes of the first message that have left.
    sent_bytes: usize,
    /// The bytes of `parcels`.
    buffered_bytes: usize,
    backlog: LinkQueue<QueuedParcel>,
    /// When its messages were last reported as in progress.
    reported_at: Option<Instant>,
}

#[derive(Debug)]
struct QueuedParcel {
    parcel: Parcel,
    copies_count: usize,
    queued_at: Instant,
}

impl Stream {
    fn refill(&mut self) {
        while self.buffered_bytes - self.sent_bytes < STREAM_WINDOW_BYTES
            && let Some(next) = self.backlog.pop()
        {
            self.buffered_bytes += next.parcel.bytes.len();
            self.parcels.push_back(next);
        }
    }

    /// Returns the reports that are due, if the first message has waited.
    fn progress_reports(&mut self, now: Instant) -> Vec<ProgressReport> {
        let has_waited = self
            .parcels
            .front()
            .is_some_and(|first| now.since(first.queued_at) > 3 * RECEIPT_EVERY);
        let is_due = self.reported_at.is_none_or(|at| now.since(at) >= PROGRESS_EVERY);
        if !has_waited || !is_due || self.id.1 == LinkStream::Watches {
            return Vec::new();
        }
        self.reported_at = Some(now);
        let queued = self.parcels.iter().chain(self.backlog.iter());
        queued.map(|queued| ProgressReport::of(&queued.parcel)).collect()
    }
}

impl World {
    /// Returns for how long each device has worked so far.
    pub(in crate::cluster) fn busy_times(&self) -> BTreeMap<Device, Duration> {
        let so_far =
            |(until, total): (Instant, Duration)| total.saturating_sub(until.since(self.now));
        self.devices.busy.iter().map(|(device, busy)| (*device, so_far(*busy))).collect()
    }

    /// Gives work to a device. Returns when it ends.
    pub(super) fn occupy(&mut self, device: Device, time: Duration) -> Instant {
        let (until, total) = self.devices.busy.entry(device).or_default();
        let start = (*until).max(self.now);
        *until = start + time;
        *total += until.since(start);
        *until
    }

    /// Adds a message to its stream.
    pub(super) fn transmit(&mut self, parcel: Parcel, kind: LinkStream, copies_count: usize) {
        let pair = (parcel.from, parcel.to);
        let id = (parcel.epoch, kind);
        let bytes = parcel.bytes.len();
        let tenants = &mut self.devices.tenants;
        let request = (parcel.epoch, parcel.request);
        let tenant = if parcel.is_response {
            tenants.remove(&request)
        } else {
            tenants.get(&request).copied()
        };
        let report = ProgressReport::of(&parcel);
        let queued = QueuedParcel { parcel, copies_count, queued_at: self.now };
        let streams = self.devices.links.entry(pair).or_default();
        match streams.iter_mut().find(|stream| stream.id == id) {
            Some(stream) => {
                stream.backlog.push(tenant, queued, bytes);
                stream.refill();
                if stream.reported_at.is_some() {
                    self.send_progress(report);
                }
            }
            None => {
                let parcels = [queued].into();
                let backlog = LinkQueue::default();
                streams.push_back(Stream {
                    id,
                    parcels,
                    sent_bytes: 0,
                    buffered_bytes: bytes,
                    backlog,
                    reported_at: None,
                });
                if streams.len() == 1 {
                    self.begin_burst(pair);
                }
            }
        }
    }

    fn begin_burst(&mut self, pair: Pair) {
        let bandwidth = self.devices.bandwidth;
        let Some(stream) = self.devices.links.get_mut(&pair).and_then(VecDeque::front_mut) else {
            return;
        };
        let mut end = 0;
        let end_max = stream.sent_bytes
            + if bandwidth.link.is_some() { NARROW_BURST_BYTES } else { BURST_BYTES };
        for QueuedParcel { parcel, .. } in &stream.parcels {
            end = end_max.min(end + parcel.bytes.len());
            if end == end_max {
                break;
            }
        }
        let bytes = end - std::mem::replace(&mut stream.sent_bytes, end);
        let at = self.occupy(Device::Link(pair), link_time(bytes, bandwidth));
        self.agenda.plan(at, Event::BurstSent { pair });
    }

    /// Hands the complete messages of a burst to the network, and lets the next stream send.
    pub(super) fn end_burst(&mut self, pair: Pair) {
        let Some(mut stream) = self.devices.links.get_mut(&pair).and_then(VecDeque::pop_front)
        else {
            return;
        };
        while let Some(QueuedParcel { parcel, copies_count, .. }) =
            stream.parcels.pop_front_if(|first| first.parcel.bytes.len() <= stream.sent_bytes)
        {
            stream.sent_bytes -= parcel.bytes.len();
            stream.buffered_bytes -= parcel.bytes.len();
            self.propagate(&parcel, copies_count);
        }
        stream.refill();
        for report in stream.progress_reports(self.now) {
            self.send_progress(report);
        }
        if !stream.parcels.is_empty() {
            self.devices.links.entry(pair).or_default().push_back(stream);
        }
        self.begin_burst(pair);
    }
}

/// What QUIC takes of a stream before it has sent it, as in the server.
const STREAM_WINDOW_BYTES: usize = 3 << 20;
/// What a stream sends before the next one.
const BURST_BYTES: usize = 16 << 10;
/// The same on a narrow link, where QUIC's congestion window is small.
const NARROW_BURST_BYTES: usize = 2 << 10;
