//! One step of an operation: the data that it can use, and the effects that it asks for. (A turn of the
//! `Backlog` is something else: all steps at one `now`.)

use std::time::Duration;

use shoal_protocol::client::ClientResponse;
use shoal_protocol::error::RequestError;
use shoal_protocol::id::{NodeId, RequestId};
use shoal_protocol::peer::ReplicaRequest;
use shoal_protocol::time::Instant;

use super::figures::StepCounters;
use super::shared_rows::SharedRows;
use super::{ClusterView, MissedWrite};

/// The result of a step.
pub(crate) enum Step {
    /// There is no answer yet.
    Pending,
    /// Answer the caller. The operation can go on afterwards, to repair replicas or to count further acks.
    Answer(Result<ClientResponse, RequestError>),
}

/// The context of a step: data to use, and effects to collect.
pub(crate) struct StepContext<'a> {
    pub(crate) around: ClusterView<'a>,
    pub(crate) deadline: Instant,
    pub(crate) hedge_delay: Duration,
    pub(super) next_id: &'a mut u64,
    pub(super) questions: Vec<Question>,
    pub(super) exchange: Vec<NodeId>,
    pub(super) owing: Vec<MissedWrite>,
    pub(super) wake: Option<Instant>,
    /// Counters to add to the coordinator's figures.
    pub(crate) noted: StepCounters,
    /// Whether a write may wait for further acks after its answer.
    pub(crate) may_linger: bool,
    /// Approximate limit for the objects in one answer, in bytes.
    pub(crate) answer_bytes_max: usize,
    pub(crate) shared_rows: &'a mut SharedRows,
}

/// A question to a replica.
#[derive(Debug)]
pub(super) struct Question {
    pub(super) to: NodeId,
    pub(super) ask: RequestId,
    /// Whether the answer is passed to the operation.
    pub(super) is_awaited: bool,
    pub(super) request: ReplicaRequest,
}

impl StepContext<'_> {
    /// Asks a replica. The answer is passed to this operation.
    pub(crate) fn ask(&mut self, to: NodeId, request: ReplicaRequest) {
        let ask = self.fresh();
        self.questions.push(Question { to, ask, is_awaited: true, request });
    }

    /// Sends a replica a request, and ignores the answer.
    pub(crate) fn tell(&mut self, to: NodeId, request: ReplicaRequest) {
        let ask = self.fresh();
        self.questions.push(Question { to, ask, is_awaited: false, request });
    }

    /// Requests an exchange of system state with a node that has another view.
    pub(crate) fn exchange(&mut self, with: NodeId) {
        self.exchange.push(with);
    }

    /// Notes that a primary did not acknowledge a write.
    pub(crate) fn note_missed_write(&mut self, owing: MissedWrite) {
        self.owing.push(owing);
    }

    /// Wakes this operation at `at`. A later call replaces an earlier one.
    pub(crate) fn wake_at(&mut self, at: Instant) {
        self.wake = Some(at);
    }

    fn fresh(&mut self) -> RequestId {
        *self.next_id += 1;
        RequestId(*self.next_id)
    }
}
