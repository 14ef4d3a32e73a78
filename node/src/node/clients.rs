//! Requests of clients: grants sessions, and passes each request to the part of the node that answers it.
//!
//! Requests for data go to the coordinator. Changes of keyspaces, layouts and credentials go to the system
//! state. Other requests are answered by the node itself, some of them after asking all nodes.
//! Source: docs/design/data-model.md#actors, docs/design/requests.md#overload.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use constant_time_eq::constant_time_eq_16;
use rand_core::Rng;
use shoal_protocol::access::Right;
use shoal_protocol::address::Place;
use shoal_protocol::client::{
    AccessRequest, ClientCall, ClientHello, ClientRequest, ClientResponse, ClusterRequest, DataRequest,
    KeyspaceRequest, PROTOCOL_VERSIONS, SessionGrant, Welcome,
};
use shoal_protocol::error::RequestError;
use shoal_protocol::feature::Features;
use shoal_protocol::id::Actor;
use shoal_protocol::peer::PeerCall;
use shoal_protocol::time::{Instant, Now};

use super::lookups::Lookups;
use super::old_clients::OldClients;
use super::writers::{WriteSpace, Writers};
use super::{Asker, Caller, ClientTag, Effect, Node, NodeLimits, PeerTag, Principal};
use crate::budget::{Account, Budget, Hold, Pauses, admits};
use crate::coordinator::{Call, Coordinator, names, session_lives};
use crate::departure::DRAINING;
use crate::operator::{self, GatherRequest, Topic};
use crate::proposer::{Proposer, ReceiptLimits};
use crate::system::{IntentCommand, SessionKey};

/// The requests of clients that are under way, and the limits on further ones.
#[derive(Debug)]
pub(super) struct ClientRequests {
    pub(super) coordinator: Coordinator<ClientTag>,
    pub(super) proposer: Proposer<Asker>,
    pub(super) lookups: Lookups,
    /// The memory limit for clients.
    pub(super) budget: Budget,
    pub(super) pauses: Pauses<(PeerTag, PeerCall)>,
    quick_answers: QuickAnswers,
    pub(super) writers: Writers,
    pub(super) old_clients: OldClients,
    /// Whether `Effect::Traced` reports the questions to other nodes.
    pub(super) is_traced: bool,
}

/// A client that waits for an answer until a deadline.
#[derive(Clone, Copy, Debug)]
pub(super) struct WaitingClient {
    pub(super) tag: ClientTag,
    pub(super) deadline: Instant,
}

impl ClientRequests {
    pub(super) fn new(first_request: u64, limits: &NodeLimits, seed: [u8; 32]) -> Self {
        let budget = Budget::new(limits.client_bytes_max);
        Self {
            coordinator: Coordinator::new(first_request, budget.clone()),
            proposer: Proposer::new(first_request, ReceiptLimits::default(), seed),
            lookups: Lookups::default(),
            budget,
            pauses: Pauses::new(),
            quick_answers: QuickAnswers::default(),
            writers: Writers::new(),
            old_clients: OldClients::default(),
            is_traced: false,
        }
    }
}

impl Node {
    /// Answers a client's hello: confirms the session that it names, or grants a new one.
    ///
    /// # Errors
    /// If there is no common protocol version, and for the reasons given at `session`.
    pub fn welcome(&mut self, now: Now, hello: &ClientHello, principal: &Principal) -> Result<Welcome, RequestError> {
        let (low, high) = (hello.versions.0.max(PROTOCOL_VERSIONS.0), hello.versions.1.min(PROTOCOL_VERSIONS.1));
        if low > high {
            return Err(RequestError::Incompatible {
                reason: format!(
                    "this node speaks protocol versions {PROTOCOL_VERSIONS:?}, the client {:?}",
                    hello.versions
                ),
            });
        }

        let session = self.session(now, hello.session, principal)?;
        Ok(Welcome {
            version: high,
            cluster: self.config.cluster,
            node: self.config.node,
            session,
            wall: now.wall,
            features: Features::OWN,
        })
    }

