//! A client's request as the coordinator gets it, and where the response goes.

use shoal_protocol::access::Rights;
use shoal_protocol::client::{ClientResponse, DataRequest};
use shoal_protocol::error::RequestError;
use shoal_protocol::id::Actor;
use shoal_protocol::policy::GroupId;
use shoal_protocol::time::Instant;

use super::admission::size;
use super::confirming::Unconfirmed;
use crate::quorum::op::Op;
use super::watch::shared::{READ_WITHIN, SharedPollId};
use super::{ClusterView, Coordinator, Effect, Step};
use crate::admission::{Account, Reservation};

/// Where the response to a request goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin<T> {
    /// To the client. The value is the node's id for the client's request.
    Outside(T),
    /// To a batch, or to a response that reads its rows. It responds to the client when it has the responses to all its
    /// items.
    Batch {
        /// The operation of the batch.
        op: OpId,
        /// The position of the request in the batch.
        index: usize,
    },
    /// To a write, which starts when it has the response to this read.
    Write(OpId),
    /// To the shared poll of which this is a round.
    SharedPoll(SharedPollId),
    /// To the gate, which has allowed the request under this number because of a group.
    Gate(u64),
    /// To the requests that wait for the row of this group.
    GroupRead(GroupId),
    /// To a request about groups.
    GroupTask {
        /// The request.
        task: OpId,
        /// The position of the row among those that it reads.
        index: usize,
    },
}

/// The place that is reserved for the response to a request.
#[derive(Debug)]
pub(super) struct ReplySlot<T> {
    pub(super) origin: Origin<T>,
    /// The client's request. The items of a batch all have the request that brought the batch.
    pub(super) caller: T,
    /// The memory that the request takes of the client's share.
    pub(super) reservation: Reservation,
}

/// Identifies an operation in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OpId(pub(super) u64);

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
    /// Adds a request of the same client.
    #[must_use]
    pub fn with<R>(self, request: R) -> Call<R> {
        let Self { session, rights, account, deadline, request: () } = self;
        Call { session, rights, account, deadline, request }
    }
}

impl<T: Copy> Coordinator<T> {
    /// Gives the caller the response that a step has found, and drops the operation if it has ended.
    pub(super) fn respond_once(&mut self, around: ClusterView<'_>, id: OpId, step: Step, out: &mut Vec<Effect<T>>) {
        let origin = self.ops.get(&id).and_then(|entry| entry.origin);
        let page = if let Some(Origin::Batch { op, .. }) = origin { self.ops.get(&op) } else { None };
        let is_for_page = page.is_some_and(|entry| matches!(entry.op, Op::Scan(_)));
        let (Some(entry), now) = (self.ops.get_mut(&id), around.now.instant) else { return };
        let (step, is_refused) = size::reserve(&mut entry.reservation, &entry.op, step, is_for_page);
        if matches!(step, Step::Respond(Ok(_))) {
            self.metrics.reached(&entry.op, now.since(entry.began));
        }
        if let Step::Respond(result) = step
            && let Some(origin) = entry.origin.take()
        {
            let mut rest = entry.reservation.account().reservation();
            // The client's connection stops counting the request now, but a write may still wait for its first replica.
            if let Op::Write(write) = &entry.op
                && let bytes @ 1.. = write.payload_bytes()
            {
                rest.set(bytes);
            }
            let reservation = std::mem::replace(&mut entry.reservation, rest);
            let (reply, deadline) = (ReplySlot { origin, caller: entry.caller, reservation }, entry.deadline);
            match (entry.op.unconfirmed_keyspace(), result) {
                (Some(keyspace), Ok(response)) => {
                    let is_pinned = entry.op.is_pinned();
                    let deadline = if entry.op.is_round() { now + READ_WITHIN } else { deadline };
                    self.confirm(around, reply, Unconfirmed { keyspace, is_pinned, deadline, response }, out)
                }
                (_, result) => self.deliver(around, reply, result, out),
            }
        }
        if is_refused { self.remove(now, id) } else { self.retire(now, id) }
    }

    /// Sends a response to the client, or passes it to the operation that waits for it.
    pub(super) fn deliver(
        &mut self,
        around: ClusterView<'_>,
        reply: ReplySlot<T>,
        result: Result<ClientResponse, RequestError>,
        out: &mut Vec<Effect<T>>,
    ) {
        let ReplySlot { origin, caller, reservation } = reply;
        match origin {
            Origin::Outside(to) => out.push(Effect::Respond { to, result, reservation }),
            Origin::Gate(_) => self.leave_gate(around, ReplySlot { origin, caller, reservation }, result, out),
            Origin::GroupRead(id) => {
                self.quantum.spend(reservation.account().tenant(), reservation.bytes());
                drop(reservation);
                self.end_group_read(around, id, result, out);
            }
            Origin::GroupTask { task, index } => {
                self.quantum.spend(reservation.account().tenant(), reservation.bytes());
                drop(reservation);
                self.record_for_task(around, task, index, result);
                self.run_task(around, task, out);
            }
            Origin::SharedPoll(id) => {
                drop(reservation);
                self.end_round(around, id, result, out);
            }
            Origin::Write(op) => self.step(around, op, out, |op, cx| match op {
                Op::Write(write) => write.start_after(cx, result),
                Op::Read(_)
                | Op::Scan(_)
                | Op::Watch(_)
                | Op::Changes(_)
                | Op::Batch(_)
                | Op::Proposing(_)
                | Op::Confirming(_) => Step::Pending,
            }),
            Origin::Batch { op, index } => {
                // The batch counts the bytes of its items' responses itself.
                drop(reservation);
                self.step(around, op, out, |op, cx| match op {
                    Op::Batch(batch) => batch.record(cx, index, result),
                    Op::Confirming(confirming) => confirming.record(index, result),
                    Op::Scan(scan) => scan.on_read(cx, index, result),
                    Op::Read(_) | Op::Write(_) | Op::Watch(_) | Op::Changes(_) | Op::Proposing(_) => Step::Pending,
                });
            }
        }
    }
}
