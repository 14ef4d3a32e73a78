//! The stores, repair modules and servers of two nodes, connected without a network.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use shoal_core::repair::{
    HeldData, Holding, KEYS_BYTES_MAX, QueryId, Repair, RepairConfig, RepairEffect, RepairInput, RowServer,
    ServeEffect, Shown,
};
use shoal_core::replica::{IncomingRequest, Replica, ReplicaEffect};
use shoal_protocol::codec;
use shoal_protocol::id::{
    Actor, KeyspaceId, Lsn, NodeId, PARTITIONS_COUNT, Partition, RefillCount, ReplicationClass, RequestId,
};
use shoal_protocol::object::{DigestKey, Limits, Object};
use shoal_protocol::peer::{Applied, PeerRequest, PeerResponse, StoreGeneration};
use shoal_protocol::repair::{RepairRequest, RepairResponse};
use shoal_protocol::time::{Instant, Now, WallTime};
use shoal_server::os::disk::DirectoryDisk;
use shoal_storage::engine::wal::WalOptions;
use shoal_storage::engine::{Doubt, Engine, OpenOptions};
use shoal_storage::{
    CellId, CellPlace, IngestId, KeysId, KeysRequest, RepairEvent, RowKey, Store, StoreBudget, StoreDone, StoreEffect,
};

use crate::Outcome;

/// Bytes of requests and responses between the nodes, by subject.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Traffic {
    pub(crate) roots: u64,
    pub(crate) tree_nodes: u64,
    pub(crate) keys: u64,
    pub(crate) objects: u64,
    pub(crate) messages: u64,
}

/// Two connected nodes.
pub(crate) struct Pair {
    sides: [Side; 2],
    now: Instant,
    todo: VecDeque<(usize, Todo)>,
    traffic: Traffic,
    _directories: [tempfile::TempDir; 2],
}

struct Side {
    replica: Replica<Requester>,
    engine: Engine<DirectoryDisk>,
    repair: Repair,
    server: RowServer<Requester>,
    flushes: BTreeMap<QueryId, Lsn>,
    ingests: BTreeMap<IngestId, RequestId>,
    /// Effects for the engine, performed together so that their WAL records are synced together.
    effects: Vec<StoreEffect>,
}

/// The node that sent a request, and its id for it.
type Requester = (usize, RequestId);

enum Todo {
    Repair(RepairInput),
    Stored(StoreDone),
    Serve(ServeEffect<Requester>),
    Replica(ReplicaEffect<Requester>),
}

impl Pair {
    pub(crate) fn open() -> Outcome<Self> {
        let directories = [tempfile::tempdir()?, tempfile::tempdir()?];
        let sides = [Side::open(0, &directories[0])?, Side::open(1, &directories[1])?];
        let now = Instant(1_000_000);
        let mut pair =
            Self { sides, now, todo: VecDeque::new(), traffic: Traffic::default(), _directories: directories };
        for index in 0..2 {
            let holding = Holding { others: [node(1 - index)].into(), heal_count: 1, is_leftover: false };
            let partitions = (0..PARTITIONS_COUNT).map(|index| (Partition { class: CLASS, index }, holding.clone()));
            let held = HeldData {
                consistent: [].into(),
                partitions: partitions.collect(),
                keyspaces: [(CLASS, [KeyspaceId(1)].into())].into(),
            };
            pair.todo.push_back((index, Todo::Repair(RepairInput::Held(held))));
        }
        pair.run()?;
        Ok(pair)
    }

    /// Loads rows into both nodes, bypassing the WAL.
    pub(crate) fn load(&mut self, rows: &[(RowKey, Bytes)]) -> Outcome<()> {
        for side in &mut self.sides {
            side.replica.store_mut().ingest(rows.to_vec(), &mut side.effects).ok_or("no store")?;
        }
        self.run()
    }

