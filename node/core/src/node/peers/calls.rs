//! Requests to other nodes: which part of this node sent each one, and so receives its response.
//!
//! Shape: the id of a request has its owner in the top four bits, and a number. Another node
//! returns the id unchanged.
//! Invariant: an owner ignores responses to requests that it has given up.

use shoal_protocol::id::{NodeId, RequestId};
use shoal_protocol::peer::{Applied, PeerResponse};
use shoal_protocol::time::Now;

use crate::cluster::directory_check::{self, CheckPurpose, CheckResponse};
use crate::node::step::StepContext;
use crate::node::{Effect, Node};
use crate::paxos::ProposerInput;
use crate::repair::RepairInput;
use crate::report;

/// The part of this node that sent a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Owner {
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
    /// The module `report`. It numbers its requests itself.
    Reports,
    Handoff,
    /// Commands to drain, or to pause transactions. The client checks for itself whether a command
    /// has worked, so the response is ignored.
    Commands,
    /// The module `paxos`. It numbers its requests itself.
    Proposer,
    /// Storage quotas. A request has the number of its round.
    Quotas,
    /// The probes of an outdated or damaged node, which are repeated.
    SetAside,
    /// The measurements of the speed of two neighbors. Both requests of a measurement have its
    /// number.
    SlowNodes,
}

/// The id of a request to another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CallId {
    pub(crate) owner: Owner,
    pub(crate) number: u64,
}

impl From<CallId> for RequestId {
    fn from(CallId { owner, number }: CallId) -> Self {
        Self((owner as u64) << NUMBER_BITS | number)
    }
}

impl CallId {
    /// Reads the id in a response; `None` if no part of this node has sent the request.
    pub(crate) fn read(request: RequestId) -> Option<Self> {
        let owner = OWNERS.into_iter().find(|owner| *owner as u64 == request.0 >> NUMBER_BITS)?;
        Some(Self { owner, number: request.0 & (u64::MAX >> (u64::BITS - NUMBER_BITS)) })
    }
}

/// Another node's response to a request of this node.
#[derive(Debug)]
pub(crate) struct ReceivedResponse {
    pub(crate) from: NodeId,
    pub(crate) request: RequestId,
    pub(crate) response: PeerResponse,
}

/// Returns the number of the first request of the coordinator or the proposer. It is random, so
/// that a response to an earlier process matches nothing. Half of the numbers are left for later
/// requests.
pub(crate) const fn first_number(random: u64) -> u64 {
    random >> (u64::BITS - NUMBER_BITS + 1)
}

/// The counter for the requests of owners that do not number their own.
#[derive(Debug, Default)]
pub(crate) struct CallNumbers {
    last: u64,
}

impl CallNumbers {
    /// Returns an id that this process has not used before.
    pub(crate) fn fresh(&mut self, owner: Owner) -> RequestId {
        self.last += 1;
        CallId { owner, number: self.last }.into()
    }
}

impl Node {
    /// Passes a peer's response to the module that sent the request.
    pub(crate) fn on_peer_response(
        &mut self,
        cx: &mut StepContext<'_>,
        received: ReceivedResponse,
    ) {
        let Some(CallId { owner, number }) = CallId::read(received.request) else { return };
        let now = cx.now;
        let out = &mut *cx.out;
        let from = received.from;
        let about_check = |check| {
            directory_check::Input::Response(
                check,
                CheckResponse { from, number, response: &received.response },
            )
        };

        match owner {
            Owner::Coordinator => {
                if let PeerResponse::Applied(applied) | PeerResponse::Minted { applied, .. } =
                    &received.response
                {
                    self.note_ack(from, applied);
                }
                self.on_replica_response(cx, received.request, received.response);
            }
            Owner::Proposer => {
                let ReceivedResponse { response, .. } = received;
                if let PeerResponse::Voted(voted) = &response {
                    self.note_ack(from, &voted.applied);
                }
                self.run_proposer(
                    cx,
                    ProposerInput::Response { request_id: RequestId(number), response },
                );
            }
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
            Owner::Reports => self.run_reports(
                now,
                report::Input::Response { from, number, response: received.response },
                out,
            ),
            Owner::Quotas => self.on_usage_response(now.instant, from, number, &received.response),
            Owner::SetAside => self.on_probe_response(now.instant, &received, out),
            Owner::SlowNodes => self.on_timing_response(now.instant, number, &received),
            Owner::Handoff => self.on_handoff_response(now, received, out),
            Owner::Commands => {}
        }
    }

    /// Tells the directory check how far another node's store has acknowledged writes. If that node
    /// later restarts with less, it runs on an old copy of its data.
    fn note_ack(&mut self, from: NodeId, applied: &Applied) {
        if let Some(process) = self.cluster.peers.linked.get(&from) {
            self.directory_check.note_ack(*process, applied);
        }
    }

    /// Tells each module that its requests to a node will get no response.
    pub(crate) fn on_peer_unreachable(&mut self, now: Now, node: NodeId, out: &mut Vec<Effect>) {
        for owner in OWNERS {
            match owner {
                Owner::Coordinator => {
                    self.coordinate(now, out, |coordinator, view, effects| {
                        coordinator.peer_down(view, node, effects);
                    });
                }
                Owner::Repair => self.repair(now, RepairInput::PeerDown(node), out),
                Owner::Proposer => {
                    let mut cx = self.begin_step(now, out);
                    self.run_proposer(&mut cx, ProposerInput::PeerDown(node));
                    self.end_step(cx);
                }
                Owner::Metadata => self.metadata_lost(now, node, out),
                Owner::DirectoryCheck => {
                    self.notify_directory(now, directory_check::Input::PeerDown(node), out)
                }
                Owner::Lookups => self.lookups_lost(now, node, out),
                Owner::Reports => self.run_reports(now, report::Input::PeerDown(node), out),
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
const OWNERS: [Owner; 14] = [
    Owner::Metadata,
    Owner::DirectoryCheck,
    Owner::DuplicateClaims,
    Owner::DuplicateConnections,
    Owner::Lookups,
    Owner::Reports,
    Owner::Repair,
    Owner::Coordinator,
    Owner::Proposer,
    Owner::Commands,
    Owner::SetAside,
    Owner::SlowNodes,
    Owner::Quotas,
    Owner::Handoff,
];
/// Bits of a request's number.
const NUMBER_BITS: u32 = 60;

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
