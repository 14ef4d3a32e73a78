//! Refuses a chain of certificates that is long or has many paths, before it is verified.
//!
//! The verifier tries every path through a chain, and parses all certificates again for each step.
//! One crafted chain of an unauthenticated client took a minute of processor time.

use std::collections::BTreeSet;
use std::sync::Arc;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme};
use rustls_pki_types::{CertificateDer, UnixTime};

use super::provider;

/// Verifies the certificate of an incoming connection, if it shows one.
#[derive(Debug)]
pub(super) struct ShortChains {
    verifier: Arc<dyn ClientCertVerifier>,
    roots: Arc<RootCertStore>,
}

impl ShortChains {
    pub(super) fn new(roots: Arc<RootCertStore>) -> Result<Self, Error> {
        let builder = WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), provider());
        let verifier = builder
            .allow_unauthenticated()
            .build()
            .map_err(|error| Error::General(error.to_string()))?;
        Ok(Self { verifier, roots })
    }

    /// Returns the issuers without the trusted authorities, which no path needs.
    ///
    /// # Errors
    /// Two of the others have the same subject. Each such pair multiplies the paths.
    fn intermediates<'a>(
        &self,
        issuers: &[CertificateDer<'a>],
    ) -> Result<Vec<CertificateDer<'a>>, Error> {
        let mut intermediates = Vec::new();
        let mut subjects = BTreeSet::new();
        for issuer in issuers {
            let mut parsed = RootCertStore::empty();
            parsed.add(issuer.clone())?;
            for unknown in parsed.roots.iter().filter(|one| !self.roots.roots.contains(one)) {
                if !subjects.insert(unknown.subject.to_vec()) {
                    return Err(Error::General(
                        "two intermediate certificates have the same subject".into(),
                    ));
                }
                intermediates.push(issuer.clone());
            }
        }
        Ok(intermediates)
    }
}

impl ClientCertVerifier for ShortChains {
    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        issuers: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        if issuers.len() > ISSUERS_COUNT_MAX
            || issuers.iter().chain([own]).any(|one| one.len() > CERTIFICATE_BYTES_MAX)
        {
            return Err(Error::General(format!(
                "a chain can have {ISSUERS_COUNT_MAX} certificates after the node's own, and each {CERTIFICATE_BYTES_MAX} bytes"
            )));
        }
        self.verifier.verify_client_cert(own, &self.intermediates(issuers)?, now)
    }

    fn client_auth_mandatory(&self) -> bool {
        self.verifier.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.verifier.root_hint_subjects()
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.verifier.supported_verify_schemes()
    }
}

/// Three intermediate certificates and the authority's.
const ISSUERS_COUNT_MAX: usize = 4;
/// Five times a certificate with an RSA key of 4,096 bits.
const CERTIFICATE_BYTES_MAX: usize = 8 << 10;
