//! Fetches and reads the key set of an issuer (OpenID Connect Discovery 1.0 §4; RFC 7517).
//!
//! Shape: `shoal_core::cluster::issuers` decides when. A fetch runs on a thread of its own, because
//! it reads the machine's CA certificates and parses what another server has sent.
//! Invariants: no URL comes from a token. Plain HTTP reaches only loopback, and only for an issuer
//! that uses it itself. Redirects are not followed.

use std::error::Error;
use std::net::IpAddr;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use reqwest::{Client, StatusCode, Url, redirect};
use serde::Deserialize;
use serde_json::Value as Json;
use shoal_core::cluster::issuers::{FetchedKeys, IssuerKey, KeyFetch, PublicKey};
use shoal_protocol::access::is_formatting;

#[derive(Deserialize)]
struct ProviderMetadata {
    issuer: String,
    jwks_uri: String,
}

/// Performs a fetch. It ends within `FETCH_WITHIN`.
pub(crate) async fn fetch(KeyFetch { number, url, pinned }: KeyFetch) -> FetchedKeys {
    let work = move || {
        if let Some(text) = pinned {
            return parse(text.as_bytes());
        }
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(cause)?;
        let keys =
            runtime.block_on(async { tokio::time::timeout(FETCH_WITHIN, discover(&url)).await });
        // A name lookup that hangs must not delay the result.
        runtime.shutdown_background();
        keys.map_err(|_| format!("no complete response within {} s", FETCH_WITHIN.as_secs()))?
    };
    let keys = tokio::task::spawn_blocking(work).await.unwrap_or_else(|error| Err(cause(error)));
    // A reason can quote the provider, and goes into the log and the status.
    let printable = |reason: String| {
        reason.chars().filter(|c| !is_formatting(*c)).take(REASON_CHARS_MAX).collect()
    };
    FetchedKeys { number, keys: keys.map_err(printable) }
}

async fn discover(issuer: &str) -> Result<Vec<IssuerKey>, String> {
    let url = format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/'));
    let metadata: ProviderMetadata = serde_json::from_slice(&get(issuer, &url).await?)
        .map_err(|_| format!("{url} is not JSON with `issuer` and `jwks_uri`"))?;
    if metadata.issuer != issuer {
        return Err(format!(
            "the policy's `url` must be exactly the provider's issuer, `{}`",
            metadata.issuer
        ));
    }
    parse(&get(issuer, &metadata.jwks_uri).await?)
}

async fn get(issuer: &str, url: &str) -> Result<Vec<u8>, String> {
    let url = Url::parse(url)
        .ok()
        .filter(|url| may_fetch(issuer, url))
        .ok_or_else(|| format!("{url} is not HTTPS"))?;
    let failed = |error: reqwest::Error| format!("{url}: {}", cause(error));
    let mut response =
        client(&url).map_err(failed)?.get(url.clone()).send().await.map_err(failed)?;
    if response.status() != StatusCode::OK {
        return Err(format!("{url} responds with {}", response.status()));
    }

    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(failed)? {
        if body.len() + chunk.len() > BODY_BYTES_MAX {
            return Err(format!("{url} is larger than {} KiB", BODY_BYTES_MAX >> 10));
        }
        body.extend_from_slice(&chunk);
    }
    Ok(body)
}

fn may_fetch(issuer: &str, url: &Url) -> bool {
    url.scheme() == "https" || (issuer.starts_with("http://") && is_loopback(url))
}

/// Returns whether this is a URL of HTTP or HTTPS on this machine.
#[must_use]
pub fn is_loopback(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    matches!(url.scheme(), "http" | "https")
        && (host == "localhost"
            || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback()))
}

/// Creates an HTTP client for `url` that follows no redirects.
///
/// # Errors
/// The URL needs CA certificates, and the machine has none.
pub fn client(url: &Url) -> reqwest::Result<Client> {
    // An error only says that a provider is installed already.
    #[expect(
        deprecated,
        reason = "the other provider would bring a second library of cryptography"
    )]
    let _ = rustls::crypto::ring::default_provider().install_default();
    let builder = Client::builder().redirect(redirect::Policy::none()).user_agent(USER_AGENT);
    let builder = if is_loopback(url) { builder.no_proxy() } else { builder };
    if url.scheme() == "http" { builder.tls_certs_only([]).build() } else { builder.build() }
}

/// Reads a JSON Web Key Set. Entries of unknown kinds do not make it invalid (RFC 7517 §5).
///
/// # Errors
/// The text is no key set, or has more than 128 keys.
pub fn parse(text: &[u8]) -> Result<Vec<IssuerKey>, String> {
    let set: Json = serde_json::from_slice(text).unwrap_or_default();
    let keys = set["keys"].as_array().ok_or("the key set is not JSON with `keys`")?;
    if keys.len() > KEYS_COUNT_MAX {
        return Err(format!("the key set has more than {KEYS_COUNT_MAX} keys"));
    }
    let entry = |jwk: &Json| IssuerKey {
        kid: jwk["kid"].as_str().map(str::to_owned),
        key: public_key(jwk).unwrap_or_else(|reason| PublicKey::Unusable { reason: reason.into() }),
    };
    Ok(keys.iter().map(entry).collect())
}

