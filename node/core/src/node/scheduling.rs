//! Connects the CPU queue with the coordinator and the replica, and queues the inputs that neither
//! of them does.
//!
//! Source: docs/design/admission.md#processor.
//! Invariant: a queued input has not been looked at, so its view and its rights are checked when it
//! runs.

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
    pub(super) quantum: Quantum,
    inputs: Backlog<QueuedInput>,
    /// The places of `inputs`, out of `replica_requests_max`.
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
        let Some(tenant) = self.tenant_of(&input) else { return self.dispatch(cx, input) };
        self.cpu.quantum.spend(tenant, 0);
        match (bytes == 0).then(|| self.places_for(&input)).flatten() {
            Some(places_count) => {
                self.queue(cx, tenant, QueuedInput { arrived: cx.now.instant, places_count, input })
            }
            None => self.dispatch(cx, input),
        }
    }

    /// Serves the next ticket.
    pub(super) fn resume(&mut self, cx: &mut StepContext<'_>) {
        let Some((tenant, source, bytes)) = self.cpu.queue.pop() else { return };
        self.begin_quanta(bytes);
        let now = cx.now;
        match source {
            WorkSource::Inputs => self.resume_inputs(cx, tenant),
            WorkSource::Coordinator => {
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

    /// Returns the tenant of an input, unless the module that handles it names that.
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
                CallId { owner: Owner::Gatherings, number } => self.gatherings.tenant_of(number),
                CallId { owner, .. } => (owner == Owner::Repair).then_some(Tenant::BACKGROUND),
            }
        } else if let Input::Stored(StoreDone::Scanned(read)) = input {
            Some(self.replica.scanner(read.id))
        } else {
            matches!(input, Input::Stored(StoreDone::Repair(_))).then_some(Tenant::BACKGROUND)
        }
    }

    /// Returns the places that an input takes while it waits; `None` if it must not wait, because
    /// others wait for it. Responses and pages take none, because their requests have limited them.
    fn places_for(&self, input: &Input) -> Option<usize> {
        if let Input::PeerCall { call, .. } = input {
            let PeerRequest::Replica(request) = &call.request else { return Some(1) };
            may_wait(request).then(|| 1 + request.written_bytes().unwrap_or(0) / PEER_REQUEST_BYTES)
        } else if let Input::Stored(done) = input {
            // Flushes wait for a page that is read for the second time.
            let store = self.replica.store();
            (matches!(done, StoreDone::Scanned(_)) && !store.repeats_a_page()).then_some(0)
        } else if let Input::ClientCall { .. } = input {
            Some(self.config.limits.replica_requests_max.div_ceil(CLIENT_CALLS_MAX))
        } else {
            Some(0)
        }
    }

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

    fn resume_inputs(&mut self, cx: &mut StepContext<'_>, tenant: Tenant) {
        while let Scheduling { quantum, inputs, places, .. } = &mut self.cpu
            && let Some(QueuedInput { arrived, places_count, mut input }) =
                inputs.pop(tenant, quantum)
        {
            places.remove(tenant, places_count);
            // Only the replica counts its work. The size of all other work is unknown.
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

/// Returns whether only the request's own tenant waits for it.
const fn may_wait(request: &ReplicaRequest) -> bool {
    // Rounds and watches share their responses, and an unused delta keeps an author from other
    // tenants.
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
        let call = ClientCall { deadline_ms: 60_000, request };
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
