//! The messages between nodes. They travel as the bytes of the real codec.

use std::time::Duration;

use shoal_core::node::{Input, LinkId, Parcel as GossipParcel};
use shoal_protocol::address::Place;
use shoal_protocol::causality::Dot;
use shoal_protocol::codec;
use shoal_protocol::error::RequestError;
use shoal_protocol::id::{Actor, Lsn, NodeId, RefillCount, RequestId};
use shoal_protocol::object::{Object, validate};
use shoal_protocol::peer::{
    Applied, ApplyCause, LinkStream, NodeRequest, PeerCall, PeerHello, PeerRequest, PeerResponse,
    Refusal, ReplicaRequest, StoreGeneration,
};

use super::exchanges::ReceivedRequest;
use super::host::{seed_address, wall};
use super::{Event, Pair, Parcel, World};
use crate::cluster::faults::Talk;
use crate::cluster::mutant::Mutant;

impl World {
    /// Asks a node's replica for an object, without a coordinator.
    pub fn probe(&mut self, node: usize, place: &Place) -> RequestId {
        let get = ReplicaRequest::Get {
            place: place.clone(),
            have: None,
            bytes_max: None,
            footprint: None,
        };
        self.probe_as(NodeId(0), node, PeerRequest::Replica(get))
    }

    /// Sends any request to a node, in the name of another one.
    pub fn probe_as(&mut self, from: NodeId, node: usize, body: PeerRequest) -> RequestId {
        let view = self.hosts[node].process.as_ref().map(|process| process.node.hello().view);
        self.probe_with(from, node, PeerCall::new(Duration::from_secs(10), view, body))
    }

    /// Does the same as `probe_as`, under any view and horizon.
    pub fn probe_with(&mut self, from: NodeId, node: usize, call: PeerCall) -> RequestId {
        self.probes_count += 1;
        let request = RequestId(self.probes_count);
        if self.hosts[node].process.is_some() {
            self.feed(node, Input::PeerCall { link: PROBE, from, request, call });
        }
        request
    }

    /// Returns the response to a probe; `None` if there is none yet.
    pub fn probed(&mut self, request: RequestId) -> Option<PeerResponse> {
        self.probes.remove(&request)
    }

    pub(super) fn plan_pulse(&mut self, pair: Pair) {
        let after = self.dice.millis(PULSE_MS);
        self.agenda.plan(self.now + after, Event::Pulse { pair });
    }

    /// Lets a host check its connection to another node, and connect if there is none.
    pub(super) fn pulse(&mut self, pair: Pair) {
        self.plan_pulse(pair);
        let (from, to) = pair;
        if !self.is_running(from) {
            return;
        }

        if from == to {
            self.find_seed(from, from);
        } else if self.network.connections.contains_key(&pair) {
            let running = self.hosts[to].running();
            let is_still = self.hosts[to].still_until > self.now;
            if self.network.is_broken(self.now, pair, running, is_still) {
                self.disconnect(pair);
            }
        } else if self.network.passes(pair) && self.network.passes((to, from)) {
            self.dial(pair);
        }
    }

    /// Removes a connection, and tells the node that has opened it.
    fn disconnect(&mut self, pair: Pair) {
        let (from, to) = pair;
        if self.network.connections.remove(&pair).is_some() {
            self.trace_event(from, "peer down", &to.to_le_bytes(), || to.to_string());
            self.count("connections lost");
            let node = self.hosts[to].config.node;
            self.feed(from, Input::PeerDown { node });
        }
    }

    fn dial(&mut self, pair: Pair) {
        let (from, to) = pair;
        let Some(callee) = &self.hosts[to].process else { return };
        let id = callee.node.hello().member.node;
        let is_known = self
            .machine_of(from, id)
            .is_some_and(|known| self.network.connections.contains_key(&(from, known)));
        if is_known || id == self.hosts[from].config.node || self.hosts[to].still_until > self.now {
            return;
        }

        let hello = callee.node.hello();
        let boot = self.hosts[to].boot;
        let Some(own) = self.hosts[from].process.as_ref().map(|caller| caller.node.hello()) else {
            return;
        };
        match self.greet(to, from, &own) {
            Ok(()) => {}
            Err(RequestError::DuplicateNode { .. }) => {
                return self.feed(from, Input::DuplicateNode);
            }
            Err(_) => return,
        }
        if self.greet(from, to, &hello).is_err() {
            return;
        }

        self.network.connect((from, to), boot);
        self.trace_event(from, "peer up", &to.to_le_bytes(), || to.to_string());
        self.feed(from, Input::PeerUp { hello: Box::new(hello) });
        self.find_seed(from, to);
    }

