//! A node without a host, for tests of this module.
//!
//! Leases and blobs are durable at once, and the store is empty. Only reads of hints are
//! completed, unless `is_storing` is set.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use shoal_protocol::address::{KeyspaceName, Place};
use shoal_protocol::client::{
    ClientCall, ClientRequest, ClientResponse, KeyspaceKind, KeyspaceLayout, KeyspaceRequest,
    KeyspaceSpec, Status,
};
use shoal_protocol::error::RequestError;
use shoal_protocol::id::{Actor, ClusterId, KeyspaceId, NodeId, ReplicationClass, RequestId};
use shoal_protocol::object::Conflict;
use shoal_protocol::peer::{PeerCall, PeerRequest, PeerResponse, Refusal};
use shoal_protocol::time::{Instant, Now, WallTime};
use shoal_storage::{
    DiskSpace, LoadedRow, Memtable, ReadEffect, Recovered, RepairEvent, RowRead, RowsAt,
    ScannedRows, StoreDone, StoreEffect, StoreLeases, WalEffect, is_hint_partition,
};

use super::{Caller, ConnectionId, Effect, Input, LinkId, Node, NodeConfig, NodeLimits, Principal};

/// Node 1, the only node of its cluster.
pub(super) struct Rig {
    pub(super) node: Node,
    pub(super) client_responses: Vec<Result<ClientResponse, RequestError>>,
    /// Refusals that were sent to other nodes.
    pub(super) refusals: Vec<Refusal>,
    /// The other responses to other nodes.
    pub(super) peer_responses: Vec<PeerResponse>,
    /// Whether all reads of rows are completed, and WAL records are synced at once.
    pub(super) is_storing: bool,
    /// The time of the next input. It passes only while a client waits for its response.
    now: Now,
    /// WAL records that were synced.
    pub(super) appended_count: u64,
}

impl Rig {
    pub(super) fn start() -> Self {
        Self::with(config())
    }

    pub(super) fn with(config: NodeConfig) -> Self {
        let mut effects = Vec::new();
        let node = Node::new(config, recovered(0), [1; 32], now(), &mut effects).unwrap();
        let mut rig = Self {
            node,
            client_responses: Vec::new(),
            refusals: Vec::new(),
            peer_responses: Vec::new(),
            is_storing: false,
            now: now(),
            appended_count: 0,
        };
        rig.perform(effects);
        rig
    }

    pub(super) fn handle(&mut self, input: Input) {
        let mut effects = Vec::new();
        self.node.handle(self.now, input, &mut effects);
        while self.node.may_resume(self.now.instant) {
            self.node.handle(self.now, Input::Resume, &mut effects);
        }
        self.perform(effects);
    }

    pub(super) fn stored(&mut self, done: StoreDone) {
        self.handle(Input::Stored(done));
    }

    pub(super) fn perform(&mut self, effects: Vec<Effect>) {
        for effect in effects {
            match effect {
                Effect::Store(StoreEffect::Wal(WalEffect::Lease(leases))) => {
                    self.stored(StoreDone::Leased(leases));
                }
                Effect::Store(StoreEffect::Wal(WalEffect::Persist { persist_id, .. })) => {
                    self.stored(StoreDone::Persisted { persist_id });
                }
                Effect::Store(StoreEffect::Wal(WalEffect::Append(record))) if self.is_storing => {
                    self.appended_count += 1;
                    self.stored(StoreDone::Synced { through: record.lsn, wal_end: 0 });
                }
                Effect::Store(StoreEffect::Reads(ReadEffect::Load { keys }))
                    if self.is_storing
                        || keys.iter().all(|key| is_hint_partition(key.partition())) =>
                {
                    let rows = keys
                        .into_iter()
                        .map(|key| LoadedRow { key, row: Some(RowRead::Absent) })
                        .collect();
                    self.stored(StoreDone::Loaded { rows, at: RowsAt::default() });
                }
                Effect::Store(StoreEffect::Reads(ReadEffect::Scan(request))) => {
                    let id = request.id;
                    let at = RowsAt::default();
                    let rows = Vec::new();
                    let nothing =
                        ScannedRows { id, rows, suspect: None, finished: true, weight: 0, at };
                    self.stored(StoreDone::Scanned(nothing));
                }
                Effect::Store(StoreEffect::Reads(ReadEffect::Examine(request))) => {
                    let nothing = ScannedRows {
                        id: request.id,
                        rows: Vec::new(),
                        suspect: None,
                        finished: true,
                        weight: 0,
                        at: RowsAt::default(),
                    };
                    self.stored(StoreDone::Examined(nothing, shoal_storage::Fanout::default()));
                }
                Effect::Store(StoreEffect::Reads(ReadEffect::Partitions)) => {
                    self.stored(StoreDone::Repair(RepairEvent::Partitions {
                        partitions: BTreeMap::new(),
                    }));
                }
                Effect::RespondToClient { result, .. } => self.client_responses.push(result),
                Effect::RespondToPeer { response: PeerResponse::Refused(why), .. } => {
                    self.refusals.push(why)
                }
                Effect::RespondToPeer { response, .. } => self.peer_responses.push(response),
                Effect::DropPeerCall { .. }
                | Effect::ProgressToClient { .. }
                | Effect::ProgressToPeer { .. }
                | Effect::Call { .. }
                | Effect::Gossip { .. }
                | Effect::Learn { .. }
                | Effect::TimeJumped
                | Effect::SetLogFilter(_)
                | Effect::End(_)
                | Effect::FetchIssuerKeys(_)
                | Effect::Traced(_)
                | Effect::Store(_) => {}
            }
        }
    }