    /// Confirms a caller's session, or grants a new one if `brought` is `None`.
    ///
    /// # Errors
    /// If the session belongs to another cluster or another principal, if its operations are no longer
    /// accepted, or if this node does not serve yet.
    pub fn session(
        &mut self,
        now: Now,
        brought: Option<SessionGrant>,
        principal: &Principal,
    ) -> Result<SessionGrant, RequestError> {
        let key = match self.cluster.system.keys() {
            Some(keys) => keys.session,
            None => return Err(self.not_serving()),
        };
        let today = self.cluster.system.calendar().day_at(now.wall);
        match brought {
            Some(grant) if !constant_time_eq_16(&grant.mac, &mac(&key, grant.actor, principal)) => {
                Err(RequestError::SessionExpired)
            }
            // After its last day of minting, a session can still repeat the operations that it bound before.
            Some(grant) => session_lives(grant.actor, today).map(|()| grant),
            None => {
                let actor = Actor::session(today.plus(Actor::BIND_DAYS).0, self.rng.next_u64());
                Ok(SessionGrant { actor, mac: mac(&key, actor, principal) })
            }
        }
    }

    /// Checks a request against the caller's rights and this node's limits.
    pub(super) fn admit_call(
        &mut self,
        now: Now,
        caller: &Caller,
        call: ClientCall,
    ) -> Result<Call<ClientRequest>, RequestError> {
        let deadline = now.instant + Duration::from_millis(u64::from(call.deadline_ms.min(DEADLINE_MS_MAX)));
        let refusal = self.permit(now, &caller.principal, &call.request).err();
        let account = self.clients.budget.account(&caller.principal.name);
        self.clients.pauses.asked(now.instant, account.id());
        let rights = caller.principal.rights.clone();
        let call = Call { session: caller.session, rights, account, deadline, request: call.request };
        refusal.or_else(|| self.not_now(now, &call)).map_or(Ok(call), Err)
    }

    /// Carries out an admitted request, or first looks up the keyspaces that it names.
    pub(super) fn client_call(&mut self, now: Now, tag: ClientTag, call: Call<ClientRequest>, out: &mut Vec<Effect>) {
        if self.names_unknown(&call.request) {
            self.look_up(now, tag, call, out);
        } else {
            self.begin(now, tag, call, out);
        }
    }

    /// Carries out a request after its keyspaces were looked up.
    pub(super) fn begin(&mut self, now: Now, tag: ClientTag, call: Call<ClientRequest>, out: &mut Vec<Effect>) {
        let (client, request) = call.split();
        let waiting = WaitingClient { tag, deadline: client.deadline };
        match request {
            ClientRequest::Data(request) => self.coordinate(now, out, |coordinator, view, effects| {
                coordinator.start(view, tag, client.with(request), effects);
            }),
            ClientRequest::Batch(items) => self.coordinate(now, out, |coordinator, view, effects| {
                coordinator.start_batch(view, tag, client.with(items), effects);
            }),
            ClientRequest::Keyspace(request) => self.manage_keyspaces(now, tag, client.with(request), out),
            ClientRequest::Cluster(request) => self.manage_cluster(now, tag, client.with(request), out),
            ClientRequest::Access(AccessRequest::List) => answer(tag, Ok(self.credentials_report()), out),
            ClientRequest::Access(AccessRequest::Add(credential)) => {
                self.intend(now, waiting, IntentCommand::Register(credential), out);
            }
            ClientRequest::Access(AccessRequest::Revoke { id }) => {
                self.intend(now, waiting, IntentCommand::Revoke(id), out);
            }
        }
    }

