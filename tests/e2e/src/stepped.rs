//! Runs a command in steps, so that a test can act in the middle of its work at any speed of the
//! processes.
//!
//! Shape: the command reaches its node through a UDP relay, which forwards packets only while the
//! test calls it.
//! Invariant: a command that needs more bytes than were forwarded cannot have finished.
#![allow(clippy::disallowed_types, reason = "the relay is a real socket")]

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::process::{Child, Command};
use std::time::Duration;

/// A `shoal` command behind a relay. It is killed when this value is dropped.
#[derive(Debug)]
pub struct Stepped {
    /// The command's process.
    pub process: Child,
    /// Bytes that were forwarded so far, in both directions.
    pub forwarded_bytes: usize,
    relay: UdpSocket,
    node: SocketAddr,
    client: Option<SocketAddr>,
}

impl Stepped {
    /// Starts a command that uses only the node with this address.
    pub fn start(command: &mut Command, node: &str) -> Self {
        let relay = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        relay.set_read_timeout(Some(SILENCE)).unwrap();
        command.args(["--timeout", "3600", "--via", &relay.local_addr().unwrap().to_string()]);
        Self {
            process: command.spawn().unwrap(),
            forwarded_bytes: 0,
            relay,
            node: node.parse().unwrap(),
            client: None,
        }
    }

    /// Forwards a few packets. Returns whether the command still runs.
    pub fn step(&mut self) -> bool {
        self.forward(STEP_BYTES)
    }

    /// Forwards whole packets until they have this many bytes, or no more arrive.
    fn forward(&mut self, bytes: usize) -> bool {
        let mut packet = vec![0; usize::from(u16::MAX)];
        let end = self.forwarded_bytes + bytes;
        while self.forwarded_bytes < end
            && let Ok((length, from)) = self.relay.recv_from(&mut packet)
        {
            let to = if from == self.node {
                self.client.expect("a node only responds")
            } else {
                self.client = Some(from);
                self.node
            };
            // QUIC sends a lost packet again.
            let _ = self.relay.send_to(&packet[..length], to);
            self.forwarded_bytes += length;
        }
        self.process.try_wait().unwrap().is_none()
    }

    /// Takes steps until `is_reached`. The command must have more than a step of work left by then.
    #[track_caller]
    pub fn run_until(&mut self, is_reached: impl Fn() -> bool) {
        while !is_reached() {
            assert!(self.step(), "the command has ended early: {:?}", self.process.wait());
        }
    }

    /// Like `run_until`, but checks after each packet.
    #[track_caller]
    pub fn run_by_packet_until(&mut self, is_reached: impl Fn() -> bool) {
        while !is_reached() {
            assert!(self.forward(1), "the command has ended early: {:?}", self.process.wait());
        }
    }

    /// Takes all remaining steps. Returns whether the command has succeeded.
    #[must_use]
    pub fn finish(&mut self) -> bool {
        while self.step() {}
        self.process.wait().unwrap().success()
    }

    /// Ends the command with SIGKILL.
    pub fn kill(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl Drop for Stepped {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Enough for a few hundred small records.
const STEP_BYTES: usize = 32 << 10;
/// A step also ends after this time without a packet, because the command may have ended.
const SILENCE: Duration = Duration::from_millis(100);
