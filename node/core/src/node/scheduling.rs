//! Shares the node's one thread among tenants, so that a tenant with costly requests cannot stall
//! the others.
//!
//! While the node keeps up, each input runs when it arrives. Otherwise work waits in one of three
//! places: in the coordinator, in the replica, or here as a whole input. A tenant with waiting work
//! gets a *ticket* in the fair queue of `admission::cpu`. The host then sends `Input::Resume`, and
//! the tenant whose ticket is next gets one *quantum*: about a millisecond of work. Afterwards the
//! host reports the measured time, which is charged to that tenant.
//!
//! Source: docs/design/admission.md#cpu.
//!
//! Invariant: a queued input has not been checked yet. Its view and its rights are checked when it
//! runs, because they may change while it waits.

use std::collections::BTreeSet;
use std::time::Duration;

use shoal_protocol::client::{ClientRequest, KeyspaceRequest};
use shoal_protocol::error::{RequestError, Resource};
use shoal_protocol::id::Tenant;
use shoal_protocol::peer::{
    ApplyCause, PeerCall, PeerRequest, PeerResponse, Refusal, ReplicaRequest,
};
use shoal_protocol::time::Instant;
use shoal_protocol::watch::WatchRequest;
use shoal_storage::StoreDone;
use shoal_storage::invariants::Violation;

use super::clients::respond;
use super::peers::calls::{CallId, Owner};
use super::step::StepContext;
use super::{ClientTag, ConnectionId, Input, Node, PeerTag};
use crate::admission::{
    Backlog, CpuQueue, Meter, PEER_REQUEST_BYTES, QUANTUM_BYTES, Quantum, Shares,
};
use crate::coordinator::ACKS_WITHIN;

#[derive(Debug)]
pub(super) struct Scheduling {
    pub(super) queue: CpuQueue<WorkSource>,
    /// The work that the node itself may still do for the current input. The coordinator and the
    /// replica have a quantum of their own.
    pub(super) quantum: Quantum,
    inputs: Backlog<QueuedInput>,
    /// How much of the queue each tenant occupies. `replica_requests_max` limits the total.
    places: Shares,
}

/// Where the work of a ticket waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WorkSource {
    Inputs,
    Coordinator,
    Replica,
}

#[derive(Debug)]
struct QueuedInput {
    arrived: Instant,
    places_count: usize,
    input: Input,
}

impl Scheduling {
    pub(super) fn new(meter: Meter) -> Self {
        Self {
            queue: CpuQueue::new(meter),
            quantum: Quantum::new(),
            inputs: Backlog::new(),
            places: Shares::default(),
        }
    }

    /// Drops the waiting requests of clients that have gone.
    pub(super) fn forget(&mut self, gone: &BTreeSet<ConnectionId>) {
        let is_gone = |input: &Input| matches!(input, Input::ClientCall { connection, .. } if gone.contains(connection));
        for (tenant, queued) in self.inputs.extract_if(|queued| is_gone(&queued.input)) {
            self.places.remove(tenant, queued.places_count);
        }
    }
}

impl Node {
    /// Takes the processor time that the host has measured for the last input, and charges it to
    /// its tenant.
    pub fn took(&mut self, time: Duration) {
        let Scheduling { queue, quantum, .. } = &mut self.cpu;
        quantum.absorb(&mut self.coordinator.quantum);
        quantum.absorb(&mut self.replica.quantum);
        queue.took(time, quantum);
    }

    /// Returns whether work waits, and the loop iteration that began at `now` has time for it.
    #[must_use]
    pub fn may_resume(&self, now: Instant) -> bool {
        self.cpu.queue.may_pop(now)
    }

    /// Returns whether requests wait for the next iteration of the event loop. Then the host must
    /// begin that at once.
    #[must_use]
    pub fn is_behind(&self) -> bool {
        !self.cpu.queue.is_empty()
    }

