//! Connects the gate with the coordinator: starts the requests that it allows, and the reads that it needs.
//!
//! Shape: each item of a batch passes the gate by itself, so an unavailable group fails only its own items.
//! Invariant: an operation with `Origin::Gate` was allowed by its group, and its response returns to the gate.

use shoal_protocol::access::{Action, Right, Verdict};
use shoal_protocol::error::RequestError;
use shoal_protocol::group::{AccessRow, Group};
use shoal_protocol::policy::GroupId;
use shoal_storage::rules::Rule;

use super::gate::{GateStage, GateTimer, GateVerdict, GatedRequest, GroupNeed, ReadPayer};
use super::{NO_ROW, ROW_WITHIN, RowResult, row_call, value_in};
use crate::admission::Reservation;
use crate::coordinator::op::Op;
use crate::coordinator::{
    Call, ClusterView, Coordinator, Effect, OP_BYTES, OVERLOADED, Origin, ReplySlot, RunningOp, validate,
};

impl<T: Copy> Coordinator<T> {
    /// Admits the request of a user or an anonymous caller: through the gate, if a group decides about it.
    pub(in crate::coordinator) fn admit_by_policy(
        &mut self,
        around: ClusterView<'_>,
        reply: ReplySlot<T>,
        call: Call,
        out: &mut Vec<Effect<T>>,
    ) {
        let Some(need) = need_of(around, &call) else { return self.start_or_queue(around, reply, call, out) };
        let (account, deadline) = (call.account.clone(), call.deadline);
        self.quantum.spend(account.tenant(), call.request.written_bytes());
        let Some(reservation) = account.reserve(OP_BYTES) else {
            return self.deliver(around, reply, Err(OVERLOADED), out);
        };

        let (ReplySlot { origin, caller, .. }, stage) = (reply, GateStage::Arrived(Box::new(call), reservation));
        let number =
            self.groups.gate.insert(GatedRequest { origin, caller, account, deadline, need, stage, timer: None });
        self.check_gated(around, number, out);
    }

    /// Sends the response to a request that has passed the gate. One with rows is checked again.
    pub(in crate::coordinator) fn leave_gate(
        &mut self,
        around: ClusterView<'_>,
        reply: ReplySlot<T>,
        result: RowResult,
        out: &mut Vec<Effect<T>>,
    ) {
        let Origin::Gate(number) = reply.origin else { return };
        let Some(request) = self.groups.gate.requests.get_mut(&number) else { return };
        if request.need.right == Right::Read && !Rule::ResponsesAreCheckedAgain.is_broken() {
            request.stage = GateStage::Leaving(Box::new(result), reply.reservation);
            self.check_gated(around, number, out);
        } else if let Some(reply) = self.end_gated(number, reply.reservation) {
            self.deliver(around, reply, result, out);
        }
    }

    /// Begins the reads that are due, checks idle watches, and ends waits at their deadlines.
    pub(in crate::coordinator) fn tend_gate(&mut self, around: ClusterView<'_>, out: &mut Vec<Effect<T>>) {
        let now = around.now.instant;
        let is_late = |request: &GatedRequest<T>| request.deadline <= now;
        for _ in 0..TIMERS_PER_TICK {
            match self.groups.gate.pop_timer(now) {
                None => return,
                Some(GateTimer::Read(id)) => self.read_group(around, id, out),
                Some(GateTimer::Request(number)) if self.groups.gate.requests.get(&number).is_some_and(is_late) => {
                    self.follow_verdict(around, number, Err(NO_ROW), out);
                }
                Some(GateTimer::Request(number)) => self.check_gated(around, number, out),
            }
        }
    }

    /// Takes the response to the read of a group.
    pub(in crate::coordinator) fn end_group_read(
        &mut self,
        around: ClusterView<'_>,
        id: GroupId,
        result: RowResult,
        out: &mut Vec<Effect<T>>,
    ) {
        let group = value_in(result).map(|value| Group::decode(&value?).filter(|group| !group.is_deleted));
        for (number, verdict) in self.groups.gate.end_read(around, id, group) {
            self.follow_verdict(around, number, verdict, out);
        }
    }

