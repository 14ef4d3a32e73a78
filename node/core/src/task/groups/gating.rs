//! The tasks of the gate: a request whose rights depend on a group, and the read of a group's row.
//!
//! Shape: each item of a batch passes the gate by itself, so an unavailable group fails only its
//! own items.
//! Invariant: a `Gated` task starts its request only after the group has allowed it.

use shoal_protocol::access::{Action, Right, Verdict};
use shoal_protocol::client::DataRequest;
use shoal_protocol::error::RequestError;
use shoal_protocol::group::{AccessRow, Group};
use shoal_protocol::policy::GroupId;

use super::gate::{GateVerdict, GatedRequest, GroupNeed};
use super::{NO_ROW, ROW_WITHIN, row_read, value_in};
use crate::quorum::op::Op;
use crate::quorum::size::result_bytes;
use crate::quorum::{ClusterView, OP_BYTES, OVERLOADED, OpId, validate};
use crate::rules::Rule;
use crate::task::{Call, RequestResult, TaskContext, TaskStep};

/// A request whose rights depend on a group.
#[derive(Debug)]
pub(crate) struct Gated {
    /// `None` once the gate has it.
    need: Option<GroupNeed>,
    stage: GateStage,
}

/// How far a gated request has come.
///
/// ```text
///             allowed             a write: respond
///  Arrived -----------> Running   a read:  ---> Leaving ---> checked again, then respond
///     |
///     +---> Watching    a watch; its rows go through `Leaving`, too
///     +---> Tentative   a restricted write; if it is refused, back to `Arrived`
/// ```
#[derive(Debug)]
enum GateStage {
    /// The request waits for the group's verdict.
    Arrived(Box<DataRequest>),
    /// The request was allowed, and has started.
    Running,
    /// It runs under the restrictions of a row that is older than the request, so a refusal is not
    /// final.
    Tentative(Box<DataRequest>),
    /// The request is a watch, and is checked again from time to time.
    Watching,
    /// The response has rows, and waits for a second check: the caller may have been removed
    /// meanwhile.
    Leaving(Box<RequestResult>),
}

/// The read of a group's row, for all requests that wait for it.
#[derive(Debug)]
pub(crate) struct GroupFetch {
    pub(crate) group: GroupId,
    /// Whether a member pays for the read.
    pub(crate) is_member: bool,
}

impl Gated {
    pub(crate) fn new(need: GroupNeed, request: DataRequest) -> Self {
        Self { need: Some(need), stage: GateStage::Arrived(Box::new(request)) }
    }

    pub(crate) fn start(&mut self, cx: &mut TaskContext<'_>) {
        let Some(need) = self.need.take().filter(|_| cx.reservation.grow_to(OP_BYTES)) else {
            return cx.respond(Err(OVERLOADED));
        };
        let account = cx.client.account.clone();
        let deadline = cx.client.deadline;
        cx.gate.requests.insert(cx.id.0, GatedRequest { account, deadline, need, timer: None });
        self.check(cx);
    }

    /// Passes the response on. One with rows is checked again.
    pub(crate) fn on_result(&mut self, cx: &mut TaskContext<'_>, result: RequestResult) {
        if cx.gate.right_of(cx.id.0) == Some(Right::Read)
            && !Rule::ResponsesAreCheckedAgain.is_broken()
        {
            self.stage = GateStage::Leaving(Box::new(result));
            self.check(cx);
        } else if matches!(
            result,
            Err(RequestError::Restricted { .. } | RequestError::Forbidden { .. })
        ) && let GateStage::Tentative(request) =
            std::mem::replace(&mut self.stage, GateStage::Running)
            && let Some(GatedRequest { need, .. }) = cx.gate.requests.get_mut(&cx.id.0)
        {
            // The refusal rests on an old row. Try again with one that is read now.
            need.needs_later_read = true;
            self.stage = GateStage::Arrived(request);
            cx.reservation.set(OP_BYTES);
            self.check(cx);
        } else {
            cx.respond(result);
        }
    }

    /// Checks an idle watch, or ends a wait at the deadline.
    pub(crate) fn woken(&mut self, cx: &mut TaskContext<'_>) {
        if cx.client.deadline <= cx.cluster.now.instant {
            self.follow(cx, Err(NO_ROW))
        } else {
            self.check(cx)
        }
    }

