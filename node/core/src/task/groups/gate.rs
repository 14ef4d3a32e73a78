//! The *gate*: decides the requests whose rights depend on a group, and keeps those that must wait
//! for the group's row.
//!
//! A request is checked when it arrives, a read again before its response leaves, and a watch also
//! while it is idle. Requests and reads of rows are numbered from one counter, so their numbers
//! tell which began first.
//!
//! Source: docs/design/login.md#checking-a-request.
//!
//! # Invariants
//!
//! - A cached row allows requests only within its `Validity`, so the removal of a member takes
//!   effect everywhere within the policy's `revoke_within`.
//! - Only a read that began after a request arrived can deny it. An older row may not show that the
//!   user has just joined, and browsers give a forbidden write up for good.
//! - A group has one read in flight. The requests of one tenant for one group pass in the order of
//!   their arrival.

use std::collections::{BTreeMap, BTreeSet};

use shoal_protocol::access::{Action, GroupStanding, Permission, Right, Rights};
use shoal_protocol::address::KeyspaceName;
use shoal_protocol::client::DataRequest;
use shoal_protocol::error::RequestError;
use shoal_protocol::group::Group;
use shoal_protocol::id::Tenant;
use shoal_protocol::policy::{GroupId, Policy};
use shoal_protocol::time::{Instant, Now};
use shoal_storage::invariants::{Violation, ensure, ensure_count};

use super::cache::{CachedGroup, GroupCache, Validity};
use crate::admission::{Account, Audit, CountedRequest};
use crate::quorum::ClusterView;
use crate::rules::Rule;

#[derive(Debug, Default)]
pub(crate) struct GroupGate {
    cache: GroupCache,
    /// The requests by their numbers, from their arrival to their response. The number of a request
    /// or a read is the id of its task.
    pub(super) requests: BTreeMap<u64, GatedRequest>,
    queues: BTreeMap<GroupId, GroupQueue>,
    timers: BTreeSet<(Instant, GateTimer)>,
    waiting_count: usize,
}

#[derive(Debug)]
pub(super) struct GatedRequest {
    pub(super) account: Account,
    pub(super) deadline: Instant,
    pub(super) need: GroupNeed,
    pub(super) timer: Option<Instant>,
}

/// What a caller wants to do in a group.
#[derive(Debug)]
pub(crate) struct GroupNeed {
    pub(super) rights: Rights,
    pub(super) kind: String,
    pub(super) group: GroupId,
    /// The least right with which the request can pass.
    pub(super) right: Right,
    pub(super) keyspace: KeyspaceName,
    pub(super) collection: Option<Vec<u8>>,
    pub(super) key: Option<Vec<u8>>,
    /// Set when the request passes.
    pub(super) permission: Option<Permission>,
    /// Whether an older row has restricted the request too much, so that only a later read counts.
    pub(super) needs_later_read: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum GateTimer {
    /// Begin a read. It serves all requests of the loop iteration that has asked for it.
    Read(GroupId),
    /// Check an idle watch, or end a wait at the request's deadline.
    Request(u64),
}

/// A group whose row is being read, or is about to be.
#[derive(Debug, Default)]
struct GroupQueue {
    waiting: BTreeMap<(Tenant, u64), CountedRequest>,
    read: Option<GroupRead>,
    /// A caller that the last row has allowed. It pays for the next read, so that the limits of
    /// outsiders delay no member.
    member: Option<Account>,
    /// The payer of the last read, if that has failed.
    failed: Option<Tenant>,
}

#[derive(Debug)]
struct GroupRead {
    number: u64,
    began: Now,
    payer: Tenant,
}

/// The client that a read is charged to.
pub(crate) struct ReadPayer {
    pub(crate) account: Account,
    pub(crate) is_member: bool,
}

pub(crate) type GateVerdict = Result<Validity, RequestError>;

impl GroupNeed {
    pub(super) fn action(&self) -> Action<'_> {
        let collection = self.collection.as_deref();
        let key = self.key.as_deref();
        Action { right: self.right, keyspace: &self.keyspace, collection, key }
    }

