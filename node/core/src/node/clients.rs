//! Requests of clients: grants sessions, and passes each request to the part of the node that
//! responds to it.
//!
//! Requests for data go to the coordinator of the client's worker, which has admitted every
//! request. Changes of keyspaces, layouts and credentials go to the cluster metadata. Other
//! requests are served by the node itself, some of them after asking all nodes.
//! Source: docs/design/data-model.md#actors, docs/design/admission.md.

use std::time::Duration;

use constant_time_eq::constant_time_eq_16;
use rand_core::Rng;
use shoal_protocol::access::Right;
use shoal_protocol::address::Place;
use shoal_protocol::client::{
    AccessRequest, ClientHello, ClientRequest, ClientResponse, ClusterRequest, PROTOCOL_VERSIONS,
    SessionGrant, Welcome,
};
use shoal_protocol::error::{RequestError, Resource};
use shoal_protocol::feature::Features;
use shoal_protocol::id::Actor;
use shoal_protocol::quota::QuotaRequest;
use shoal_protocol::time::{Day, Instant, Now};

use super::{ClientTag, Effect, Node, Principal};
use crate::admission::Reservation;
use crate::cluster::metadata::{IntentCommand, SessionKey};
use crate::coordinator::{Call, names, residency, session_lives};
use crate::report::{self, GatherRequest, Topic};

/// A client that waits for a response until a deadline.
#[derive(Clone, Copy, Debug)]
pub(super) struct WaitingClient {
    pub(super) tag: ClientTag,
    pub(super) deadline: Instant,
}

impl Node {
    /// Responds to a client's hello: confirms the session that it names, or grants a new one.
    ///
    /// # Errors
    /// If there is no common protocol version, and for the reasons given at `check_session`.
    pub fn welcome(
        &mut self,
        now: Now,
        hello: &ClientHello,
        principal: &Principal,
    ) -> Result<Welcome, RequestError> {
        let low = hello.versions.0.max(PROTOCOL_VERSIONS.0);
        let high = hello.versions.1.min(PROTOCOL_VERSIONS.1);
        if low > high {
            return Err(RequestError::Incompatible {
                reason: format!(
                    "this node supports protocol versions {PROTOCOL_VERSIONS:?}, the client \
                     {:?}; upgrade the older one",
                    hello.versions
                ),
            });
        }

        let session = match hello.session {
            Some(brought) => self.check_session(now, brought, principal).map(|()| brought)?,
            None => self.grant_session(now, principal)?,
        };
        Ok(Welcome {
            version: high,
            cluster: self.config.cluster,
            node: self.config.node,
            session,
            wall: now.wall,
            features: Features::OWN,
            region: self.cluster.metadata.region().to_owned(),
        })
    }

    /// Checks the session that a caller has brought.
    ///
    /// # Errors
    /// If the session belongs to another cluster or another principal, if its operations are no
    /// longer accepted, or if this node does not serve yet.
    pub fn check_session(
        &self,
        now: Now,
        grant: SessionGrant,
        principal: &Principal,
    ) -> Result<(), RequestError> {
        let (key, today) = self.session_key(now)?;
        if !constant_time_eq_16(&grant.mac, &mac(&key, grant.actor, principal)) {
            // A client that has only lost its token must keep its session, and the writes that it
            // has bound.
            let is_anonymous = principal.rights.is_anonymous();
            return Err(if is_anonymous {
                RequestError::token_needed()
            } else {
                RequestError::SessionExpired
            });
        }
        // After its last day of minting, a session can still repeat the operations that it bound
        // before.
        session_lives(grant.actor, today)
    }

    /// Grants a new session.
    ///
    /// # Errors
    /// If this node does not serve yet.
    pub fn grant_session(
        &mut self,
        now: Now,
        principal: &Principal,
    ) -> Result<SessionGrant, RequestError> {
        let (key, today) = self.session_key(now)?;
        let actor = Actor::session(today.plus(Actor::BIND_DAYS).0, self.rng.next_u64());
        let lag_days = Day::of(now.wall).0.saturating_sub(today.0);
        Ok(SessionGrant { actor, mac: mac(&key, actor, principal), lag_days })
    }

    /// Returns the key that proves sessions, and the present day.
    fn session_key(&self, now: Now) -> Result<(SessionKey, Day), RequestError> {
        let keys = self.cluster.metadata.keys().ok_or_else(|| self.not_serving())?;
        Ok((keys.session, self.cluster.calendar(now.instant).day_at(now.wall)))
    }

    /// Carries out an admitted request, or first looks up the keyspaces that it names.
    pub(super) fn client_call(
        &mut self,
        now: Now,
        tag: ClientTag,
        call: Call<ClientRequest>,
        out: &mut Vec<Effect>,
    ) {
        if self.names_unknown(&call.request) {
            self.look_up(now, tag, call, out);
        } else {
            self.begin(now, tag, call, out);
        }
    }

    /// Carries out a request after its keyspaces were looked up.
    pub(super) fn begin(
        &mut self,
        now: Now,
        tag: ClientTag,
        call: Call<ClientRequest>,
        out: &mut Vec<Effect>,
    ) {
        let (client, request) = call.split();
        let waiting = WaitingClient { tag, deadline: client.deadline };
        match request {
            ClientRequest::Data(_)
            | ClientRequest::Batch(_)
            | ClientRequest::Transaction(_)
            | ClientRequest::Turn(_)
            | ClientRequest::Access(AccessRequest::Group(_)) => {
                let mut cx = self.begin_step(now, out);
                let id = self.worker_of_client(tag.connection);
                self.in_worker(id, |worker| worker.begin(&mut cx, tag, client.with(request)));
                self.route(cx);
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
                    IntentCommand::SetQuota { scope, bytes, store: self.cells.incarnation() },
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

/// Returns the proof that this cluster granted a session to a principal of this name.
fn mac(key: &SessionKey, actor: Actor, principal: &Principal) -> [u8; 16] {
    let mut hasher = blake3::Hasher::new_keyed(&key.0);
    let hash = hasher.update(&actor.0.to_be_bytes()).update(principal.name.as_bytes()).finalize();
    *hash.as_bytes().first_chunk().expect("a hash has 32 bytes")
}

/// Most nodes that a `wrong_region` error names. Guess: one of them can be reached.
const REDIRECT_NODES_MAX: usize = 3;
/// Members have half of this time to confirm a status, besides two round trips.
const STATUS_DEADLINE: Duration = Duration::from_secs(1);
/// While this many requests wait for all members, no status is confirmed. Guess: more than
/// operators and monitors send.
const STATUS_GATHERINGS_MAX: usize = 128;

#[cfg(test)]
mod tests {
    use shoal_protocol::client::ClientCall;
    use shoal_protocol::id::{NodeId, RequestId};

    use super::super::rig::{Rig, now};
    use super::super::{Caller, ConnectionId, Input};
    use super::*;

    #[test]
    fn a_client_that_hangs_up_cannot_make_the_members_confirm_a_flood_of_statuses() {
        let mut rig = Rig::start(1);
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
            rig.node.begin(
                now(),
                ClientTag { connection, request: RequestId(1) },
                client,
                &mut Vec::new(),
            );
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
        let mut rig = Rig::start(1);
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
