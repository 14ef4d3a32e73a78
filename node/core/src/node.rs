//! A node of a cluster: takes one input at a time, and returns the effects that follow from it.
//!
//! Shape: the host (or the simulated world) calls `handle` with each `Input` and the time, and
//! performs the `Effect`s in order. Inside the node, a queue carries messages between the modules
//! (`step`). The coordinator asks this node's own replica with the same messages as replicas on
//! other nodes.
//!
//! A request for data takes this way, and its response the same way back:
//!
//! ```text
//! client → clients → coordinating ─────────────────→ serving → store
//!                         └→ another node: peers → serving → store
//! ```
//!
//! All other work is in `wiring`: the cluster metadata, repair, handoff and tombstone GC.
//! Invariants: the node uses no clock, sockets, files or ambient randomness, so one seed and one
//! sequence of inputs give one sequence of effects. Until the cluster has a layout, every request
//! for data is refused with `not_serving`.

mod clients;
mod cluster;
mod config;
mod coordinating;
mod effect;
mod input;
mod invariants;
mod peers;
mod requester;
#[cfg(test)]
mod rig;
mod scheduling;
mod serving;
mod step;
mod traced;
mod wiring;

use std::time::Duration;

use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};
use shoal_gossip::{Gossip, GossipConfig, Input as GossipInput};
use shoal_protocol::id::{Actor, NodeId, RequestId, ViewId};
use shoal_protocol::layout::NodeRole;
use shoal_protocol::peer::{PeerCall, PeerRequest, PeerResponse, ReplicaRequest};
use shoal_protocol::time::{Day, Instant, Now};
use shoal_storage::{Recovered, Store};

use self::clients::Accounts;
pub use self::clients::access::{Caller, Principal};
use self::clients::cluster_work::ClusterWork;
use self::clients::lookups::Lookups;
use self::cluster::ClusterState;
pub use self::config::{NodeConfig, NodeLimits};
use self::coordinating::relays::RelaySenders;
pub use self::effect::Effect;
pub use self::input::{ConnectionId, Input, LinkId, Parcel};
use self::peers::calls::{ReceivedResponse, first_number};
pub(crate) use self::requester::Requester;
use self::scheduling::Scheduling;
use self::serving::batches::Batches;
use self::step::{Buffers, KEPT_COUNT, StepContext, Work};
pub use self::traced::Traced;
use self::wiring::Routing;
use self::wiring::directory_check::{PROCESSES_BLOB, Renewal};
use self::wiring::gc::GC_BLOB;
use self::wiring::issuers::ISSUERS_BLOB;
use self::wiring::quotas::Measuring;
use self::wiring::repair::Repairs;
use crate::admission::Budget;
use crate::cluster::directory_check::DirectoryCheck;
pub use crate::cluster::directory_check::NotesError;
use crate::decommission::Decommission;
use crate::gc::{RecordError, TombstoneGc};
use crate::report::Gatherings;
pub use crate::report::NodeMetrics;

use crate::cluster::metadata::{
    ClusterMetadata, FormationConfig, MetadataConfig, MetadataInput, StateError,
};
use crate::cluster::rebalancing::Rebalancing;
use crate::cluster::set_aside::SetAside;
use crate::cluster::slow_nodes::SlowNodes;
use crate::coordinator::Coordinator;
use crate::paxos::{Proposer, ProposerInput, StoredResultLimits};
use crate::repair::RepairInput;
use crate::replica::{REFILLS_BLOB, RefillsError, Replica};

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

    /// Returns the origin under which the request reaches this node's replica.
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

/// The store has data of the node that cannot be read, because it is damaged or a newer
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
#[derive(Debug)]
pub struct Node {
    config: NodeConfig,
    rng: ChaCha8Rng,
    cluster: ClusterState,
    // Requests for data.
    coordinator: Coordinator<ClientTag>,
    proposer: Proposer<Requester>,
    replica: Replica<Requester>,
    /// The view that the waiting requests of the replica were checked against.
    served_view: Option<ViewId>,
    batches: Batches,
    relay_senders: RelaySenders,
    lookups: Lookups,

    // Admission control.
    /// The memory limit for clients.
    budget: Budget,
    accounts: Accounts,
    cpu: Scheduling,
    cluster_work: ClusterWork,
    /// The requests of clients so far, and the requests to the replica that were made for clients.
    requests_count: u64,

