//! Starts the writes that other regions relay, and keeps this node's relays from holding up local
//! writes.
//!
//! A write crosses to each other region once. The node that gets it there, the *relay*, coordinates
//! it for that region (`quorum::write::relays`).
//!
//! Invariant: no limit of a client refuses a relay, because its write was admitted in another
//! region.
//! Source: docs/design/regions.md#levels-and-relays.

use shoal_protocol::id::RequestId;
use shoal_protocol::peer::{PeerResponse, Refusal, ReplicaRequest};

use super::{Call, ClusterView, Coordinator, Effect, OP_BYTES, OpId, Origin, ReplySlot, RunningOp};
use crate::quorum::op::Op;
use crate::quorum::write::Write;

impl<T: Copy> Coordinator<T> {
    /// Starts a `Relay` request. Its response is the `Effect::Relayed` with this number.
    pub(crate) fn start_relay(
        &mut self,
        cluster: ClusterView<'_>,
        number: u64,
        call: Call<ReplicaRequest>,
        out: &mut Vec<Effect<T>>,
    ) {
        match Write::relayed(cluster, call.request) {
            Ok(write) => {
                let mut reservation = call.account.reservation();
                reservation.set(OP_BYTES + write.payload_bytes());
                let reply = ReplySlot {
                    origin: Origin::Relay(number),
                    caller: self.no_caller,
                    reservation,
                };
                let id = self.insert(cluster, reply, call.deadline, Op::Write(Box::new(write)));
                self.step(cluster, id, out, Op::start);
            }
            Err(error) => out.push(Effect::Relayed {
                number,
                response: PeerResponse::Refused(Refusal::Request(error)),
            }),
        }
    }

    /// Gives up a request to a relay that waits because the link is full, unless the quorum can
    /// need it. A slow link between regions would otherwise fill this node with local writes. The
    /// region gets the write by handoff instead.
    pub(super) fn shed_relay(
        &mut self,
        cluster: ClusterView<'_>,
        id: OpId,
        out: &mut Vec<Effect<T>>,
    ) {
        if self.flow.next_deadline().is_none() {
            return;
        }
        let Some(RunningOp { op: Op::Write(write), request_ids, .. }) = self.ops.get(&id) else {
            return;
        };
        let withdraw = |request_id: &RequestId| {
            let to = self.in_flight.get(request_id)?.to;
            let is_optional =
                write.awaits_relay(to) && (write.has_responded() || !write.tally.lists(to));
            (is_optional && self.flow.withdraw(*request_id)).then_some((*request_id, to))
        };
        if let Some((request_id, to)) = request_ids.iter().find_map(withdraw) {
            self.in_flight.remove(&request_id);
            self.step(cluster, id, out, |op, cx| op.lost(cx, to));
        }
    }
}
