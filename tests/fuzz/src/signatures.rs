//! The signatures of requests to the gateway for DynamoDB's API.
//!
//! Input: a body, and then one part for each header, as `name:value`.

use hyper::HeaderMap;
use hyper::header::{HeaderName, HeaderValue};
use shoal_dynamodb::access_key::GatewaySecret;
use shoal_dynamodb::signature::Authorization;

use crate::{NOW, joined, parts};

pub fn check(input: &[u8]) -> bool {
    let parts = parts(input);
    let Some((body, lines)) = parts.split_first() else { return false };
    let headers: HeaderMap = lines.iter().filter_map(|line| header(line)).collect();
    let Ok(authorization) = Authorization::parse(&headers, (NOW.0 / 1_000).cast_signed()) else {
        return false;
    };

    let secret = GatewaySecret::new(&[b'a'; 32]).expect("the secret is long enough");
    assert_eq!(secret.token(authorization.access_key_id), None, "an access key was forged");
    if authorization.verify(&authorization.signing_key("secret"), body).is_err() {
        return false;
    }
    let target = headers["x-amz-target"].as_bytes().trim_ascii();
    assert_eq!((*body, target), (BODY.as_bytes(), TARGET.as_bytes()), "a request was forged");
    true
}

/// Returns a request as botocore has signed it.
pub fn seeds() -> Vec<Vec<u8>> {
    vec![joined(&[
        BODY,
        "host:localhost:7398",
        "x-amz-date:20270115T080000Z",
        &format!("x-amz-target:{TARGET}"),
        "authorization:AWS4-HMAC-SHA256 Credential=ID/20270115/eu-west-1/dynamodb/aws4_request, \
         SignedHeaders=host;x-amz-date;x-amz-target, \
         Signature=441196a79dfbaf3c25b4c7349542a4c1cbd8dbf5ef6128db6344d119533ef05f",
    ])]
}

fn header(line: &[u8]) -> Option<(HeaderName, HeaderValue)> {
    let (name, value) = line.split_at(line.iter().position(|byte| *byte == b':')?);
    Some((HeaderName::from_bytes(name).ok()?, HeaderValue::from_bytes(&value[1..]).ok()?))
}

const BODY: &str = r#"{"Limit":1}"#;
const TARGET: &str = "DynamoDB_20120810.ListTables";
