//! Requests of clients and responses of nodes.
//!
//! Requests and responses are different types; the doc of each request names its response. Every
//! data request has the `Place` of its object, with the keyspace's id. So an operation bound for a
//! dropped keyspace cannot reach a new keyspace of the same name. Deltas and objects travel as
//! canonical bytes.
//! Source: docs/design/requests.md.
//! To add an option to a request, add a field at the end of its type
//! (docs/formats/evolution.md#messages). Requests have no `Default`, so the compiler then names
//! every place that makes one.

mod claim;
mod fallback;
mod lifetimes;
mod load;
mod request;
mod rights;
mod scan;
mod subject;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::access::Credential;
use crate::address::{KeyspaceName, Place};
use crate::causality::EncodedContext;
use crate::cluster::Layouts;
use crate::conditional::Outcome;
use crate::error::RequestError;
use crate::feature::Features;
use crate::healing::{Explanation, GcReport, RateOverride, RepairProgress, RepairView};
use crate::id::{Actor, ClusterId, KeyspaceId, LayoutId, NodeId, ViewId};
use crate::member::{Liveness, MemberCondition, Presence};
use crate::object::Operation;
pub use crate::placement::keyspace::{KeyspaceKind, KeyspaceLayout, KeyspaceSpec, QuorumMode};
use crate::region::{Area, Level};
use crate::time::{Day, Hlc, WallTime};
use crate::watch::Changes;

pub use claim::{CopyCheck, SessionClaim, SessionTicket};
pub use fallback::Fallback;
pub use lifetimes::row_end;
pub use load::{LoadPage, LoadRow};
pub use request::{
    AccessRequest, BatchItem, BulkAction, ClientRequest, ClusterRequest, DataRequest,
    KeyspaceRequest,
};
pub use scan::{Cursor, Find, Page, Scan, ScanScope};
pub use subject::{
    CONTEXTS_COUNT_MAX, Subject, brings_content, check_batch, check_contexts, decode_seen,
};

/// The first frame of a client. The response is `Welcome`, or a `RequestError` frame and the end of
/// the connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientHello {
    /// Lowest and highest protocol version that the client supports.
    pub versions: (u16, u16),
    /// The session to continue; `None` requests a new one.
    pub session: Option<SessionGrant>,
    /// Access token, if access control is on. It is never logged.
    pub access_token: Option<String>,
    /// The client's name and version, for logs and metrics.
    pub software: String,
    /// What the client supports.
    pub features: Features,
    /// What the client wants with `session`. The hello of an earlier protocol version lacks it, and
    /// must still be read to get `incompatible`.
    #[serde(default)]
    pub claim: SessionClaim,
}

/// The first response of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Welcome {
    /// The protocol version of this connection.
    pub version: u16,
    /// The cluster.
    pub cluster: ClusterId,
    /// The responding node.
    pub node: NodeId,
    /// Session of this connection: the presented one or a new one. Only this session may write
    /// here.
    pub session: SessionGrant,
    /// Time of the node's clock, so that the client can correct its own.
    pub wall: WallTime,
    /// What the node supports.
    pub features: Features,
    /// The node's region; empty if it has none.
    #[serde(default)]
    pub region: String,
    /// Lets the next process continue the session, if the client suspends it.
    pub ticket: SessionTicket,
}

/// A session, with the proof that a node of this cluster granted it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionGrant {
    /// The session's actor id, which includes its expiry day.
    pub actor: Actor,
    /// Keyed hash over the actor and the name of the credential that it was granted to.
    pub mac: [u8; 16],
    /// Days by which the calendar was behind the node's clock at the grant, as it is for a while
    /// after a long outage.
    #[serde(default)]
    pub lag_days: u16,
}

impl SessionGrant {
    /// Returns the time from which the session binds no more operations.
    #[must_use]
    pub fn expires_at(self) -> WallTime {
        let days = self
            .actor
            .expiry_day()
            .map_or(0, |last| u64::from(last) + u64::from(self.lag_days) + 1);
        WallTime(days * WallTime::DAY_MS)
    }
}

