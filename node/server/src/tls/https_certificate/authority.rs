//! The authority of the certificates that nodes issue for HTTPS.
//!
//! Shape: an ECDSA P-256 key with a self-signed certificate. Both are derived from the cluster
//! secret, so a client that has this certificate can verify every node. The cluster's other
//! authority (`tls`) is not used for HTTPS, because browsers and the TLS libraries of macOS and
//! Windows do not support its Ed25519 key.
//! Source: RFC 5280; RFC 6979 for signatures without randomness.
//! Invariant: a certificate of this authority gives no access to the protocols of nodes and native
//! clients, because these trust another authority.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use p256::ecdsa::signature::Signer;
use p256::ecdsa::{Signature, SigningKey as EcdsaKey};
use rcgen::string::Ia5String;
use rcgen::{
    BasicConstraints, Error, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    PKCS_ECDSA_P256_SHA256, PublicKeyData, SanType, SignatureAlgorithm, SigningKey, date_time_ymd,
};
use rustls_pki_types::PrivatePkcs8KeyDer;
use sha2::{Digest, Sha256};
use shoal_protocol::time::WallTime;

use super::super::web_certificate::{derived_key, pkcs8};
use crate::auth::secret::ClusterSecret;
use crate::tls::{Issued, TlsError, named};

/// The authority, which issues certificates.
pub struct HttpsAuthority {
    issuer: Issuer<'static, KeyPair>,
    pem: String,
}

impl HttpsAuthority {
    /// Derives the authority from a secret. The result is the same on every node.
    ///
    /// # Errors
    /// `TlsError::Make`.
    pub fn derive(secret: &ClusterSecret) -> Result<Self, TlsError> {
        let key = derived_key(secret, "https authority key", &[]);
        let pair = KeyPair::from_pkcs8_der_and_sign_algo(&pkcs8(&key), &PKCS_ECDSA_P256_SHA256);
        let pair = pair.map_err(TlsError::new)?;

        // Programs that trust several clusters look an authority up by its name.
        let digest = Sha256::digest(pair.der_bytes());
        let id = digest.iter().take(4).fold(String::new(), |hex, byte| format!("{hex}{byte:02x}"));
        let mut params = named(&format!("Shoal HTTPS CA {id}"));
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];

        let signer = DeterministicSigner { key: key.into(), public: pair.der_bytes().to_vec() };
        let pem = params.self_signed(&signer).map_err(TlsError::new)?.pem();
        Ok(Self { issuer: Issuer::new(params, pair), pem })
    }

    /// Returns the authority's certificate (PEM), for clients that verify nodes.
    #[must_use]
    pub fn pem(&self) -> &str {
        &self.pem
    }

    /// Issues a certificate with a fresh key for a node at these IP addresses and names.
    pub(super) fn issue(
        &self,
        hosts: &BTreeSet<String>,
        now: WallTime,
    ) -> Result<Issued, TlsError> {
        let mut params = named("Shoal node");
        params.subject_alt_names = hosts.iter().filter_map(|host| named_host(host)).collect();
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        params.use_authority_key_identifier_extension = true;
        // The dates of certificates are whole seconds.
        let begin = Duration::from_secs(now.0.saturating_sub(EARLIER_MS) / 1_000);
        params.not_before = date_time_ymd(1970, 1, 1) + begin;
        params.not_after = params.not_before + Duration::from_millis(EARLIER_MS + VALID_MS);

        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(TlsError::new)?;
        let leaf = params.signed_by(&key, &self.issuer).map_err(TlsError::new)?;
        Ok(Issued {
            chain: vec![leaf.der().clone()],
            key: PrivatePkcs8KeyDer::from(key.serialize_der()).into(),
        })
    }
}

/// Returns a host in the form that certificates use. Returns `None` if it is neither an IP address
/// nor a DNS name, because one invalid name would make the certificate unusable for the others.
fn named_host(host: &str) -> Option<SanType> {
    if let Ok(address) = host.parse::<IpAddr>() {
        return Some(SanType::IpAddress(address));
    }
    let is_name = !host.is_empty()
        && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
    Ia5String::try_from(host).ok().filter(|_| is_name).map(SanType::DnsName)
}

/// Signs the same text with the same signature each time, so that all nodes compute the same
/// certificate. `ring` does not do that.
struct DeterministicSigner {
    key: EcdsaKey,
    public: Vec<u8>,
}

impl PublicKeyData for DeterministicSigner {
    fn der_bytes(&self) -> &[u8] {
        &self.public
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ECDSA_P256_SHA256
    }
}

impl SigningKey for DeterministicSigner {
    fn sign(&self, text: &[u8]) -> Result<Vec<u8>, Error> {
        let signature: Signature = self.key.try_sign(text).map_err(|_| Error::RemoteKeyError)?;
        Ok(signature.to_der().as_bytes().to_vec())
    }
}

/// Validity of a certificate: 90 days. Apple's systems accept up to 825.
pub(super) const VALID_MS: u64 = 90 * DAY_MS;
/// How long before its issue a certificate is valid, for clients whose clocks are late.
const EARLIER_MS: u64 = DAY_MS;
const DAY_MS: u64 = 24 * 60 * 60 * 1_000;

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rustls::RootCertStore;
    use rustls::client::WebPkiServerVerifier;
    use rustls::client::danger::ServerCertVerifier;
    use rustls_pki_types::pem::PemObject;
    use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

    use super::*;
    use crate::tls::provider;

    fn authority(byte: u8) -> HttpsAuthority {
        HttpsAuthority::derive(&ClusterSecret::new([byte; 32])).unwrap()
    }

    #[test]
    fn every_node_derives_the_same_authority() {
        assert_eq!(authority(1).pem(), authority(1).pem());
        assert_ne!(authority(1).pem(), authority(2).pem());
        // Golden: a change here would lock out every client that has the certificate.
        let digest =
            Sha256::digest(CertificateDer::from_pem_slice(authority(1).pem().as_bytes()).unwrap());
        assert_eq!(
            digest.iter().take(8).fold(String::new(), |hex, byte| format!("{hex}{byte:02x}")),
            "0eee4344611eee63"
        );
    }

    #[test]
    fn a_client_with_the_authority_accepts_every_name_and_address_of_a_node_and_no_other() {
        let now = WallTime(1_800_000_000_000);
        let hosts = [
            "localhost",
            "::1",
            "db.example",
            "under_score",
            "192.0.2.1",
            "no name",
            "fe80::1%eth0",
            "ü",
            "",
        ];
        let hosts = hosts.map(str::to_owned).into();
        let issued = authority(1).issue(&hosts, now).unwrap();
        let accepts = |byte: u8, name: &'static str| {
            let mut roots = RootCertStore::empty();
            roots
                .add(CertificateDer::from_pem_slice(authority(byte).pem().as_bytes()).unwrap())
                .unwrap();
            let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider())
                .build()
                .unwrap();
            let name = ServerName::try_from(name).unwrap();
            let now = UnixTime::since_unix_epoch(Duration::from_millis(now.0));
            verifier.verify_server_cert(&issued.chain[0], &[], &name, &[], now).is_ok()
        };
        for name in ["localhost", "::1", "db.example", "192.0.2.1"] {
            assert!(accepts(1, name) && !accepts(2, name), "{name}");
        }
        assert!(!accepts(1, "other.example") && !accepts(1, "192.0.2.2"));
    }
}
