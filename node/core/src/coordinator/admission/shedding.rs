//! Load shedding: limits the open requests of a credential whose requests time out.
//!
//! Once the queues are longer than clients wait, all work is wasted, and the clients' retries keep the queues long. So when
//! timeouts outnumber responses, the coordinator sets a *concurrency limit*, and refuses further requests before they cost
//! anything. Responses raise the limit, and timeouts lower it. It needs no estimate of what a request costs.
//! Source: docs/design/admission.md#load-shedding; Bronson et al., Metastable Failures in Distributed Systems (2021).
//! Invariants: without timeouts, nothing is stored or refused here. Each `Permit` is ended once.

use std::collections::BTreeMap;
use std::time::Duration;

use shoal_protocol::client::DataRequest;
use shoal_protocol::id::{PARTITIONS_COUNT, Tenant};
use shoal_protocol::time::Instant;

use crate::admission::Shares;
use crate::task::Call;

/// The credentials and classes that have had a timeout lately.
#[derive(Debug, Default)]
pub(crate) struct Shedding(BTreeMap<(u64, RequestClass), Limiter>);

/// Each class has its own limit, so that quick reads neither hide slow queries nor are refused for them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RequestClass {
    Read,
    Write,
    Proposal,
    Batch,
    Page,
    NewWatch,
}

/// A client's request that was admitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Permit {
    tenant: Tenant,
    class: RequestClass,
    arrived: Instant,
    deadline: Instant,
    /// Whether it was admitted under a limit.
    pub(crate) is_counted: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum PermitEnd {
    Responded,
    /// Another part of admission control has refused the request.
    Refused,
    ClientGone,
}

#[derive(Debug)]
struct Limiter {
    state: LimiterState,
    /// When the state expires.
    until: Instant,
    /// The counted permits.
    open: Shares,
}

#[derive(Debug)]
enum LimiterState {
    /// Counts the timeouts, less the responses.
    Observing { since: Instant, timeouts_count: usize },
    Limiting {
        /// The limit, in eighths of a request.
        eighths: usize,
        /// How long the client of the last timeout has waited.
        timeout: Duration,
        is_full: bool,
    },
}

impl Shedding {
    /// Admits a request, or returns `None` if it must be refused. `abandoned_count` returns the number of the tenant's pages
    /// that replicas still read for clients that have gone.
    pub(crate) fn admit<R>(
        &mut self,
        now: Instant,
        class: RequestClass,
        call: &Call<R>,
        abandoned_count: impl FnOnce(Tenant) -> usize,
    ) -> Option<Permit> {
        let tenant = call.account.tenant();
        let permit = Permit { tenant, class, arrived: now, deadline: call.deadline, is_counted: false };
        let limiter = self.0.get_mut(&(tenant.credential, class)).filter(|limiter| now < limiter.until);
        let Some(Limiter { state: LimiterState::Limiting { eighths, is_full, .. }, until, open }) = limiter else {
            return Some(permit);
        };

        let abandoned_count = if class == RequestClass::Page { abandoned_count(tenant) } else { 0 };
        let (limit, count) = (*eighths / 8, open.total() + abandoned_count);
        // Places are given out in runs. The items of an HTTP batch arrive singly, and every batch would lose some otherwise.
        *is_full = count >= if *is_full { limit - limit / 4 } else { limit };
        let has_few = open.of(tenant).subject + abandoned_count < class.count_min();
        let fits_reserve = has_few && count < limit + RESERVE_SUBJECTS_COUNT * class.count_min();
        if *is_full && !fits_reserve {
            *until = now + STATE_LASTS;
            return None;
        }
        open.add(tenant, 1);
        Some(Permit { is_counted: true, ..permit })
    }

    /// Notes how a request has ended.
    pub(crate) fn end(&mut self, now: Instant, permit: Permit, end: PermitEnd) {
        let (key, waited) = ((permit.tenant.credential, permit.class), now.since(permit.arrived));
        // A replica can give a request up shortly before its coordinator would.
        let is_timeout =
            waited >= TIMEOUT_MIN && (matches!(end, PermitEnd::ClientGone) || permit.deadline <= now + waited / 8);
        if is_timeout && !self.0.contains_key(&key) {
            self.0.retain(|_, limiter| limiter.is_needed(now));
            let state = LimiterState::Observing { since: now, timeouts_count: 0 };
            self.0.insert(key, Limiter { state, until: now + STATE_LASTS, open: Shares::default() });
        }

        let Some(limiter) = self.0.get_mut(&key) else { return };
        if permit.is_counted {
            limiter.open.remove(permit.tenant, 1);
        }
        if is_timeout {
            limiter.on_timeout(now, permit);
        } else if matches!(end, PermitEnd::Responded) {
            limiter.on_response(now, permit);
        }
        if !limiter.is_needed(now) {
            self.0.remove(&key);
        }
    }