/// A request with its deadline.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientCall {
    /// Milliseconds that the client will wait from now on. Nodes drop the request after that.
    pub deadline_ms: u32,
    /// The request.
    pub request: ClientRequest,
    /// Whether the client knows its keyspaces only by the names with which they were created. A
    /// request for one that an undrop has renamed then fails with `KeyspaceGone`. So a client that
    /// has missed the drop looks its name up again, instead of following the data.
    pub expects_original_name: bool,
    /// An earlier session of the client, if the request repeats a write that it has bound; `None`
    /// for the session of the connection.
    pub session: Option<Box<SessionGrant>>,
}

impl ClientCall {
    /// Creates a call that is also served by a renamed keyspace.
    #[must_use]
    pub const fn new(deadline_ms: u32, request: ClientRequest) -> Self {
        Self { deadline_ms, request, expects_original_name: false, session: None }
    }
}

/// Reads one object from `r` replicas. `quorum/read.rs` of the node carries it out. Clients build
/// it in `client-rs/src/client/operate.rs`, and the HTTP API in `http/api/target.rs`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Get {
    /// The object.
    pub place: Place,
    /// Replies to wait for; `None` for the keyspace's setting. The response is marked `weak` if
    /// this is less than that setting.
    pub r: Option<u8>,
    /// Context that the response must include, for consistent reads after writes.
    pub min_ctx: Option<EncodedContext>,
    /// The regions that need a quorum; `None` for the keyspace's setting.
    #[serde(default)]
    pub level: Option<Level>,
}

/// A delta bound by the client's session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Write {
    /// The object.
    pub place: Place,
    /// Canonical bytes of the delta.
    pub delta: Bytes,
    /// Contexts that prove the reads on which the delta is based.
    pub contexts: Vec<EncodedContext>,
    /// Acknowledgements to wait for; `None` for the keyspace's setting.
    pub w: Option<u8>,
    /// Quorum mode; `None` for the keyspace's setting.
    pub quorum: Option<QuorumMode>,
    /// Whether the client can send the operation again without a session. If so, a crowded key
    /// refuses a new session with `Crowded`; otherwise it takes sessions up to its limit.
    pub can_fall_back: bool,
    /// Whether the replicas merge the delta without checking its type and the limits of objects, as
    /// they do in repair. A backup can hold whatever merges have made. Needs the grant `admin:*`.
    pub is_restore: bool,
    /// Whether the value was written just now, and must win over all that an `lww` key holds.
    /// Otherwise only a value with an implausible date refuses it with `Superseded`.
    pub must_win: bool,
    /// Whether the write is based on a read. Its values are then accepted in fields of other types,
    /// as concurrent with them, and one replica may accept it for a key that it lacks.
    pub has_read: bool,
    /// The regions that need a quorum; `None` for the keyspace's setting.
    #[serde(default)]
    pub level: Option<Level>,
    /// The expiry of the document that the writer has seen. If this write or another one prolongs
    /// the document, the node prolongs the fields that have this expiry.
    #[serde(default)]
    pub document_end: Option<WallTime>,
    /// Set if a copy of the client's store may have made the same write. The key then refuses it
    /// with `WrittenByCopy`.
    #[serde(default)]
    pub copy_check: Option<Box<CopyCheck>>,
}

/// An operation without a session, which a replica must mint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operate {
    /// The object.
    pub place: Place,
    /// The operation.
    pub operation: Operation,
    /// Context of the read that the operation is based on. `None`: the state of the minting replica
    /// (for `Replace`: nothing, so the value becomes a sibling).
    pub context: Option<EncodedContext>,
    /// Acknowledgements to wait for; `None` for the keyspace's setting.
    pub w: Option<u8>,
    /// Quorum mode; `None` for the keyspace's setting.
    pub quorum: Option<QuorumMode>,
    /// The regions that need a quorum; `None` for the keyspace's setting.
    #[serde(default)]
    pub level: Option<Level>,
    /// Whether fields without an expiry stay so, instead of ending with their document.
    #[serde(default)]
    pub is_lifetime_new: bool,
}

/// An operation without a session, from a client that keeps a copy of the object. Such a client has
/// seen parts of several responses, so no single sealed context says what the operation may remove.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OperateOnCopy {
    /// The object.
    pub place: Place,
    /// The operation.
    pub operation: Operation,
    /// The events that the writer had seen, as the canonical bytes of a context. `None`: the state
    /// of the minting replica.
    pub seen: Option<Bytes>,
    /// Contexts that prove `seen`. Events that none of them covers count as not seen.
    pub contexts: Vec<EncodedContext>,
    /// For a write that was made offline. `seen` is then ignored, and `contexts` must prove the
    /// removal.
    pub offline: Option<Box<OfflineTerms>>,
    /// The regions that need a quorum; `None` for the keyspace's setting.
    #[serde(default)]
    pub level: Option<Level>,
    /// Set if the operation is an addition of a browser, which then leaves its day as a trace.
    #[serde(default)]
    pub addition: Option<crate::object::SessionlessAddition>,
}

