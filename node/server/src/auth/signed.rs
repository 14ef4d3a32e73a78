//! Access tokens that an application's backend signs for its users: JSON Web Tokens (RFC 7519) with Ed25519
//! signatures (`EdDSA`, RFC 8037).
//!
//! Shape: the header names the registered key by the id of its credential (`kid`). The claims `sub`, `exp`
//! and `grants` are required, and `nbf` is respected. `aud` is checked if the node has an audience. Only one
//! algorithm is accepted, which rules out attacks that make a verifier use the wrong one.
//! Invariant: a user gets no more rights than the key that signed the token.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::signature::{ED25519, UnparsedPublicKey};
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Deserializer};
use shoal_core::node::Principal;
use shoal_protocol::access::{Credential, GRANTS_COUNT_MAX, Grant, NAME_BYTES_MAX, Proof, Rights, is_formatting};
use shoal_protocol::id::CredentialId;
use shoal_protocol::time::WallTime;

#[derive(Deserialize)]
struct TokenHeader {
    alg: String,
    kid: String,
    /// Whether the token names extensions that the verifier must understand (RFC 7515 §4.1.11).
    #[serde(default, deserialize_with = "is_there")]
    crit: bool,
}

#[derive(Deserialize)]
struct Claims {
    sub: String,
    /// Seconds since 1970, like `nbf`. Both can have a fraction (RFC 7519 §2, NumericDate).
    exp: f64,
    #[serde(default)]
    nbf: f64,
    #[serde(default)]
    aud: Option<Audience>,
    grants: Vec<Grant>,
}

/// The services that a token is meant for.
#[derive(Deserialize)]
#[serde(untagged)]
enum Audience {
    One(String),
    Several(Vec<String>),
}

impl Audience {
    fn includes(&self, name: &str) -> bool {
        match self {
            Self::One(one) => one == name,
            Self::Several(all) => all.iter().any(|one| one == name),
        }
    }
}

/// Verifies a token and returns its user, or the reason for refusing it. `audience`: a name that `aud` must
/// contain.
pub(super) fn recognize<'a>(
    token: &str,
    credential: impl FnOnce(CredentialId) -> Option<&'a Credential>,
    audience: Option<&str>,
    now: WallTime,
) -> Result<Principal, String> {
    let (message, signature) = token.rsplit_once('.').ok_or("it is not a JSON Web Token")?;
    let (header, claims) = message.split_once('.').ok_or("it is not a JSON Web Token")?;
    // The reason is logged, so it quotes nothing that is not signed.
    let header: TokenHeader = part("header", header).map_err(|_| "its header is not JSON with `alg` and `kid`")?;
    if header.alg != "EdDSA" {
        return Err("it is not signed with EdDSA".into());
    }
    if header.crit {
        return Err("its header has `crit`, and no extension is known here".into());
    }
    let id =
        u64::from_str_radix(&header.kid, 16).map(CredentialId).map_err(|_| "`kid` is not the id of a signing key")?;
    let unknown = || format!("the signing key {id} is unknown here, or was revoked");
    let known = credential(id).ok_or_else(unknown)?;
    let Proof::SigningKey(key) = known.proof else { return Err(unknown()) };
    let signature = URL_SAFE_NO_PAD.decode(signature).map_err(|_| "its signature is not base64url")?;
    let key = UnparsedPublicKey::new(&ED25519, key);
    key.verify(message.as_bytes(), &signature).map_err(|_| "its signature is wrong")?;

    let claims: Claims = part("claims", claims)?;
    let (end, begin) = (milliseconds(claims.exp), milliseconds(claims.nbf));
    let expires_at = end.min(known.expires_at.unwrap_or(end));
    if expires_at <= now {
        return Err("it has expired".into());
    }
    if end.0 > now.0 + LIFETIME_MS_MAX + LEEWAY_MS {
        return Err("it lasts longer than 24 hours".into());
    }
    if begin.0 > now.0 + LEEWAY_MS {
        return Err("it is not valid yet".into());
    }
    if let Some(name) = audience
        && !claims.aud.is_some_and(|aud| aud.includes(name))
    {
        return Err(format!("its `aud` does not name `{name}` (setting `token_audience`)"));
    }
    if !(1..=NAME_BYTES_MAX).contains(&claims.sub.len()) || claims.grants.len() > GRANTS_COUNT_MAX {
        return Err(format!("`sub` has 1 to {NAME_BYTES_MAX} bytes, `grants` at most {GRANTS_COUNT_MAX} entries"));
    }
    if claims.sub.contains(is_formatting) {
        return Err("`sub` has no control characters".into());
    }
    if !Rights::of(&known.grants).cover(&claims.grants) {
        return Err(format!("the signing key {id} may not grant as much"));
    }
    Ok(Principal {
        rights: Rights::of(&claims.grants),
        credential: Some(known.id()),
        expires_at: Some(expires_at),
        ..Principal::named(&known.name, Some(&claims.sub))
    })
}

/// Accepts any value of a member, and returns that the member exists.
fn is_there<'a, D: Deserializer<'a>>(member: D) -> Result<bool, D::Error> {
    IgnoredAny::deserialize(member).map(|_| true)
}

/// Converts a date of a token to milliseconds. Dates outside the range become the nearest possible one.
fn milliseconds(seconds: f64) -> WallTime {
    WallTime((seconds * 1_000.0) as u64)
}

