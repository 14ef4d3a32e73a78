//! The certificates that browsers get on the UDP port, for WebTransport.
//!
//! Shape: a browser accepts a certificate without a public authority if the page names its SHA-256
//! hash, its key is ECDSA P-256, and it is valid for at most two weeks. So there is another
//! certificate for each period of six days. It is valid for thirteen days: in its period, and half
//! a week before and after that. `/shoal.json` names the current certificate, the previous one and
//! the next one.
//! Every part of a certificate is derived from the cluster secret and the number of its period.
//! That includes the signature, because the Ed25519 signatures of the cluster's CA contain no
//! random part. So all nodes show the same certificate, also after a restart, and nothing has to be
//! stored or exchanged.
//! Source: W3C WebTransport, `serverCertificateHashes`.
//! Invariant: the certificate gives no access to the protocols between nodes, because its name is
//! neither a node's nor a client's.

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use p256::SecretKey;
use p256::elliptic_curve::sec1::ToSec1Point;
use rcgen::{
    CertificateParams, ExtendedKeyUsagePurpose, KeyPair, PKCS_ECDSA_P256_SHA256, date_time_ymd,
};
use rustls::crypto::CryptoProvider;
use rustls::sign::CertifiedKey;
use rustls_pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use sha2::{Digest, Sha256};
use shoal_protocol::time::WallTime;
use tracing::warn;

use super::{ClusterCa, TlsError, named};
use crate::auth::secret::{ClusterSecret, ClusterSecrets};
use crate::os::clock::wall_time;

/// The certificates of a cluster for browsers.
pub(crate) struct WebCertificates {
    secrets: ClusterSecrets,
    provider: Arc<CryptoProvider>,
    /// The certificates of the last period that was requested.
    made: Mutex<Option<Period>>,
}

/// The certificates that matter in one period.
#[derive(Clone)]
struct Period {
    number: u64,
    shown: Arc<CertifiedKey>,
    hashes: Vec<String>,
}

impl WebCertificates {
    pub(crate) const fn new(secrets: ClusterSecrets, provider: Arc<CryptoProvider>) -> Self {
        Self { secrets, provider, made: Mutex::new(None) }
    }

    /// Returns the current certificate with its key.
    pub(crate) fn shown(&self) -> Option<Arc<CertifiedKey>> {
        self.of(wall_time()).map(|period| period.shown)
    }

    /// Returns the hashes (SHA-256 in hex) of all certificates that a node of the cluster may show
    /// now or soon. The clocks of nodes can differ, and while one secret replaces another, some
    /// nodes still use the old one.
    pub(crate) fn hashes(&self) -> Vec<String> {
        self.of(wall_time()).map_or_else(Vec::new, |period| period.hashes)
    }

    fn of(&self, now: WallTime) -> Option<Period> {
        let number = now.0 / PERIOD_MS;
        let mut made = self.made.lock().unwrap_or_else(PoisonError::into_inner);
        if made.as_ref().is_none_or(|period| period.number != number) {
            // Only a fault in this program or its libraries can cause an error.
            *made = self
                .make(number)
                .inspect_err(
                    |error| warn!(%error, "cannot issue a certificate for WebTransport; please report this bug"),
                )
                .ok();
        }
        made.clone()
    }

    fn make(&self, number: u64) -> Result<Period, TlsError> {
        let (certificate, key) = issue(self.secrets.first(), number)?;
        let key = self.provider.key_provider.load_private_key(key.into()).map_err(TlsError::new)?;
        let mut hashes = Vec::new();
        for secret in self.secrets.iter() {
            for number in [number, number + 1, number.saturating_sub(1)] {
                let digest = Sha256::digest(issue(secret, number)?.0);
                hashes.push(
                    digest.iter().fold(String::new(), |hex, byte| format!("{hex}{byte:02x}")),
                );
            }
        }
        Ok(Period { number, shown: Arc::new(CertifiedKey::new(vec![certificate], key)), hashes })
    }
}

impl fmt::Debug for WebCertificates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("WebCertificates(..)")
    }
}