    /// Lifts all limits, because a failure explains the timeouts.
    pub(crate) fn reset(&mut self, now: Instant) {
        for limiter in self.0.values_mut() {
            limiter.until = now;
        }
    }

    /// Returns the number of counted permits.
    pub(crate) fn open_count(&self) -> usize {
        self.0.values().map(|limiter| limiter.open.total()).sum()
    }
}

impl Limiter {
    fn is_needed(&self, now: Instant) -> bool {
        now < self.until || self.open.total() > 0
    }

    fn on_timeout(&mut self, now: Instant, permit: Permit) {
        if self.until <= now {
            self.state = LimiterState::Observing { since: now, timeouts_count: 0 };
        }
        let (waited, eighths_min) = (now.since(permit.arrived), 8 * permit.class.count_min());
        match &mut self.state {
            LimiterState::Observing { since, timeouts_count } => {
                self.until = now + STATE_LASTS;
                *timeouts_count = (*timeouts_count + 1).min(TIMEOUTS_COUNT_MAX);
                if *timeouts_count == TIMEOUTS_COUNT_MAX && now.since(*since) >= OBSERVATION_MIN {
                    self.state = LimiterState::Limiting { eighths: eighths_min, timeout: waited, is_full: false };
                }
            }
            LimiterState::Limiting { eighths, timeout, .. } if permit.is_counted => {
                *eighths = (*eighths - 8).max(eighths_min);
                *timeout = waited;
            }
            LimiterState::Limiting { .. } => {}
        }
    }

    fn on_response(&mut self, now: Instant, permit: Permit) {
        match &mut self.state {
            LimiterState::Observing { timeouts_count: 0 | 1, .. } => self.until = now,
            LimiterState::Observing { timeouts_count, .. } => *timeouts_count -= 1,
            // Slow responses must raise it, too, or requests that are slow without any queue would be refused for ever.
            LimiterState::Limiting { eighths, timeout, .. } if permit.is_counted => {
                *eighths += if now.since(permit.arrived) < *timeout / 4 { 8 } else { 1 };
            }
            LimiterState::Limiting { .. } => {}
        }
    }
}

impl RequestClass {
    /// Returns the class of a request; `None` if it is never shed. A watch with a cursor waits on purpose, and a backup
    /// limits its own requests.
    pub(crate) fn of(request: &DataRequest) -> Option<Self> {
        match request {
            DataRequest::Get(_) | DataRequest::GetPart(..) => Some(Self::Read),
            DataRequest::Write(_)
            | DataRequest::Operate(_)
            | DataRequest::OperateOnCopy(_)
            | DataRequest::Numbered { .. } => Some(Self::Write),
            DataRequest::Propose(_) | DataRequest::ProposeOnce(_) => Some(Self::Proposal),
            DataRequest::Scan(_) | DataRequest::Find(_) => Some(Self::Page),
            DataRequest::Watch(watch) => watch.cursor.is_none().then_some(Self::NewWatch),
            DataRequest::Backup(_) => None,
        }
    }

    /// Returns the lowest limit. Guess: a slow cluster serves so many requests of each node within a second.
    const fn count_min(self) -> usize {
        match self {
            Self::Read | Self::Write | Self::Proposal => 16,
            Self::Batch | Self::Page => 2,
            // One watch of a keyspace.
            Self::NewWatch => PARTITIONS_COUNT as usize,
        }
    }
}

/// A shorter wait is no sign of a queue. Guess: longer than a request takes beside a costly tenant.
const TIMEOUT_MIN: Duration = Duration::from_millis(100);
/// The excess of timeouts over responses at which a limit is set. Guess: rare by chance.
const TIMEOUTS_COUNT_MAX: usize = 8;
/// The least time from the first timeout to a limit. A client that exits gives up all its requests within less.
const OBSERVATION_MIN: Duration = Duration::from_millis(500);
/// How long timeouts are remembered, and how long a limit lasts after its last refusal. Guess: longer than pauses between retries.
const STATE_LASTS: Duration = Duration::from_secs(5);
/// So many subjects can have `count_min` requests beyond the limit, so that a few cannot lock out the others.
const RESERVE_SUBJECTS_COUNT: usize = 16;