    fn manage_cluster(&mut self, now: Now, tag: ClientTag, call: Call<ClusterRequest>, out: &mut Vec<Effect>) {
        let (client, request) = call.split();
        let waiting = WaitingClient { tag, deadline: client.deadline };
        let about = |topic, held| GatherRequest { tag, deadline: client.deadline, topic, held };

        match request {
            // Only a client that may ask for the views of all members can make this node ask them. A status is
            // never refused for load, so a busy node answers with its own view.
            ClusterRequest::Status
                if client.rights.check_everywhere(Right::Read).is_ok()
                    && self.gatherings.len() < STATUS_GATHERINGS_MAX =>
            {
                let topic = Topic::Status(Box::new(self.status(now.instant)));
                let deadline = client.deadline.min(now.instant + STATUS_DEADLINE);
                self.gather(now, GatherRequest { tag, deadline, topic, held: None }, out);
            }
            ClusterRequest::Status => answer(tag, Ok(ClientResponse::Status(Box::new(self.status(now.instant)))), out),
            ClusterRequest::MemberViews => self.gather(now, about(Topic::Members, None), out),
            ClusterRequest::Repair => self.gather(now, about(Topic::Repair, None), out),
            ClusterRequest::WeighLayouts => self.gather(now, about(Topic::Sizes, None), out),
            ClusterRequest::Explain { place } => match self.topic_of(now.instant, &client, place) {
                Ok((topic, held)) => self.gather(now, about(topic, Some(held)), out),
                Err(error) => answer(tag, Err(error), out),
            },
            ClusterRequest::Drain { node } => self.let_drain(now, tag, node, out),
            ClusterRequest::Layouts => answer(tag, Ok(ClientResponse::Layouts(self.layouts_report())), out),
            ClusterRequest::ChangeLayout(change) => self.change_layout(now, waiting, change, out),
            ClusterRequest::Routes { class } => {
                let routes = self.operator_view().routes(class).ok_or_else(|| self.not_serving());
                answer(tag, routes.map(ClientResponse::Routes), out);
            }
        }
    }

    /// Checks that a client may read a key, and reserves memory for what its replicas show.
    fn topic_of(&self, now: Instant, client: &Call<()>, place: Place) -> Result<(Topic, Hold), RequestError> {
        let gone = RequestError::KeyspaceGone { id: place.keyspace };
        let info = self.cluster.system.keyspace_by_id(place.keyspace).ok_or(gone)?;
        names(&place.collection, &place.key)?;
        client.rights.check(Right::Read, &info.name, Some(&place.collection))?;
        let partition = place.partition(info.spec.class);
        // The answer contains the object of each replica.
        let held = client.account.reserve(self.clients.budget.merged_answer_bytes());
        let held = held.filter(|_| self.gatherings.admits_key(now, client.account.name()));
        let held = held.ok_or(RequestError::Overloaded { retry_after_ms: RETRY_AFTER_MS })?;
        Ok((Topic::Key(place, partition), held))
    }

    /// Returns the reason to refuse a request before any work is done for it, if there is one.
    fn not_now(&mut self, now: Now, Call { account, request, .. }: &Call<ClientRequest>) -> Option<RequestError> {
        if matches!(request, ClientRequest::Cluster(_) | ClientRequest::Keyspace(KeyspaceRequest::List))
            && !self.clients.quick_answers.admit(now.instant, account.name())
        {
            return Some(RequestError::Overloaded { retry_after_ms: RETRY_AFTER_MS });
        }
        if matches!(request, ClientRequest::Cluster(ClusterRequest::Status)) {
            return None;
        }
        if self.cluster.rings.is_none() && !matches!(request, ClientRequest::Cluster(ClusterRequest::MemberViews)) {
            return Some(self.not_serving());
        }
        let is_watch = matches!(request, ClientRequest::Data(DataRequest::Watch(_)));
        if self.departure.is_draining()
            && matches!(request, ClientRequest::Data(_) | ClientRequest::Batch(_))
            && !is_watch
        {
            return Some(RequestError::NotServing { reason: DRAINING.into() });
        }
        let writes = matches!(request, ClientRequest::Batch(_))
            || matches!(request, ClientRequest::Data(request) if request.subject().right == Right::Write);
        if let Err(error) = self.check_requests_count(account) {
            return Some(error);
        }
        let left = self.write_space();
        writes.then(|| self.clients.writers.admit(now.instant, account.id(), request, left).err()).flatten()
    }

    pub(super) fn write_space(&self) -> WriteSpace {
        WriteSpace { pressure: self.cells.pressure(), room: self.cells.room() }
    }

    /// Checks that a client may begin one more request.
    pub(super) fn check_requests_count(&self, account: &Account) -> Result<(), RequestError> {
        let waiting = self.clients.lookups.len() + self.gatherings.len() + self.routing.system_calls.changes.len();
        let under_way = self.clients.coordinator.in_flight() + waiting;
        let has_room = admits(self.config.limits.requests_max, under_way, account.requests_count(), 1);
        if has_room { Ok(()) } else { Err(RequestError::Overloaded { retry_after_ms: RETRY_AFTER_MS }) }
    }