    /// Sends a client's request, and returns the response.
    pub(super) fn request(
        &mut self,
        request: ClientRequest,
    ) -> Result<ClientResponse, RequestError> {
        self.request_as(Principal::operator(), request)
    }

    /// Sends the request of this principal, and returns the response.
    pub(super) fn request_as(
        &mut self,
        principal: Principal,
        request: ClientRequest,
    ) -> Result<ClientResponse, RequestError> {
        let call = ClientCall::new(1_000, request);
        let caller = Caller {
            principal: Arc::new(principal),
            ..Caller::operator(Actor::session(30_000, 1))
        };
        let connection = ConnectionId(1);
        let request = RequestId(1);
        self.handle(Input::ClientCall { connection, request, caller, call });
        let began = self.now.instant;
        while self.client_responses.is_empty() && (self.is_storing || self.now.instant == began) {
            self.now.instant = self.now.instant + Duration::from_millis(1);
            self.handle(Input::Tick);
        }
        self.client_responses.pop().expect("it responds at once")
    }

    pub(super) fn keyspace(&mut self) -> KeyspaceId {
        self.keyspace_named(KeyspaceName::new("app").unwrap())
    }

    pub(super) fn keyspace_named(&mut self, name: KeyspaceName) -> KeyspaceId {
        self.create(name, spec())
    }

    pub(super) fn consistent_keyspace(&mut self) -> KeyspaceId {
        self.create(
            KeyspaceName::new("core").unwrap(),
            KeyspaceSpec { kind: KeyspaceKind::Consistent, ..spec() },
        )
    }

    fn create(&mut self, name: KeyspaceName, spec: KeyspaceSpec) -> KeyspaceId {
        match self.request(ClientRequest::Keyspace(KeyspaceRequest::Create {
            name,
            spec,
            area: None,
        })) {
            Ok(ClientResponse::Keyspace(info)) => info.id,
            other => panic!("{other:?}"),
        }
    }

    /// Sends a request of another node that has the same view.
    pub(super) fn peer_request(&mut self, request: PeerRequest) {
        self.called(PeerCall::new(Duration::from_secs(1), Some(self.node.hello().view), request));
    }

    pub(super) fn called(&mut self, call: PeerCall) {
        self.handle(Input::PeerCall {
            link: LinkId(1),
            from: NodeId(2),
            request: RequestId(1),
            call,
        });
    }

    pub(super) fn status(&self) -> Status {
        self.node.status(now().instant)
    }
}

pub(super) fn spec() -> KeyspaceSpec {
    KeyspaceSpec {
        class: CLASS,
        ..KeyspaceSpec::new(KeyspaceLayout::Key, KeyspaceKind::merging(Conflict::Siblings))
    }
}

/// Returns some place in a keyspace.
pub(super) fn place_in(keyspace: KeyspaceId) -> Place {
    Place { keyspace, collection: "".into(), key: "0".into() }
}

pub(super) fn now() -> Now {
    Now { instant: Instant(1_000_000), wall: WallTime(1_800_000_000_000) }
}

pub(super) fn recovered(damaged_records: usize) -> Recovered {
    Recovered {
        created: false,
        cluster: Some(ClusterId(1)),
        leases: StoreLeases { incarnation: Actor(100), lsns_end: 0 },
        memtable: Memtable::default(),
        free_space: DiskSpace::Enough,
        rows: RowsAt::default(),
        blobs: BTreeMap::new(),
        damaged_records,
    }
}

pub(super) fn config() -> NodeConfig {
    NodeConfig {
        cluster: ClusterId(1),
        node: NodeId(1),
        name: "a".into(),
        zone: String::new(),
        weight: 100,
        advertise_peer: Vec::new(),
        advertise_client: Vec::new(),
        version: String::new(),
        expect: 1,
        join: crate::cluster::metadata::JoinMode::Auto,
        seeds: Vec::new(),
        found_alone: true,
        from_snapshot: false,
        boot_nonce: 1,
        allocations: None,
        data_dir: String::new(),
        small_window_bytes: None,
        has_set_aside: false,
        limits: NodeLimits::default(),
        region: String::new(),
    }
}

pub(super) const CLASS: ReplicationClass = ReplicationClass::new(1, 0, 0);