/// Computes the certificate of a period and its key. The result is the same on every node.
fn issue(
    secret: &ClusterSecret,
    period: u64,
) -> Result<(CertificateDer<'static>, PrivatePkcs8KeyDer<'static>), TlsError> {
    let key = pkcs8(&derived_key(secret, "web certificate key", &period.to_be_bytes()));
    let mut params = named("Shoal for browsers");
    let names =
        CertificateParams::new(vec!["web.shoal.internal".to_owned()]).map_err(TlsError::new)?;
    params.subject_alt_names = names.subject_alt_names;
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let begin = (period * PERIOD_MS).saturating_sub(MARGIN_MS);
    params.not_before = date_time_ymd(1970, 1, 1) + Duration::from_millis(begin);
    params.not_after = params.not_before + Duration::from_millis(PERIOD_MS + 2 * MARGIN_MS);
    let pair = KeyPair::from_pkcs8_der_and_sign_algo(&key, &PKCS_ECDSA_P256_SHA256)
        .map_err(TlsError::new)?;
    Ok((ClusterCa::derive(secret)?.sign(&params, &pair)?, key))
}

/// Derives the P-256 key for one purpose from the cluster secret.
pub(crate) fn derived_key(secret: &ClusterSecret, purpose: &str, of: &[u8]) -> SecretKey {
    let mut attempts = (0_u64..).map(|attempt| {
        let of = [of, &attempt.to_be_bytes()].concat();
        SecretKey::from_slice(&secret.derive(purpose, &of))
    });
    // One number in four billion is not a valid key for this curve.
    attempts.find_map(Result::ok).expect("an endless sequence of random numbers has a key")
}

/// Encodes a key for the libraries that create certificates.
pub(crate) fn pkcs8(key: &SecretKey) -> PrivatePkcs8KeyDer<'static> {
    let private = key.to_bytes();
    let public = key.public_key().to_sec1_point(false);
    PrivatePkcs8KeyDer::from(
        [P256_PKCS8_PREFIX, &private[..], P256_PKCS8_MIDDLE, public.as_bytes()].concat(),
    )
}

/// Length of a period: six days. The first one began in 1970.
const PERIOD_MS: u64 = 6 * 24 * 60 * 60 * 1_000;
/// How long before and after its period a certificate is valid: three and a half days, so thirteen
/// days in total. Browsers allow fourteen.
const MARGIN_MS: u64 = 84 * 60 * 60 * 1_000;
/// PKCS#8 v1 of a P-256 key (RFC 5208, RFC 5915) up to its 32 private bytes...
const P256_PKCS8_PREFIX: &[u8] = &[
    0x30, 0x81, 0x87, 0x02, 0x01, 0x00, 0x30, 0x13, 0x06, 0x07, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02,
    0x01, 0x06, 0x08, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x03, 0x01, 0x07, 0x04, 0x6d, 0x30, 0x6b, 0x02,
    0x01, 0x01, 0x04, 0x20,
];
/// ... and from there to its 65 public ones.
const P256_PKCS8_MIDDLE: &[u8] = &[0xa1, 0x44, 0x03, 0x42, 0x00];

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: u64 = 24 * 60 * 60 * 1_000;

    fn certificates(secrets: &str) -> WebCertificates {
        let provider = crate::tls::provider();
        WebCertificates::new(ClusterSecrets::parse(secrets).unwrap(), provider)
    }

    fn shown_hash(certificates: &WebCertificates, now: WallTime) -> String {
        let shown = certificates.of(now).unwrap().shown;
        Sha256::digest(&shown.cert[0]).iter().map(|byte| format!("{byte:02x}")).collect()
    }

    #[test]
    fn all_nodes_show_the_same_certificate_and_list_its_hash_for_days_before_and_after() {
        let one = certificates(&"01".repeat(32));
        let other = certificates(&"01".repeat(32));
        let mut shown = std::collections::BTreeSet::new();
        for day in 20_000..20_060 {
            let now = WallTime(day * DAY_MS);
            let hash = shown_hash(&one, now);
            for known_since in 0..6 {
                let earlier = other.of(WallTime(now.0 - known_since * DAY_MS)).unwrap();
                assert!(
                    earlier.hashes.contains(&hash),
                    "day {day}, from {known_since} days before"
                );
            }
            assert!(other.of(WallTime(now.0 + 5 * DAY_MS)).unwrap().hashes.contains(&hash));
            shown.insert(hash);
        }
        assert_eq!(shown.len(), 11, "another one every six days");
    }

    #[test]
    fn while_secrets_are_replaced_the_hashes_for_both_are_listed() {
        let old = certificates(&"01".repeat(32));
        let new = certificates(&format!("{}\n{}", "02".repeat(32), "01".repeat(32)));
        let now = WallTime(20_000 * DAY_MS);
        assert_ne!(shown_hash(&old, now), shown_hash(&new, now));
        assert!(new.of(now).unwrap().hashes.contains(&shown_hash(&old, now)));
    }
}
