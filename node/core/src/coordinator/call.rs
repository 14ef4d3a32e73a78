//! Delivers the response of an operation: to the client, or to the task that has made the request.
//!
//! Most responses go there directly. Three kinds first pass through a task of their own:
//!
//! - A write under an index of merged values waits for a read that repairs its key.
//! - Rows of a consistent keyspace from a watch or a backup wait for Paxos reads that confirm them.
//! - A request that has met an *intent*, the prepared write of an unfinished transaction, waits
//!   until that is *settled*: applied or dropped.

use shoal_protocol::client::ClientResponse;
use shoal_protocol::error::RequestError;

use super::admission::shedding::{Permit, PermitEnd};
use super::{Call, ClusterView, Coordinator, Effect, OpId, RunningOp, Step};
use crate::admission::{Account, Reservation};
use crate::quorum::backup::confirming_read;
use crate::quorum::op::Op;
use crate::quorum::proposing::BlockedRequest;
use crate::quorum::watch::shared::READ_WITHIN;
use crate::quorum::{CONFIRMED_ROWS_MAX, size};
use crate::task::confirming::Confirming;
use crate::task::read_after_write::ReadAfterWrite;
use crate::task::settling::IntentSettling;
use crate::task::{RequestResult, Task};

/// Where the response to a request goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    /// To the client. A request that is never shed has no permit.
    Outside(Option<Permit>),
    /// To the task that has started the request with this index. A scan gets the reads of its keys
    /// in the same way.
    Task { id: OpId, index: usize },
    /// To the node in another region whose `Relay` request has this number.
    Relay(u64),
    /// Nowhere: this is a transaction whose client has gone.
    Detached,
}

/// The place that is reserved for the response to a request.
#[derive(Debug)]
pub(super) struct ReplySlot<T> {
    pub(super) origin: Origin,
    /// The client's request. The items of a batch all have the request that brought the batch.
    pub(super) caller: T,
    /// The memory that the request takes of the client's share.
    pub(super) reservation: Reservation,
}

impl Origin {
    pub(super) const fn task(&self) -> Option<OpId> {
        if let Self::Task { id, .. } = self { Some(*id) } else { None }
    }
}

impl<T: Copy> ReplySlot<T> {
    pub(super) fn outside(caller: T, account: &Account) -> Self {
        Self { origin: Origin::Outside(None), caller, reservation: account.reservation() }
    }
}

impl<T: Copy> Coordinator<T> {
    /// Gives the caller the response that a step has found, and drops the operation if it has
    /// ended.
    pub(super) fn respond_once(
        &mut self,
        cluster: ClusterView<'_>,
        id: OpId,
        step: Step,
        out: &mut Vec<Effect<T>>,
    ) {
        // Count the memory of the step's result. A read for a scan may exceed the client's share,
        // also if a task that settles intents stands between the two.
        let parent = self.ops.get(&id).and_then(|entry| entry.origin?.task());
        let parent = parent
            .and_then(|id| self.origin_of_settling(id).map_or(Some(id), |origin| origin.task()));
        let is_for_page = parent.is_some_and(|scan| self.ops.get(&scan).is_some());
        let (Some(entry), now) = (self.ops.get_mut(&id), cluster.now.instant) else { return };
        let (step, is_refused) =
            size::reserve(&mut entry.reservation, &entry.op, step, is_for_page);
        let blocked = if let Op::Proposing(proposing) = &entry.op {
            proposing.blocked(cluster, &step)
        } else {
            None
        };
        if matches!(step, Step::Respond(Ok(_))) && !matches!(entry.origin, Some(Origin::Relay(_))) {
            self.metrics.reached(&entry.op, now.since(entry.began));
        }

        // Taking the origin makes sure that only the first response of an operation is delivered.
        if let Step::Respond(result) = step
            && let Some(origin) = entry.origin.take()
        {
            if let (Origin::Relay(number), Op::Write(write)) = (origin, &mut entry.op) {
                out.push(Effect::Relayed { number, response: write.relay_response() });
            }

            // The reservation leaves with the response, and the operation gets a new one.
            let mut rest = entry.reservation.account().reservation();
            // The client's connection stops counting the request now, but a write may still wait
            // for its first replica.
            if let Op::Write(write) = &entry.op
                && let bytes @ 1.. = write.payload_bytes()
            {
                rest.set(bytes);
            }
            let reservation = std::mem::replace(&mut entry.reservation, rest);
            let reply = ReplySlot { origin, caller: entry.caller, reservation };
            let deadline = entry.deadline;

            let read_after =
                if let Op::Write(write) = &mut entry.op { write.read_after.take() } else { None };
            match (entry.op.unconfirmed_keyspace(), read_after, result) {
                (_, Some((place, scope)), Ok(ClientResponse::Written(written))) => {
                    let task = ReadAfterWrite::new(*place, scope, written, entry.op.is_relaxed());
                    let node = Call::of_node(reply.reservation.account().clone(), deadline);
                    self.start_task(
                        cluster,
                        reply,
                        node.with(Task::ReadAfterWrite(Box::new(task))),
                        out,
                    );
                }
                (Some(keyspace), _, Ok(response)) => {
                    let task = Task::Confirming(Box::new(Confirming::new(
                        keyspace,
                        entry.op.is_pinned(),
                        response,
                    )));
                    let deadline = if entry.op.is_round() { now + READ_WITHIN } else { deadline };
                    let node = Call::of_node(reply.reservation.account().clone(), deadline);
                    self.start_task(cluster, reply, node.with(task), out);
                }
                (_, _, result) => match blocked {
                    Some(blocked) => {
                        let node = Call::of_node(reply.reservation.account().clone(), deadline);
                        self.settle(cluster, reply, node.with(*blocked), out);
                    }
                    None => self.deliver(cluster, reply, result, out),
                },
            }
        }
        if is_refused { self.remove(now, id) } else { self.retire(now, id) }
    }