fn part<T: DeserializeOwned>(name: &str, encoded: &str) -> Result<T, String> {
    let bytes = URL_SAFE_NO_PAD.decode(encoded).map_err(|_| format!("its {name} is not base64url"))?;
    serde_json::from_slice(&bytes).map_err(|error| format!("its {name}: {error}"))
}

/// Longest lifetime of a token, in ms. A single token cannot be revoked, only its signing key and thereby all
/// of the key's tokens.
const LIFETIME_MS_MAX: u64 = 24 * 60 * 60 * 1_000;
/// How far the backend's clock may be ahead, in ms.
const LEEWAY_MS: u64 = 60_000;

#[cfg(test)]
mod tests {
    use ring::signature::{Ed25519KeyPair, KeyPair};
    use serde_json::{Value as Json, json};

    use super::*;

    const NOW: WallTime = WallTime(1_800_000_000_000);

    fn signed(pair: &Ed25519KeyPair, header: &Json, claims: &Json) -> String {
        let message = [header, claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
        format!("{message}.{}", URL_SAFE_NO_PAD.encode(pair.sign(message.as_bytes())))
    }

    #[test]
    fn a_user_gets_what_a_registered_key_vouches_for_and_no_more() {
        let pair = Ed25519KeyPair::from_seed_unchecked(&[1; 32]).unwrap();
        let key: [u8; 32] = pair.public_key().as_ref().try_into().unwrap();
        let grants = vec!["write:app/user".parse().unwrap()];
        let known = Credential { name: "backend".into(), proof: Proof::SigningKey(key), grants, expires_at: None };
        let kid = known.id().to_string();
        let credential = |id| Some(&known).filter(|known| known.id() == id);
        let check = |token: &str| recognize(token, credential, None, NOW);
        let request_in_shop = |token: &str| recognize(token, credential, Some("shop"), NOW);
        let header = json!({ "alg": "EdDSA", "kid": kid, "typ": "JWT" });
        let exp = NOW.0 / 1_000 + 60;
        let claims = json!({ "sub": "ada", "exp": exp, "grants": ["write:app/user:ada"], "iat": 1 });

        let ada = check(&signed(&pair, &header, &claims)).unwrap();
        assert_eq!((&ada.name[..], ada.credential), ("user ada of backend", Some(known.id())));
        assert_eq!(ada.rights, Rights::of(&["write:app/user:ada".parse().unwrap()]));

        let with = |name: &str, value: Json| {
            let mut changed = claims.clone();
            changed[name] = value;
            signed(&pair, &header, &changed)
        };
        let half = with("exp", json!(exp as f64 + 0.5));
        assert_eq!(check(&half).unwrap().expires_at, Some(WallTime(exp * 1_000 + 500)));
        assert!(check(&with("nbf", json!(exp as f64 - 60.5))).is_ok() && check(&with("aud", json!("x"))).is_ok());
        assert!(
            request_in_shop(&with("aud", json!("shop"))).is_ok()
                && request_in_shop(&with("aud", json!(["x", "shop"]))).is_ok()
        );
        for aud in [json!("x"), json!(["x", "y"]), json!([]), json!(""), json!("shop "), Json::Null] {
            let refused = request_in_shop(&with("aud", aud)).unwrap_err();
            assert!(refused.contains("token_audience"), "{refused}");
        }

        let other = Ed25519KeyPair::from_seed_unchecked(&[2; 32]).unwrap();
        let critical = |crit: Json| {
            let header = json!({ "alg": "EdDSA", "kid": kid, "crit": crit, "b64": true });
            signed(&pair, &header, &claims)
        };
        let good = signed(&pair, &header, &claims);
        let none = signed(&pair, &json!({ "alg": "none", "kid": kid }), &claims);
        for (token, reason) in [
            (critical(json!(["b64"])), "crit"),
            (critical(json!([])), "crit"),
            (critical(Json::Null), "crit"),
            (with("exp", json!(exp - 60)), "expired"),
            (with("exp", json!(exp as f64 - 60.001)), "expired"),
            (with("exp", json!(-1.5)), "expired"),
            (with("exp", json!(1e300)), "24 hours"),
            (with("exp", json!(exp.to_string())), "claims"),
            (with("nbf", json!(exp + 60)), "yet"),
            (with("exp", json!(exp + 24 * 60 * 60 + 1)), "24 hours"),
            (with("grants", json!(["write:app"])), "may not grant"),
            (with("grants", json!(["own:app"])), "invalid grant"),
            (with("sub", json!("")), "sub"),
            (with("sub", json!("ada\nby=operator")), "control characters"),
            (signed(&other, &header, &claims), "signature"),
            (signed(&pair, &json!({ "alg": "EdDSA", "kid": "1" }), &claims), "unknown"),
            (none, "EdDSA"),
            (good.replacen('.', "", 1), "not a JSON Web Token"),
            (format!("{good}A"), "signature"),
            ("a.b.c".into(), "header"),
        ] {
            let refused = check(&token).unwrap_err();
            assert!(refused.contains(reason), "{refused} where {reason} was due");
        }
    }

    #[test]
    fn the_reason_for_a_refusal_does_not_quote_the_header() {
        let long = "0".repeat(1_000);
        for header in [json!(long), json!({ "alg": "EdDSA", "kid": long })] {
            let token = format!("{}.e30.AA", URL_SAFE_NO_PAD.encode(header.to_string()));
            let reason = recognize(&token, |_| None, None, WallTime(0)).unwrap_err();
            assert!(reason.len() < 100, "{reason}");
        }
    }
}
