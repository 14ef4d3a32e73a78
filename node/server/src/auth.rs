//! Authentication: finds the *principal* behind an access token, that is, the caller's name and
//! rights.
//!
//! Shape: there are four kinds of tokens. An *operator's* token is derived from the cluster secret.
//! For a *registered* token, the cluster metadata contains its hash. A *signed* token (`signed`)
//! comes from an application's backend, and the cluster metadata contains the backend's public key.
//! An *issued* token (`issued`) comes from a provider that the policy names. The node checks what
//! each principal may do.
//! Source: docs/design/security.md#access.
//! Invariants: tokens are never logged. Without access control a node listens on loopback only.
//! Each connection's or HTTP request's token is verified at most once (`cache`). A token larger
//! than `TOKEN_BYTES_MAX` is refused without being verified.

pub(crate) mod cache;
pub(crate) mod issued;
pub mod jwks;
mod jwt;
pub(crate) mod origins;
pub mod secret;
pub(crate) mod signatures;
mod signed;

use constant_time_eq::constant_time_eq_32;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use shoal_core::admission::Account;
use shoal_core::cluster::issuers::IssuerKeys;
use shoal_core::node::Principal;
use shoal_protocol::access::{Credential, Proof, Rights, TOKEN_PREFIX, token, token_hash};
use shoal_protocol::client::SessionGrant;
use shoal_protocol::error::RequestError;
use shoal_protocol::id::CredentialId;
use shoal_protocol::policy::Policy;
use shoal_protocol::time::WallTime;
use std::net::IpAddr;
use std::str::FromStr;
use std::sync::{Arc, OnceLock};

use self::issued::IssuerLookup;
use self::jwt::{CheckedSignature, Jwt};
use self::secret::{ClusterSecret, ClusterSecrets};
use crate::limits::connection_limit::{ClientKey, ConnectionPermit, network};

/// Whether clients need an access token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Auth {
    /// Each client needs one.
    On,
    /// No client needs one, and each client may do everything.
    Off,
}

impl FromStr for Auth {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "on" => Ok(Self::On),
            "off" => Ok(Self::Off),
            _ => Err(format!("invalid value `{text}`: expected `on` or `off`")),
        }
    }
}

/// Which clients may use a node, and from which networks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccessConfig {
    pub auth: Auth,
    /// Networks from which tokens are accepted over HTTP and WebSockets without encryption, in
    /// addition to loopback.
    pub trusted_proxies: Vec<IpNet>,
    /// The audience that signed tokens must name in `aud`; `None` if any is accepted.
    pub token_audience: Option<String>,
}

impl AccessConfig {
    /// Creates a configuration without access control, for nodes that listen on loopback only.
    #[must_use]
    pub const fn open() -> Self {
        Self { auth: Auth::Off, trusted_proxies: Vec::new(), token_audience: None }
    }

    /// Returns whether this is the address of a trusted proxy, which stands for many clients.
    pub(crate) fn is_proxy(&self, from: IpAddr) -> bool {
        self.trusted_proxies.iter().any(|network| network.contains(&from.to_canonical()))
    }

    /// Whether unencrypted data from this address is safe from eavesdroppers: it comes from this
    /// machine or a trusted proxy.
    pub(crate) fn is_private(&self, from: IpAddr) -> bool {
        from.to_canonical().is_loopback() || self.is_proxy(from)
    }
}

impl ClusterSecret {
    /// Returns the operators' token, which grants every right.
    #[must_use]
    pub fn operator_token(&self) -> String {
        token(&self.derive("operator token", &[]))
    }
}

/// The credentials that a request or connection presents. Clones share the result of their
/// verification.
#[derive(Clone)]
pub(crate) struct PresentedCredentials {
    presented: Arc<PresentedToken>,
    /// The session in which the caller writes, if it has one.
    pub(crate) session: Option<SessionGrant>,
}

struct PresentedToken {
    token: Option<String>,
    is_private: bool,
    address: Option<IpAddr>,
    /// The permit of the HTTP connection that presented the token.
    permit: Option<Arc<ConnectionPermit>>,
    /// The signature checks that the connection's thread has made in advance (`signatures`).
    signatures: OnceLock<Vec<CheckedSignature>>,
    verdict: OnceLock<Result<Arc<Principal>, RequestError>>,
}

