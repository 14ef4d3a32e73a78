//! Admission control for writes: counts the bytes that each tenant writes. When memory or disk space is scarce, the
//! tenants that write most are refused.
//!
//! Shape: one sum of bytes for each tenant and resource, halved at intervals. Writes fill the memory
//! within seconds and a disk within hours, so the intervals differ. The sums for memory are kept only while memory is
//! scarce. The sums count what this node's replica is asked to store, whichever node coordinates. The size of a
//! client's request says little about that. All workers share the sums, because they share the disks, and a client can
//! choose its worker.
//! Invariant: a tenant that writes little is not refused because of what others write, unless even the
//! reserve of memory is used up (`FULL_FOR_ALL`).

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use shoal_protocol::client::ClientRequest;
use shoal_protocol::error::{RequestError, Resource};
use shoal_protocol::id::Tenant;
use shoal_protocol::peer::{Refusal, ReplicaRequest};
use shoal_protocol::time::Instant;
use shoal_storage::DiskSpace;

/// The bytes that tenants have written recently.
#[derive(Debug)]
pub(super) struct Writers(Mutex<WrittenBytes>);

/// The memory and disk space that are left for writes.
#[derive(Clone, Copy, Debug)]
pub(super) struct WriteSpace {
    /// How full the memory for writes is; 1 means full.
    pub(super) pressure: f32,
    /// The space on the fullest disk.
    pub(super) free_space: DiskSpace,
}

impl Writers {
    pub(super) const fn new() -> Self {
        Self(Mutex::new(WrittenBytes {
            to_memory: DecayingSums::new(MEMORY_HALF_LIFE),
            to_disk: DecayingSums::new(DISK_HALF_LIFE),
            to_scarce_disk: DecayingSums::new(DISK_HALF_LIFE),
        }))
    }

    /// Checks whether this node may coordinate a tenant's write now.
    ///
    /// # Errors
    /// `Overloaded` or `DiskFull`: the resource is nearly used up, and this tenant has recently written
    /// more than most.
    pub(super) fn admit(
        &self,
        now: Instant,
        tenant: Tenant,
        request: &ClientRequest,
        left: WriteSpace,
    ) -> Result<(), RequestError> {
        self.written().decay(now);
        if self.fills_disk(tenant, left) && request.brings_content() {
            return Err(RequestError::DiskFull);
        }
        if left.pressure >= FULL_FOR_ALL || (left.pressure >= 1.0 && self.written().fills_memory(tenant)) {
            return Err(RequestError::overloaded(Resource::Writes));
        }
        Ok(())
    }

    /// Checks whether a request that another node coordinates may be served, and counts the bytes if it writes. That node
    /// may hold no replica, or have more capacity than this one.
    ///
    /// # Errors
    /// As for `admit`. A tenant that writes alone is refused only later, by `replica::growth`, because a refused write must be repaired.
    pub(super) fn admit_replicated(
        &self,
        now: Instant,
        tenant: Tenant,
        request: &ReplicaRequest,
        left: WriteSpace,
    ) -> Result<(), Refusal> {
        if request.written_bytes().is_none() {
            return Ok(());
        }
        self.written().decay(now);
        if self.fills_disk(tenant, left) && request.brings_new_content() {
            return Err(Refusal::Full);
        }
        if left.pressure >= FULL_FOR_REPLICATED && self.written().fills_shared_memory(tenant) {
            return Err(Refusal::Request(RequestError::overloaded(Resource::Writes)));
        }
        self.count(tenant, request, left);
        Ok(())
    }

    /// Returns whether a tenant may only remove from consistent keyspaces. Unlike other writes, theirs can still grow a row
    /// a little while the disk is below its reserve.
    pub(super) fn may_only_remove(&self, tenant: Tenant, left: WriteSpace) -> bool {
        left.free_space >= DiskSpace::Scarce && self.written().is_much_for_disk(tenant)
    }

    /// Counts a request to this node's replica, if it writes.
    pub(super) fn count(&self, tenant: Tenant, request: &ReplicaRequest, left: WriteSpace) {
        let Some((content, place)) = request.written_bytes().zip(request.place()) else { return };
        // A conditional write counts with the whole state, when the replica is asked to accept that.
        let content = if matches!(request, ReplicaRequest::Propose(_)) { 0 } else { content };
        // The names are in the row and in the feed.
        let bytes = OPERATION_BYTES + content + 2 * (place.collection.len() + place.key.len());
        self.written().add(tenant, bytes, left);
    }

