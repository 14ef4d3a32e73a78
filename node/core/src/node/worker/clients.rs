//! Admits the requests of a worker's clients, and begins those for data.
//!
//! Source: docs/design/admission.md.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_protocol::client::{
    AccessRequest, ClientCall, ClientRequest, ClusterRequest, DataRequest, KeyspaceRequest,
};
use shoal_protocol::error::{RequestError, Resource};
use shoal_protocol::id::Tenant;
use shoal_protocol::time::Now;

use super::WorkerRun;
use crate::admission::{Account, Budget, is_small};
use crate::coordinator::{Call, GroupCall};
use crate::decommission::DRAINING;
use crate::node::clients::respond;
use crate::node::work::{PassedWork, StepContext};
use crate::node::{Caller, ClientTag, ConnectionId};

impl WorkerRun<'_> {
    /// Handles a client's request.
    pub(super) fn client_called(
        &mut self,
        cx: &mut StepContext<'_>,
        tag: ClientTag,
        caller: &Caller,
        call: ClientCall,
    ) {
        self.state.requests_count += 1;
        match self.admit_call(cx.now, caller, call) {
            Ok(call) if self.node.names_unknown(&call.request) => {
                cx.pass(PassedWork::ClientCall(tag, call))
            }
            Ok(call) => self.begin(cx, tag, call),
            Err(error) => respond(tag, Err(error), cx.out),
        }
    }

    /// Carries out a request whose keyspaces were looked up, or passes it on.
    pub(in crate::node) fn begin(
        &mut self,
        cx: &mut StepContext<'_>,
        tag: ClientTag,
        call: Call<ClientRequest>,
    ) {
        let (client, request) = call.split();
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
                let call = client
                    .with(GroupCall { request: *request, policy: self.node.policy().clone() });
                self.run_coordinator(cx, |coordinator, view, effects| {
                    coordinator.start_group(view, tag, call, effects)
                });
            }
            // An operation over HTTP begins with this request, unless its keyspace and token are
            // cached.
            ClientRequest::Keyspace(KeyspaceRequest::Show { name }) => {
                respond(tag, self.node.show_keyspace(name), cx.out);
            }
            ClientRequest::Keyspace(_) | ClientRequest::Cluster(_) | ClientRequest::Access(_) => {
                cx.pass(PassedWork::ClientCall(tag, client.with(request)));
            }
        }
    }

    /// Ends the requests of clients that have gone.
    pub(super) fn clients_gone(
        &mut self,
        cx: &mut StepContext<'_>,
        connections: BTreeSet<ConnectionId>,
    ) {
        let now = cx.now.instant;
        self.state.cpu.forget(&connections);
        let is_gone = |tag: ClientTag| connections.contains(&tag.connection);
        self.run_coordinator(cx, |coordinator, _, _| coordinator.forget(now, is_gone));
        if self.node.lookups.len() + self.node.gatherings.len() > 0 {
            cx.pass(PassedWork::ClientsGone(connections));
        }
    }

    pub(super) fn account_of(&mut self, caller: &Caller) -> Account {
        self.state.accounts.of(&self.node.budget, caller.principal.tenant)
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
        let refusal = self.node.permit(now, &caller.principal, &call.request).err();
        let account = self.account_of(caller);
        self.state.cpu.quantum.spend(account.tenant(), 0);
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
        if self.node.cluster.rings.is_none()
            && !matches!(request, ClientRequest::Cluster(ClusterRequest::MemberViews))
        {
            return Some(self.node.not_serving());
        }
        let is_watch = matches!(request, ClientRequest::Data(DataRequest::Watch(_)));
        if self.node.decommission.is_draining()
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
        self.node.cluster_work.admit(now.instant, account.tenant(), rights, request).err()
    }

    /// Checks that a client may begin one more request.
    pub(in crate::node) fn check_requests_count(
        &self,
        account: &Account,
    ) -> Result<(), RequestError> {
        let node = self.node;
        let waiting =
            node.lookups.len() + node.gatherings.len() + node.routing.metadata_calls.changes.len();
        let in_flight =
            self.state.open_requests_count() + self.state.others.requests_count + waiting;
        let count_max = node.config.limits.requests_max;
        let own = account.requests();
        // Batches and the reads for watches take a client beyond the limit, and could use up a
        // reserve. The memory budget bounds the requests of many small clients.
        let is_modest = is_small(count_max, own.subject + 1)
            && (own.subject == 0 || own.credential / 2 < count_max);
        let has_capacity = is_modest || own.admits(count_max, in_flight, 1);
        if has_capacity { Ok(()) } else { Err(RequestError::overloaded(Resource::Requests)) }
    }
}

/// The accounts that a worker has used lately. The budget finds one only behind a lock, which all
/// workers share.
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
/// Most accounts that a worker keeps. Guess: more than the clients that are busy at the same time.
const ACCOUNTS_COUNT_MAX: usize = 256;

#[cfg(test)]
mod tests {
    mod transactions;

    use std::sync::Arc;

    use shoal_protocol::client::{BatchItem, Get};
    use shoal_protocol::id::{Actor, RequestId};

    use super::*;
    use crate::node::rig::{Rig, config, place_in};
    use crate::node::{Input, NodeConfig, NodeLimits, Principal};

    #[test]
    fn a_client_far_above_the_limit_of_requests_does_not_keep_another_one_out() {
        let mut rig = Rig::with(
            NodeConfig {
                limits: NodeLimits { requests_max: 64, ..NodeLimits::default() },
                ..config()
            },
            1,
        );
        let get =
            Get { place: place_in(rig.keyspace(), 0, 1), r: None, min_ctx: None, level: None };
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
}
