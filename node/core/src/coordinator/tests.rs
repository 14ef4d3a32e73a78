//! Golden traces of the coordinator: its replica requests, the responses and its effects as text,
//! so that a change shows as a diff.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use shoal_protocol::access::Rights;
use shoal_protocol::address::{KeyspaceName, Place};
use shoal_protocol::causality::{Context, ContextKey, ContextKeys, Dot, EncodedContext};
use shoal_protocol::client::{
    self, BatchItem, ClientResponse, DataRequest, Get, KeyspaceInfo, KeyspaceKind, KeyspaceLayout,
    KeyspaceSpec, QuorumMode,
};
use shoal_protocol::distance::Distance;
use shoal_protocol::error::{RequestError, Resource};
use shoal_protocol::id::{Actor, KeyspaceId, Lsn, RefillCount, ReplicationClass, ViewId};
use shoal_protocol::index::Index;
use shoal_protocol::layout::{Intent, Layout, NodeRole, StoreMark};
use shoal_protocol::object::{Conflict, DigestKey, Mint, Object, Operation, Value, bind};
use shoal_protocol::peer::{Applied, Refusal, StoreGeneration};
use shoal_protocol::time::{Calendar, Hlc, Now, WallTime};
use shoal_protocol::watch::{WatchRequest, WatchResponse};

use self::words::{said, verdict, word};
use super::*;
use crate::cluster::ring::Rings;

mod blind_writes;
mod confirmed_rows;
mod gathering;
mod invariants;
mod large_objects;
mod lasting_values;
mod nearest;
mod partial_reads;
mod pending_handoffs;
mod queries;
mod regions;
mod restricted;
mod scanning;
mod settling;
mod shared_polls;
mod shares;
mod shedding;
mod slow_validators;
mod sums;
mod tasks;
mod transactions;
mod validation;
mod watching;
mod words;

/// A coordinator on node 1 of three, and the trace of its effects.
struct Scene {
    coordinator: Coordinator<u8>,
    rings: Rings,
    alive: BTreeSet<NodeId>,
    suspects: BTreeSet<NodeId>,
    slow: BTreeSet<NodeId>,
    far: BTreeMap<NodeId, Distance>,
    in_other_zones: BTreeSet<NodeId>,
    replaced: BTreeMap<NodeId, StoreGeneration>,
    keyspaces: BTreeMap<KeyspaceId, KeyspaceInfo>,
    dropped: shoal_storage::DroppedKeyspaces,
    indexes: BTreeMap<KeyspaceId, Vec<Index>>,
    quotas: crate::cluster::quotas::Quotas,
    keys: ContextKeys,
    digest_key: DigestKey,
    now: Now,
    clocks_differ: bool,
    calendar: Calendar,
    requests: Vec<(RequestId, NodeId)>,
    /// The last request to a replica.
    last_request: Option<ReplicaRequest>,
    watches: shared_polls::WatchTraffic,
    trace: String,
    /// The last response to a caller.
    response: Option<Result<ClientResponse, RequestError>>,
    /// The name of the client that sends the next request.
    tenant: &'static str,
    /// How long clients wait for a response.
    deadline: Duration,
}

impl Scene {
    fn new() -> Self {
        let nodes = (1..=3).map(|n| (NodeId(n), NodeRole::active("z"))).collect();
        let stores =
            (1..=3).map(|n| (NodeId(n), StoreMark::first(Actor::incarnation(n)))).collect();
        let spec = KeyspaceSpec {
            class: CLASS,
            ..KeyspaceSpec::new(
                KeyspaceLayout::Collection,
                KeyspaceKind::merging(Conflict::Siblings),
            )
        };
        let info = KeyspaceInfo {
            id: KeyspaceId(7),
            name: KeyspaceName::new("app").unwrap(),
            spec,
            area: None,
            is_renamed: false,
        };

        Self {
            coordinator: Coordinator::new(0, Budget::new(256 << 20), Limits::default()),
            rings: Rings::new(&[Layout::new(Intent::of(nodes), stores)], None).unwrap(),
            alive: (1..=3).map(NodeId).collect(),
            suspects: BTreeSet::new(),
            slow: BTreeSet::new(),
            far: BTreeMap::new(),
            in_other_zones: BTreeSet::new(),
            replaced: BTreeMap::new(),
            keyspaces: BTreeMap::from([(info.id, info)]),
            dropped: Default::default(),
            indexes: BTreeMap::new(),
            quotas: Default::default(),
            keys: ContextKeys(vec![ContextKey { id: 1, key: [1; 32] }]),
            digest_key: DigestKey([2; 32]),
            now: Now { instant: Instant(0), wall: WallTime(1_000_000) },
            clocks_differ: false,
            calendar: Calendar::default(),
            requests: Vec::new(),
            last_request: None,
            watches: shared_polls::WatchTraffic::default(),
            trace: String::new(),
            response: None,
            tenant: "",
            deadline: Duration::from_secs(1),
        }
    }

