//! Access tokens, and the key sets of login providers.
//!
//! Input: a token as it is; or a header, claims and a key set. The target signs the header and the
//! claims with the key of a backend, which the key set can name, too.

use std::sync::{Arc, LazyLock};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::signature::{Ed25519KeyPair, KeyPair};
use serde_json::json;
use shoal_core::cluster::issuers::IssuerKeys;
use shoal_protocol::access::{Credential, Proof, Rights, is_formatting, token, token_hash};
use shoal_protocol::policy::Policy;
use shoal_server::auth::{jwks, principal_of};

use crate::{NOW, joined, parts};

pub fn check(input: &[u8]) -> bool {
    let [header, claims, key_set] = parts(input)[..] else {
        return registered(&String::from_utf8_lossy(input));
    };
    let keys = IssuerKeys::fetched(ISSUER, jwks::parse(key_set).unwrap_or_default(), NOW);
    let backend = backend();
    let message = [header, claims].map(|part| URL_SAFE_NO_PAD.encode(part)).join(".");
    let with_signature_of = |signed: &str| {
        let token = format!("{message}.{}", URL_SAFE_NO_PAD.encode(KEY.sign(signed.as_bytes())));
        principal_of(&token, &backend, &POLICY, &keys, NOW)
    };

    let Ok(user) = with_signature_of(&message) else { return false };
    assert!(with_signature_of("another message").is_err(), "a wrong signature is accepted");
    assert!(
        user.expires_at.is_some_and(|end| end > NOW),
        "an expired or endless token is accepted"
    );
    assert!(!user.name.contains(is_formatting), "the name can forge a line of the log");
    assert!(
        Rights::of(&backend.grants).cover(&user.rights.describe().grants),
        "the user has too many rights"
    );
    true
}

pub fn seeds() -> Vec<Vec<u8>> {
    let x = URL_SAFE_NO_PAD.encode(KEY.public_key());
    let exp = NOW.0 / 1_000 + 60;
    let signed = [
        json!({ "alg": "EdDSA", "kid": backend().id().to_string(), "typ": "JWT" }),
        json!({ "sub": "ada", "exp": exp, "nbf": 1.5, "grants": ["read:app/user:ada", "write:app/user:a keys=b:"] }),
        json!({}),
    ];
    let issued = |other| {
        [
            json!({ "alg": "EdDSA", "kid": "1", "typ": "at+jwt" }),
            json!({
                "iss": ISSUER, "sub": "ada", "aud": ["app"], "exp": exp, "iat": 1,
                "org": "a", "email": "ada@example.com", "email_verified": true,
            }),
            json!({ "keys": [other, { "kid": "1", "kty": "OKP", "crv": "Ed25519", "x": x }] }),
        ]
    };
    let rsa = json!({ "kid": "2", "kty": "RSA", "alg": "RS256", "n": URL_SAFE_NO_PAD.encode([255; 256]), "e": "AQAB" });
    let p256 = json!({ "kid": "1", "kty": "EC", "crv": "P-256", "x": x, "y": x, "use": "sig", "key_ops": ["verify"] });
    let tokens = [signed, issued(rsa), issued(p256)]
        .map(|parts| joined(&parts.map(|part| part.to_string())));
    tokens.into_iter().chain([token(&SECRET).into_bytes()]).collect()
}

fn registered(text: &str) -> bool {
    let known = Credential { proof: Proof::Token(token_hash(&token(&SECRET))), ..backend() };
    let is_accepted = principal_of(text, &known, &POLICY, &IssuerKeys::default(), NOW).is_ok();
    assert_eq!(is_accepted, text == token(&SECRET));
    is_accepted
}

/// Returns a backend whose grant also covers all that the policy can give.
fn backend() -> Credential {
    let proof =
        Proof::SigningKey(KEY.public_key().as_ref().try_into().expect("a key has 32 bytes"));
    let grants = vec!["write:app/user".parse().expect("the grant is valid")];
    Credential { name: "backend".into(), proof, grants, expires_at: None }
}

static KEY: LazyLock<Ed25519KeyPair> =
    LazyLock::new(|| Ed25519KeyPair::from_seed_unchecked(&SECRET).expect("any 32 bytes are a key"));
static POLICY: LazyLock<Arc<Policy>> = LazyLock::new(|| {
    let grants = ["write:app/user:own:{user}", "read:app/user:org:{claim.org}"];
    let file =
        json!({ "issuer": { "main": { "url": ISSUER, "audience": "app", "grants": grants } } });
    Arc::new(Policy::from_json(&file.to_string()).expect("the policy is valid"))
});
const ISSUER: &str = "https://id.example.com/";
const SECRET: [u8; 32] = [1; 32];