    /// Acts on the gate's verdict.
    pub(crate) fn follow(&mut self, cx: &mut TaskContext<'_>, verdict: GateVerdict) {
        let Some(GatedRequest { need, .. }) = cx.gate.requests.get_mut(&cx.id.0) else { return };
        match (std::mem::replace(&mut self.stage, GateStage::Running), verdict) {
            (stage @ (GateStage::Running | GateStage::Tentative(_)), _) => self.stage = stage,
            (GateStage::Arrived(request), Ok(_)) => self.pass(cx, *request),
            // The group forbids it, but the caller may have a grant that does not depend on the
            // group.
            (GateStage::Arrived(request), Err(RequestError::Forbidden { .. }))
                if need.rights.permit(Action { right: Right::Create, ..need.action() }).is_ok() =>
            {
                self.pass(cx, *request);
            }
            // The caller may still have the right to delete. That is tried last, because a write
            // must be decoded to tell whether it is a delete.
            (GateStage::Arrived(request), Err(RequestError::Forbidden { .. }))
                if need.rights.as_delete(&request, need.action()).is_some() =>
            {
                need.right = Right::Delete;
                if need.rights.permit(need.action()).is_ok() {
                    return self.pass(cx, *request);
                }
                self.stage = GateStage::Arrived(request);
                self.check(cx);
            }
            (GateStage::Watching, Ok(validity)) => {
                self.stage = GateStage::Watching;
                cx.gate.check_later(cx.cluster, cx.id.0, validity);
            }
            (GateStage::Leaving(result), Ok(validity)) => {
                cx.steps.push_back(TaskStep::Respond(*result, Some(validity)))
            }
            (GateStage::Arrived(_) | GateStage::Watching | GateStage::Leaving(_), Err(error)) => {
                cx.reservation.set(0);
                cx.respond(Err(error));
            }
        }
    }

    fn check(&mut self, cx: &mut TaskContext<'_>) {
        if let Some(verdict) = cx.gate.check(cx.cluster, cx.id.0) {
            self.follow(cx, verdict);
        }
    }

    fn pass(&mut self, cx: &mut TaskContext<'_>, request: DataRequest) {
        if cx.gate.pass(cx.id.0, &request) {
            self.stage = GateStage::Tentative(Box::new(request.clone()));
        } else if matches!(request, DataRequest::Watch(_)) {
            self.stage = GateStage::Watching;
            cx.gate.watch(cx.cluster.now.instant, cx.id.0);
        }
        cx.reservation.set(0);
        cx.request(0, request);
    }
}

impl GroupFetch {
    pub(crate) fn start(&self, cx: &mut TaskContext<'_>) {
        cx.client.deadline = cx.cluster.now.instant + ROW_WITHIN;
        match row_read(cx.cluster, Group::key(self.group)).map(DataRequest::Propose) {
            // Renewals skip admission, because they are rare and all members depend on them.
            Ok(read) if self.is_member => {
                let op = Op::new(cx.cluster, cx.client.session, &cx.client.rights, read);
                cx.run(op, cx.client.deadline);
            }
            Ok(read) => cx.request(0, read),
            Err(error) => self.on_result(cx, Err(error)),
        }
    }

    pub(crate) fn on_result(&self, cx: &mut TaskContext<'_>, result: RequestResult) {
        cx.spend(result_bytes(&result));
        cx.reservation.set(0);
        let group =
            value_in(result).map(|value| Group::decode(&value?).filter(|group| !group.is_deleted));
        for (number, verdict) in cx.gate.end_read(cx.cluster, self.group, group) {
            cx.steps.push_back(TaskStep::Decide(OpId(number), verdict));
        }
        cx.steps.push_back(TaskStep::End);
    }
}

/// Returns what a request needs of a group; `None` if it is decided without one.
pub(crate) fn need_of(cluster: ClusterView<'_>, call: &Call) -> Option<GroupNeed> {
    let keyspace = cluster.keyspaces.get(&call.request.subject().keyspace)?;
    let mut action = Action::of(&call.request, &keyspace.name);
    validate::names(action.collection.unwrap_or_default(), action.key.unwrap_or_default()).ok()?;
    let mut verdict = call.rights.decide(action);

    // Without the full right to write, try the weaker ones: a restricted write, then a delete.
    if action.right == Right::Write && verdict != Verdict::Allowed {
        action.right = Right::Create;
        verdict = call.rights.decide_by_roles(action);
    }
    if verdict == Verdict::Forbidden {
        action = call.rights.as_delete(&call.request, action)?;
        verdict = call.rights.decide(action);
    }
    let Verdict::DependsOn { kind, group } = verdict else { return None };
    Some(GroupNeed {
        rights: call.rights.clone(),
        kind: kind.into(),
        group,
        right: action.right,
        keyspace: action.keyspace.clone(),
        collection: action.collection.map(<[u8]>::to_vec),
        key: action.key.map(<[u8]>::to_vec),
        permission: None,
        needs_later_read: false,
    })
}