/// What a replica needs to bind an offline write as its client would have.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OfflineTerms {
    /// When the write was made.
    pub date: Hlc,
    /// Canonical bytes of all that the write replaces; see `Object::removal`.
    pub removal: Bytes,
}

/// A response of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClientResponse {
    /// The merged object; vacant if there is none.
    Got(Got),
    /// The write is durable on `acks` replicas.
    Written(Written),
    /// A page of a scan.
    Page(Page),
    /// Changes of a watched place.
    Changes(Changes),
    /// One response for each request, in the same order.
    Batch(Vec<Result<ClientResponse, RequestError>>),
    /// One keyspace.
    Keyspace(KeyspaceInfo),
    /// All keyspaces, by name.
    Keyspaces(Vec<KeyspaceInfo>),
    /// The holders of every partition.
    Routes(Routes),
    /// The node's status.
    Status(Box<Status>),
    /// The time of the node's clock, as in a `Welcome`.
    Time(WallTime),
    /// One view for each known member, in id order.
    MemberViews(Vec<MemberView>),
    /// Layouts and the progress of rebalancing.
    Layouts(Layouts),
    /// One report for each known member, in id order.
    Repair(Vec<RepairView>),
    /// The state of a key on every replica.
    Explained(Explanation),
    /// All valid credentials, in id order.
    Credentials(Vec<Credential>),
    /// The weights and quotas of all valid credentials, by name.
    Limits(std::collections::BTreeMap<String, crate::access::TenantLimits>),
    /// The access policy, for `Policy::from_json`.
    Policy(String),
    /// The user and the grants of the caller.
    Caller(Box<crate::access::CallerInfo>),
    /// The outcome of a conditional write.
    Decided(Outcome),
    /// The rate limit of repair that the cluster has now.
    RepairRate(RateOverride),
    /// A page of changed keys, for a backup.
    ChangedKeys(crate::backup::ChangedKeys),
    /// The indexes of a keyspace, by name.
    Indexes(Vec<crate::index::IndexInfo>),
    /// All storage quotas, by scope.
    Quotas(Vec<crate::quota::QuotaInfo>),
    /// The response to a request about groups.
    Group(Box<crate::group::GroupResponse>),
    /// The time of a backup is stored.
    BackupRecorded,
    /// Transactions are paused or resumed on this node, and the others were told.
    PauseSent,
    /// One report on the other regions for each known member, in id order.
    Regions(Vec<crate::region::RegionView>),
    /// The outcome of a transaction.
    Transacted(crate::transaction::TransactionOutcome),
    /// The turn has begun, or has ended.
    Turn,
    /// The keyspaces that can be brought back, the latest drop first.
    DroppedKeyspaces(Vec<DroppedKeyspace>),
    /// The costliest requests.
    Costs(crate::diagnostics::CostReport),
    /// The log filter of each known member, in id order.
    LogFilters(Vec<crate::diagnostics::LogView>),
    /// The indexes whose rows the caller may read, each with its keyspace.
    IndexDefinitions(Vec<(KeyspaceId, crate::index::Index)>),
    /// In the place of `Decided`, for a write that was made and has asked for a value.
    Returned(Box<crate::conditional::DoneWithValue>),
    /// One change stream; after a drop, as it was.
    Stream(Box<crate::stream::StreamInfo>),
    /// Change streams, by the names of their keyspaces.
    Streams(Vec<crate::stream::StreamInfo>),
    /// The next records of a shard of a change stream.
    Records(Box<crate::stream::StreamBatch>),
    /// The result of a step of a transaction. It never leaves the node, so it has no encoding.
    #[serde(skip)]
    Stepped(Box<crate::transaction::StepResult>),
}

impl ClientResponse {
    /// Returns the horizon at which the objects in this response were read; see `Got`.
    #[must_use]
    pub const fn horizon(&self) -> Day {
        let (Self::Got(Got { horizon, .. })
        | Self::Page(Page { horizon, .. })
        | Self::Changes(Changes { horizon, .. })) = self
        else {
            return Day::NONE;
        };
        *horizon
    }
}

