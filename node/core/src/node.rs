//! A node of a cluster: takes one input at a time, and returns the effects that follow from it.
//!
//! Shape: the host (or the simulated world) calls `handle` with each `Input` and the time, and
//! performs the `Effect`s in order. Inside the node, a queue carries messages between the modules
//! (`work`). The coordinator asks this node's own replica with the same messages as replicas on
//! other nodes. Requests for data are handled by *workers*, one for each event loop (`worker`).
//! Invariants: the node uses no clock, sockets, files or ambient randomness, so one seed and one
//! sequence of inputs give one sequence of effects. Until the cluster has a layout, every request
//! for data is refused with `not_serving`.

mod access;
mod acks;
mod admin;
mod calls;
mod cells;
mod clients;
mod clocks;
mod cluster;
mod cluster_work;
mod config;
mod decommission;
mod directory_check;
mod effect;
mod gc;
mod hinted_handoff;
mod indexes;
mod input;
mod invariants;
mod issuers;
mod lookups;
mod membership;
mod metadata;
mod pauses;
mod peers;
mod policy;
mod quotas;
mod rebalancing;
mod refilling;
mod repair;
mod report;
mod requester;
#[cfg(test)]
mod rig;
mod set_aside;
mod slow_nodes;
mod sweeping;
mod traced;
mod work;
mod worker;
mod workers;

use std::time::Duration;

use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};
use shoal_gossip::{Gossip, GossipConfig, Input as GossipInput};
use shoal_protocol::id::{Actor, NodeId, RequestId};
use shoal_protocol::layout::NodeRole;
use shoal_protocol::peer::{PeerCall, PeerRequest, PeerResponse, ReplicaRequest};
use shoal_protocol::time::{Day, Instant, Now};

pub use self::access::{Caller, Principal};
use self::cells::Cells;
use self::cluster::ClusterState;
use self::cluster_work::ClusterWork;
pub use self::config::{NodeConfig, NodeLimits};
use self::directory_check::PROCESSES_BLOB;
pub use self::effect::Effect;
use self::gc::GC_BLOB;
pub use self::input::{ConnectionId, Input, LinkId, Parcel};
use self::issuers::ISSUERS_BLOB;
use self::lookups::Lookups;
use self::repair::Repairs;
pub(crate) use self::requester::Requester;
pub use self::traced::Traced;
use self::work::Routing;
pub use self::worker::{WORKERS_COUNT_MAX, Worker, WorkerId, WorkerLoad};
pub use self::workers::Addressed;
use self::workers::Workers;
use crate::admission::Budget;
use crate::cluster::directory_check::DirectoryCheck;
pub use crate::cluster::directory_check::NotesError;
use crate::decommission::Decommission;
use crate::gc::{RecordError, TombstoneGc};
use crate::report::Gatherings;
pub use crate::report::NodeMetrics;
use shoal_storage::{CellId, Recovered, Store};

use crate::cluster::metadata::{
    ClusterMetadata, FormationConfig, MetadataConfig, MetadataInput, StateError,
};
use crate::cluster::rebalancing::Rebalancing;
use crate::cluster::set_aside::SetAside;
use crate::cluster::slow_nodes::SlowNodes;
use crate::repair::RepairInput;
use crate::replica::{REFILLS_BLOB, RefillsError};

/// Identifies a client's request within this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ClientTag {
    connection: ConnectionId,
    request: RequestId,
}

impl Default for ClientTag {
    /// Returns the tag of work that belongs to no single request.
    fn default() -> Self {
        Self { connection: ConnectionId(u64::MAX), request: RequestId(0) }
    }
}

/// Identifies another node's request within this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PeerTag {
    link: LinkId,
    from: NodeId,
    request: RequestId,
}

impl PeerTag {
    const fn respond(self, response: PeerResponse) -> Effect {
        Effect::RespondToPeer { link: self.link, request: self.request, response }
    }

    /// Returns the origin under which the request reaches this node's replicas.
    const fn requester(self, call: &PeerCall) -> Requester {
        Requester::Peer {
            link: self.link,
            request: self.request,
            tenant: call.tenant,
            is_repair: call.view.is_none(),
            is_relaxed: call.is_relaxed,
        }
    }
}

