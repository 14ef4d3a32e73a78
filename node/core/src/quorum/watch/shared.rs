//! Shared polls: one poll of the replicas for all watches of a place that have the same credential.
//!
//! A shared poll runs one *round* after the other, each an operation of its own. A round adds its
//! result to `RecentChanges`, and wakes the watches that wait. The poll ends after an error, or
//! when no watch has used it for `KEPT_FOR`.
//!
//! A credential can have many *subjects*, such as the users of an application, and each has its own
//! share of the node. As soon as two subjects use a poll, its work and memory count for neither of
//! them, but for a further subject that stands for the poll.
//!
//! Invariant: a poll starts at marks that replicas have just given, and never waits for a watch. So
//! no watch can delay the others, by its cursor, its pace or its load.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use shoal_protocol::address::Place;
use shoal_protocol::client::ClientResponse;
use shoal_protocol::error::RequestError;
use shoal_protocol::id::Tenant;
use shoal_protocol::time::Instant;
use shoal_protocol::watch::Changes;
use shoal_storage::invariants::{Violation, ensure, ensure_count};

use super::cursor::{Marks, WatchCursor, has_aged, lsns_sum};
use super::poll::PollKind;
use super::recent::RecentChanges;
use super::watched::Watched;
use super::{TRANSIT, Watch};
use crate::admission::{Account, Audit, Budget, CountedPoll, Reservation};
use crate::quorum::{ClusterView, OpId, validate};

/// Identifies a shared poll, also among those of other nodes and of earlier processes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SharedPollId(pub(super) u64);

/// The shared polls of one node.
#[derive(Debug)]
pub(crate) struct SharedPolls {
    polls: BTreeMap<SharedPollId, Box<SharedPoll>>,
    /// The poll of each place, named partition and credential. A poll that is missing here was
    /// replaced, and is about to end.
    by_place: BTreeMap<(Place, Option<u16>, u64), SharedPollId>,
    timers: BTreeSet<(Instant, SharedPollId)>,
    last_id: u64,
    /// Orders the subjects of a credential differently in each process.
    salt: u64,
    budget: Budget,
    /// The operations that are rounds.
    pub(crate) rounds_count: usize,
}

#[derive(Debug)]
struct SharedPoll {
    watched: Watched,
    recent: RecentChanges,
    waiting: BTreeSet<OpId>,
    /// The task that runs its rounds; `None` before the first one.
    runner: Option<OpId>,
    /// Whether a round is in flight.
    has_round: bool,
    /// How long the next round waits for a change.
    wait: Duration,
    /// The first and the last of the tenants that have joined, in the order of `rank`. The two are
    /// equal while only one has. Keeping all of them would take memory without a bound.
    tenants: [Tenant; 2],
    reservation: Reservation,
    /// A poll outlives its watches, so their quota alone would not limit it.
    _counted: CountedPoll,
    used_at: Instant,
    timer: Option<Instant>,
}

impl SharedPolls {
    /// `first_id` is random.
    pub(crate) fn new(first_id: u64, budget: Budget) -> Self {
        let (polls, by_place, timers) = Default::default();
        Self {
            polls,
            by_place,
            timers,
            last_id: first_id,
            salt: first_id | 1,
            budget,
            rounds_count: 0,
        }
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.timers.first().map(|(at, _)| *at)
    }

    /// Admits a tenant to the poll of a place, which starts at the `present` marks if there is
    /// none. Returns `None` if there is no memory or quota for that.
    pub(super) fn join(
        &mut self,
        now: Instant,
        watched: &Watched,
        account: &Account,
        present: impl FnOnce() -> Marks,
    ) -> Option<(SharedPollId, &RecentChanges)> {
        let key = key_of(watched, account.tenant());
        let tenant = account.tenant();
        let salt = self.salt;
        let found = self.by_place.get(&key).and_then(|id| Some((*id, self.polls.get(id)?.tenants)));
        let earlier = found.map_or([tenant; 2], |(_, tenants)| tenants);
        let mut all = [earlier[0], earlier[1], tenant];
        all.sort_by_key(|tenant| rank(*tenant, salt));
        let tenants = [all[0], all[2]];

        // Use the existing poll, unless it has served only one other tenant so far. That tenant's
        // load may have kept it far behind, so a new poll replaces it.
        if let Some((id, _)) = found.filter(|_| tenants == earlier || earlier[0] != earlier[1]) {
            let poll = self.polls.get_mut(&id)?;
            if tenants != earlier {
                let mut reservation = self.budget.account(payer(tenants)).reservation();
                reservation.set(poll.reservation.bytes());
                poll.tenants = tenants;
                poll.reservation = reservation;
            }
            return Some((id, &self.polls.get(&id)?.recent));
        }

        let mut poll = Box::new(SharedPoll {
            watched: watched.clone(),
            recent: RecentChanges::new(now, watched.partition, present()),
            waiting: BTreeSet::new(),
            runner: None,
            has_round: false,
            wait: ROUND_WAIT,
            tenants,
            reservation: self.budget.account(payer(tenants)).reservation(),
            _counted: account.count_poll(found.is_some())?,
            used_at: now,
            timer: None,
        });
        if !poll.reservation.grow_to(poll.bytes()) {
            return None;
        }
        self.last_id = self.last_id.wrapping_add(1);
        let id = SharedPollId(self.last_id);
        self.polls.insert(id, poll);
        for id in self.by_place.insert(key, id).into_iter().chain([id]) {
            self.set_timer(now, id);
        }
        Some((id, &self.polls.get(&id)?.recent))
    }

