//! Access tokens that an application's backend signs for its users: JSON Web Tokens (RFC 7519) with
//! Ed25519 signatures (`EdDSA`, RFC 8037).
//!
//! Shape: the header names the registered key by the id of its credential (`kid`). The claims
//! `sub`, `exp` and `grants` are required, and `nbf` is respected. `aud` is checked if the node has
//! an audience.
//! Invariant: a user gets no more rights than the key that signed the token.

use bytes::Bytes;
use serde::Deserialize;
use shoal_core::cluster::issuers::PublicKey;
use shoal_core::node::Principal;
use shoal_protocol::access::{Credential, GRANTS_COUNT_MAX, Grant, Proof, Rights};
use shoal_protocol::id::CredentialId;
use shoal_protocol::time::WallTime;

use super::jwt::Jwt;

#[derive(Deserialize)]
struct GrantsClaim {
    grants: Vec<Grant>,
}

/// Returns the id of the signing key that a token names.
pub(super) fn key_id(token: &Jwt<'_>) -> Option<CredentialId> {
    let kid = token.header.kid.as_ref()?;
    u64::from_str_radix(kid, 16).ok().map(CredentialId)
}

/// Verifies a token and returns its user, or the reason for refusing it. `audience`: a name that
/// `aud` must contain.
pub(super) fn recognize<'a>(
    token: &Jwt<'_>,
    credential: impl FnOnce(CredentialId) -> Option<&'a Credential>,
    audience: Option<&str>,
    now: WallTime,
) -> Result<Principal, String> {
    let id = key_id(token);
    let unknown = || match (&token.claims.iss, id) {
        (Some(_), _) => {
            "its `iss` is not exactly the `url` of an issuer, and its signing key is unknown here"
                .into()
        }
        (None, Some(id)) => format!("the signing key {id} is unknown here, or was revoked"),
        (None, None) => "`kid` is not the id of a signing key".into(),
    };
    let known = id.and_then(credential).ok_or_else(unknown)?;
    let Proof::SigningKey(key) = known.proof else { return Err(unknown()) };
    let GrantsClaim { grants } = token.verify(&PublicKey::Ed25519(Bytes::copy_from_slice(&key)))?;

    let end = token.claims.expires_at();
    let expires_at = end.min(known.expires_at.unwrap_or(end));
    if expires_at <= now {
        return Err("it has expired".into());
    }
    if let Some(name) = audience.filter(|name| !token.claims.is_for(name)) {
        return Err(format!("its `aud` does not name `{name}` (setting `token_audience`)"));
    }
    if grants.len() > GRANTS_COUNT_MAX {
        return Err(format!("`grants` must have at most {GRANTS_COUNT_MAX} entries"));
    }
    if !Rights::of(&known.grants).cover(&grants) {
        return Err(format!("its grants exceed those of the signing key {}", known.id()));
    }
    Ok(Principal {
        rights: Rights::of(&grants),
        credential: Some(known.id()),
        expires_at: Some(expires_at),
        ..Principal::named(&known.name, Some(&token.claims.sub))
    })
}

#[cfg(test)]
mod tests {
    use base64::Engine as _;
    use base64::engine::general_purpose::URL_SAFE_NO_PAD;
    use ring::signature::{Ed25519KeyPair, KeyPair};
    use serde_json::{Value as Json, json};

    use super::*;

    const NOW: WallTime = WallTime(1_800_000_000_000);

    fn signed(pair: &Ed25519KeyPair, header: &Json, claims: &Json) -> String {
        let message =
            [header, claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
        format!("{message}.{}", URL_SAFE_NO_PAD.encode(pair.sign(message.as_bytes())))
    }

    #[test]
    fn a_user_gets_what_a_registered_key_vouches_for_and_no_more() {
        let pair = Ed25519KeyPair::from_seed_unchecked(&[1; 32]).unwrap();
        let key: [u8; 32] = pair.public_key().as_ref().try_into().unwrap();
        let grants = vec!["write:app/user".parse().unwrap()];
        let known = Credential {
            name: "backend".into(),
            proof: Proof::SigningKey(key),
            grants,
            expires_at: None,
        };
        let kid = known.id().to_string();
        let credential = |id| Some(&known).filter(|known| known.id() == id);
        let check = |token: &str| recognize(&Jwt::read(token, NOW)?, credential, None, NOW);
        let request_in_shop =
            |token: &str| recognize(&Jwt::read(token, NOW)?, credential, Some("shop"), NOW);
        let header = json!({ "alg": "EdDSA", "kid": kid, "typ": "JWT" });
        let exp = NOW.0 / 1_000 + 60;
        let claims =
            json!({ "sub": "ada", "exp": exp, "grants": ["write:app/user:ada"], "iat": 1 });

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
        assert!(
            check(&with("nbf", json!(exp as f64 - 60.5))).is_ok()
                && check(&with("aud", json!("x"))).is_ok()
        );
        assert!(
            request_in_shop(&with("aud", json!("shop"))).is_ok()
                && request_in_shop(&with("aud", json!(["x", "shop"]))).is_ok()
        );
        for aud in [json!("x"), json!(["x", "y"]), json!([]), json!(""), json!("shop "), Json::Null]
        {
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
            (with("grants", json!(["write:app"])), "its grants exceed"),
            (with("grants", json!(["own:app"])), "invalid grant"),
            (with("sub", json!("")), "sub"),
            (with("sub", json!("ada\nby=operator")), "control characters"),
            (signed(&other, &header, &claims), "signature"),
            (signed(&pair, &json!({ "alg": "EdDSA", "kid": "1" }), &claims), "unknown"),
            (none, "EdDSA"),
            (signed(&pair, &json!({ "alg": "ES256", "kid": kid }), &claims), "`alg`"),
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
            let pair = Ed25519KeyPair::from_seed_unchecked(&[1; 32]).unwrap();
            let token = signed(&pair, &header, &json!({ "sub": "ada", "exp": 1, "iss": long }));
            let check = |now| recognize(&Jwt::read(&token, now)?, |_| None, None, now);
            let reason = check(WallTime(0)).unwrap_err();
            assert!(reason.len() < 100, "{reason}");
        }
    }
}
