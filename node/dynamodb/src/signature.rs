//! Verifies AWS Signature Version 4, for `POST /` without a query.
//!
//! Shape: `Authorization: AWS4-HMAC-SHA256 Credential=ID/DAY/REGION/dynamodb/aws4_request,
//! SignedHeaders=NAME;NAME, Signature=HEX`. Any region is accepted.
//! Source: "Create a signed AWS API request" in the user guide of AWS IAM.
//! Invariants: a signature covers the body, the operation, the host and the time. No error quotes
//! the header, because a mistaken client may have put a secret there.

use hyper::HeaderMap;
use ring::{digest, hmac};
use time::{Date, Month};

use crate::error::{Error, Exception, Result};
use crate::value::stored::to_hex;

/// The signature of a request, before it is verified.
pub struct Authorization<'a> {
    /// `ID/SCOPE`. Equal credentials have the same `SigningKey`.
    pub credential: &'a str,
    /// Names the secret.
    pub access_key_id: &'a str,
    /// `DAY/REGION/SERVICE/aws4_request`.
    scope: &'a str,
    signed_headers: &'a str,
    signature: Vec<u8>,
    /// The header `X-Amz-Date`, such as `20270108T203000Z`.
    timestamp: &'a str,
    headers: &'a HeaderMap,
}

/// What a secret access key signs with, on one day and in one region.
#[derive(Debug)]
pub struct SigningKey(hmac::Key);

impl<'a> Authorization<'a> {
    /// Reads the signature, and checks all that needs neither the secret nor the body. `now_s` is
    /// the Unix time.
    pub fn parse(headers: &'a HeaderMap, now_s: i64) -> Result<Self> {
        let header = headers.get("authorization").ok_or_else(|| {
            let message = "Request is missing Authentication Token";
            Error::new(Exception::MissingAuthenticationToken, message)
        })?;
        let parameters = header.to_str().ok().and_then(|text| text.strip_prefix(ALGORITHM));
        let parameters =
            parameters.ok_or_else(|| incomplete(format!("the algorithm {ALGORITHM}")))?;

        let credential = parameter(parameters, "Credential")?;
        let (access_key_id, scope) =
            credential.split_once('/').ok_or_else(|| incomplete("a credential's scope"))?;
        let signature = from_hex(parameter(parameters, "Signature")?).ok_or_else(mismatch)?;
        let timestamp = headers.get("x-amz-date").and_then(|value| value.to_str().ok());
        let authorization = Self {
            credential,
            access_key_id,
            scope,
            signed_headers: parameter(parameters, "SignedHeaders")?,
            signature,
            timestamp: timestamp.ok_or_else(|| incomplete("the header 'X-Amz-Date'"))?,
            headers,
        };

        authorization.check_time(now_s)?;
        authorization.check_scope()?;
        authorization.check_signed_headers()?;
        Ok(authorization)
    }

    fn check_time(&self, now_s: i64) -> Result<()> {
        let signed_at_s = unix_time_s(self.timestamp)
            .ok_or_else(|| incomplete("an 'X-Amz-Date' of the form YYYYMMDDTHHMMSSZ"))?;

        // SDKs recognize the first words, and then correct their clocks by the header `Date`.
        let problem = match signed_at_s.saturating_sub(now_s) {
            ahead_s if ahead_s < -SKEW_S_MAX => "Signature expired",
            ahead_s if ahead_s > SKEW_S_MAX => "Signature not yet current",
            _ => return Ok(()),
        };
        let message = format!("{problem}: {} is more than 15 min. from now", self.timestamp);
        Err(Error::new(Exception::InvalidSignature, message))
    }

    fn check_scope(&self) -> Result<()> {
        let parts: Vec<&str> = self.scope.splitn(5, '/').collect();
        let message = match parts[..] {
            [day, _, "dynamodb", "aws4_request"] if self.timestamp.get(..8) == Some(day) => {
                return Ok(());
            }
            [_, _, "dynamodb", "aws4_request"] => {
                "Date in Credential scope does not match YYYYMMDD from ISO-8601 version of date from \
                 HTTP."
            }
            _ => "Credential should be scoped to correct service: 'dynamodb'.",
        };
        Err(Error::new(Exception::InvalidSignature, message))
    }

    fn check_signed_headers(&self) -> Result<()> {
        // A name that is repeated could make the text to sign much larger than the request.
        let names = || self.signed_headers.split(';');
        let is_lower_case = !self.signed_headers.contains(|c: char| c.is_ascii_uppercase());
        if !is_lower_case || !names().is_sorted_by(|earlier, later| earlier < later) {
            return Err(incomplete("sorted 'SignedHeaders' in lower case"));
        }
        for needed in ["host", "x-amz-target"] {
            if !names().any(|name| name == needed) {
                return Err(incomplete(format!("'{needed}' in 'SignedHeaders'")));
            }
        }
        Ok(())
    }