    /// Checks that each tenant with waiting work has a ticket, so that the work will run.
    pub(super) fn check_tickets(&self) -> Result<(), Violation> {
        let inputs = self.cpu.inputs.tenants().map(|tenant| (tenant, WorkSource::Inputs));
        let coordinated =
            self.coordinator.queued_tenants().map(|tenant| (tenant, WorkSource::Coordinator));
        self.cpu.queue.check_invariants(inputs.chain(coordinated))
    }

    /// Handles an input that has just arrived, or queues it.
    pub(super) fn schedule(&mut self, cx: &mut StepContext<'_>, input: Input) {
        // A tick is no tenant's work, so what it finds due is queued.
        let bytes = self.cpu.queue.begin(cx.now.instant, !matches!(input, Input::Tick));
        self.begin_quanta(bytes);

        // The data requests of clients are not queued here, because the coordinator queues them
        // itself. Some work, such as gossip, is never queued.
        let Some(tenant) = self.tenant_of(&input) else { return self.dispatch(cx, input) };
        self.cpu.quantum.spend(tenant, 0);

        // Without a quantum the input must wait, unless other tenants depend on it.
        if bytes == 0
            && let Some(places_count) = self.places_for(&input)
        {
            let queued = QueuedInput { arrived: cx.now.instant, places_count, input };
            return self.queue(cx, tenant, queued);
        }
        self.dispatch(cx, input);
    }

    /// Gives one quantum to the tenant whose turn it is.
    pub(super) fn resume(&mut self, cx: &mut StepContext<'_>) {
        let Some((tenant, source, bytes)) = self.cpu.queue.pop() else { return };
        self.begin_quanta(bytes);
        let now = cx.now;
        match source {
            WorkSource::Inputs => self.resume_inputs(cx, tenant),
            WorkSource::Coordinator => {
                // Each request that starts causes responses later, so their number is limited, too.
                let count = self.coordinator.queued_count();
                self.run_coordinator(cx, |coordinator, view, effects| {
                    coordinator.resume(view, tenant, effects)
                });
                self.cpu.queue.started(count.saturating_sub(self.coordinator.queued_count()));
            }
            WorkSource::Replica => {
                self.run_replica(cx, |replica, effects| replica.resume(now, tenant, effects))
            }
        }
        self.cpu.quantum.spend(tenant, 0);
    }

    fn begin_quanta(&mut self, bytes: usize) {
        self.cpu.quantum.begin(bytes);
        self.coordinator.quantum.begin(bytes);
        self.replica.quantum.begin(bytes);
    }

    /// Returns the tenant that an input is charged to here. Returns `None` if the input is free, or
    /// if the coordinator or the replica charges it.
    fn tenant_of(&mut self, input: &Input) -> Option<Tenant> {
        if let Input::PeerCall { call, .. } = input {
            let is_for_replica = !matches!(call.request, PeerRequest::Node(_));
            call.tenant.or(is_for_replica.then_some(Tenant::BACKGROUND))
        } else if let Input::ClientCall { caller, call, .. } = input {
            let is_for_data = matches!(
                call.request,
                ClientRequest::Data(_)
                    | ClientRequest::Batch(_)
                    | ClientRequest::Transaction(_)
                    | ClientRequest::Turn(_)
                    | ClientRequest::Keyspace(KeyspaceRequest::Show { .. })
            );
            (!is_for_data).then(|| self.account_of(caller).tenant())
        } else if let Input::PeerResponse { request, .. } = input {
            match CallId::read(*request)? {
                CallId { owner: Owner::Reports, number } => self.reports.tenant_of(number),
                CallId { owner, .. } => (owner == Owner::Repair).then_some(Tenant::BACKGROUND),
            }
        } else if let Input::Stored(StoreDone::Scanned(read) | StoreDone::Examined(read, _)) = input
        {
            Some(self.replica.scanner(read.id))
        } else {
            matches!(input, Input::Stored(StoreDone::Repair(_))).then_some(Tenant::BACKGROUND)
        }
    }