fn public_key(jwk: &Json) -> Result<PublicKey, &'static str> {
    let may_verify = jwk["key_ops"]
        .as_array()
        .is_none_or(|operations| operations.iter().any(|one| one == "verify"));
    if !may_verify || jwk["use"].as_str().is_some_and(|purpose| purpose != "sig") {
        return Err("is not for signatures");
    }
    // Some providers pad their numbers, with `=` or with a leading zero.
    let bytes = |name: &str| {
        jwk[name]
            .as_str()
            .and_then(|text| URL_SAFE_NO_PAD.decode(text.trim_end_matches('=')).ok())
            .ok_or("is malformed")
    };
    let number = |name| {
        bytes(name).map(|bytes| bytes.into_iter().skip_while(|byte| *byte == 0).collect::<Bytes>())
    };

    match ["kty", "crv", "alg"].map(|name| jwk[name].as_str()) {
        [Some("RSA"), _, None | Some("RS256")] => {
            let modulus = number("n")?;
            let bits =
                8 * modulus.len() - modulus.first().map_or(0, |byte| byte.leading_zeros() as usize);
            if !(2_048..=8_192).contains(&bits) {
                return Err("does not have 2,048 to 8,192 bits");
            }
            Ok(PublicKey::Rsa { modulus, exponent: number("e")? })
        }
        [Some("EC"), Some("P-256"), None | Some("ES256")] => {
            Ok(PublicKey::P256([vec![UNCOMPRESSED], bytes("x")?, bytes("y")?].concat().into()))
        }
        [Some("OKP"), Some("Ed25519"), None | Some("EdDSA" | "Ed25519")] => {
            Ok(PublicKey::Ed25519(bytes("x")?.into()))
        }
        _ => Err("is not for RS256, ES256 or EdDSA"),
    }
}

/// Returns the innermost cause of an error. The outer ones only say that a request has failed.
pub(crate) fn cause(error: impl Error) -> String {
    let mut cause: &dyn Error = &error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    cause.to_string()
}

/// Longest time for both requests of a fetch.
const FETCH_WITHIN: Duration = Duration::from_secs(5);
/// Largest response of a provider. Guess: ten times a large key set with its certificates. With a
/// smaller limit, the users of such a provider could not log in; a larger one lets it use more
/// memory.
const BODY_BYTES_MAX: usize = 256 << 10;
/// The event loop searches an issuer's keys for each new token.
const KEYS_COUNT_MAX: usize = 128;
const REASON_CHARS_MAX: usize = 300;
/// The first byte of a point with both coordinates (SEC 1 §2.3.3).
const UNCOMPRESSED: u8 = 4;
/// The firewalls of some providers refuse requests without one.
const USER_AGENT: &str = concat!("shoal/", env!("CARGO_PKG_VERSION"));

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn plain_http_reaches_only_loopback_and_only_for_an_issuer_there() {
        let allowed = |url: &str| {
            ["http://localhost", "https://id.example"]
                .map(|by| may_fetch(by, &url.parse().unwrap()))
        };
        assert_eq!(allowed("https://keys.example/"), [true, true]);
        for local in ["http://127.0.0.1:1/", "http://[::1]/", "http://localhost/"] {
            assert_eq!(allowed(local), [true, false], "{local}");
        }
        for other in [
            "http://10.0.0.1/",
            "http://localhost.example/",
            "http://127.0.0.1@a.example/",
            "ftp://localhost/",
        ] {
            assert_eq!(allowed(other), [false, false], "{other}");
        }
    }

    #[test]
    fn only_strong_keys_for_signatures_are_usable_and_others_do_not_spoil_their_set() {
        let modulus =
            |first: u8| URL_SAFE_NO_PAD.encode([&[0, first][..], &[1; 255]].concat()) + "=";
        let good = json!({ "kty": "RSA", "n": modulus(0x80), "e": "AQAB" });
        for (name, value) in [
            ("n", json!(modulus(0x7f))),
            ("n", json!("")),
            ("e", json!(3)),
            ("use", json!("enc")),
            ("key_ops", json!(["encrypt"])),
            ("alg", json!("RSA-OAEP")),
            ("kty", json!("oct")),
        ] {
            let mut bad = good.clone();
            bad[name] = value;
            let keys = parse(json!({ "keys": [bad, 7, good] }).to_string().as_bytes()).unwrap();
            assert!(matches!(keys[0].key, PublicKey::Unusable { .. }), "{bad}");
            assert!(matches!(&keys[2].key, PublicKey::Rsa { modulus, .. } if modulus.len() == 256));
        }
        assert!(
            parse(json!({ "keys": vec![good; KEYS_COUNT_MAX + 1] }).to_string().as_bytes())
                .is_err()
        );
    }
}
