//! One replica of `Replicas`. It connects store, repair and server as `shoal_core::node` does.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use shoal_core::repair::{Repair, RepairEffect, RepairInput, RowServer, ServeEffect, Shown};
use shoal_core::replica::{IncomingRequest, Replica, ReplicaEffect};
use shoal_protocol::address::Place;
use shoal_protocol::id::{Actor, KeyspaceId, Lsn, NodeId, Partition, RefillCount, RequestId};
use shoal_protocol::object::{Limits, Object};
use shoal_protocol::peer::{Applied, PeerRequest, PeerResponse, Refusal, StoreGeneration};
use shoal_protocol::repair::RepairRequest;
use shoal_protocol::time::{Day, Instant, Now, WallTime};
use shoal_storage::engine::{Engine, OpenOptions};
use shoal_storage::{Extent, IngestId, RepairEvent, RowKey, StoreBudget, StoreEffect};

use super::{Asker, CLASS, WalkMessage, WalkSettings};
use crate::cluster::dice::Dice;
use crate::cluster::disk::{SimDisk, Survival};
use crate::storage::{Rig, options, partition};

pub struct Side {
    pub disk: SimDisk,
    pub repair: Repair,
    pub replica: Replica<Asker>,
    pub conduct: Conduct,
    /// The partitions that were found equal or handed over, and those that were pulled.
    pub equal: Vec<Partition>,
    pub pulled: Vec<Partition>,
    /// Requests of peers for pages.
    pub pages_count: u64,
    pub(super) settings: WalkSettings,
    pub(super) now: Instant,
    pub(super) horizon: Day,
    pub(super) outbox: Vec<(usize, WalkMessage)>,
    index: usize,
    engine: Engine<SimDisk>,
    server: RowServer<Asker>,
    effects: Vec<StoreEffect>,
    ingests: BTreeMap<IngestId, RequestId>,
}

/// What the other modules of a node would decide.
#[derive(Debug, Default)]
pub struct Conduct {
    pub is_catching_up: bool,
    pub is_purging: bool,
    pub refuses_ingests: bool,
    pub refused_key: Option<Place>,
}

impl Side {
    pub(super) fn open(
        index: usize,
        disk: SimDisk,
        settings: WalkSettings,
        dice: &mut Dice,
    ) -> Self {
        let Rig { store, engine, out, .. } = open_store(&disk, settings);
        Self {
            disk,
            repair: Repair::new(NodeId(index as u64), settings.repair, dice.seed()),
            replica: Replica::new(dice.number(), store, Limits::default(), None)
                .expect("there are no refill counts"),
            conduct: Conduct::default(),
            equal: Vec::new(),
            pulled: Vec::new(),
            pages_count: 0,
            settings,
            now: Instant(0),
            horizon: Day::NONE,
            outbox: Vec::new(),
            index,
            engine,
            server: RowServer::new(dice.number()),
            effects: out,
            ingests: BTreeMap::new(),
        }
    }

    /// Writes ascending rows straight to the rows file.
    pub fn load(&mut self, rows: Vec<(RowKey, Bytes)>) {
        self.replica.store_mut().ingest(rows, &mut self.effects);
        self.settle();
    }

    /// Merges a delta into the memtable. `settle` syncs it.
    pub fn write(&mut self, key: &RowKey, delta: &Object) {
        self.replica.store_mut().apply(key, delta, delta.encode(), &mut self.effects);
    }

    /// Begins a flush.
    pub fn flush(&mut self) {
        self.replica.store_mut().flush_all(&mut self.effects);
    }

    /// Removes the rows of a keyspace, as tombstone GC would.
    pub fn purge(&mut self, keyspace: KeyspaceId) {
        self.settle();
        let extent = Extent { partition: partition(), keyspace: Some(keyspace) };
        self.replica.store_mut().drop_rows(extent, Lsn(u64::MAX), &mut self.effects);
        self.settle();
    }

    /// Loses the rows of a keyspace, and counts the loss.
    pub fn lose(&mut self, keyspace: KeyspaceId) {
        self.server.lost(&[partition()].into());
        self.tell(RepairInput::LostRows([partition()].into()));
        self.purge(keyspace);
    }

    pub fn set_horizon(&mut self, horizon: Day) {
        self.horizon = horizon;
        self.tell(RepairInput::Horizon(horizon));
    }

    pub fn end_snapshots(&mut self) {
        for effect in self.server.expire(Instant(u64::MAX)) {
            self.serve(effect);
        }
    }

    /// Returns the objects that a loss of power would leave of these keys.
    #[must_use]
    pub fn durable(&self, keys: &[RowKey]) -> Vec<Object> {
        let mut rig = open_store(&self.disk.crash_copy(Survival::Nothing, 0), self.settings);
        keys.iter().map(|key| rig.read(key).unwrap_or_default()).collect()
    }

    /// Lets the disk do all its work.
    pub fn settle(&mut self) {
        while self.has_work() {
            self.work();
        }
    }