    /// Returns the changes of the poll that a receipt names. A client can forge that, so the place
    /// and the tenant must fit.
    pub(super) fn changes_of(
        &mut self,
        now: Instant,
        id: SharedPollId,
        watched: &Watched,
        tenant: Tenant,
    ) -> Option<&RecentChanges> {
        let poll = self.polls.get_mut(&id).filter(|poll| poll.watched == *watched)?;
        let [first, last] = poll.tenants.map(|tenant| rank(tenant, self.salt));
        if !(first..=last).contains(&rank(tenant, self.salt)) {
            return None;
        }
        poll.used_at = now;
        Some(&poll.recent)
    }

    /// Lets the next round of a poll wake an operation.
    pub(super) fn wait(&mut self, id: SharedPollId, op: OpId) {
        if let Some(poll) = self.polls.get_mut(&id) {
            poll.waiting.insert(op);
        }
    }

    /// Forgets a watch that has ended.
    pub(crate) fn leave(&mut self, now: Instant, op: OpId, watch: &Watch) {
        if let Some(id) = watch.waits_at
            && let Some(poll) = self.polls.get_mut(&id)
            && poll.waiting.remove(&op)
        {
            poll.used_at = now;
            self.set_timer(now + KEPT_FOR, id);
        }
    }

    /// Returns the object that was last read for a key of a watched place.
    pub(super) fn object(&self, watched: &Watched, tenant: Tenant, place: &Place) -> Option<Bytes> {
        self.polls.get(self.by_place.get(&key_of(watched, tenant))?)?.recent.object(place)
    }

    /// Makes sure that `tend` is called for a poll at `at` or earlier.
    fn set_timer(&mut self, at: Instant, id: SharedPollId) {
        if let Some(poll) =
            self.polls.get_mut(&id).filter(|poll| poll.timer.is_none_or(|timer| at < timer))
        {
            if let Some(later) = poll.timer.replace(at) {
                self.timers.remove(&(later, id));
            }
            self.timers.insert((at, id));
        }
    }

    pub(crate) fn audit(&self, audit: &mut Audit) {
        for poll in self.polls.values() {
            audit.add_reservation(&poll.reservation);
        }
    }

    pub(crate) fn check_invariants(
        &self,
        is_running: impl Fn(&OpId) -> bool,
    ) -> Result<(), Violation> {
        for poll in self.polls.values() {
            poll.recent.check_invariants()?;
            ensure_count("bytes of a shared poll", poll.reservation.bytes(), poll.bytes())?;
            ensure("a waiting watch is running", poll.waiting.iter().all(&is_running))?;
            let is_at_work = poll.has_round && !poll.waiting.is_empty();
            ensure("a shared poll is at work or has a timer", is_at_work || poll.timer.is_some())?;
        }
        ensure(
            "a place names a shared poll",
            self.by_place.values().all(|id| self.polls.contains_key(id)),
        )
    }
}

impl SharedPoll {
    fn bytes(&self) -> usize {
        let Place { collection, key, .. } = &self.watched.place;
        2 * size_of::<Self>() + ROUND_BYTES + collection.len() + key.len() + self.recent.bytes()
    }

    /// Drops the rounds that are old, or beyond one response, or that take memory which requests
    /// may need. The latest round stays at least until its watches were woken. Returns when the
    /// next one is dropped.
    fn trim(&mut self, now: Instant, budget: &Budget) -> Option<Instant> {
        loop {
            self.reservation.set(self.bytes());
            let (ended, is_latest) = self.recent.oldest()?;
            let bytes = self.recent.bytes();
            let bytes_max = budget.response_bytes_max();
            let has_capacity =
                self.reservation.account().has_capacity(bytes_max + HEADROOM_FACTOR * bytes);
            let until = match (has_capacity && bytes <= bytes_max, is_latest) {
                (true, _) => ended + KEPT_FOR,
                (false, true) => ended + TRANSIT,
                (false, false) => now,
            };
            if now < until {
                return Some(until);
            }
            self.recent.drop_oldest();
        }
    }
}

/// `Err`: the poll must end. Its watches get the error, or else probe again.
type PollOutcome<T> = Result<T, Option<RequestError>>;

impl SharedPolls {
    /// Returns a poll whose timer is due, and its runner.
    pub(crate) fn pop_timer(&mut self, now: Instant) -> Option<(SharedPollId, Option<OpId>)> {
        let (_, id) =
            self.next_deadline().filter(|at| *at <= now).and_then(|_| self.timers.pop_first())?;
        let poll = self.polls.get_mut(&id)?;
        poll.timer = None;
        Some((id, poll.runner))
    }