    fn run(
        &mut self,
        act: impl FnOnce(&mut Coordinator<u8>, ClusterView<'_>, &mut Vec<Effect<u8>>),
    ) {
        let cluster = ClusterView {
            now: self.now,
            clock_ahead_ms: 0,
            clocks_differ: self.clocks_differ,
            clock_dispute_ms: None,
            clock_step_ms: None,
            calendar: self.calendar,
            me: NodeId(1),
            rings: &self.rings,
            view: ViewId(0),
            alive: &self.alive,
            suspects: &self.suspects,
            slow: &self.slow,
            far: &self.far,
            in_other_zones: &self.in_other_zones,
            replaced: &self.replaced,
            partial: const { &BTreeSet::new() },
            keyspaces: &self.keyspaces,
            dropped: &self.dropped,
            hidden: const { &BTreeSet::new() },
            indexes: &self.indexes,
            quotas: &self.quotas,
            streams: crate::cluster::metadata::Streams::NONE,
            trusted_time: None,
            policy: None,
            context_keys: &self.keys,
            digest_key: &self.digest_key,
            region: self.rings.region_of(NodeId(1)),
        };

        let mut out = Vec::new();
        act(&mut self.coordinator, cluster, &mut out);

        while let Some(outgoing) = self.coordinator.poll_request() {
            self.watches.note_request(&outgoing);
            let OutgoingRequest { to, request_id, request, .. } = outgoing;
            self.requests.push((request_id, to));
            self.trace.push_str(&format!("request {} {}\n", to.0, word(&request)));
            self.last_request = Some(request);
        }
        for effect in out {
            self.trace.push_str(&match effect {
                Effect::Respond { to, result, reservation: _ } => {
                    let text = format!("response {to} {}\n", verdict(&result));
                    self.watches.results.push(result.clone());
                    self.response = Some(result);
                    text
                }
                Effect::PendingHandoff(PendingHandoff { target, by, lsn: Some(_), .. }) => {
                    format!("{} hands off to {}\n", by.0, target.0)
                }
                Effect::PendingHandoff(PendingHandoff { target, by, lsn: None, .. }) => {
                    format!("{} runs anti-entropy with {}\n", by.0, target.0)
                }
                Effect::InProgress { to } => format!("in progress {to}\n"),
                Effect::RelayInProgress { .. } => "in progress\n".to_owned(),
                Effect::Relayed { response, .. } => format!("response {}\n", said(&response)),
                Effect::ExchangeMetadata { with } => format!("exchange metadata with {}\n", with.0),
            });
        }
    }

    fn call<R>(&self, request: R) -> Call<R> {
        let account = self.coordinator.budget.account(self.tenant);
        Call {
            session: SESSION,
            rights: Rights::ALL,
            account,
            deadline: self.now.instant + self.deadline,
            request,
        }
    }

    fn start(&mut self, request: impl Into<DataRequest>) {
        let call = self.call(request.into());
        self.run(|c, cluster, out| c.start(cluster, 9, call, out));
    }

    fn start_batch(&mut self, items: Vec<BatchItem>) {
        let call = self.call(items);
        self.run(|c, cluster, out| c.start_batch(cluster, 9, call, out));
    }

    /// Responds to the newest replica request to `node`.
    fn respond(&mut self, node: u64, response: PeerResponse) {
        let request_id =
            self.requests.iter().rev().find(|(_, to)| to.0 == node).expect("it got a request").0;
        self.trace.push_str(&format!("  {node} says {}\n", said(&response)));
        self.run(|c, cluster, out| c.on_response(cluster, request_id, response, out));
    }

    fn down(&mut self, node: u64) {
        self.alive.remove(&NodeId(node));
        self.trace.push_str(&format!("  {node} is down\n"));
        self.run(|c, cluster, out| c.peer_down(cluster, NodeId(node), out));
    }

    fn wait(&mut self, ms: u64) {
        self.now.instant = self.now.instant + Duration::from_millis(ms);
        self.trace.push_str(&format!("  {ms} ms later\n"));
        self.run(|c, cluster, out| c.tick(cluster, out));
    }

    fn state(&self, object: &Object) -> PeerResponse {
        PeerResponse::State {
            object: object.encode(),
            digest: object.digest(&self.digest_key, &place()),
        }
    }
}

fn place() -> Place {
    Place { keyspace: KeyspaceId(7), collection: "c".into(), key: "k".into() }
}

fn put(n: u64) -> Object {
    let mint = Mint { dot: Dot { actor: SESSION, n }, prev: n - 1, hlc: Hlc(1), total: None };
    bind(&Operation::AddSibling { value: Value::json("1") }, &mint, &Object::default()).unwrap()
}

fn bound(delta: Bytes) -> client::Write {
    client::Write {
        place: place(),
        delta,
        contexts: Vec::new(),
        w: None,
        quorum: None,
        can_fall_back: false,
        is_restore: false,
        must_win: false,
        has_read: false,
        level: None,
        document_end: None,
        copy_check: None,
    }
}

fn write(w: Option<u8>) -> BatchItem {
    BatchItem::Write(client::Write { w, ..bound(put(1).encode()) })
}

fn get(r: Option<u8>) -> BatchItem {
    BatchItem::Get(Get { place: place(), r, min_ctx: None, level: None })
}

fn applied() -> PeerResponse {
    applied_under(0, &[])
}

/// Returns an ack of a store of this generation. `known` has the generations of other nodes' stores
/// that it names.
fn applied_under(generation: u64, known: &[(u64, u64)]) -> PeerResponse {
    let known = known
        .iter()
        .map(|&(node, generation)| (NodeId(node), store_generation(generation)))
        .collect();
    PeerResponse::Applied(Applied { store: store_generation(generation), lsn: Lsn(1), known })
}

fn store_generation(generation: u64) -> StoreGeneration {
    StoreGeneration {
        generation,
        incarnation: Actor::incarnation(1),
        refill: RefillCount::default(),
    }
}

const CLASS: ReplicationClass = ReplicationClass::new(3, 0, 0);
const SESSION: Actor = Actor::session(20_000, 1);

#[test]
fn a_write_is_validated_by_one_replica_and_completes_after_w_acks() {
    let mut scene = Scene::new();
    scene.start(write(None));
    scene.respond(1, PeerResponse::Validated);
    scene.respond(3, applied());
    scene.respond(1, applied());
    insta::assert_snapshot!(scene.trace);
}

#[test]
fn a_refusal_is_a_verdict_only_while_no_replica_can_have_accepted() {
    let mut scene = Scene::new();
    scene.start(write(None));
    scene.respond(1, PeerResponse::Refused(Refusal::Request(RequestError::ForgedContext)));
    scene.start(write(None));
    scene.down(1);
    scene.respond(2, PeerResponse::Refused(Refusal::Request(RequestError::ForgedContext)));
    insta::assert_snapshot!(scene.trace);
}

#[test]
fn a_lost_ack_makes_the_outcome_unknown_at_the_deadline() {
    let mut scene = Scene::new();
    scene.start(write(Some(3)));
    scene.respond(1, PeerResponse::Validated);
    scene.respond(1, applied());
    scene.respond(2, applied());
    scene.wait(1_000);
    insta::assert_snapshot!(scene.trace);
}

#[test]
fn large_contexts_are_refused_before_they_are_decoded() {
    let large = Bytes::from(vec![0; 2 << 20]);
    let seen = Some(large.clone());
    let on_copy = client::OperateOnCopy {
        place: place(),
        operation: Operation::Delete,
        seen,
        contexts: Vec::new(),
        offline: None,
        level: None,
        addition: None,
    };
    let get = Get { place: place(), r: None, min_ctx: Some(EncodedContext(large)), level: None };
    for request in [DataRequest::OperateOnCopy(on_copy), DataRequest::Get(get)] {
        let mut scene = Scene::new();
        scene.start(request);
        assert!(
            matches!(scene.response, Some(Err(RequestError::Limit { .. }))),
            "{:?}",
            scene.response
        );
    }
}

#[test]
fn a_mint_is_never_tried_at_a_second_replica() {
    let mut scene = Scene::new();
    let operation = Operation::CounterAdd { by: 1 };
    scene.start(DataRequest::Operate(client::Operate {
        place: place(),
        operation,
        context: None,
        w: None,
        quorum: None,
        level: None,
        is_lifetime_new: false,
    }));
    scene.down(1);
    insta::assert_snapshot!(scene.trace);
}

#[test]
fn a_stale_replica_is_repaired_after_the_response() {
    let mut scene = Scene::new();
    scene.start(get(None));
    let fresh = scene.state(&put(1));
    scene.respond(1, fresh);
    let nothing = scene.state(&Object::default());
    scene.respond(2, nothing);
    insta::assert_snapshot!(scene.trace);
}

#[test]
fn a_suspect_is_not_read_from_while_another_can_be() {
    for (suspect, other) in [(2, 3), (3, 2)] {
        let mut scene = Scene::new();
        scene.suspects.insert(NodeId(suspect));
        scene.start(get(None));
        let fresh = scene.state(&put(1));
        scene.respond(1, fresh);
        let requested =
            |node| scene.requests.iter().any(|(_, requested)| *requested == NodeId(node));
        assert!(requested(other) && !requested(suspect), "{:?}", scene.requests);
    }
}

#[test]
fn a_slow_replica_is_hedged_and_its_late_response_is_repaired_too() {
    let mut scene = Scene::new();
    scene.start(get(None));
    let fresh = scene.state(&put(1));
    scene.respond(1, fresh);
    scene.wait(50);
    scene.respond(3, PeerResponse::Same);
    let nothing = scene.state(&Object::default());
    scene.respond(2, nothing);
    insta::assert_snapshot!(scene.trace);
}

#[test]
fn a_request_that_cannot_reach_its_quorum_is_refused_before_any_replica_is_contacted() {
    let mut scene = Scene::new();
    scene.down(2);
    scene.down(3);
    scene.start(write(None));
    scene.start(get(None));
    scene.start(get(Some(1)));
    scene.start(get(Some(4)));
    insta::assert_snapshot!(scene.trace);
}

#[test]
fn a_batch_responds_once_with_every_verdict() {
    let mut scene = Scene::new();
    scene.start_batch(vec![get(Some(1)), get(Some(4))]);
    let nothing = scene.state(&Object::default());
    scene.respond(1, nothing);
    assert_eq!(scene.trace.matches("response 9").count(), 1);
    assert!(
        scene
            .trace
            .contains(&format!("{:?}", RequestError::TooFewNodes { requested: 4, nodes: 3 }))
    );
    assert_eq!(scene.coordinator.in_flight(), 0);
}

#[test]
fn an_ack_of_a_store_that_another_acker_knows_to_be_replaced_does_not_count() {
    let mut scene = Scene::new();
    scene.start(write(None));
    scene.respond(1, PeerResponse::Validated);
    scene.respond(1, applied());
    scene.respond(2, applied_under(0, &[(1, 1)]));
    scene.respond(3, applied_under(0, &[(1, 1)]));
    // With w = 3 there is no other replica that could make up for the ack that does not count.
    scene.start(write(Some(3)));
    scene.respond(1, PeerResponse::Validated);
    scene.respond(1, applied());
    scene.respond(2, applied_under(0, &[(1, 1)]));
    insta::assert_snapshot!(scene.trace);
}

#[test]
fn acks_of_a_store_that_this_node_knows_to_be_replaced_do_not_count() {
    let mut scene = Scene::new();
    scene.replaced.insert(NodeId(2), store_generation(1));
    scene.start(write(None));
    scene.respond(1, PeerResponse::Validated);
    scene.respond(2, applied());
    scene.respond(1, applied());
    scene.respond(3, applied());
    scene.start(write(None));
    scene.respond(1, PeerResponse::Validated);
    scene.respond(2, applied_under(1, &[]));
    scene.respond(1, applied_under(0, &[(2, 1)]));
    insta::assert_snapshot!(scene.trace);
}

#[test]
fn a_replica_that_is_catching_up_is_not_read_from_and_validates_writes_last() {
    let mut scene = Scene::new();
    scene.replaced.insert(NodeId(1), store_generation(1));
    scene.start(get(None));
    let fresh = scene.state(&put(1));
    scene.respond(2, fresh.clone());
    scene.respond(3, fresh.clone());
    scene.start(get(Some(3)));
    scene.start(write(None));
    scene.respond(2, PeerResponse::Refused(Refusal::overloaded(Resource::Cpu)));
    scene.respond(3, PeerResponse::Refused(Refusal::overloaded(Resource::Cpu)));
    // Replicas know before this node that they are catching up. The one object is not enough for a
    // response, and the two refusals do not count as "absent".
    scene.replaced.clear();
    scene.start(get(None));
    scene.respond(1, PeerResponse::Refused(Refusal::NotSynced));
    scene.respond(2, fresh);
    scene.respond(3, PeerResponse::Refused(Refusal::NotSynced));
    insta::assert_snapshot!(scene.trace);
}

/// Returns the code with which a request is refused. Checks that no replica is asked.
fn refused(request: DataRequest) -> String {
    let mut scene = Scene::new();
    scene.start(request);
    assert!(scene.requests.is_empty(), "{}", scene.trace);
    scene.trace.trim_start_matches("response 9 ").split(':').next().unwrap_or_default().to_owned()
}