    /// Overwrites keys on the second node only.
    pub(crate) fn overwrite(&mut self, changes: &[(RowKey, Object)]) -> Outcome<()> {
        for changes in changes.chunks(GROUP) {
            for (key, object) in changes {
                let side = &mut self.sides[1];
                side.replica.store_mut().apply(key, object, object.encode(), &mut side.effects);
            }
            self.run()?;
        }
        let side = &mut self.sides[1];
        side.replica.store_mut().flush_all(&mut side.effects);
        self.run()
    }

    /// Runs one exchange of the first node with the second.
    pub(crate) fn exchange(&mut self) -> Outcome<Traffic> {
        self.traffic = Traffic::default();
        let before = self.sides[0].repair.metrics().exchanges_count;
        self.todo.push_back((0, Todo::Repair(RepairInput::PeerDown(node(1)))));
        self.todo.push_back((0, Todo::Repair(RepairInput::PeerUp(node(1)))));
        loop {
            self.run()?;
            // A later tick would begin the next exchange before this one is measured.
            if self.sides[0].repair.metrics().exchanges_count > before {
                return Ok(self.traffic);
            }
            let next = self.sides[0].repair.next_deadline().ok_or("nothing is due")?;
            self.now = self.now.max(next);
            self.todo.push_back((0, Todo::Repair(RepairInput::Tick)));
        }
    }

    /// Checks that both nodes have the same data.
    pub(crate) fn check(&mut self) -> Outcome<()> {
        let silent = self.exchange()?;
        if silent.objects > 0 { Err("the nodes still differ after an exchange".into()) } else { Ok(()) }
    }

    fn run(&mut self) -> Outcome<()> {
        while let Some((index, todo)) = self.next() {
            match todo {
                Todo::Repair(input) => {
                    let mut effects = Vec::new();
                    self.sides[index].repair.handle(self.now, input, &mut effects);
                    for effect in effects {
                        self.repair(index, effect)?;
                    }
                }
                Todo::Stored(done) => {
                    let now = self.clock();
                    let mut effects = Vec::new();
                    let side = &mut self.sides[index];
                    side.replica.stored(now, done, &mut effects);
                    side.effects.extend(side.replica.store_effects());
                    self.todo.extend(effects.into_iter().map(|effect| (index, Todo::Replica(effect))));
                }
                Todo::Serve(effect) => self.serve(index, effect),
                Todo::Replica(effect) => self.replica(index, effect)?,
            }
        }
        Ok(())
    }

    /// Returns the next event. If there is none, the engines perform their effects first.
    fn next(&mut self) -> Option<(usize, Todo)> {
        if self.todo.is_empty() {
            for (index, side) in self.sides.iter_mut().enumerate() {
                let done = side.engine.perform(std::mem::take(&mut side.effects));
                self.todo.extend(done.into_iter().map(|done| (index, Todo::Stored(done))));
            }
        }
        self.todo.pop_front()
    }

    fn clock(&self) -> Now {
        Now { instant: self.now, wall: WallTime(1_800_000_000_000) }
    }

    fn repair(&mut self, index: usize, effect: RepairEffect) -> Outcome<()> {
        match effect {
            RepairEffect::Request { to, request_id, request, deadline } => {
                let at = usize::from(to == node(1));
                if at != index {
                    let about = match &request {
                        PeerRequest::Repair(RepairRequest::Roots { .. }) => &mut self.traffic.roots,
                        PeerRequest::Repair(RepairRequest::Nodes { .. }) => &mut self.traffic.tree_nodes,
                        PeerRequest::Repair(RepairRequest::Keys { .. }) => &mut self.traffic.keys,
                        _ => &mut self.traffic.objects,
                    };
                    *about += codec::encode(&request).len() as u64;
                    self.traffic.messages += 1;
                }
                self.handle_request(at, (index, request_id), deadline, request);
            }
            RepairEffect::Ingest { request_id, rows, .. } => {
                let side = &mut self.sides[index];
                let id = side.replica.store_mut().ingest(rows, &mut side.effects).ok_or("no store")?;
                side.ingests.insert(id, request_id);
            }
            RepairEffect::Verify(_)
            | RepairEffect::StoreScrubPosition(_)
            | RepairEffect::Release { .. }
            | RepairEffect::Pulled { .. }
            | RepairEffect::NotPulled { .. }
            | RepairEffect::Equal { .. }
            | RepairEffect::NoSource(_)
            | RepairEffect::Heal { .. }
            | RepairEffect::Refill(_) => {}
        }
        Ok(())
    }

