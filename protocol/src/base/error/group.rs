//! The refusals of requests about groups, and the limits that they name.

use serde::{Deserialize, Serialize};

/// Why a request about a group was refused. The group has not changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum GroupRefusal {
    /// Users get the same refusal for a private group and for one that does not exist.
    #[error("forbidden: the group does not exist, or the caller lacks the role for this")]
    Denied,
    /// The policy's `create` does not name the kind.
    #[error("forbidden: the policy does not let the caller create groups of this kind")]
    MayNotCreate,
    /// The refusal that operators get instead of `Denied`.
    #[error("the group does not exist, or was deleted")]
    UnknownGroup,
    /// Ask an admin for a new invitation.
    #[error("the invitation is unknown, used, withdrawn or expired; ask for a new one")]
    InvitationInvalid,
    /// Also if the group has had so many removals that it cannot remember all.
    #[error("forbidden: the group is no longer open to the caller; ask an admin for an invitation")]
    Removed,
    /// The invitation stays valid.
    #[error("the invitation is for a verified e-mail address that the caller does not have")]
    EmailRequired,
    /// Make another member an admin first, or delete the group.
    #[error("a group must keep one admin; make another member an admin first")]
    LastAdmin,
    /// Only an invitation or an operator adds a member.
    #[error("the user is not a member of the group")]
    UnknownMember,
    /// Remove a member first.
    #[error("a group has at most {MEMBERS_COUNT_MAX} members")]
    TooManyMembers,
    /// Withdraw an invitation first.
    #[error("a group has at most {INVITATIONS_COUNT_MAX} open invitations")]
    TooManyInvitations,
    /// Leave a group first. `Mine` frees its place, an hour after the user joined it at the
    /// earliest.
    #[error("a user has at most {GROUPS_COUNT_MAX} groups")]
    TooManyGroups,
    /// Deleted groups count, too.
    #[error("the user has created as many groups of this kind as the policy allows")]
    TooManyCreated,
}

impl GroupRefusal {
    /// Returns the stable code for programs. docs/reference/errors.md lists all codes.
    #[must_use]
    pub const fn code(self) -> &'static str {
        match self {
            Self::Denied | Self::MayNotCreate | Self::Removed => "forbidden",
            Self::UnknownGroup => "not_found",
            Self::InvitationInvalid => "invitation_invalid",
            Self::EmailRequired => "email_required",
            Self::LastAdmin => "last_admin",
            Self::UnknownMember => "unknown_member",
            Self::TooManyMembers
            | Self::TooManyInvitations
            | Self::TooManyGroups
            | Self::TooManyCreated => "limit",
        }
    }
}

/// Most members of a group. With the other limits, its row fits into one consistent value.
pub const MEMBERS_COUNT_MAX: usize = 500;
/// Most open invitations of a group.
pub const INVITATIONS_COUNT_MAX: usize = 100;
/// Most groups of a user.
pub const GROUPS_COUNT_MAX: usize = 1_000;
