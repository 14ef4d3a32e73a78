//! Free ports for tests that start real nodes.
//!
//! Shape: a reservation is a socket on another port. Unlike a lock file, it works between users and
//! leaves nothing behind.
#![allow(clippy::disallowed_types, reason = "ports are reserved with real sockets")]

use std::net::{Ipv4Addr, TcpListener, UdpSocket};

/// Three consecutive ports, and the one below them for the development login. No other test on this
/// machine gets them until this value is dropped.
#[derive(Debug)]
pub struct Ports {
    /// The first port.
    pub base: u16,
    _lock: UdpSocket,
}

impl Ports {
    /// Reserves the ports, below the range from which operating systems choose free ports.
    #[must_use]
    pub fn reserve() -> Self {
        let address = |port: u16| (Ipv4Addr::LOCALHOST, port);
        let is_free = |port| {
            UdpSocket::bind(address(port)).is_ok() && TcpListener::bind(address(port)).is_ok()
        };
        let reserved = (10_000..15_000).step_by(4).find_map(|base| {
            let lock = UdpSocket::bind(address(base + 5_000)).ok()?;
            (base - 1..base + 3).all(is_free).then_some(Self { base, _lock: lock })
        });
        reserved.expect("four free ports")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_reservations_share_no_port() {
        let first = Ports::reserve();
        let second = Ports::reserve();
        assert!(first.base.abs_diff(second.base) >= 4);
    }
}
