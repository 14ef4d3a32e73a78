//! Explains what a caller may do at an address, for `shoal policy check` and
//! `POST /v1/policy/check`.
//!
//! Shape: `AccessCheck::group` names the one row that the verdicts need. The caller reads it, and
//! passes it to `verdicts`.
//! Invariant: a verdict comes from `Grant::allows`, which also decides requests.

use serde::Serialize;

use super::{GroupId, PUBLIC_ROLE};
use crate::access::{Action, ContentLimit, Grant, GroupStanding, Right, Rights, Verdict};
use crate::address::{KeyspaceName, decode_part};
use crate::error::RequestError;
use crate::group::Group;
use crate::placement::keyspace::{KeyspaceLayout, KeyspaceSpec};

/// A caller's rights, and a keyspace, a collection or a key.
#[derive(Debug)]
pub struct AccessCheck {
    rights: Rights,
    keyspace: KeyspaceName,
    is_consistent: bool,
    collection: Option<Vec<u8>>,
    key: Option<Vec<u8>>,
}

/// The verdict on one right.
#[derive(Debug, Serialize)]
pub struct ExplainedVerdict {
    /// `read`, `create`, `write` or `delete`.
    pub right: &'static str,
    /// Whether a grant gives the right. If that limits the fields, `reason` says so.
    pub allowed: bool,
    /// The grant, or what the caller lacks, as a text for people.
    pub reason: String,
}

impl AccessCheck {
    /// Creates the check of `path`, which is the percent-encoded rest of an address after its
    /// keyspace.
    ///
    /// # Errors
    /// `bad_request`: the path has more parts than the keyspace's layout.
    pub fn new(
        rights: Rights,
        keyspace: KeyspaceName,
        spec: KeyspaceSpec,
        path: &str,
    ) -> Result<Self, RequestError> {
        let mut parts = path.split_terminator('/').map(decode_part);
        let collection = match spec.layout {
            KeyspaceLayout::Collection => parts.next(),
            KeyspaceLayout::Key => None,
        };
        let key = parts.next();
        if parts.next().is_some() {
            let reason = format!("the address has too many parts for the keyspace `{keyspace}`");
            return Err(RequestError::BadRequest { reason });
        }
        Ok(Self { rights, keyspace, is_consistent: spec.kind.has_versions(), collection, key })
    }

    /// Returns the kind and the id of the group on which a verdict depends.
    #[must_use]
    pub fn group(&self) -> Option<(&str, GroupId)> {
        RIGHTS.into_iter().find_map(|(_, right)| match self.rights.decide(self.action(right)) {
            Verdict::DependsOn { kind, group } => Some((kind, group)),
            Verdict::Allowed | Verdict::Forbidden => None,
        })
    }

    /// Returns the verdicts on read, create, write and delete. `row` is that of `group`, if it
    /// exists.
    #[must_use]
    pub fn verdicts(&self, row: Option<&Group>) -> [ExplainedVerdict; 4] {
        RIGHTS.map(|(name, right)| {
            let verdict = self.verdict(right, row);
            ExplainedVerdict {
                right: name,
                allowed: verdict.is_ok(),
                reason: verdict.unwrap_or_else(|reason| reason),
            }
        })
    }

    /// Returns the reason for which a right is given, or else that for which it is not.
    fn verdict(&self, right: Right, row: Option<&Group>) -> Result<String, String> {
        let own = self.allowing(&self.rights, right);
        let adds = |role: &&str| self.allowing(&self.with_role(role), right) != own;
        let enough: Vec<&str> = self.roles().filter(adds).collect();
        let own = own.map(|grant| cause(&grant, right));
        let Some((kind, id)) = self.group().filter(|_| !enough.is_empty()) else {
            return own.ok_or_else(|| self.why_forbidden(right));
        };
        let Some(row) = row.filter(|row| row.kind == kind && !row.is_deleted) else {
            return own.ok_or_else(|| format!("the {kind} {id} does not exist"));
        };

        let role = self.rights.user().and_then(|user| row.role_of(user.id));
        let member = role.map_or_else(|| "no role".to_owned(), |role| format!("the role {role}"));
        let visibility = if row.is_public { "published" } else { "private" };
        let standing = format!("the caller has {member} in the {visibility} {kind} {id}");
        let rights =
            self.rights.with_groups([(kind, id, GroupStanding { role, is_public: row.is_public })]);
        match self.allowing(&rights, right) {
            Some(grant) => Ok(format!("{}; {standing}", cause(&grant, right))),
            None => Err(format!("it needs the role {}; {standing}", enough.join(" or "))),
        }
    }

    /// Returns the first grant that gives a right, and prefers one without `fields=`.
    fn allowing(&self, rights: &Rights, right: Right) -> Option<Grant> {
        // By address alone, a `write` with `fields=` only creates. The rest depends on the content.
        let is_by_content =
            right == Right::Write || (right == Right::Delete && !self.is_consistent);
        let gives = |grant: &Grant| {
            grant.allows(self.action(right))
                || (is_by_content
                    && grant.right() == Right::Write
                    && grant.allows(self.action(Right::Create)))
        };
        rights
            .describe()
            .grants
            .into_iter()
            .filter(gives)
            .min_by_key(|grant| grant.content.is_some())
    }