    /// Returns whether a node accepts a connection with the machine that sent this hello.
    fn greet(&mut self, node: usize, sender: usize, hello: &PeerHello) -> Result<(), RequestError> {
        let now = self.clock(node);
        let Some(process) = &mut self.hosts[node].process else { return Ok(()) };
        let now = process.node.on_time(now);
        let mut effects = Vec::new();
        let verdict = process.node.greet(now, hello, &mut effects);
        self.perform(node, effects);
        self.plan_tick(node);
        let is_alone = self.profile.duplicates.is_empty();
        if let Err(error) = &verdict
            && (is_alone && !matches!(error, RequestError::NotServing { .. }))
        {
            self.find("progress", format!("node {node} refuses {}: {error}", hello.member.name));
        }
        if verdict.is_ok() && self.mutant != Some(Mutant::LinksToBoth) {
            self.supersede(node, sender);
        }
        verdict
    }

    /// Closes a node's connections with the other process of a node that it has accepted, as a real
    /// host does.
    fn supersede(&mut self, node: usize, accepted: usize) {
        let is_other = |other: &usize| *other != accepted && self.id(*other) == self.id(accepted);
        if let Some(other) = (0..self.hosts.len()).find(is_other) {
            self.network.close_by_callee((other, node));
            self.disconnect((node, other));
        }
    }

    /// Tells a node that it has reached this machine, if that is one of its seeds.
    fn find_seed(&mut self, from: usize, to: usize) {
        let name = self.profile.name_of(to);
        if name < self.profile.seeds() && self.hosts.len() > 1 {
            let node = self.hosts[to].config.node;
            self.feed(from, Input::SeedFound { seed: seed_address(name), node });
        }
    }

    pub(super) fn send_call(
        &mut self,
        from: usize,
        to: NodeId,
        request: RequestId,
        call: PeerCall,
    ) {
        let Some(to) = self.machine_of(from, to) else { return };
        let Some(connection) = self.network.connections.get(&(from, to)).copied() else { return };
        let epoch = connection.epoch;
        let boot = connection.boot;

        let talk = match call.request {
            PeerRequest::Node(
                NodeRequest::CompareMetadata { .. } | NodeRequest::JoinMetadata { .. },
            ) => Some(Talk::Metadata),
            PeerRequest::Replica(ReplicaRequest::Apply { cause: ApplyCause::Handoff, .. }) => {
                Some(Talk::Handoff)
            }
            _ if is_repair(&call.request) => Some(Talk::Repair),
            _ => None,
        };
        if talk == Some(Talk::Repair) && !self.calm {
            let deadline = self.now + Duration::from_millis(call.deadline_ms.into());
            self.repair_deadline = self.repair_deadline.max(deadline);
        }
        let is_far_copy = self.profile.region_of(from) != self.profile.region_of(to)
            && (talk == Some(Talk::Handoff)
                || matches!(
                    call.request,
                    PeerRequest::Repair(_) | PeerRequest::Replica(ReplicaRequest::Relay { .. })
                ));
        let mut hushed = [from, to].into_iter().filter_map(|node| self.hosts[node].hushed);
        if hushed.any(|topic| Some(topic) == talk || (topic == Talk::FarCopies && is_far_copy)) {
            return;
        }
        if self.mutant == Some(Mutant::QuorumOfOne)
            && matches!(
                call.request,
                PeerRequest::Replica(ReplicaRequest::Get { have: Some(_), .. })
            )
        {
            let bytes = codec::encode(&PeerResponse::Same).freeze();
            let boot = self.hosts[from].boot;
            let forged =
                Parcel { from: to, to: from, boot, epoch, request, is_response: true, bytes };
            self.agenda.plan(self.now, Event::Peer(Box::new(forged)));
            return;
        }
        // Real streams deliver a call at most once, and these calls rely on that. A repeated mint
        // would count twice. The refusal of a write or of a hint is final only if no copy of it can
        // be accepted later.
        let once = matches!(
            call.request,
            PeerRequest::Replica(
                ReplicaRequest::Mint { .. }
                    | ReplicaRequest::Propose(_)
                    | ReplicaRequest::Validate { .. }
                    | ReplicaRequest::StoreHint { .. }
            )
        );

        let bytes = codec::encode(&call).freeze();
        self.trace_event(from, "calls", &bytes, || {
            format!("{to} {}: {:?}", request.0, call.request)
        });
        if let Some(overheard) = &mut self.overheard {
            overheard.note_request((epoch, request), (from, to), &call.request);
        }
        if let Some(tenant) = call.tenant.filter(|_| self.is_timed) {
            self.devices.tenants.insert((epoch, request), tenant);
        }
        let parcel = Parcel { from, to, boot, epoch, request, is_response: false, bytes };
        if let Some(parcel) = self.unless_late(parcel, &call.request) {
            self.send(parcel, call.stream(), once);
        }
    }

