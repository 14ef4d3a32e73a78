//! Admission control: starts requests at once, from the backlog, or when there is memory for them.
//!
//! Shape: a batch is split into its items. Each request counts against its client's share of the memory. If
//! clients send more requests than the node can start at once, the requests wait in `queued`. A scan
//! also waits in `Waiting`, until there is memory for a page.
//! A replica that *validates* a write does something else; see `validators`.

pub(crate) mod queued;
pub(crate) mod size;
pub(crate) mod waiting;

use shoal_protocol::client::{BatchItem, DataRequest, ScanScope, check_batch};
use shoal_protocol::error::{RequestError, Resource};

use self::queued::PendingCall;
use super::batch::Batch;
use crate::quorum::op::Op;
use super::{Call, ClusterView, Coordinator, Effect, OP_BYTES, OVERLOADED, Origin, ReplySlot, validate};
use crate::admission::{QUANTUM_BYTES, SWEEP_EVERY, WatchDemand};

impl<T: Copy> Coordinator<T> {
    /// Starts the items of a batch. Their responses come back to the batch, which responds to the client.
    pub fn start_batch(
        &mut self,
        around: ClusterView<'_>,
        from: T,
        call: Call<Vec<BatchItem>>,
        out: &mut Vec<Effect<T>>,
    ) {
        let (client, items) = call.split();
        let reservation = client.account.reservation();
        if let Err(error) = check_batch(&items) {
            out.push(Effect::Respond { to: from, result: Err(error), reservation });
            return;
        }
        // The batch expires after its items, also after those that have not started. Their memory counts at the
        // client's connection, and only until the batch completes.
        let expires = client.deadline.max(around.now.instant) + SWEEP_EVERY;
        let batch = Op::Batch(Batch::new(items.len()));
        let id =
            self.insert(around, ReplySlot { origin: Origin::Outside(from), caller: from, reservation }, expires, batch);
        for (index, item) in items.into_iter().enumerate() {
            let call = client.clone().with(item.into());
            let reply = ReplySlot {
                origin: Origin::Batch { op: id, index },
                caller: from,
                reservation: call.account.reservation(),
            };
            self.admit(around, reply, call, out);
        }
    }

    /// Starts a request, or lets it wait for its group or for the processor.
    #[inline]
    pub(super) fn admit(&mut self, around: ClusterView<'_>, reply: ReplySlot<T>, call: Call, out: &mut Vec<Effect<T>>) {
        if call.rights.policy().is_some() {
            self.admit_by_policy(around, reply, call, out);
        } else {
            self.start_or_queue(around, reply, call, out);
        }
    }

    pub(super) fn start_or_queue(
        &mut self,
        around: ClusterView<'_>,
        mut reply: ReplySlot<T>,
        call: Call,
        out: &mut Vec<Effect<T>>,
    ) {
        // A scan takes its memory in `start_waiting`.
        if call.request.scan().is_none() && !reply.reservation.grow_to(OP_BYTES) {
            self.deliver(around, reply, Err(OVERLOADED), out);
        } else if self.quantum.has_time() {
            self.start_one(around, reply, call, out);
        } else {
            self.queue_call(around.now.instant, reply, call);
        }
    }

    /// Starts a request that has waited in the backlog. Refuses it if its deadline has passed, or if it is a
    /// read and the response of its batch is full.
    fn start_late(&mut self, around: ClusterView<'_>, late: PendingCall<T>, out: &mut Vec<Effect<T>>) {
        let PendingCall { reply, call, .. } = late;
        self.quantum.spend(call.account.tenant(), 0);
        let refusal = match self.groups.gate.origin_behind(reply.origin) {
            _ if call.deadline <= around.now.instant => Some(RequestError::overloaded(Resource::Cpu)),
            Origin::Batch { op, .. } if matches!(call.request, DataRequest::Get(_)) => {
                self.ops.get(&op).and_then(|entry| entry.op.refuses_reads())
            }
            Origin::Batch { .. }
            | Origin::Outside(_)
            | Origin::Write(_)
            | Origin::SharedPoll(_)
            | Origin::Gate(_)
            | Origin::GroupRead(_)
            | Origin::GroupTask { .. } => None,
        };
        match refusal {
            Some(error) => self.deliver(around, reply, Err(error), out),
            None => self.start_one(around, reply, call, out),
        }
    }

