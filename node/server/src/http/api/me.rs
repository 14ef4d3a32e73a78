//! `/v1/me`: tells a caller its user id, which a page needs for the names of its collections and
//! keys, and stores the user's profile.
//!
//! Source: docs/design/login.md#profiles. Invariant: no response waits for the write of a profile,
//! or fails with it.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use axum::Json;
use axum::http::header::CACHE_CONTROL;
use axum::response::{IntoResponse, Response};
use shoal_protocol::client::{AccessRequest, ClientRequest, ClientResponse};
use shoal_protocol::conditional::{Change, Condition};
use shoal_protocol::policy::{Profile, UserId};
use tokio::time::Instant;

use super::access::AccessKeyspace;
use super::{HttpCaller, Problem};
use crate::json::reports;

/// Limits how often this node compares the profiles of its callers with the stored ones.
#[derive(Default)]
pub(in crate::http) struct RecentProfiles {
    /// When the last comparison began, and the hash of the profile if it has succeeded.
    users: BTreeMap<UserId, (Instant, Option<u64>)>,
    in_flight_count: usize,
}

pub(super) async fn show(caller: HttpCaller) -> Result<Response, Problem> {
    let response = caller.request(None, ClientRequest::Access(AccessRequest::Caller)).await?;
    let ClientResponse::Caller(info) = response else { return Err(Problem::unexpected_response()) };
    refresh_profile(&caller);
    Ok(([(CACHE_CONTROL, "no-store")], Json(reports::caller(&info))).into_response())
}

/// Begins to store the profile of a caller whose request has just succeeded, if that is a user and
/// it is due.
pub(super) fn refresh_profile(caller: &HttpCaller) {
    let Some(user) = caller.principal().and_then(|principal| principal.rights.user()) else {
        return;
    };
    let Some(privileged) = caller.with_all_rights() else { return };
    let id = user.id;
    let profile = Profile::from(user.clone());
    let mut hasher = DefaultHasher::new();
    profile.hash(&mut hasher);
    let hash = hasher.finish();

    if lock(&caller.site.profiles).begin(Instant::now(), id, hash) {
        tokio::spawn(async move {
            let stored = store(&privileged, id, &profile).await.map_err(Problem::into_detail);
            lock(&privileged.site.profiles).end(id, stored.is_ok().then_some(hash));
            if let Err(error) = stored {
                tracing::debug!(%error, "cannot store the profile of a user");
            }
        });
    }
}

async fn store(privileged: &HttpCaller, id: UserId, profile: &Profile) -> Result<(), Problem> {
    let access = AccessKeyspace::open(privileged).await?;
    if access.profile(id).await? == *profile {
        return Ok(());
    }
    access
        .change_profile(id, Change::Put { value: profile.encode(), condition: Condition::Always })
        .await
}

fn lock(profiles: &Mutex<RecentProfiles>) -> MutexGuard<'_, RecentProfiles> {
    profiles.lock().unwrap_or_else(PoisonError::into_inner)
}

impl RecentProfiles {
    /// Returns whether a comparison may begin. If so, `end` must follow.
    fn begin(&mut self, now: Instant, id: UserId, hash: u64) -> bool {
        let due = self.users.get(&id).map(|(at, stored)| {
            *at + if *stored == Some(hash) { EQUAL_AFTER } else { CHANGED_AFTER }
        });
        if due.is_some_and(|due| now < due) || self.in_flight_count == IN_FLIGHT_COUNT_MAX {
            return false;
        }
        if due.is_none() && self.users.len() == USERS_COUNT_MAX {
            self.users.clear();
        }
        self.users.insert(id, (now, None));
        self.in_flight_count += 1;
        true
    }

    fn end(&mut self, id: UserId, stored: Option<u64>) {
        self.in_flight_count -= 1;
        if let Some((_, hash)) = self.users.get_mut(&id) {
            *hash = stored;
        }
    }
}

/// An unchanged profile is compared again after this time, because a delete or a restore can have
/// removed it.
const EQUAL_AFTER: Duration = Duration::from_secs(3_600);
/// Least time between two writes for one user, who can have tokens with different names.
const CHANGED_AFTER: Duration = Duration::from_secs(10);
/// Most comparisons at a time. A user beyond that is compared at a later request. Guess. More would
/// add load when many users log in at once; with fewer, their profiles are stored later.
const IN_FLIGHT_COUNT_MAX: usize = 32;
/// Most users that a node remembers, with about 100 bytes each. A forgotten one costs one more
/// read.
const USERS_COUNT_MAX: usize = 1 << 15;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_of_profiles_are_bounded_for_each_user_and_for_the_node() {
        let mut recent = RecentProfiles::default();
        let now = Instant::now();
        let ada = UserId([0; 16]);
        assert!(recent.begin(now, ada, 1));
        recent.end(ada, Some(1));
        assert!(!recent.begin(now, ada, 2) && !recent.begin(now + CHANGED_AFTER, ada, 1));
        assert!(recent.begin(now + CHANGED_AFTER, ada, 2));
        recent.end(ada, None);
        assert!(recent.begin(now + 2 * CHANGED_AFTER, ada, 2), "a failed write is repeated");

        let begun = (1..=u8::MAX).filter(|byte| recent.begin(now, UserId([*byte; 16]), 1));
        assert_eq!(begun.count(), IN_FLIGHT_COUNT_MAX - 1);
    }
}