    fn read_group(&mut self, around: ClusterView<'_>, id: GroupId, out: &mut Vec<Effect<T>>) {
        let Some(ReadPayer { account, is_member }) = self.groups.gate.begin_read(around, id) else { return };
        let reply =
            ReplySlot { origin: Origin::GroupRead(id), caller: self.no_caller, reservation: account.reservation() };
        match row_call(around, &account, Group::key(id), None, around.now.instant + ROW_WITHIN) {
            // Renewals are rare, and all members depend on them.
            Ok(call) if is_member => self.start_one(around, reply, call, out),
            Ok(call) => self.start_or_queue(around, reply, call, out),
            Err(error) => self.deliver(around, reply, Err(error), out),
        }
    }

    fn check_gated(&mut self, around: ClusterView<'_>, number: u64, out: &mut Vec<Effect<T>>) {
        if let Some(verdict) = self.groups.gate.check(around, number) {
            self.follow_verdict(around, number, verdict, out);
        }
    }

    fn follow_verdict(&mut self, around: ClusterView<'_>, number: u64, verdict: GateVerdict, out: &mut Vec<Effect<T>>) {
        let Some(request) = self.groups.gate.requests.get_mut(&number) else { return };
        let (result, reservation) = match (std::mem::replace(&mut request.stage, GateStage::Running), verdict) {
            (GateStage::Running, _) => return,
            (GateStage::Arrived(call, mut reservation), Ok(_)) => {
                reservation.set(0);
                let reply = ReplySlot { origin: Origin::Gate(number), caller: request.caller, reservation };
                return self.start_or_queue(around, reply, *call, out);
            }
            // The lesser right comes second, so that an outdated row never limits a writer to whole keys.
            (GateStage::Arrived(call, mut reservation), Err(RequestError::Forbidden { .. }))
                if call.rights.as_delete(&call.request, request.need.action()).is_some() =>
            {
                request.need.right = Right::Delete;
                if call.rights.permit(request.need.action()).is_err() {
                    request.stage = GateStage::Arrived(call, reservation);
                    return self.check_gated(around, number, out);
                }
                reservation.set(0);
                let reply = ReplySlot { origin: Origin::Gate(number), caller: request.caller, reservation };
                return self.start_or_queue(around, reply, *call, out);
            }
            (GateStage::Watching(op), Ok(validity)) => {
                request.stage = GateStage::Watching(op);
                return self.groups.gate.check_later(around, number, validity);
            }
            (GateStage::Leaving(result, reservation), Ok(validity)) => {
                if let Origin::Batch { op, index } = request.origin
                    && let Some(RunningOp { op: Op::Batch(batch), .. }) = self.ops.get_mut(&op)
                {
                    batch.limit_result(index, validity);
                }
                (*result, reservation)
            }
            (GateStage::Watching(op), Err(error)) => {
                let reservation = request.account.reservation();
                self.remove(around.now.instant, op);
                (Err(error), reservation)
            }
            (GateStage::Arrived(..) | GateStage::Leaving(..), Err(error)) => {
                (Err(error), request.account.reservation())
            }
        };
        if let Some(reply) = self.end_gated(number, reservation) {
            self.deliver(around, reply, result, out);
        }
    }

    fn end_gated(&mut self, number: u64, reservation: Reservation) -> Option<ReplySlot<T>> {
        self.groups.gate.remove(number).map(|GatedRequest { origin, caller, .. }| ReplySlot {
            origin,
            caller,
            reservation,
        })
    }
}

/// Returns what a request needs of a group; `None` if it is decided without one.
fn need_of(around: ClusterView<'_>, call: &Call) -> Option<GroupNeed> {
    let keyspace = around.keyspaces.get(&call.request.subject().keyspace)?;
    let mut action = Action::of(&call.request, &keyspace.name);
    validate::names(action.collection.unwrap_or_default(), action.key.unwrap_or_default()).ok()?;
    let mut verdict = call.rights.decide(action);
    if verdict == Verdict::Forbidden {
        action = call.rights.as_delete(&call.request, action)?;
        verdict = call.rights.decide(action);
    }
    let Verdict::DependsOn { kind, group } = verdict else { return None };
    Some(GroupNeed {
        rights: call.rights.clone(),
        kind: kind.into(),
        group,
        right: action.right,
        keyspace: action.keyspace.clone(),
        collection: action.collection.map(<[u8]>::to_vec),
        key: action.key.map(<[u8]>::to_vec),
    })
}

/// Further timers wait for the next loop iteration. Guess: less than a millisecond of work.
const TIMERS_PER_TICK: usize = 256;
