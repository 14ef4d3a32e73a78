//! One request about groups, as a series of reads and proposals in the keyspace `access`.
//!
//! Shape: a change reads the group, notes it in the user's row if the user joins, and proposes. `Mine` reads the user's row,
//! then each group in it, and prunes the row.
//! Source: docs/design/login.md#groups.
//! Invariants: the row of a member names the group. A caller without a role or an invitation writes nothing.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use shoal_protocol::client::ClientResponse;
use shoal_protocol::conditional::{IdempotencyKey, Unmet};
use shoal_protocol::error::RequestError;
use shoal_protocol::group::{
    AccessRow, Group, GroupChange, GroupRefusal, GroupRequest, GroupResponse, Memberships, RowChange, UserGroups,
};
use shoal_protocol::object::Value;
use shoal_protocol::policy::{GroupId, Policy, User, UserId};
use shoal_protocol::time::WallTime;
use shoal_storage::rules::Rule;

use super::cache::MEMBER_BYTES;
use super::{GroupCall, NO_ROW, RowResult, value_in};
use crate::cluster::groups::apply;

#[derive(Debug)]
pub(super) struct GroupTask {
    /// The caller; `None` for an operator.
    by: Option<UserId>,
    stage: TaskStage,
    steps: VecDeque<TaskStep>,
    /// The members or groups that the response can have.
    entries_count: usize,
}

#[derive(Debug)]
pub(super) enum TaskStep {
    /// Count so many further reads for the caller's rate. If it does not allow them, the task ends.
    Count(u32),
    Request(RowRequest),
    Respond(Result<GroupResponse, RequestError>),
}

/// A read or a change of one row.
#[derive(Clone, Debug, Default)]
pub(super) struct RowRequest {
    /// Names the request in `record`.
    pub(super) index: usize,
    pub(super) key: String,
    pub(super) change: Option<RowChange>,
    pub(super) idempotency_key: Option<IdempotencyKey>,
    /// Whether the task succeeds without it.
    pub(super) is_optional: bool,
}

/// The response that a task waits for.
#[derive(Debug)]
enum TaskStage {
    Showing,
    Trying(PlannedChange),
    /// The first of these writes is in flight.
    Writing(VecDeque<RowRequest>, GroupResponse),
    Listing(UserId),
    Confirming(ListedGroups),
    Ended,
}

#[derive(Debug)]
struct PlannedChange {
    id: GroupId,
    change: RowChange,
    idempotency_key: Option<IdempotencyKey>,
    /// The change of the user's row, if the user joins.
    note: Option<RowChange>,
    policy: Arc<Policy>,
}

/// The groups in a user's row, while they are read.
#[derive(Debug)]
struct ListedGroups {
    user: UserId,
    noted: Vec<(GroupId, WallTime)>,
    requested_count: usize,
    read_count: usize,
    found: Memberships,
    denied: BTreeMap<GroupId, WallTime>,
}

impl GroupTask {
    pub(super) fn new(GroupCall { request, policy }: GroupCall, user: Option<&User>) -> Result<Self, RequestError> {
        let by = user.map(|user| user.id);
        let no_user = || RequestError::BadRequest { reason: "only the users of an issuer have groups".into() };
        let (key, stage) = match request {
            GroupRequest::Show { group } => (Group::key(group), TaskStage::Showing),
            GroupRequest::Mine => by.map(|by| (UserGroups::key(by), TaskStage::Listing(by))).ok_or_else(no_user)?,
            GroupRequest::Create { kind, nonce } => {
                let user = user.ok_or_else(no_user)?;
                let (id, count_max) = (nonce.group_id(&kind, user.id), policy.groups_max(user, &kind));
                if count_max == 0 {
                    return Err(RequestError::Group(GroupRefusal::MayNotCreate));
                }
                let note = Some(RowChange::Note { group: id, creation: Some((kind.clone(), count_max)) });
                let change = RowChange::Create { kind, by: user.id };
                (Group::key(id), TaskStage::Trying(PlannedChange { id, change, idempotency_key: None, note, policy }))
            }
            GroupRequest::Change { group: id, change, idempotency_key } => {
                change.check()?;
                let note =
                    matches!(change, GroupChange::Accept(_)).then_some(RowChange::Note { group: id, creation: None });
                let email = user.filter(|_| note.is_some()).and_then(|user| user.email.clone());
                let change = RowChange::Change { by, email, change };
                (Group::key(id), TaskStage::Trying(PlannedChange { id, change, idempotency_key, note, policy }))
            }
        };
        let steps = [TaskStep::Request(RowRequest { key, ..RowRequest::default() })].into();
        Ok(Self { by, stage, steps, entries_count: 0 })
    }

