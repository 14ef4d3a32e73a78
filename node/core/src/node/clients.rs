//! Requests of clients: admits each one, and passes it to the part of the node that responds to it.
//!
//! Requests for data go to the coordinator. Changes of keyspaces, layouts and credentials go to the
//! cluster metadata. Other requests are served by the node itself, some of them after asking all
//! nodes.
//! Source: docs/design/admission.md.

pub(super) mod access;
mod admin;
pub(super) mod cluster_work;
pub(super) mod lookups;
mod pauses;
mod policy;
mod sessions;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_protocol::access::Right;
use shoal_protocol::address::Place;
use shoal_protocol::client::{
    AccessRequest, ClientCall, ClientRequest, ClientResponse, ClusterRequest, DataRequest,
};
use shoal_protocol::error::{RequestError, Resource};
use shoal_protocol::id::Tenant;
use shoal_protocol::quota::QuotaRequest;
use shoal_protocol::time::{Instant, Now};

use super::step::StepContext;
use super::{Caller, ClientTag, ConnectionId, Effect, Node};
use crate::admission::{Account, Budget, Reservation, is_small};
use crate::cluster::metadata::IntentCommand;
use crate::coordinator::{Call, GroupCall, names, residency};
use crate::decommission::DRAINING;
use crate::report::{self, GatherRequest, Topic};

/// A client that waits for a response until a deadline.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WaitingClient {
    pub(super) tag: ClientTag,
    pub(super) deadline: Instant,
}

impl Node {
    /// Handles a client's request.
    pub(super) fn client_call(
        &mut self,
        cx: &mut StepContext<'_>,
        tag: ClientTag,
        caller: &Caller,
        call: ClientCall,
    ) {
        self.requests_count += 1;
        match self.admit_call(cx.now, caller, call) {
            // Another node may know a keyspace that was created a moment ago.
            Ok(call) if self.names_unknown(&call.request) => {
                self.look_up(cx.now, tag, call, cx.out)
            }
            Ok(call) => self.begin(cx, tag, call),
            Err(error) => respond(tag, Err(error), cx.out),
        }
    }

    /// Carries out an admitted request, after its keyspaces were looked up.
    pub(super) fn begin(
        &mut self,
        cx: &mut StepContext<'_>,
        tag: ClientTag,
        call: Call<ClientRequest>,
    ) {
        let now = cx.now;
        let out = &mut *cx.out;
        let (client, request) = call.split();
        let waiting = WaitingClient { tag, deadline: client.deadline };
        match request {
            ClientRequest::Data(request) => {
                self.run_coordinator(cx, |coordinator, view, effects| {
                    coordinator.start(view, tag, client.with(request), effects);
                })
            }
            ClientRequest::Batch(items) => {
                self.run_coordinator(cx, |coordinator, view, effects| {
                    coordinator.start_batch(view, tag, client.with(items), effects);
                })
            }
            ClientRequest::Transaction(transaction) => {
                self.run_coordinator(cx, |coordinator, view, effects| {
                    coordinator.start_transaction(view, tag, client.with(*transaction), effects);
                })
            }
            ClientRequest::Turn(request) => {
                self.run_coordinator(cx, |coordinator, view, effects| {
                    coordinator.start_turn(view, tag, client.with(*request), effects);
                })
            }
            ClientRequest::Access(AccessRequest::Group(request)) => {
                let call =
                    client.with(GroupCall { request: *request, policy: self.policy().clone() });
                self.run_coordinator(cx, |coordinator, view, effects| {
                    coordinator.start_group(view, tag, call, effects)
                });
            }
            ClientRequest::Keyspace(request) => {
                self.manage_keyspaces(now, tag, client.with(request), out)
            }
            ClientRequest::Cluster(request) => {
                self.manage_cluster(now, tag, client.with(request), out)
            }
            ClientRequest::Access(AccessRequest::List) => {
                respond(tag, Ok(self.credentials_report()), out)
            }
            ClientRequest::Access(AccessRequest::Add(credential)) => {
                self.intend(now, waiting, IntentCommand::Register(credential), out);
            }
            ClientRequest::Access(AccessRequest::Policy) => {
                respond(tag, Ok(self.policy_report()), out)
            }
            ClientRequest::Access(AccessRequest::SetPolicy(json)) => {
                self.intend(now, waiting, IntentCommand::SetPolicy(json), out);
            }
            ClientRequest::Access(AccessRequest::Caller) => {
                respond(tag, Ok(ClientResponse::Caller(Box::new(client.rights.describe()))), out);
            }
            ClientRequest::Access(AccessRequest::Limits) => {
                respond(tag, Ok(self.limits_report()), out)
            }
            ClientRequest::Access(AccessRequest::SetLimits { name, change }) => {
                self.intend(now, waiting, IntentCommand::SetLimits(name, change), out);
            }
            ClientRequest::Access(AccessRequest::Revoke { id }) => {
                self.intend(now, waiting, IntentCommand::Revoke(id), out);
            }
        }
    }

