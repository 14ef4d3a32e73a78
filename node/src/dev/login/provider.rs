//! The users and tokens of the development login.
//!
//! Shape: nothing is stored. A user follows from a name, and the key from the cluster secret. Codes
//! and refresh tokens are signed `Ticket`s, so they outlive a restart and can be used more than
//! once.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use constant_time_eq::constant_time_eq;
use ring::signature::{Ed25519KeyPair, KeyPair};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value as Json, json};
use shoal_server::os::clock::wall_time;

pub(super) type Claims = Map<String, Json>;

/// An OpenID Connect provider for each issuer of a policy.
pub(super) struct Provider {
    /// `http://127.0.0.1:PORT`.
    pub(super) origin: String,
    key: Ed25519KeyPair,
    /// The claims that each issuer's access tokens need, by its name.
    issuers: Mutex<BTreeMap<String, Claims>>,
}

/// A login that can be exchanged for tokens.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Ticket {
    pub(super) issuer: String,
    pub(super) name: String,
    pub(super) client: String,
    pub(super) nonce: Option<String>,
    /// The PKCE challenge of a code; `None` in a refresh token.
    pub(super) challenge: Option<String>,
    /// Further claims of the access token.
    pub(super) claims: Claims,
}

impl Provider {
    pub(super) fn new(port: u16, operator_token: &str) -> Self {
        let seed = blake3::derive_key("shoal development login", operator_token.as_bytes());
        let key = Ed25519KeyPair::from_seed_unchecked(&seed).expect("any 32 bytes are a seed");
        Self { origin: format!("http://127.0.0.1:{port}"), key, issuers: Mutex::default() }
    }

    pub(super) fn issuers(&self) -> MutexGuard<'_, BTreeMap<String, Claims>> {
        self.issuers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn url(&self, issuer: &str) -> String {
        format!("{}/{issuer}", self.origin)
    }

    pub(super) fn key_set(&self) -> Json {
        let x = URL_SAFE_NO_PAD.encode(self.key.public_key());
        json!({ "keys": [{ "kty": "OKP", "crv": "Ed25519", "use": "sig", "kid": KID, "x": x }] })
    }

    /// Returns the response of the token endpoint (RFC 6749 §5.1).
    pub(super) fn tokens(&self, ticket: Ticket, lifetime_s: u64) -> Result<Json, &'static str> {
        let needed = self.issuers().get(&ticket.issuer).cloned().ok_or(UNKNOWN_ISSUER)?;
        let subject = subject(&ticket.name)?;
        let now = wall_time().0 / 1_000;
        let mut identity = json!({
            "iss": self.url(&ticket.issuer),
            "sub": subject,
            "aud": ticket.client,
            "iat": now,
            "exp": now + lifetime_s,
            "name": ticket.name.trim(),
            "email": format!("{subject}@example.com"),
            "email_verified": true,
        });

        let mut access = identity.clone();
        for (name, value) in needed.into_iter().chain(ticket.claims.clone()) {
            access[name] = value;
        }
        if let Some(nonce) = &ticket.nonce {
            identity["nonce"] = json!(nonce);
        }
        let refresh = json!(Ticket { nonce: None, challenge: None, ..ticket });
        Ok(json!({
            "token_type": "Bearer",
            "expires_in": lifetime_s,
            "access_token": self.sign(&access),
            "id_token": self.sign(&identity),
            "refresh_token": self.sign(&refresh),
        }))
    }

    pub(super) fn sign(&self, content: &Json) -> String {
        let header = json!({ "alg": "EdDSA", "kid": KID });
        let message =
            [&header, content].map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
        format!("{message}.{}", self.signature(&message))
    }

    /// Returns the content of a result of `sign`.
    pub(super) fn verify<T: DeserializeOwned>(&self, token: &str) -> Option<T> {
        // Ed25519 gives the same signature each time.
        let is_own = |(message, given): &(&str, &str)| {
            constant_time_eq(self.signature(message).as_bytes(), given.as_bytes())
        };
        let (message, _) = token.rsplit_once('.').filter(is_own)?;
        serde_json::from_slice(&URL_SAFE_NO_PAD.decode(message.split_once('.')?.1).ok()?).ok()
    }

    fn signature(&self, message: &str) -> String {
        URL_SAFE_NO_PAD.encode(self.key.sign(message.as_bytes()))
    }
}

/// Returns the `sub` of a name: `ada-lovelace` for "Ada Lovelace".
fn subject(name: &str) -> Result<String, &'static str> {
    let words: Vec<_> =
        name.split(|c: char| !c.is_alphanumeric()).filter(|word| !word.is_empty()).collect();
    if words.is_empty() {
        Err("a name needs a letter or a digit")
    } else {
        Ok(words.join("-").to_lowercase())
    }
}

pub(super) const UNKNOWN_ISSUER: &str = "the policy has no such issuer";
const KID: &str = "development";
