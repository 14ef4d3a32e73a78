//! Decides from its headers whether a request is taken, and finds the token to perform it with.
//!
//! Without a secret, any program of this machine is a caller, but a web page must not become one.
//! A page of another site sends its `Origin`. A page whose name was made to resolve to 127.0.0.1
//! sends that name as the `Host`.

use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::{SystemTime, UNIX_EPOCH};

use hyper::HeaderMap;
use hyper::header::{HOST, ORIGIN};
use hyper::http::uri::Authority;
use ipnet::IpNet;

use crate::access_key::GatewaySecret;
use crate::caller::locked;
use crate::error::{Error, Exception, Result};
use crate::signature::{Authorization, SigningKey};

/// The settings for access.
pub(super) struct Guard {
    pub(super) secret: Option<GatewaySecret>,
    pub(super) trusted_proxies: Vec<IpNet>,
}

/// The connection by which a request has come.
pub(super) struct Link {
    pub(super) peer: IpAddr,
    is_tls: bool,
    /// That of the last request. An SDK signs with the same key for a whole day.
    signer: Mutex<Option<Arc<Signer>>>,
}

/// What follows from the credential in a request's header.
struct Signer {
    credential: String,
    token: String,
    key: SigningKey,
}

/// A token whose holder may have signed a request. The body is needed to tell.
pub(super) struct Claim<'a> {
    signer: Arc<Signer>,
    authorization: Authorization<'a>,
}

impl Link {
    pub(super) fn new(peer: IpAddr, is_tls: bool) -> Self {
        Self { peer, is_tls, signer: Mutex::default() }
    }
}

impl Guard {
    /// Refuses the requests of web pages, unless signatures keep these out.
    pub(super) fn check_origin(&self, headers: &HeaderMap) -> Result<()> {
        let reason = if self.secret.is_some() {
            return Ok(());
        } else if headers.contains_key(ORIGIN) {
            "A gateway without a secret takes no requests from web pages"
        } else if headers.get_all(HOST).iter().any(|host| !is_loopback_name(host.as_bytes())) {
            "A gateway without a secret responds only to localhost and loopback addresses"
        } else {
            return Ok(());
        };
        Err(Error::new(Exception::AccessDenied, reason))
    }

    /// Returns the token that a request names; `None` if the gateway needs none.
    pub(super) fn claim<'a>(
        &self,
        link: &Link,
        headers: &'a HeaderMap,
    ) -> Result<Option<Claim<'a>>> {
        let Some(secret) = &self.secret else { return Ok(None) };
        let is_trusted = self.trusted_proxies.iter().any(|network| network.contains(&link.peer));
        if !link.is_tls && !link.peer.is_loopback() && !is_trusted {
            let reason = "Use HTTPS. Plain HTTP is accepted only from this machine, and from the \
                          networks in --trusted-proxies";
            return Err(Error::new(Exception::AccessDenied, reason));
        }

        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let authorization = Authorization::parse(headers, now.as_secs().cast_signed())?;
        let mut last = locked(&link.signer);
        let signer = match last.take().filter(|last| last.credential == authorization.credential) {
            Some(signer) => signer,
            None => Arc::new(Signer::of(&authorization, secret)?),
        };
        *last = Some(Arc::clone(&signer));
        Ok(Some(Claim { signer, authorization }))
    }
}

impl Signer {
    fn of(authorization: &Authorization<'_>, secret: &GatewaySecret) -> Result<Self> {
        let token = secret.token(authorization.access_key_id).ok_or_else(|| {
            let message = "The security token included in the request is invalid.";
            Error::new(Exception::UnrecognizedClient, message)
        })?;
        let key = authorization.signing_key(&token);
        Ok(Self { credential: authorization.credential.to_owned(), token, key })
    }
}

impl Claim<'_> {
    /// Returns the token if it has signed this body.
    pub(super) fn verify(self, body: &[u8]) -> Result<String> {
        self.authorization.verify(&self.signer.key, body)?;
        Ok(self.signer.token.clone())
    }
}

fn is_loopback_name(header: &[u8]) -> bool {
    let Ok(authority) = Authority::try_from(header) else { return false };
    let host = authority.host().trim_start_matches('[').trim_end_matches(']');
    host.eq_ignore_ascii_case("localhost")
        || host.parse::<IpAddr>().is_ok_and(|address| address.to_canonical().is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_that_nobody_else_controls_are_loopback() {
        for own in ["localhost", "LOCALHOST:7398", "127.0.0.2:1", "[::1]:7398"] {
            assert!(is_loopback_name(own.as_bytes()), "{own}");
        }
        for foreign in ["", "localhost.example", "127.0.0.1.example:1", "192.0.2.1", "a b"] {
            assert!(!is_loopback_name(foreign.as_bytes()), "{foreign}");
        }
    }

    #[test]
    fn plain_http_is_taken_only_from_loopback_and_trusted_proxies() {
        let guard = Guard {
            secret: GatewaySecret::new(&[b'a'; 32]).ok(),
            trusted_proxies: vec!["198.51.100.0/24".parse().unwrap()],
        };
        let refusal = |peer: &str, is_tls| {
            let link = Link::new(peer.parse().unwrap(), is_tls);
            guard.claim(&link, &HeaderMap::new()).err().unwrap().exception
        };
        assert_eq!(refusal("192.0.2.1", false), Exception::AccessDenied);
        for (peer, is_tls) in [("192.0.2.1", true), ("198.51.100.7", false), ("::1", false)] {
            assert_eq!(refusal(peer, is_tls), Exception::MissingAuthenticationToken);
        }
    }
}
