//! The certificate that a node shows over HTTPS.
//!
//! Shape: the certificate comes from two files (`files`), or the node issues one under an authority
//! of the cluster (`authority`). An issued certificate names every host under which the node serves
//! data: the advertised ones, those in `web_origins`, `localhost` and the loopback addresses.
//! Units: milliseconds of wall time. Choices: docs/design/security.md#certificates.
//! Invariant: an issued certificate is replaced long before it expires, without a restart of the
//! node.

mod authority;
mod files;

use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::{Arc, Mutex, PoisonError};

use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use shoal_protocol::time::WallTime;
use tracing::warn;

use super::{TlsError, provider};
use crate::auth::origins::host;
use crate::os::clock::wall_time;
pub use authority::HttpsAuthority;
pub use files::HttpsFiles;
pub(crate) use files::ReloadingCertificate;

/// Returns a source of certificates that `authority` issues for the addresses `known`
/// (`host[:port]`) and `listen`.
pub(crate) fn self_issued<'a>(
    authority: HttpsAuthority,
    known: impl Iterator<Item = &'a str>,
    listen: IpAddr,
) -> Arc<dyn ResolvesServerCert> {
    Arc::new(SelfIssued { authority, hosts: hosts(known, listen), last: Mutex::new(None) })
}

/// Certificates that the node issues for itself.
struct SelfIssued {
    authority: HttpsAuthority,
    hosts: BTreeSet<String>,
    /// The last certificate, and when it was issued.
    last: Mutex<Option<(WallTime, Arc<CertifiedKey>)>>,
}

impl SelfIssued {
    fn at(&self, now: WallTime) -> Option<Arc<CertifiedKey>> {
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        // If the clock was set back, the last certificate may not be valid yet.
        let is_fresh = |issued: WallTime| issued <= now && now.0 - issued.0 < RENEWED_AFTER_MS;
        if last.as_ref().is_none_or(|(issued, _)| !is_fresh(*issued)) {
            let issued = self.authority.issue(&self.hosts, now).and_then(|issued| {
                CertifiedKey::from_der(issued.chain, issued.key, &provider()).map_err(TlsError::new)
            });
            // Only a fault in this program or its libraries can cause an error.
            let issued = issued
                .inspect_err(|error| warn!(%error, "cannot issue a certificate for HTTPS; please report this bug"))
                .ok()?;
            *last = Some((now, Arc::new(issued)));
        }
        last.as_ref().map(|(_, shown)| Arc::clone(shown))
    }
}

impl ResolvesServerCert for SelfIssued {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.at(wall_time())
    }
}

impl fmt::Debug for SelfIssued {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Issued").field("hosts", &self.hosts).finish_non_exhaustive()
    }
}

/// Returns all hosts that the certificate names. `known` are `host[:port]`.
fn hosts<'a>(known: impl Iterator<Item = &'a str>, listen: IpAddr) -> BTreeSet<String> {
    let loopback = [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)];
    let addresses =
        loopback.into_iter().chain(Some(listen).filter(|listen| !listen.is_unspecified()));
    let known = known
        .map(|address| host(address).trim_matches(['[', ']']).trim_end_matches('.').to_lowercase());
    addresses
        .map(|address| address.to_string())
        .chain(["localhost".to_owned()])
        .chain(known)
        .collect()
}

/// A third of a certificate's validity. So clients with wrong clocks accept it, too.
const RENEWED_AFTER_MS: u64 = authority::VALID_MS / 3;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::secret::ClusterSecret;

    #[test]
    fn a_certificate_names_known_hosts_and_loopback() {
        let hosts = hosts(
            [
                "DB.example.:7400",
                "[2001:db8::1]:7400",
                "192.0.2.1:7400",
                "localhost:*",
                "db.example",
            ]
            .into_iter(),
            Ipv4Addr::UNSPECIFIED.into(),
        );
        let expected = ["127.0.0.1", "192.0.2.1", "2001:db8::1", "::1", "db.example", "localhost"];
        assert!(hosts.iter().eq(expected), "{hosts:?}");
    }

    #[test]
    fn a_certificate_is_replaced_after_a_month_and_when_the_clock_is_set_back() {
        let authority = HttpsAuthority::derive(&ClusterSecret::new([1; 32])).unwrap();
        let issued = SelfIssued {
            authority,
            hosts: BTreeSet::from(["localhost".to_owned()]),
            last: Mutex::new(None),
        };
        let at =
            |day: u64| issued.at(WallTime(day * 24 * 60 * 60 * 1_000)).unwrap().cert[0].clone();
        let first = at(20_000);
        assert_eq!(first, at(20_029));
        let second = at(20_030);
        assert_ne!(first, second);
        assert_ne!(second, at(20_029));
    }
}