/// The home store has data of the node that cannot be read, because it is damaged or a newer
/// version wrote it. Nothing was changed. Start the version that wrote it.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StoredError {
    #[error(transparent)]
    State(#[from] StateError),
    /// The notes on the processes of this node and of others.
    #[error(transparent)]
    DirectoryCheck(#[from] NotesError),
    /// The refill counts of partitions.
    #[error(transparent)]
    Refills(#[from] RefillsError),
    #[error(transparent)]
    Gc(#[from] RecordError),
}

/// One node: its modules, and the messages between them.
///
/// # How to call it
///
/// 1. Create the node with [`Node::new`], and perform its first effects.
/// 2. Pass each reading of the clocks through [`Node::on_time`].
/// 3. Call [`Node::handle`] for each input, and perform the effects in order. Their outcomes are
///    new inputs.
/// 4. Send [`Input::Tick`] at [`Node::next_deadline`]. Any input can change it.
/// 5. Report the time of each input with [`Node::took`]. Send [`Input::Resume`] while
///    [`Node::may_resume`], and read the clocks again at once while [`Node::is_behind`].
///
/// A new connection is checked before its first input: a client's with [`Node::welcome`], another
/// node's with [`Node::greet`]. Functions that take `&self`, such as [`Node::status`], can be
/// called between any two inputs.
///
/// To stop the node, send [`Input::Drain`] and continue until [`Node::may_stop`]. Then send
/// [`Input::Leave`] and continue until [`Node::has_left`].
///
/// With several workers, pass each effect through [`Node::address`]. To run them at the same time,
/// see [`Node::lend_workers`].
#[derive(Debug)]
pub struct Node {
    config: NodeConfig,
    rng: ChaCha8Rng,
    cluster: ClusterState,
    cells: Cells,
    workers: Workers,
    /// The memory limit for clients.
    budget: Budget,
    cluster_work: ClusterWork,
    lookups: Lookups,
    measuring: quotas::Measuring,
    repairs: Repairs,
    directory_check: DirectoryCheck<PeerTag>,
    rebalancing: Rebalancing,
    tombstone_gc: TombstoneGc,
    /// Set once the data directory is outdated or damaged.
    set_aside: Option<SetAside>,
    slow_nodes: SlowNodes,
    decommission: Decommission,
    gatherings: Gatherings<ClientTag>,
    routing: Routing,
    /// Whether `Effect::Traced` reports the requests to other nodes.
    is_traced: bool,
}

impl Node {
    /// Returns how much backpressure the writers of a cell get; 1 is the most. The higher it is,
    /// the shorter are the pauses between flushes.
    #[must_use]
    pub fn storage_pressure(&self, cell: CellId) -> f32 {
        self.cells.get(cell).store().pressure()
    }

    /// Creates a node over its opened stores, the home store first, and appends its first effects
    /// to `out`.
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

        // Read the node's own data from the home store.
        let home = recovered.first().expect("a node has a home store");
        let spreading = home.blobs.get(SPREADING_BLOB).map(AsRef::as_ref);
        let metadata = ClusterMetadata::open(
            metadata_config(&config, home.leases.incarnation, &mut rng),
            &home.blobs,
            spreading,
        )?;
        let refills = home.blobs.get(REFILLS_BLOB).cloned();
        let scrub = home.blobs.get(SCRUB_BLOB).cloned();
        let keys = home.blobs.get(ISSUERS_BLOB).cloned();
        let notes = home.blobs.get(PROCESSES_BLOB).cloned();
        let flushed: Vec<_> =
            recovered.iter().map(|recovered| recovered.rows.replay_from).collect();
        let record = home.blobs.get(GC_BLOB).map(AsRef::as_ref);
        let tombstone_gc = TombstoneGc::open(config.limits.tombstone_gc, record, &flushed)?;

        // Open the stores.
        let damaged: Vec<_> = recovered.iter().map(|recovered| recovered.damaged_records).collect();
        let memory =
            config.limits.storage.shared_by(u8::try_from(recovered.len()).unwrap_or(u8::MAX));
        let open = |(cell, recovered)| {
            let mut effects = Vec::new();
            let store = Store::new(memory, recovered, &mut effects);
            out.extend(effects.into_iter().map(|effect| Effect::Store { cell, effect }));
            store
        };
        let stores: Vec<Store> = (0..).map(CellId).zip(recovered).map(open).collect();
        let directory_check = DirectoryCheck::open(
            notes.as_deref(),
            config.boot_nonce,
            stores.iter().map(Store::synced).collect(),
        )?;

        // Create the modules.
        let mut gossip_seed = [0; 32];
        let mut repair_seed = [0; 32];
        rng.fill_bytes(&mut gossip_seed);
        rng.fill_bytes(&mut repair_seed);
        let own = config.member(Vec::new(), Vec::new());
        let gossip = Gossip::new(GossipConfig::default(), own, gossip_seed, now.instant);
        let budget = Budget::new(config.limits.client_bytes_max);
        let mut node = Self {
            cluster: ClusterState::new(
                config.node,
                metadata,
                gossip,
                &keys.unwrap_or_default(),
                now,
            ),
            cells: Cells::new(
                config.boot_nonce,
                stores,
                config.limits.objects,
                config.workers_count,
                refills.as_deref(),
            )?,
            workers: Workers::new(
                config.workers_count,
                rng.next_u64(),
                &budget,
                config.limits.objects,
                repair_seed,
            ),
            budget,
            cluster_work: ClusterWork::new(),
            lookups: Lookups::default(),
            measuring: Default::default(),
            repairs: Repairs::new(&config, damaged.len(), repair_seed),
            directory_check,
            rebalancing: Rebalancing::default(),
            tombstone_gc,
            set_aside: None,
            slow_nodes: SlowNodes::default(),
            decommission: Decommission::default(),
            gatherings: Gatherings::new(),
            routing: Routing::default(),
            is_traced: false,
            rng,
            config,
        };
        for (_, cell) in node.cells.iter_mut() {
            cell.belong_to(&node.budget, damaged.len());
        }
        node.repairs.anti_entropy.resume_scrub(&scrub.unwrap_or_default());
        node.begin_work(now, damaged, out);
        Ok(node)
    }

    /// Begins the work that the stored state calls for. `damaged` counts the damaged WAL records of
    /// each store.
    fn begin_work(&mut self, now: Now, damaged: Vec<usize>, out: &mut Vec<Effect>) {
        for (cell, damaged_records) in
            (0..).map(CellId).zip(damaged).filter(|(_, records)| *records > 0)
        {
            self.found_damaged(cell, damaged_records, out);
        }
        let cells: Vec<CellId> = self.cells.iter().map(|(cell, _)| cell).collect();
        if self.config.from_snapshot {
            self.begin_incarnations(cells.clone(), out);
        }
        let mut cx = self.begin_step(now, out);
        for cell in cells.iter() {
            self.note_resumed_drop(&mut cx, *cell);
        }
        self.route(cx);
        for cell in cells {
            self.search_hints(cell, None, out);
        }
        self.notify_directory(now, crate::cluster::directory_check::Input::Started, out);
        self.metadata_changed(now, out);
        self.describe(now, out);
        self.notify_metadata(now, MetadataInput::Tick, out);
    }

    /// Returns the time to use when this machine's clocks show `now`
    /// (docs/design/membership.md#clocks). The host passes every reading through this function
    /// before it calls the node.
    pub fn on_time(&mut self, now: Now) -> Now {
        self.cluster.peers.clocks.read(now)
    }

    /// Does the same while the workers are lent. Returns `None` if the clock was set: then the node
    /// needs `on_time`.
    #[must_use]
    pub fn peek_time(&self, now: Now) -> Option<Now> {
        self.cluster.peers.clocks.peek(now)
    }

    /// Handles one input, and appends the effects to `out` in the order in which they must be
    /// performed.
    pub fn handle(&mut self, now: Now, input: Input, out: &mut Vec<Effect>) {
        match input {
            Input::Tick => self.tick(now, out),
            Input::Resume { .. }
            | Input::ClientCall { .. }
            | Input::PeerCall { .. }
            | Input::PeerResponse { .. }
            | Input::Stored { .. } => {
                self.handle_in_worker(
                    self.worker_for(&input).unwrap_or(WorkerId::FIRST),
                    now,
                    input,
                    out,
                );
            }
            Input::ClientsGone { connections } => {
                for id in self.worker_ids() {
                    self.handle_in_worker(
                        id,
                        now,
                        Input::ClientsGone { connections: connections.clone() },
                        out,
                    );
                }
            }
            Input::PeerUp { hello } => self.peer_up(now, *hello, out),
            Input::PeerDown { node } => self.peer_down(now, node, out),
            Input::Gossip { from, parcel: Parcel::Packet(bytes) } => {
                self.gossip(now, GossipInput::Packet { from, bytes }, out);
            }
            Input::Gossip { from, parcel: Parcel::Message(bytes) } => {
                self.gossip(now, GossipInput::Message { from, bytes }, out);
            }
            Input::PacketSize { to, bytes } => {
                self.gossip(now, GossipInput::PacketSize { to, bytes }, out)
            }
            Input::Drain => self.run_decommission(now, crate::decommission::Input::Drain, out),
            Input::AntiEntropy => self.repair(now, RepairInput::FullAntiEntropy, out),
            Input::Leave => self.gossip(now, GossipInput::Leave, out),
            Input::SeedFound { seed, node } => {
                self.cluster.peers.failed_seeds.remove(&seed);
                self.notify_metadata(now, MetadataInput::SeedFound { seed, node }, out);
            }
            Input::DuplicateNode => self.notify_directory(
                now,
                crate::cluster::directory_check::Input::RefusedAsDuplicate,
                out,
            ),
            Input::IssuerKeys(fetched) => self.take_issuer_keys(fetched, out),
            Input::IssuerKeyMissing { url } => self.cluster.issuers.fetch_sooner(&url),
            Input::SeedFailed { seed, reason } => {
                self.cluster.peers.failed_seeds.insert(seed, reason);
            }
        }
        self.conclude(now, out);
    }

    /// Does what must follow every change of the node.
    fn conclude(&mut self, now: Now, out: &mut Vec<Effect>) {
        if self.cluster.peers.clocks.take_jump() {
            out.push(Effect::TimeJumped);
        }

        // One check of rebalancing covers everything that this input has changed.
        if self.rebalancing.next_deadline().is_some() {
            self.run_rebalancing(now, crate::cluster::rebalancing::Input::Tick, out);
        }
    }

    /// Returns the memory limit for clients, also while the workers are lent.
    #[must_use]
    pub const fn budget(&self) -> &Budget {
        &self.budget
    }

    /// Returns whether requests wait for the next iteration of the event loop. Then the host must
    /// begin that at once.
    #[must_use]
    pub fn is_behind(&self) -> bool {
        self.workers.iter().any(|(_, worker)| worker.is_behind())
    }

    /// Returns when the host must send the next `Tick`.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        let of_workers = self
            .workers
            .iter()
            .filter_map(|(id, worker)| worker.next_deadline(self.cells.of_worker(id)));
        of_workers.chain(self.modules_deadline()).min()
    }

    /// Returns when the node needs a `Tick` for something else than its workers, also while they
    /// are lent.
    #[must_use]
    pub fn modules_deadline(&self) -> Option<Instant> {
        // Rebalancing is missing here, because `handle` checks it after each input.
        let deadlines = [
            self.lookups.next_deadline(),
            self.measuring.next_at,
            self.cluster.metadata.next_deadline(),
            self.cluster.peers.gossip.next_deadline(),
            self.cluster.issuers.next_deadline(),
            self.repairs.next_deadline(),
            self.handoff_deadline(),
            self.directory_check.next_deadline(),
            Some(self.tombstone_gc.next_deadline()),
            Some(self.slow_nodes.next_deadline()),
            self.set_aside.as_ref().and_then(SetAside::next_deadline),
            self.decommission.next_deadline(),
            self.gatherings.next_deadline(),
        ];
        deadlines.into_iter().flatten().min()
    }

    /// Returns the durable incarnation of the home store.
    #[must_use]
    pub const fn incarnation(&self) -> Actor {
        self.cells.incarnation()
    }

    /// Returns whether the other nodes know that this node is leaving, after `Input::Leave`.
    #[must_use]
    pub const fn has_left(&self) -> bool {
        self.cluster.peers.has_left
    }

    /// Lets each module do the work that is due.
    fn tick(&mut self, now: Now, out: &mut Vec<Effect>) {
        for id in self.worker_ids() {
            self.handle_in_worker(id, now, Input::Tick, out);
        }
        // A tick makes the cluster metadata check everything, and other modules cause many ticks.
        // So it only gets those that it asked for.
        if self.cluster.metadata.next_deadline().is_some_and(|at| at <= now.instant) {
            self.notify_metadata(now, MetadataInput::Tick, out);
        }
        if self.tombstone_gc.next_deadline() <= now.instant {
            self.follow_clocks(now.instant);
            self.run_gc(now, crate::gc::Input::Changed, out);
        }
        self.advance_set_aside(now.instant, out);
        self.time_neighbors(now, out);
        self.advance_lookups(now, out);
        self.advance_quotas(now.instant, out);
        if self.repairs.indexes.check_at.take_if(|at| *at <= now.instant).is_some() {
            self.run_index_repair(now, out);
        }
        if self.gatherings.next_deadline().is_some_and(|at| at <= now.instant) {
            self.run_operator(now, crate::report::Input::Tick, out);
        }
        self.notify_directory(now, crate::cluster::directory_check::Input::Tick, out);
        self.fetch_issuer_keys(now, out);
        self.advance_handoff(now, out);
        self.repair(now, RepairInput::Tick, out);
        self.spread_condition(now, out);
        self.gossip(now, GossipInput::Tick, out);
        self.check_links(None);
    }

    /// Creates a request to another node.
    fn call(&self, to: NodeId, request: RequestId, left: Duration, body: PeerRequest) -> Effect {
        Effect::Call { to, request, call: self.with_view(left, body) }
    }

    fn with_view(&self, left: Duration, request: PeerRequest) -> PeerCall {
        // A request to keep a hint names no view, because it is served whatever the view.
        let is_store_hint =
            matches!(request, PeerRequest::Replica(ReplicaRequest::StoreHint { .. }));
        let view = if is_store_hint { None } else { Some(self.cluster.metadata.view()) };
        PeerCall::new(left, view, request)
    }

    /// Creates a request of repair, handoff or an operator. It names no view, so it is served under
    /// any.
    fn without_view(&self, left: Duration, request: PeerRequest) -> PeerCall {
        // The other nodes refuse the rows and hints of an outdated directory by their horizon.
        let horizon = if self.tombstone_gc.is_outdated() {
            Day::NONE
        } else {
            self.cluster.metadata.calendar().horizon
        };
        PeerCall { horizon, ..PeerCall::new(left, None, request) }
    }
}

fn metadata_config(
    config: &NodeConfig,
    incarnation: Actor,
    rng: &mut ChaCha8Rng,
) -> MetadataConfig {
    let mut seed = [0; 32];
    rng.fill_bytes(&mut seed);
    MetadataConfig {
        node: config.node,
        role: role(config.region.clone(), config.zone.clone(), config.weight),
        incarnation,
        formation: FormationConfig {
            expect: config.expect,
            // No first layout is proposed before all seeds have confirmed that they have none.
            seeds: if config.has_set_aside {
                vec!["of its earlier cluster".into()]
            } else {
                config.seeds.clone()
            },
            found_alone: config.found_alone,
        },
        join: config.join,
        seed,
    }
}

/// Returns the role with which a node enters a layout.
fn role(region: String, zone: String, weight: u32) -> NodeRole {
    NodeRole { weight, region, ..NodeRole::active(zone) }
}

/// The name of the blob for `MetadataEffect::NoteSpreading`.
const SPREADING_BLOB: &str = "spreading";
/// Name of the blob with the position of the scrub.
const SCRUB_BLOB: &str = "scrub";
