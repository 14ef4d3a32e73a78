//! Simulation of several nodes' cluster metadata, with an unreliable network and crashes that lose
//! unsynced data.
//!
//! Shape: virtual time. The seed decides which messages are lost, duplicated or delayed, which
//! connections are cut, and which nodes crash while a `Persist` is open (which may or may not reach
//! the disk) and restart. Then all faults end.
//! Checked at every step: no two formed layouts are ever visible, on one node or on different ones.

mod areas;
mod formation;
mod indexes;
mod intents;
mod keyspaces;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};
use shoal_protocol::error::RequestError;
use shoal_protocol::id::{Actor, LayoutId, NodeId, RequestId};
use shoal_protocol::layout::NodeRole;
use shoal_protocol::time::{Instant, Now, WallTime};

use super::*;

#[derive(Clone, Debug)]
enum SimEvent {
    Input { to: usize, boot: u32, input: MetadataInput },
    Synced { node: usize, boot: u32, version: u64, state: MetadataBlob },
    Wake { node: usize },
    Crash { node: usize },
    Start { node: usize },
    Link { a: usize, b: usize, is_up: bool },
}

#[derive(Default)]
struct Machine {
    metadata: Option<ClusterMetadata>,
    boot: u32,
    disk: BTreeMap<String, Bytes>,
    spreading: Option<Bytes>,
    writing: Option<MetadataBlob>,
    wipes: u64,
}

#[derive(Clone, Copy)]
struct Setup {
    nodes_count: usize,
    expect: usize,
    /// The node that all others use as their seed.
    seed_node: usize,
}

struct World {
    setup: Setup,
    rng: ChaCha8Rng,
    now: Instant,
    /// Faults happen until this time.
    chaos_end: Instant,
    queue: BTreeMap<(Instant, u64), SimEvent>,
    events_count: u64,
    machines: Vec<Machine>,
    links: BTreeSet<(usize, usize)>,
    formed: BTreeSet<LayoutId>,
    verdicts: BTreeMap<RequestId, KeyspaceResult>,
    intended: BTreeMap<RequestId, Result<(), RequestError>>,
    requests_count: u64,
}

const CHAOS: Duration = Duration::from_secs(20);
/// Duration of a history: `CHAOS`, and time to settle.
const RUN: Duration = Duration::from_secs(60);
const SETTLE: Duration = Duration::from_secs(6);
const SEED: &str = "seed:7400";

fn node_id(index: usize) -> NodeId {
    NodeId(index as u64 + 1)
}

impl World {
    fn new(seed: u64, setup: Setup) -> Self {
        let mut world = Self {
            setup,
            rng: ChaCha8Rng::seed_from_u64(seed),
            now: Instant(0),
            chaos_end: Instant(0),
            queue: BTreeMap::new(),
            events_count: 0,
            machines: (0..setup.nodes_count).map(|_| Machine::default()).collect(),
            links: BTreeSet::new(),
            formed: BTreeSet::new(),
            verdicts: BTreeMap::new(),
            intended: BTreeMap::new(),
            requests_count: 0,
        };
        for node in 0..setup.nodes_count {
            world.at(Instant(0), SimEvent::Start { node });
            for other in 0..node {
                let first = world.below(3_000_000);
                world.at(Instant(first), SimEvent::Link { a: other, b: node, is_up: true });
            }
        }
        world
    }

    fn below(&mut self, limit: u64) -> u64 {
        self.rng.next_u64() % limit
    }

    fn at(&mut self, when: Instant, event: SimEvent) {
        self.events_count += 1;
        self.queue.insert((when, self.events_count), event);
    }

    /// Schedules crashes, cuts, losses, duplicates and delays for the next `CHAOS`. Afterwards all
    /// nodes run and are connected.
    fn add_faults(&mut self, count: usize) {
        self.chaos_end = self.now + CHAOS;
        let nodes_count = self.setup.nodes_count as u64;
        for _ in 0..count {
            let when = Instant(self.now.0 + self.below(CHAOS.as_micros() as u64));
            let again = Instant((when.0 + self.below(3_000_000)).min(self.chaos_end.0));
            let a = self.below(nodes_count) as usize;
            let b = self.below(nodes_count) as usize;
            if a == b {
                self.at(when, SimEvent::Crash { node: a });
                self.at(again, SimEvent::Start { node: a });
            } else {
                self.at(when, SimEvent::Link { a, b, is_up: false });
                self.at(again, SimEvent::Link { a, b, is_up: true });
            }
        }
    }