    /// Returns the account that pays for a poll. It changes when subjects join.
    pub(crate) fn account_of(&self, id: SharedPollId) -> Option<Account> {
        Some(self.polls.get(&id)?.reservation.account().clone())
    }

    /// Takes the result of a round. Returns the watches that have waited for it, and the bytes of
    /// its rows.
    pub(crate) fn end_round(
        &mut self,
        now: Instant,
        id: SharedPollId,
        result: Result<ClientResponse, RequestError>,
    ) -> PollOutcome<(BTreeSet<OpId>, usize)> {
        let Some(poll) = self.polls.get_mut(&id) else { return Err(None) };
        let Ok(ClientResponse::Changes(Changes { rows, cursor: Some(cursor), horizon, .. })) =
            result
        else {
            return Err(result.err());
        };
        let Ok(WatchCursor { marks, .. }) = WatchCursor::decode(&cursor, poll.watched.hash) else {
            return Err(None);
        };

        let is_idle = rows.is_empty() && !has_aged(lsns_sum(poll.recent.marks()), &marks);
        poll.has_round = false;
        poll.wait = if is_idle { (4 * poll.wait).min(ROUND_WAIT_MAX) } else { ROUND_WAIT };
        let bytes = rows.iter().map(|row| size_of_val(row) + row.object.len()).sum();
        poll.recent.push(now, marks, rows, horizon);
        if !poll.waiting.is_empty() {
            poll.used_at = now;
        }
        Ok((std::mem::take(&mut poll.waiting), bytes))
    }

    /// Keeps a poll going: ends it if it is no longer needed, and otherwise trims its memory.
    /// Returns its next round with a deadline, if none is running.
    pub(crate) fn tend(
        &mut self,
        cluster: ClusterView<'_>,
        id: SharedPollId,
        runner: OpId,
    ) -> PollOutcome<Option<(Watch, Instant)>> {
        let (Some(poll), now) = (self.polls.get_mut(&id), cluster.now.instant) else {
            return Err(None);
        };
        let ends_at = poll.waiting.is_empty().then_some(poll.used_at + KEPT_FOR);
        let gone = validate::keyspace(cluster, poll.watched.place.keyspace).err();
        let is_replaced = self.by_place.get(&key_of(&poll.watched, poll.tenants[0])) != Some(&id);
        if is_replaced || gone.is_some() || ends_at.is_some_and(|at| at <= now) {
            return Err(gone);
        }

        poll.runner = Some(runner);
        let round = (!std::mem::replace(&mut poll.has_round, true)).then(|| {
            let round = Watch::polling(
                cluster,
                poll.watched.clone(),
                PollKind::Round,
                poll.recent.marks().clone(),
            );
            (round, now + poll.wait + READ_WITHIN)
        });
        if let Some(at) = poll.trim(now, &self.budget).into_iter().chain(ends_at).min() {
            self.set_timer(at, id);
        }
        Ok(round)
    }

    /// Ends a poll, and returns the watches that wait for it.
    pub(crate) fn remove(&mut self, id: SharedPollId) -> BTreeSet<OpId> {
        let Some(poll) = self.polls.remove(&id) else { return BTreeSet::new() };
        let key = key_of(&poll.watched, poll.tenants[0]);
        if self.by_place.get(&key) == Some(&id) {
            self.by_place.remove(&key);
        }
        if let Some(at) = poll.timer {
            self.timers.remove(&(at, id));
        }
        poll.waiting
    }
}

fn key_of(watched: &Watched, tenant: Tenant) -> (Place, Option<u16>, u64) {
    (watched.place.clone(), watched.whole_partition(), tenant.credential)
}

const fn rank(tenant: Tenant, salt: u64) -> (u64, u64) {
    (tenant.credential, tenant.subject.wrapping_mul(salt))
}

/// Returns the tenant that pays for a poll: its only user, or else a further subject of the
/// credential. All polls of the same users have the same one, so that many polls get no larger
/// share.
fn payer([first, last]: [Tenant; 2]) -> Tenant {
    if first == last {
        first
    } else {
        Tenant { subject: first.subject.rotate_left(1) ^ !last.subject, ..first }
    }
}

/// Memory of a round beside its `held_bytes`: the operation, and the entries for it and its
/// requests in tables and timers. `bench/cluster/run watches` measures the sum.
const ROUND_BYTES: usize = 1_280;
/// How long a round stays in memory, and a poll runs without a watch. Guess. With a shorter time, a
/// busy client would more often have to read from the replicas by itself; a longer one takes more
/// memory.
const KEPT_FOR: Duration = Duration::from_secs(5);
/// How long a round waits for a change. While the replicas have few writes, marks do not grow old,
/// and each round waits four times as long as the last.
const ROUND_WAIT: Duration = Duration::from_secs(15);
/// Replicas keep the requests of a node that has crashed for this long.
const ROUND_WAIT_MAX: Duration = Duration::from_secs(240);
/// Time in which a round must read its keys.
pub(crate) const READ_WITHIN: Duration = Duration::from_secs(10);
/// A poll keeps its rounds only while this many times their memory is free, beside that of a
/// response.
const HEADROOM_FACTOR: usize = 16;
