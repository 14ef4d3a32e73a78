//! Credentials as replicated records.
//!
//! Shape: id -> credential, and the ids that were revoked. A revocation is permanent and removes
//! the record. So a revoked credential never comes back from a node that has not heard of the
//! revocation.
//! Weights and quotas belong to names, and outlive a revocation, so that a replaced token keeps
//! them.
//! Source: docs/design/security.md#access. Invariant: no id is in both.

use std::collections::BTreeMap;

use crdts::{CvRDT, GSet};
use shoal_protocol::access::{Credential, LimitsChange, Proof, TenantLimits};
use shoal_protocol::error::RequestError;
use shoal_protocol::id::CredentialId;

/// All credentials ever.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Credentials {
    pub(super) records: BTreeMap<CredentialId, Credential>,
    pub(super) revoked: GSet<CredentialId>,
    /// The limits that were set for each name, with their revision. The larger pair wins.
    pub(super) limits: BTreeMap<String, (u64, TenantLimits)>,
}

impl Credentials {
    pub(super) fn join(&mut self, other: &Self) {
        self.revoked.merge(other.revoked.clone());
        for (id, theirs) in &other.records {
            // Two nodes registered the same id with different grants at the same time. The larger
            // record wins on every node.
            let mine = self.records.entry(*id).or_insert_with(|| theirs.clone());
            if *theirs > *mine {
                *mine = theirs.clone();
            }
        }
        self.records.retain(|id, _| !self.revoked.contains(id));
        for (name, theirs) in &other.limits {
            let mine = self.limits.entry(name.clone()).or_insert(*theirs);
            *mine = *theirs.max(mine);
        }
    }

    /// Returns the limits of a name, and their revision.
    pub(super) fn limits_of(&self, name: &str) -> (u64, TenantLimits) {
        self.limits.get(name).copied().unwrap_or_default()
    }

    /// Changes the limits of a name, and returns their new revision.
    pub(super) fn set_limits(
        &mut self,
        name: &str,
        change: LimitsChange,
    ) -> Result<u64, RequestError> {
        if !self.records.values().any(|credential| credential.name == name) {
            return Err(RequestError::BadRequest {
                reason: "no token or signing key has this name; see `shoal token list`".into(),
            });
        }
        let (revision, limits) = self.limits_of(name);
        let revision = revision.saturating_add(1);
        self.limits.insert(name.into(), (revision, change.applied_to(limits)?));
        Ok(revision)
    }

    /// Registers a credential, unless it is already registered.
    pub(super) fn add(&mut self, credential: Credential) -> Result<CredentialId, RequestError> {
        credential.check()?;
        let id = credential.id();
        let wrong = |reason: &str| Err(RequestError::BadRequest { reason: reason.into() });
        match self.records.get(&id) {
            Some(known) if *known == credential => return Ok(id),
            Some(_) => {
                return wrong(
                    "the credential is already registered with another name or other grants",
                );
            }
            None if self.revoked.contains(&id) => {
                return wrong("the credential was revoked; create a new one");
            }
            None => {}
        }
        if let Some(other) = self.records.values().find(|other| can_share_users(&credential, other))
        {
            return wrong(&format!(
                "this name could give the same user ids as the signing key `{}`; choose another name",
                other.name
            ));
        }
        let count = self.records.len() + self.revoked.read().len();
        if count >= CREDENTIALS_COUNT_MAX {
            let actual = count as u64 + 1;
            let max = CREDENTIALS_COUNT_MAX as u64;
            return Err(RequestError::Limit { limit: "credentials".into(), actual, max });
        }
        self.records.insert(id, credential);
        Ok(id)
    }

    pub(super) fn revoke(&mut self, id: CredentialId) -> Result<(), RequestError> {
        if self.records.remove(&id).is_none() && !self.revoked.contains(&id) {
            return Err(RequestError::UnknownCredential { id });
        }
        self.revoked.insert(id);
        Ok(())
    }
}

