//! The queue that carries effects from one module of the node to another.
//!
//! Modules never call each other. A module returns effects, and the node performs them, often by
//! giving an input to another module. That module may be the sender again, which is still borrowed.
//! So effects wait in a queue, and a *step* lasts until the queue is empty.
//!
//! For example, this is the step in which a sync of the disk completes a write:
//!
//! ```text
//! Input::Stored       the replica queues its ack
//! Work::Replica       the ack goes to the coordinator, which now has its quorum
//! Work::Coordinator   the response goes into `out`, for the host to send
//! ```
//!
//! The coordinator, the proposer, the replica and repair use the queue. The effects of other
//! modules are performed at once, in their file in `wiring`.
//!
//! The signature of a function shows how it relates to steps:
//!
//! - If it takes a `StepContext`, it adds to the caller's queue, and the caller delivers.
//! - If it takes `now` and `out`, it begins a step of its own when it needs one, and has delivered
//!   everything when it returns. So one input can cause many steps.
//!
//! Source: Dynamo §5 also connects the stages of a request by queues. Here one thread empties one
//! queue in order, so that the order of all effects can be repeated.

use std::collections::VecDeque;

use shoal_protocol::peer::{PeerResponse, Refusal};
use shoal_protocol::time::Now;
use shoal_storage::StoreEffect;

use super::{ClientTag, Effect, Node, Requester};
use crate::coordinator;
use crate::paxos::ProposerEffect;
use crate::repair::{RepairEffect, ServeEffect};
use crate::replica::ReplicaEffect;

/// One step in progress. `Node::begin_step` creates it, and `Node::end_step` ends it.
#[derive(Debug)]
pub(crate) struct StepContext<'a> {
    pub(crate) now: Now,
    /// Effects of modules that were not delivered yet.
    pub(crate) work: VecDeque<Work>,
    /// Effects for the host.
    pub(crate) out: &'a mut Vec<Effect>,
}

/// An effect of a module that was not delivered yet.
#[derive(Debug)]
pub(crate) enum Work {
    Coordinator(coordinator::Effect<ClientTag>),
    Proposer(ProposerEffect<Requester>),
    Replica(ReplicaEffect<Requester>),
    Repair(RepairEffect),
    /// From the part of repair that responds to the anti-entropy requests of other nodes.
    Serve(ServeEffect<Requester>),
    /// A response that the node gives without asking the replica, such as a refusal.
    Respond {
        to: Requester,
        response: PeerResponse,
    },
}

/// Collections that are empty between inputs. Nearly every input needs them, so keeping them saves
/// allocations.
#[derive(Debug, Default)]
pub(crate) struct Buffers {
    pub(crate) work: VecDeque<Work>,
    pub(crate) coordinator: Vec<coordinator::Effect<ClientTag>>,
    pub(crate) replica: Vec<ReplicaEffect<Requester>>,
}

impl Node {
    /// Begins a step with an empty queue. The caller fills the queue, and then calls `end_step`.
    pub(super) fn begin_step<'a>(&mut self, now: Now, out: &'a mut Vec<Effect>) -> StepContext<'a> {
        StepContext { now, work: std::mem::take(&mut self.buffers.work), out }
    }

    /// Delivers the effects in the queue, and keeps its memory for the next step.
    pub(super) fn end_step(&mut self, mut cx: StepContext<'_>) {
        self.deliver(&mut cx);
        cx.work.shrink_to(KEPT_COUNT);
        self.buffers.work = cx.work;
    }

    /// Delivers the queued effects in order, including those that this adds to the queue.
    pub(super) fn deliver(&mut self, cx: &mut StepContext<'_>) {
        while let Some(work) = cx.work.pop_front() {
            match work {
                Work::Coordinator(effect) => self.route_coordinator(cx, effect),
                Work::Proposer(effect) => self.route_proposer(cx, effect),
                Work::Replica(effect) => self.route_replica(cx, effect),
                Work::Repair(effect) => self.route_repair(cx, effect),
                Work::Serve(effect) => self.route_serve(cx, effect),
                Work::Respond { to, response } => self.respond_to(cx, to, response),
            }
        }
    }
}

impl StepContext<'_> {
    /// Passes work for the storage engine to the host.
    pub(crate) fn store(&mut self, effects: impl IntoIterator<Item = StoreEffect>) {
        self.out.extend(effects.into_iter().map(Effect::Store));
    }

    /// Adds a response to the queue. It is not delivered at once, because its requester may still
    /// be sending requests.
    pub(crate) fn respond(&mut self, to: Requester, response: PeerResponse) {
        self.work.push_back(Work::Respond { to, response });
    }

    /// Refuses a request before it has reached the replica.
    pub(crate) fn refuse(&mut self, to: Requester, why: Refusal) {
        self.respond(to, PeerResponse::Refused(why));
    }
}

/// Most elements for which an empty buffer keeps memory. Guess: as many as a busy node needs for
/// one input. With fewer, such a node would allocate for each input; with more, the memory of one
/// burst would stay in use.
pub(crate) const KEPT_COUNT: usize = 256;
