//! Connects the cluster metadata with other nodes, with the home store and with clients.
//!
//! Shape: `notify_system` passes an input to the cluster metadata and performs the effects: requests to other
//! nodes, writes to the home store, responses to clients.
//! Invariant: when the durable cluster metadata changes, everything that follows from it changes at once (the
//! rings, the digest key, the `lww` and the dropped keyspaces).

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use shoal_protocol::client::ClientResponse;
use shoal_protocol::id::{NodeId, RequestId};
use shoal_protocol::object::Conflict;
use shoal_protocol::peer::{NodeRequest, PeerRequest, PeerResponse, Refusal};
use shoal_protocol::time::Now;
use shoal_storage::{LwwKeyspaces, PersistTicket};

use super::calls::{Owner, PeerAnswer};
use super::work::Turn;
use super::{ClientTag, Effect, Node, PeerTag, SPREADING_BLOB, SYSTEM_BLOB, clients};
use crate::cluster::metadata::{SystemAnswer, SystemAsk, SystemEffect, SystemInput};
use crate::cluster::ring::Rings;
use crate::cluster::{leases, rebalancing};
use crate::decommission;
use crate::gc;

/// The requests of the cluster metadata that wait for a response.
#[derive(Debug, Default)]
pub(super) struct SystemCalls {
    /// Requests to other nodes, each with its round.
    asked: BTreeMap<RequestId, (NodeId, u64)>,
    /// Requests of other nodes, by the ids under which the cluster metadata knows them.
    links: BTreeMap<RequestId, PeerTag>,
    /// Clients' changes of keyspaces, by the ids under which the cluster metadata knows them.
    pub(super) changes: BTreeMap<RequestId, ClientTag>,
    /// Operators' other changes, each with a function that creates the response once the change is stored.
    pub(super) intents: BTreeMap<RequestId, (ClientTag, Report)>,
    /// The pending write to the home store: its id, and the version and bytes of the state.
    persisting: Option<(PersistTicket, u64, bytes::Bytes)>,
}

/// Creates the response to a change from the node's new state.
pub(super) type Report = fn(&Node) -> ClientResponse;

impl Node {
    /// Handles the response to a request of the cluster metadata.
    pub(super) fn system_answered(&mut self, now: Now, answer: PeerAnswer, out: &mut Vec<Effect>) {
        let PeerAnswer { from, request, response } = answer;
        let asked = self.routing.system_calls.asked.remove(&request).filter(|(to, _)| *to == from);
        let Some((_, round)) = asked else { return };
        let answer = if let PeerResponse::System { state } = response {
            SystemAnswer::State(state)
        } else if response == PeerResponse::Same {
            SystemAnswer::Same
        } else {
            SystemAnswer::Malformed
        };
        self.notify_system(now, SystemInput::Answered { from, round, answer }, out);
    }

    /// Tells the cluster metadata that a node cannot be reached any more.
    pub(super) fn system_lost(&mut self, now: Now, node: NodeId, out: &mut Vec<Effect>) {
        self.routing.system_calls.asked.retain(|_, (to, _)| *to != node);
        self.notify_system(now, SystemInput::PeerDown(node), out);
    }

    /// Passes another node's request to the cluster metadata.
    pub(super) fn system_asked(&mut self, now: Now, peer: PeerTag, ask: SystemAsk, out: &mut Vec<Effect>) {
        let id = self.routing.calls.fresh(Owner::System);
        self.routing.system_calls.links.insert(id, peer);
        self.notify_system(now, SystemInput::Asked { from: peer.from, request: id, ask }, out);
    }

    /// Passes an input to the cluster metadata, and performs its effects.
    pub(super) fn notify_system(&mut self, now: Now, input: SystemInput, out: &mut Vec<Effect>) {
        let mut effects = Vec::new();
        self.cluster.system.handle(now, input, &mut effects);

        for effect in effects {
            match effect {
                SystemEffect::Persist { version, state } => self.persist(version, state, out),
                SystemEffect::NoteSpreading(note) => _ = self.cells.persist(SPREADING_BLOB, note, out),
                SystemEffect::Ask { to, round, ask } => {
                    let id = self.routing.calls.fresh(Owner::System);
                    self.routing.system_calls.asked.insert(id, (to, round));
                    let request = match ask {
                        SystemAsk::Compare(fingerprint) => self.comparison(fingerprint),
                        SystemAsk::Join(state) => PeerRequest::Node(NodeRequest::JoinSystem { state }),
                    };
                    out.push(self.call(to, id, SYSTEM_DEADLINE, request));
                }
                SystemEffect::Answer { request, answer, .. } => {
                    let Some(peer) = self.routing.system_calls.links.remove(&request) else { continue };
                    let response = match answer {
                        SystemAnswer::Same => PeerResponse::Same,
                        SystemAnswer::State(state) => PeerResponse::System { state },
                        SystemAnswer::Malformed => PeerResponse::Refused(Refusal::Malformed),
                        SystemAnswer::NotYet => PeerResponse::Refused(Refusal::NotSynced),
                    };
                    out.push(peer.answer(response));
                }
                SystemEffect::Changed => self.system_changed(now, out),
                SystemEffect::Verdict { request, verdict } => {
                    if let Some(tag) = self.routing.system_calls.changes.remove(&request) {
                        clients::answer(tag, verdict.map(ClientResponse::Keyspace), out);
                    }
                }
                SystemEffect::Intended { request, result } => {
                    if let Some((tag, report)) = self.routing.system_calls.intents.remove(&request) {
                        clients::answer(tag, result.map(|()| report(self)), out);
                    }
                }
                SystemEffect::Distrust { node, error } => {
                    tracing::error!(%node, %error, "another node sent invalid cluster metadata");
                }
            }
        }

        self.run_transition(now, rebalancing::Input::Met { peers_count: self.cluster.system.met_count() }, out);
    }

