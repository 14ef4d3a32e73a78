//! A node of a cluster: takes one input at a time, and returns the effects that follow from it.
//!
//! As in Dynamo, all nodes are alike, and each plays two roles. As a *coordinator*, it takes a
//! client's request, asks the nodes that hold the key, and counts their responses. As a *replica*,
//! it serves such requests from its own store. `Node` owns the modules that do this work, and
//! carries the messages between them.
//!
//! # The way of a request
//!
//! ```text
//! client → clients → coordinating ─────────────────→ serving → store
//!                         └→ another node: peers → serving → store
//! ```
//!
//! 1. `clients` checks the client's rights and limits, and hands the request to the coordinator.
//! 2. `coordinating` sends the coordinator's requests to the replicas of the key. This node's own
//!    replica gets the same message as the others, so local data has no special case.
//! 3. On another node, `peers` checks that both nodes agree on which nodes hold the key.
//! 4. `serving` passes the request to the replica, which reads or writes the store.
//!
//! The responses take the same way back. `step` has the queue in which messages wait between two
//! modules, and `scheduling` makes tenants take turns when the node is busy. `wiring` connects the
//! work in the background: cluster metadata, repair, hinted handoff and tombstone GC.
//!
//! # Invariants
//!
//! - The same seed and inputs give the same effects, so that the simulator can repeat a failure.
//!   The node therefore uses no clock, sockets, files or randomness of the system.
//! - One thread owns the node. Its rules then need no locks, and the simulator runs exactly the
//!   code that is deployed (ARCHITECTURE.md#threads).
//! - Until the cluster has a layout, every request for data is refused with `not_serving`, because
//!   no node knows yet which nodes hold a key.
//!
//! Source: Dynamo §5, where a node consists of request coordination, membership and failure
//! detection, and a local store. Dynamo coordinates requests in stages with queues between them.
//! Here all three are parts of one state machine.

mod clients;
mod cluster;
mod config;
mod coordinating;
mod effect;
mod input;
mod invariants;
mod peers;
mod progress;
mod requester;
#[cfg(test)]
pub(crate) mod rig;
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

pub use self::clients::access::{Caller, Principal};
use self::clients::accounts::Accounts;
use self::clients::cluster_work::ClusterWork;
use self::clients::lookups::Lookups;
use self::clients::tickets::Tickets;
use self::cluster::ClusterState;
pub use self::config::{NodeConfig, NodeLimits};
use self::coordinating::relays::RelaySenders;
pub use self::effect::Effect;
pub use self::input::{ConnectionId, Input, LinkId, Parcel};
use self::peers::calls::{ReceivedResponse, first_number};
pub(crate) use self::requester::Requester;
use self::scheduling::Scheduling;
use self::serving::batches::Batches;
use self::step::{Buffers, StepContext};
pub use self::traced::Traced;
use self::wiring::Routing;
use self::wiring::directory_check::{PROCESSES_BLOB, Renewal};
use self::wiring::gc::GC_BLOB;
use self::wiring::issuers::ISSUERS_BLOB;
use self::wiring::quotas::Measuring;
use self::wiring::repair::Repairs;
use crate::admission::Budget;
pub use crate::cluster::directory_check::NotesError;
use crate::cluster::directory_check::{self, DirectoryCheck};
use crate::decommission::Decommission;
use crate::gc::{RecordError, TombstoneGc};
use crate::report::ReportCollector;
pub use crate::report::{MeasuredRequest, NodeMetrics, RequestSubject};