    /// Ends the requests of clients that have gone.
    pub(super) fn clients_gone(
        &mut self,
        cx: &mut StepContext<'_>,
        connections: &BTreeSet<ConnectionId>,
    ) {
        let now = cx.now.instant;
        self.cpu.forget(connections);
        let is_gone = |tag: ClientTag| connections.contains(&tag.connection);
        self.run_coordinator(cx, |coordinator, _, _| coordinator.forget(now, is_gone));
        self.lookups.forget(is_gone);
        self.gatherings.forget(|tag| is_gone(*tag));
    }

    pub(super) fn account_of(&mut self, caller: &Caller) -> Account {
        self.accounts.of(&self.budget, caller.principal.tenant)
    }

    /// Checks a request against the caller's rights and this node's limits.
    fn admit_call(
        &mut self,
        now: Now,
        caller: &Caller,
        call: ClientCall,
    ) -> Result<Call<ClientRequest>, RequestError> {
        let deadline =
            now.instant + Duration::from_millis(u64::from(call.deadline_ms.min(DEADLINE_MS_MAX)));
        let refusal = self.permit(now, &caller.principal, &call.request).err();
        let account = self.account_of(caller);
        self.cpu.quantum.spend(account.tenant(), 0);
        let refusal = account.admit_request(now.instant, &call.request).err().or(refusal);
        let rights = caller.principal.rights.clone();
        let call =
            Call { session: caller.session, rights, account, deadline, request: call.request };
        refusal.or_else(|| self.not_now(now, &call)).map_or(Ok(call), Err)
    }

    /// Returns the reason to refuse a request before any work is done for it, if there is one.
    fn not_now(&mut self, now: Now, call: &Call<ClientRequest>) -> Option<RequestError> {
        let Call { account, request, rights, .. } = call;
        if matches!(request, ClientRequest::Cluster(ClusterRequest::Status)) {
            return None;
        }
        if self.cluster.rings.is_none()
            && !matches!(request, ClientRequest::Cluster(ClusterRequest::MemberViews))
        {
            return Some(self.not_serving());
        }
        let is_watch = matches!(request, ClientRequest::Data(DataRequest::Watch(_)));
        if self.decommission.is_draining()
            && matches!(
                request,
                ClientRequest::Data(_)
                    | ClientRequest::Batch(_)
                    | ClientRequest::Transaction(_)
                    | ClientRequest::Turn(_)
                    | ClientRequest::Access(AccessRequest::Group(_))
            )
            && !is_watch
        {
            return Some(RequestError::NotServing { reason: DRAINING.into() });
        }
        if let Err(error) = self.check_requests_count(account) {
            return Some(error);
        }
        self.cluster_work.admit(now.instant, account.tenant(), rights, request).err()
    }

    /// Checks that a client may begin one more request.
    pub(super) fn check_requests_count(&self, account: &Account) -> Result<(), RequestError> {
        let waiting =
            self.lookups.len() + self.gatherings.len() + self.routing.metadata_calls.changes.len();
        // Watches that wait for a change do not count.
        let in_flight = self.coordinator.in_flight() + waiting;
        let count_max = self.config.limits.requests_max;
        let own = account.requests();
        // Batches and the reads for watches take a client beyond the limit, and could use up a
        // reserve. The memory budget bounds the requests of many small clients.
        let is_modest = is_small(count_max, own.subject + 1)
            && (own.subject == 0 || own.credential / 2 < count_max);
        let has_capacity = is_modest || own.admits(count_max, in_flight, 1);
        if has_capacity { Ok(()) } else { Err(RequestError::overloaded(Resource::Requests)) }
    }

