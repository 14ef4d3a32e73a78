//! Access tokens for an application's users, signed by its backend.
//!
//! Shape: an Ed25519 key is registered once, with the grants it may give (`Client::register`,
//! `shoal signing-key create`). Then the backend signs a token for each user, and the cluster
//! stores nothing about them. The text of a key is a JSON Web Key (RFC 8037), that of a token a
//! JSON Web Token (RFC 7519), so any language has a library for both.
//! Source: docs/design/security.md#access.

use std::fmt;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::signature::{Ed25519KeyPair, KeyPair};
use serde::{Deserialize, Serialize};
use serde_json::json;
use shoal_protocol::access::{Credential, Grant, Proof};

use crate::error::Error;
use crate::transport::wall;

/// A key that signs tokens for users.
pub struct SigningKey {
    seed: [u8; 32],
    public: [u8; 32],
    pair: Ed25519KeyPair,
    audience: Option<String>,
}

#[derive(Serialize, Deserialize)]
struct Jwk {
    kty: String,
    crv: String,
    alg: String,
    kid: String,
    x: String,
    d: String,
}

impl SigningKey {
    /// Creates a new key.
    ///
    /// # Errors
    /// `config`: the system does not provide random bytes.
    pub fn generate() -> Result<Self, Error> {
        let mut seed = [0; 32];
        getrandom::fill(&mut seed)
            .map_err(|error| wrong(format_args!("cannot get random bytes: {error}")))?;
        Self::from_seed(seed)
    }

    /// Reads a key from the text that `to_jwk` or `shoal signing-key create` wrote.
    ///
    /// # Errors
    /// `config`: the text is not a signing key.
    pub fn from_jwk(text: &str) -> Result<Self, Error> {
        let key: Jwk = serde_json::from_str(text)
            .map_err(|error| wrong(format_args!("invalid signing key: {error}")))?;
        let seed = URL_SAFE_NO_PAD.decode(&key.d).ok().and_then(|bytes| bytes.try_into().ok());
        let read = Self::from_seed(
            seed.ok_or_else(|| wrong("invalid signing key: `d` does not have 32 bytes"))?,
        )?;
        if key.kid == read.id() {
            Ok(read)
        } else {
            Err(wrong("invalid signing key: `kid` does not match the key"))
        }
    }

    /// Returns the key as text. Every program with this text can act as any user, so protect it
    /// like a password.
    #[must_use]
    pub fn to_jwk(&self) -> String {
        let x = URL_SAFE_NO_PAD.encode(self.public);
        let d = URL_SAFE_NO_PAD.encode(self.seed);
        json!({ "kty": "OKP", "crv": "Ed25519", "alg": "EdDSA", "kid": self.id(), "x": x, "d": d })
            .to_string()
    }

    /// Returns the credential to register. Tokens of this key can have at most these grants.
    #[must_use]
    pub fn credential(&self, name: impl Into<String>, grants: Vec<Grant>) -> Credential {
        Credential {
            name: name.into(),
            proof: Proof::SigningKey(self.public),
            grants,
            expires_at: None,
        }
    }

    /// Sets the audience (`aud`) in its tokens, for nodes with the setting `token_audience`.
    #[must_use]
    pub fn with_audience(self, audience: impl Into<String>) -> Self {
        Self { audience: Some(audience.into()), ..self }
    }

    /// Signs a token for `user` with these grants and this lifetime. A few minutes are enough:
    /// clients fetch the next token in time.
    ///
    /// # Panics
    /// Never panics: all parts can be encoded.
    #[must_use]
    pub fn sign(&self, user: &str, grants: &[Grant], lifetime: Duration) -> String {
        let now = Duration::from_millis(wall().0);
        let header = json!({ "alg": "EdDSA", "typ": "JWT", "kid": self.id() });
        let mut claims = json!({ "sub": user, "grants": grants, "iat": now.as_secs(), "exp": (now + lifetime).as_secs() });
        if let Some(audience) = &self.audience {
            claims["aud"] = json!(audience);
        }
        let message =
            [header, claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
        format!("{message}.{}", URL_SAFE_NO_PAD.encode(self.pair.sign(message.as_bytes())))
    }

    fn id(&self) -> String {
        Proof::SigningKey(self.public).id().to_string()
    }

    fn from_seed(seed: [u8; 32]) -> Result<Self, Error> {
        let pair = Ed25519KeyPair::from_seed_unchecked(&seed).map_err(wrong)?;
        let public = pair.public_key().as_ref().try_into().map_err(wrong)?;
        Ok(Self { seed, public, pair, audience: None })
    }
}

impl fmt::Debug for SigningKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SigningKey({})", self.id())
    }
}

fn wrong(reason: impl fmt::Display) -> Error {
    Error::Config { reason: reason.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_can_be_written_and_read_and_its_debug_output_hides_it() {
        let key = SigningKey::generate().unwrap();
        let text = key.to_jwk();
        let again = SigningKey::from_jwk(&text).unwrap();
        assert_eq!(again.to_jwk(), text);
        assert_eq!(format!("{again:?}"), format!("SigningKey({})", key.id()));
        for damaged in ["", "{}", &text.replace(&key.id(), "0000000000000000")] {
            assert_eq!(SigningKey::from_jwk(damaged).unwrap_err().code(), "config");
        }
    }
}