/// The response to `Get`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Got {
    /// Canonical bytes of the merged object.
    pub object: Bytes,
    /// The object's context, sealed for this place.
    pub context: EncodedContext,
    /// Number of replicas that were merged.
    pub replies: u8,
    /// Whether fewer replies were requested than the keyspace's `r`.
    pub weak: bool,
    /// The object has all that is left of the actors that ended by this day; see
    /// `Object::drop_purged`.
    #[serde(default)]
    pub horizon: Day,
}

/// The response to `Write`, `Operate` and `OperateOnCopy`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Written {
    /// Number of nodes that have stored the write durably.
    pub acks: u8,
    /// How many of these nodes are fallbacks, which keep the write for a primary. Until they have
    /// handed it over, a read may miss the write. 0 unless the write was sloppy.
    pub fallbacks: u8,
    /// Sealed context of the delta. A read with it as `min_ctx` includes this write.
    pub context: EncodedContext,
    /// Whether fewer acknowledgements were requested than the keyspace's `w`, or if an index may
    /// not list a sloppy write yet.
    pub weak: bool,
    /// The latest date of the values in the delta.
    pub hlc: Hlc,
    /// Canonical bytes of the delta, in the response to `OperateOnCopy`; otherwise empty.
    pub delta: Bytes,
    /// Whether the write was made without a session, for example because its key is crowded. It
    /// then counts more than once if an earlier attempt had an unknown outcome and was stored. The
    /// client sets this; it is not sent.
    #[serde(skip)]
    pub at_least_once: bool,
}

/// One row of a page. A page reads it as a `BorrowedRow`, which must have the same fields.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Row {
    /// The collection.
    pub collection: Bytes,
    /// The key.
    pub key: Bytes,
    /// Canonical bytes of the merged object; empty if values were not requested. Under
    /// `Query::select`, a JSON text.
    pub object: Bytes,
    /// The object's sealed context; `None` if values were not requested, or only some fields.
    pub context: Option<EncodedContext>,
}

/// Changes of a keyspace's settings; `None` leaves a setting unchanged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "SentChange", into = "SentChange")]
pub struct KeyspaceChange {
    /// A new quorum mode.
    pub quorum: Option<QuorumMode>,
    /// A new default expiry; `Some(None)` removes it.
    pub ttl_s: Option<Option<u32>>,
    /// A new default level.
    pub level: Option<Level>,
}

/// A `KeyspaceChange` in a message. MessagePack has one nil for both `None` and `Some(None)`.
#[derive(Serialize, Deserialize)]
struct SentChange {
    quorum: Option<QuorumMode>,
    ttl_s: Option<u32>,
    removes_ttl: bool,
    #[serde(default)]
    level: Option<Level>,
}

impl From<KeyspaceChange> for SentChange {
    fn from(KeyspaceChange { quorum, ttl_s, level }: KeyspaceChange) -> Self {
        Self { quorum, ttl_s: ttl_s.flatten(), removes_ttl: ttl_s == Some(None), level }
    }
}

impl From<SentChange> for KeyspaceChange {
    fn from(SentChange { quorum, ttl_s, removes_ttl, level }: SentChange) -> Self {
        Self { quorum, ttl_s: if removes_ttl { Some(None) } else { ttl_s.map(Some) }, level }
    }
}

/// A keyspace with its current settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyspaceInfo {
    /// The id, which data requests use.
    pub id: KeyspaceId,
    /// Its name.
    pub name: KeyspaceName,
    /// Its settings.
    pub spec: KeyspaceSpec,
    /// Where it is stored; `None` while the cluster names no regions.
    #[serde(default)]
    pub area: Option<Area>,
    /// Whether an undrop has given it another name than it was created with.
    #[serde(default)]
    pub is_renamed: bool,
}

/// A keyspace that was dropped, and whose rows are still kept.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DroppedKeyspace {
    /// The keyspace, with its last name.
    pub info: KeyspaceInfo,
    /// When it was dropped.
    pub dropped_at: WallTime,
}

/// The holders of every partition of a replication class.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Routes {
    /// The view that the routes were computed from.
    pub view: ViewId,
    /// The nodes of the layout.
    pub nodes: Vec<NodeEndpoint>,
    /// For each partition, the owners in all regions as indexes into `nodes`.
    pub preference: Vec<Vec<u16>>,
    /// The nodes that are passed over as proposers because they are slow, as indexes into `nodes`.
    #[serde(default)]
    pub slow: Vec<u16>,
}

