//! The headers that Garage's K2V API needs: a signature, and for a put a causality token.
//!
//! Source: AWS Signature Version 4, and Garage's specification of K2V.

use std::time::{SystemTime, UNIX_EPOCH};

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use hmac_sha256::{HMAC, Hash};
use http::Method;
use http::request::Builder;

use crate::Outcome;

#[derive(Clone)]
pub struct Access {
    key: String,
    /// The time of all signatures, such as `20261231T120000Z`. Garage accepts it for a day.
    time: String,
    signing_key: Vec<u8>,
    scope: String,
    nodes: Vec<u64>,
}

impl Access {
    /// Parses `KEY,SECRET,TIME,NODE...`. A node is given by the first 16 hex digits of its id.
    pub fn parse(text: &str) -> Outcome<Self> {
        let [key, secret, time, ref nodes @ ..] = text.split(',').collect::<Vec<_>>()[..] else {
            return Err("expected KEY,SECRET,TIME,NODE...".into());
        };
        let scope = format!("{}/garage/k2v/aws4_request", time.get(..8).ok_or("invalid time")?);
        let signing_key = scope
            .split('/')
            .fold(format!("AWS4{secret}").into_bytes(), |key, part| HMAC::mac(part, key).to_vec());
        let nodes =
            nodes.iter().map(|node| u64::from_str_radix(node, 16)).collect::<Result<_, _>>()?;
        Ok(Self { key: key.to_owned(), time: time.to_owned(), signing_key, scope, nodes })
    }

    /// Adds the headers. `target` is a path with one query parameter, and needs no escaping.
    pub fn sign(&self, request: Builder, method: &Method, target: &str, host: &str) -> Builder {
        let Self { key, time, scope, .. } = self;
        let headers = format!("host:{host}\nx-amz-content-sha256:{PAYLOAD}\nx-amz-date:{time}\n");
        let canonical =
            format!("{method}\n{}\n{headers}\n{SIGNED}\n{PAYLOAD}", target.replace('?', "\n"));
        let text = format!(
            "{ALGORITHM}\n{time}\n{scope}\n{}",
            hex::encode(Hash::hash(canonical.as_bytes()))
        );
        let signature = hex::encode(HMAC::mac(text, &self.signing_key));
        let proof = format!(
            "{ALGORITHM} Credential={key}/{scope}, SignedHeaders={SIGNED}, Signature={signature}"
        );

        let request = request
            .header("x-amz-content-sha256", PAYLOAD)
            .header("x-amz-date", time)
            .header("authorization", proof);
        if method == Method::PUT {
            request.header("x-garage-causality-token", self.token())
        } else {
            request
        }
    }

    /// Returns a token that covers what any node has written until now. So a put replaces the value
    /// without a read, as in the other systems, instead of adding a sibling.
    fn token(&self) -> String {
        let now_ms =
            SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
        let words = self.nodes.iter().flat_map(|&node| [node, now_ms]);
        let checksum = words.clone().fold(0, |sum, word| sum ^ word);
        BASE64_URL_SAFE_NO_PAD.encode(
            [checksum].into_iter().chain(words).flat_map(u64::to_be_bytes).collect::<Vec<_>>(),
        )
    }
}

const ALGORITHM: &str = "AWS4-HMAC-SHA256";
const SIGNED: &str = "host;x-amz-content-sha256;x-amz-date";
const PAYLOAD: &str = "UNSIGNED-PAYLOAD";
