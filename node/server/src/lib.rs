//! The server: runs a node on a real machine, with the sockets, files, threads and clocks that
//! cores must not use.
//!
//! Shape: connection tasks send their messages to the event loop. It turns them, the results of
//! disk work and expired deadlines into `Input`s of `shoal_core::node::Node`, and performs the
//! `Effect`s that come back. Begin with [`Server`]. [`testing::Cluster`] starts several servers
//! inside a test.
//!
//! Invariants:
//! - The server decides nothing that a core could decide. The simulator runs the cores without the
//!   server, so a decision made here is not tested there.
//! - Every channel has a limit with a name, because a queue without one fills the memory when its
//!   reader is slow. The exceptions are the queues of `storage_threads` and the commands of
//!   `io_threads`, which the open requests bound, and the rare changes of the `address_book`.
#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "the server performs the I/O of the cores"
)]

pub mod auth;
pub mod config;
mod connection;
mod http;
pub mod json;
mod limits;
pub mod os;
mod peer;
mod quic;
mod runtime;
mod telemetry;
pub mod testing;
pub mod tls;

pub use http::{JsonAction, JsonTransaction};
pub use os::open_files::allow_all_open_files;
#[doc(hidden)]
pub use quic::faults;
#[doc(hidden)]
pub use quic::packets::PacketCheck;
pub use runtime::renewal::Renewer;
pub use runtime::server::{Facts, RunningServer, Server, ServerFailure, StartError, Stopper};
pub use runtime::sockets::Sockets;
pub use telemetry::log_filter::on_log_filter;

use std::sync::OnceLock;

/// Sets the function that reads how many allocations this process has made. The status of its nodes
/// then shows the number. Only the first call has an effect. It is for a program's `main`, because
/// only a program can choose the allocator.
pub fn count_allocations_with(read: fn() -> u64) {
    let _ = ALLOCATIONS.set(read);
}

/// Sets the function that reads how many lines the log of this process has dropped. The metrics of
/// its nodes then show the number. Only the first call has an effect.
pub fn count_dropped_log_lines_with(read: fn() -> u64) {
    let _ = DROPPED_LOG_LINES.set(read);
}

static DROPPED_LOG_LINES: OnceLock<fn() -> u64> = OnceLock::new();
static ALLOCATIONS: OnceLock<fn() -> u64> = OnceLock::new();