impl PresentedCredentials {
    /// Creates credentials without an HTTP connection and without a session.
    pub(crate) fn new(token: Option<String>, is_private: bool, address: Option<IpAddr>) -> Self {
        let presented = PresentedToken {
            token,
            is_private,
            address,
            permit: None,
            signatures: OnceLock::new(),
            verdict: OnceLock::new(),
        };
        Self { presented: Arc::new(presented), session: None }
    }

    /// Creates credentials that were presented on the HTTP connection with this permit.
    pub(crate) fn on(
        permit: Option<Arc<ConnectionPermit>>,
        token: Option<String>,
        is_private: bool,
    ) -> Self {
        let address = permit.as_ref().and_then(|permit| permit.address());
        let presented = PresentedToken {
            token,
            is_private,
            address,
            permit,
            signatures: OnceLock::new(),
            verdict: OnceLock::new(),
        };
        Self { presented: Arc::new(presented), session: None }
    }

    /// Creates credentials for a request that the node makes itself. They need no verification, and
    /// enter no cache.
    pub(crate) fn of(principal: Principal) -> Self {
        let credentials = Self::new(None, true, None);
        let _ = credentials.presented.verdict.set(Ok(Arc::new(principal)));
        credentials
    }

    /// Returns the client's address, if it is known.
    pub(crate) fn address(&self) -> Option<IpAddr> {
        self.presented.address
    }

    /// Returns the principal, if the credentials have been verified.
    pub(crate) fn principal(&self) -> Option<&Principal> {
        self.presented.verdict.get()?.as_deref().ok()
    }

    /// Assigns the permit of the connection to a tenant, unless it has one.
    ///
    /// # Errors
    /// `quota_exceeded`.
    pub(crate) fn belongs_to(&self, account: impl FnOnce() -> Account) -> Result<(), RequestError> {
        let unassigned = self.presented.permit.as_ref().filter(|permit| permit.tenant().is_none());
        unassigned.map_or(Ok(()), |permit| permit.belongs_to(&account()))
    }

    /// Returns the client for which the credentials stand. Until they are verified, this is the
    /// client's address.
    pub(crate) fn holder(&self) -> ClientKey {
        match self.principal() {
            Some(principal) => ClientKey::Tenant(principal.tenant),
            None => self
                .presented
                .permit
                .as_ref()
                .map_or(ClientKey::Unauthenticated(None, 0), |permit| permit.unauthenticated()),
        }
    }

    /// Returns the same credentials with a session.
    pub(crate) fn in_session(&self, session: Option<SessionGrant>) -> Self {
        Self { presented: Arc::clone(&self.presented), session }
    }
}

/// Verifies credentials.
#[derive(Debug)]
pub(crate) struct Authenticator {
    /// Hashes of the operators' tokens, one for each cluster secret; `None` without access control.
    operators: Option<Vec<[u8; 32]>>,
    /// See `AccessConfig::token_audience`.
    audience: Option<String>,
}

impl Authenticator {
    pub(crate) fn new(access: &AccessConfig, secrets: &ClusterSecrets) -> Self {
        let hashes = || secrets.iter().map(|secret| token_hash(&secret.operator_token())).collect();
        let operators = (access.auth == Auth::On).then(hashes);
        Self { operators, audience: access.token_audience.clone() }
    }

    /// Recognizes a caller without any token as anonymous, if the policy admits such callers.
    pub(crate) fn admit_anonymous(&self, credentials: &PresentedCredentials, policy: &Arc<Policy>) {
        let PresentedToken { token: None, address, verdict, .. } = &*credentials.presented else {
            return;
        };
        if self.operators.is_some()
            && verdict.get().is_none()
            && let Some(principal) = Principal::anonymous(policy, address.map(network))
        {
            let _ = verdict.set(Ok(Arc::new(Principal { address: *address, ..principal })));
        }
    }