    fn run_for(&mut self, time: Duration) {
        self.run_until(self.now + time);
    }

    fn run_until(&mut self, end: Instant) {
        while let Some(entry) = self.queue.first_entry() {
            if entry.key().0 > end {
                break;
            }
            let ((when, _), event) = entry.remove_entry();
            self.now = when;
            self.step(event);
        }
        self.now = end;
    }

    fn step(&mut self, event: SimEvent) {
        match event {
            SimEvent::Input { to, boot, input } => {
                if self.machines[to].boot == boot {
                    self.handle(to, input);
                }
            }
            SimEvent::Synced { node, boot, version, state } => {
                if self.machines[node].boot == boot && self.machines[node].metadata.is_some() {
                    self.machines[node].disk.insert(state.name.into(), state.bytes);
                    self.machines[node].writing = None;
                    self.handle(node, MetadataInput::Persisted { version });
                }
            }
            SimEvent::Wake { node } => {
                let due =
                    self.machines[node].metadata.as_ref().and_then(ClusterMetadata::next_deadline);
                if due.is_some_and(|due| due <= self.now) {
                    self.handle(node, MetadataInput::Tick);
                }
            }
            SimEvent::Crash { node } => self.crash(node),
            SimEvent::Start { node } => self.start(node),
            SimEvent::Link { a, b, is_up } => self.link(a, b, is_up),
        }
    }

    fn crash(&mut self, node: usize) {
        let has_landed = self.below(2) == 0;
        let machine = &mut self.machines[node];
        if machine.metadata.take().is_some() {
            let written = machine.writing.take();
            if has_landed && let Some(blob) = written {
                machine.disk.insert(blob.name.into(), blob.bytes);
            }
            for other in 0..self.setup.nodes_count {
                self.handle(other, MetadataInput::PeerDown(node_id(node)));
            }
        }
    }

    fn start(&mut self, node: usize) {
        let mut seed = [0; 32];
        self.rng.fill_bytes(&mut seed);
        let incarnation = self.incarnation(node);
        let machine = &mut self.machines[node];
        if machine.metadata.is_some() {
            return;
        }

        machine.boot += 1;
        let config = MetadataConfig {
            node: node_id(node),
            role: NodeRole::active("z"),
            incarnation,
            join: JoinMode::Auto,
            formation: FormationConfig {
                expect: self.setup.expect,
                seeds: vec![SEED.into()],
                found_alone: false,
            },
            seed,
        };
        machine.metadata = Some(
            ClusterMetadata::open(config, &machine.disk, machine.spreading.as_deref()).unwrap(),
        );

        self.handle(node, MetadataInput::Tick);
        self.prove(node);
        if node == self.setup.seed_node {
            self.handle(node, MetadataInput::SeedFound { seed: SEED.into(), node: node_id(node) });
        }
        for (a, b) in self.links.clone() {
            self.greet(a, b);
            self.greet(b, a);
        }
    }

    fn incarnation(&self, node: usize) -> Actor {
        Actor(node as u64 + 100 + 1_000 * self.machines[node].wipes)
    }

    fn link(&mut self, a: usize, b: usize, is_up: bool) {
        let pair = (a.min(b), a.max(b));
        if is_up && self.links.insert(pair) {
            self.greet(a, b);
            self.greet(b, a);
        } else if !is_up && self.links.remove(&pair) {
            self.handle(a, MetadataInput::PeerDown(node_id(b)));
            self.handle(b, MetadataInput::PeerDown(node_id(a)));
        }
    }

    fn greet(&mut self, me: usize, other: usize) {
        if self.machines[other].metadata.is_some() {
            let node = node_id(other);
            let incarnation = self.incarnation(other);
            self.handle(
                me,
                MetadataInput::PeerUp { node, role: NodeRole::active("z"), incarnation },
            );
            if other == self.setup.seed_node {
                self.handle(me, MetadataInput::SeedFound { seed: SEED.into(), node });
            }
        }
    }

