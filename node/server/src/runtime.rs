//! Runs a node: starts and stops it, and drives its threads.
//!
//! Shape: the *main thread* owns the `Node`, and runs the `event_loop`. *I/O threads* own the
//! connections (`network`), with QUIC, TLS, HTTP and all encoding. They send `Event`s to the main
//! thread, and get `Command`s back, both in batches (`io_threads`). A node without I/O threads runs
//! its one `Network` on the main thread.
//!
//! ```text
//! clients, peers ⇄ I/O thread ─ events ─→ main thread ⇄ storage threads
//! clients, peers ⇄ I/O thread ← commands ─┘
//! ```
//!
//! Begin with `assembly`, which puts the parts together, and `event_loop`.
//! Source: ARCHITECTURE.md#threads.

pub(crate) mod acceptor;
mod assembly;
pub(crate) mod event_loop;
mod io_threads;
mod network;
pub(crate) mod renewal;
pub(crate) mod server;
pub(crate) mod sockets;
mod threads;