    pub(super) fn not_serving(&self) -> RequestError {
        let reason = operator::formation_progress(&self.cluster.system, &self.cluster.peers.failed_seeds);
        RequestError::NotServing { reason }
    }
}

/// The questions about the cluster that were admitted in this turn of the event loop, by principal. They need a limit
/// of their own, because they do not pass the coordinator, which shares the node's time between clients.
#[derive(Debug, Default)]
struct QuickAnswers {
    turn: Instant,
    counts: BTreeMap<Arc<str>, usize>,
}

impl QuickAnswers {
    /// Counts a question, unless its client has asked too many in this turn.
    fn admit(&mut self, now: Instant, principal: &Arc<str>) -> bool {
        if std::mem::replace(&mut self.turn, now) != now {
            self.counts.clear();
        }
        let count = self.counts.entry(Arc::clone(principal)).or_default();
        *count += 1;
        *count <= QUICK_ANSWERS_MAX
    }
}

/// Questions about the cluster that a client can ask in one turn. Together they take about 5 ms. Many clients with one
/// credential may connect at the same time.
const QUICK_ANSWERS_MAX: usize = 128;

pub(super) fn answer(tag: ClientTag, result: Result<ClientResponse, RequestError>, out: &mut Vec<Effect>) {
    out.push(Effect::AnswerClient { connection: tag.connection, request: tag.request, result, held: None });
}

/// Returns the proof that this cluster granted a session to a principal of this name.
fn mac(key: &SessionKey, actor: Actor, principal: &Principal) -> [u8; 16] {
    let mut hasher = blake3::Hasher::new_keyed(&key.0);
    let hash = hasher.update(&actor.0.to_be_bytes()).update(principal.name.as_bytes()).finalize();
    *hash.as_bytes().first_chunk().expect("a hash has 32 bytes")
}

/// Longest time that a request may take; longer deadlines are shortened to it.
const DEADLINE_MS_MAX: u32 = 120_000;
/// Members have half of this time to confirm a status. Guess: more than a round trip around the world.
const STATUS_DEADLINE: Duration = Duration::from_secs(1);
/// While this many requests wait for all members, no status is confirmed. Guess: more than operators and monitors send.
const STATUS_GATHERINGS_MAX: usize = 128;
/// Shortest pause suggested to an overloaded client. Guess: a few hundred round trips.
const RETRY_AFTER_MS: u32 = 50;

#[cfg(test)]
mod tests {
    use shoal_protocol::id::{NodeId, RequestId};

    use super::super::rig::{Rig, now};
    use super::super::{ConnectionId, Input};
    use super::*;

    #[test]
    fn a_status_does_not_call_a_silent_member_linked_though_its_connection_is_open() {
        let mut rig = Rig::start(1);
        let mut hello = rig.node.hello();
        hello.member.node = NodeId(2);
        hello.member.name = "b".into();
        rig.handle(Input::PeerUp { hello });
        assert!(rig.status().members[1].linked);

        let call = ClientCall { deadline_ms: 60_000, request: ClientRequest::Cluster(ClusterRequest::Status) };
        let caller = Caller::operator(Actor::session(30_000, 1));
        rig.handle(Input::ClientCall { connection: ConnectionId(1), request: RequestId(1), caller, call });
        let mut out = Vec::new();
        let later = Now { instant: now().instant + STATUS_DEADLINE / 2, ..now() };
        rig.node.run_operator(later, operator::Input::Tick, &mut out);
        let Some(Effect::AnswerClient { result: Ok(ClientResponse::Status(status)), .. }) = out.first() else {
            panic!("{:?}", rig.answers)
        };
        assert!(status.members[0].linked && !status.members[1].linked);
    }

    #[test]
    fn a_client_can_ask_so_much_about_the_cluster_in_each_turn_and_others_can_ask_too() {
        let mut answers = QuickAnswers::default();
        let [ada, bob] = ["ada", "bob"].map(Arc::from);
        let admitted = (0..1_000).filter(|_| answers.admit(Instant(5), &ada)).count();
        assert_eq!(admitted, QUICK_ANSWERS_MAX);
        assert!(answers.admit(Instant(5), &bob));
        assert!(answers.admit(Instant(6), &ada));
    }
}
