//! Requests to other nodes: which part of this node sent each one, and so receives its response.
//!
//! Shape: the id of a request has its owner in the top four bits, and a number. Another node
//! returns the id unchanged.
//! Invariant: an owner ignores responses to requests that it has given up.

use shoal_protocol::id::{NodeId, RequestId};
use shoal_protocol::peer::PeerResponse;
use shoal_protocol::time::Now;

use super::{Effect, Node};
use crate::cluster::directory_check::{self, CheckPurpose, CheckResponse};
use crate::paxos::ProposerInput;
use crate::repair::RepairInput;
use crate::report;

/// The part of this node that sent a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Owner {
    /// The coordinator. It numbers its requests itself, and uses the numbers as ids: its owner bits
    /// are 0.
    Coordinator = 0,
    /// The module `repair`. It numbers its requests itself.
    Repair,
    Metadata,
    /// The module `directory_check` numbers the requests of this owner and of the next two.
    DirectoryCheck,
    DuplicateClaims,
    DuplicateConnections,
    Lookups,
    /// The module `operator`. It numbers its requests itself.
    Gatherings,
    Handoff,
    /// Commands to drain, or to pause transactions. Their clients look at the effect, so the
    /// response is ignored.
    Commands,
    /// The module `proposer`. It numbers its requests itself.
    Proposer,
    /// The parts of a batch that another worker serves. Each worker numbers its own.
    Batches,
    /// Storage quotas. A request has the number of its round.
    Quotas,
    /// The probes of an outdated or damaged node, which are repeated.
    SetAside,
    /// The measurements of neighbors. Both requests of one have its number.
    SlowNodes,
}

/// The id of a request to another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct CallId {
    pub(super) owner: Owner,
    pub(super) number: u64,
}

impl From<CallId> for RequestId {
    fn from(CallId { owner, number }: CallId) -> Self {
        Self((owner as u64) << NUMBER_BITS | number)
    }
}

impl CallId {
    /// Reads the id in a response; `None` if no part of this node has sent the request.
    pub(super) fn read(request: RequestId) -> Option<Self> {
        let owner = OWNERS.into_iter().find(|owner| *owner as u64 == request.0 >> NUMBER_BITS)?;
        Some(Self { owner, number: request.0 & (u64::MAX >> (u64::BITS - NUMBER_BITS)) })
    }
}

/// Another node's response to a request of this node.
#[derive(Debug)]
pub(super) struct ReceivedResponse {
    pub(super) from: NodeId,
    pub(super) request: RequestId,
    pub(super) response: PeerResponse,
}

/// The counter for the requests of owners that do not number their own.
#[derive(Debug, Default)]
pub(super) struct CallNumbers {
    last: u64,
}

impl CallNumbers {
    pub(super) fn fresh(&mut self, owner: Owner) -> RequestId {
        self.last += 1;
        CallId { owner, number: self.last }.into()
    }
}

impl Node {
    /// Passes a peer's response to the module that sent the request.
    pub(super) fn on_peer_response(
        &mut self,
        now: Now,
        id: CallId,
        received: ReceivedResponse,
        out: &mut Vec<Effect>,
    ) {
        let CallId { owner, number } = id;
        let from = received.from;
        let about_check = |check| {
            directory_check::Input::Response(
                check,
                CheckResponse { from, number, response: &received.response },
            )
        };

        match owner {
            Owner::Repair => self.repair(
                now,
                RepairInput::Response {
                    request_id: RequestId(number),
                    response: received.response,
                },
                out,
            ),
            Owner::Metadata => self.on_metadata_response(now, received, out),
            Owner::DirectoryCheck => {
                self.notify_directory(now, about_check(CheckPurpose::Confirmation), out)
            }
            Owner::DuplicateClaims => {
                self.notify_directory(now, about_check(CheckPurpose::DuplicateClaim), out)
            }
            Owner::DuplicateConnections => {
                self.notify_directory(now, about_check(CheckPurpose::DuplicateConnection), out)
            }
            Owner::Lookups => self.on_lookup_response(now, received, out),
            Owner::Gatherings => self.run_operator(
                now,
                report::Input::Response { from, number, response: received.response },
                out,
            ),
            Owner::Quotas => self.on_usage_response(now.instant, from, number, &received.response),
            Owner::SetAside => self.on_probe_response(now.instant, &received, out),
            Owner::SlowNodes => self.on_timing_response(now.instant, number, &received),
            Owner::Handoff => self.on_handoff_response(now, received, out),
            // The workers take the responses for their coordinators, proposers and batches.
            Owner::Commands | Owner::Coordinator | Owner::Proposer | Owner::Batches => {}
        }
    }

    /// Tells each part of this node that a peer will not respond.
    pub(super) fn lose(&mut self, now: Now, node: NodeId, out: &mut Vec<Effect>) {
        for owner in OWNERS {
            match owner {
                Owner::Coordinator => {
                    self.coordinate(now, out, |coordinator, view, effects| {
                        coordinator.peer_down(view, node, effects);
                    });
                }
                Owner::Repair => self.repair(now, RepairInput::PeerDown(node), out),
                Owner::Proposer => {
                    self.in_each_worker(now, out, |worker, cx| {
                        worker.run_proposer(cx, ProposerInput::PeerDown(node))
                    });
                }
                // These requests never leave the node.
                Owner::Batches => {}
                Owner::Metadata => self.metadata_lost(now, node, out),
                Owner::DirectoryCheck => {
                    self.notify_directory(now, directory_check::Input::PeerDown(node), out)
                }
                Owner::Lookups => self.lookups_lost(now, node, out),
                Owner::Gatherings => self.run_operator(now, report::Input::PeerDown(node), out),
                Owner::Handoff => self.handoff_lost(now, node, out),
                // The directory check was told above, and the response to a command is ignored.
                // Quotas and measurements look at their next tick.
                Owner::DuplicateClaims
                | Owner::DuplicateConnections
                | Owner::Commands
                | Owner::Quotas
                | Owner::SetAside
                | Owner::SlowNodes => {}
            }
        }
    }
}

/// All owners. Handoff comes last, because others note what it has to deliver when a node is lost.
const OWNERS: [Owner; 15] = [
    Owner::Metadata,
    Owner::DirectoryCheck,
    Owner::DuplicateClaims,
    Owner::DuplicateConnections,
    Owner::Lookups,
    Owner::Gatherings,
    Owner::Repair,
    Owner::Coordinator,
    Owner::Proposer,
    Owner::Batches,
    Owner::Commands,
    Owner::SetAside,
    Owner::SlowNodes,
    Owner::Quotas,
    Owner::Handoff,
];
/// Bits of a request's number.
pub(super) const NUMBER_BITS: u32 = 60;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_owner_finds_its_requests_again() {
        for owner in OWNERS {
            let call = CallId { owner, number: (1 << NUMBER_BITS) - 1 };
            assert_eq!(CallId::read(call.into()), Some(call));
        }
        assert_eq!(CallId::read(RequestId(u64::MAX)), None);
        assert_eq!(RequestId::from(CallId { owner: Owner::Coordinator, number: 7 }), RequestId(7));
    }
}
