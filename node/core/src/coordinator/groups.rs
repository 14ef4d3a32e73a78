//! Groups: checks requests for their data, and carries out the requests that manage them.
//!
//! Shape: a group is one key of the consistent keyspace `access`. `gate` decides requests for data by the rows in `cache`,
//! and `gating` connects it with the operations. A `task` is a request about groups: a series of reads and proposals, which
//! this file starts like the items of a batch.
//! Source: docs/design/login.md#groups, docs/decisions/0087.
//! Invariant: no task uses the cache.

mod cache;
mod gate;
mod gating;
mod task;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use shoal_protocol::access::Rights;
use shoal_protocol::address::Place;
use shoal_protocol::client::{ClientResponse, DataRequest, KeyspaceLayout};
use shoal_protocol::conditional::{Change, ConditionalWrite, IdempotencyKey, Proposal, Stamp};
use shoal_protocol::error::RequestError;
use shoal_protocol::group::GroupRequest;
use shoal_protocol::id::Actor;
use shoal_protocol::object::{Object, Value, Versioned};
use shoal_protocol::policy::{ACCESS_KEYSPACE, Policy};
use shoal_protocol::time::Instant;
use shoal_storage::invariants::Violation;

pub(super) use self::cache::Validity;
use self::gate::GroupGate;
use self::task::{GroupTask, RowRequest, TaskStep};
use super::{Call, ClusterView, Coordinator, Effect, OP_BYTES, OVERLOADED, OpId, Origin, ReplySlot};
use crate::admission::{Account, Audit};

/// What a coordinator keeps for groups.
#[derive(Debug)]
pub(super) struct Groups<T> {
    pub(super) gate: GroupGate<T>,
    tasks: BTreeMap<OpId, RunningTask<T>>,
}

/// A request about groups, with the policy that names their kinds and roles.
#[derive(Debug)]
pub(crate) struct GroupCall {
    pub(crate) request: GroupRequest,
    pub(crate) policy: Arc<Policy>,
}

/// A task in flight. It needs no timer, because each of its requests gets a response by the deadline.
#[derive(Debug)]
struct RunningTask<T> {
    reply: ReplySlot<T>,
    deadline: Instant,
    /// Whether `run_task` is on the stack. A request can fail while it is started.
    is_running: bool,
    task: GroupTask,
}

impl<T: Copy> Groups<T> {
    pub(super) fn new() -> Self {
        Self { gate: GroupGate::new(), tasks: BTreeMap::new() }
    }

    /// Drops the requests of clients that have gone.
    pub(super) fn forget(&mut self, is_gone: impl Fn(T) -> bool) {
        self.tasks.retain(|_, running| !is_gone(running.reply.caller));
        self.gate.forget(is_gone);
    }

    pub(super) fn check_invariants(&self) -> Result<(), Violation> {
        self.gate.check_invariants()
    }

    pub(super) fn audit(&self, audit: &mut Audit) {
        self.tasks.values().for_each(|running| audit.add_reservation(&running.reply.reservation));
        self.gate.audit(audit);
    }
}

impl<T: Copy> Coordinator<T> {
    /// Starts a request about groups. A caller that is no user must be an operator.
    pub(crate) fn start_group(
        &mut self,
        around: ClusterView<'_>,
        from: T,
        call: Call<GroupCall>,
        out: &mut Vec<Effect<T>>,
    ) {
        let reply = ReplySlot { origin: Origin::Outside(from), caller: from, reservation: call.account.reservation() };
        match GroupTask::new(call.request, call.rights.user()) {
            Ok(task) => {
                self.next_id += 1;
                let id = OpId(self.next_id);
                self.groups.tasks.insert(id, RunningTask { reply, deadline: call.deadline, is_running: false, task });
                self.run_task(around, id, out);
            }
            Err(error) => self.deliver(around, reply, Err(error), out),
        }
    }

    /// Gives a task the result of its request with this index. `run_task` must follow.
    pub(super) fn record_for_task(&mut self, around: ClusterView<'_>, id: OpId, index: usize, result: RowResult) {
        if let Some(running) = self.groups.tasks.get_mut(&id) {
            running.task.record(around.now.wall, index, result);
        }
    }