/// How to reach a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeEndpoint {
    /// The node.
    pub node: NodeId,
    /// Its name.
    pub name: String,
    /// Its zone.
    pub zone: String,
    /// Share of the data relative to the other nodes, from the layout. Before there is a layout,
    /// the node's own setting.
    pub weight: u32,
    /// Addresses for clients as `host:port`, in order of preference.
    pub addresses: Vec<String>,
    /// The node's region; empty if it has none.
    #[serde(default)]
    pub region: String,
}

/// The status of one node, and its view of the others.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// The responding node.
    pub node: NodeId,
    /// Its name.
    pub name: String,
    /// The cluster.
    pub cluster: ClusterId,
    /// Software version.
    pub version: String,
    /// Its store incarnation.
    pub incarnation: Actor,
    /// The formed layout, once there is one.
    pub layout: Option<LayoutId>,
    /// Whether the node serves data requests, or why not.
    pub serving: Result<(), String>,
    /// Whether it serves at least weak and sloppy requests, as after a start without a majority.
    pub serves_relaxed: bool,
    /// Partitions of the whole cluster with fewer complete and working replicas than they should
    /// have (docs/design/layouts.md#under-replicated-partitions). Stop another node only while this
    /// is 0.
    pub under_replicated_partitions: u64,
    /// Whether the node serves, has its data, and was reached by the live members, or why not.
    /// Peers that are down do not matter.
    pub ready: Result<(), String>,
    /// The node's view of each member, itself included.
    pub members: Vec<MemberStatus>,
    /// Warnings: names of resources near their limit, or without one.
    pub warnings: Vec<String>,
    /// Named values: queue lengths, rows in memory, bytes, counts.
    pub metrics: Vec<(String, u64)>,
    /// How far deleted data is purged.
    pub tombstone_gc: GcReport,
}

/// One node's view of a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberStatus {
    /// Addresses of the member.
    pub endpoint: NodeEndpoint,
    /// State of the member according to gossip (SWIM §4.2).
    pub liveness: Liveness,
    /// Whether the responding node has a connection to the member.
    pub linked: bool,
    /// Software version, if known.
    pub version: String,
    /// Its store incarnation, if known.
    pub incarnation: Option<Actor>,
    /// Whether the layout has the member.
    pub in_layout: bool,
    /// Whether the member's store was replaced since the layout. Until it has caught up, it takes
    /// writes but does not count for reads.
    pub catching_up: bool,
    /// Whether the member says that it is going to leave.
    pub presence: Presence,
    /// The state of the member's replicas, as it has last reported it.
    pub condition: MemberCondition,
    /// Smoothed time that the member takes to respond to probes of the responding node, in µs;
    /// `None` before the first response.
    pub round_trip_us: Option<u32>,
    /// The member's warnings that concern the whole cluster. Only its own `MemberView` has them.
    pub warnings: Vec<String>,
    /// Progress of the partitions that the member receives or repairs; all zero if it was not
    /// asked.
    pub progress: RepairProgress,
}

impl MemberStatus {
    /// Returns whether the member can be reached, and its replicas are complete and working.
    #[must_use]
    pub const fn is_complete(&self) -> bool {
        self.is_reachable()
            && !self.catching_up
            && matches!(self.condition, MemberCondition::Working | MemberCondition::Slow)
    }

    /// Returns whether the responding node would send it a request now.
    #[must_use]
    pub const fn is_reachable(&self) -> bool {
        self.linked && matches!(self.liveness, Liveness::Alive | Liveness::Suspect)
    }
}

/// All members as one node sees them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberView {
    /// The node.
    pub node: NodeId,
    /// Its name.
    pub name: String,
    /// The node's view, itself included; `None` if it did not respond in time.
    pub members: Option<Vec<MemberStatus>>,
}

/// Most operations in one batch.
pub const BATCH_COUNT_MAX: usize = 1_000;
/// Most rows in one page.
pub const SCAN_LIMIT_MAX: u32 = 10_000;
/// Lowest and highest protocol version that this build supports. Messages can grow without a
/// new version (docs/formats/evolution.md).
pub const PROTOCOL_VERSIONS: (u16, u16) = (12, 12);