    pub(super) fn next_step(&mut self) -> Option<TaskStep> {
        self.steps.pop_front()
    }

    /// Ends a task that has no request in flight.
    pub(super) fn fail(&mut self, error: RequestError) {
        self.stage = TaskStage::Ended;
        self.steps = [TaskStep::Respond(Err(error))].into();
    }

    pub(super) const fn held_bytes(&self) -> usize {
        self.entries_count * MEMBER_BYTES
    }

    /// Takes the result of a request.
    pub(super) fn record(&mut self, wall: WallTime, index: usize, result: RowResult) {
        let outcome = match std::mem::replace(&mut self.stage, TaskStage::Ended) {
            TaskStage::Showing => value_in(result).and_then(|value| self.show(wall, value.as_ref())),
            TaskStage::Trying(plan) => value_in(result).and_then(|value| self.try_change(wall, plan, value.as_ref())),
            TaskStage::Writing(writes, response) => self.written(writes, response, result),
            TaskStage::Listing(user) => value_in(result).map(|value| {
                let listed = ListedGroups::new(user, value.as_ref());
                let count = u32::try_from(listed.noted.len()).unwrap_or(u32::MAX);
                self.steps.extend((count > 0).then_some(TaskStep::Count(count)));
                self.confirm(listed);
            }),
            TaskStage::Confirming(mut listed) => {
                listed.record(wall, index, result);
                return self.confirm(listed);
            }
            TaskStage::Ended => return,
        };
        self.steps.extend(outcome.err().map(|error| TaskStep::Respond(Err(error))));
    }

    fn show(&mut self, wall: WallTime, value: Option<&Value>) -> Result<(), RequestError> {
        let group = value.and_then(Group::decode).filter(|group| self.by.is_none_or(|by| group.role_of(by).is_some()));
        let refusal = if self.by.is_some() { GroupRefusal::Denied } else { GroupRefusal::UnknownGroup };
        let mut group = group.ok_or(RequestError::Group(refusal))?;

        let is_admin = group.is_administered_by(self.by);
        group.invitations.retain(|_, invitation| is_admin && wall < invitation.expires_at);
        group.removed.clear();
        self.entries_count = group.members.len() + 2 * group.invitations.len();
        let role = self.by.and_then(|by| group.role_of(by)).map(String::from);
        self.write(VecDeque::new(), GroupResponse::Shown { group, role });
        Ok(())
    }

    /// Tries a change on the row as it was read, and begins its writes. Even a refused proposal would store its outcome.
    fn try_change(&mut self, wall: WallTime, plan: PlannedChange, value: Option<&Value>) -> Result<(), RequestError> {
        let PlannedChange { id, mut change, idempotency_key, note, policy } = plan;
        let tried = apply(value, &change, wall).map_err(RequestError::Group)?;
        let [before, after] = [value, Some(&tried)].map(|value| value.and_then(Group::decode).unwrap_or_default());
        if let RowChange::Change { by, change, .. } = &mut change {
            if let Some(role) = change.role().filter(|role| !policy.has_role(&after.kind, role)) {
                let reason = format!("the policy has no role `{role:.32}` for members of a `{}`", after.kind);
                return Err(RequestError::BadRequest { reason });
            }
            by.take_if(|_| Rule::ProposersCheckRoles.is_broken() && note.is_none() && *change != GroupChange::Leave);
        }

        let joined = self.by.filter(|_| note.is_some()).and_then(|by| after.membership(id, by));
        let keeps_role = self.by.is_some_and(|by| before.role_of(by) == after.role_of(by));
        let changes_nothing = keeps_role && (note.is_some() || !before.is_administered_by(self.by));
        let write = |key, change| RowRequest { key, change: Some(change), ..RowRequest::default() };
        // A present member gets the note, too: after a restore, the user's row can lack the group.
        let mut writes = VecDeque::from_iter(self.by.zip(note).map(|(by, note)| write(UserGroups::key(by), note)));
        if !changes_nothing || Rule::OutsidersWriteNothing.is_broken() {
            let at = if Rule::UserRowsComeFirst.is_broken() { 0 } else { writes.len() };
            writes.insert(at, RowRequest { idempotency_key, ..write(Group::key(id), change) });
        }
        self.write(writes, joined.map_or(GroupResponse::Changed, GroupResponse::Joined));
        Ok(())
    }