    /// Starts the next requests of a task, or sends its response.
    pub(super) fn run_task(&mut self, around: ClusterView<'_>, id: OpId, out: &mut Vec<Effect<T>>) {
        if self.groups.tasks.get(&id).is_none_or(|running| running.is_running) {
            return;
        }
        while let Some(running) = self.groups.tasks.get_mut(&id) {
            let has_memory = running.reply.reservation.grow_to(OP_BYTES + running.task.held_bytes());
            let step = if has_memory { running.task.next_step() } else { Some(TaskStep::Respond(Err(OVERLOADED))) };
            running.is_running = step.is_some();
            match step {
                None => return,
                Some(TaskStep::Count(count)) => {
                    if let Err(error) = running.reply.reservation.account().admit_further(around.now.instant, count) {
                        running.task.fail(error);
                    }
                }
                Some(TaskStep::Request(request)) => self.start_for_task(around, id, request, out),
                Some(TaskStep::Respond(result)) => {
                    let Some(RunningTask { reply, .. }) = self.groups.tasks.remove(&id) else { return };
                    self.deliver(around, reply, result.map(|response| ClientResponse::Group(Box::new(response))), out);
                }
            }
        }
    }

    fn start_for_task(&mut self, around: ClusterView<'_>, task: OpId, request: RowRequest, out: &mut Vec<Effect<T>>) {
        let Some(RunningTask { reply, deadline, .. }) = self.groups.tasks.get(&task) else { return };
        let RowRequest { index, key, change, idempotency_key, is_optional } = request;
        let deadline = if is_optional { (around.now.instant + ROW_WITHIN).min(*deadline) } else { *deadline };

        self.next_id += 1;
        let own = IdempotencyKey { slot: self.next_id, stamp: Stamp::of(around.now.wall) };
        let write = change.map(|change| ConditionalWrite {
            change: Change::Group(Box::new(change)),
            fence: None,
            idempotency_key: idempotency_key.unwrap_or(own),
        });

        let account = reply.reservation.account();
        let origin = Origin::GroupTask { task, index };
        let reply = ReplySlot { origin, caller: reply.caller, reservation: account.reservation() };
        match row_call(around, account, key, write, deadline) {
            Ok(call) => self.admit(around, reply, call, out),
            Err(error) => self.deliver(around, reply, Err(error), out),
        }
    }
}

type RowResult = Result<ClientResponse, RequestError>;

/// Returns the node's own request for a key of `access`, at the expense of a client.
fn row_call(
    around: ClusterView<'_>,
    account: &Account,
    key: String,
    write: Option<ConditionalWrite>,
    deadline: Instant,
) -> Result<Call, RequestError> {
    if deadline <= around.now.instant {
        return Err(NO_ROW);
    }
    let found = around.keyspaces.values().find(|info| info.name.as_str() == ACCESS_KEYSPACE);
    let Some(info) = found.filter(|info| info.spec.kind.has_versions() && info.spec.layout == KeyspaceLayout::Key)
    else {
        let reason = "groups need the consistent keyspace `access` with layout key, which `shoal policy apply` creates";
        return Err(RequestError::NotServing { reason: reason.into() });
    };

    let place = Place { keyspace: info.id, collection: Bytes::new(), key: key.into() };
    let request = DataRequest::Propose(Proposal { place, write: write.map(Box::new), is_failover: false });
    Ok(Call { session: Actor::session(0, 0), rights: Rights::ALL, account: account.clone(), deadline, request })
}

/// Returns the value that a read of a row has found. Each error can be retried, so that no client gives a write up for it.
fn value_in(result: RowResult) -> Result<Option<Value>, RequestError> {
    let response = result.map_err(|error| if error.is_retryable() { error } else { NO_ROW })?;
    let ClientResponse::Got(got) = response else { return Err(NO_ROW) };
    let state = Object::decode(&got.object).ok().and_then(|object| Versioned::of(&object));
    state.map(|state| state.value).ok_or(NO_ROW)
}

/// The error for a row that was not read in time.
pub(super) const NO_ROW: RequestError = RequestError::Unavailable { replied: 0, needed: 1 };
/// Deadline of a read that others wait behind. Guess: several changes of the proposer.
const ROW_WITHIN: Duration = Duration::from_secs(3);
