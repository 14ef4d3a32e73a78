//! A write that begins with a read of its key, such as a removal without a context.
//!
//! Shape: `Write::read_before` says whether a write needs the read, and `Write::base_on` what
//! follows from its result.
//! Source: docs/design/requests.md#the-read-before-a-write.

use shoal_protocol::client::Get;
use shoal_protocol::error::RequestError;
use shoal_protocol::id::ViewId;

use super::{RequestResult, TaskContext, TaskStep};
use crate::quorum::op::Op;
use crate::quorum::read::Read;
use crate::quorum::size::result_bytes;
use crate::quorum::write::Write;
use crate::quorum::{ClusterView, OP_BYTES};

#[derive(Debug)]
pub(crate) struct ReadThenWrite {
    get: Get,
    /// `None` once it has started.
    write: Option<Box<Write>>,
    /// The view from which the write's quorums were computed.
    view: ViewId,
}

impl ReadThenWrite {
    pub(super) fn new(cluster: ClusterView<'_>, get: Get, write: Box<Write>) -> Self {
        Self { get, write: Some(write), view: cluster.view }
    }

    pub(super) fn read(&self, cx: &mut TaskContext<'_>) {
        let footprint = self.write.as_ref().and_then(|write| write.footprint());
        let read = Read::partial(cx.cluster, self.get.clone(), footprint);
        cx.run(read.map(|read| Op::Read(Box::new(read))), cx.half_time());
    }

    pub(super) fn on_result(&mut self, cx: &mut TaskContext<'_>, result: RequestResult) {
        let Some(mut write) = self.write.take() else { return cx.respond(result) };

        let is_restricted = write.read_for_trial().is_some();
        if is_restricted {
            cx.spend(result_bytes(&result) + write.payload_bytes());
        }

        // Without a read quorum, other weak or sloppy writes go ahead, and the replica that applies
        // them uses its own copy. A restricted write cannot, because only the coordinator checks
        // its rights against the stored value. So it reads again, from one replica.
        let lacks_quorum =
            self.get.r.is_none() && matches!(result, Err(RequestError::Unavailable { .. }));
        if lacks_quorum && write.is_relaxed && is_restricted {
            self.get.r = Some(1);
            self.write = Some(write);
            return self.read(cx);
        }

        if let Err(error) = write.base_on(cx.cluster, result) {
            return cx.respond(Err(error));
        }
        cx.reservation.set(OP_BYTES);
        cx.steps.push_back(TaskStep::Run {
            op: Op::Write(write),
            view: self.view,
            deadline: cx.client.deadline,
        });
    }
}