    /// Returns the action that needs no further check.
    fn unrestricted(&self) -> Action<'_> {
        Action {
            right: if self.right == Right::Read { Right::Read } else { Right::Write },
            ..self.action()
        }
    }

    /// Returns the caller's role in the group, and whether the group is public; `None` if the row
    /// has no group of the expected kind.
    fn standing<'a>(&self, row: &'a CachedGroup) -> Option<GroupStanding<'a>> {
        let group = row.group.as_ref().filter(|group| group.kind == self.kind)?;
        let role = self.rights.user().and_then(|user| group.role_of(user.id));
        Some(GroupStanding { role, is_public: group.is_public })
    }

    /// Returns for how long the row allows the action; `None` if it does not.
    fn validity(&self, row: &CachedGroup) -> Option<Validity> {
        let is_allowed = self.rights.allows_with(self.action(), self.standing(row)?);
        is_allowed.then_some(Validity {
            began: row.began,
            lifetime: self.rights.policy().map(Policy::revoke_within)?,
        })
    }
}

impl GroupGate {
    /// Returns the number of requests that wait for a row.
    pub(crate) const fn waiting_count(&self) -> usize {
        self.waiting_count
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.timers.first().map(|(at, _)| *at)
    }

    /// Returns the right with which a request has passed.
    pub(crate) fn right_of(&self, number: u64) -> Option<Right> {
        self.requests.get(&number).map(|request| request.need.right)
    }

    /// Returns how far a request that has passed is allowed.
    pub(crate) fn permission_of(&self, number: u64) -> Option<&Permission> {
        self.requests.get(&number)?.need.permission.as_ref()
    }

    /// Notes the permission of a request that passes. Returns whether a later read of the row could
    /// allow more.
    pub(super) fn pass(&mut self, number: u64, request: &DataRequest) -> bool {
        let Some(GatedRequest { need, .. }) = self.requests.get_mut(&number) else { return false };
        let row = self.cache.get(need.group);
        let standing = row.and_then(|row| need.standing(row)).unwrap_or_default();
        if need.right == Right::Read || need.rights.allows_with(need.unrestricted(), standing) {
            need.permission = Some(Permission::Unrestricted);
            return false;
        }

        // The caller's role allows only some writes. If the row is older than the request, the
        // caller may have a better role by now.
        let rights = need.rights.with_groups([(need.kind.as_str(), need.group, standing)]);
        need.permission = Some(rights.permission(request, need.unrestricted()));
        !need.needs_later_read
            && row.is_none_or(|row| row.number < number)
            && !Rule::DenialsNeedLaterReads.is_broken()
    }

    /// Notes that a request has become a watch.
    pub(crate) fn watch(&mut self, now: Instant, number: u64) {
        let Some(request) = self.requests.get(&number) else { return };
        let lifetime = request.need.rights.policy().map(Policy::revoke_within);
        let first_check = lifetime.map(|lifetime| now + lifetime / CHECKS_COUNT);
        self.set_timer(number, first_check.filter(|_| !Rule::IdleWatchesAreChecked.is_broken()));
    }

    pub(crate) fn remove(&mut self, number: u64) {
        self.end_wait(number);
        self.requests.remove(&number);
    }