    /// Checks a request and starts its operation.
    pub(super) fn start_one(
        &mut self,
        around: ClusterView<'_>,
        reply: ReplySlot<T>,
        call: Call,
        out: &mut Vec<Effect<T>>,
    ) {
        let Call { session, rights, account, deadline, request } = call;
        // Checking a request takes time, also if it is refused.
        self.quantum.spend(account.tenant(), start_bytes(&request));
        let gated = if let Origin::Gate(number) = reply.origin { Some(number) } else { None };
        let granted = gated.and_then(|number| self.groups.gate.right_of(number));
        let op = validate::permit(around, &rights, &request, granted).and_then(|refusal_of_parts| {
            if let DataRequest::Watch(watch) = &request {
                account.check_watches(WatchDemand::of(watch).count)?;
                self.watches.check(&account, WatchDemand::of(watch))?;
            }
            let subject = request.subject();
            self.hot.note(subject.keyspace, subject.collection.unwrap_or_default());
            let mut op = Op::new(around, session, &rights, request)?;
            if let (Op::Write(write), Some(refusal)) = (&mut op, refusal_of_parts) {
                write.demand_whole_key(around, session, refusal);
            }
            Ok(op)
        });

        match op {
            Err(error) => self.deliver(around, reply, Err(error), out),
            Ok(op) => {
                let is_scan = matches!(op, Op::Scan(_));
                let read = op.read_before(around);
                let caller = reply.caller;
                let gated_watch = gated.filter(|_| op.is_watch());
                let id = self.insert(around, reply, deadline, op);
                if let Some(number) = gated_watch {
                    self.groups.gate.watch(around.now.instant, number, id);
                }
                if is_scan {
                    self.waiting.push(around.now.instant, &account, id);
                    self.start_waiting(around, out);
                } else if let Some(read) = read {
                    // The write keeps at least half of the client's time.
                    let deadline = around.now.instant + deadline.since(around.now.instant) / 2;
                    let reply = ReplySlot { origin: Origin::Write(id), caller, reservation: account.reservation() };
                    match read {
                        Ok(read) => {
                            let id = self.insert(around, reply, deadline, read);
                            self.step(around, id, out, Op::start);
                        }
                        Err(error) => self.deliver(around, reply, Err(error), out),
                    }
                } else {
                    self.step(around, id, out, Op::start);
                }
            }
        }
    }

    /// Starts waiting scans as long as there is memory for their pages.
    pub(super) fn start_waiting(&mut self, around: ClusterView<'_>, out: &mut Vec<Effect<T>>) {
        let bytes = self.budget.merged_response_bytes();
        while let Some(id) = self.waiting.first()
            && let Some(entry) = self.ops.get_mut(&id)
            && entry.reservation.grow_to(bytes)
        {
            self.waiting.remove(entry.reservation.account(), id);
            self.quantum.spend(entry.reservation.account().tenant(), 0);
            self.step(around, id, out, Op::start);
        }
        self.waiting.looked(around.now.instant);
    }
}

/// Returns the length of a delta that takes as long to decode as the request takes to start.
fn start_bytes(request: &DataRequest) -> usize {
    if request.scan().is_some_and(|scan| scan.scope == ScanScope::Keyspace) {
        return QUANTUM_BYTES;
    }
    // A value is only copied, while a delta or a context may consist of many small parts.
    let divisor = if matches!(request, DataRequest::Write(_)) { 1 } else { 16 };
    QUANTUM_BYTES / 40 + request.written_bytes() / divisor + request.context_bytes()
}
