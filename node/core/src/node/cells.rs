//! The cells of a node. Each cell has a store of its own, and the replica code that owns it.
//!
//! Shape: of S cells, number c holds the partitions p with p mod S = c. A request goes to the cell
//! of its partition, and a completed storage effect to the cell that it names. The *home cell*
//! (number 0) also keeps the node's blobs, such as the cluster metadata and refill counts. The
//! incarnation of its store is the node's incarnation, which acks, hellos and views name.
//! Of W workers, number w owns the cells c with c mod W = w.
//! Source: docs/design/storage.md#cells.
//! Invariants: there is at least one cell, and the number of cells never changes. A cell with
//! failed storage refuses requests, and the others continue.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use shoal_protocol::healing::Amount;
use shoal_protocol::id::{Actor, Partition, ViewId};
use shoal_protocol::object::Limits;
use shoal_protocol::time::Instant;
use shoal_storage::{
    CellId, CellPlace, IndexStats, Memory, PersistId, Store, StoreEffect, UsageTask, WriteVolume,
};

use super::work::Work;
use super::worker::WorkerWork;
use super::{Effect, Requester, WorkerId};
use crate::replica::{DurableRefills, RefillsError, Repaired, Replica};
use crate::report::StoreMetrics;

#[derive(Debug)]
pub(super) struct Cells {
    /// The cells of each worker, in the order of their numbers. A worker that is lent has taken
    /// them along.
    groups: Vec<Vec<Replica<Requester>>>,
    count: u8,
    workers_count: u8,
    /// Copies from the home cell, which the acks of all workers need.
    incarnation: Actor,
    refills: DurableRefills,
    /// The view that waiting requests were checked against.
    view: Option<ViewId>,
    /// New incarnations of stores that are not durable yet.
    pub(super) renewing: BTreeMap<CellId, Actor>,
    /// Whether the stores had lost nothing when they last got new incarnations.
    pub(super) is_intact: bool,
}

impl Cells {
    /// Creates a cell for each store, the home store first. `refills` contains the encoded refill
    /// counts, if the node has any.
    ///
    /// # Errors
    /// If the refill counts are damaged, or a newer version wrote them.
    pub(super) fn new(
        process: u64,
        stores: Vec<Store>,
        limits: Limits,
        workers_count: u8,
        refills: Option<&[u8]>,
    ) -> Result<Self, RefillsError> {
        assert!(!stores.is_empty(), "a node has a home store");
        let count = u8::try_from(stores.len()).unwrap_or(u8::MAX);
        let mut groups: Vec<Vec<_>> = (0..workers_count).map(|_| Vec::new()).collect();
        for (cell, store) in (0..).map(CellId).zip(stores) {
            let WorkerId(worker) = WorkerId::of_cell(cell, workers_count);
            groups[usize::from(worker)].push(Replica::new(
                process,
                store,
                limits,
                refills.filter(|_| cell.is_home()),
            )?);
        }
        let home = &groups[0][0];
        let incarnation = home.store().leases().incarnation;
        let refills = home.refills().clone();
        Ok(Self {
            groups,
            count,
            workers_count,
            incarnation,
            refills,
            view: None,
            renewing: BTreeMap::new(),
            is_intact: false,
        })
    }

    pub(super) const fn count(&self) -> u8 {
        self.count
    }

    pub(super) fn id_of(&self, partition: Partition) -> CellId {
        CellPlace::of(partition, self.count)
    }

    pub(super) const fn worker_of(&self, cell: CellId) -> WorkerId {
        WorkerId::of_cell(cell, self.workers_count)
    }

    /// Returns the place of a cell among those of its worker.
    pub(super) fn position(&self, cell: CellId) -> usize {
        usize::from(cell.0 / self.workers_count)
    }

    pub(super) fn ids_of(&self, worker: WorkerId) -> impl Iterator<Item = CellId> + use<> {
        (worker.0..self.count).step_by(self.workers_count.into()).map(CellId)
    }

    pub(super) fn of_worker(&self, worker: WorkerId) -> &[Replica<Requester>] {
        &self.groups[usize::from(worker.0)]
    }

    pub(super) fn of_worker_mut(&mut self, worker: WorkerId) -> &mut [Replica<Requester>] {
        &mut self.groups[usize::from(worker.0)]
    }

