//! A node of a cluster: takes one input at a time, and returns the effects that follow from it.
//!
//! Shape: the host (or the simulated world) calls `handle` with each `Input` and the time, and performs the
//! `Effect`s in order. Inside the node, one queue carries messages between the rooms (`work`). The
//! coordinator asks this node's own replica with the same messages as replicas on other nodes.
//! Invariants: the node uses no clock, sockets, files or ambient randomness, so one seed and one sequence of
//! inputs give one sequence of effects. Until the cluster has a layout, every request for data is answered
//! with `not_serving`.

mod access;
mod admin;
mod calls;
mod catching_up;
mod cells;
mod clients;
mod clocks;
mod config;
mod departure;
mod doubles;
mod effect;
mod exchange;
mod explain;
mod former;
mod handoff;
mod healing;
mod input;
mod layouts;
mod leases;
mod lookups;
mod membership;
mod peers;
mod repair;
mod report;
mod returning;
#[cfg(test)]
mod rig;
mod traced;
mod transition;
mod views;
mod work;
mod writers;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};
use shoal_gossip::{Gossip, GossipConfig, Input as GossipInput};
use shoal_protocol::id::{Actor, NodeId, RequestId};
use shoal_protocol::layout::NodeRole;
use shoal_protocol::object::DigestKey;
use shoal_protocol::peer::{PeerCall, PeerRequest, ReplicaRequest, StoreGeneration};
use shoal_protocol::time::{Instant, Now};

pub use self::access::{Caller, Principal};
use self::calls::{Calls, NUMBER_BITS};
use self::cells::Cells;
use self::clients::QuickAnswers;
use self::clocks::Clocks;
pub use self::config::{NodeConfig, NodeLimits};
use self::doubles::Doubles;
pub use self::effect::Effect;
use self::exchange::SystemCalls;
use self::former::Former;
use self::handoff::HandoffCalls;
pub use self::input::{ConnectionId, Input, LinkId, Parcel};
use self::leases::{LEASES_BLOB, Leases, LeasesError};
use self::lookups::Lookups;
use self::repair::Repairs;
pub use self::report::Measures;
use self::returning::Returning;
pub use self::traced::Traced;
use self::transition::Transition;
use self::views::Views;
use self::work::{Queues, Work};
use self::writers::Writers;
use crate::budget::Budget;
use crate::coordinator::{self, ClusterView, Coordinator};
use crate::repair::{DeliveryId, Handoff, RepairInput};
use crate::replica::{REFILLS_BLOB, RefillsError};
use crate::ring::Rings;
use crate::storage::{CellId, Recovered, Store};
use crate::system::{FormationConfig, StateError, System, SystemConfig, SystemInput, SystemState};

/// Identifies a client's request within this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ClientTag {
    connection: ConnectionId,
    request: RequestId,
}

/// The origin of a question to this node's replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Asker {
    Coordinator(RequestId),
    Peer(LinkId, RequestId),
    Handoff(DeliveryId),
    Repair(RequestId),
    /// A client's request to show the data of all nodes; see `views`.
    View(RequestId),
}