/// Returns whether two signing keys have different names, and can still give two users the same
/// principal, `user SUB of KEY`.
fn can_share_users(one: &Credential, other: &Credential) -> bool {
    let are_keys =
        [one, other].iter().all(|credential| matches!(credential.proof, Proof::SigningKey(_)));
    let one = format!(" of {}", one.name);
    let other = format!(" of {}", other.name);
    are_keys && one != other && (one.ends_with(&other) || other.ends_with(&one))
}

/// Most credentials ever registered, including revoked ones. They are meant for services and keys.
/// Users get signed tokens, which are not stored.
const CREDENTIALS_COUNT_MAX: usize = 1_000;

#[cfg(test)]
mod tests {
    use super::*;

    fn credential(proof: u8, grant: &str) -> Credential {
        let grants = vec![grant.parse().unwrap()];
        Credential { name: "a".into(), proof: Proof::Token([proof; 32]), grants, expires_at: None }
    }

    #[test]
    fn a_revoked_credential_never_comes_back() {
        let mut one = Credentials::default();
        let id = one.add(credential(1, "read:app")).unwrap();
        let mut other = one.clone();
        assert_eq!(one.revoke(id), Ok(()));
        assert_eq!(one.revoke(id), Ok(()), "revoking twice is not an error");
        assert!(one.add(credential(1, "read:app")).is_err());
        other.join(&one);
        one.join(&other);
        assert!(one.records.is_empty() && one == other);
        assert_eq!(
            one.revoke(CredentialId(5)),
            Err(RequestError::UnknownCredential { id: CredentialId(5) })
        );
    }

    #[test]
    fn a_signing_key_is_refused_if_its_users_could_pass_for_those_of_another_key() {
        let key = |number, name: &str| Credential {
            name: name.into(),
            proof: Proof::SigningKey([number; 32]),
            ..credential(0, "read:app")
        };
        for (first, second, is_accepted) in [
            ("shop", "partners of shop", false),
            ("partners of shop", "shop", false),
            ("shop", "of shop", false),
            ("shop", "shop", true),
            ("shop", "workshop", true),
        ] {
            let mut credentials = Credentials::default();
            credentials.add(key(1, first)).unwrap();
            assert_eq!(credentials.add(key(2, second)).is_ok(), is_accepted, "{first}, {second}");
        }
    }

    #[test]
    fn concurrent_registrations_of_one_credential_converge() {
        let mut one = Credentials::default();
        let mut other = Credentials::default();
        one.add(credential(1, "read:app")).unwrap();
        other.add(credential(1, "write:app")).unwrap();
        let before = one.clone();
        one.join(&other);
        other.join(&before);
        assert_eq!(one, other);
        assert!(
            one.add(credential(1, "admin:app")).is_err(),
            "the grants of a registered credential do not change"
        );
    }

    #[test]
    fn limits_change_one_by_one_converge_and_outlive_the_token() {
        let mut one = Credentials::default();
        let rate = |rate| LimitsChange { rate: Some(rate), ..LimitsChange::default() };
        assert!(one.set_limits("a", rate(5)).is_err(), "the name is unknown");
        let id = one.add(credential(1, "read:app")).unwrap();
        for invalid in [rate(0), LimitsChange { weight: Some(0), ..rate(5) }] {
            assert!(one.set_limits("a", invalid).is_err());
        }

        one.set_limits("a", LimitsChange { weight: Some(7), ..rate(5) }).unwrap();
        let mut other = one.clone();
        one.set_limits("a", rate(LimitsChange::UNLIMITED)).unwrap();
        one.revoke(id).unwrap();
        one.join(&other);
        other.join(&one);
        assert_eq!(one, other);
        assert_eq!(one.limits_of("a"), (2, TenantLimits { weight: 7, ..TenantLimits::default() }));
    }
}