    /// Derives the key for this request's scope from a secret access key.
    pub fn signing_key(&self, secret: &str) -> SigningKey {
        // Each part of the scope narrows the key.
        let mut key = hmac::Key::new(hmac::HMAC_SHA256, format!("AWS4{secret}").as_bytes());
        for part in self.scope.split('/') {
            key = hmac::Key::new(hmac::HMAC_SHA256, hmac::sign(&key, part.as_bytes()).as_ref());
        }
        SigningKey(key)
    }

    /// Checks that the request was signed with this key.
    pub fn verify(&self, key: &SigningKey, body: &[u8]) -> Result<()> {
        let request_hash = hex_hash(&self.canonical_request(body));
        let signed = [ALGORITHM, self.timestamp, self.scope, &request_hash].join("\n");
        hmac::verify(&key.0, signed.as_bytes(), &self.signature).map_err(|_| mismatch())
    }

    fn canonical_request(&self, body: &[u8]) -> Vec<u8> {
        let mut text = Vec::with_capacity(USUAL_CANONICAL_BYTES);
        text.extend_from_slice(b"POST\n/\n\n");
        for name in self.signed_headers.split(';') {
            text.extend_from_slice(name.as_bytes());
            text.push(b':');
            for (index, value) in self.headers.get_all(name).iter().enumerate() {
                text.extend((index > 0).then_some(b','));
                write_with_single_spaces(value.as_bytes(), &mut text);
            }
            text.push(b'\n');
        }
        for part in ["\n", self.signed_headers, "\n", &hex_hash(body)] {
            text.extend_from_slice(part.as_bytes());
        }
        text
    }
}

/// Returns the value of `name` in `NAME=VALUE, NAME=VALUE`.
fn parameter<'a>(parameters: &'a str, name: &str) -> Result<&'a str> {
    let mut parameters = parameters.split(',');
    let value = parameters.find_map(|each| each.trim().strip_prefix(name)?.strip_prefix('='));
    value.ok_or_else(|| incomplete(format!("'{name}' parameter")))
}

fn write_with_single_spaces(value: &[u8], text: &mut Vec<u8>) {
    let words = value.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
    for (index, word) in words.enumerate() {
        text.extend((index > 0).then_some(b' '));
        text.extend_from_slice(word);
    }
}

/// Reads `YYYYMMDDTHHMMSSZ`.
fn unix_time_s(timestamp: &str) -> Option<i64> {
    let (day, clock) = timestamp.strip_suffix('Z')?.split_once('T')?;
    if (day.len(), clock.len()) != (8, 6) {
        return None;
    }
    let pair = |digits: &str, at: usize| digits.get(at..at + 2)?.parse::<u8>().ok();
    let month = Month::try_from(pair(day, 4)?).ok()?;
    let date = Date::from_calendar_date(day.get(..4)?.parse().ok()?, month, pair(day, 6)?).ok()?;
    let time = date.with_hms(pair(clock, 0)?, pair(clock, 2)?, pair(clock, 4)?).ok()?;
    Some(time.assume_utc().unix_timestamp())
}

fn hex_hash(bytes: &[u8]) -> String {
    to_hex(digest::digest(&digest::SHA256, bytes).as_ref())
}

/// Reads hexadecimal digits of either case.
pub(crate) fn from_hex(digits: &str) -> Option<Vec<u8>> {
    let (pairs, []) = digits.as_bytes().as_chunks::<2>() else { return None };
    let digit = |byte: u8| char::from(byte).to_digit(16);
    pairs.iter().map(|&[high, low]| u8::try_from(digit(high)? * 16 + digit(low)?).ok()).collect()
}

fn incomplete(missing: impl std::fmt::Display) -> Error {
    Error::new(Exception::IncompleteSignature, format!("Authorization header requires {missing}."))
}

fn mismatch() -> Error {
    Error::new(
        Exception::InvalidSignature,
        "The request signature we calculated does not match the signature you provided. Check your \
         secret access key and signing method.",
    )
}

const ALGORITHM: &str = "AWS4-HMAC-SHA256";
/// Room for the headers that SDKs sign.
const USUAL_CANONICAL_BYTES: usize = 512;
/// As at AWS. A request that was overheard can be replayed for so long.
const SKEW_S_MAX: i64 = 15 * 60;
