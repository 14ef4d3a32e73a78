//! One step of an operation: the data that it can use, and the effects that it asks for.

use shoal_protocol::client::ClientResponse;
use shoal_protocol::error::RequestError;
use shoal_protocol::id::{NodeId, RequestId};
use shoal_protocol::peer::ReplicaRequest;
use shoal_protocol::time::Instant;

use super::read::hedge::Hedge;
use super::watch::shared::SharedPolls;
use super::write::hint_authors::HintAuthors;
use super::write::validators::FullReplicas;
use super::{ClusterView, OpId, OutgoingRequest, PendingHandoff};
use crate::admission::Account;

/// The result of a step.
pub(crate) enum Step {
    /// There is no response yet.
    Pending,
    /// Respond to the caller. The operation can go on afterwards, to repair replicas or to count
    /// further acks.
    Respond(Result<ClientResponse, RequestError>),
}

/// The context of a step: data to use, and effects to collect.
pub(crate) struct OpContext<'a> {
    pub(crate) cluster: ClusterView<'a>,
    /// The deadline of the requests to replicas.
    pub(crate) deadline: Instant,
    /// Set while a request of the operation is in progress on a link or a disk. Until then, no
    /// timer may ask a further node (docs/design/wire.md#narrow-links).
    pub(crate) in_progress_until: Option<Instant>,
    /// How long replicas have taken lately.
    pub(crate) hedge: &'a Hedge,
    pub(crate) next_id: &'a mut u64,
    /// Replica requests to send, each with whether its response is passed to the operation. The
    /// coordinator adds the caller.
    pub(crate) requests: Vec<(OutgoingRequest<()>, bool)>,
    pub(crate) exchange_metadata: Vec<NodeId>,
    pub(crate) pending_handoffs: Vec<PendingHandoff>,
    /// When the operation wants to be called again; `None` leaves its timer as it is.
    pub(crate) wake: Option<Instant>,
    /// Counters to add to the coordinator's metrics.
    pub(crate) noted: StepCounters,
    /// Whether a write may wait for further acks after its response.
    pub(crate) may_linger: bool,
    /// Approximate limit for the objects in one response, in bytes.
    pub(crate) response_bytes_max: usize,
    pub(crate) shared_polls: &'a mut SharedPolls,
    /// The operation that takes this step.
    pub(crate) op: OpId,
    /// The client whose share pays for the operation.
    pub(crate) account: &'a Account,
    pub(crate) full_replicas: &'a mut FullReplicas,
    pub(crate) hint_authors: &'a mut HintAuthors,
}

impl OpContext<'_> {
    /// Asks a replica. The response is passed to this operation.
    pub(crate) fn send_request(&mut self, to: NodeId, request: ReplicaRequest) {
        self.push(to, request, true);
    }

    /// Returns the `bytes_max` of a request for an object. This node's own replica gets no limit,
    /// because its response crosses no link.
    pub(crate) fn limit_for(&self, to: NodeId, bytes: u32) -> Option<u32> {
        (to != self.cluster.me).then_some(bytes)
    }

    /// Returns the id that the next replica request will get.
    pub(crate) const fn next_request_id(&self) -> RequestId {
        RequestId(*self.next_id + 1)
    }

    /// Sends a replica a request, and ignores the response.
    pub(crate) fn notify(&mut self, to: NodeId, request: ReplicaRequest) {
        self.push(to, request, false);
    }

    /// Requests an exchange of cluster metadata with a node that has another view.
    pub(crate) fn exchange_metadata(&mut self, with: NodeId) {
        self.exchange_metadata.push(with);
    }

    /// Notes that a primary did not acknowledge a write.
    pub(crate) fn note_pending_handoff(&mut self, handoff: PendingHandoff) {
        self.pending_handoffs.push(handoff);
    }

    /// Wakes this operation at `at`. A later call replaces an earlier one.
    pub(crate) fn wake_at(&mut self, at: Instant) {
        self.wake = Some(at);
    }

    fn push(&mut self, to: NodeId, request: ReplicaRequest, is_awaited: bool) {
        *self.next_id += 1;
        let request = OutgoingRequest {
            to,
            request_id: RequestId(*self.next_id),
            deadline: self.deadline,
            request,
            partition: None,
            tenant: None,
            is_relaxed: false,
            follows_bulk: false,
            horizon: self.cluster.calendar.horizon,
            caller: (),
        };
        self.requests.push((request, is_awaited));
    }
}

/// Counts that operations add while they run.
#[derive(Clone, Copy, Debug, Default)]
pub struct StepCounters {
    /// Replicas that reads asked in addition, because the first ones were slow.
    pub hedges: u64,
    /// Rows that scans and queries found.
    pub live_rows: u64,
    /// Rows that scans skipped, because they are deleted or have expired.
    pub deleted_rows: u64,
    /// Rows that scans and queries skipped, because they do not match.
    pub filtered_rows: u64,
}

impl StepCounters {
    pub(crate) fn add(&mut self, other: &Self) {
        self.hedges += other.hedges;
        self.live_rows += other.live_rows;
        self.deleted_rows += other.deleted_rows;
        self.filtered_rows += other.filtered_rows;
    }
}