    pub fn tell(&mut self, input: RepairInput) {
        let mut effects = Vec::new();
        self.repair.handle(self.now, input, &mut effects);
        for effect in effects {
            match effect {
                RepairEffect::Request { to, request_id, request, .. } => {
                    let message =
                        WalkMessage::Request((self.index, request_id), self.horizon, request);
                    self.send(to.0 as usize, message);
                }
                RepairEffect::Ingest { request_id, .. } if self.conduct.refuses_ingests => {
                    self.respond(
                        (self.index, request_id),
                        PeerResponse::Refused(Refusal::NotSynced),
                    );
                }
                RepairEffect::Ingest { request_id, rows } => {
                    let id = self.replica.ingest(rows).expect("the store serves");
                    self.ingests.insert(id, request_id);
                    self.take_effects(Vec::new());
                }
                RepairEffect::Equal { partition, .. }
                | RepairEffect::HandedOver { partition, .. } => self.equal.push(partition),
                RepairEffect::Pulled { partition, .. } => self.pulled.push(partition),
                RepairEffect::PassOn { partition, by, target } => {
                    self.send(by.0 as usize, WalkMessage::Notice(target, partition))
                }
                _ => {}
            }
        }
    }

    pub(super) fn has_work(&self) -> bool {
        !self.effects.is_empty()
    }

    pub(super) fn work(&mut self) {
        for done in self.engine.perform(std::mem::take(&mut self.effects)) {
            let mut effects = Vec::new();
            self.replica.stored(self.clock(), done, &mut effects);
            self.take_effects(effects);
        }
    }

    pub(super) fn receive(&mut self, message: WalkMessage) {
        match message {
            WalkMessage::Notice(peer, partition) => {
                self.tell(RepairInput::Lost { peer, partitions: [partition].into() })
            }
            WalkMessage::Response(request_id, response) => {
                self.tell(RepairInput::Response { request_id, response })
            }
            WalkMessage::Request(from, horizon, _) if horizon != self.horizon => {
                self.respond(from, PeerResponse::Refused(Refusal::OtherEpoch));
            }
            WalkMessage::Request(from, _, PeerRequest::Repair(request)) => {
                let Conduct { is_catching_up, is_purging, .. } = self.conduct;
                self.pages_count +=
                    u64::from(from.0 != self.index && matches!(request, RepairRequest::Page(_)));
                let shown = request
                    .partitions()
                    .iter()
                    .copied()
                    .filter(|_| from.0 == self.index || !is_catching_up)
                    .collect();
                let walking = self.repair.walking(NodeId(from.0 as u64));
                let shown = Shown { shown, walking, behind: self.repair.behind(), is_purging };
                let effects = self.server.handle_request(self.now, from, request, shown);
                for effect in effects {
                    self.serve(effect);
                }
            }
            WalkMessage::Request(from, _, PeerRequest::Replica(request))
                if request.place() != self.conduct.refused_key.as_ref() =>
            {
                let partition = request.partition(CLASS);
                let deadline = self.now + Duration::from_secs(15);
                let mut effects = Vec::new();
                let incoming = IncomingRequest::new(from, deadline, partition, None, request);
                self.replica.handle_request(self.clock(), incoming, &mut effects);
                self.take_effects(effects);
            }
            WalkMessage::Request(from, ..) => {
                self.respond(from, PeerResponse::Refused(Refusal::Malformed))
            }
        }
    }

    fn take_effects(&mut self, effects: Vec<ReplicaEffect<Asker>>) {
        self.effects.extend(self.replica.store_effects());
        for effect in effects {
            match effect {
                ReplicaEffect::Respond { to, response } => self.respond(to, response),
                ReplicaEffect::Ack { to, lsn, .. } => {
                    let store = StoreGeneration {
                        generation: 0,
                        incarnation: Actor(1),
                        refill: RefillCount(0),
                    };
                    self.respond(
                        to,
                        PeerResponse::Applied(Applied { store, lsn, known: Vec::new() }),
                    );
                }
                ReplicaEffect::Repair(RepairEvent::Tree { id, result }) => {
                    if let Some(effect) = self.server.on_read(self.now, id, result) {
                        self.serve(effect);
                    }
                }
                ReplicaEffect::Repair(RepairEvent::Ingested { id, .. }) => {
                    if let Some(request_id) = self.ingests.remove(&id) {
                        self.tell(RepairInput::Ingested { request_id });
                    }
                }
                ReplicaEffect::Failed(failure) => panic!("{failure}"),
                _ => {}
            }
        }
    }

    fn serve(&mut self, effect: ServeEffect<Asker>) {
        match effect {
            ServeEffect::Respond { to, response } => self.respond(to, response),
            ServeEffect::Store(work) => {
                self.replica.store_mut().work_on_tree(work, &mut self.effects)
            }
        }
    }

    fn respond(&mut self, to: Asker, response: PeerResponse) {
        self.send(to.0, WalkMessage::Response(to.1, response));
    }

    fn send(&mut self, to: usize, message: WalkMessage) {
        if to == self.index { self.receive(message) } else { self.outbox.push((to, message)) }
    }

    const fn clock(&self) -> Now {
        Now { instant: self.now, wall: WallTime(0) }
    }
}

fn open_store(disk: &SimDisk, settings: WalkSettings) -> Rig {
    let options = OpenOptions { fanout: settings.fanout, cache_bytes: 16 << 20, ..options() };
    let mut rig = Rig::open_within(disk, &options, StoreBudget::default()).expect("the disk works");
    rig.settle();
    rig
}