    fn manage_cluster(
        &mut self,
        now: Now,
        tag: ClientTag,
        call: Call<ClusterRequest>,
        out: &mut Vec<Effect>,
    ) {
        let (client, request) = call.split();
        let waiting = WaitingClient { tag, deadline: client.deadline };
        let about = |topic, reservation| GatherRequest {
            tag,
            deadline: client.deadline,
            topic,
            reservation,
        };

        match request {
            // Only a client that may ask for the views of all members can make this node ask them.
            // A status is never refused for load, so a busy node responds with its own view.
            ClusterRequest::Status
                if client.rights.check_everywhere(Right::Read).is_ok()
                    && self.gatherings.len() < STATUS_GATHERINGS_MAX
                    && self.gatherings.admit_status(now.instant, client.account.tenant()) =>
            {
                let topic = Topic::Status(Box::new(self.status_for(now.instant, &client.rights)));
                let deadline = client.deadline.min(now.instant + self.status_timeout());
                self.gather(now, GatherRequest { tag, deadline, topic, reservation: None }, out);
            }
            ClusterRequest::Status => respond(
                tag,
                Ok(ClientResponse::Status(Box::new(self.status_for(now.instant, &client.rights)))),
                out,
            ),
            ClusterRequest::MemberViews => self.gather(now, about(Topic::Members, None), out),
            ClusterRequest::Repair => self.gather(now, about(Topic::Repair, None), out),
            ClusterRequest::WeighLayouts => self.gather(now, about(Topic::Sizes, None), out),
            ClusterRequest::Explain { place } => match self.topic_of(now.instant, &client, place) {
                Ok((topic, reservation)) => self.gather(now, about(topic, Some(reservation)), out),
                Err(error) => respond(tag, Err(error), out),
            },
            ClusterRequest::Regions(sync) => match self.regions_topic(sync) {
                Ok(topic) => self.gather(now, about(topic, None), out),
                Err(error) => respond(tag, Err(error), out),
            },
            ClusterRequest::Drain { node } => self.let_drain(now, tag, node, out),
            ClusterRequest::PauseTransactions { keyspaces, command } => {
                respond(tag, self.pause_cluster(now.instant, &keyspaces, command, out), out);
            }
            ClusterRequest::Layouts => {
                respond(tag, Ok(ClientResponse::Layouts(self.layouts_report())), out)
            }
            ClusterRequest::ChangeLayout(change) => self.change_layout(now, waiting, change, out),
            ClusterRequest::SetRepairRate(rate) => {
                self.intend(now, waiting, IntentCommand::SetRepairRate(rate), out)
            }
            ClusterRequest::RecordBackup(began_at) => {
                self.intend(now, waiting, IntentCommand::RecordBackup(began_at.min(now.wall)), out);
            }
            ClusterRequest::Quotas(QuotaRequest::List) => {
                respond(tag, Ok(ClientResponse::Quotas(self.cluster.quotas.report())), out)
            }
            ClusterRequest::Quotas(QuotaRequest::Set { scope, bytes }) => {
                self.intend(
                    now,
                    waiting,
                    IntentCommand::SetQuota { scope, bytes, store: self.incarnation() },
                    out,
                );
            }
            ClusterRequest::Routes { class } => {
                let routes = self.operator_view().routes(class).ok_or_else(|| self.not_serving());
                respond(tag, routes.map(ClientResponse::Routes), out);
            }
        }
    }

    /// Returns twice the time that members have to confirm a status.
    fn status_timeout(&self) -> Duration {
        let peers = &self.cluster.peers;
        let longest = peers.alive.iter().filter_map(|node| peers.gossip.round_trip(*node)).max();
        STATUS_DEADLINE + longest.unwrap_or_default() * 4
    }

