//! Refuses a long chain of certificates before it is verified.
//!
//! The verifier tries every path through a chain, and parses all certificates again for each step. One crafted chain of a
//! stranger took a minute of the node's thread.

use std::sync::Arc;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme};
use rustls_pki_types::{CertificateDer, UnixTime};

use super::provider;

/// Verifies the certificate of an incoming connection, if it shows one.
#[derive(Debug)]
pub(super) struct ShortChains(Arc<dyn ClientCertVerifier>);

impl ShortChains {
    pub(super) fn new(roots: Arc<RootCertStore>) -> Result<Self, Error> {
        let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider()).allow_unauthenticated().build();
        verifier.map(Self).map_err(|error| Error::General(error.to_string()))
    }
}

impl ClientCertVerifier for ShortChains {
    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        issuers: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        if issuers.len() > ISSUERS_COUNT_MAX || issuers.iter().chain([own]).any(|one| one.len() > CERTIFICATE_BYTES_MAX)
        {
            return Err(Error::General(format!(
                "a chain can have {ISSUERS_COUNT_MAX} certificates after the node's own, and each {CERTIFICATE_BYTES_MAX} bytes"
            )));
        }
        self.0.verify_client_cert(own, issuers, now)
    }

    fn client_auth_mandatory(&self) -> bool {
        self.0.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.0.root_hint_subjects()
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}

/// Three intermediate certificates and the authority's. They allow 64 paths.
const ISSUERS_COUNT_MAX: usize = 4;
/// Five times a certificate with an RSA key of 4,096 bits.
const CERTIFICATE_BYTES_MAX: usize = 8 << 10;