    /// Decides a request, or lets it wait for a read. Renews a row that has passed half of its
    /// lifetime.
    pub(super) fn check(&mut self, cluster: ClusterView<'_>, number: u64) -> Option<GateVerdict> {
        self.end_wait(number);
        let GatedRequest { account, need, deadline, .. } = self.requests.get(&number)?;
        let id = need.group;
        let tenant = account.tenant();
        let deadline = *deadline;

        // A request does not overtake an earlier one of its tenant that still waits.
        let has_earlier = |queue: &GroupQueue| {
            queue.waiting.range((tenant, 0)..(tenant, number)).next().is_some()
        };
        let is_behind = self.queues.get(&id).is_some_and(has_earlier)
            && !Rule::GatedRequestsKeepOrder.is_broken();
        let verdict = self.verdict(cluster, number).filter(|_| !is_behind);
        match &verdict {
            // Allowed, but the row is half expired. Read it again now, so that later requests need
            // not wait.
            Some(Ok(validity)) if validity.left(cluster) <= validity.lifetime / 2 => {}
            Some(_) => return verdict,
            None => {}
        }

        let queue = self.queues.entry(id).or_insert_with(|| {
            self.timers.insert((cluster.now.instant, GateTimer::Read(id)));
            GroupQueue::default()
        });
        // Choose who is charged for the read: a caller that the last row allows. A mere reader of a
        // public group pays only if no member does.
        let has_role =
            |group: &Group| need.rights.user().is_some_and(|user| group.role_of(user.id).is_some());
        if let Some(row) = self.cache.get(id).filter(|row| need.validity(row).is_some())
            && (queue.member.is_none() || row.group.as_ref().is_some_and(has_role))
        {
            queue.member = Some(account.clone());
        }
        if verdict.is_none() {
            queue.waiting.insert((tenant, number), CountedRequest::new(account));
            self.waiting_count += 1;
            self.set_timer(number, Some(deadline));
        }
        verdict
    }

    /// Plans the next check of a watch that was just allowed.
    pub(super) fn check_later(
        &mut self,
        cluster: ClusterView<'_>,
        number: u64,
        validity: Validity,
    ) {
        let left = validity.left(cluster);
        let lifetime = validity.lifetime;
        let after = left.saturating_sub(lifetime / 2).max(lifetime / CHECKS_COUNT);
        self.set_timer(number, Some(cluster.now.instant + after));
    }

    pub(crate) fn pop_timer(&mut self, now: Instant) -> Option<GateTimer> {
        self.next_deadline()
            .filter(|at| *at <= now)
            .and_then(|_| self.timers.pop_first())
            .map(|(_, timer)| timer)
    }

    /// Notes the start of a read, and chooses its payer. Returns `None` if no caller needs the row
    /// any more.
    pub(crate) fn begin_read(
        &mut self,
        cluster: ClusterView<'_>,
        id: GroupId,
        number: u64,
    ) -> Option<ReadPayer> {
        let mut queue = self.queues.remove(&id)?;
        // A member pays if possible, or else the first request that waits. The payer of a failed
        // read comes last, since its own limits may have been the cause.
        let first = queue
            .waiting
            .keys()
            .min_by_key(|(tenant, number)| (queue.failed == Some(*tenant), *number));
        let member = queue
            .member
            .take()
            .filter(|member| first.is_none() || queue.failed != Some(member.tenant()));
        let is_member = member.is_some();
        let account = member.or_else(|| Some(self.requests.get(&first?.1)?.account.clone()))?;

        queue.read = Some(GroupRead { number, began: cluster.own_time(), payer: account.tenant() });
        self.queues.insert(id, queue);
        Some(ReadPayer { account, is_member })
    }

