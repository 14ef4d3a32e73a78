//! A node's certificate from files, instead of one that is derived from the cluster secret.
//!
//! Shape: three files in PEM: the certificate with its intermediate certificates, its private key,
//! and the CAs to trust (several while one replaces another).
//! Invariant: a certificate that is accepted here works, because it is checked in the same way as
//! by the other ends of connections.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::CertifiedKey;
use rustls::{Error, RootCertStore};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use shoal_protocol::id::NodeId;

use super::short_chains::ShortChains;
use super::{CertificateBundle, Issued, TlsError, names, pin_of, provider};
use crate::os::bounded;
use crate::os::clock::wall_time;

/// The files of a node's certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateFiles {
    /// The node's certificate, then the intermediate certificates up to the CA.
    pub certificate: PathBuf,
    /// The certificate's private key.
    pub key: PathBuf,
    /// The CAs that issue the certificates of nodes.
    pub ca: PathBuf,
}

impl CertificateFiles {
    /// Reads the files, and checks that the certificate is this node's.
    ///
    /// # Errors
    /// `TlsError::File` if a file cannot be read, or if other nodes would not accept the
    /// certificate as this node's.
    pub(super) fn read(&self, node: NodeId) -> Result<CertificateBundle, TlsError> {
        let mut chain = certificates(&self.certificate)?;
        let key = PrivateKeyDer::from_pem_slice(&read_file(&self.key)?)
            .map_err(|error| file_error(&self.key, error))?;
        CertifiedKey::from_der(chain.clone(), key.clone_key(), &provider())
            .map_err(|error| file_error(&self.key, error))?;

        // All CAs of the file are trusted. Each is also tried alone, to find the one that has
        // issued this certificate, because clients pin that one.
        let mut roots = RootCertStore::empty();
        let mut issuer = None;
        let mut last_error = Error::NoCertificatesPresented;
        let mut trusted_pins = Vec::new();
        for ca in certificates(&self.ca)? {
            trusted_pins.push(pin_of(&ca));
            let mut only = RootCertStore::empty();
            only.add(ca.clone())
                .and_then(|()| roots.add(ca.clone()))
                .map_err(|error| file_error(&self.ca, error))?;
            match verify(&chain, Arc::new(only), node) {
                Ok(()) => issuer = issuer.or(Some(ca)),
                Err(error) => last_error = error,
            }
        }
        let issuer = issuer.ok_or_else(|| file_error(&self.certificate, last_error))?;
        let pin = pin_of(&issuer);
        // A client that recognizes the cluster by the hash of its CA looks for that CA in the
        // chain.
        if !chain.contains(&issuer) {
            chain.push(issuer);
        }
        Ok(CertificateBundle {
            own: Issued { chain, key },
            roots: Arc::new(roots),
            pin,
            trusted_pins,
        })
    }
}

/// Returns the hashes of the CAs in a file, by which clients can recognize the cluster.
///
/// # Errors
/// `TlsError::File` if the file cannot be read or contains no certificate.
pub fn pins(ca: &Path) -> Result<Vec<String>, TlsError> {
    Ok(certificates(ca)?.iter().map(|ca| pin_of(ca)).collect())
}

/// Checks that a certificate is this node's, for incoming and for outgoing connections.
fn verify(
    chain: &[CertificateDer<'static>],
    roots: Arc<RootCertStore>,
    node: NodeId,
) -> Result<(), Error> {
    let (own, intermediates) = chain.split_first().ok_or(Error::NoCertificatesPresented)?;
    let now = UnixTime::since_unix_epoch(Duration::from_millis(wall_time().0));
    let fault = |error: rustls::server::VerifierBuilderError| Error::General(error.to_string());
    let by_dialers = WebPkiServerVerifier::builder_with_provider(Arc::clone(&roots), provider())
        .build()
        .map_err(fault)?;
    for name in names(node) {
        let name = ServerName::try_from(name).expect("hex digits and a constant suffix");
        by_dialers.verify_server_cert(own, intermediates, &name, &[], now)?;
    }
    ShortChains::new(roots)?.verify_client_cert(own, intermediates, now).map(drop)
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&read_file(path)?).collect();
    let found = found.map_err(|error| file_error(path, error))?;
    if found.is_empty() {
        Err(file_error(path, "no certificate in it; expected PEM"))
    } else {
        Ok(found)
    }
}

