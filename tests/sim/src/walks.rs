//! Anti-entropy alone: a few replicas with real stores, repair modules and servers, but without
//! gossip, layouts or clients.
//!
//! Shape: messages and the work of the disks happen in random order. Time passes only when nothing
//! else is left to do. A *walk* is one comparison of a partition's Merkle trees, and a *side* is
//! one replica. A test can act between any two steps of a walk, and count every byte.

pub mod history;
mod side;

use std::time::Duration;

use shoal_core::repair::{HeldData, Holding, RegionMap, RepairConfig, RepairInput};
use shoal_protocol::address::Place;
use shoal_protocol::causality::Dot;
use shoal_protocol::codec;
use shoal_protocol::id::{Actor, KeyspaceId, NodeId, Partition, ReplicationClass, RequestId};
use shoal_protocol::object::{Mint, Object, Operation, Value, bind};
use shoal_protocol::peer::{PeerRequest, PeerResponse};
use shoal_protocol::time::{Day, Hlc, Instant};
use shoal_storage::{Fanout, RowKey};

pub use self::side::Side;
use crate::cluster::dice::Dice;
use crate::cluster::disk::SimDisk;
use crate::storage::partition;

/// Some replicas of the same partitions. The id of each node is its index.
pub struct Replicas {
    pub sides: Vec<Side>,
    pub dice: Dice,
    /// Encoded bytes of all messages so far.
    pub wire_bytes: u64,
    /// The region of each side, which `hold` tells it; empty without regions.
    pub regions: Vec<&'static str>,
    /// The bytes that were sent to another region.
    pub far_bytes: u64,
    pub loss_percent: u32,
    /// Changes each response on its way.
    pub tamper: fn(&mut PeerResponse),
    partitions: Vec<Partition>,
    in_flight: Vec<(usize, WalkMessage)>,
}

/// The settings of all replicas.
#[derive(Clone, Copy, Debug, Default)]
pub struct WalkSettings {
    pub repair: RepairConfig,
    pub fanout: Fanout,
}

/// The index of the side that asks, and its id for the request.
type Asker = (usize, RequestId);

enum WalkMessage {
    Request(Asker, Day, PeerRequest),
    Response(RequestId, PeerResponse),
    Notice(NodeId, Partition),
}

impl WalkMessage {
    fn bytes(&self) -> u64 {
        match self {
            Self::Request(_, _, request) => codec::encode(request).len() as u64,
            Self::Response(_, response) => codec::encode(response).len() as u64,
            Self::Notice(..) => 0,
        }
    }
}

impl Replicas {
    /// Starts empty replicas, which do not know of each other yet.
    #[must_use]
    pub fn new(
        count: usize,
        partitions: Vec<Partition>,
        settings: WalkSettings,
        mut dice: Dice,
    ) -> Self {
        let sides = (0..count)
            .map(|index| Side::open(index, SimDisk::default(), settings, &mut dice))
            .collect();
        let in_flight = Vec::new();
        let mut replicas = Self {
            sides,
            dice,
            wire_bytes: 0,
            regions: Vec::new(),
            far_bytes: 0,
            loss_percent: 0,
            tamper: |_| {},
            partitions,
            in_flight,
        };
        for index in 0..count {
            replicas.hold(index, false);
        }
        replicas
    }

    /// Tells a side that it holds all partitions, or that they have moved to other nodes.
    pub fn hold(&mut self, index: usize, is_leftover: bool) {
        let holding = Holding {
            others: self.others(index).collect(),
            heal_count: 1,
            is_leftover,
            ..Holding::default()
        };
        let partitions =
            self.partitions.iter().map(|partition| (*partition, holding.clone())).collect();
        let mut regions = RegionMap::default();
        for (node, region) in (0..).map(NodeId).zip(&self.regions) {
            regions
                .far
                .extend((*region != self.regions[index]).then(|| (node, (*region).to_owned())));
            for partition in &self.partitions {
                regions.holders.entry(*partition).or_default().push(node);
            }
        }
        let held = HeldData {
            partitions,
            regions,
            keyspaces: [(CLASS, KEYSPACES.into())].into(),
            ..HeldData::default()
        };
        self.sides[index].tell(RepairInput::Held(held));
    }

    /// Lets a side reach the others, so that it soon begins an exchange with each.
    pub fn connect(&mut self, index: usize) {
        for node in self.others(index) {
            self.sides[index].tell(RepairInput::PeerUp(node));
        }
    }

