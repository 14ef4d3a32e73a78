//! Groups: creates them, invites users, and changes members.
//!
//! Source: docs/guides/login.md#groups. Invariant: all attempts of one call count once.

use shoal_protocol::client::{AccessRequest, ClientRequest, ClientResponse};
use shoal_protocol::conditional::{IdempotencyKey, Stamp};
use shoal_protocol::error::RequestError;
use shoal_protocol::group::{
    Group, GroupChange, GroupRequest, GroupResponse, INVITATION_S_MAX, InvitationSecret,
    Membership, Memberships, Nonce,
};
use shoal_protocol::policy::{GroupId, UserId};

use super::Client;
use super::operate::not_a;
use crate::error::Error;
use crate::retry::Repeat;

impl Client {
    /// Creates a group of a kind in the policy. A user becomes its admin. The group of a service,
    /// which needs `write:access`, has no members.
    ///
    /// # Errors
    /// `forbidden` or `limit`, by the policy's `create`. After `unknown`, see
    /// [`my_groups`](Self::my_groups).
    pub async fn create_group(&self, kind: &str) -> Result<Membership, Error> {
        let response = self
            .group_request(GroupRequest::Create { kind: kind.into(), nonce: Nonce(random()?) })
            .await?;
        if let GroupResponse::Joined(membership) = response {
            Ok(membership)
        } else {
            Err(not_a("membership"))
        }
    }

    /// Returns the groups of the caller, which must be a user.
    ///
    /// # Errors
    /// `unavailable`: the user's own row cannot be read.
    pub async fn my_groups(&self) -> Result<Memberships, Error> {
        let response = self.group_request(GroupRequest::Mine).await?;
        if let GroupResponse::Mine(mine) = response {
            Ok(mine)
        } else {
            Err(not_a("list of groups"))
        }
    }

    /// Returns a group with its members; for admins and operators also with its invitations.
    ///
    /// # Errors
    /// `forbidden` for a user that is no member. An operator gets `not_found` if the group does not
    /// exist.
    pub async fn show_group(&self, group: GroupId) -> Result<Group, Error> {
        let response = self.group_request(GroupRequest::Show { group }).await?;
        if let GroupResponse::Shown { group, .. } = response {
            Ok(group)
        } else {
            Err(not_a("group"))
        }
    }

    /// Joins a group of a kind that the policy has opened. The caller must be a user.
    ///
    /// # Errors
    /// `forbidden`: the group does not exist, is not open, or has removed the caller. `limit`: it
    /// is full.
    pub async fn join_group(&self, group: GroupId) -> Result<Membership, Error> {
        let response =
            self.once(|idempotency_key| GroupRequest::Join { group, idempotency_key }).await?;
        if let GroupResponse::Joined(membership) = response {
            Ok(membership)
        } else {
            Err(not_a("membership"))
        }
    }

    /// Returns a new secret, with which `uses_count` users (1 to 500) can join within 7 days by
    /// [`GroupChange::Accept`]. With `email`, it admits one user, who must have that verified
    /// address.
    ///
    /// # Errors
    /// As for [`change_group`](Self::change_group).
    pub async fn invite(
        &self,
        group: GroupId,
        role: &str,
        email: Option<&str>,
        uses_count: u16,
    ) -> Result<InvitationSecret, Error> {
        let secret = InvitationSecret(random()?);
        let role = role.into();
        let email = email.map(String::from);
        let invite = GroupChange::Invite {
            invitation: secret.id(),
            role,
            email,
            expires_in_s: INVITATION_S_MAX,
            uses_count,
        };
        self.change_group(group, invite).await.map(|()| secret)
    }

    /// Adds a user without an invitation, or changes the role of a member. Adding needs the grant
    /// `write:access`.
    ///
    /// # Errors
    /// As for [`change_group`](Self::change_group). The admin of a group gets `unknown_member`, and
    /// must invite the user.
    pub async fn add_member(&self, group: GroupId, user: UserId, role: &str) -> Result<(), Error> {
        self.change_group(group, GroupChange::SetRole { user, role: role.into() }).await
    }

    /// Changes a group. New rights apply at once; old ones end within the policy's `revoke_within`.
    ///
    /// # Errors
    /// Those of [`GroupRefusal`](crate::GroupRefusal), or `bad_request` for an unknown role. After
    /// `unknown`, call it again.
    pub async fn change_group(&self, group: GroupId, change: GroupChange) -> Result<(), Error> {
        let request = |idempotency_key| GroupRequest::Change {
            group,
            change: change.clone(),
            idempotency_key,
        };
        self.once(request).await.map(drop)
    }

    /// Sends a change with an idempotency key.
    async fn once(
        &self,
        request: impl Fn(Option<IdempotencyKey>) -> GroupRequest,
    ) -> Result<GroupResponse, Error> {
        let key = IdempotencyKey {
            slot: u64::from_le_bytes(random()?),
            stamp: Stamp::of(self.engine.clock.now().wall),
        };
        match self.group_request(request(Some(key))).await {
            // The idempotency key's timestamp was not accepted, so no attempt was applied. The node
            // now chooses the key: for a busy group, one from this client could be too old again
            // when it arrives.
            Err(Error::Request(RequestError::IdempotencyKeyRefused { .. })) => {
                self.group_request(request(None)).await
            }
            result => result,
        }
    }

    async fn group_request(&self, request: GroupRequest) -> Result<GroupResponse, Error> {
        let repeat = match request {
            GroupRequest::Show { .. } | GroupRequest::Mine => Repeat::Reads,
            GroupRequest::Change { idempotency_key: None, .. }
            | GroupRequest::Join { idempotency_key: None, .. } => Repeat::CountsAgain,
            GroupRequest::Change { .. }
            | GroupRequest::Join { .. }
            | GroupRequest::Create { .. } => Repeat::CountsOnce,
        };
        let request = ClientRequest::Access(AccessRequest::Group(Box::new(request)));
        let response = self.engine.cluster_request(request, repeat).await?;
        if let ClientResponse::Group(response) = response {
            Ok(*response)
        } else {
            Err(not_a("group"))
        }
    }
}

pub(super) fn random<const N: usize>() -> Result<[u8; N], Error> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes)
        .map_err(|error| Error::Config { reason: format!("cannot get random bytes: {error}") })?;
    Ok(bytes)
}