use crate::cluster::metadata::{
    ClusterMetadata, FormationConfig, MetadataConfig, MetadataInput, StateError,
};
use crate::cluster::rebalancing::{self, Rebalancing};
use crate::cluster::set_aside::SetAside;
use crate::cluster::slow_nodes::SlowNodes;
use crate::coordinator::Coordinator;
use crate::paxos::{Proposer, ProposerInput, StoredResultLimits};
use crate::repair::RepairInput;
use crate::replica::{REFILLS_BLOB, RefillsError, Replica};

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
    /// What this node knows of the cluster: its layouts and keyspaces, and which nodes are alive.
    cluster: ClusterState,

    // The two roles. A plain read or write needs nothing else.
    /// Runs the requests that clients send to this node.
    coordinator: Coordinator<ClientTag>,
    /// Serves the requests of coordinators from this node's store, which it owns.
    replica: Replica<Requester>,
    /// The view under which the requests that wait in the replica were accepted.
    served_view: Option<ViewId>,

    // Special kinds of requests.
    /// Runs Paxos for the keys of consistent keyspaces.
    proposer: Proposer<Requester>,
    /// Scans and index lookups that the replica serves in several parts.
    batches: Batches,
    /// The senders of writes that this node distributes within its region.
    relay_senders: RelaySenders,
    /// The tickets with which clients continue their suspended sessions.
    tickets: Tickets,
    /// Requests that wait while other nodes are asked about an unknown keyspace.
    lookups: Lookups,
    /// Requests of operators that wait for the reports of all nodes.
    reports: ReportCollector<ClientTag>,
    costs: crate::report::RequestCosts,
    /// The log filter that an operator has set since the start.
    log_filter: Option<String>,

    // Admission control.
    /// The memory limit for clients.
    budget: Budget,
    /// The accounts in `budget` that were used lately.
    accounts: Accounts,
    /// The work that waits for its tenant's turn on the CPU.
    cpu: Scheduling,
    /// The rate limit for requests that make all nodes work.
    cluster_work: ClusterWork,
    /// The number of requests so far that this node has coordinated or served for clients. Repair
    /// tells from it how busy the node is.
    requests_count: u64,

    // Work in the background.
    /// The measurements of stored bytes, for quotas.
    measuring: Measuring,
    /// Anti-entropy and hinted handoff.
    repairs: Repairs,
    /// Finds out whether the node was started on an old copy of its data directory.
    directory_check: DirectoryCheck<PeerTag>,
    /// The new incarnation (id) of a store that may have lost writes, until it is durable.
    renewal: Option<Renewal>,
    /// Moves partitions after a change of the layout, and refills the store after a loss.
    rebalancing: Rebalancing,
    tombstone_gc: TombstoneGc,
    /// Set once the data directory is outdated or damaged. The node then waits until it may move
    /// the files aside and start empty.
    set_aside: Option<SetAside>,
    slow_nodes: SlowNodes,
    decommission: Decommission,
    /// Remembers which module waits for which response of another node or of the store.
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

        // Beside its rows, the store keeps a few named blobs in which modules save their state.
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
        let scrub_position = blobs.get(SCRUB_BLOB).cloned();
        let issuer_keys = blobs.get(ISSUERS_BLOB).cloned();
        let directory_notes = blobs.get(PROCESSES_BLOB).cloned();
        let gc_record = blobs.get(GC_BLOB).map(AsRef::as_ref);
        let tombstone_gc =
            TombstoneGc::open(config.limits.tombstone_gc, gc_record, rows.replay_from)?;

        // Open the store.
        let mut effects = Vec::new();
        let store = Store::new(config.limits.storage, recovered, &mut effects);
        out.extend(effects.into_iter().map(Effect::Store));
        let directory_check =
            DirectoryCheck::open(directory_notes.as_deref(), config.boot_nonce, store.synced())?;

        // Create the modules. Those that need randomness get seeds from the node's generator.
        let mut gossip_seed = [0; 32];
        let mut repair_seed = [0; 32];
        rng.fill_bytes(&mut gossip_seed);
        rng.fill_bytes(&mut repair_seed);
        let first_request = first_number(rng.next_u64());
        let own_member = config.member(incarnation, Vec::new());
        let gossip = Gossip::new(GossipConfig::default(), own_member, gossip_seed, now.instant);
        let budget = Budget::new(config.limits.client_bytes_max);
        let mut node = Self {
            cluster: ClusterState::new(
                config.node,
                metadata,
                gossip,
                &issuer_keys.unwrap_or_default(),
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
            tickets: Tickets::new(config.boot_nonce),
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
            reports: ReportCollector::new(),
            costs: crate::report::RequestCosts::new(now.instant),
            log_filter: None,
            routing: Routing::default(),
            buffers: Buffers::default(),
            is_traced: false,
            rng,
            config,
        };

        node.replica.report_to(&node.budget);
        node.repairs.anti_entropy.resume_scrub(&scrub_position.unwrap_or_default());
        node.begin_work(now, damaged_records, out);
        Ok(node)
    }

    /// Begins the work that the stored state calls for. `damaged_records` is the number of records
    /// of the write-ahead log that could not be read.
    fn begin_work(&mut self, now: Now, damaged_records: usize, out: &mut Vec<Effect>) {
        // A store that may lack writes which it has acknowledged takes a new identity. The other
        // nodes then stop counting its old acks, and it catches up from them.
        if damaged_records > 0 {
            self.found_damaged(damaged_records, out);
        }
        if self.config.from_snapshot {
            self.begin_incarnation(false, out);
        }

        // Continue what the last process left unfinished: the deletion of a partition, and the
        // delivery of hints.
        let mut cx = self.begin_step(now, out);
        self.note_resumed_drop(&mut cx);
        self.end_step(cx);
        self.search_hints(None, out);

        // Derive the rings from the stored metadata, and introduce this process to the others.
        self.notify_directory(now, directory_check::Input::Started, out);
        self.metadata_changed(now, out);
        self.announce_self(now, out);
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
        // `schedule` calls `dispatch` at once, unless the input must wait for its tenant's turn.
        let mut cx = self.begin_step(now, out);
        self.schedule(&mut cx, input);
        self.end_step(cx);

        // Clients date their writes by the time that they got when they connected.
        if self.cluster.peers.clocks.take_jump() {
            out.push(Effect::TimeJumped);
        }
        // Rebalancing defers its check until here, so that one check covers everything that this
        // input has changed.
        if self.rebalancing.next_deadline().is_some() {
            self.run_rebalancing(now, rebalancing::Input::Tick, out);
        }
    }

    /// Passes an input to the part of the node that it is for.
    fn dispatch(&mut self, cx: &mut StepContext<'_>, input: Input) {
        let now = cx.now;
        let out = &mut *cx.out;
        match input {
            // The four inputs that carry a read or a write.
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

            // Time and scheduling.
            Input::Tick => self.tick(cx),
            Input::InProgress { at, requests } => self.on_progress(cx, at, requests),
            Input::Resume => self.resume(cx),

            // Connections and gossip.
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

            // Commands of the host.
            Input::Drain => self.run_decommission(now, crate::decommission::Input::Drain, out),
            Input::AntiEntropy => self.repair(now, RepairInput::FullAntiEntropy, out),
            Input::Leave => self.gossip(now, GossipInput::Leave, out),

            // The results of connecting to other nodes.
            Input::SeedFound { seed, node } => {
                self.cluster.peers.failed_seeds.remove(&seed);
                self.notify_metadata(now, MetadataInput::SeedFound { seed, node }, out);
            }
            Input::SeedFailed { seed, reason } => {
                self.cluster.peers.failed_seeds.insert(seed, reason);
            }
            Input::DuplicateNode => {
                self.notify_directory(now, directory_check::Input::RefusedAsDuplicate, out);
            }

            // The keys of login providers.
            Input::IssuerKeys(fetched) => self.take_issuer_keys(fetched, out),
            Input::IssuerKeyMissing { url } => self.cluster.issuers.fetch_sooner(&url),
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
            self.reports.next_deadline(),
        ];
        deadlines.into_iter().flatten().min()
    }

    /// Returns whether the other nodes know that this node is leaving, after `Input::Leave`.
    #[must_use]
    pub const fn has_left(&self) -> bool {
        self.cluster.peers.has_left
    }

    /// Lets each module do the work that is due. Requests come first, and then the background.
    fn tick(&mut self, cx: &mut StepContext<'_>) {
        let now = cx.now;

        // Timeouts and retries of the requests in flight.
        self.run_coordinator(cx, |coordinator, view, effects| coordinator.tick(view, effects));
        if is_due(self.proposer.next_deadline(), now) {
            self.run_proposer(cx, ProposerInput::Tick);
        }
        self.expire_batches(cx);
        self.run_replica(cx, |replica, effects| replica.tick(now, effects));

        // A sweep frees the space of expired values and dropped keyspaces.
        if is_due(self.replica.store().next_sweep(), now) {
            self.sweep(now.instant, cx.out);
            self.repair_indexes(cx);
        }

        // The background modules use queues of their own, so this one is emptied first.
        self.deliver(cx);
        self.tick_background(now, cx.out);
    }

    /// Lets the modules that work in the background do what is due.
    fn tick_background(&mut self, now: Now, out: &mut Vec<Effect>) {
        // A tick makes the cluster metadata check everything, and other modules cause many ticks.
        // So it only gets those that it asked for.
        if is_due(self.cluster.metadata.next_deadline(), now) {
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
        if is_due(self.reports.next_deadline(), now) {
            self.run_reports(now, crate::report::Input::Tick, out);
        }
        self.notify_directory(now, directory_check::Input::Tick, out);
        self.fetch_issuer_keys(now, out);
        self.advance_handoff(now, out);
        self.repair(now, RepairInput::Tick, out);
        self.spread_condition(now, out);
        self.gossip(now, GossipInput::Tick, out);
        self.check_links(None);
    }

    /// Returns the effect that sends a request to another node. `left` is the time that the other
    /// node has to respond.
    fn call(&self, to: NodeId, request: RequestId, left: Duration, body: PeerRequest) -> Effect {
        Effect::Call { to, request, call: self.call_with_view(left, body) }
    }

    /// Stamps a request with this node's *view*, a hash of what it knows about layouts and stores.
    /// A replica with another view refuses the request, so a coordinator that has missed a change
    /// of the layout cannot complete a quorum among the wrong nodes.
    fn call_with_view(&self, left: Duration, request: PeerRequest) -> PeerCall {
        // Any node can keep a hint, so the two nodes need not agree on the layout.
        let is_store_hint =
            matches!(request, PeerRequest::Replica(ReplicaRequest::StoreHint { .. }));
        let view = if is_store_hint { None } else { Some(self.cluster.metadata.view()) };
        PeerCall::new(left, view, request)
    }

    /// Creates a request of repair, handoff or an operator. Its response counts towards no quorum,
    /// so it carries no view, and is served even while the two nodes disagree on the layout.
    fn call_without_view(&self, left: Duration, request: PeerRequest) -> PeerCall {
        // It carries the *horizon* instead: the day up to which tombstones may be purged. Nodes
        // with different horizons exchange no rows, because deleted values could come back. A
        // directory that has missed a purge sends no horizon, so that the others refuse its rows.
        let horizon = if self.tombstone_gc.is_outdated() {
            Day::NONE
        } else {
            self.cluster.metadata.calendar().horizon
        };
        PeerCall { horizon, ..PeerCall::new(left, None, request) }
    }
}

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
    /// Returns the effect that responds to the request.
    const fn respond(self, response: PeerResponse) -> Effect {
        Effect::RespondToPeer { link: self.link, request: self.request, response }
    }

    /// Returns the return address that the request carries through this node's replica.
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
    /// The cluster metadata.
    #[error(transparent)]
    State(#[from] StateError),
    /// The notes on the processes of this node and of others.
    #[error(transparent)]
    DirectoryCheck(#[from] NotesError),
    /// The counts of how often each partition has lost rows.
    #[error(transparent)]
    Refills(#[from] RefillsError),
    /// The progress of tombstone GC.
    #[error(transparent)]
    Gc(#[from] RecordError),
}

fn is_due(deadline: Option<Instant>, now: Now) -> bool {
    deadline.is_some_and(|at| at <= now.instant)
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
            // A node that has set its files aside is empty, but must not found a second cluster. It
            // proposes no first layout before all seeds have responded, so it gets a seed that
            // never will. The text appears in the status, after "waiting for seeds".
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

/// Name of the blob that lists the keyspaces which this node has created, and which no majority is
/// known to have stored yet (`MetadataEffect::NoteSpreading`).
const SPREADING_BLOB: &str = "spreading";
/// Name of the blob with the position of the scrub, which reads all rows to find damage.
const SCRUB_BLOB: &str = "scrub";