/// The home store has data of the node that cannot be read, because it is damaged or a newer version wrote
/// it. Nothing was changed. Start the version that wrote it.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StoredError {
    #[error(transparent)]
    State(#[from] StateError),
    /// The leases that this node has seen of other stores.
    #[error(transparent)]
    Leases(#[from] LeasesError),
    /// The refill counts of partitions.
    #[error(transparent)]
    Refills(#[from] RefillsError),
}

#[derive(Debug)]
pub struct Node {
    config: NodeConfig,
    rng: ChaCha8Rng,
    gossip: Gossip,
    leases: Leases,
    views: Views,
    system: System,
    calls: Calls,
    system_calls: SystemCalls,
    lookups: Lookups,
    quick_answers: QuickAnswers,
    /// Configured seeds that could not be reached, each with the last error.
    failed_seeds: BTreeMap<String, String>,
    /// The rings of the active layouts; `None` until there is a layout.
    rings: Option<Arc<Rings>>,
    transition: Transition,
    former: Former,
    /// Nodes with an open connection to this one, each with the random number of its process.
    linked: BTreeMap<NodeId, u64>,
    /// Nodes that can be reached. This node is among them while any of its cells serves.
    alive: BTreeSet<NodeId>,
    /// Nodes that gossip suspects to be down.
    suspects: BTreeSet<NodeId>,
    doubles: Doubles,
    clocks: Clocks,
    writers: Writers,
    /// Whether another process runs under this node's id.
    has_double: bool,
    /// Whether another store has taken the place of this node's store before.
    was_superseded: bool,
    /// Whether the other nodes know that this node is leaving.
    has_left: bool,
    /// Whether clients are refused until the node is restarted.
    is_draining: bool,
    /// Whether `Effect::Traced` reports the questions to other nodes.
    is_traced: bool,
    coordinator: Coordinator<ClientTag>,
    cells: Cells,
    handoff: Handoff,
    handoff_calls: HandoffCalls,
    repairs: Repairs,
    returning: Returning,
    /// The newest store generation of each holder that is catching up, from the durable system state.
    replaced: BTreeMap<NodeId, StoreGeneration>,
    /// New incarnations of stores that are not durable yet.
    renewing: BTreeMap<CellId, Actor>,
    queues: Queues,
    /// The memory limit for clients.
    budget: Budget,
}

impl Node {
    /// Returns how much the writers of a cell must be slowed down, from 0 to 1. The higher it is, the shorter
    /// are the pauses between flushes.
    #[must_use]
    pub fn storage_pressure(&self, cell: CellId) -> f32 {
        self.cells.get(cell).store().pressure()
    }

    /// Creates a node over its opened stores, the home store first, and appends its first effects to `out`.
    ///
    /// # Errors
    /// If the home store's data about the node is damaged, or was written by a newer version.
    ///
    /// # Panics
    /// If there is no store.
    pub fn new(
        config: NodeConfig,
        recovered: Vec<Recovered>,
        seed: [u8; 32],
        now: Now,
        out: &mut Vec<Effect>,
    ) -> Result<Self, StoredError> {
        let mut rng = ChaCha8Rng::from_seed(seed);
        let home = recovered.first().expect("a node has a home store");
        let stored = home.blobs.get(SYSTEM_BLOB).cloned();
        let system = System::open(system_config(&config, home.leases.incarnation, &mut rng), stored.as_deref())?;
        let refills = home.blobs.get(REFILLS_BLOB).cloned();
        let leases = Leases::open(home.blobs.get(LEASES_BLOB).map(AsRef::as_ref), config.boot_nonce)?;
        let damaged: Vec<_> = recovered.iter().map(|recovered| recovered.damaged_records).collect();
        let budget = config.limits.storage.shared_by(u8::try_from(recovered.len()).unwrap_or(u8::MAX));
        let client_budget = Budget::new(config.limits.client_bytes_max);
        let open = |(cell, recovered)| {
            let mut effects = Vec::new();
            let store = Store::new(budget, recovered, &mut effects);
            out.extend(effects.into_iter().map(|effect| Effect::Store { cell, effect }));
            store
        };
        let stores = (0..).map(CellId).zip(recovered).map(open).collect();
        let mut gossip_seed = [0; 32];
        rng.fill_bytes(&mut gossip_seed);
        let mut repair_seed = [0; 32];
        rng.fill_bytes(&mut repair_seed);
        let own = config.member(Vec::new(), Vec::new());
        let mut node = Self {
            gossip: Gossip::new(GossipConfig::default(), own, gossip_seed, now.instant),
            leases,
            views: Views::default(),
            linked: BTreeMap::new(),
            suspects: BTreeSet::new(),
            doubles: Doubles::default(),
            clocks: Clocks::started(now),
            writers: Writers::new(),
            has_double: false,
            was_superseded: false,
            has_left: false,
            is_draining: false,
            is_traced: false,
            alive: BTreeSet::from([config.node]),
            coordinator: Coordinator::new(rng.next_u64() >> (u64::BITS - NUMBER_BITS + 1), client_budget.clone()),
            repairs: Repairs::new(&config, damaged.len(), repair_seed),
            cells: Cells::new(config.boot_nonce, stores, config.limits.objects, refills.as_deref())?,
            handoff: Handoff::new(config.limits.handoff),
            handoff_calls: HandoffCalls::default(),
            returning: Returning::default(),
            replaced: BTreeMap::new(),
            renewing: BTreeMap::new(),
            queues: Queues::default(),
            budget: client_budget,
            rng,
            system,
            calls: Calls::default(),
            system_calls: SystemCalls::default(),
            lookups: Lookups::default(),
            quick_answers: QuickAnswers::default(),
            failed_seeds: BTreeMap::new(),
            rings: None,
            transition: Transition::default(),
            former: Former::default(),
            config,
        };
        for (cell, damaged_records) in (0..).map(CellId).zip(damaged).filter(|(_, records)| *records > 0) {
            node.found_damaged(cell, damaged_records, out);
        }
        let cells: Vec<CellId> = node.cells.iter().map(|(cell, _)| cell).collect();
        cells.into_iter().for_each(|cell| node.search_hints(cell, None, out));
        node.write_leases(out);
        node.system_changed(now, out);
        node.describe(now, out);
        node.tell_system(now, SystemInput::Tick, out);
        Ok(node)
    }

    /// Returns the time to use when this machine's clocks show `now` (docs/design/membership.md#clocks). The
    /// host passes every reading through this function before it calls the node.
    pub fn on_time(&mut self, now: Now) -> Now {
        self.clocks.read(now)
    }

    /// Handles one input, and appends the effects to `out` in the order in which they must be performed.
    pub fn handle(&mut self, now: Now, input: Input, out: &mut Vec<Effect>) {
        match input {
            Input::Tick => {
                self.coordinate(now, out, |coordinator, around, effects| coordinator.tick(around, effects));
                // A tick makes the system state check everything, and other rooms cause many ticks. So it
                // only gets those that it asked for.
                if self.system.next_deadline().is_some_and(|at| at <= now.instant) {
                    self.tell_system(now, SystemInput::Tick, out);
                }
                let mut effects = Vec::new();
                self.cells.tick(now, &mut effects);
                self.route(now, effects.into_iter().map(Work::from).collect(), out);
                self.advance_lookups(now, out);
                self.advance_views(now, out);
                self.confirm_leases_again(now, out);
                self.advance_handoff(now, out);
                self.repair(now, RepairInput::Tick, out);
                self.gossip(now, GossipInput::Tick, out);
            }
            Input::ClientCall { connection, request, caller, call } => {
                self.client_call(now, ClientTag { connection, request }, (caller, call), out);
            }
            Input::ClientGone { connection } => {
                self.coordinator.forget(now.instant, |tag| tag.connection == connection);
                self.lookups.forget(|tag| tag.connection == connection);
                self.views.forget(|tag| tag.connection == connection);
            }
            Input::PeerUp { hello } => self.peer_up(now, hello, out),
            Input::PeerDown { node } => self.peer_down(now, node, out),
            Input::Gossip { from, parcel: Parcel::Packet(bytes) } => {
                self.gossip(now, GossipInput::Packet { from, bytes }, out);
            }
            Input::Gossip { from, parcel: Parcel::Message(bytes) } => {
                self.gossip(now, GossipInput::Message { from, bytes }, out);
            }
            Input::PacketSize { to, bytes } => self.gossip(now, GossipInput::PacketSize { to, bytes }, out),
            Input::Drain => self.drain(now, out),
            Input::Leave => self.gossip(now, GossipInput::Leave, out),
            Input::SeedFound { seed, node } => {
                self.failed_seeds.remove(&seed);
                self.tell_system(now, SystemInput::SeedFound { seed, node }, out);
            }
            Input::Doubled => self.refused_as_double(now),
            Input::SeedFailed { seed, reason } => {
                self.failed_seeds.insert(seed, reason);
            }
            Input::PeerCall { link, from, request, call } => self.peer_call(now, (link, from, request), call, out),
            Input::PeerAnswer { from, request, response } => self.peer_answer(now, from, (request, response), out),
            Input::Stored { cell, done } => {
                let mut work = self.queue();
                self.run_cell(cell, &mut work, |replica, effects| replica.stored(now, done, effects));
                self.route(now, work, out);
            }
        }
        if std::mem::take(&mut self.transition.is_due) {
            self.advance_transition(now, out);
        }
    }

    #[must_use]
    pub const fn budget(&self) -> &Budget {
        &self.budget
    }

    /// Takes the processor time that the host has measured for the last input. The node uses it to be fair to its
    /// clients.
    pub fn took(&mut self, now: Now, time: Duration) {
        self.coordinator.took(now.instant, time);
    }

    /// Returns whether requests wait for the next turn. Then the host must send a `Tick` at once.
    #[must_use]
    pub const fn is_behind(&self) -> bool {
        self.coordinator.has_backlog()
    }

    /// Returns when the host must send the next `Tick`.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        let rooms = [self.coordinator.next_deadline(), self.cells.next_deadline(), self.system.next_deadline()];
        let own = [self.lookups.next_deadline(), self.views.next_deadline(), self.leases.next_deadline()];
        let repairs = [self.repairs.next_deadline(), self.handoff_deadline()];
        rooms.into_iter().chain(own).chain(repairs).chain([self.gossip.next_deadline()]).flatten().min()
    }

    /// Returns the durable incarnation of the home store.
    #[must_use]
    pub fn incarnation(&self) -> Actor {
        self.cells.home().store().leases().incarnation
    }

    /// Returns whether the other nodes know that this node is leaving, after `Input::Leave`.
    #[must_use]
    pub const fn has_left(&self) -> bool {
        self.has_left
    }

    /// Runs the coordinator and carries out its effects.
    fn coordinate(
        &mut self,
        now: Now,
        out: &mut Vec<Effect>,
        run: impl FnOnce(&mut Coordinator<ClientTag>, ClusterView<'_>, &mut Vec<coordinator::Effect<ClientTag>>),
    ) {
        let mut work = self.queue();
        self.run_coordinator(now, &mut work, run);
        self.route(now, work, out);
    }

    /// Creates a request to another node.
    fn call(&self, to: NodeId, request: RequestId, (left, ask): (Duration, PeerRequest)) -> Effect {
        // A request to keep a hint names no view, because it is served whatever the view.
        let is_hold = matches!(ask, PeerRequest::Replica(ReplicaRequest::Hold { .. }));
        let view = if is_hold { None } else { Some(self.system.view()) };
        Effect::Call { to, request, call: PeerCall::new(left, view, ask) }
    }
}

fn system_config(config: &NodeConfig, incarnation: Actor, rng: &mut ChaCha8Rng) -> SystemConfig {
    let mut seed = [0; 32];
    rng.fill_bytes(&mut seed);
    SystemConfig {
        node: config.node,
        role: role(config.zone.clone(), config.weight),
        incarnation,
        formation: FormationConfig {
            expect: config.expect,
            seeds: config.seeds.clone(),
            found_alone: config.found_alone,
        },
        join: config.join,
        seed,
    }
}

/// Returns the digest key of the cluster, if a store's blobs contain the system state.
#[must_use]
pub fn stored_digest_key(blobs: &BTreeMap<String, Bytes>) -> Option<DigestKey> {
    let state = SystemState::decode(blobs.get(SYSTEM_BLOB)?).ok()?;
    Some(state.keys()?.digest.clone())
}

/// Returns the role of a node in the first layout.
fn role(zone: String, weight: u32) -> NodeRole {
    NodeRole { weight, ..NodeRole::active(zone) }
}

/// The name of the blob that holds the system state.
pub(crate) const SYSTEM_BLOB: &str = "system";