    /// Replaces a side by a new process on this disk, without the others noticing.
    pub fn restart(&mut self, index: usize, disk: SimDisk) {
        let Side { settings, now, horizon, .. } = self.sides[index];
        self.sides[index] = Side::open(index, disk, settings, &mut self.dice);
        self.sides[index].now = now;
        self.sides[index].set_horizon(horizon);
        self.hold(index, false);

        // Responses to the earlier process have no connection any more.
        for side in self.sides.iter_mut() {
            side.settle();
        }
        self.collect();
        self.in_flight.retain(|(to, message)| match message {
            WalkMessage::Request((from, _), ..) => *from != index,
            WalkMessage::Response(..) | WalkMessage::Notice(..) => *to != index,
        });
    }

    /// Does everything that becomes due within a minute.
    pub fn run(&mut self) {
        let until = self.after(Duration::from_mins(1));
        while self.step(until) {}
    }

    #[must_use]
    pub fn after(&self, time: Duration) -> Instant {
        self.sides[0].now + time
    }

    /// Delivers one message, lets one disk work, or lets time pass. Returns false if nothing is due
    /// before `until`.
    pub fn step(&mut self, until: Instant) -> bool {
        self.collect();
        let busy: Vec<usize> =
            (0..self.sides.len()).filter(|index| self.sides[*index].has_work()).collect();
        let drawn = self.dice.index(busy.len() + self.in_flight.len());
        if let Some(index) = busy.get(drawn) {
            self.sides[*index].work();
        } else if !self.in_flight.is_empty() {
            let (to, mut message) = self.in_flight.swap_remove(drawn - busy.len());
            if let WalkMessage::Response(_, response) = &mut message {
                (self.tamper)(response);
            }
            self.wire_bytes += message.bytes();
            if !self.dice.percent(self.loss_percent) {
                self.sides[to].receive(message);
            }
        } else {
            let next = self.sides.iter().filter_map(|side| side.repair.next_deadline()).min();
            let Some(at) = next.filter(|at| *at < until) else { return false };
            for side in &mut self.sides {
                side.now = side.now.max(at);
                side.tell(RepairInput::Tick);
            }
        }
        true
    }

    fn collect(&mut self) {
        for (from, side) in self.sides.iter_mut().enumerate() {
            let far = side
                .outbox
                .iter()
                .filter(|(to, _)| self.regions.get(*to) != self.regions.get(from));
            self.far_bytes += far.map(|(_, message)| message.bytes()).sum::<u64>();
            self.in_flight.append(&mut side.outbox);
        }
    }

    fn others(&self, index: usize) -> impl Iterator<Item = NodeId> + use<> {
        (0..self.sides.len()).filter(move |other| *other != index).map(|other| NodeId(other as u64))
    }
}

/// Returns the keys with these numbers, in a collection that belongs to `storage::partition`.
pub fn keys(keyspace: KeyspaceId, numbers: impl IntoIterator<Item = u64>) -> Vec<RowKey> {
    let mut places =
        (0..).map(|n: u32| Place { keyspace, collection: n.to_string().into(), key: "k".into() });
    let first = places
        .find(|place| place.partition(CLASS) == partition())
        .expect("some collection is in each partition");
    let key = |number| {
        RowKey::new(partition(), &Place { key: format!("{number:08}").into(), ..first.clone() })
    };
    numbers.into_iter().map(key).collect()
}

/// Returns a random value of about `bytes`, by a new actor that ends on this day.
pub fn value(dice: &mut Dice, last_day: Day, bytes: usize) -> Object {
    let dot = Dot { actor: Actor::incarnation(dice.number()).until(last_day), n: 1 };
    let text: Vec<String> =
        (0..bytes.div_ceil(16)).map(|_| format!("{:016x}", dice.number())).collect();
    let put = Operation::Put { value: Value::json(format!("\"{}\"", text.concat())) };
    bind(&put, &Mint { dot, prev: 0, hlc: Hlc(1), total: None }, &Object::default())
        .expect("the put is valid")
}

pub const CLASS: ReplicationClass = partition().class;
pub const KEYSPACES: [KeyspaceId; 4] =
    [KeyspaceId(11), KeyspaceId(12), KeyspaceId(13), KeyspaceId(14)];
