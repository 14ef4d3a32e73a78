//! Reports of progress: they keep timers from sending a value again while its first copy is still
//! on its way.
//!
//! A timer cannot tell a hung node from a narrow link, and on a narrow link each repetition makes
//! the next response later still. So whoever sees the bytes move says so: the host for a link, and
//! the replica for its disk. The request is then *in progress*, and its sender postpones its
//! timers. A sender that works for a request of its own passes the report on:
//!
//! ```text
//! link or disk ---> proposer ---> coordinator ---> client
//! ```
//!
//! Invariants: no guarantee rests on a report, and no report moves a client's deadline. A node that
//! hangs sends none, so it is left by the usual timers.
//! Source: docs/design/wire.md#narrow-links.

use shoal_protocol::id::{NodeId, RequestId};

use super::peers::calls::{CallId, Owner};
use super::step::StepContext;
use super::{Effect, Node, Requester};
use crate::cluster::metadata::MetadataInput;
use crate::paxos::ProposerInput;
use crate::repair::RepairInput;

impl Node {
    /// Tells the senders of requests to another node that these are in progress.
    pub(super) fn on_progress(
        &mut self,
        cx: &mut StepContext<'_>,
        at: NodeId,
        requests: Vec<RequestId>,
    ) {
        for request in requests {
            let Some(CallId { owner, number }) = CallId::read(request) else { continue };
            let request_id = RequestId(number);
            match owner {
                Owner::Coordinator => self.run_coordinator(cx, |coordinator, view, effects| {
                    coordinator.on_progress(view, request_id, effects)
                }),
                Owner::Proposer => self.run_proposer(cx, ProposerInput::InProgress(request_id)),
                Owner::Repair => self.notify_repair(cx, RepairInput::InProgress(request_id)),
                Owner::Handoff => self.on_handoff_progress(cx.now.instant, request),
                Owner::Metadata => {
                    self.notify_metadata(cx.now, MetadataInput::InProgress(at), cx.out)
                }
                // These requests carry no values.
                Owner::DirectoryCheck
                | Owner::DuplicateClaims
                | Owner::DuplicateConnections
                | Owner::Lookups
                | Owner::Reports
                | Owner::Commands
                | Owner::Quotas
                | Owner::SetAside
                | Owner::SlowNodes => {}
            }
        }
    }

    /// Tells the sender of a request to this node that the request is in progress.
    pub(super) fn report_progress(&mut self, cx: &mut StepContext<'_>, to: Requester) {
        match to {
            Requester::Peer { link, request, .. } => {
                cx.out.push(Effect::ProgressToPeer { link, request })
            }
            Requester::Coordinator { request_id, .. } => {
                self.run_coordinator(cx, |coordinator, view, effects| {
                    coordinator.on_progress(view, request_id, effects)
                });
            }
            Requester::Proposer { request_id, .. } => {
                self.run_proposer(cx, ProposerInput::InProgress(request_id))
            }
            // These send no proposals, votes or relays.
            Requester::Batch { .. }
            | Requester::Handoff(_)
            | Requester::Repair(_)
            | Requester::Report { .. } => {}
        }
    }
}