    pub(super) fn lend(&mut self, worker: WorkerId) -> Vec<Replica<Requester>> {
        std::mem::take(&mut self.groups[usize::from(worker.0)])
    }

    /// Takes the cells of a worker back. The home cell passes work to the node whenever it changes
    /// what is copied here, so the copies are renewed before it handles another input.
    pub(super) fn put_back(&mut self, worker: WorkerId, cells: Vec<Replica<Requester>>) {
        if worker == WorkerId::FIRST {
            self.incarnation = cells[0].store().leases().incarnation;
            self.refills.follow(cells[0].refills());
        }
        self.groups[usize::from(worker.0)] = cells;
    }

    /// Returns all cells in the order of their numbers.
    pub(super) fn iter(&self) -> impl Iterator<Item = (CellId, &Replica<Requester>)> {
        (0..self.count).map(|number| (CellId(number), self.get(CellId(number))))
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (CellId, &mut Replica<Requester>)> {
        let count = self.count;
        let step = usize::from(self.workers_count);
        (0..)
            .zip(&mut self.groups)
            .flat_map(move |(first, cells)| (first..count).step_by(step).map(CellId).zip(cells))
    }

    pub(super) fn of(&mut self, partition: Partition) -> (CellId, &mut Replica<Requester>) {
        let cell = self.id_of(partition);
        (cell, self.get_mut(cell))
    }

    pub(super) fn get(&self, cell: CellId) -> &Replica<Requester> {
        &self.of_worker(self.worker_of(cell))[self.position(cell)]
    }

    pub(super) fn get_mut(&mut self, cell: CellId) -> &mut Replica<Requester> {
        let position = self.position(cell);
        &mut self.of_worker_mut(self.worker_of(cell))[position]
    }

    fn replicas(&self) -> impl Iterator<Item = &Replica<Requester>> {
        self.iter().map(|(_, replica)| replica)
    }

    /// Calls the store of a cell, and passes its work for the storage engine to the host.
    pub(super) fn run_store<R>(
        &mut self,
        cell: CellId,
        out: &mut Vec<Effect>,
        run: impl FnOnce(&mut Store, &mut Vec<StoreEffect>) -> R,
    ) -> R {
        let mut effects = Vec::new();
        let result = run(self.get_mut(cell).store_mut(), &mut effects);
        out.extend(effects.into_iter().map(|effect| Effect::Store { cell, effect }));
        result
    }

    /// Writes a blob to the home store. `ReplicaEffect::Persisted` follows with the id.
    pub(super) fn persist(&mut self, name: &str, bytes: Bytes, out: &mut Vec<Effect>) -> PersistId {
        self.run_store(CellId::HOME, out, |store, effects| store.persist(name, bytes, effects))
    }

    /// Lets a store make one step of a measurement.
    pub(super) fn measure(&mut self, cell: CellId, task: UsageTask, out: &mut Vec<Effect>) {
        self.run_store(cell, out, |store, effects| store.measure(task, effects));
    }

    /// Returns the durable incarnation of the home store.
    pub(super) const fn incarnation(&self) -> Actor {
        self.incarnation
    }

    /// Returns the refill counts that are durable in the home store.
    pub(super) const fn refills(&self) -> &DurableRefills {
        &self.refills
    }

    /// Returns whether a store waits for a new incarnation to become durable.
    pub(super) fn is_renewing(&self) -> bool {
        !self.renewing.is_empty()
    }

    pub(super) fn any_serves(&self) -> bool {
        self.replicas().any(|cell| cell.store().is_serving())
    }

    /// Returns the number of requests that wait in all cells together.
    pub(super) fn waiting_count(&self) -> usize {
        self.replicas().map(Replica::waiting_count).sum()
    }

    /// Returns the incarnation of each store, the home store first.
    pub(super) fn incarnations(&self) -> Vec<Actor> {
        self.replicas().map(|cell| cell.store().leases().incarnation).collect()
    }

    /// Returns the metrics of all cells together.
    pub(super) fn metrics(&self, now: Instant) -> StoreMetrics {
        let mut sum = StoreMetrics {
            count: self.count(),
            failed_count: self.replicas().filter(|cell| !cell.store().is_serving()).count(),
            stalled_count: self.replicas().filter(|cell| cell.is_stalled(now)).count(),
            has_slow_disk: self.replicas().any(|cell| cell.has_slow_disk(now)),
            waiting_count: self.waiting_count(),
            pressure: self.replicas().map(|cell| cell.store().pressure()).fold(0.0, f32::max),
            disk_space: self
                .replicas()
                .map(|cell| cell.store().free_space())
                .max()
                .unwrap_or_default(),
            writes_near_limits: self.replicas().map(Replica::writes_near_limits).sum(),
            written: WriteVolume::default(),
            wal_bytes: 0,
            memory: Memory::default(),
            repaired: Repaired::default(),
            keyspaces: BTreeMap::new(),
            largest: self
                .replicas()
                .flat_map(|cell| cell.store().row_stats().largest.iter().cloned())
                .collect(),
            purged: Amount::default(),
            indexes: IndexStats::default(),
            files_count: self.replicas().map(|cell| cell.store().row_stats().files_count).sum(),
            files_bytes: self.replicas().map(|cell| cell.store().row_stats().files_bytes).sum(),
            reclaimable_bytes: self
                .replicas()
                .map(|cell| cell.store().row_stats().reclaimable_bytes)
                .sum(),
        };

        for cell in self.replicas() {
            let (written, wal_bytes) = cell.store().written();
            sum.written.add(&written);
            sum.wal_bytes += wal_bytes;
            sum.purged.keys += cell.store().freed().keys;
            sum.purged.bytes += cell.store().freed().bytes;
            sum.memory.add(&cell.store().memory());
            sum.repaired.add(cell.repaired());
            for stats in cell.store().row_stats().indexes.values() {
                sum.indexes.add(stats);
            }
            for (keyspace, counts) in &cell.store().row_stats().keyspaces {
                sum.keyspaces.entry(*keyspace).or_default().add(counts);
            }
        }
        sum
    }

    /// Sets the view that requests are checked against. If it has changed, waiting writes are
    /// refused, because they were checked against an older one.
    pub(super) fn serve_under(&mut self, view: ViewId, out: &mut VecDeque<Work>) {
        if self.view.replace(view) == Some(view) {
            return;
        }
        let workers_count = self.workers_count;
        for (id, cell) in self.iter_mut() {
            let mut effects = Vec::new();
            cell.view_changed(&mut effects);
            let worker = WorkerId::of_cell(id, workers_count);
            out.extend(
                effects
                    .into_iter()
                    .map(|effect| Work::Worker(worker, WorkerWork::Replica(id, effect))),
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use shoal_protocol::client::{ClientRequest, ClusterRequest};
    use shoal_protocol::cluster::{LayoutChange, RoleChange};
    use shoal_protocol::id::{Actor, KeyspaceId, NodeId};
    use shoal_protocol::object::Operation;
    use shoal_protocol::peer::{PeerRequest, Refusal, ReplicaRequest};
    use shoal_storage::{StoreDone, StoreFailure};

    use super::*;
    use crate::node::rig::{CLASS, Rig, place_in, recovered};

    const COUNT: u8 = 3;

    #[test]
    fn a_partition_is_in_the_cell_of_its_index() {
        let partition = |index| Partition { class: CLASS, index };
        let cells: Vec<u8> = (0..7).map(|index| CellPlace::of(partition(index), COUNT).0).collect();
        assert_eq!(cells, [0, 1, 2, 0, 1, 2, 0]);
        assert_eq!(CellPlace::of(partition(255), 1), CellId::HOME);
        assert_eq!(CellPlace::of(partition(255), 16), CellId(15));
    }

    /// Reads, as another node, an object of a partition in this cell.
    fn get_from(rig: &mut Rig, keyspace: KeyspaceId, cell: u8) {
        rig.peer_request(PeerRequest::Replica(ReplicaRequest::Get {
            place: place_in(keyspace, cell, COUNT),
            have: None,
            bytes_max: None,
            footprint: None,
        }));
    }

    #[test]
    fn a_request_goes_to_the_store_of_its_partition() {
        let mut rig = Rig::start(COUNT);
        let keyspace = rig.keyspace();
        for cell in 0..COUNT {
            get_from(&mut rig, keyspace, cell);
            assert_eq!(std::mem::take(&mut rig.reads), BTreeSet::from([CellId(cell)]));
        }
    }

    #[test]
    fn a_cell_that_failed_refuses_and_the_others_go_on() {
        let mut rig = Rig::start(COUNT);
        let keyspace = rig.keyspace();
        assert_eq!(rig.status().serving, Ok(()));

        rig.stored(1, StoreDone::Failed(StoreFailure::Full));
        get_from(&mut rig, keyspace, 1);
        assert_eq!(
            (std::mem::take(&mut rig.refusals), rig.reads.len()),
            (vec![Refusal::Storage], 0)
        );
        get_from(&mut rig, keyspace, 2);
        assert_eq!(
            (rig.refusals.len(), std::mem::take(&mut rig.reads)),
            (0, BTreeSet::from([CellId(2)]))
        );
        let status = rig.status();
        assert!(status.serving.unwrap_err().contains("1 of 3") && status.members[0].is_reachable());
        assert_eq!(status.under_replicated_partitions, 256);

        rig.stored(0, StoreDone::Failed(StoreFailure::Full));
        rig.stored(2, StoreDone::Failed(StoreFailure::Full));
        assert!(!rig.status().members[0].is_reachable());

        for cell in 0..COUNT {
            rig.stored(cell, StoreDone::Reopened(Box::new(recovered(cell, 0))));
            assert!(rig.status().members[0].is_reachable());
            assert_eq!(rig.status().serving.is_ok(), cell == 2);
        }
        get_from(&mut rig, keyspace, 1);
        assert_eq!(rig.reads, BTreeSet::from([CellId(1)]));
    }

    #[test]
    fn damage_in_a_cell_renews_its_store_and_the_home_store_so_that_other_nodes_notice() {
        let mut rig = Rig::start(COUNT);
        rig.keyspace();
        let of = |rig: &Rig, cell| rig.node.cells.get(CellId(cell)).store().leases().incarnation;
        let before = [0, 1, 2].map(|cell| of(&rig, cell));
        assert_eq!(before, [Actor(100), Actor(101), Actor(102)]);
        assert!(!rig.status().members[0].catching_up);

        // The home store cannot be renewed while it has failed, so that happens once it serves
        // again.
        rig.stored(0, StoreDone::Failed(StoreFailure::Full));
        rig.stored(2, StoreDone::Failed(StoreFailure::Full));
        rig.stored(2, StoreDone::Reopened(Box::new(recovered(2, 1))));
        assert_eq!([0, 1, 2].map(|cell| of(&rig, cell)), before, "no other store goes first");
        assert!(rig.status().members[0].catching_up);

        rig.stored(0, StoreDone::Reopened(Box::new(recovered(0, 0))));
        assert_eq!([0, 1, 2].map(|cell| before.contains(&of(&rig, cell))), [false, true, false]);
        let status = rig.status();
        assert_eq!(status.incarnation, of(&rig, 0));
        // There is no other node to pull from. So the next layout names the new store, and a
        // warning tells of the loss.
        assert!(
            !status.members[0].catching_up
                && status.warnings.iter().any(|warning| warning.contains("are gone"))
        );
    }

    /// A new holder may have pulled from this node once the node was fenced. It would miss a write
    /// minted afterwards.
    #[test]
    fn a_write_that_waits_for_its_row_while_the_layout_changes_is_refused_and_a_read_is_not() {
        let mut rig = Rig::start(COUNT);
        let place = place_in(rig.keyspace(), 1, COUNT);
        let operation = Operation::Enable.into();
        rig.peer_request(PeerRequest::Replica(ReplicaRequest::Mint {
            place: place.clone(),
            operation,
            expires_at: None,
            observed: None,
            dated_after: Default::default(),
            is_blind: true,
            offline: None,
            seen_totals: None,
        }));
        rig.peer_request(PeerRequest::Replica(ReplicaRequest::Get {
            place,
            have: None,
            bytes_max: None,
            footprint: None,
        }));
        assert_eq!((rig.refusals.len(), rig.node.cells.waiting_count()), (0, 2));

        let role = RoleChange { weight: Some(50), ..RoleChange::default() };
        rig.request(ClientRequest::Cluster(ClusterRequest::ChangeLayout(LayoutChange::Set {
            node: NodeId(1),
            role,
            staged: false,
        })))
        .unwrap();
        assert_eq!(
            (rig.refusals.as_slice(), rig.node.cells.waiting_count()),
            (&[Refusal::UnknownView][..], 1)
        );
    }
}
