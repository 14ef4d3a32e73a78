//! The queue that carries effects from one module of the node to another.
//!
//! Shape: while the node handles one input, a queue contains the effects that were not delivered
//! yet. Delivering one can add others, so `Node::deliver` goes on until only effects for the host
//! are left. The coordinator, the proposer, the replica and repair use the queue. The effects of
//! other modules are performed at once, in their file in `wiring`.
//!
//! A function that takes a `StepContext` adds to the caller's queue. A function that takes `now`
//! and `out` begins a `StepContext` of its own if it needs one, and has delivered everything when
//! it returns. So one input can cause many `StepContext`s; they are not the iterations of the
//! host's event loop.

use std::collections::VecDeque;

use shoal_protocol::peer::{PeerResponse, Refusal};
use shoal_protocol::time::Now;
use shoal_storage::StoreEffect;

use super::{ClientTag, Effect, Requester};
use crate::coordinator;
use crate::paxos::ProposerEffect;
use crate::repair::{RepairEffect, ServeEffect};
use crate::replica::ReplicaEffect;

/// The context in which effects of modules are delivered. `Node::begin_step` creates it, and
/// `Node::end_step` ends it.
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
    Serve(ServeEffect<Requester>),
    /// A response that needs no replica.
    Respond {
        to: Requester,
        response: PeerResponse,
    },
}

/// Collections that are empty between inputs. They are kept because nearly every input needs them.
#[derive(Debug, Default)]
pub(crate) struct Buffers {
    pub(crate) work: VecDeque<Work>,
    pub(crate) coordinator: Vec<coordinator::Effect<ClientTag>>,
    pub(crate) replica: Vec<ReplicaEffect<Requester>>,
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
/// one input.
pub(crate) const KEPT_COUNT: usize = 256;
