//! The WAL's window: how many bytes may wait for a sync. The WAL is written in order, so each ack
//! waits for all of them.
//!
//! Shape: as in delay-based congestion control, the window is the measured rate times a target
//! delay. One record at a time is timed until it is synced. The target grows with the latency of
//! the disk, so that a distant disk stays busy.
//! Source: docs/design/admission.md#writes.

use std::time::Duration;

use shoal_protocol::id::Lsn;
use shoal_protocol::time::Instant;
use shoal_storage::Store;

use crate::replica::scheduler::QUEUE_BYTES_MAX;

#[derive(Debug)]
pub(crate) struct WalWindow {
    bytes: usize,
    /// The smoothed time of small syncs.
    latency: Duration,
    /// The timed record, when it began to wait, and the bytes synced since.
    timed: Option<(Lsn, Instant, usize)>,
    /// One bit for each of the last eight timed records: whether its sync was slow.
    slow_bits: u8,
    slow_until: Instant,
    /// When the last timed record was synced, and how long it had waited.
    last_sync: Option<(Instant, Duration)>,
}

impl Default for WalWindow {
    fn default() -> Self {
        Self {
            bytes: QUEUE_BYTES_MAX / 8,
            latency: Duration::ZERO,
            timed: None,
            slow_bits: 0,
            slow_until: Instant(0),
            last_sync: None,
        }
    }
}

impl WalWindow {
    pub(crate) const fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) const fn is_full(&self, store: &Store) -> bool {
        store.unsynced_bytes() >= self.bytes
    }

    /// Returns whether half of eight successive syncs were slow lately.
    pub(crate) fn is_slow(&self, now: Instant) -> bool {
        now < self.slow_until
    }

    /// Returns how long the last timed record has waited, unless that was long ago. A disk that
    /// hangs counts with the wait so far.
    pub(crate) fn sync_time(&self, now: Instant) -> Option<Duration> {
        let last = self.last_sync.filter(|(at, _)| now.since(*at) < SYNC_TIME_LASTS);
        let waiting = self.timed.map(|(_, since, _)| now.since(since));
        last.map(|(_, delay)| delay).max(waiting)
    }

    pub(crate) fn appended(&mut self, now: Instant, lsn: Lsn) {
        self.timed.get_or_insert((lsn, now, 0));
    }

    /// Notes a sync of `bytes`.
    pub(crate) fn synced(&mut self, now: Instant, through: Lsn, bytes: usize) {
        self.timed = self.timed.map(|(lsn, since, sum)| (lsn, since, sum + bytes));
        let Some((_, since, bytes)) = self.timed.take_if(|(lsn, ..)| *lsn <= through) else {
            return;
        };
        let delay = now.since(since);
        self.last_sync = Some((now, delay));
        self.slow_bits = (self.slow_bits << 1) | u8::from(delay > SLOW_AFTER);
        if delay > SLOW_AFTER && self.slow_bits.count_ones() >= 4 {
            self.slow_until = now + SLOW_FOR;
        }

        // Estimate the latency of the disk from small syncs, whose time does not depend on their
        // size.
        if self.bytes == WINDOW_BYTES_MIN {
            // No smaller window is left to try.
            self.latency = delay;
        } else if bytes < WINDOW_BYTES_MIN {
            self.latency = (self.latency * 3 + delay) / 4;
        }

        // Set the window to what the disk writes in the target delay. A small sync tells nothing
        // about the rate, and a quick one only that it is at least so high.
        let target = DELAY_MIN.max(self.latency * 4);
        let fitting = (bytes as u128 * target.as_micros() / delay.as_micros().max(1))
            .min(QUEUE_BYTES_MAX as u128) as usize;
        if bytes >= WINDOW_BYTES_MIN && (fitting > self.bytes || delay > target) {
            self.bytes = fitting.max(WINDOW_BYTES_MIN);
        }
    }
}

/// The least target delay. Guess: ten syncs of a usual disk. A shorter one makes syncs smaller and
/// lowers the throughput; with a longer one, each ack waits longer beside a busy writer.
const DELAY_MIN: Duration = Duration::from_millis(25);
/// The wait from which a sync is slow. Guess: twice the target delay of a disk on a network. With a
/// shorter one, such a disk would cause warnings; with a longer one, a failing disk would cause
/// none.
const SLOW_AFTER: Duration = Duration::from_millis(500);
/// How long a disk then counts as slow, so that the warning does not flap, and ends without further
/// writes.
const SLOW_FOR: Duration = Duration::from_secs(100);
/// How long one sync speaks for the disk. With a longer time, a single pause of an idle node would
/// make it seem slow.
const SYNC_TIME_LASTS: Duration = Duration::from_secs(2);
/// A sync of this size takes little longer than an empty one.
pub(super) const WINDOW_BYTES_MIN: usize = 64 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_slow_for_a_while_after_many_slow_syncs_but_not_after_one_pause() {
        let mut window = WalWindow::default();
        let mut now = Instant(0);
        let verdicts = [9_000, 1, 600, 600, 600, 1].map(|ms| {
            window.appended(now, Lsn(1));
            now = now + Duration::from_millis(ms);
            window.synced(now, Lsn(1), 100);
            window.is_slow(now)
        });
        assert_eq!(verdicts, [false, false, false, false, true, true]);
        assert!(!window.is_slow(now + SLOW_FOR));
    }

    #[test]
    fn the_window_follows_the_rate_and_the_latency_of_the_disk() {
        let mut window = WalWindow::default();
        let mut now = Instant(0);
        for (latency_us, bytes_per_us, wanted_ms) in
            [(1_000, 500, 24..26), (1_000, 8, 24..26), (60_000, 100, 120..300)]
        {
            let mut delay_us = 0;
            for lsn in (0..200).map(Lsn) {
                window.appended(now, lsn);
                delay_us = latency_us + window.bytes() as u64 / bytes_per_us;
                now = Instant(now.0 + delay_us);
                window.synced(now, lsn, window.bytes());
            }
            assert!(wanted_ms.contains(&(delay_us / 1_000)), "{delay_us} us with {window:?}");
        }
    }
}