    /// Takes the result of a read, and returns the requests that it decides.
    pub(super) fn end_read(
        &mut self,
        cluster: ClusterView<'_>,
        id: GroupId,
        result: Result<Option<Group>, RequestError>,
    ) -> Vec<(u64, GateVerdict)> {
        let Some(mut queue) = self.queues.remove(&id) else { return Vec::new() };
        let Some(read) = queue.read.take() else { return Vec::new() };
        let began = if Rule::GroupsAgeFromStartOfRead.is_broken() {
            cluster.own_time()
        } else {
            read.began
        };
        let result =
            if Rule::FailedReadsDenyNothing.is_broken() { result.or(Ok(None)) } else { result };
        let error = result
            .map(|group| self.cache.insert(id, CachedGroup { group, number: read.number, began }))
            .err();

        // Decide the waiting requests. Once one of a tenant stays undecided, that tenant's later
        // ones wait, too.
        let mut decided = Vec::new();
        let mut blocked = None;
        queue.waiting.retain(|&(tenant, number), _| {
            // An error with a time to retry comes from the payer's own limits, and fails no other
            // tenant. Any other error fails the requests that are older than the read.
            let fails = |error: &RequestError| {
                if error.retry_after_ms().is_some() {
                    tenant == read.payer
                } else {
                    number < read.number
                }
            };
            let verdict =
                self.verdict(cluster, number).or_else(|| error.clone().filter(fails).map(Err));
            match verdict.filter(|_| blocked != Some(tenant)) {
                Some(verdict) => decided.push((number, verdict)),
                None => blocked = Some(tenant),
            }
            blocked == Some(tenant)
        });
        self.waiting_count -= decided.len();
        for (number, _) in decided.iter() {
            self.set_timer(*number, None);
        }

        // Invented ids must not push real groups out.
        if self.cache.get(id).is_some_and(|row| row.group.is_none()) {
            self.cache.remove(id);
        }
        queue.failed = error.map(|_| read.payer);
        queue.member.take_if(|_| queue.failed.is_none());
        if !queue.waiting.is_empty() || queue.member.is_some() {
            self.timers.insert((cluster.now.instant, GateTimer::Read(id)));
            self.queues.insert(id, queue);
        }
        decided
    }

    /// Returns what the cached row says about a request; `None` if the row is missing, or too old
    /// to allow or deny it.
    fn verdict(&self, cluster: ClusterView<'_>, number: u64) -> Option<GateVerdict> {
        let need = &self.requests.get(&number)?.need;
        let row = self
            .cache
            .get(need.group)
            .filter(|row| !need.needs_later_read || number < row.number)?;
        match need.validity(row) {
            Some(validity) => (!validity.left(cluster).is_zero()
                || Rule::CachedGroupsExpire.is_broken())
            .then_some(Ok(validity)),
            None if number < row.number || Rule::DenialsNeedLaterReads.is_broken() => {
                Some(Err(need.rights.refusal(need.unrestricted())))
            }
            None => None,
        }
    }

    fn end_wait(&mut self, number: u64) {
        self.set_timer(number, None);
        if let Some(request) = self.requests.get(&number)
            && let Some(queue) = self.queues.get_mut(&request.need.group)
        {
            self.waiting_count -=
                usize::from(queue.waiting.remove(&(request.account.tenant(), number)).is_some());
        }
    }

    fn set_timer(&mut self, number: u64, at: Option<Instant>) {
        let Some(request) = self.requests.get_mut(&number) else { return };
        if let Some(earlier) = std::mem::replace(&mut request.timer, at) {
            self.timers.remove(&(earlier, GateTimer::Request(number)));
        }
        self.timers.extend(at.map(|at| (at, GateTimer::Request(number))));
    }

    fn waiting(&self) -> impl Iterator<Item = &GatedRequest> {
        self.queues
            .values()
            .flat_map(|queue| queue.waiting.keys())
            .filter_map(|(_, number)| self.requests.get(number))
    }

    pub(crate) fn check_invariants(&self) -> Result<(), Violation> {
        ensure_count("requests that wait for groups", self.waiting_count, self.waiting().count())?;
        ensure(
            "a wait for a group has a deadline",
            self.waiting().all(|request| request.timer.is_some()),
        )?;

        let planned_count =
            self.timers.iter().filter(|(_, timer)| matches!(timer, GateTimer::Read(_))).count();
        let idle_count = self.queues.values().filter(|queue| queue.read.is_none()).count();
        ensure_count("planned reads of groups", planned_count, idle_count)?;
        self.cache.check_invariants()
    }

    pub(crate) fn audit(&self, audit: &mut Audit) {
        for request in self.waiting() {
            audit.add_request(&request.account);
        }
    }
}

/// While a row is being renewed, its watches are checked at intervals of its lifetime divided by
/// this.
const CHECKS_COUNT: u32 = 10;