    /// Returns whether disk space is scarce, and a tenant has written much of it.
    fn fills_disk(&self, tenant: Tenant, left: WriteSpace) -> bool {
        left.free_space == DiskSpace::Scarce && self.may_only_remove(tenant, left)
    }

    /// Locks the sums. Other workers wait meanwhile, so no request may be decoded under the lock.
    fn written(&self) -> MutexGuard<'_, WrittenBytes> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The sums for each resource.
#[derive(Debug)]
struct WrittenBytes {
    to_memory: DecayingSums,
    to_disk: DecayingSums,
    /// The part of `to_disk` that was written while space was scarce. Overwrites count but take no space, so a tenant
    /// can fill a disk with a small part of all bytes.
    to_scarce_disk: DecayingSums,
}

impl WrittenBytes {
    fn add(&mut self, tenant: Tenant, bytes: usize, left: WriteSpace) {
        if left.pressure >= LOOKED_AT_FROM {
            self.to_memory.add(tenant, bytes);
        }
        if left.free_space >= DiskSpace::Scarce {
            self.to_scarce_disk.add(tenant, bytes);
        }
        self.to_disk.add(tenant, bytes);
    }

    fn decay(&mut self, now: Instant) {
        self.to_memory.decay(now);
        self.to_disk.decay(now);
        self.to_scarce_disk.decay(now);
    }

    /// Returns whether a tenant has lately written much. The tenant that has filled the memory may have left.
    fn fills_memory(&self, tenant: Tenant) -> bool {
        self.to_memory.of(tenant) > LITTLE_BYTES && !self.to_memory.is_small(tenant)
    }

    /// Returns whether a tenant has lately written much, and is not the only writer.
    fn fills_shared_memory(&self, tenant: Tenant) -> bool {
        self.to_memory.of(tenant) < self.to_memory.total && self.fills_memory(tenant)
    }

    /// Returns whether a tenant has written too much for a disk whose space is scarce.
    fn is_much_for_disk(&self, tenant: Tenant) -> bool {
        let has_written_most = self.to_disk.of(tenant) > SCARCE_BYTES && !self.to_disk.is_small(tenant);
        has_written_most || self.to_scarce_disk.of(tenant) > SCARCE_BYTES_MAX
    }
}

/// Bytes by tenant, halved every `half_life`.
#[derive(Debug)]
struct DecayingSums {
    half_life: Duration,
    bytes: BTreeMap<Tenant, usize>,
    total: usize,
    halved_at: Instant,
}

impl DecayingSums {
    const fn new(half_life: Duration) -> Self {
        Self { half_life, bytes: BTreeMap::new(), total: 0, halved_at: Instant(0) }
    }

    fn of(&self, tenant: Tenant) -> usize {
        self.bytes.get(&tenant).copied().unwrap_or(0)
    }

    /// Returns whether a tenant has written only a small part of the total.
    fn is_small(&self, tenant: Tenant) -> bool {
        self.of(tenant).saturating_mul(SMALL_PART) <= self.total
    }