    fn handle_request(&mut self, at: usize, from: Requester, deadline: Instant, request: PeerRequest) {
        let side = &mut self.sides[at];
        let request = match request {
            PeerRequest::Repair(request) => request,
            PeerRequest::Replica(request) => {
                let partition = request.partition(CLASS);
                let now = Now { instant: self.now, wall: WallTime(1_800_000_000_000) };
                let mut effects = Vec::new();
                side.replica.handle_request(
                    now,
                    IncomingRequest { from, deadline, partition, principal: None, request },
                    &mut effects,
                );
                side.effects.extend(side.replica.store_effects());
                return self.todo.extend(effects.into_iter().map(|effect| (at, Todo::Replica(effect))));
            }
            PeerRequest::Node(_) => panic!("repair does not send {request:?}"),
        };
        let mut effects = Vec::new();
        let shown = request.partitions().iter().copied().collect();
        side.server.handle_request(from, request, Shown { shown, complete: BTreeSet::new() }, &mut effects);
        self.todo.extend(effects.into_iter().map(|effect| (at, Todo::Serve(effect))));
    }

    fn serve(&mut self, index: usize, effect: ServeEffect<Requester>) {
        let side = &mut self.sides[index];
        match effect {
            ServeEffect::LostRows(partition) => panic!("{partition:?} has lost rows"),
            ServeEffect::Respond { to, response } => return self.respond(index, to, response),
            ServeEffect::Flush { query_id, .. } => {
                let lsn = side.replica.store_mut().flush_all(&mut side.effects);
                side.flushes.insert(query_id, lsn);
            }
            ServeEffect::List(_) => side.replica.store().list_partitions(&mut side.effects),
            ServeEffect::Digests(partition) => side.replica.store().read_digests(partition, &mut side.effects),
            ServeEffect::Keys { query_id, partition, buckets, after, paging } => {
                let id = KeysId(query_id);
                let request = KeysRequest { id, partition, buckets, after, paging, bytes_max: KEYS_BYTES_MAX };
                side.replica.store().list_keys(request, &mut side.effects);
            }
        }
        self.finish_flushes(index);
    }

    fn finish_flushes(&mut self, index: usize) {
        let side = &mut self.sides[index];
        let mut effects = Vec::new();
        let through = side.replica.store().flushed_through();
        let done: Vec<_> = side.flushes.extract_if(.., |_, lsn| *lsn <= through).collect();
        done.into_iter().for_each(|(query_id, _)| side.server.flushed(query_id, &mut effects));
        self.todo.extend(effects.into_iter().map(|effect| (index, Todo::Serve(effect))));
    }

    fn replica(&mut self, index: usize, effect: ReplicaEffect<Requester>) -> Outcome<()> {
        match effect {
            ReplicaEffect::Respond { to, response } => self.respond(index, to, response),
            ReplicaEffect::Ack { to, lsn, .. } => {
                let store = StoreGeneration { generation: 0, incarnation: Actor(1), refill: RefillCount(0) };
                let applied = Applied { store, cell: 0, lsn, known: Vec::new() };
                self.respond(index, to, PeerResponse::Applied(applied));
            }
            ReplicaEffect::Failed(failure) => return Err(failure.into()),
            ReplicaEffect::Repair(event) => self.stored(index, event),
            ReplicaEffect::Persisted(_)
            | ReplicaEffect::Dropped { .. }
            | ReplicaEffect::Leased
            | ReplicaEffect::Voted { .. }
            | ReplicaEffect::ChangedKeys { .. }
            | ReplicaEffect::Reopened { .. }
            | ReplicaEffect::Damaged(_)
            | ReplicaEffect::Refilled => {}
        }
        Ok(())
    }

