//! The addresses at which another node may be reached.
//!
//! Source: docs/design/membership.md#addresses.
//! Invariant: the source address of a connection replaces only the lookup of a name. An advertised
//! port or IP address is never bypassed, because it may be that of a proxy.

use std::cell::{Cell, RefCell};
use std::net::{IpAddr, SocketAddr};

use shoal_protocol::member::Member;
use tokio::sync::Notify;

use super::ErrorLog;
use crate::config::ADDRESSES_COUNT_MAX;

/// A connection on which a node has proven its identity.
#[derive(Clone)]
pub(crate) enum PeerContact {
    /// The node has responded at this seed.
    Seed(String),
    /// The node has connected from this address.
    Source(IpAddr),
}

/// A node that this process or an earlier one has connected to, or has heard of by gossip.
#[derive(Default)]
pub(super) struct KnownPeer {
    /// The process and the addresses in the latest description of the node, from itself or from
    /// others.
    boot_nonce: Cell<Option<u64>>,
    advertised: RefCell<Vec<String>>,
    /// The address from which the node has last connected.
    source: Cell<Option<IpAddr>>,
    /// The seed at which the node responded, in case the node does not know its own address.
    found_at: RefCell<Option<String>>,
    /// Its addresses in the address book, until it connects to this process.
    pub(super) remembered: RefCell<Vec<String>>,
    /// Notified when there is a reason to dial now.
    pub(super) wake: Notify,
    /// Notified when the node has a new address or process, so that attempts in flight are
    /// outdated.
    pub(super) moved: Notify,
    pub(super) error_log: RefCell<ErrorLog>,
}

impl KnownPeer {
    /// Notes a description of the node. Returns whether it is the first one.
    pub(super) fn learn(&self, member: &Member, contact: Option<PeerContact>) -> bool {
        let before = self.addresses();
        let earlier = self.boot_nonce.replace(Some(member.boot_nonce));
        self.advertised
            .replace(member.advertise_peer.iter().take(ADDRESSES_COUNT_MAX).cloned().collect());
        match contact {
            Some(PeerContact::Seed(seed)) => _ = self.found_at.replace(Some(seed)),
            Some(PeerContact::Source(ip)) => {
                self.source.set(Some(ip.to_canonical()));
                self.remembered.take();
            }
            None => {}
        }

        let has_restarted = earlier.is_some_and(|nonce| nonce != member.boot_nonce);
        if has_restarted || self.addresses().iter().any(|address| !before.contains(address)) {
            self.moved.notify_waiters();
        }
        self.wake.notify_one();
        earlier.is_none()
    }

    /// Returns the addresses to try: those that the node advertises, its source address in place of
    /// each name, the seed where it was found, and those in the address book.
    pub(super) fn addresses(&self) -> Vec<String> {
        let mut addresses = self.advertised.borrow().clone();

        // DNS can be stale. So each advertised name is also tried with its port at the IP address
        // from which the node has connected.
        let at_source = |name: &String| {
            let port = name.rsplit_once(':')?.1.parse().ok()?;
            Some(SocketAddr::new(self.source.get()?, port).to_string())
        };
        let names = addresses.iter().filter(|address| address.parse::<SocketAddr>().is_err());
        let mut others: Vec<String> = names.filter_map(at_source).collect();
        others
            .extend(self.found_at.borrow().iter().chain(self.remembered.borrow().iter()).cloned());
        for address in others.into_iter().take(ADDRESSES_COUNT_MAX) {
            if !addresses.contains(&address) {
                addresses.push(address);
            }
        }
        addresses
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_source_address_replaces_a_name_but_no_ip_address() {
        let known = KnownPeer::default();
        known.advertised.replace(vec!["n3.ring:7400".into(), "10.0.0.9:7500".into()]);
        known.source.set(Some([10, 0, 0, 23].into()));
        assert_eq!(known.addresses(), ["n3.ring:7400", "10.0.0.9:7500", "10.0.0.23:7400"]);
    }
}
