//! A write that begins with a read of its key, such as a removal without a context.
//!
//! Shape: `Write::read_before` says whether a write needs the read, and `Write::base_on` what
//! follows from its result. A put that prolongs a document can need a second write
//! (`write::prolonging`).
//! Source: docs/design/requests.md#the-read-before-a-write.

use shoal_protocol::client::{ClientResponse, Get, Written};
use shoal_protocol::error::RequestError;
use shoal_protocol::id::ViewId;

use super::{RequestResult, TaskContext, TaskStep};
use crate::quorum::op::Op;
use crate::quorum::read::Read;
use crate::quorum::size::result_bytes;
use crate::quorum::write::Write;
use crate::quorum::write::prolonging::Prolongation;
use crate::quorum::{ClusterView, OP_BYTES};

#[derive(Debug)]
pub(crate) struct ReadThenWrite {
    get: Get,
    /// `None` once it has started.
    write: Option<Box<Write>>,
    /// The view from which the write's quorums were computed.
    view: ViewId,
    /// The second write, with the view of its quorums, until it has started.
    prolongation: Option<(Prolongation, ViewId)>,
    /// The response to the first write, while the second one runs.
    written: Option<Written>,
}

impl ReadThenWrite {
    pub(super) fn new(cluster: ClusterView<'_>, get: Get, write: Box<Write>) -> Self {
        Self { get, write: Some(write), view: cluster.view, prolongation: None, written: None }
    }

    pub(super) fn read(&self, cx: &mut TaskContext<'_>) {
        let footprint = self.write.as_ref().and_then(|write| write.footprint());
        let read = Read::partial(cx.cluster, self.get.clone(), footprint);
        cx.run(read.map(|read| Op::Read(Box::new(read))), cx.half_time());
    }

    pub(super) fn on_result(&mut self, cx: &mut TaskContext<'_>, result: RequestResult) {
        let Some(mut write) = self.write.take() else { return self.on_written(cx, result) };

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

        let prolongation = write.prolongation(cx.cluster, &result);
        if let Err(error) = write.base_on(cx.cluster, result) {
            return cx.respond(Err(error));
        }
        let second_bytes = prolongation.as_ref().map_or(0, |second| second.write.payload_bytes());
        self.prolongation = prolongation.map(|second| (second, cx.cluster.view));
        cx.reservation.set(OP_BYTES + second_bytes);
        cx.steps.push_back(TaskStep::Run {
            op: Op::Write(write),
            view: self.view,
            deadline: cx.client.deadline,
        });
    }

    fn on_written(&mut self, cx: &mut TaskContext<'_>, result: RequestResult) {
        // The put is stored, whatever has become of the second write.
        if let Some(written) = self.written.take() {
            return cx.respond(Ok(ClientResponse::Written(written)));
        }

        match (self.prolongation.take(), result) {
            (Some((second, view)), Ok(ClientResponse::Written(written)))
                if written.hlc >= second.date =>
            {
                self.written = Some(written);
                let deadline = cx.half_time();
                cx.steps.push_back(TaskStep::Run { op: Op::Write(second.write), view, deadline });
            }
            (_, result) => cx.respond(result),
        }
    }
}
