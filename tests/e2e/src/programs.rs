//! Finds free ports, and the programs of this build, for tests that start real processes.
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "files are locked to reserve ports")]

use std::fs::File;
use std::net::UdpSocket;
use std::path::{Path, PathBuf};

/// Three consecutive ports. No other test on this machine gets them until this value is dropped.
#[derive(Debug)]
pub struct Ports {
    /// The first port.
    pub base: u16,
    _lock: File,
}

impl Ports {
    /// Reserves three ports, below the range from which operating systems choose free ports.
    #[must_use]
    pub fn reserve() -> Self {
        let locks = std::env::temp_dir().join("shoal-test-ports");
        std::fs::create_dir_all(&locks).unwrap();
        let is_free = |port: u16| UdpSocket::bind(("127.0.0.1", port)).is_ok();
        let reserved = (20_000..30_000).step_by(3).find_map(|base| {
            let lock = File::create(locks.join(base.to_string())).unwrap();
            (lock.try_lock().is_ok() && (base..base + 3).all(is_free)).then_some(Self { base, _lock: lock })
        });
        reserved.expect("three free ports")
    }
}

/// Finds a program of the same build as the running one: in the same directory or, for a test binary in
/// `deps/`, in the directory above.
///
/// # Panics
/// Panics if the program has not been built.
#[must_use]
pub fn beside(name: &str) -> PathBuf {
    let own = std::env::current_exe().unwrap();
    let found = own.ancestors().skip(1).take(2).map(|folder: &Path| folder.join(name)).find(|program| program.exists());
    found.unwrap_or_else(|| panic!("no {name} beside {}: build the workspace first (cargo build)", own.display()))
}
