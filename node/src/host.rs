//! The host: runs a node on a real machine. It has the sockets, files, threads and clocks that cores must not use.
//!
//! Shape: the event loop (`event_loop`) turns frames, results of disk work and expired deadlines into `Input`s of
//! the node, and performs the `Effect`s that come back.
//! Connection tasks send their messages to the event loop with an `EventSender`.
//! Begin with `server`, which puts the parts together. ARCHITECTURE.md lists the files by subject.
#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "what the cores must not touch, this room is for: sockets, files, clocks, threads"
)]

mod acceptor;
pub mod access;
mod address_book;
mod audit;
pub(crate) mod clock;
pub mod config;
mod connection_limit;
mod connections;
mod decoding;
pub mod disk;
mod endpoint;
mod event;
mod event_loop;
mod gossip;
mod handshakes;
mod http;
pub mod https_certificate;
pub(crate) mod json;
pub mod limits;
mod links;
mod load;
mod loops;
mod mail;
mod memory;
mod meter;
mod origins;
mod outbox;
mod packets;
mod peers;
pub(crate) mod private_files;
mod rates;
pub(crate) mod record;
mod renewal;
pub mod secret;
mod server;
mod shared_node;
mod slots;
mod sockets;
pub mod stopped;
pub mod storage_threads;
mod time_shares;
pub mod tls;
pub mod tracer;
mod watch_shares;
mod web_certificate;
mod web_transport;
mod windows;

pub use renewal::Renewer;
pub use server::{Facts, RunningServer, Server, ServerFailure, StartError, Stopper};
#[cfg(any(feature = "cli", feature = "testing"))]
pub(crate) use sockets::Sockets;
pub use sockets::allow_all_open_files;

use std::sync::OnceLock;

/// Sets the function that reads how many allocations this process has made. The status of its nodes then shows
/// the number. Only the first call has an effect. It is for a program's `main`, because only a program can choose
/// the allocator.
pub fn count_allocations_with(read: fn() -> u64) {
    let _ = ALLOCATIONS.set(read);
}

static ALLOCATIONS: OnceLock<fn() -> u64> = OnceLock::new();