    // Work in the background.
    measuring: Measuring,
    repairs: Repairs,
    directory_check: DirectoryCheck<PeerTag>,
    /// The new incarnation of the store, until it is durable.
    renewal: Option<Renewal>,
    rebalancing: Rebalancing,
    tombstone_gc: TombstoneGc,
    /// Set once the data directory is outdated or damaged.
    set_aside: Option<SetAside>,
    slow_nodes: SlowNodes,
    decommission: Decommission,
    gatherings: Gatherings<ClientTag>,
    routing: Routing,

    buffers: Buffers,
    /// Whether `Effect::Traced` reports the requests to other nodes.
    is_traced: bool,
}

impl Node {
    /// Creates a node over its opened store, and appends its first effects to `out`.
    ///
    /// # Errors
    /// If the store's data about the node is damaged, or was written by a newer version.
    pub fn new(
        config: NodeConfig,
        recovered: Recovered,
        seed: [u8; 32],
        now: Now,
        out: &mut Vec<Effect>,
    ) -> Result<Self, StoredError> {
        let mut rng = ChaCha8Rng::from_seed(seed);

        // Read the node's own data from the store.
        let Recovered { blobs, leases, rows, damaged_records, .. } = &recovered;
        let incarnation = leases.incarnation;
        let damaged_records = *damaged_records;
        let spreading = blobs.get(SPREADING_BLOB).map(AsRef::as_ref);
        let metadata = ClusterMetadata::open(
            metadata_config(&config, incarnation, &mut rng),
            blobs,
            spreading,
        )?;
        let refills = blobs.get(REFILLS_BLOB).cloned();
        let scrub = blobs.get(SCRUB_BLOB).cloned();
        let keys = blobs.get(ISSUERS_BLOB).cloned();
        let notes = blobs.get(PROCESSES_BLOB).cloned();
        let record = blobs.get(GC_BLOB).map(AsRef::as_ref);
        let tombstone_gc = TombstoneGc::open(config.limits.tombstone_gc, record, rows.replay_from)?;

        // Open the store.
        let mut effects = Vec::new();
        let store = Store::new(config.limits.storage, recovered, &mut effects);
        out.extend(effects.into_iter().map(Effect::Store));
        let directory_check =
            DirectoryCheck::open(notes.as_deref(), config.boot_nonce, store.synced())?;

        // Create the modules.
        let mut gossip_seed = [0; 32];
        let mut repair_seed = [0; 32];
        rng.fill_bytes(&mut gossip_seed);
        rng.fill_bytes(&mut repair_seed);
        let first_request = first_number(rng.next_u64());
        let own = config.member(incarnation, Vec::new());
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
            coordinator: Coordinator::new(first_request, budget.clone(), config.limits.objects),
            proposer: Proposer::new(first_request, StoredResultLimits::default(), repair_seed),
            replica: Replica::new(
                config.boot_nonce,
                store,
                config.limits.objects,
                refills.as_deref(),
            )?,
            served_view: None,
            batches: Batches::default(),
            relay_senders: RelaySenders::new(),
            lookups: Lookups::default(),
            cpu: Scheduling::new(budget.meter()),
            budget,
            accounts: Accounts::default(),
            cluster_work: ClusterWork::new(),
            requests_count: 0,
            measuring: Measuring::default(),
            repairs: Repairs::new(&config, repair_seed),
            directory_check,
            renewal: None,
            rebalancing: Rebalancing::default(),
            tombstone_gc,
            set_aside: None,
            slow_nodes: SlowNodes::default(),
            decommission: Decommission::default(),
            gatherings: Gatherings::new(),
            routing: Routing::default(),
            buffers: Buffers::default(),
            is_traced: false,
            rng,
            config,
        };
        node.replica.report_to(&node.budget);
        node.repairs.anti_entropy.resume_scrub(&scrub.unwrap_or_default());
        node.begin_work(now, damaged_records, out);
        Ok(node)
    }

    /// Begins the work that the stored state calls for. `damaged_records` are those of the WAL.
    fn begin_work(&mut self, now: Now, damaged_records: usize, out: &mut Vec<Effect>) {
        if damaged_records > 0 {
            self.found_damaged(damaged_records, out);
        }
        if self.config.from_snapshot {
            self.begin_incarnation(false, out);
        }
        let mut cx = self.begin_step(now, out);
        self.note_resumed_drop(&mut cx);
        self.end_step(cx);
        self.search_hints(None, out);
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

    /// Handles one input, and appends the effects to `out` in the order in which they must be
    /// performed.
    pub fn handle(&mut self, now: Now, input: Input, out: &mut Vec<Effect>) {
        let mut cx = self.begin_step(now, out);
        self.schedule(&mut cx, input);
        self.end_step(cx);

        if self.cluster.peers.clocks.take_jump() {
            out.push(Effect::TimeJumped);
        }
        // One check of rebalancing covers everything that this input has changed.
        if self.rebalancing.next_deadline().is_some() {
            self.run_rebalancing(now, crate::cluster::rebalancing::Input::Tick, out);
        }
    }

    /// Passes an input to the part of the node that it is for. It may have waited for the
    /// processor.
    fn dispatch(&mut self, cx: &mut StepContext<'_>, input: Input) {
        let now = cx.now;
        let out = &mut *cx.out;
        match input {
            Input::ClientCall { connection, request, caller, call } => {
                self.client_call(cx, ClientTag { connection, request }, &caller, call)
            }
            Input::PeerCall { link, from, request, call } => {
                self.peer_call(cx, PeerTag { link, from, request }, call)
            }
            Input::PeerResponse { from, request, response } => {
                self.on_peer_response(cx, ReceivedResponse { from, request, response })
            }
            Input::Stored(done) => {
                self.run_replica(cx, |replica, effects| replica.stored(now, done, effects))
            }
            Input::Tick => self.tick(cx),
            Input::Resume => self.resume(cx),
            Input::ClientsGone { connections } => self.clients_gone(cx, &connections),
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
    }

    /// Returns a step context with an empty queue, to be filled and passed to `end_step`.
    fn begin_step<'a>(&mut self, now: Now, out: &'a mut Vec<Effect>) -> StepContext<'a> {
        StepContext { now, work: std::mem::take(&mut self.buffers.work), out }
    }

    /// Delivers the effects in the queue, and keeps its memory for the next step.
    fn end_step(&mut self, mut cx: StepContext<'_>) {
        self.deliver(&mut cx);
        cx.work.shrink_to(KEPT_COUNT);
        self.buffers.work = cx.work;
    }

    /// Delivers effects until only those for the host are left.
    fn deliver(&mut self, cx: &mut StepContext<'_>) {
        while let Some(work) = cx.work.pop_front() {
            match work {
                Work::Coordinator(effect) => self.route_coordinator(cx, effect),
                Work::Proposer(effect) => self.route_proposer(cx, effect),
                Work::Replica(effect) => self.route_replica(cx, effect),
                Work::Repair(effect) => self.route_repair(cx, effect),
                Work::Serve(effect) => self.route_serve(cx, effect),
                Work::Respond { to, response } => self.respond_to(cx, to, response),
            }
        }
    }

    /// Returns the memory limit for clients.
    #[must_use]
    pub const fn budget(&self) -> &Budget {
        &self.budget
    }

    /// Returns when the host must send the next `Tick`.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        // Rebalancing is missing here, because `handle` checks it after each input.
        let deadlines = [
            self.coordinator.next_deadline(),
            self.proposer.next_deadline(),
            self.batches.next_deadline(),
            self.replica.next_deadline(),
            self.replica.store().next_sweep(),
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

    /// Returns whether the other nodes know that this node is leaving, after `Input::Leave`.
    #[must_use]
    pub const fn has_left(&self) -> bool {
        self.cluster.peers.has_left
    }

    /// Lets each module do the work that is due.
    fn tick(&mut self, cx: &mut StepContext<'_>) {
        let now = cx.now;
        self.run_coordinator(cx, |coordinator, view, effects| coordinator.tick(view, effects));
        if self.proposer.next_deadline().is_some_and(|at| at <= now.instant) {
            self.run_proposer(cx, ProposerInput::Tick);
        }
        self.expire_batches(cx);
        self.run_replica(cx, |replica, effects| replica.tick(now, effects));
        if self.replica.store().next_sweep().is_some_and(|at| at <= now.instant) {
            self.sweep(now.instant, cx.out);
            self.repair_indexes(cx);
        }
        self.deliver(cx);
        self.tick_modules(now, cx.out);
    }

    /// Does the same for the work in the background.
    fn tick_modules(&mut self, now: Now, out: &mut Vec<Effect>) {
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