    /// Sends a gossip message. It needs no connection, and is never duplicated.
    pub(super) fn send_gossip(&mut self, from: usize, to: NodeId, parcel: GossipParcel) {
        let Some(to) = self.machine_of(from, to) else { return };
        if let Some(after) = self.network.delay(&mut self.dice, (from, to)) {
            self.agenda.plan(self.now + after, Event::Gossip { from, to, parcel });
        }
    }

    pub(super) fn send_response(
        &mut self,
        node: usize,
        link: LinkId,
        request: RequestId,
        response: PeerResponse,
    ) {
        if link == PROBE {
            self.probes.insert(request, response);
            return;
        }
        let Some((caller, callee)) = self.network.pair_of(link.0) else { return };
        if callee != node {
            self.find("progress", format!("node {node} responds on a link of {callee}"));
            return;
        }

        if self.mutant == Some(Mutant::WaitForAll)
            && matches!(response, PeerResponse::Applied(_))
            && !(self.network.is_whole() && self.hosts.iter().all(|host| host.process.is_some()))
        {
            return;
        }
        let response = self.exchanges.on_response(
            ReceivedRequest { node, link: link.0, request },
            caller,
            self.mutant,
            response,
        );
        let accepted = self.mutant == Some(Mutant::ValidatedIsAck)
            && matches!(response, PeerResponse::Validated);

        let bytes = codec::encode(&if accepted { applied() } else { response.clone() }).freeze();
        self.trace_event(node, "replies", &bytes, || {
            format!("{caller} {}: {response:?}", request.0)
        });
        if let Some(overheard) = &mut self.overheard {
            overheard.note_response((link.0, request), &response);
        }
        let boot = self.hosts[caller].boot;
        let parcel = Parcel {
            from: node,
            to: caller,
            boot,
            epoch: link.0,
            request,
            is_response: true,
            bytes,
        };
        self.send(parcel, response.stream(), false);
    }

    fn send(&mut self, parcel: Parcel, stream: LinkStream, once: bool) {
        self.check_sent_inside(&parcel);
        self.work.message(&parcel.bytes);
        let copies = if !once && self.network.duplicates(&mut self.dice) { 2 } else { 1 };
        if self.is_timed || self.devices.bandwidth.link.is_some() {
            self.transmit(parcel, stream, copies)
        } else {
            self.propagate(&parcel, copies)
        }
    }

    /// Plans the arrival of a message that has left its sender.
    pub(super) fn propagate(&mut self, parcel: &Parcel, copies: usize) {
        let pair = (parcel.from, parcel.to);
        for _ in 0..copies {
            if let Some(after) = self.network.delay(&mut self.dice, pair) {
                self.agenda.plan(self.now + after, Event::Peer(Box::new(parcel.clone())));
            } else {
                self.count("messages lost");
            }
        }
    }

    pub(super) fn deliver(&mut self, parcel: Parcel) {
        let Parcel { from, to, boot, epoch, request, is_response, bytes } = parcel;
        if self.hosts[to].running() != Some(boot) || !self.network.passes((from, to)) {
            return;
        }

        self.trace_event(to, "hears", &bytes, || format!("{from} {} {is_response}", request.0));
        let node = self.hosts[from].config.node;
        if is_response {
            if self.network.connections.get(&(to, from)).is_none_or(|open| open.epoch != epoch) {
                return;
            }
            let response = codec::decode(&bytes).expect("a response survives the codec");
            if matches!(response, PeerResponse::Process { .. }) {
                self.has_seen(from, to);
            }
            self.feed(to, Input::PeerResponse { from: node, request, response });
        } else {
            let mut call: PeerCall = codec::decode(&bytes).expect("a call survives the codec");
            self.exchanges.on_request(
                ReceivedRequest { node: to, link: epoch, request },
                self.mutant,
                &mut call.request,
            );
            self.forge_view(to, &mut call);
            match self.mutated(to, &call.request) {
                Some(response) => self.send_response(to, LinkId(epoch), request, response),
                None => self
                    .feed(to, Input::PeerCall { link: LinkId(epoch), from: node, request, call }),
            }
        }
    }