    /// Explains a refusal that no role could change, and names a grant that comes close.
    fn why_forbidden(&self, right: Right) -> String {
        let mut grants = self.rights.describe().grants;
        grants.extend(self.roles().flat_map(|role| self.with_role(role).describe().grants));
        // An insert reads nothing, and so is compared without its keys.
        grants.retain(|grant| {
            let reading = Grant { right: Right::Read, ..grant.clone() };
            reading.allows(self.action(Right::Read))
        });

        if let Some(grant) = grants.iter().find(|grant| grant.allows(self.action(Right::Create))) {
            format!("`{grant}` covers this address, but does not include this right")
        } else if let Some(grant) =
            grants.iter().find(|grant| grant.keys.is_some() && grant.right().includes(right))
        {
            format!("`{grant}` covers only the keys of that form, in exactly that collection")
        } else {
            "no grant covers this address, in any role that the caller can have".into()
        }
    }

    /// Returns the roles that the caller could have in the group.
    fn roles(&self) -> impl Iterator<Item = &str> {
        let roles = self.group().and_then(|(kind, _)| self.rights.policy()?.file().group.get(kind));
        let is_user = self.rights.user().is_some();
        roles
            .into_iter()
            .flatten()
            .map(|(role, _)| role.as_str())
            .filter(move |role| is_user || *role == PUBLIC_ROLE)
    }

    fn with_role(&self, role: &str) -> Rights {
        let standing = GroupStanding { role: Some(role), is_public: role == PUBLIC_ROLE };
        self.rights.with_groups(self.group().map(|(kind, id)| (kind, id, standing)))
    }

    fn action(&self, right: Right) -> Action<'_> {
        Action {
            right,
            keyspace: &self.keyspace,
            collection: self.collection.as_deref(),
            key: self.key.as_deref(),
        }
    }
}

fn cause(grant: &Grant, right: Right) -> String {
    match grant.content.as_ref().filter(|_| right != Right::Read) {
        Some(ContentLimit::Files(rule)) => format!("by `{grant}`, for files that meet `{rule}`"),
        Some(ContentLimit::Fields(set)) => {
            format!("by `{grant}`, if that changes only the fields of `{set}`")
        }
        None => format!("by `{grant}`"),
    }
}

const RIGHTS: [(&str, Right); 4] = [
    ("read", Right::Read),
    ("create", Right::Create),
    ("write", Right::Write),
    ("delete", Right::Delete),
];

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;

    use super::*;
    use crate::group::GroupMember;
    use crate::object::Conflict;
    use crate::placement::keyspace::KeyspaceKind;
    use crate::policy::{Policy, Profile};

    fn policy() -> Arc<Policy> {
        let file = json!({
            "issuer": {
                "main": { "url": "https://a", "audience": "a", "grants": ["write:app/user:{user}", "read:app/org:{claim.org}"] },
                "other": { "url": "https://b", "audience": "a" },
            },
            "group": { "site": {
                "author": ["create:app/site:{group}:notes"],
                "editor": ["write:app/site:{group}:notes fields=note"],
                "admin": ["delete:app/site:{group}"],
            } },
            "fields": { "note": { "title": "string" } },
        });
        Arc::new(Policy::from_json(&file.to_string()).unwrap())
    }

    #[test]
    fn verdicts_tell_create_from_write_and_name_the_limit_on_fields() {
        let policy = policy();
        let id = policy.user_id("main", "ada").unwrap();
        let rights = Rights::under(&policy, policy.presume(id, &Profile::default()).0);
        let spec =
            KeyspaceSpec::new(KeyspaceLayout::Collection, KeyspaceKind::merging(Conflict::Lww));
        let path = format!("site:{}:notes/1", GroupId([7; 16]));
        let check =
            AccessCheck::new(rights, KeyspaceName::new("app").unwrap(), spec, &path).unwrap();
        let verdicts = |role: &str| {
            let members = [(id, GroupMember { role: role.into(), inviter: None })].into();
            check.verdicts(Some(&Group { kind: "site".into(), members, ..Group::default() }))
        };

        assert_eq!(verdicts("author").map(|one| one.allowed), [true, true, false, false]);
        assert_eq!(verdicts("admin").map(|one| one.allowed), [true, false, false, true]);
        assert!(verdicts("author")[2].reason.starts_with("it needs the role editor;"));
        assert!(verdicts("editor")[2].reason.contains("only the fields of `note`"));
        assert!(
            check
                .verdicts(None)
                .iter()
                .all(|one| !one.allowed && one.reason.ends_with("does not exist"))
        );
    }

    #[test]
    fn a_profile_gives_the_grants_of_a_token_except_those_from_claims() {
        let policy = policy();
        let claims = json!({ "sub": "ada", "preferred_username": format!("\u{1b}a{}", "ä".repeat(99)), "email": "a@b" });
        let (user, grants) = policy.identify("main", claims.as_object().unwrap()).unwrap();
        assert_eq!((&user.name, &user.email), (&Some(format!("a{}", "ä".repeat(63))), &None));

        let profile = Profile::decode(user.id, Some(&Profile::from(user.clone()).encode()));
        let (presumed, notes) = policy.presume(user.id, &profile);
        assert_eq!(presumed.grants, grants);
        assert!(notes.concat().contains("{claim.org}"), "{notes:?}");
        assert!(policy.presume(user.id, &Profile::default()).0.grants.is_empty());
    }
}
