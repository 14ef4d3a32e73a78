//! Closed loops: each writer or reader sends its next request after the response to the last.
//!
//! Shape: all writers live in this thread, like requests in a node's event loop. A system reports
//! the highest durable sequence number. If it holds back a response to slow down writers, the
//! writer waits for that too. Units: µs.
//! Invariant: the same code drives every system, so its own cost is equal for all; `key_making`
//! measures it.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;

use crate::Outcome;
use crate::counted_disk::WrittenBytes;
use crate::keys::{Keys, Put};
use crate::meter::Usage;

/// A system that makes puts durable.
pub(crate) trait System {
    /// Accepts a put. Its sequence number is higher than all earlier ones.
    fn put(&mut self, put: Put) -> Outcome<Taken>;

    /// Starts the work on all accepted puts.
    fn submit(&mut self);

    /// Waits for progress, at most until `until`, and returns the highest durable sequence number.
    fn durable(&mut self, until: Option<Instant>) -> Outcome<u64>;

    /// Waits until no background work is left.
    fn settle(&mut self) -> Outcome<()>;

    /// Returns the bytes written so far.
    fn written(&self) -> WrittenBytes;
}

/// The response to a put.
pub(crate) struct Taken {
    pub(crate) sequence: u64,
    /// The minimum delay of the response.
    pub(crate) hold: Duration,
}

/// The end of a loop.
#[derive(Clone, Copy)]
pub(crate) enum End {
    After(Duration),
    /// The loop ends after this many puts.
    Count(u64),
}

pub(crate) struct Measured {
    pub(crate) count: u64,
    pub(crate) time: Duration,
    pub(crate) latency: Histogram<u64>,
    /// Includes the background work after the loop.
    pub(crate) usage: Usage,
    pub(crate) written: WrittenBytes,
}

struct Waiting {
    sequence: u64,
    since: Instant,
    due: Instant,
}

/// Runs a loop with this many writers. `next` creates each put, and ends the loop early with
/// `None`.
pub(crate) fn puts(
    system: &mut dyn System,
    writers: usize,
    end: End,
    mut next: impl FnMut() -> Option<Outcome<Put>>,
) -> Outcome<Measured> {
    system.settle()?;
    let usage = Usage::now();
    let written = system.written();
    let start = Instant::now();

    // A put is first `in_flight`, until it is durable. It is then `held`, until the delay that the
    // system has asked for is over. Only then is its writer `idle` again.
    let mut in_flight = VecDeque::<Waiting>::new();
    let mut held = BTreeMap::<(Instant, u64), Instant>::new();
    let mut idle = writers as u64;
    let mut taken = 0;
    let mut done = 0;
    let mut latency = Histogram::new_with_bounds(1, LATENCY_MICROS_MAX, 3)?;
    let mut is_over = false;

    loop {
        let now = Instant::now();
        is_over |= match end {
            End::After(time) => now - start >= time,
            End::Count(count) => taken >= count,
        };
        while !is_over && idle > 0 && !matches!(end, End::Count(count) if taken >= count) {
            let Some(put) = next() else {
                is_over = true;
                break;
            };
            let Taken { sequence, hold } = system.put(put?)?;
            in_flight.push_back(Waiting { sequence, since: now, due: now + hold });
            idle -= 1;
            taken += 1;
        }
        if in_flight.is_empty() && held.is_empty() {
            break;
        }

        system.submit();
        let durable = system.durable(held.keys().next().map(|(due, _)| *due))?;

        let now = Instant::now();
        while let Some(Waiting { sequence, since, due }) =
            in_flight.pop_front_if(|waiting| waiting.sequence <= durable)
        {
            held.insert((due, sequence), since);
        }
        while let Some(entry) = held.first_entry().filter(|entry| entry.key().0 <= now) {
            let micros = u64::try_from((now - entry.remove()).as_micros()).unwrap_or(u64::MAX);
            latency.saturating_record(micros);
            idle += 1;
            done += 1;
        }
    }

    let time = start.elapsed();
    system.settle()?;
    let usage = Usage::now().since(usage);
    let written = system.written().since(written);
    Ok(Measured { count: done, time, latency, usage, written })
}

/// Measures the cost of creating keys and deltas, per put.
pub(crate) fn key_making(keys: &mut Keys) -> Outcome<Usage> {
    let before = Usage::now();
    for _ in 0..KEY_MAKING_COUNT {
        std::hint::black_box(keys.random_put()?);
    }
    let used = Usage::now().since(before);
    Ok(Usage {
        cpu_ns: used.cpu_ns / KEY_MAKING_COUNT,
        rows_cpu_ns: 0,
        allocations: used.allocations / KEY_MAKING_COUNT,
    })
}

/// One minute; no operation takes longer.
pub(crate) const LATENCY_MICROS_MAX: u64 = 60_000_000;
const KEY_MAKING_COUNT: u64 = 100_000;
