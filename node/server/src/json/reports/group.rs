//! Groups as JSON.

use serde_json::{Value, json};
use shoal_protocol::group::{Group, InvitationSecret, Membership};
use shoal_protocol::policy::GroupId;

/// Returns a group with its members and invitations. `role` is the caller's.
#[must_use]
pub fn document(id: GroupId, group: &Group, role: Option<&str>) -> Value {
    let members = group.members.iter().map(|(user, member)| {
        json!({
            "user": user.to_string(),
            "role": member.role,
            "inviter": member.inviter.map(|user| user.to_string()),
        })
    });
    let invitations = group.invitations.iter().map(|(id, open)| {
        json!({
            "id": id.to_string(),
            "role": open.role,
            "inviter": open.inviter.map(|user| user.to_string()),
            "expires_at_ms": open.expires_at,
            "email": open.email,
            "uses": open.further_uses_count + 1,
        })
    });
    json!({
        "id": id.to_string(),
        "kind": group.kind,
        "role": role,
        "public": group.is_public,
        "deleted": group.is_deleted,
        "members": Value::from_iter(members),
        "invitations": Value::from_iter(invitations),
    })
}

/// Returns a group as the list of all groups shows it.
pub(crate) fn summary(id: GroupId, group: &Group) -> Value {
    let members_count = if group.is_deleted { 0 } else { group.members.len() };
    json!({
        "id": id.to_string(),
        "kind": group.kind,
        "public": group.is_public,
        "deleted": group.is_deleted,
        "members_count": members_count,
    })
}

/// Returns a new invitation.
#[must_use]
pub fn invited(group: GroupId, secret: InvitationSecret) -> Value {
    json!({
        "id": secret.id().to_string(),
        "group": group.to_string(),
        "secret": secret.to_string(),
    })
}

/// Returns a group as its caller lists it.
#[must_use]
pub fn membership(Membership { id, kind, role, is_public }: &Membership) -> Value {
    json!({ "id": id.to_string(), "kind": kind, "role": role, "public": is_public })
}