/// Reads a file with certificates or a key.
pub(super) fn read_file(path: &Path) -> Result<Vec<u8>, TlsError> {
    bounded::read_settings(path).map_err(|error| file_error(path, error))
}

/// Creates the error for a file.
pub(crate) fn file_error(path: &Path, reason: impl ToString) -> TlsError {
    TlsError::File { path: path.to_owned(), reason: reason.to_string() }
}

#[cfg(test)]
mod tests {
    use rcgen::{
        BasicConstraints, CertificateParams, CertifiedIssuer, ExtendedKeyUsagePurpose, IsCa,
        KeyPair, date_time_ymd,
    };

    use super::super::NODE_SERVER_NAME;
    use super::*;

    const NODE: NodeId = NodeId(7);
    const NAMES: [&str; 2] = [NODE_SERVER_NAME, "0000000000000007.node.shoal.internal"];

    fn ca() -> CertifiedIssuer<'static, KeyPair> {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
    }

    fn params(names: &[&str]) -> CertificateParams {
        let mut params =
            CertificateParams::new(names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>())
                .unwrap();
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params
    }

    /// Writes a certificate and its key to files, and reads them like a node that trusts these CAs.
    fn read(
        params: &CertificateParams,
        by: &CertifiedIssuer<'static, KeyPair>,
        trusted: &str,
    ) -> Result<CertificateBundle, String> {
        let directory = tempfile::tempdir().unwrap();
        let certificate = directory.path().join("cert.pem");
        let key = directory.path().join("key.pem");
        let ca = directory.path().join("ca.pem");
        let pair = KeyPair::generate().unwrap();
        std::fs::write(&certificate, params.signed_by(&pair, by).unwrap().pem()).unwrap();
        std::fs::write(&key, pair.serialize_pem()).unwrap();
        std::fs::write(&ca, trusted).unwrap();
        CertificateFiles { certificate, key, ca }.read(NODE).map_err(|error| error.to_string())
    }

    #[test]
    fn a_certificate_for_one_node_and_one_for_all_nodes_are_accepted() {
        let old = ca();
        let new = ca();
        let both = format!("{}{}", new.pem(), old.pem());
        for names in [&NAMES[..], &[NODE_SERVER_NAME, "*.node.shoal.internal"]] {
            let bundle = read(&params(names), &old, &both).unwrap();
            assert_eq!(bundle.pin, pin_of(old.der()), "clients pin the one that it comes from");
            assert_eq!(bundle.own.chain.last(), Some(old.der()));
            assert_eq!(bundle.roots.len(), 2);
            assert_eq!(bundle.trusted_pins, [pin_of(new.der()), pin_of(old.der())]);
        }
    }

    #[test]
    fn a_certificate_that_other_nodes_would_refuse_is_refused_with_the_reason() {
        let own = ca();
        let other = ca();
        let mut ended = params(&NAMES);
        ended.not_before = date_time_ymd(2001, 1, 1);
        ended.not_after = date_time_ymd(2002, 1, 1);
        let mut for_servers = params(&NAMES);
        for_servers.extended_key_usages.truncate(1);
        for (params, trusted, said) in [
            (&params(&NAMES), other.pem(), "cert.pem: invalid peer certificate"),
            (&params(&NAMES[..1]), own.pem(), "0000000000000007.node.shoal.internal"),
            (&params(&["*.node.shoal.internal"]), own.pem(), "\"node.shoal.internal\""),
            (&ended, own.pem(), "expired"),
            (&for_servers, own.pem(), "cert.pem"),
            (&params(&NAMES), String::new(), "ca.pem: no certificate in it; expected PEM"),
        ] {
            let refused = read(params, &own, &trusted).err().expect(said);
            assert!(refused.contains(said), "{refused} where {said} was due");
        }
    }
}
