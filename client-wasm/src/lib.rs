//! The browser client of Shoal: a replica in a tab.
//!
//! Begin with `replica`. It has the offline collections and the outbox, and makes the decisions.
//! `conversation` is the protocol of a connection. `tab` combines both, and adds subscriptions and
//! single reads. `plain` writes results as JSON. None of them has I/O, so they are tested natively.
//! Objects, sessions and retries use the code of the native client. `web` is the interface for
//! JavaScript; the package around it is in `npm`. With the feature `testing`, the module contains a
//! node in memory instead, for tests of applications (`sandbox`).

pub mod conversation;
pub mod plain;
pub mod replica;
#[cfg(any(test, feature = "testing"))]
pub mod sandbox;
pub mod tab;
#[cfg(any(test, feature = "testing"))]
pub mod traces;
#[cfg(all(target_arch = "wasm32", not(feature = "testing")))]
pub mod web;

#[cfg(test)]
mod tests;