    /// Passes a blocked request to the task that settles its intents. The first intent starts that
    /// task.
    fn settle(
        &mut self,
        cluster: ClusterView<'_>,
        reply: ReplySlot<T>,
        call: Call<BlockedRequest>,
        out: &mut Vec<Effect<T>>,
    ) {
        let (node, blocked) = call.split();
        let Some(id) = reply.origin.task().filter(|id| self.origin_of_settling(*id).is_some())
        else {
            let task = Task::Settling(Box::new(IntentSettling::new(cluster.now.instant, blocked)));
            return self.start_task(cluster, reply, node.with(task), out);
        };
        self.step_task(cluster, id, out, |task, cx| {
            *cx.reservation = reply.reservation;
            if let Task::Settling(settling) = task {
                settling.blocked_again(cx, blocked);
            }
        });
    }

    /// Returns where the response of a task goes, if it settles intents.
    fn origin_of_settling(&self, id: OpId) -> Option<Origin> {
        self.tasks
            .get(&id)
            .filter(|running| matches!(running.task, Task::Settling(_)))
            .map(|running| running.reply.origin)
    }

    /// Sends a response to the client, or passes it to the task that waits for it.
    pub(super) fn deliver(
        &mut self,
        cluster: ClusterView<'_>,
        reply: ReplySlot<T>,
        result: RequestResult,
        out: &mut Vec<Effect<T>>,
    ) {
        let ReplySlot { origin, caller, reservation } = reply;
        match origin {
            Origin::Outside(permit) => {
                if let Some(permit) = permit {
                    let is_refused = matches!(result, Err(RequestError::Overloaded { .. }));
                    let end = if is_refused { PermitEnd::Refused } else { PermitEnd::Responded };
                    self.shedding.end(cluster.now.instant, permit, end);
                }
                out.push(Effect::Respond { to: caller, result, reservation });
            }
            // The acks of a relay were sent when the write ended, before any read that follows it.
            Origin::Relay(_) | Origin::Detached => {}
            // The parent is an operation, not a task: a scan that has asked for one of its rows.
            Origin::Task { id, index } if self.ops.get(&id).is_some() => {
                // The scan has reserved memory for its whole page.
                drop(reservation);
                self.step(cluster, id, out, |op, cx| {
                    if let Op::Scan(scan) = op {
                        scan.on_read(cx, index, result)
                    } else {
                        Step::Pending
                    }
                });
            }
            Origin::Task { id, index } => self.step_task(cluster, id, out, |task, cx| {
                // A task that passes the result on passes its reservation on, too, with any
                // overdraft.
                if reservation.bytes() >= cx.reservation.bytes() {
                    *cx.reservation = reservation;
                } else {
                    drop(reservation);
                }
                task.on_result(cx, index, result);
            }),
        }
    }

    /// Begins further reads of the keys of a scan. A client with many requests gets one read at a
    /// time.
    pub(super) fn read_rows(
        &mut self,
        cluster: ClusterView<'_>,
        id: OpId,
        out: &mut Vec<Effect<T>>,
    ) {
        while let Some(RunningOp { op: Op::Scan(scan), reservation, caller, deadline, .. }) =
            self.ops.get_mut(&id)
            && let is_busy = reservation.account().requests_count() >= CONFIRMED_ROWS_MAX
            && let Some((index, get)) = scan.begin_read(is_busy, self.budget.response_bytes_max())
        {
            let read = confirming_read(get, scan.awaits_intents());
            // The rights were checked for the scan.
            let call = Call::of_node(reservation.account().clone(), *deadline).with(read);
            let origin = Origin::Task { id, index };
            let reply =
                ReplySlot { origin, caller: *caller, reservation: call.account.reservation() };
            self.admit(cluster, reply, call, out);
        }
    }
}