    fn add(&mut self, tenant: Tenant, bytes: usize) {
        self.total += bytes;
        *self.bytes.entry(tenant).or_default() += bytes;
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

/// From this memory pressure on, the node counts the bytes that each tenant writes to memory.
const LOOKED_AT_FROM: f32 = 0.5;
/// Up to this pressure, tenants that write little can continue. Guess: the writes of others that were
/// admitted before the memory was full stay below it.
const FULL_FOR_ALL: f32 = 2.0;
/// From this pressure on, a replica refuses the writes of tenants that write much, so that `FULL_FOR_ALL` is not reached.
const FULL_FOR_REPLICATED: f32 = 1.5;
/// A tenant writes little if its sum is at most the total divided by this.
const SMALL_PART: usize = 8;
/// Bytes that every tenant may write while disk space is scarce, even if it writes more than others. Guess:
/// a sixteenth of the default reserve.
const SCARCE_BYTES: usize = 16 << 20;
/// Bytes that a tenant may write while disk space is scarce, even if others write far more: a quarter of the default
/// reserve.
const SCARCE_BYTES_MAX: usize = 64 << 20;
/// A sum for memory that is little, whatever others write: a steady 25 KB/s. Guess: the reserve lasts many flushes.
const LITTLE_BYTES: usize = 256 << 10;
/// Bytes counted for a write in addition to its content: at least a row.
const OPERATION_BYTES: usize = 256;
/// Interval at which the sums for memory are halved. Guess: about as long as a flush takes.
const MEMORY_HALF_LIFE: Duration = Duration::from_secs(5);
/// Interval at which the sums for the disk are halved. Guess: if a disk fills within a day, only a few
/// tenants fill it.
const DISK_HALF_LIFE: Duration = Duration::from_secs(24 * 60 * 60);

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use shoal_protocol::address::Place;
    use shoal_protocol::causality::Dot;
    use shoal_protocol::client::{BatchItem, DataRequest, Operate, Write};
    use shoal_protocol::id::{Actor, KeyspaceId};
    use shoal_protocol::object::{Mint, Object, Operation, Value, bind};
    use shoal_protocol::time::{Hlc, WallTime};
    use shoal_storage::StoreDone;

    use super::*;
    use crate::node::rig::{Rig, config, place_in};
    use crate::node::{ConnectionId, NodeConfig};

    const HOG: Tenant = Tenant::of(1);
    const OTHER: Tenant = Tenant::of(2);
    const PLACE: Place = Place { keyspace: KeyspaceId(1), collection: Bytes::new(), key: Bytes::new() };

    fn write(bytes: usize) -> ClientRequest {
        let delta = Bytes::from(vec![0; bytes]);
        ClientRequest::Data(DataRequest::Write(Write {
            can_fall_back: false,
            is_restore: false,
            must_win: false,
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

    fn replicated(bytes: usize) -> ReplicaRequest {
        ReplicaRequest::Validate { place: PLACE, delta: vec![0; bytes].into(), visitor: None, must_win: false }
    }

    /// Admits a write, and counts it for this node's replica.
    fn coordinate(
        writers: &Writers,
        now: Instant,
        tenant: Tenant,
        request: &ClientRequest,
        left: WriteSpace,
    ) -> Result<(), RequestError> {
        writers.admit(now, tenant, request, left)?;
        writers.count(tenant, &replicated(request.written_bytes()), left);
        Ok(())
    }

    #[test]
    fn each_write_of_a_batch_counts_with_its_names() {
        let mut rig = Rig::start(1);
        rig.is_storing = true;
        let keyspace = rig.keyspace();
        let batch = |number: usize| {
            let enable = |item| {
                let key = format!("{number:0250}{item:0250}").into();
                let place = Place { keyspace, key, ..PLACE };
                BatchItem::Operate(Operate {
                    place,
                    operation: Operation::Enable,
                    context: None,
                    w: None,
                    quorum: None,
                })
            };
            ClientRequest::Batch((0..250).map(enable).collect())
        };
        (0..SCARCE_BYTES / (250 * 1_000)).for_each(|number| _ = rig.request(batch(number)).unwrap());

        rig.stored(0, StoreDone::Space(DiskSpace::Scarce));
        assert_eq!(rig.request(batch(0)).err(), Some(RequestError::DiskFull));
    }

    #[test]
    fn a_principal_that_fills_the_disk_is_refused_by_every_worker() {
        let mut rig = Rig::with(NodeConfig { workers_count: 2, ..config() }, 2);
        rig.is_storing = true;
        let keyspace = rig.keyspace();
        let put = |rig: &mut Rig, worker: u8| {
            let operation = Operation::Put { value: Value::json("1".repeat(SCARCE_BYTES / 32)) };
            let put = Operate { place: place_in(keyspace, worker, 2), operation, context: None, w: None, quorum: None };
            rig.connection = ConnectionId(worker.into());
            rig.request(ClientRequest::Data(DataRequest::Operate(put))).err()
        };
        (0..32).for_each(|_| assert_eq!(put(&mut rig, 0), None));

        (0..2).for_each(|cell| rig.stored(cell, StoreDone::Space(DiskSpace::Scarce)));
        assert_eq!([0, 1].map(|worker| put(&mut rig, worker)), [const { Some(RequestError::DiskFull) }; 2]);
    }

    #[test]
    fn a_principal_that_fills_the_memory_is_refused_and_others_go_on() {
        let writers = Writers::new();
        let now = Instant(0);
        let admits = |tenant: Tenant, request: &ClientRequest, pressure: f32| {
            coordinate(&writers, now, tenant, request, WriteSpace { pressure, free_space: DiskSpace::Enough }).is_ok()
        };
        let (large, small) = (write(1 << 20), write(10));
        assert!((0..10).all(|_| admits(HOG, &large, 0.9)));
        assert!(!admits(HOG, &small, 1.0));
        assert!((0..100).all(|_| admits(OTHER, &small, 1.0)));
        assert!(!admits(OTHER, &small, FULL_FOR_ALL));
        assert!((0..100).any(|_| !admits(OTHER, &large, 1.0)), "it fills the memory, too");
    }

    #[test]
    fn a_small_writer_goes_on_when_the_principal_that_filled_the_memory_has_left() {
        let writers = Writers::new();
        let full = WriteSpace { pressure: 1.0, free_space: DiskSpace::Enough };
        assert!((0..1_000).all(|tick| coordinate(&writers, Instant(tick * 50_000), OTHER, &write(100), full).is_ok()));
    }

    #[test]
    fn writes_through_other_nodes_count_for_their_principal() {
        let writers = Writers::new();
        let space = |pressure, free_space| WriteSpace { pressure, free_space };
        let large = replicated(1 << 20);
        let replicates = |writers: &Writers, left| writers.admit_replicated(Instant(0), HOG, &large, left);
        let full = space(FULL_FOR_REPLICATED, DiskSpace::Enough);
        assert!((0..20).all(|_| replicates(&writers, full).is_ok()), "it writes alone");

        assert!((0..100).all(|_| coordinate(&writers, Instant(0), OTHER, &write(10), full).is_ok()));
        assert!(replicates(&writers, full).is_err());
        assert_eq!(replicates(&writers, space(0.0, DiskSpace::Scarce)), Err(Refusal::Full));
    }

    #[test]
    fn a_principal_that_fills_the_disk_may_only_remove_and_others_go_on() {
        let writers = Writers::new();
        let now = Instant(0);
        let admit = |tenant: Tenant, request: &ClientRequest, free_space: DiskSpace| {
            coordinate(&writers, now, tenant, request, WriteSpace { pressure: 0.0, free_space })
        };
        let large = operate(Operation::Put { value: Value::json("x".repeat(1 << 20)) });
        assert!((0..200).all(|_| admit(HOG, &large, DiskSpace::Enough).is_ok()));
        assert_eq!(admit(HOG, &large, DiskSpace::Scarce), Err(RequestError::DiskFull));
        assert_eq!(admit(HOG, &operate(Operation::Delete), DiskSpace::Scarce), Ok(()));
        assert!((0..16).all(|_| admit(OTHER, &large, DiskSpace::Scarce).is_ok()));
        assert!(admit(HOG, &large, DiskSpace::Enough).is_ok(), "there is capacity again");
    }

    #[test]
    fn the_writes_of_a_busy_principal_do_not_let_another_one_fill_a_scarce_disk() {
        let writers = Writers::new();
        let space = |free_space| WriteSpace { pressure: 0.0, free_space };
        (0..10_000).for_each(|_| writers.count(OTHER, &replicated(1 << 20), space(DiskSpace::Enough)));
        let large = operate(Operation::Put { value: Value::json("x".repeat(1 << 20)) });
        let is_admitted = |free_space| coordinate(&writers, Instant(0), HOG, &large, space(free_space)).is_ok();
        assert!((0..100).all(|_| is_admitted(DiskSpace::Enough)));
        assert_eq!((0..1_000).take_while(|_| is_admitted(DiskSpace::Scarce)).count(), SCARCE_BYTES_MAX >> 20);
    }

    #[test]
    fn a_value_that_has_expired_is_no_removal() {
        let bound = |operation: &Operation| {
            let mint = Mint { dot: Dot { actor: Actor(1), n: 1 }, prev: 0, hlc: Hlc(1), total: None };
            let delta = bind(operation, &mint, &Object::default()).unwrap().encode();
            ReplicaRequest::Validate { place: PLACE, delta, visitor: None, must_win: false }
        };
        let writers = Writers::new();
        let scarce = WriteSpace { pressure: 0.0, free_space: DiskSpace::Scarce };
        writers.count(HOG, &replicated(2 * SCARCE_BYTES), scarce);
        let value = Value { expires_at: Some(WallTime(0)), ..Value::json("1".repeat(60_000)) };
        let admit = |operation| writers.admit_replicated(Instant(0), HOG, &bound(&operation), scarce);
        assert_eq!(admit(Operation::Put { value }), Err(Refusal::Full));
        assert_eq!(admit(Operation::Delete), Ok(()));
    }

    #[test]
    fn a_principal_that_was_refused_may_write_again_after_some_days() {
        let writers = Writers::new();
        let large = write(4 * SCARCE_BYTES);
        let admit = |days: u32| {
            let space = WriteSpace { pressure: 0.0, free_space: DiskSpace::Scarce };
            coordinate(&writers, Instant(0) + DISK_HALF_LIFE * days, HOG, &large, space)
        };
        assert_eq!([0, 0, 3].map(admit), [Ok(()), Err(RequestError::DiskFull), Ok(())]);
    }
}
