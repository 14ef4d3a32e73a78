//! Counts the bytes that each principal writes. When memory or disk space is short, the principals that write
//! most are refused.
//!
//! Shape: one sum of bytes for each principal and resource, halved at intervals. Writes fill the memory
//! within seconds and a disk within hours, so the intervals differ. The sums for memory are kept only while
//! memory is short.
//! Invariant: a principal that writes little is not refused because of what others write, unless even the
//! reserve of memory is used up (`FULL_FOR_ALL`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use shoal_protocol::client::ClientRequest;
use shoal_protocol::error::RequestError;
use shoal_protocol::time::Instant;

use crate::storage::DiskSpace;

/// The bytes that principals have written recently.
#[derive(Debug)]
pub(super) struct Writers {
    to_memory: DecayingSums,
    to_disk: DecayingSums,
}

/// The memory and disk space that are left for writes.
#[derive(Clone, Copy, Debug)]
pub(super) struct WriteSpace {
    /// How full the memory for writes is; 1 means full.
    pub(super) pressure: f32,
    /// The space on the fullest disk.
    pub(super) room: DiskSpace,
}

impl Writers {
    pub(super) const fn new() -> Self {
        Self { to_memory: DecayingSums::new(MEMORY_HALF_LIFE), to_disk: DecayingSums::new(DISK_HALF_LIFE) }
    }

    /// Checks whether a principal may write now, and counts the bytes if so.
    ///
    /// # Errors
    /// `Overloaded` or `DiskFull`: the resource is nearly used up, and this principal has recently written
    /// more than most.
    pub(super) fn admit(
        &mut self,
        now: Instant,
        name: &Arc<str>,
        request: &ClientRequest,
        WriteSpace { pressure, room }: WriteSpace,
    ) -> Result<(), RequestError> {
        self.to_memory.decay(now);
        self.to_disk.decay(now);

        let bytes = OPERATION_BYTES + request.written_bytes();
        if room == DiskSpace::Scarce
            && self.to_disk.of(name) > SCARCE_BYTES
            && !self.to_disk.is_small(name)
            && request.brings_content()
        {
            return Err(RequestError::DiskFull);
        }
        if pressure >= LOOKED_AT_FROM {
            let is_for_all = pressure < 1.0;
            if !is_for_all && (pressure >= FULL_FOR_ALL || !self.to_memory.is_small(name)) {
                return Err(RequestError::Overloaded { retry_after_ms: RETRY_AFTER_MS });
            }
            self.to_memory.add(name, bytes);
        }
        self.to_disk.add(name, bytes);
        Ok(())
    }
}

/// Bytes by principal, halved every `half_life`.
#[derive(Debug)]
struct DecayingSums {
    half_life: Duration,
    bytes: BTreeMap<Arc<str>, usize>,
    total: usize,
    halved_at: Instant,
}

impl DecayingSums {
    const fn new(half_life: Duration) -> Self {
        Self { half_life, bytes: BTreeMap::new(), total: 0, halved_at: Instant(0) }
    }

    fn of(&self, name: &str) -> usize {
        self.bytes.get(name).copied().unwrap_or(0)
    }

    /// Returns whether a principal has written only a small part of the total.
    fn is_small(&self, name: &str) -> bool {
        self.of(name).saturating_mul(SMALL_PART) <= self.total
    }

    fn add(&mut self, name: &Arc<str>, bytes: usize) {
        self.total += bytes;
        match self.bytes.get_mut(name) {
            Some(sum) => *sum += bytes,
            None => _ = self.bytes.insert(Arc::clone(name), bytes),
        }
    }

    /// Halves the sums once for each half-life that has passed.
    fn decay(&mut self, now: Instant) {
        let passed = now.since(self.halved_at);
        if passed < self.half_life {
            return;
        }
        let halvings = u32::try_from(passed.as_secs() / self.half_life.as_secs()).unwrap_or(u32::MAX);
        self.halved_at = now;
        self.bytes.retain(|_, bytes| {
            *bytes = bytes.unbounded_shr(halvings);
            *bytes > OPERATION_BYTES
        });
        self.total = self.bytes.values().sum();
    }
}