    /// Finds the principal of some credentials, given the registered tokens and keys. The first
    /// result is kept. The node checks later whether the token was revoked since
    /// (`Node::check_proof`).
    pub(crate) fn recognize<'a>(
        &self,
        credentials: &PresentedCredentials,
        credential: impl FnOnce(CredentialId) -> Option<&'a Credential>,
        issuers: &mut IssuerLookup<'_>,
        now: WallTime,
    ) -> Result<Arc<Principal>, RequestError> {
        let presented = &*credentials.presented;
        let at_address =
            |principal| Arc::new(Principal { address: presented.address, ..principal });
        presented
            .verdict
            .get_or_init(|| self.verify(presented, credential, issuers, now).map(at_address))
            .clone()
    }

    fn verify<'a>(
        &self,
        presented: &PresentedToken,
        credential: impl FnOnce(CredentialId) -> Option<&'a Credential>,
        issuers: &mut IssuerLookup<'_>,
        now: WallTime,
    ) -> Result<Principal, RequestError> {
        // Without access control, every caller is an operator.
        let Some(operators) = &self.operators else { return Ok(Principal::operator()) };

        let refused = |reason: &str| RequestError::Unauthenticated { reason: reason.into() };
        let token = presented.token.as_ref().ok_or_else(RequestError::token_needed)?;
        if !presented.is_private {
            return Err(refused(
                "without encryption, tokens are taken only from loopback and `trusted_proxies`; use https",
            ));
        }
        if token.len() > TOKEN_BYTES_MAX {
            return Err(refused("the token is longer than 8 KiB"));
        }

        // A token without the prefix is an issued or a signed one.
        if !token.starts_with(TOKEN_PREFIX) {
            let mut token = Jwt::read(token, now).map_err(refused)?;
            token.checked = presented.signatures.get().map_or(&[], Vec::as_slice);
            if let Some(verdict) = issuers.recognize(&token, now) {
                return verdict;
            }
            let found = signed::recognize(&token, credential, self.audience.as_deref(), now);
            return found.map_err(|reason| refused(&reason));
        }

        // The other two kinds are known by their hashes. The comparisons take constant time, so
        // that their duration tells nothing about a hash.
        let hash = token_hash(token);
        if operators.iter().any(|known| constant_time_eq_32(known, &hash)) {
            return Ok(Principal::operator());
        }

        let has_this_hash = |known: &&Credential| matches!(&known.proof, Proof::Token(stored) if constant_time_eq_32(stored, &hash));
        let known = credential(Proof::Token(hash).id()).filter(has_this_hash);
        let known = known.ok_or_else(|| refused("the token is unknown here, or was revoked"))?;
        if known.expires_at.is_some_and(|end| end <= now) {
            return Err(refused("the token has expired"));
        }
        Ok(Principal {
            rights: Rights::of(&known.grants),
            credential: Some(known.id()),
            expires_at: known.expires_at,
            ..Principal::named(&known.name, None)
        })
    }
}

/// Verifies a token as a node does that has one credential. For tests/fuzz.
#[doc(hidden)]
pub fn principal_of(
    token: &str,
    known: &Credential,
    policy: &Arc<Policy>,
    keys: &IssuerKeys,
    now: WallTime,
) -> Result<Arc<Principal>, RequestError> {
    let authenticator = Authenticator { operators: Some(Vec::new()), audience: None };
    let presented = PresentedCredentials::new(Some(token.to_owned()), true, None);
    let credential = |id| (known.id() == id).then_some(known);
    authenticator.recognize(&presented, credential, &mut IssuerLookup::new(policy, keys), now)
}

/// Largest token that is verified, in bytes. Most proxies accept headers up to this length.
const TOKEN_BYTES_MAX: usize = 8 << 10;

#[cfg(test)]
mod tests {
    use base64::Engine as _;
    use base64::engine::general_purpose::URL_SAFE_NO_PAD;
    use shoal_protocol::access::{Grant, Right};

    use super::*;

    const NOW: WallTime = WallTime(1_800_000_000_000);