    fn persist(&mut self, version: u64, state: bytes::Bytes, out: &mut Vec<Effect>) {
        let ticket = self.cells.persist(SYSTEM_BLOB, state.clone(), out);
        self.routing.system_calls.persisting = Some((ticket, version, state));
    }

    /// Repeats the latest writes after the home store was reopened, because they may be lost.
    pub(super) fn persist_again(&mut self, out: &mut Vec<Effect>) {
        self.cells.persist(SPREADING_BLOB, self.cluster.system.spreading_note(), out);
        if let Some((_, version, state)) = self.routing.system_calls.persisting.take() {
            self.persist(version, state, out);
        }
    }

    /// Handles a blob that has become durable, if it is the one with the cluster metadata.
    pub(super) fn system_persisted(&mut self, now: Now, ticket: PersistTicket, out: &mut Vec<Effect>) {
        if let Some((_, version, _)) = self.routing.system_calls.persisting.take_if(|(open, _, _)| *open == ticket) {
            self.notify_system(now, SystemInput::Persisted { version }, out);
            self.advance_lookups(now, out);
        }
    }

    /// Updates everything that follows from the durable cluster metadata.
    pub(super) fn system_changed(&mut self, now: Now, out: &mut Vec<Effect>) {
        self.cluster.replaced = self.cluster.system.state().replaced();
        let calendar = self.cluster.system.calendar();
        self.cells.iter_mut().for_each(|(_, replica)| replica.set_calendar(calendar));
        // No request may be served at a new horizon before the partitions that are behind it are known.
        self.run_forgetting(now, gc::Input::HorizonKnown, out);

        let mut refusals = VecDeque::new();
        self.cells.serve_under(self.cluster.system.view(), &mut refusals);
        self.route(Turn { now, work: refusals, out });

        let layouts = self.cluster.system.layouts();
        if self.cluster.rings.as_ref().is_none_or(|rings| !rings.are_of(layouts))
            && let Some(rings) = Rings::new(layouts, self.cluster.rings.as_ref())
        {
            let target = rings.target().layout().id();
            tracing::info!(layout = %target, older = rings.older().len(), "serving under these layouts");
            self.cluster.rings = Some(rings);
            self.coordinate(now, out, |coordinator, view, effects| coordinator.view_changed(view, effects));
            self.run_departure(now, decommission::Input::Changed, out);
            self.notify_leases(now, leases::Input::Changed, out);
            self.run_transition(now, rebalancing::Input::LayoutsChanged, out);
            self.forget_missed_writes();
        }

        // Tell the stores how to merge and hash objects, and which ones to remove.
        let keyspaces = self.cluster.system.keyspaces().values();
        let lww = keyspaces.filter(|info| info.spec.conflict == Conflict::Lww);
        let lww = LwwKeyspaces(lww.map(|info| (info.id, info.spec.ttl_max_s)).collect());
        let dropped = Arc::new(self.cluster.system.state().dropped());
        for (cell, replica) in self.cells.iter_mut() {
            let mut effects = Vec::new();
            let store = replica.store_mut();
            store.set_lww(lww.clone());
            store.set_dropped(&dropped);
            if let Some(keys) = self.cluster.system.keys() {
                store.set_digest_key(keys.digest.clone(), &mut effects);
            }
            out.extend(effects.into_iter().map(|effect| Effect::Store { cell, effect }));
        }

        self.hold(now, out);
        self.notify_leases(now, leases::Input::SystemChanged, out);
        self.run_transition(now, rebalancing::Input::Changed, out);
        self.run_forgetting(now, gc::Input::Changed, out);
    }
}

/// Time for an exchange of cluster metadata, which takes one round trip and one sync.
const SYSTEM_DEADLINE: Duration = Duration::from_secs(2);