    /// Returns how many places of the queue an input takes while it waits; `None` if it must not
    /// wait, because other tenants depend on it. Responses and pages take no place, because the
    /// requests that caused them were limited already.
    fn places_for(&self, input: &Input) -> Option<usize> {
        if let Input::PeerCall { call, .. } = input {
            let PeerRequest::Replica(request) = &call.request else { return Some(1) };
            may_wait(request).then(|| 1 + request.written_bytes().unwrap_or(0) / PEER_REQUEST_BYTES)
        } else if let Input::Stored(done) = input {
            // Flushes wait for a page that is read for the second time.
            let store = self.replica.store();
            (matches!(done, StoreDone::Scanned(_) | StoreDone::Examined(..))
                && !store.repeats_a_page())
            .then_some(0)
        } else if let Input::ClientCall { .. } = input {
            // So many places that `CLIENT_CALLS_MAX` such requests fill the queue.
            Some(self.config.limits.replica_requests_max.div_ceil(CLIENT_CALLS_MAX))
        } else {
            Some(0)
        }
    }

    /// Queues an input, or refuses it if its tenant's share of the queue is full.
    fn queue(&mut self, cx: &mut StepContext<'_>, tenant: Tenant, queued: QueuedInput) {
        let Scheduling { queue, quantum, inputs, places } = &mut self.cpu;
        let count_max = self.config.limits.replica_requests_max;
        if queued.places_count > 0 && !places.admits(count_max, tenant, queued.places_count) {
            return refuse(cx, &queued.input);
        }
        places.add(tenant, queued.places_count);
        inputs.push(tenant, queued, quantum);
        queue.push_waiting(quantum, WorkSource::Inputs);
    }

    /// Handles a tenant's queued inputs in order, until its quantum is used up.
    fn resume_inputs(&mut self, cx: &mut StepContext<'_>, tenant: Tenant) {
        while let Scheduling { quantum, inputs, places, .. } = &mut self.cpu
            && let Some(QueuedInput { arrived, places_count, mut input }) =
                inputs.pop(tenant, quantum)
        {
            places.remove(tenant, places_count);
            // Only the replica counts the size of its work. Any other input may be costly, so it
            // uses up the whole quantum.
            let is_counted = matches!(
                input,
                Input::Stored(_)
                    | Input::PeerCall {
                        call: PeerCall { request: PeerRequest::Replica(_), .. },
                        ..
                    }
            );
            if shorten_deadline(&mut input, cx.now.instant.since(arrived)) {
                self.dispatch(cx, input);
            } else {
                refuse(cx, &input);
            }
            self.deliver(cx);

            let has_time = is_counted && self.replica.quantum.has_time();
            self.cpu
                .quantum
                .spend(tenant, if has_time { QUANTUM_BYTES / 64 } else { QUANTUM_BYTES });
        }
        self.cpu.queue.push_waiting(&mut self.cpu.quantum, WorkSource::Inputs);
    }
}

/// Returns whether a request may be queued, because only its own tenant waits for it.
const fn may_wait(request: &ReplicaRequest) -> bool {
    // One Paxos round or one poll of a watch can serve several tenants. And a delta that will not
    // be used occupies one of the replica's actors until the replica is told so.
    if let ReplicaRequest::Watch(watch) = request {
        return matches!(watch, WatchRequest::Show { .. });
    }
    !matches!(
        request,
        ReplicaRequest::Vote { .. } | ReplicaRequest::Apply { cause: ApplyCause::Unused, .. }
    )
}

/// Subtracts the time that a request has waited from its deadline. Returns whether its sender still
/// waits for it.
fn shorten_deadline(input: &mut Input, waited: Duration) -> bool {
    let (deadline_ms, grace) = if let Input::PeerCall { call, .. } = input {
        // A write that another replica has accepted is still worth applying a little late. The
        // coordinator waits that long for acks, and the write would need a handoff otherwise.
        let is_validated =
            matches!(call.request, PeerRequest::Replica(ReplicaRequest::Apply { .. }));
        (&mut call.deadline_ms, if is_validated { ACKS_WITHIN } else { Duration::ZERO })
    } else if let Input::ClientCall { call, .. } = input {
        (&mut call.deadline_ms, Duration::ZERO)
    } else {
        return true;
    };
    let left_ms = deadline_ms.checked_sub(u32::try_from(waited.as_millis()).unwrap_or(u32::MAX));
    *deadline_ms = left_ms.unwrap_or(0);
    left_ms.is_some() || waited < grace
}

