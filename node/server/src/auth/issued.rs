//! Access tokens and ID tokens of the policy's issuers, which are OpenID Connect providers.
//!
//! Source: docs/design/login.md#issuers.
//! Invariants: only the keys of the issuer that `iss` names can verify a token. Its rights come from the policy. A token
//! that no key could make valid causes no fetch.

use std::sync::Arc;

use shoal_core::cluster::issuers::{IssuerKey, IssuerKeys, PublicKey};
use shoal_core::node::Principal;
use shoal_protocol::error::RequestError;
use shoal_protocol::policy::{Issuer, Policy};
use shoal_protocol::time::WallTime;

use super::jwt::Jwt;

/// A node's issuers, and what the verification of one token has needed of them.
pub(crate) struct IssuerLookup<'a> {
    policy: &'a Arc<Policy>,
    keys: &'a IssuerKeys,
    /// Whether a newer policy could give another verdict.
    pub(crate) has_used_policy: bool,
    /// The URL of an issuer whose keys should be fetched sooner than planned.
    pub(crate) to_fetch: Option<String>,
}

impl<'a> IssuerLookup<'a> {
    pub(crate) const fn new(policy: &'a Arc<Policy>, keys: &'a IssuerKeys) -> Self {
        Self { policy, keys, has_used_policy: false, to_fetch: None }
    }

    /// Verifies a token and returns its user; `None` if the token names no issuer of the policy.
    pub(super) fn recognize(&mut self, token: &Jwt<'_>, now: WallTime) -> Option<Result<Principal, RequestError>> {
        let url = token.claims.iss.as_deref()?;
        self.has_used_policy = true;
        let (name, issuer) = self.policy.issuer_of(url)?;
        Some(self.verify(token, name, issuer, now))
    }

    fn verify(
        &mut self,
        token: &Jwt<'_>,
        name: &str,
        issuer: &Issuer,
        now: WallTime,
    ) -> Result<Principal, RequestError> {
        let (Issuer { url, audience, .. }, refused) = (issuer, |reason| RequestError::Unauthenticated { reason });
        if !token.claims.is_for(audience) {
            return Err(refused(format!("its `aud` does not name `{audience}`, the audience of the issuer `{name}`")));
        }
        let Some(key) = key_of(token, self.keys.of(url, now)) else {
            self.to_fetch = self.keys.can_fetch_sooner(url).then(|| url.clone());
            return Err(self.keys.missing_key(url, token.claims.issued_at(), now));
        };

        let user = token.verify(key).and_then(|claims| Principal::of_claims(self.policy, name, &claims));
        Ok(Principal {
            credential: Some(key.id(url)),
            expires_at: Some(token.claims.expires_at()),
            ..user.map_err(refused)?
        })
    }
}

/// Chooses one key, so that a token costs one verification. Keys of different types can share a `kid` (RFC 7517 §4.5),
/// and an issuer with a single key needs none.
fn key_of<'a>(token: &Jwt<'_>, keys: &'a [IssuerKey]) -> Option<&'a PublicKey> {
    let kid = &token.header.kid;
    let mut named = keys.iter().filter(|one| kid.is_none() || one.kid == *kid).map(|one| &one.key);
    named.clone().find(|key| token.fits(key)).or_else(|| named.next())
}