    /// Checks that a client may read a key, and reserves memory for what its replicas show.
    fn topic_of(
        &self,
        now: Instant,
        client: &Call<()>,
        place: Place,
    ) -> Result<(Topic, Reservation), RequestError> {
        let gone = RequestError::KeyspaceGone { id: place.keyspace };
        let info = self.cluster.metadata.keyspace_by_id(place.keyspace).ok_or(gone)?;
        names(&place.collection, &place.key)?;
        client.rights.check(Right::Read, &info.name, Some(&place.collection))?;
        if let Err(mut error) = residency(info, self.cluster.metadata.region()) {
            self.redirect(&mut error);
            return Err(error);
        }
        let partition = place.partition(info.spec.class);
        // The response contains the object of each replica.
        let reservation = client.account.reserve(self.budget.merged_response_bytes());
        let reservation =
            reservation.filter(|_| self.gatherings.admits_key(now, client.account.tenant()));
        let reservation = reservation.ok_or(RequestError::overloaded(Resource::Requests))?;
        Ok((Topic::Key(place, partition), reservation))
    }

    /// Completes the `wrong_region` errors in a result. The coordinator knows no addresses.
    pub(super) fn add_addresses(&self, result: &mut Result<ClientResponse, RequestError>) {
        if let Err(error) = result {
            self.redirect(error);
        } else if let Ok(ClientResponse::Batch(items)) = result {
            for error in items.iter_mut().filter_map(|item| item.as_mut().err()) {
                self.redirect(error);
            }
        }
    }

    /// Adds the addresses of a few nodes to a `wrong_region` error, the reachable and near ones
    /// first.
    fn redirect(&self, error: &mut RequestError) {
        let (RequestError::WrongRegion { regions, addresses }, Some(rings)) =
            (error, &self.cluster.rings)
        else {
            return;
        };
        let peers = &self.cluster.peers;
        let mut members: Vec<_> = peers.gossip.members().map(|(member, _)| member).collect();
        members.retain(|member| {
            rings.lists(member.node)
                && regions.iter().any(|one| one == rings.region_of(member.node))
        });
        members.sort_by_key(|member| {
            (!peers.alive.contains(&member.node), peers.gossip.far().get(&member.node).copied())
        });
        *addresses = members
            .iter()
            .take(REDIRECT_NODES_MAX)
            .flat_map(|member| member.advertise_client.clone())
            .collect();
    }

    pub(super) fn not_serving(&self) -> RequestError {
        let reason =
            report::formation_progress(&self.cluster.metadata, &self.cluster.peers.failed_seeds);
        RequestError::NotServing { reason }
    }
}

pub(super) fn respond(
    tag: ClientTag,
    result: Result<ClientResponse, RequestError>,
    out: &mut Vec<Effect>,
) {
    out.push(Effect::RespondToClient {
        connection: tag.connection,
        request: tag.request,
        result,
        reservation: None,
    });
}

/// The accounts that the node has used lately. The budget finds one only behind a lock, which the
/// threads of the connections take, too.
#[derive(Debug, Default)]
pub(super) struct Accounts(BTreeMap<Tenant, Account>);

impl Accounts {
    pub(super) fn of(&mut self, budget: &Budget, tenant: Tenant) -> Account {
        if let Some(account) = self.0.get(&tenant) {
            return account.clone();
        }
        if self.0.len() >= ACCOUNTS_COUNT_MAX {
            self.0.clear();
        }
        let account = budget.account(tenant);
        self.0.insert(tenant, account.clone());
        account
    }
}

/// Longest time that a request may take; longer deadlines are shortened to it.
const DEADLINE_MS_MAX: u32 = 120_000;
/// Most accounts that are kept. Guess: more than the clients that are busy at the same time.
const ACCOUNTS_COUNT_MAX: usize = 256;

/// Most nodes that a `wrong_region` error names. Guess: one of them can be reached.
const REDIRECT_NODES_MAX: usize = 3;
/// Members have half of this time to confirm a status, besides two round trips.
const STATUS_DEADLINE: Duration = Duration::from_secs(1);
/// While this many requests wait for all members, no status is confirmed. Guess: more than
/// operators and monitors send.
const STATUS_GATHERINGS_MAX: usize = 128;