/// Tells the sender of a request that the node has no CPU time for it.
fn refuse(cx: &mut StepContext<'_>, input: &Input) {
    if let Input::PeerCall { link, from, request, .. } = *input {
        cx.out.push(
            PeerTag { link, from, request }
                .respond(PeerResponse::Refused(Refusal::overloaded(Resource::Cpu))),
        );
    } else if let Input::ClientCall { connection, request, .. } = *input {
        respond(
            ClientTag { connection, request },
            Err(RequestError::overloaded(Resource::Cpu)),
            cx.out,
        );
    }
}

/// Most waiting requests of clients that are not about data. No memory is reserved for their
/// responses.
const CLIENT_CALLS_MAX: usize = 256;

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use shoal_protocol::address::Place;
    use shoal_protocol::client::{BatchItem, ClientCall, ClusterRequest, Get};
    use shoal_protocol::conditional::{Ballot, Epoch, VoteRequest};
    use shoal_protocol::id::{Actor, NodeId, RequestId};
    use shoal_protocol::time::Now;

    use super::*;
    use crate::node::rig::{Rig, now, place_in};
    use crate::node::{Caller, Effect, LinkId, Principal};

    /// An event loop whose inputs take the time that the test names. Each input has an iteration of
    /// its own.
    struct TimedLoop {
        rig: Rig,
        now: Now,
        place: Place,
    }

    const LONG: Duration = Duration::from_millis(20);
    const SHORT: Duration = Duration::from_micros(10);
    const HOG: u64 = 11;
    const OTHER: u64 = 12;

    impl TimedLoop {
        /// Returns a loop that has just spent a long time on a read of `HOG`.
        fn busy() -> Self {
            let mut rig = Rig::start();
            rig.is_storing = true;
            let place = place_in(rig.keyspace());
            let get =
                BatchItem::Get(Get { place: place.clone(), r: None, min_ctx: None, level: None });
            rig.request(ClientRequest::Data(get.into())).unwrap();
            let mut timed = Self { rig, now: now(), place };
            assert_eq!(timed.step(timed.get(Some(HOG)), |_| LONG), [(HOG, true)]);
            timed
        }

        fn get(&self, tenant: Option<u64>) -> Input {
            self.call(
                tenant,
                ReplicaRequest::Get {
                    place: self.place.clone(),
                    have: None,
                    bytes_max: None,
                    footprint: None,
                },
            )
        }

        fn call(&self, tenant: Option<u64>, request: ReplicaRequest) -> Input {
            let view = Some(self.rig.node.hello().view);
            let call = PeerCall::new(Duration::from_secs(1), view, PeerRequest::Replica(request));
            let call = PeerCall { tenant: tenant.map(Tenant::of), ..call };
            Input::PeerCall {
                link: LinkId(1),
                from: NodeId(2),
                request: RequestId(tenant.unwrap_or(0)),
                call,
            }
        }

        /// Returns the tenant of each response, and whether it is no refusal.
        fn step(
            &mut self,
            input: Input,
            cost: impl Fn(&[(u64, bool)]) -> Duration,
        ) -> Vec<(u64, bool)> {
            let mut out = Vec::new();
            let mut responses = Vec::new();
            self.rig.node.handle(self.now, input, &mut out);
            for effect in out {
                if let Effect::RespondToPeer { request, response, .. } = &effect {
                    responses.push((request.0, !matches!(response, PeerResponse::Refused(_))));
                } else if let Effect::RespondToClient { request, result, .. } = &effect {
                    responses.push((request.0, result.is_ok()));
                }
            }
            self.rig.node.took(cost(&responses));
            self.now.instant = self.now.instant + cost(&responses);
            assert_eq!(self.rig.node.check_invariants(), Ok(()));
            responses
        }

        fn send(&mut self, input: Input) -> Vec<(u64, bool)> {
            self.step(input, |_| SHORT)
        }

        /// Serves all tickets. A response to `HOG` takes ten times as long as another one.
        fn drain(&mut self) -> Vec<(u64, bool)> {
            let mut responses = Vec::new();
            while self.rig.node.is_behind() {
                assert!(self.rig.node.may_resume(self.now.instant), "the loop is idle");
                let cost = |responses: &[_]| {
                    if responses.contains(&(HOG, true)) { LONG } else { LONG / 10 }
                };
                responses.extend(self.step(Input::Resume, cost));
            }
            responses
        }
    }

    fn request(tenant: u64, request: ClientRequest) -> Input {
        let principal = Arc::new(Principal { tenant: Tenant::of(tenant), ..Principal::operator() });
        let caller = Caller { principal, ..Caller::operator(Actor::session(30_000, 1)) };
        let call = ClientCall::new(60_000, request);
        Input::ClientCall {
            connection: ConnectionId(tenant),
            request: RequestId(tenant),
            caller,
            call,
        }
    }

    #[test]
    fn tenants_of_other_nodes_and_background_work_share_the_measured_time_by_weight() {
        for (other, weight) in [(Some(OTHER), Tenant::WEIGHT), (None, Tenant::BACKGROUND.weight)] {
            let mut timed = TimedLoop::busy();
            for tenant in [vec![Some(HOG); 4], vec![other; 100]].concat() {
                assert_eq!(timed.send(timed.get(tenant)), []);
            }
            let before_last =
                timed.drain().iter().rposition(|(tenant, _)| *tenant == HOG).unwrap() - 3;
            assert!(
                before_last.abs_diff(usize::from(40 * weight / Tenant::WEIGHT)) <= 1,
                "{before_last}"
            );
        }
    }

    #[test]
    fn a_request_of_another_node_that_expires_in_the_queue_is_refused() {
        let mut timed = TimedLoop::busy();
        timed.send(timed.get(Some(HOG)));
        timed.now.instant = timed.now.instant + Duration::from_secs(2);
        assert_eq!(timed.drain(), [(HOG, false)]);
    }

    #[test]
    fn an_iteration_starts_few_requests_however_little_time_that_takes() {
        let mut rig = Rig::start();
        let get = BatchItem::Get(Get {
            place: place_in(rig.keyspace()),
            r: None,
            min_ctx: None,
            level: None,
        });
        rig.handle(request(HOG, ClientRequest::Batch(vec![get; 1_000])));
        assert!(rig.node.is_behind() && (32..100).contains(&rig.node.replica.waiting_count()));
    }

    #[test]
    fn a_vote_does_not_wait_for_the_processor() {
        let mut timed = TimedLoop::busy();
        let request = VoteRequest::Prepare { epoch: Epoch(1), have: Ballot(0) };
        timed.send(
            timed.call(Some(HOG), ReplicaRequest::Vote { place: timed.place.clone(), request }),
        );
        assert!(!timed.rig.node.is_behind());
    }

    #[test]
    fn a_request_passes_the_batches_and_reports_of_a_costly_tenant() {
        let mut timed = TimedLoop::busy();
        let get =
            BatchItem::Get(Get { place: timed.place.clone(), r: None, min_ctx: None, level: None });
        let report = || ClientRequest::Cluster(ClusterRequest::Layouts);
        timed.send(request(HOG, ClientRequest::Batch(vec![get.clone(); 100])));
        let refused =
            (0..CLIENT_CALLS_MAX + 10).flat_map(|_| timed.send(request(HOG, report()))).count();
        assert!((10..20).contains(&refused), "{refused}");

        timed.send(request(OTHER, ClientRequest::Data(get.into())));
        timed.send(request(OTHER, report()));
        for _ in 0..2 {
            assert_eq!(timed.send(Input::Resume), [(OTHER, true)]);
        }
        timed.send(Input::ClientsGone { connections: [ConnectionId(HOG)].into() });
        assert_eq!((timed.drain(), timed.rig.node.budget().held()), (vec![], 0));
    }
}
