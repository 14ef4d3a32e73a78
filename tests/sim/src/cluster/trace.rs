//! The trace of a history: a hash over all events and, on request, their text.
//!
//! Invariant: equal seeds give equal traces, in every process and on every machine. If two traces
//! differ, some code depends on a real clock, on other randomness, or on the order of a hash map.

use std::hash::{DefaultHasher, Hasher};

use shoal_protocol::time::Instant;

/// The hash of the events, with their text on request.
#[derive(Debug)]
pub struct Trace {
    hasher: DefaultHasher,
    events: u64,
    lines: Option<Vec<String>>,
}

/// The parts of an event that go into the hash.
#[derive(Clone, Copy, Debug)]
pub(super) struct TraceEvent<'a> {
    pub(super) at: Instant,
    /// The number of the node or client.
    pub(super) endpoint: usize,
    pub(super) kind: &'a str,
    pub(super) bytes: &'a [u8],
}

impl Trace {
    /// Creates an empty trace. `lines`: also keep the text.
    #[must_use]
    pub fn new(lines: bool) -> Self {
        // `DefaultHasher::new` has fixed keys, so the hash is the same in every process.
        Self { hasher: DefaultHasher::new(), events: 0, lines: lines.then(Vec::new) }
    }

    /// Adds an event. `text` is called only if the text is kept.
    pub(super) fn note(&mut self, event: TraceEvent<'_>, text: impl FnOnce() -> String) {
        let TraceEvent { at, endpoint, kind, bytes } = event;
        self.events += 1;
        self.hasher.write_u64(at.0);
        self.hasher.write_usize(endpoint);
        self.hasher.write(kind.as_bytes());
        self.hasher.write(bytes);
        if let Some(lines) = &mut self.lines {
            lines.push(format!("{:>12.6} {endpoint} {kind} {}", at.0 as f64 / 1e6, text()));
        }
    }

    /// Returns the hash of the events so far.
    #[must_use]
    pub fn hash(&self) -> u64 {
        self.hasher.finish()
    }

    /// Returns the number of events so far.
    #[must_use]
    pub fn events(&self) -> u64 {
        self.events
    }

    /// Returns the text; empty if it was not kept.
    #[must_use]
    pub fn into_lines(self) -> Vec<String> {
        self.lines.unwrap_or_default()
    }
}