    fn stored(&mut self, index: usize, event: RepairEvent) {
        let side = &mut self.sides[index];
        let mut effects = Vec::new();
        match event {
            RepairEvent::Digests { partition, digests } => side.server.digests_read(partition, &digests, &mut effects),
            RepairEvent::Partitions { partitions } => side.server.listed(CellId::HOME, partitions, &mut effects),
            RepairEvent::Keys { id, keys } => side.server.keys_read(id.0, keys, &mut effects),
            RepairEvent::Flushed => {
                side.server.changed(CellId::HOME, None);
                self.finish_flushes(index);
            }
            RepairEvent::Ingested { id, .. } => {
                side.server.changed(CellId::HOME, None);
                if let Some(request_id) = side.ingests.remove(&id) {
                    self.todo.push_back((index, Todo::Repair(RepairInput::Ingested { request_id })));
                }
            }
            other => panic!("unexpected event {other:?}"),
        }
        self.todo.extend(effects.into_iter().map(|effect| (index, Todo::Serve(effect))));
    }

    fn respond(&mut self, at: usize, to: Requester, response: PeerResponse) {
        let (index, request_id) = to;
        if at != index {
            let about = match &response {
                PeerResponse::Repair(RepairResponse::Roots(_)) => &mut self.traffic.roots,
                PeerResponse::Repair(RepairResponse::Nodes(_)) => &mut self.traffic.tree_nodes,
                PeerResponse::Repair(RepairResponse::Keys { .. }) => &mut self.traffic.keys,
                _ => &mut self.traffic.objects,
            };
            *about += codec::encode(&response).len() as u64;
            self.traffic.messages += 1;
        }
        self.todo.push_back((index, Todo::Repair(RepairInput::Response { request_id, response })));
    }
}

impl Side {
    fn open(index: usize, directory: &tempfile::TempDir) -> Outcome<Self> {
        let options = OpenOptions {
            node: node(index),
            cluster: None,
            place: CellPlace::ALONE,
            incarnation: Actor::incarnation(index as u64 + 1),
            cache_bytes: 64 << 20,
            wal: WalOptions::default(),
            reserve_bytes: 0,
            fanout: shoal_storage::Fanout::default(),
            compaction_bytes_min: 1 << 20,
            feed_bytes_min: 1 << 20,
            doubt: Doubt::Nothing,
        };
        let (engine, recovered) = Engine::open(&DirectoryDisk::open(directory.path())?, &options)?;

        let mut effects = Vec::new();
        let mut store = Store::new(StoreBudget::default(), recovered, &mut effects);
        store.set_digest_key(DigestKey([7; 32]), &mut effects);

        let config = RepairConfig {
            bytes_per_s: 1 << 50,
            objects_per_s: 1 << 40,
            scrub_period_s: 1 << 30,
            ..RepairConfig::default()
        };
        Ok(Self {
            replica: Replica::new(index as u64, store, Limits::default(), None)?,
            engine,
            repair: Repair::new(node(index), config, [index as u8; 32]),
            server: RowServer::new(1),
            flushes: BTreeMap::new(),
            ingests: BTreeMap::new(),
            effects,
        })
    }
}

fn node(index: usize) -> NodeId {
    NodeId(index as u64 + 1)
}

/// The replication class of all keys: two replicas.
pub(crate) const CLASS: ReplicationClass = ReplicationClass { n: 2, r: 0, w: 0 };
/// Writes per sync.
const GROUP: usize = 1_000;
