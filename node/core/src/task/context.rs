//! What a task can use, and the steps that it asks the coordinator for.

use std::collections::VecDeque;

use shoal_protocol::access::Rights;
use shoal_protocol::client::DataRequest;
use shoal_protocol::error::RequestError;
use shoal_protocol::id::{Actor, ViewId};
use shoal_protocol::object::Limits;
use shoal_protocol::time::Instant;

use super::RequestResult;
use super::contention::Contention;
use super::groups::Validity;
use super::groups::gate::{GateVerdict, GroupGate};
use super::pauses::TransactionPauses;
use crate::admission::{Account, Quantum, Reservation};
use crate::quorum::op::Op;
use crate::quorum::watch::shared::SharedPolls;
use crate::quorum::{ClusterView, OpId};

pub(crate) struct TaskContext<'a> {
    pub(crate) cluster: ClusterView<'a>,
    pub(crate) id: OpId,
    pub(crate) client: &'a mut Call<()>,
    /// The memory of the task, and later of its response. In `on_result` it is at least that of the
    /// result.
    pub(crate) reservation: &'a mut Reservation,
    pub(crate) limits: &'a Limits,
    /// Approximate limit for the objects in one response, in bytes.
    pub(crate) response_bytes_max: usize,
    pub(crate) quantum: &'a mut Quantum,
    pub(crate) gate: &'a mut GroupGate,
    pub(crate) pauses: &'a TransactionPauses,
    pub(crate) contention: &'a mut Contention,
    pub(crate) shared_polls: &'a mut SharedPolls,
    pub(crate) steps: &'a mut VecDeque<TaskStep>,
}

/// What the coordinator does for a task, in order.
#[derive(Debug)]
pub(crate) enum TaskStep {
    /// Admit a request like that of a client. Its result has this index.
    Request(usize, Box<Call>),
    /// Start an operation that was created under `view`, without admission. Its result has the
    /// index 0.
    Run { op: Op, view: ViewId, deadline: Instant },
    /// Return this result for a request that cannot start.
    Fail(usize, RequestError),
    /// Give a gated request the verdict of its group.
    Decide(OpId, GateVerdict),
    /// Wake a watch that will work on `bytes`, or end it with an error.
    Wake { watch: OpId, bytes: usize, failure: Option<RequestError> },
    /// Set the task's timer.
    Sleep(Instant),
    /// End the task. A response that a group has allowed may leave the node only within its
    /// `Validity`.
    Respond(RequestResult, Option<Validity>),
    /// End a task that no client waits for.
    End,
}

impl TaskContext<'_> {
    /// Starts a request with the session, rights and deadline of the task's client.
    pub(super) fn request(&mut self, index: usize, request: DataRequest) {
        self.call(index, self.client.clone().with(request));
    }

    pub(super) fn call(&mut self, index: usize, call: Call) {
        self.steps.push_back(TaskStep::Request(index, Box::new(call)));
    }

    /// Starts an operation that was just created, without admission.
    pub(super) fn run(&mut self, op: Result<Op, RequestError>, deadline: Instant) {
        self.steps.push_back(match op {
            Ok(op) => TaskStep::Run { op, view: self.cluster.view, deadline },
            Err(error) => TaskStep::Fail(0, error),
        });
    }

    /// Asks for a call of `Task::woken`. A task has one timer, so this replaces an earlier time.
    pub(super) fn sleep_until(&mut self, at: Instant) {
        self.steps.push_back(TaskStep::Sleep(at));
    }

    /// Ends the task. Requests that have not started are dropped.
    pub(super) fn respond(&mut self, result: RequestResult) {
        self.steps.clear();
        self.steps.push_back(TaskStep::Respond(result, None));
    }

    /// Counts work on `bytes` in the client's share of the processor.
    pub(super) fn spend(&mut self, bytes: usize) {
        self.quantum.spend(self.client.account.tenant(), bytes);
    }

    /// Returns a deadline that leaves half of the remaining time to later requests.
    pub(super) fn half_time(&self) -> Instant {
        let now = self.cluster.now.instant;
        now + self.client.deadline.since(now) / 2
    }
}

/// A client's request, and what the node knows about the client.
#[derive(Clone, Debug)]
pub struct Call<R = DataRequest> {
    /// The session of the client's connection.
    pub session: Actor,
    /// The client's access rights.
    pub rights: Rights,
    /// The client's share of the memory.
    pub account: Account,
    /// When the client stops waiting for the response.
    pub deadline: Instant,
    pub request: R,
}

impl<R> Call<R> {
    /// Separates the request from what the node knows about the client.
    #[must_use]
    pub fn split(self) -> (Call<()>, R) {
        let Self { session, rights, account, deadline, request } = self;
        (Call { session, rights, account, deadline, request: () }, request)
    }
}

impl Call<()> {
    /// Returns the node itself as a client: it has all rights and no session, and `account` pays
    /// for its requests.
    pub(crate) fn of_node(account: Account, deadline: Instant) -> Self {
        Self { session: Actor::session(0, 0), rights: Rights::ALL, account, deadline, request: () }
    }

    /// Adds a request of the same client.
    #[must_use]
    pub fn with<R>(self, request: R) -> Call<R> {
        let Self { session, rights, account, deadline, request: () } = self;
        Call { session, rights, account, deadline, request }
    }
}