    fn handle(&mut self, node: usize, input: MetadataInput) {
        let now = Now {
            instant: self.now,
            wall: WallTime(1_000 + self.now.0 / 1_000 + node as u64 * 50),
        };
        let Some(metadata) = self.machines[node].metadata.as_mut() else { return };
        let mut effects = Vec::new();
        metadata.handle(now, input, &mut effects);
        self.formed.extend(metadata.state().formed().map(Layout::id));
        assert!(self.formed.len() <= 1, "two first layouts are formed: {:?}", self.formed);
        if let Some(due) = metadata.next_deadline() {
            self.at(due.max(self.now), SimEvent::Wake { node });
        }
        for effect in effects {
            self.perform(node, effect);
        }
        if self.machines[node].metadata.as_ref().is_some_and(ClusterMetadata::is_superseded) {
            self.machines[node].wipes += 1;
            let incarnation = self.incarnation(node);
            self.handle(node, MetadataInput::Replaced { incarnation, is_intact: false });
            self.prove(node);
        }
    }

    /// Proves the store's state after a delay, as members need time to respond whether they know
    /// more of it.
    fn prove(&mut self, node: usize) {
        let when = Instant(self.now.0 + self.below(400_000));
        let boot = self.machines[node].boot;
        self.at(when, SimEvent::Input { to: node, boot, input: MetadataInput::Confirmed });
    }

    fn perform(&mut self, node: usize, effect: MetadataEffect) {
        match effect {
            MetadataEffect::Persist { version, state } => {
                assert!(self.machines[node].writing.is_none(), "two writes are open");
                self.machines[node].writing = Some(state.clone());
                let when = Instant(self.now.0 + self.below(30_000));
                let boot = self.machines[node].boot;
                self.at(when, SimEvent::Synced { node, boot, version, state });
            }
            MetadataEffect::NoteSpreading(note) => self.machines[node].spreading = Some(note),
            MetadataEffect::Request { to, round, body } => {
                // The request id contains the asking node, so that the response can be delivered.
                let request = RequestId(round << 8 | node as u64);
                let input = MetadataInput::Request { from: node_id(node), request, body };
                self.send(node, to, input);
            }
            MetadataEffect::Respond { to, request, response } => {
                let round = request.0 >> 8;
                let requester = request.0 as usize & 0xff;
                assert_eq!(node_id(requester), to);
                self.send(
                    node,
                    to,
                    MetadataInput::Response { from: node_id(node), round, response },
                );
            }
            MetadataEffect::Changed => {}
            MetadataEffect::Intended { request, result } => {
                assert!(
                    self.intended.insert(request, result).is_none(),
                    "two verdicts on {request:?}"
                );
            }
            MetadataEffect::Verdict { request, verdict } => {
                assert!(
                    self.verdicts.insert(request, verdict).is_none(),
                    "two verdicts on {request:?}"
                );
            }
            MetadataEffect::Distrust { node, error } => panic!("{node}: {error}"),
        }
    }

    fn send(&mut self, from: usize, to: NodeId, input: MetadataInput) {
        let to = to.0 as usize - 1;
        let is_chaos = self.now < self.chaos_end;
        if !self.links.contains(&(from.min(to), from.max(to))) || (is_chaos && self.below(5) == 0) {
            return;
        }
        let copies = if is_chaos && self.below(8) == 0 { 2 } else { 1 };
        for _ in 0..copies {
            let delay = if is_chaos { self.below(400_000) } else { self.below(20_000) };
            let boot = self.machines[to].boot;
            self.at(
                Instant(self.now.0 + delay),
                SimEvent::Input { to, boot, input: input.clone() },
            );
        }
    }

    fn change(&mut self, node: usize, command: KeyspaceCommand) -> RequestId {
        self.requests_count += 1;
        let request = RequestId(self.requests_count);
        let deadline = Instant(self.now.0 + 5_000_000);
        self.handle(node, MetadataInput::Change(KeyspaceCall { request, deadline, command }));
        request
    }

    fn metadata(&self, node: usize) -> &ClusterMetadata {
        self.machines[node].metadata.as_ref().unwrap()
    }

    fn assert_equal(&self) {
        for node in 1..self.setup.nodes_count {
            assert_eq!(self.metadata(node).state(), self.metadata(0).state(), "node {node}");
        }
    }
}

fn formed_world(seed: u64, nodes_count: usize) -> World {
    let mut world = World::new(seed, Setup { nodes_count, expect: nodes_count, seed_node: 0 });
    world.run_for(SETTLE);
    assert!(
        (0..nodes_count)
            .all(|node| world.metadata(node).formation_status() == FormationStatus::Formed)
    );
    world
}