    impl Authenticator {
        fn without_issuers<'a>(
            &self,
            credentials: &PresentedCredentials,
            credential: impl FnOnce(CredentialId) -> Option<&'a Credential>,
            now: WallTime,
        ) -> Result<Arc<Principal>, RequestError> {
            self.recognize(
                credentials,
                credential,
                &mut IssuerLookup::new(&Arc::default(), &Default::default()),
                now,
            )
        }
    }

    fn closed() -> AccessConfig {
        AccessConfig { auth: Auth::On, ..AccessConfig::open() }
    }

    fn registered(text: &str, expires_at: Option<WallTime>) -> Credential {
        let grants = vec![Grant::everywhere(Right::Read)];
        Credential {
            name: "reader".into(),
            proof: Proof::Token(token_hash(text)),
            grants,
            expires_at,
        }
    }

    #[test]
    fn only_known_tokens_open_and_operators_need_no_registration() {
        let secrets =
            ClusterSecrets::parse(&format!("{}\n{}", "ab".repeat(32), "cd".repeat(32))).unwrap();
        let keeper = Authenticator::new(&closed(), &secrets);
        let text = token(&[1; 32]);
        let known = registered(&text, Some(WallTime(NOW.0 + 1)));
        let credentials =
            |token: Option<&str>| PresentedCredentials::new(token.map(str::to_owned), true, None);
        let recognize = |token: Option<&str>, now| {
            keeper.without_issuers(
                &credentials(token),
                |id| Some(&known).filter(|k| k.id() == id),
                now,
            )
        };

        assert_eq!(recognize(Some(&text), NOW).unwrap().name, "token reader");
        for secret in secrets.iter() {
            let theirs = secret.operator_token();
            assert_eq!(*recognize(Some(&theirs), NOW).unwrap(), Principal::operator());
        }
        let other = token(&[2; 32]);
        for wrong in [None, Some(""), Some("shoal_"), Some(&other[..]), Some(&text[..40])] {
            assert_eq!(recognize(wrong, NOW).unwrap_err().code(), "unauthenticated", "{wrong:?}");
        }
        assert!(
            recognize(Some(&text), WallTime(NOW.0 + 1))
                .unwrap_err()
                .to_string()
                .contains("expired")
        );
        let overheard = PresentedCredentials::new(Some(text.clone()), false, None);
        assert!(
            keeper
                .without_issuers(&overheard, |_| Some(&known), NOW)
                .unwrap_err()
                .to_string()
                .contains("encryption")
        );
        let open = Authenticator::new(&AccessConfig::open(), &secrets);
        assert_eq!(
            *open.without_issuers(&credentials(None), |_| None, NOW).unwrap(),
            Principal::operator()
        );
    }

    #[test]
    fn credentials_are_verified_once_and_an_overlong_token_never() {
        let keeper =
            Authenticator::new(&closed(), &ClusterSecrets::parse(&"ab".repeat(32)).unwrap());
        let text = token(&[1; 32]);
        let known = registered(&text, None);
        let credentials = PresentedCredentials::new(Some(text), true, None);
        let first = keeper.without_issuers(&credentials, |_| Some(&known), NOW).unwrap();
        let again = keeper
            .without_issuers(&credentials.clone(), |_| panic!("looked up again"), NOW)
            .unwrap();
        assert!(Arc::ptr_eq(&first, &again));

        let unknown = PresentedCredentials::new(Some(token(&[2; 32])), true, None);
        assert!(keeper.without_issuers(&unknown, |_| None, NOW).is_err());
        assert!(
            keeper.without_issuers(&unknown.clone(), |_| panic!("looked up again"), NOW).is_err()
        );

        let header = URL_SAFE_NO_PAD.encode(format!(r#"{{"alg":"EdDSA","kid":"{}"}}"#, known.id()));
        let endless = PresentedCredentials::new(
            Some(format!("{header}.{}.AA", "A".repeat(TOKEN_BYTES_MAX))),
            true,
            None,
        );
        let refused = keeper.without_issuers(&endless, |_| panic!("read so far"), NOW).unwrap_err();
        assert!(refused.to_string().contains("8 KiB"), "{refused}");
    }

    #[test]
    fn connections_are_private_from_loopback_and_trusted_proxies() {
        let access =
            AccessConfig { trusted_proxies: vec!["172.16.0.0/12".parse().unwrap()], ..closed() };
        let is_private = |from: &str| access.is_private(from.parse().unwrap());
        assert!(
            is_private("127.0.0.1")
                && is_private("::1")
                && is_private("172.18.0.1")
                && is_private("::ffff:172.18.0.1")
        );
        assert!(!is_private("192.0.2.1") && !is_private("::ffff:192.0.2.1"));
    }
}
