//! Users and all groups, as a service sees them. These are rows of the keyspace `access`.
//!
//! Source: docs/guides/login.md; docs/design/login.md#profiles.

use std::str::FromStr;

use futures_core::Stream;
use futures_util::TryStreamExt;
use futures_util::future::{ready, try_join_all};
use shoal_protocol::conditional::Condition;
use shoal_protocol::error::RequestError;
use shoal_protocol::group::{AccessRow, Group, Membership, UserGroups};
use shoal_protocol::object::{Value, View};
use shoal_protocol::policy::{ACCESS_KEYSPACE, GroupId, Profile, UserId};

use super::{Client, Keyspace, Row};
use crate::error::Error;

impl Client {
    /// Returns the profile of each user who has logged in. [`Profile::matches`] searches them.
    ///
    /// # Errors
    /// `forbidden` without `read:access`, or `unknown_keyspace` without a policy.
    pub async fn users(
        &self,
    ) -> Result<impl Stream<Item = Result<Profile, Error>> + Send + Unpin + use<>, Error> {
        let rows = self.keyspace(ACCESS_KEYSPACE).await?.scan().prefix(Profile::PREFIX).rows();
        Ok(rows.try_filter_map(|row| {
            let id = id_in(&row, Profile::PREFIX);
            ready(Ok(id.map(|id| Profile::decode(id, value_in(&row)))))
        }))
    }

    /// Returns the id of a user, also before the first login. `issuer` is its name in the policy.
    ///
    /// # Errors
    /// `forbidden` without `read:*`; `bad_request` for an unknown issuer.
    pub async fn user_id(&self, issuer: &str, subject: &str) -> Result<UserId, Error> {
        let id = self.policy().await?.user_id(issuer, subject);
        Ok(id.map_err(|reason| RequestError::BadRequest { reason })?)
    }

    /// Deletes the profile of a user, but neither its memberships nor its data.
    ///
    /// # Errors
    /// `forbidden` without `write:access`. After `unknown`, call it again.
    pub async fn delete_user(&self, user: UserId) -> Result<(), Error> {
        let access = self.keyspace(ACCESS_KEYSPACE).await?;
        access.versioned(Profile::key(user))?.delete(Condition::Always).await
    }

    /// Returns all groups, also deleted ones.
    ///
    /// # Errors
    /// As for [`users`](Self::users).
    pub async fn groups(
        &self,
    ) -> Result<impl Stream<Item = Result<(GroupId, Group), Error>> + Send + Unpin + use<>, Error>
    {
        let rows = self.keyspace(ACCESS_KEYSPACE).await?.scan().prefix(Group::PREFIX).rows();
        Ok(rows.try_filter_map(|row| {
            let group = value_in(&row).and_then(Group::decode);
            ready(Ok(id_in(&row, Group::PREFIX).zip(group)))
        }))
    }

    /// Returns the groups of a user, with its role in each.
    ///
    /// # Errors
    /// As for [`users`](Self::users). It fails if any group cannot be read, because a service that
    /// erases a user relies on the whole list.
    pub async fn groups_of(&self, user: UserId) -> Result<Vec<Membership>, Error> {
        let access = self.keyspace(ACCESS_KEYSPACE).await?;
        let noted = read_row::<UserGroups>(&access, user).await?.unwrap_or_default();
        // The user's row only says where to look. Each group's own row decides about membership.
        let noted: Vec<GroupId> = noted.groups.into_keys().collect();

        let mut memberships = Vec::new();
        for some in noted.chunks(READS_IN_FLIGHT) {
            let reads: Vec<_> = some.iter().map(|id| read_row::<Group>(&access, *id)).collect();
            for (id, group) in some.iter().zip(try_join_all(reads).await?) {
                memberships.extend(group.and_then(|group| group.membership(*id, user)));
            }
        }
        Ok(memberships)
    }
}

/// Returns a row; `None` if it is absent or malformed.
async fn read_row<T: AccessRow>(access: &Keyspace, id: T::Id) -> Result<Option<T>, Error> {
    let key = access.versioned(T::key(id))?;
    Ok(key.read().await?.stored().and_then(T::decode))
}

fn id_in<Id: FromStr>(row: &Row, prefix: &str) -> Option<Id> {
    str::from_utf8(&row.key).ok()?.strip_prefix(prefix)?.parse().ok()
}

fn value_in(row: &Row) -> Option<&Value> {
    if let Some(View::Register { values }) = &row.view { values.first() } else { None }
}

/// Groups of one user that are read at a time. Guess: all groups of a usual user. Fewer need more
/// round trips, and more put a larger burst of Paxos reads on the nodes.
const READS_IN_FLIGHT: usize = 16;