/// From this memory pressure on, the node counts the bytes that each principal writes to memory.
const LOOKED_AT_FROM: f32 = 0.5;
/// Up to this pressure, principals that write little can continue. Guess: the writes of others that were
/// admitted before the memory was full stay below it.
const FULL_FOR_ALL: f32 = 2.0;
/// A principal writes little if its sum is at most the total divided by this.
const SMALL_PART: usize = 8;
/// Bytes that every principal may write while disk space is short, even if it writes more than others. Guess:
/// a sixteenth of the default reserve.
const SCARCE_BYTES: usize = 16 << 20;
/// Bytes counted for a write in addition to its content: at least a row.
const OPERATION_BYTES: usize = 256;
/// Interval at which the sums for memory are halved. Guess: about as long as a flush takes.
const MEMORY_HALF_LIFE: Duration = Duration::from_secs(5);
/// Interval at which the sums for the disk are halved. Guess: if a disk fills within a day, only a few
/// principals fill it.
const DISK_HALF_LIFE: Duration = Duration::from_secs(24 * 60 * 60);
/// Shortest pause suggested to a principal that writes much. Guess: a few hundred round trips.
const RETRY_AFTER_MS: u32 = 50;

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use shoal_protocol::address::Place;
    use shoal_protocol::client::{DataRequest, Operate, Write};
    use shoal_protocol::id::KeyspaceId;
    use shoal_protocol::object::{Operation, Value};

    use super::*;

    const PLACE: Place = Place { keyspace: KeyspaceId(1), collection: Bytes::new(), key: Bytes::new() };

    fn write(bytes: usize) -> ClientRequest {
        let delta = Bytes::from(vec![0; bytes]);
        ClientRequest::Data(DataRequest::Write(Write {
            place: PLACE,
            delta,
            contexts: Vec::new(),
            w: None,
            quorum: None,
        }))
    }

    fn operate(operation: Operation) -> ClientRequest {
        ClientRequest::Data(DataRequest::Operate(Operate {
            place: PLACE,
            operation,
            context: None,
            w: None,
            quorum: None,
        }))
    }

    #[test]
    fn a_principal_that_fills_the_memory_is_refused_and_others_go_on() {
        let mut writers = Writers::new();
        let now = Instant(0);
        let mut admits = |name: &str, request: &ClientRequest, pressure: f32| {
            writers.admit(now, &name.into(), request, WriteSpace { pressure, room: DiskSpace::Enough }).is_ok()
        };
        let (large, small) = (write(1 << 20), write(10));
        assert!((0..10).all(|_| admits("hog", &large, 0.9)));
        assert!(!admits("hog", &small, 1.0));
        assert!((0..100).all(|_| admits("other", &small, 1.0)));
        assert!(!admits("other", &small, FULL_FOR_ALL));
        assert!((0..100).any(|_| !admits("other", &large, 1.0)), "it fills the memory, too");
    }

    #[test]
    fn a_principal_that_fills_the_disk_may_only_remove_and_others_go_on() {
        let mut writers = Writers::new();
        let now = Instant(0);
        let mut admit = |name: &str, request: &ClientRequest, room: DiskSpace| {
            writers.admit(now, &name.into(), request, WriteSpace { pressure: 0.0, room })
        };
        let large = operate(Operation::Put { value: Value::json("x".repeat(1 << 20)) });
        assert!((0..200).all(|_| admit("hog", &large, DiskSpace::Enough).is_ok()));
        assert_eq!(admit("hog", &large, DiskSpace::Scarce), Err(RequestError::DiskFull));
        assert_eq!(admit("hog", &operate(Operation::Delete), DiskSpace::Scarce), Ok(()));
        assert!((0..16).all(|_| admit("other", &large, DiskSpace::Scarce).is_ok()));
        assert!(admit("hog", &large, DiskSpace::Enough).is_ok(), "there is room again");
    }

    #[test]
    fn a_principal_that_was_refused_may_write_again_after_some_days() {
        let mut writers = Writers::new();
        let large = write(4 * SCARCE_BYTES);
        let mut admit = |days: u32| {
            let space = WriteSpace { pressure: 0.0, room: DiskSpace::Scarce };
            writers.admit(Instant(0) + DISK_HALF_LIFE * days, &"hog".into(), &large, space)
        };
        assert_eq!([0, 0, 3].map(&mut admit), [Ok(()), Err(RequestError::DiskFull), Ok(())]);
    }
}
