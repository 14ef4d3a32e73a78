//! Access tokens of the client: a fixed one, or the latest from a function that fetches new ones.
//!
//! Shape: each new connection asks for the token to present. A new one is fetched if there is none,
//! if the last one will soon expire (a signed token has its end in `exp`, RFC 7519), or if a node
//! refused it.
//! Invariant: if many callers need a new token at once, it is fetched only once.

use std::fmt;
use std::pin::Pin;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::Deserialize;
use shoal_protocol::error::RequestError;
use shoal_protocol::time::WallTime;

use super::wall;

/// Source of tokens.
pub(crate) enum TokenSource {
    /// There is no token.
    None,
    /// The token never changes.
    Fixed(String),
    /// A function fetches new tokens.
    Fetched(Box<dyn Fn() -> Fetching + Send + Sync>),
}

/// A pending token, or the reason why there is none.
pub(crate) type Fetching = Pin<Box<dyn Future<Output = Result<String, String>> + Send>>;

/// The tokens of a client.
pub(crate) struct Tokens {
    source: TokenSource,
    latest: tokio::sync::Mutex<Option<Token>>,
}

/// A token that was presented.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Token {
    pub(crate) text: Option<String>,
    /// Time after which a new token is fetched.
    renew_at: Option<WallTime>,
}

impl Tokens {
    pub(crate) fn new(source: TokenSource) -> Self {
        Self { source, latest: tokio::sync::Mutex::default() }
    }

    /// Returns whether there can be another token after a refusal.
    pub(crate) const fn are_renewed(&self) -> bool {
        matches!(self.source, TokenSource::Fetched(_))
    }

    /// Returns the token to present now, other than `refused`.
    ///
    /// # Errors
    /// `Unauthenticated` if no token can be fetched.
    pub(crate) async fn present(&self, refused: Option<&Token>) -> Result<Token, RequestError> {
        let fetch = match &self.source {
            TokenSource::None => return Ok(Token { text: None, renew_at: None }),
            TokenSource::Fixed(text) => {
                return Ok(Token { text: Some(text.clone()), renew_at: None });
            }
            TokenSource::Fetched(fetch) => fetch,
        };
        let mut latest = self.latest.lock().await;
        if let Some(token) =
            latest.as_ref().filter(|token| !token.is_due() && Some(*token) != refused)
        {
            return Ok(token.clone());
        }
        let none = |reason: String| RequestError::Unauthenticated {
            reason: format!("cannot get an access token: {reason}"),
        };
        let text = fetch().await.map_err(none)?;
        let now = wall();
        let renew_at =
            ends_at(&text).map(|end| WallTime(now.0 + end.0.saturating_sub(now.0) / 10 * 9));
        let token = Token { text: Some(text), renew_at };
        *latest = Some(token.clone());
        Ok(token)
    }
}

impl Token {
    /// Returns whether the token will soon expire.
    pub(crate) fn is_due(&self) -> bool {
        self.renew_at.is_some_and(|at| at <= wall())
    }
}

impl fmt::Debug for TokenSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TokenSource(..)")
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token(..)")
    }
}

/// Returns when a signed token expires; `None` if that is not known.
fn ends_at(token: &str) -> Option<WallTime> {
    #[derive(Deserialize)]
    struct Claims {
        exp: u64,
    }
    let claims = URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?;
    let Claims { exp } = serde_json::from_slice(&claims).ok()?;
    Some(WallTime(Duration::from_secs(exp).as_millis().try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::signing::SigningKey;

    #[test]
    fn the_expiry_of_a_signed_token_is_read_and_other_tokens_have_none() {
        let key = SigningKey::generate().unwrap();
        let left = |token: &str| ends_at(token).map(|end| end.0.saturating_sub(wall().0) / 1_000);
        assert!(
            left(&key.sign("ada", &[], Duration::from_mins(1)))
                .is_some_and(|seconds| (1..=60).contains(&seconds))
        );
        for other in ["", "shoal_AAAA", "a.b.c", "a.e30.c"] {
            assert_eq!(left(other), None, "{other}");
        }
    }
}