    /// Begins the first of the writes, or responds if there is none.
    fn write(&mut self, writes: VecDeque<RowRequest>, response: GroupResponse) {
        let Some(first) = writes.front() else { return self.steps.push_back(TaskStep::Respond(Ok(response))) };
        self.steps.push_back(TaskStep::Request(first.clone()));
        self.stage = TaskStage::Writing(writes, response);
    }

    fn written(
        &mut self,
        mut writes: VecDeque<RowRequest>,
        response: GroupResponse,
        result: RowResult,
    ) -> Result<(), RequestError> {
        let Some(write) = writes.pop_front() else { return Err(NO_ROW) };
        match result {
            Ok(ClientResponse::Decided(Ok(_))) => {}
            // Only the client knows whether its own key had an earlier attempt.
            Err(RequestError::IdempotencyKeyRefused { idempotency_key }) if write.idempotency_key.is_none() => {
                let again = RowRequest { idempotency_key: Some(idempotency_key), ..write.clone() };
                self.steps.push_back(TaskStep::Request(again));
                writes.push_front(write);
                self.stage = TaskStage::Writing(writes, response);
                return Ok(());
            }
            _ if write.is_optional => {}
            Ok(ClientResponse::Decided(Err(Unmet::Group(refusal)))) => return Err(RequestError::Group(refusal)),
            Ok(_) => return Err(NO_ROW),
            Err(error) => return Err(error),
        }
        self.write(writes, response);
        Ok(())
    }

    /// Reads the next groups of a user. After the last one, prunes the user's row.
    fn confirm(&mut self, mut listed: ListedGroups) {
        self.entries_count = listed.noted.len();
        let end = listed.noted.len().min(listed.read_count + READS_IN_FLIGHT);
        for index in std::mem::replace(&mut listed.requested_count, end)..end {
            let key = Group::key(listed.noted[index].0);
            self.steps.push_back(TaskStep::Request(RowRequest {
                index,
                key,
                is_optional: true,
                ..RowRequest::default()
            }));
        }
        if listed.read_count < end {
            self.stage = TaskStage::Confirming(listed);
            return;
        }

        let ListedGroups { user, mut found, denied, .. } = listed;
        found.groups.sort_unstable_by_key(|membership| membership.id);
        found.unavailable.sort_unstable();
        let prune = (!denied.is_empty()).then(|| RowRequest {
            key: UserGroups::key(user),
            change: Some(RowChange::Prune(denied)),
            is_optional: true,
            ..RowRequest::default()
        });
        self.write(prune.into_iter().collect(), GroupResponse::Mine(found));
    }
}

impl ListedGroups {
    fn new(user: UserId, row: Option<&Value>) -> Self {
        let noted = row.and_then(UserGroups::decode).unwrap_or_default().groups.into_iter().collect();
        Self { user, noted, requested_count: 0, read_count: 0, found: Memberships::default(), denied: BTreeMap::new() }
    }

    fn record(&mut self, wall: WallTime, index: usize, result: RowResult) {
        let (id, noted_at) = self.noted[index];
        self.read_count += 1;
        let is_old = wall.0.saturating_sub(noted_at.0) >= NOTE_KEPT_MS || Rule::RecentNotesStay.is_broken();
        match value_in(result).map(|value| Group::decode(&value?)?.membership(id, self.user)) {
            Ok(Some(membership)) => self.found.groups.push(membership),
            Ok(None) => self.denied.extend(is_old.then_some((id, noted_at))),
            Err(_) => self.found.unavailable.push(id),
        }
    }
}

/// Reads of one `Mine` at a time. Guess: all groups of a usual user.
const READS_IN_FLIGHT: usize = 32;
/// How long a user's row keeps a group that denies the user, in ms. The change of the group may still be in flight.
const NOTE_KEPT_MS: u64 = 3_600_000;