    /// Lets a mutant ignore that the sender of a request lacks a layout that the node knows.
    fn forge_view(&self, node: usize, call: &mut PeerCall) {
        let is_read = matches!(
            call.request,
            PeerRequest::Replica(
                ReplicaRequest::Get { .. }
                    | ReplicaRequest::Named(_)
                    | ReplicaRequest::Scan(_)
                    | ReplicaRequest::Batch { .. }
            )
        );
        let is_blind = match self.mutant {
            Some(Mutant::ReadUnderAnyView) => is_read,
            Some(Mutant::WriteUnderAnyView) => !is_read,
            _ => false,
        };
        if let (true, Some(view), Some(process)) =
            (is_blind, &mut call.view, &self.hosts[node].process)
        {
            *view = process.node.hello().view;
        }
    }

    /// Returns the response of a mutant that does not perform the request.
    fn mutated(&self, node: usize, request: &PeerRequest) -> Option<PeerResponse> {
        let (place, delta, cause) = match request {
            PeerRequest::Replica(ReplicaRequest::Apply { place, delta, cause, .. })
                if *cause != ApplyCause::Load =>
            {
                (place, delta, Some(*cause))
            }
            PeerRequest::Replica(ReplicaRequest::Validate { place, delta, .. }) => {
                (place, delta, None)
            }
            request => {
                let refused = PeerResponse::Refused(Refusal::NotSynced);
                // The node itself merges the objects that anti-entropy finds. So these mutants
                // refuse its requests.
                let is_deaf = matches!(self.mutant, Some(Mutant::NoRepair | Mutant::LimitInMerge));
                return (is_deaf && is_repair(request)).then_some(refused);
            }
        };

        let held = || self.shadows.get(&(node, place.clone()));
        let delta = || Object::decode(delta).expect("nodes send canonical deltas");
        match self.mutant? {
            Mutant::NoRepair => (cause == Some(ApplyCause::ReadRepair)).then(applied),
            Mutant::HintDropped => matches!(cause, Some(ApplyCause::Handoff)).then(applied),
            Mutant::SkipCovered => {
                let delta = delta();
                let actor = delta.context().actors().filter(|actor| actor.is_session()).last()?;
                let dot = Dot { actor, n: delta.context().max(actor) };
                held()?.context().covers(dot).then(applied)
            }
            Mutant::LimitInMerge => {
                cause?;
                let over =
                    validate(held()?, &delta(), &self.profile.limits, wall(self.now, 0)).err()?;
                let reason = over.to_string();
                Some(PeerResponse::Refused(Refusal::Request(RequestError::BadRequest { reason })))
            }
            Mutant::AckBeforeSync
            | Mutant::SkipLevel
            | Mutant::TruncatedRanges
            | Mutant::QuorumOfOne
            | Mutant::FreshDot
            | Mutant::ValidatedIsAck
            | Mutant::RespondTwice
            | Mutant::NeverRespond
            | Mutant::WaitForAll
            | Mutant::ReadUnderAnyView
            | Mutant::WriteUnderAnyView
            | Mutant::LinksToBoth
            | Mutant::NoProgressReports
            | Mutant::NothingOvertaken
            | Mutant::PutsConsumeEdits
            | Mutant::OutboxNotStored
            | Mutant::SessionReused
            | Mutant::DeletesNotWatched
            | Mutant::Breaks(_) => None,
        }
    }
}

/// Whether a request belongs to anti-entropy, or is about writes that a node has missed.
const fn is_repair(request: &PeerRequest) -> bool {
    matches!(
        request,
        PeerRequest::Repair(_)
            | PeerRequest::Replica(ReplicaRequest::StoreHint { .. } | ReplicaRequest::Held { .. })
            | PeerRequest::Node(
                NodeRequest::NoteHandoff { .. } | NodeRequest::Report | NodeRequest::Indexes(_)
            )
    )
}

fn applied() -> PeerResponse {
    let store = StoreGeneration { generation: 0, incarnation: Actor(1), refill: RefillCount(0) };
    PeerResponse::Applied(Applied { store, lsn: Lsn(0), known: Vec::new() })
}

/// The link of all probes. No connection has this number.
const PROBE: LinkId = LinkId(u64::MAX);
/// Time between two checks of a connection, in ms.
const PULSE_MS: (u64, u64) = (60, 240);