#[cfg(test)]
mod tests {
    mod transactions;

    use std::sync::Arc;

    use shoal_protocol::client::{BatchItem, Get};
    use shoal_protocol::id::{Actor, NodeId, RequestId};

    use super::*;
    use crate::node::rig::{Rig, config, now, place_in};
    use crate::node::{Input, NodeConfig, NodeLimits, Principal};

    #[test]
    fn a_client_far_above_the_limit_of_requests_does_not_keep_another_one_out() {
        let mut rig = Rig::with(NodeConfig {
            limits: NodeLimits { requests_max: 64, ..NodeLimits::default() },
            ..config()
        });
        let get = Get { place: place_in(rig.keyspace()), r: None, min_ctx: None, level: None };
        // The rig reads no rows, so each request that is admitted stays open.
        let mut is_admitted = |name: &str, count| {
            let principal = Arc::new(Principal::named(name, None));
            let caller = Caller { principal, ..Caller::operator(Actor::session(30_000, 1)) };
            let call = ClientCall {
                deadline_ms: 1_000,
                request: ClientRequest::Batch(vec![BatchItem::Get(get.clone()); count]),
            };
            rig.handle(Input::ClientCall {
                connection: ConnectionId(1),
                request: RequestId(1),
                caller,
                call,
            });
            rig.client_responses.pop().is_none()
        };
        assert_eq!(
            [is_admitted("hog", 200), is_admitted("hog", 1), is_admitted("other", 1)],
            [true, false, true]
        );
    }

    #[test]
    fn a_client_that_hangs_up_cannot_make_the_members_confirm_a_flood_of_statuses() {
        let mut rig = Rig::start();
        let mut hello = rig.node.hello();
        hello.member.node = NodeId(2);
        hello.member.name = "b".into();
        rig.handle(Input::PeerUp { hello: Box::new(hello) });

        let mut is_confirmed = |connection| {
            let caller = Caller::operator(Actor::session(30_000, 1));
            let client = Call {
                session: caller.session,
                rights: caller.principal.rights.clone(),
                account: rig.node.budget.account("reader"),
                deadline: now().instant + STATUS_DEADLINE,
                request: ClientRequest::Cluster(ClusterRequest::Status),
            };
            let mut effects = Vec::new();
            let mut cx = rig.node.begin_step(now(), &mut effects);
            rig.node.begin(&mut cx, ClientTag { connection, request: RequestId(1) }, client);
            let is_open = rig.node.gatherings.len() > 0;
            rig.node.gatherings.forget(|_| true);
            is_open
        };
        let confirmed_count =
            (0..1_000).filter(|number| is_confirmed(ConnectionId(*number))).count();
        assert!((100..500).contains(&confirmed_count), "{confirmed_count}");
    }

    #[test]
    fn a_status_does_not_call_a_silent_member_linked_though_its_connection_is_open() {
        let mut rig = Rig::start();
        let mut hello = rig.node.hello();
        hello.member.node = NodeId(2);
        hello.member.name = "b".into();
        rig.handle(Input::PeerUp { hello: Box::new(hello) });
        assert!(rig.status().members[1].linked);

        let call = ClientCall {
            deadline_ms: 60_000,
            request: ClientRequest::Cluster(ClusterRequest::Status),
        };
        let caller = Caller::operator(Actor::session(30_000, 1));
        rig.handle(Input::ClientCall {
            connection: ConnectionId(1),
            request: RequestId(1),
            caller,
            call,
        });
        let mut out = Vec::new();
        let later = Now { instant: now().instant + STATUS_DEADLINE / 2, ..now() };
        rig.node.run_operator(later, report::Input::Tick, &mut out);
        let Some(Effect::RespondToClient { result: Ok(ClientResponse::Status(status)), .. }) =
            out.first()
        else {
            panic!("{:?}", rig.client_responses)
        };
        assert!(status.members[0].linked && !status.members[1].linked);
    }
}
