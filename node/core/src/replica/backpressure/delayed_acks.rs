//! Write backpressure: acks of writes are delayed while the store is short of memory. Clients that wait for each
//! response then write more slowly, and fewer writes have to be refused.
//! Invariant: acks leave in the order of their times. `storage::slowdown` says how long they are delayed.

use std::collections::BTreeMap;

use shoal_protocol::id::Lsn;
use shoal_protocol::time::Instant;

use crate::replica::ReplicaEffect;

#[derive(Debug)]
pub(crate) struct Backpressure<T> {
    by_time: BTreeMap<Instant, Vec<(Lsn, ReplicaEffect<T>)>>,
    count: usize,
}

impl<T> Default for Backpressure<T> {
    fn default() -> Self {
        Self { by_time: BTreeMap::new(), count: 0 }
    }
}

impl<T> Backpressure<T> {
    pub(crate) fn push(&mut self, not_before: Instant, lsn: Lsn, ack: ReplicaEffect<T>) {
        self.count += 1;
        self.by_time.entry(not_before).or_default().push((lsn, ack));
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.by_time.first_key_value().map(|(at, _)| *at)
    }

    /// Removes and returns the acks whose time has come.
    pub(crate) fn due(&mut self, now: Instant) -> Vec<(Lsn, ReplicaEffect<T>)> {
        let mut due = Vec::new();
        while let Some(first) = self.by_time.first_entry()
            && *first.key() <= now
        {
            due.extend(first.remove());
        }
        self.count -= due.len();
        due
    }

    pub(crate) fn take_all(&mut self) -> impl Iterator<Item = ReplicaEffect<T>> {
        std::mem::take(self).by_time.into_values().flatten().map(|(_, ack)| ack)
    }

    pub(crate) fn len(&self) -> usize {
        self.count
    }
}
